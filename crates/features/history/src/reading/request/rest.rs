//! Reads the samples for the *rest* of a query: the expressions that cannot be evaluated for each instance
//! separately, and that the asking node therefore evaluates itself. See [`Plan::reads`].

use super::select::Scan;
use crate::reading::context::scope::Scope;
use crate::reading::merge::series::to_stored;
use crate::reading::types::budget::api_error;
use crate::reading::types::node_labels::NodeLabels;
use crate::reading::types::outcome::Report;
use crate::reading::types::window::Window;
use peermon_api::Error;
use peermon_api::history::HistoryGap;
use peermon_model::{SeriesKey, Timestamp};
use peermon_promql::{self as promql, Plan, Read, Storage, Visitor};
use peermon_runtime::Reservation;
use peermon_storage::TieredSeries;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The series that the asking node has fetched to evaluate the rest of a query itself. They are grouped by the index,
/// within the query, of the selector that matched them.
pub(super) struct Rest {
    series: BTreeMap<usize, BTreeMap<SeriesKey, TieredSeries>>,
    labels: NodeLabels,
    memory: Reservation,
}

impl Rest {
    /// Fetches from the cluster the samples that [`Plan::reads`] asks for. Adds the nodes that did not answer to
    /// `report`.
    pub(super) async fn read(
        plan: &Plan,
        scope: &Scope,
        report: &mut Report,
    ) -> Result<Rest, Error> {
        let reads = plan.reads().map_err(api_error)?;
        let start = reads.iter().map(|read| read.start).min();
        let since = start.map_or_else(peermon_runtime::now, Timestamp::from_millis);
        let mut rest = Rest {
            series: BTreeMap::new(),
            labels: NodeLabels::since(&scope.cx, &scope.table, since, |_| start.is_some()),
            memory: scope.reservation(),
        };
        for read in reads {
            let start = Timestamp::from_millis(read.start);
            let window = Window::raw(start..Timestamp::from_millis(read.end + 1));
            let mut scan = Scan::start(scope, vec![read.selector.clone()], Some(window))?;
            while let Some(part) = scan.next().await? {
                rest.add(read.index, &part)?;
            }

            report.gap = HistoryGap::either(report.gap, scan.gap);
            for entry in scan.unanswered.drain(..) {
                report.add_unanswered(entry);
            }
            let name = read
                .selector
                .name()
                .filter(|_| rest.series.contains_key(&read.index));
            report.metrics.extend(name.map(String::from));
        }
        Ok(rest)
    }

    fn add(&mut self, index: usize, part: &TieredSeries) -> Result<(), Error> {
        // Reserve twice the size of the samples, because `Rest::select` clones them for the PromQL engine.
        self.memory.grow(2 * part.memory_bytes())?;
        let all = self.series.entry(index).or_default();
        let data = all.entry(part.series.key.clone());
        let data = data.or_insert_with(|| TieredSeries::new(Arc::clone(&part.series)));
        part.buckets()
            .for_each(|(width, bucket)| data.push(width, bucket));
        Ok(())
    }
}

impl Storage for Rest {
    fn select(&self, read: &Read, visit: &mut Visitor<'_>) -> Result<(), promql::Error> {
        let mut found = self.series.get(&read.index).into_iter().flatten();
        found.try_for_each(|(key, data)| {
            let series = to_stored(data.clone(), peermon_model::LabelSet::new());
            self.labels.visit_labelled(key, read, series, visit)
        })
    }
}
