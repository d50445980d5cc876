//! Receivers and senders that fail.

use super::run_episode;
use crate::harness::{ADMIN, OWNER, Path, STANDBY, Sim, pass, run};
use peermon_alert::SEND_TIMEOUT;
use peermon_alerts::api::AlertSettingKind;
use serde_json::json;
use std::time::Duration;

#[test]
#[ignore = "system: slow simulation"]
fn standby_sends_when_only_the_owner_cannot_reach_the_receiver() {
    run(3, async |sim| {
        sim.host(ADMIN).is_faulty = true;
        for path in [Path::Refused, Path::Open] {
            sim.host(OWNER).path_to_receiver = path;
            pass(60).await;
            assert_eq!(sim.messages().len(), 1);
        }
    });
}

#[test]
#[ignore = "system: slow simulation"]
fn receiver_hears_of_an_alert_that_ended_while_it_was_down() {
    run(3, async |sim| {
        sim.receiver().is_down = true;
        run_episode(&sim, STANDBY, 60).await;
        sim.receiver().is_down = false;
        pass(60).await;
        sim.check_all_resolved(1);
        assert_eq!(
            sim.receiver().attempted_ids.len(),
            2,
            "retries keep their ID on every node"
        );
    });
}

#[test]
#[ignore = "system: slow simulation"]
fn reminders_stop_while_the_node_is_down() {
    run(3, async |sim| {
        sim.remove(AlertSettingKind::Rule, "node-down").await;
        sim.set_routing(json!({"repeat": "1m"})).await;
        sim.host(STANDBY).is_faulty = true;
        pass(170).await;
        assert_eq!(sim.messages().len(), 3);

        sim.crash(STANDBY);
        pass(170).await;
        assert_eq!(sim.messages().len(), 3);
    });
}

#[test]
#[ignore = "system: slow simulation"]
fn alert_that_the_receiver_cannot_process_does_not_block_its_group() {
    for status in [Some(400), Some(429), Some(500), Some(502), None] {
        run(3, async |sim| {
            let odd = format!("{} 7", sim.key("fault", STANDBY));
            sim.receiver().rejects = Some((odd.clone(), status));
            sim.host(STANDBY).units = 0..40;
            sim.host(STANDBY).is_faulty = true;
            pass(if status.is_some() { 90 } else { 170 }).await;
            let told = sim.told_firing();
            let count = told.iter().filter(|key| key.starts_with("fault")).count();
            assert_eq!((count, told.contains(&odd)), (39, false), "{status:?}");

            sim.host(ADMIN).is_faulty = true;
            pass(20).await;
            assert!(sim.told_firing().contains(&sim.key("fault", ADMIN)));
            pass(40).await;
            let problems = sim.problems(OWNER).await;
            let problem = &problems["alerts.receiver.hook"];
            assert!(problem.contains("it refuses the alert"), "{problem}");
            assert!(problem.contains("unit=7"), "{problem}");
            assert!(!problem.contains("others"), "{problem}");

            sim.receiver().rejects = None;
            pass(if status == Some(400) { 300 } else { 80 }).await;
            assert!(sim.told_firing().contains(&odd), "{status:?}");
        });
    }
}

#[test]
#[ignore = "system: slow simulation"]
fn receiver_that_is_down_is_not_flooded_during_or_after_the_search() {
    run(1, async |sim| {
        sim.remove(AlertSettingKind::Rule, "monitoring-problem")
            .await;
        sim.receiver().is_down = true;
        sim.host(OWNER).units = 0..40;
        sim.host(OWNER).is_faulty = true;
        pass(300).await;
        let attempts = sim.receiver().attempts;
        assert!((10..=25).contains(&attempts), "{attempts}");

        sim.receiver().is_down = false;
        pass(30).await;
        assert_eq!(sim.told_firing().len(), 40);
        assert_eq!(sim.messages().len(), 2);
    });
}

#[test]
#[ignore = "system: slow simulation"]
fn group_that_exceeds_the_body_limit_arrives_in_parts() {
    run(2, async |sim| {
        sim.receiver().body_bytes_max = Some(8 << 10);
        sim.host(STANDBY).units = 0..50;
        sim.host(STANDBY).is_faulty = true;
        pass(60).await;
        assert_eq!(sim.told_firing().len(), 50);
        assert!(sim.messages().len() > 1);

        sim.host(STANDBY).is_faulty = false;
        pass(60).await;
        assert_eq!(sim.told_firing(), [].into());
        assert_eq!(sim.notices().count(), 100);
    });
}

#[test]
#[ignore = "system: slow simulation"]
fn message_that_is_answered_too_late_keeps_its_id_and_is_resolved() {
    for lasts in [false, true] {
        run(3, async |sim| {
            sim.receiver().delay = SEND_TIMEOUT + Duration::from_secs(5);
            sim.host(ADMIN).is_faulty = true;
            sim.next_message().await;
            sim.receiver().delay = Duration::ZERO;
            if lasts {
                pass(60).await;
                check_repeated_once(&sim);
            }

            sim.host(ADMIN).is_faulty = false;
            pass(60).await;
            sim.check_all_resolved(2 + usize::from(lasts));
        });
    }
}

#[test]
#[ignore = "system: slow simulation"]
fn crash_just_after_sending_repeats_the_message_once_with_its_id() {
    for is_power_cut in [false, true] {
        run(3, async |sim| {
            sim.remove(AlertSettingKind::Rule, "node-down").await;
            sim.host(ADMIN).is_faulty = true;
            sim.crash(sim.next_message().await.sender);
            if is_power_cut {
                sim.crash_all();
                sim.restart_each(1..3).await;
            }
            pass(60).await;
            check_repeated_once(&sim);

            sim.restart(OWNER).await;
            pass(30).await;
            sim.host(ADMIN).is_faulty = false;
            pass(20).await;
            sim.check_all_resolved(3);
        });
    }
}

/// Checks that the receiver has got one message twice, and can tell that from its ID.
#[track_caller]
fn check_repeated_once(sim: &Sim) {
    let messages = sim.messages();
    assert_eq!(messages.len(), 2);
    assert_eq!(messages[0].id, messages[1].id);
}
