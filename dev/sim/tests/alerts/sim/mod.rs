//! Alerters on the nodes of a [`World`], and the faults that a test can inject.
//!
//! Every run is recorded, and the invariants are checked when its [`Sim`] is dropped.

mod driver;

use super::history::{AlertKey, History, Settings, Status};
use super::host::Host;
use super::invariants::{self, SUITE};
use super::receiver::{RECEIVER, Receiver};
use driver::Event;
use peermon_alert::{
    Alerter, CLOSED_BECAUSE, Moment, Note, Notification, NotifiedAlert, Policy, Silence,
};
use peermon_api::AlertList;
use peermon_model::{Instant, NodeId, Timestamp};
use peermon_sim::World;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

/// The true time at the start of the simulation.
pub(crate) const EPOCH: Timestamp = Timestamp(1_800_000_000_000_000);
/// The usual speed of a peer connection: 100 Mbit/s.
pub(crate) const BYTES_PER_SECOND: u64 = 12_500_000;

pub(crate) struct Sim {
    pub(crate) world: World,
    pub(crate) hosts: Vec<Host>,
    pub(crate) receiver: Receiver,
    /// Whether the receiver is on the side of the hosts that are cut off. With `None`, both sides
    /// reach it.
    pub(crate) side_has_receiver: Option<bool>,
    /// The speed of each peer connection.
    pub(crate) bytes_per_second: u64,
    /// The longest time that a host takes to fetch newer settings from a peer. With zero, all hosts
    /// have a change at once, wherever they are.
    pub(crate) settings_delay: Duration,
    pub(crate) deliveries: Vec<Delivery>,
    pub(crate) attempted_ids: BTreeSet<String>,
    /// The alerts that any node has recorded in history.
    pub(crate) recorded: BTreeSet<String>,
    /// What else they have recorded, with the rule and node of the alert.
    pub(crate) notes: Vec<(String, Note)>,
    /// Crash the next node that delivers a message, before it can tell anyone.
    pub(crate) crash_next_sender: bool,
    /// The same, but all nodes lose power.
    pub(crate) cut_power_after_next_send: bool,
    /// Whether the queries of rules that span nodes fail.
    pub(crate) queries_fail: bool,
    /// The hosts that are cut off from the others.
    side: Vec<usize>,
    /// The latest settings.
    settings: Rc<Settings>,
    /// The time at which each event is due, and the host that started it.
    events: Vec<(Instant, usize, Event)>,
    ticks: usize,
    history: History,
}

pub(crate) struct Delivery {
    pub(crate) sender: usize,
    pub(crate) notification: Notification,
    pub(crate) second: usize,
}

impl Sim {
    pub(crate) fn new(seed: u64, size: usize, policy: Policy) -> Sim {
        let mut sim = Sim::before_start(seed, size, policy);
        sim.run_for(5);
        sim
    }

    /// Returns a cluster whose gossip has converged, and whose alerters have not run yet.
    pub(crate) fn before_start(seed: u64, size: usize, policy: Policy) -> Sim {
        let mut world = World::new(seed);
        world.start_cluster(size);
        world.run_until_converged(Duration::from_secs(30));
        let settings = Rc::new(Settings {
            policy,
            ..Settings::default()
        });
        let hosts = (0..size).map(|index| {
            let node = world.hosts[index].node.as_ref().expect("running");
            Host {
                name: node.record().name.to_string(),
                may_send: true,
                reaches_receiver: true,
                accepts_tcp: true,
                clock: EPOCH + Duration::from_secs_f64(world.rng.next_f64()),
                settings: Rc::clone(&settings),
                ..Host::default()
            }
        });
        Sim {
            hosts: hosts.collect(),
            world,
            receiver: Receiver::default(),
            side_has_receiver: None,
            bytes_per_second: BYTES_PER_SECOND,
            settings_delay: Duration::ZERO,
            deliveries: Vec::new(),
            attempted_ids: BTreeSet::new(),
            recorded: BTreeSet::new(),
            notes: Vec::new(),
            crash_next_sender: false,
            cut_power_after_next_send: false,
            queries_fail: false,
            side: Vec::new(),
            settings,
            events: Vec::new(),
            ticks: 0,
            history: History::default(),
        }
    }

    /// Ends the run, and leaves it to the caller to check the invariants.
    pub(crate) fn into_history(mut self) -> History {
        std::mem::take(&mut self.history)
    }

    pub(crate) fn crash(&mut self, index: usize) {
        if self.is_running(index) {
            self.world.crash(index);
            self.lose_memory(index, Status::Crashed);
        }
    }

    /// Stops a daemon cleanly.
    pub(crate) fn stop(&mut self, index: usize) {
        if self.is_running(index) {
            self.world.leave(index);
            self.lose_memory(index, Status::Stopped);
        }
    }

    fn lose_memory(&mut self, index: usize, status: Status) {
        self.events.retain(|(_, host, _)| *host != index);
        self.hosts[index].lose_memory(status);
    }

    pub(crate) fn cut_power(&mut self) {
        (0..self.hosts.len()).for_each(|host| self.crash(host));
    }

    /// Cuts the power and skips time, which ages the files.
    pub(crate) fn shut_down_for(&mut self, duration: Duration) {
        self.cut_power();
        self.world.run_for(duration);
    }

    pub(crate) fn is_running(&self, index: usize) -> bool {
        self.world.hosts[index].node.is_some()
    }

    /// Returns whether the host's ID was replaced, forgotten or revoked.
    pub(crate) fn is_retired(&self, index: usize) -> bool {
        self.hosts[index].is_replaced || self.settings.has_removed(self.world.hosts[index].id)
    }

    fn can_reach(&self, caller: usize, peer: usize) -> bool {
        self.is_running(peer)
            && self.hosts[peer].accepts_tcp
            && self.side.contains(&caller) == self.side.contains(&peer)
    }

    /// Restarts a daemon. Like a real one, it remembers the addresses of its peers.
    pub(crate) fn restart(&mut self, index: usize) {
        self.crash(index);
        let mut seeds: Vec<_> = self.world.hosts.iter().map(|host| host.address).collect();
        seeds.remove(index);
        self.world.start(index, seeds);
        let name = self.hosts[index].name.parse().expect("a valid name");
        self.world
            .with_node(index, |node, now| node.handle_name(now, name));
    }

    /// Restarts a daemon under another name.
    pub(crate) fn rename(&mut self, index: usize, name: &str) {
        let host = &mut self.hosts[index];
        let old = std::mem::replace(&mut host.name, name.into());
        host.former_names.push(old);
        self.restart(index);
    }

    /// Replaces a host by one with the same name, a new ID and an empty disk. Joining gives it the
    /// latest settings.
    pub(crate) fn reinstall(&mut self, index: usize) {
        self.crash(index);
        let new = self.world.add_host(Vec::new());
        let old = &mut self.hosts[index];
        old.is_replaced = true;
        let host = Host {
            name: old.name.clone(),
            may_send: old.may_send,
            reaches_receiver: old.reaches_receiver,
            accepts_tcp: true,
            clock: std::mem::replace(&mut old.clock, EPOCH),
            settings: Rc::clone(&self.settings),
            ..Host::default()
        };
        self.hosts.push(host);
        if self.side.contains(&index) {
            self.side.push(new);
        }
        self.partition(&self.side.clone());
        self.restart(new);
    }

    /// Silences all alerts about a host, as `peermon alert silence` does.
    pub(crate) fn silence(&mut self, index: usize, duration: Duration) {
        let now = self.true_time();
        let silence = Silence {
            id: self.settings.version.to_string(),
            nodes: [self.hosts[index].name.clone()].into(),
            node_ids: FromIterator::from_iter([(
                self.hosts[index].name.clone(),
                self.world.hosts[index].id,
            )]),
            created: now,
            until: now + duration,
            ..Silence::default()
        };
        self.change_policy(|policy| {
            policy.silences.insert(silence.id.clone(), silence);
        });
    }

    pub(crate) fn change_policy(&mut self, change: impl FnOnce(&mut Policy)) {
        self.change_settings(|settings| change(&mut settings.policy));
    }

    /// Makes a change on one host, preferably a running one, from which it then spreads.
    fn change_settings(&mut self, change: impl FnOnce(&mut Settings)) {
        let settings = Rc::make_mut(&mut self.settings);
        settings.version += 1;
        change(settings);

        let mut hosts = Vec::from_iter(0..self.hosts.len());
        if !self.settings_delay.is_zero() {
            hosts.retain(|host| !self.is_retired(*host));
            if hosts.iter().any(|host| self.is_running(*host)) {
                hosts.retain(|host| self.is_running(*host));
            }
            hosts = vec![hosts[self.world.rng.below(hosts.len())]];
        }
        for host in hosts {
            self.hosts[host].apply_settings(&self.settings);
        }
    }

    /// Returns what `peermon alert list` shows on a host.
    pub(crate) fn list(&mut self, index: usize) -> AlertList {
        let requests = self.with(index, |alerter, moment| alerter.refresh(moment, true));
        for request in requests.expect("running") {
            self.start_request(index, request);
        }
        self.run_for(2);
        let list = self.with(index, |alerter, moment| alerter.list(moment, false));
        list.expect("running")
    }

    /// Returns the text of the last message about a rule.
    pub(crate) fn last_message_of(&self, rule: &str) -> &str {
        let deliveries = self.deliveries.iter();
        let mut alerts = deliveries.flat_map(|delivery| &delivery.notification.alerts);
        let last = alerts.rfind(|notified| notified.alert.name == rule);
        &last.expect("it was sent").alert.message
    }

    /// Removes a dead node from all tables, as `peermon nodes remove` does.
    pub(crate) fn forget(&mut self, index: usize) {
        let id = self.world.hosts[index].id;
        self.change_policy(|policy| {
            policy.removed.insert(id);
        });
    }

    /// Stops a node and removes it from all tables, as `peermon nodes remove --revoke` does.
    pub(crate) fn revoke(&mut self, index: usize) {
        self.crash(index);
        let id = self.world.hosts[index].id;
        self.change_settings(|settings| {
            settings.revoked.insert(id);
        });
    }

    /// Tells a running host, and no other, that it has been revoked.
    pub(crate) fn tell_of_own_revocation(&mut self, index: usize) {
        let mut settings = Settings::clone(&self.settings);
        settings.revoked.insert(self.world.hosts[index].id);
        self.hosts[index].apply_settings(&Rc::new(settings));
    }

    /// Records in the settings that a former installation has been replaced, as an administrator
    /// node does once it sees the new one.
    pub(crate) fn record_replacement(&mut self, index: usize) {
        let id = self.world.hosts[index].id;
        self.change_policy(|policy| {
            policy.replaced.insert(id);
        });
    }

    pub(crate) fn partition(&mut self, side: &[usize]) {
        let others: Vec<_> = (0..self.hosts.len())
            .filter(|host| !side.contains(host))
            .collect();
        self.world.network.heal();
        self.world.network.partition(side, &others);
        self.side = side.to_vec();
        if side.is_empty() {
            self.side_has_receiver = None;
        }
    }

    /// Returns the hosts that send, as one running host sees them. Tests aim faults with this.
    pub(crate) fn notifiers(&self) -> Vec<usize> {
        let alerter = self.hosts.iter().find_map(Host::alerter);
        let ids = alerter.map_or_else(Vec::new, |alerter| alerter.notifiers(RECEIVER));
        ids.into_iter().map(|id| self.index(id)).collect()
    }

    pub(crate) fn owner(&self) -> usize {
        self.notifiers()[0]
    }

    pub(crate) fn key(&self, rule: &str, host: usize) -> String {
        format!("{rule} {}", self.hosts[host].name)
    }

    /// Returns the alerts that should be firing.
    pub(crate) fn truth(&self) -> BTreeSet<String> {
        let alerts = self.hosts.iter().enumerate().filter_map(|(index, host)| {
            match self.world.hosts[index].node {
                None => Some(self.key("node-down", index)),
                Some(_) => host.is_faulty.then(|| self.key("fault", index)),
            }
        });
        alerts.collect()
    }

    /// Returns the alerts whose last message said that they were firing.
    pub(crate) fn told_firing(&self) -> BTreeSet<String> {
        let last: BTreeMap<_, _> = self
            .messages()
            .map(|(key, is_firing, _)| (key, is_firing))
            .collect();
        last.into_iter()
            .filter_map(|(key, is_firing)| is_firing.then_some(key))
            .collect()
    }

    /// Returns whether the receiver counts any alert as firing.
    pub(crate) fn has_open_alerts(&self) -> bool {
        let mut notices = self.history.notices.values();
        notices.any(|notices| notices.last().is_some_and(|last| last.is_firing))
    }

    /// Describes the messages that reached the receiver, to explain a failure.
    pub(crate) fn transcript(&self) -> String {
        const NAMED_MAX: usize = 6;

        let mut text = String::new();
        for delivery in &self.deliveries {
            let alerts = &delivery.notification.alerts;
            text += &format!("{} s: host {} sent", delivery.second, delivery.sender);
            for NotifiedAlert { alert, .. } in alerts.iter().take(NAMED_MAX) {
                text += &format!(" [{} {}]", alert.state.name(), AlertKey::of(alert));
                if let Some(reason) = alert.annotations.get(CLOSED_BECAUSE) {
                    text += &format!(" because {reason}");
                }
            }
            if alerts.len() > NAMED_MAX {
                text += &format!(" and {} more", alerts.len() - NAMED_MAX);
            }
            text.push('\n');
        }
        text
    }

    /// Returns each alert in each message, and whether it was firing.
    pub(crate) fn messages(&self) -> impl Iterator<Item = (String, bool, &Delivery)> {
        self.deliveries.iter().flat_map(|delivery| {
            delivery
                .notification
                .alerts
                .iter()
                .map(move |NotifiedAlert { alert, .. }| {
                    (
                        format!("{} {}", alert.name, alert.node),
                        alert.state.is_firing(),
                        delivery,
                    )
                })
        })
    }

    pub(crate) fn run_for(&mut self, seconds: u64) {
        let end = self.world.now + Duration::from_secs(seconds);
        while self.world.now < end {
            self.tick();
        }
    }

    /// Returns the text of the last alert that the receiver got.
    pub(crate) fn last_message(&self) -> &str {
        let delivery = self.deliveries.last().expect("a delivery");
        &delivery.notification.alerts[0].alert.message
    }

    /// Calls `function` on a running host, starting its alerter from disk if necessary.
    pub(crate) fn with<T>(
        &mut self,
        index: usize,
        function: impl FnOnce(&mut Alerter, &Moment<'_>) -> T,
    ) -> Option<T> {
        let now = self.world.local_time(index);
        let node = self.world.hosts[index].node.as_ref()?;
        let host = &mut self.hosts[index];
        let wall = host.clock + (self.world.now - Instant::ZERO);
        Some(host.with(node, now, wall, function))
    }

    /// Like [`Sim::with`] on `peer`, if `caller` can reach it.
    fn serve<T>(
        &mut self,
        caller: usize,
        peer: usize,
        function: impl FnOnce(&mut Alerter, &Moment<'_>) -> T,
    ) -> Option<T> {
        let is_connected = self.can_reach(caller, peer);
        is_connected.then(|| self.with(peer, function)).flatten()
    }

    fn true_time(&self) -> Timestamp {
        EPOCH + (self.world.now - Instant::ZERO)
    }

    fn index(&self, id: NodeId) -> usize {
        self.world
            .hosts
            .iter()
            .position(|host| host.id == id)
            .expect("a known node")
    }
}

impl Drop for Sim {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            let found = invariants::violations(&self.history);
            if let Err(mismatch) = peermon_differences::judge(SUITE, "a scripted run", &found) {
                panic!("{mismatch}{}", self.transcript());
            }
        }
    }
}
