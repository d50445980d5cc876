//! The simulated network: latency, loss, reordering, partitions and rate limits.

mod burst;
mod drops;
mod rate_limit;

pub use burst::{BurstLoss, BurstScope};
pub use drops::{DropReason, Drops};
pub(crate) use rate_limit::HEADER_BYTES;
pub use rate_limit::RateLimit;

use crate::Rng;
use peermon_model::Instant;
use rate_limit::{Direction, Shaper};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Deref, DerefMut};
use std::time::Duration;

/// The properties of a one-way path between two hosts. The defaults model a quiet LAN.
#[derive(Clone, PartialEq, Debug)]
pub struct Path {
    /// Minimum one-way latency.
    pub latency: Duration,
    /// Mean of the exponentially distributed delay added to `latency`.
    pub jitter: Duration,
    /// Probability of a scheduling delay of 2 to 15 ms.
    pub spikes: f64,
    /// Probability that a datagram is delayed by `reorder_delay`, letting later ones overtake it.
    pub reorder: f64,
    /// Extra delay of a reordered datagram.
    pub reorder_delay: Duration,
    /// Probability of independent packet loss.
    pub loss: f64,
    /// Correlated packet loss, in addition to `loss`.
    pub burst: Option<BurstLoss>,
    /// Probability that a datagram is duplicated.
    pub duplicates: f64,
    /// Maximum payload size in bytes. Larger datagrams are dropped.
    pub payload_max: usize,
}

impl Default for Path {
    fn default() -> Self {
        Path {
            latency: Duration::from_micros(150),
            jitter: Duration::from_micros(100),
            spikes: 0.003,
            reorder: 0.0,
            reorder_delay: Duration::from_millis(20),
            loss: 0.0,
            burst: None,
            duplicates: 0.0,
            payload_max: 1_472,
        }
    }
}

/// The network that connects the simulated hosts.
///
/// It dereferences to the default [`Path`]. Use [`Network::path`] to override it for one pair.
#[derive(Clone, Debug, Default)]
pub struct Network {
    /// The default path.
    pub common: Path,
    /// Paths on which all traffic is dropped.
    pub partitions: Partitions,
    /// Hosts whose incoming traffic is dropped.
    pub drop_inbound: BTreeSet<usize>,
    /// Hosts whose outgoing traffic is dropped.
    pub drop_outbound: BTreeSet<usize>,
    /// Counts of dropped datagrams.
    pub drops: Drops,
    paths: BTreeMap<(usize, usize), Path>,
    shapers: BTreeMap<usize, Shaper>,
    sites: BTreeMap<usize, usize>,
    site_latencies: BTreeMap<(usize, usize), Duration>,
    burst_state: burst::GilbertElliott,
}

/// A set of blocked paths.
#[derive(Clone, Debug, Default)]
pub struct Partitions {
    /// Individually blocked `(from, to)` pairs.
    pairs: BTreeSet<(usize, usize)>,
    /// For each partition and host, whether the host is on the first or second side. Listing the
    /// pairs instead would take 50 million entries for 10,000 hosts.
    groups: Vec<Vec<[bool; 2]>>,
}

impl Partitions {
    /// Blocks traffic in one direction, given as `(from, to)`.
    pub fn insert(&mut self, pair: (usize, usize)) {
        self.pairs.insert(pair);
    }

    /// Unblocks all paths.
    pub fn clear(&mut self) {
        *self = Partitions::default();
    }

    fn contains(&self, from: usize, to: usize) -> bool {
        let separates = |sides: &Vec<[bool; 2]>| {
            sides
                .get(from)
                .zip(sides.get(to))
                .is_some_and(|(f, t)| f[0] && t[1] || f[1] && t[0])
        };
        self.pairs.contains(&(from, to)) || self.groups.iter().any(separates)
    }

    fn is_empty(&self) -> bool {
        self.pairs.is_empty() && self.groups.is_empty()
    }
}

impl Deref for Network {
    type Target = Path;
    fn deref(&self) -> &Path {
        &self.common
    }
}

impl DerefMut for Network {
    fn deref_mut(&mut self) -> &mut Path {
        &mut self.common
    }
}

/// The delays of a datagram and of its duplicate. `None` means that the copy does not arrive.
pub(crate) type Copies = [Option<Duration>; 2];

impl Network {
    /// Decides if and when a datagram of `payload` bytes arrives, and counts it if it is dropped.
    pub(crate) fn send(
        &mut self,
        rng: &mut Rng,
        now: Instant,
        from: usize,
        to: usize,
        payload: usize,
    ) -> Copies {
        match self.delays(rng, now, from, to, payload) {
            Ok(copies) => copies,
            Err(reason) => {
                self.drops.count(reason);
                [None; 2]
            }
        }
    }

    fn delays(
        &mut self,
        rng: &mut Rng,
        now: Instant,
        from: usize,
        to: usize,
        payload: usize,
    ) -> Result<Copies, DropReason> {
        let path = if self.paths.is_empty() {
            &self.common
        } else {
            self.paths.get(&(from, to)).unwrap_or(&self.common)
        };
        if payload > path.payload_max {
            return Err(DropReason::TooBig);
        }

        let queueing = match self.shapers.get_mut(&from) {
            Some(shaper) => {
                shaper
                    .enqueue(Direction::Out, now, payload)
                    .ok_or(DropReason::QueueFull)?
                    - now
            }
            None => Duration::ZERO,
        };

        if self.drop_outbound.contains(&from)
            || self.drop_inbound.contains(&to)
            || self.partitions.contains(from, to)
        {
            return Err(DropReason::Partition);
        }
        if rng.random_bool(path.loss) {
            return Err(DropReason::Loss);
        }
        if let Some(burst) = &path.burst
            && self.burst_state.should_drop(burst, rng, now, from, to)
        {
            return Err(DropReason::Burst);
        }

        let fixed = queueing + self.site_latency(from, to);
        let duplicate = rng.random_bool(path.duplicates);
        let first = fixed + path.delay(rng);
        Ok([Some(first), duplicate.then(|| fixed + path.delay(rng))])
    }

    /// Applies the receiver's rate limit. Returns the delivery time, or `None` if the queue is
    /// full.
    pub(crate) fn receive(&mut self, now: Instant, to: usize, payload: usize) -> Option<Instant> {
        let delivery = match self.shapers.get_mut(&to) {
            Some(shaper) => shaper.enqueue(Direction::In, now, payload),
            None => Some(now),
        };
        if delivery.is_none() {
            self.drops.count(DropReason::QueueFull);
        }
        delivery
    }

    /// Returns a positive lower bound on latency, or `None` if there is none or if any host is
    /// rate-limited.
    pub(crate) fn min_latency(&self) -> Option<Duration> {
        let latencies = self.paths.values().chain([&self.common]).map(|p| p.latency);
        latencies
            .min()
            .filter(|min| !min.is_zero() && self.shapers.is_empty())
    }

    /// Returns `true` if `host` has a rate limit.
    pub(crate) fn is_rate_limited(&self, host: usize) -> bool {
        self.shapers.contains_key(&host)
    }

    /// Returns the path from one host to another, creating it from the default on first use.
    pub fn path(&mut self, from: usize, to: usize) -> &mut Path {
        self.paths
            .entry((from, to))
            .or_insert_with(|| self.common.clone())
    }

    /// Sets or removes the rate limit of `host`.
    pub fn set_rate_limit(&mut self, host: usize, limit: Option<RateLimit>) {
        match limit {
            Some(limit) => self.shapers.insert(host, Shaper::new(limit)),
            None => self.shapers.remove(&host),
        };
    }

    /// Assigns `host` to a site. The default is site 0.
    pub fn set_site(&mut self, host: usize, site: usize) {
        self.sites.insert(host, site);
    }

    /// Sets the additional one-way latency between two sites, in both directions.
    pub fn set_site_latency(&mut self, a: usize, b: usize, latency: Duration) {
        self.site_latencies.insert((a, b), latency);
        self.site_latencies.insert((b, a), latency);
    }

    fn site_latency(&self, from: usize, to: usize) -> Duration {
        if self.site_latencies.is_empty() {
            return Duration::ZERO;
        }
        let site = |host| self.sites.get(&host).copied().unwrap_or(0);
        self.site_latencies
            .get(&(site(from), site(to)))
            .copied()
            .unwrap_or(Duration::ZERO)
    }

    /// Blocks all traffic between the hosts in `a` and those in `b`.
    pub fn partition(&mut self, a: &[usize], b: &[usize]) {
        let mut sides = vec![[false; 2]; a.iter().chain(b).max().map_or(0, |last| last + 1)];
        a.iter().for_each(|host| sides[*host][0] = true);
        b.iter().for_each(|host| sides[*host][1] = true);
        self.partitions.groups.push(sides);
    }

    /// Removes all partitions, loss, rate limits and path overrides. Sites are unchanged.
    pub fn heal(&mut self) {
        self.common = Path::default();
        self.partitions.clear();
        self.drop_inbound.clear();
        self.drop_outbound.clear();
        self.paths.clear();
        self.shapers.clear();
        self.burst_state.reset();
    }

    /// Returns `true` if the network is bad enough to justify declaring any live node down.
    ///
    /// One isolated host is enough, because nodes that join through it inherit its down reports.
    pub(crate) fn is_severe(&self) -> bool {
        let partitioned = !(self.partitions.is_empty()
            && self.drop_inbound.is_empty()
            && self.drop_outbound.is_empty());
        partitioned || self.common.is_severe() || self.paths.values().any(Path::is_severe)
    }

    /// Returns the hosts with a rate limit. Such a fault only justifies reports that involve them.
    pub(crate) fn rate_limited_hosts(&self) -> impl Iterator<Item = usize> + '_ {
        self.shapers.keys().copied()
    }
}

/// The loss ratio and mean burst length that the protocol must tolerate without false positives.
const TOLERATED_LOSS: f64 = 0.3;
const TOLERATED_BURST: Duration = Duration::from_millis(150);
/// The payload size that the protocol requires every path to carry.
const REQUIRED_PAYLOAD: usize = 1_172;

impl Path {
    fn delay(&self, rng: &mut Rng) -> Duration {
        let mut d =
            self.latency + Duration::from_secs_f64(rng.exponential(self.jitter.as_secs_f64()));
        if rng.random_bool(self.spikes) {
            d += Duration::from_secs_f64(0.002 + 0.013 * rng.next_f64());
        }
        if rng.random_bool(self.reorder) {
            d += self.reorder_delay;
        }
        d
    }

    fn is_severe(&self) -> bool {
        let burst = self
            .burst
            .is_some_and(|b| b.mean_loss() + self.loss > TOLERATED_LOSS || b.bad > TOLERATED_BURST);
        self.loss > TOLERATED_LOSS || burst || self.payload_max < REQUIRED_PAYLOAD
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(n: u64) -> Duration {
        Duration::from_millis(n)
    }

    /// Sends 1,000 datagrams of 1,000 bytes from host 1 to host 2, one per millisecond. Returns
    /// `(delivered, duplicated, mean delay in ms, reordered)`.
    fn send_test_traffic(network: &mut Network) -> (usize, usize, f64, usize) {
        let mut rng = Rng::new(3);
        let sent: Vec<(Instant, Copies)> = (0..1_000)
            .map(|i| {
                (
                    Instant::from_millis(i),
                    network.send(&mut rng, Instant::from_millis(i), 1, 2, 1_000),
                )
            })
            .collect();
        let arrived: Vec<Instant> = sent
            .iter()
            .filter_map(|(at, c)| Some(*at + c[0]?))
            .collect();
        let duplicated = sent.iter().filter(|s| s.1[1].is_some()).count();
        let delays: f64 = sent
            .iter()
            .filter_map(|s| s.1[0])
            .map(|d| d.as_secs_f64() * 1e3)
            .sum();
        let reordered = arrived.windows(2).filter(|w| w[1] < w[0]).count();
        (
            arrived.len(),
            duplicated,
            delays / arrived.len().max(1) as f64,
            reordered,
        )
    }

    #[test]
    fn each_fault_has_the_expected_effect() {
        let check = |label: &str,
                     change: &dyn Fn(&mut Network),
                     drop: Option<DropReason>,
                     ok: &dyn Fn((usize, usize, f64, usize)) -> bool| {
            let mut network = Network::default();
            change(&mut network);
            let result = send_test_traffic(&mut network);
            assert!(ok(result), "{label}: {result:?}");
            let dropped = drop.map_or(0, |d| network.drops.get(d));
            assert_eq!(
                (dropped, network.drops.total()),
                (1_000 - result.0 as u64, dropped),
                "{label}: {:?}",
                network.drops
            );

            network.heal();
            network.site_latencies.clear();
            assert_eq!(
                send_test_traffic(&mut network),
                send_test_traffic(&mut Network::default()),
                "heal should undo {label}"
            );
        };

        let quiet = |d: f64| (0.2..0.4).contains(&d);
        check("no fault", &|_| (), None, &|(n, duplicated, d, _)| {
            n == 1_000 && duplicated == 0 && quiet(d)
        });
        check(
            "loss",
            &|n| n.loss = 0.2,
            Some(DropReason::Loss),
            &|(n, ..)| (750..850).contains(&n),
        );
        check("duplicates", &|n| n.duplicates = 0.1, None, &|(
            n,
            duplicated,
            ..,
        )| {
            n == 1_000 && (70..130).contains(&duplicated)
        });
        check(
            "reordering",
            &|n| (n.reorder, n.reorder_delay) = (0.1, ms(5)),
            None,
            &|(.., late)| (60..130).contains(&late),
        );
        check(
            "size",
            &|n| n.payload_max = 999,
            Some(DropReason::TooBig),
            &|(n, ..)| n == 0,
        );
        check(
            "partition",
            &|n| n.partition(&[2], &[0, 1]),
            Some(DropReason::Partition),
            &|(n, ..)| n == 0,
        );
        check(
            "receiver drops inbound",
            &|n| n.drop_inbound = [2].into(),
            Some(DropReason::Partition),
            &|(n, ..)| n == 0,
        );
        check(
            "sender drops outbound",
            &|n| n.drop_outbound = [1].into(),
            Some(DropReason::Partition),
            &|(n, ..)| n == 0,
        );
        check(
            "sender drops inbound",
            &|n| n.drop_inbound = [1].into(),
            None,
            &|(n, ..)| n == 1_000,
        );
        check(
            "forward path loss",
            &|n| n.path(1, 2).loss = 1.0,
            Some(DropReason::Loss),
            &|(n, ..)| n == 0,
        );
        check(
            "reverse path loss",
            &|n| n.path(2, 1).loss = 1.0,
            None,
            &|(n, ..)| n == 1_000,
        );
        let limit = RateLimit {
            rate: 514_000.0,
            queue: 100_000,
        };
        check(
            "rate limit",
            &|n| n.set_rate_limit(1, Some(limit)),
            Some(DropReason::QueueFull),
            &|(n, _, d, _)| (590..610).contains(&n) && d > 100.0,
        );
        let sites = |n: &mut Network| {
            n.set_site(2, 1);
            n.set_site_latency(0, 1, ms(30));
        };
        check("sites", &sites, None, &|(n, _, d, _)| {
            n == 1_000 && quiet(d - 30.0)
        });
        let burst = BurstLoss {
            good: ms(50),
            bad: ms(50),
            loss_good: 0.0,
            loss_bad: 1.0,
            scope: BurstScope::Pair,
        };
        check(
            "bursts",
            &|n| n.burst = Some(burst),
            Some(DropReason::Burst),
            &|(n, ..)| (300..700).contains(&n),
        );
    }

    #[test]
    fn rate_limit_applies_to_inbound_traffic() {
        let mut network = Network::default();
        network.set_rate_limit(
            2,
            Some(RateLimit {
                rate: 1_028.0,
                queue: 2_056,
            }),
        );
        let now = Instant::from_millis(5);
        let delivery: Vec<_> = (0..3).map(|_| network.receive(now, 2, 1_000)).collect();
        assert_eq!(
            delivery,
            [Some(now + ms(1_000)), Some(now + ms(2_000)), None]
        );
        assert_eq!(
            (
                network.receive(now, 1, 1_000),
                network.drops.get(DropReason::QueueFull)
            ),
            (Some(now), 1)
        );
    }
}
