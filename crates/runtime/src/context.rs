//! A feature's handle to the daemon.

use crate::file_server::{FileKind, FileServer};
use crate::intake::{Intake, MakeRoom};
use crate::panic::{self, Restarts};
use crate::problems::{Kind, Problems};
use crate::{Bus, Host, Router, Settings, Targets};
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use peermon_api::{
    Call, Caller, CopiesView, Dispatch, Error, JournalEvent, Reply, RetentionView, Route, Stream,
    Subscribe, codec,
};
use peermon_model::memory::{Ledger, Pool};
use peermon_model::{NodeId, duty};
use peermon_platform::Executor;
use peermon_settings::{Draft, Edit};
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{broadcast, watch};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::Instrument;

/// How far ahead of this node's clock another node's times may be. It allows for a wrong time zone.
pub const CLOCK_LEAD_MAX: Duration = Duration::from_hours(24);

/// Events that a reader may fall behind by. A partition produces one per node.
const EVENTS_MAX: usize = 2048;
/// Concurrent requests of one fan-out, which bounds the connections that it opens at once.
const FAN_OUT_MAX: usize = 64;
/// Time for features to finish their work before a stopping node leaves. A scrape with Prometheus's default timeout
/// of 10 s fits, with the time to confirm that its target has not answered.
pub const FINISH_TIMEOUT: Duration = Duration::from_secs(12);
/// Time for features to save their state on a clean stop.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// The result of [`Context::probe_receivers`].
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub enum ReceiverReach {
    /// No receiver has answered.
    #[default]
    Unanswered,
    /// One has answered.
    Answered,
    /// The receivers cannot tell: none is on another machine, or the answer may be from a proxy on this one.
    Inconclusive,
}

type ReceiverProbe = fn(Context) -> BoxFuture<'static, ReceiverReach>;

/// A feature's handle to the daemon. Clones refer to the same daemon.
#[derive(Clone)]
pub struct Context {
    /// The local node and its cluster table.
    pub host: Arc<dyn Host>,
    /// Cluster settings.
    pub settings: Arc<dyn Settings>,
    /// The samples produced on this node.
    pub bus: Arc<Bus>,
    /// The memory ledger.
    pub memory: Ledger,
    /// The daemon's endpoints.
    pub router: Arc<Router>,
    /// The state of the polled targets.
    pub targets: Targets,
    /// The host metrics that are measured more often while something reads them, and their interval
    /// while nothing does. The agent sets them.
    pub idle_intervals:
        watch::Sender<std::collections::BTreeMap<&'static str, std::time::Duration>>,
    /// Changes whenever samples of the past have been added to this node's history.
    pub history_imports: watch::Sender<()>,
    /// The URLs and the socket path at which the API and the web UI listen now.
    pub api_addresses: watch::Sender<Vec<String>>,
    /// The user and the expiry of each personal token, by its hash. The access feature keeps them.
    pub personal_tokens: watch::Sender<BTreeMap<String, (Arc<str>, peermon_model::Timestamp)>>,
    /// The source of timers for periodic work.
    pub rounds: crate::Rounds,
    /// Whether the daemon has died repeatedly. A feature must then neither load nor delete input that could be the cause.
    pub is_in_safe_mode: bool,
    /// Where tasks run, if not on the runtime thread.
    thread: Option<Arc<Executor>>,
    file_server: FileServer,
    intake: Arc<Intake>,
    receiver_probe: Arc<OnceLock<ReceiverProbe>>,
    events: broadcast::Sender<Arc<JournalEvent>>,
    problems: Arc<Mutex<Problems>>,
    counters: watch::Sender<BTreeMap<&'static str, u64>>,
    retention: watch::Sender<Vec<RetentionView>>,
    copies: watch::Sender<Vec<CopiesView>>,
    restarts: Arc<Mutex<Restarts>>,
    is_revoked: Arc<AtomicBool>,
    finishing: CancellationToken,
    unfinished: TaskTracker,
    stopping: CancellationToken,
    stopped: CancellationToken,
    cleanups: TaskTracker,
}

impl Context {
    /// Creates a context with no endpoints, which uses the memory ledger of `bus`.
    pub fn new(host: Arc<dyn Host>, settings: Arc<dyn Settings>, bus: Arc<Bus>) -> Context {
        let memory = bus.memory().clone();
        Context {
            host,
            settings,
            bus,
            router: Arc::new(Router::new(memory.clone())),
            memory,
            targets: Targets::default(),
            idle_intervals: watch::Sender::default(),
            history_imports: watch::Sender::default(),
            api_addresses: watch::Sender::default(),
            personal_tokens: watch::Sender::default(),
            rounds: crate::Rounds::default(),
            is_in_safe_mode: false,
            thread: None,
            file_server: FileServer::default(),
            intake: Arc::new(Intake::new()),
            receiver_probe: Arc::default(),
            events: broadcast::Sender::new(EVENTS_MAX),
            problems: Arc::default(),
            counters: watch::Sender::default(),
            retention: watch::Sender::default(),
            copies: watch::Sender::default(),
            restarts: Arc::default(),
            is_revoked: Arc::default(),
            finishing: CancellationToken::new(),
            unfinished: TaskTracker::new(),
            stopping: CancellationToken::new(),
            stopped: CancellationToken::new(),
            cleanups: TaskTracker::new(),
        }
    }

    /// Returns a handle whose tasks run on `thread`, and keep it alive. See [`Executor::adopt`].
    pub fn on_thread(&self, thread: Arc<Executor>) -> Context {
        Context {
            thread: Some(thread),
            ..self.clone()
        }
    }

    /// Returns a section of the local configuration, or its default if it is absent.
    ///
    /// # Panics
    ///
    /// Panics if the section was declared with a different type.
    pub fn config<T: DeserializeOwned + Default>(&self, key: &str) -> T {
        let value = self.host.config().borrow().get(key).cloned();
        value.map_or_else(T::default, |v| {
            v.try_into().expect("sections are validated")
        })
    }

    /// Calls an API endpoint of this daemon, with the admin role.
    pub async fn call<R: Call>(&self, request: &R) -> Result<R::Response, Error> {
        self.call_as(Caller::DAEMON, request).await
    }

    /// Calls an API endpoint of this daemon on behalf of `caller`.
    pub async fn call_as<R: Call>(
        &self,
        caller: Caller,
        request: &R,
    ) -> Result<R::Response, Error> {
        let reply = self.dispatch(caller, &R::ROUTE, codec::encode_request(request)?);
        // The response is charged for as long as its stream is kept.
        let mut items = reply.await?;
        let response = receive(&mut items).await?;
        codec::decode_response::<R>(&response)
    }

    /// Subscribes to an API endpoint of this daemon, with the admin role.
    pub async fn subscribe<R: Subscribe>(&self, request: &R) -> Result<Stream<R::Item>, Error> {
        let request = codec::encode_subscription(request)?;
        receive_stream::<R>(self.dispatch(Caller::DAEMON, &R::ROUTE, request)).await
    }

    /// Calls a peer endpoint of any member, including this node.
    pub async fn peer_call<R: Call>(
        &self,
        peer: NodeId,
        request: &R,
    ) -> Result<R::Response, Error> {
        let reply = self.send(peer, &R::ROUTE, codec::encode_request(request)?);
        let response = receive_from_peer(reply, peer, R::ROUTE.timeout).await?;
        codec::decode_response::<R>(&response)
    }

    /// Subscribes to a peer endpoint of any member, including this node.
    pub async fn peer_subscribe<R: Subscribe>(
        &self,
        peer: NodeId,
        request: &R,
    ) -> Result<Stream<R::Item>, Error> {
        let request = codec::encode_subscription(request)?;
        receive_stream::<R>(self.send(peer, &R::ROUTE, request)).await
    }

    /// Calls several members concurrently, and returns their results in the order of arrival.
    pub async fn fan_out<R: Call>(
        &self,
        peers: Vec<NodeId>,
        request: &R,
    ) -> Vec<(NodeId, Result<R::Response, Error>)> {
        futures_util::stream::iter(peers)
            .map(|peer| async move { (peer, self.peer_call(peer, request).await) })
            .buffer_unordered(FAN_OUT_MAX)
            .collect()
            .await
    }

    /// Lets every member copy files of one kind from this node, with a [`Download`](crate::Download).
    ///
    /// `read(name, offset, length)` returns up to `length` bytes, and none at the end of the file.
    /// It runs on a worker thread, and must check `name`, which the peer chooses.
    ///
    /// # Panics
    ///
    /// Panics if the kind is already served.
    pub fn serve_files(
        &self,
        kind: FileKind,
        read: impl Fn(&str, u64, usize) -> Result<Vec<u8>, Error> + Send + Sync + 'static,
    ) {
        self.file_server.add(&self.router, kind, Arc::new(read));
    }

    /// Sets the function that answers [`Context::probe_receivers`].
    ///
    /// # Panics
    ///
    /// Panics if one is already set.
    pub fn serve_receiver_probe(&self, probe: ReceiverProbe) {
        let is_first = self.receiver_probe.set(probe).is_ok();
        assert!(is_first, "only one feature probes the receivers");
    }

    /// Tries to reach a receiver of alerts on another machine. That tells a node that has lost its peers whether its own
    /// network works.
    pub async fn probe_receivers(&self) -> ReceiverReach {
        match self.receiver_probe.get() {
            Some(probe) => probe(self.clone()).await,
            None => ReceiverReach::Inconclusive,
        }
    }

    /// Publishes an event, which history stores.
    pub fn emit(&self, event: JournalEvent) {
        self.events.send(Arc::new(event)).ok();
    }

    /// Receives the events emitted on this node from now on.
    pub fn events(&self) -> broadcast::Receiver<Arc<JournalEvent>> {
        self.events.subscribe()
    }

    /// Sets or clears the problem that `peermon status` shows for a component. One that lasts raises the
    /// alert `monitoring-problem`, so a caller's refused request must not be one.
    pub fn set_problem(&self, component: &str, problem: Option<String>) {
        self.problems.lock().set(component, Kind::Local, problem);
    }

    /// Like [`Context::set_problem`], for a problem that every member sees alike. All show it in
    /// their status, but only one raises an alert.
    pub fn set_cluster_problem(&self, component: &str, problem: Option<String>) {
        self.problems.lock().set(component, Kind::Cluster, problem);
    }

    /// Like [`Context::set_problem`], for a failure to store something. All of these are shown
    /// together, as the component `state-directory`.
    pub fn set_storage_problem(&self, component: &str, problem: Option<String>) {
        self.problems.lock().set(component, Kind::Storage, problem);
    }

    /// Returns whether this node reports a failure to store something.
    pub fn has_storage_problem(&self) -> bool {
        !self.problems.lock().of(Kind::Storage).is_empty()
    }

    /// Sets or clears a note, which `peermon status` and its doctor show, but which raises no alert. Use
    /// it for what another alert explains, such as work that waits for a node that is down.
    pub fn set_note(&self, component: &str, note: Option<String>) {
        self.problems.lock().set(component, Kind::Note, note);
    }

    /// Returns the current notes by component.
    pub fn notes(&self) -> BTreeMap<String, String> {
        self.problems.lock().of(Kind::Note)
    }

    /// Returns whether this node has the duty to report the problems of the cluster. Where tables
    /// only summarise other zones, each zone has such a node.
    fn reports_for_cluster(&self) -> bool {
        let table = self.host.table();
        let has_all_zones = table.zones.iter().all(|zone| !zone.partial);
        let zone = table.node(&table.me).map(|me| &me.record.zone);
        let candidates = table.nodes.iter().filter(|node| {
            // A server keeps the duty while it reboots, or each reboot would repeat its alerts from another node.
            // A node without a name of its own may not be admitted, and so lack the settings.
            duty::is_expected(node)
                && !node.is_off()
                && !node.record.listen_only
                && node.claimed.is_none()
                && (has_all_zones || Some(&node.record.zone) == zone)
        });
        let first = duty::assign(duty::Duty::Alert, 1, candidates, |node| {
            duty::Candidate::of(node)
        });
        first.iter().any(|node| node.record.id == table.me)
    }

    /// Returns the components whose problems another member reports.
    pub fn problems_reported_elsewhere(&self) -> BTreeSet<String> {
        let mut components = self.problems.lock().of_cluster();
        if !components.is_empty() && self.reports_for_cluster() {
            components.clear();
        }
        components
    }

    /// Returns the current problems by component, including recent restarts and the settings that
    /// do not fully apply.
    pub fn problems(&self) -> BTreeMap<String, String> {
        let mut problems = self.problems.lock().problems();
        problems.extend(self.bus.problem().map(|problem| ("series".into(), problem)));
        problems.extend(self.restarts.lock().problems());
        problems.extend(self.settings.watch().borrow().problems());
        problems
    }

    /// Sets the result of [`Context::is_revoked`].
    pub fn set_revoked(&self, is_revoked: bool) {
        self.is_revoked.store(is_revoked, Ordering::Relaxed);
    }

    /// Returns whether a peer has proved that this node is revoked. It must then stop acting for the
    /// cluster, but keeps its data, because the revocation may turn out to be invalid.
    pub fn is_revoked(&self) -> bool {
        self.is_revoked.load(Ordering::Relaxed)
    }

    /// Sets the retention of the history that `peermon status` shows.
    pub fn set_retention(&self, tiers: Vec<RetentionView>) {
        self.retention.send_replace(tiers);
    }

    /// Sets the copies of history that `peermon status` shows.
    pub fn set_copies(&self, copies: Vec<CopiesView>) {
        self.copies.send_replace(copies);
    }

    /// Returns the history that this node has, of itself and of others, and where its copies are.
    pub fn copies(&self) -> Vec<CopiesView> {
        self.copies.borrow().clone()
    }

    /// Returns the retention of each tier of the history, or nothing if history is off.
    pub fn retention(&self) -> Vec<RetentionView> {
        self.retention.borrow().clone()
    }

    /// Adds to a counter, such as `channel.dropped.queue_full`.
    pub fn count(&self, name: &'static str, amount: u64) {
        self.counters
            .send_modify(|counters| *counters.entry(name).or_default() += amount);
    }

    /// Returns all counters.
    pub fn counters(&self) -> BTreeMap<&'static str, u64> {
        let mut counters = self.counters.borrow().clone();
        if let refused @ 1.. = self.memory.usage(Pool::Requests).refused {
            counters.insert("query.refused.memory", refused);
        }
        let refused = self.bus.counters().into_iter();
        counters.extend(refused.filter(|(_, count)| *count > 0));
        counters
    }

    /// Runs a task until it finishes, panics or the daemon has stopped. For a task that the daemon
    /// needs to keep running, use [`Context::supervise`].
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        self.spawn_boxed(Box::pin(task))
    }

    /// Like [`Context::spawn`], but starts the task again if it panics. `part` names it in
    /// `peermon status`. The task must not register endpoints.
    pub fn supervise<S, F>(
        &self,
        part: &str,
        state: &S,
        task: impl Fn(S) -> F + Send + 'static,
    ) -> JoinHandle<()>
    where
        S: Clone + Send + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        let state = state.clone();
        self.supervise_boxed(part.into(), Box::new(move || Box::pin(task(state.clone()))))
    }

    /// Shows in `peermon status` that `part` panicked and is being restarted. Returns the time to
    /// wait before the restart, which doubles from 1 s to 30 s.
    pub fn report_panic(&self, part: &str) -> Duration {
        tracing::warn!(part, "restarting after a panic");
        self.restarts.lock().record(part)
    }

    /// Waits until `count` samples that `producer` has sent can be stored. Call it just before publishing them.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Unavailable`] if the daemon cannot store them now, and [`Error::TooMany`] if a client is beyond
    /// its quota.
    pub async fn admit_samples(
        &self,
        producer: &peermon_model::Principal,
        count: usize,
    ) -> Result<(), Error> {
        self.intake.admit(producer, count).await?;
        let cause = if self.is_in_safe_mode {
            "is in safe mode, which stores no samples; see `peermon status`"
        } else if self.stopping.is_cancelled() {
            "is stopping; send the samples again when it is back"
        } else {
            return Ok(());
        };
        Err(Error::Unavailable(format!("{} {cause}", self.host.name())))
    }

    /// Makes [`Context::admit_samples`] wait for a store.
    pub fn store_samples_with(&self, make_room: MakeRoom) {
        self.intake.set_store(Some(make_room));
    }

    /// Runs `finish` at the beginning of a clean stop, while the node is still a working member.
    pub fn before_leaving(&self, finish: impl Future<Output = ()> + Send + 'static) {
        let finishing = self.finishing.clone();
        self.spawn(self.unfinished.track_future(async move {
            finishing.cancelled().await;
            finish.await;
        }));
    }

    /// Runs what was given to [`Context::before_leaving`], and waits for up to [`FINISH_TIMEOUT`].
    pub async fn finish_work(&self) {
        self.finishing.cancel();
        self.unfinished.close();
        if tokio::time::timeout(FINISH_TIMEOUT, self.unfinished.wait())
            .await
            .is_err()
        {
            tracing::info!("stopping without waiting for the remaining work");
        }
    }

    /// Runs `cleanup` on a clean stop, while the other tasks are still running.
    pub fn on_shutdown(&self, cleanup: impl Future<Output = ()> + Send + 'static) {
        let stopping = self.stopping.clone();
        self.spawn(self.cleanups.track_future(async move {
            stopping.cancelled().await;
            cleanup.await;
        }));
    }

    /// Runs the cleanups for up to 5 s, then calls [`Context::abort`].
    pub async fn shutdown(&self) {
        self.stopping.cancel();
        self.cleanups.close();
        if tokio::time::timeout(SHUTDOWN_TIMEOUT, self.cleanups.wait())
            .await
            .is_err()
        {
            tracing::warn!("shutdown timed out; the most recent data may not be saved");
        }
        self.abort();
    }

    /// Cancels all tasks and removes all endpoints.
    pub fn abort(&self) {
        self.stopped.cancel();
        self.router.clear();
        self.intake.set_store(None);
    }

    // Not generic, so that tokio's task code is compiled once.
    fn spawn_boxed(&self, task: BoxFuture<'static, ()>) -> JoinHandle<()> {
        let stopped = self.stopped.clone();
        let thread = self.thread.clone();
        let task = async move {
            let _thread = thread;
            tokio::select! {
                biased;
                () = stopped.cancelled() => {}
                () = task => {}
            }
        };
        match &self.thread {
            Some(thread) => thread.adopt(task),
            None => peermon_platform::spawn(task),
        }
    }

    fn supervise_boxed(
        &self,
        part: String,
        task: Box<dyn Fn() -> BoxFuture<'static, ()> + Send>,
    ) -> JoinHandle<()> {
        let cx = self.clone();
        let span = tracing::debug_span!(parent: None, "task", part);
        let supervisor = async move {
            loop {
                let started = panic::catch(|| {
                    panic::checkpoint("task", &part);
                    task()
                });
                if let Ok(running) = started
                    && panic::catch_async(running).await.is_ok()
                {
                    return;
                }
                tokio::time::sleep(cx.report_panic(&part)).await;
            }
        };
        self.spawn(supervisor.instrument(span))
    }

    fn dispatch(&self, caller: Caller, route: &Route, request: Vec<u8>) -> Reply {
        self.router
            .dispatch(caller, route.method, route.path, request)
    }

    fn send(&self, peer: NodeId, route: &Route, request: Vec<u8>) -> Reply {
        let client = crate::requester::client();
        if peer == self.host.id() {
            self.dispatch(Caller::peer(peer, client), route, request)
        } else {
            self.host.send(peer, client, route, request)
        }
    }

    /// Makes the change that `request` asks for, with the authority of `caller`.
    ///
    /// # Errors
    ///
    /// See [`Settings::commit`].
    pub async fn edit<R: Edit>(
        &self,
        caller: &Caller,
        request: &R,
        facts: &R::Facts,
    ) -> Result<R::Outcome, Error> {
        let mut outcome = None;
        let mut edit = |draft: &mut Draft<'_>| {
            outcome = Some(request.edit(facts, draft)?);
            Ok(())
        };
        let json = String::from_utf8(codec::to_json(facts)?).expect("JSON is UTF-8");
        self.settings.commit(caller, json, &mut edit).await?;
        Ok(outcome.expect("a commit runs its edit"))
    }
}

impl std::fmt::Debug for Context {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Context").finish_non_exhaustive()
    }
}

async fn receive(items: &mut Stream<Vec<u8>>) -> Result<Vec<u8>, Error> {
    let closed = || Error::Unavailable("the connection closed before the response".into());
    items.next().await.ok_or_else(closed)?
}

/// The transport limits the wait for the start of the response to `timeout`; this covers the rest.
async fn receive_from_peer(
    reply: Reply,
    peer: NodeId,
    timeout: Duration,
) -> Result<Vec<u8>, Error> {
    let timed_out =
        |_| Error::Unavailable(format!("the response from node {} timed out", peer.short()));
    tokio::time::timeout(timeout * 2, async { receive(&mut reply.await?).await })
        .await
        .map_err(timed_out)?
}

async fn receive_stream<R: Subscribe>(reply: Reply) -> Result<Stream<R::Item>, Error> {
    let items = reply.await?;
    Ok(items.map(|bytes| codec::decode_item::<R>(&bytes?)).boxed())
}

#[cfg(test)]
mod tests {
    use crate::testing::Cluster;

    #[tokio::test]
    async fn problem_of_the_cluster_is_shown_by_all_and_reported_by_one() {
        let cluster = Cluster::new(3, &[]);
        let mut reporters = 0;
        for cx in (0..3).map(|index| cluster.node(index)) {
            cx.set_cluster_problem("names", Some("taken".into()));
            cx.set_problem("history", Some("full".into()));
            assert_eq!(cx.problems().len(), 2);

            let elsewhere = cx.problems_reported_elsewhere();
            assert!(!elsewhere.contains("history"));
            reporters += usize::from(!elsewhere.contains("names"));
        }
        assert_eq!(reporters, 1);
    }
}
