//! Starts and stops the targets and discoveries that are placed on this node, and hands targets over.
//!
//! # Invariants
//!
//! - A target has at most one task on a node. The old one has stopped before its replacement starts.
//! - A target whose settings and poller stay the same keeps running when its job changes.
//! - A polled target that moves to another node is handed over: this node records no end of its series.
//!   The series of a removed target end.
//! - A scrape that has begun is finished before its target is handed over, or gets new settings.
//!
//! # Design
//!
//! A handover has no messages, because the previous poller may be dead. Each node compares its tasks
//! with the [`Placement`], so a planned move and a failover take the same path. The series that no
//! poller continues are left to [`endings`](crate::placement::endings) and [`removed`](crate::placement::removed).

use crate::api::SourceState;
use crate::definition::scrape_job::placement::{Access, Cluster, Hosts, Placement};
use crate::definition::scrape_job::{Job, Resolved, Target};
use crate::definition::spec::Spec;
use crate::error::{RunError, TargetRefusal};
use crate::placement::advertised_names::OwnNames;
use crate::placement::discovery::{List, Mechanism, PINS_KEY};
use crate::placement::endings::RETENTION;
use crate::placement::manager::{Manager, TargetId};
use crate::placement::removed::Removed;
use crate::placement::stopping;
use crate::polling::contact::{Location, TargetSet};
use crate::polling::env::Env;
use crate::polling::runner::{Assignment, Pool, Runner};
use peermon_model::memory;
use peermon_model::{Extension, HostTargets, LabelSet, PolledTargets};
use peermon_platform::Executor;
use peermon_runtime::{NodeSelector, Reservation};
use peermon_targets::Summary;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument;

/// Each listener has a thread.
const LISTENERS_MAX: usize = 32;
/// The memory for polling the targets of a job, about fifty, that it gets even if the pool is full.
const GUARANTEED_BYTES: usize = 512 << 10;
/// The time between the first polls of targets that start together.
const STAGGER: Duration = Duration::from_millis(20);
/// A starting node seems to be alone, and so to own all targets, until its first round of gossip.
const FIRST_ROUND: Duration = Duration::from_secs(1);
/// Limits the work during a burst of changes.
const PAUSE: Duration = Duration::from_millis(100);
/// Groups such as `idle` change without a change of membership.
const SELECTION_INTERVAL: Duration = Duration::from_secs(10);
/// The failed sources that `peermon status` names.
const NAMED_MAX: usize = 3;

/// Starts running what is placed on this node.
pub(crate) fn start(manager: &Arc<Manager>) {
    let cx = &manager.cx;
    // Rules can run before the first plan.
    let members = Cluster::new(&cx.host.table(), std::iter::empty()).without_targets();
    let targets = HostTargets::new(members, cx.bus.builtin());
    cx.targets.target_writer().set_of_hosts(targets);

    let stop = CancellationToken::new();
    let stopped = stop.clone();
    let task = cx.supervise("sources", manager, move |manager| {
        Scheduler::new(manager).run(stopped.clone())
    });
    cx.before_leaving(stopping::finish_scrapes(Arc::clone(manager)));
    // Commands must be killed before the process exits.
    cx.on_shutdown(async move {
        stop.cancel();
        task.await.ok();
    });
}

struct Scheduler {
    manager: Arc<Manager>,
    pool: Arc<Pool>,
    jobs: BTreeMap<String, Known>,
    removed: Removed,
    /// The targets that have been added to their jobs since the last assignment, or `None` before the first.
    added: Option<BTreeSet<TargetId>>,
    /// What the tasks were chosen from, or `None` after a change of `jobs`.
    cluster: Option<Cluster>,
    /// When to try again to start the targets for which there was no memory.
    retry: Option<Instant>,
    polls: BTreeMap<TargetId, Task<Arc<Runner>>>,
    /// The targets that get their new settings once their scrapes have ended.
    edited: BTreeSet<TargetId>,
    /// The scrape targets that have been removed, and until when rules and queries still see their last samples.
    leaving: Vec<(Instant, Arc<Runner>)>,
    /// By the key of the mechanism.
    discoveries: BTreeMap<String, Task<Mechanism>>,
    /// The thread of all polls and discoveries.
    pollers: Weak<Executor>,
    advertised: Option<Summary>,
    own_names: BTreeMap<peermon_model::NodeId, OwnNames>,
    /// The node's name when the tasks were started.
    name: String,
    started: Instant,
}

/// A job, the lists that its mechanisms have found, and the targets that follow from both.
#[derive(Clone)]
struct Known {
    job: Arc<Job>,
    lists: Vec<Option<Arc<List>>>,
    resolved: Arc<Resolved>,
}

struct Task<T> {
    subject: T,
    handle: AbortOnDropHandle<()>,
    _worker: Arc<Executor>,
}

/// What this node is to do.
#[derive(Default)]
struct Plan {
    polls: BTreeMap<TargetId, Assignment>,
    /// The jobs with targets for which this node has no memory.
    refused: BTreeSet<String>,
    /// The targets of other nodes, whose series continue there once those are running.
    elsewhere: BTreeSet<TargetId>,
    /// The polled targets whose machines are off.
    off: BTreeSet<TargetId>,
    /// The targets that no running node may poll.
    unpolled: TargetSet,
    /// The labels of the targets that stand for each member.
    host_targets: BTreeMap<String, Vec<LabelSet>>,
    polled: Arc<PolledTargets>,
    similar_names: BTreeSet<String>,
}

impl Scheduler {
    fn new(manager: Arc<Manager>) -> Scheduler {
        // The targets of a scheduler that panicked have stopped with it.
        manager.running.lock().clear();
        Scheduler {
            name: manager.cx.host.name(),
            manager,
            pool: Arc::default(),
            jobs: BTreeMap::new(),
            removed: Removed::default(),
            added: None,
            cluster: None,
            retry: None,
            polls: BTreeMap::new(),
            edited: BTreeSet::new(),
            leaving: Vec::new(),
            discoveries: BTreeMap::new(),
            pollers: Weak::new(),
            advertised: None,
            own_names: BTreeMap::new(),
            started: Instant::now(),
        }
    }

    async fn run(mut self, stopped: CancellationToken) {
        let cx = self.manager.cx.clone();
        let pool = Arc::clone(&self.pool);
        let mut settings = cx.settings.watch();
        let mut config = cx.host.config();
        let mut lists = self.manager.discovery.lists();
        let mut table = cx.host.table_changes();
        let _endings = AbortOnDropHandle::new(peermon_platform::spawn({
            let (cx, pool) = (cx.clone(), Arc::clone(&pool));
            async move { pool.endings.run(&cx).await }
        }));
        let _probes = AbortOnDropHandle::new(peermon_platform::spawn({
            let (cx, pool) = (cx.clone(), Arc::clone(&pool));
            async move { pool.contact.probe_receivers(&cx).await }
        }));
        let mut has_new_jobs = true;
        loop {
            let is_renamed =
                |known: &Known| self.manager.after_renames(&known.job.definition).is_some();
            if has_new_jobs || self.jobs.values().any(is_renamed) {
                self.load().await;
            }
            self.assign().await;
            if self.hand_over().await > 0 {
                self.announce_taken();
            }
            // This starts the search for a receiver as soon as the members are lost.
            let mut runners = self.polls.values().map(|task| &task.subject);
            if runners.any(|runner| runner.location != Location::Local) {
                pool.contact.is_doubtful(&cx, None);
            } else {
                pool.contact.reset(&cx);
            }
            self.leaving.retain(|(until, _)| Instant::now() < *until);
            self.report();
            sleep(PAUSE).await;

            let reads_table = self
                .jobs
                .values()
                .any(|known| known.job.spec.nodes.is_some());
            let next_end = self.leaving.iter().map(|(until, _)| *until).min();
            has_new_jobs = tokio::select! {
                () = sleep_until(next_end.unwrap_or(self.started)), if next_end.is_some() => false,
                Ok(()) = settings.changed() => true,
                Ok(()) = config.changed() => true,
                Ok(()) = lists.changed() => true,
                Ok(()) = table.changed(), if !self.jobs.is_empty() || self.advertised.is_some() => false,
                () = sleep(SELECTION_INTERVAL), if reads_table || self.retry.is_some() => false,
                () = pool.changed.notified() => false,
                () = stopped.cancelled() => break,
            };
        }

        // The targets are still there. Another node continues their series, or this one when it returns.
        for (_, runner) in self.stop(|_, _| true).await {
            if runner.env.spec().has_one_owner() {
                runner.env.buffer().hand_over();
            }
        }
    }

    /// Reads the definitions and the discovered lists, and finds the targets of the jobs that changed.
    async fn load(&mut self) {
        let jobs = self.manager.jobs();
        let mechanisms = jobs.values().flat_map(|job| &job.mechanisms);
        let wanted = mechanisms.map(|one| (one.key.clone(), one.nodes.clone()));
        let movable = jobs.values().filter(|job| job.spec.has_one_owner());
        let movable = BTreeSet::from_iter(movable.map(|job| job.name().to_string()));
        let has_movable = !movable.is_empty();
        let targets = self.manager.cx.targets.target_writer();
        targets.update(|state| state.movable_sources = movable);
        let pins = has_movable.then(|| (PINS_KEY.into(), Some(NodeSelector::all())));
        let wanted = wanted.chain(pins);
        self.manager.discovery.set_wanted(&wanted.collect());
        let names = jobs
            .values()
            .flat_map(|job| [job.name().into(), job.spec.job.clone()]);
        *self.pool.jobs.write() = names.collect();

        let found = self.manager.discovery.lists().borrow().clone();
        let count = self.jobs.len();
        for (_, old) in self.jobs.extract_if(.., |name, _| !jobs.contains_key(name)) {
            tracing::info!(source = old.job.name(), "the source was removed");
            self.removed.add(&old.job, &old.resolved, None);
        }
        let mut changed = Vec::new();
        for job in jobs.into_values() {
            let list = |one: &Mechanism| found.get(&one.key).map(|held| Arc::clone(&held.list));
            let lists = Vec::from_iter(job.mechanisms.iter().map(list));
            if !self
                .jobs
                .get(job.name())
                .is_some_and(|known| known.is_for(&job, &lists))
            {
                changed.push((job, lists));
            }
        }
        if changed.is_empty() && count == self.jobs.len() {
            return;
        }

        // Relabelling thousands of targets would hold up the daemon's other work.
        let resolve = move || {
            Vec::from_iter(
                changed
                    .into_iter()
                    .map(|(job, lists)| Known::new(job, lists)),
            )
        };
        let changed = peermon_runtime::blocking(resolve).await;
        for known in changed.expect("relabelling does not fail") {
            tracing::info!(
                source = known.job.name(),
                targets = known.resolved.targets.len(),
                dropped = known.resolved.dropped.len(),
                "loaded the source"
            );
            let old = self.jobs.insert(known.job.name().into(), known.clone());
            if let Some(added) = &mut self.added {
                added.extend(known.targets_beyond(old.as_ref()));
            }
            if let Some(old) = old {
                self.removed
                    .add(&old.job, &old.resolved, Some(&known.resolved));
            }
        }
        let share = |known: &Known| (Arc::clone(&known.job), Arc::clone(&known.resolved));
        let shared = self
            .jobs
            .iter()
            .map(|(name, known)| (name.clone(), share(known)));
        *self.manager.resolved.lock() = shared.collect();
        self.cluster = None;
    }

    async fn assign(&mut self) {
        let cx = self.manager.cx.clone();
        // The series of a source have the node's name, and history continues them under the new one.
        if std::mem::replace(&mut self.name, cx.host.name()) != self.name {
            self.cluster = None;
            for (_, runner) in self.stop(|_, _| true).await {
                runner.env.buffer().hand_over();
            }
        }
        let jobs = self.jobs.values().map(|known| &*known.job);
        let cluster = Cluster::new(&cx.host.table(), jobs.chain(self.removed.jobs()));
        let mut cluster = cluster.with_pins(self.manager.discovery.pins());
        cluster.remember_names(&mut self.own_names);
        if self.cluster.as_ref() == Some(&cluster)
            && self.edited.is_empty()
            && self.retry.is_none_or(|time| Instant::now() < time)
        {
            return;
        }
        let mut problem = self
            .assign_discoveries(&cluster)
            .err()
            .map(|error| error.to_string());
        let mut plan = self.plan(cluster.clone()).await;
        if cx.is_in_safe_mode {
            let polls = std::mem::take(&mut plan.polls);
            plan.unpolled.extend(
                polls
                    .values()
                    .map(|Assignment { target, .. }| target.instance_and_job()),
            );
        }
        let mut members = cluster.without_targets();
        members.append(&mut plan.host_targets);
        let host_targets = HostTargets::new(members, cx.bus.builtin());
        self.cluster = Some(cluster);
        self.manager.similar_names.send_if_modified(|old| {
            std::mem::replace(old, std::mem::take(&mut plan.similar_names)) != *old
        });
        let targets = cx.targets.target_writer();
        targets.update(|state| state.polled = Arc::clone(&plan.polled));
        let unplaced = std::mem::take(&mut plan.unpolled);
        self.pool.contact.set_unplaced(&cx, unplaced);
        targets.set_of_hosts(host_targets);

        self.retry = (!plan.refused.is_empty()).then(|| Instant::now() + SELECTION_INTERVAL);
        let cut = self
            .jobs
            .iter()
            .filter(|(_, known)| known.resolved.is_cut_short());
        let refused = plan.refused.iter().chain(cut.map(|(name, _)| name));
        let refused = refused.map(String::as_str).collect();
        cx.set_problem(
            "sources.memory",
            describe_failures("too many targets to poll all of", &refused),
        );

        let mut outdated = BTreeSet::new();
        self.edited.clear();
        for (id, task) in &self.polls {
            let (old, new) = (&task.subject, plan.polls.get(id));
            let is_edited = new.is_some_and(|new| !new.spec.is_same(old.env.spec()));
            old.set_leaving(is_edited || plan.elsewhere.contains(id));
            if is_edited && old.is_scraping() {
                self.edited.insert(id.clone());
            } else if is_edited || (new.is_none() && !old.is_leaving()) {
                outdated.insert(id.clone());
            }
        }
        let mut stopped = self.stop(|id, _| outdated.contains(id)).await;
        let handed_over = self.hand_over().await;
        plan.polls.retain(|id, _| !self.polls.contains_key(id));
        if !plan.polls.is_empty() || !stopped.is_empty() || handed_over > 0 {
            tracing::info!(
                starting = plan.polls.len(),
                stopped = stopped.len(),
                handed_over,
                finishing = plan.elsewhere.len() - handed_over,
                "this node's targets changed"
            );
        }
        for (_, runner) in stopped.extract_if(.., |id, _| !plan.polls.contains_key(id)) {
            if runner.env.spec().scrape.is_some() {
                // As in Prometheus, every rule gets to evaluate the last scrape.
                let until = Instant::now() + runner.env.spec().interval.min(RETENTION);
                self.leaving.push((until, runner));
            }
        }
        self.make_room(&plan);

        let is_joining = cx.host.table().nodes.iter().any(|node| node.awaited);
        let added = self.added.replace(BTreeSet::new()).unwrap_or_default();
        let starting = Vec::from_iter(plan.polls.keys().cloned());
        for ((id, assignment), index) in plan.polls.into_iter().zip(0..) {
            let runner = Runner::new(
                &cx,
                assignment,
                &self.pool,
                stopped.remove(&id),
                added.contains(&id),
            );
            let spec = runner.env.spec();
            let stagger = STAGGER * index * u32::from(!runner.is_taken_over);
            let mut delay =
                Duration::from_nanos((stagger.as_nanos() % spec.interval.as_nanos()) as u64);
            if is_joining && spec.has_one_owner() {
                delay += FIRST_ROUND.saturating_sub(self.started.elapsed());
            }
            let name = id.0.clone();
            if let Err(error) = self.start(id, runner, delay) {
                problem = Some(format!("cannot start {name}: {error}"));
            }
        }
        cx.set_problem("source threads", problem);
        for (id, task) in self
            .polls
            .iter()
            .filter(|(_, task)| !task.subject.is_leaving())
        {
            task.subject
                .is_off
                .store(plan.off.contains(id), Ordering::Relaxed);
        }
        self.announce_taken();

        let started = starting.iter().filter_map(|id| self.polls.get(id));
        let started = started.map(|task| &task.subject);
        stopping::repeat_abandoned_scrapes(&cx, started.filter(|runner| runner.is_taken_over));
    }

    /// Stops the targets that have moved to other nodes and have no scrape under way. Returns their number.
    async fn hand_over(&mut self) -> usize {
        let edited = self.edited.clone();
        let is_done = |id: &TargetId, old: &Runner| {
            old.is_leaving() && !old.is_scraping() && !edited.contains(id)
        };
        let stopped = self.stop(is_done).await;
        let count = stopped.len();
        for (id, runner) in stopped {
            let target = runner.target.instance();
            tracing::debug!(source = id.0, target, "handing over");
            runner.env.buffer().hand_over();
            self.removed.handle_handover(id);
        }
        count
    }

    /// Tells the rules which targets this node has taken over.
    fn announce_taken(&self) {
        let runners = self.polls.values().map(|task| &task.subject);
        let taken = runners.clone().filter(|runner| runner.is_taken_over);
        let taken = taken.map(|runner| runner.target.instance_and_job());
        let has_outside_targets = runners.clone().any(|one| one.location == Location::Outside);
        self.pool
            .contact
            .set_taken(&self.manager.cx, taken.collect(), has_outside_targets);
    }

    /// Ends the series of removed targets now, if one that is about to start can have the same ones.
    fn make_room(&mut self, plan: &Plan) {
        let starting = plan.polls.values();
        let instances = BTreeSet::from_iter(starting.clone().map(|one| one.target.instance()));
        let may_have_any = starting.clone().any(|one| one.spec.may_scrape_others());
        self.leaving.retain(|(_, old)| {
            instances.is_empty()
                || !(may_have_any
                    || old.env.spec().may_scrape_others()
                    || instances.contains(&old.target.instance()))
        });
    }

    /// Places all targets, and ends those that were removed before this node could take them over.
    async fn plan(&mut self, cluster: Cluster) -> Plan {
        let has_polled =
            |(_, task): &(_, &Task<Arc<Runner>>)| task.subject.state().0 != SourceState::Pending;
        let polled = BTreeSet::from_iter(
            self.polls
                .iter()
                .filter(has_polled)
                .map(|(id, _)| id.clone()),
        );
        let scraping = self
            .polls
            .iter()
            .filter(|(_, task)| task.subject.is_scraping());
        let running = BTreeSet::from_iter(scraping.map(|(id, _)| id).chain(&polled).cloned());
        let (cx, jobs) = (self.manager.cx.clone(), self.jobs.clone());
        let polls = self.polls.iter();
        let held = BTreeMap::from_iter(
            polls.map(|(id, task)| (id.clone(), Arc::clone(&task.subject.memory))),
        );
        let mut removed = std::mem::take(&mut self.removed);
        let pool = Arc::clone(&self.pool);
        let work = peermon_runtime::blocking(move || {
            let (hosts, me) = (Hosts::new(&cluster), cx.host.id());
            let current = jobs.values().flat_map(|known| &known.resolved.targets);
            removed.end(
                &cx,
                &pool.endings,
                &hosts,
                &polled,
                current.map(|target| &target.labels),
            );
            let mut by_job = BTreeMap::<_, usize>::new();
            let reserve = |id: &TargetId, target: &Target| {
                let bytes = Runner::memory_bytes(target);
                let total = by_job.entry(id.0.clone()).or_default();
                *total += bytes;
                held.get(id).cloned().or_else(|| {
                    let principal = peermon_model::Principal::Source(id.0.as_str().into());
                    let mut memory = cx.memory.reservation(memory::Pool::Series, principal);
                    match *total <= GUARANTEED_BYTES {
                        true => memory.set(bytes),
                        false => memory.grow(bytes).ok()?,
                    }
                    Some(Arc::new(memory))
                })
            };
            (Plan::new(&jobs, &hosts, me, &running, reserve), removed)
        });
        let plan;
        (plan, self.removed) = work.await.expect("placement does not fail");
        plan
    }

    fn assign_discoveries(&mut self, cluster: &Cluster) -> Result<(), RunError> {
        if self.manager.cx.is_in_safe_mode {
            return Ok(());
        }
        let mut wanted = BTreeMap::new();
        for Known { job, .. } in self.jobs.values() {
            let own = job
                .mechanisms
                .iter()
                .filter(|one| cluster.is_mine(&one.key, one.nodes.as_ref(), job.readers_for(one)));
            wanted.extend(own.map(|one| (one.key.clone(), (one.clone(), Arc::clone(&job.spec)))));
        }
        self.discoveries.retain(|key, task| {
            let is_wanted = wanted.get(key).is_some_and(|(one, _)| *one == task.subject);
            if !is_wanted {
                tracing::info!(key, "stopping a discovery");
            }
            is_wanted
        });
        wanted.retain(|key, _| !self.discoveries.contains_key(key));

        for (key, (mechanism, spec)) in wanted {
            tracing::info!(key, "starting a discovery");
            let env = Env::new(
                spec,
                &self.name,
                Some(self.manager.cx.clone()),
                Arc::default(),
            );
            let work = mechanism
                .clone()
                .run(env, Arc::clone(&self.manager.discovery));
            let task = Task::spawn(mechanism, self.pollers()?, work);
            self.discoveries.insert(key, task);
        }
        Ok(())
    }

    fn pollers(&mut self) -> Result<Arc<Executor>, RunError> {
        let worker = self
            .pollers
            .upgrade()
            .map_or_else(|| start_worker("sources"), Ok)?;
        self.pollers = Arc::downgrade(&worker);
        Ok(worker)
    }

    fn start(
        &mut self,
        id: TargetId,
        runner: Arc<Runner>,
        delay: Duration,
    ) -> Result<(), RunError> {
        let spec = runner.env.spec();
        let worker = if spec.is_listener() {
            let runners = self.polls.values().map(|task| &task.subject);
            if runners.filter(|one| one.env.spec().is_listener()).count() >= LISTENERS_MAX {
                return Err(RunError::Limit(format!(
                    "a node runs at most {LISTENERS_MAX} listeners"
                )));
            }
            start_worker(spec.kind())?
        } else {
            self.pollers()?
        };

        let span =
            tracing::debug_span!(parent: None, "source", name = spec.name, target = spec.instance);
        tracing::debug!(parent: &span, taken_over = runner.is_taken_over, "starting");
        let work = Arc::clone(&runner).run(delay).instrument(span);
        self.manager
            .running
            .lock()
            .insert(id.clone(), Arc::clone(&runner));
        self.polls.insert(id, Task::spawn(runner, worker, work));
        Ok(())
    }

    /// Stops some targets, and waits until they have released their ports. Their series end when
    /// the result is dropped.
    async fn stop(
        &mut self,
        is_unwanted: impl Fn(&TargetId, &Runner) -> bool,
    ) -> BTreeMap<TargetId, Arc<Runner>> {
        let tasks = Vec::from_iter(
            self.polls
                .extract_if(.., |id, task| is_unwanted(id, &task.subject)),
        );
        tasks.iter().for_each(|(_, task)| task.handle.abort());
        let mut stopped = BTreeMap::new();
        for (id, mut task) in tasks {
            tracing::debug!(
                source = id.0,
                target = task.subject.target.instance(),
                "stopping"
            );
            (&mut task.handle).await.ok();
            let target = task.subject.target.instance_and_job();
            self.pool.contact.forget(&self.manager.cx, &target);
            self.manager.running.lock().remove(&id);
            stopped.insert(id, task.subject);
        }
        stopped
    }

    /// Advertises the targets, and shows what has failed in `peermon status`.
    fn report(&mut self) {
        let mut summary = None::<Summary>;
        let mut failed = BTreeSet::new();
        for ((name, _), task) in &self.polls {
            let (state, targets) = task.subject.state();
            summary.get_or_insert_default().merge(&targets);
            failed.extend((state == SourceState::Failed).then_some(name.as_str()));
        }
        let cx = &self.manager.cx;
        if std::mem::replace(&mut self.advertised, summary) != summary {
            cx.host
                .advertise(Extension::TARGETS, summary.as_ref().map(Summary::encode));
        }
        cx.set_problem("sources", describe_failures("failing", &failed));

        let has_failed = |known: &&Known| {
            let mut lists = known.job.mechanisms.iter().zip(&known.lists);
            lists.any(|(one, list)| {
                self.discoveries.contains_key(&one.key)
                    && list.as_ref().is_some_and(|list| list.error.is_some())
            })
        };
        let failed = self
            .jobs
            .values()
            .filter(has_failed)
            .map(|known| known.job.name());
        cx.set_problem(
            "discovery",
            describe_failures("cannot update the targets of", &failed.collect()),
        );
    }
}

impl Known {
    fn new(job: Arc<Job>, lists: Vec<Option<Arc<List>>>) -> Known {
        let groups = lists.iter().flatten().flat_map(|list| &list.groups);
        Known {
            resolved: Arc::new(job.resolve(groups)),
            job,
            lists,
        }
    }

    fn targets_beyond(&self, old: Option<&Known>) -> Vec<TargetId> {
        let old = BTreeSet::from_iter(
            old.iter()
                .flat_map(|old| &old.resolved.targets)
                .map(|target| &target.labels),
        );
        let new = self
            .resolved
            .targets
            .iter()
            .filter(|target| !old.contains(&target.labels));
        new.map(|target| (self.job.name().into(), target.labels.clone()))
            .collect()
    }

    fn is_for(&self, job: &Job, lists: &[Option<Arc<List>>]) -> bool {
        let address = |list: &Option<Arc<List>>| list.as_ref().map(Arc::as_ptr);
        (&self.job.definition, self.job.spec.origin) == (&job.definition, job.spec.origin)
            && self.job.readers == job.readers
            && self.lists.iter().map(address).eq(lists.iter().map(address))
    }
}

impl Plan {
    fn new(
        jobs: &BTreeMap<String, Known>,
        hosts: &Hosts<'_>,
        me: peermon_model::NodeId,
        running: &BTreeSet<TargetId>,
        mut reserve: impl FnMut(&TargetId, &Target) -> Option<Arc<Reservation>>,
    ) -> Plan {
        let mut plan = Plan::default();
        let mut polled = Vec::new();
        for (name, Known { job, resolved, .. }) in jobs {
            let placement = Placement::new(job, &resolved.targets, hosts);
            polled.extend(placement.allowed_pollers(&resolved.targets));
            for target in &resolved.targets {
                plan.similar_names.extend(hosts.similar_names(target));
                if let Some(member) = placement
                    .host_of(target)
                    .or_else(|| placement.shadowing_member(target))
                {
                    plan.host_targets
                        .entry(member.into())
                        .or_default()
                        .push(target.labels.clone());
                }
                let id = (name.clone(), target.labels.clone());
                if let Some(access) = placement.access(target, me) {
                    let Some(memory) = reserve(&id, target) else {
                        plan.refused.insert(name.clone());
                        continue;
                    };
                    let assignment = Assignment {
                        target: target.clone(),
                        location: placement.location(target, &access),
                        spec: spec_for(job, target, access),
                        memory,
                    };
                    plan.off
                        .extend(placement.is_off(target).then(|| id.clone()));
                    plan.polls.insert(id, assignment);
                    continue;
                }
                if running.contains(&id) && job.spec.has_one_owner() {
                    plan.elsewhere.insert(id);
                }
                if placement.lacks_poller(target) {
                    plan.unpolled.insert(target.instance_and_job());
                }
            }
        }
        plan.polled = Arc::new(PolledTargets::new(polled));
        plan
    }
}

impl<T> Task<T> {
    fn spawn(
        subject: T,
        worker: Arc<Executor>,
        work: impl Future<Output = ()> + Send + 'static,
    ) -> Task<T> {
        Task {
            subject,
            handle: AbortOnDropHandle::new(worker.spawn(work)),
            _worker: worker,
        }
    }
}

fn spec_for(job: &Job, target: &Target, access: Access) -> Spec {
    let mut spec = job.spec_of(target);
    match access {
        Access::Direct => {}
        Access::OwnHost => spec
            .scrape
            .iter_mut()
            .for_each(|scrape| scrape.reads_host = true),
        Access::Unreachable(home) => {
            spec.refusal = Some(TargetRefusal::LocalTo(home.into()));
        }
    }
    spec
}

fn start_worker(name: &str) -> Result<Arc<Executor>, RunError> {
    Executor::start(name).map(Arc::new).map_err(RunError::other)
}

fn describe_failures(what: &str, names: &BTreeSet<&str>) -> Option<String> {
    let mut named = Vec::from_iter(names.iter().take(NAMED_MAX).map(ToString::to_string));
    if names.len() > NAMED_MAX {
        named.push(format!("{} more", names.len() - NAMED_MAX));
    }
    (!names.is_empty()).then(|| format!("{what}: {}; see `peermon source list`", named.join(", ")))
}
