//! Dispatches events and messages.

use super::{EventLoop, FEATURES_STOP_TIMEOUT, LEAVE_LINGER, housekeeping};
use crate::clock;
use crate::event::Event;
use crate::message::Message;
use crate::signals::Signal;
use peermon_model::{Facts, Instant, Samples};
use peermon_node::Command;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// How long old samples are served while the collectors are timing out.
const SAMPLES_AGE_MAX: std::time::Duration = std::time::Duration::from_secs(30);

impl EventLoop {
    pub(super) fn handle(&mut self, event: Event<'_>) {
        let now = clock::now();
        match event {
            Event::Datagram { from, bytes } => {
                self.diagnostics.check_version(now, from, bytes);
                self.node.handle_datagram(now, from, bytes);
                let counters = self.node.engine().counters();
                self.unknown_senders.record(
                    now,
                    from,
                    counters.dropped_key + counters.dropped_forged,
                );
                self.schedule_snapshot(now);
            }
            Event::Timeout => {
                self.stats.delay = self.stats.delay.max(now - self.node.deadline());
                self.node.handle_timeout(now);
                self.schedule_snapshot(now);
            }
            Event::SamplesLate => self.handle_samples_timeout(now),
            Event::Message(message) => self.handle_message(now, message),
            Event::Signal(Signal::Stop) => self.stop(now, true),
            Event::Signal(Signal::Reload) => self.reload(None),
            Event::AddressesChanged => self.refresh_addresses(now),
            Event::Tick => self.tick(now),
        }

        self.process_node_events(now);
    }

    fn handle_message(&mut self, now: Instant, message: Message) {
        match message {
            Message::Samples(samples) => {
                // A late round is served locally but not gossiped.
                let on_time = self.collector.complete_round();
                self.handle_samples(now, samples, on_time);
            }
            Message::Facts(facts) => {
                if housekeeping::has_host_facts(&self.host_facts)
                    && !housekeeping::has_host_facts(&facts)
                {
                    // Restarted collectors have no facts yet. Keep the old ones and retry.
                    self.timers.facts = self
                        .timers
                        .facts
                        .min(now + housekeeping::FACTS_RETRY_INTERVAL);
                } else if facts != self.host_facts {
                    let has_gpus = |f: &Facts| f.number("gpu.count").is_some();
                    if has_gpus(&self.host_facts) && !has_gpus(&facts) {
                        // The GPU driver may have failed temporarily, so check again soon.
                        self.timers.facts = self
                            .timers
                            .facts
                            .min(now + housekeeping::GPU_DETECTION_DELAY);
                    }
                    self.host_facts = facts;
                    self.publish_facts(now);
                }
            }
            Message::Probe(started, report) if started == self.prober.started => {
                self.handle_probe_report(now, report);
            }
            // Ignore probers replaced by a reload, because their failures would never be cleared.
            Message::Probe(..) => {}
            Message::HttpProbed(id, fault) => {
                self.node.handle_http_probe(now, &id, fault);
                self.schedule_snapshot(now);
            }
            Message::ExtensionsChanged => self.publish_extensions(now),
            Message::FeaturesStopped => self.stop_at = self.stop_at.min(Some(self.linger_until)),
            Message::ConfigLoaded(loaded) => self.handle_config_loaded(now, loaded),
            Message::Admin(request) => self.handle_admin(now, request),
            Message::NodeKey(key) => self.handle_node_key(now, key),
            Message::Health(reply) => drop(reply.try_send(Ok(self.health(now)))),
            Message::SeedResolved(seed) => self.handle_resolved_seed(now, seed),
            Message::StoreFailed(error) => self.report_state_error(&error),
            // Sending a reply fails harmlessly if the caller has timed out.
            Message::Announce {
                notice,
                lease,
                reply,
            } => drop(reply.try_send(self.announce(now, notice, lease))),
            Message::Claim(operation, reply) => drop(reply.try_send(self.claim(now, operation))),
            Message::Reload(reply) => self.reload(Some(reply)),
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

    pub(super) fn command(&mut self, now: Instant, command: Command) {
        self.node.handle_command(now, command);
    }

    /// Processes a round and makes it available to the API.
    fn handle_samples(&mut self, now: Instant, mut samples: Samples, publish: bool) {
        self.process_samples(now, &mut samples, publish);
        let (shared, samples) = (&self.shared, Arc::new(samples));
        let latest = (Arc::clone(&samples), now);
        shared.samples.store(Some(Arc::new(latest)));
        shared.features.rounds.send_replace(samples);
    }

    /// Adds daemon and probe metrics, then gossips the vitals if `publish` is set.
    fn process_samples(&mut self, now: Instant, samples: &mut Samples, publish: bool) {
        self.add_self_metrics(samples);
        self.add_probe_metrics(now, samples);
        self.check_samples(now, samples);
        if publish {
            // Pushed values belong in the row, but are already on the bus.
            let collected = samples.list.len();
            let pushed = crate::feed::pushed_vitals(&self.shared, &self.config);
            samples.list.extend(pushed);
            self.node.handle_samples(now, samples);
            samples.list.truncate(collected);
            self.schedule_wave_snapshot(now);
        }
    }

    /// Gossips an empty row after the collectors time out.
    ///
    /// The local API keeps serving the previous samples for a while, because timeouts happen on
    /// overloaded hosts, where metrics matter most.
    fn handle_samples_timeout(&mut self, now: Instant) {
        let mut empty = self.collector.abandon_round();
        self.process_samples(now, &mut empty, true);

        let latest = match self
            .shared
            .samples
            .load_full()
            .filter(|previous| now - previous.1 < SAMPLES_AGE_MAX)
        {
            Some(previous) => (
                Samples {
                    reports: empty.reports,
                    ..Samples::clone(&previous.0)
                },
                previous.1,
            ),
            None => (empty, now),
        };
        self.shared
            .samples
            .store(Some(Arc::new((Arc::new(latest.0), latest.1))));
    }

    /// Begins shutdown, notifying the cluster first if `leave` is set.
    fn stop(&mut self, now: Instant, leave: bool) {
        if self.stop_at.is_some() {
            // A second request stops the daemon immediately.
            self.stop_at = Some(now);
            return;
        }

        // After this notification, systemd would kill a process that does not exit.
        if !self.shared.restarting.load(Ordering::Acquire) {
            self.systemd.stopping();
        }
        let linger = if leave {
            tracing::info!("leaving the cluster");
            self.command(now, Command::Leave);
            if self.node.links(now).is_empty() {
                std::time::Duration::ZERO
            } else {
                LEAVE_LINGER
            }
        } else {
            std::time::Duration::ZERO
        };
        self.linger_until = now + linger;
        self.stop_at = Some(self.linger_until);

        // Keep the state directory locked while the features save their state.
        if leave
            && let Some((cx, runtime)) = self
                .shared
                .context()
                .zip(self.shared.features.runtime.get())
        {
            self.stop_at = Some(now + FEATURES_STOP_TIMEOUT);
            let sender = self.shared.sender.clone();
            runtime.spawn(async move {
                cx.shutdown().await;
                sender.try_send(Message::FeaturesStopped);
            });
        }
    }
}
