//! Fetches the samples that the asking node reads itself. See [`Plan::reads`].

use super::choice::NodeLabels;
use super::copies::PROBE_TIMEOUT;
use super::outcome::Report;
use super::probes::Probes;
use super::promql::api_error;
use super::scope::Scope;
use super::select::{Selected, Window, select};
use super::series::{to_stored, with_width};
use peermon_api::Error;
use peermon_model::Timestamp;
use peermon_promql::{self as promql, Plan, Read, Storage, Visitor};
use std::collections::BTreeMap;

/// The series of all instances, by the index of their selector.
#[derive(Default)]
pub(super) struct Gathered {
    selected: BTreeMap<usize, Selected>,
    labels: NodeLabels,
}

impl Gathered {
    /// Gathers the reads of `plan`, and adds the nodes that did not answer to `report`.
    pub(super) async fn new(
        plan: &Plan,
        scope: &Scope,
        report: &mut Report,
    ) -> Result<Gathered, Error> {
        let reads = plan.reads().map_err(api_error)?;
        if reads.is_empty() {
            return Ok(Gathered::default());
        }
        // Let the recorder queue what has just been published.
        tokio::task::yield_now().await;
        let mut scope = scope.clone();
        scope.probes = Some(Probes::new(PROBE_TIMEOUT));

        let labels = NodeLabels::new(&scope.table, |_| true);
        let mut selected = BTreeMap::new();
        for read in reads {
            let start = Timestamp::from_millis(read.start.max(0));
            let window = Window::raw(start..Timestamp::from_millis(read.end + 1));
            let selectors = vec![labels.for_store(&read.selector)];
            let mut found = select(&scope, selectors, Some(window)).await?;

            for entry in found.unanswered.drain(..) {
                report.add_unanswered(entry);
            }
            let name = read.selector.name().filter(|_| !found.series.is_empty());
            report.metrics.extend(name.map(String::from));
            selected.insert(read.index, found);
        }
        Ok(Gathered { selected, labels })
    }
}

impl Storage for Gathered {
    fn select(&self, read: &Read, visit: &mut Visitor<'_>) -> Result<(), promql::Error> {
        let found = self.selected.get(&read.index).into_iter();
        for (key, data) in found.flat_map(|found| &found.series) {
            if self.labels.matches(&read.selector, key) {
                let data = with_width(data.clone(), 0);
                let labels = self.labels.of_series(key);
                visit(to_stored(data, labels))?;
            }
        }
        Ok(())
    }
}
