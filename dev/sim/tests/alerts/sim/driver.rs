//! Steps the alerters, carries their messages, and records the history.

use super::super::forgery::{self, through_json};
use super::super::history::{AlertKey, Attempt, Frame, HostFrame, Notice, Second, Size, Status};
use super::super::receiver::{Outcome, RECEIVER};
use super::super::sensors::FAULT;
use super::{Delivery, Sim};
use peermon_alert::{
    AttemptId, ClaimAlerts, ClaimReply, Element, Notification, NotifiedAlert, Observation, Output,
    SEND_TIMEOUT, SyncLog,
};
use peermon_api::Call;
use peermon_model::{Instant, LabelSet, NodeId, Unit};
use std::rc::Rc;
use std::time::Duration;

const TICKS_PER_SECOND: usize = 4;
const TICK: Duration = Duration::from_millis(1_000 / TICKS_PER_SECOND as u64);
/// The time between the steps of an alerter to which nothing happens, as in the daemon.
const STEP_INTERVAL: Duration = Duration::from_secs(1);
/// The time limit for a request to a peer and its response.
const PEER_TIMEOUT: Duration = SyncLog::ROUTE.timeout;
/// The time after which a probe gives up.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// A peer that had a request from the sender within this time may know of a message.
const WITNESS_WINDOW: Duration = Duration::from_secs(15);

pub(super) enum Event {
    /// A request reaches its destination. The time is that at which it was made.
    Request(Output, Instant),
    SyncReply(NodeId, Option<Box<SyncLog>>),
    ClaimReply(NodeId, AttemptId, Option<ClaimReply>),
    /// The receiver has answered, or the sender has given up.
    Sent(AttemptId, Outcome),
    Probed(Outcome),
}

impl Sim {
    pub(crate) fn tick(&mut self) {
        for host in &mut self.hosts {
            host.sensors.set(FAULT, host.is_faulty);
        }
        if self.ticks.is_multiple_of(TICKS_PER_SECOND) {
            self.record_frame();
        }
        self.ticks += 1;

        self.world.run_for(TICK);
        let now = self.world.now;
        while let Some(position) = self.events.iter().position(|(due, ..)| *due <= now) {
            let (_, host, event) = self.events.remove(position);
            self.handle(host, event);
        }
        for index in self.world.running().collect::<Vec<_>>() {
            self.fetch_settings(index);
            let host = &self.hosts[index];
            if host.step_due <= Some(now) || host.sensors.is_due(now) {
                self.step(index);
            }
        }
    }

    fn record_frame(&mut self) {
        let mut hosts = Vec::new();
        for (index, host) in self.hosts.iter().enumerate() {
            self.history.clock_errors.extend([0, host.clock_error()]);
            hosts.push(HostFrame {
                id: self.world.hosts[index].id,
                name: host.name.clone(),
                former_names: host.former_names.clone(),
                status: host.status,
                is_replaced: host.is_replaced,
                side: self.side.contains(&index),
                accepts_tcp: host.accepts_tcp,
                may_send: host.may_send,
                reaches_receiver: host.reaches_receiver && self.is_beside_receiver(index),
                unaware_of: host.unaware_of,
                has_lied: host.has_lied || !host.forged_alerts.is_empty(),
                clock_error: host.clock_error(),
                settings: Rc::clone(&host.settings),
                failing: host.sensors.failing(),
            });
        }
        self.history.frames.push(Frame {
            time: self.true_time(),
            hosts,
            receiver: self.receiver,
            settings: Rc::clone(&self.settings),
        });
        for index in self.world.running() {
            self.hosts[index].status = Status::Running;
        }
    }

    /// Copies the newest settings that the host can reach, after a delay.
    fn fetch_settings(&mut self, index: usize) {
        let version = self.hosts[index].settings.version;
        let newest = (0..self.hosts.len())
            .filter(|peer| self.hosts[*peer].settings.version > version)
            .filter(|peer| self.can_reach(index, *peer))
            .map(|peer| Rc::clone(&self.hosts[peer].settings))
            .max_by_key(|settings| settings.version);

        let now = self.world.now;
        let host = &mut self.hosts[index];
        match (newest, host.settings_due) {
            (None, _) => host.settings_due = None,
            (Some(_), None) => {
                let delay = self.settings_delay.mul_f64(self.world.rng.next_f64());
                host.settings_due = Some(now + delay);
            }
            (Some(settings), Some(due)) if due <= now => host.apply_settings(&settings),
            (Some(_), Some(_)) => {}
        }
    }

    fn step(&mut self, index: usize) {
        let now = self.world.now;
        let hosts = self.hosts.iter().zip(&self.world.hosts);
        let senders = hosts.filter_map(|(host, machine)| host.may_send.then_some(machine.id));
        let senders: Vec<_> = senders.collect();
        let mut sensors = std::mem::take(&mut self.hosts[index].sensors);
        let outputs = self.with(index, |alerter, moment| {
            alerter.handle_table_change(moment, |_| {
                let nodes = moment.table.nodes.iter();
                nodes.filter(|n| senders.contains(&n.record.id)).collect()
            });
            if alerter.take_needs_samples() || sensors.is_due(now) {
                alerter.handle_points(&sensors.sample(now, moment.wall, moment.name));
            }
            alerter.step(moment)
        });

        let host = &mut self.hosts[index];
        host.sensors = sensors;
        host.step_due = Some(now + STEP_INTERVAL);
        if let Some(bytes) = host.save() {
            self.history.saves.push(self.size(index, bytes));
        }
        for output in outputs.expect("the host is running") {
            self.start_request(index, output);
        }
    }

    pub(super) fn start_request(&mut self, host: usize, output: Output) {
        let now = self.world.now;
        // Random delays reorder requests, and make some deliveries slow.
        let ticks = match output {
            Output::Advertise(..) => 0,
            Output::Send(..) => self.world.rng.below(12),
            _ => self.world.rng.below(3),
        };
        let mut arrival = now + TICK * ticks as u32;

        let to_peer = match &output {
            Output::Sync(peer, request) => Some((
                peer,
                serde_json::to_vec(request),
                Event::SyncReply(*peer, None),
            )),
            Output::Claim(peer, claim) => Some((
                peer,
                serde_json::to_vec(claim),
                Event::ClaimReply(*peer, claim.attempt(), None),
            )),
            _ => None,
        };
        if let Some((peer, body, failure)) = to_peer
            && self.can_reach(host, self.index(*peer))
        {
            arrival += self.transfer(host, body);
            if arrival > now + PEER_TIMEOUT {
                self.history.timeouts.insert(self.history.now());
                return self.events.push((now + PEER_TIMEOUT, host, failure));
            }
        }
        let request = Event::Request(output, now);
        self.events.push((arrival, host, request));
    }

    fn handle(&mut self, host: usize, event: Event) {
        match event {
            Event::Request(output, started) => self.perform(host, output, started),
            Event::SyncReply(peer, reply) => {
                let next = self.with(host, |alerter, moment| {
                    alerter.handle_sync_reply(moment, peer, reply.as_deref())
                });
                if let Some(request) = next.flatten() {
                    self.start_request(host, request);
                }
            }
            Event::ClaimReply(peer, attempt, reply) => {
                self.with(host, |alerter, moment| {
                    alerter.handle_claim_reply(moment, peer, attempt, reply.as_ref());
                });
            }
            Event::Sent(attempt, outcome) => {
                self.with(host, |alerter, moment| {
                    alerter.handle_sent(moment, attempt, outcome.as_seen());
                });
            }
            Event::Probed(outcome) => {
                self.with(host, |alerter, moment| {
                    alerter.handle_probe(moment, RECEIVER, outcome.as_seen());
                });
            }
        }
    }

    fn perform(&mut self, host: usize, output: Output, started: Instant) {
        match output {
            Output::Advertise(extension, value) => {
                let extensions = &mut self.hosts[host].extensions;
                extensions.remove(&extension);
                extensions.extend(value.map(|value| (extension, value)));
                self.world.with_node(host, |node, now| {
                    node.handle_extensions(now, extensions.clone());
                });
            }
            Output::Sync(peer, request) => self.exchange(host, peer, &request, started),
            Output::Claim(peer, claim) => self.claim(host, peer, &claim, started),
            Output::Send(id, notification) => self.send(host, id, notification, started),
            Output::Probe(_) => self.probe(host),
            Output::Note(alert, note) => self.notes.push((AlertKey::of(&alert).to_string(), note)),
            Output::FillWindows(request) => {
                self.with(host, |alerter, _| alerter.handle_windows_filled(&request));
            }
            Output::Evaluate(request) => {
                let result = self.count_faults();
                self.with(host, |alerter, moment| {
                    alerter.handle_evaluation(moment, &request, result);
                });
            }
            Output::Record(alert) => {
                self.recorded.insert(AlertKey::of(&alert).to_string());
            }
            Output::Run(..) | Output::Publish(_) | Output::ListHeld(..) => {}
        }
    }

    fn exchange(&mut self, host: usize, id: NodeId, request: &SyncLog, started: Instant) {
        let peer = self.index(id);
        let caller = self.world.hosts[host].id;
        let request = through_json(request);
        let reply = self.serve(host, peer, |alerter, moment| {
            alerter.handle_sync(moment, caller, &request)
        });
        let due = self.respond(peer, reply.as_ref().map(serde_json::to_vec), started);

        let forged = &self.hosts[peer].forged_alerts;
        let reply = due
            .and(reply)
            .map(|reply| Box::new(forgery::add_episodes(&reply, id, forged)));
        let due = due.unwrap_or(started + PEER_TIMEOUT);
        self.events.push((due, host, Event::SyncReply(id, reply)));
    }

    fn claim(&mut self, host: usize, id: NodeId, claim: &ClaimAlerts, started: Instant) {
        let peer = self.index(id);
        let caller = self.world.hosts[host].id;
        let reply = self.serve(host, peer, |alerter, moment| {
            alerter.handle_claim(moment, caller, claim)
        });
        if reply.is_some() {
            self.hosts[host].contacts.insert(peer, self.world.now);
        }

        let due = self.respond(peer, reply.as_ref().map(serde_json::to_vec), started);
        let event = Event::ClaimReply(id, claim.attempt(), due.and(reply));
        let due = due.unwrap_or(started + PEER_TIMEOUT);
        self.events.push((due, host, event));
    }

    /// A probe shows an outage as a proxy in front of the receiver would, and is never slow.
    fn probe(&mut self, host: usize) {
        let outcome = self
            .path_failure(host)
            .unwrap_or(match self.receiver.is_down {
                true => Outcome::Failed,
                false => Outcome::Accepted,
            });
        let wait = if outcome == Outcome::Dropped {
            CONNECT_TIMEOUT
        } else {
            TICK
        };
        self.events
            .push((self.world.now + wait, host, Event::Probed(outcome)));
    }

    fn path_failure(&self, host: usize) -> Option<Outcome> {
        match self.is_beside_receiver(host) {
            true => (!self.hosts[host].reaches_receiver).then_some(Outcome::NoRoute),
            false => Some(Outcome::Dropped),
        }
    }

    /// Sends a response, and returns when it arrives if the caller is still waiting then.
    fn respond(
        &mut self,
        host: usize,
        body: Option<serde_json::Result<Vec<u8>>>,
        started: Instant,
    ) -> Option<Instant> {
        let arrival = self.world.now + self.transfer(host, body?).max(TICK);
        if arrival > started + PEER_TIMEOUT {
            self.history.timeouts.insert(self.history.now());
            return None;
        }
        Some(arrival)
    }

    /// Records a message to a peer, and returns the time that it takes, in whole ticks.
    fn transfer(&mut self, host: usize, body: serde_json::Result<Vec<u8>>) -> Duration {
        let bytes = body.expect("the message is serialisable").len();
        self.history.transfers.push(self.size(host, bytes));
        TICK * ((bytes * TICKS_PER_SECOND) as u64 / self.bytes_per_second) as u32
    }

    fn send(&mut self, host: usize, id: AttemptId, notification: Notification, started: Instant) {
        let now = self.world.now;
        let outcome =
            (self.path_failure(host)).unwrap_or_else(|| self.receiver.answer(&notification));
        let wait = self.receiver.time_until(outcome);
        let finished = (now + wait).min(started + SEND_TIMEOUT);
        self.events.push((finished, host, Event::Sent(id, outcome)));

        let contacts = self.hosts[host].contacts.iter();
        let witnesses = contacts.filter(|(_, time)| now - **time <= WITNESS_WINDOW);
        let attempt = Attempt {
            sender: host,
            witnesses: witnesses.map(|(peer, _)| *peer).chain([host]).collect(),
            sent: self.second_at(started),
            arrived: self.history.now(),
            finished: self.history.now() + (finished - now).as_secs() as usize,
            outcome,
        };
        self.attempted_ids.insert(notification.id.clone());
        if outcome.has_arrived() {
            self.deliver(notification, &attempt);
        }
        self.history.attempts.push(attempt);
    }

    fn deliver(&mut self, notification: Notification, attempt: &Attempt) {
        for NotifiedAlert { alert, .. } in &notification.alerts {
            let notices = self.history.notices.entry(AlertKey::of(alert));
            notices.or_default().push(Notice {
                is_firing: alert.state.is_firing(),
                since: alert.since,
                attempt: attempt.clone(),
            });
        }
        self.deliveries.push(Delivery {
            sender: attempt.sender,
            notification,
            second: attempt.arrived,
        });

        if std::mem::take(&mut self.crash_next_sender) {
            self.crash(attempt.sender);
        }
        if std::mem::take(&mut self.cut_power_after_next_send) {
            self.cut_power();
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

    fn is_beside_receiver(&self, host: usize) -> bool {
        let side = self.side.contains(&host);
        self.side_has_receiver.is_none_or(|has_it| has_it == side)
    }

    /// Returns the second of the history that a recent time lies in.
    fn second_at(&self, time: Instant) -> Second {
        let ticks_ago = (self.world.now - time).div_duration_f64(TICK) as usize;
        (self.ticks - 1 - ticks_ago) / TICKS_PER_SECOND
    }

    fn size(&self, host: usize, bytes: usize) -> Size {
        Size {
            second: self.history.now(),
            host,
            bytes,
        }
    }
}
