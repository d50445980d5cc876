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
/// A new connection is never refused, because its client is not known until it has sent a request.
/// Instead, the client that holds the most connections loses one.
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
}

impl Connections {
    pub(crate) fn new(capacity: usize) -> Connections {
        Connections {
            capacity,
            slots: Mutex::default(),
        }
    }

    /// Adds a connection, evicting another one if the set is full.
    pub(crate) fn admit(&self, client: Principal) -> Arc<Slot> {
        let mut slots = self.slots.lock();
        slots.retain(|slot| slot.strong_count() > 0);
        if slots.len() >= self.capacity {
            let open: Vec<_> = slots.iter().filter_map(Weak::upgrade).collect();
            let usages: Vec<_> = open.iter().map(|slot| slot.usage.lock().clone()).collect();
            if let Some(index) = choose_eviction(&usages) {
                open[index].evict();
                slots.retain(|slot| slot.as_ptr() != Arc::as_ptr(&open[index]));
            }
        }

        let slot = Arc::new(Slot {
            usage: Mutex::new(Usage {
                client,
                busy: false,
                since: Instant::now(),
            }),
            evicted: Notify::new(),
        });
        slots.push(Arc::downgrade(&slot));
        slot
    }
}

impl Slot {
    /// Records who uses the connection, and whether a request or stream is in progress.
    pub(crate) fn update(&self, client: Principal, busy: bool) {
        *self.usage.lock() = Usage {
            client,
            busy,
            since: Instant::now(),
        };
    }

    /// Returns the client that last used the connection.
    pub(crate) fn client(&self) -> Principal {
        self.usage.lock().client.clone()
    }

    /// Closes the connection.
    pub(crate) fn evict(&self) {
        self.evicted.notify_one();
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
