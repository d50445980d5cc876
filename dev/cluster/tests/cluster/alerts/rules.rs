//! Rules that span nodes, and actions.

use crate::harness::{ADMIN, OWNER, PLAIN, STANDBY, Sim, pass, run, wait_until};
use peermon_api::GetNode;
use peermon_api::channels::{Push, PushSample};
use peermon_model::Principal;
use serde_json::json;
use std::time::Duration;

#[test]
#[ignore = "system: slow simulation"]
fn cluster_rule_fires_once_for_the_cluster() {
    run(5, async |sim| {
        set_only_rule(&sim, r#"sum(up{job="node"}) < 4"#).await;
        for (host, messages) in [(STANDBY, 0), (PLAIN, 1)] {
            sim.crash(host);
            pass(40).await;
            assert_eq!(sim.messages().len(), messages);
        }
    });
}

#[test]
#[ignore = "system: slow simulation"]
fn rule_over_all_nodes_survives_errors_and_its_owner() {
    run(4, async |sim| {
        set_only_rule(&sim, "sum(fault) > 0").await;
        sim.host(PLAIN).is_faulty = true;
        pass(40).await;
        assert_eq!(sim.messages().len(), 1);

        // Without memory, the owner's queries fail.
        let ledger = sim.context(OWNER).await.memory;
        let mut all_memory = ledger.for_request(&Principal::Daemon);
        all_memory.set(ledger.total());
        pass(60).await;
        assert!(sim.problems(OWNER).await.contains_key("alerts.rule.only"));

        sim.crash(OWNER);
        pass(90).await;
        sim.restart(OWNER).await;
        pass(30).await;
        assert_eq!(sim.messages().len(), 1);

        sim.host(PLAIN).is_faulty = false;
        pass(40).await;
        sim.check_all_resolved(2);
        assert_eq!(sim.last_text("only"), "sum(fault) > 0");
    });
}

#[test]
#[ignore = "system: slow simulation"]
fn sum_does_not_fire_again_when_a_recovered_node_is_unplugged() {
    for is_ephemeral in [false, true] {
        check_failure_after_recovery(is_ephemeral, |sim, has_failed| {
            sim.partition(if has_failed { &[STANDBY] } else { &[] });
        });
    }
}

#[test]
#[ignore = "system: slow simulation"]
fn sum_does_not_fire_again_when_the_calls_of_a_recovered_node_hang() {
    check_failure_after_recovery(false, |sim, has_failed| {
        sim.set_conditions(STANDBY, |now| now.calls_hang = has_failed);
    });
}

/// Makes a node fail just after its fault has ended, so that the copies of its log may still show the fault.
/// `set_failure` begins or ends the failure.
fn check_failure_after_recovery(is_ephemeral: bool, set_failure: fn(&Sim, bool)) {
    run(3, async |sim| {
        if is_ephemeral {
            sim.host(STANDBY).is_ephemeral = true;
            sim.stop(STANDBY).await;
            sim.restart(STANDBY).await;
        }
        set_only_rule(&sim, "sum(fault) > 0").await;
        // Each round meets the copying and the evaluations at another point of their cycles. A sixth would be flapping.
        for round in 1..=5 {
            sim.host(STANDBY).is_faulty = true;
            pass(20).await;
            sim.host(STANDBY).is_faulty = false;
            wait_until("the resolution", async || sim.told_firing().is_empty()).await;
            pass(round % 3).await;

            set_failure(&sim, true);
            pass(25).await;
            set_failure(&sim, false);
            pass(40).await;
            let pages = sim
                .notices()
                .filter(|notice| notice.key == "only" && notice.is_firing());
            assert_eq!(pages.count() as u64, round);
        }
    });
}

#[test]
#[ignore = "system: slow simulation"]
fn death_of_a_node_is_no_recovery_of_a_sum() {
    run(3, async |sim| {
        set_only_rule(&sim, "sum(fault) > 0").await;
        sim.host(STANDBY).is_faulty = true;
        pass(40).await;
        sim.crash(STANDBY);
        pass(600).await;
        assert_eq!(sim.messages().len(), 1);

        let alerts = sim.list(OWNER).await.alerts;
        let reason = format!(
            "(held open because the data of {} is missing)",
            sim.name(STANDBY)
        );
        assert!(alerts[0].message.ends_with(&reason), "{alerts:?}");

        pass(420).await;
        assert_eq!(sim.told_firing(), [].into());
        let text = sim.last_text("only");
        assert!(text.ends_with("the data of a node is missing)"), "{text}");
    });
}

#[test]
#[ignore = "system: slow simulation"]
fn up_is_zero_for_a_dead_member() {
    for when in ["up == 0", r#"avg_over_time(up{job="node"}[20s]) < 0.5"#] {
        run(4, async |sim| {
            set_only_rule(&sim, when).await;
            sim.crash(PLAIN);
            pass(60).await;
            assert_eq!(sim.told_firing(), [sim.key("only", PLAIN)].into());

            sim.restart(PLAIN).await;
            pass(40).await;
            sim.check_all_resolved(2);
            assert!(!sim.last_text("only").contains("closed"));
        });
    }
}

#[test]
#[ignore = "system: slow simulation"]
fn simultaneous_drains_stay_within_the_limit() {
    run(4, async |sim| {
        let rule = json!({"when": "fault > 0", "action": {"drain": true}});
        sim.apply(json!({"rules": {"fault": rule}, "drain_limit": 2}))
            .await;

        for (is_faulty, drained, firing) in [(true, 2, 0..4), (false, 0, 0..0)] {
            sim.set_all_faulty(is_faulty);
            for _ in 0..120 {
                tokio::time::sleep(Duration::from_millis(250)).await;
                assert!(count_drained(&sim).await <= 2);
            }
            assert_eq!(count_drained(&sim).await, drained);
            assert_eq!(sim.told_firing(), sim.keys("fault", firing));
        }
    });
}

async fn set_only_rule(sim: &Sim, when: &str) {
    sim.remove_all_rules().await;
    sim.set_rule("only", when).await;
}

/// Returns the number of hosts that list themselves as drained.
async fn count_drained(sim: &Sim) -> usize {
    let mut count = 0;
    for host in sim.hosts() {
        let node = sim.name(host);
        count += usize::from(sim.call(host, GetNode { node }).await.drained.is_some());
    }
    count
}

#[test]
#[ignore = "system: slow simulation"]
fn dead_node_holds_open_only_the_groups_that_it_had_series_of() {
    run(3, async |sim| {
        set_only_rule(&sim, "sum by (team) (queue) > 0").await;
        sim.call(STANDBY, queue("a", 1.0)).await;
        sim.call(OWNER, queue("b", 1.0)).await;
        pass(40).await;
        assert_eq!(sim.list(OWNER).await.alerts.len(), 2);

        sim.crash(STANDBY);
        pass(20).await;
        sim.call(OWNER, queue("b", 0.0)).await;
        pass(30).await;
        let alerts = sim.list(OWNER).await.alerts;
        assert_eq!(
            Vec::from_iter(alerts.iter().map(|alert| &alert.labels["team"])),
            ["a"]
        );
    });
}

fn queue(team: &str, value: f64) -> Push {
    let sample = PushSample {
        metric: "queue".into(),
        value,
        labels: [("team".into(), team.into())].into(),
        ..PushSample::default()
    };
    Push {
        samples: vec![sample],
        ttl: None,
    }
}

#[test]
#[ignore = "system: slow simulation"]
fn first_message_has_the_queries_of_its_templates_whose_failure_changes_no_label() {
    for when in ["fault > 0", "sum(fault) > 0"] {
        run(3, async |sim| {
            sim.remove_all_rules().await;
            let rule = json!({
                "when": when,
                "labels": {"team": "{{ query `queue` | first | label `team` }}"},
                "message": "{{ $labels.team }} has {{ query `queue` | first | value }}",
            });
            sim.apply(json!({"rules": {"only": rule}})).await;
            sim.call(STANDBY, queue("a", 7.0)).await;
            pass(15).await;
            sim.host(OWNER).is_faulty = true;
            pass(30).await;
            assert_eq!(sim.last_text("only"), "a has 7");

            let ledger = sim.context(OWNER).await.memory;
            let mut all_memory = ledger.for_request(&Principal::Daemon);
            all_memory.set(ledger.total());
            pass(20).await;
            assert_eq!(sim.messages().len(), 1);

            sim.host(OWNER).is_faulty = false;
            drop(all_memory);
            pass(40).await;
            sim.check_all_resolved(2);
        });
    }
}

#[test]
#[ignore = "system: slow simulation"]
fn rule_without_series_is_marked_while_nodes_and_their_holders_are_down() {
    // In a smaller cluster, the first node can get a copy of every log while the others join.
    run(8, async |sim| {
        sim.hosts()
            .filter(|host| *host != ADMIN)
            .for_each(|host| sim.crash(host));
        pass(40).await;
        sim.set_rule("dead", "never_seen > 0").await;
        let rules = sim
            .call(ADMIN, peermon_alerts::api::ListAlertRules {})
            .await;
        let reason = rules
            .into_iter()
            .find(|rule| rule.name == "dead")
            .and_then(|rule| rule.unmatched);
        assert!(
            reason
                .as_ref()
                .is_some_and(|text| text.contains("not counting")),
            "{reason:?}"
        );
    });
}
