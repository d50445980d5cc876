//! One direction of a path, with the derived values that several rules need.

use crate::units::{bit_rate, delay};
use crate::{
    Direction, Domain, Endpoint, Finding, Leg, Measurements, OneWay, Severity, TcpInfo, Transfer,
    Usage,
};
use peermon_model::units::bytes;
use std::fmt;
use std::net::SocketAddr;

/// A transfer that reaches this share of a limit has filled it.
pub(crate) const FULL: f64 = 0.8;

/// A transfer below this many bits per second has stalled.
pub(crate) const STALLED: f64 = 50e3;
/// A TCP buffer up to this size limits throughput even on a LAN.
pub(crate) const TINY_BUFFER: f64 = 131_072.0;
/// Faster packet trains show how fast the host sends, not what the path can carry.
const TRAIN_RATE_MAX: f64 = 1.2e9;

/// The measurements as seen by one sender. Displays as "A to B".
pub(crate) struct Flow<'a> {
    pub(crate) all: &'a Measurements,
    pub(crate) direction: Direction,
    pub(crate) sender: &'a Endpoint,
    pub(crate) receiver: &'a Endpoint,
    pub(crate) sender_domain: Domain,
    pub(crate) receiver_domain: Domain,
    pub(crate) leg: &'a Leg,
    pub(crate) opposite: &'a Leg,
}

impl Measurements {
    /// Returns whether either direction ran at the test's own rate limit, so that its throughput
    /// is only a lower bound.
    pub fn is_capped(&self) -> bool {
        Flow::both(self).iter().any(Flow::is_capped)
    }
}

impl<'a> Flow<'a> {
    pub(crate) fn both(all: &'a Measurements) -> [Flow<'a>; 2] {
        [
            Flow {
                all,
                direction: Direction::Forward,
                sender: &all.a,
                receiver: &all.b,
                sender_domain: Domain::HostA,
                receiver_domain: Domain::HostB,
                leg: &all.forward,
                opposite: &all.reverse,
            },
            Flow {
                all,
                direction: Direction::Reverse,
                sender: &all.b,
                receiver: &all.a,
                sender_domain: Domain::HostB,
                receiver_domain: Domain::HostA,
                leg: &all.reverse,
                opposite: &all.forward,
            },
        ]
    }

    pub(crate) fn new(all: &'a Measurements, direction: Direction) -> Flow<'a> {
        let [forward, reverse] = Flow::both(all);
        match direction {
            Direction::Forward => forward,
            Direction::Reverse => reverse,
        }
    }

    /// Returns the opposite direction.
    pub(crate) fn back(&self) -> Flow<'a> {
        match self.direction {
            Direction::Forward => Flow::new(self.all, Direction::Reverse),
            Direction::Reverse => Flow::new(self.all, Direction::Forward),
        }
    }

    /// Starts a warning about this direction.
    pub(crate) fn finding(&self, domain: Domain, summary: String) -> Finding {
        let contact = match domain {
            Domain::HostA => self.all.a.contact.as_ref(),
            Domain::HostB => self.all.b.contact.as_ref(),
            Domain::Network => self
                .sender
                .network_contact
                .as_ref()
                .or(self.receiver.network_contact.as_ref()),
        };
        Finding {
            rule: String::new(),
            severity: Severity::Warning,
            domain,
            direction: Some(self.direction),
            summary,
            evidence: Vec::new(),
            advice: String::new(),
            command: None,
            contact: contact.cloned(),
        }
    }

    /// Starts a warning that `cause` limits the throughput.
    pub(crate) fn limited_by(&self, domain: Domain, cause: &str) -> Option<Finding> {
        let rate = bit_rate(self.rate()?);
        Some(self.finding(domain, format!("{self} is limited to {rate} by {cause}.")))
    }

    /// Returns the single-stream transfer. Behind an MTU black hole, that is the one that fits.
    pub(crate) fn transfer(&self) -> Option<&'a Transfer> {
        self.leg.small_segments.as_ref().or(self.leg.tcp.as_ref())
    }

    /// Returns the throughput of [`Flow::transfer`].
    pub(crate) fn rate(&self) -> Option<f64> {
        Some(self.transfer()?.bits_per_second)
    }

    pub(crate) fn tcp_info(&self) -> Option<&'a TcpInfo> {
        self.transfer()?.tcp_info.as_ref()
    }

    /// Returns the activity of `host` during the single-stream transfer.
    pub(crate) fn usage(&self, host: &'a Endpoint) -> Option<&'a Usage> {
        host.usage.get(&format!("tcp_{}", self.direction.name()))
    }

    /// Returns the idle probes in this direction.
    pub(crate) fn one_way(&self) -> Option<&'a OneWay> {
        let probes = self.all.latency.as_ref()?;
        match self.direction {
            Direction::Forward => probes.outbound.as_ref(),
            Direction::Reverse => probes.inbound.as_ref(),
        }
    }

    /// Returns the round-trip time of the idle path.
    pub(crate) fn rtt(&self) -> Option<f64> {
        let probed = self
            .all
            .latency
            .as_ref()
            .and_then(|probes| probes.rtt.as_ref());
        probed
            .map(|rtt| rtt.median_seconds)
            .or_else(|| Some(self.tcp_info()?.min_rtt_seconds))
    }

    /// Returns the delay that a transfer added. Medians ignore the pauses of a busy host.
    pub(crate) fn queueing(&self, transfer: &Transfer) -> Option<f64> {
        Some((transfer.rtt.as_ref()?.median_seconds - self.rtt()?).max(0.0))
    }

    /// Returns the speed of the slower of the two interfaces.
    pub(crate) fn link_speed(&self) -> Option<f64> {
        [self.sender, self.receiver]
            .iter()
            .filter_map(|host| host.facts.link_bits_per_second)
            .reduce(f64::min)
    }

    /// Returns the rate at which the path carries a short burst.
    pub(crate) fn burst_capacity(&self) -> Option<f64> {
        let route = self.leg.route.as_ref()?;
        let Some(estimate) = route.capacity_bits_per_second else {
            return route.mtu.and(self.link_speed());
        };
        if estimate > TRAIN_RATE_MAX {
            return self.link_speed();
        }
        Some(estimate.min(self.link_speed().unwrap_or(f64::MAX)))
    }

    /// Returns the rate at which the path carries sustained load, as well as it is known.
    pub(crate) fn capacity(&self) -> Option<f64> {
        let measured = self.limit().map(|limit| limit.bits_per_second);
        measured.or(self.burst_capacity())
    }

    /// Returns whether the transfer ran at the test's own rate limit.
    pub(crate) fn is_capped(&self) -> bool {
        self.rate()
            .zip(self.all.cap_bits_per_second)
            .is_some_and(|(rate, cap)| rate > 0.8 * cap)
    }

    /// Returns whether the network could have carried more: the transfer built no queue and did
    /// not reach a known limit.
    pub(crate) fn has_headroom(&self) -> bool {
        let (Some(tcp), Some(rtt)) = (self.transfer(), self.rtt()) else {
            return false;
        };
        if let Some(goodput) = self.goodput_limit() {
            return tcp.bits_per_second < FULL * goodput && !self.is_capped();
        }
        let queued = self
            .queueing(tcp)
            .is_some_and(|added| added > (0.4 * rtt).max(0.0005));
        let at_limit = [self.capacity(), self.link_speed()]
            .into_iter()
            .flatten()
            .any(|limit| (0.75..1.1).contains(&(tcp.bits_per_second / limit)));
        !queued && !at_limit && !self.is_capped()
    }

    /// Returns the bytes delivered per idle round trip.
    pub(crate) fn in_flight(&self) -> Option<f64> {
        Some(self.rate()? / 8.0 * self.rtt()?)
    }

    /// Returns whether the data in flight took up much of either host's TCP buffer.
    pub(crate) fn is_window_limited(&self) -> bool {
        let buffers = [
            self.sender.facts.sysctl("net.ipv4.tcp_wmem"),
            self.receiver.facts.sysctl("net.ipv4.tcp_rmem"),
        ];
        buffers
            .into_iter()
            .flatten()
            .any(|buffer| self.in_flight() > Some(0.25 * buffer))
    }

    /// Returns whether the path MTU reaches the receiver's own MTU.
    pub(crate) fn receiver_limits_mtu(&self) -> bool {
        let path = self.leg.route.as_ref().and_then(|route| route.mtu);
        path.zip(self.receiver.facts.mtu)
            .is_some_and(|(path, own)| path >= own)
    }

    /// Returns the largest packet that arrives, if larger ones are dropped without an ICMP error, and
    /// that stalls TCP.
    pub(crate) fn black_hole(&self) -> Option<u32> {
        let is_flowing = self.leg.throughput() >= Some(STALLED);
        self.probe_size_limit().filter(|_| !is_flowing)
    }

    /// Returns whether the receiver answered no UDP probe, so that only TCP was measured.
    pub(crate) fn is_udp_blocked(&self) -> bool {
        self.leg
            .route
            .as_ref()
            .is_some_and(|route| !route.reachable)
    }

    /// Returns whether one end is a browser or the small client, so that only A's TCP counters are known.
    pub(crate) fn is_http_only(&self) -> bool {
        self.all.b.http_only
    }

    /// Returns whether not one full-size segment arrived, on a path whose MTU probes could not measure.
    pub(crate) fn may_hide_black_hole(&self) -> bool {
        let is_stalled = |tcp: &Transfer| {
            tcp.tcp_info
                .as_ref()
                .is_some_and(|info| tcp.bytes < info.mss_bytes.into())
        };
        self.is_udp_blocked() && self.leg.tcp.as_ref().is_some_and(is_stalled)
    }

    /// Returns the largest UDP probe that arrives, if larger ones are dropped without an ICMP error.
    pub(crate) fn probe_size_limit(&self) -> Option<u32> {
        let route = self.leg.route.as_ref()?;
        let path = route.mtu?;
        let own = self.sender.facts.mtu?.min(65535);
        (path < own && !route.mtu_signalled && !self.receiver_limits_mtu()).then_some(path)
    }

    /// Returns the sender's own address and the one that the receiver saw, if they differ.
    pub(crate) fn translation(&self) -> Option<(SocketAddr, SocketAddr)> {
        let own = self.leg.source?;
        let seen = self.leg.source_seen?;
        let is_same = own.ip().to_canonical() == seen.ip().to_canonical();
        (!is_same || own.port() != seen.port()).then_some((own, seen))
    }

    /// Starts a warning about a `cause` that allows `bound` bits per second. Another fault can keep
    /// the transfer well below that.
    pub(crate) fn limited_to(&self, domain: Domain, cause: &str, bound: f64) -> Option<Finding> {
        if self.rate()? > 0.7 * bound {
            return self.limited_by(domain, cause);
        }
        let bound = bit_rate(bound);
        Some(self.finding(
            domain,
            format!("{self} cannot exceed {bound} because of {cause}."),
        ))
    }

    /// Adds the advice to raise the TCP buffer limit `setting` on `host`.
    pub(crate) fn advise_buffer(
        &self,
        finding: Finding,
        host: &Endpoint,
        setting: &str,
    ) -> Option<Finding> {
        let rtt = self.rtt()?;
        let rate = self.rate()?;
        let target = self
            .capacity()
            .filter(|capacity| *capacity > rate)
            .unwrap_or(4.0 * rate);
        let needed = target / 8.0 * rtt;
        let need = format!(
            "At {} this path needs a window of {} to carry {}.",
            delay(rtt),
            bytes(needed),
            bit_rate(target)
        );

        let Some(current) = host.facts.sysctl(setting) else {
            return Some(finding.advice(format!(
                "{need} Raise {setting} on Linux. On Windows, run: netsh interface tcp set \
                 global autotuninglevel=normal"
            )));
        };
        // On a LAN, scheduling delays matter more than the round trip, so the figure would mislead.
        let finding = if needed > current / 2.0 {
            finding.advice(need)
        } else {
            finding
        };
        Some(finding.command(
            &host.name,
            crate::tuning::buffer_command(setting, needed.max(current)),
        ))
    }
}

impl fmt::Display for Flow<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} to {}", self.sender.name, self.receiver.name)
    }
}
