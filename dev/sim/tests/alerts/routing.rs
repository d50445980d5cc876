//! Group intervals and inhibition, while senders change.

use super::policy;
use super::receiver::RECEIVER;
use super::sim::Sim;
use peermon_alert::routing::InhibitRule;
use peermon_alert::{Policy, Routing};
use peermon_model::Matchers;
use std::time::Duration;

/// Starts five hosts whose receiver gets `fault` with an interval of a minute. Also returns two that
/// are not its owner.
fn start(change: impl FnOnce(&mut Policy, &mut Routing)) -> (Sim, [usize; 2]) {
    let mut policy = policy();
    let mut routing = Routing {
        matchers: Matchers::equal("alertname", "fault"),
        group_interval: Some(Duration::from_mins(1).into()),
        repeat: Duration::from_secs(290).into(),
        ..Routing::default()
    };
    change(&mut policy, &mut routing);
    policy.receivers.insert(RECEIVER.into(), routing);
    let mut sim = Sim::new(30, 5, policy);
    sim.run_for(20);
    let hosts = [1, 2].map(|offset| (sim.owner() + offset) % 5);
    (sim, hosts)
}

/// Checks each message's minute since the first, and its numbers of firing and resolved alerts.
#[track_caller]
fn check(sim: Sim, expected: &[(usize, usize, usize)]) {
    let found = sim.deliveries.iter().map(|delivery| {
        let message = &delivery.notification;
        let seconds = delivery.second - sim.deliveries[0].second;
        assert!(seconds % 60 < 8, "{}", sim.transcript());
        let resolved = message
            .alerts
            .iter()
            .filter(|notified| notified.end.is_some())
            .count();
        (
            seconds / 60,
            message.alerts.len() + message.unchanged.len() - resolved,
            resolved,
        )
    });
    assert_eq!(Vec::from_iter(found), expected, "{}", sim.transcript());
    // The general invariants expect every alert to be sent at once.
    sim.into_history();
}

#[test]
fn standby_keeps_the_interval_and_repeats_the_group_as_one() {
    let (mut sim, [first, second]) = start(|_, _| {});
    sim.hosts[first].is_faulty = true;
    sim.run_for(20);
    sim.crash(sim.owner());
    sim.hosts[second].is_faulty = true;
    sim.run_for(380);
    sim.hosts[first].is_faulty = false;
    sim.run_for(60);
    check(sim, &[(0, 1, 0), (1, 2, 0), (6, 2, 0), (7, 1, 1)]);
}

#[test]
fn receiver_that_wants_no_ends_still_hears_of_an_episode_that_it_missed() {
    let (mut sim, [host, _]) = start(|_, routing| routing.send_resolved = false);
    for is_down in [false, true] {
        sim.receiver.is_down = is_down;
        for is_faulty in [true, false] {
            sim.hosts[host].is_faulty = is_faulty;
            sim.run_for(45);
        }
    }
    sim.receiver.is_down = false;
    sim.run_for(60);
    let states = Vec::from_iter(sim.messages().map(|(_, is_firing, _)| is_firing));
    assert_eq!(states, [true, false], "{}", sim.transcript());
}

#[test]
fn alert_that_ends_soon_after_its_inhibitor_is_never_sent() {
    let (mut sim, [host, other]) = start(|policy, _| {
        policy.routing.inhibit_rules.push(InhibitRule {
            source_matchers: Matchers::equal("alertname", "node-down"),
            target_matchers: Matchers::equal("alertname", "fault"),
            equal: Vec::new(),
        });
    });
    for lasts in [false, true] {
        assert!(sim.deliveries.is_empty(), "{}", sim.transcript());
        sim.crash(other);
        sim.run_for(40);
        sim.hosts[host].is_faulty = true;
        sim.run_for(70);
        sim.restart(other);
        sim.run_for(20);
        sim.hosts[host].is_faulty = lasts;
        sim.run_for(60);
    }
    check(sim, &[(0, 1, 0)]);
}
