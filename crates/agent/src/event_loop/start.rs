//! Builds the event loop from a configuration.

use super::address_filter::AddressFilter;
use super::member_log::MemberLog;
use super::seeds::Seeds;
use super::{EventLoop, LogLimiters, LoopStats, Timers, housekeeping};
use crate::budget::CpuBudget;
use crate::clock::{self, SuspendDetector};
use crate::collect::{self, CollectorHandle, Response, SourceError};
use crate::config::Config;
use crate::log::LogRateLimiter;
use crate::mailbox::{Sender, mailbox};
use crate::message::{MAILBOX_CAPACITY, Message};
use crate::net::resolve::{self, ResolvedSeed, Resolver};
use crate::net::{AddressWatch, SocketError, Sockets, interfaces};
use crate::peers::Membership;
use crate::shared::{DaemonStatus, Fanout, Shared};
use crate::signals::Signals;
use crate::state::{self, StateDir, StateError, StateWorker};
use crate::systemd::SystemdNotifier;
use crate::{ebpf, self_metrics};
use arc_swap::{ArcSwap, ArcSwapOption};
use peermon_collector::{Demand, Source};
use peermon_model::{Facts, Incarnation, Instant, Registry, Snapshot};
use peermon_node::{Command, Identity, Node};
use peermon_trust::{Keyring, NodeKey};
use peermon_tsdb::Head;
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

/// Time to wait for facts at startup so that the first record is complete. They normally take
/// milliseconds.
const FACTS_TIMEOUT: Duration = Duration::from_millis(300);
/// Minimum interval between repeated log messages caused by peers or disk errors.
const LOG_INTERVAL: Duration = Duration::from_mins(1);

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

/// Opens all resources and returns an event loop that is ready to run.
pub(crate) fn start(config: Config) -> Result<(EventLoop, Arc<Shared>), StartError> {
    let source = collect::build_source(&config)?;
    start_with(config, source)
}

/// Like [`start`], with an explicit source of samples.
pub(crate) fn start_with(
    config: Config,
    source: Box<dyn Source>,
) -> Result<(EventLoop, Arc<Shared>), StartError> {
    let bus = Arc::<peermon_runtime::Bus>::default();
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

    let state = StateDir::open(
        &config.node.state_dir,
        config.node.cluster_key_file.as_deref(),
    )?;
    let key = state.node_key()?;
    let (cluster, token) = (state.cluster()?, state.invitation()?);
    let policy = cluster.policy();
    let peers = state.peers();
    let mut sockets = Sockets::open(&config.gossip.listen)?;
    let signals = if config.owns_process {
        Some(Signals::install().map_err(system_error("install signal handlers"))?)
    } else {
        None
    };
    let (sender, mailbox) =
        mailbox::<Message>(MAILBOX_CAPACITY).map_err(system_error("create an eventfd"))?;

    let collector = CollectorHandle::start(
        source,
        config.node.period,
        config.collect.realtime,
        &bus,
        collector_callback(&sender),
    )
    .map_err(system_error("start the collector thread"))?;
    collector.request_facts();
    collector.request_unpublished_round(Demand::default());
    let mut host_facts = Facts::default();
    // The collector is the only sender at this point.
    if let Some(Message::Facts(facts)) = mailbox.recv_timeout(FACTS_TIMEOUT) {
        host_facts = facts;
    }

    let interfaces = interfaces::read();
    let addresses = housekeeping::advertised_addresses(&config, &sockets.bound(), &interfaces);
    if config.discovery.enabled
        && let Err(error) = sockets.open_discovery(config.discovery.group, &interfaces)
    {
        tracing::info!(%error, "LAN discovery unavailable; using seeds only");
    }

    // Do this late so that an earlier failure does not consume an incarnation.
    let stored = state.next_incarnation(clock::unix_seconds());
    let now = clock::now();
    let state = start_state_worker(state, &sender)?;
    let known = resolve::addresses(&config.node.join)
        .into_iter()
        .chain(peers.iter().copied());
    let seeds = super::seeds::remote_addresses(known, &sockets.bound(), &interfaces);
    let settings = node_config(
        &config,
        &host_facts,
        addresses.clone(),
        seeds,
        sockets.families(),
    );
    let id = key.id();
    let keyring = Keyring::new(1, policy.key.clone());
    let mut node = new_node(settings, key.clone(), stored.incarnation, keyring, now);
    node.handle_command(now, Command::Block(policy.blocked.clone()));

    let counters = node
        .engine()
        .counters()
        .iter()
        .map(|(name, help, _)| (name, help));
    let lists = peermon_collector::metric_lists()
        .chain([ebpf::METRICS, self_metrics::metrics(counters)])
        .chain(super::probes::metric_lists());
    let shared = Arc::new(Shared {
        snapshot: ArcSwap::from_pointee(Snapshot::empty(id)),
        snapshot_read_at: AtomicU64::default(),
        samples: ArcSwapOption::empty(),
        samples_read_at: AtomicU64::new(now.as_micros()),
        status: ArcSwap::from_pointee(DaemonStatus::initial(id)),
        api: ArcSwap::default(),
        features: Default::default(),
        bus,
        fanout: Fanout::default(),
        sender,
        registry: Registry::new(lists),
        started: now,
        stopped: AtomicBool::new(false),
        restarting: AtomicBool::new(false),
        counter_sources: std::sync::Mutex::default(),
        claim_ledger: std::sync::Mutex::default(),
        history: std::sync::Mutex::new(Head::new(config.sparklines.limits())),
        rejected_requests: AtomicU64::new(0),
    });
    shared.warn_unknown_vitals(&config.record.vital);

    let membership = Arc::new(Membership::new(
        &shared,
        key,
        config.gossip.allow.clone(),
        policy,
    ));
    let budget = CpuBudget::new(config.collect.cpu_budget);
    let prober = super::probes::ProberHandle::start(&config, &shared.sender, now);
    let resolver = Resolver::start(&config.node.join, resolver_callback(&shared));
    let systemd = SystemdNotifier::new(config.owns_process);
    let timers = Timers::new(now, housekeeping::has_host_facts(&host_facts));
    let mut event_loop = EventLoop {
        node,
        id,
        incarnation: stored.incarnation,
        policy: membership.policy(),
        cluster: Some((cluster, token)),
        unknown_senders: Default::default(),
        drains: Default::default(),
        layers: super::reload::Layers::new(&config),
        config,
        host_facts,
        state,
        sockets,
        addresses,
        interfaces,
        seeds: Seeds {
            peers,
            ..Seeds::default()
        },
        address_filter: AddressFilter::default(),
        watch: AddressWatch::open(),
        signals,
        mailbox,
        collector,
        budget,
        prober,
        http_prober: super::http_probe::HttpProbeHandle::new(now),
        resolver,
        membership,
        reloads: Default::default(),
        diagnostics: Default::default(),
        shared: Arc::clone(&shared),
        systemd,
        suspend: SuspendDetector::new(),
        timers,
        stats: LoopStats::default(),
        logs: LogLimiters {
            state: LogRateLimiter::new(LOG_INTERVAL),
            send: LogRateLimiter::new(LOG_INTERVAL),
            discovery: LogRateLimiter::new(LOG_INTERVAL),
            members: MemberLog::default(),
            budget: LogRateLimiter::new(LOG_INTERVAL),
        },
        announced: Vec::new(),
        pending_events: Vec::new(),
        spare_snapshot: None,
        stop_at: None,
        linger_until: now,
        table_changed: false,
    };

    if let Some(error) = &stored.error {
        event_loop.report_state_error(error);
    }
    event_loop.publish(now);
    event_loop.publish_status(now);
    Ok((event_loop, shared))
}

impl Timers {
    fn new(now: Instant, facts_known: bool) -> Self {
        Timers {
            tick: now + super::TICK,
            addresses: now + super::TICK,
            addresses_last: now,
            restore: now,
            listen_only_round: now,
            facts: now
                + if facts_known {
                    housekeeping::GPU_DETECTION_DELAY
                } else {
                    housekeeping::FACTS_RETRY_INTERVAL
                },
            // Store the first peers early in case the daemon restarts soon.
            peers: now + Duration::from_secs(30),
            snapshot: Some(now),
            snapshot_last: now,
            snapshot_interval: Duration::ZERO,
            cpu_baseline: (now, clock::process_time()),
        }
    }
}

/// Builds the node's configuration from the daemon's.
pub(super) fn node_config(
    config: &Config,
    host_facts: &Facts,
    addresses: Vec<SocketAddr>,
    seeds: Vec<SocketAddr>,
    families: (bool, bool),
) -> peermon_node::Config {
    let gossip = &config.gossip;
    peermon_node::Config {
        name: config.node_name(),
        addresses,
        period: config.node.period,
        budget: config.node.budget,
        zone: config.node.zone.clone(),
        seeds,
        allow: gossip.allow.clone(),
        listen_only: config.node.listen_only,
        discovery: config.discovery.enabled,
        families,
        rate_max: gossip.rate_max,
        members_full: gossip.members_full,
        members_max: gossip.members_max,
        hide_after: gossip.hide_after,
        remove_after: gossip.remove_after,
        custom: config
            .record
            .vital
            .iter()
            .map(|v| v.published.clone())
            .collect(),
        facts: merged_facts(config, host_facts),
        notices: config.record.notice.clone(),
    }
}

/// Merges the host's facts with those from the configuration.
pub(super) fn merged_facts(config: &Config, host: &Facts) -> Facts {
    let mut facts = host.clone();
    config.facts().iter().for_each(|f| facts.insert(f.clone()));
    facts
}

/// Creates a node with a fresh random seed.
pub(super) fn new_node(
    config: peermon_node::Config,
    key: NodeKey,
    incarnation: Incarnation,
    keyring: Keyring,
    now: Instant,
) -> Node {
    Node::new(
        config,
        Identity { key, incarnation },
        keyring,
        state::random(),
        now,
    )
}

/// Starts the state thread and forwards its errors to the event loop.
fn start_state_worker(
    state: StateDir,
    sender: &Sender<Message>,
) -> Result<StateWorker, StartError> {
    let sender = sender.clone();
    let on_error = move |error| {
        sender.try_send(Message::StoreFailed(error));
    };
    StateWorker::start(state, on_error).map_err(system_error("start the state thread"))
}

/// Returns a callback that forwards collector results to the event loop.
pub(super) fn collector_callback(
    sender: &Sender<Message>,
) -> impl Fn(Response) -> bool + Send + use<> {
    let sender = sender.clone();
    move |response| {
        sender.send(match response {
            Response::Samples(s) => Message::Samples(s),
            Response::Facts(f) => Message::Facts(f),
        })
    }
}

/// Returns a callback that forwards resolved seeds to the event loop.
pub(super) fn resolver_callback(
    shared: &Shared,
) -> impl Fn(ResolvedSeed) -> bool + Clone + Send + use<> {
    let sender = shared.sender.clone();
    move |seed| sender.send(Message::SeedResolved(seed))
}
