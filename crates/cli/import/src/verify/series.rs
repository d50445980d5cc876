//! Compares the labels of the series of each job and metric.

use super::findings::{Difference, Effect, Round, Subjects};
use super::sides::{Sides, Values, When, describe, label};
use super::site::{Site, target_id};
use peermon_model::names::{DAEMON_LABEL, INSTANCE, JOB, NAME_LABEL, Quoted, SOURCE_UP};
use peermon_model::{LabelSet, Labels, Selector};
use peermon_promql::Query;
use peermon_terminal::Failure;
use std::collections::{BTreeMap, BTreeSet};

/// The series that one query selects, which bounds the memory that both sides need.
const BATCH_SERIES_MAX: usize = 10_000;
/// The names in its selector, which keeps a URL within the limits of common proxies.
const BATCH_NAMES_BYTES_MAX: usize = 3_000;
/// Alerts are compared by themselves.
const ALERT_METRICS: [&str; 2] = ["ALERTS", "ALERTS_FOR_STATE"];
/// How the metrics start that describe an exporter's own process, and so end with it.
const ABOUT_EXPORTER: [&str; 3] = ["go_", "process_", "promhttp_"];

/// The number of series with each value of a label.
type Counts = BTreeMap<String, usize>;

pub(super) fn compare(sides: &Sides<'_>, site: &Site, open: &Subjects) -> Result<Round, Failure> {
    let queries = site
        .rules
        .iter()
        .filter_map(|rule| Some((&*rule.name, Query::parse(&rule.query).ok()?)));
    let mut comparison = Comparison {
        sides,
        site,
        queries: queries.collect(),
        round: Round::default(),
    };
    // Recorded and pushed series may have no job.
    for job in site.jobs.iter().map(String::as_str).chain([""]) {
        comparison.job(job, open)?;
    }
    comparison.round.differences.push(Difference::new(
        Effect::Unchecked,
        "jobs",
        "relabelling and limits are compared only through the series that exist now",
        "import the prometheus.yml that Prometheus has loaded",
    ));
    Ok(comparison.round)
}

struct Comparison<'a> {
    sides: &'a Sides<'a>,
    site: &'a Site,
    /// The names and queries of Prometheus's rules.
    queries: Vec<(&'a str, Query)>,
    round: Round,
}

impl Comparison<'_> {
    fn job(&mut self, job: &str, open: &Subjects) -> Result<(), Failure> {
        let text = format!("{{{JOB}={}, {NAME_LABEL}!=\"\"}}", Quoted(job));
        let all: Selector = text
            .parse()
            .map_err(|error| Failure::new(format!("job {job}: {error}")))?;

        let mut metrics = self.count(&all, NAME_LABEL)?;
        self.extra_metrics(job, &all, &metrics)?;
        metrics.retain(|name, _| {
            !ALERT_METRICS.contains(&name.as_str()) && open.contains(&subject(job, name))
        });
        for (names, count) in batches(&metrics) {
            let selector = all.with_one_of(NAME_LABEL, names.into_iter());
            if count <= BATCH_SERIES_MAX {
                self.batch(job, &selector)?;
                continue;
            }
            for (instances, _) in batches(&self.count(&selector, INSTANCE)?) {
                self.batch(job, &selector.with_one_of(INSTANCE, instances.into_iter()))?;
            }
        }
        Ok(())
    }

    /// Notes the metrics of a scraped job that Prometheus does not have at all.
    fn extra_metrics(&mut self, job: &str, all: &Selector, theirs: &Counts) -> Result<(), Failure> {
        let site = self.site;
        if job.is_empty() || site.from_daemon.iter().any(|(one, _)| one == job) {
            return Ok(());
        }
        let all = all.with_one_of(DAEMON_LABEL, [""].into_iter());
        let query = Query::parse(&format!("count by ({NAME_LABEL}) ({})", all.to_promql()));
        let query =
            site.without_own_series(&query.map_err(|error| Failure::new(error.to_string()))?);
        for labels in self.sides.ours(&query.to_string(), When::Now)?.keys() {
            let name = label(labels, NAME_LABEL);
            if !theirs.contains_key(name) && name != SOURCE_UP && !ALERT_METRICS.contains(&name) {
                let (problem, advice) = (
                    "metrics are only in peermon",
                    "check the job's metric_relabel_configs",
                );
                let difference =
                    Difference::new(Effect::Note, &format!("job {job}"), problem, advice);
                self.round.differences.push(difference.of(name.into()));
            }
        }
        Ok(())
    }

    /// Counts Prometheus's series.
    fn count(&self, selector: &Selector, by: &str) -> Result<Counts, Failure> {
        let query = format!("count by ({by}) ({})", selector.to_promql());
        let groups = self.sides.theirs(&query, When::Now)?.into_iter();
        let entry = |(labels, values): (Labels, Vec<f64>)| {
            (
                label(&labels, by).into(),
                values.iter().sum::<f64>() as usize,
            )
        };
        Ok(groups.map(entry).collect())
    }

    fn batch(&mut self, job: &str, selector: &Selector) -> Result<(), Failure> {
        let query = selector.to_promql();
        let theirs = self.comparable(self.sides.theirs(&query, When::Now)?);
        let ours = self.comparable(self.sides.ours(&query, When::Now)?);
        self.round.compared += theirs.len();

        let mut our_metrics = BTreeMap::<_, Vec<&Labels>>::new();
        for labels in &ours {
            our_metrics
                .entry(metric_of_instance(labels))
                .or_default()
                .push(labels);
        }
        for labels in theirs.difference(&ours) {
            let kept = our_metrics
                .get(&metric_of_instance(labels))
                .map_or(&[][..], Vec::as_slice);
            let has_metric = !kept.is_empty();
            // A recording rule can lack some of the exporter's devices, but not a whole host.
            let is_unrecorded = !has_metric && self.is_recorded(labels);
            let difference = match self.site.is_about_host(labels) && !is_unrecorded {
                true => self.only_in_exporter(job, labels, kept),
                false => Some(self.missing(job, labels, has_metric)),
            };
            if let Some(difference) = difference {
                self.add(difference, labels);
            }
        }
        for labels in ours.difference(&theirs) {
            if !self.site.is_about_host(labels) && !self.is_recorded(labels) {
                let problem = "series are only in peermon";
                let advice = "check the job's metric_relabel_configs";
                let subject = subject(job, label(labels, NAME_LABEL));
                self.add(
                    Difference::new(Effect::Transient, &subject, problem, advice),
                    labels,
                );
            }
        }
        Ok(())
    }

    fn comparable(&self, values: Values) -> BTreeSet<Labels> {
        values
            .into_keys()
            .filter(|labels| !self.site.is_own(labels))
            .collect()
    }

    fn add(&mut self, difference: Difference, labels: &Labels) {
        self.round.differences.push(Difference {
            target: Some(target_id(labels)),
            ..difference.of(describe(labels))
        });
    }

    fn missing(&self, job: &str, labels: &Labels, has_metric: bool) -> Difference {
        let advice = if self.is_recorded(labels) {
            "a recording rule makes them; check its differences, or wait until it has run"
        } else if has_metric {
            "peermon has this metric with other labels; check the job's relabelling and limits, \
             --prometheus-version, and the labels of a member with the instance's name"
        } else {
            "check the job's relabelling and limits in `peermon source list`, or what writes them to Prometheus"
        };
        let subject = subject(job, label(labels, NAME_LABEL));
        Difference::new(
            Effect::Transient,
            &subject,
            "series are missing in peermon",
            advice,
        )
    }

    /// A daemon has most of node_exporter's series. The others matter if a rule needs them. `kept` are
    /// the daemon's series of the same metric.
    fn only_in_exporter(&self, job: &str, labels: &Labels, kept: &[&Labels]) -> Option<Difference> {
        const ADVICE: &str = "to keep them, add --textfile-directory if they are from text files, or \
                      scrape the exporter instead of using --from-members";
        let name = label(labels, NAME_LABEL);
        let reads = |selector: &Selector, labels: &Labels| {
            selector.name() == Some(name)
                && selector.matches_labels(&LabelSet::from(labels.clone()))
        };
        let finds_nothing = |selector: &&Selector| {
            reads(selector, labels) && !kept.iter().any(|other| reads(selector, other))
        };
        let mut queries = self.queries.iter();
        match queries.find(|(_, query)| query.selectors().iter().any(finds_nothing)) {
            Some((rule, _)) => Some(Difference::new(
                Effect::Transient,
                &subject(job, name),
                format!("the rule {rule} reads series that only the exporter has"),
                ADVICE,
            )),
            None if ABOUT_EXPORTER.iter().any(|start| name.starts_with(start)) => None,
            None => Some(Difference::new(
                Effect::Note,
                &format!("job {job}"),
                "the exporter has series that the daemon lacks",
                ADVICE,
            )),
        }
    }

    fn is_recorded(&self, labels: &Labels) -> bool {
        self.site.is_recorded(label(labels, NAME_LABEL))
    }
}

fn subject(job: &str, metric: &str) -> String {
    match job {
        "" => format!("metric {metric}"),
        _ => format!("job {job}, metric {metric}"),
    }
}

fn metric_of_instance(labels: &Labels) -> (&str, &str) {
    (label(labels, NAME_LABEL), label(labels, INSTANCE))
}

/// Divides values among queries, and returns the number of series of each. Only a batch of one value
/// can exceed the limits.
fn batches(counts: &Counts) -> Vec<(Vec<&str>, usize)> {
    let mut batches = Vec::<(Vec<&str>, usize)>::new();
    let mut bytes = 0;
    for (value, &count) in counts {
        bytes += value.len() + 1;
        match batches.last_mut() {
            Some((values, total))
                if *total + count <= BATCH_SERIES_MAX && bytes <= BATCH_NAMES_BYTES_MAX =>
            {
                values.push(value);
                *total += count;
            }
            _ => {
                batches.push((vec![value], count));
                bytes = value.len() + 1;
            }
        }
    }
    batches
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_metric_has_a_batch_of_its_own() {
        let counts = [("a", 1), ("b", 9_999), ("c", 50_000), ("d", 1), ("e", 1)];
        let counts = counts.map(|(name, count)| (name.to_string(), count)).into();
        let expected = [
            (vec!["a", "b"], 10_000),
            (vec!["c"], 50_000),
            (vec!["d", "e"], 2),
        ];
        assert_eq!(batches(&counts), expected);
    }
}
