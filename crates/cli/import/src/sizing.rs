//! Estimates what a poller will need for the imported jobs.

use crate::wording::{count, describe_sizing};
use peermon_alerts::api::AlertRule;
use peermon_alerts::describe_long_window;
use peermon_api::{Connection, ConnectionExt, Error};
use peermon_history::sizing::{COPIES, Sizing, SizingQuery};
use peermon_sources::api::JobSize;
use peermon_targets::{ListTargets, TargetView};
use serde::Serialize;
use std::collections::BTreeMap;

/// The series of a target whose job has not been scraped: about those of node_exporter on a server.
const ASSUMED_SERIES: f64 = 1000.0;
/// The rules whose windows each get a note.
const LONG_WINDOWS_NAMED_MAX: usize = 3;

/// The needs of a poller with this node's limits, as `--json` prints them.
#[derive(Serialize)]
pub(super) struct Estimate {
    #[serde(flatten)]
    sizing: Sizing,
    /// The targets that are known so far.
    targets: usize,
    /// Those of them that count with [`ASSUMED_SERIES`].
    assumed_targets: usize,
}

impl Estimate {
    /// Must be called before the jobs are applied, because it adds their growth to the present load.
    pub(super) fn new(
        client: &dyn Connection,
        jobs: &BTreeMap<String, JobSize>,
    ) -> Result<Estimate, Error> {
        let (query, assumed_targets) = growth(jobs, &client.call(&ListTargets::default())?.targets);
        Ok(Estimate {
            sizing: client.call(&query)?,
            targets: jobs.values().map(|job| job.targets).sum(),
            assumed_targets,
        })
    }

    pub(super) fn describe(&self) -> String {
        let mut text = format!(
            "Estimate for each poller, with {} in all",
            count(self.targets, "known target")
        );
        if self.assumed_targets > 0 {
            text += &format!(
                " ({} not scraped yet, taken as {ASSUMED_SERIES} series each; check `peermon status` later)",
                self.assumed_targets
            );
        }
        let [fits, needs] = describe_sizing(&self.sizing);
        format!("{text}: {fits}. It needs {needs}.")
    }
}

/// Names the rules that look further back than samples will be kept, by the `estimate` or else at the present load.
pub(super) fn describe_long_windows(
    client: &dyn Connection,
    estimate: Option<&Estimate>,
    rules: &BTreeMap<String, AlertRule>,
) -> Vec<String> {
    let estimated = estimate.map(|estimate| estimate.sizing.clone());
    let Some(sizing) = estimated.or_else(|| client.call(&SizingQuery::default()).ok()) else {
        return Vec::new();
    };
    let describe = |(name, rule)| {
        Some(format!(
            "rule {name} {}",
            describe_long_window(rule, &sizing)?
        ))
    };
    let mut notes = Vec::from_iter(rules.iter().filter_map(describe));
    if notes.len() > LONG_WINDOWS_NAMED_MAX {
        let others = count(notes.split_off(LONG_WINDOWS_NAMED_MAX).len(), "more rule");
        notes.push(format!("the same holds for {others}; once the targets are scraped, `peermon alert rule list` has a better estimate"));
    }
    notes
}

/// Returns what the jobs add to each poller, and the number of targets whose series are assumed.
fn growth(jobs: &BTreeMap<String, JobSize>, running: &[TargetView]) -> (SizingQuery, usize) {
    let mut query = SizingQuery::default();
    let mut assumed = 0;
    for (name, job) in jobs.iter().filter(|(_, job)| job.pollers > 0) {
        let scraped = Vec::from_iter(running.iter().filter(|one| one.up && one.source == *name));
        let series: f64 = scraped.iter().map(|one| one.series as f64).sum();
        let rate: f64 = scraped
            .iter()
            .map(|one| one.series as f64 / one.interval)
            .sum();
        let per_target = if scraped.is_empty() {
            assumed += job.targets;
            ASSUMED_SERIES
        } else {
            series / scraped.len() as f64
        };

        let polled_share = 1.0 / job.pollers as f64;
        let stored_share = (polled_share * (1 + COPIES) as f64).min(1.0);
        let added = per_target * job.targets as f64 - series;
        query.added_series += added * polled_share;
        query.added_stored_series += added * stored_share;
        query.added_samples_per_second += (per_target * job.polls_per_second - rate) * stored_share;
    }
    (query, assumed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_not_scraped_yet_is_added() {
        let job = JobSize {
            targets: 8,
            polls_per_second: 0.5,
            pollers: 4,
        };
        let jobs = [("app".to_string(), job)].into();
        let target = TargetView {
            source: "app".into(),
            up: true,
            series: 400,
            interval: 16.0,
            ..TargetView::default()
        };
        for (running, expected) in [
            (0, ([2000.0, 6000.0, 375.0], 8)),
            (4, ([400.0, 1200.0, 75.0], 0)),
            (8, ([0.0; 3], 0)),
        ] {
            let (query, assumed) = growth(&jobs, &vec![target.clone(); running]);
            let added = [
                query.added_series,
                query.added_stored_series,
                query.added_samples_per_second,
            ];
            assert_eq!((added, assumed), expected);
        }
    }
}
