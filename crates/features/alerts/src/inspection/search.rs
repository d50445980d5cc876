//! Filters the current alerts by matchers and words.

use crate::api::{FoundAlerts, ParsedMatchers, SearchAlerts};
use crate::editing::input::{InputError, split};
use peermon_api::{Alert, Caller, Error, ListAlerts};
use peermon_model::Matchers;
use peermon_runtime::Context;

pub(crate) fn register(cx: &Context) {
    cx.router.call(cx, search);
}

async fn search(cx: Context, caller: Caller, request: SearchAlerts) -> Result<FoundAlerts, Error> {
    let filter = Filter::parse(&request.filter)?;
    let mut list = cx.call_as(caller, &ListAlerts::default()).await?;
    let total = list.alerts.len();
    list.alerts.retain(|alert| filter.accepts(alert));
    Ok(FoundAlerts {
        omitted: total - list.alerts.len(),
        alerts: list.alerts,
        unreachable: list.unreachable,
    })
}

struct Filter {
    matchers: Matchers,
    /// In lower case.
    words: Vec<String>,
}

impl Filter {
    fn parse(text: &str) -> Result<Filter, InputError> {
        let text = text.trim();
        let inner = text
            .strip_prefix('{')
            .and_then(|rest| rest.strip_suffix('}'));
        let clauses = split(inner.unwrap_or(text), |character| character == ',');
        let (matchers, words): (Vec<_>, Vec<_>) = clauses
            .into_iter()
            .flat_map(terms)
            .partition(|term| term.contains('=') || term.contains("!~"));
        let words = words
            .iter()
            .map(|word| word.trim_matches('"').to_lowercase());
        Ok(Filter {
            matchers: ParsedMatchers::parse(&matchers)?.matchers,
            words: words.collect(),
        })
    }

    fn accepts(&self, alert: &Alert) -> bool {
        // The alerts of an imported rule can lack the label `severity`.
        let mut labels = alert.labels.clone();
        labels
            .entry("severity".into())
            .or_insert_with(|| alert.severity.name().into());
        let has_word = |word: &String| {
            let mut texts = labels.values().chain([&alert.message]);
            texts.any(|text| text.to_lowercase().contains(word))
        };
        self.matchers.matches(&labels) && self.words.iter().all(has_word)
    }
}

/// Splits a text at its spaces, except for those around the operator of a matcher.
fn terms(text: &str) -> Vec<String> {
    let mut terms = Vec::<String>::new();
    for part in split(text, char::is_whitespace) {
        match terms.last_mut() {
            Some(last) if last.ends_with(['=', '~']) || part.starts_with(['=', '!']) => {
                last.push_str(part);
            }
            _ => terms.push(part.into()),
        }
    }
    terms
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alert_must_pass_every_matcher_and_word() {
        let alert = Alert {
            labels: [("team".into(), "vision lab".into())].into(),
            message: "The Disk is full".into(),
            ..Alert::default()
        };
        for (text, expected) in [
            ("", true),
            ("disk VISION", true),
            ("disk speech", false),
            (r#""disk is""#, true),
            (r#"team = "vision lab" severity=warning"#, true),
            (r#"{team=~"(?i)VIS.*", rack=}"#, true),
            ("team=vis*", true),
            ("team=~vis", false),
            ("full team!~v.*", false),
        ] {
            let filter = Filter::parse(text).expect(text);
            assert_eq!(filter.accepts(&alert), expected, "{text}");
        }
        assert!(Filter::parse("team=~(").is_err());
    }
}
