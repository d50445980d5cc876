//! Decides when a stopping daemon may exit.

use crate::message::Message;
use crate::shared::Shared;
use crate::systemd::SystemdNotifier;
use peermon_model::Instant;
use peermon_node::{Command, Node};
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Time allowed for retransmitting the leave announcement before exiting.
const LEAVE_LINGER: Duration = Duration::from_millis(300);
/// Time allowed for features to stop, slightly more than their own limit.
const FEATURES_STOP_TIMEOUT: Duration = Duration::from_secs(6);

/// A shutdown in progress.
pub(super) struct Shutdown {
    exit_at: Instant,
    /// The earliest time at which the leave announcement can be considered delivered.
    linger_until: Instant,
}

impl Shutdown {
    /// Begins shutdown, notifying the cluster and the features first if `leave` is set.
    pub(super) fn begin(
        now: Instant,
        leave: bool,
        node: &mut Node,
        shared: &Shared,
        systemd: &SystemdNotifier,
    ) -> Self {
        // After this notification, systemd would kill a process that does not exit.
        if !shared.restarting.load(Ordering::Acquire) {
            systemd.stopping();
        }
        let mut shutdown = Shutdown {
            exit_at: now,
            linger_until: now,
        };
        if !leave {
            return shutdown;
        }

        tracing::info!("leaving the cluster");
        node.handle_command(now, Command::Leave);
        if !node.links().is_empty() {
            shutdown.linger_until += LEAVE_LINGER;
        }
        shutdown.exit_at = shutdown.linger_until;

        // Keep the state directory locked while the features save their state.
        if let Some((cx, runtime)) = shared.context().zip(shared.features.runtime.get()) {
            shutdown.exit_at = now + FEATURES_STOP_TIMEOUT;
            let sender = shared.sender.clone();
            let _entered = runtime.enter();
            peermon_platform::spawn(async move {
                cx.shutdown().await;
                sender.try_send(Message::FeaturesStopped);
            });
        }
        shutdown
    }

    /// Returns the time at which to exit.
    pub(super) fn deadline(&self) -> Instant {
        self.exit_at
    }

    pub(super) fn handle_features_stopped(&mut self) {
        self.exit_at = self.exit_at.min(self.linger_until);
    }

    /// Stops waiting for the cluster and the features.
    pub(super) fn force(&mut self, now: Instant) {
        self.exit_at = now;
    }
}
