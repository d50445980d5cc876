//! Divides the server's resources among clients, so that none can lock out another.

use crate::limits;
use parking_lot::Mutex;
use peermon_model::Principal;
use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Instant;
use tokio::sync::{Notify, Semaphore};

/// What one client may have in progress.
pub(crate) struct Quota {
    /// All open streams.
    pub(crate) streams: Arc<Semaphore>,
    pub(crate) streams_max: usize,
    /// The streams that follow the whole cluster table.
    pub(crate) table_streams: Arc<Semaphore>,
    /// Work on worker threads.
    pub(crate) calls: Arc<Semaphore>,
    /// The response to `/metrics` that is being built.
    pub(crate) scrape: Arc<Semaphore>,
    /// Requests to the Prometheus API.
    pub(crate) queries: Arc<Semaphore>,
    /// Request bodies being received.
    pub(crate) uploads: Semaphore,
}

/// The quotas of the clients that have requests in progress.
#[derive(Default)]
pub(crate) struct Quotas(Mutex<HashMap<Principal, Weak<Quota>>>);

impl Quotas {
    pub(crate) fn get(&self, client: &Principal) -> Arc<Quota> {
        let client = match client {
            Principal::Guest(Some(address)) => &Principal::guest(*address),
            client => client,
        };
        let mut quotas = self.0.lock();
        if let Some(quota) = quotas.get(client).and_then(Weak::upgrade) {
            return quota;
        }

        let streams_max = match client {
            Principal::User(_) => limits::UNIX_STREAMS_MAX,
            _ => limits::TCP_STREAMS_MAX,
        };
        let quota = Arc::new(Quota {
            streams: Arc::new(Semaphore::new(streams_max)),
            streams_max,
            table_streams: Arc::new(Semaphore::new(limits::SUBSCRIBERS_MAX)),
            calls: Arc::new(Semaphore::new(limits::CALLS_MAX)),
            scrape: Arc::new(Semaphore::new(1)),
            queries: Arc::new(Semaphore::new(limits::QUERIES_MAX)),
            uploads: Semaphore::new(limits::UPLOADS_MAX),
        });
        quotas.retain(|_, quota| quota.strong_count() > 0);
        quotas.insert(client.clone(), Arc::downgrade(&quota));
        quota
    }
}

/// A bounded set of open connections.
///
/// When the set is full, the client that holds the most connections loses one. That frees no place
/// if the client has left data unread on a Unix socket. The set then grows into a reserve of half
/// its capacity, and refuses the users who already hold their share of that.
pub(crate) struct Connections {
    capacity: usize,
    slots: Mutex<Vec<Weak<Slot>>>,
}

/// A connection's place in [`Connections`]. Dropping it frees the place.
pub(crate) struct Slot {
    usage: Mutex<Usage>,
    evicted: Notify,
}

#[derive(Clone)]
struct Usage {
    client: Principal,
    busy: bool,
    since: Instant,
    phase: Phase,
}

#[derive(Clone, Copy, PartialEq)]
enum Phase {
    Open,
    /// The connection is about to close, so it no longer counts.
    Evicted,
    /// The server has ended the connection, but the kernel still holds data for the client.
    Unread,
}

impl Connections {
    pub(crate) fn new(capacity: usize) -> Connections {
        Connections {
            capacity,
            slots: Mutex::default(),
        }
    }

    /// Adds a connection, evicting another one if the set is full. Returns `None` if it is refused.
    pub(crate) fn admit(&self, client: Principal) -> Option<Arc<Slot>> {
        let mut slots = self.slots.lock();
        slots.retain(|slot| slot.strong_count() > 0);
        if slots.len() >= self.capacity {
            let mut open: Vec<_> = slots.iter().filter_map(Weak::upgrade).collect();
            open.retain(|slot| slot.usage.lock().phase != Phase::Evicted);
            let usages: Vec<_> = open.iter().map(|slot| slot.usage.lock().clone()).collect();
            if usages.len() > self.capacity && !self.reserve_admits(&client, &usages) {
                return None;
            }
            if usages.len() >= self.capacity
                && let Some(index) = choose_eviction(&usages)
            {
                open[index].evict();
            }
        }

        let slot = Arc::new(Slot {
            usage: Mutex::new(Usage {
                client,
                busy: false,
                since: Instant::now(),
                phase: Phase::Open,
            }),
            evicted: Notify::new(),
        });
        slots.push(Arc::downgrade(&slot));
        Some(slot)
    }

    /// Returns whether `client` holds less than its share of what is left of the reserve.
    fn reserve_admits(&self, client: &Principal, usages: &[Usage]) -> bool {
        let reserve = self.capacity / 2;
        let is_root = *client == Principal::User("0".into());
        // One person can have many user IDs, and must not be able to lock out root with them.
        let free = if is_root {
            reserve
        } else {
            (self.capacity + reserve).saturating_sub(usages.len())
        };
        let held = usages.iter().filter(|usage| usage.client == *client);
        held.count() * limits::RESERVE_SHARES < free
    }
}

impl Slot {
    /// Records who uses the connection, and whether a request or stream is in progress.
    pub(crate) fn update(&self, client: Principal, busy: bool) {
        let mut usage = self.usage.lock();
        usage.client = client;
        usage.busy = busy;
        usage.since = Instant::now();
    }

    /// Records that the connection has ended, and that only its client can free its place.
    pub(crate) fn mark_unread(&self) {
        self.usage.lock().phase = Phase::Unread;
    }

    /// Returns the client that last used the connection.
    pub(crate) fn client(&self) -> Principal {
        self.usage.lock().client.clone()
    }

    /// Closes the connection.
    pub(crate) fn evict(&self) {
        let mut usage = self.usage.lock();
        if usage.phase == Phase::Open {
            usage.phase = Phase::Evicted;
            self.evicted.notify_one();
        }
    }

    /// Waits until the connection must be closed.
    pub(crate) async fn evicted(&self) {
        self.evicted.notified().await;
    }
}

/// Returns the index of the oldest connection of the largest client, preferring idle ones.
fn choose_eviction(usages: &[Usage]) -> Option<usize> {
    let mut held = HashMap::<&Principal, usize>::new();
    for usage in usages {
        *held.entry(&usage.client).or_default() += 1;
    }

    // An attacker may have many addresses, so half of the set is reserved for token holders.
    let is_anonymous = |usage: &&Usage| matches!(usage.client, Principal::Guest(_));
    let mostly_anonymous = usages.iter().filter(is_anonymous).count() * 2 > usages.len();
    // If almost all connections were busy, preferring idle ones would evict each new connection
    // before it could send its request.
    let prefer_idle = usages.iter().filter(|usage| !usage.busy).count() * 2 > usages.len();

    usages
        .iter()
        .enumerate()
        .filter(|(_, usage)| !mostly_anonymous || is_anonymous(usage))
        .max_by_key(|(_, usage)| {
            (
                held[&usage.client],
                usage.phase == Phase::Open,
                prefer_idle && !usage.busy,
                Reverse(usage.since),
            )
        })
        .map(|(index, _)| index)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    /// Each character is a connection, oldest first. A letter is a token, in upper case if the
    /// connection is busy, and a digit is an address.
    fn evicted(connections: &str) -> Option<usize> {
        let start = Instant::now();
        let usage = |(name, age): (char, u64)| Usage {
            client: match name {
                '0'..='9' => Principal::guest([10, 0, 0, name as u8].into()),
                _ => Principal::Token(name.to_lowercase().to_string().into()),
            },
            busy: name.is_uppercase(),
            since: start + Duration::from_secs(age),
            phase: Phase::Open,
        };
        choose_eviction(&connections.chars().zip(0..).map(usage).collect::<Vec<_>>())
    }

    #[test]
    fn largest_client_loses_its_oldest_idle_connection() {
        assert_eq!(evicted("aBbb"), Some(2));
        assert_eq!(evicted("aBBB"), Some(1));
    }

    #[test]
    fn new_connection_survives_among_busy_ones() {
        assert_eq!(evicted("BBBb"), Some(0));
        assert_eq!(evicted("BBB1"), Some(0));
    }

    const CAPACITY: usize = 80;

    /// Opens connections whose responses stay unread, until one is refused.
    fn leave_unread(connections: &Connections, uid: u32) -> Vec<Arc<Slot>> {
        let admit = || connections.admit(Principal::User(uid.to_string().into()));
        let slots = std::iter::from_fn(admit).take(10 * CAPACITY);
        slots.inspect(|slot| slot.mark_unread()).collect()
    }

    #[test]
    fn unread_connections_keep_their_places() {
        let connections = Connections::new(CAPACITY);
        let first = leave_unread(&connections, 1000);
        assert_eq!(first.len(), CAPACITY + 1);
        assert_eq!(leave_unread(&connections, 1001).len(), 5);

        drop(first);
        assert_eq!(leave_unread(&connections, 1000).len(), CAPACITY + 1);
    }

    #[test]
    fn many_users_neither_exceed_the_reserve_nor_lock_out_root() {
        let connections = Connections::new(CAPACITY);
        let held = Vec::from_iter((1000..1100).flat_map(|uid| leave_unread(&connections, uid)));
        assert_eq!(held.len(), CAPACITY + CAPACITY / 2);
        assert_eq!(leave_unread(&connections, 0).len(), 5);
    }

    #[test]
    fn connections_that_can_be_evicted_cause_no_refusal() {
        let connections = Connections::new(CAPACITY);
        let admit = |_| connections.admit(Principal::User("1000".into()));
        let slots = Vec::from_iter((0..2 * CAPACITY).map(admit));
        assert!(slots.iter().all(Option::is_some));
    }

    #[test]
    fn loopback_addresses_share_one_quota() {
        let quotas = Quotas::default();
        let get = |last| quotas.get(&Principal::Guest(Some([127, 0, 0, last].into())));
        assert!(Arc::ptr_eq(&get(1), &get(9)));
    }

    #[test]
    fn many_addresses_do_not_displace_a_token() {
        assert_eq!(evicted("aa123"), Some(2));
    }
}
