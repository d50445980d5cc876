//! Fetches the series of an assignment that pollers, replicas and the external store hold.

use super::archive;
use super::outcome::Report;
use super::probes::Probes;
use super::promql::api_error;
use super::read::ReadTiers;
use super::scope::unanswered;
use super::series::{checked, merge, transfer_width, with_width};
use super::task::{Holder, Holders, Origin, Task};
use crate::store::worker::READ_TIMEOUT;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use peermon_api::Error;
use peermon_api::history::HistorySource;
use peermon_model::{SeriesKey, Timestamp};
use peermon_runtime::Reservation;
use peermon_storage::{RangeQuery, SeriesData, TieredSeries};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// Stores that are read at the same time.
const CONCURRENT_READS_MAX: usize = 16;
/// The time in which a holder of replicas must respond. Most have nothing that is needed.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// The series that were fetched for one read, with their copies merged.
pub(super) struct Copies<'a> {
    series: BTreeMap<SeriesKey, TieredSeries>,
    memory: Reservation,
    is_wanted: &'a dyn Fn(&SeriesKey) -> bool,
}

impl<'a> Copies<'a> {
    pub(super) fn new(
        memory: Reservation,
        is_wanted: &'a dyn Fn(&SeriesKey) -> bool,
    ) -> Copies<'a> {
        Copies {
            series: BTreeMap::new(),
            memory,
            is_wanted,
        }
    }

    /// Returns the series and their memory.
    pub(super) fn into_parts(self) -> (BTreeMap<SeriesKey, TieredSeries>, Reservation) {
        (self.series, self.memory)
    }

    /// Adds a series, and returns its instance if it was wanted.
    fn add(&mut self, mut data: TieredSeries) -> Result<Option<String>, Error> {
        if data.is_empty() || !(self.is_wanted)(&data.series.key) {
            return Ok(None);
        }
        // The key is a second copy of the description.
        let bytes = |data: &TieredSeries| data.memory_bytes() + data.series.memory_bytes();
        let key = data.series.key.clone();
        if let Some(earlier) = self.series.remove(&key) {
            self.memory.shrink(bytes(&earlier));
            data = merge(earlier, &data);
        }
        self.memory.grow(bytes(&data))?;
        let instance = key.target.clone();
        self.series.insert(key, data);
        Ok(Some(instance))
    }
}

/// Reads other stores for one evaluation. A store that has failed is not read again.
pub(super) struct Fetcher<'a> {
    task: &'a Task,
    holders: Holders,
    probes: Probes,
    report: Report,
}

impl<'a> Fetcher<'a> {
    pub(super) fn new(task: &'a Task, holders: Holders) -> Fetcher<'a> {
        Fetcher {
            task,
            holders,
            probes: Probes::new(PROBE_TIMEOUT),
            report: Report::default(),
        }
    }

    pub(super) fn into_report(self) -> Report {
        self.report
    }

    /// Adds the answers of the holders to `copies`, and then that of the external store. If this
    /// node `is_holder`, the external store is read only for the time before its own store.
    pub(super) async fn fetch(
        &mut self,
        request: &ReadTiers,
        is_holder: bool,
        deadline: Instant,
        copies: &mut Copies<'_>,
    ) -> Result<(), Error> {
        self.read_holders(request, deadline, copies).await?;

        let has_failed = (self.report.unanswered.iter()).any(|entry| entry.node == archive::NAME);
        if self.task.source == HistorySource::Embedded || has_failed {
            return Ok(());
        }
        let width = transfer_width(request.query.resolution);
        let start = (request.query.times.start() - 2 * width).max(0);
        let mut end = request.query.times.end() + 2 * width + 1;
        if is_holder && self.report.unanswered.is_empty() {
            end = end.min(self.task.evaluator.recorded_since().await);
        }
        if end <= start.max(*request.query.times.start()) {
            return Ok(());
        }
        let query = RangeQuery {
            filter: request.query.filter.clone(),
            range: Timestamp::from_millis(start)..Timestamp::from_millis(end),
            step: Duration::from_millis(width as u64),
            totals: true,
        };
        for data in self
            .task
            .read_archive(&query, deadline, &mut self.report)
            .await?
        {
            if let Some(instance) = copies.add(with_width(data, width))? {
                let holders = self.report.covered.entry(instance).or_default();
                holders.insert(archive::NAME.into());
            }
        }
        Ok(())
    }

    async fn read_holders(
        &mut self,
        request: &ReadTiers,
        deadline: Instant,
        copies: &mut Copies<'_>,
    ) -> Result<(), Error> {
        if self.holders.is_empty() {
            return Ok(());
        }
        let copies = Mutex::new(copies);
        let read = async |holder: Holder| {
            let mut instances = BTreeSet::new();
            let result = self.read(holder, request, deadline, &copies, &mut instances);
            (holder, result.await, instances)
        };
        let answers = stream::iter(self.holders.keys().copied()).map(read);
        let answers = answers.buffer_unordered(CONCURRENT_READS_MAX);
        let answers: Vec<_> = answers.collect().await;

        let table = self.task.evaluator.cx.host.table();
        for (holder, result, instances) in answers {
            let name = match table.node(&holder.node) {
                Some(node) => node.record.name.to_string(),
                None => holder.node.short().to_string(),
            };
            match result {
                Ok(()) => {}
                Err(error @ Error::TooMany(_)) => return Err(error),
                Err(error) => {
                    self.holders.remove(&holder);
                    // Most nodes that are asked for a replica have none.
                    if holder.origin == Origin::Own || !instances.is_empty() {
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
        Ok(())
    }

    /// Reads one holder, and notes the `instances` that it had.
    async fn read(
        &self,
        holder: Holder,
        request: &ReadTiers,
        deadline: Instant,
        copies: &Mutex<&mut Copies<'_>>,
        instances: &mut BTreeSet<String>,
    ) -> Result<(), Error> {
        let cx = &self.task.evaluator.cx;
        let mut request = request.clone();
        let filter = &mut request.query.filter;
        filter.replicas = holder.origin == Origin::Any;
        let targets = filter.targets.get_or_insert_default();
        targets.retain(|name| self.holders[&holder].contains(name));
        if targets.is_empty() {
            return Ok(());
        }

        let next_deadline = || deadline.min(Instant::now() + READ_TIMEOUT);
        let timed_out = |_| Error::Unavailable("timed out".into());

        let opening = async {
            if holder.origin == Origin::Any {
                self.probes.check(cx, holder.node).await?;
            }
            cx.peer_subscribe(holder.node, &request).await
        };
        let opened = timeout_at(next_deadline(), opening).await;
        let mut items = opened.map_err(timed_out)??;
        loop {
            let item = timeout_at(next_deadline(), items.next()).await;
            match item.map_err(timed_out)? {
                Some(data) => instances.extend(copies.lock().add(checked(data?))?),
                None => return Ok(()),
            }
        }
    }
}

impl Task {
    /// Reads the external store. Unless it is the only source, a failure is added to `report`.
    pub(super) async fn read_archive(
        &self,
        query: &RangeQuery,
        deadline: Instant,
        report: &mut Report,
    ) -> Result<Vec<SeriesData>, Error> {
        let mut failures = Vec::new();
        let read = archive::samples(&self.evaluator.cx, self.source, query, &mut failures);
        let found = match timeout_at(deadline, read).await {
            Ok(found) => found?,
            Err(_) if self.source == HistorySource::Archive => {
                return Err(api_error(peermon_promql::Error::Timeout));
            }
            Err(_) => {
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
