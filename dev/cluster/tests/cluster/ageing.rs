//! A site's years with small limits: stores fill, a disk fills, and every machine is replaced. Throughout, an answer is
//! whole or warns, and no alert is false or falsely resolved.

use crate::harness::store::CHURN_PATH;
use crate::harness::{ADMIN, Sim, pass, run};
use peermon_admin::api::{Forget, Revoke};
use peermon_api::CopiesView;
use peermon_api::query::{Evaluate, Evaluation};
use peermon_cluster::{EPOCH, elapsed};
use peermon_model::memory::Pool;
use peermon_model::{Principal, Timestamp};
use serde_json::json;
use std::collections::BTreeSet;
use std::time::Duration;

const TARGETS: usize = 9;
const DAY: i64 = 86_400;
/// The days by which the clocks step at a time.
const STEP_DAYS: i64 = 4;
/// The saves that drop samples before the disk has room again. Together they lose more than a minute.
const DROPS: usize = 5;
/// The number of targets that have a sample in each step.
const COUNT: &str = "sum(max_over_time(constant[4d]))";
/// With a zone each, the nodes follow the steps of their clocks at once.
const OPTIONS: [&[(&str, &str)]; 3] = [
    &[("zone", "a"), ("history.size_max", "16MiB")],
    &[("zone", "b"), ("history.size_max", "16MiB")],
    &[("zone", "c"), ("history.size_max", "16MiB")],
];

#[test]
#[ignore = "release/ageing: very slow simulation"]
fn full_stores_stay_whole_or_warn_while_every_machine_is_replaced() {
    run(3, async |sim| {
        let mut site = Site::open(sim).await;
        let steady = format!("sum(max_over_time(constant[12d])) == {TARGETS}");
        site.sim.set_rule("steady", &steady).await;
        site.age(36).await;

        let whole = site.check_answers(ADMIN).await;
        assert!((8..32).contains(&whole), "{whole} steps are whole");
        site.check_warning_is_only_for_the_missing_past().await;
        site.add_rules_about_growth().await;
        site.check_pages(&["steady"]).await;

        // The last one to go has passed on the logs of all others.
        for (host, via, is_revoked) in [
            (0, ADMIN, true),
            (1, ADMIN, true),
            (ADMIN, 0, false),
            (1, 0, true),
        ] {
            site.replace(host, via, is_revoked).await;
            let remaining = site.check_answers(host).await;
            assert!(
                remaining + 4 >= whole,
                "{remaining} of {whole} steps remain"
            );
        }

        // The logs of the former machines now leave the stores one after the other.
        for _ in 0..4 {
            site.age(whole / 3).await;
            site.check_answers(0).await;
        }
        site.check_pages(&["steady"]).await;
    });
}

#[test]
#[ignore = "system: slow simulation"]
fn full_disk_changes_no_alert_and_loses_no_sample_that_a_holder_has() {
    run(3, async |sim| {
        let site = Site::open(sim).await;
        let sim = &site.sim;
        let polls = "count(count_over_time(constant[30s]))";
        sim.set_rule("steady", &format!("{polls} == {TARGETS}"))
            .await;
        sim.set_rule("lost", &format!("{polls} < {TARGETS}")).await;
        let start = site.now();

        // With little memory, the unwritten pages fill it within minutes.
        let context = sim.context(0).await;
        let mut ballast = context
            .memory
            .reservation(Pool::Recording, Principal::Daemon);
        ballast.set(ballast.limit() - (2 << 20));
        sim.set_conditions(0, |now| now.is_disk_full = true);
        let mut totals = BTreeSet::from([0]);
        for _ in 0..60 {
            pass(15).await;
            sim.store().generation += 1;
            let answer = site.query(1, polls, None).await;
            assert_eq!(values(&answer), [TARGETS as f64], "{answer:?}");
            totals.extend(context.counters().get("history.dropped.store_full"));
            if totals.len() > DROPS {
                break;
            }
        }
        assert!(totals.len() > DROPS, "the memory did not fill");

        sim.set_conditions(0, |now| now.is_disk_full = false);
        drop(ballast);
        pass(120).await;
        for host in sim.hosts() {
            let answer = site.query(host, polls, Some((start, 30))).await;
            assert!(answer.warnings.is_empty(), "{:?}", answer.warnings);
            assert!(
                values(&answer).iter().all(|count| *count == TARGETS as f64),
                "{answer:?}"
            );
        }
        site.check_pages(&["steady"]).await;
    });
}

struct Site {
    sim: Sim,
    /// The days by which all clocks have been stepped.
    days: i64,
    /// The time from which all targets were scraped.
    start: Timestamp,
    replacements: usize,
}

impl Site {
    async fn open(sim: Sim) -> Site {
        for host in sim.hosts() {
            sim.host(host).options = OPTIONS[host];
            sim.restart(host).await;
        }
        sim.remove_all_rules().await;
        sim.set_routing(json!({})).await;
        let targets = Vec::from_iter((1..=TARGETS).map(|port| format!("10.0.1.1:{port}")));
        let job = json!({"static_configs": [{"targets": targets}], "metrics_path": CHURN_PATH, "interval": "10s"});
        sim.add_job("app", ADMIN, job).await;
        pass(60).await;
        Site {
            sim,
            days: 0,
            start: Timestamp(0) + EPOCH + elapsed(),
            replacements: 0,
        }
    }

    fn now(&self) -> Timestamp {
        Timestamp::from_seconds((self.days * DAY) as f64) + EPOCH + elapsed()
    }

    /// Steps the clocks. The targets have new series in each step.
    async fn age(&mut self, steps: usize) {
        for _ in 0..steps {
            self.days += STEP_DAYS;
            self.sim.store().generation += 1;
            for host in self.sim.hosts() {
                self.sim.set_clock_error(host, self.days * DAY);
            }
            pass(15).await;
        }
        pass(30).await;
    }

    /// Retires a machine as the guide says, on the administrator node `via`, and adds an empty one with a new name.
    async fn replace(&mut self, host: usize, via: usize, is_revoked: bool) {
        let sim = &self.sim;
        let node = sim.name(host);
        sim.stop(host).await;
        pass(10).await;
        if is_revoked {
            sim.call(via, Revoke { node }).await;
        } else {
            sim.call(
                via,
                Forget {
                    node,
                    without_history: false,
                },
            )
            .await;
        }
        self.replacements += 1;
        sim.host(host).name = format!("new-{}", self.replacements);
        sim.install(host, via, host == 0).await;

        pass(60).await;
        for host in sim.hosts() {
            let copies = sim.context(host).await.copies();
            let is_whole = |log: &CopiesView| log.incomplete.is_empty() && log.shorter.is_empty();
            assert!(copies.iter().all(is_whole), "{copies:?}");
        }
    }

    /// Checks that the answer about each step is whole or has a warning, and returns how many have none.
    async fn check_answers(&self, host: usize) -> usize {
        let mut whole = 0;
        let mut counts = Vec::new();
        for step in 0..self.days / STEP_DAYS {
            // Each window includes the hour in which the clocks stood after one step.
            let time = self.start + Duration::from_secs(((step * STEP_DAYS + 2) * DAY) as u64);
            let request = Evaluate {
                query: COUNT.into(),
                to: Some(time),
                ..Evaluate::default()
            };
            let answer = self.sim.call(host, request).await;
            let count = values(&answer).first().copied().unwrap_or_default();
            counts.push(count);
            if warning(&answer).is_none() {
                assert_eq!(
                    count, TARGETS as f64,
                    "no warning in step {step} of {counts:?}"
                );
                whole += 1;
            }
        }
        whole
    }

    async fn check_warning_is_only_for_the_missing_past(&self) {
        let range = Some((self.start, STEP_DAYS * DAY));
        let all = self.query(0, COUNT, range).await;
        assert!(
            warning(&all).is_some_and(|text| text.contains("whole only since 20")),
            "{all:?}"
        );
        let hosts = self
            .query(
                0,
                "count(count_over_time(peermon_history_heartbeat_seconds[4d]))",
                range,
            )
            .await;
        assert_eq!(warning(&hosts), None);
    }

    /// Adds rules that compare the present with each day that may be partly deleted. Nothing has grown.
    async fn add_rules_about_growth(&self) {
        let mut rules = serde_json::Map::new();
        for days in (STEP_DAYS..self.days).step_by(2 * STEP_DAYS as usize) {
            let past = format!("sum(max_over_time(constant[4d] offset {days}d))");
            rules.insert(
                format!("growth-{days}"),
                json!({"when": format!("{COUNT} / {past} > 1.05"), "interval": "1m"}),
            );
        }
        let gone = format!(
            "absent_over_time(constant[4d] offset {}d)",
            self.days - 2 * STEP_DAYS
        );
        rules.insert("gone".into(), json!({"when": gone}));
        self.sim.apply(json!({"rules": rules})).await;
        pass(90).await;

        let mut problems = String::new();
        for host in self.sim.hosts() {
            problems.extend(self.sim.problems(host).await.into_values());
        }
        assert!(
            problems.contains("no alert starts from such a result"),
            "{problems}"
        );
    }

    /// Checks that only these rules have fired, and that none was resolved.
    async fn check_pages(&self, rules: &[&str]) {
        pass(60).await;
        let notices = Vec::from_iter(self.sim.notices());
        assert!(
            notices.iter().all(|notice| notice.end.is_none()),
            "{notices:?}"
        );
        let paged = BTreeSet::from_iter(notices.iter().map(|notice| notice.key.as_str()));
        assert_eq!(Vec::from_iter(paged), rules);
    }

    /// Evaluates a query now, or from a time until now with a step in seconds.
    async fn query(&self, host: usize, query: &str, range: Option<(Timestamp, i64)>) -> Evaluation {
        let request = Evaluate {
            query: query.into(),
            from: range.map(|(from, _)| from),
            step: range.map(|(_, step)| step as f64),
            ..Evaluate::default()
        };
        self.sim.call(host, request).await
    }
}

fn values(answer: &Evaluation) -> Vec<f64> {
    let points = answer.series.iter().flat_map(|series| &series.points);
    points.map(|(_, value)| *value).collect()
}

/// Returns the warning that data is missing. Whole answers also have the one about rollups.
fn warning(answer: &Evaluation) -> Option<&String> {
    answer
        .warnings
        .iter()
        .find(|text| !text.contains("rollups"))
}
