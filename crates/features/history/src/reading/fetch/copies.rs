//! Fetches the series of an assignment that pollers, replicas and the external store hold.

use super::archive;
use super::portions::{self, Fetched, Portion};
use super::read::{self, ReadTiers, Recording};
use crate::reading::context::probes::{HOLDER_PROBE_TIMEOUT, Probes};
use crate::reading::context::scope::unanswered;
use crate::reading::context::task::Task;
use crate::reading::merge::recordings::{Recorder, Recordings};
use crate::reading::merge::runs::{Runs, is_polls, polls_selectors};
use crate::reading::merge::series::{checked, merge, transfer_width};
use crate::reading::types::assignment::{Assignment, Holder, Holders};
use crate::reading::types::budget::{api_error, before};
use crate::reading::types::need::{Latest, Metrics, Need, duration, reduction_to_buckets};
use crate::reading::types::outcome::{Origin, Report};
use crate::reading::types::time::MINUTE;
use crate::recording::targets::possible_sources;
use crate::replication::ring;
use crate::store::worker::READ_TIMEOUT;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use peermon_api::Error;
use peermon_api::archive::{ReadArchive, Reduction};
use peermon_api::history::{HistorySource, UnansweredNode};
use peermon_api::select::SELECTORS_MAX;
use peermon_model::names::{SOURCE_LABEL, SOURCE_UP};
use peermon_model::{LabelSet, NodeId, Principal, Series, SeriesKey, Snapshot, Timestamp};
use peermon_promql::Millis;
use peermon_runtime::Reservation;
use peermon_storage::{PagesRead, TierQuery, TieredSeries};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range;
use std::sync::Arc;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// The most stores that one evaluation reads at once.
const CONCURRENT_READS_MAX: usize = 16;
/// The most stores that are tried one at a time for a first copy. Any further ones are read together.
const FIRST_COPY_TRIES: usize = 2;
/// The fraction of the remaining time for which the other stores wait for a first copy.
const FIRST_COPY_SHARE: f64 = 0.2;
/// The number of summaries per series to request when the external store has too many samples to send.
const ARCHIVE_SUMMARIES: Millis = 1000;

/// The series that an evaluator has fetched from other stores for one portion of a read. If several stores sent
/// copies of the same recording, those are merged.
pub(crate) struct Copies<'a> {
    series: HashMap<SeriesKey, Recordings>,
    /// The recordings of each target's `up` series, which show when each node polled the target. The outer key is the
    /// instance, and the inner key is the target's remaining labels, such as `job`.
    polls: BTreeMap<String, BTreeMap<LabelSet, Recordings>>,
    memory: Reservation,
    /// The part of `memory` that is for series from the external store.
    archived_bytes: usize,
    is_wanted: &'a dyn Fn(&SeriesKey) -> bool,
}

/// For each instance, the labels and runs of its targets. The runs are `None` unless several nodes polled the
/// target.
pub(crate) struct TargetRuns(BTreeMap<String, Vec<(LabelSet, Option<Runs>)>>);

impl TargetRuns {
    /// Returns the runs of each target whose polls may have produced the series `key`, the likeliest first.
    pub(crate) fn of(&self, key: &SeriesKey) -> Vec<&Runs> {
        let targets = self.0.get(&key.target).into_iter().flatten();
        let runs = possible_sources(key, targets);
        runs.into_iter().flatten().collect()
    }
}

impl<'a> Copies<'a> {
    pub(crate) fn new(
        memory: Reservation,
        is_wanted: &'a dyn Fn(&SeriesKey) -> bool,
    ) -> Copies<'a> {
        Copies {
            series: HashMap::new(),
            polls: BTreeMap::new(),
            memory,
            archived_bytes: 0,
            is_wanted,
        }
    }

    /// Returns the fetched series, and the reservation that accounts for their memory.
    pub(crate) fn into_parts(self) -> (HashMap<SeriesKey, Recordings>, Reservation) {
        (self.series, self.memory)
    }

    pub(crate) fn memory_bytes(&self) -> Fetched {
        Fetched {
            from_nodes: self.memory.bytes().saturating_sub(self.archived_bytes),
            from_archive: self.archived_bytes,
        }
    }

    /// Fails with `TooMany` if the copies take more than [`portions::BYTES_MAX`], so that the read is retried in
    /// smaller portions. A single series is allowed to exceed the limit, because it cannot be divided.
    fn check_size(&self) -> Result<(), Error> {
        let is_divisible = self.series.len() > 1 || self.polls.len() > 1;
        if is_divisible && self.memory.bytes() > portions::BYTES_MAX {
            return Err(Error::TooMany("the copies of one instance do not fit in memory; select fewer series or a shorter range".into()));
        }
        Ok(())
    }

    pub(crate) fn polled_instances(&self) -> Vec<String> {
        self.polls.keys().cloned().collect()
    }

    pub(crate) fn take_runs(&mut self, until: peermon_promql::Millis) -> TargetRuns {
        let mut all = BTreeMap::new();
        for (instance, targets) in std::mem::take(&mut self.polls) {
            let targets = targets.into_iter();
            let runs = targets.map(|(labels, up)| (labels, Runs::of_target(up, until)));
            all.insert(instance, runs.collect());
        }
        TargetRuns(all)
    }

    /// Adds the `up` series that `recorder` recorded for a target. `take_runs` chooses the target's runs from these.
    pub(crate) fn add_polls(&mut self, recorder: Recorder, up: TieredSeries) -> Result<(), Error> {
        let key = &up.series.key;
        let mut labels = key.labels.clone();
        if key.metric == SOURCE_UP {
            labels.remove(SOURCE_LABEL);
        }
        let targets = self.polls.entry(key.target.clone()).or_default();
        let recordings = targets.entry(labels).or_default();
        insert(recordings, recorder, up, &mut self.memory)
    }

    /// Adds a recording of a series, and returns that series. Returns `None` if the recording is
    /// empty or `is_wanted` rejects the series. A target's `up` is passed to `add_polls` even if it is not wanted.
    fn add(
        &mut self,
        recorder: Recorder,
        data: TieredSeries,
    ) -> Result<Option<Arc<Series>>, Error> {
        let series = Arc::clone(&data.series);
        let key = &series.key;
        if data.is_empty() {
            return Ok(None);
        }
        if is_polls(key) && !matches!(recorder, Recorder::Import(_)) {
            self.add_polls(recorder, data.clone())?;
        }
        if !(self.is_wanted)(key) {
            return Ok(None);
        }
        let recordings = self.series.entry(key.clone()).or_default();
        insert(recordings, recorder, data, &mut self.memory)?;
        Ok(Some(series))
    }
}

/// Inserts `data` as the recording of `recorder`, and charges it to `memory`. If `recordings` already has a copy from
/// that recorder, the two copies are merged.
fn insert(
    recordings: &mut Recordings,
    recorder: Recorder,
    mut data: TieredSeries,
    memory: &mut Reservation,
) -> Result<(), Error> {
    // Count the series' name and labels twice, because they are stored both in `data` and in the key under which
    // `Copies` keeps these recordings.
    let bytes = |data: &TieredSeries| data.memory_bytes() + data.series.memory_bytes();
    if let Some(earlier) = recordings.remove(&recorder) {
        memory.shrink(bytes(&earlier));
        data = merge(earlier, &data);
    }
    memory.grow(bytes(&data))?;
    recordings.insert(recorder, data);
    Ok(())
}

/// Fetches the series that one evaluation needs from outside this node's own log: from other nodes, replicas and the
/// external store. Once a store has failed, the remaining reads of the evaluation skip it.
pub(crate) struct Fetcher<'a> {
    task: &'a Task,
    holders: Holders,
    /// See [`Assignment::missing`].
    missing: Option<BTreeSet<NodeId>>,
    probes: Probes,
    report: Report,
}

/// Lets the reads of replicas take turns, so that a store can skip a copy that another has already sent.
struct Turns {
    ended: watch::Sender<Vec<EndedRead>>,
    /// Nobody waits beyond this time. A slow store is then read beside the others.
    until: Instant,
}

/// A read of one store's replicas.
struct EndedRead {
    targets: BTreeSet<String>,
    /// Empty if the read failed.
    pages: PagesRead,
}

impl Turns {
    fn new(deadline: Instant) -> Turns {
        Turns {
            ended: watch::Sender::new(Vec::new()),
            until: before(deadline, FIRST_COPY_SHARE),
        }
    }

    /// Waits for the turn of the store that has `ahead` others before it. Returns the pages that have by then been read for
    /// all of `targets`.
    async fn wait(&self, ahead: usize, targets: &BTreeSet<String>) -> PagesRead {
        let pages_of = |ended: &[EndedRead]| {
            let mut all = PagesRead::default();
            for read in ended
                .iter()
                .filter(|read| read.targets.is_superset(targets))
            {
                all.merge(read.pages.clone());
            }
            all
        };
        let is_due = |ended: &Vec<EndedRead>| {
            ended.len() >= ahead.min(FIRST_COPY_TRIES) || !pages_of(ended).is_empty()
        };
        let mut ended = self.ended.subscribe();
        if timeout_at(self.until, ended.wait_for(is_due))
            .await
            .is_err()
        {
            tracing::debug!("reading a further copy, because the first is slow");
        }
        pages_of(&self.ended.borrow())
    }

    fn end(&self, targets: BTreeSet<String>, pages: PagesRead) {
        self.ended
            .send_modify(|ended| ended.push(EndedRead { targets, pages }));
    }
}

impl<'a> Fetcher<'a> {
    pub(crate) fn new(task: &'a Task, assignment: &Assignment) -> Fetcher<'a> {
        Fetcher {
            task,
            holders: assignment.holders.clone(),
            missing: assignment.missing.clone(),
            probes: task
                .probes
                .clone()
                .unwrap_or(Probes::new(HOLDER_PROBE_TIMEOUT)),
            report: Report::default(),
        }
    }

    /// Returns whether any store besides this node's own log is to be read. The external store does not count.
    pub(crate) fn has_holders(&self) -> bool {
        !self.holders.is_empty()
    }

    /// Returns whether `instance` is to be read from any store besides this node's own log. The external store does
    /// not count.
    pub(crate) fn has_holders_of(&self, instance: &str) -> bool {
        self.holders.values().any(|names| names.contains(instance))
    }

    pub(crate) fn into_report(self) -> Report {
        self.report
    }

    /// Reads the series of `portion` into `copies`, first from the stores in `self.holders` and then, if needed, from
    /// the external store.
    ///
    /// `query` is the storage query for `need` and `portion`. `is_holder` says whether this node has itself recorded
    /// the instances, in which case the external store is normally read only for times before the local store begins.
    pub(crate) async fn fetch(
        &mut self,
        need: &Need,
        query: &TierQuery,
        portion: &Portion,
        is_holder: bool,
        deadline: Instant,
        copies: &mut Copies<'_>,
    ) -> Result<(), Error> {
        if !self.holders.is_empty() {
            let mut request = ReadTiers {
                query: query.clone(),
                latest: need.latest,
                shard: portion.shard,
                hours_within: need.hours_within.clone(),
                missing: None,
                earlier: PagesRead::default(),
            };
            let selectors = &mut request.query.filter.selectors;
            let polls = polls_selectors();
            if need.latest != Latest::Only && selectors.len() + polls.len() <= SELECTORS_MAX {
                selectors.extend(polls);
            }
            let holders = Vec::from_iter(self.holders.keys().copied());
            let substitutes = self
                .read_holders(holders, &request, deadline, copies)
                .await?;
            self.read_holders(substitutes, &request, deadline, copies)
                .await?;
        }

        let times = self.archive_times(need, is_holder).await;
        if times.is_empty() {
            return Ok(());
        }
        let request = archive_request(need, query, portion, times);
        let task = self.task;
        let mut failures = Vec::new();
        let read = archive::samples(&task.evaluator.cx, task.source, &request, &mut failures);
        let answer = timeout_at(deadline, read).await.ok();

        let bytes_before = copies.memory.bytes();
        for data in task.accept_archive_answer(answer, failures, &mut self.report)? {
            if let Some(series) = copies.add(Recorder::Unknown, data)? {
                let instance = series.key.target.clone();
                let holders = self.report.covered.entry(instance).or_default();
                holders.insert(archive::NAME.into());
            }
        }
        copies.archived_bytes = copies.memory.bytes().saturating_sub(bytes_before);
        Ok(())
    }

    /// Returns false if [`Fetcher::archive_times`] is empty whichever times the nodes have.
    pub(crate) fn may_read_archive(&self, need: &Need) -> bool {
        let mut failed = self.report.unanswered.iter();
        archive::is_used(&self.task.evaluator.cx, self.task.source)
            && failed.all(|entry| entry.node != archive::NAME)
            && need.latest != Latest::Only
            && !matches!(need.metrics, Metrics::Unarchived(_))
    }

    /// Returns the period to read from the external store, which can be empty. If this node has recorded the
    /// instances (`is_holder`) and no store has failed, the period ends where the nodes have all series.
    pub(crate) async fn archive_times(&self, need: &Need, is_holder: bool) -> Range<Millis> {
        if !self.may_read_archive(need) {
            return 0..0;
        }
        let mut end = need.times.end() + 1;
        if is_holder && self.report.unanswered.is_empty() {
            end = end.min(self.task.evaluator.complete_since().await);
        }
        (*need.times.start()).max(0)..end
    }

    /// Sends `request` to `holders`, and adds the series that they return to `copies`. If reading a holder's own log
    /// fails, the result lists the stores with replicas of that log, for the caller to read instead.
    ///
    /// One store's replicas are read first, the local ones if possible. The other stores are told which pages those
    /// had, and skip their own copy of a log unless it has more.
    async fn read_holders(
        &mut self,
        mut holders: Vec<Holder>,
        request: &ReadTiers,
        deadline: Instant,
        copies: &mut Copies<'_>,
    ) -> Result<Vec<Holder>, Error> {
        let me = self.task.evaluator.cx.host.id();
        holders.retain(|holder| !self.targets(*holder, request).is_empty());
        holders.sort_by_key(|holder| (holder.origin == Origin::Any, holder.node != me));
        let own_logs = holders.partition_point(|holder| holder.origin == Origin::Own);

        let copies = Mutex::new(copies);
        let turns = Turns::new(deadline);
        let read = async |(position, holder): (usize, Holder)| {
            let targets = self.targets(holder, request);
            let mut request = request.clone();
            request.query.filter.targets = Some(targets.iter().cloned().collect());
            request.query.filter.replicas = holder.origin == Origin::Any;
            if holder.origin == Origin::Any {
                request.missing.clone_from(&self.missing);
                request.earlier = turns.wait(position - own_logs, &targets).await;
            }

            let mut instances = BTreeSet::new();
            let result = self.read(holder, &request, deadline, &copies, &mut instances);
            let result = result.await;
            if holder.origin == Origin::Any {
                turns.end(targets, result.as_ref().cloned().unwrap_or_default());
            }
            (holder, result, instances)
        };
        let answers = stream::iter(holders.into_iter().enumerate()).map(read);
        let answers = answers.buffer_unordered(CONCURRENT_READS_MAX);
        let answers: Vec<_> = answers.collect().await;

        let table = self.task.evaluator.cx.host.table();
        let mut substitutes = BTreeSet::new();
        for (holder, result, instances) in answers {
            let name = match table.node(&holder.node) {
                Some(node) => node.record.name.to_string(),
                None => holder.node.short().to_string(),
            };
            match result {
                Ok(_) => {}
                Err(error @ Error::TooMany(_)) => return Err(error),
                Err(error) => {
                    let has_sent = !instances.is_empty()
                        || self
                            .report
                            .covered
                            .values()
                            .any(|names| names.contains(&name));
                    // If the deadline passed after this holder had sent part of its data, fail the whole read. No
                    // time is left to get the remainder from a replica, and a truncated series would give wrong
                    // results.
                    if has_sent && Instant::now() >= deadline {
                        return Err(api_error(peermon_promql::Error::Timeout));
                    }
                    substitutes.extend(self.replace(&table, holder, &name));
                    // Warn about the failed holder only if it recorded the instances itself (`Own`) or has sent some
                    // data. Other holders were asked only in case they have a replica, and most have nothing for the
                    // query.
                    if holder.origin == Origin::Own || has_sent {
                        let entry = unanswered(&name, error.to_string());
                        self.report.add_unanswered(entry);
                    }
                }
            }
            for instance in instances {
                let holders = self.report.covered.entry(instance).or_default();
                holders.insert(name.clone());
            }
        }
        substitutes.retain(|holder| self.holders.contains_key(holder));
        Ok(substitutes.into_iter().collect())
    }

    /// Returns the instances of `request` that are to be read from `holder`.
    fn targets(&self, holder: Holder, request: &ReadTiers) -> BTreeSet<String> {
        let all = request.query.filter.targets.iter().flatten();
        all.filter(|name| self.holders[&holder].contains(*name))
            .cloned()
            .collect()
    }

    /// Removes the `failed` holder, whose node is called `name`, from the stores to read. If that node's own log was
    /// being read, assigns its instances to the nodes that keep copies of the log, and returns those nodes. If it was
    /// being read for replicas, returns none.
    fn replace(&mut self, table: &Snapshot, failed: Holder, name: &str) -> Vec<Holder> {
        let instances = self.holders.remove(&failed).unwrap_or_default();
        if failed.origin == Origin::Any {
            return Vec::new();
        }
        if let Some(missing) = &mut self.missing {
            missing.insert(failed.node);
        }
        let nodes = ring::holders(table, &[name.into()]).into_iter();
        let origin = Origin::Any;
        let others = nodes.filter(|node| *node != failed.node);
        let substitutes = Vec::from_iter(others.map(|node| Holder { origin, node }));
        for holder in &substitutes {
            let known = self.holders.entry(*holder).or_default();
            known.extend(instances.iter().cloned());
        }
        substitutes
    }

    /// Sends `request` to `holder`, and adds the returned series to `copies`. Returns the pages of replicas that they came
    /// from. The instance of each series that is kept is added to `instances`, so that the caller knows what arrived even if
    /// the read then fails.
    async fn read(
        &self,
        holder: Holder,
        request: &ReadTiers,
        deadline: Instant,
        copies: &Mutex<&mut Copies<'_>>,
        instances: &mut BTreeSet<String>,
    ) -> Result<PagesRead, Error> {
        let cx = &self.task.evaluator.cx;
        let next_deadline = || deadline.min(Instant::now() + READ_TIMEOUT);
        let timed_out = |_| Error::Unavailable("timed out".into());

        let opening = async {
            if holder.node == cx.host.id() {
                return read::read_here(self.task.evaluator.clone(), request.clone()).await;
            }
            let opening = cx.peer_subscribe(holder.node, request);
            match holder.origin {
                Origin::Any => self.probes.guard(cx, holder.node, opening).await,
                Origin::Own => opening.await,
            }
        };
        let opened = timeout_at(next_deadline(), opening).await;
        let mut items = opened.map_err(timed_out)??;
        let mut pages = PagesRead::default();
        loop {
            let item = timeout_at(next_deadline(), items.next()).await;
            match item.map_err(timed_out)? {
                Some(recording) => {
                    let Recording {
                        recorder,
                        is_result,
                        pusher,
                        pages_read,
                        mut data,
                    } = recording?;
                    pages.merge(pages_read.unwrap_or_default());
                    let rule = || Principal::UntrustedRule(data.series.key.metric.as_str().into());
                    let producer = is_result.then(rule).or(pusher);
                    if data.series.producer != producer {
                        Arc::make_mut(&mut data.series).producer = producer;
                    }
                    let mut copies = copies.lock();
                    if let Some(series) = copies.add(recorder, checked(data))?
                        && !instances.contains(&series.key.target)
                    {
                        instances.insert(series.key.target.clone());
                    }
                    copies.check_size()?;
                }
                None => return Ok(pages),
            }
        }
    }
}

fn archive_request(
    need: &Need,
    query: &TierQuery,
    portion: &Portion,
    times: Range<Millis>,
) -> ReadArchive {
    let wide = transfer_width((times.end - times.start) / ARCHIVE_SUMMARIES).max(MINUTE);
    let reduction = match need.reduction {
        Reduction::Buckets(width) if width >= duration(wide) => need.reduction,
        _ if portion.is_summarised => reduction_to_buckets(wide),
        exact => exact,
    };
    ReadArchive {
        selectors: query.filter.selectors.clone(),
        targets: portion.instances.clone(),
        from: Timestamp::from_millis(times.start),
        to: Timestamp::from_millis(times.end),
        reduction,
        lookback: duration(need.lookback),
        shard: portion.shard,
    }
}

impl Task {
    /// Returns the items in the external store's `answer`, and adds `failures` to `report` as warnings. An `answer`
    /// of `None` means a timeout. That is an error if the query reads only the external store, and otherwise gives a
    /// warning and an empty list.
    pub(crate) fn accept_archive_answer<T>(
        &self,
        answer: Option<Result<Vec<T>, Error>>,
        mut failures: Vec<UnansweredNode>,
        report: &mut Report,
    ) -> Result<Vec<T>, Error> {
        let found = match answer {
            Some(found) => found?,
            None if self.source == HistorySource::Archive => {
                return Err(api_error(peermon_promql::Error::Timeout));
            }
            None => {
                failures.push(unanswered(archive::NAME, "timed out".into()));
                Vec::new()
            }
        };
        for entry in failures {
            report.add_unanswered(entry);
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[tokio::test(start_paused = true)]
    async fn stores_take_turns_but_do_not_wait_long_for_a_slow_one() {
        let targets = BTreeSet::from(["db:1".to_owned()]);
        // The stores ahead, the reads that have ended without a copy, and the seconds of waiting.
        for (ahead, ended, seconds) in [(0, 0, 0), (1, 0, 2), (1, 1, 0), (9, 1, 2), (9, 2, 0)] {
            let start = Instant::now();
            let turns = Turns::new(start + Duration::from_secs(10));
            for _ in 0..ended {
                turns.end(targets.clone(), PagesRead::default());
            }
            turns.wait(ahead, &targets).await;
            assert_eq!(start.elapsed().as_secs(), seconds, "{ahead} and {ended}");
        }
    }
}
