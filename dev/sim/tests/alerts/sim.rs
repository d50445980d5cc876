//! Simulated peer connections, disks and a receiver around a [`World`].

use peermon_alert::{
    Alerter, Element, Moment, Notification, Observation, Output, Policy, Report, SavedState,
    Silence, SyncLog, SyncReply,
};
use peermon_api::AlertList;
use peermon_model::{
    Extension, Instant, Kind, LabelSet, NodeId, Point, Series, SeriesId, SeriesKey, Snapshot,
    Timestamp, Unit,
};
use peermon_node::Roster;
use peermon_sim::World;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The true time at the start of the simulation.
pub(crate) const EPOCH: Timestamp = Timestamp(1_800_000_000_000_000);
const TICK: Duration = Duration::from_millis(250);
const PEER_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a sender may take to tell the standbys about a delivery.
const REPLICATION: Duration = Duration::from_secs(2);
/// How long gossip may take to rejoin the sides of a partition.
const HEALING: Duration = Duration::from_secs(30);

pub(crate) struct Sim {
    pub(crate) world: World,
    pub(crate) hosts: Vec<Host>,
    /// The hosts that are cut off from the others.
    pub(crate) side: Vec<usize>,
    pub(crate) deliveries: Vec<Delivery>,
    pub(crate) attempted_ids: BTreeSet<String>,
    /// The alerts that any node has recorded in history.
    pub(crate) recorded: BTreeSet<String>,
    /// Crash the next node that delivers a message, before it can tell anyone.
    pub(crate) crash_next_sender: bool,
    /// The same, but all nodes lose power.
    pub(crate) cut_power_after_next_send: bool,
    /// Whether the queries of rules that span nodes fail.
    pub(crate) queries_fail: bool,
    pub(crate) policy: Policy,
    revoked: BTreeSet<NodeId>,
    /// The time at which each event is due, and the host that started it.
    events: Vec<(Instant, usize, Event)>,
    partitioned_at: BTreeSet<Instant>,
    /// When the cause of an alert ended.
    endings: Vec<(Instant, String)>,
    causes: BTreeSet<String>,
}

#[derive(Default)]
pub(crate) struct Host {
    pub(crate) is_faulty: bool,
    pub(crate) reaches_receiver: bool,
    pub(crate) accepts_tcp: bool,
    /// A node that is missing from the host's table.
    pub(crate) unaware_of: Option<NodeId>,
    /// The wall-clock time at the start of the simulation.
    pub(crate) clock: Timestamp,
    pub(crate) extensions: BTreeMap<Extension, Vec<u8>>,
    /// Alerts that the host adds to its reports.
    pub(crate) forged_alerts: Vec<serde_json::Value>,
    /// Whether the host's ID was replaced, forgotten or revoked.
    pub(crate) is_retired: bool,
    pub(crate) name: String,
    pub(crate) former_names: Vec<String>,
    alerter: Option<Alerter>,
    roster: Option<Roster>,
    disk: SavedState,
    saved_roster: Vec<u8>,
    crashes: Vec<Instant>,
}

pub(crate) struct Delivery {
    pub(crate) time: Instant,
    pub(crate) sender: usize,
    /// The sender and the notifiers that it could reach.
    pub(crate) witnesses: Vec<usize>,
    pub(crate) notification: Notification,
}

enum Event {
    Request(Output),
    Report(NodeId, Option<Report>),
    Reply(NodeId, SyncLog, Option<SyncReply>),
}

impl Sim {
    pub(crate) fn new(seed: u64, size: usize, policy: Policy) -> Sim {
        let mut world = World::new(seed);
        world.start_cluster(size);
        world.run_until_converged(Duration::from_secs(30));
        let hosts = (0..size).map(|index| Host {
            name: world.hosts[index]
                .node
                .as_ref()
                .expect("running")
                .record()
                .name
                .to_string(),
            reaches_receiver: true,
            accepts_tcp: true,
            clock: EPOCH + Duration::from_secs_f64(world.rng.next_f64()),
            ..Host::default()
        });
        let mut sim = Sim {
            hosts: hosts.collect(),
            world,
            side: Vec::new(),
            deliveries: Vec::new(),
            attempted_ids: BTreeSet::new(),
            recorded: BTreeSet::new(),
            crash_next_sender: false,
            cut_power_after_next_send: false,
            queries_fail: false,
            policy,
            revoked: BTreeSet::new(),
            events: Vec::new(),
            partitioned_at: BTreeSet::new(),
            endings: Vec::new(),
            causes: BTreeSet::new(),
        };
        sim.run_for(5);
        sim
    }

    pub(crate) fn crash(&mut self, index: usize) {
        if self.is_running(index) {
            self.world.crash(index);
            self.lose_memory(index);
        }
    }

    fn lose_memory(&mut self, index: usize) {
        self.events.retain(|(_, host, _)| *host != index);
        let host = &mut self.hosts[index];
        host.crashes.push(self.world.now);
        host.extensions.clear();
        host.alerter = None;
        host.roster = None;
    }

    /// Stops a daemon cleanly.
    pub(crate) fn stop(&mut self, index: usize) {
        if self.is_running(index) {
            self.world.leave(index);
            self.lose_memory(index);
        }
    }

    pub(crate) fn cut_power(&mut self) {
        (0..self.hosts.len()).for_each(|host| self.crash(host));
    }

    pub(crate) fn is_running(&self, index: usize) -> bool {
        self.world.hosts[index].node.is_some()
    }

    /// Returns whether the host's alerter is running.
    pub(crate) fn has_started(&self, index: usize) -> bool {
        self.hosts[index].alerter.is_some()
    }

    pub(crate) fn can_reach(&self, caller: usize, peer: usize) -> bool {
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

    /// Replaces a host by one with the same name, a new ID and an empty disk.
    pub(crate) fn reinstall(&mut self, index: usize) {
        self.crash(index);
        self.hosts[index].is_retired = true;
        let new = self.world.add_host(Vec::new());
        self.hosts.push(Host {
            name: self.hosts[index].name.clone(),
            reaches_receiver: self.hosts[index].reaches_receiver,
            accepts_tcp: true,
            clock: self.hosts[index].clock,
            ..Host::default()
        });
        if self.side.contains(&index) {
            self.side.push(new);
        }
        self.partition(&self.side.clone());
        self.restart(new);
    }

    /// Silences all alerts about a host, as `peermon alert silence` does.
    pub(crate) fn silence(&mut self, index: usize, duration: Duration) {
        let now = EPOCH + (self.world.now - Instant::ZERO);
        let silence = Silence {
            id: self.policy.silences.len().to_string(),
            nodes: [self.hosts[index].name.clone()].into(),
            node_ids: [self.world.hosts[index].id].into(),
            created: now,
            until: now + duration,
            ..Silence::default()
        };
        self.change_policy(|policy| {
            policy.silences.insert(silence.id.clone(), silence);
        });
    }

    pub(crate) fn change_policy(&mut self, change: impl FnOnce(&mut Policy)) {
        change(&mut self.policy);
        let alerters = self
            .hosts
            .iter_mut()
            .filter_map(|host| host.alerter.as_mut());
        for alerter in alerters {
            alerter.handle_policy(self.policy.clone());
        }
    }

    /// Returns what `peermon alert list` shows on a host.
    pub(crate) fn list(&mut self, index: usize) -> AlertList {
        let own = self.with(index, |alerter, moment| {
            let last = alerter.last_alerts(moment);
            (alerter.keepers_to_ask(moment, &last), last)
        });
        let (keepers, mut last) = own.expect("running");
        for keeper in keepers {
            let (_, response) = self.call(index, keeper, |a, moment| a.last_alerts(moment));
            last.merge(response.unwrap_or_default());
        }
        let list = self.with(index, |alerter, moment| alerter.list(moment, Some(&last)));
        list.expect("running")
    }

    /// Returns the text of the last message about a rule.
    pub(crate) fn last_message_of(&self, rule: &str) -> &str {
        let deliveries = self.deliveries.iter();
        let mut alerts = deliveries.flat_map(|delivery| &delivery.notification.alerts);
        let (alert, _) = alerts
            .rfind(|(alert, _)| alert.name == rule)
            .expect("it was sent");
        &alert.message
    }

    /// Removes a dead node from all tables, as `peermon nodes remove` does.
    pub(crate) fn forget(&mut self, index: usize) {
        let id = self.world.hosts[index].id;
        self.hosts[index].is_retired = true;
        self.change_policy(|policy| {
            policy.removed.insert(id);
        });
    }

    /// Stops a node and removes it from all tables, as `peermon nodes remove --revoke` does.
    pub(crate) fn revoke(&mut self, index: usize) {
        self.crash(index);
        let id = self.world.hosts[index].id;
        self.hosts[index].is_retired = true;
        self.revoked.insert(id);
        for host in &mut self.hosts {
            if let Some(alerter) = &mut host.alerter {
                alerter.handle_revoked(self.revoked.clone());
            }
        }
    }

    /// Sends all other hosts a log from `sender`, with a claim to the lease if `claim` is set.
    pub(crate) fn forge_sync(&mut self, sender: usize, claim: bool, log: &serde_json::Value) {
        let request = serde_json::json!({
            "receiver": "hook", "serial": u64::MAX, "incarnation": 0, "claim": claim,
            "resolving": [], "members": [], "is_retry": true, "log": log,
        });
        let request: SyncLog = serde_json::from_value(request).expect("a valid request");
        let id = self.world.hosts[sender].id;
        for host in (0..self.hosts.len()).filter(|host| *host != sender) {
            self.with(host, |alerter, moment| {
                alerter.handle_sync(moment, id, &request)
            });
        }
    }

    pub(crate) fn partition(&mut self, side: &[usize]) {
        let others: Vec<_> = (0..self.hosts.len())
            .filter(|host| !side.contains(host))
            .collect();
        self.world.network.heal();
        self.world.network.partition(side, &others);
        self.side = side.to_vec();
    }

    pub(crate) fn set_receiver_up(&mut self, is_up: bool) {
        self.hosts
            .iter_mut()
            .for_each(|host| host.reaches_receiver = is_up);
    }

    pub(crate) fn notifiers(&self) -> Vec<usize> {
        let alerter = self
            .hosts
            .iter()
            .find_map(|host| host.alerter.as_ref())
            .expect("one is up");
        alerter
            .notifiers("hook")
            .into_iter()
            .map(|id| self.index(id))
            .collect()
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

    pub(crate) fn check_duplicates(&self, seed: u64) {
        let mut last = BTreeMap::new();
        let mut fired_in_partition = BTreeSet::new();
        for (key, is_firing, second) in self.messages() {
            let latest_partition = self.partitioned_at.range(..second.time).next_back();
            if is_firing && latest_partition.is_some_and(|time| *time + HEALING >= second.time) {
                fired_in_partition.insert(key.clone());
            }
            if let Some((was_firing, first)) = last.insert(key.clone(), (is_firing, second))
                && was_firing == is_firing
            {
                let crashed = self.hosts[first.sender]
                    .crashes
                    .iter()
                    .any(|time| (first.time..first.time + REPLICATION).contains(time));
                let partitioned = self
                    .partitioned_at
                    .range(..second.time)
                    .next_back()
                    .is_some_and(|time| *time + HEALING >= first.time);
                let recurred = is_firing
                    && self.endings.iter().any(|(time, ended)| {
                        *ended == key && (first.time..second.time).contains(time)
                    });
                // Notifiers accept no log from a node that was a notifier only on the other side, so
                // they cannot stop two such nodes from resolving the same alert.
                let resolved_by_other_side = !is_firing && fired_in_partition.contains(&key);
                assert!(
                    crashed || partitioned || recurred || resolved_by_other_side,
                    "seed {seed}: {key} was repeated\n{}",
                    self.transcript()
                );
            }
        }
    }

    /// Describes the messages and crashes, to explain a failure.
    pub(crate) fn transcript(&self) -> String {
        let messages = self.messages().map(
            |(
                key,
                is_firing,
                Delivery {
                    time,
                    sender,
                    witnesses,
                    ..
                },
            )| {
                format!("{time:?}: host {sender} of {witnesses:?} sent {key}, firing={is_firing}\n")
            },
        );
        let hosts = self
            .hosts
            .iter()
            .enumerate()
            .map(|(index, Host { name, crashes, .. })| {
                let views = self.world.views_of(index);
                format!("{name} crashed at {crashes:?} and is seen as {views:?}\n")
            });
        messages.chain(hosts).collect()
    }

    /// Returns each alert in each message, and whether it was firing.
    pub(crate) fn messages(&self) -> impl Iterator<Item = (String, bool, &Delivery)> {
        self.deliveries.iter().flat_map(|delivery| {
            delivery.notification.alerts.iter().map(move |(alert, _)| {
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

    pub(crate) fn tick(&mut self) {
        self.world.run_for(TICK);
        let now = self.world.now;
        if !self.side.is_empty() {
            self.partitioned_at.insert(now);
        }
        let causes = self.truth();
        self.endings.extend(
            self.causes
                .difference(&causes)
                .map(|key| (now, key.clone())),
        );
        self.causes = causes;

        while let Some(position) = self.events.iter().position(|(due, ..)| *due <= now) {
            let (_, host, event) = self.events.remove(position);
            self.handle(host, event);
        }

        for index in self.world.running().collect::<Vec<_>>() {
            let value = f64::from(self.hosts[index].is_faulty);
            let stepped = self.with(index, |alerter, moment| {
                let key = SeriesKey {
                    target: moment.name.into(),
                    metric: "fault".into(),
                    labels: LabelSet::new(),
                };
                let series = Arc::new(Series {
                    id: SeriesId(0),
                    key,
                    unit: Unit::None,
                    kind: Kind::Gauge,
                    producer: None,
                });
                alerter.handle_points(&[Point {
                    series,
                    time: moment.wall,
                    value,
                }]);
                alerter.handle_table_change(moment, |_| moment.table.nodes.iter().collect());
                (alerter.step(moment), alerter.poll_save())
            });
            let (outputs, saved) = stepped.expect("the host is running");
            if let Some(saved) = saved {
                let json = serde_json::to_vec(&saved).expect("the state is serialisable");
                self.hosts[index].disk = serde_json::from_slice(&json).expect("it round-trips");
            }
            for output in outputs {
                // Random delays reorder requests, and make some deliveries slow.
                let ticks = match output {
                    Output::Advertise(..) => 0,
                    Output::Send(_) => self.world.rng.below(12),
                    _ => self.world.rng.below(3),
                };
                self.events
                    .push((now + TICK * ticks as u32, index, Event::Request(output)));
            }
        }
    }

    fn handle(&mut self, host: usize, event: Event) {
        let id = self.world.hosts[host].id;
        match event {
            Event::Request(Output::Advertise(extension, value)) => {
                let extensions = &mut self.hosts[host].extensions;
                extensions.remove(&extension);
                extensions.extend(value.map(|value| (extension, value)));
                self.world.with_node(host, |node, now| {
                    node.handle_extensions(now, extensions.clone());
                });
            }
            Event::Request(Output::Fetch(peer)) => {
                let (due, report) = self.call(host, peer, |alerter, _| alerter.report());
                let forged = &self.hosts[self.index(peer)].forged_alerts;
                let report = report.map(|report| {
                    let mut json = serde_json::json!(report);
                    let alerts = json["alerts"].as_array_mut().expect("a list");
                    alerts.extend_from_slice(forged);
                    serde_json::from_value(json).expect("a valid report")
                });
                self.events.push((due, host, Event::Report(peer, report)));
            }
            Event::Request(Output::Sync(peer, request)) => {
                let (due, reply) = self.call(host, peer, |alerter, moment| {
                    alerter.handle_sync(moment, id, &request)
                });
                self.events
                    .push((due, host, Event::Reply(peer, request, reply.flatten())));
            }
            Event::Request(Output::Send(notification)) => {
                let delivered = self.hosts[host].reaches_receiver;
                self.attempted_ids.insert(notification.id.clone());
                if delivered {
                    let alerter = self.hosts[host].alerter.as_ref().expect("running");
                    let notifiers = alerter.notifiers("hook").into_iter();
                    let reached = (notifiers.map(|id| self.index(id)))
                        .filter(|peer| self.can_reach(host, *peer));
                    let witnesses = reached.chain([host]).collect();
                    self.deliveries.push(Delivery {
                        witnesses,
                        time: self.world.now,
                        sender: host,
                        notification,
                    });
                    if std::mem::take(&mut self.crash_next_sender) {
                        self.crash(host);
                    }
                    if std::mem::take(&mut self.cut_power_after_next_send) {
                        self.cut_power();
                    }
                }
                self.with(host, |alerter, moment| {
                    alerter.handle_sent(moment, "hook", delivered);
                });
            }
            Event::Request(Output::FillWindows(request)) => {
                self.with(host, |alerter, _| alerter.handle_windows_filled(&request));
            }
            Event::Request(Output::Evaluate(request)) => {
                let result = self.count_faults();
                self.with(host, |alerter, moment| {
                    alerter.handle_evaluation(moment, &request, result);
                });
            }
            Event::Request(Output::Record(alert)) => {
                (self.recorded).insert(format!("{} {}", alert.name, alert.node));
            }
            Event::Request(Output::Run(..) | Output::Publish(_)) => {}
            Event::Report(peer, report) => {
                self.with(host, |alerter, moment| {
                    alerter.handle_report(moment, peer, report);
                });
            }
            Event::Reply(peer, request, reply) => {
                self.with(host, |alerter, moment| {
                    alerter.handle_sync_reply(moment, peer, &request, reply.as_ref());
                });
            }
        }
    }

    /// Returns the result of `sum(fault) > 0` over the running hosts.
    fn count_faults(&self) -> Result<Observation, peermon_api::Error> {
        if self.queries_fail {
            return Err(peermon_api::Error::Unavailable("timed out".into()));
        }
        let running = self.world.running();
        let count = running.filter(|host| self.hosts[*host].is_faulty).count();
        let sum = Element::new(LabelSet::new(), Unit::None, count as f64);
        let mut observation = Observation::default();
        observation
            .when
            .holds
            .extend((count > 0).then(|| sum.clone()));
        let crashed = (0..self.hosts.len()).filter(|host| self.world.hosts[*host].node.is_none());
        observation.unanswered = crashed.map(|host| self.hosts[host].name.clone()).collect();
        observation.when.subject = Some(vec![sum]);
        Ok(observation)
    }

    /// Returns the text of the last alert that the receiver got.
    pub(crate) fn last_message(&self) -> &str {
        let delivery = self.deliveries.last().expect("a delivery");
        &delivery.notification.alerts[0].0.message
    }

    /// Serves a request on `peer`, and returns when the caller gets the response or gives up.
    fn call<T>(
        &mut self,
        caller: usize,
        peer: NodeId,
        serve: impl FnOnce(&mut Alerter, &Moment<'_>) -> T,
    ) -> (Instant, Option<T>) {
        let peer = self.index(peer);
        let is_connected = self.can_reach(caller, peer);
        let response = is_connected.then(|| self.with(peer, serve)).flatten();
        (
            self.world.now
                + if response.is_some() {
                    TICK
                } else {
                    PEER_TIMEOUT
                },
            response,
        )
    }

    /// Calls `function` on a running host, starting its alerter from disk if necessary.
    pub(crate) fn with<T>(
        &mut self,
        index: usize,
        function: impl FnOnce(&mut Alerter, &Moment<'_>) -> T,
    ) -> Option<T> {
        let now = self.world.local_time(index);
        let node = self.world.hosts[index].node.as_ref()?;
        let mut table: Snapshot = node.snapshot(now);
        let host = &mut self.hosts[index];
        let roster = host.roster.get_or_insert_with(|| {
            Roster::decode(now, &host.saved_roster).unwrap_or_else(|| Roster::new(now))
        });
        roster.apply(node, &mut table);
        table.nodes.retain(|node| !node.awaited);
        if let Some(saved) = roster.poll_save(now) {
            host.saved_roster = saved;
        }
        table.nodes.retain(|node| {
            let id = node.record.id;
            Some(id) != host.unaware_of
                && !self.revoked.contains(&id)
                && !self.policy.removed.contains(&id)
        });
        let wall = host.clock + (self.world.now - Instant::ZERO);
        let moment = Moment {
            now,
            wall,
            name: &host.name,
            table: &table,
            usage: None,
        };
        let alerter = host.alerter.get_or_insert_with(|| {
            let mut alerter = Alerter::new(&moment, self.policy.clone(), host.disk.clone());
            alerter.handle_revoked(self.revoked.clone());
            alerter
        });
        Some(function(alerter, &moment))
    }

    fn index(&self, id: NodeId) -> usize {
        self.world
            .hosts
            .iter()
            .position(|host| host.id == id)
            .expect("a known node")
    }
}
