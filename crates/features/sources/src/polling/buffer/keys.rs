//! Gives each sample the key of its series, and decides which keys a source may use.

use super::{REPORTS, SOURCE_UP, Warnings};
use crate::definition::spec::Spec;
use crate::error::Refusal;
use crate::polling::protocol::format_bound;
use crate::polling::sample::Sample;
use parking_lot::RwLock;
use peermon_model::names::{INSTANCE, JOB, NAME_LABEL, NO_JOB, NODE_JOB, SOURCE_LABEL, VIA_LABEL};
use peermon_model::{Escaping, Labels, Metric, Registry, SeriesKey, glob};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The names of all sources that this node knows, which senders may not use as their `job`.
pub(crate) type Jobs = Arc<RwLock<BTreeSet<String>>>;

/// The naming rules of one source.
pub(super) struct Keys {
    spec: Arc<Spec>,
    own_target: String,
    jobs: Jobs,
}

impl Keys {
    pub(super) fn new(spec: Arc<Spec>, node: &str, jobs: Jobs) -> Keys {
        Keys {
            own_target: spec.instance.clone().unwrap_or_else(|| node.into()),
            spec,
            jobs,
        }
    }

    /// Returns `name`, or else the source's own target.
    pub(super) fn target<'a>(&'a self, name: Option<&'a str>) -> &'a str {
        name.filter(|name| !name.is_empty())
            .unwrap_or(&self.own_target)
    }

    /// Moves the name and labels of a sample into a key, unless the filters or the rules drop it.
    pub(super) fn take_key(
        &self,
        sample: &mut Sample,
        warnings: &mut Warnings,
    ) -> Option<SeriesKey> {
        let spec = &self.spec;
        if spec.scrape.is_some_and(|scrape| scrape.formats_bounds)
            && let Some(bound) = sample
                .bound_label
                .and_then(|name| sample.labels.get_mut(name))
            && let Ok(value) = bound.parse()
        {
            *bound = format_bound(value);
        }

        let key = match spec.scrape.is_some_and(|scrape| scrape.honor_labels) {
            true => self.with_missing_labels(sample),
            false => self.with_all_labels(sample, warnings),
        };
        if spec.metric_rules.is_empty() {
            return spec.filter.accepts(&key).then_some(key);
        }
        let mut labels = key.all_labels();
        if let Err(dropped) = peermon_relabel::apply(&spec.metric_rules, &mut labels) {
            if dropped.is_too_large() {
                warnings.add(&format!("skipped \"{:.60}\": {dropped}", key.metric));
            }
            return None;
        }
        let key = (!labels.is_empty()).then(|| SeriesKey::from_labels(labels));
        key.filter(|key| spec.filter.accepts(key))
    }

    /// Adds the target's labels that the sample does not have. One with an empty value counts.
    fn with_missing_labels(&self, sample: &mut Sample) -> SeriesKey {
        let mut labels = self.target_labels(&self.own_target);
        labels.append(&mut sample.labels);
        labels.insert(NAME_LABEL.into(), std::mem::take(&mut sample.metric));
        SeriesKey::from_labels(labels)
    }

    /// Adds the target's labels. Those of the sample with the same names are renamed.
    fn with_all_labels(&self, sample: &mut Sample, warnings: &mut Warnings) -> SeriesKey {
        let mut labels = std::mem::take(&mut sample.labels);
        let mut job = &self.spec.job;
        if let Some(chosen) = &sample.job {
            if self.is_job_of_other(chosen) {
                warnings.add(&format!(
                    "the job {chosen} belongs to the node or another source, so a sender's series \
                     have it in exported_job; rename the service"
                ));
                set_label(&mut labels, JOB, chosen);
            } else {
                job = chosen;
            }
        }

        let target = self.target(sample.target.as_deref());
        let job = if job.is_empty() { NO_JOB } else { job };
        let mut key = SeriesKey::received(target, job, std::mem::take(&mut sample.metric), labels);
        if self.spec.labels.is_empty() {
            return key;
        }
        let mut labels = key.labels.to_map();
        for (name, value) in &self.spec.labels {
            set_label(&mut labels, name, value);
        }
        key.labels = labels.into();
        key
    }

    /// Returns whether a job belongs to the node or to another source, so that a sender may not choose it.
    pub(super) fn is_job_of_other(&self, job: &str) -> bool {
        job != self.spec.job && (job == NODE_JOB || self.jobs.read().contains(job))
    }

    fn target_labels(&self, target: &str) -> Labels {
        let mut labels = self.spec.labels.clone();
        labels.extend([
            (INSTANCE.into(), target.into()),
            (JOB.into(), self.spec.job.clone()),
        ]);
        labels
    }

    /// Returns the key of one of [`REPORTS`].
    pub(super) fn report_key(&self, target: &str, metric: &Metric) -> SeriesKey {
        let mut labels = self.target_labels(target);
        labels.insert(NAME_LABEL.into(), metric.name.to_string());
        if metric.name == SOURCE_UP.name {
            labels.insert(SOURCE_LABEL.into(), self.spec.name.clone());
        }
        SeriesKey::from_labels(labels)
    }

    /// Returns whether a series has the instance and job of the source's own target.
    pub(super) fn is_of_target(&self, key: &SeriesKey) -> bool {
        key.target == self.own_target && key.label(JOB) == self.spec.job
    }

    /// Returns why a series fails the whole scrape, if it does.
    pub(super) fn check_limits(&self, key: &SeriesKey) -> Result<(), Refusal> {
        let Some(scrape) = self.spec.scrape else {
            return Ok(());
        };
        if key.metric.is_empty() {
            return Err(Refusal::Limit(
                "metric_relabel_configs leaves a series without __name__".into(),
            ));
        }
        if scrape.needs_legacy_names && *Escaping::Underscores.apply(&[key]).keys[0] != *key {
            return Err(Refusal::Limit(format!(
                "{:.60} or one of its labels has no legacy name; set metric_name_validation_scheme to utf8",
                key.metric
            )));
        }
        let limits = [
            ("label_limit", scrape.label_limit),
            ("label_name_length_limit", scrape.label_name_length_limit),
            ("label_value_length_limit", scrape.label_value_length_limit),
        ];
        if limits.iter().all(|(_, limit)| *limit == 0) {
            return Ok(());
        }
        let labels = key.all_labels();
        let longest = |texts: Vec<&String>| texts.into_iter().map(String::len).max().unwrap_or(0);
        let sizes = [
            labels.len(),
            longest(labels.keys().collect()),
            longest(labels.values().collect()),
        ];
        match limits
            .into_iter()
            .zip(sizes)
            .find(|((_, limit), size)| (1..*size).contains(limit))
        {
            Some(((name, limit), _)) => Err(Refusal::Limit(format!(
                "{:.60} exceeds the job's {name} of {limit}",
                key.metric
            ))),
            None => Ok(()),
        }
    }

    /// Returns why the source may not have a series, if that is so.
    pub(super) fn check(&self, key: &SeriesKey, builtin: &Registry) -> Result<(), Refusal> {
        key.check()
            .map_err(|error| Refusal::invalid(&key.metric, error))?;
        let is_imitation = self.spec.is_listener()
            && (builtin.is_reserved(&key.metric) || self.is_of_other_kind(&key.metric));
        if is_imitation || self.is_report(key) {
            let problem = "the name is reserved for peermon's own metric; choose another";
            return Err(Refusal::invalid(&key.metric, problem));
        }
        Ok(())
    }

    /// A series such as `up{backend="a"}` is distinct from the daemon's, and is kept.
    fn is_report(&self, key: &SeriesKey) -> bool {
        let is_same = |metric: &Metric| {
            let target = if self.spec.scrape.is_some() {
                &self.own_target
            } else {
                &key.target
            };
            metric.name == key.metric && self.report_key(target, metric) == *key
        };
        // That of another cluster has its own labels, and arrives by federation.
        let is_own = |key: &SeriesKey| self.spec.scrape.is_none() || key.target == self.own_target;
        (key.metric == SOURCE_UP.name && is_own(key)) || REPORTS.into_iter().any(is_same)
    }

    /// Names are compared as a scraper that needs escaping sees them.
    fn is_of_other_kind(&self, name: &str) -> bool {
        let name = Escaping::Underscores.metric_name(name);
        let defines = |patterns: &[&str]| {
            patterns
                .iter()
                .any(|pattern| glob(&pattern.replace('.', "_"), &name))
        };
        let kinds = self.spec.kind_metrics.iter();
        let mut owners = kinds.filter(|one| defines(one.patterns)).peekable();
        owners.peek().is_some() && owners.all(|one| one.kind != self.spec.kind())
    }
}

/// Returns the key of the `source.up` that shows in which polls a target had series of another instance
/// or job. `target` is the key of its own `source.up`.
pub(crate) fn indirect_key(target: &SeriesKey, instance: &str, job: &str) -> SeriesKey {
    let mut labels = target.all_labels();
    labels.extend([
        (INSTANCE.into(), instance.into()),
        (JOB.into(), job.into()),
        (VIA_LABEL.into(), via(target)),
    ]);
    SeriesKey::from_labels(labels)
}

/// Returns the value of [`VIA_LABEL`] for a target.
pub(crate) fn via(target: &SeriesKey) -> String {
    format!("{}/{}", target.label(JOB), target.target)
}

/// Sets a label. A value that it already has moves to `exported_NAME`, so series stay distinct.
pub(crate) fn set_label(labels: &mut Labels, name: &str, value: &str) {
    if value.is_empty() {
        return;
    }
    if let Some(previous) = labels.insert(name.into(), value.into()) {
        let mut exported = format!("exported_{name}");
        while labels.contains_key(&exported) {
            exported.insert_str(0, "exported_");
        }
        labels.insert(exported, previous);
    }
}
