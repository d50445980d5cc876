//! Merges the streams of one subscription's sources and delivers them to its clients.

use crate::catalogue;
use crate::inbox::{Inbox, notice};
use crate::meter::Meter;
use peermon_api::Error;
use peermon_api::channels::{ChannelView, WatchEvent, WatchNotice};
use peermon_channel::{Combination, LinkEvent, Plan, SERIES_MAX, Sent, Share, Status};
use peermon_model::{NodeId, Point, SeriesId, units};
use peermon_promql::Partial;
use peermon_runtime::Context;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Names in one notice.
const ABSENT_NAMES_MAX: usize = 10;

pub(crate) struct Fanout {
    cx: Context,
    plan: Plan,
    /// Present if a query reads the series of several nodes.
    combination: Option<Combination>,
    /// Its latest results.
    combined: Latest,
    /// Why it has none, for clients that join later.
    failure: Option<WatchNotice>,
    /// A condition is not met while the data of a selected node is missing.
    is_condition: bool,
    inboxes: Vec<Arc<Inbox>>,
    sources: BTreeMap<NodeId, SourceState>,
    /// The selected names, including those of nodes that have not joined.
    selected: BTreeSet<String>,
    /// Why nothing has arrived, until something does.
    no_match: Option<WatchNotice>,
    samples: Meter,
    drops: u64,
}

#[derive(Default)]
struct SourceState {
    name: String,
    /// Present while the stream is open.
    status: Option<Status>,
    latest: Latest,
    /// Its latest share of the queries that combine nodes.
    partials: Option<Vec<Partial>>,
    /// When that last changed.
    changed: peermon_model::Instant,
    sent: Vec<Sent>,
    /// Whether the clients have been told that its data is missing.
    is_unavailable: bool,
    /// A notice that still applies, for clients that join later.
    problem: Option<WatchNotice>,
    cost: f64,
}

/// The latest sample of each series that has not ended.
#[derive(Default)]
struct Latest(BTreeMap<SeriesId, Point>);

impl Fanout {
    pub(crate) fn new(
        cx: &Context,
        plan: Plan,
        combination: Option<Combination>,
        is_condition: bool,
    ) -> Fanout {
        Fanout {
            cx: cx.clone(),
            plan,
            combination,
            combined: Latest::default(),
            failure: None,
            is_condition,
            inboxes: Vec::new(),
            sources: BTreeMap::new(),
            selected: BTreeSet::new(),
            no_match: None,
            samples: Meter::default(),
            drops: 0,
        }
    }

    /// Adds a client and sends it the current state.
    pub(crate) fn attach(&mut self, inbox: &Arc<Inbox>) {
        for problem in self
            .sources
            .values()
            .flat_map(|source| &source.problem)
            .chain(&self.no_match)
            .chain(&self.failure)
        {
            inbox.notify(problem.clone());
        }
        let latest = self.sources.values().map(|source| &source.latest);
        let latest = latest.chain([&self.combined]);
        inbox.send(latest.flat_map(|latest| latest.0.values()), 0);
        inbox.wake();
        self.inboxes.push(Arc::clone(inbox));
    }

    pub(crate) fn detach(&mut self, inbox: &Arc<Inbox>) {
        self.inboxes.retain(|other| !Arc::ptr_eq(other, inbox));
    }

    /// Ends the subscriptions of all clients with an error.
    pub(crate) fn close(&self, error: &Error) {
        for inbox in &self.inboxes {
            inbox.close(error.clone());
        }
    }

    pub(crate) fn selected(&self) -> &BTreeSet<String> {
        &self.selected
    }

    pub(crate) fn set_selected(&mut self, names: BTreeSet<String>) {
        if names != self.selected {
            self.selected = names;
            self.deliver(&[], 0);
        }
    }

    pub(crate) fn add_source(&mut self, id: NodeId, name: &str) {
        self.sources.entry(id).or_default().name = name.into();
    }

    pub(crate) fn remove_source(&mut self, id: NodeId) {
        if let Some(mut source) = self.sources.remove(&id) {
            self.deliver(&source.disconnect(), 0);
        }
    }

    pub(crate) fn set_cost(&mut self, id: NodeId, cost: f64) {
        self.sources
            .entry(id)
            .and_modify(|source| source.cost = cost);
    }

    pub(crate) fn handle_event(&mut self, id: NodeId, event: LinkEvent) {
        let Some(source) = self.sources.get_mut(&id) else {
            return;
        };
        match event {
            LinkEvent::Points(points) => {
                source.latest.record(&points);
                self.samples.add(points.len() as f64);
                self.deliver(&points, 0);
            }
            LinkEvent::Sent(sent) => source.sent = sent,
            LinkEvent::Partials(partials) => {
                let count = partials.iter().flat_map(Partial::labels).count();
                self.samples.add(count as f64);
                if self
                    .combination
                    .as_ref()
                    .is_some_and(|c| c.accepts(&partials))
                {
                    source.partials = Some(partials);
                    source.changed = self.cx.host.now();
                } else if !source.is_unavailable {
                    self.interrupt(id, "its partial results do not suit the query");
                }
            }
            LinkEvent::Status(status) => {
                let previous = source.status.replace(status).unwrap_or_default();
                let dropped = status.dropped.saturating_sub(previous.dropped);
                let notices = [
                    (dropped > 0).then(|| dropped_notice(&source.name, dropped)),
                    (status.slowdown != previous.slowdown)
                        .then(|| source.throttled(status.slowdown)),
                    (status.lacks_history && !previous.lacks_history)
                        .then(|| source.lacks_history()),
                ];
                self.drops = self.drops.saturating_add(dropped);
                self.no_match.take_if(|_| status.matched);
                notices
                    .iter()
                    .flatten()
                    .for_each(|notice| self.notify(notice));
            }
            LinkEvent::Interrupted(reason) => self.interrupt(id, &reason),
            LinkEvent::Resumed(gap) => {
                let name = &source.name;
                let seconds = gap.as_secs_f64();
                let message = format!("{name} resumed after a gap of {}", units::seconds(seconds));
                let notice = notice(WatchEvent::Gap, name, message, Some(seconds));
                source.problem = None;
                source.is_unavailable = false;
                self.notify(&notice);
            }
        }
    }

    /// Tells the clients if no node or no series matches, or if a named node does not exist.
    pub(crate) fn report_no_match(&mut self, nodes: &str) {
        let matched = self
            .sources
            .values()
            .filter_map(|source| Some(source.status?.matched))
            .max();
        let has_results = self
            .combination
            .as_ref()
            .is_some_and(Combination::has_results);
        let message = if self.sources.is_empty() {
            format!("no node matches {nodes:?} yet, still waiting; see `peermon nodes`")
        } else if matched == Some(false) && !has_results {
            catalogue::describe_no_match(&self.cx.bus, &self.plan)
        } else if let Some(absent) = self.absent_nodes() {
            format!("no node is named {absent} yet, still waiting; see `peermon nodes`")
        } else {
            return;
        };
        let notice = notice(WatchEvent::NoMatch, &self.cx.host.name(), message, None);
        self.notify(&notice);
        self.no_match = Some(notice);
    }

    /// Sends the results of the queries that combine nodes. Returns false, and sends no results, until
    /// each source has either answered or been reported as unavailable.
    pub(crate) fn send_combined(&mut self) -> bool {
        if self.sources.is_empty() || (self.is_condition && self.lacks_nodes()) {
            self.end_combined();
            return false;
        }
        let is_awaited = |source: &SourceState| source.partials.is_none() && !source.is_unavailable;
        if self.sources.values().any(is_awaited) {
            return false;
        }
        let Some(combination) = &mut self.combination else {
            return false;
        };

        let available = self
            .sources
            .values()
            .filter(|source| !source.is_unavailable);
        let mut available = Vec::from_iter(available);
        // Of two nodes that have had the same series, the one that still gets samples counts.
        available
            .sort_by_key(|source| Reverse((!source.sent.is_empty()).then_some(source.changed)));
        let shares = Vec::from_iter(available.into_iter().filter_map(|source| {
            Some(Share {
                node: &source.name,
                partials: source.partials.as_deref()?,
                sent: &source.sent,
            })
        }));
        let dropped_before = combination.dropped();
        let result = combination.count_once(&shares).and_then(|partials| {
            let partials = Vec::from_iter(partials.iter().map(|one| &**one));
            combination.evaluate(self.cx.host.now(), peermon_runtime::now(), &partials)
        });
        if let dropped @ 1.. = combination.dropped() - dropped_before {
            self.drops = self.drops.saturating_add(dropped);
            self.notify(&dropped_notice(&self.cx.host.name(), dropped));
        }

        match result {
            Ok(points) => {
                self.failure = None;
                self.deliver_combined(&points);
            }
            Err(error) if self.failure.is_none() => {
                let message = format!("cannot combine the results of the nodes: {error}");
                let notice = notice(WatchEvent::Unavailable, "*", message, None);
                self.notify(&notice);
                self.failure = Some(notice);
                self.end_combined();
            }
            Err(_) => {}
        }
        true
    }

    /// Estimates the memory of the combined results, in bytes.
    pub(crate) fn combined_bytes(&self) -> usize {
        self.combination
            .as_ref()
            .map_or(0, Combination::memory_bytes)
    }

    /// Returns a view in which only the statistics are set.
    pub(crate) fn statistics(&self) -> ChannelView {
        let statuses = || self.sources.values().filter_map(|source| source.status);
        ChannelView {
            subscribers: self.inboxes.len(),
            sources: statuses().count(),
            rate: self.samples.per_second(),
            cost: self
                .sources
                .values()
                .fold(0.0, |sum, source| sum + source.cost),
            drops: self.drops,
            throttled: statuses().any(|status| status.slowdown.is_some()),
            ..ChannelView::default()
        }
    }

    /// Lists the selected names that no node has.
    fn absent_nodes(&self) -> Option<String> {
        let present: BTreeSet<_> = self.sources.values().map(|source| &source.name).collect();
        let mut absent = self.selected.iter().filter(|name| !present.contains(name));
        let listed: Vec<_> = absent
            .by_ref()
            .take(ABSENT_NAMES_MAX)
            .map(String::as_str)
            .collect();
        let rest = if absent.next().is_some() { ", ..." } else { "" };
        (!listed.is_empty()).then(|| listed.join(", ") + rest)
    }

    /// Returns whether a selected node is unavailable or has not joined.
    fn lacks_nodes(&self) -> bool {
        // With a source that only polls, the other names can be those of its targets.
        let has_poller = self
            .sources
            .values()
            .any(|s| !self.selected.contains(&s.name));
        self.sources.values().any(|source| source.is_unavailable)
            || (!has_poller && self.selected.len() > self.sources.len())
    }

    fn interrupt(&mut self, id: NodeId, reason: &str) {
        let Some(source) = self.sources.get_mut(&id) else {
            return;
        };
        tracing::debug!(node = source.name, reason, "subscription interrupted");
        let message = format!("waiting for {}: {reason}", source.name);
        let notice = notice(WatchEvent::Unavailable, &source.name, message, None);
        source.problem = Some(notice.clone());
        source.is_unavailable = true;
        let ends = source.disconnect();
        self.notify(&notice);
        self.deliver(&ends, 0);
        if self.is_condition {
            self.end_combined();
        }
    }

    fn end_combined(&mut self) {
        if let Some(combination) = &mut self.combination {
            let ends = combination.end(self.cx.host.now(), peermon_runtime::now());
            self.deliver_combined(&ends);
        }
    }

    fn deliver_combined(&mut self, points: &[Point]) {
        // A queue can keep the series of a result for longer than the combination does.
        let series_bytes = points.iter().map(|point| point.series.memory_bytes()).max();
        if let Some(series_bytes) = series_bytes {
            self.no_match = None;
            self.combined.record(points);
            self.deliver(points, series_bytes);
        }
    }

    fn deliver(&mut self, points: &[Point], series_bytes: usize) {
        let inboxes = self.inboxes.iter();
        let dropped: u64 = inboxes.map(|inbox| inbox.send(points, series_bytes)).sum();
        if dropped > 0 {
            self.drops = self.drops.saturating_add(dropped);
            self.cx.count("channel.dropped.slow_client", dropped);
        }
    }

    fn notify(&self, notice: &WatchNotice) {
        for inbox in &self.inboxes {
            inbox.notify(notice.clone());
        }
    }
}

impl Latest {
    fn record(&mut self, points: &[Point]) {
        for point in points {
            if point.is_end() {
                self.0.remove(&point.series.id);
            } else {
                self.0.insert(point.series.id, point.clone());
            }
        }
        // This happens only if a source has dropped staleness markers.
        while self.0.len() > SERIES_MAX {
            self.0.pop_first();
        }
    }
}

impl SourceState {
    /// Forgets the stream, and returns a staleness marker for each of its series.
    fn disconnect(&mut self) -> Vec<Point> {
        self.status = None;
        self.partials = None;
        self.sent.clear();
        self.cost = 0.0;
        let latest = std::mem::take(&mut self.latest).0.into_values();
        latest
            .map(|point| Point::end(point.series, point.time))
            .collect()
    }

    fn lacks_history(&self) -> WatchNotice {
        let message = format!(
            "{} could not read its history, so its windows lack earlier samples; see `peermon \
             status` on it",
            self.name
        );
        notice(WatchEvent::Gap, &self.name, message, None)
    }

    fn throttled(&mut self, slowdown: Option<u32>) -> WatchNotice {
        let name = &self.name;
        let message = match slowdown {
            Some(factor) => {
                format!("{name} is throttled to 1/{factor} of the rate; raise its cpu_budget")
            }
            None => format!("{name} is no longer throttled"),
        };
        let notice = notice(
            WatchEvent::Throttled,
            name,
            message,
            Some(slowdown.unwrap_or(1).into()),
        );
        self.problem = slowdown.map(|_| notice.clone());
        notice
    }
}

fn dropped_notice(node: &str, count: u64) -> WatchNotice {
    let message =
        format!("{node} dropped {count} samples; select fewer series or a longer interval");
    notice(WatchEvent::Dropped, node, message, Some(count as f64))
}
