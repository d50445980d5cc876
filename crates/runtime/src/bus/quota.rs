//! Limits the live series of each producer and of the node, and the rate of new series.

use peermon_api::Error;
use peermon_model::Principal;
use peermon_model::memory::{Ledger, Pool, Reservation};
use peermon_model::{Instant, Series, SeriesKey, TokenBucket};
use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

/// The least that a series counts, in bytes. It is the memory of one with about five short labels.
const WEIGHT_MIN: usize = 336;
/// The memory of a series per byte of its weight. Its producer, the store and the consumers of the
/// bus each keep about as much as the bus.
const BYTES_PER_WEIGHT: usize = 4;
/// The fraction of the pool that all users together may have. The rest is for sources and modules.
const USERS_DIVISOR: usize = 4;
/// The most weight that all users together may have, however large the pool is.
const USERS_WEIGHT_MAX: usize = 16 << 20;
/// The last fraction of the pool, of which a producer may hold only as much as it leaves free.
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

/// What the producers of one node use.
#[derive(Debug)]
pub(super) struct Quotas {
    accounts: HashMap<Principal, Account>,
    built_in: Reservation,
    others: Reservation,
    users_weight: usize,
    ended: Ended,
    /// Series that were refused because of the rate of their producer.
    pub(super) refused_rate: u64,
    /// Series that were refused because the node, or the users' part of it, was full.
    pub(super) refused_full: u64,
}

#[derive(Debug, Default)]
struct Account {
    /// Those that count towards its limit.
    series: usize,
    weight: usize,
    new_series: Option<TokenBucket>,
    /// The latest refusal that the rate or the node's limit caused.
    refusal: Option<(Instant, String)>,
}

/// What one series counts.
#[derive(Clone, Copy, Debug)]
pub(super) struct Charge {
    weight: u32,
    /// Whether it counts towards its producer's number and rate of series.
    is_limited: bool,
}

impl Charge {
    /// `help_bytes` is the text that the series does not share with others.
    pub(super) fn new(series: &Series, help_bytes: usize, series_max: usize) -> Charge {
        Charge {
            weight: (series.memory_bytes() + help_bytes).max(WEIGHT_MIN) as u32,
            is_limited: series_max != usize::MAX,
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
            built_in: ledger.reservation(Pool::HostSeries, Principal::Host),
            others: ledger.reservation(Pool::Series, Principal::Daemon),
            users_weight: 0,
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
        let account = self.accounts.entry(producer.clone()).or_default();
        if charge.is_limited && account.series >= series_max {
            return Err(Error::TooMany(format!(
                "{} has reached the limit of {series_max} series; use fewer label values",
                producer.describe()
            )));
        }

        if !producer.is_built_in() {
            let held = account.weight + weight;
            if let Some(problem) = shortage(&self.others, self.users_weight, producer, held, weight)
            {
                self.refused_full += 1;
                self.others.note_refusal(producer);
                return Err(account.refuse(producer, &problem, now));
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
        account.weight += weight;
        if producer.is_client() {
            self.users_weight += weight;
        }
        let memory = self.memory_of(producer);
        memory.set(memory.bytes() + weight * BYTES_PER_WEIGHT);
        Ok(())
    }

    /// Releases what [`Quotas::add`] counted.
    pub(super) fn remove(&mut self, series: &Series, charge: Charge, now: Instant) {
        let producer = series.producer.as_ref().expect("a registered series");
        let weight = charge.weight as usize;
        let account = self.accounts.get_mut(producer).expect("a counted series");
        account.series -= usize::from(charge.is_limited);
        account.weight -= weight;
        if producer.is_client() {
            self.users_weight -= weight;
        }
        self.memory_of(producer).shrink(weight * BYTES_PER_WEIGHT);
        if !producer.is_built_in() {
            self.ended.insert(&series.key, now);
        }
    }

    fn memory_of(&mut self, producer: &Principal) -> &mut Reservation {
        if producer.is_built_in() {
            &mut self.built_in
        } else {
            &mut self.others
        }
    }

    /// Describes the latest refusal, if it is recent.
    pub(super) fn problem(&self, now: Instant) -> Option<String> {
        let refusals = self.accounts.values().filter_map(|a| a.recent_refusal(now));
        let refusals: Vec<_> = refusals.collect();
        let (_, latest) = refusals.iter().max()?;
        Some(match refusals.len() - 1 {
            0 => latest.clone(),
            others => format!("{latest} (series of {others} other producers were also refused)"),
        })
    }

    /// Frees what no longer affects any decision.
    pub(super) fn forget_unused(&mut self, now: Instant) {
        self.accounts.retain(|_, account| {
            account.new_series.take_if(|bucket| {
                bucket.refill(now);
                bucket.tokens() >= bucket.capacity()
            });
            account.weight > 0
                || account.new_series.is_some()
                || account.recent_refusal(now).is_some()
        });
        self.accounts.shrink_to_fit();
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

/// Explains why `producer` cannot add a series of `weight`, with which it would hold `held`.
fn shortage(
    pool: &Reservation,
    users_weight: usize,
    producer: &Principal,
    held: usize,
    weight: usize,
) -> Option<String> {
    let limit = pool.limit();
    let weight_max = limit / BYTES_PER_WEIGHT;

    // A user may hold as much as it leaves free, so that there is room for the next one.
    let users_max = (weight_max / USERS_DIVISOR).min(USERS_WEIGHT_MAX);
    if producer.is_client() && held > users_max.saturating_sub(users_weight + weight) {
        return Some("has reached its share of this node's pushed series".into());
    }

    let free = weight_max.saturating_sub(pool.bytes() / BYTES_PER_WEIGHT + weight);
    (free < weight_max / RESERVED_DIVISOR && held > free).then(|| {
        format!(
            "has reached its share of this node's {} MiB for series, which follow from the \
             daemon's memory limit",
            limit >> 20
        )
    })
}

impl Account {
    /// Counts new series towards a rate of `turnover` in [`TURNOVER_TIME`].
    fn try_create(&mut self, count: f64, turnover: usize, now: Instant) -> bool {
        let burst = turnover as f64 * TURNOVERS_BURST;
        // The limit of a source can change.
        self.new_series.take_if(|bucket| bucket.capacity() != burst);
        let rate = turnover as f64 / TURNOVER_TIME.as_secs_f64();
        let bucket = (self.new_series).get_or_insert_with(|| TokenBucket::new(rate, burst, now));
        bucket.try_take(count, now)
    }

    fn refuse(&mut self, producer: &Principal, problem: &str, now: Instant) -> Error {
        let message = format!("{} {problem}; use fewer label values", producer.describe());
        self.refusal = Some((now, message.clone()));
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
