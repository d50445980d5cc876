//! Limits the live series of each producer and of the node, and the rate of new series.

use peermon_api::Error;
use peermon_model::Principal;
use peermon_model::memory::{Ledger, Pool, Reservation};
use peermon_model::{Instant, Series, SeriesKey, TokenBucket};
use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

/// The least that a series counts, in bytes. It is the memory of one with about five short labels.
pub(super) const WEIGHT_MIN: usize = 336;
/// The memory of a series per byte of its weight. Its producer, the store and the consumers of the
/// bus each keep about as much as the bus.
pub(super) const BYTES_PER_WEIGHT: usize = 4;
/// The fraction of the pool that all users together may have. The rest is for sources and modules.
const USERS_DIVISOR: usize = 4;
/// The most weight that all users together may have, however large the pool is.
const USERS_WEIGHT_MAX: usize = 16 << 20;
/// The last fraction of the pool, of which a target may hold only as much as it leaves free. Of the
/// last half of that, the same applies to a producer with all its targets.
const RESERVED_DIVISOR: usize = 8;
/// The ended series that one generation of [`Ended`] remembers.
const ENDED_MAX: usize = 200_000;
/// A series up to this weight counts once towards the rate of new series.
const ORDINARY_WEIGHT_MAX: usize = 2 * WEIGHT_MIN;
/// A producer may replace all its series once in this time.
const TURNOVER_TIME: Duration = Duration::from_mins(5);
/// Turnovers that may happen at once: a first scrape, and a restart that changes every series.
const TURNOVERS_BURST: f64 = 2.0;
/// A producer with a lower `series_max` has the rate of one with this many.
const TURNOVER_SERIES_MIN: usize = 1_000;
/// A series that returns within this time is not new. It is the time that refills a whole burst.
const RETURN_TIME: Duration = Duration::from_mins(10);
/// How long `peermon status` shows a refusal.
const PROBLEM_RETENTION: Duration = Duration::from_mins(2);

/// Returns the number of series that a principal may have at once. A source has its own limit.
pub(super) fn series_max(producer: &Principal) -> usize {
    match producer {
        Principal::Host => 100_000,
        Principal::Daemon | Principal::Source(_) | Principal::Listener(_) => usize::MAX,
        Principal::Rule(_) | Principal::UntrustedRule(_) => 10_000,
        Principal::Module(_) => 4096,
        _ => 5_000,
    }
}

/// A producer, or one of its targets, with its own limits.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Share {
    /// The owner of the series.
    pub producer: Principal,
    /// Any number that tells the target from the producer's others.
    pub target: u64,
}

/// What the producers of one node use.
#[derive(Debug)]
pub(super) struct Quotas {
    accounts: HashMap<Share, Account>,
    memory: Memory,
    ended: Ended,
    /// Series that were refused because of the rate of their producer.
    pub(super) refused_rate: u64,
    /// Series that were refused because the node, or the users' part of it, was full.
    pub(super) refused_full: u64,
}

/// The weight of all accounts.
#[derive(Debug)]
struct Memory {
    built_in: Reservation,
    others: Reservation,
    /// The limit of `others` while the other pools are empty.
    ceiling: usize,
    users_weight: usize,
    producers: HashMap<Principal, usize>,
}

#[derive(Debug, Default)]
struct Account {
    /// Those that count towards its limit.
    series: usize,
    weight: usize,
    /// The weight that it is about to have.
    reserved: usize,
    new_series: Option<TokenBucket>,
    /// The latest refusal that the rate or the node's limit caused.
    refusal: Option<(Instant, String)>,
}

/// What one series counts.
#[derive(Clone, Copy, Debug)]
pub(super) struct Charge {
    weight: u32,
    target: u64,
    /// Whether it counts towards its producer's number and rate of series.
    is_limited: bool,
}

impl Charge {
    /// `own_bytes` is the metadata that the series does not share with others.
    pub(super) fn new(series: &Series, own_bytes: usize, target: u64, series_max: usize) -> Charge {
        Charge {
            weight: (series.memory_bytes() + own_bytes).max(WEIGHT_MIN) as u32,
            target,
            is_limited: series_max != usize::MAX,
        }
    }

    fn share(self, series: &Series) -> Share {
        Share {
            producer: series.producer.clone().expect("a registered series"),
            target: self.target,
        }
    }
}

/// The hashes of the keys of recently ended series, in two generations.
#[derive(Debug, Default)]
struct Ended {
    hasher: RandomState,
    newer: HashSet<u64>,
    older: HashSet<u64>,
    rotated: Instant,
}

impl Quotas {
    pub(super) fn new(ledger: &Ledger) -> Quotas {
        Quotas {
            accounts: HashMap::new(),
            memory: Memory {
                built_in: ledger.reservation(Pool::HostSeries, Principal::Host),
                others: ledger.reservation(Pool::Series, Principal::Daemon),
                ceiling: ledger.usage(Pool::Series).limit,
                users_weight: 0,
                producers: HashMap::new(),
            },
            ended: Ended::default(),
            refused_rate: 0,
            refused_full: 0,
        }
    }

    /// Counts a new series, or refuses it.
    pub(super) fn add(
        &mut self,
        series: &Series,
        charge: Charge,
        series_max: usize,
        now: Instant,
    ) -> Result<(), Error> {
        let producer = series.producer.as_ref().expect("a registered series");
        let weight = charge.weight as usize;
        let account = self.accounts.entry(charge.share(series)).or_default();
        if charge.is_limited && account.series >= series_max {
            return Err(Error::TooMany(format!(
                "{} has reached the limit of {series_max} series; use fewer label values",
                producer.describe()
            )));
        }

        if !producer.is_built_in() {
            if let Some(problem) =
                self.memory
                    .shortage(producer, account.held(), account.weight + weight)
            {
                self.refused_full += 1;
                return Err(account.refuse(producer, problem, now));
            }
            let turnover = series_max.max(TURNOVER_SERIES_MIN);
            let is_new = charge.is_limited && !self.ended.contains(&series.key);
            if is_new && !account.try_create(rate_cost(weight), turnover, now) {
                self.refused_rate += 1;
                let problem = format!(
                    "creates new series too fast: the limit is {turnover} in {} minutes, or fewer \
                     with long labels",
                    TURNOVER_TIME.as_secs() / 60
                );
                return Err(account.refuse(producer, &problem, now));
            }
        }

        account.series += usize::from(charge.is_limited);
        let before = account.held();
        account.weight += weight;
        self.memory.change(producer, before, account.held());
        Ok(())
    }

    /// Implements [`Bus::reserve`](super::Bus::reserve).
    pub(super) fn reserve(
        &mut self,
        share: &Share,
        count: usize,
        bytes: usize,
        now: Instant,
    ) -> Result<(), Error> {
        let weight = (count * size_of::<Series>() + bytes).max(count * WEIGHT_MIN);
        let account = self.accounts.entry(share.clone()).or_default();
        let before = account.held();
        if let Some(problem) = self.memory.shortage(&share.producer, before, weight) {
            self.refused_full += 1;
            return Err(account.refuse(&share.producer, problem, now));
        }
        account.reserved = weight;
        self.memory.change(&share.producer, before, account.held());
        Ok(())
    }

    /// Releases what [`Quotas::add`] counted.
    pub(super) fn remove(&mut self, series: &Series, charge: Charge, now: Instant) {
        let producer = series.producer.as_ref().expect("a registered series");
        let weight = charge.weight as usize;
        let account = self
            .accounts
            .get_mut(&charge.share(series))
            .expect("a counted series");
        account.series -= usize::from(charge.is_limited);
        let before = account.held();
        account.weight -= weight;
        self.memory.change(producer, before, account.held());
        if !producer.is_built_in() {
            self.ended.insert(&series.key, now);
        }
    }

    /// Describes the latest refusal, if it is recent.
    pub(super) fn problem(&self, now: Instant) -> Option<String> {
        let refusals = self.accounts.values().filter_map(|a| a.recent_refusal(now));
        let refusals: Vec<_> = refusals.collect();
        let (_, latest) = refusals.iter().max()?;
        Some(match refusals.len() - 1 {
            0 => latest.clone(),
            others => format!(
                "{latest} (series of {others} other producers or targets were also refused)"
            ),
        })
    }

    /// Frees what no longer affects any decision.
    pub(super) fn forget_unused(&mut self, now: Instant) {
        self.accounts.retain(|_, account| {
            account.new_series.take_if(|bucket| {
                bucket.refill(now);
                bucket.tokens() >= bucket.capacity()
            });
            account.held() > 0
                || account.new_series.is_some()
                || account.recent_refusal(now).is_some()
        });
        self.accounts.shrink_to_fit();
        self.memory.producers.retain(|_, weight| *weight > 0);
        if now.since(self.ended.rotated) >= RETURN_TIME {
            self.ended.rotate(now);
        }
    }
}

/// Returns how many new series one of this weight counts as. The store writes its labels, and holds
/// them in memory until it has.
fn rate_cost(weight: usize) -> f64 {
    1.0 + weight.saturating_sub(ORDINARY_WEIGHT_MAX) as f64 / WEIGHT_MIN as f64
}

impl Memory {
    /// Records that the weight of one of a producer's accounts has changed.
    fn change(&mut self, producer: &Principal, before: usize, after: usize) {
        let weight = self.producers.entry(producer.clone()).or_default();
        *weight = *weight + after - before;
        if producer.is_client() {
            self.users_weight = self.users_weight + after - before;
        }
        let pool = match producer.is_built_in() {
            true => &mut self.built_in,
            false => &mut self.others,
        };
        pool.set(pool.bytes() + after * BYTES_PER_WEIGHT - before * BYTES_PER_WEIGHT);
    }

    /// Explains why such a change is refused, if it is, and tells the ledger.
    fn shortage(&self, producer: &Principal, before: usize, after: usize) -> Option<&'static str> {
        let added = after.checked_sub(before).filter(|added| *added > 0)?;
        let weight_max = self.others.limit() / BYTES_PER_WEIGHT;
        let used = self.others.bytes() / BYTES_PER_WEIGHT + added;
        let free = weight_max.saturating_sub(used);
        let reserved = weight_max / RESERVED_DIVISOR;
        // The alerts about a flood take what it leaves free, which must not lock out small targets.
        let spare = (weight_max + reserved / 2)
            .min(self.ceiling / BYTES_PER_WEIGHT)
            .saturating_sub(used);
        let of_producer = self.producers.get(producer).unwrap_or(&0) + added;

        // A user may hold as much as it leaves free, so that there is room for the next one.
        let users_max = (weight_max / USERS_DIVISOR).min(USERS_WEIGHT_MAX);
        let users_free = users_max.saturating_sub(self.users_weight + added);
        let problem = if producer.is_client() && after > users_free {
            "has reached its share of this node's pushed series"
        } else if of_producer * BYTES_PER_WEIGHT
            <= self.others.guaranteed_part(self.producers.len())
        {
            return None;
        } else if (free <= reserved && after > spare)
            || (free <= reserved / 2 && of_producer > spare)
        {
            "has reached its share of this node's memory for series, which follows from the \
             daemon's memory limit"
        } else {
            return None;
        };
        self.others.note_refusal(producer);
        Some(problem)
    }
}

impl Account {
    fn held(&self) -> usize {
        self.weight.max(self.reserved)
    }

    /// Counts new series towards a rate of `turnover` in [`TURNOVER_TIME`].
    fn try_create(&mut self, count: f64, turnover: usize, now: Instant) -> bool {
        let burst = turnover as f64 * TURNOVERS_BURST;
        // The limit of a source can change.
        self.new_series.take_if(|bucket| bucket.capacity() != burst);
        let rate = turnover as f64 / TURNOVER_TIME.as_secs_f64();
        let bucket = self
            .new_series
            .get_or_insert_with(|| TokenBucket::new(rate, burst, now));
        bucket.try_take(count, now)
    }

    fn refuse(&mut self, producer: &Principal, problem: &str, now: Instant) -> Error {
        let message = format!("{} {problem}; use fewer label values", producer.describe());
        // A client gets the error. Only a refusal of configured work is a problem of the daemon.
        if !producer.is_client() {
            self.refusal = Some((now, message.clone()));
        }
        Error::TooMany(message)
    }

    fn recent_refusal(&self, now: Instant) -> Option<&(Instant, String)> {
        let refusal = self.refusal.as_ref();
        refusal.filter(|(time, _)| now.since(*time) < PROBLEM_RETENTION)
    }
}

impl Ended {
    fn contains(&self, key: &SeriesKey) -> bool {
        let hash = self.hasher.hash_one(key);
        self.newer.contains(&hash) || self.older.contains(&hash)
    }

    fn insert(&mut self, key: &SeriesKey, now: Instant) {
        if self.newer.len() >= ENDED_MAX {
            self.rotate(now);
        }
        self.newer.insert(self.hasher.hash_one(key));
    }

    fn rotate(&mut self, now: Instant) {
        self.older = std::mem::take(&mut self.newer);
        self.rotated = now;
    }
}
