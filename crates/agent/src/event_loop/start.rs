//! Builds the event loop from a configuration.

use super::clone_check::CloneCheck;
use super::collectors::Collectors;
use super::facts::HostFacts;
use super::identity::Identity;
use super::idle_gpus::IdleGpus;
use super::inputs::Inputs;
use super::network::Network;
use super::notices::Notices;
use super::probes::SelfProbes;
use super::publisher::Publisher;
use super::reload::Reloader;
use super::seeds::Seeds;
use super::stats::Stats;
use super::store::Store;
use super::{EventLoop, TICK, node_config};
use crate::config::Config;
use crate::net::SocketError;
use crate::peers::Membership;
use crate::process::clock;
use crate::process::signals::Signals;
use crate::process::systemd::SystemdNotifier;
use crate::reporting::self_metrics;
use crate::sampling::collect::SourceError;
use crate::sampling::ebpf;
use crate::state::{Machine, StateDir, StateError};
use crate::threads::mailbox::mailbox;
use crate::threads::message::{MAILBOX_CAPACITY, Message};
use crate::threads::runtime::Runtime;
use crate::threads::shared::Shared;
use peermon_collector::LocalJobs;
use peermon_collector::Source;
use peermon_faults::Faults;
use peermon_model::{Facts, Metric, NodeId, Registry};
use peermon_node::{Counters, HEALTH_METRICS, Roster};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// Time to wait for facts at startup so that the first record is complete. They normally take
/// milliseconds.
const FACTS_TIMEOUT: Duration = Duration::from_millis(300);

/// An error starting the daemon.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The state directory cannot be used.
    #[error("{0}")]
    State(#[from] StateError),
    /// A socket cannot be opened.
    #[error("{0}")]
    Socket(#[from] SocketError),
    /// The source of samples cannot be opened.
    #[error("{0}")]
    Source(#[from] SourceError),
    /// A system resource, such as a thread or file descriptor, is unavailable.
    #[error("cannot {operation}: {source}")]
    System {
        /// The operation that failed.
        operation: &'static str,
        /// The underlying error.
        source: io::Error,
    },
}

fn system_error(operation: &'static str) -> impl FnOnce(io::Error) -> StartError {
    move |source| StartError::System { operation, source }
}

/// An event loop that is ready to run, and the runtime that depends on it.
pub(crate) struct Started {
    pub(crate) event_loop: EventLoop,
    pub(crate) shared: Arc<Shared>,
    pub(crate) runtime: Runtime,
}

/// Opens all resources, and starts the workers and the features.
pub(crate) fn start(
    config: Config,
    source: Box<dyn Source>,
    faults: Faults,
    jobs: LocalJobs,
) -> Result<Started, StartError> {
    log_warnings(&config);
    let state = StateDir::open(
        &config.node.state_dir,
        config.node.cluster_key_file.as_deref(),
    )?;
    // A simulated machine must not depend on the simulator's host.
    let has_moved = if peermon_platform::simulated().is_none()
        && let Some(machine) = Machine::read(&config.root(), config.node_name().as_str())
    {
        state.bind_to(machine, !config.node.join.is_empty())?
    } else {
        false
    };
    let key = state.node_key()?;
    let cluster = state.cluster()?;
    let token = state.invitation()?;
    let network = Network::open(&config, clock::now())?;
    let signals = config.owns_process.then(Signals::install).transpose();
    let signals = signals.map_err(system_error("install signal handlers"))?;
    let (sender, mut mailbox) =
        mailbox::<Message>(MAILBOX_CAPACITY).map_err(system_error("create an eventfd"))?;
    restore_faults(&config, key.id(), &faults);
    let mut shared = Shared::new(key.id(), sender, registry(), config.sparklines.limits());
    shared.faults = faults;
    shared.jobs = jobs;
    let shared = Arc::new(shared);
    shared.warn_unknown_vitals(&config.record.vital);

    let collectors = Collectors::start(&config, source, &shared)
        .map_err(system_error("start the collector thread"))?;
    // The collector is the only sender at this point.
    let facts = match mailbox.recv_timeout(FACTS_TIMEOUT) {
        Some(Message::Facts(facts)) => facts,
        _ => Facts::default(),
    };

    // Do this late so that an earlier failure does not consume an incarnation.
    let stored = state.next_incarnation(clock::unix_seconds());
    let peers = state.peers();
    let mut roster = load_roster(&state, cluster.policy().cluster);
    roster.handle_members(&cluster.policy().members);
    let clone_check = CloneCheck::new(state.own_addresses(), has_moved);
    let idle_gpus = IdleGpus::restore(clock::now(), &config, &state, &shared);
    let mut store = Store::start(state, shared.sender.clone())
        .map_err(system_error("start the state thread"))?;
    if let Some(error) = &stored.error {
        store.handle_error(error);
    }

    let now = clock::now();
    let membership = Membership::new(&shared, key, config.engine.allow.clone(), cluster.policy());
    let identity = Identity::new(Arc::new(membership), stored.incarnation);
    let facts = HostFacts::new(now, facts);
    let seeds = Seeds::start(config.node.join.clone(), peers, &shared, now);
    let mut event_loop = EventLoop {
        node: identity.new_node(
            node_config(&config, &identity, &facts, &network, &seeds),
            now,
        ),
        identity,
        clone_check,
        notices: Notices::new(config.record.notice.clone()),
        store,
        inputs: Inputs::new(mailbox, signals),
        network,
        seeds,
        diagnostics: Default::default(),
        collectors,
        facts,
        probes: SelfProbes::start(&config, shared.sender.clone(), now),
        http_prober: Default::default(),
        idle_gpus,
        publisher: Publisher::new(&shared, config.engine.period, roster, now),
        systemd: SystemdNotifier::new(config.owns_process),
        reloader: Reloader::new(config, &shared),
        stats: Stats::new(now),
        shared: Arc::clone(&shared),
        next_tick: now + TICK,
        shutdown: None,
    };
    event_loop.publish_all(now);

    // The features' extensions become part of the first record.
    let config = event_loop.reloader.config();
    let membership = event_loop.identity.membership();
    let runtime = Runtime::start(config, &shared, membership, (cluster, token))
        .map_err(system_error("start the runtime"))?;
    event_loop.publish_extensions(clock::now());
    Ok(Started {
        event_loop,
        shared,
        runtime,
    })
}

/// Loads the roster. The daemon can run without it, so a failure is only logged.
fn load_roster(state: &StateDir, cluster: NodeId) -> Roster {
    let now = clock::now();
    let error = match state.roster(cluster) {
        Ok(None) => return Roster::new(now),
        Ok(Some(bytes)) => match Roster::decode(now, &bytes) {
            Some(roster) => return roster,
            None => "the file is damaged".to_string(),
        },
        Err(error) => error.to_string(),
    };
    tracing::warn!(%error, "cannot read the roster; members that are down may not be listed");
    Roster::new(now)
}

/// Restores the hardware faults of the host. The daemon can run without, so a failure is only logged.
fn restore_faults(config: &Config, id: NodeId, faults: &Faults) {
    if !matches!(
        config.collect.sample_source,
        crate::config::ValueSource::Host
    ) {
        return;
    }
    let saved = std::fs::read(config.node.state_dir.join(crate::state::FAULTS));
    let restored = faults.restore(&config.root(), id, saved.as_deref().ok());
    let error = saved.err().filter(|e| e.kind() != io::ErrorKind::NotFound);
    if let Some(error) = error.or(restored.err().map(io::Error::from)) {
        tracing::warn!(%error, "cannot read the saved hardware faults and inventory");
    }
}

fn log_warnings(config: &Config) {
    for warning in config.origin.iter().flat_map(|o| &o.warnings) {
        tracing::warn!("{warning}");
    }
    let is_world_accessible = |f: &&PathBuf| {
        f.metadata()
            .is_ok_and(|m| m.permissions().mode() & 0o007 != 0)
    };
    if let Some(file) = config.api.token_file.as_ref().filter(is_world_accessible) {
        let file = file.display();
        tracing::warn!(
            "API token file {file} is accessible to all users and grants access to the cluster \
             key; run: chmod o= {file}"
        );
    }
}

/// Returns all metrics that the daemon collects.
fn registry() -> Registry {
    Registry::new(metric_lists())
}

/// Returns the definitions of the metrics of the collectors, the probes and the daemon itself.
pub fn metric_lists() -> impl Iterator<Item = &'static [&'static Metric]> {
    let counters = Counters::default();
    let own = self_metrics::metrics(counters.iter().map(|(name, help, _)| (name, help)));
    let status = crate::reporting::daemon_series::METRICS;
    let others = [
        ebpf::METRICS,
        own,
        status,
        HEALTH_METRICS,
        peermon_probes::metrics(),
    ];
    peermon_collector::metric_lists().chain(others)
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_model::{Escaping, Kind, names};
    use std::collections::{BTreeMap, BTreeSet};

    #[test]
    fn built_in_metrics_follow_the_naming_conventions() {
        for metric in registry().iter() {
            let name = &*metric.name;
            assert!(names::is_valid(name), "{name}");
            assert_eq!(Escaping::Underscores.metric_name(name), name);
            assert!(metric.help.ends_with('.'), "the help of {name}");

            // The names of node_exporter and cAdvisor are kept even where they break the conventions.
            if !name.starts_with("node_") && !name.starts_with("container_") && name != names::UP {
                assert!(
                    name.starts_with("peermon_") || name.starts_with("process_"),
                    "{name}"
                );
                let suffixes = ["_total", "_bucket", "_sum", "_count"];
                let has_suffix = suffixes.iter().any(|suffix| name.ends_with(suffix));
                assert_eq!(has_suffix, metric.kind == Kind::Counter, "{name}");
            }

            let mut labels = BTreeSet::from(names::RESERVED_LABELS);
            for label in metric.labels {
                let is_legacy = label.chars().all(|c| c.is_ascii_lowercase() || c == '_');
                assert!(is_legacy && labels.insert(label), "{label} of {name}");
            }
        }
    }

    #[test]
    fn each_name_has_one_definition() {
        let aliased = names::aliases().map(|(_, metric)| metric);
        let mut by_name = BTreeMap::new();
        for metric in metric_lists().flatten().copied().chain(aliased) {
            // A collector lists the definition of each vital that it provides.
            let first = *by_name.entry(&metric.name).or_insert(metric);
            assert!(std::ptr::eq(first, metric), "{}", metric.name);
        }
    }
}
