//! Tracks the other instances of which this node has series, and advertises them as [`Holdings`].
//!
//! Targets move, so a query must find data by what stores hold, not by who polls now. Gossip
//! carries a small summary, and nodes fetch the exact catalogue when they need it.
//!
//! # Invariants
//!
//! - A node whose names exceed their memory counts as holding every instance. That costs requests,
//!   but hides no data.
//! - There is no catalogue while it would be incomplete, and its stream ends when it changes.
//! - Versions do not repeat after a restart.

use super::evictions;
use super::label_index::LabelIndex;
use super::noted::{LABELS_INTERVAL, Noted};
use crate::store::worker::{Arrivals, Worker};
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use peermon_api::{Call, Error, Route, Stream, Subscribe};
use peermon_model::names::{JOB, NAME_LABEL, RECORD_LABEL, RULES_INSTANCE, SOURCE_UP};
use peermon_model::{Extension, NodeId, Point, Principal, Selector, Series, SeriesKey, Timestamp};
use peermon_page_log::PageId;
use peermon_runtime::{BatchReceiver, Context, blocking, is_live, now};
use peermon_storage::{Listing, SeriesFilter, Store};
use peermon_targets::{HeldJob, Holdings, ListHeld, Summary};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// An instance counts as being recorded for this long after a sample.
const CURRENT: Duration = Duration::from_mins(5);
/// How often that is checked.
const REVIEW_INTERVAL: Duration = Duration::from_mins(1);
/// The least time between two changes of the node's record that no new instance causes.
const PAUSE: Duration = Duration::from_millis(500);
/// The time between listings of the own log, which drop what has expired. After a failure, the
/// second applies.
const RELOAD_INTERVAL: Duration = Duration::from_hours(24);
const RELOAD_RETRY: Duration = Duration::from_secs(10);
/// The memory of the names. Beyond it, the node counts as holding every instance.
const BYTES_MAX: usize = 4 << 20;
/// A node with more names than fit in this has no catalogue.
const CATALOGUE_BYTES_MAX: usize = 1 << 20;
/// The memory of a name besides its text.
const NAME_BYTES: usize = 64;
/// How long and how often other nodes are asked whether gossip has brought them the holdings, and
/// how many at a time.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(15);
const CONFIRM_POLL: Duration = Duration::from_millis(100);
const CONFIRM_CALLS_MAX: usize = 16;

/// Asks a node which [`Holdings::version`] it knows of the caller.
#[derive(Serialize, Deserialize)]
struct KnownVersion {}

impl Call for KnownVersion {
    type Response = Option<u32>;
    const ROUTE: Route = Route::peer("history/known-holdings");
}

/// Asks a node for its catalogue, if it has one. The stream ends when that changes.
#[derive(Serialize, Deserialize)]
pub(crate) struct WatchCatalogue {}

impl Subscribe for WatchCatalogue {
    type Item = Option<Arc<Catalogue>>;
    const ROUTE: Route = Route::peer_binary("history/catalogue");
}

/// All that a node holds of other instances, by job. Its [`Holdings`] are a summary of this.
#[derive(Serialize, Deserialize)]
pub(crate) struct Catalogue {
    own: BTreeMap<String, Job>,
    /// The copies that it serves in place of their authors.
    copies: BTreeMap<NodeId, BTreeMap<String, Job>>,
    /// The authors of the logs that have pages which `copies` does not describe.
    unlisted: BTreeSet<NodeId>,
}

impl Catalogue {
    /// Lists the authors of which the node has any page. One can appear twice.
    pub(crate) fn authors(&self) -> impl Iterator<Item = &NodeId> {
        self.copies.keys().chain(&self.unlisted)
    }

    /// Returns whether it has a page of this author that [`Catalogue::jobs`] leaves out.
    pub(crate) fn has_unlisted_copy(&self, author: NodeId) -> bool {
        self.unlisted.contains(&author)
    }

    /// Lists the jobs with their names, and whether they are from a copy.
    pub(crate) fn jobs(&self) -> impl Iterator<Item = (&str, &Job, bool)> {
        let own = self
            .own
            .iter()
            .map(|(name, job)| (name.as_str(), job, false));
        own.chain(
            self.copies
                .values()
                .flatten()
                .map(|(name, job)| (name.as_str(), job, true)),
        )
    }

    /// Estimates its memory, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        let jobs = self.jobs().map(|(name, job, _)| job.memory_bytes(name));
        jobs.sum::<usize>() + (self.copies.len() + self.unlisted.len()) * NAME_BYTES
    }
}

/// The names in a page of imported history.
#[derive(Default)]
pub(crate) struct ImportedNames(Index);

impl ImportedNames {
    /// Notes a series that has no sample after `last`.
    pub(crate) fn add(&mut self, key: &SeriesKey, last: Timestamp) {
        self.0.add(key, Seen::former(last));
        self.0.labels.add([(key, last)]);
    }
}

/// What this node holds. Clones share it.
#[derive(Clone)]
pub(crate) struct Held(Arc<Shared>);

struct Shared {
    cx: Context,
    index: Mutex<Index>,
    changed: Notify,
    /// Locked while the own log is listed, because the result replaces the index.
    listing: tokio::sync::Mutex<()>,
    /// Says that a holder has returned pages of the own log.
    returned: watch::Sender<()>,
    /// The authors of the copies that belong in the index.
    exposed: watch::Sender<BTreeSet<NodeId>>,
    /// Makes the version. Its keys are random, so versions do not repeat after a restart.
    hasher: RandomState,
}

#[derive(Default)]
struct Index {
    jobs: BTreeMap<String, Job>,
    labels: LabelIndex,
    /// The time up to which `labels` has the host's series. See [`Held::index_host_series`].
    host_indexed_until: Timestamp,
    /// What the copies have that queries must read here, because their authors cannot serve it.
    copies: BTreeMap<NodeId, Index>,
    /// In the index of a copy, the page that had arrived last when it was listed.
    listed_page: Option<PageId>,
    /// See [`Catalogue::unlisted`].
    unlisted: BTreeSet<NodeId>,
    /// The metrics that rules have recorded from incomplete answers.
    incomplete: Summary,
    bytes: usize,
    is_loading: bool,
    /// Whether the whole log has been listed.
    is_complete: bool,
    /// The catalogue, once it has been asked for. A change drops it, which tells its receivers.
    catalogue: Option<watch::Sender<Option<Arc<Catalogue>>>>,
    noted: Noted,
    /// Counts the times that a target or a rule's result has come to this node or left it.
    moves: u64,
    /// The highest ID among the series that have counted as such an arrival.
    newest: u64,
    /// The instances that were last advertised as current.
    advertised: Summary,
    /// The version that was last advertised, if there was anything to advertise.
    version: Option<u32>,
}

/// The series with one value of `job`. Not every instance needs to have each metric.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Job {
    pub(crate) instances: BTreeMap<String, Seen>,
    metrics: BTreeSet<String>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Seen {
    /// No sample is later.
    last: Timestamp,
    is_current: bool,
}

impl Held {
    pub(crate) fn start(cx: &Context, worker: &Worker) -> Held {
        let index = Index {
            is_loading: worker.is_enabled(),
            ..Index::default()
        };
        let held = Held(Arc::new(Shared {
            cx: cx.clone(),
            index: Mutex::new(index),
            changed: Notify::new(),
            listing: tokio::sync::Mutex::default(),
            returned: watch::Sender::default(),
            exposed: watch::Sender::default(),
            hasher: RandomState::new(),
        }));
        held.advertise(&mut held.0.index.lock());
        cx.router.peer_call(&held, Held::serve);
        cx.router.peer_call(&held, Held::serve_version);
        cx.router.peer_subscribe(&held, Held::serve_catalogue);
        // Subscribing here misses no sample that the listing of the log can miss.
        let batches = Arc::new(tokio::sync::Mutex::new(cx.bus.subscribe()));
        cx.supervise(
            "history holdings",
            &(held.clone(), batches),
            |(held, batches)| async move {
                held.follow_bus(&mut *batches.lock().await).await;
            },
        );
        cx.supervise("history holdings", &held, Held::review_regularly);
        let state = (held.clone(), worker.clone());
        cx.supervise("history holdings", &state, |(held, worker)| {
            held.follow_own_log(worker)
        });
        cx.supervise("history holdings", &state, |(held, worker)| {
            held.follow_copies(worker)
        });
        cx.supervise("history holdings", &state, |(held, worker)| {
            held.follow_arrivals(worker)
        });
        cx.supervise("history holdings", &state, |(held, worker)| {
            evictions::advertise(held.0.cx.clone(), worker)
        });
        held
    }

    /// Returns whether this node may have samples of any other instance.
    pub(crate) fn has_any(&self) -> bool {
        let index = self.0.index.lock();
        index.is_loading || index.all_jobs().next().is_some()
    }

    /// Returns a channel that has the catalogue, and closes when that changes. There is none while it
    /// would be incomplete or too large, or if history is off.
    pub(crate) fn catalogue(&self) -> watch::Receiver<Option<Arc<Catalogue>>> {
        let index = &mut *self.0.index.lock();
        let exists = index.is_complete && index.total_bytes() <= CATALOGUE_BYTES_MAX;
        let create = || {
            Arc::new(Catalogue {
                own: index.jobs.clone(),
                copies: index
                    .copies
                    .iter()
                    .map(|(author, copy)| (*author, copy.jobs.clone()))
                    .collect(),
                unlisted: index.unlisted.clone(),
            })
        };
        index
            .catalogue
            .get_or_insert_with(|| watch::Sender::new(exists.then(create)))
            .subscribe()
    }

    async fn serve_catalogue(
        self,
        _: NodeId,
        _: WatchCatalogue,
    ) -> Result<Stream<Option<Arc<Catalogue>>>, Error> {
        self.0.cx.count("query.catalogues_sent", 1);
        let mut channel = self.catalogue();
        channel.mark_changed();
        let items = stream::unfold(channel, |mut channel| async {
            channel.changed().await.ok()?;
            let catalogue = channel.borrow().clone();
            Some((Ok(catalogue), channel))
        });
        Ok(items.boxed())
    }

    /// Lists the instances of which an exposed copy has samples at or after `since`.
    pub(crate) fn exposed_instances(&self, since: Timestamp) -> Vec<String> {
        let index = self.0.index.lock();
        let jobs = index.copies.values().flat_map(|copy| copy.jobs.values());
        let instances = jobs.flat_map(|job| &job.instances);
        let recent = instances.filter(|(_, seen)| seen.last >= since);
        Vec::from_iter(BTreeSet::from_iter(recent.map(|(name, _)| name.clone())))
    }

    /// Indexes the labels of the stored series about this node, unless that was done lately. Returns the time from which
    /// [`Held::with_labels`] can lack such series.
    ///
    /// The host's series are not indexed from the bus, which also has those that are only being watched.
    ///
    /// # Errors
    ///
    /// Fails if the store cannot be read.
    pub(crate) async fn index_host_series(&self, worker: &Worker) -> Result<Timestamp, Error> {
        let time = now();
        let (is_complete, until) = {
            let index = self.0.index.lock();
            (index.is_complete, index.host_indexed_until)
        };
        // A later time means that the clock was set back, so any page can be new.
        let since = if until <= time { until } else { Timestamp(0) };
        if !is_complete || time.since(since) < LABELS_INTERVAL {
            return Ok(since);
        }

        let filter = SeriesFilter {
            selectors: vec![Selector::all()],
            targets: Some(vec![self.0.cx.host.name()]),
            replicas: false,
        };
        let mut listing = Listing::new(filter).since(since, Duration::ZERO);
        while !listing.is_done() {
            let page;
            (page, listing) = worker.resume(listing, Store::list_series).await?;
            self.0.index.lock().add_stored_labels(&page);
        }
        self.0.index.lock().host_indexed_until = time;
        Ok(time)
    }

    /// Passes the labels of the log of `author` to `read`. Returns `None` unless all its pages have been indexed.
    pub(crate) fn with_labels<T>(
        &self,
        author: NodeId,
        read: impl FnOnce(&LabelIndex) -> Option<T>,
    ) -> Option<T> {
        let index = self.0.index.lock();
        let log = match author == self.0.cx.host.id() {
            true => Some(&*index).filter(|index| index.is_complete),
            false => index
                .copies
                .get(&author)
                .filter(|_| !index.unlisted.contains(&author)),
        };
        read(&log?.labels)
    }

    /// Advertises the series of these authors' copies, which the authors cannot serve themselves.
    /// Call it again when one has new pages.
    pub(crate) fn expose(&self, authors: BTreeSet<NodeId>) {
        self.0.exposed.send_replace(authors);
    }

    /// Returns the authors that were last given to [`Held::expose`].
    pub(crate) fn exposed(&self) -> watch::Receiver<BTreeSet<NodeId>> {
        self.0.exposed.subscribe()
    }

    /// Withdraws the catalogue until the own log has been listed again, because it is getting lost pages back.
    pub(crate) fn list_again(&self) {
        let mut index = self.0.index.lock();
        index.is_complete = false;
        index.catalogue = None;
        self.0.returned.send_replace(());
    }

    /// Advertises the series of a page that has been added to the own log.
    pub(crate) async fn add_imported(&self, ImportedNames(names): ImportedNames) {
        let _listing = self.0.listing.lock().await;
        let mut index = self.0.index.lock();
        index.extend(names, &self.0.cx.host.name());
        index.catalogue = None;
        self.advertise(&mut index);
    }

    /// Waits until all running nodes know what this one holds. Returns the names of those that have
    /// not confirmed that in time.
    pub(crate) async fn wait_until_known(&self) -> Vec<String> {
        let deadline = Instant::now() + CONFIRM_TIMEOUT;
        let table = self.0.cx.host.table();
        let nodes = table.nodes.iter();
        let nodes = nodes.filter(|node| is_live(node) && !node.record.listen_only);
        let nodes = Vec::from_iter(nodes.map(|n| (n.record.id, n.record.name.to_string())));
        let confirm = |(id, name)| async move {
            let confirmed = timeout_at(deadline, self.wait_for_node(id)).await;
            confirmed.is_err().then_some(name)
        };
        let answers = stream::iter(nodes).map(confirm);
        let answers: Vec<_> = answers.buffer_unordered(CONFIRM_CALLS_MAX).collect().await;
        answers.into_iter().flatten().collect()
    }

    async fn wait_for_node(&self, id: NodeId) {
        loop {
            let version = self.0.index.lock().version;
            if self.0.cx.peer_call(id, &KnownVersion {}).await == Ok(version) {
                return;
            }
            sleep(CONFIRM_POLL).await;
        }
    }

    async fn serve_version(self, from: NodeId, _: KnownVersion) -> Result<Option<u32>, Error> {
        let holdings = self.0.cx.host.table().node(&from).and_then(Holdings::of);
        Ok(holdings.map(|holdings| holdings.version))
    }

    async fn serve(self, _: NodeId, request: ListHeld) -> Result<Vec<HeldJob>, Error> {
        blocking(move || self.list_current(&request.instances)).await
    }

    fn list_current(&self, instances: &BTreeSet<String>) -> Vec<HeldJob> {
        let points = self
            .0
            .cx
            .bus
            .latest(|series| instances.contains(&series.key.target));
        // The results of rules are listed apart, because they can be about instances that others poll.
        let mut jobs = BTreeMap::<_, (BTreeSet<&String>, BTreeSet<&String>)>::new();
        for series in points.iter().map(|point| &point.series) {
            let name = is_result(series).then_some(&series.key.metric);
            let (instances, metrics) = jobs.entry((series.key.label(JOB), name)).or_default();
            instances.insert(&series.key.target);
            metrics.insert(&series.key.metric);
        }
        let jobs = jobs
            .into_iter()
            .map(|((job, _), (instances, metrics))| HeldJob {
                job: job.into(),
                instances: instances.into_iter().cloned().collect(),
                metrics: metrics.into_iter().cloned().collect(),
            });
        jobs.collect()
    }

    async fn follow_bus(self, batches: &mut BatchReceiver) {
        let cx = &self.0.cx;
        let mut batch = cx.bus.latest(|_| true).into();
        loop {
            self.note_samples(&batch);
            batch = match batches.recv().await {
                Ok(batch) => batch,
                Err(RecvError::Lagged(_)) => cx.bus.latest(|_| true).into(),
                Err(RecvError::Closed) => return,
            };
        }
    }

    fn note_samples(&self, batch: &peermon_runtime::Batch) {
        let name = self.0.cx.host.name();
        let seen = Seen {
            is_current: true,
            ..Seen::former(now())
        };
        let mut index = self.0.index.lock();
        let news = index.noted.sift(batch, &name, seen.last);
        let first = news.first.iter().map(|point| &point.series);
        let indexed = first.filter(|series| series.key.target != name || !is_of_host(series));
        index
            .labels
            .add(indexed.map(|series| (&series.key, news.until)));

        let mut previous = None;
        let mut is_urgent = false;
        for point in news.of_others {
            let key = &point.series.key;
            let before = previous.replace((&key.target, key.label(JOB), &key.metric));
            // A scrape lists the series of each metric together.
            let is_new = before != previous && index.add(key, seen);
            is_urgent |= is_new
                && (!index.advertised.may_contain(&key.target) || key.target == RULES_INSTANCE);
            if is_new {
                index.catalogue = None;
            }
            if index.follow_moves(point) || is_new {
                self.0.changed.notify_one();
            }
        }

        // Queries do not find an instance until then. Each time sets a bit, so it is soon rare.
        if is_urgent && !index.is_loading {
            self.advertise(&mut index);
        }
    }

    async fn follow_own_log(self, worker: Worker) {
        loop {
            let listing = self.0.listing.lock().await;
            let mut returned = self.0.returned.subscribe();
            let was_restored = worker.is_restored();
            let stored = self.read_log(&worker).await;
            let pause = match stored {
                Ok(_) => RELOAD_INTERVAL,
                Err(_) => RELOAD_RETRY,
            };
            {
                // A store that cannot be read holds nothing that a query could get.
                let mut index = self.0.index.lock();
                index.is_loading = false;
                if let Ok(stored) = stored {
                    index.replace(stored, now() - RELOAD_INTERVAL);
                    index.is_complete = was_restored
                        && worker.is_enabled()
                        && !returned.has_changed().unwrap_or(true);
                }
                self.advertise(&mut index);
            }
            drop(listing);
            self.0.changed.notify_one();
            if was_restored {
                if timeout(pause, returned.changed()).await.is_ok() {
                    // More pages usually follow.
                    sleep(RELOAD_RETRY).await;
                }
            } else {
                // The pages that holders return can have further instances.
                timeout(pause, worker.restored()).await.ok();
            }
        }
    }

    async fn follow_copies(self, worker: Worker) {
        let mut exposed = self.0.exposed.subscribe();
        let mut listed = Arrivals::new();
        while exposed.changed().await.is_ok() {
            let mut wanted = worker.arrivals().borrow().clone();
            wanted.retain(|author, _| exposed.borrow().contains(author));
            if wanted == listed {
                continue;
            }
            // The IDs of pages start again if the store has been reopened.
            listed.retain(|author, page| wanted.get(author).is_some_and(|last| last >= page));
            for (&author, &page) in &wanted {
                // After a failure, the next review of the copies tries again.
                let known = listed.get(&author).copied();
                if known != Some(page) && self.list_copy(&worker, author, known, page).await.is_ok()
                {
                    listed.insert(author, page);
                }
            }
            let mut index = self.0.index.lock();
            index.copies.retain(|author, _| wanted.contains_key(author));
            index.note_arrivals(&worker.arrivals().borrow());
            index.catalogue = None;
            self.advertise(&mut index);
        }
    }

    async fn follow_arrivals(self, worker: Worker) {
        let mut arrivals = worker.arrivals();
        arrivals.mark_changed();
        while arrivals.changed().await.is_ok() {
            self.0.index.lock().note_arrivals(&arrivals.borrow());
        }
    }

    /// Brings the index of a copy up to its page `last`. If it has the page `known`, only later ones are read, because a
    /// copy is also exposed while its author keeps adding to it, as with a full disk.
    async fn list_copy(
        &self,
        worker: &Worker,
        author: NodeId,
        known: Option<PageId>,
        last: PageId,
    ) -> Result<(), Error> {
        let earlier = known.and_then(|_| self.0.index.lock().copies.get(&author).map(Index::names));
        let after = known.filter(|_| earlier.is_some());
        let mut copy = earlier.unwrap_or_default();
        let mut listing = everything().of_log(author).after(after);
        while !listing.is_done() {
            let page;
            (page, listing) = worker.resume(listing, Store::list_series).await?;
            copy.add_stored(&page);
        }
        copy.listed_page = Some(last);
        self.0.index.lock().copies.insert(author, copy);
        Ok(())
    }

    /// Lists the other instances in this node's log, and the labels of all its series.
    async fn read_log(&self, worker: &Worker) -> Result<Index, Error> {
        let mut listing = everything();
        let mut index = Index {
            host_indexed_until: now(),
            ..Index::default()
        };
        let name = self.0.cx.host.name();
        while worker.is_enabled() && !listing.is_done() {
            let mut page;
            (page, listing) = worker.resume(listing, Store::list_series).await?;
            let own = page.extract_if(.., |(series, _)| series.key.target == name);
            index.add_stored_labels(&Vec::from_iter(own));
            index.add_stored(&page);
        }
        Ok(index)
    }

    async fn review_regularly(self) {
        loop {
            let changed = self.0.changed.notified();
            if self.has_any() {
                timeout(REVIEW_INTERVAL, changed).await.ok();
            } else {
                changed.await;
            }
            self.advertise(&mut self.0.index.lock());
            sleep(PAUSE).await;
        }
    }

    fn advertise(&self, index: &mut Index) {
        let value = index.review(now(), &self.0.hasher);
        self.0.cx.host.advertise(Extension::HOLDINGS, value);
    }
}

fn everything() -> Listing {
    Listing::new(SeriesFilter {
        selectors: vec![Selector::all()],
        ..SeriesFilter::default()
    })
}

impl Index {
    /// Returns an index with the same series.
    fn names(&self) -> Index {
        Index {
            jobs: self.jobs.clone(),
            labels: self.labels.clone(),
            incomplete: self.incomplete,
            bytes: self.bytes,
            ..Index::default()
        }
    }

    fn is_full(&self) -> bool {
        self.bytes > BYTES_MAX
    }

    /// Notes a series, and returns whether other nodes must learn of it.
    fn add(&mut self, key: &SeriesKey, seen: Seen) -> bool {
        if self.is_full() {
            return false;
        }
        let before = (self.bytes, self.incomplete);
        if key.target == RULES_INSTANCE {
            self.incomplete.insert(key.label(RECORD_LABEL));
        }
        let name = key.label(JOB);
        if !self.jobs.contains_key(name) {
            self.bytes += name.len() + NAME_BYTES;
            self.jobs.insert(name.into(), Job::default());
        }
        let job = self.jobs.get_mut(name).expect("it was just added");
        if !job.metrics.contains(&key.metric) {
            self.bytes += key.metric.len() + NAME_BYTES;
            job.metrics.insert(key.metric.clone());
        }

        let Some(known) = job.instances.get_mut(&key.target) else {
            self.bytes += key.target.len() + NAME_BYTES;
            job.instances.insert(key.target.clone(), seen);
            return true;
        };
        let is_resumed = seen.is_current && !known.is_current;
        known.is_current |= seen.is_current;
        known.last = known.last.max(seen.last);
        is_resumed || (self.bytes, self.incomplete) != before
    }

    /// Notes stored series, each with a time after which it has no sample.
    fn add_stored(&mut self, all: &[(Series, Timestamp)]) {
        self.add_stored_labels(all);
        let time = now();
        for (series, last) in all {
            self.add(&series.key, Seen::former(time.min(*last)));
        }
    }

    /// Like [`Index::add_stored`], but only for lists of labels.
    fn add_stored_labels(&mut self, all: &[(Series, Timestamp)]) {
        let time = now();
        let keys = all
            .iter()
            .map(|(series, last)| (&series.key, time.min(*last)));
        self.labels.add(keys);
    }

    /// Finds the logs that have pages which are not listed.
    fn note_arrivals(&mut self, arrivals: &Arrivals) {
        let listed = |author| self.copies.get(author).and_then(|copy| copy.listed_page);
        let newer = arrivals
            .iter()
            .filter(|(author, page)| listed(*author) != Some(**page));
        let authors = newer.map(|(author, _)| author);
        if authors.clone().ne(&self.unlisted) {
            self.unlisted = authors.copied().collect();
            self.catalogue = None;
        }
    }

    /// Returns whether a point shows such a move.
    fn follow_moves(&mut self, point: &Point) -> bool {
        let series = &point.series;
        let can_move =
            series.key.metric == SOURCE_UP || (is_result(series) && series.key.metric != "ALERTS");
        let is_move = can_move && (point.is_end() || series.id.0 > self.newest);
        if is_move {
            self.moves += 1;
            self.newest = self.newest.max(series.id.0);
        }
        is_move
    }

    fn total_bytes(&self) -> usize {
        self.bytes + self.copies.values().map(|copy| copy.bytes).sum::<usize>()
    }

    /// Lists the jobs of the own log and of each copy.
    fn all_jobs(&self) -> impl Iterator<Item = (&String, &Job)> {
        let copies = self.copies.values().flat_map(|copy| &copy.jobs);
        self.jobs.iter().chain(copies)
    }

    /// Continues with what is `stored`, and with what has been seen since `recent`.
    fn replace(&mut self, mut stored: Index, recent: Timestamp) {
        for (name, old) in std::mem::take(&mut self.jobs) {
            let job = stored.jobs.entry(name).or_default();
            for (instance, mut seen) in old.instances {
                // The time in the store is less exact, but only it includes the pages that were missing.
                if let Some(listed) = job.instances.get(&instance).filter(|_| !self.is_complete) {
                    seen.last = seen.last.max(listed.last);
                }
                if seen.last >= recent || job.instances.contains_key(&instance) {
                    job.instances.insert(instance, seen);
                }
            }
            if job.instances.values().any(|seen| seen.last >= recent) {
                job.metrics.extend(old.metrics);
            }
        }
        if stored
            .jobs
            .values()
            .any(|job| job.instances.contains_key(RULES_INSTANCE))
        {
            stored.incomplete.merge(&self.incomplete);
        }
        stored.labels.merge(&self.labels, recent);
        stored.copies = std::mem::take(&mut self.copies);
        stored.unlisted = std::mem::take(&mut self.unlisted);
        stored.recount();
        *self = stored;
    }

    /// Adds the names of `other`, except for the instance `own_name`.
    fn extend(&mut self, other: Index, own_name: &str) {
        self.labels.merge(&other.labels, Timestamp(i64::MIN));
        if self.is_full() {
            return;
        }
        let is_incomplete = other.is_full();
        for (name, mut new) in other.jobs {
            new.instances.remove(own_name);
            let job = self.jobs.entry(name).or_default();
            job.metrics.append(&mut new.metrics);
            for (instance, seen) in new.instances {
                let known = job.instances.entry(instance).or_insert(seen);
                known.last = known.last.max(seen.last);
            }
        }
        self.recount();
        if is_incomplete {
            self.bytes = self.bytes.max(other.bytes);
        }
    }

    /// Removes the jobs without instances, and counts the memory of the others.
    fn recount(&mut self) {
        self.jobs.retain(|_, job| !job.instances.is_empty());
        let jobs = self.jobs.iter();
        self.bytes = jobs.map(|(name, job)| job.memory_bytes(name)).sum();
    }

    /// Ends the instances that have had no sample for a while, and returns the value to advertise.
    fn review(&mut self, time: Timestamp, hasher: &RandomState) -> Option<Vec<u8>> {
        if self.is_loading {
            return Some(Holdings::LOADING);
        }
        let mut holdings = Holdings::default();
        let mut version = self.moves;
        for seen in self
            .jobs
            .values_mut()
            .flat_map(|job| job.instances.values_mut())
        {
            if seen.is_current && time.since(seen.last) >= CURRENT {
                seen.is_current = false;
                self.catalogue = None;
            }
        }
        self.noted.expire(time);
        for (name, job) in self.all_jobs() {
            version = version.wrapping_add(hasher.hash_one((name, &job.metrics)));
            for (instance, seen) in &job.instances {
                version = version.wrapping_add(hasher.hash_one((name, instance, seen.until())));
                if instance == RULES_INSTANCE {
                    let until = seen.until().unwrap_or(Timestamp(i64::MAX));
                    holdings.incomplete_until = holdings.incomplete_until.max(until);
                }
                if seen.is_current {
                    holdings.current.insert(instance);
                } else {
                    holdings.former.insert(instance);
                    holdings.until = holdings.until.max(seen.last);
                }
            }
        }
        for index in self.copies.values().chain([&*self]) {
            holdings.incomplete.merge(&index.incomplete);
        }
        if self.total_bytes() > BYTES_MAX {
            holdings.current = Summary::ALL;
        }
        self.advertised = holdings.current;
        holdings.version = version as u32;
        let version = self.all_jobs().next().map(|_| holdings.version);
        self.version = version;
        version.map(|_| holdings.encode())
    }
}

/// Returns whether the daemon itself measures the series.
fn is_of_host(series: &Series) -> bool {
    matches!(series.producer, Some(Principal::Host | Principal::Daemon))
}

/// Returns whether a rule has written the series.
pub(crate) fn is_result(series: &Series) -> bool {
    matches!(
        series.producer,
        Some(Principal::Rule(_) | Principal::UntrustedRule(_))
    )
}

impl Job {
    /// Returns whether `selector` matches the name of one of its metrics.
    pub(crate) fn has_metric(&self, selector: &Selector) -> bool {
        match selector.possible_values(NAME_LABEL) {
            Some(names) => names.iter().any(|name| self.metrics.contains(name)),
            None => self.metrics.iter().any(|name| selector.matches_name(name)),
        }
    }

    fn memory_bytes(&self, name: &str) -> usize {
        let lengths = self.instances.keys().chain(&self.metrics).map(String::len);
        lengths
            .chain([name.len()])
            .map(|length| length + NAME_BYTES)
            .sum()
    }
}

impl Seen {
    fn former(last: Timestamp) -> Seen {
        Seen {
            last,
            is_current: false,
        }
    }

    /// Returns a time after which there is no sample, unless more are coming.
    pub(crate) fn until(&self) -> Option<Timestamp> {
        (!self.is_current).then_some(self.last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_model::names::NODE_JOB;

    fn minutes(count: i64) -> Timestamp {
        Timestamp::from_millis(count * 60_000)
    }

    fn sample(index: &mut Index, instance: &str, minute: i64) -> bool {
        let seen = Seen {
            is_current: true,
            ..Seen::former(minutes(minute))
        };
        index.add(&SeriesKey::new(instance, "x"), seen)
    }

    fn untils(index: &Index) -> Vec<Option<Timestamp>> {
        Vec::from_iter(index.jobs[NODE_JOB].instances.values().map(Seen::until))
    }

    #[test]
    fn record_changes_only_when_a_recording_begins_or_ends() {
        let hasher = RandomState::new();
        let mut index = Index::default();
        assert_eq!(index.review(minutes(0), &hasher), None);
        assert!(sample(&mut index, "a", 0));
        let recording = index.review(minutes(0), &hasher);

        assert!(!sample(&mut index, "a", 1));
        assert_eq!(index.review(minutes(5), &hasher), recording);
        assert_ne!(index.review(minutes(6), &hasher), recording);
        assert_eq!(untils(&index), [Some(minutes(1))]);

        assert!(sample(&mut index, "a", 7));
        assert_eq!(index.review(minutes(7), &hasher), recording);
    }

    #[test]
    fn instance_is_forgotten_with_its_last_stored_series() {
        let mut index = Index::default();
        for (instance, minute) in [("expired", 0), ("stored", 1), ("unsaved", 99)] {
            sample(&mut index, instance, minute);
        }
        index.review(minutes(100), &RandomState::new());
        let mut stored = Index::default();
        stored.add(&SeriesKey::new("stored", "x"), Seen::former(minutes(100)));

        index.is_complete = true;
        index.replace(stored, minutes(50));
        assert_eq!(untils(&index), [Some(minutes(1)), None]);
    }
}
