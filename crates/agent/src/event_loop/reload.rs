//! Reloads the configuration and applies cluster overrides. Another thread reads the files.

use super::{EventLoop, housekeeping, start};
use crate::clock;
use crate::collect::{self, CollectorHandle};
use crate::config::{Config, cluster};
use crate::message::{LoadedConfig, Message, ReloadError, Reply};
use peermon_admin::ConfigOverrides;
use peermon_admin::api::ConfigValue;
use peermon_collector::Source;
use peermon_model::Instant;
use std::collections::VecDeque;

/// Requests that may wait for a slow disk. Further ones would read the same files.
const RELOADS_MAX: usize = 4;

/// The reply channel of each requested reload. The first is in progress.
pub(super) type Reloads = VecDeque<Option<Reply<Result<(), ReloadError>>>>;

/// The inputs of the effective configuration.
pub(super) struct Layers {
    local: Config,
    overrides: ConfigOverrides,
    /// Whether the next reload reads the file. A change of overrides must not apply edits to it.
    reread: bool,
    pub(super) values: Vec<ConfigValue>,
}

impl Layers {
    pub(super) fn new(local: &Config) -> Self {
        let overrides = ConfigOverrides::new();
        Layers {
            values: cluster::apply(local, &overrides).1,
            local: local.clone(),
            overrides,
            reread: false,
        }
    }
}

impl EventLoop {
    /// Starts applying new cluster overrides.
    pub(super) fn set_overrides(&mut self, overrides: ConfigOverrides) {
        self.layers.overrides = overrides;
        self.queue_reload(None);
    }

    /// Starts a reload, after any that are in progress.
    pub(super) fn reload(&mut self, reply: Option<Reply<Result<(), ReloadError>>>) {
        self.layers.reread = true;
        self.queue_reload(reply);
    }

    fn queue_reload(&mut self, reply: Option<Reply<Result<(), ReloadError>>>) {
        self.reloads.push_back(reply);
        self.reloads.truncate(RELOADS_MAX);
        if self.reloads.len() == 1 {
            self.begin_reload();
        }
    }

    fn begin_reload(&mut self) {
        self.systemd.reloading();
        let (current, sender) = (self.config.clone(), self.shared.sender.clone());
        let (local, overrides) = (self.layers.local.clone(), self.layers.overrides.clone());
        let reread = self.layers.reread;
        self.layers.reread &= self.reloads.len() > 1;
        let read = move || {
            sender.send(Message::ConfigLoaded(load(
                local, reread, &overrides, &current,
            )))
        };
        if let Err(error) = std::thread::Builder::new()
            .name("reload".into())
            .spawn(read)
        {
            self.finish_reload(Err(ReloadError::Thread(error)));
        }
    }

    pub(super) fn handle_config_loaded(
        &mut self,
        now: Instant,
        loaded: Result<Box<LoadedConfig>, ReloadError>,
    ) {
        let result = loaded.map(|loaded| self.apply_config(now, *loaded));
        self.finish_reload(result);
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
    fn apply_config(&mut self, now: Instant, loaded: LoadedConfig) {
        let LoadedConfig {
            config: new,
            source,
            local,
            values,
        } = loaded;
        let refused = values.iter().find_map(|value| value.error.clone());
        self.shared.set_problem("cluster configuration", refused);
        (self.layers.local, self.layers.values) = (local, values);

        let restart = self.config.restart_needed(&new);
        if !restart.is_empty() {
            tracing::warn!(options = %restart.join(", "), "changed options require a restart");
        }

        crate::log::set_level(new.log.level);
        if new.node.join != self.config.node.join {
            self.set_seeds(now, new.node.join.clone());
        }
        if new.record.notice != self.config.record.notice {
            self.config.record.notice.clone_from(&new.record.notice);
            self.publish_notices(now);
        }
        if let Some(source) = source {
            self.shared.warn_unknown_vitals(&new.record.vital);
            self.restart_collectors(source);
            self.node.handle_custom(
                now,
                new.record
                    .vital
                    .iter()
                    .map(|v| v.published.clone())
                    .collect(),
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
            self.shared
                .features
                .sections
                .send_replace(new.sections.clone());
        }

        self.config.copy_reloadable(&new);
        self.budget.set_limit(new.collect.cpu_budget);

        let config = Some(self.config.clone().into());
        self.shared.features.collector_config.store(config);

        self.publish_facts(now);
        self.refresh_addresses(now);

        tracing::info!("configuration reloaded");
        self.stats.reloads += 1;
        self.publish_status(now);
        self.publish(now);
    }

    /// Replaces the collector thread. The old one exits when its handle is dropped.
    fn restart_collectors(&mut self, source: Box<dyn Source>) {
        match CollectorHandle::start(
            source,
            self.config.node.period,
            self.config.collect.realtime,
            &self.shared.bus,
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
fn load(
    local: Config,
    reread: bool,
    overrides: &ConfigOverrides,
    current: &Config,
) -> Result<Box<LoadedConfig>, ReloadError> {
    let local = if reread { local.reload()? } else { local };
    let (new, values) = cluster::apply(&local, overrides);
    let collectors_changed = new.record.vital != current.record.vital
        || new.collect.without_collectors != current.collect.without_collectors
        || new.collect.collector_periods != current.collect.collector_periods
        || new.collect.hardware_counters != current.collect.hardware_counters
        || new.collect.processes != current.collect.processes
        || new.probes.cpu_window != current.probes.cpu_window;
    let source = if collectors_changed {
        // Options that require a restart keep their current values.
        let mut config = current.clone();
        config.copy_reloadable(&new);
        Some(collect::build_source(&config)?)
    } else {
        None
    };

    Ok(Box::new(LoadedConfig {
        local,
        values,
        config: new,
        source,
    }))
}
