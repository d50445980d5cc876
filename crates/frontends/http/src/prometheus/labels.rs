//! The lists of series, labels and metrics.

use super::parameters::{Parameters, missing};
use super::request::Request;
use super::{Answer, families, success};
use peermon_api::Error;
use peermon_api::query::{LabelList, LabelListing, ListLabels};
use std::collections::BTreeMap;

pub(super) async fn series(request: Request) -> Answer {
    let call = listing(&request.parameters, LabelListing::Series)?;
    if call.selector.is_empty() {
        return Err(missing("match[]").into());
    }
    let convert = |list: LabelList| success(list.series, &list.warnings);
    request.translate(&call, convert).await
}

pub(super) async fn names(request: Request) -> Answer {
    let call = listing(&request.parameters, LabelListing::Names)?;
    let convert = |list: LabelList| success(list.values, &list.warnings);
    request.translate(&call, convert).await
}

pub(super) async fn values(request: Request) -> Answer {
    let name = request.parameters.text("name").unwrap_or_default();
    let call = ListLabels {
        label: unescape(name).unwrap_or_else(|| name.into()),
        ..listing(&request.parameters, LabelListing::Values)?
    };
    let convert = |list: LabelList| success(list.values, &list.warnings);
    request.translate(&call, convert).await
}

pub(super) async fn metadata(request: Request) -> Answer {
    let parameters = &request.parameters;
    let wanted = parameters.text("metric").map(String::from);
    // Only here does a negative limit mean none.
    let limit = match parameters.text("limit") {
        Some(limit) if limit.starts_with('-') => None,
        _ => parameters.limit()?,
    };
    let call = ListLabels {
        list: LabelListing::Metadata,
        selector: Vec::from_iter(
            wanted
                .as_deref()
                .map(|name| families::selector(Some(name)).to_promql()),
        ),
        ..ListLabels::default()
    };
    let convert = move |list: LabelList| {
        let described = families::describe(list.metadata, wanted.as_deref()).into_iter();
        let described = described.take(limit.map_or(usize::MAX, |limit| limit as usize));
        let metrics = BTreeMap::from_iter(described.map(|(name, one)| (name, [one])));
        success(metrics, &list.warnings)
    };
    request.translate(&call, convert).await
}

fn listing(parameters: &Parameters, list: LabelListing) -> Result<ListLabels, Error> {
    Ok(ListLabels {
        list,
        label: String::new(),
        selector: parameters.all("match[]"),
        from: parameters.time("start")?,
        to: parameters.time("end")?,
        limit: parameters.limit()?,
    })
}

/// Decodes `U__a_2e_b` to `a.b`. Grafana writes unusual label names in paths like that.
fn unescape(name: &str) -> Option<String> {
    let mut rest = name.strip_prefix("U__")?;
    let mut decoded = String::new();
    while let Some((plain, escape)) = rest.split_once('_') {
        let (code, after) = escape.split_once('_')?;
        decoded += plain;
        decoded.push(match code {
            "" => '_',
            code => char::from_u32(u32::from_str_radix(code, 16).ok()?)?,
        });
        rest = after;
    }
    Some(decoded + rest)
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_model::Escaping;

    #[test]
    fn escaped_label_names_are_decoded() {
        for name in ["a.b_c", "1ö", "_/_", "a b__"] {
            let escaped = Escaping::Values.label_name(name);
            assert_eq!(unescape(&escaped).as_deref(), Some(name));
        }
        for name in ["job", "U__a_b", "U__a_zz_", "U___d800_"] {
            assert_eq!(unescape(name), None);
        }
    }
}
