//! Alerts whose node, sender, rule or clock goes away.

use super::policy;
use super::sim::Sim;
use std::time::Duration;

/// Starts five nodes, and returns one that is not a notifier.
fn start() -> (Sim, usize) {
    let sim = Sim::new(13, 5, policy());
    let notifiers = sim.notifiers();
    let plain = (0..5).find(|host| !notifiers.contains(host));
    (sim, plain.expect("only three notify"))
}

/// Like [`start`], after an alert about that node has been sent.
fn with_sent_fault() -> (Sim, usize) {
    let (mut sim, host) = start();
    sim.hosts[host].is_faulty = true;
    sim.run_for(20);
    assert_eq!(sim.told_firing(), [sim.key("fault", host)].into());
    (sim, host)
}

#[test]
fn node_that_stays_stopped_is_reported_but_a_reboot_is_not() {
    let (mut sim, host) = start();
    sim.stop(host);
    sim.run_for(120);
    assert_eq!(sim.deliveries.len(), 0);

    // A jump of the owner's clock does not end the wait.
    let owner = sim.owner();
    sim.hosts[owner].clock = sim.hosts[owner].clock + Duration::from_hours(2);
    sim.run_for(30);
    assert_eq!(sim.deliveries.len(), 0);
    sim.run_for(50);
    assert_eq!(sim.told_firing(), [sim.key("node-stopped", host)].into());

    sim.restart(host);
    sim.run_for(30);
    assert_eq!((sim.told_firing().len(), sim.deliveries.len()), (0, 2));
}

#[test]
fn alerts_of_a_stopped_node_stay_listed_even_without_a_receiver() {
    let (mut sim, host) = start();
    let notifiers = sim.notifiers();
    let reader = (0..5).find(|other| *other != host && !notifiers.contains(other));
    sim.change_policy(|policy| policy.receivers.clear());
    sim.hosts[host].is_faulty = true;
    sim.run_for(10);
    sim.stop(host);
    sim.run_for(60);

    let list = sim.list(reader.expect("two do not notify"));
    let fault = list.alerts.iter().find(|alert| alert.name == "fault");
    let suppressed = fault.and_then(|alert| alert.suppressed.as_deref());
    assert_eq!(suppressed, Some("node is stopped"), "{list:?}");
}

#[test]
fn alert_is_resolved_after_its_sender_was_revoked() {
    let (mut sim, host) = with_sent_fault();
    sim.hosts[host].is_faulty = false;
    sim.revoke(sim.deliveries[0].sender);
    sim.run_for(30);
    assert_eq!((sim.told_firing().len(), sim.deliveries.len()), (0, 2));
}

#[test]
fn alert_that_ends_as_its_sender_fails_is_resolved() {
    for is_power_cut in [false, true] {
        let (mut sim, host) = start();
        let owner = sim.owner();
        sim.crash_next_sender = true;
        sim.cut_power_after_next_send = is_power_cut;
        sim.hosts[host].is_faulty = true;
        while sim.deliveries.is_empty() {
            sim.tick();
        }

        sim.hosts[host].is_faulty = false;
        for other in (0..5).filter(|other| is_power_cut && *other != owner) {
            sim.restart(other);
        }
        sim.run_for(90);
        assert_eq!(sim.told_firing(), [sim.key("node-down", owner)].into());
    }
}

#[test]
fn renamed_node_closes_its_alert_and_raises_it_under_the_new_name() {
    let (mut sim, host) = with_sent_fault();
    let old = sim.key("fault", host);
    sim.rename(host, "renamed");
    sim.run_for(30);
    assert_eq!(sim.told_firing(), ["fault renamed".into()].into());

    let (.., end) = sim.messages().filter(|m| m.0 == old).last().expect("sent");
    let message = &end.notification.alerts[0].alert.message;
    assert!(message.ends_with("its node was renamed)"), "{message}");
}

#[test]
fn removal_of_a_rule_closes_the_alert_of_a_dead_node() {
    let (mut sim, host) = with_sent_fault();
    sim.crash(host);
    sim.run_for(40);
    sim.change_policy(|policy| policy.rules.clear());
    sim.run_for(20);
    assert_eq!(sim.told_firing(), [].into());
    assert!(sim.last_message_of("fault").contains("rule was removed"));
}

#[test]
fn senders_that_do_not_list_a_dead_node_leave_its_alerts_open() {
    let (mut sim, host) = with_sent_fault();
    sim.crash(host);
    sim.run_for(40);

    let id = sim.world.hosts[host].id;
    for other in &mut sim.hosts {
        other.unaware_of = Some(id);
    }
    sim.run_for(900);
    assert_eq!(sim.deliveries.len(), 2, "{}", sim.transcript());
}

#[test]
fn owner_with_a_slow_clock_does_not_extend_a_silence() {
    let (mut sim, host) = start();
    let owner = sim.owner();
    sim.hosts[owner].clock = sim.hosts[owner].clock - Duration::from_hours(2);
    sim.restart(owner);
    sim.silence(host, Duration::from_secs(40));
    sim.hosts[host].is_faulty = true;
    sim.run_for(35);
    assert_eq!(sim.deliveries.len(), 0);
    sim.run_for(25);
    assert_eq!(sim.told_firing(), [sim.key("fault", host)].into());
}

#[test]
fn one_of_two_nodes_keeps_a_silence_when_its_clock_jumps() {
    let mut sim = Sim::new(3, 2, policy());
    let owner = sim.owner();
    sim.silence(owner, Duration::from_hours(1));
    sim.hosts[owner].is_faulty = true;
    sim.run_for(10);
    sim.hosts[owner].clock = sim.hosts[owner].clock + Duration::from_hours(2);
    sim.run_for(40);
    assert_eq!(sim.deliveries.len(), 0);
}

#[test]
fn notifier_that_missed_a_resolution_sends_the_next_occurrence() {
    let mut sim = Sim::new(13, 6, policy());
    sim.hosts.iter_mut().for_each(|host| host.is_faulty = true);
    sim.run_for(20);
    let owner = sim.owner();
    sim.crash(owner);
    sim.hosts.iter_mut().for_each(|host| host.is_faulty = false);
    sim.run_for(40);

    let notifiers = sim.notifiers();
    let plain = (0..6).find(|host| *host != owner && !notifiers.contains(host));
    let plain = plain.expect("only three notify");
    let key = sim.key("fault", plain);
    assert!(!sim.told_firing().contains(&key));

    sim.cut_power();
    sim.hosts[plain].is_faulty = true;
    sim.restart(owner);
    sim.restart(plain);
    sim.run_for(40);
    assert!(sim.told_firing().contains(&key), "{}", sim.transcript());
}

#[test]
fn standby_closes_an_alert_that_was_sent_with_a_time_far_ahead() {
    let mut sim = Sim::new(3, 2, policy());
    let owner = sim.owner();
    sim.hosts[owner].clock = sim.hosts[owner].clock + Duration::from_hours(24 * 365);
    sim.restart(owner);
    sim.hosts[owner].is_faulty = true;
    while sim.deliveries.is_empty() {
        sim.tick();
    }
    sim.run_for(2);
    sim.revoke(owner);
    sim.run_for(40);
    assert_eq!(sim.told_firing(), [].into(), "{}", sim.transcript());
}

#[test]
fn lone_node_that_starts_with_a_wrong_clock_keeps_a_silence_until_its_end() {
    let (mut sim, host) = start();
    sim.silence(host, Duration::from_mins(2));
    sim.hosts[host].is_faulty = true;
    sim.run_for(10);
    sim.cut_power();
    sim.hosts[host].clock = sim.hosts[host].clock + Duration::from_hours(2);
    sim.restart(host);

    let key = sim.key("fault", host);
    sim.run_for(100);
    assert!(!sim.told_firing().contains(&key));
    sim.run_for(40);
    assert!(sim.told_firing().contains(&key), "{}", sim.transcript());
}

#[test]
fn revoked_node_that_keeps_running_closes_its_alerts_and_sends_no_more() {
    let (mut sim, host) = start();
    sim.change_policy(|policy| {
        let routing = policy.receivers.get_mut("hook").expect("exists");
        routing.repeat = Duration::from_secs(30).into();
    });
    sim.partition(&[host]);
    sim.run_for(45);
    let key = sim.key("node-isolated", host);
    assert!(sim.told_firing().contains(&key));

    sim.tell_of_own_revocation(host);
    sim.hosts[host].is_faulty = true;
    sim.run_for(90);
    assert_eq!(sim.told_firing(), [sim.key("node-down", host)].into());
    assert!(sim.last_message_of("node-isolated").contains("revoked"));
}

#[test]
fn reinstallation_closes_alerts_although_the_owner_never_knew_the_old_node() {
    let (mut sim, host) = with_sent_fault();
    let owner = sim.owner();
    // Each reminder tells the owner that the standbys still list the old node.
    sim.change_policy(|policy| {
        let routing = policy.receivers.get_mut("hook").expect("exists");
        routing.repeat = Duration::from_secs(30).into();
    });
    sim.hosts[owner].is_faulty = true;
    sim.hosts[owner].unaware_of = Some(sim.world.hosts[host].id);
    sim.reinstall(host);
    sim.run_for(150);
    assert_eq!(sim.told_firing(), [sim.key("fault", owner)].into());
}

#[test]
fn failure_is_recorded_although_the_first_node_has_not_seen_it() {
    let (mut sim, host) = start();
    let owner = sim.owner();
    sim.crash(host);
    sim.hosts[owner].unaware_of = Some(sim.world.hosts[host].id);
    sim.run_for(40);
    assert_eq!(sim.recorded, [sim.key("node-down", host)].into());
}

#[test]
fn rename_ends_the_alert_of_a_rule_for_the_old_name() {
    let (mut sim, host) = start();
    let when = format!("fault{{instance={:?}}} > 0", sim.hosts[host].name);
    sim.change_policy(|policy| policy.rules.get_mut("fault").expect("exists").when = when);
    sim.hosts[host].is_faulty = true;
    sim.run_for(20);
    assert_eq!(sim.told_firing().len(), 1);

    sim.rename(host, "renamed");
    sim.run_for(30);
    assert_eq!(sim.told_firing(), [].into());
    assert!(sim.list(host).alerts.is_empty());
}

#[test]
fn silence_with_a_matcher_for_the_node_follows_a_rename() {
    let (mut sim, host) = start();
    sim.silence(host, Duration::from_hours(1));
    sim.change_policy(|policy| {
        for silence in policy.silences.values_mut() {
            let name = silence.nodes.pop_first().expect("it names the node");
            silence.matchers = peermon_model::Matchers::equal("node", &name);
        }
    });
    sim.rename(host, "renamed");
    let other = (host + 1) % 5;
    sim.hosts[host].is_faulty = true;
    sim.hosts[other].is_faulty = true;
    sim.run_for(40);
    assert_eq!(sim.told_firing(), [sim.key("fault", other)].into());
}
