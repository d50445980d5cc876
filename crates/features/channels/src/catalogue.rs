//! Lists the series that exist, and checks definitions against them.

use crate::targets;
use peermon_api::channels::{ListMetrics, MetricList, MetricSeries, WatchSample};
use peermon_api::{Call, Caller, Error, Route};
use peermon_channel::{Definition, Plan};
use peermon_model::{NodeId, Point, ProducerKind, Selector, SeriesKey, Unit, facts, names};
use peermon_runtime::{Bus, Context, NodeSelector};
use serde::{Deserialize, Serialize};
use std::cell::OnceCell;
use std::collections::BTreeSet;

/// Keeps a list to a few megabytes.
const LISTED_MAX: usize = 10_000;
/// A definition is copied to every source.
const DEFINITION_BYTES_MAX: usize = 16 * 1024;
/// The memory of a compiled definition for each byte of its JSON.
const PLAN_BYTES_PER_BYTE: usize = 16;

#[derive(Serialize, Deserialize)]
struct ListLocal(ListMetrics);

impl Call for ListLocal {
    type Response = MetricList;
    const ROUTE: Route = Route::peer("channels/metrics");
}

pub(crate) fn start(cx: &Context) {
    cx.router.call(cx, list);
    cx.router.peer_call(cx, list_local);
}

/// Estimates the memory of a definition and its plan, without [`Plan::selectors_bytes`].
pub(crate) fn plan_bytes(definition: &Definition) -> usize {
    encoded_bytes(definition) * PLAN_BYTES_PER_BYTE
}

fn encoded_bytes(definition: &Definition) -> usize {
    serde_json::to_vec(definition).map_or(0, |json| json.len())
}

/// Compiles a definition with the units of this node's metrics.
pub(crate) fn compile(bus: &Bus, definition: &Definition) -> Result<Plan, Error> {
    if encoded_bytes(definition) > DEFINITION_BYTES_MAX {
        return Err(Error::BadRequest(format!(
            "a subscription is limited to {DEFINITION_BYTES_MAX} bytes; use wildcards and node sets"
        )));
    }
    let live = LiveSeries::new(bus);
    Plan::new(definition, &|selector| {
        let builtin = selector.name().and_then(|name| bus.builtin().find(name));
        builtin.map(|metric| metric.unit).or_else(|| {
            let unit = live.first_unit(selector)?;
            // A value pushed without a unit may be compared with anything.
            (unit != Unit::None).then_some(unit)
        })
    })
}

/// Like [`compile`], but also parses the node set and rejects misspelled built-in names. Other
/// unknown names are accepted, because they may be pushed later or on another node.
pub(crate) fn validate(bus: &Bus, definition: &Definition) -> Result<(Plan, NodeSelector), Error> {
    let plan = compile(bus, definition)?;
    let nodes = definition
        .watch
        .nodes
        .as_deref()
        .unwrap_or("@all")
        .parse()?;

    let live = LiveSeries::new(bus);
    for selector in plan
        .inputs()
        .iter()
        .filter(|_| !definition.watch.allow_unknown)
    {
        let Some(name) = selector.name() else {
            continue;
        };
        if bus.builtin().find(name).is_some() || live.first_unit(selector).is_some() {
            continue;
        }
        let problem = if facts::resolve(name).is_some() {
            let is_watched = definition.watch.selector.iter().any(|text| text == name);
            is_watched
                .then(|| format!("{name} is a fact, which has no samples; see `peermon show`"))
        } else {
            let long = bus.builtin().iter().map(|metric| &*metric.name);
            let short = names::aliases().map(|(alias, _)| alias);
            nearest(name, long.chain(short)).map(|known| {
                format!(
                    "unknown metric {name}; did you mean {known}? If it is a pushed metric, \
                     add --allow-unknown"
                )
            })
        };
        if let Some(problem) = problem {
            return Err(Error::BadRequest(problem));
        }
    }
    Ok((plan, nodes))
}

/// Looks up the series of selectors, of which an expression can have hundreds.
struct LiveSeries<'a> {
    bus: &'a Bus,
    /// Read once, for the selectors that have no name.
    all: OnceCell<Vec<Point>>,
}

impl<'a> LiveSeries<'a> {
    fn new(bus: &'a Bus) -> Self {
        LiveSeries {
            bus,
            all: OnceCell::new(),
        }
    }

    /// Returns the unit of the first series that matches.
    fn first_unit(&self, selector: &Selector) -> Option<Unit> {
        if selector.name().is_some() {
            let points = self.bus.select(std::slice::from_ref(selector));
            return Some(points.first()?.series.unit);
        }
        let all = self.all.get_or_init(|| self.bus.latest(|_| true));
        let point = all.iter().find(|p| selector.matches(&p.series.key))?;
        Some(point.series.unit)
    }
}

/// Explains that no source has a series for `selectors`, with a suggestion if there is one.
pub(crate) fn describe_no_match(bus: &Bus, selectors: &[Selector]) -> String {
    let live = LiveSeries::new(bus);
    // Leave out the selectors that match here, unless all of them do.
    let is_known = |selector: &&Selector| {
        let is_fact =
            (selector.name()).is_some_and(|name| facts::resolve(names::short_name(name)).is_some());
        is_fact || live.first_unit(selector).is_some()
    };
    let (known, unknown): (Vec<_>, Vec<_>) = selectors.iter().partition(is_known);
    let selectors = if unknown.is_empty() { known } else { unknown };

    let names = bus.names(LISTED_MAX);
    let hint = selectors
        .first()
        .and_then(|selector| nearest(selector.name()?, names.iter().map(String::as_str)));
    let hint = hint.map_or("see `peermon metrics`".into(), |name| {
        format!("did you mean {name}?")
    });
    let selectors: Vec<_> = selectors.into_iter().map(Selector::to_string).collect();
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

/// Returns a different name within one edit, or two edits for long names.
fn nearest<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let edits_max = if name.len() < 12 { 1 } else { 2 };
    let similar = known.filter(|known| known.len().abs_diff(name.len()) <= edits_max);
    let (edits, known) = similar
        .map(|known| (strsim::osa_distance(name, known), known))
        .min()?;
    (1..=edits_max).contains(&edits).then_some(known)
}

async fn list(cx: Context, _: Caller, request: ListMetrics) -> Result<MetricList, Error> {
    let Some(text) = request.node.clone() else {
        return cx.peer_call(cx.host.id(), &ListLocal(request)).await;
    };
    let (table, selector) = (cx.host.table(), text.parse::<NodeSelector>()?);
    let (mut names, members) = (selector.names(&table), selector.select(&table));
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
    let selector = (pattern.contains(['*', '{']))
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
        let is_built_in = (series.producer_kind()).is_some_and(ProducerKind::is_built_in);
        let is_on_node = (request.node.as_ref()).is_none_or(|node| *node == series.key.target);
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
