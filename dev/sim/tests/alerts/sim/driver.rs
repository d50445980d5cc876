//! Steps the alerters, carries their messages, and records the history.

use super::super::history::{AlertKey, Attempt, Frame, HostFrame, Notice, Second, Size, Status};
use super::super::receiver::{Outcome, RECEIVER};
use super::super::sensors::FAULT;
use super::{Delivery, Sim};
use peermon_alert::{
    Element, Notification, Observation, Output, Report, SEND_TIMEOUT, SyncLog, SyncReply,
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
/// A peer that had a request from the sender within this time may know of a message.
const WITNESS_WINDOW: Duration = Duration::from_secs(15);

pub(super) enum Event {
    /// A request reaches its destination. The time is that at which it was made.
    Request(Output, Instant),
    Report(NodeId, Option<Report>),
    Reply(NodeId, SyncLog, Option<SyncReply>),
    /// The receiver has answered, or the sender has given up.
    Sent(Outcome),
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

    fn start_request(&mut self, host: usize, output: Output) {
        let now = self.world.now;
        // Random delays reorder requests, and make some deliveries slow.
        let ticks = match output {
            Output::Advertise(..) => 0,
            Output::Send(_) => self.world.rng.below(12),
            _ => self.world.rng.below(3),
        };
        let mut arrival = now + TICK * ticks as u32;

        if let Output::Sync(peer, request) = &output
            && self.can_reach(host, self.index(*peer))
        {
            arrival += self.transfer(host, serde_json::to_vec(request));
            if arrival > now + PEER_TIMEOUT {
                self.history.timeouts.insert(self.history.now());
                let failure = Event::Reply(*peer, request.clone(), None);
                return self.events.push((now + PEER_TIMEOUT, host, failure));
            }
        }
        let request = Event::Request(output, now);
        self.events.push((arrival, host, request));
    }

    fn handle(&mut self, host: usize, event: Event) {
        match event {
            Event::Request(output, started) => self.perform(host, output, started),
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
            Event::Sent(outcome) => {
                self.with(host, |alerter, moment| {
                    alerter.handle_sent(moment, RECEIVER, outcome == Outcome::Accepted);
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
            Output::Fetch(peer) => self.fetch_report(host, peer, started),
            Output::Sync(peer, request) => self.exchange(host, peer, request, started),
            Output::Send(notification) => self.send(host, notification, started),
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
            Output::Run(..) | Output::Publish(_) => {}
        }
    }

    fn fetch_report(&mut self, host: usize, id: NodeId, started: Instant) {
        let peer = self.index(id);
        let mut report = self.serve(host, peer, |alerter, _| alerter.report());
        let due = self.respond(peer, report.as_ref().map(serde_json::to_vec), started);

        let forged = &self.hosts[peer].forged_alerts;
        if let Some(report) = report.as_mut().filter(|_| !forged.is_empty()) {
            let mut json = serde_json::json!(report);
            let alerts = json["alerts"].as_array_mut().expect("a list");
            alerts.extend_from_slice(forged);
            *report = serde_json::from_value(json).expect("a valid report");
        }
        let event = Event::Report(id, due.and(report));
        let due = due.unwrap_or(started + PEER_TIMEOUT);
        self.events.push((due, host, event));
    }

    fn exchange(&mut self, host: usize, id: NodeId, request: SyncLog, started: Instant) {
        let peer = self.index(id);
        let caller = self.world.hosts[host].id;
        let reply = self.serve(host, peer, |alerter, moment| {
            alerter.handle_sync(moment, caller, &request)
        });
        let reply = reply.flatten();
        if reply.is_some() {
            self.hosts[host].contacts.insert(peer, self.world.now);
        }

        let due = self.respond(peer, reply.as_ref().map(serde_json::to_vec), started);
        let event = Event::Reply(id, request, due.and(reply));
        let due = due.unwrap_or(started + PEER_TIMEOUT);
        self.events.push((due, host, event));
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

    fn send(&mut self, host: usize, notification: Notification, started: Instant) {
        let now = self.world.now;
        let outcome = if !self.is_beside_receiver(host) {
            Outcome::Dropped
        } else if !self.hosts[host].reaches_receiver {
            Outcome::Failed
        } else {
            self.receiver.answer(&notification)
        };
        let wait = self.receiver.time_until(outcome);
        let finished = (now + wait).min(started + SEND_TIMEOUT);
        self.events.push((finished, host, Event::Sent(outcome)));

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
        for (alert, _) in &notification.alerts {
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
