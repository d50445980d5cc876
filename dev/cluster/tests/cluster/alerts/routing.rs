//! Group intervals and inhibition, while senders change.

use super::run_episode;
use crate::harness::{ADMIN, OWNER, PLAIN, STANDBY, Sim, pass, run, wait_until};
use peermon_alerts::api::InhibitRule;
use peermon_model::Matchers;
use peermon_sources::api::AddSource;
use serde_json::{Value, json};

#[test]
#[ignore = "system: slow simulation"]
fn standby_keeps_the_interval_and_repeats_the_group_as_one() {
    run(3, async |sim| {
        sim.set_routing(routing()).await;
        pass(20).await;
        sim.host(STANDBY).is_faulty = true;
        pass(20).await;
        sim.crash(OWNER);
        sim.host(ADMIN).is_faulty = true;
        pass(380).await;
        sim.host(STANDBY).is_faulty = false;
        pass(60).await;
        check(&sim, &[(0, 1, 0), (1, 2, 0), (6, 2, 0), (7, 1, 1)]);
    });
}

#[test]
fn receiver_that_wants_no_ends_still_hears_of_an_episode_that_it_missed() {
    run(2, async |sim| {
        let mut routing = routing();
        routing["send_resolved"] = false.into();
        sim.set_routing(routing).await;
        for is_down in [false, true] {
            sim.receiver().is_down = is_down;
            run_episode(&sim, STANDBY, 45).await;
        }
        sim.receiver().is_down = false;
        pass(60).await;
        let states = sim.notices().map(|notice| notice.is_firing());
        assert_eq!(Vec::from_iter(states), [true, false]);
    });
}

#[test]
#[ignore = "system: slow simulation"]
fn alert_that_ends_soon_after_its_inhibitor_is_never_sent() {
    for lasts in [false, true] {
        run(3, async |sim| {
            let inhibition = InhibitRule {
                source_matchers: Matchers::equal("alertname", "node-down"),
                target_matchers: Matchers::equal("alertname", "fault"),
                equal: Vec::new(),
            };
            sim.apply(json!({"routing": {"inhibit_rules": [inhibition]}}))
                .await;
            sim.set_routing(routing()).await;

            sim.crash(STANDBY);
            pass(40).await;
            sim.host(ADMIN).is_faulty = true;
            pass(70).await;
            assert_eq!(sim.messages().len(), 0);

            sim.restart(STANDBY).await;
            pass(20).await;
            sim.host(ADMIN).is_faulty = lasts;
            pass(60).await;
            if lasts {
                check(&sim, &[(0, 1, 0)]);
            } else {
                check(&sim, &[]);
            }
        });
    }
}

#[test]
fn alert_about_a_target_inhibits_other_nodes_while_its_poller_changes() {
    run(5, async |sim| {
        let url = "http://switch:9100/metrics";
        sim.receiver().missing_url = Some(url.into());
        let pollers = [PLAIN, PLAIN + 1];
        let nodes = pollers.map(|host| sim.name(host)).join(",");
        let source = json!({"name": "switch", "kind": "prometheus", "target": url, "nodes": nodes});
        let source = serde_json::from_value(source).expect("a source");
        sim.administer(AddSource {
            source,
            replace: false,
        })
        .await;
        check_inhibition(&sim, json!({"when": "up{job='switch'} == 0"}), &pollers).await;
    });
}

#[test]
fn alert_that_names_another_member_inhibits_whoever_polls_its_target() {
    run(4, async |sim| {
        let url = "http://switch:9100/metrics";
        sim.receiver().missing_url = Some(url.into());
        let source = json!({
            "name": "switch", "kind": "prometheus", "target": url, "nodes": sim.name(PLAIN),
            "labels": {"host": sim.name(ADMIN), "node": sim.name(ADMIN)},
        });
        let source = serde_json::from_value(source).expect("a source");
        sim.administer(AddSource {
            source,
            replace: false,
        })
        .await;
        let rule =
            json!({"when": "up{job='switch'} == 0", "labels": {"instance": "{{ $labels.host }}"}});
        check_inhibition(&sim, rule, &[]).await;
    });
}

#[test]
fn rule_that_spans_nodes_inhibits_while_its_owner_changes() {
    run(4, async |sim| {
        sim.host(PLAIN).is_faulty = true;
        check_inhibition(&sim, json!({"when": "sum(fault) > 0"}), &[OWNER]).await;
    });
}

#[test]
fn alert_about_a_members_own_host_inhibits_other_nodes() {
    run(4, async |sim| {
        sim.host(PLAIN).is_faulty = true;
        let query = format!("fault{{instance={:?}}} > 0", sim.name(PLAIN));
        check_inhibition(&sim, json!({"when": query}), &[]).await;
    });
}

/// Checks that a firing `rule` inhibits an alert of [`ADMIN`], while each of `failing` is down in turn.
async fn check_inhibition(sim: &Sim, rule: Value, failing: &[usize]) {
    let inhibition =
        json!({"source_matchers": ["alertname=cause"], "target_matchers": ["alertname=fault"]});
    sim.apply(json!({"rules": {"cause": rule}, "routing": {"inhibit_rules": [inhibition]}}))
        .await;
    pass(20).await;
    sim.host(ADMIN).is_faulty = true;
    pass(15).await;
    for host in failing {
        sim.crash(*host);
        pass(30).await;
        sim.restart(*host).await;
        pass(15).await;
    }
    let key = sim.key("fault", ADMIN);
    assert!(sim.notices().all(|notice| notice.key != key));

    sim.set_rule("cause", "fault > 5").await;
    wait_until("the inhibited alert", async || {
        sim.told_firing().contains(&key)
    })
    .await;
}

fn routing() -> Value {
    json!({"match": ["alertname=fault"], "group_interval": "1m", "repeat": "290s"})
}

/// Checks each message's minute since the first, and its numbers of firing and resolved alerts.
#[track_caller]
fn check(sim: &Sim, expected: &[(u64, usize, usize)]) {
    let messages = sim.messages();
    let found = messages.iter().map(|message| {
        let seconds = (message.time - messages[0].time).as_secs_f64().round() as u64;
        assert!(seconds % 60 < 8, "a message was sent after {seconds} s");
        let firing = message
            .notices
            .iter()
            .filter(|notice| notice.is_firing())
            .count();
        (seconds / 60, firing, message.notices.len() - firing)
    });
    assert_eq!(Vec::from_iter(found), expected);
}
