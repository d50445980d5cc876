//! Nodes that fail, stop or are cut off.

use super::HOUR;
use crate::harness::store::COUNTER_PATH;
use crate::harness::{OWNER, PLAIN, Path, RECEIVER, STANDBY, pass, run};
use peermon_alerts::api::AlertSettingKind;
use peermon_api::query::Evaluate;
use serde_json::json;

#[test]
#[ignore = "system: slow simulation"]
fn dead_rack_is_one_message_even_if_it_held_the_owner() {
    run(7, async |sim| {
        (0..3).for_each(|host| sim.crash(host));
        pass(60).await;
        assert_eq!(sim.messages().len(), 1);
        assert_eq!(sim.told_firing(), sim.keys("node-down", 0..3));
    });
}

#[test]
fn node_that_does_not_return_after_a_power_failure_is_reported() {
    run(3, async |sim| {
        sim.crash_all();
        pass(10).await;
        sim.restart_each(0..2).await;
        pass(100).await;
        assert_eq!(sim.told_firing(), [sim.key("node-down", 2)].into());

        sim.restart(2).await;
        pass(40).await;
        sim.check_all_resolved(2);
    });
}

#[test]
#[ignore = "system: slow simulation"]
fn zone_that_is_cut_off_is_one_alert() {
    run(5, async |sim| {
        for host in 3..5 {
            sim.host(host).options = &[("zone", "annex")];
            sim.restart(host).await;
        }
        pass(60).await;
        (3..5).for_each(|host| sim.host(host).path_to_receiver = Path::Dropped);
        sim.partition(&[3, 4]);
        pass(100).await;
        assert_eq!(sim.told_firing(), ["zone-unreachable".into()].into());
        assert_eq!(
            sim.last_text("zone-unreachable"),
            "Zone annex is unreachable, with 2 of its nodes"
        );

        sim.partition(&[]);
        (3..5).for_each(|host| sim.host(host).path_to_receiver = Path::Open);
        pass(100).await;
        sim.check_all_resolved(2);
    });
}

#[test]
#[ignore = "system: slow simulation"]
fn power_cut_of_all_nodes_resolves_no_alert_that_still_holds() {
    for size in [1, 3] {
        run(size, async |sim| {
            sim.remove_all_rules().await;
            let targets = json!([{"targets": ["10.0.1.1:1", "10.0.1.1:2"]}]);
            let job = json!({"static_configs": targets, "metrics_path": COUNTER_PATH});
            sim.add_job("app", OWNER, job).await;
            sim.apply(json!({"rules": {
                "host": {"when": "sum_over_time(fault[2m]) > 5"},
                "rate": {"when": "rate(scrapes[1m]) > 0.15"},
                "increase": {"when": "increase(scrapes[3m]) > 25", "for": "20s"},
                "sum": {"when": "sum(rate(scrapes[1m])) > 0.3"},
                "record": {"when": "rate(scrapes[1m])", "record": "scrapes:rate"},
                "recorded": {"when": "scrapes:rate > 0.15"},
            }}))
            .await;
            sim.host(OWNER).is_faulty = true;
            pass(200).await;
            let firing = sim.told_firing();
            assert_eq!(firing.len(), 8, "{firing:?}");

            sim.crash_all();
            pass(100).await;
            sim.restart_each(0..size).await;
            pass(270).await;
            assert!(sim.notices().all(|notice| notice.is_firing()));

            sim.host(OWNER).is_faulty = false;
            pass(130).await;
            assert_eq!(sim.told_firing(), &firing - &sim.keys("host", 0..1));
        });
    }
}

#[test]
fn standby_reports_a_dead_node_that_the_owner_does_not_know() {
    run(4, async |sim| {
        sim.crash(PLAIN);
        sim.make_unaware(OWNER, PLAIN).await;
        pass(90).await;
        assert_eq!(sim.told_firing(), [sim.key("node-down", PLAIN)].into());
        assert_eq!(sim.messages().len(), 1);
    });
}

#[test]
fn failure_is_recorded_although_the_first_node_has_not_seen_it() {
    run(4, async |sim| {
        sim.crash(PLAIN);
        sim.make_unaware(OWNER, PLAIN).await;
        pass(40).await;
        assert_eq!(
            sim.recorded("alert.").await,
            [sim.key("node-down", PLAIN)].into()
        );
        assert_eq!(sim.recorded("alert.firing").await.len(), 1);
    });
}

#[test]
#[ignore = "system: slow simulation"]
fn isolated_node_reports_only_itself() {
    run(3, async |sim| {
        sim.partition(&[STANDBY]);
        pass(60).await;
        let expected = ["node-down", "node-isolated"].map(|rule| sim.key(rule, STANDBY));
        assert_eq!(sim.told_firing(), expected.into());

        sim.partition(&[]);
        pass(90).await;
        sim.check_all_resolved(4);
    });
}

#[test]
fn node_that_cannot_be_called_is_reported_and_sends_its_own_alerts() {
    run(4, async |sim| {
        // The list leaves it with a copy of another node's alert, which it must not send after that has ended.
        sim.host(STANDBY).is_faulty = true;
        pass(20).await;
        sim.list(PLAIN).await;
        sim.set_conditions(PLAIN, |conditions| conditions.calls_hang = true);
        sim.host(STANDBY).is_faulty = false;
        sim.host(PLAIN).is_faulty = true;
        pass(90).await;
        let expected = ["alerts-unreachable", "fault"].map(|rule| sim.key(rule, PLAIN));
        assert_eq!(sim.told_firing(), expected.into());

        sim.host(PLAIN).is_faulty = false;
        pass(30).await;
        assert!(!sim.told_firing().contains(&sim.key("fault", PLAIN)));
    });
}

#[test]
#[ignore = "system: slow simulation"]
fn node_that_stays_stopped_is_reported_but_a_reboot_is_not() {
    run(4, async |sim| {
        sim.stop(PLAIN).await;
        pass(120).await;
        assert_eq!(sim.messages().len(), 0);

        // A jump of the owner's clock does not end the wait.
        sim.set_clock_error(OWNER, 2 * HOUR);
        pass(30).await;
        assert_eq!(sim.messages().len(), 0);
        pass(50).await;
        assert_eq!(sim.told_firing(), [sim.key("node-stopped", PLAIN)].into());

        sim.restart(PLAIN).await;
        pass(30).await;
        sim.check_all_resolved(2);
    });
}

#[test]
#[ignore = "system: slow simulation"]
fn alerts_of_a_stopped_node_stay_listed_even_without_a_receiver() {
    run(5, async |sim| {
        sim.remove(AlertSettingKind::Receiver, RECEIVER).await;
        sim.host(PLAIN).is_faulty = true;
        pass(10).await;
        sim.stop(PLAIN).await;
        pass(60).await;

        let list = sim.list(PLAIN + 1).await;
        let fault = list.alerts.iter().find(|alert| alert.name == "fault");
        let suppressed = fault.and_then(|alert| alert.suppressed.as_deref());
        assert_eq!(suppressed, Some("node is stopped"), "{list:?}");
    });
}

#[test]
#[ignore = "system: slow simulation"]
fn only_the_wrong_clock_is_skewed() {
    run(7, async |sim| {
        sim.set_clock_error(2, 30);
        // The metric is published every 10 s.
        pass(20).await;
        let mut skews = Vec::new();
        for host in sim.hosts() {
            skews.push(sim.metric(host, "peermon_clock_skew_seconds").await.round());
        }
        assert_eq!(skews, [0.0, 0.0, 30.0, 0.0, 0.0, 0.0, 0.0]);
    });
}

#[test]
fn samples_have_the_agreed_time_after_a_clock_has_jumped() {
    run(3, async |sim| {
        pass(20).await;
        sim.set_clock_error(STANDBY, 48 * HOUR);
        pass(30).await;

        let query = format!(
            "time() - timestamp(peermon_clock_skew_seconds{{instance={:?}}})",
            sim.name(STANDBY)
        );
        let answer = sim
            .call(
                OWNER,
                Evaluate {
                    query,
                    ..Evaluate::default()
                },
            )
            .await;
        assert!(
            answer.warnings.is_empty() && answer.series[0].points[0].1 < 15.0,
            "{answer:?}"
        );
    });
}

#[test]
#[ignore = "system: slow simulation"]
fn sender_whose_calls_hang_does_not_blame_the_others() {
    run(3, async |sim| {
        sim.set_conditions(OWNER, |conditions| conditions.calls_hang = true);
        sim.set_all_faulty(true);
        pass(90).await;

        let mut expected = sim.keys("fault", sim.hosts());
        expected.insert(sim.key("alerts-unreachable", OWNER));
        assert_eq!(sim.told_firing(), expected);
    });
}
