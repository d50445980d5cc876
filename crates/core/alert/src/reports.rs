//! A cache of other nodes' alerts, which is refreshed when their gossiped summaries change.

use crate::CLOCK_LEAD_MAX;
use crate::fairness::{Claim, Excess, interleave};
use crate::moment::{Moment, is_live};
use crate::protocol::Report;
use crate::summary::Summary;
use peermon_api::{Alert, AlertState};
use peermon_model::Principal;
use peermon_model::{Instant, NodeEntry, NodeId, Timestamp};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The name of the alert that stands for those that a node cannot report.
pub const UNREACHABLE: &str = "alerts-unreachable";

/// Alerts that one node reports.
const ALERTS_PER_NODE_MAX: usize = 256;
/// The size of one node's alerts together.
const REPORT_BYTES_MAX: usize = 1 << 20;
/// More than the size of an alert without its texts.
const ALERT_BASE_BYTES: usize = 512;
/// An ID has 16 bytes, and stays in the log for a week after its alert has ended.
const ID_BYTES_MAX: usize = 64;
/// Concurrent requests, which bounds the connections opened when a rule fires everywhere.
const FETCHES_MAX: usize = 32;
/// A report this recent is trusted over the summary, which may still be on its way.
const RECENT: Duration = Duration::from_secs(3);
const REFETCH: Duration = Duration::from_secs(1);
const RETRY: Duration = Duration::from_secs(5);
/// How long requests must fail before that is itself an alert.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(30);

/// Chooses the alerts that fit in a report. Firing alerts come before pending ones. Among each, the
/// host's come first and other producers get equal shares, in which the most severe are kept.
pub(crate) fn choose<'a>(
    alerts: impl Iterator<Item = &'a Arc<Alert>>,
) -> (Vec<Arc<Alert>>, Excess) {
    let mut alerts: Vec<_> = alerts.map(|alert| (alert, weight(alert))).collect();
    alerts.sort_by_key(|(alert, _)| {
        let urgency = (alert.state.is_firing(), alert.severity);
        (Reverse(urgency), alert.since)
    });
    let mut alerts = interleave(alerts, |(alert, weight)| Claim {
        producer: alert.producer.as_ref(),
        weight: *weight,
    });
    alerts.sort_by_key(|(alert, _)| !alert.state.is_firing());

    let mut chosen = Vec::new();
    let mut excess = Excess::default();
    let mut room = REPORT_BYTES_MAX;
    for (alert, weight) in alerts {
        if weight <= room {
            room -= weight;
            chosen.push(Arc::clone(alert));
        } else {
            excess.add(alert);
        }
    }
    (chosen, excess)
}

/// Returns what an alert takes of [`REPORT_BYTES_MAX`]. The minimum also limits their number.
fn weight(alert: &Alert) -> usize {
    let pairs = alert.labels.iter().chain(&alert.annotations);
    let labels = pairs.flat_map(|(name, value)| [name, value]);
    let texts = [&alert.name, &alert.node, &alert.message, &alert.advice];
    let producer = alert.producer.as_ref().map(Principal::to_string);
    let bytes: usize = (labels.chain(texts).chain(&producer))
        .chain(&alert.evidence.processes)
        .chain(&alert.evidence.metric)
        .map(|text| text.len() + size_of::<u16>())
        .sum();
    (ALERT_BASE_BYTES + bytes).max(REPORT_BYTES_MAX / ALERTS_PER_NODE_MAX)
}

#[derive(Debug, Default)]
pub(crate) struct Reports(BTreeMap<NodeId, Cached>);

#[derive(Debug, Default)]
struct Cached {
    report: Option<(Instant, Report)>,
    /// The time of the last request, and the digest in the summary at that time.
    requested: Option<(Instant, u32)>,
    in_flight: bool,
    failing_since: Option<Instant>,
}

impl Reports {
    /// Returns a live node's alerts, or `None` if they are not known.
    pub(crate) fn get(&self, now: Instant, node: &NodeEntry) -> Option<&[Arc<Alert>]> {
        let summary = Summary::of(node).filter(|_| is_live(node))?;
        match self
            .0
            .get(&node.record.id)
            .and_then(|cached| cached.report.as_ref())
        {
            Some((time, report)) if report.digest == summary.digest || now - *time < RECENT => {
                Some(&report.alerts)
            }
            _ if summary.digest == 0 => Some(&[]),
            _ => None,
        }
    }

    /// Returns the last report of a node that is down or stopped, if it was current then.
    pub(crate) fn last(&self, node: &NodeEntry) -> Option<&[Arc<Alert>]> {
        let (_, report) = self.0.get(&node.record.id)?.report.as_ref()?;
        (report.digest == Summary::of(node)?.digest).then_some(&report.alerts[..])
    }

    /// Returns whether a node's report left out alerts of this producer.
    pub(crate) fn has_omitted(&self, node: NodeId, producer: &Option<Principal>) -> bool {
        let report = self.0.get(&node).and_then(|cached| cached.report.as_ref());
        report.is_some_and(|(_, report)| report.omitted.contains(producer))
    }

    /// Returns whether a node that has not failed before is still to answer.
    pub(crate) fn is_fetching(&self) -> bool {
        self.0
            .values()
            .any(|cached| cached.in_flight && cached.failing_since.is_none())
    }

    /// Returns the nodes to ask now, starting with those asked longest ago.
    pub(crate) fn start_fetches(
        &mut self,
        moment: &Moment<'_>,
        include_pending: bool,
    ) -> Vec<NodeId> {
        let mut wanted = Vec::new();
        for node in moment
            .members()
            .filter(|node| is_live(node) && node.record.id != moment.table.me)
        {
            let (id, Some(summary)) = (node.record.id, Summary::of(node)) else {
                continue;
            };
            let wants_pending = include_pending && summary.pending;
            if summary.digest == 0 && !wants_pending && !self.0.contains_key(&id) {
                continue;
            }

            let cached = self.0.entry(id).or_default();
            let is_outdated = cached.report.as_ref().is_none_or(|(_, report)| {
                let has_pending = report.alerts.iter().any(|alert| !alert.state.is_firing());
                report.digest != summary.digest || (include_pending && has_pending)
            });
            let pause = if cached.failing_since.is_some() {
                RETRY
            } else {
                REFETCH
            };
            let may_ask = cached.requested.is_none_or(|(time, digest)| {
                digest != summary.digest || moment.now - time >= pause
            });
            if (is_outdated || wants_pending) && may_ask && !cached.in_flight {
                wanted.push((cached.requested, id, summary.digest));
            }
        }

        wanted.sort_unstable();
        wanted.truncate(
            FETCHES_MAX.saturating_sub(self.0.values().filter(|cached| cached.in_flight).count()),
        );
        for (_, id, digest) in &wanted {
            let cached = self.0.entry(*id).or_default();
            cached.requested = Some((moment.now, *digest));
            cached.in_flight = true;
        }
        wanted.into_iter().map(|(_, id, _)| id).collect()
    }

    /// Returns the number of alerts that exceeded a limit.
    pub(crate) fn handle_report(
        &mut self,
        moment: &Moment<'_>,
        from: NodeId,
        report: Option<Report>,
    ) -> usize {
        let cached = self.0.entry(from).or_default();
        cached.in_flight = false;
        cached.failing_since = report
            .is_none()
            .then(|| cached.failing_since.unwrap_or(moment.now));
        let Some(mut report) = report else {
            return 0;
        };

        let count = report.alerts.len();
        let mut bytes = 0_usize;
        report.alerts.truncate(ALERTS_PER_NODE_MAX);
        report.alerts.retain_mut(|alert| {
            let since = alert
                .since
                .min(moment.wall + CLOCK_LEAD_MAX)
                .max(Timestamp(0));
            Arc::make_mut(alert).since = since;
            bytes = bytes.saturating_add(crate::encoded_size(alert));
            bytes <= REPORT_BYTES_MAX && alert.id.len() <= ID_BYTES_MAX
        });
        report.alerts.shrink_to_fit();
        report.omitted.retain(|producer| {
            bytes = bytes.saturating_add(ALERT_BASE_BYTES + crate::encoded_size(producer));
            bytes <= 2 * REPORT_BYTES_MAX
        });
        let dropped = count - report.alerts.len();
        cached.report = Some((moment.now, report));
        dropped
    }

    /// Forgets nodes that are no longer listed or no longer have alerts.
    pub(crate) fn expire(&mut self, moment: &Moment<'_>) {
        self.0.retain(|id, cached| {
            let node = moment.table.node(id);
            let summary = node.and_then(Summary::of);
            // A failure says nothing about the present unless requests have continued.
            if cached
                .requested
                .is_some_and(|(time, _)| moment.now - time > UNREACHABLE_AFTER)
                || !node.is_some_and(is_live)
            {
                cached.failing_since = None;
            }
            cached.in_flight
                || cached
                    .report
                    .as_ref()
                    .is_some_and(|(time, _)| moment.now - *time < RECENT)
                || summary.is_some_and(|summary| summary.digest != 0 || summary.pending)
        });
    }

    /// Returns an alert in place of those that a node has but cannot report.
    pub(crate) fn substitute(&self, moment: &Moment<'_>, node: &NodeEntry) -> Option<Alert> {
        let failing_for = moment.now - self.0.get(&node.record.id)?.failing_since?;
        let name = UNREACHABLE;
        let node = node.record.name.as_str();
        let labels = [("alertname", name), ("node", node), ("severity", "warning")];
        (failing_for >= UNREACHABLE_AFTER).then(|| Alert {
            id: format!("{:016x}", crate::stable_hash([name, node])),
            name: name.into(),
            node: node.into(),
            state: AlertState::Firing,
            labels: labels
                .map(|(name, value)| (name.to_string(), value.to_string()))
                .into(),
            since: moment.wall - failing_for,
            message: format!("{node} has alerts, but does not accept peer connections"),
            advice: "Run `peermon alert list` on it, and allow TCP on the gossip port.".into(),
            ..Alert::default()
        })
    }
}
