//! The event loop: polls sockets and timers, passes inputs to the node and performs the node's
//! output.
//!
//! [`EventLoop`] only routes between the node and the components in the submodules. Each component
//! owns its state and timers, and none refers to the loop.

mod address_filter;
mod address_order;
mod clone_check;
mod collectors;
mod diagnostics;
mod drains;
mod facts;
mod faults;
mod gpus;
mod http_probe;
mod identity;
mod idle_gpus;
mod inputs;
mod member_log;
mod network;
mod notices;
pub(crate) mod probes;
mod publisher;
mod reload;
mod seeds;
mod shutdown;
mod start;
mod stats;
mod store;

pub use start::{StartError, metric_lists};
pub(crate) use start::{Started, start};

use crate::config::Config;
use crate::net::DATAGRAM_BYTES_MAX;
use crate::process::signals::Signal;
use crate::process::systemd::SystemdNotifier;
use crate::process::{clock, realtime};
use crate::reporting::self_metrics;
use crate::sampling::feed;
use crate::state::StateDir;
use crate::threads::message::{AdminRequest, LoadedConfig, Message};
use crate::threads::shared::Shared;
use facts::HostFacts;
use identity::PolicyChange;
use network::Network;
use peermon_collector::CONSOLE_IN_USE;
use peermon_model::{Extension, Instant, MemberState, NodeName, Samples};
use peermon_node::{Command, Event, Node};
use seeds::Seeds;
use shutdown::Shutdown;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Datagrams read between checks for overdue timers, about a millisecond of work.
const DATAGRAM_BATCH: usize = 64;
/// Maximum datagrams per socket and iteration. It is high because unread acknowledgements look like
/// loss, and the retransmissions would lengthen the queue.
const DATAGRAMS_MAX: usize = 1_024;
/// Reading datagrams pauses once a timer is overdue by this much.
const TIMER_DELAY_MAX: Duration = Duration::from_millis(100);
/// Interval between runs of the periodic tasks.
const TICK: Duration = Duration::from_secs(1);
/// How much earlier they run if the loop is awake anyway, and how long they wait for that.
const TICK_EARLY: Duration = Duration::from_millis(50);
const TICK_LATE: Duration = Duration::from_millis(250);

/// The I/O driver that owns the node.
pub(crate) struct EventLoop {
    node: Node,
    identity: identity::Identity,
    clone_check: clone_check::CloneCheck,
    notices: notices::Notices,
    store: store::Store,
    idle_gpus: idle_gpus::IdleGpus,
    inputs: inputs::Inputs,
    network: Network,
    seeds: Seeds,
    diagnostics: diagnostics::Diagnostics,
    collectors: collectors::Collectors,
    facts: HostFacts,
    probes: probes::SelfProbes,
    http_prober: http_probe::HttpProber,
    publisher: publisher::Publisher,
    systemd: SystemdNotifier,
    reloader: reload::Reloader,
    stats: stats::Stats,
    shared: Arc<Shared>,
    next_tick: Instant,
    shutdown: Option<Shutdown>,
}

impl EventLoop {
    /// Runs until the daemon is stopped.
    pub(crate) fn run(mut self) {
        if self.reloader.config().collect.realtime {
            enable_realtime();
        }

        let mut buffer = [0; DATAGRAM_BYTES_MAX];
        tracing::info!(
            id = %self.node.id(),
            incarnation = self.identity.incarnation().0,
            name = %self.node.record().name,
            listen = ?self.network.sockets().bound(),
            "started"
        );
        self.dispatch(|this, now| {
            this.clone_check.start(now, &mut this.node, &this.network);
            this.clone_check
                .store_addresses(&this.network, &mut this.store);
            this.next_tick = now + TICK;
        });
        while self.exit_at().is_none_or(|at| clock::now() < at) {
            self.run_once(&mut buffer);
        }

        let now = clock::now();
        self.store.write(StateDir::restore);
        self.seeds.store_peers(&self.node, &mut self.store);
        self.publisher.publish(now, &self.node);
        let roster = self.publisher.roster().encode(now);
        self.store_roster(roster);
        self.idle_gpus.stop(now, &self.shared, &mut self.store);
        self.publisher.flush_log();
        tracing::info!("stopped");
    }

    /// Waits for inputs and timers, and handles them. Each input has a limit, so none is starved.
    fn run_once(&mut self, buffer: &mut [u8; DATAGRAM_BYTES_MAX]) {
        let ready = self.inputs.wait(&self.network, self.deadline());
        self.stats.record_iteration();

        // The reports of healthy probes wake nobody, so they precede the timers of their runs.
        let now = clock::now();
        if self.probes.take_reports(now, &mut self.node) {
            self.dispatch(|this, now| this.publisher.schedule_if_changed(now, &this.node));
        }
        // A wave that has waited for an input begins before that is handled.
        let due = self.node.deadline();
        if (due..self.collectors.defer(due)).contains(&now) {
            self.dispatch(Self::handle_timeout);
        }
        for index in ready.sockets() {
            self.read_socket(index, buffer);
            // Send the replies before reading the next socket.
            self.flush();
        }
        while ready.signal
            && let Some(signal) = self.inputs.take_signal()
        {
            self.dispatch(|this, now| match signal {
                Signal::Stop => this.stop(now, true),
                Signal::Reload => this.reloader.reload(None, &this.systemd),
            });
        }
        if ready.mailbox {
            for message in self.inputs.take_messages() {
                // The node must have asked for the samples of a scheduled round.
                if matches!(message, Message::Samples(..)) && self.node.deadline() <= clock::now() {
                    self.dispatch(Self::handle_timeout);
                }
                self.dispatch(|this, now| this.handle_message(now, message));
            }
        }
        if ready.addresses {
            self.network.schedule_check(clock::now());
        }

        let now = clock::now();
        if self.node.deadline() <= now {
            self.dispatch(Self::handle_timeout);
        }
        if self.collectors.deadline().is_some_and(|due| due <= now) {
            self.dispatch(Self::handle_samples_timeout);
        }
        if self.network.deadline() <= now {
            self.dispatch(Self::check_addresses);
        }
        if self.next_tick <= now + TICK_EARLY {
            // The local row must not wait for the periodic tasks.
            self.flush();
            self.dispatch(Self::tick);
        }

        self.flush();
        self.publisher.publish_if_due(clock::now(), &self.node);
    }

    fn deadline(&self) -> Instant {
        let deadlines = [
            Some(self.collectors.defer(self.node.deadline())),
            Some(self.network.deadline()),
            self.publisher.deadline(),
            self.collectors.deadline(),
            self.exit_at(),
        ];
        deadlines
            .into_iter()
            .flatten()
            .fold(self.next_tick + TICK_LATE, Instant::min)
    }

    fn exit_at(&self) -> Option<Instant> {
        self.shutdown.and_then(Shutdown::exit_at)
    }

    /// Runs the handler of one input, then handles the node's events.
    fn dispatch(&mut self, handler: impl FnOnce(&mut Self, Instant)) {
        let now = clock::now();
        handler(self, now);

        self.probes.start_runs(&mut self.node);
        while let Some(event) = self.node.poll_event() {
            match event {
                Event::SampleDue => self.collectors.request_round(now),
                Event::Incarnation(next) => self.identity.set_incarnation(next, &mut self.store),
                Event::DuplicateId { addresses } => {
                    let sender = self.shared.sender.clone();
                    self.identity
                        .request_key(&addresses, &mut self.store, sender);
                    self.clone_check
                        .handle_duplicate(now, self.node.id(), addresses);
                }
                Event::Cloned { address } => self.clone_check.handle_clone(now, address),
                event => self.publisher.handle_event(now, &self.node, event),
            }
        }
    }

    fn read_socket(&mut self, index: usize, buffer: &mut [u8; DATAGRAM_BYTES_MAX]) {
        for count in 0..DATAGRAMS_MAX {
            let batch_done = count > 0 && count.is_multiple_of(DATAGRAM_BATCH);
            if batch_done && self.node.deadline() + TIMER_DELAY_MAX <= clock::now() {
                break;
            }
            let Some((length, from)) = self.network.receive(index, buffer) else {
                break;
            };
            if !self.clone_check.admits(from) {
                continue;
            }
            let datagram = &mut buffer[..length];
            self.dispatch(|this, now| {
                this.diagnostics
                    .deliver(now, &mut this.node, from, datagram);
                this.publisher.schedule_if_changed(now, &this.node);
            });
        }
    }

    fn flush(&mut self) {
        self.network.flush(&mut self.node, &mut self.diagnostics);
    }

    fn handle_timeout(&mut self, now: Instant) {
        let due = self.collectors.defer(self.node.deadline());
        self.stats.record_delay(now - due);
        self.node.handle_timeout(now);
        self.publisher.schedule_if_changed(now, &self.node);
    }

    fn handle_samples(&mut self, now: Instant, mut samples: Samples) {
        // A late round is served locally but not gossiped.
        let on_time = self.collectors.complete_round(now);
        self.collectors
            .enforce_cpu_budget(now, &self.node.record().facts, &samples);
        self.process_samples(now, &mut samples, on_time);
        if on_time {
            self.collectors.schedule_round(now, &self.node);
        }
        let console = (samples.value(CONSOLE_IN_USE) == Some(1.0)).then(Vec::new);
        self.shared.advertise(Extension::CONSOLE, console);
        self.collectors.share(now, samples);
        if !self.shared.gpus().is_empty() {
            self.publish_extensions(now);
        }
    }

    /// Sending a reply fails harmlessly if the caller has timed out.
    fn handle_message(&mut self, now: Instant, message: Message) {
        let node = &mut self.node;
        match message {
            Message::Samples(samples, sent) => {
                self.stats.record_delay(now - sent);
                self.handle_samples(now, samples);
            }
            Message::Facts(facts) => {
                if self.facts.update(now, facts) {
                    self.publish_facts(now);
                }
            }
            Message::HttpProbed(id, fault) => {
                node.handle_http_probe(now, &id, fault);
                self.publisher.schedule_if_changed(now, node);
            }
            Message::SeedResolved(seed) => {
                self.seeds.handle_resolved(now, node, &self.network, seed);
            }
            Message::StoreFailed(error) => {
                self.store.handle_error(&error);
                self.publisher.roster().handle_save_failure();
            }
            Message::AddressesChosen => self.publisher.mark_table_changed(now),
            Message::ExtensionsChanged => self.publish_extensions(now),
            Message::FeaturesFinished => self.leave(now),
            Message::FeaturesStopped => {
                if let Some(shutdown) = &mut self.shutdown {
                    shutdown.handle_features_stopped();
                }
            }
            Message::ConfigLoaded(loaded) => {
                let result = loaded.map(|loaded| self.apply_config(now, *loaded));
                self.reloader.finish(result, &self.systemd);
            }
            Message::Health(reply) => {
                let report = node.health_report(now, &self.shared.snapshot.load());
                reply.try_send(Ok(report)).ok();
            }
            Message::Admin(request) => self.handle_admin(now, request),
            Message::NodeKey(key) => {
                if self.identity.set_key(key) {
                    self.clone_check.handle_new_key();
                    self.restart_node(now);
                    self.confirm_machine();
                }
            }
            Message::Announce {
                notice,
                lease,
                reply,
            } => {
                let result = self.notices.announce(now, notice, lease);
                self.publish_notices(now);
                reply.try_send(result).ok();
            }
            Message::Claim(operation, reply) => {
                let result = node.handle_claim(now, operation);
                // The claim rate limit also bounds the rate of these snapshots.
                if result.is_ok() {
                    self.publisher.publish(now, node);
                }
                reply.try_send(result).ok();
            }
            Message::PublishSnapshot(reply) => {
                self.publisher.publish(now, node);
                reply.try_send(Ok(())).ok();
            }
            Message::Reload(reply) => self.reloader.reload(Some(reply), &self.systemd),
            Message::Serving => {
                let api = self.shared.api.load();
                let api = if api.is_empty() {
                    "none".to_string()
                } else {
                    api.join(", ")
                };
                tracing::info!(%api, "ready");
                self.systemd.ready();
            }
            Message::Stop { leave } => self.stop(now, leave),
        }
    }

    fn handle_admin(&mut self, now: Instant, request: AdminRequest) {
        self.enforce_policy(now);
        match request {
            AdminRequest::Refresh => self.publisher.mark_table_changed(now),
            AdminRequest::Contact(addresses, reply) => {
                self.seeds
                    .add_peers(now, &mut self.node, &mut self.store, addresses);
                self.publish_all(now);
                reply.send(()).ok();
            }
            AdminRequest::Store(job) => self.store.write(job),
            AdminRequest::SetConfig(overrides, reply) => {
                self.reloader.set_overrides(overrides, &self.systemd);
                reply.send(()).ok();
            }
            AdminRequest::GetConfig(reply) => drop(reply.send(self.reloader.values())),
            AdminRequest::GetForgetAfter(reply) => {
                reply.send(self.reloader.config().node.forget_after).ok();
            }
        }
    }

    /// Gossips an empty row after the collectors time out.
    fn handle_samples_timeout(&mut self, now: Instant) {
        let mut empty = self.collectors.abandon_round();
        self.process_samples(now, &mut empty, true);
        self.collectors.share_abandoned(now, empty);
    }

    /// Adds daemon and probe metrics, then gossips the vitals if `publish` is set.
    fn process_samples(&mut self, now: Instant, samples: &mut Samples, publish: bool) {
        let delay = self.stats.take_delay().as_secs_f64();
        self_metrics::add(samples, delay, self.collectors.budget());
        self.shared.gpus().handle_samples(now, samples);
        faults::handle_samples(now, &self.shared, &mut self.node, samples);
        self.probes.handle_samples(now, &mut self.node, samples);
        if publish {
            // Pushed and selected values belong in the row, but are already series.
            let collected = samples.list.len();
            let config = self.reloader.config();
            for vital in &config.record.vital {
                let selected = vital.selected_sample(self.node.record().name.as_str(), samples);
                samples.list.extend(selected);
            }
            let pushed = feed::pushed_vitals(&self.shared, config);
            samples.list.extend(pushed);
            self.node.handle_roster(self.publisher.roster());
            self.node.handle_samples(now, samples);
            samples.list.truncate(collected);
            self.publisher.schedule_after_row(now);
        }
    }

    fn check_addresses(&mut self, now: Instant) {
        if self
            .network
            .check_addresses(self.reloader.config(), now, &mut self.node)
        {
            // A seed address that used to be local may now belong to a peer.
            let seeds = self.seeds.addresses(&self.network);
            self.node.handle_command(now, Command::Contact(seeds));
        }
    }

    /// Runs the periodic tasks.
    fn tick(&mut self, now: Instant) {
        self.next_tick = now + TICK;
        if self.stats.check_suspend() {
            self.network.schedule_check(now);
            self.facts.refresh_by(now);
        }
        let leave_at = self.shutdown.and_then(Shutdown::leave_at);
        if leave_at.is_some_and(|time| time <= now) {
            self.leave(now);
        }

        self.collectors.tick(now);
        // The host name can change after startup, for example through DHCP.
        if let Some(name) = self.reloader.config().current_node_name(self.facts.get())
            && name != self.node.record().name
        {
            self.rename(now, name);
        }
        if self.facts.poll_refresh(now) {
            self.collectors.request_facts();
        }
        self.seeds.tick(now, &self.node, &mut self.store);
        self.store.tick(now);
        self.idle_gpus.tick(now, &self.shared, &mut self.store);
        self.tick_clone_check(now);
        if let Some(roster) = self.publisher.roster().poll_save(now) {
            self.store_roster(roster);
        }

        self.enforce_policy(now);
        if self.node.engine().is_clock_exhausted(now) {
            tracing::error!("a member advanced the cluster clock to its limit; rejoining");
            self.seeds.store_peers(&self.node, &mut self.store);
            self.restart_node(now);
        }

        self.publisher.flush_log();
        self.publish_extensions(now);
        self.diagnostics.report(now, &self.node, &self.shared);
        self.diagnostics.report_seeds(now, &self.node);
        if self.notices.expire(now) {
            self.publish_notices(now);
        }

        let table = self.shared.snapshot.load();
        self.probes.tick(now, &table);
        let submit = |probe| self.http_prober.submit(probe, &self.shared.sender);
        self.node.poll_http_probe(now, &table, submit);
        self.publish_status(now);
        self.systemd
            .ping_watchdog(now, &self.shared.features.has_run, || {
                let alive = table.nodes.iter().filter(|n| n.state == MemberState::Alive);
                format!("{} of {} nodes alive", alive.count(), table.nodes.len())
            });
    }

    fn rename(&mut self, now: Instant, name: NodeName) {
        // A clone must not rename its original, so it takes the name together with a new key.
        if self.clone_check.has_moved() {
            let sender = self.shared.sender.clone();
            return self.identity.request_key(&[], &mut self.store, sender);
        }
        self.node.handle_name(now, name);
        self.confirm_machine();
        // History moves to the new name before the next round ends the series of the old one.
        self.publish_all(now);
    }

    fn confirm_machine(&mut self) {
        let name = self.node.record().name.to_string();
        self.store.write(move |state| state.confirm_machine(name));
    }

    fn tick_clone_check(&mut self, now: Instant) {
        if let Some(mut contacted) = self.clone_check.poll_end(now) {
            // The seeds' responses were dropped, so contact them again without a backoff.
            let seeds = self.seeds.all(&self.network);
            contacted.extend(&seeds);
            self.node.handle_command(now, Command::Forget(contacted));
            self.node.handle_command(now, Command::Contact(seeds));
        }
        self.clone_check
            .store_addresses(&self.network, &mut self.store);
        self.clone_check.report(now, &self.node, &self.shared);
        self.clone_check.report_clone(now, &self.node, &self.shared);
    }

    fn store_roster(&mut self, roster: Vec<u8>) {
        let cluster = self.identity.cluster();
        self.store
            .write(move |state| state.store_roster(cluster, &roster));
    }

    /// Passes the reloadable options to the components.
    fn apply_config(&mut self, now: Instant, loaded: LoadedConfig) {
        let restarts = self.reloader.adopt(loaded);
        let config = self.reloader.config();
        let node = &mut self.node;

        self.seeds
            .configure(now, node, &self.network, &config.node.join);
        if let Some(source) = restarts.source {
            self.shared.warn_unknown_vitals(&config.record.vital);
            self.shared.faults.reset_checks();
            if let Err(error) = self.collectors.restart(config, source) {
                tracing::error!(%error, "cannot restart the collectors; keeping the current ones");
            } else {
                // The `cpu` probe depends on samples that may no longer be collected.
                node.remove_probe(now, "cpu", None);
                self.facts.handle_collector_restart(now);
            }
            node.handle_custom(
                now,
                config
                    .record
                    .vital
                    .iter()
                    .map(|v| v.published.clone())
                    .collect(),
            );
        }
        self.collectors.set_cpu_limit(config.collect.cpu_budget);
        if restarts.probes {
            self.probes
                .restart(config, self.shared.sender.clone(), now, node);
        }
        let allow = &config.engine.allow;
        self.identity.membership().set_allow(allow.clone());
        node.handle_allow(allow.clone());

        if self.notices.configure(config.record.notice.clone()) {
            self.publish_notices(now);
        }
        self.publish_facts(now);
        self.check_addresses(now);
        tracing::info!("configuration reloaded");
        self.publish_all(now);
    }

    fn enforce_policy(&mut self, now: Instant) {
        let labels = self.identity.labels();
        let change = self.identity.enforce_policy(now, &mut self.node);
        if self
            .publisher
            .roster()
            .handle_members(self.identity.members())
        {
            self.publisher.schedule(now);
        }
        match change {
            None => {}
            Some(PolicyChange::Key) => self.publish_status(now),
            Some(PolicyChange::Forgotten) => self.restart_node(now),
            Some(PolicyChange::Cluster) => {
                self.flush();
                self.seeds.clear_peers();
                self.publisher.roster().clear();
                self.restart_node(now);
            }
        }
        if self.identity.labels() != labels {
            self.publish_facts(now);
        }
    }

    /// Replaces the node with a new incarnation, which rejoins with an empty member list.
    fn restart_node(&mut self, now: Instant) {
        self.identity.advance_incarnation(&mut self.store);
        let config = node_config(
            self.reloader.config(),
            &self.identity,
            &self.facts,
            &self.network,
            &self.seeds,
        );
        self.node = self.identity.new_node(config, now);
        self.publisher.roster().handle_restart(now);

        self.probes.attach(now, &mut self.node);
        self.publish_notices(now);
        self.publish_extensions(now);
        self.publish_all(now);
    }

    /// Begins shutdown. A second request ends its present stage at once.
    fn stop(&mut self, now: Instant, leave: bool) {
        self.shutdown = Some(match self.shutdown {
            None => Shutdown::begin(now, leave, &mut self.node, &self.shared, &self.systemd),
            Some(Shutdown::Finishing { .. }) if leave => {
                Shutdown::leave(now, &mut self.node, &self.shared)
            }
            Some(_) => Shutdown::at_once(now),
        });
    }

    /// Leaves the cluster, if a shutdown is waiting for the features to finish their work.
    fn leave(&mut self, now: Instant) {
        if let Some(Shutdown::Finishing { .. }) = self.shutdown {
            self.shutdown = Some(Shutdown::leave(now, &mut self.node, &self.shared));
        }
    }

    fn publish_notices(&mut self, now: Instant) {
        self.node.handle_notices(now, self.notices.all());
        self.publisher.schedule(now);
    }

    fn publish_facts(&mut self, now: Instant) {
        let configured = self.reloader.config().facts();
        let facts = self.facts.merged(&configured, &self.identity.labels());
        self.node.handle_facts(now, facts);
        self.publisher.schedule(now);
    }

    /// Passes the state of the GPUs and the features' record extensions to the node.
    fn publish_extensions(&mut self, now: Instant) {
        let gpu_facts = gpus::publish(now, &self.node, &self.shared);
        if self.facts.update_gpus(gpu_facts) {
            self.publish_facts(now);
        }

        let extensions = self.shared.features.extensions.borrow().clone();
        if extensions != self.node.record().extensions {
            self.node.handle_extensions(now, extensions);
            self.publisher.mark_table_changed(now);
        }
    }

    /// Publishes a snapshot and the status immediately.
    fn publish_all(&mut self, now: Instant) {
        self.publisher.publish(now, &self.node);
        self.publish_status(now);
    }

    fn publish_status(&mut self, now: Instant) {
        self.identity.membership().set_keyring(self.node.keyring());

        let incarnation = self.identity.incarnation();
        let counters = self.counters();
        let budget = self.collectors.budget();
        let mut status = self.stats.status(
            now,
            &self.node,
            incarnation,
            &self.network,
            budget,
            counters,
        );
        // The name in the node's record may belong to another.
        let table = self.shared.snapshot.load();
        if let Some(own) = table.node(&table.me).filter(|own| own.claimed.is_some()) {
            status.name = own.record.name.to_string();
        }
        status
            .unreached
            .extend(self.diagnostics.unknown_senders(now));
        self.shared.status.store(Arc::new(status));
    }

    /// Returns the counters of the node and the components.
    fn counters(&self) -> Vec<(&'static str, u64)> {
        let mut counters = self.node.counters();
        let sockets = self.network.sockets();
        counters.extend(self.stats.counters());
        counters.extend([
            ("peermon.loop.snapshots", self.publisher.published()),
            ("peermon.rounds.late", self.collectors.late_rounds()),
            ("peermon.state.failures", self.store.failures()),
            ("peermon.identities", self.identity.key_changes()),
            ("peermon.reloads", self.reloader.applied()),
            ("peermon.sockets.reopened", sockets.reopened),
            ("peermon.sockets.errors", sockets.receive_errors),
            ("peermon.dropped.oversized", sockets.oversized),
            ("peermon.dropped.log", crate::process::log::dropped_lines()),
        ]);
        counters
    }
}

impl Drop for EventLoop {
    /// Releases waiting clients, even after a panic.
    fn drop(&mut self) {
        self.shared.stopped.store(true, Ordering::Release);
        self.shared.fanout.close();
    }
}

/// Builds the node's configuration from the daemon's.
fn node_config(
    config: &Config,
    identity: &identity::Identity,
    facts: &HostFacts,
    network: &Network,
    seeds: &Seeds,
) -> peermon_node::Config {
    peermon_node::Config {
        name: config.node_name(),
        addresses: network.addresses().to_vec(),
        zone: config.node.zone.clone(),
        gossip: peermon_node::GossipConfig {
            seeds: seeds.all(network),
            families: network.sockets().families(),
            ..config.engine.clone()
        },
        custom: config
            .record
            .vital
            .iter()
            .map(|v| v.published.clone())
            .collect(),
        facts: facts.merged(&config.facts(), &identity.labels()),
        notices: config.record.notice.clone(),
    }
}

/// Requests real-time priority and locked memory. Failures are only logged.
fn enable_realtime() {
    match realtime::raise_thread_priority(false) {
        Ok(()) => tracing::info!("real-time priority enabled"),
        Err(error) => {
            tracing::warn!(
                %error,
                "cannot enable real-time priority; requires CAP_SYS_NICE or RLIMIT_RTPRIO"
            );
        }
    }
    match realtime::lock_memory() {
        Ok(()) => tracing::info!("memory locked"),
        Err(reason) => tracing::warn!(reason, "cannot lock memory"),
    }
}
