//! Runs alerters on simulated gossip nodes, with crashes, partitions and an unreliable receiver.

mod closing;
mod episodes;
mod forgery;
mod generated;
mod history;
mod host;
mod hostile;
mod invariants;
mod receiver;
mod routing;
mod runner;
mod scenario;
mod sensors;
mod sim;
mod truth;

use peermon_alert::{AlertRule, Policy, Routing, default_rules};
use peermon_model::{Extension, Timestamp};
use sim::Sim;
use std::time::Duration;

#[test]
fn dead_rack_is_one_message_even_if_it_held_the_owner() {
    let mut sim = Sim::new(1, 20, policy());
    let owner = sim.owner();
    (0..8).for_each(|offset| sim.crash((owner + offset) % 20));
    sim.run_for(60);
    assert_eq!(sim.deliveries.len(), 1);
    assert_eq!(sim.told_firing(), sim.truth());
}

#[test]
fn node_that_does_not_return_after_a_power_failure_is_reported() {
    let mut sim = Sim::new(10, 4, policy());
    (0..4).for_each(|host| sim.crash(host));
    sim.run_for(10);
    (0..3).for_each(|host| sim.restart(host));
    sim.run_for(100);
    assert_eq!(sim.told_firing(), [sim.key("node-down", 3)].into());

    sim.restart(3);
    sim.run_for(40);
    assert_eq!((sim.told_firing().len(), sim.deliveries.len()), (0, 2));
}

#[test]
fn standby_reports_a_dead_node_that_the_owner_does_not_know() {
    let mut sim = Sim::new(11, 5, policy());
    let owner = sim.owner();
    let victim = (sim.owner() + 1) % 5;
    sim.crash(victim);
    sim.hosts[owner].unaware_of = Some(sim.world.hosts[victim].id);
    sim.run_for(90);
    assert_eq!((sim.told_firing(), sim.deliveries.len()), (sim.truth(), 1));
}

#[test]
fn forgetting_a_dead_node_resolves_its_alerts() {
    let mut sim = Sim::new(12, 5, policy());
    sim.hosts[2].is_faulty = true;
    sim.run_for(20);
    sim.crash(2);
    sim.run_for(60);
    assert_eq!(sim.told_firing().len(), 2);

    sim.forget(2);
    sim.run_for(90);
    assert_eq!((sim.told_firing().len(), sim.deliveries.len()), (0, 4));
    assert!(sim.last_message_of("fault").contains("was forgotten"));
}

#[test]
fn reinstalling_a_node_closes_the_alerts_of_its_former_identity() {
    let mut sim = Sim::new(13, 5, policy());
    sim.hosts[2].is_faulty = true;
    sim.run_for(20);
    sim.crash(2);
    sim.run_for(40);
    assert_eq!(sim.told_firing().len(), 2);

    sim.reinstall(2);
    sim.run_for(90);
    assert_eq!((sim.told_firing().len(), sim.deliveries.len()), (0, 4));
    assert!(sim.last_message_of("fault").contains("was reinstalled"));
}

#[test]
fn node_that_returns_under_another_name_is_no_longer_reported() {
    let mut sim = Sim::new(14, 5, policy());
    sim.crash(2);
    sim.run_for(40);
    sim.rename(2, "renamed");
    sim.run_for(90);
    assert_eq!((sim.told_firing().len(), sim.deliveries.len()), (0, 2));
    assert!(sim.last_message_of("node-down").contains("was renamed"));
}

#[test]
fn silence_follows_a_renamed_node() {
    let mut sim = Sim::new(15, 4, policy());
    sim.silence(2, Duration::from_hours(1));
    sim.rename(2, "renamed");
    sim.hosts[2].is_faulty = true;
    sim.run_for(40);
    assert_eq!(sim.told_firing(), [].into());
}

#[test]
fn owner_with_a_fast_clock_neither_sends_silenced_alerts_nor_repeats_others() {
    for lead in [Duration::from_hours(2), Duration::from_hours(24 * 365)] {
        let mut sim = Sim::new(16, 4, policy());
        let owner = sim.owner();
        let silenced = (owner + 1) % 4;
        let faulty = (owner + 2) % 4;
        sim.silence(silenced, Duration::from_hours(1));
        sim.hosts[silenced].is_faulty = true;
        sim.hosts[faulty].is_faulty = true;
        sim.run_for(20);

        let clock = sim.hosts[owner].clock;
        for clock in [clock + lead, clock] {
            sim.hosts[owner].clock = clock;
            sim.run_for(30);
            assert_eq!(sim.told_firing(), [sim.key("fault", faulty)].into());
            assert_eq!(sim.deliveries.len(), 1);
        }
    }
}

#[test]
fn isolated_node_reports_only_itself() {
    let mut sim = Sim::new(2, 5, policy());
    sim.partition(&[3]);
    sim.run_for(60);
    let expected = ["node-down", "node-isolated"].map(|rule| sim.key(rule, 3));
    assert_eq!(sim.told_firing(), expected.into());

    sim.partition(&[]);
    sim.run_for(90);
    assert_eq!((sim.told_firing().len(), sim.deliveries.len()), (0, 4));
}

#[test]
fn standby_sends_when_only_the_owner_cannot_reach_the_receiver() {
    let mut sim = Sim::new(3, 5, policy());
    let owner = sim.owner();
    sim.hosts[owner].reaches_receiver = false;
    sim.hosts[0].is_faulty = true;
    sim.run_for(60);
    assert_eq!(sim.deliveries.len(), 1);

    sim.hosts[owner].reaches_receiver = true;
    sim.run_for(60);
    assert_eq!(sim.deliveries.len(), 1);
}

#[test]
fn receiver_hears_of_an_alert_that_ended_while_it_was_down() {
    let mut sim = Sim::new(4, 4, policy());
    sim.receiver.is_down = true;
    for is_faulty in [true, false] {
        sim.hosts[1].is_faulty = is_faulty;
        sim.run_for(60);
    }
    sim.receiver.is_down = false;
    sim.run_for(60);
    assert_eq!((sim.deliveries.len(), sim.told_firing().len()), (1, 0));
    assert_eq!(
        sim.attempted_ids.len(),
        2,
        "retries keep their ID on every node"
    );
}

#[test]
fn reminders_stop_while_the_node_is_down() {
    let mut policy = policy();
    policy.rules.remove("node-down");
    policy.receivers.get_mut("hook").expect("exists").repeat = Duration::from_mins(1).into();
    let mut sim = Sim::new(5, 4, policy);
    sim.hosts[2].is_faulty = true;
    sim.run_for(170);
    assert_eq!(sim.deliveries.len(), 3);

    sim.crash(2);
    sim.run_for(170);
    assert_eq!(sim.deliveries.len(), 3);
}

#[test]
fn cluster_rule_fires_once_for_the_cluster() {
    let rule = AlertRule {
        when: r#"sum(up{job="node"}) < 4"#.into(),
        ..AlertRule::default()
    };
    let mut sim = Sim::new(
        6,
        5,
        Policy {
            rules: [("few".into(), rule)].into(),
            ..policy()
        },
    );
    for (host, messages) in [(1, 0), (2, 1)] {
        sim.crash(host);
        sim.run_for(40);
        assert_eq!(sim.deliveries.len(), messages);
    }
}

/// Starts five nodes with one rule, and returns a node that neither owns nor stands by.
fn with_rule(when: &str) -> (Sim, usize) {
    let rule = AlertRule {
        when: when.into(),
        ..AlertRule::default()
    };
    let policy = Policy {
        rules: [("only".into(), rule)].into(),
        ..policy()
    };
    let sim = Sim::new(6, 5, policy);
    let notifiers = sim.notifiers();
    let other = (0..5).find(|host| !notifiers.contains(host));
    (sim, other.expect("only three notify"))
}

#[test]
fn rule_over_all_nodes_survives_errors_and_its_owner() {
    let (mut sim, host) = with_rule("sum(fault) > 0");
    sim.hosts[host].is_faulty = true;
    sim.run_for(40);
    assert_eq!(sim.deliveries.len(), 1);

    sim.queries_fail = true;
    sim.run_for(60);
    sim.queries_fail = false;
    let owner = sim.owner();
    sim.crash(owner);
    sim.run_for(90);
    sim.restart(owner);
    sim.run_for(30);
    assert_eq!(sim.deliveries.len(), 1, "{}", sim.transcript());

    sim.hosts[host].is_faulty = false;
    sim.run_for(40);
    assert_eq!(sim.deliveries.len(), 2, "{}", sim.transcript());
    assert_eq!(sim.last_message(), "sum(fault) > 0");
}

#[test]
fn death_of_a_node_is_no_recovery_of_a_sum() {
    let (mut sim, host) = with_rule("sum(fault) > 0");
    sim.hosts[host].is_faulty = true;
    sim.run_for(40);
    sim.crash(host);
    sim.run_for(600);
    assert_eq!(sim.deliveries.len(), 1, "{}", sim.transcript());

    sim.run_for(420);
    assert!(sim.told_firing().is_empty());
    assert!(
        sim.last_message()
            .ends_with("the data of a node is missing)")
    );
}

#[test]
fn up_is_zero_for_a_dead_member() {
    for when in ["up == 0", r#"avg_over_time(up{job="node"}[20s]) < 0.5"#] {
        let (mut sim, host) = with_rule(when);
        sim.crash(host);
        sim.run_for(60);
        assert_eq!(sim.told_firing(), [sim.key("only", host)].into(), "{when}");

        sim.restart(host);
        sim.run_for(40);
        assert_eq!(sim.deliveries.len(), 2, "{}", sim.transcript());
        assert!(!sim.last_message().contains("closed"));
    }
}

#[test]
fn simultaneous_drains_stay_within_the_limit() {
    let mut policy = Policy {
        drain_limit: Some(2),
        ..policy()
    };
    policy.rules.get_mut("fault").expect("exists").action.drain = true;
    let mut sim = Sim::new(7, 8, policy);
    let drained = |sim: &Sim| {
        sim.hosts
            .iter()
            .filter(|host| host.extensions.contains_key(&Extension::DRAINED))
            .count()
    };

    for (is_faulty, expected) in [(true, 2), (false, 0)] {
        sim.hosts
            .iter_mut()
            .for_each(|host| host.is_faulty = is_faulty);
        for _ in 0..120 {
            sim.tick();
            assert!(drained(&sim) <= 2);
        }
        assert_eq!(drained(&sim), expected);
        assert_eq!(sim.told_firing(), sim.truth());
    }
}

#[test]
fn node_that_cannot_be_queried_is_still_reported() {
    let mut sim = Sim::new(8, 6, policy());
    let notifiers = sim.notifiers();
    let host = (0..6)
        .find(|host| !notifiers.contains(host))
        .expect("only three notify");
    (sim.hosts[host].is_faulty, sim.hosts[host].accepts_tcp) = (true, false);
    sim.run_for(60);
    assert_eq!(
        sim.told_firing(),
        [sim.key("alerts-unreachable", host)].into()
    );
}

#[test]
fn only_the_wrong_clock_is_skewed() {
    let mut sim = Sim::new(9, 7, policy());
    for (index, host) in sim.hosts.iter_mut().enumerate() {
        host.clock = Timestamp::from_seconds(if index == 2 { 1030.0 } else { 1000.0 });
    }
    sim.run_for(10);
    let skews = (0..7).map(|host| sim.with(host, |_, moment| peermon_alert::clock_skew(moment)));
    let rounded: Vec<_> = skews
        .map(|skew| skew.flatten().expect("known").round())
        .collect();
    assert_eq!(rounded, [0.0, 0.0, 30.0, 0.0, 0.0, 0.0, 0.0]);
}

fn policy() -> Policy {
    let mut rules = default_rules();
    rules.retain(|name, _| name.starts_with("node-"));
    rules.insert(
        "fault".into(),
        AlertRule {
            when: "fault > 0".into(),
            ..AlertRule::default()
        },
    );
    Policy {
        rules,
        receivers: [("hook".into(), Routing::default())].into(),
        ..Policy::default()
    }
}
