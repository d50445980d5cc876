//! Says what a long window means for its rule: that history is too short for it or has a gap, or that the rule runs less often.

use crate::running::service::Service;
use futures_util::future::join_all;
use peermon_alert::{AlertRule, SHORT_READ_MAX, default_rules};
use peermon_api::history::{HistoryGap, Sizing, SizingQuery};
use peermon_api::{Call, Error, Route};
use peermon_model::{Extension, NodeId};
use peermon_promql::{Buffer, Query, format_duration};
use peermon_runtime::is_live;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

const MINUTE: i64 = 60_000;
const HOUR: i64 = 60 * MINUTE;
/// How long a list of rules waits for each answer.
const WAIT: Duration = Duration::from_secs(1);
/// The pollers that are asked. Targets are spread evenly, so the others would say the same.
const POLLERS_ASKED_MAX: usize = 16;

/// Asks a node which of its rules are costly, by name.
#[derive(Serialize, Deserialize)]
struct CostlyRules {}

impl Call for CostlyRules {
    type Response = BTreeMap<String, Cost>;
    const ROUTE: Route = Route::peer("alerts/peer/costs");
}

#[derive(Clone, Copy, Serialize, Deserialize)]
struct Cost {
    interval: Duration,
    /// The real time between its evaluations, if that is longer. Otherwise it is only too large for memory.
    slowed: Option<Duration>,
}

/// Asks a node which of its rules read a period that the history lacks, by name.
#[derive(Serialize, Deserialize)]
struct RulesWithGaps {}

impl Call for RulesWithGaps {
    type Response = BTreeMap<String, HistoryGap>;
    const ROUTE: Route = Route::peer("alerts/peer/gaps");
}

pub(crate) fn register(service: &Arc<Service>) {
    service.cx.router.peer_call(service, rules_with_gaps);
    service.cx.router.peer_call(service, costly_rules);
}

async fn costly_rules(
    service: Arc<Service>,
    _: NodeId,
    _: CostlyRules,
) -> Result<BTreeMap<String, Cost>, Error> {
    let mut costs = BTreeMap::new();
    for active in service.lock().rules() {
        let slowed = active.slowed_interval();
        if slowed.is_some() || active.is_from_store() {
            costs.insert(
                active.rule().name().into(),
                Cost {
                    interval: active.rule().interval(),
                    slowed,
                },
            );
        }
    }
    Ok(costs)
}

/// Returns the notes about the windows of the rules, by name.
pub(crate) async fn notes(service: &Service) -> BTreeMap<String, Vec<String>> {
    let defaults = default_rules();
    let mut rules = Vec::from_iter(
        service
            .lock()
            .rules()
            .map(|active| Arc::clone(active.rule())),
    );
    rules.retain(|rule| !rule.window().is_zero() && defaults.get(rule.name()) != Some(rule.rule()));
    let mut notes = BTreeMap::<_, Vec<_>>::new();
    if rules.is_empty() {
        return notes;
    }

    rules.retain(|rule| rule.window() > SHORT_READ_MAX);
    if !rules.is_empty()
        && let Ok(Ok(sizing)) = timeout(WAIT, service.cx.call(&SizingQuery::default())).await
    {
        for rule in rules {
            notes.insert(
                rule.name().into(),
                Vec::from_iter(describe_long_window(rule.rule(), &sizing)),
            );
        }
    }
    for (name, cost) in highest_costs(service).await {
        let format = |time: Duration| format_duration(time.as_millis() as i64);
        notes.entry(name).or_default().push(match cost.slowed {
            Some(slowed) => format!(
                "runs every {} instead of every {}, because its windows take long to read",
                format(slowed),
                format(cost.interval)
            ),
            None => "reads its windows from history, because they do not fit in memory".into(),
        });
    }
    notes
}

/// Returns a note, by name, about each rule that reads a period which the history lacks, on this node or on the owner
/// of the rules that span instances.
pub(crate) async fn gap_notes(service: &Service) -> BTreeMap<String, String> {
    let cx = &service.cx;
    let mut gaps = local_gaps(service);
    let owner = service.lock().rule_owner().filter(|id| *id != cx.host.id());
    if let Some(owner) = owner
        && let Ok(Ok(remote)) = timeout(WAIT, cx.peer_call(owner, &RulesWithGaps {})).await
    {
        gaps.extend(remote);
    }
    let notes = gaps.into_iter().map(|(name, gap)| {
        let note = format!("starts no alert that missing samples could explain: {gap}");
        (name, note)
    });
    notes.collect()
}

async fn rules_with_gaps(
    service: Arc<Service>,
    _: NodeId,
    _: RulesWithGaps,
) -> Result<BTreeMap<String, HistoryGap>, Error> {
    Ok(local_gaps(&service))
}

fn local_gaps(service: &Service) -> BTreeMap<String, HistoryGap> {
    let alerter = service.lock();
    let gaps = alerter
        .rules()
        .filter_map(|active| Some((active.rule().name().to_string(), active.history_gap()?)));
    gaps.collect()
}

/// Asks this node, the owner of the rules that span instances, and the pollers.
async fn highest_costs(service: &Service) -> BTreeMap<String, Cost> {
    let cx = &service.cx;
    let table = cx.host.table();
    let pollers = table
        .nodes
        .iter()
        .filter(|node| is_live(node) && node.record.extensions.contains_key(&Extension::HOLDINGS));
    let mut nodes = BTreeSet::from_iter(pollers.map(|node| node.record.id).take(POLLERS_ASKED_MAX));
    nodes.insert(table.me);
    nodes.extend(service.lock().rule_owner());

    let answers = join_all(
        nodes
            .into_iter()
            .map(|node| timeout(WAIT, cx.peer_call(node, &CostlyRules {}))),
    )
    .await;
    let mut costs = Vec::from_iter(answers.into_iter().flatten().flatten().flatten());
    costs.sort_by_key(|(_, cost)| cost.slowed);
    costs.into_iter().collect()
}

/// Returns a remark that follows the name of a rule, if it reads further back than a node with this `sizing` keeps samples.
pub fn describe_long_window(rule: &AlertRule, sizing: &Sizing) -> Option<String> {
    let window_of = |text: &String| Some(Buffer::new(&Query::parse(text).ok()?, 0).ok()?.window());
    let window = std::iter::once(&rule.when)
        .chain(&rule.clear)
        .filter_map(window_of)
        .max()?;
    let seconds = window as f64 / 1000.0;
    if seconds <= sizing.fitting_seconds {
        return None;
    }

    let is_disk_full = sizing.fitting_seconds < sizing.retention_seconds;
    let (limit, options) = match (is_disk_full, seconds > sizing.retention_seconds) {
        (true, true) => (
            "fit on the disk",
            "history.size_max and history.retention.raw",
        ),
        (true, false) => ("fit on the disk", "history.size_max"),
        (false, _) => ("are kept", "history.retention.raw"),
    };
    let fitting = (sizing.fitting_seconds * 1000.0) as i64;
    let unit = if fitting >= HOUR { HOUR } else { MINUTE };
    Some(format!(
        "looks back {}, but only about {} of samples {limit}, so the rest of its window is approximate or missing; raise {options}",
        format_duration(window),
        format_duration(fitting / unit * unit),
    ))
}
