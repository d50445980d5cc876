//! Episodes that a receiver does not take at once, or that their origin forgets.

use super::{run_episode, send_fault};
use crate::harness::{ADMIN, OWNER, PLAIN, Path, STANDBY, Sim, pass, run};
use std::collections::BTreeSet;

#[test]
#[ignore = "system: slow simulation"]
fn episodes_of_an_outage_arrive_with_their_times_although_all_daemons_restart() {
    run(3, async |sim| {
        sim.receiver().is_down = true;
        run_episode(&sim, STANDBY, 20).await;
        run_episode(&sim, STANDBY, 20).await;
        sim.crash_all();
        sim.restart_each(sim.hosts()).await;
        sim.receiver().is_down = false;
        pass(30).await;

        assert_eq!(sim.messages().len(), 1);
        let lengths = sim
            .notices()
            .map(|notice| notice.end.expect("it has ended") - notice.start);
        assert_eq!(Vec::from_iter(lengths), [20, 20]);
    });
}

#[test]
fn no_two_messages_have_the_same_id() {
    run(1, async |sim| {
        for _ in 0..2 {
            run_episode(&sim, OWNER, 20).await;
            run_episode(&sim, OWNER, 20).await;
            restart_with_state(&sim, OWNER, &[]).await;
        }
        let ids = sim.messages().into_iter().map(|message| message.id);
        assert_eq!(BTreeSet::from_iter(ids).len(), 8);
    });
}

#[test]
#[ignore = "system: slow simulation"]
fn origin_that_loses_its_state_file_continues_its_episode() {
    run(4, async |sim| {
        send_fault(&sim, PLAIN).await;
        restart_with_state(&sim, PLAIN, &[]).await;
        pass(90).await;
        assert_eq!(sim.messages().len(), 1);

        sim.host(PLAIN).is_faulty = false;
        pass(60).await;
        assert_eq!(sim.told_firing(), [].into());
    });
}

#[test]
#[ignore = "system: slow simulation"]
fn origin_with_an_old_state_file_does_not_take_a_new_episode_for_the_old_one() {
    run(3, async |sim| {
        send_fault(&sim, STANDBY).await;
        let old_state = std::fs::read(sim.state_file(STANDBY)).expect("it exists");
        sim.host(STANDBY).is_faulty = false;
        pass(20).await;

        sim.receiver().is_down = true;
        sim.host(STANDBY).is_faulty = true;
        restart_with_state(&sim, STANDBY, &old_state).await;
        pass(40).await;
        sim.host(STANDBY).is_faulty = false;
        pass(10).await;
        sim.receiver().is_down = false;
        pass(30).await;

        let starts = sim.notices().map(|notice| notice.start);
        assert_eq!(BTreeSet::from_iter(starts).len(), 2);
    });
}

#[test]
#[ignore = "system: slow simulation"]
fn minority_sends_nothing_after_the_partition_and_says_what_it_dropped() {
    run(5, async |sim| {
        let minority = [3, 4];
        for (side, path) in [(&minority[..], Path::Dropped), (&[], Path::Open)] {
            sim.partition(side);
            for host in minority {
                sim.host(host).path_to_receiver = path;
            }
            pass(60).await;
        }

        let told = BTreeSet::from_iter(sim.notices().map(|notice| notice.key));
        assert_eq!(told, sim.keys("node-down", 3..5));
        let dropped = sim.recorded("alert.dropped").await;
        assert!(
            dropped.contains(&sim.key("node-down", OWNER)),
            "{dropped:?}"
        );
    });
}

#[test]
#[ignore = "system: slow simulation"]
fn majority_that_was_really_down_is_reported_once_the_receiver_is_back() {
    run(5, async |sim| {
        sim.receiver().is_down = true;
        (0..3).for_each(|host| sim.crash(host));
        pass(60).await;
        sim.restart_each(0..3).await;
        pass(30).await;
        sim.receiver().is_down = false;
        pass(40).await;

        assert_eq!(sim.recorded("alert.dropped").await, [].into());
        for key in sim.keys("node-down", 0..3) {
            let notices = Vec::from_iter(sim.notices().filter(|notice| notice.key == key));
            let durations = notices.iter().map(|one| one.end.map(|end| end - one.start));
            assert!(
                matches!(Vec::from_iter(durations)[..], [Some(40..70)]),
                "{notices:?}"
            );
        }
    });
}

#[test]
#[ignore = "system: slow simulation"]
fn alerts_end_continue_and_begin_after_all_machines_were_off_for_weeks() {
    run(3, async |sim| {
        sim.host(OWNER).is_faulty = true;
        sim.host(STANDBY).is_faulty = true;
        pass(20).await;
        assert_eq!(sim.told_firing(), sim.keys("fault", 0..2));

        sim.crash_all();
        pass(30 * 24 * 3600).await;
        sim.host(OWNER).is_faulty = false;
        sim.host(ADMIN).is_faulty = true;
        sim.restart_each(sim.hosts()).await;
        pass(60).await;
        assert_eq!(sim.told_firing(), sim.keys("fault", 1..3));
        let ends = sim.notices().filter(|notice| !notice.is_firing());
        assert_eq!(
            Vec::from_iter(ends.map(|end| end.key)),
            [sim.key("fault", OWNER)]
        );
    });
}

async fn restart_with_state(sim: &Sim, host: usize, state: &[u8]) {
    sim.crash(host);
    std::fs::write(sim.state_file(host), state).expect("it is writable");
    sim.restart(host).await;
}
