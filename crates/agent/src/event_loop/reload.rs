//! Reloads the configuration and applies cluster overrides. Another thread reads the files.

use crate::config::{Config, cluster};
use crate::process::systemd::SystemdNotifier;
use crate::sampling::collect;
use crate::threads::message::{LoadedConfig, Message, ReloadError, Reply};
use crate::threads::shared::Shared;
use peermon_admin::ConfigOverrides;
use peermon_admin::api::ConfigValue;
use peermon_collector::LocalJobs;
use peermon_collector::Source;
use peermon_faults::Faults;
use std::collections::VecDeque;
use std::sync::Arc;

/// Requests that may wait for a slow disk. Further ones would read the same files.
const RELOADS_MAX: usize = 4;

type ReloadReply = Option<Reply<Result<(), ReloadError>>>;

/// The workers that a reload must restart.
pub(super) struct Restarts {
    /// New collectors, if their options have changed.
    pub(super) source: Option<Box<dyn Source>>,
    pub(super) probes: bool,
}

/// The effective configuration, its inputs, and the reloads in progress.
pub(super) struct Reloader {
    shared: Arc<Shared>,
    current: Config,
    /// The configuration without cluster overrides.
    local: Config,
    overrides: ConfigOverrides,
    values: Vec<ConfigValue>,
    /// Whether the next reload reads the file. A change of overrides must not apply edits to it.
    reread: bool,
    /// The reply channel of each requested reload. The first is in progress.
    requests: VecDeque<ReloadReply>,
    applied: u64,
}

impl Reloader {
    pub(super) fn new(config: Config, shared: &Arc<Shared>) -> Self {
        let overrides = ConfigOverrides::new();
        Reloader {
            shared: Arc::clone(shared),
            values: cluster::apply(&config, &overrides).1,
            local: config.clone(),
            current: config,
            overrides,
            reread: false,
            requests: VecDeque::new(),
            applied: 0,
        }
    }

    /// Returns the configuration in effect.
    pub(super) fn config(&self) -> &Config {
        &self.current
    }

    /// Returns the value and origin of each option.
    pub(super) fn values(&self) -> Vec<ConfigValue> {
        self.values.clone()
    }

    /// Returns the number of successful reloads.
    pub(super) fn applied(&self) -> u64 {
        self.applied
    }

    /// Starts applying new cluster overrides.
    pub(super) fn set_overrides(&mut self, overrides: ConfigOverrides, systemd: &SystemdNotifier) {
        self.overrides = overrides;
        self.queue(None, systemd);
    }

    /// Starts a reload, after any that are in progress.
    pub(super) fn reload(&mut self, reply: ReloadReply, systemd: &SystemdNotifier) {
        self.reread = true;
        self.queue(reply, systemd);
    }

    fn queue(&mut self, reply: ReloadReply, systemd: &SystemdNotifier) {
        self.requests.push_back(reply);
        self.requests.truncate(RELOADS_MAX);
        if self.requests.len() == 1 {
            self.begin(systemd);
        }
    }

    fn begin(&mut self, systemd: &SystemdNotifier) {
        systemd.reloading();
        let current = self.current.clone();
        let sender = self.shared.sender.clone();
        let local = self.local.clone();
        let overrides = self.overrides.clone();
        let reread = self.reread;
        self.reread &= self.requests.len() > 1;
        let faults = self.shared.faults.clone();
        let jobs = self.shared.jobs.clone();
        let read = move || {
            let loaded = peermon_runtime::panic::catch(|| {
                load(local, reread, &overrides, &current, &faults, &jobs)
            });
            let loaded = loaded.unwrap_or_else(|error| Err(error.into()));
            sender.send(Message::ConfigLoaded(loaded));
        };

        if let Err(error) = peermon_platform::thread::spawn("reload", read) {
            self.finish(Err(ReloadError::Thread(error)), systemd);
        }
    }

    /// Takes over the reloadable options. The caller passes them to the other components.
    pub(super) fn adopt(&mut self, loaded: LoadedConfig) -> Restarts {
        let LoadedConfig {
            config: new,
            source,
            local,
            values,
        } = loaded;
        let refused = values.iter().find_map(|value| value.error.clone());
        self.shared.set_problem("cluster configuration", refused);
        self.local = local;
        self.values = values;
        self.applied += 1;

        let config = &mut self.current;
        let features = &self.shared.features;
        let restart = config.restart_needed(&new);
        if !restart.is_empty() {
            tracing::warn!(options = %restart.join(", "), "changed options require a restart");
        }
        crate::process::log::set_level(new.log.level);
        let probes = new.probes != config.probes;
        config.copy_reloadable(&new);

        if *features.sections.borrow() != config.sections {
            features.sections.send_replace(config.sections.clone());
        }
        features.collector_config.store(Some(config.clone().into()));
        Restarts { source, probes }
    }

    /// Reports the result of the reload in progress, and starts the next.
    pub(super) fn finish(&mut self, result: Result<(), ReloadError>, systemd: &SystemdNotifier) {
        let problem = result.as_ref().err().map(|error| {
            tracing::error!(%error, "reload failed; keeping the current configuration");
            format!("the last reload was not applied: {error}")
        });
        self.shared.set_problem("configuration", problem);
        systemd.ready();

        if let Some(reply) = self.requests.pop_front().flatten() {
            reply.try_send(result).ok();
        }
        if !self.requests.is_empty() {
            self.begin(systemd);
        }
    }
}

/// Reads the configuration, and builds new collectors if their options have changed.
fn load(
    local: Config,
    reread: bool,
    overrides: &ConfigOverrides,
    current: &Config,
    faults: &Faults,
    jobs: &LocalJobs,
) -> Result<Box<LoadedConfig>, ReloadError> {
    let local = if reread { local.reload()? } else { local };
    let (new, values) = cluster::apply(&local, overrides);
    let collectors_changed = new.record.vital != current.record.vital
        || new.collect.without_collectors != current.collect.without_collectors
        || new.collect.collector_periods != current.collect.collector_periods
        || new.collect.hardware_counters != current.collect.hardware_counters
        || new.collect.processes != current.collect.processes
        || collect::reads_kernel_log(&new) != collect::reads_kernel_log(current)
        || new.probes.cpu_window != current.probes.cpu_window;
    let source = if collectors_changed {
        // Options that require a restart keep their current values.
        let mut config = current.clone();
        config.copy_reloadable(&new);
        Some(collect::build_source(&config, faults, jobs)?)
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
