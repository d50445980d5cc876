//! Gives subscriptions a thread, so that they cannot delay alerts, and shares it between their owners.
//!
//! Work is done in pieces. A piece waits until its owner, its peer and all subscriptions together
//! are within their shares, and is then charged the thread's CPU time, so that a busy machine
//! counts against nobody. Each share has a queue, so an owner's subscriptions take one turn together.

use parking_lot::Mutex;
use peermon_api::Error;
use peermon_model::NodeId;
use peermon_model::Principal;
use peermon_platform::Executor;
use peermon_runtime::Context;
use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The time after which work gives way to other tasks, where it can.
pub(crate) const SLICE: Duration = Duration::from_millis(2);
/// The burst lets a client open all of its subscriptions at once.
const OWNER: Limit = Limit {
    percent: 25,
    burst: Duration::from_secs(1),
};
/// A peer can invent users, so they also have a limit together.
const PEER: Limit = Limit {
    percent: 35,
    burst: Duration::from_secs(2),
};
/// Leaves half of the thread to deliveries and renewals, even over short periods.
const TOTAL: Limit = Limit {
    percent: 50,
    burst: Duration::from_millis(50),
};
/// An owner or peer that has been delayed for this long, without regaining its burst in between,
/// loses its subscriptions.
const DELAY_MAX: Duration = Duration::from_secs(10);

/// The CPU time for evaluating the subscriptions on this node.
pub(crate) struct CpuBudget {
    owners: Mutex<HashMap<Principal, Arc<Share>>>,
    peers: Mutex<HashMap<NodeId, Arc<Share>>>,
    total: Arc<Share>,
    evaluations: Arc<Turns>,
    /// For passing samples to clients, which may use any time that other tasks leave.
    pub(crate) deliveries: Turns,
    /// Runs while there are subscriptions. Tests in virtual time have none.
    thread: Option<Mutex<Weak<Executor>>>,
}

/// How time passes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Time {
    Real,
    Virtual,
}

impl CpuBudget {
    pub(crate) fn new(time: Time) -> Arc<CpuBudget> {
        let clock: CpuClock = match time {
            Time::Real => peermon_platform::clock::thread_time,
            Time::Virtual => || Duration::ZERO,
        };
        Arc::new(CpuBudget {
            thread: (time == Time::Real).then(Mutex::default),
            owners: Mutex::default(),
            peers: Mutex::default(),
            total: Share::new(TOTAL),
            evaluations: Arc::new(Turns::new(clock)),
            deliveries: Turns::new(clock),
        })
    }

    /// Returns a handle whose tasks run on the thread of subscriptions.
    pub(crate) fn context(&self, cx: &Context) -> Result<Context, Error> {
        let Some(mut known) = self.thread.as_ref().map(Mutex::lock) else {
            return Ok(cx.clone());
        };
        let thread = match known.upgrade() {
            Some(thread) => thread,
            None => Arc::new(Executor::start("subscriptions").map_err(|error| {
                Error::Unavailable(format!("cannot start a thread for subscriptions: {error}"))
            })?),
        };
        *known = Arc::downgrade(&thread);
        Ok(cx.on_thread(thread))
    }

    pub(crate) fn account(&self, owner: &Principal) -> Account {
        Account {
            owner: find_share(&self.owners, owner.clone(), OWNER),
            peer: owner.peer().map(|peer| find_share(&self.peers, peer, PEER)),
            total: Arc::clone(&self.total),
            turns: Arc::clone(&self.evaluations),
        }
    }
}

/// An unused share is kept until it is repaid, so that subscribing again gains nothing.
fn find_share<K: Hash + Eq>(
    shares: &Mutex<HashMap<K, Arc<Share>>>,
    key: K,
    limit: Limit,
) -> Arc<Share> {
    let mut shares = shares.lock();
    if !shares.contains_key(&key) {
        shares.retain(|_, share| Arc::strong_count(share) > 1 || !share.usage.lock().is_repaid());
    }
    Arc::clone(shares.entry(key).or_insert_with(|| Share::new(limit)))
}

/// The shares against which the work of one owner counts.
pub(crate) struct Account {
    owner: Arc<Share>,
    peer: Option<Arc<Share>>,
    total: Arc<Share>,
    turns: Arc<Turns>,
}

impl Account {
    /// Waits until the shares allow it, and runs one piece of work.
    pub(crate) async fn run<T>(&self, work: impl FnOnce() -> T) -> T {
        let _owner = self.owner.enter().await;
        let _peer = match &self.peer {
            Some(peer) => Some(peer.enter().await),
            None => None,
        };
        let _total = self.total.enter().await;
        let (result, cost) = self.turns.measure(work).await;
        self.charge(cost);
        result
    }

    /// Fails if the owner or its peer keeps exceeding its share, until it has regained its burst.
    pub(crate) fn check(&self) -> Result<(), Error> {
        let (whose, limit) = if self.owner.is_exhausted() {
            ("your subscriptions", OWNER)
        } else if self.peer.as_ref().is_some_and(|peer| peer.is_exhausted()) {
            ("the subscriptions of your node", PEER)
        } else {
            return Ok(());
        };
        Err(Error::TooMany(format!(
            "{whose} keep exceeding their limit of {}% of a CPU; use fewer subscriptions, fewer \
             series, shorter queries or a longer interval",
            limit.percent
        )))
    }

    fn charge(&self, cost: Duration) {
        for share in [&self.owner, &self.total].into_iter().chain(&self.peer) {
            share.charge(cost);
        }
    }
}

/// Runs pieces of work in order of arrival, and lets the runtime poll for I/O after each [`SLICE`].
pub(crate) struct Turns {
    clock: CpuClock,
    since_yield: tokio::sync::Mutex<Duration>,
}

impl Turns {
    fn new(clock: CpuClock) -> Turns {
        Turns {
            clock,
            since_yield: tokio::sync::Mutex::default(),
        }
    }

    pub(crate) async fn run<T>(&self, work: impl FnOnce() -> T) -> T {
        self.measure(work).await.0
    }

    async fn measure<T>(&self, work: impl FnOnce() -> T) -> (T, Duration) {
        let mut since_yield = self.since_yield.lock().await;
        if *since_yield >= SLICE {
            tokio::task::yield_now().await;
            *since_yield = Duration::ZERO;
        }
        let started = (self.clock)();
        let result = work();
        let cost = (self.clock)().saturating_sub(started);
        *since_yield += cost;
        (result, cost)
    }
}

/// Returns the CPU time that the calling thread has used.
type CpuClock = fn() -> Duration;

#[derive(Clone, Copy)]
struct Limit {
    /// The lasting share of one CPU.
    percent: u32,
    /// The CPU time that may be used beyond it.
    burst: Duration,
}

impl Limit {
    fn time_to_earn(self, cpu_time: Duration) -> Duration {
        cpu_time * 100 / self.percent
    }
}

/// A token bucket with a queue.
struct Share {
    limit: Limit,
    queue: tokio::sync::Mutex<()>,
    usage: Mutex<Usage>,
}

struct Usage {
    /// When the bucket is full again.
    repaid_at: Instant,
    /// The delays that the limit has imposed since the bucket was last full.
    delayed: Duration,
}

impl Usage {
    fn is_repaid(&self) -> bool {
        self.repaid_at <= Instant::now()
    }
}

impl Share {
    fn new(limit: Limit) -> Arc<Share> {
        Arc::new(Share {
            limit,
            queue: tokio::sync::Mutex::default(),
            usage: Mutex::new(Usage {
                repaid_at: Instant::now(),
                delayed: Duration::ZERO,
            }),
        })
    }

    /// Waits for the front of the queue, and then until the bucket is not overdrawn.
    async fn enter(&self) -> tokio::sync::MutexGuard<'_, ()> {
        let front = self.queue.lock().await;
        let delay = self.delay(&self.usage.lock());
        if !delay.is_zero() {
            sleep_until(Instant::now() + delay).await;
        }
        front
    }

    fn charge(&self, cost: Duration) {
        let mut usage = self.usage.lock();
        if usage.is_repaid() {
            usage.repaid_at = Instant::now();
            usage.delayed = Duration::ZERO;
        }
        usage.repaid_at += self.limit.time_to_earn(cost);
        let delay = self.delay(&usage);
        usage.delayed += delay;
    }

    fn delay(&self, usage: &Usage) -> Duration {
        let debt = usage.repaid_at.saturating_duration_since(Instant::now());
        debt.saturating_sub(self.limit.time_to_earn(self.limit.burst))
    }

    fn is_exhausted(&self) -> bool {
        let usage = self.usage.lock();
        usage.delayed >= DELAY_MAX && !usage.is_repaid()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clients::Clients;
    use crate::serve::Server;
    use futures_util::StreamExt;
    use peermon_api::channels::Watch;
    use peermon_api::{Dispatch, Role};
    use peermon_runtime::testing::Cluster;
    use tokio::time::sleep;

    const PIECE: Duration = Duration::from_millis(100);

    fn owner(peer: Option<NodeId>, user: &str) -> Principal {
        match peer {
            Some(peer) => Principal::through(peer, Some(user.into())),
            None => user.into(),
        }
    }

    /// Does pieces of work that count as `PIECE` each.
    async fn spend(account: &Account, pieces: u32) {
        for _ in 0..pieces {
            account.run(|| account.charge(PIECE)).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn lasting_excess_fails_only_its_owner_until_it_is_repaid() {
        let budget = CpuBudget::new(Time::Virtual);
        let ann = owner(None, "ann");
        spend(&budget.account(&ann), 20).await;
        assert!(budget.account(&ann).check().is_ok(), "only delayed");
        spend(&budget.account(&ann), 40).await;
        assert!(budget.account(&owner(None, "bob")).check().is_ok());
        assert!(budget.account(&ann).check().is_err());

        sleep(DELAY_MAX).await;
        for _ in 0..200 {
            spend(&budget.account(&ann), 1).await;
            sleep(PIECE * 5).await;
            assert!(budget.account(&ann).check().is_ok());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn invented_users_count_against_their_peer_and_the_total() {
        let peer = Some(Cluster::new(1, &[]).node(0).host.id());
        for (peer, limit) in [(peer, PEER), (None, TOTAL)] {
            let budget = CpuBudget::new(Time::Virtual);
            let started = Instant::now();
            for user in 0..200 {
                spend(&budget.account(&owner(peer, &user.to_string())), 1).await;
            }
            assert!(started.elapsed() >= limit.time_to_earn(PIECE * 198 - limit.burst));
            let result = budget.account(&owner(peer, "new")).check();
            assert_eq!(result.is_err(), peer.is_some());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn excess_ends_the_subscriptions_of_its_owner_only() -> Result<(), Error> {
        let cluster = Cluster::new(1, &[]);
        let cx = cluster.node(0);
        let budget = CpuBudget::new(Time::Virtual);
        crate::streams::start(&cx, &Clients::new(&cx, &budget));
        Server::start(&cx, &budget);
        let ann = peermon_api::Caller {
            principal: Principal::User("ann".into()),
            role: Role::User,
        };
        let account = budget.account(&ann.principal);
        let reply = cx.router.dispatch(
            ann,
            peermon_api::Method::Query,
            "watch",
            "selector=app.x".into(),
        );
        let ended = reply.await?;
        let request = Watch {
            selector: vec!["app.x".into()],
            ..Watch::default()
        };
        let kept = cx.subscribe(&request).await?;

        spend(&account, 80).await;
        let errors = |stream: peermon_api::Stream<()>| {
            let errors = stream.filter_map(|item| std::future::ready(item.err()));
            errors.take_until(sleep(DELAY_MAX)).collect::<Vec<_>>()
        };
        let ended = errors(ended.map(|item| item.map(drop)).boxed()).await;
        assert!(ended[0].to_string().contains("25% of a CPU"), "{ended:?}");
        let kept = errors(kept.map(|item| item.map(drop)).boxed()).await;
        assert!(kept.is_empty(), "{kept:?}");
        assert_eq!(cx.counters()["channel.refused.cpu"], 1);
        Ok(())
    }
}
