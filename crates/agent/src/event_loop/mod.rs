//! The event loop: polls sockets and timers, passes inputs to the node and performs the node's
//! output.

mod address_filter;
mod announce;
mod claim;
mod diagnostics;
mod drains;
mod handle;
mod housekeeping;
mod http_probe;
mod member_log;
mod output;
pub(crate) mod probes;
mod reload;
mod seeds;
mod start;
mod trust;

pub use start::StartError;
pub(crate) use start::start;
#[cfg(test)]
pub(crate) use start::start_with;

use crate::budget::CpuBudget;
use crate::clock::{self, SuspendDetector, timespec};
use crate::collect::CollectorHandle;
use crate::config::Config;
use crate::event::Event;
use crate::log::LogRateLimiter;
use crate::mailbox::Mailbox;
use crate::message::Message;
use crate::net::interfaces::Interface;
use crate::net::resolve::Resolver;
use crate::net::{AddressWatch, DATAGRAM_BYTES_MAX, Sockets};
use crate::peers::Membership;
use crate::realtime;
use crate::runtime::Runtime;
use crate::shared::Shared;
use crate::signals::Signals;
use crate::state::StateWorker;
use crate::systemd::SystemdNotifier;
use peermon_admin::{Policy, State};
use peermon_model::{Facts, Incarnation, Instant, NodeId, Snapshot};
use peermon_node::Node;
use peermon_settings::Token;
use rustix::event::{PollFd, PollFlags, poll};
use seeds::Seeds;
use std::net::SocketAddr;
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
/// Maximum mailbox messages per iteration.
const MESSAGE_BATCH: usize = 16;
/// Housekeeping interval.
const TICK: Duration = Duration::from_secs(1);
/// Time allowed for retransmitting the leave announcement before exiting.
const LEAVE_LINGER: Duration = Duration::from_millis(300);
/// Time allowed for features to stop, slightly more than their own limit.
const FEATURES_STOP_TIMEOUT: Duration = Duration::from_secs(6);
/// Minimum interval between address checks, which debounces netlink notifications.
const ADDRESS_CHECK_INTERVAL_MIN: Duration = Duration::from_millis(500);
/// Maximum `poll` timeout. The timeout does not advance while the host is suspended.
const POLL_TIMEOUT_MAX: Duration = Duration::from_secs(1);

/// The I/O driver that owns the node.
pub(crate) struct EventLoop {
    node: Node,
    id: NodeId,
    incarnation: Incarnation,
    /// The policy that the node enforces.
    policy: Arc<Policy>,
    /// The stored settings and token, until the runtime takes them.
    cluster: Option<(State, Option<Token>)>,
    unknown_senders: trust::UnknownSenders,
    drains: drains::DrainMarker,
    layers: reload::Layers,
    config: Config,
    /// Facts from the collectors, excluding those from the configuration.
    host_facts: Facts,
    state: StateWorker,
    sockets: Sockets,
    addresses: Vec<SocketAddr>,
    interfaces: Vec<Interface>,
    address_filter: address_filter::AddressFilter,
    seeds: Seeds,
    watch: Option<AddressWatch>,
    signals: Option<Signals>,
    mailbox: Mailbox<Message>,
    collector: CollectorHandle,
    budget: CpuBudget,
    prober: probes::ProberHandle,
    http_prober: http_probe::HttpProbeHandle,
    resolver: Resolver,
    membership: Arc<Membership>,
    reloads: reload::Reloads,
    diagnostics: diagnostics::Diagnostics,
    shared: Arc<Shared>,
    systemd: SystemdNotifier,
    suspend: SuspendDetector,
    timers: Timers,
    stats: LoopStats,
    logs: LogLimiters,
    /// Temporary notices and their expiry times.
    announced: Vec<(peermon_model::Notice, Instant)>,
    /// Events held back until a snapshot reflects them.
    pending_events: Vec<peermon_api::Event>,
    /// An old snapshot whose allocations can be reused.
    spare_snapshot: Option<Snapshot>,
    /// Time at which to exit, once shutdown has begun.
    stop_at: Option<Instant>,
    /// The earliest time at which the leave announcement can be considered delivered.
    linger_until: Instant,
    /// Whether a member's state or record has changed since the last snapshot.
    table_changed: bool,
}

/// Deadlines of the event loop's periodic tasks.
struct Timers {
    tick: Instant,
    /// Next collection on a listen-only node.
    listen_only_round: Instant,
    addresses: Instant,
    addresses_last: Instant,
    facts: Instant,
    peers: Instant,
    /// Next check for deleted state files.
    restore: Instant,
    /// Next snapshot, or `None` if nothing has changed.
    snapshot: Option<Instant>,
    snapshot_last: Instant,
    /// Minimum interval between snapshots.
    snapshot_interval: Duration,
    /// Time and process CPU time at the previous status update.
    cpu_baseline: (Instant, Duration),
}

/// Event loop counters.
#[derive(Default)]
struct LoopStats {
    iterations: u64,
    snapshots: u64,
    /// Maximum timer delay since the previous round.
    delay: Duration,
    state_failures: u64,
    suspends: u64,
    identity_changes: u64,
    reloads: u64,
}

/// Rate limiters for log messages that can repeat indefinitely.
struct LogLimiters {
    state: LogRateLimiter<String>,
    send: LogRateLimiter<SocketAddr>,
    discovery: LogRateLimiter<String>,
    members: member_log::MemberLog,
    budget: LogRateLimiter<()>,
}

impl EventLoop {
    /// Starts the runtime and the features, whose extensions become part of the first record.
    pub(crate) fn start_runtime(&mut self) -> std::io::Result<Runtime> {
        let cluster = self.cluster.take().expect("the runtime starts once");
        let runtime = Runtime::start(&self.config, &self.shared, &self.membership, cluster)?;
        self.publish_extensions(clock::now());
        Ok(runtime)
    }

    /// Runs until the daemon is stopped.
    pub(crate) fn run(mut self) {
        if self.config.collect.realtime {
            enable_realtime();
        }

        let mut buffer = [0; DATAGRAM_BYTES_MAX];
        tracing::info!(
            id = %self.id,
            incarnation = self.incarnation.0,
            name = %self.config.node_name(),
            listen = ?self.sockets.bound(),
            "started"
        );
        loop {
            let ready = self.wait();
            self.run_once(&ready, &mut buffer);
            if self.stop_at.is_some_and(|at| clock::now() >= at) {
                break;
            }
        }

        self.store(crate::state::StateDir::restore);
        self.store_peers();
        self.publish(clock::now());
        self.logs.members.flush();
        tracing::info!("stopped");
    }

    /// Handles ready inputs and expired timers, with a limit per input so that none is starved.
    fn run_once(&mut self, ready: &Ready, buffer: &mut [u8; DATAGRAM_BYTES_MAX]) {
        self.stats.iterations += 1;

        for index in ready.sockets() {
            for count in 0..DATAGRAMS_MAX {
                let batch_done = count > 0 && count.is_multiple_of(DATAGRAM_BATCH);
                if batch_done && self.node.deadline() + TIMER_DELAY_MAX <= clock::now() {
                    break;
                }
                let Some((length, from)) = self.sockets.receive(index, buffer) else {
                    break;
                };
                self.handle(Event::Datagram {
                    from,
                    bytes: &mut buffer[..length],
                });
            }
            // Send the replies before reading the next socket.
            self.flush();
        }

        if ready.signal {
            while let Some(signal) = self.signals.as_mut().and_then(Signals::take) {
                self.handle(Event::Signal(signal));
            }
        }

        if ready.mailbox {
            self.mailbox.reset();
            for count in 1..=MESSAGE_BATCH {
                let Some(message) = self.mailbox.try_recv() else {
                    break;
                };
                self.handle(Event::Message(message));
                if count == MESSAGE_BATCH {
                    // Handle any remaining messages in the next iteration.
                    self.mailbox.wake();
                }
            }
        }

        if ready.addresses {
            if let Some(watch) = &self.watch {
                watch.drain();
            }
            self.timers.addresses =
                clock::now().max(self.timers.addresses_last + ADDRESS_CHECK_INTERVAL_MIN);
        }

        let now = clock::now();
        if self.node.deadline() <= now {
            self.handle(Event::Timeout);
        }
        if self.collector.deadline().is_some_and(|due| due <= now) {
            self.handle(Event::SamplesLate);
        }
        if self.timers.addresses <= now {
            self.handle(Event::AddressesChanged);
        }
        if self.timers.tick <= now {
            self.handle(Event::Tick);
        }

        self.flush();
        self.publish_if_due(clock::now());
    }

    /// Blocks until an input is ready or a timer expires.
    fn wait(&self) -> Ready {
        let mut ready = Ready::default();
        let now = clock::now();
        let deadlines = [
            Some(self.node.deadline()),
            Some(self.timers.tick),
            Some(self.timers.addresses),
            self.timers.snapshot,
            self.collector.deadline(),
            self.stop_at,
        ];
        let next = deadlines
            .into_iter()
            .flatten()
            .min()
            .unwrap_or(Instant::NEVER);
        let timeout = timespec((next - now).min(POLL_TIMEOUT_MAX));

        let mut fds: Vec<PollFd<'_>> = Vec::with_capacity(16);
        let input = |fd| PollFd::from_borrowed_fd(fd, PollFlags::IN);
        fds.push(input(self.mailbox.waker()));
        let signals = self
            .signals
            .as_ref()
            .map(|s| (fds.len(), fds.push(input(s.fd()))).0);
        let watch = self
            .watch
            .as_ref()
            .map(|w| (fds.len(), fds.push(input(w.fd()))).0);
        let first_socket = fds.len();
        fds.extend(self.sockets.fds().map(input));

        if poll(&mut fds, Some(&timeout)).is_err() {
            // After `EINTR` or `ENOMEM`, try the inputs anyway. They are all non-blocking.
            return Ready {
                mailbox: true,
                signal: true,
                addresses: false,
                sockets: u32::MAX >> (32 - (fds.len() - first_socket)),
            };
        }

        let is_ready = |i: usize| !fds[i].revents().is_empty();
        ready.mailbox = is_ready(0);
        ready.signal = signals.is_some_and(is_ready);
        ready.addresses = watch.is_some_and(is_ready);
        for i in first_socket..fds.len() {
            ready.sockets |= u32::from(is_ready(i)) << (i - first_socket);
        }
        ready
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

impl Drop for EventLoop {
    /// Releases waiting clients, even after a panic.
    fn drop(&mut self) {
        self.shared.stopped.store(true, Ordering::Release);
        self.shared.fanout.close();
    }
}

/// The inputs that are ready to read.
#[derive(Clone, Copy, Default, Debug)]
struct Ready {
    mailbox: bool,
    signal: bool,
    addresses: bool,
    /// One bit per socket (at most nine).
    sockets: u32,
}

impl Ready {
    fn sockets(self) -> impl Iterator<Item = usize> {
        (0..32).filter(move |i| self.sockets >> i & 1 == 1)
    }
}
