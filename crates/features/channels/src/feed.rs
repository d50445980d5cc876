//! Keeps a stream open to each node that a subscription selects.

use crate::cpu::{Account, CpuBudget};
use crate::fanout::Fanout;
use crate::serve::{Open, Renew};
use crate::{catalogue, targets};
use futures_util::{StreamExt, TryFutureExt, stream};
use parking_lot::{Mutex, MutexGuard};
use peermon_api::{Error, Stream};
use peermon_channel::{Action, Combination, Definition, Frame, LEASE, Link};
use peermon_model::NodeId;
use peermon_model::Principal;
use peermon_runtime::{Context, NodeSelector, Reservation, is_live};
use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, watch};
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

/// Series of all sources together. Each gets an equal share.
const SERIES_MAX: usize = 100_000;
/// The memory of the task and the stream for one source.
const LINK_BYTES: usize = 3072;
/// Streams that are being opened at once.
const OPENING_MAX: usize = 64;
/// Groups such as `idle` change without a change of membership.
const SELECTION_INTERVAL: Duration = Duration::from_secs(2);
/// Limits the work during a burst of membership changes.
const SELECTION_PAUSE: Duration = Duration::from_millis(200);
/// Time between checks for whether all sources have sent their first partial results.
const ANSWER_INTERVAL: Duration = Duration::from_millis(100);
/// Time for idle collectors to run before clients are told that nothing matches.
const NO_MATCH_DELAY: Duration = Duration::from_millis(2500);

/// The streams of one definition. Dropping it closes them.
pub(crate) struct Feed {
    shared: Arc<Shared>,
    _task: AbortOnDropHandle<()>,
}

struct Shared {
    cx: Context,
    definition: Definition,
    /// The memory of the definition and its plan.
    plan_bytes: usize,
    /// The client whose shares of memory and CPU time the feed uses.
    owner: Principal,
    account: Account,
    cpu: Arc<CpuBudget>,
    nodes: NodeSelector,
    fanout: Mutex<Fanout>,
    opening: Semaphore,
}

struct LinkTask {
    /// False if the node is asked only for the targets that it polls.
    includes_node: bool,
    is_live: watch::Sender<bool>,
    _task: AbortOnDropHandle<()>,
}

impl Feed {
    pub(crate) fn start(
        cx: &Context,
        cpu: &Arc<CpuBudget>,
        definition: &Definition,
        owner: Principal,
    ) -> Result<Feed, Error> {
        let (plan, nodes) = catalogue::validate(&cx.bus, definition)?;
        let cx = &cpu.context(cx)?;
        let combination = Combination::new(&plan);
        let period = combination.as_ref().map(Combination::period);
        let shared = Arc::new(Shared {
            cx: cx.clone(),
            definition: definition.clone(),
            plan_bytes: catalogue::plan_bytes(definition) + plan.memory_bytes(),
            account: cpu.account(&owner),
            cpu: Arc::clone(cpu),
            owner,
            nodes,
            fanout: Mutex::new(Fanout::new(
                cx,
                plan,
                combination,
                definition.trigger.is_some(),
            )),
            opening: Semaphore::new(OPENING_MAX),
        });

        let task = cx.supervise("subscription", &shared, move |feed| async move {
            tokio::join!(feed.follow_nodes(), feed.combine(period), async {
                sleep(NO_MATCH_DELAY).await;
                let report = || feed.fanout.lock().report_no_match(&feed.nodes.to_string());
                feed.account.run(report).await;
            });
        });
        Ok(Feed {
            shared,
            _task: AbortOnDropHandle::new(task),
        })
    }

    pub(crate) fn definition(&self) -> &Definition {
        &self.shared.definition
    }

    pub(crate) fn fanout(&self) -> MutexGuard<'_, Fanout> {
        self.shared.fanout.lock()
    }
}

impl Shared {
    /// Does work within the owner's share of CPU time. A failure ends the subscriptions.
    async fn evaluate(&self, work: impl FnOnce() -> Result<(), Error>) {
        let checked = || {
            self.cx.memory.admit(&self.owner)?;
            self.account.check()?;
            work()
        };
        if let Err(error) = self.account.run(checked).await {
            self.fanout.lock().close(&error);
        }
    }

    async fn combine(&self, period: Option<Duration>) {
        let Some(period) = period else {
            return;
        };
        let mut memory = self.cx.memory.for_request(&self.owner);
        let mut ticks = interval(period);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        loop {
            ticks.tick().await;
            self.evaluate(|| {
                let mut fanout = self.fanout.lock();
                if !fanout.send_combined() {
                    ticks.reset_after(ANSWER_INTERVAL);
                }
                Ok(memory.resize(fanout.combined_bytes())?)
            })
            .await;
        }
    }

    async fn follow_nodes(self: &Arc<Self>) {
        let mut changes = self.cx.host.table_changes();
        let mut links = BTreeMap::new();
        let mut memory = self.cx.memory.for_request(&self.owner);
        loop {
            self.evaluate(|| self.select_nodes(&mut links, &mut memory))
                .await;
            sleep(SELECTION_PAUSE).await;
            timeout(SELECTION_INTERVAL, changes.changed()).await.ok();
        }
    }

    fn select_nodes(
        self: &Arc<Self>,
        links: &mut BTreeMap<NodeId, LinkTask>,
        memory: &mut Reservation,
    ) -> Result<(), Error> {
        let table = self.cx.host.table();
        let local_name = self.cx.host.name();
        let mut names = self.nodes.names(&table);
        let nodes = self.nodes.select(&table).into_iter();
        let mut selected: BTreeMap<_, _> = nodes
            .map(|node| (node.record.id, (node.record.name.as_str(), is_live(node))))
            .collect();
        for node in self.nodes.skipped(&table) {
            names.remove(node.record.name.as_str());
            selected.remove(&node.record.id);
        }
        if names.contains(&local_name) {
            // A listen-only node is absent from its own table.
            selected.insert(table.me, (&local_name, true));
        }

        let pollers: BTreeMap<_, _> = targets::pollers(&table, &names)
            .filter(|node| !selected.contains_key(&node.record.id))
            .map(|node| (node.record.id, (node.record.name.as_str(), true)))
            .collect();

        let links_bytes = (selected.len() + pollers.len()) * LINK_BYTES;
        memory.resize(self.plan_bytes + links_bytes + targets::names_bytes(&names))?;

        let mut fanout = self.fanout.lock();
        fanout.set_selected(names);
        links.retain(|id, link| {
            // A node that fails leaves groups such as `up`, but its gap must still be reported.
            if let Some(node) = table
                .node(id)
                .filter(|node| link.includes_node && !is_live(node) && !node.is_off())
            {
                selected
                    .entry(*id)
                    .or_insert((node.record.name.as_str(), false));
            }
            let keep = if link.includes_node {
                &selected
            } else {
                &pollers
            }
            .contains_key(id);
            if !keep {
                fanout.remove_source(*id);
            }
            keep
        });

        for (&id, &(name, is_live)) in selected.iter().chain(&pollers) {
            let includes_node = selected.contains_key(&id);
            let link = links.entry(id).or_insert_with(|| {
                fanout.add_source(id, name);
                let (is_live, liveness) = watch::channel(is_live);
                let task = self.cx.supervise("subscription", self, move |feed| {
                    feed.run_link(id, includes_node, liveness.clone())
                });
                LinkTask {
                    includes_node,
                    is_live,
                    _task: AbortOnDropHandle::new(task),
                }
            });
            link.is_live
                .send_if_modified(|old| std::mem::replace(old, is_live) != is_live);
        }
        Ok(())
    }

    async fn run_link(
        self: Arc<Self>,
        peer: NodeId,
        includes_node: bool,
        mut liveness: watch::Receiver<bool>,
    ) {
        let host = &self.cx.host;
        let mut link = Link::new(host.now());
        let mut memory = self.cx.memory.for_request(&self.owner);
        let mut lease = 0;
        let mut frames = stream::pending().boxed();
        let mut renewal = stream::empty().boxed();

        loop {
            if let Err(error) = memory.resize(link.memory_bytes()) {
                link.handle_refusal(&error.to_string());
                memory.shrink(usize::MAX);
            }
            let now = host.now();
            link.handle_liveness(now, *liveness.borrow_and_update());
            while let Some(action) = link.poll_action(now) {
                match action {
                    Action::Open => {
                        // Random, so that it differs from the leases of an earlier run.
                        lease = RandomState::new().hash_one(lease);
                        frames = self
                            .open(peer, lease, includes_node)
                            .try_flatten_stream()
                            .boxed();
                    }
                    Action::Renew => renewal = stream::once(self.renew(peer, lease)).boxed(),
                    Action::Close => {
                        frames = stream::pending().boxed();
                        renewal = stream::empty().boxed();
                    }
                }
            }
            while let Some(event) = link.poll_event() {
                let deliver = || self.fanout.lock().handle_event(peer, event);
                self.cpu.deliveries.run(deliver).await;
            }

            tokio::select! {
                frame = frames.next() => match frame {
                    Some(Ok(frame)) => link.handle_frame(host.now(), frame),
                    Some(Err(Error::TooMany(reason))) => link.handle_refusal(&reason),
                    Some(Err(error)) => link.handle_failure(&error.to_string()),
                    None => link.handle_failure("it closed the stream"),
                },
                Some(Ok(is_known)) = renewal.next() => link.handle_renewal(host.now(), is_known),
                Ok(()) = liveness.changed() => {}
                () = sleep(link.deadline().since(now).min(LEASE)) => {}
            }
        }
    }

    async fn open(
        &self,
        peer: NodeId,
        lease: u64,
        includes_node: bool,
    ) -> Result<Stream<Frame>, Error> {
        let _permit = self.opening.acquire().await;
        let series_max = SERIES_MAX / self.fanout.lock().selected().len().max(1);
        let request = Open {
            lease,
            series_max,
            includes_node,
            definition: self.definition.clone(),
            user: self.owner.clone(),
        };
        self.cx.peer_subscribe(peer, &request).await
    }

    /// Returns whether the source knows the lease.
    async fn renew(&self, peer: NodeId, lease: u64) -> Result<bool, Error> {
        let cost = self.cx.peer_call(peer, &Renew { lease }).await?;
        self.fanout.lock().set_cost(peer, cost.unwrap_or_default());
        Ok(cost.is_some())
    }
}
