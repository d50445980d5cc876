//! Probes that fail on one node, or on most.

use crate::harness::{OWNER, Sim, pass, run};
use peermon_alert::default_rules;
use serde_json::json;
use std::time::Duration;

const RULE: &str = "probe-failing";

/// Leaves only the rule about probes, with a `for` of 30 s.
async fn set_rule(sim: &Sim) {
    sim.remove_all_rules().await;
    let mut rule = default_rules()[RULE].clone();
    rule.for_duration = Duration::from_secs(30).into();
    sim.apply(json!({"rules": {RULE: rule}})).await;
}

#[test]
fn shared_fault_is_one_alert_although_nodes_fail_and_recover_in_turn() {
    run(5, async |sim| {
        set_rule(&sim).await;
        for is_failing in [true, false] {
            for host in sim.hosts() {
                sim.set_resolver_failing(host..host + 1, is_failing);
                pass(5).await;
            }
            pass(60).await;
        }
        sim.check_all_resolved(2);
        assert_eq!(
            Vec::from_iter(sim.notices().map(|notice| notice.key)),
            [RULE; 2]
        );
        assert!(
            sim.last_text(RULE)
                .ends_with("most running nodes: no answer")
        );
    });
}

#[test]
fn shared_fault_is_one_alert_while_most_nodes_are_off_and_when_they_boot() {
    run(5, async |sim| {
        set_rule(&sim).await;
        for host in 2..5 {
            sim.stop(host).await;
        }
        sim.set_resolver_failing(0..2, true);
        pass(60).await;
        assert_eq!(sim.told_firing(), [RULE.into()].into());

        sim.stop(OWNER).await;
        sim.set_resolver_failing(0..1, false);
        pass(10).await;
        sim.restart(OWNER).await;
        sim.restart_each(2..5).await;
        pass(10).await;
        sim.set_resolver_failing(sim.hosts(), true);
        pass(60).await;
        assert_eq!(sim.notices().count(), 1);

        sim.set_resolver_failing(sim.hosts(), false);
        pass(40).await;
        sim.check_all_resolved(2);
    });
}

#[test]
fn alert_of_one_node_outlasts_a_shared_fault() {
    run(3, async |sim| {
        set_rule(&sim).await;
        for (hosts, is_failing) in [(0..1, true), (1..3, true), (1..3, false)] {
            sim.set_resolver_failing(hosts, is_failing);
            pass(60).await;
        }
        assert_eq!(sim.told_firing(), sim.keys(RULE, 0..1));
        assert!(
            sim.notices()
                .all(|notice| notice.is_firing() || notice.key == RULE)
        );
    });
}
