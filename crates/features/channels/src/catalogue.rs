//! Lists the series that exist, and checks definitions against them.

use crate::targets;
use peermon_api::channels::{ListMetrics, MetricList, MetricSeries, WatchSample, WatchSeries};
use peermon_api::{Call, Caller, Error, Route};
use peermon_channel::{Definition, Node, Plan};
use peermon_expr::mistyped;
use peermon_model::{NodeId, Point, Selector, SeriesKey, facts, names};
use peermon_promql::Query;
use peermon_runtime::{Bus, Context, NodeSelector};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Keeps a list to a few megabytes.
const LISTED_MAX: usize = 10_000;
/// A definition is copied to every source.
const DEFINITION_BYTES_MAX: usize = 16 * 1024;
/// The memory of a definition's copies for each byte of its JSON.
const PLAN_BYTES_PER_BYTE: usize = 16;

#[derive(Serialize, Deserialize)]
struct ListLocal(ListMetrics);

impl Call for ListLocal {
    type Response = MetricList;
    const ROUTE: Route = Route::peer("channels/metrics").costly();
}

pub(crate) fn start(cx: &Context) {
    cx.router.call(cx, list);
    cx.router.peer_call(cx, list_local);
}

/// Estimates the memory of a definition and its plan, without [`Plan::memory_bytes`].
pub(crate) fn plan_bytes(definition: &Definition) -> usize {
    encoded_bytes(definition) * PLAN_BYTES_PER_BYTE
}

fn encoded_bytes(definition: &Definition) -> usize {
    serde_json::to_vec(definition).map_or(0, |json| json.len())
}

/// Returns the name and labels of this node. A listen-only node is absent from its own table.
pub(crate) fn local_node(cx: &Context) -> Node {
    let table = cx.host.table();
    let labels = table.node(&table.me).map(|me| me.record.target_labels());
    Node {
        name: cx.host.name(),
        labels: labels.unwrap_or_default(),
        host_targets: Default::default(),
    }
}

/// Compiles a definition of limited size.
pub(crate) fn compile(definition: &Definition) -> Result<Plan, Error> {
    if encoded_bytes(definition) > DEFINITION_BYTES_MAX {
        return Err(Error::BadRequest(format!(
            "a subscription is limited to {DEFINITION_BYTES_MAX} bytes; use wildcards and node sets"
        )));
    }
    Plan::new(definition)
}

/// Like [`compile`], but also parses the node set and rejects misspelled built-in names. Other
/// unknown names are accepted, because they may be pushed later or on another node.
pub(crate) fn validate(bus: &Bus, definition: &Definition) -> Result<(Plan, NodeSelector), Error> {
    let plan = compile(definition)?;
    let nodes = definition
        .watch
        .nodes
        .as_deref()
        .unwrap_or("@all")
        .parse()?;

    for query in plan.queries() {
        if let Some(error) = query.out_of_range(bus.builtin()) {
            return Err(Error::BadRequest(format!("invalid query: {error}")));
        }
    }
    if !definition.watch.allow_unknown {
        for query in plan.queries() {
            check_names(bus, query).map_err(Error::BadRequest)?;
        }
    }
    Ok((plan, nodes))
}

fn check_names(bus: &Bus, query: &Query) -> Result<(), String> {
    let used: Vec<&str> = query
        .selectors()
        .into_iter()
        .filter_map(Selector::name)
        .collect();
    let built_in = || bus.builtin().iter().map(|metric| &*metric.name);
    for &name in used.iter().filter(|name| !is_known(bus, name)) {
        if facts::resolve(name).is_some() {
            return Err(format!(
                "{name} is a fact, which has no samples; see `peermon status --info`"
            ));
        }
        // This test is stricter than the query's own, because most unknown names are valid.
        let short = names::aliases().map(|(alias, _)| alias);
        let Some(near) = mistyped(name, built_in().chain(short)) else {
            continue;
        };
        let others = used.iter().copied().filter(|other| *other != name);
        let accepted: Vec<&str> = [near].into_iter().chain(others).collect();
        if let Some(error) = query.misspelling(&accepted) {
            return Err(format!(
                "invalid query: {error}\nIf it is a pushed metric, add --allow-unknown"
            ));
        }
    }
    Ok(())
}

/// Returns whether a metric is built in, or has a series on this node.
fn is_known(bus: &Bus, name: &str) -> bool {
    bus.builtin().find(name).is_some()
        || names::aliases().any(|(_, metric)| metric.name == name)
        || !bus.select(&[Selector::named(name)]).is_empty()
}

/// Explains that no source has a series for the queries, with a suggestion if there is one.
pub(crate) fn describe_no_match(bus: &Bus, plan: &Plan) -> String {
    // Leave out the selectors that match here, unless all of them do.
    let matches_here = |selector: &Selector| {
        selector.name().is_some() && !bus.select(std::slice::from_ref(selector)).is_empty()
    };
    let (known, unknown): (Vec<_>, Vec<_>) = plan
        .inputs(&Node::default())
        .into_iter()
        .partition(matches_here);
    let selectors = if unknown.is_empty() { known } else { unknown };

    let names = bus.names(LISTED_MAX);
    let hint = selectors
        .first()
        .and_then(|selector| mistyped(selector.name()?, names.iter().map(String::as_str)));
    let hint = hint.map_or("see `peermon metrics`".into(), |name| {
        format!("did you mean {name}?")
    });
    let selectors: Vec<_> = selectors.iter().map(Selector::to_string).collect();
    format!(
        "no samples of {} yet, still waiting; {hint}",
        selectors.join(", ")
    )
}

pub(crate) fn to_sample(point: &Point) -> WatchSample {
    let key = point.series.key.clone();
    WatchSample {
        node: key.target,
        metric: key.metric,
        labels: key.labels.into(),
        time: point.time,
        value: point.value,
        unit: point.series.unit,
    }
}

pub(crate) fn to_series(key: &SeriesKey) -> WatchSeries {
    WatchSeries {
        node: key.target.clone(),
        metric: key.metric.clone(),
        labels: key.labels.to_map(),
    }
}

async fn list(cx: Context, _: Caller, request: ListMetrics) -> Result<MetricList, Error> {
    let Some(text) = request.node.clone() else {
        return cx.peer_call(cx.host.id(), &ListLocal(request)).await;
    };
    let table = cx.host.table();
    let selector = text.parse::<NodeSelector>()?;
    let mut names = selector.names(&table);
    let members = selector.select(&table);
    if !members.is_empty() {
        names = members
            .iter()
            .map(|node| node.record.name.to_string())
            .collect();
    }
    if names.len() > 1 {
        return Err(Error::BadRequest(format!(
            "{text:?} is several nodes; name one"
        )));
    }
    let nodes = members.into_iter().chain(targets::pollers(&table, &names));
    let ids: BTreeSet<_> = nodes.map(|node| node.record.id).collect();
    if ids.is_empty() {
        selector.require(&table)?;
    }

    let node = names.pop_first();
    let request = ListLocal(ListMetrics { node, ..request });
    let mut list = MetricList {
        series: Vec::new(),
        omitted: 0,
    };
    let mut failure = None;
    for (_, answer) in cx.fan_out(Vec::from_iter(ids), &request).await {
        match answer {
            Ok(part) => {
                list.series.extend(part.series);
                list.omitted += part.omitted;
            }
            Err(error) => failure = Some(error),
        }
    }
    match failure {
        Some(error) if list.series.is_empty() => Err(error),
        _ => Ok(list),
    }
}

async fn list_local(
    cx: Context,
    _: NodeId,
    ListLocal(request): ListLocal,
) -> Result<MetricList, Error> {
    let pattern = request.pattern.unwrap_or_default();
    let selector = pattern
        .contains(['*', '{'])
        .then(|| pattern.parse::<Selector>())
        .transpose()
        .map_err(|error| Error::BadRequest(error.to_string()))?;
    let matches = |key: &SeriesKey| match &selector {
        Some(selector) => selector.matches(key),
        None => key.metric.contains(&pattern),
    };
    let matches_short_name = |key: &SeriesKey| {
        let short = names::short_name(&key.metric);
        short != key.metric
            && matches(&SeriesKey {
                metric: short.into(),
                ..key.clone()
            })
    };

    let mut points = cx.bus.latest(|series| {
        let is_built_in = series.is_built_in();
        let is_on_node = request
            .node
            .as_ref()
            .is_none_or(|node| *node == series.key.target);
        is_on_node && !(request.pushed && is_built_in)
    });
    points.retain(|point| matches(&point.series.key) || matches_short_name(&point.series.key));

    let describe = |point: &Point| MetricSeries {
        sample: to_sample(point),
        kind: point.series.kind,
        help: cx.bus.help(point.series.id).unwrap_or_default().into(),
    };
    Ok(MetricList {
        series: points.iter().take(LISTED_MAX).map(describe).collect(),
        omitted: points.len().saturating_sub(LISTED_MAX),
    })
}
