//! Compares the alerts that nodes list as firing.

use super::Findings;
use super::circumstances::Circumstances;
use super::deadline::Deadlines;
use super::timeline::{FAILOVER, Timeline, instance_of};
use super::truth::{State, Truth, identity, rule_of};
use crate::api::{Labels, format_labels};
use crate::record::Listing;
use crate::scenario::{FaultKind, NODE_DOWN};
use crate::span::Span;
use std::collections::BTreeSet;

/// For this many seconds, a recent event can still explain the state of an alert.
pub(super) const RECENT: f64 = 45.0;

/// One alert of either side.
#[derive(Debug)]
pub(super) struct Alert<'a> {
    pub(super) timeline: Timeline<'a>,
    pub(super) labels: Labels,
    pub(super) evaluation: Deadlines,
}

/// Judges every list of firing alerts.
pub(super) fn check(timeline: Timeline<'_>, found: &mut Findings) {
    let record = timeline.record;
    let listed = record.listings.iter().flat_map(|listing| &listing.firing);
    for alert in Alert::all(timeline, listed.chain(record.oracle.alerts.series.keys())) {
        let mut fired = vec![false; timeline.scenario.duration as usize + 1];
        for (labels, points) in &record.oracle.alerts.series {
            for time in points.keys().filter(|_| identity(labels) == alert.labels) {
                fired[record.time_of(*time) as usize] = true;
            }
        }

        let truth = Truth::new(timeline, &alert.labels, fired);
        for listing in &record.listings {
            check_listing(&alert, &truth, listing, found);
        }
    }
}

fn check_listing(alert: &Alert<'_>, truth: &Truth, listing: &Listing, found: &mut Findings) {
    let period = alert.evaluation.may_reflect(listing.asked.start);
    let period = period.widen(0.0, listing.asked.length());
    let must_fire = truth.is_always(State::Firing, period);
    if !must_fire && !truth.is_always(State::Quiet, period) {
        return;
    }

    found.tally.alert_states += 1;
    let mut firing = listing.firing.iter().map(identity);
    let check = match (must_fire, firing.any(|labels| labels == alert.labels)) {
        (true, false) => "missing-alert",
        (false, true) if truth.has_fired(period.widen(RECENT, 0.0)) => "stale-alert",
        (false, true) => "false-alert",
        _ => return,
    };

    let mut circumstances = alert.circumstances(period);
    let is_cut_off = alert.is_in_minority(listing.node, period);
    circumstances.note("seen-by-minority", is_cut_off);
    let is_new = alert
        .timeline
        .is_stopped(listing.node, listing.asked.widen(FAILOVER, 0.0));
    circumstances.note("seen-after-start", is_new);
    // A warning excuses only a node that cannot know better.
    let cannot_know = is_new || alert.timeline.is_partitioned(period);
    let is_outdated = check == "missing-alert" || (check == "stale-alert" && is_cut_off);
    if cannot_know && is_outdated && !listing.warnings.is_empty() {
        return;
    }
    let place = format!("node {} at {:.0} s", listing.node, listing.asked.start);
    alert.report(check, circumstances, &place, found);
}

impl<'a> Alert<'a> {
    /// Returns one alert for each identity among `labels`.
    pub(super) fn all<'b>(
        timeline: Timeline<'a>,
        labels: impl Iterator<Item = &'b Labels>,
    ) -> Vec<Alert<'a>> {
        let mut alerts = Vec::new();
        for labels in labels.map(identity).collect::<BTreeSet<_>>() {
            let pending = rule_of(timeline, &labels).map_or(0, |(_, rule)| rule.pending);
            alerts.push(Alert {
                timeline,
                evaluation: Deadlines::for_evaluation(timeline, pending.into()),
                labels,
            });
        }
        alerts
    }

    /// Returns the circumstances of this alert in `period`.
    pub(super) fn circumstances(&self, period: Span) -> Circumstances {
        let timeline = self.timeline;
        let mut found = Circumstances::default();
        if let Some((_, rule)) = rule_of(timeline, &self.labels) {
            let instance = instance_of(&rule.query, &self.labels);
            // An alert has a state, so a wrong evaluation shows for some time.
            let evaluated = period.widen(RECENT, 0.0);
            found = Circumstances::of_query(timeline, &rule.query, instance, evaluated, period);
        }

        found.note(NODE_DOWN, self.name() == NODE_DOWN);
        found.note("partitioned", timeline.is_partitioned(period));
        for (kind, span) in timeline.faults() {
            let is_loop = matches!(kind, FaultKind::RestartLoop { .. });
            found.note("restart-loop", is_loop && span.overlaps(period));
        }
        found
    }

    /// Returns whether a partition cut `node` off from the majority in or shortly before `period`.
    pub(super) fn is_in_minority(&self, node: usize, period: Span) -> bool {
        self.timeline.faults().any(|(kind, span)| {
            matches!(kind, FaultKind::Partition { nodes, .. } if nodes.contains(&node))
                && span.overlaps(period)
        })
    }

    /// Adds a difference, which was seen at `place`.
    pub(super) fn report(
        &self,
        check: &str,
        circumstances: Circumstances,
        place: &str,
        found: &mut Findings,
    ) {
        let mut detail = format!("{place}: {}", format_labels(&self.labels));
        if let Some((_, rule)) = rule_of(self.timeline, &self.labels) {
            detail += &format!(" of `{}`", rule.query.expr);
        }
        found.add(check, self.name(), circumstances, detail);
    }

    fn name(&self) -> &str {
        self.labels.get("alertname").map_or("", String::as_str)
    }
}
