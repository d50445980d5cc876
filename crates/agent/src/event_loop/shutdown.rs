//! Leads a stopping daemon through its stages, and decides when it may exit.
//!
//! The features first finish their work. The node then leaves the cluster, while they save their state.

use crate::process::systemd::SystemdNotifier;
use crate::threads::message::Message;
use crate::threads::shared::Shared;
use peermon_model::Instant;
use peermon_node::{Command, Node};
use peermon_runtime::{Context, FINISH_TIMEOUT};
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Time allowed for retransmitting the leave announcement before exiting.
const LEAVE_LINGER: Duration = Duration::from_millis(300);
/// Time allowed for features to stop, slightly more than their own limit.
const FEATURES_STOP_TIMEOUT: Duration = Duration::from_secs(6);
/// The node leaves this long after [`FINISH_TIMEOUT`] even if the thread of the features hangs.
const FINISH_MARGIN: Duration = Duration::from_millis(500);

/// The stage of a shutdown.
#[derive(Clone, Copy)]
pub(super) enum Shutdown {
    /// The features finish their work, and the node is still a member.
    Finishing { leave_at: Instant },
    Leaving {
        exit_at: Instant,
        /// The earliest time at which the leave announcement can be considered delivered.
        linger_until: Instant,
    },
}

impl Shutdown {
    /// Begins shutdown. Unless `leave` is set, it notifies neither the features nor the cluster.
    pub(super) fn begin(
        now: Instant,
        leave: bool,
        node: &mut Node,
        shared: &Shared,
        systemd: &SystemdNotifier,
    ) -> Shutdown {
        // After this notification, systemd would kill a process that does not exit.
        if !shared.restarting.load(Ordering::Acquire) {
            systemd.stopping();
        }
        if !leave {
            return Shutdown::at_once(now);
        }

        let finish = |cx: Context| async move { cx.finish_work().await };
        if !run_on_features(shared, finish, Message::FeaturesFinished) {
            return Shutdown::leave(now, node, shared);
        }
        Shutdown::Finishing {
            leave_at: now + FINISH_TIMEOUT + FINISH_MARGIN,
        }
    }

    /// Returns a shutdown that waits for neither the cluster nor the features.
    pub(super) fn at_once(now: Instant) -> Shutdown {
        Shutdown::Leaving {
            exit_at: now,
            linger_until: now,
        }
    }

    /// Returns the time at which to leave the cluster, unless the node has.
    pub(super) fn leave_at(self) -> Option<Instant> {
        match self {
            Shutdown::Finishing { leave_at } => Some(leave_at),
            Shutdown::Leaving { .. } => None,
        }
    }

    /// Returns the time at which to exit, once the node has left.
    pub(super) fn exit_at(self) -> Option<Instant> {
        match self {
            Shutdown::Finishing { .. } => None,
            Shutdown::Leaving { exit_at, .. } => Some(exit_at),
        }
    }

    /// Leaves the cluster, and has the features save their state.
    pub(super) fn leave(now: Instant, node: &mut Node, shared: &Shared) -> Shutdown {
        tracing::info!("leaving the cluster");
        node.handle_command(now, Command::Leave);
        let linger_until = match node.links().is_empty() {
            true => now,
            false => now + LEAVE_LINGER,
        };

        // Keep the state directory locked while the features save their state.
        let save = |cx: Context| async move { cx.shutdown().await };
        let exit_at = match run_on_features(shared, save, Message::FeaturesStopped) {
            true => now + FEATURES_STOP_TIMEOUT,
            false => linger_until,
        };
        Shutdown::Leaving {
            exit_at,
            linger_until,
        }
    }

    pub(super) fn handle_features_stopped(&mut self) {
        if let Shutdown::Leaving {
            exit_at,
            linger_until,
        } = self
        {
            *exit_at = *linger_until.min(exit_at);
        }
    }
}

/// Starts `work` on the runtime of the features, which then sends `done`. Returns false if they have not started.
fn run_on_features<F: Future<Output = ()> + Send + 'static>(
    shared: &Shared,
    work: impl FnOnce(Context) -> F,
    done: Message,
) -> bool {
    let Some((cx, runtime)) = shared.context().zip(shared.features.runtime.get()) else {
        return false;
    };
    let sender = shared.sender.clone();
    let work = work(cx);
    let _entered = runtime.enter();
    peermon_platform::spawn(async move {
        work.await;
        sender.try_send(done);
    });
    true
}
