//! The memory ledger: one total, on which every pool of the daemon draws.
//!
//! A [`Pool`] has a guaranteed part of the total and a ceiling. Between the two it gets what the
//! others leave free. Within a pool, a principal may hold at most as much as it leaves free, so the
//! first can take half, the next half of the rest, and none can lock out another. That is the dynamic
//! threshold of Choudhury and Hahne (1998), which switches use for their packet buffers. A pool can later
//! shrink below what a flood holds, so small holders also have an equal part of its guarantee.
//!
//! The ledger only counts. A holder either asks before it allocates ([`Reservation::grow`]), or
//! reports what it has ([`Reservation::set`]) and drops data or connections until that is within
//! [`Reservation::limit`].
//!
//! Holders can forget to count something, so the ledger also looks at the real [`Heap`]. As that nears
//! the limit of the process, work is refused in order of trust, whatever the accounts say.

mod heap;

pub use heap::Heap;

use crate::{NodeId, Principal, units};
use heap::{Backstop, Trust};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

const MIB: usize = 1 << 20;
/// The part of a memory limit that is left for what no pool counts: code, stacks, the cluster table,
/// the allocator's overhead, and one message or evaluation at a time on each thread.
const UNCOUNTED_BYTES: usize = 96 * MIB;
/// The total under the packaged unit's limit of 256 MiB.
const DEFAULT_TOTAL: usize = 160 * MIB;
/// The largest total without a limit, which is enough for 500,000 series.
const UNLIMITED_TOTAL_MAX: usize = 1024 * MIB;
/// A member can invent clients, so all of them together may hold three times what they leave free.
const PEER_FACTOR: usize = 3;

/// A use of memory.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Pool {
    /// The live series of the host and the daemon.
    HostSeries,
    /// All other live series, and what sources hold for them.
    Series,
    /// The recent samples of alert rules.
    Alerts,
    /// The alerts that fire or are owed to a receiver, and the record of their delivery.
    Episodes,
    /// Samples on their way to consumers and to the disk.
    Recording,
    /// The recent vitals of all nodes.
    Vitals,
    /// WebAssembly modules.
    Modules,
    /// Queries and subscriptions.
    Requests,
    /// Responses that clients have not read yet.
    Responses,
    /// Peer connections, and the messages on them.
    Connections,
}

/// A pool's part of the total.
struct Terms {
    guaranteed_percent: usize,
    ceiling_percent: usize,
    /// Whether the ceiling stays the same above the default total. It does for the pools that
    /// anyone can fill, so that a large machine does not give strangers more.
    is_capped: bool,
}

impl Pool {
    /// All pools.
    pub const ALL: [Pool; 10] = [
        Pool::HostSeries,
        Pool::Series,
        Pool::Alerts,
        Pool::Episodes,
        Pool::Recording,
        Pool::Vitals,
        Pool::Modules,
        Pool::Requests,
        Pool::Responses,
        Pool::Connections,
    ];

    /// Returns the name in `peermon status` and in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Pool::HostSeries => "host_series",
            Pool::Series => "series",
            Pool::Alerts => "alerts",
            Pool::Episodes => "episodes",
            Pool::Recording => "recording",
            Pool::Vitals => "vitals",
            Pool::Modules => "modules",
            Pool::Requests => "requests",
            Pool::Responses => "responses",
            Pool::Connections => "connections",
        }
    }

    /// Returns when the pool gives up what exceeds its guarantee. Those of the host, of alerts and of history never do.
    fn trust(self) -> Option<Trust> {
        match self {
            Pool::Responses => Some(Trust::Guest),
            Pool::Connections => Some(Trust::User),
            Pool::Series | Pool::Modules | Pool::Requests => Some(Trust::Administrator),
            Pool::HostSeries | Pool::Alerts | Pool::Episodes | Pool::Recording | Pool::Vitals => {
                None
            }
        }
    }

    fn terms(self) -> Terms {
        let (guaranteed_percent, ceiling_percent, is_capped) = match self {
            Pool::HostSeries => (5, 50, false),
            Pool::Series => (5, 65, false),
            Pool::Alerts => (8, 40, false),
            Pool::Episodes => (4, 40, false),
            Pool::Recording => (8, 40, false),
            Pool::Vitals => (1, 40, false),
            Pool::Modules => (0, 20, false),
            Pool::Requests => (5, 40, true),
            Pool::Responses => (1, 10, true),
            Pool::Connections => (5, 50, true),
        };
        Terms {
            guaranteed_percent,
            ceiling_percent,
            is_capped,
        }
    }
}

/// The accounts of one daemon, in bytes. Clones refer to the same ledger.
#[derive(Clone, Debug)]
pub struct Ledger {
    books: Arc<Mutex<Books>>,
    /// The same as in the books, so that [`Ledger::admit`] needs no lock.
    backstop: Option<Backstop>,
}

/// The state of one pool, in bytes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PoolUsage {
    /// The pool.
    pub pool: Pool,
    /// What it holds.
    pub used: usize,
    /// What no other pool can take.
    pub guaranteed: usize,
    /// What it could hold now.
    pub limit: usize,
    /// How often it has refused or dropped something.
    pub refused: u64,
    /// The principal on which that fell most recently.
    pub last_refused: Option<Principal>,
}

/// The real memory of the process, in bytes.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct ProcessUsage {
    /// What is allocated on the heap.
    pub heap: usize,
    /// That, and the process's other private memory.
    pub used: usize,
    /// What the process may use, or 0 if the ledger does not watch it.
    pub limit: usize,
    /// The most by which the heap has ever exceeded all pools together.
    pub uncounted_peak: usize,
    /// How often work was refused or cancelled near the limit.
    pub refused: u64,
    /// The principal on which that fell most recently.
    pub last_refused: Option<Principal>,
}

/// There is no memory for some work.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum OutOfMemory {
    /// A principal would exceed its share of a pool.
    #[error(
        "{} needs more than its memory limit of {} for {}",
        principal.describe(), units::bytes(*share as f64), pool.name()
    )]
    Share {
        /// The pool that is short.
        pool: Pool,
        /// Who asked.
        principal: Principal,
        /// What that principal may hold now, in bytes.
        share: usize,
    },
    /// The process is too near its limit for the work of this principal.
    #[error(
        "the daemon is near its memory limit of {}, and has no room for the work of {}",
        units::bytes(*limit as f64), principal.describe()
    )]
    Process {
        /// Who asked.
        principal: Principal,
        /// The limit of the process, in bytes.
        limit: usize,
    },
}

#[derive(Debug, Default)]
struct Books {
    total: usize,
    accounts: [Account; Pool::ALL.len()],
    backstop: Option<Backstop>,
    process: ProcessUsage,
}

#[derive(Debug, Default)]
struct Account {
    used: usize,
    principals: BTreeMap<Principal, usize>,
    peers: BTreeMap<NodeId, usize>,
    refused: u64,
    last_refused: Option<Principal>,
}

impl Ledger {
    /// Creates a ledger with a total of `total` bytes.
    pub fn new(total: usize) -> Ledger {
        Ledger::with_backstop(total, None)
    }

    /// Creates the ledger of a daemon whose cgroup allows it `limit` bytes, if there is a limit, on
    /// a machine with `machine` bytes of memory. Its allocator counts in `heap`.
    pub fn within(limit: Option<usize>, machine: usize, heap: &'static Heap) -> Ledger {
        let limit = limit.filter(|limit| *limit < machine);
        let total = match limit {
            Some(limit) => {
                let uncounted = UNCOUNTED_BYTES.max(limit / 4);
                limit.saturating_sub(uncounted).max(limit / 4)
            }
            None => (machine / 8).clamp(DEFAULT_TOTAL, UNLIMITED_TOTAL_MAX),
        };
        let limit = limit.unwrap_or((2 * total).min(machine));
        Ledger::with_backstop(total, Some(Backstop { heap, limit }))
    }

    fn with_backstop(total: usize, backstop: Option<Backstop>) -> Ledger {
        let books = Arc::new(Mutex::new(Books {
            total,
            backstop,
            ..Books::default()
        }));
        Ledger { books, backstop }
    }

    /// Checks that work of `principal` may start or go on. It is cheap enough to call for each step.
    ///
    /// # Errors
    ///
    /// Returns [`OutOfMemory::Process`]. The caller must then drop the work and what it holds.
    pub fn admit(&self, principal: &Principal) -> Result<(), OutOfMemory> {
        let Some((backstop, trust)) = self.backstop.zip(Trust::of(principal)) else {
            return Ok(());
        };
        if backstop.limit_for(trust, 0) > 0 {
            return Ok(());
        }
        let process = &mut self.books().process;
        process.refused += 1;
        process.last_refused = Some(principal.clone());
        Err(OutOfMemory::Process {
            principal: principal.clone(),
            limit: backstop.limit,
        })
    }

    /// Returns the real memory of the process.
    pub fn process(&self) -> ProcessUsage {
        let Some(Backstop { heap, limit }) = self.backstop else {
            return ProcessUsage::default();
        };
        let mut books = self.books();
        books.compare_with_heap(0);
        ProcessUsage {
            heap: heap.allocated(),
            used: heap.used(),
            limit,
            ..books.process.clone()
        }
    }

    /// Returns an empty reservation.
    pub fn reservation(&self, pool: Pool, principal: Principal) -> Reservation {
        Reservation {
            ledger: self.clone(),
            pool,
            principal,
            bytes: 0,
        }
    }

    /// Returns an empty reservation for a query or subscription.
    pub fn for_request(&self, principal: &Principal) -> Reservation {
        self.reservation(Pool::Requests, principal.clone())
    }

    /// Returns the total.
    pub fn total(&self) -> usize {
        self.books().total
    }

    /// Returns the total that fits what the node records and evaluates, with `added` more bytes of series.
    /// It leaves room for half as much again, which a node of three needs when another fails.
    pub fn total_needed(&self, added: usize) -> usize {
        let mut sum = 0;
        let mut total = 0;
        for pool in Pool::ALL.into_iter().filter(|pool| !pool.terms().is_capped) {
            let used = self.usage(pool).used + if pool == Pool::Series { added } else { 0 };
            sum += used;
            total = total.max(used * 100 / pool.terms().ceiling_percent);
        }
        // Together they get no more than series alone, so that the guarantees of the others remain.
        total.max(sum * 100 / Pool::Series.terms().ceiling_percent) * 3 / 2
    }

    /// Returns a limit with which [`Ledger::within`] has at least this total, and the default one.
    pub fn limit_for(total: usize) -> usize {
        total.max(DEFAULT_TOTAL) + UNCOUNTED_BYTES.max(total.div_ceil(3))
    }

    /// Returns the state of a pool.
    pub fn usage(&self, pool: Pool) -> PoolUsage {
        let books = self.books();
        let account = &books.accounts[pool as usize];
        PoolUsage {
            pool,
            used: account.used,
            guaranteed: books.guaranteed(pool),
            limit: books.limit(pool),
            refused: account.refused,
            last_refused: account.last_refused.clone(),
        }
    }

    /// Every change leaves the books consistent, so a panic elsewhere does not matter.
    fn books(&self) -> MutexGuard<'_, Books> {
        self.books.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The ledger under the packaged unit's limit.
impl Default for Ledger {
    fn default() -> Ledger {
        Ledger::new(DEFAULT_TOTAL)
    }
}

/// Memory that one principal holds in one pool. Keep it next to the data that it accounts for,
/// because dropping it returns the bytes.
#[derive(Debug)]
pub struct Reservation {
    ledger: Ledger,
    pool: Pool,
    principal: Principal,
    bytes: usize,
}

impl Reservation {
    /// Returns the bytes that it holds.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds `bytes`.
    ///
    /// # Errors
    ///
    /// Fails, and changes nothing, if the principal would exceed its share of the pool, or if the
    /// process is too near its limit.
    pub fn grow(&mut self, bytes: usize) -> Result<(), OutOfMemory> {
        if bytes > 0 && self.pool.trust().is_some() {
            self.ledger.admit(&self.principal)?;
        }
        let mut books = self.ledger.books();
        books.compare_with_heap(0);
        let limit = books.limit(self.pool);
        let guaranteed = books.guaranteed(self.pool);
        let account = &mut books.accounts[self.pool as usize];
        let free = limit.saturating_sub(account.used);
        // Clients can be invented, so only the work of administrators has a part of the guarantee.
        let is_guaranteed = !matches!(Trust::of(&self.principal), Some(Trust::Guest | Trust::User))
            && account.held_by(&self.principal) + bytes
                <= equal_part(guaranteed, account.principals.len());
        if bytes > 0 && !is_guaranteed && !account.has_room(&self.principal, bytes, free) {
            account.note_refusal(&self.principal);
            return Err(OutOfMemory::Share {
                pool: self.pool,
                principal: self.principal.clone(),
                share: (free + account.held_by(&self.principal)) / 2,
            });
        }
        account.change(&self.principal, 0, bytes);
        self.bytes += bytes;
        Ok(())
    }

    /// Returns up to `bytes` to the pool.
    pub fn shrink(&mut self, bytes: usize) {
        self.set(self.bytes.saturating_sub(bytes));
    }

    /// Grows or shrinks to `bytes`.
    ///
    /// # Errors
    ///
    /// See [`Reservation::grow`].
    pub fn resize(&mut self, bytes: usize) -> Result<(), OutOfMemory> {
        if bytes > self.bytes {
            return self.grow(bytes - self.bytes);
        }
        self.set(bytes);
        Ok(())
    }

    /// Records `bytes` that are already in use, whether or not they fit.
    pub fn set(&mut self, bytes: usize) {
        if bytes != self.bytes {
            let mut books = self.ledger.books();
            books.compare_with_heap(bytes.saturating_sub(self.bytes));
            let account = &mut books.accounts[self.pool as usize];
            account.change(&self.principal, self.bytes, bytes);
            self.bytes = bytes;
        }
    }

    /// Returns what it could hold if it took all that is free in its pool. This is for a holder that
    /// divides its memory among principals by itself.
    pub fn limit(&self) -> usize {
        let books = self.ledger.books();
        let others = books.accounts[self.pool as usize].used - self.bytes;
        books.limit(self.pool).saturating_sub(others)
    }

    /// Returns what each of `holders` may have in any case, for a holder that divides its memory by itself.
    pub fn guaranteed_part(&self, holders: usize) -> usize {
        equal_part(self.ledger.books().guaranteed(self.pool), holders)
    }

    /// Records that the holder has refused or dropped something of `principal` for lack of memory.
    pub fn note_refusal(&self, principal: &Principal) {
        self.ledger.books().accounts[self.pool as usize].note_refusal(principal);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.set(0);
    }
}

impl Books {
    fn guaranteed(&self, pool: Pool) -> usize {
        self.part(pool, pool.terms().guaranteed_percent)
    }

    fn limit(&self, pool: Pool) -> usize {
        let others = Pool::ALL.into_iter().filter(|other| *other != pool);
        let taken: usize = others.map(|other| self.taken_by(other)).sum();
        let ceiling = self.part(pool, pool.terms().ceiling_percent);
        let mut limit = self.total.saturating_sub(taken);
        if let Some((backstop, trust)) = self.backstop.zip(pool.trust()) {
            limit = limit.min(backstop.limit_for(trust, self.accounts[pool as usize].used));
        }
        limit.clamp(self.guaranteed(pool), ceiling)
    }

    /// Compares the accounts with the heap's peak since they last changed. `reported` bytes are about to be added.
    fn compare_with_heap(&mut self, reported: usize) {
        if let Some(backstop) = self.backstop {
            let counted: usize = self.accounts.iter().map(|account| account.used).sum();
            let uncounted = backstop.heap.take_peak().saturating_sub(counted + reported);
            self.process.uncounted_peak = self.process.uncounted_peak.max(uncounted);
        }
    }

    fn taken_by(&self, pool: Pool) -> usize {
        self.accounts[pool as usize].used.max(self.guaranteed(pool))
    }

    fn part(&self, pool: Pool, percent: usize) -> usize {
        let whole = match pool.terms().is_capped {
            true => self.total.min(DEFAULT_TOTAL),
            false => self.total,
        };
        (whole as u64 * percent as u64 / 100) as usize
    }
}

impl Account {
    fn has_room(&self, principal: &Principal, bytes: usize, free: usize) -> bool {
        let Some(free) = free.checked_sub(bytes) else {
            return false;
        };
        let by_peer = principal.peer().and_then(|peer| self.peers.get(&peer));
        self.held_by(principal) + bytes <= free
            && by_peer.is_none_or(|held| held + bytes <= free * PEER_FACTOR)
    }

    fn held_by(&self, principal: &Principal) -> usize {
        self.principals.get(principal).copied().unwrap_or(0)
    }

    fn change(&mut self, principal: &Principal, removed: usize, added: usize) {
        self.used = self.used - removed + added;
        change_entry(&mut self.principals, principal, removed, added);
        if let Some(peer) = principal.peer() {
            change_entry(&mut self.peers, &peer, removed, added);
        }
    }

    fn note_refusal(&mut self, principal: &Principal) {
        self.refused += 1;
        self.last_refused = Some(principal.clone());
    }
}

/// Divides a pool's guarantee among its holders and a newcomer, each of which leaves as much free as it takes.
fn equal_part(guaranteed: usize, holders: usize) -> usize {
    guaranteed / 2 / (holders + 1)
}

/// Changes the bytes of `key`. Keys without any have no entry.
fn change_entry<K: Clone + Ord>(
    map: &mut BTreeMap<K, usize>,
    key: &K,
    removed: usize,
    added: usize,
) {
    match map.get_mut(key) {
        Some(held) if *held + added > removed => *held = *held + added - removed,
        Some(_) => drop(map.remove(key)),
        None if added > 0 => drop(map.insert(key.clone(), added)),
        None => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn needed_limit_has_room_for_half_as_many_series_again() {
        static HEAP: Heap = Heap::new();
        for bytes in [MIB, 130 * MIB, 1300 * MIB] {
            let limit = Ledger::limit_for(Ledger::new(DEFAULT_TOTAL).total_needed(bytes));
            let room = Ledger::within(Some(limit), usize::MAX, &HEAP)
                .usage(Pool::Series)
                .limit;
            assert!(room >= bytes * 3 / 2 && (room < bytes * 2 || limit == 256 * MIB));
        }
    }

    fn exhaust(ledger: &Ledger, principal: Principal) -> Reservation {
        let mut reservation = ledger.reservation(Pool::Requests, principal);
        while reservation.grow(MIB).is_ok() {}
        reservation
    }

    fn fill(ledger: &Ledger, pool: Pool) -> Reservation {
        let mut reservation = ledger.reservation(pool, Principal::Daemon);
        reservation.set(reservation.limit());
        reservation
    }

    #[test]
    fn each_principal_leaves_room_for_the_next() {
        let ledger = Ledger::default();
        let held = ["a", "a", "b", "c"].map(|user| exhaust(&ledger, user.into()));
        assert_eq!(held.each_ref().map(|r| r.bytes / MIB), [32, 0, 16, 8]);

        drop(held);
        let usage = ledger.usage(Pool::Requests);
        assert_eq!((usage.used, usage.refused), (0, 4));
        assert_eq!(usage.last_refused, Some("c".into()));
        let account = &ledger.books().accounts[Pool::Requests as usize];
        assert!(account.principals.is_empty());
    }

    #[test]
    fn small_rule_has_room_in_a_pool_that_a_flood_has_overdrawn() {
        let ledger = Ledger::default();
        let [mut flood, mut rule, mut user] =
            ["rule:flood", "rule:disk", "ann"].map(|name| ledger.for_request(&name.into()));
        flood.set(ledger.total());
        assert!(flood.grow(1).is_err() && user.grow(1).is_err());
        assert!(rule.grow(MIB).is_ok() && rule.grow(MIB).is_err());
    }

    #[test]
    fn member_cannot_take_everything_by_inventing_clients() {
        let ledger = Ledger::default();
        let remote = |user: &str| Principal::through(NodeId([1; 32]), Some(user.into()));
        let held = ["a", "b", "c"].map(|user| exhaust(&ledger, remote(user)));
        assert_eq!(held.each_ref().map(|r| r.bytes / MIB), [32, 16, 0]);
        assert_eq!(exhaust(&ledger, "d".into()).bytes, 8 * MIB);
    }

    #[test]
    fn full_pools_stay_within_the_total_and_keep_their_guarantees() {
        for first in 0..Pool::ALL.len() {
            let ledger = Ledger::default();
            let mut pools = Pool::ALL;
            pools.rotate_left(first);
            let held = pools.map(|pool| fill(&ledger, pool));

            let sum: usize = held.iter().map(Reservation::bytes).sum();
            assert!(sum <= ledger.total());
            for usage in pools.map(|pool| ledger.usage(pool)) {
                assert!(usage.used >= usage.guaranteed, "{usage:?}");
            }
        }
    }

    #[test]
    fn uncounted_memory_stops_the_least_trusted_work_first() {
        static HEAP: Heap = Heap::new();
        let ledger = Ledger::within(Some(100 * MIB), usize::MAX, &HEAP);
        let alerts_limit = ledger.usage(Pool::Alerts).limit;
        let principals =
            ["(anonymous)", "ann", "source:web", "rule:disk", "(host)"].map(Principal::from);
        for (used, refused) in [(70, 0), (78, 1), (85, 2), (99, 3), (70, 0)] {
            HEAP.set_resident(used * MIB);
            for (index, principal) in principals.iter().enumerate() {
                assert_eq!(
                    ledger.for_request(principal).grow(1).is_err(),
                    index < refused,
                    "{principal} at {used}"
                );
            }
            let series = ledger.usage(Pool::Series);
            assert_eq!(series.limit == series.guaranteed, refused == 3);
            assert_eq!(ledger.usage(Pool::Alerts).limit, alerts_limit);
        }
        assert_eq!(ledger.process().refused, 6);
    }

    #[test]
    fn brief_allocation_is_compared_with_what_was_charged_at_the_time() -> Result<(), OutOfMemory> {
        static HEAP: Heap = Heap::new();
        let ledger = Ledger::within(Some(256 * MIB), usize::MAX, &HEAP);
        for (charged, allocated) in [(20, 21), (2, 9), (30, 0)] {
            let mut memory = ledger.for_request(&Principal::ANONYMOUS);
            memory.grow(charged * MIB)?;
            HEAP.add(allocated * MIB);
            HEAP.remove(allocated * MIB);
        }
        assert_eq!(ledger.process().uncounted_peak, 7 * MIB);
        Ok(())
    }

    #[test]
    fn total_follows_the_limit_of_the_cgroup() {
        static HEAP: Heap = Heap::new();
        let total = |limit: Option<usize>, machine: usize| {
            Ledger::within(limit.map(|limit| limit * MIB), machine * MIB, &HEAP).total() / MIB
        };
        assert_eq!(total(Some(256), 8192), DEFAULT_TOTAL / MIB);
        assert_eq!(total(Some(64), 8192), 16);
        assert_eq!(total(Some(4096), 8192), 3072);
        assert_eq!(total(None, 2048), 256);
        assert_eq!(total(Some(1 << 20), 65_536), 1024);
    }
}
