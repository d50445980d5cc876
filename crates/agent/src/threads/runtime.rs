//! The tokio runtime on which peer connections, features and frontends run.

use crate::config::Config;
use crate::peers::{self, Membership, PeerDirectory};
use crate::process::realtime::lower_thread_priority;
use crate::process::safe_mode::Run;
use crate::process::{clock, panics};
use crate::reporting::{daemon_series, journal};
use crate::threads::administration::Administration;
use crate::threads::host::DaemonHost;
use crate::threads::message::Message;
use crate::threads::shared::Shared;
use peermon_admin::{State, Store};
use peermon_model::Principal;
use peermon_model::memory::{Pool, Reservation};
use peermon_platform::Workers;
use peermon_platform::thread::Thread;
use peermon_runtime::{Context, Router, panic};
use peermon_settings::Token;
use peermon_transport::Transport;
use rustix::process::{Resource, getrlimit, setrlimit};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

/// Maximum threads for blocking work. They start on demand.
const WORKERS_MAX: usize = 64;
/// File descriptors for a connection to and from every node, and for API clients.
const OPEN_FILES: u64 = 16_384;
/// Interval between checks for expired series and connections.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(1);
/// A wait of this length means that the process was stopped or suspended. Producers then get some
/// rounds to publish again or to hand over, or else all their series would end for a moment.
const PAUSE_MIN: Duration = Duration::from_secs(3);
const ROUNDS_BEFORE_EXPIRY: u64 = 10;

/// The runtime's thread. Dropping it cancels all tasks and closes their sockets.
#[derive(Debug)]
pub(crate) struct Runtime {
    pub(crate) handle: Handle,
    pub(crate) context: Context,
    shared: Arc<Shared>,
    running: Option<(oneshot::Sender<()>, Thread)>,
    run: Option<Run>,
}

impl Runtime {
    /// Starts the thread, peer connections and all features.
    pub(crate) fn start(
        config: &Config,
        shared: &Arc<Shared>,
        membership: &Arc<Membership>,
        cluster: (State, Option<Token>),
    ) -> io::Result<Self> {
        if config.owns_process {
            raise_open_file_limit();
            peermon_platform::allocator::configure();
        }
        let run = config
            .owns_process
            .then(|| Run::start(&config.node.state_dir, clock::now()));
        // All simulated machines share the simulator's runtime.
        if peermon_platform::simulated().is_some() {
            return Ok(Runtime {
                handle: shared.features.runtime.get_or_init(Handle::current).clone(),
                context: wire(config, shared, membership, cluster, run.as_ref()),
                run,
                shared: Arc::clone(shared),
                running: None,
            });
        }

        let runtime = Builder::new_current_thread()
            .enable_all()
            .max_blocking_threads(WORKERS_MAX)
            .thread_name("resolver")
            .on_thread_start(lower_thread_priority)
            .build()?;
        let workers = Workers::attach(runtime.handle(), WORKERS_MAX, lower_thread_priority);

        let handle = shared
            .features
            .runtime
            .get_or_init(|| runtime.handle().clone());
        let _entered = handle.enter();
        peermon_platform::spawn(peermon_platform::keep_resolver_thread());
        let mut started = Runtime {
            handle: handle.clone(),
            context: wire(config, shared, membership, cluster, run.as_ref()),
            run,
            shared: Arc::clone(shared),
            running: None,
        };

        let (stop, stopped) = oneshot::channel();
        let shared = Arc::clone(shared);
        let thread = peermon_platform::thread::spawn("runtime", move || {
            let served = panic::catch(|| {
                panic::checkpoint("thread", "runtime");
                runtime.block_on(stopped).ok();
            });
            // Tokio confines the panics of tasks, so the runtime itself has failed.
            if served.is_err() {
                shared.failed.store(true, Ordering::Release);
                shared.sender.send(Message::Stop { leave: false });
            }
            // Do not wait for hung workers.
            runtime.shutdown_background();
            drop(workers);
        })?;
        started.running = Some((stop, thread));
        Ok(started)
    }
}

impl Drop for Runtime {
    fn drop(&mut self) {
        let _entered = self.handle.enter();
        self.context.abort();
        if let Some((stop, thread)) = self.running.take() {
            drop(stop);
            thread.join();
        }
        if let Some(run) = &self.run
            && !self.shared.failed.load(Ordering::Acquire)
        {
            run.stop();
        }
        // The context refers to `shared`, so this breaks a cycle.
        self.shared.features.context.store(None);
    }
}

/// Builds the context and starts everything that uses it. No task runs until this returns.
fn wire(
    config: &Config,
    shared: &Arc<Shared>,
    membership: &Arc<Membership>,
    (state, token): (State, Option<Token>),
    run: Option<&Run>,
) -> Context {
    let router = Arc::new(Router::new(shared.bus.memory().clone()));
    peermon_transport::draw_on(shared.bus.memory());
    let directory = Arc::new(PeerDirectory::new(shared, membership));
    let transport = Transport::new(directory.clone(), router.clone());
    let host = Arc::new(DaemonHost {
        shared: Arc::clone(shared),
        membership: Arc::clone(membership),
        transport: transport.clone(),
        state_dir: config.node.state_dir.clone(),
        host_root: config.collect.host_root.clone(),
    });

    let agent = Administration {
        shared: Arc::clone(shared),
        membership: Arc::clone(membership),
    };
    let store = Store::new(Arc::new(agent), state);

    let mut cx = Context::new(host, store.clone(), Arc::clone(&shared.bus));
    cx.router = router;
    if let Some(run) = run {
        run.apply(&mut cx);
    }
    shared.features.context.store(Some(Arc::new(cx.clone())));
    shared
        .features
        .sections
        .send_replace(config.sections.clone());

    crate::sampling::feed::start(&cx, config, shared);
    cx.router
        .call(&(), crate::reporting::fact_definitions::list);
    peers::start(&cx, shared, &directory, &transport);
    crate::service::register(&cx.router, shared);
    crate::doctor::register(&cx, shared);
    peermon_runtime::serve_local_names(&cx);
    peermon_admin::start(&cx, store, token);
    for feature in config.features.0 {
        tracing::debug!(feature = feature.name, "starting");
        // It is not tried again, because it may have registered endpoints and started tasks.
        if let Err(error) = panic::catch(|| (feature.start)(&cx)) {
            let problem = format!("does not work, because its start {error}");
            cx.set_problem(&format!("feature {}", feature.name), Some(problem));
        }
    }
    cx.supervise("member events", &cx, journal::run);
    let shared = Arc::clone(shared);
    let owns_process = config.owns_process;
    cx.supervise("maintenance", &cx, move |cx| {
        maintain(cx, Arc::clone(&shared), transport.clone(), owns_process)
    });
    cx
}

async fn maintain(cx: Context, shared: Arc<Shared>, transport: Transport, owns_process: bool) {
    let mut ticker = cx.rounds.ticker(MAINTENANCE_INTERVAL);
    let mut process = crate::process::memory::ProcessMeter::new(clock::now());
    let mut full_pools = crate::process::memory::FullPools::default();
    let mut vitals = cx.memory.reservation(Pool::Vitals, Principal::Daemon);
    let mut rounds_awake = ROUNDS_BEFORE_EXPIRY;
    loop {
        shared.features.has_run.store(true, Ordering::Relaxed);
        if owns_process {
            peermon_platform::allocator::handle_tick();
            process.measure(&cx.memory, clock::now());
        }
        panics::report(&cx);
        if rounds_awake >= ROUNDS_BEFORE_EXPIRY {
            cx.bus.expire();
        }
        account_for_vitals(&shared, &mut vitals);
        full_pools.report(&cx, clock::now());
        transport.maintain();
        shared.collisions.expire(&cx, clock::now());
        // Ticks are not exact, and a later one would be a whole second late.
        let age_max = daemon_series::INTERVAL.saturating_sub(MAINTENANCE_INTERVAL / 2);
        crate::service::status::publish_series(&shared, age_max);

        let asleep = clock::now();
        ticker.tick().await;
        let was_paused = clock::now().since(asleep) >= PAUSE_MIN;
        rounds_awake = if was_paused { 0 } else { rounds_awake + 1_u64 };
    }
}

/// The gossip thread appends the vitals, and must not wait for the ledger, so this does it instead.
fn account_for_vitals(shared: &Shared, memory: &mut Reservation) {
    let limit = memory.limit();
    let mut history = shared
        .history
        .lock()
        .unwrap_or_else(std::sync::PoisonError::into_inner);
    history.set_memory_max(limit);
    let bytes = history.stats().bytes;
    drop(history);
    memory.set(bytes);
}

fn raise_open_file_limit() {
    let mut limit = getrlimit(Resource::Nofile);
    let wanted = limit.maximum.unwrap_or(u64::MAX).min(OPEN_FILES);
    limit.current = limit.current.map(|current| current.max(wanted));
    if let Err(error) = setrlimit(Resource::Nofile, limit) {
        tracing::debug!(%error, "cannot raise the limit on open files");
    }
}
