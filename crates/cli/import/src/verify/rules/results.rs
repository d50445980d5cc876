//! Evaluates the expression of a rule on both sides.

use super::super::findings::{Difference, Effect};
use super::super::sides::{Sides, Values, When, describe};
use super::super::site::{Rule, Site, target_id};
use peermon_alert::CompiledRule;
use peermon_alerts::api::AlertRuleView;
use peermon_api::history::HistorySource::{self, Collected, Embedded};
use peermon_model::Labels;
use peermon_model::names::JOB;
use peermon_promql::{Buffer, Query};
use peermon_terminal::Failure;
use peermon_terminal::output::seconds;
use std::collections::BTreeSet;

/// The relative difference up to which two values count as the same.
const TOLERANCE: f64 = 0.05;
/// Values that differ are compared again over this many scrape or evaluation intervals.
const RECENT_INTERVALS: f64 = 2.0;
const RECENT_SECONDS_MIN: f64 = 8.0;
const RECENT_STEPS: f64 = 4.0;
/// Parts of the expressions whose values describe the scrapes themselves.
const ABOUT_SCRAPES: [&str; 4] = [
    "timestamp(",
    "scrape_duration_seconds",
    "scrape_samples_",
    "scrape_series_added",
];

/// How the results differ in one series.
#[derive(Clone, Copy)]
enum Mismatch {
    OnlyTheirs,
    OnlyOurs,
    Value { theirs: f64, ours: f64 },
}

pub(super) fn compare(
    sides: &Sides<'_>,
    site: &Site,
    subject: &str,
    rule: &Rule,
    ours: &AlertRuleView,
) -> Vec<Difference> {
    try_compare(sides, site, subject, rule, ours).unwrap_or_else(|error| {
        let problem = format!("its expression cannot be evaluated: {error}");
        let advice = "try it with `peermon query`, and in Prometheus";
        vec![Difference::new(Effect::Transient, subject, problem, advice)]
    })
}

fn try_compare(
    sides: &Sides<'_>,
    site: &Site,
    subject: &str,
    rule: &Rule,
    ours: &AlertRuleView,
) -> Result<Vec<Difference>, Failure> {
    // The matchers that peermon adds to a rule make no difference to Prometheus.
    let compiled = CompiledRule::new(&ours.name, &ours.rule)
        .map_err(|error| Failure::new(error.to_string()))?;
    let query = compiled.when().query.clone();
    if let Some(series) = find_own_input(sides, site, rule, &query)? {
        let problem = "it combines the site's series with some that only peermon has";
        let advice = "exclude them in the rule, or remove their source";
        return Ok(vec![
            Difference::new(Effect::Transient, subject, problem, advice).with_detail(series),
        ]);
    }
    if mismatches(sides, site, Collected, &query.to_string())?.is_empty() {
        return Ok(Vec::new());
    }
    let common = site.without_own_series(&query);
    let mut found = mismatches(sides, site, Collected, &common.to_string())?;
    if found.is_empty() {
        let problem = "its result differs only in series that one side has by nature";
        let advice = "to leave out peermon's own series, select the job in the rule";
        return Ok(vec![Difference::new(
            Effect::Note,
            subject,
            problem,
            advice,
        )]);
    }

    let window = reach(site, &query, &mut BTreeSet::new());
    let mut differences = Vec::new();
    let mut advice = String::from(
        "run its expression with `peermon query --source collected` and in Prometheus, and compare its series",
    );
    if window > 0.0 && lacks_history(sides, site, window)? {
        let problem = format!(
            "it reads the last {}, which peermon has not collected yet",
            seconds(window)
        );
        // Copied history proves nothing about peermon. But the rule will read it, so it must be there.
        found = mismatches(sides, site, Embedded, &common.to_string())?;
        if found.is_empty() {
            found = input_mismatches(sides, site, &common)?;
            let advice = "only the current values of its series were compared; verify again later";
            differences.push(Difference::new(Effect::Unchecked, subject, problem, advice));
        } else {
            advice = format!("{problem}; wait, or copy the history");
        }
    }
    let describe = |(labels, mismatch): (Labels, Mismatch)| {
        let is_about_host = site.is_about_host(&labels);
        let (problem, detail, is_harmless) = match mismatch {
            Mismatch::OnlyTheirs => (
                "results are missing in peermon",
                String::new(),
                is_about_host && rule.is_recording(),
            ),
            Mismatch::OnlyOurs => (
                "results are only in peermon",
                String::new(),
                is_about_host && rule.is_recording(),
            ),
            Mismatch::Value { theirs, ours } => (
                "results have other values",
                format!("(Prometheus: {theirs}, peermon: {ours})"),
                is_about_host,
            ),
        };
        let effect = if is_harmless {
            Effect::Note
        } else {
            Effect::Transient
        };
        Difference::new(effect, subject, problem, &advice)
            .of(describe(&labels))
            .with_detail(detail)
    };
    differences.extend(found.into_iter().map(describe));
    Ok(differences)
}

/// Returns one of peermon's own series that can keep an alert from firing, as in `absent(up)`. Equal
/// results do not show this while the site is healthy.
fn find_own_input(
    sides: &Sides<'_>,
    site: &Site,
    rule: &Rule,
    query: &Query,
) -> Result<Option<String>, Failure> {
    let is_read = site
        .rules
        .iter()
        .any(|other| other.query.contains(&rule.name));
    if query.is_per_instance() || (rule.is_recording() && !is_read) {
        return Ok(None);
    }
    let is_mixed_in = |labels: &&Labels| {
        let id = target_id(labels);
        site.is_own(labels)
            && !site.itself.contains(&id)
            && !site.from_daemon.contains(&id)
            && (site.jobs.contains(&id.0) || !query.is_per_label(JOB))
    };
    for selector in query.selectors() {
        let text = format!(
            "count by (__name__, job, instance) ({})",
            selector.to_promql()
        );
        if let Some(labels) = sides.ours(&text, When::Now)?.keys().find(is_mixed_in) {
            return Ok(Some(describe(labels)));
        }
    }
    Ok(None)
}

/// Compares the current values of the scraped series that a query reads.
fn input_mismatches(
    sides: &Sides<'_>,
    site: &Site,
    query: &Query,
) -> Result<Vec<(Labels, Mismatch)>, Failure> {
    let mut found = Vec::new();
    for selector in query.selectors() {
        if !site.is_recorded(selector.name().unwrap_or_default()) {
            found.extend(mismatches(sides, site, Collected, &selector.to_promql())?);
        }
    }
    // Which series exist is compared elsewhere.
    found.retain(|(_, mismatch)| matches!(mismatch, Mismatch::Value { .. }));
    Ok(found)
}

fn mismatches(
    sides: &Sides<'_>,
    site: &Site,
    source: HistorySource,
    query: &str,
) -> Result<Vec<(Labels, Mismatch)>, Failure> {
    let evaluate = |when| -> Result<_, Failure> {
        Ok((
            sides.theirs(query, when)?,
            sides.ours_from(source, query, when)?,
        ))
    };
    let (theirs, ours) = evaluate(When::At(site.time))?;
    // Either side may choose any of several series with the same value.
    if (query.contains("topk") || query.contains("bottomk")) && has_same_values(&theirs, &ours) {
        return Ok(Vec::new());
    }

    let compares_values = !ABOUT_SCRAPES.iter().any(|part| query.contains(part));
    let mut found = Vec::new();
    for (labels, their_values) in &theirs {
        match (&their_values[..], ours.get(labels).map(Vec::as_slice)) {
            (_, None) => found.push((labels.clone(), Mismatch::OnlyTheirs)),
            (&[theirs], Some(&[ours])) if compares_values && !overlap(&[theirs], &[ours]) => {
                found.push((labels.clone(), Mismatch::Value { theirs, ours }));
            }
            _ => {}
        }
    }
    let only_ours = ours.keys().filter(|labels| !theirs.contains_key(*labels));
    found.extend(only_ours.map(|labels| (labels.clone(), Mismatch::OnlyOurs)));

    // One side has the newer sample, so a value that changes is in the other's recent past.
    let is_value = |mismatch: &Mismatch| matches!(mismatch, Mismatch::Value { .. });
    if found.iter().any(|(_, mismatch)| is_value(mismatch)) {
        let span = (RECENT_INTERVALS * site.interval.as_secs_f64()).max(RECENT_SECONDS_MIN);
        let step = (span / RECENT_STEPS).ceil();
        let (theirs, ours) = evaluate(When::Range {
            from: site.time - step * RECENT_STEPS,
            to: site.time,
            step,
        })?;
        found.retain(|(labels, mismatch)| {
            let both = theirs.get(labels).zip(ours.get(labels));
            !(is_value(mismatch) && both.is_some_and(|(theirs, ours)| overlap(theirs, ours)))
        });
    }
    Ok(found)
}

/// Returns whether the ranges of two lists of values meet, within the tolerance.
fn overlap(a: &[f64], b: &[f64]) -> bool {
    let range = |values: &[f64]| {
        let numbers = values.iter().copied();
        (
            numbers.clone().fold(f64::NAN, f64::min),
            numbers.fold(f64::NAN, f64::max),
        )
    };
    let reaches = |high: f64, low: f64| {
        let gap = low - high;
        high >= low || (gap.is_finite() && gap <= TOLERANCE * low.abs().max(high.abs()))
    };
    let ((a_min, a_max), (b_min, b_max)) = (range(a), range(b));
    let has_nan = |values: &[f64]| values.iter().any(|value| value.is_nan());
    (reaches(a_max, b_min) && reaches(b_max, a_min)) || (has_nan(a) && has_nan(b))
}

fn has_same_values(a: &Values, b: &Values) -> bool {
    let [a, b] = [a, b].map(|result| {
        let mut values = Vec::from_iter(result.values().flatten().copied());
        values.sort_by(f64::total_cmp);
        values
    });
    a.len() == b.len() && a.iter().zip(&b).all(|(a, b)| overlap(&[*a], &[*b]))
}

/// Returns how many seconds a query reads back, also through the recording rules that are not `seen`.
fn reach<'a>(site: &'a Site, query: &Query, seen: &mut BTreeSet<&'a str>) -> f64 {
    let own = Buffer::new(query, 0).map_or(0.0, |buffer| buffer.window() as f64 / 1000.0);
    let selectors = query.selectors();
    let mut inherited = 0.0_f64;
    for rule in site.rules.iter().filter(|rule| rule.is_recording()) {
        if selectors
            .iter()
            .any(|selector| selector.name() == Some(&rule.name))
            && seen.insert(&rule.query)
            && let Ok(inner) = Query::parse(&rule.query)
        {
            inherited = inherited.max(reach(site, &inner, seen));
        }
    }
    own + inherited
}

/// Returns whether peermon had fewer of the targets `window` seconds ago.
fn lacks_history(sides: &Sides<'_>, site: &Site, window: f64) -> Result<bool, Failure> {
    let query = Query::parse("count(up)").expect("the query is valid");
    let query = site.without_own_series(&query).to_string();
    let count = |time| -> Result<f64, Failure> {
        Ok(sides
            .ours(&query, When::At(time))?
            .into_values()
            .flatten()
            .sum())
    };
    Ok(count(site.time - window)? < count(site.time)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_agree_if_their_ranges_meet() {
        const INF: f64 = f64::INFINITY;
        let cases: [(&[f64], &[f64], bool); 8] = [
            (&[100.0], &[104.0], true),
            (&[100.0], &[110.0], false),
            (&[0.0], &[0.001], false),
            (&[10.0, 30.0], &[20.0, 40.0], true),
            (&[f64::NAN], &[f64::NAN], true),
            (&[f64::NAN], &[1.0], false),
            (&[INF], &[INF], true),
            (&[INF], &[1.0], false),
        ];
        for (a, b, expected) in cases {
            assert_eq!(
                (overlap(a, b), overlap(b, a)),
                (expected, expected),
                "{a:?} {b:?}"
            );
        }
    }
}
