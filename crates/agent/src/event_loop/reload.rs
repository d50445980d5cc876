//! Reloads the configuration and cluster keys. Other threads read the files.

use super::{EventLoop, housekeeping, start};
use crate::clock;
use crate::collect::{self, CollectorHandle};
use crate::config::Config;
use crate::message::{LoadedConfig, Message, ReloadError, Reply};
use crate::state::StateError;
use peermon_collector::Source;
use peermon_model::Instant;
use peermon_node::Command;
use peermon_trust::Keyring;
use std::collections::VecDeque;

/// Requests that may wait for a slow disk. Further ones would read the same files.
const RELOADS_MAX: usize = 4;

/// The reply channel of each requested reload. The first is in progress.
pub(super) type Reloads = VecDeque<Option<Reply<Result<(), ReloadError>>>>;

impl EventLoop {
    /// Starts a reload, after any that are in progress.
    pub(super) fn reload(&mut self, reply: Option<Reply<Result<(), ReloadError>>>) {
        self.reloads.push_back(reply);
        self.reloads.truncate(RELOADS_MAX);
        if self.reloads.len() == 1 {
            self.begin_reload();
        }
    }

    fn begin_reload(&mut self) {
        self.systemd.reloading();
        let (current, sender) = (self.config.clone(), self.shared.sender.clone());
        let read = move || sender.send(Message::ConfigLoaded(load(&current)));
        if let Err(error) = std::thread::Builder::new()
            .name("reload".into())
            .spawn(read)
        {
            self.finish_reload(Err(ReloadError::Thread(error)));
        }
    }

    /// Has the state thread read the keys next.
    pub(super) fn handle_config_loaded(&mut self, loaded: Result<Box<LoadedConfig>, ReloadError>) {
        let (current, sender) = (self.keyring.clone(), self.shared.sender.clone());
        let queued = loaded.and_then(|loaded| {
            Ok(self.state.store(move |state| {
                let keys = state.sync_keyring(&current);
                sender.send(Message::KeysLoaded(loaded, current, keys));
                Ok(())
            })?)
        });
        if queued.is_err() {
            self.finish_reload(queued);
        }
    }

    /// Completes a reload. `keys` holds the key file's keys if they differ from `compared`.
    pub(super) fn handle_keys_loaded(
        &mut self,
        now: Instant,
        loaded: LoadedConfig,
        compared: &Keyring,
        keys: Result<Option<Keyring>, StateError>,
    ) {
        let keyring = match keys {
            // Do not undo a change that happened while the file was being read.
            Ok(keyring) => keyring.filter(|_| *compared == self.keyring),
            // A failed write does not invalidate the configuration and is retried later.
            Err(
                error @ StateError::Io {
                    operation: "write", ..
                },
            ) => {
                self.report_state_error(&error);
                None
            }
            Err(error) => return self.finish_reload(Err(error.into())),
        };
        self.apply_config(now, loaded, keyring);
        self.finish_reload(Ok(()));
    }

    fn finish_reload(&mut self, result: Result<(), ReloadError>) {
        let problem = result.as_ref().err().map(|error| {
            tracing::error!(%error, "reload failed; keeping the current configuration");
            format!("the last reload was not applied: {error}")
        });
        self.shared.set_problem("configuration", problem);
        self.systemd.ready();

        if let Some(reply) = self.reloads.pop_front().flatten() {
            reply.try_send(result).ok();
        }
        if !self.reloads.is_empty() {
            self.begin_reload();
        }
    }

    /// Applies the reloadable options.
    fn apply_config(&mut self, now: Instant, loaded: LoadedConfig, keyring: Option<Keyring>) {
        let LoadedConfig {
            config: new,
            source,
        } = loaded;
        let restart = self.config.restart_needed(&new);
        if !restart.is_empty() {
            tracing::warn!(options = %restart.join(", "), "changed options require a restart");
        }

        crate::log::set_level(new.log.level);
        if new.join != self.config.join {
            self.set_seeds(now, new.join.clone());
        }
        if new.notices != self.config.notices {
            self.config.notices.clone_from(&new.notices);
            self.publish_notices(now);
        }
        if let Some(source) = source {
            self.shared.warn_unknown_vitals(&new.vitals);
            self.restart_collectors(source);
            self.node.handle_custom(
                now,
                new.vitals.iter().map(|v| v.published.clone()).collect(),
            );
        }
        if new.probes != self.config.probes {
            self.config.probes.clone_from(&new.probes);
            self.restart_probes(now);
        }
        self.membership.set_allow(new.gossip.allow.clone());
        self.node.handle_allow(new.gossip.allow.clone());

        if new.sections != self.config.sections {
            self.config.sections.clone_from(&new.sections);
            self.shared.features.sections.send_replace(new.sections);
        }

        // Copy only the reloadable options.
        self.config.gossip.allow = new.gossip.allow;
        self.config.vitals = new.vitals;
        self.config.without_collectors = new.without_collectors;
        self.config.collector_periods = new.collector_periods;
        self.config.processes = new.processes;
        self.config.cpu_budget = new.cpu_budget;
        self.budget.set_limit(new.cpu_budget);
        self.config.labels = new.labels;
        self.config.log.level = new.log.level;
        self.config.gossip.advertise = new.gossip.advertise;

        self.publish_facts(now);
        self.refresh_addresses(now);
        if let Some(keyring) = keyring {
            tracing::info!(
                newest = keyring.newest(),
                sending = keyring.sending(),
                "cluster keys reloaded"
            );
            self.keyring = keyring.clone();
            self.command(now, Command::SetKeyring(keyring.clone()));
            self.store(move |state| state.sync_keyring(&keyring).map(drop));
        }

        tracing::info!("configuration reloaded");
        self.stats.reloads += 1;
        self.publish_status(now);
        self.publish(now);
    }

    /// Replaces the collector thread. The old one exits when its handle is dropped.
    fn restart_collectors(&mut self, source: Box<dyn Source>) {
        match CollectorHandle::start(
            source,
            self.config.period,
            self.config.realtime,
            start::collector_callback(&self.shared.sender),
        ) {
            Ok(mut collector) => {
                collector.late_rounds = self.collector.late_rounds;
                collector.request_unpublished_round(self.demand(clock::now()));
                self.collector = collector;
                // The `cpu` probe depends on samples that may no longer be collected.
                self.node.remove_probe(clock::now(), "cpu", None);
                // Delay the next refresh until the new collectors have detected the GPUs.
                self.timers.facts = self
                    .timers
                    .facts
                    .max(clock::now() + housekeeping::GPU_DETECTION_DELAY);
            }
            Err(error) => {
                tracing::error!(%error, "cannot restart the collectors; keeping the current ones");
            }
        }
    }
}

/// Reads the configuration, and builds new collectors if their options have changed.
fn load(current: &Config) -> Result<Box<LoadedConfig>, ReloadError> {
    let new = current.reload()?;
    let collectors_changed = new.vitals != current.vitals
        || new.without_collectors != current.without_collectors
        || new.collector_periods != current.collector_periods
        || new.processes != current.processes
        || new.probes.cpu_window != current.probes.cpu_window;
    let source = if collectors_changed {
        // Options that require a restart keep their current values.
        let (period, source, ebpf) = (current.period, current.source.clone(), current.ebpf);
        Some(collect::build_source(&Config {
            period,
            source,
            ebpf,
            ..new.clone()
        })?)
    } else {
        None
    };

    Ok(Box::new(LoadedConfig {
        config: new,
        source,
    }))
}
