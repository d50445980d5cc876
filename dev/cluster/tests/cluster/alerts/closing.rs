//! Alerts whose node, sender, rule or clock goes away.

use super::{YEAR, send_fault};
use crate::harness::{ADMIN, OWNER, PLAIN, STANDBY, pass, run, wait_until};
use peermon_api::statement::ROSTER;
use serde_json::json;

#[test]
fn forgetting_a_dead_node_resolves_its_alerts() {
    run(3, async |sim| {
        send_fault(&sim, STANDBY).await;
        sim.crash(STANDBY);
        pass(60).await;
        assert_eq!(sim.told_firing().len(), 2);

        sim.forget(STANDBY).await;
        pass(90).await;
        sim.check_all_resolved(4);
        assert!(sim.last_text("fault").contains("was forgotten"));
    });
}

#[test]
#[ignore = "system: slow simulation"]
fn reinstalling_a_node_closes_the_alerts_of_its_former_identity() {
    run(3, async |sim| {
        send_fault(&sim, STANDBY).await;
        sim.crash(STANDBY);
        pass(40).await;
        assert_eq!(sim.told_firing().len(), 2);

        sim.reinstall(STANDBY).await;
        pass(90).await;
        sim.check_all_resolved(4);
        assert!(sim.last_text("fault").contains("was reinstalled"));
    });
}

#[test]
#[ignore = "system: slow simulation"]
fn reinstallation_closes_alerts_although_the_owner_never_knew_the_old_node() {
    run(4, async |sim| {
        send_fault(&sim, PLAIN).await;
        // Each reminder tells the owner that the standbys still list the old node.
        sim.set_routing(json!({"repeat": "30s"})).await;
        sim.host(OWNER).is_faulty = true;
        sim.make_unaware(OWNER, PLAIN).await;
        sim.reinstall(PLAIN).await;
        pass(150).await;
        assert_eq!(sim.told_firing(), [sim.key("fault", OWNER)].into());
    });
}

#[test]
fn reinstallation_closes_an_alert_that_no_member_continues() {
    run(3, async |sim| {
        let former = format!("{ROSTER}{}", sim.id(STANDBY));
        // The new installation would get this long to raise the alert again.
        sim.apply(json!({"rules": {"fault": {"when": "fault > 0", "for": "1m"}}}))
            .await;
        sim.host(STANDBY).is_faulty = true;
        sim.next_message().await;

        sim.reinstall(STANDBY).await;
        let settings = sim.context(OWNER).await.settings.watch();
        wait_until("the roster", async || {
            settings.borrow().0.contains_key(&former)
        })
        .await;
        sim.rename(STANDBY, "renamed").await;
        wait_until("the end", async || sim.told_firing().is_empty()).await;
        assert!(sim.last_text("fault").contains("was reinstalled"));
    });
}

#[test]
fn node_that_returns_under_another_name_is_no_longer_reported() {
    run(3, async |sim| {
        sim.crash(STANDBY);
        pass(40).await;
        sim.rename(STANDBY, "renamed").await;
        pass(90).await;
        sim.check_all_resolved(2);
        assert!(sim.last_text("node-down").contains("was renamed"));
    });
}

#[test]
fn renamed_node_closes_its_alert_and_raises_it_under_the_new_name() {
    run(4, async |sim| {
        send_fault(&sim, PLAIN).await;
        let old = sim.key("fault", PLAIN);
        sim.rename(PLAIN, "renamed").await;
        pass(30).await;
        assert_eq!(sim.told_firing(), ["fault renamed".into()].into());
        assert!(sim.last_text(&old).ends_with("its node was renamed)"));
    });
}

#[test]
fn rename_ends_the_alert_of_a_rule_for_the_old_name() {
    run(4, async |sim| {
        let when = format!("fault{{instance={:?}}} > 0", sim.name(PLAIN));
        sim.set_rule("fault", &when).await;
        send_fault(&sim, PLAIN).await;

        sim.rename(PLAIN, "renamed").await;
        pass(30).await;
        assert_eq!(sim.told_firing(), [].into());
        assert!(sim.list(PLAIN).await.alerts.is_empty());
    });
}

#[test]
fn alert_is_resolved_after_its_sender_was_revoked() {
    run(4, async |sim| {
        send_fault(&sim, PLAIN).await;
        sim.host(PLAIN).is_faulty = false;
        let sender = sim.messages()[0].sender;
        sim.crash(sender);
        sim.revoke(sender).await;
        pass(29).await;
        sim.check_all_resolved(2);
    });
}

#[test]
#[ignore = "system: slow simulation"]
fn alert_that_ends_as_its_sender_fails_is_resolved() {
    for is_power_cut in [false, true] {
        run(4, async |sim| {
            sim.host(PLAIN).is_faulty = true;
            sim.crash(sim.next_message().await.sender);
            sim.host(PLAIN).is_faulty = false;
            if is_power_cut {
                sim.crash_all();
                sim.restart_each(1..4).await;
            }
            pass(90).await;
            assert_eq!(sim.told_firing(), [sim.key("node-down", OWNER)].into());
        });
    }
}

#[test]
#[ignore = "system: slow simulation"]
fn removal_of_a_rule_closes_the_alert_of_a_dead_node() {
    run(4, async |sim| {
        send_fault(&sim, PLAIN).await;
        sim.crash(PLAIN);
        pass(40).await;
        sim.remove_all_rules().await;
        pass(19).await;
        assert_eq!(sim.told_firing(), [].into());
        assert!(sim.last_text("fault").contains("rule was removed"));
    });
}

#[test]
#[ignore = "system: slow simulation"]
fn senders_that_do_not_list_a_dead_node_leave_its_alerts_open() {
    run(3, async |sim| {
        send_fault(&sim, STANDBY).await;
        sim.crash(STANDBY);
        pass(40).await;

        for host in [OWNER, ADMIN] {
            sim.make_unaware(host, STANDBY).await;
        }
        pass(900).await;
        assert_eq!(sim.messages().len(), 2);
    });
}

#[test]
#[ignore = "system: slow simulation"]
fn notifier_that_missed_a_resolution_sends_the_next_occurrence() {
    run(5, async |sim| {
        sim.set_all_faulty(true);
        pass(20).await;
        sim.crash(OWNER);
        sim.set_all_faulty(false);
        pass(40).await;

        // This host does not send even without the owner.
        let host = PLAIN + 1;
        let key = sim.key("fault", host);
        assert!(!sim.told_firing().contains(&key));

        sim.crash_all();
        sim.host(host).is_faulty = true;
        sim.restart(OWNER).await;
        sim.restart(host).await;
        pass(40).await;
        assert!(sim.told_firing().contains(&key));
    });
}

#[test]
fn standby_closes_an_alert_that_was_sent_with_a_time_far_ahead() {
    run(2, async |sim| {
        sim.set_clock_error(OWNER, YEAR);
        sim.restart(OWNER).await;
        sim.host(OWNER).is_faulty = true;
        sim.next_message().await;
        pass(2).await;
        sim.crash(OWNER);
        sim.revoke(OWNER).await;
        pass(39).await;
        assert_eq!(sim.told_firing(), [].into());
    });
}

#[test]
#[ignore = "system: slow simulation"]
fn revoked_node_that_keeps_running_closes_its_alerts_and_sends_no_more() {
    run(4, async |sim| {
        sim.set_routing(json!({"repeat": "30s"})).await;
        sim.partition(&[PLAIN]);
        pass(45).await;
        assert!(sim.told_firing().contains(&sim.key("node-isolated", PLAIN)));

        sim.revoke(PLAIN).await;
        sim.partition(&[]);
        let cx = sim.context(PLAIN).await;
        wait_until("the node to learn of its revocation", async || {
            cx.is_revoked()
        })
        .await;
        sim.host(PLAIN).is_faulty = true;
        pass(90).await;
        assert_eq!(sim.told_firing(), [].into());
        assert!(sim.last_text("node-isolated").contains("revoked"));
        assert!(sim.notices().all(|notice| !notice.key.starts_with("fault")));
    });
}

#[test]
#[ignore = "system: slow simulation"]
fn alert_of_a_reinstalled_node_waits_only_while_it_is_pending_again() {
    run(3, async |sim| {
        send_fault(&sim, STANDBY).await;
        sim.apply(json!({"rules": {"fault": {"when": "fault > 0", "for": "15m"}}}))
            .await;
        sim.crash(STANDBY);
        sim.reinstall(STANDBY).await;
        sim.host(STANDBY).is_faulty = true;
        pass(60).await;
        assert_eq!(sim.told_firing(), [sim.key("fault", STANDBY)].into());

        sim.host(STANDBY).is_faulty = false;
        pass(30).await;
        assert_eq!(sim.told_firing(), [].into());
    });
}
