//! Merges the streams of one subscription's sources and delivers them to its clients.

use crate::catalogue;
use crate::inbox::{Inbox, notice};
use crate::meter::Meter;
use peermon_api::Error;
use peermon_api::channels::{ChannelView, WatchEvent, WatchNotice};
use peermon_channel::{LinkEvent, Plan, SERIES_MAX, Status};
use peermon_model::{NodeId, Point, SeriesId, units};
use peermon_runtime::Context;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Names in one notice.
const ABSENT_NAMES_MAX: usize = 10;

pub(crate) struct Fanout {
    cx: Context,
    plan: Plan,
    /// Clients of a condition also receive staleness markers.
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
    latest: BTreeMap<SeriesId, Point>,
    /// A notice that still applies, for clients that join later.
    problem: Option<WatchNotice>,
    cost: f64,
}

impl Fanout {
    pub(crate) fn new(cx: &Context, plan: Plan, is_condition: bool) -> Fanout {
        Fanout {
            cx: cx.clone(),
            plan,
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
        {
            inbox.notify(problem.clone());
        }
        if self.plan.aggregate().is_none() {
            inbox.send(
                self.sources
                    .values()
                    .flat_map(|source| source.latest.values()),
                0,
            );
        }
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
            self.deliver(&[]);
        }
    }

    pub(crate) fn add_source(&mut self, id: NodeId, name: &str) {
        self.sources.entry(id).or_default().name = name.into();
    }

    pub(crate) fn remove_source(&mut self, id: NodeId) {
        if let Some(mut source) = self.sources.remove(&id) {
            self.deliver(&source.disconnect());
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
                source.record(&points);
                self.samples.add(points.len() as f64);
                if self.plan.aggregate().is_none() {
                    self.deliver(&points);
                }
            }
            LinkEvent::Status(status) => {
                let previous = source.status.replace(status).unwrap_or_default();
                let dropped = status.dropped.saturating_sub(previous.dropped);
                let notices = [
                    (dropped > 0).then(|| source.dropped(dropped)),
                    (status.slowdown != previous.slowdown)
                        .then(|| source.throttled(status.slowdown)),
                ];
                self.drops = self.drops.saturating_add(dropped);
                self.no_match.take_if(|_| status.matched);
                notices
                    .iter()
                    .flatten()
                    .for_each(|notice| self.notify(notice));
            }
            LinkEvent::Interrupted(reason) => {
                tracing::debug!(node = source.name, reason, "subscription interrupted");
                let message = format!("waiting for {}: {reason}", source.name);
                let notice = notice(WatchEvent::Unavailable, &source.name, message, None);
                source.problem = Some(notice.clone());
                let stale = source.disconnect();
                self.notify(&notice);
                self.deliver(&stale);
            }
            LinkEvent::Resumed(gap) => {
                let (name, seconds) = (&source.name, gap.as_secs_f64());
                let message = format!("{name} resumed after a gap of {}", units::seconds(seconds));
                let notice = notice(WatchEvent::Gap, name, message, Some(seconds));
                source.problem = None;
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
        let message = if self.sources.is_empty() {
            format!("no node matches {nodes:?} yet, still waiting; see `peermon nodes`")
        } else if matched == Some(false) {
            catalogue::describe_no_match(&self.cx.bus, &self.plan.inputs())
        } else if let Some(absent) = self.absent_nodes() {
            format!("no node is named {absent} yet, still waiting; see `peermon nodes`")
        } else {
            return;
        };
        let notice = notice(WatchEvent::NoMatch, &self.cx.host.name(), message, None);
        self.notify(&notice);
        self.no_match = Some(notice);
    }

    /// Sends the aggregate of the latest samples.
    pub(crate) fn send_aggregate(&mut self) {
        let Some((aggregate, _)) = self.plan.aggregate() else {
            return;
        };
        let table = self.cx.host.table();
        let latest = self.sources.iter().flat_map(|(id, source)| {
            let facts = table.node(id).map(|node| &node.record.facts);
            source.latest.values().map(move |point| (point, facts))
        });
        let points = aggregate.evaluate(peermon_runtime::now(), latest);
        self.deliver(&points);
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

    fn deliver(&mut self, points: &[Point]) {
        // Each result of an aggregate has a series of its own, which only the queues keep.
        let own = points.iter().filter(|_| self.plan.aggregate().is_some());
        let series_bytes = own.map(|point| point.series.memory_bytes()).max();
        let points = points
            .iter()
            .filter(|point| self.is_condition || !point.is_end());
        let dropped: u64 = self
            .inboxes
            .iter()
            .map(|inbox| inbox.send(points.clone(), series_bytes.unwrap_or(0)))
            .sum();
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

impl SourceState {
    fn record(&mut self, points: &[Point]) {
        for point in points {
            if point.is_end() {
                self.latest.remove(&point.series.id);
            } else {
                self.latest.insert(point.series.id, point.clone());
            }
        }
        // This happens only if the source has dropped staleness markers.
        while self.latest.len() > SERIES_MAX {
            self.latest.pop_first();
        }
    }

    /// Forgets the stream, and returns a staleness marker for each of its series.
    fn disconnect(&mut self) -> Vec<Point> {
        (self.status, self.cost) = (None, 0.0);
        let latest = std::mem::take(&mut self.latest).into_values();
        latest
            .map(|point| Point::end(point.series, point.time))
            .collect()
    }

    fn dropped(&self, count: u64) -> WatchNotice {
        let message = format!(
            "{} dropped {count} samples; select fewer series or a longer interval",
            self.name
        );
        notice(WatchEvent::Dropped, &self.name, message, Some(count as f64))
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
