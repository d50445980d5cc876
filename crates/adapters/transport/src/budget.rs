//! Bounds the memory that peers make this process hold.
//!
//! Every connection has a [`Meter`], and whatever is kept for it holds a [`Charge`]. Nothing waits
//! for memory, and a full budget refuses nobody: either would let a peer that holds the budget lock
//! out the others. Instead, connections of the heaviest user are closed until the rest fits.

use crate::directory::Directory;
use crate::limits::{
    CONNECTION_BYTES, EVICTED_BYTES_MAX, GUEST_BUDGET, MEMBER_ALLOWANCE, MEMBER_BUDGET,
    MEMBERS_BUDGET, SLOT_BYTES, WEIGHT_AGE_MAX,
};
use bytes::Bytes;
use parking_lot::Mutex;
use peermon_model::NodeId;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Whose budget a connection uses.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Owner {
    /// All peers that have not proved membership.
    Guests,
    /// All members that the table does not list. One member can create any number of these.
    Unlisted,
    /// A member in the table.
    Member(NodeId),
}

impl Owner {
    /// Returns the owner of a member's connections.
    pub(crate) fn member(directory: &dyn Directory, peer: NodeId) -> Owner {
        match directory.target(peer) {
            Ok(_) => Owner::Member(peer),
            Err(_) => Owner::Unlisted,
        }
    }

    fn budget(self) -> usize {
        match self {
            Owner::Guests => GUEST_BUDGET,
            Owner::Unlisted | Owner::Member(_) => MEMBER_BUDGET,
        }
    }

    /// Returns how much of its `bytes` count towards [`MEMBERS_BUDGET`].
    fn shared(self, bytes: usize) -> usize {
        match self {
            Owner::Guests => 0,
            Owner::Unlisted => bytes,
            Owner::Member(_) => bytes.saturating_sub(MEMBER_ALLOWANCE),
        }
    }
}

/// The memory and tasks of one connection. Clones refer to the same connection.
#[derive(Clone)]
pub(crate) struct Meter(Arc<Handle>);

struct Handle {
    ledger: Arc<Mutex<Ledger>>,
    id: u64,
    closed: CancellationToken,
}

impl Meter {
    /// Charges for a new connection. `closed` is cancelled if it is evicted.
    pub(crate) fn open(owner: Owner, source: Option<IpAddr>, closed: CancellationToken) -> Meter {
        let ledger = ledger();
        let id = ledger.lock().insert(Usage {
            owner,
            source,
            opened: Instant::now(),
            closed: closed.clone(),
            bytes: 0,
            charges: 0,
            charges_peak: 0,
        });
        let meter = Meter(Arc::new(Handle { ledger, id, closed }));
        meter.grow(CONNECTION_BYTES).ok();
        meter
    }

    /// Moves the connection and its charges to another budget.
    pub(crate) fn set_owner(&self, owner: Owner) {
        let mut ledger = self.0.ledger.lock();
        if let Some(usage) = ledger.remove(self.0.id) {
            ledger.attach(self.0.id, Usage { owner, ..usage });
            ledger.enforce(owner);
        }
    }

    /// Charges for `bytes` until the result is dropped. Fails if the connection is evicted.
    pub(crate) fn charge(&self, bytes: usize) -> io::Result<Charge> {
        let slot = self.0.ledger.lock().add_charge(self.0.id);
        let charge = Charge {
            meter: self.clone(),
            bytes,
        };
        self.grow(bytes + slot)?;
        Ok(charge)
    }

    /// Charges for `bytes` until the connection closes. Fails if it is evicted.
    pub(crate) fn grow(&self, bytes: usize) -> io::Result<()> {
        let mut ledger = self.0.ledger.lock();
        if let Some(owner) = ledger.resize(self.0.id, 0, bytes) {
            ledger.enforce(owner);
        }
        if ledger.connections.contains_key(&self.0.id) {
            Ok(())
        } else {
            Err(io::ErrorKind::OutOfMemory.into())
        }
    }

    /// Charges for `bytes` until the last reference to them is dropped.
    pub(crate) fn hold(&self, bytes: Vec<u8>) -> io::Result<Bytes> {
        let charge = self.charge(bytes.capacity())?;
        Ok(Bytes::from_owner(Buffer { bytes, charge }))
    }

    /// Returns whether the connection was closed to free memory.
    pub(crate) fn is_evicted(&self) -> bool {
        !self.0.ledger.lock().connections.contains_key(&self.0.id)
    }

    /// Waits until evicted connections have dropped their data, which they do when they next run.
    pub(crate) async fn wait_for_evictions(&self) {
        while self.0.ledger.lock().evicted_bytes > EVICTED_BYTES_MAX {
            tokio::task::yield_now().await;
        }
    }

    /// Returns the token that closes the connection.
    pub(crate) fn closed(&self) -> &CancellationToken {
        &self.0.closed
    }

    /// Starts a task that ends when the connection closes.
    pub(crate) fn spawn<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<Option<T>> {
        let closed = self.0.closed.clone();
        tokio::spawn(closed.run_until_cancelled_owned(Box::pin(task)))
    }

    /// Increments a counter that [`take_counts`] returns.
    pub(crate) fn count(&self, name: &'static str) {
        self.0.ledger.lock().count(name);
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.ledger.lock().remove(self.id);
    }
}

/// Memory that counts towards a connection's budget until this is dropped.
pub(crate) struct Charge {
    meter: Meter,
    bytes: usize,
}

impl Drop for Charge {
    fn drop(&mut self) {
        let Handle { ledger, id, .. } = &*self.meter.0;
        ledger.lock().remove_charge(*id, self.bytes);
    }
}

/// Bytes whose capacity is charged before it is allocated.
pub(crate) struct Buffer {
    bytes: Vec<u8>,
    charge: Charge,
}

impl Buffer {
    pub(crate) fn new(meter: &Meter) -> io::Result<Buffer> {
        Ok(Buffer {
            bytes: Vec::new(),
            charge: meter.charge(0)?,
        })
    }

    /// Appends `data`. Spare capacity is not allocated beyond `expected_max` bytes.
    pub(crate) fn extend(&mut self, data: &[u8], expected_max: usize) -> io::Result<()> {
        let length = self.bytes.len() + data.len();
        if length > self.charge.bytes {
            let capacity = (2 * self.charge.bytes).min(expected_max).max(length);
            self.charge.meter.grow(capacity - self.charge.bytes)?;
            self.charge.bytes = capacity;
            self.bytes.reserve_exact(capacity - self.bytes.len());
        }
        self.bytes.extend_from_slice(data);
        Ok(())
    }

    /// Returns the bytes, and ends the charge.
    pub(crate) fn into_vec(self) -> Vec<u8> {
        self.bytes
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Returns the counters of evictions and refusals, and resets them.
pub(crate) fn take_counts() -> BTreeMap<&'static str, u64> {
    std::mem::take(&mut ledger().lock().counts)
}

/// Returns the ledger of the process, which [`crate::call_once`] shares with the transport.
#[cfg(not(test))]
fn ledger() -> Arc<Mutex<Ledger>> {
    static LEDGER: std::sync::LazyLock<Arc<Mutex<Ledger>>> = std::sync::LazyLock::new(Arc::default);
    Arc::clone(&LEDGER)
}

/// Returns the ledger of the current test.
#[cfg(test)]
fn ledger() -> Arc<Mutex<Ledger>> {
    thread_local!(static LEDGER: Arc<Mutex<Ledger>> = Arc::default());
    LEDGER.with(Arc::clone)
}

#[derive(Default)]
struct Ledger {
    connections: HashMap<u64, Usage>,
    accounts: HashMap<Owner, Account>,
    /// The sum of [`Owner::shared`] over all accounts.
    shared_bytes: usize,
    /// Held by evicted connections whose tasks have not run since.
    evicted_bytes: usize,
    counts: BTreeMap<&'static str, u64>,
    next_id: u64,
}

#[derive(Default)]
struct Account {
    bytes: usize,
    connections: BTreeSet<u64>,
}

struct Usage {
    owner: Owner,
    /// `None` for a tunnel, or a connection that the pool dialled.
    source: Option<IpAddr>,
    opened: Instant,
    closed: CancellationToken,
    bytes: usize,
    charges: usize,
    charges_peak: usize,
}

impl Usage {
    /// Multiplies size by age, so that many small, slow connections go before a large, fast one.
    fn weight(&self, now: Instant) -> u128 {
        let age = (now - self.opened).min(WEIGHT_AGE_MAX);
        self.bytes as u128 * (age.as_millis() + 1)
    }
}

impl Ledger {
    fn insert(&mut self, usage: Usage) -> u64 {
        self.next_id += 1;
        self.attach(self.next_id, usage);
        self.next_id
    }

    fn attach(&mut self, id: u64, usage: Usage) {
        let account = self.accounts.entry(usage.owner).or_default();
        account.connections.insert(id);
        self.resize_account(usage.owner, 0, usage.bytes);
        self.connections.insert(id, usage);
    }

    fn remove(&mut self, id: u64) -> Option<Usage> {
        let usage = self.connections.remove(&id)?;
        let account = self.resize_account(usage.owner, usage.bytes, 0);
        account.connections.remove(&id);
        if account.connections.is_empty() {
            self.accounts.remove(&usage.owner);
        }
        Some(usage)
    }

    /// Returns the lasting cost of one more charge. See [`SLOT_BYTES`].
    fn add_charge(&mut self, id: u64) -> usize {
        let Some(usage) = self.connections.get_mut(&id) else {
            return 0;
        };
        usage.charges += 1;
        if usage.charges <= usage.charges_peak {
            return 0;
        }
        usage.charges_peak = usage.charges;
        SLOT_BYTES
    }

    fn remove_charge(&mut self, id: u64, bytes: usize) {
        if let Some(usage) = self.connections.get_mut(&id) {
            usage.charges -= 1;
            self.resize(id, bytes, 0);
        }
    }

    /// Returns the connection's owner, unless it has been evicted.
    fn resize(&mut self, id: u64, removed: usize, added: usize) -> Option<Owner> {
        let usage = self.connections.get_mut(&id)?;
        usage.bytes = usage.bytes - removed + added;
        let owner = usage.owner;
        self.resize_account(owner, removed, added);
        Some(owner)
    }

    fn resize_account(&mut self, owner: Owner, removed: usize, added: usize) -> &mut Account {
        let account = self.accounts.entry(owner).or_default();
        self.shared_bytes -= owner.shared(account.bytes);
        account.bytes = account.bytes - removed + added;
        self.shared_bytes += owner.shared(account.bytes);
        account
    }

    /// Evicts connections until `owner`, and all members together, are within their budgets.
    fn enforce(&mut self, owner: Owner) {
        while (self.accounts.get(&owner)).is_some_and(|account| account.bytes > owner.budget()) {
            self.evict(owner);
        }
        while self.shared_bytes > MEMBERS_BUDGET {
            let accounts = self.accounts.iter();
            let largest = accounts.max_by_key(|(owner, account)| owner.shared(account.bytes));
            let (&largest, _) = largest.expect("an account holds the bytes");
            self.evict(largest);
        }
    }

    /// Closes the heaviest connection from the owner's heaviest address.
    fn evict(&mut self, owner: Owner) {
        let now = Instant::now();
        let ids = &self.accounts[&owner].connections;
        let mut by_source = HashMap::<_, u128>::new();
        for usage in ids.iter().map(|id| &self.connections[id]) {
            *by_source.entry(usage.source).or_default() += usage.weight(now);
        }
        // Of equal connections this selects the last, so the oldest must come last.
        let heaviest = ids.iter().rev().copied().max_by_key(|id| {
            let usage = &self.connections[id];
            (by_source[&usage.source], usage.weight(now))
        });

        let usage = heaviest.and_then(|id| self.remove(id));
        let Usage { closed, bytes, .. } = usage.expect("an account has a connection");
        tracing::debug!(?owner, bytes, "closing a peer connection to free memory");
        closed.cancel();
        self.count(match owner {
            Owner::Guests => "peer.dropped.guest_memory",
            Owner::Unlisted | Owner::Member(_) => "peer.dropped.member_memory",
        });

        // This task runs after those that the cancellation has woken.
        self.evicted_bytes += bytes;
        tokio::spawn(async move { ledger().lock().evicted_bytes -= bytes });
    }

    fn count(&mut self, name: &'static str) {
        *self.counts.entry(name).or_default() += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    const MIB: usize = 1 << 20;

    fn open(owner: Owner, host: u8) -> Meter {
        let source = Some([10, 0, 0, host].into());
        Meter::open(owner, source, CancellationToken::new())
    }

    fn member(number: u16) -> Owner {
        let mut id = [0; 32];
        id[..2].copy_from_slice(&number.to_le_bytes());
        Owner::Member(NodeId(id))
    }

    #[tokio::test(start_paused = true)]
    async fn slow_guests_make_room_for_a_larger_fast_one() -> io::Result<()> {
        let slow: Vec<_> = (0..14).map(|host| open(Owner::Guests, host)).collect();
        for meter in &slow {
            meter.grow(MIB)?;
        }
        tokio::time::advance(Duration::from_secs(1)).await;

        let joining = open(Owner::Guests, 99);
        tokio::time::advance(Duration::from_millis(50)).await;
        joining.grow(8 * MIB)?;
        assert_eq!(slow.iter().filter(|meter| meter.is_evicted()).count(), 7);
        assert_eq!(take_counts(), [("peer.dropped.guest_memory", 7)].into());
        Ok(())
    }

    #[tokio::test]
    async fn largest_member_pays_when_all_exceed_the_total() -> io::Result<()> {
        let meters = [1, 2, 3].map(|number| open(member(number), 0));
        meters[0].grow(MEMBER_BUDGET - MIB)?;
        meters[1].grow(MEMBERS_BUDGET - MEMBER_BUDGET)?;
        meters[2].grow(16 * MIB)?;

        let closed = meters.each_ref().map(|meter| meter.closed().is_cancelled());
        assert_eq!(closed, [true, false, false]);
        Ok(())
    }

    #[tokio::test]
    async fn largest_cluster_fits_beside_a_member_with_many_keys() -> io::Result<()> {
        let both_directions = (0..4_000).map(|index| open(member(index / 2), 1));
        let honest: Vec<_> = both_directions.chain([open(Owner::Unlisted, 1)]).collect();
        let hostile: Vec<_> = (0..1_000).map(|_| open(Owner::Unlisted, 2)).collect();
        for meter in &honest {
            meter.grow(16 << 10)?;
        }

        assert!(!honest.iter().any(Meter::is_evicted));
        let remaining = hostile.iter().filter(|meter| !meter.is_evicted()).count();
        assert!(remaining * CONNECTION_BYTES <= MEMBER_BUDGET);
        Ok(())
    }

    #[tokio::test]
    async fn nothing_stays_charged_after_connections_close() -> io::Result<()> {
        let meter = open(Owner::Guests, 0);
        let mut buffer = Buffer::new(&meter)?;
        buffer.extend(&vec![0; MIB], MIB)?;
        meter.set_owner(member(1));
        drop(meter);
        assert!(ledger().lock().shared_bytes > 0);

        drop(buffer);
        assert!(ledger().lock().accounts.is_empty());
        assert_eq!(ledger().lock().shared_bytes, 0);
        Ok(())
    }
}
