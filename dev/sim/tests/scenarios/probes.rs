//! Self-probes, from their schedule on one node to the notices on all others.

use super::{cluster, secs};
use peermon_sim::{Mount, World};

/// Counts the nodes that show a problem with the mounts of host 0.
fn nodes_showing_the_problem(world: &World) -> usize {
    let shows = |i: &usize| {
        let node = world.hosts[*i].node.as_ref().expect("the node is running");
        let snapshot = node.snapshot(world.local_time(*i));
        snapshot.node(&world.hosts[0].id).is_some_and(|entry| {
            let mut notices = entry.record.notices.iter();
            notices.any(|notice| &*notice.text == "/home is not responding")
        })
    };
    world.running().filter(shows).count()
}

#[test]
fn hung_mount_is_reported_to_every_node_until_it_recovers() {
    let mut world = cluster(1, 20);
    world.set_mount(0, Mount::Healthy);
    world.run_for(secs(30));
    assert_eq!(nodes_showing_the_problem(&world), 0);

    // The next run starts within the interval of 5 s, and fails 4 s later.
    world.set_mount(0, Mount::Hung);
    world.run_until(secs(10), "the notice", |w| {
        nodes_showing_the_problem(w) == 20
    });
    world.run_for(secs(60));
    assert_eq!(nodes_showing_the_problem(&world), 20);

    // Recovery takes twelve successes, which would last a minute at the normal interval.
    world.set_mount(0, Mount::Healthy);
    let elapsed = world.run_until(secs(20), "recovery", |w| nodes_showing_the_problem(w) == 0);
    assert!(elapsed >= secs(10), "recovered after {elapsed:?}");
}
