//! The gossip sockets, and the interfaces and addresses on which they depend.

use super::diagnostics::Diagnostics;
use crate::config::Config;
use crate::net::interfaces::{self, Interface};
use crate::net::{AddressWatch, DATAGRAM_BYTES_MAX, SendOutcome, SocketError, Sockets};
use crate::process::clock;
use crate::process::log::LogRateLimiter;
use peermon_model::Instant;
use peermon_node::{Destination, Node, SendError};
use std::net::SocketAddr;
use std::os::fd::BorrowedFd;
use std::time::Duration;

/// Interval between address checks when there are no netlink notifications.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// Minimum interval between address checks, which debounces netlink notifications.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(500);
/// Delay before the first address check.
const CHECK_INITIAL_DELAY: Duration = Duration::from_secs(1);

pub(super) struct Network {
    sockets: Sockets,
    watch: Option<AddressWatch>,
    interfaces: Vec<Interface>,
    /// The advertised addresses.
    addresses: Vec<SocketAddr>,
    next_check: Instant,
    last_check: Instant,
    send_log: LogRateLimiter<SocketAddr>,
    discovery_log: LogRateLimiter<String>,
}

impl Network {
    pub(super) fn open(config: &Config, now: Instant) -> Result<Self, SocketError> {
        let sockets = Sockets::open(&config.gossip.listen)?;
        let interfaces = interfaces::read();
        let mut network = Network {
            addresses: advertised_addresses(config, &sockets.bound(), &interfaces),
            sockets,
            watch: AddressWatch::open(),
            interfaces,
            next_check: now + CHECK_INITIAL_DELAY,
            last_check: now,
            send_log: LogRateLimiter::default(),
            discovery_log: LogRateLimiter::default(),
        };
        network.open_discovery(config, now);
        Ok(network)
    }

    pub(super) fn sockets(&self) -> &Sockets {
        &self.sockets
    }

    /// Returns the advertised addresses.
    pub(super) fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Removes duplicates and the daemon's own addresses.
    pub(super) fn remote(&self, addresses: impl Iterator<Item = SocketAddr>) -> Vec<SocketAddr> {
        let bound = self.sockets.bound();
        let mut remote = Vec::new();
        for address in addresses {
            if !remote.contains(&address)
                && !interfaces::is_local(&address, &bound, &self.interfaces)
            {
                remote.push(address);
            }
        }
        remote
    }

    /// Reads a datagram from the socket with this index, and returns its length and source.
    pub(super) fn receive(
        &mut self,
        index: usize,
        buffer: &mut [u8; DATAGRAM_BYTES_MAX],
    ) -> Option<(usize, SocketAddr)> {
        self.sockets.receive(index, buffer)
    }

    /// Sends all pending datagrams.
    pub(super) fn flush(&mut self, node: &mut Node, diagnostics: &mut Diagnostics) {
        while let Some(transmit) = node.poll_transmit() {
            let (outcome, to) = match transmit.to {
                Destination::Peer(to) => (self.sockets.send(to, &transmit.payload), Some(to)),
                Destination::Discovery => (self.sockets.announce(&transmit.payload), None),
            };
            let error = match outcome {
                SendOutcome::Sent => continue,
                SendOutcome::NoBuffers => SendError::NoBuffers,
                SendOutcome::TooBig => SendError::TooBig,
                SendOutcome::Unreachable => SendError::Unreachable,
            };

            let now = clock::now();
            match to {
                Some(to) => {
                    if matches!(error, SendError::TooBig) {
                        diagnostics.record_too_big(now, to, transmit.payload.len());
                    }
                    node.handle_send_error(now, to, error);
                    if let Some(suppressed) = self.send_log.check(now, to) {
                        tracing::debug!(%to, ?error, suppressed, "cannot send datagram");
                    }
                }
                None => {
                    if let Some(suppressed) = self.discovery_log.check(now, format!("{error:?}")) {
                        tracing::debug!(?error, suppressed, "cannot send discovery announcement");
                    }
                }
            }
        }
    }

    /// Returns the descriptor that becomes readable when an interface or address changes.
    pub(super) fn watch_fd(&self) -> Option<BorrowedFd<'_>> {
        self.watch.as_ref().map(AddressWatch::fd)
    }

    /// Discards pending notifications and schedules an address check.
    pub(super) fn schedule_check(&mut self, now: Instant) {
        if let Some(watch) = &self.watch {
            watch.drain();
        }
        self.next_check = now.max(self.last_check + CHECK_INTERVAL_MIN);
    }

    /// Returns the time at which to call [`Network::check_addresses`].
    pub(super) fn deadline(&self) -> Instant {
        self.next_check
    }

    /// Updates the advertised addresses and joins the discovery group on new interfaces. Returns
    /// whether the interfaces have changed.
    pub(super) fn check_addresses(
        &mut self,
        config: &Config,
        now: Instant,
        node: &mut Node,
    ) -> bool {
        self.last_check = now;
        self.next_check = now + CHECK_INTERVAL;

        let interfaces = interfaces::read();
        let current = advertised_addresses(config, &self.sockets.bound(), &interfaces);
        if current != self.addresses && !is_network_down(&current, &self.addresses) {
            tracing::info!(addresses = ?current, "advertised addresses changed");
            self.addresses.clone_from(&current);
            node.handle_addresses(now, current);
        }

        // Discovery depends on the interfaces even if the advertised addresses are fixed.
        let changed = interfaces != self.interfaces;
        if changed {
            self.interfaces = interfaces;
            self.sockets.clear_routes();
        }
        if changed || !self.sockets.has_discovery() {
            self.open_discovery(config, now);
        }
        changed
    }

    /// Opens the discovery socket, if enabled. Discovery is optional, so failures are only logged.
    fn open_discovery(&mut self, config: &Config, now: Instant) {
        if config.engine.discovery
            && let Err(error) = self
                .sockets
                .open_discovery(config.discovery.group, &self.interfaces)
            && let Some(suppressed) = self.discovery_log.check(now, error.to_string())
        {
            tracing::info!(%error, suppressed, "LAN discovery unavailable; using seeds only");
        }
    }
}

/// Returns the configured addresses, or else those of the interfaces.
fn advertised_addresses(
    config: &Config,
    bound: &[SocketAddr],
    interfaces: &[Interface],
) -> Vec<SocketAddr> {
    if config.gossip.advertise.is_empty() {
        interfaces::advertised(bound, interfaces)
    } else {
        config.gossip.advertise.clone()
    }
}

/// Returns whether all non-loopback addresses have disappeared. This is not advertised: no peer is
/// reachable, and the addresses usually return.
fn is_network_down(current: &[SocketAddr], previous: &[SocketAddr]) -> bool {
    let only_loopback = |l: &[SocketAddr]| l.iter().all(|a| a.ip().is_loopback());
    only_loopback(current) && !only_loopback(previous)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distinguishes_outage_from_address_change() {
        let list = |l: &[&str]| {
            l.iter()
                .map(|a| a.parse().expect(a))
                .collect::<Vec<SocketAddr>>()
        };
        for (current, previous, expected) in [
            (&["127.0.0.1:1"][..], &["10.0.0.1:1"][..], true),
            (&[], &["10.0.0.1:1"], true),
            (&["10.0.0.2:1"], &["10.0.0.1:1"], false),
            (&["127.0.0.1:1"], &["127.0.0.1:2"], false),
            (&["10.0.0.1:1"], &["127.0.0.1:1"], false),
        ] {
            assert_eq!(
                is_network_down(&list(current), &list(previous)),
                expected,
                "{current:?} after {previous:?}"
            );
        }
    }
}
