//! Episodes that a receiver does not take at once, or that their origin forgets.

use super::policy;
use super::receiver::{Outcome, RECEIVER};
use super::sim::Sim;
use peermon_alert::Note;
use std::collections::BTreeSet;

/// Makes a host faulty for 20 s, and then lets 20 s pass.
fn run_episode(sim: &mut Sim, host: usize) {
    for is_faulty in [true, false] {
        sim.hosts[host].is_faulty = is_faulty;
        sim.run_for(20);
    }
}

#[test]
fn episodes_of_an_outage_arrive_with_their_times_although_all_daemons_restart() {
    let mut sim = Sim::new(20, 4, policy());
    sim.receiver.is_down = true;
    run_episode(&mut sim, 1);
    run_episode(&mut sim, 1);
    sim.cut_power();
    (0..4).for_each(|host| sim.restart(host));
    sim.receiver.is_down = false;
    sim.run_for(30);

    let [delivery] = &sim.deliveries[..] else {
        panic!("{}", sim.transcript());
    };
    let lengths = delivery.notification.alerts.iter().map(|notified| {
        let length = notified
            .end
            .expect("it has ended")
            .since(notified.alert.since);
        length.as_secs_f64().round()
    });
    assert_eq!(Vec::from_iter(lengths), [20.0, 20.0]);
}

#[test]
fn no_two_messages_have_the_same_id() {
    let mut sim = Sim::new(21, 1, policy());
    for _ in 0..2 {
        run_episode(&mut sim, 0);
        run_episode(&mut sim, 0);
        sim.crash(0);
        sim.hosts[0].state_file().clear();
        sim.restart(0);
    }
    let ids = sim
        .deliveries
        .iter()
        .map(|delivery| &delivery.notification.id);
    assert_eq!(BTreeSet::from_iter(ids).len(), 8);
}

#[test]
fn origin_that_loses_its_state_file_continues_its_episode() {
    let mut sim = Sim::new(22, 5, policy());
    sim.hosts[2].is_faulty = true;
    sim.run_for(20);
    sim.crash(2);
    sim.hosts[2].state_file().clear();
    sim.restart(2);
    sim.run_for(90);
    assert_eq!(sim.deliveries.len(), 1, "{}", sim.transcript());

    sim.hosts[2].is_faulty = false;
    sim.run_for(60);
    assert_eq!(sim.told_firing(), [].into());
}

#[test]
fn origin_with_an_old_state_file_does_not_take_a_new_episode_for_the_old_one() {
    let mut sim = Sim::new(26, 4, policy());
    sim.hosts[2].is_faulty = true;
    sim.run_for(20);
    let old_file = sim.hosts[2].state_file().clone();
    sim.hosts[2].is_faulty = false;
    sim.run_for(20);

    sim.crash(2);
    *sim.hosts[2].state_file() = old_file;
    sim.receiver.is_down = true;
    sim.hosts[2].is_faulty = true;
    sim.restart(2);
    sim.run_for(40);
    sim.hosts[2].is_faulty = false;
    sim.run_for(10);
    sim.receiver.is_down = false;
    sim.run_for(30);

    let starts = sim
        .deliveries
        .iter()
        .map(|delivery| delivery.notification.alerts[0].alert.since);
    assert_eq!(BTreeSet::from_iter(starts).len(), 2, "{}", sim.transcript());
}

#[test]
fn alert_that_the_receiver_cannot_process_does_not_block_its_group() {
    for outcome in [Outcome::Refused, Outcome::Failed] {
        let mut sim = Sim::new(23, 6, policy());
        sim.rename(3, "odd");
        sim.receiver.chokes_on = Some(("odd", outcome));
        sim.hosts.iter_mut().for_each(|host| host.is_faulty = true);
        sim.run_for(20);
        // Only another message shows that a general error is no outage.
        sim.crash(5);
        sim.run_for(100);
        let mut expected = sim.truth();
        expected.insert(sim.key("fault", 5));
        expected.remove("fault odd");
        assert_eq!(sim.told_firing(), expected, "{outcome:?}");

        let owner = sim.owner();
        let status = sim.with(owner, |alerter, moment| alerter.receivers(moment));
        let status = &status.expect("running")[RECEIVER];
        assert_eq!(
            (status.owed, status.refused.len()),
            (1, usize::from(outcome == Outcome::Refused))
        );
        // The invariants know no receiver that refuses an alert for ever.
        sim.into_history();
    }
}

#[test]
fn minority_sends_nothing_after_the_partition_and_says_what_it_dropped() {
    let mut sim = Sim::new(24, 5, policy());
    sim.partition(&[3, 4]);
    sim.side_has_receiver = Some(false);
    sim.run_for(60);
    sim.partition(&[]);
    sim.run_for(60);

    let told = BTreeSet::from_iter(sim.messages().map(|(key, ..)| key));
    assert_eq!(told, [3, 4].map(|host| sim.key("node-down", host)).into());
    let is_dropped = |(key, note): &(String, Note)| {
        *key == sim.key("node-down", 0) && matches!(note, Note::Dropped { .. })
    };
    assert!(sim.notes.iter().any(is_dropped), "{:?}", sim.notes);
}

#[test]
fn survivors_report_a_majority_that_was_really_down_during_an_outage() {
    let mut sim = Sim::new(25, 5, policy());
    sim.receiver.is_down = true;
    (0..3).for_each(|host| sim.crash(host));
    sim.run_for(60);
    (0..3).for_each(|host| sim.restart(host));
    sim.run_for(30);
    sim.receiver.is_down = false;
    sim.run_for(40);

    let told = Vec::from_iter(sim.messages().map(|(key, ..)| key));
    assert_eq!(told, [0, 1, 2].map(|host| sim.key("node-down", host)));
}
