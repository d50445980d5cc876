//! Expands the templates of a rule that call `query` or `now`, before an evaluation is applied.
//!
//! Such a template is *deferred*. An attempt to expand the template shows which queries it needs. The caller runs the
//! queries, and the attempt is repeated until no new query appears.

use super::describe::{self, ANNOTATION_BYTES_MAX, Expander, LABEL_BYTES};
use super::tracker::Tracker;
use crate::definition::compiled::{self, CompiledRule};
use crate::evaluation::context::EvalContext;
use crate::evaluation::observation::{Element, Observation, Texts};
use peermon_alert_template::{Queries, Samples, TemplateError};
use peermon_model::{LabelSet, Timestamp};
use peermon_promql::Query;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The memory limit for the alerts whose templates one evaluation expands.
const ALERTS_BYTES_MAX: usize = 16 << 20;
/// The memory limit for the template queries of one evaluation, including their results.
const RESULTS_BYTES_MAX: usize = 16 << 20;
/// The maximum number of distinct template queries in one evaluation: two for each of a thousand alerts.
const QUERIES_MAX: usize = 2_000;
/// The longest chain of template queries in which each query depends on the result of the previous query.
const LEVELS_MAX: usize = 5;
/// The total work and output allowed for deferred templates in one evaluation, as a multiple of the limits of an
/// ordinary template. It is divided equally among the evaluation's alerts.
const SCALE_TOTAL: usize = 512;
/// The largest share of [`SCALE_TOTAL`] for one alert, which is enough for a loop over 10,000 series.
const SCALE_MAX: usize = 32;

/// The work in progress of expanding a rule's deferred templates (those that call `query` or `now`) for one evaluation.
#[derive(Clone, Debug)]
pub struct Expansion {
    /// The rule whose templates are expanded.
    pub rule: Arc<CompiledRule>,
    /// The timestamp at which the caller must evaluate the templates' queries. The template function `now` returns it.
    pub time: Timestamp,
    waiting: Vec<Waiting>,
    expanded: Expanded,
    /// The results of the template queries, by query text.
    answers: BTreeMap<String, Answer>,
    bytes: usize,
    level: usize,
}

/// The result of an [`Expansion`]: the output of the deferred templates for each series, by the series' labels.
#[derive(Clone, Debug, Default)]
pub struct Expanded(BTreeMap<LabelSet, Arc<Texts>>);

#[derive(Clone, Debug)]
struct Waiting {
    series: LabelSet,
    expander: Expander,
    /// The output of this alert's deferred templates in the previous evaluation, if any.
    previous: Option<Arc<Texts>>,
}

#[derive(Clone, Debug)]
struct Answer {
    samples: Result<Samples, TemplateError>,
    /// The names of the running nodes that did not answer the query.
    unanswered: Vec<String>,
}

impl Expansion {
    /// Starts an expansion of the deferred templates of `rule` for each series in `results`, the results of the rule's
    /// evaluation for `time`. `tracker` supplies each alert's previous texts, which a label keeps if its query fails.
    /// Returns `None` if there is nothing to expand.
    pub(crate) fn new(
        eval: &EvalContext<'_>,
        rule: &Arc<CompiledRule>,
        tracker: &Tracker,
        time: Timestamp,
        results: &mut dyn Iterator<Item = Element>,
    ) -> Option<Expansion> {
        rule.deferred_templates().first()?;
        let identify = |element: &Element| describe::series_identity(eval, &element.labels);
        let previous = BTreeMap::from_iter(
            tracker
                .last_results()
                .map(|element| (identify(element), &element.texts)),
        );

        let mut expanded = Expanded::default();
        let mut waiting = Vec::new();
        let mut bytes = 0;
        for element in results.filter(|element| eval.group_filter.includes(rule, &element.labels)) {
            if expanded
                .0
                .insert(element.labels.clone(), Arc::default())
                .is_some()
            {
                continue;
            }
            bytes += describe::memory_bytes(rule, &element.labels);
            if bytes <= ALERTS_BYTES_MAX {
                let identity = identify(&element);
                waiting.push(Waiting {
                    expander: Expander::new(eval, &identity, &element),
                    previous: previous.get(&identity).and_then(|texts| (*texts).clone()),
                    series: element.labels,
                });
            }
        }
        (!waiting.is_empty()).then(|| Expansion {
            rule: Arc::clone(rule),
            time,
            waiting,
            expanded,
            answers: BTreeMap::new(),
            bytes: 0,
            level: 0,
        })
    }

    /// Expands the templates whose queries have results, which may take seconds. Returns the queries that are still
    /// needed, each with its text for [`Expansion::handle_result`] or [`Expansion::handle_failure`]. An empty list
    /// means that the expansion is finished.
    pub fn poll_queries(&mut self) -> Vec<(String, Query)> {
        let mut wanted = BTreeMap::new();
        let mut waiting = std::mem::take(&mut self.waiting);
        waiting.retain_mut(|alert| !self.attempt(alert, &mut wanted));
        self.waiting = waiting;
        self.level += 1;
        wanted.into_iter().collect()
    }

    /// Stores `series` as the result of the template query with the text `query`, for the next
    /// [`Expansion::poll_queries`] to use. `unanswered` has the names of the running nodes that did not answer the
    /// query.
    pub fn handle_result(&mut self, query: String, series: Vec<Element>, unanswered: Vec<String>) {
        let sizes = series
            .iter()
            .map(|one| LABEL_BYTES * (one.labels.len() + 2) + one.labels.memory_bytes());
        let bytes = self.bytes + sizes.sum::<usize>();
        if bytes > RESULTS_BYTES_MAX {
            return self.handle_failure(query, &"it returns too many series; aggregate them");
        }
        self.bytes = bytes;
        let samples = Ok(Samples::new(
            series
                .into_iter()
                .map(|one| (one.labels.to_map(), one.value)),
        ));
        self.answers.insert(
            query,
            Answer {
                samples,
                unanswered,
            },
        );
    }

    /// Records that `query` failed. Templates that call this query then fail with `error`.
    pub fn handle_failure(&mut self, query: String, error: &dyn std::fmt::Display) {
        let samples = Err(TemplateError::Query(error.to_string()));
        self.answers.insert(
            query,
            Answer {
                samples,
                unanswered: Vec::new(),
            },
        );
    }

    /// Ends the expansion, and returns the expanded texts of each series. Call this once [`Expansion::poll_queries`]
    /// has returned no queries.
    pub fn finish(self) -> Expanded {
        self.expanded
    }

    /// Tries to expand the templates of `alert`, and adds their missing queries to `wanted`. Returns true if no query
    /// is missing.
    fn attempt(&mut self, alert: &mut Waiting, wanted: &mut BTreeMap<String, Query>) -> bool {
        let rule = Arc::clone(&self.rule);
        let time = self.time;
        let scale = (SCALE_TOTAL / self.expanded.0.len()).clamp(1, SCALE_MAX);
        let mut is_complete = true;
        for template in rule.deferred_templates() {
            let mut unanswered = BTreeSet::new();
            let answer = &mut |query: &str| {
                if let Some(answer) = self.answers.get(query) {
                    unanswered.extend(answer.unanswered.iter().cloned());
                    return Some(answer.samples.clone());
                }
                let refusal = self.ask(query, wanted).err();
                is_complete &= refusal.is_some();
                refusal.map(Err)
            };
            let mut result = alert.expander.run_deferred(
                &rule,
                template,
                Queries {
                    time,
                    answer,
                    scale,
                },
            );
            result = result.map(|text| describe::truncate(&text, ANNOTATION_BYTES_MAX).into());

            // If this template is the value of a label, and its query failed or some nodes did not answer, reuse the
            // value from the previous evaluation. Labels identify an alert, so a changed value would create a new
            // alert.
            if rule
                .rule()
                .labels
                .values()
                .any(|label| **label == **template)
            {
                if let Some(previous) = alert
                    .previous
                    .as_ref()
                    .and_then(|texts| texts.get(template))
                    && (matches!(result, Err(TemplateError::Query(_)))
                        || (previous.is_ok() && !unanswered.is_empty()))
                {
                    result = previous.clone();
                }
            } else if !unanswered.is_empty() {
                let nodes = peermon_expr::nodeset::fold(unanswered.iter().map(String::as_str)).text;
                result =
                    result.map(|text| format!("{text} (without {nodes}, which did not answer)"));
            }
            Arc::make_mut(alert.expander.texts.get_or_insert_default())
                .insert(Arc::clone(template), result);
        }
        if is_complete {
            self.expanded.0.insert(
                alert.series.clone(),
                alert.expander.texts.take().unwrap_or_default(),
            );
        }
        is_complete
    }

    fn ask(
        &mut self,
        text: &str,
        wanted: &mut BTreeMap<String, Query>,
    ) -> Result<(), TemplateError> {
        if wanted.contains_key(text) {
            return Ok(());
        }
        // Estimate the memory of the parsed query as 32 times the length of its text.
        self.bytes += 32 * text.len();
        if self.level >= LEVELS_MAX
            || self.answers.len() + wanted.len() >= QUERIES_MAX
            || self.bytes > RESULTS_BYTES_MAX
        {
            return Err(TemplateError::Query(
                "the rule's templates need too many queries".into(),
            ));
        }
        let query = compiled::parse(text, self.rule.ignores_daemons())
            .map_err(|error| TemplateError::Query(error.to_string()))?;
        wanted.insert(text.into(), query);
        Ok(())
    }
}

impl Expanded {
    /// Attaches the expanded texts to the results in `observation`.
    pub(crate) fn attach(&self, observation: &mut Observation) {
        for element in observation.elements_mut() {
            element.texts = self.0.get(&element.labels).cloned();
        }
    }

    /// Returns whether this expansion has no texts for `element`, which means that it ran before the series appeared in
    /// the rule's result. Returns false if the expansion is empty, which is how a failed expansion is represented.
    pub(crate) fn is_older_than(&self, element: &Element) -> bool {
        !self.0.is_empty() && !self.0.contains_key(&element.labels)
    }
}
