//! Prometheus's federation endpoint.

use peermon_api::archive::RawSeries;
use peermon_api::history::QUERY_TIMEOUT;
use peermon_api::select::{Select, deserialize_selectors};
use peermon_api::{Call, Caller, Error, Route};
use peermon_model::names::{INSTANCE, NAME_LABEL, UP};
use peermon_model::{Escaping, LabelSet, Selector, SeriesKey, Timestamp};
use peermon_promql::{matches_series, series_labels};
use peermon_runtime::{Context, NodeSelector, blocking, now};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt::Write;

/// The memory of a series in all forms that it takes, without its labels.
const SERIES_BYTES: usize = 768;

/// Returns the latest sample of the matching series of all nodes, as Prometheus's `/federate` does.
#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub(crate) struct Federate {
    /// A selector such as `{job="db"}`. Repeatable.
    #[serde(
        default,
        rename = "match[]",
        deserialize_with = "deserialize_selectors"
    )]
    #[schema(value_type = Vec<String>)]
    selectors: Vec<Selector>,
}

impl Call for Federate {
    type Response = String;
    const ROUTE: Route =
        Route::text("federate", "text/plain; version=0.0.4").timeout(QUERY_TIMEOUT);
}

type Latest = (SeriesKey, Timestamp, f64);

pub(crate) fn register(cx: &Context) {
    cx.router.call(cx, serve);
}

async fn serve(cx: Context, caller: Caller, request: Federate) -> Result<String, Error> {
    let select = Select {
        selector: request.selectors,
        ..Select::default()
    };
    if select.selector.is_empty() {
        return Ok("# Select series with the parameter match[].\n".into());
    }
    let selection = match cx.call_as(caller.clone(), &select).await {
        Err(Error::NotFound(_)) => return Ok(String::new()),
        selection => selection?,
    };
    let mut memory = cx.memory.for_request(&caller.principal);
    let mut latest = Vec::new();
    for RawSeries { key, points, .. } in selection.series.into_iter().map(RawSeries::from) {
        memory.grow(SERIES_BYTES + 4 * key.labels.memory_bytes())?;
        latest.extend(points.last().map(|(time, value)| (key, *time, *value)));
    }
    let node_labels = add_lost_members(&cx, &select.selector, &mut latest);

    // The format has no other way to mark a result as partial.
    cx.count(
        "export.federate.unanswered_nodes",
        selection.unanswered.len() as u64,
    );
    let missing = selection.unanswered.iter();
    let text = String::from_iter(missing.map(|one| format!("# {} did not answer.\n", one.node)));
    let site = crate::site_labels(&cx);
    blocking(move || {
        let _memory = memory;
        for (key, ..) in &mut latest {
            let attached = node_labels.get(&key.target).cloned().unwrap_or_default();
            let mut labels = series_labels(key, &attached).to_map();
            site.add_external(&mut labels);
            *key = SeriesKey::from_labels(labels);
        }
        render(text, &latest)
    })
    .await
}

/// Adds the `up` of the members that cannot report it. Returns the labels of all members.
fn add_lost_members(
    cx: &Context,
    selectors: &[Selector],
    latest: &mut Vec<Latest>,
) -> BTreeMap<String, LabelSet> {
    let host_targets = cx.targets.of_hosts();
    let mut all = BTreeMap::new();
    for node in NodeSelector::all().select(&cx.host.table()) {
        let labels = node.record.target_labels();
        let key = SeriesKey::new(node.record.name.as_str(), UP);
        let is_lost = node.state.is_gone() && !node.awaited;
        let selects =
            |one: &Selector| matches_series(one, &key, &labels) && !host_targets.hides(one, &key);
        if is_lost && selectors.iter().any(selects) {
            latest.push((key, now(), 0.0));
        }
        all.insert(node.record.name.to_string(), labels);
    }
    all
}

/// Appends the samples in the text format, all without a type.
fn render(mut text: String, latest: &[Latest]) -> String {
    let keys = Vec::from_iter(latest.iter().map(|(key, ..)| key));
    let escaped = Escaping::Underscores.apply(&keys);
    let mut rows = Vec::from_iter(escaped.keys.iter().zip(latest));
    rows.sort_by(|(a, _), (b, _)| (&a.metric, a).cmp(&(&b.metric, b)));
    rows.dedup_by(|(a, _), (b, _)| a == b);

    let mut family = "";
    for (key, (_, time, value)) in rows {
        if std::mem::replace(&mut family, &key.metric) != family {
            writeln!(text, "# TYPE {family} untyped").ok();
        }
        let mut labels = key.all_labels();
        labels.remove(NAME_LABEL);
        // An empty label keeps a scraper from adding its own.
        labels.entry(INSTANCE.into()).or_default();
        let escape = |value: &str| {
            value
                .replace('\\', r"\\")
                .replace('"', "\\\"")
                .replace('\n', r"\n")
        };
        let pairs = Vec::from_iter(
            labels
                .iter()
                .map(|(name, value)| format!("{name}=\"{}\"", escape(value))),
        );
        let value = match *value {
            f64::INFINITY => "+Inf".into(),
            f64::NEG_INFINITY => "-Inf".into(),
            value => value.to_string(),
        };
        writeln!(
            text,
            "{family}{{{}}} {value} {}",
            pairs.join(","),
            time.as_millis()
        )
        .ok();
    }
    text
}
