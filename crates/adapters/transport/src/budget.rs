//! Bounds the memory that peers make this process hold.
//!
//! Every connection has a [`Meter`], and whatever is kept for it holds a [`Charge`]. Nothing waits
//! for memory, and a full budget refuses nobody: either would let a peer that holds the budget lock
//! out the others. Instead, connections of the heaviest user are closed until the rest fits.

use crate::directory::Directory;
use crate::limits::{
    CONNECTION_BYTES, EVICTED_BYTES_MAX, GUEST_DIVISOR, MEMBER_ALLOWANCE, MEMBER_DIVISOR,
    SLOT_BYTES, WEIGHT_AGE_MAX,
};
use bytes::Bytes;
use parking_lot::Mutex;
use peermon_model::memory::{self, Pool, Reservation};
use peermon_model::{NodeId, Principal};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// All peers that have not proved membership.
pub(crate) const GUESTS: Principal = Principal::ANONYMOUS;
/// All members that the table does not list. One member can create any number of these.
pub(crate) const UNLISTED: Principal = Principal::Peer(NodeId([0xff; 32]));

/// Returns whom a member's connections are charged to.
pub(crate) fn member(directory: &dyn Directory, peer: NodeId) -> Principal {
    match directory.target(peer) {
        Ok(_) => Principal::Peer(peer),
        Err(_) => UNLISTED,
    }
}

/// Returns how much of the `bytes` of `owner` can be taken away to keep the pool within its limit.
fn beyond_allowance(owner: &Principal, bytes: usize) -> usize {
    if *owner == GUESTS || *owner == UNLISTED {
        return bytes;
    }
    bytes.saturating_sub(MEMBER_ALLOWANCE)
}

/// Makes the peer connections of this process draw on `memory`.
pub(crate) fn draw_on(memory: &memory::Ledger) {
    let accounts = accounts();
    let mut accounts = accounts.lock();
    let mut reservation = memory.reservation(Pool::Connections, Principal::Daemon);
    reservation.set(accounts.memory.bytes());
    accounts.memory = reservation;
}

/// The memory and tasks of one connection. Clones refer to the same connection.
#[derive(Clone)]
pub(crate) struct Meter(Arc<Handle>);

struct Handle {
    accounts: Arc<Mutex<Accounts>>,
    id: u64,
    closed: CancellationToken,
}

impl Meter {
    /// Charges for a new connection. `closed` is cancelled if it is evicted.
    pub(crate) fn open(
        owner: Principal,
        source: Option<IpAddr>,
        closed: CancellationToken,
    ) -> Meter {
        let accounts = accounts();
        let id = accounts.lock().insert(Usage {
            owner,
            source,
            opened: Instant::now(),
            closed: closed.clone(),
            bytes: 0,
            charges: 0,
            charges_peak: 0,
        });
        let meter = Meter(Arc::new(Handle {
            accounts,
            id,
            closed,
        }));
        meter.grow(CONNECTION_BYTES).ok();
        meter
    }

    /// Moves the connection and its charges to another budget.
    pub(crate) fn set_owner(&self, owner: Principal) {
        let mut accounts = self.0.accounts.lock();
        if let Some(usage) = accounts.remove(self.0.id) {
            let enforced = owner.clone();
            accounts.attach(self.0.id, Usage { owner, ..usage });
            accounts.enforce(&enforced);
        }
    }

    /// Charges for `bytes` until the result is dropped. Fails if the connection is evicted.
    pub(crate) fn charge(&self, bytes: usize) -> io::Result<Charge> {
        let slot = self.0.accounts.lock().add_charge(self.0.id);
        let charge = Charge {
            meter: self.clone(),
            bytes,
        };
        self.grow(bytes + slot)?;
        Ok(charge)
    }

    /// Charges for `bytes` until the connection closes. Fails if it is evicted.
    pub(crate) fn grow(&self, bytes: usize) -> io::Result<()> {
        let mut accounts = self.0.accounts.lock();
        if let Some(owner) = accounts.resize(self.0.id, 0, bytes) {
            accounts.enforce(&owner);
        }
        if accounts.connections.contains_key(&self.0.id) {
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
        !self.0.accounts.lock().connections.contains_key(&self.0.id)
    }

    /// Waits until evicted connections have dropped their data, which they do when they next run.
    pub(crate) async fn wait_for_evictions(&self) {
        while self.0.accounts.lock().evicted_bytes > EVICTED_BYTES_MAX {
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
        peermon_platform::spawn(closed.run_until_cancelled_owned(Box::pin(task)))
    }

    /// Increments a counter that [`take_counts`] returns.
    pub(crate) fn count(&self, name: &'static str) {
        self.0.accounts.lock().count(name);
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.accounts.lock().remove(self.id);
    }
}

/// Memory that counts towards a connection's budget until this is dropped.
pub(crate) struct Charge {
    meter: Meter,
    bytes: usize,
}

impl Drop for Charge {
    fn drop(&mut self) {
        let Handle { accounts, id, .. } = &*self.meter.0;
        accounts.lock().remove_charge(*id, self.bytes);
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
    std::mem::take(&mut accounts().lock().counts)
}

/// Returns the accounts of the process, which [`crate::call_once`] shares with the transport.
#[cfg(not(test))]
fn accounts() -> Arc<Mutex<Accounts>> {
    type Process = (
        Option<Arc<dyn peermon_platform::Machine>>,
        Arc<Mutex<Accounts>>,
    );
    // Each daemon of a simulation counts as a process. Keeping its machine keeps the address unique.
    static PROCESSES: Mutex<BTreeMap<Option<usize>, Process>> = Mutex::new(BTreeMap::new());
    let machine = peermon_platform::simulated();
    let address = machine.as_ref().map(|one| Arc::as_ptr(one).addr());
    Arc::clone(
        &PROCESSES
            .lock()
            .entry(address)
            .or_insert_with(|| (machine, Arc::default()))
            .1,
    )
}

/// Returns the accounts of the current test.
#[cfg(test)]
fn accounts() -> Arc<Mutex<Accounts>> {
    thread_local!(static ACCOUNTS: Arc<Mutex<Accounts>> = Arc::default());
    ACCOUNTS.with(Arc::clone)
}

struct Accounts {
    connections: HashMap<u64, Usage>,
    accounts: HashMap<Principal, Account>,
    /// The bytes of all accounts.
    memory: Reservation,
    /// The sum of [`beyond_allowance`] over all accounts.
    shared_bytes: usize,
    /// Held by evicted connections whose tasks have not run since.
    evicted_bytes: usize,
    counts: BTreeMap<&'static str, u64>,
    next_id: u64,
}

impl Default for Accounts {
    fn default() -> Self {
        Accounts {
            connections: HashMap::new(),
            accounts: HashMap::new(),
            memory: memory::Ledger::default().reservation(Pool::Connections, Principal::Daemon),
            shared_bytes: 0,
            evicted_bytes: 0,
            counts: BTreeMap::new(),
            next_id: 0,
        }
    }
}

#[derive(Default)]
struct Account {
    bytes: usize,
    connections: BTreeSet<u64>,
}

struct Usage {
    owner: Principal,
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

impl Accounts {
    fn insert(&mut self, usage: Usage) -> u64 {
        self.next_id += 1;
        self.attach(self.next_id, usage);
        self.next_id
    }

    fn attach(&mut self, id: u64, usage: Usage) {
        let account = self.accounts.entry(usage.owner.clone()).or_default();
        account.connections.insert(id);
        self.resize_account(&usage.owner, 0, usage.bytes);
        self.connections.insert(id, usage);
    }

    fn remove(&mut self, id: u64) -> Option<Usage> {
        let usage = self.connections.remove(&id)?;
        let account = self.resize_account(&usage.owner, usage.bytes, 0);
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
    fn resize(&mut self, id: u64, removed: usize, added: usize) -> Option<Principal> {
        let usage = self.connections.get_mut(&id)?;
        usage.bytes = usage.bytes - removed + added;
        let owner = usage.owner.clone();
        self.resize_account(&owner, removed, added);
        Some(owner)
    }

    fn resize_account(&mut self, owner: &Principal, removed: usize, added: usize) -> &mut Account {
        self.memory.set(self.memory.bytes() - removed + added);
        let account = self.accounts.entry(owner.clone()).or_default();
        self.shared_bytes -= beyond_allowance(owner, account.bytes);
        account.bytes = account.bytes - removed + added;
        self.shared_bytes += beyond_allowance(owner, account.bytes);
        account
    }

    /// Evicts connections until `owner` is within its part of the pool, and the pool within its limit.
    fn enforce(&mut self, owner: &Principal) {
        let limit = self.memory.limit();
        let divisor = if *owner == GUESTS {
            GUEST_DIVISOR
        } else {
            MEMBER_DIVISOR
        };
        while self
            .accounts
            .get(owner)
            .is_some_and(|account| account.bytes > limit / divisor)
        {
            self.evict(owner);
        }
        while self.shared_bytes > limit {
            let accounts = self.accounts.iter();
            let largest =
                accounts.max_by_key(|(owner, account)| beyond_allowance(owner, account.bytes));
            let largest = largest.expect("an account holds the bytes").0.clone();
            self.evict(&largest);
        }
    }

    /// Closes the heaviest connection from the owner's heaviest address.
    fn evict(&mut self, owner: &Principal) {
        let now = Instant::now();
        let ids = &self.accounts[owner].connections;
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
        tracing::debug!(%owner, bytes, "closing a peer connection to free memory");
        closed.cancel();
        self.memory.note_refusal(owner);
        self.count(match owner {
            Principal::Guest(_) => "peer.dropped.guest_memory",
            _ => "peer.dropped.member_memory",
        });

        // This task runs after those that the cancellation has woken.
        self.evicted_bytes += bytes;
        peermon_platform::spawn(async move { accounts().lock().evicted_bytes -= bytes });
    }

    fn count(&mut self, name: &'static str) {
        *self.counts.entry(name).or_default() += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::{MEMBER_BUDGET, MEMBERS_BUDGET};
    use std::time::Duration;

    const MIB: usize = 1 << 20;

    fn open(owner: Principal, host: u8) -> Meter {
        let source = Some([10, 0, 0, host].into());
        Meter::open(owner, source, CancellationToken::new())
    }

    fn member(number: u16) -> Principal {
        let mut id = [0; 32];
        id[..2].copy_from_slice(&number.to_le_bytes());
        Principal::Peer(NodeId(id))
    }

    #[tokio::test(start_paused = true)]
    async fn slow_guests_make_room_for_a_larger_fast_one() -> io::Result<()> {
        let slow: Vec<_> = (0..14).map(|host| open(GUESTS, host)).collect();
        for meter in &slow {
            meter.grow(MIB)?;
        }
        tokio::time::advance(Duration::from_secs(1)).await;

        let joining = open(GUESTS, 99);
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
        meters[1].grow(MEMBERS_BUDGET - MEMBER_BUDGET - 2 * MIB)?;
        meters[2].grow(16 * MIB)?;

        let closed = meters.each_ref().map(|meter| meter.closed().is_cancelled());
        assert_eq!(closed, [true, false, false]);
        Ok(())
    }

    #[tokio::test]
    async fn largest_cluster_fits_beside_a_member_with_many_keys() -> io::Result<()> {
        let both_directions = (0..4_000).map(|index| open(member(index / 2), 1));
        let honest: Vec<_> = both_directions.chain([open(UNLISTED, 1)]).collect();
        let hostile: Vec<_> = (0..1_000).map(|_| open(UNLISTED, 2)).collect();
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
        let meter = open(GUESTS, 0);
        let mut buffer = Buffer::new(&meter)?;
        buffer.extend(&vec![0; MIB], MIB)?;
        meter.set_owner(member(1));
        drop(meter);
        assert!(accounts().lock().shared_bytes > 0);

        drop(buffer);
        assert!(accounts().lock().accounts.is_empty());
        assert_eq!(accounts().lock().shared_bytes, 0);
        Ok(())
    }
}
