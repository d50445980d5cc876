//! Service manager notifications; see sd_notify(3).

use peermon_model::Instant;
use sd_notify::NotifyState;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Reports the daemon's state to systemd. Does nothing if disabled or not running under systemd.
#[derive(Debug)]
pub(crate) struct SystemdNotifier {
    /// Ping interval, which is half the watchdog timeout.
    watchdog: Option<Duration>,
    next_ping: Instant,
    enabled: bool,
}

impl SystemdNotifier {
    pub(crate) fn new(enabled: bool) -> Self {
        let watchdog = if enabled {
            sd_notify::watchdog_enabled().map(|w| w / 2)
        } else {
            None
        };
        SystemdNotifier {
            watchdog,
            next_ping: Instant::ZERO,
            enabled,
        }
    }

    fn notify(&self, states: &[NotifyState<'_>]) {
        if self.enabled {
            log_failure(sd_notify::notify(states));
        }
    }

    pub(crate) fn ready(&self) {
        self.notify(&[NotifyState::Ready]);
    }

    /// Reports the start of a reload. Must be followed by [`SystemdNotifier::ready`].
    pub(crate) fn reloading(&self) {
        match NotifyState::monotonic_usec_now() {
            Ok(now) => self.notify(&[NotifyState::Reloading, now]),
            Err(_) => self.notify(&[NotifyState::Reloading]),
        }
    }

    pub(crate) fn stopping(&self) {
        self.notify(&[
            NotifyState::Stopping,
            NotifyState::Status("leaving the cluster"),
        ]);
    }

    /// Sends a watchdog ping and a status line if one is due, and if the runtime thread `has_run` since the last one.
    /// A daemon that gossips but cannot deliver alerts must be restarted too.
    pub(crate) fn ping_watchdog(
        &mut self,
        now: Instant,
        has_run: &AtomicBool,
        status: impl FnOnce() -> String,
    ) {
        match self.watchdog {
            Some(interval) if now >= self.next_ping && has_run.swap(false, Ordering::Relaxed) => {
                self.next_ping = now + interval;
                log_failure(notify_nonblocking(&format!(
                    "{}\n{}",
                    NotifyState::Watchdog,
                    NotifyState::Status(&status())
                )));
            }
            _ => {}
        }
    }
}

fn log_failure(result: std::io::Result<()>) {
    if let Err(e) = result {
        tracing::debug!(error = %e, "cannot notify the service manager");
    }
}

/// Like [`sd_notify::notify`], but does not block if systemd has frozen and stopped reading.
fn notify_nonblocking(message: &str) -> std::io::Result<()> {
    let Some(path) = std::env::var_os("NOTIFY_SOCKET") else {
        return Ok(());
    };
    let address = match path.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(&path)?,
    };

    let socket = UnixDatagram::unbound()?;
    socket.set_nonblocking(true)?;
    socket.send_to_addr(message.as_bytes(), &address).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watchdog_is_not_fed_while_the_runtime_thread_hangs() {
        let mut notifier = SystemdNotifier::new(false);
        notifier.watchdog = Some(Duration::from_secs(15));
        let has_run = AtomicBool::new(false);
        let mut pings = Vec::new();
        for second in 0..100 {
            has_run.fetch_or(!(20..90).contains(&second), Ordering::Relaxed);
            notifier.ping_watchdog(Instant::from_millis(second * 1000), &has_run, || {
                pings.push(second);
                String::new()
            });
        }
        assert_eq!(pings, [0, 15, 30, 90]);
    }
}
