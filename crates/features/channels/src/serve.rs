//! Runs subscriptions at their source, for any member including this node.

use crate::catalogue;
use crate::cpu::{Account, CpuBudget, SLICE};
use crate::meter::Meter;
use crate::targets::TargetFilter;
use futures_util::future::OptionFuture;
use futures_util::{StreamExt, TryFutureExt, stream};
use parking_lot::Mutex;
use peermon_api::channels::{ChannelScope, ChannelView, Watch};
use peermon_api::{Call, Error, Route, Stream, Subscribe};
use peermon_channel::{Definition, Frame, LEASE, Origin, Source, Window};
use peermon_model::Principal;
use peermon_model::{Instant, NodeId, Point, Timestamp};
use peermon_platform::clock::instant;
use peermon_runtime::{Batch, BatchReceiver, Context, Demand, DemandGuard, FastRound, Reservation};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::broadcast::{self, error::RecvError};
use tokio::sync::mpsc;
use tracing::Instrument;

/// Enough for every node of a large cluster to follow two channels.
const LEASES_MAX: usize = 4096;
const LEASES_PER_PEER_MAX: usize = 1024;
/// The memory of a lease's task and stream.
const LEASE_BYTES: usize = 2048;
/// Leases with a sampler that one other node may hold: half of the samplers that a node runs.
const SAMPLERS_PER_PEER_MAX: usize = 32;
/// Time between checks for expired series.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(1);
/// The first results wait this long for the history to fill their windows.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(10);

/// Opens a stream with a new lease.
#[derive(Serialize, Deserialize)]
pub(crate) struct Open {
    pub(crate) lease: u64,
    pub(crate) series_max: usize,
    pub(crate) definition: Definition,
    /// False if the source is asked only for the targets that it polls.
    pub(crate) includes_node: bool,
    /// The client whose shares of memory and CPU time the lease uses.
    pub(crate) user: Principal,
}

impl Subscribe for Open {
    type Item = Frame;
    const ROUTE: Route = Route::peer_binary("channels/open").costly();
}

/// Renews a lease. Returns its cost as a fraction of one CPU, or `None` if it is unknown.
#[derive(Serialize, Deserialize)]
pub(crate) struct Renew {
    pub(crate) lease: u64,
}

impl Call for Renew {
    type Response = Option<f64>;
    const ROUTE: Route = Route::peer_binary("channels/renew");
}

pub(crate) struct Server {
    cx: Context,
    cpu: Arc<CpuBudget>,
    leases: Mutex<BTreeMap<LeaseKey, Arc<Mutex<Lease>>>>,
}

type LeaseKey = (NodeId, u64);

struct Lease {
    watch: Watch,
    source: Source,
    has_sampler: bool,
    samples: Meter,
    cost: Meter,
}

struct Inputs {
    bus: BatchReceiver,
    sampler: Option<broadcast::Receiver<FastRound>>,
    targets: TargetFilter,
    /// Covers the lease, of which `fixed_bytes` do not depend on its input.
    memory: Reservation,
    fixed_bytes: usize,
    owner: Principal,
    account: Arc<Account>,
    _demand: DemandGuard,
}

impl Inputs {
    /// Reserves the memory of the lease, and of the samples that it has copied to handle them.
    fn account_for(&mut self, source: &Source, copied: usize) -> Result<(), Error> {
        let bytes = self.fixed_bytes + self.targets.memory_bytes() + source.memory_bytes();
        Ok(self.memory.resize(bytes + copied * size_of::<Point>())?)
    }
}

impl Server {
    pub(crate) fn start(cx: &Context, cpu: &Arc<CpuBudget>) -> Arc<Server> {
        let server = Arc::new(Server {
            cx: cx.clone(),
            cpu: Arc::clone(cpu),
            leases: Mutex::default(),
        });
        cx.router.peer_subscribe(&server, Server::open);
        cx.router.peer_call(&server, Server::renew);
        server
    }

    /// Describes the streams to other nodes.
    pub(crate) fn views(&self) -> Vec<ChannelView> {
        let table = self.cx.host.table();
        let leases = self.leases.lock().clone();
        let remote = leases.iter().filter(|((peer, _), _)| *peer != table.me);
        remote
            .map(|((peer, _), lease)| {
                let lease = lease.lock();
                let status = lease.source.status();
                ChannelView {
                    name: String::new(),
                    scope: ChannelScope::Served,
                    owner: table
                        .node(peer)
                        .map_or_else(|| peer.short(), |node| node.record.name.to_string()),
                    watch: lease.watch.clone(),
                    subscribers: 1,
                    sources: 1,
                    rate: lease.samples.per_second(),
                    cost: lease.cost.per_second(),
                    drops: status.dropped,
                    throttled: status.slowdown.is_some(),
                }
            })
            .collect()
    }

    async fn open(self: Arc<Self>, peer: NodeId, request: Open) -> Result<Stream<Frame>, Error> {
        let owner = match Principal::through(peer, Some(request.user.clone())) {
            _ if peer == self.cx.host.id() => request.user.clone(),
            remote => remote,
        };
        let account = Arc::new(self.cpu.account(&owner));
        self.count_refusal(account.check())?;
        let start = || self.start_lease(peer, request, &owner, Arc::clone(&account));
        account.run(start).await
    }

    fn start_lease(
        self: Arc<Self>,
        peer: NodeId,
        request: Open,
        owner: &Principal,
        account: Arc<Account>,
    ) -> Result<Stream<Frame>, Error> {
        let cx = self.cpu.context(&self.cx)?;
        let key = (peer, request.lease);
        self.count_refusal(account.check())?;
        self.admit(key)?;
        let mut fixed_bytes = LEASE_BYTES
            + request.user.to_string().len()
            + catalogue::plan_bytes(&request.definition);
        let mut memory = cx.memory.for_request(owner);
        memory.grow(fixed_bytes)?;
        let plan = catalogue::compile(&request.definition)?;
        fixed_bytes += plan.memory_bytes();
        memory.resize(fixed_bytes)?;
        let mut node = catalogue::local_node(&cx);
        // Whoever names nodes gets their own series, and not those of the targets that stand for them.
        if request.definition.watch.nodes.is_none() {
            node.host_targets = cx.targets.of_hosts();
        }
        let demand = Demand {
            selectors: plan.inputs(&node),
            interval: plan.interval().unwrap_or(Duration::from_secs(1)),
        };
        let nodes = request.definition.watch.nodes.as_deref().map(str::parse);
        let targets = TargetFilter::new(&cx, nodes.transpose()?, request.includes_node);
        let sampler = match plan.interval().filter(|_| request.includes_node) {
            Some(_) => {
                self.admit_sampler(peer)?;
                cx.bus.sample_faster(&demand)?
            }
            None => None,
        };
        let bus = cx.bus.subscribe();
        let mut initial = cx.bus.select(&demand.selectors);
        if plan.is_plain() && sampler.is_some() && demand.interval < Duration::from_secs(1) {
            // The sampler is about to provide newer values of the host's metrics.
            initial.retain(|point| !point.series.is_from_host());
        }
        initial.shrink_to_fit();
        let mut inputs = Inputs {
            targets,
            bus,
            sampler,
            memory,
            fixed_bytes,
            owner: owner.clone(),
            account,
            _demand: cx.bus.demand(demand),
        };

        let lease = Arc::new(Mutex::new(Lease {
            watch: request.definition.watch,
            has_sampler: inputs.sampler.is_some(),
            source: Source::new(plan, node, request.series_max, cx.host.now()),
            samples: Meter::default(),
            cost: Meter::default(),
        }));
        inputs.account_for(&lease.lock().source, initial.len())?;
        self.leases.lock().insert(key, Arc::clone(&lease));

        // A task of its own, so that the lease also expires while nobody polls the stream.
        let (sender, mut frames) = mpsc::channel(1);
        let span = tracing::debug_span!(parent: None, "subscription", ?peer, lease = key.1);
        let serving = async move {
            tracing::debug!("serving a subscription");
            // After a panic, the stream ends and the subscriber opens another.
            let served = Box::pin(self.run(&lease, inputs, initial, &sender));
            let result = peermon_runtime::panic::catch_async(served)
                .await
                .unwrap_or(Ok(()));
            self.leases.lock().remove(&key);
            drop(lease);
            if let Err(error) = result {
                tokio::time::timeout(LEASE, sender.send(Err(error)))
                    .await
                    .ok();
            }
            tracing::debug!("subscription ended");
        };
        cx.spawn(serving.instrument(span));
        Ok(stream::poll_fn(move |task| frames.poll_recv(task)).boxed())
    }

    async fn renew(
        self: Arc<Self>,
        peer: NodeId,
        Renew { lease: id }: Renew,
    ) -> Result<Option<f64>, Error> {
        let Some(lease) = self.leases.lock().get(&(peer, id)).cloned() else {
            return Ok(None);
        };
        // An evaluation holds the lease's lock, for which the runtime thread must not wait.
        let (sender, cost) = tokio::sync::oneshot::channel();
        self.cpu.context(&self.cx)?.spawn(async move {
            let mut lease = lease.lock();
            lease.source.handle_renewal(self.cx.host.now());
            sender.send(lease.cost.per_second()).ok();
        });
        Ok(cost.await.ok())
    }

    fn admit(&self, key @ (peer, _): LeaseKey) -> Result<(), Error> {
        let leases = self.leases.lock();
        if leases.contains_key(&key) {
            return Err(Error::Conflict("the lease is already in use".into()));
        }
        if leases.len() >= LEASES_MAX
            || leases.range((peer, 0)..=(peer, u64::MAX)).count() >= LEASES_PER_PEER_MAX
        {
            return Err(Error::TooMany(
                "the node serves too many subscriptions; see `peermon watch channel list` on it"
                    .into(),
            ));
        }
        Ok(())
    }

    fn admit_sampler(&self, peer: NodeId) -> Result<(), Error> {
        let held = Vec::from_iter(
            self.leases
                .lock()
                .range((peer, 0)..=(peer, u64::MAX))
                .map(|(_, lease)| Arc::clone(lease)),
        );
        let samplers = held.iter().filter(|lease| lease.lock().has_sampler).count();
        if peer != self.cx.host.id() && samplers >= SAMPLERS_PER_PEER_MAX {
            return Err(Error::TooMany(format!(
                "the node is already sampling for {SAMPLERS_PER_PEER_MAX} subscriptions of this \
                 one; omit the interval or see `peermon watch channel list`"
            )));
        }
        Ok(())
    }

    /// Serves a lease until it ends, or fails if it exceeds its owner's share of memory or CPU time.
    async fn run(
        &self,
        lease: &Mutex<Lease>,
        mut inputs: Inputs,
        initial: Vec<Point>,
        frames: &mpsc::Sender<Result<Frame, Error>>,
    ) -> Result<(), Error> {
        let cx = &self.cx;
        self.restore(lease, &mut inputs, initial.len()).await?;
        self.handle_batch(lease, &mut inputs, &initial, Origin::Initial)
            .await?;
        drop(initial);

        let mut maintain_at = cx.host.now();
        loop {
            let now = cx.host.now();
            if now >= maintain_at {
                cx.memory.admit(&inputs.owner)?;
                let maintain = || {
                    self.step(lease, &inputs.account, |source, now, time| {
                        source.handle_labels(&catalogue::local_node(cx).labels);
                        source.retain(time, |id| cx.bus.contains(id));
                        source.handle_timeout(now, time);
                    })
                };
                inputs.account.run(maintain).await?;
                maintain_at = cx.host.now() + MAINTENANCE_INTERVAL;
            }
            let (deadline, has_frame) = {
                let source = &lease.lock().source;
                if source.is_expired(now) {
                    cx.count("channel.leases.expired", 1);
                    return Ok(());
                }
                inputs.account_for(source, 0)?;
                (source.deadline().min(maintain_at), source.has_frame())
            };

            let sampled =
                OptionFuture::from(inputs.sampler.as_mut().map(broadcast::Receiver::recv));
            let input = tokio::select! {
                biased;
                () = frames.closed() => return Ok(()),
                Ok(permit) = frames.reserve(), if has_frame => {
                    let mut lease = lease.lock();
                    let frame = lease.source.poll_frame().unwrap_or_default();
                    lease.samples.add(frame.sample_count() as f64);
                    permit.send(Ok(frame));
                    continue;
                }
                Some(round) = sampled => round.map(|round| {
                    let mut lease = lease.lock();
                    lease.cost.add(round.cost.as_secs_f64());
                    lease.source.set_slowdown(round.slowdown);
                    (round.points, Origin::Sampler)
                }),
                batch = inputs.bus.recv() => batch.map(|batch| (batch, Origin::Bus)),
                () = tokio::time::sleep(deadline.since(now)) => Ok((Batch::default(), Origin::Bus)),
            };
            match input {
                Ok((points, origin)) => {
                    self.handle_batch(lease, &mut inputs, &points, origin)
                        .await?;
                }
                Err(RecvError::Lagged(batches)) => {
                    lease.lock().source.handle_missed(batches);
                    cx.count("channel.dropped.source", batches);
                }
                Err(RecvError::Closed) => return Ok(()),
            }
        }
    }

    /// Fills the windows of the queries from this node's history, if it has one. The caller holds
    /// `copied` samples meanwhile.
    async fn restore(
        &self,
        lease: &Mutex<Lease>,
        inputs: &mut Inputs,
        copied: usize,
    ) -> Result<(), Error> {
        let windows = lease.lock().source.windows(peermon_runtime::now());
        let deadline = tokio::time::Instant::now() + RESTORE_TIMEOUT;
        for window in &windows {
            let filled = self.restore_window(lease, inputs, copied, window);
            if !tokio::time::timeout_at(deadline, filled)
                .await
                .unwrap_or(Ok(false))?
            {
                lease.lock().source.handle_history_failure();
                break;
            }
        }
        Ok(())
    }

    /// Returns false if the history could not be read, and fails if the lease exceeds a limit.
    async fn restore_window(
        &self,
        lease: &Mutex<Lease>,
        inputs: &mut Inputs,
        copied: usize,
        window: &Window,
    ) -> Result<bool, Error> {
        let cx = &self.cx;
        let request = cx.peer_subscribe(cx.host.id(), &window.request);
        let mut stored = request.try_flatten_stream().boxed();
        while let Some(series) = stored.next().await {
            let series = match series {
                Ok(series) => series,
                // History is off.
                Err(Error::NotFound(_)) => break,
                Err(error) => {
                    tracing::debug!(%error, "cannot fill the window of a subscription");
                    return Ok(false);
                }
            };
            if inputs.targets.selects(cx, &series.series.key.target) {
                let restore = |source: &mut Source, _, _| source.restore(window, &series);
                let piece = || self.step(lease, &inputs.account, restore);
                inputs.account.run(piece).await?;
                inputs.account_for(&lease.lock().source, copied)?;
            }
        }
        Ok(true)
    }

    /// Gives the source a batch in as many pieces as it takes, and then runs its timers.
    async fn handle_batch(
        &self,
        lease: &Mutex<Lease>,
        inputs: &mut Inputs,
        batch: &[Point],
        origin: Origin,
    ) -> Result<(), Error> {
        let mut selected = None;
        let mut handled = 0;
        loop {
            let piece = || {
                let points = selected.get_or_insert_with(|| inputs.targets.apply(&self.cx, batch));
                self.step(lease, &inputs.account, |source, now, time| {
                    let started = instant();
                    let has_time = || instant() - started < SLICE;
                    let rest = &points[handled..];
                    handled += source.handle_points_while(now, time, rest, origin, has_time);
                    if handled == points.len() {
                        source.handle_timeout(now, time);
                    }
                })
            };
            inputs.account.run(piece).await?;

            let Some(points) = selected.as_ref().filter(|points| handled < points.len()) else {
                return Ok(());
            };
            let is_copy = origin == Origin::Initial || matches!(points, Cow::Owned(_));
            inputs.account_for(&lease.lock().source, if is_copy { batch.len() } else { 0 })?;
        }
    }

    fn count_refusal(&self, result: Result<(), Error>) -> Result<(), Error> {
        if let Err(Error::TooMany(_)) = result {
            self.cx.count("channel.refused.cpu", 1);
        }
        result
    }

    /// Gives the source one input, and accounts for the time and drops.
    fn step(
        &self,
        lease: &Mutex<Lease>,
        account: &Account,
        input: impl FnOnce(&mut Source, Instant, Timestamp),
    ) -> Result<(), Error> {
        self.count_refusal(account.check())?;
        let host = &self.cx.host;
        let Lease { source, cost, .. } = &mut *lease.lock();
        let now = host.now();

        let dropped_before = source.status().dropped;
        input(source, now, peermon_runtime::now());

        cost.add(host.now().since(now).as_secs_f64());
        if let dropped @ 1.. = source.status().dropped - dropped_before {
            self.cx.count("channel.dropped.source", dropped);
        }
        self.count_refusal(source.check())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_runtime::FastSampling;
    use peermon_runtime::testing::Cluster;

    #[derive(Debug)]
    struct Unlimited(broadcast::Sender<FastRound>);

    impl FastSampling for Unlimited {
        fn start(&self, _: &Demand) -> Result<Option<broadcast::Receiver<FastRound>>, Error> {
            Ok(Some(self.0.subscribe()))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn one_node_cannot_take_all_samplers() -> Result<(), Error> {
        let cluster = Cluster::new(3, &[crate::FEATURE_IN_VIRTUAL_TIME]);
        let source = cluster.node(0);
        let sampling = Arc::new(Unlimited(broadcast::Sender::new(1)));
        source
            .bus
            .attach_host(peermon_model::Registry::new([]), sampling);
        let open = async |index, lease| {
            let watch = Watch {
                selector: vec!["app.x".into()],
                interval: Some(0.1),
                ..Watch::default()
            };
            let request = Open {
                lease,
                series_max: 1,
                definition: Definition {
                    watch,
                    trigger: None,
                },
                includes_node: true,
                user: peermon_model::Principal::Daemon,
            };
            cluster
                .node(index)
                .peer_subscribe(source.host.id(), &request)
                .await
        };

        let mut streams = Vec::new();
        for lease in 0..SAMPLERS_PER_PEER_MAX as u64 {
            streams.push(open(1, lease).await?);
        }
        assert!(matches!(open(1, u64::MAX).await, Err(Error::TooMany(_))));
        assert!(open(2, 0).await.is_ok());
        Ok(())
    }
}
