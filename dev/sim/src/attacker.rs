//! An attacker that can observe and inject traffic but does not have the cluster key.

use crate::Rng;
use peermon_model::Instant;
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

/// The number of malicious datagrams sent, by kind.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct AttackStats {
    /// Random bytes.
    pub garbage: u64,
    /// Truncated copies of real datagrams.
    pub truncated: u64,
    /// Real datagrams with one or two bits flipped.
    pub flipped: u64,
    /// Real datagrams resent to their destination, possibly from a different source address.
    pub replayed: u64,
    /// Real datagrams redirected to their sender or to a random host.
    pub reflected: u64,
}

/// Captures a sample of the traffic and forges datagrams from it.
#[derive(Debug)]
pub(crate) struct Attacker {
    pub(crate) sent: AttackStats,
    /// A separate generator, so that the attacker does not consume the world's random numbers.
    rng: Rng,
    /// Datagrams per second; 0 disables the attacker.
    rate: f64,
    captures: VecDeque<Capture>,
}

#[derive(Debug)]
struct Capture {
    at: Instant,
    from: SocketAddr,
    to: usize,
    payload: Vec<u8>,
}

/// Capacity of the capture buffer.
const CAPTURES_MAX: usize = 400;
const CAPTURE_PROBABILITY: f64 = 0.05;
/// Minimum age of a capture before it is used, so that a replay does not overtake the original.
const REPLAY_DELAY_MIN: Duration = Duration::from_millis(50);
/// Largest UDP payload in an Ethernet frame.
const PAYLOAD_MAX: usize = 1_472;
/// An address outside the cluster.
const EXTERNAL_ADDRESS: ([u8; 4], u16) = ([192, 0, 2, 7], 53);

impl Attacker {
    pub(crate) fn new(seed: u64) -> Self {
        Attacker {
            sent: AttackStats::default(),
            rng: Rng::new(seed),
            rate: 0.0,
            captures: VecDeque::new(),
        }
    }

    pub(crate) fn set_rate(&mut self, rate: f64) {
        self.rate = rate;
    }

    pub(crate) fn is_active(&self) -> bool {
        self.rate > 0.0
    }

    /// Returns the time until the next datagram, or `None` if the attacker is disabled.
    pub(crate) fn next_delay(&mut self) -> Option<Duration> {
        self.is_active()
            .then(|| Duration::from_secs_f64(self.rng.exponential(1.0 / self.rate)))
    }

    pub(crate) fn observe(&mut self, at: Instant, from: SocketAddr, to: usize, payload: &[u8]) {
        if !self.is_active() || !self.rng.random_bool(CAPTURE_PROBABILITY) {
            return;
        }

        let capture = Capture {
            at,
            from,
            to,
            payload: payload.to_vec(),
        };
        if self.captures.len() < CAPTURES_MAX {
            self.captures.push_back(capture);
        } else {
            // Random eviction lets some captures survive for minutes.
            let i = self.rng.below(CAPTURES_MAX);
            self.captures[i] = capture;
        }
    }

    /// Returns the source address, destination host and payload of the next malicious datagram.
    pub(crate) fn forge(
        &mut self,
        now: Instant,
        hosts: &[SocketAddr],
    ) -> Option<(SocketAddr, usize, Vec<u8>)> {
        let random_host = self.rng.below(hosts.len());
        let from = match self.rng.below(3) {
            0 => SocketAddr::from(EXTERNAL_ADDRESS),
            _ => hosts[self.rng.below(hosts.len())],
        };

        let kind = self.rng.below(5);
        if kind == 0 {
            self.sent.garbage += 1;
            let bytes = self.rng.below(PAYLOAD_MAX);
            return Some((
                from,
                random_host,
                (0..bytes).map(|_| self.rng.next_u64() as u8).collect(),
            ));
        }

        let k = self.rng.below(self.captures.len().max(1));
        let capture = self
            .captures
            .get(k)
            .filter(|c| now - c.at >= REPLAY_DELAY_MIN)?;
        let to = capture.to;
        let mut payload = capture.payload.clone();
        let from = if self.rng.random_bool(0.5) {
            capture.from
        } else {
            from
        };
        match kind {
            1 => {
                self.sent.truncated += 1;
                payload.truncate(self.rng.below(payload.len()));
                Some((from, to, payload))
            }
            2 => {
                self.sent.flipped += 1;
                for _ in 0..=self.rng.below(2) {
                    let bit = self.rng.below(payload.len() * 8);
                    payload[bit / 8] ^= 1 << (bit % 8);
                }
                Some((from, to, payload))
            }
            3 => {
                self.sent.replayed += 1;
                Some((from, to, payload))
            }
            _ => {
                self.sent.reflected += 1;
                let sender = hosts.iter().position(|host| *host == capture.from);
                let to = if self.rng.random_bool(0.5) {
                    sender.unwrap_or(random_host)
                } else {
                    random_host
                };
                Some((from, to, payload))
            }
        }
    }
}
