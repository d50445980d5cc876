//! Says what an evaluation lacked, and which instances this node has series of.

use super::{NodeStorage, POINT_BYTES, SAFE_MODE, span};
use crate::reading::context::scope::unanswered;
use crate::reading::merge::runs::{self, polls_selectors};
use crate::reading::types::need::{self, Latest, Need};
use crate::reading::types::node_labels::NodeLabels;
use crate::reading::types::outcome::{Origin, Report, Survey};
use crate::store::worker::HISTORY_OFF;
use peermon_model::Timestamp;
use peermon_promql::{self as promql, Budget};
use peermon_storage::{Listing, SeriesFilter, Store};
use std::collections::BTreeSet;
use std::ops::Range;

const DAMAGED: &str = "a page of its history was damaged";

impl NodeStorage<'_> {
    /// Returns the report of the evaluation, which says what data was missing. If the assignment asks for a survey,
    /// also carries out the survey and adds its result to the report.
    pub(super) fn finish(self) -> Result<Report, promql::Error> {
        let needs = self.needs;
        let survey = self.assignment.survey;
        let found = survey.map(|origin| self.survey(needs, origin));
        let found = found.transpose()?.unwrap_or_default();

        let is_damaged = self.is_damaged(needs)?;

        let evaluator = &self.task.evaluator;
        let mut report = self.fetcher.into_inner().into_report();
        report.metrics = self.metrics.into_inner();
        let is_needed =
            self.assignment.is_recorder || found.values().any(|finding| finding.has_series);
        if is_needed && !evaluator.worker.is_enabled() {
            report.without_history.insert(evaluator.cx.host.name());
        }
        if is_needed && !evaluator.worker.is_enabled() && !needs.iter().all(Need::is_present) {
            let reason = if evaluator.cx.is_in_safe_mode {
                SAFE_MODE
            } else {
                HISTORY_OFF
            };
            report.add_unanswered(unanswered(&evaluator.cx.host.name(), reason.into()));
        }
        if is_needed && is_damaged {
            report.add_unanswered(unanswered(&evaluator.cx.host.name(), DAMAGED.into()));
        }
        let times = span(needs.iter());
        for (name, gaps) in self.lost.gaps {
            let mut entry = unanswered(&name, "it was re-imaged".into());
            entry.unknown = gaps
                .iter()
                .map(|gap| {
                    [gap.start.max(times.start), gap.end.min(times.end)].map(Timestamp::from_millis)
                })
                .collect();
            report.add_unanswered(entry);
        }
        if !found.is_empty() {
            report.surveyed.insert(self.assignment.node, found);
        }
        Ok(report)
    }

    /// Returns whether this node's store has lost, through damage, a page that may have had samples for `needs`.
    fn is_damaged(&self, needs: &[Need]) -> Result<bool, promql::Error> {
        // `self.damage` is the store's record of damaged pages from the start of the evaluation. If the record has
        // changed since, a page was lost or replaced while the reads ran, so assume that they were affected.
        let damage = self.task.evaluator.worker.damage();
        if damage != self.damage || damage.missing == 0 {
            return Ok(damage != self.damage);
        }
        let times = Vec::from_iter(needs.iter().map(|need| need.times.clone()));
        let has_lost = move |store: &mut Store| Ok(times.iter().any(|one| store.has_lost(one)));
        self.wait_for_store(self.task.evaluator.worker.run(has_lost))
    }

    /// Lists the instances for which this node stores series that match `needs`, or series such as `up` that show
    /// when the instance was polled. Reads no samples.
    ///
    /// With `Origin::Any`, all replicas on this node are searched as well as its own log.
    fn survey(&self, needs: &[Need], origin: Origin) -> Result<Survey, promql::Error> {
        let evaluator = &self.task.evaluator;
        let since = need::since(needs);
        let labels = NodeLabels::since(&evaluator.cx, &evaluator.cx.host.table(), since, |_| true);
        let selectors = needs.iter().flat_map(|need| &need.selectors);
        let selectors = Vec::from_iter(selectors.map(|selector| labels.for_store(selector)));
        let starts = needs
            .iter()
            .map(|need| Timestamp::from_millis(*need.times.start()));
        let start = starts.min().unwrap_or(since);
        let is_stored = needs.iter().any(|need| need.latest != Latest::Only);

        let only = &self.assignment.survey_only;
        let mut exposed = evaluator.held.exposed_instances(since);
        exposed.retain(|name| {
            only.as_ref()
                .is_none_or(|only| only.binary_search(name).is_ok())
        });
        let mut parts = vec![(Origin::Own, only.clone())];
        match exposed {
            _ if origin == Origin::Any => parts.push((Origin::Any, only.clone())),
            targets if targets.is_empty() => {}
            targets => parts.push((Origin::Any, Some(targets))),
        }
        let mut survey = Survey::new();
        for (origin, targets) in parts {
            for has_series in [false, true] {
                let filter = SeriesFilter {
                    selectors: match has_series {
                        true => selectors.clone(),
                        false => polls_selectors(),
                    },
                    targets: targets.clone(),
                    replicas: origin == Origin::Any,
                };
                let margin = if has_series { 0 } else { runs::MARGIN };
                let start = Timestamp::from_millis(start.as_millis() - margin);
                for name in self.instances(filter, is_stored.then_some(since.min(start)..start))? {
                    let finding = survey.entry(name).or_default();
                    finding.has_series |= has_series;
                    finding.origins.insert(origin);
                }
            }
        }
        // Omit this node's own instance, because the asking node knows that each member stores its own series.
        let own_name = evaluator.cx.host.name();
        survey.retain(|name, finding| *name != own_name || finding.origins.contains(&Origin::Any));
        Ok(survey)
    }

    /// Lists the instances that have series matching `filter` in the local store. If `lookback` is `None` or history
    /// is disabled on this node, searches the latest values on the bus instead.
    ///
    /// A stored series counts if it has samples after `lookback.end`. For a series with a long interval, such as an
    /// hourly poll, a sample within `lookback` is enough.
    fn instances(
        &self,
        filter: SeriesFilter,
        lookback: Option<Range<Timestamp>>,
    ) -> Result<BTreeSet<String>, promql::Error> {
        let evaluator = &self.task.evaluator;
        let Some(lookback) = lookback.filter(|_| evaluator.worker.is_enabled()) else {
            let points = evaluator.cx.bus.select(&filter.selectors).into_iter();
            let own = points.filter(|_| !filter.replicas);
            return Ok(own.map(|point| point.series.key.target.clone()).collect());
        };

        let mut found = BTreeSet::new();
        let mut listing =
            Listing::new(filter).since(lookback.end, lookback.end.since(lookback.start));
        while !listing.is_done() {
            let page;
            (page, listing) =
                self.wait_for_store(evaluator.worker.resume(listing, Store::list_series))?;
            for name in page.into_iter().map(|(series, _)| series.key.target) {
                let bytes = name.len() + POINT_BYTES;
                self.budget
                    .reserve(bytes * usize::from(found.insert(name)))?;
            }
        }
        Ok(found)
    }
}
