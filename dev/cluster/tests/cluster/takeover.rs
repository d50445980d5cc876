//! Takeovers at a site with many rules. Work takes no time here, so the tests count queries.

use crate::harness::store::COUNTER_PATH;
use crate::harness::{ADMIN, OWNER, STANDBY, Sim, pass, report, run, wait_until};
use peermon_alerts::api::ListAlertRules;
use peermon_model::Principal;
use peermon_model::memory::Pool;
use serde_json::{Map, json};

const INTERVAL: u64 = 15;
/// What the quiet rules compare with a number that is never reached.
const SUBJECTS: [&str; 6] = [
    "scrapes",
    "scrapes / scrape_samples_scraped",
    "rate(scrapes[5m])",
    "rate(scrapes[1m]) / rate(scrapes[5m])",
    "avg_over_time(scrapes[1h])",
    "sum by (job) (rate(scrapes[5m]))",
];

#[test]
fn takeover_of_300_quiet_rules_makes_no_more_queries_than_one_of_30() {
    run(3, async |sim| {
        add_targets(&sim, 12).await;
        let mut costs = Vec::new();
        for rules in [30, 300] {
            add_quiet_rules(&sim, rules).await;
            pass(4 * INTERVAL).await;
            // Both takeovers begin at the same point between two evaluations.
            let seconds = peermon_cluster::elapsed().as_secs();
            pass(INTERVAL - seconds % INTERVAL + 5).await;

            let before = queries(&sim).await;
            sim.stop(OWNER).await;
            pass(3 * INTERVAL).await;
            let after = queries(&sim).await;
            pass(3 * INTERVAL).await;
            // The rules with `sum` are queries at all times.
            let scheduled = queries(&sim).await - after;
            costs.push(after - before - scheduled);
            sim.restart(OWNER).await;
        }
        report(&format!(
            "takeovers of 30 and 300 rules made {costs:?} queries"
        ));
        assert!(costs[1] <= costs[0], "{costs:?}");
    });
}

#[test]
fn windows_that_exceed_a_small_buffer_stay_whole_through_a_failure() {
    const TARGETS: usize = 100;
    run(3, async |sim| {
        // With its share of the memory taken, a rule has room for about 20 series.
        let mut taken = Vec::new();
        for host in sim.hosts() {
            let ledger = sim.context(host).await.memory;
            for name in ["whole", "cut"] {
                let mut memory = ledger.reservation(Pool::Alerts, Principal::Rule(name.into()));
                while memory.grow(4096).is_ok() {}
                taken.push(memory);
            }
        }
        add_targets(&sim, TARGETS).await;
        pass(4 * INTERVAL).await;
        add_quiet_rules(&sim, 98).await;
        // The counter starts at 1, which only a whole window shows.
        sim.apply(json!({"rules": {
            "whole": {"when": "min_over_time(scrapes[30m]) < 3", "interval": INTERVAL},
            "cut": {"when": "min_over_time(scrapes[30m]) >= 3", "interval": INTERVAL},
        }}))
        .await;

        let count = |rule: &str, is_firing: bool| {
            let notices = sim.notices().filter(|notice| notice.key.starts_with(rule));
            notices
                .filter(|notice| notice.is_firing() == is_firing)
                .count()
        };
        wait_until("all alerts", async || count("whole", true) == TARGETS).await;
        sim.crash(OWNER);
        pass(6 * INTERVAL).await;

        assert_eq!(count("whole", false), 0);
        assert_eq!(count("cut", true), 0);
        let rules = sim.call(STANDBY, ListAlertRules {}).await;
        assert!(rules.iter().all(|rule| rule.error.is_none()), "{rules:?}");
        let noted = rules
            .iter()
            .filter(|rule| rule.notes.concat().contains("from history"));
        assert_eq!(
            Vec::from_iter(noted.map(|rule| &rule.name)),
            ["cut", "whole"]
        );
    });
}

#[test]
#[ignore = "release/simulation: evaluates rules each second"]
fn long_timers_see_a_single_scrape_from_long_before_a_failure() {
    const TARGETS: usize = 6;
    run(3, async |sim| {
        // Each event lasts for a moment after one scrape: the third after about 30 s, or the eighth after about 105 s.
        let at = |count| format!("(scrapes == {count} and time() - timestamp(scrapes) < 1.5)");
        sim.apply(json!({"rules": {
            "kept": {"when": at(3), "keep_firing_for": "4h", "interval": 1},
            "broken": {"when": format!("scrapes unless {}", at(8)), "for": "9m", "interval": 1},
        }}))
        .await;
        add_targets(&sim, TARGETS).await;
        let count = |rule: &str| {
            let firing = sim.told_firing().into_iter();
            firing.filter(|key| key.starts_with(rule)).count()
        };

        pass(420).await;
        assert_eq!([count("kept"), count("broken")], [TARGETS, 0]);
        sim.crash(OWNER);
        pass(200).await;
        assert_eq!([count("kept"), count("broken")], [TARGETS, 0]);
        pass(70).await;
        assert_eq!([count("kept"), count("broken")], [TARGETS, TARGETS]);
        assert!(sim.notices().all(|notice| notice.is_firing()));
    });
}

async fn add_targets(sim: &Sim, count: usize) {
    let targets = Vec::from_iter((1..=count).map(|port| format!("10.0.1.1:{port}")));
    let job = json!({
        "static_configs": [{"targets": targets}],
        "metrics_path": COUNTER_PATH,
        "interval": format!("{INTERVAL}s"),
        "nodes": "@all",
    });
    sim.add_job("app", ADMIN, job).await;
}

async fn add_quiet_rules(sim: &Sim, count: usize) {
    let mut rules = Map::new();
    for (number, subject) in (1..=count).zip(SUBJECTS.iter().cycle()) {
        let rule =
            json!({"when": format!("{subject} > {number}e9"), "for": "5m", "interval": INTERVAL});
        rules.insert(format!("quiet{number}"), rule);
    }
    sim.apply(json!({"rules": rules})).await;
}

/// Counts the queries and reads of samples that the hosts which stay on have sent to the cluster.
async fn queries(sim: &Sim) -> u64 {
    let mut total = 0;
    for host in [STANDBY, ADMIN] {
        total += sim.context(host).await.counters()["query.reads"];
    }
    total
}
