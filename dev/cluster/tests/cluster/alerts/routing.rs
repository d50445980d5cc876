//! Group intervals and inhibition, while senders change.

use super::run_episode;
use crate::harness::{ADMIN, OWNER, STANDBY, Sim, pass, run};
use peermon_alerts::api::InhibitRule;
use peermon_model::Matchers;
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
