//! What the engine reads.

use crate::{STEP, Times, length, mean};
use futures_util::future::BoxFuture;
use peermon_api::workloads::from_labels;
use peermon_api::{Error, JournalEvent, ProcessesResponse};
use peermon_model::{LabelSet, Snapshot, Workload};

/// The seconds between two samples of a device or a workload, at most.
const SAMPLE_INTERVAL: i64 = 15;

/// The recorded past of the cluster.
pub trait History: Sync {
    /// Returns the members.
    fn table(&self) -> &Snapshot;

    /// Reads the hosts' own series.
    fn series(&self, read: Read) -> BoxFuture<'_, Result<Vec<Series>, Error>>;

    /// Returns the first and the last heartbeat of `node` in each `step` that has one, oldest first.
    fn heartbeats<'a>(
        &'a self,
        node: &'a str,
        times: Times,
        step: i64,
    ) -> BoxFuture<'a, Result<Vec<Times>, Error>>;

    /// Returns the list of top processes that is nearest to `time`, and its own time.
    fn processes<'a>(
        &'a self,
        node: &'a str,
        time: i64,
    ) -> BoxFuture<'a, Option<(i64, ProcessesResponse)>>;

    /// Returns the events about `node` whose kinds start with `kind`, oldest first.
    fn events<'a>(
        &'a self,
        node: &'a str,
        kind: &'a str,
        times: Times,
    ) -> BoxFuture<'a, Result<Vec<JournalEvent>, Error>>;
}

/// A request for series.
#[derive(Clone, Debug)]
pub struct Read {
    /// The node, or `None` for all.
    pub node: Option<String>,
    /// The series.
    pub wanted: Vec<Wanted>,
    /// The times, without their end.
    pub times: Times,
    /// The seconds for which each point stands.
    pub step: i64,
}

/// The series of one metric.
#[derive(Clone, Debug)]
pub struct Wanted {
    /// Its name, which is the short one if it has one.
    pub metric: &'static str,
    /// The name and value of a label that they must have.
    pub label: Option<(&'static str, String)>,
}

/// A gauge's means, or a counter's increase per second.
#[derive(Clone, Debug, Default)]
pub struct Series {
    /// The node's name.
    pub node: String,
    /// The name by which it was [wanted](Wanted::metric).
    pub metric: String,
    /// The labels besides the node and the job.
    pub labels: LabelSet,
    /// The time of the last sample in each step, and the value. The oldest comes first.
    pub points: Vec<(i64, f64)>,
}

impl From<&'static str> for Wanted {
    fn from(metric: &'static str) -> Wanted {
        Wanted {
            metric,
            label: None,
        }
    }
}

impl Series {
    pub(crate) fn label(&self, name: &str) -> &str {
        self.labels.get(name).unwrap_or_default()
    }

    pub(crate) fn workload(&self) -> Option<Workload> {
        from_labels(|name| self.labels.get(name))
    }

    /// Returns the points that describe `times`. Each describes the time before it.
    pub(crate) fn within(&self, times: &Times) -> &[(i64, f64)] {
        let later = &self.points[self.points.partition_point(|point| point.0 <= times.start)..];
        let count = later.partition_point(|point| point.0 <= times.end + STEP);
        let has_next = later
            .first()
            .is_some_and(|point| point.0 <= times.end + SAMPLE_INTERVAL);
        &later[..count.max(has_next.into())]
    }

    pub(crate) fn mean(&self, times: &Times) -> Option<f64> {
        mean(self.within(times).iter().map(|point| point.1))
    }

    pub(crate) fn max(&self, times: &Times) -> Option<f64> {
        let values = self.within(times).iter().map(|point| point.1);
        values.reduce(f64::max)
    }

    /// Like [`Series::mean`], but counts the time before the series began and after it ended as zero.
    pub(crate) fn usage(&self, times: &Times, step: i64) -> Option<f64> {
        let points = self.within(times);
        let present = points.last()?.0 - points.first()?.0 + step.max(SAMPLE_INTERVAL);
        let share = present as f64 / length(times).max(1) as f64;
        Some(self.mean(times)? * share.min(1.0))
    }

    /// Returns the longest period within `times` in which the values were above `level`.
    pub(crate) fn longest_above(&self, level: f64, times: &Times, step: i64) -> Option<Times> {
        let is_run = |a: &(i64, f64), b: &(i64, f64)| {
            (a.1 > level) == (b.1 > level) && b.0 - a.0 <= 2 * step.max(60)
        };
        let runs = self.within(times).chunk_by(is_run);
        let high = runs.filter(|run| run[0].1 > level);
        let periods = high.map(|run| run[0].0 - step..run[run.len() - 1].0);
        periods.max_by_key(length)
    }
}

/// Lists the series of one metric.
pub(crate) fn named<'a>(all: &'a [Series], metric: &'a str) -> impl Iterator<Item = &'a Series> {
    all.iter().filter(move |series| series.metric == metric)
}
