//! Lists series, labels and metrics from the stores of the nodes and the external store, without reading samples.

use crate::reading::Queries;
use crate::reading::assign::absence;
use crate::reading::assign::choice::Choice;
use crate::reading::context::evaluator::Evaluator;
use crate::reading::context::probes::{HOLDER_PROBE_TIMEOUT, Probes};
use crate::reading::context::scope::{Scope, unanswered, warnings};
use crate::reading::fetch::archive;
use crate::reading::fetch::read::needed_copies;
use crate::reading::types::budget::api_error;
use crate::reading::types::node_labels::NodeLabels;
use crate::recording::label_index::LabelIndex;
use crate::recording::renames::Renames;
use crate::replication::ring;
use crate::store::worker::{READ_TIMEOUT, Worker};
use futures_util::StreamExt;
use peermon_api::archive::{KeyPart, ListArchivedKeys};
use peermon_api::history::{HistorySource, UnansweredNode};
use peermon_api::query::{LabelList, LabelListing, ListLabels, MetricMetadata};
use peermon_api::select::{check_selectors, deserialize_selectors};
use peermon_api::{Call, Caller, Error, Route};
use peermon_model::names::{INSTANCE, JOB, NAME_LABEL};
use peermon_model::{LabelSet, Matcher, NodeId, Selector, Series, SeriesKey, Timestamp};
use peermon_promql::Query;
use peermon_runtime::is_live;
use peermon_runtime::{Context, Reservation, blocking, requester};
use peermon_storage::{self as storage, Listing, SeriesFilter, Store};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::time::{Duration, Instant};

/// The most entries that a listing of series, labels or metrics returns. A list of this many series comes close to
/// the size limit of a message between nodes.
const ENTRIES_MAX: usize = 50_000;
/// The estimated memory overhead, in bytes, of one [`Entry`] of a listing, in addition to its text.
const ENTRY_BYTES: usize = 160;
/// A range that ends within this time of the present counts as open, so that the index can answer a dashboard.
const PRESENT_TOLERANCE: Duration = Duration::from_secs(10);

/// Asks one node to list the matching series, labels or metrics in its store. The asking node merges these lists to
/// answer a [`ListLabels`] request.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct ListNode {
    list: LabelListing,
    label: String,
    #[serde(deserialize_with = "deserialize_selectors")]
    selectors: Vec<Selector>,
    from: Timestamp,
    /// The end, unless it is about now.
    #[serde(default)]
    to: Option<Timestamp>,
    /// The number of entries wanted. The node sends up to `limit + 1`, so that the caller can detect truncation.
    limit: usize,
    /// Whether the node also lists the series in its replicas of other nodes' logs.
    replicas: bool,
    /// If set, the only replicas to list are those of these nodes, and of others that cannot serve their logs.
    #[serde(default)]
    missing: Option<BTreeSet<NodeId>>,
}

impl Call for ListNode {
    type Response = Vec<(Entry, Option<MetricMetadata>)>;
    const ROUTE: Route = Route::peer_binary("history/labels")
        .costly()
        .timeout(READ_TIMEOUT);
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Entry {
    /// The name or value of a label, or the name of a metric.
    Text(String),
    Series(LabelSet),
}

pub(super) async fn serve(
    queries: Queries,
    caller: Caller,
    request: ListLabels,
) -> Result<LabelList, Error> {
    let mut scope = queries.begin(&caller, None, HistorySource::Auto).await?;
    scope.probes = Some(Probes::new(HOLDER_PROBE_TIMEOUT));
    let asked = request.limit;
    let mut request = blocking(move || ListNode::new(request)).await??;
    let table = &scope.table;
    let choice = Choice::new(&scope, &request.selectors, request.from);
    let mut entries = Entries::new(request.limit, scope.reservation());

    let mut nodes = choice.holders(&scope);
    nodes.extend(choice.live.values());
    let failed = ask(&scope, Vec::from_iter(nodes), &request, &mut entries).await?;

    let mut missing = choice.down.clone();
    let holders = table
        .nodes
        .iter()
        .filter(|node| !is_live(node) && !node.hidden);
    for node in holders.filter(|node| choice.may_hold(node)) {
        let name = node.record.name.as_str();
        if missing.iter().all(|entry| entry.node != name) {
            missing.push(unanswered(name, format!("state: {}", node.state)));
        }
    }
    for (id, error) in &failed {
        let name = scope.name(*id);
        if choice.live.contains_key(&name) || table.node(id).is_some_and(|n| choice.may_hold(n)) {
            missing.push(unanswered(&name, error.to_string()));
        }
    }
    let names = missing.iter().map(|entry| &entry.node).chain(&choice.named);
    let names: Vec<_> = names.cloned().collect();
    if !names.is_empty() {
        let mut holders = ring::holders(table, &names);
        holders.retain(|id| !failed.contains_key(id));
        let down = table.nodes.iter().filter(|node| !is_live(node));
        let down = down.map(|node| node.record.id);
        request.missing = Some(down.chain(failed.keys().copied()).collect());
        request.replicas = true;
        ask(&scope, holders, &request, &mut entries).await?;
    }

    absence::explain_all(&scope, &mut missing, request.from..request.end()).await;
    if archive::is_used(&scope.cx, HistorySource::Auto)
        && request.from.as_millis() < scope.evaluator.complete_since().await
    {
        add_archived(&scope, &request, &mut entries, &mut missing).await?;
    }
    missing.sort_by(|a, b| a.node.cmp(&b.node));
    // A list is cut only where the caller has asked for it.
    if entries.all.len() > entries.limit && asked != Some(entries.limit as u32) {
        return Err(Error::BadRequest(format!(
            "the list has more than {ENTRIES_MAX} entries; use a narrower selector, or set `limit`"
        )));
    }
    blocking(move || entries.into_list(&missing)).await
}

/// Sends `request` to `nodes`, and merges the series, labels or metrics that they list into `entries`. Returns the
/// error of each node that failed. If a limit is exceeded (`TooMany`), the whole call fails instead.
async fn ask(
    scope: &Scope,
    nodes: Vec<NodeId>,
    request: &ListNode,
    entries: &mut Entries,
) -> Result<BTreeMap<NodeId, Error>, Error> {
    let mut failed = BTreeMap::new();
    let mut answers = std::pin::pin!(scope.fan_out(nodes, request));
    while let Some((id, answer)) = answers.next().await {
        match answer {
            Ok(found) => {
                for (entry, metadata) in found {
                    entries.insert(entry, metadata);
                }
                entries.reserve()?;
            }
            Err(error @ Error::TooMany(_)) => return Err(error),
            Err(error) => {
                failed.insert(id, error);
            }
        }
    }
    Ok(failed)
}

/// Adds to `entries` what the external store has. If it fails or has too many series, it is added to `missing`.
async fn add_archived(
    scope: &Scope,
    request: &ListNode,
    entries: &mut Entries,
    missing: &mut Vec<UnansweredNode>,
) -> Result<(), Error> {
    let labels = request.node_labels(&scope.cx);
    let renames = Renames::new(&scope.table);
    let parts = match request.list {
        LabelListing::Metadata => return Ok(()),
        LabelListing::Names => BTreeSet::from([KeyPart::Labels]),
        LabelListing::Values => [KeyPart::of(&request.label)].into(),
        LabelListing::Series => [KeyPart::Instance, KeyPart::Metric, KeyPart::Labels].into(),
    };
    for selector in &request.selectors {
        let mut listing = ListArchivedKeys {
            selector: labels.for_store(selector),
            parts: parts.clone(),
            from: request.from,
            to: request.end(),
        };
        // The labels of a member, such as `zone`, are not stored, but follow from the instance.
        if listing.selector != *selector {
            listing.parts.insert(KeyPart::Instance);
        }
        let keys = match archive::call(&scope.cx, HistorySource::Auto, &listing, missing).await {
            Ok(keys) => keys,
            Err(error) => {
                missing.push(unanswered(archive::NAME, error.to_string()));
                continue;
            }
        };

        for mut key in keys {
            key.target = renames.present_name(&key.target, request.from).into();
            let mut matchers = selector.matchers().iter();
            if matchers.all(|matcher| labels.allows(&key.target, matcher)) {
                request.add_labels(&key, &labels, entries);
            }
        }
        entries.reserve()?;
    }
    Ok(())
}

impl ListNode {
    fn end(&self) -> Timestamp {
        self.to.unwrap_or_else(peermon_runtime::now)
    }

    fn node_labels(&self, cx: &Context) -> NodeLabels {
        NodeLabels::since(cx, &cx.host.table(), self.from, |_| true).until(self.end())
    }

    /// Adds to `entries` the label names, label value or label set of the series `key` that this request lists.
    fn add_labels(&self, key: &SeriesKey, node_labels: &NodeLabels, entries: &mut Entries) {
        for labels in node_labels.of_series(key, &self.selectors) {
            match self.list {
                LabelListing::Names => {
                    for name in labels.keys() {
                        entries.insert(Entry::Text(name.into()), None);
                    }
                }
                LabelListing::Values => {
                    if let Some(value) = labels.get(&self.label) {
                        entries.insert(Entry::Text(value.into()), None);
                    }
                }
                LabelListing::Series => entries.insert(Entry::Series(labels), None),
                LabelListing::Metadata => {}
            }
        }
    }

    /// Lists the label names, label values or metric names of one log from its `index`. Returns `None` if that
    /// cannot say, because the range has an end, or a selector chooses series by another label than `job` and the listed
    /// one.
    fn find_in(&self, index: &LabelIndex, node_labels: &NodeLabels) -> Option<Vec<String>> {
        let listed = match self.list {
            _ if self.to.is_some() => return None,
            LabelListing::Series => return None,
            LabelListing::Names => None,
            LabelListing::Values => Some(self.label.as_str()),
            LabelListing::Metadata => Some(NAME_LABEL),
        };
        let mut found = Vec::new();
        for selector in &self.selectors {
            let has_job = |job: &str| selector.matches_label(JOB, job);
            let is_indexed = |matcher: &Matcher| match matcher.label() {
                label if label == JOB || Some(label) == listed => true,
                // `*` and `{__name__=~".+"}` choose nothing, because every metric matches.
                NAME_LABEL => index
                    .values(NAME_LABEL, has_job, self.from)
                    .is_some_and(|metrics| metrics.iter().all(|name| matcher.matches(name))),
                _ => false,
            };
            if !selector.matchers().iter().all(is_indexed) {
                return None;
            }

            // The labels of a member, such as `zone`, are not stored, but follow from the instance.
            let instances = match listed.is_none_or(|name| node_labels.has(name)) {
                true => index.values(INSTANCE, has_job, self.from)?,
                false => Vec::new(),
            };
            let members = instances
                .iter()
                .flat_map(|name| node_labels.of_instance(name));
            let Some(name) = listed else {
                let stored = index.names(has_job, self.from)?.into_iter();
                found.extend(
                    stored
                        .chain(members.flat_map(LabelSet::keys))
                        .map(String::from),
                );
                continue;
            };
            let stored = index.values(name, has_job, self.from)?.into_iter();
            let values = stored.chain(members.filter_map(|labels| labels.get(name)));
            let matches = |value: &&str| match name {
                NAME_LABEL => selector.matches_name(value),
                _ => selector.matches_label(name, value),
            };
            found.extend(values.filter(matches).map(String::from));
        }
        Some(found)
    }

    fn new(request: ListLabels) -> Result<ListNode, Error> {
        let mut selectors = Vec::new();
        for text in &request.selector {
            let query = Query::parse_argument(text).map_err(api_error)?;
            selectors.push(query.as_selector().cloned().ok_or_else(|| {
                Error::BadRequest(format!(
                    "`{text}` is not a selector; give a name and labels, such as up{{job=\"node\"}}"
                ))
            })?);
            check_selectors(&selectors)?;
        }

        let problem = match request.list {
            LabelListing::Series if selectors.is_empty() => {
                "give a selector for the series to list"
            }
            LabelListing::Values if request.label.is_empty() => "give the label to list",
            _ if request
                .from
                .zip(request.to)
                .is_some_and(|(from, to)| to < from) =>
            {
                "the range ends before it starts"
            }
            _ => "",
        };
        if !problem.is_empty() {
            return Err(Error::BadRequest(problem.into()));
        }

        if selectors.is_empty() {
            selectors.push(Selector::all());
        }
        // As in Prometheus, a limit of zero is the same as giving no limit. `ENTRIES_MAX` still applies.
        let limit = request.limit.filter(|limit| *limit > 0);
        Ok(ListNode {
            list: request.list,
            label: request.label,
            selectors,
            from: request.from.unwrap_or_default(),
            to: request
                .to
                .filter(|to| *to < peermon_runtime::now() - PRESENT_TOLERANCE),
            limit: limit.map_or(ENTRIES_MAX, |limit| ENTRIES_MAX.min(limit as usize)),
            replicas: false,
            missing: None,
        })
    }
}

pub(super) async fn serve_node(
    evaluator: Evaluator,
    from: NodeId,
    request: ListNode,
) -> Result<Vec<(Entry, Option<MetricMetadata>)>, Error> {
    let (cx, worker) = (&evaluator.cx, &evaluator.worker);
    evaluator.catch_up().await;
    let _slot = evaluator.evaluations.acquire(&requester(from)).await;
    let mut lister = Lister::new(cx, from, request);

    if !worker.is_enabled() || lister.request.list == LabelListing::Metadata {
        let cx = cx.clone();
        lister = blocking(move || lister.with_latest(&cx)).await?;
        lister.entries.reserve()?;
    }
    if !worker.is_enabled() {
        return Ok(lister.entries.all.into_iter().collect());
    }

    // The index lacks the newest series of the host. Reading those also gives it time to learn of the samples that
    // have just been published.
    let from = lister.request.from;
    let unindexed = from.max(evaluator.held.index_host_series(worker).await?);
    let own_host = SeriesFilter {
        targets: Some(vec![cx.host.name()]),
        ..lister.filter.clone()
    };
    lister = lister
        .search(worker, cx.host.id(), own_host, unindexed)
        .await?;

    for author in logs_to_list(&evaluator, &lister.request) {
        let request = &lister.request;
        let read = |index: &LabelIndex| request.find_in(index, &lister.labels);
        let indexed = evaluator.held.with_labels(author, read);
        tracing::debug!(%author, is_indexed = indexed.is_some(), "listing the labels of a log");
        lister = match indexed {
            None => {
                cx.count("query.unindexed_lists", 1);
                let filter = lister.filter.clone();
                lister.search(worker, author, filter, from).await?
            }
            Some(metrics) if request.list == LabelListing::Metadata => {
                lister.describe(worker, author, metrics).await?
            }
            Some(texts) => lister.with_texts(texts)?,
        };
    }
    Ok(lister.entries.all.into_iter().collect())
}

/// Returns the authors of the logs in this node's store that `request` covers.
fn logs_to_list(evaluator: &Evaluator, request: &ListNode) -> BTreeSet<NodeId> {
    let mut authors = match request.replicas {
        true => evaluator
            .worker
            .arrivals()
            .borrow()
            .keys()
            .copied()
            .collect(),
        false => evaluator.held.exposed().borrow().clone(),
    };
    if let Some(missing) = request.missing.clone() {
        let is_needed = needed_copies(evaluator, missing);
        authors.retain(|author| is_needed(*author));
    }
    authors.insert(evaluator.cx.host.id());
    authors
}

/// This node's progress in answering a [`ListNode`] request. The store is searched in steps: `listing` is the
/// position reached, and `entries` has what was found so far.
struct Lister {
    request: ListNode,
    peer: NodeId,
    labels: NodeLabels,
    filter: SeriesFilter,
    listing: Listing,
    entries: Entries,
}

impl Lister {
    fn new(cx: &Context, peer: NodeId, request: ListNode) -> Lister {
        let labels = request.node_labels(cx).with_host_targets(cx);
        let selectors = request.selectors.iter().map(|one| labels.for_store(one));
        let filter = SeriesFilter {
            selectors: selectors.collect(),
            targets: None,
            replicas: request.replicas,
        };
        let memory = cx.memory.for_request(&requester(peer));
        Lister {
            listing: Listing::new(filter.clone()),
            entries: Entries::new(request.limit.min(ENTRIES_MAX), memory),
            request,
            peer,
            labels,
            filter,
        }
    }

    /// Adds the series of the log of `author` that match `filter`, by reading the keys of its pages from the time `from` on.
    async fn search(
        mut self,
        worker: &Worker,
        author: NodeId,
        filter: SeriesFilter,
        from: Timestamp,
    ) -> Result<Lister, Error> {
        let listing = Listing::new(filter).of_log(author);
        self.listing = listing.since(from, Duration::ZERO).until(self.request.to);
        while !self.listing.is_done() {
            let _turn = worker.turn(self.peer).await;
            ((), self) = worker.resume(self, Lister::advance).await?;
            self.entries.reserve()?;
        }
        Ok(self)
    }

    /// Adds the metadata of those `metrics` that are not listed yet, from the log of `author`.
    async fn describe(
        self,
        worker: &Worker,
        author: NodeId,
        mut metrics: Vec<String>,
    ) -> Result<Lister, Error> {
        metrics.retain(|name| !self.entries.all.contains_key(&Entry::Text(name.clone())));
        if metrics.is_empty() {
            return Ok(self);
        }
        let mut filter = self.filter.clone();
        for selector in &mut filter.selectors {
            *selector = selector.with_one_of(NAME_LABEL, metrics.iter().map(String::as_str));
        }
        let from = self.request.from;
        self.search(worker, author, filter, from).await
    }

    fn with_texts(mut self, texts: Vec<String>) -> Result<Lister, Error> {
        for text in texts {
            self.entries.insert(Entry::Text(text), None);
        }
        self.entries.reserve()?;
        Ok(self)
    }

    /// Adds to `self.entries` the matching series that have a latest sample on this node's bus. Unlike the store, the
    /// bus has their help texts.
    fn with_latest(mut self, cx: &Context) -> Lister {
        let mut described = HashSet::new();
        for point in &cx.bus.select(&self.filter.selectors) {
            let metric = &point.series.key.metric;
            if described.contains(metric) || self.request.to.is_some_and(|to| point.time > to) {
                continue;
            }
            let help = cx.bus.help(point.series.id).unwrap_or_default();
            if self.add(&point.series, &help)
                && !help.is_empty()
                && self.request.list == LabelListing::Metadata
            {
                described.insert(metric);
            }
        }
        self
    }

    /// Continues the listing of `store` until `deadline`, and adds what it finds to `lister`. If the request needs
    /// only metric names or metadata, and no selector matches on a node's labels, lists metrics instead of all
    /// series, which is cheaper.
    fn advance(
        store: &Store,
        lister: &mut Lister,
        deadline: Instant,
    ) -> Result<(), storage::Error> {
        let ListNode { list, label, .. } = &lister.request;
        let listing = &mut lister.listing;
        let is_decided_by_store = lister.filter.selectors == lister.request.selectors;
        let needs_only_metrics = *list == LabelListing::Metadata
            || (*list == LabelListing::Values && label == NAME_LABEL);
        let found = if is_decided_by_store && needs_only_metrics {
            store.list_metrics(listing, deadline)?
        } else {
            let found = store.list_series(listing, deadline)?.into_iter();
            found.map(|(series, _)| series).collect()
        };
        for series in found {
            lister.add(&series, "");
        }
        Ok(())
    }

    /// Adds a series if it is selected, and returns whether it is.
    fn add(&mut self, series: &Series, help: &str) -> bool {
        let key = &series.key;
        if !self
            .request
            .selectors
            .iter()
            .any(|selector| self.labels.matches(selector, key))
        {
            return false;
        }
        if self.request.list != LabelListing::Metadata {
            self.request
                .add_labels(key, &self.labels, &mut self.entries);
            return true;
        }
        let metadata = MetricMetadata {
            metric: key.metric.clone(),
            unit: series.unit,
            kind: series.kind,
            help: help.into(),
        };
        self.entries
            .insert(Entry::Text(key.metric.clone()), Some(metadata));
        true
    }
}

/// The first `limit + 1` entries of a sorted list. The extra entry shows that the list was truncated.
struct Entries {
    all: BTreeMap<Entry, Option<MetricMetadata>>,
    limit: usize,
    bytes: usize,
    memory: Reservation,
}

impl Entries {
    fn new(limit: usize, memory: Reservation) -> Entries {
        Entries {
            all: BTreeMap::new(),
            limit,
            bytes: 0,
            memory,
        }
    }

    /// Adds `entry`, and drops the entry that sorts last if there are then more than `limit + 1`. `metadata` is set
    /// only in a listing of metrics' metadata. If `entry` is already present, it is replaced only to gain a help
    /// text.
    fn insert(&mut self, entry: Entry, metadata: Option<MetricMetadata>) {
        let has_help = |one: &Option<MetricMetadata>| one.iter().any(|m| !m.help.is_empty());
        match self.all.get(&entry) {
            Some(known) if has_help(known) || !has_help(&metadata) => return,
            Some(known) => self.bytes -= entry_bytes(&entry, known.as_ref()),
            None => {}
        }
        self.bytes += entry_bytes(&entry, metadata.as_ref());
        self.all.insert(entry, metadata);

        if self.all.len() > self.limit + 1
            && let Some((entry, metadata)) = self.all.pop_last()
        {
            self.bytes -= entry_bytes(&entry, metadata.as_ref());
        }
    }

    /// Charges the current size of the entries to the daemon's memory ledger, which `insert` does not do. Fails if
    /// that exceeds a memory limit.
    fn reserve(&mut self) -> Result<(), Error> {
        Ok(self.memory.resize(self.bytes)?)
    }

    fn into_list(self, missing: &[UnansweredNode]) -> LabelList {
        let mut list = LabelList {
            warnings: warnings(missing),
            ..LabelList::default()
        };
        if self.all.len() > self.limit {
            list.warnings.push(format!(
                "the list was truncated at the limit of {}; use a narrower selector",
                self.limit
            ));
        }
        for entry in self.all.into_iter().take(self.limit) {
            match entry {
                (_, Some(metadata)) => list.metadata.push(metadata),
                (Entry::Text(text), None) => list.values.push(text),
                (Entry::Series(labels), None) => list.series.push(labels.to_map()),
            }
        }
        list
    }
}

fn entry_bytes(entry: &Entry, metadata: Option<&MetricMetadata>) -> usize {
    let text = match entry {
        Entry::Text(text) => text.len(),
        Entry::Series(labels) => labels.memory_bytes(),
    };
    ENTRY_BYTES + text + metadata.map_or(0, |one| one.metric.len() + one.help.len())
}
