//! Alerters that share one table and answer each other at once.
//!
//! Unlike `peermon-cluster`, it has no gossip and no faults, so it can skip the hours in which
//! nothing happens.

use super::super::fleet::Member;
use super::super::{DAY, EPOCH};
use peermon_alert::{
    Alerter, NodeSnapshot, Notification, NotifiedAlert, Output, Policy, Save, SavedState,
    SendOutcome, StartId,
};
use peermon_model::{
    Instant, NodeEntry, NodeId, Point, Record, Series, Snapshot, Timestamp, Vitals,
};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

pub(super) const RECEIVER: &str = "hook";
const TICK: Duration = Duration::from_secs(1);

pub(super) struct Cluster {
    /// Whether to encode messages, to count their bytes.
    pub(super) is_measured: bool,
    hosts: Vec<Host>,
    table: Snapshot,
    revoked: BTreeSet<NodeId>,
    traffic: Traffic,
}

/// What the nodes have sent and saved. Sizes are bytes of JSON, as in the daemon.
#[derive(Debug, Default)]
pub(super) struct Traffic {
    pub(super) notifications: usize,
    /// The alerts in those notifications.
    pub(super) fired: usize,
    pub(super) resolved: usize,
    /// All requests between nodes, and their replies.
    pub(super) sync: usize,
    /// What was appended to the state files.
    pub(super) saved: usize,
    pub(super) largest_file: usize,
}

struct Host {
    id: NodeId,
    name: String,
    alerter: Alerter,
    file_bytes: usize,
}

impl Cluster {
    pub(super) fn new(members: &[Member], policy: &Policy) -> Cluster {
        let mut cluster = Cluster {
            is_measured: false,
            hosts: Vec::new(),
            table: Snapshot::empty(members[0].id()),
            revoked: BTreeSet::new(),
            traffic: Traffic::default(),
        };
        cluster.skip_to(Instant::ZERO);
        for member in members {
            let host = cluster.start(member, policy);
            cluster.hosts.push(host);
        }
        cluster
    }

    pub(super) fn wall(&self) -> Timestamp {
        wall(&self.table)
    }

    /// Sets all clocks, without stepping the alerters.
    pub(super) fn skip_to(&mut self, now: Instant) {
        let elapsed = now - self.table.taken;
        for node in &mut self.table.nodes {
            node.in_state += elapsed;
        }
        self.table.taken = now;
        // A cluster clock of zero would mean that it is unknown.
        self.table.clock = DAY + (now - Instant::ZERO);
    }

    /// Replaces a host by one with an empty state directory. Call [`Self::set_policy`] next.
    pub(super) fn replace(&mut self, index: usize, member: &Member, policy: &Policy) {
        let old = self.hosts[index].id;
        self.table.nodes.retain(|node| node.record.id != old);
        self.hosts[index] = self.start(member, policy);
    }

    pub(super) fn revoke(&mut self, id: NodeId) {
        self.revoked.insert(id);
        for host in &mut self.hosts {
            host.alerter.handle_revoked(self.revoked.clone());
        }
    }

    pub(super) fn set_policy(&mut self, policy: &Policy) {
        for index in 0..self.hosts.len() {
            self.with(index, |alerter, moment| {
                alerter.handle_policy(policy.clone());
                alerter.handle_table_change(moment, |_| moment.table.nodes.iter().collect());
            });
        }
    }

    /// Steps all alerters every second, while each of `series` has `value`.
    pub(super) fn run_for(&mut self, duration: Duration, series: &[Arc<Series>], value: f64) {
        let end = self.table.taken + duration;
        while self.table.taken < end {
            self.skip_to(self.table.taken + TICK);
            for series in series {
                self.publish(Point {
                    series: Arc::clone(series),
                    time: self.wall(),
                    value,
                });
            }
            for index in 0..self.hosts.len() {
                self.step(index);
            }
        }
    }

    /// Ends series, and removes them from the bus.
    pub(super) fn end(&mut self, series: &[Arc<Series>]) {
        let time = self.wall() + TICK;
        for series in series {
            self.publish(Point::end(Arc::clone(series), time));
        }
        self.run_for(TICK, &[], 0.0);
        for host in &mut self.hosts {
            host.alerter.retain_series(time, &|_| false);
        }
    }

    pub(super) fn take_traffic(&mut self) -> Traffic {
        std::mem::take(&mut self.traffic)
    }

    pub(super) fn is_notifier(&self, id: NodeId) -> bool {
        self.hosts[0].alerter.notifiers(RECEIVER).contains(&id)
    }

    /// Describes the limits that are exceeded.
    pub(super) fn problems(&mut self) -> Vec<String> {
        let hosts = 0..self.hosts.len();
        let limits =
            hosts.map(|host| self.with(host, |alerter, moment| alerter.exceeded_limits(moment)));
        limits.flatten().collect()
    }

    /// Returns how many alerts and log entries of their peers the nodes have dropped.
    pub(super) fn take_dropped(&mut self) -> usize {
        let hosts = self.hosts.iter_mut();
        hosts.map(|host| host.alerter.take_dropped()).sum()
    }

    fn start(&mut self, member: &Member, policy: &Policy) -> Host {
        let record = Record::new(member.id(), member.name.parse().expect("a valid name"));
        let entry = NodeEntry::new(Arc::new(record), Vitals::default());
        self.table.nodes.push(entry);
        self.table.nodes.sort_by_key(|node| node.record.id);

        self.table.me = member.id();
        let moment = moment(&self.table, &member.name);
        let mut alerter = Alerter::new(
            &moment,
            StartId(member.id().0[0].into()),
            policy.clone(),
            SavedState::default(),
            &Default::default(),
        );
        alerter.handle_revoked(self.revoked.clone());
        Host {
            id: member.id(),
            name: member.name.clone(),
            alerter,
            file_bytes: 0,
        }
    }

    fn publish(&mut self, point: Point) {
        let mut hosts = self.hosts.iter_mut();
        let host = hosts.find(|host| host.name == point.series.key.target);
        let host = host.expect("the series is on a member");
        host.alerter.handle_points(&[point]);
    }

    fn step(&mut self, index: usize) {
        self.with(index, Alerter::update_clock);
        for output in self.with(index, Alerter::step) {
            self.execute(index, output);
        }
        let host = &mut self.hosts[index];
        match host.alerter.poll_save() {
            Some(Save::Append(change)) => {
                let bytes = length(serde_json::to_vec(&change));
                self.traffic.saved += bytes;
                host.file_bytes += bytes;
            }
            Some(Save::Replace(state)) => host.file_bytes = length(serde_json::to_vec(&state)),
            None => {}
        }
        self.traffic.largest_file = self.traffic.largest_file.max(host.file_bytes);
    }

    fn execute(&mut self, index: usize, output: Output) {
        let id = self.hosts[index].id;
        match output {
            Output::Advertise(extension, value) => {
                let mut nodes = self.table.nodes.iter_mut();
                let node = nodes.find(|node| node.record.id == id).expect("a member");
                let extensions = &mut Arc::make_mut(&mut node.record).extensions;
                extensions.remove(&extension);
                extensions.extend(value.map(|value| (extension, value)));
            }
            Output::Sync(peer, request) => {
                let reply = self.with(self.index(peer), |alerter, moment| {
                    alerter.handle_sync(moment, id, &request)
                });
                if self.is_measured {
                    self.traffic.sync += length(serde_json::to_vec(&(&request, &reply)));
                }
                let next = self.with(index, |alerter, moment| {
                    alerter.handle_sync_reply(moment, peer, Some(&reply))
                });
                if let Some(request) = next {
                    self.execute(index, request);
                }
            }
            Output::Claim(peer, claim) => {
                let reply = self.with(self.index(peer), |alerter, moment| {
                    alerter.handle_claim(moment, id, &claim)
                });
                if self.is_measured {
                    self.traffic.sync += length(serde_json::to_vec(&(&claim, &reply)));
                }
                self.with(index, |alerter, moment| {
                    alerter.handle_claim_reply(moment, peer, claim.attempt(), Some(&reply));
                });
            }
            Output::Send(attempt, notification) => {
                self.traffic.count(&notification);
                self.with(index, |alerter, moment| {
                    alerter.handle_sent(moment, attempt, SendOutcome::Accepted);
                });
            }
            Output::FillWindows(request) => {
                self.with(index, |alerter, moment| {
                    alerter.handle_windows_filled(
                        moment,
                        &request,
                        peermon_alert::WindowsRead::Complete,
                    );
                });
            }
            Output::Record(_) | Output::Note(..) => {}
            Output::Publish(_) => {}
            Output::Evaluate(_)
            | Output::Expand(_)
            | Output::Run(..)
            | Output::ListHeld(..)
            | Output::Probe(_) => {
                panic!("no node is lost, and no rule spans nodes, acts or records a series");
            }
        }
    }

    fn with<T>(
        &mut self,
        index: usize,
        call: impl FnOnce(&mut Alerter, &NodeSnapshot<'_>) -> T,
    ) -> T {
        let host = &mut self.hosts[index];
        self.table.me = host.id;
        call(&mut host.alerter, &moment(&self.table, &host.name))
    }

    fn index(&self, id: NodeId) -> usize {
        let index = self.hosts.iter().position(|host| host.id == id);
        index.expect("only members are called")
    }
}

impl Traffic {
    fn count(&mut self, notification: &Notification) {
        self.notifications += 1;
        for NotifiedAlert { alert, .. } in &notification.alerts {
            if alert.state.is_firing() {
                self.fired += 1;
            } else {
                self.resolved += 1;
            }
        }
    }
}

fn moment<'a>(table: &'a Snapshot, name: &'a str) -> NodeSnapshot<'a> {
    NodeSnapshot {
        now: table.taken,
        wall: wall(table),
        name,
        table,
        usage: None,
        faults: &[],
        problems: None,
    }
}

fn wall(table: &Snapshot) -> Timestamp {
    EPOCH + (table.taken - Instant::ZERO)
}

fn length(json: serde_json::Result<Vec<u8>>) -> usize {
    json.expect("all map keys are strings").len()
}
