//! Cluster keys, listen-only nodes and malicious traffic.

use super::{cluster, down_reports, ms, secs};
use peermon_model::Instant;
use peermon_model::MemberState::{Alive, Down};

use peermon_sim::World;
use peermon_trust::ClusterKey;

#[test]
fn node_with_wrong_key_cannot_join() {
    let mut world = cluster(15, 5);
    let seed = world.hosts[0].address;
    let outsider = world.add_host_with_key(ClusterKey::new([8; 32]), vec![seed]);
    world.run_for(secs(10));

    assert_eq!(
        world.hosts[outsider]
            .node
            .as_ref()
            .expect("the node is running")
            .snapshot(world.local_time(outsider))
            .nodes
            .len(),
        1
    );
    assert!(world.views_of(outsider).is_empty());
    let count = |i: usize, name: &str| {
        let counters = world.hosts[i]
            .node
            .as_ref()
            .expect("the node is running")
            .counters();
        counters.iter().find(|c| c.0 == name).map(|c| c.1)
    };
    assert!(count(0, "gossip.dropped.key").expect("the counter exists") > 3);
}

#[test]
fn key_rotation_does_not_disrupt_the_cluster() {
    let mut world = World::new(16);
    world.start_cluster(12);
    world.run_until_converged(secs(5));

    world.crash(11);
    world.run_for(secs(5));
    world.rotate_key(&ClusterKey::new([42; 32]));
    world.run_until(secs(5), "all send with the new key", |w| {
        w.running().all(|i| {
            *w.hosts[i]
                .node
                .as_ref()
                .expect("the node is running")
                .keyring()
                .sending_key()
                == ClusterKey::new([42; 32])
        })
    });

    // A node that missed the rotation rejoins once it has the new key.
    let seeds = vec![world.hosts[2].address];
    world.start(11, seeds);
    world.run_until_converged(secs(5));
    world.run_until(secs(40), "the old key is gone", |w| {
        w.running().all(|i| {
            w.hosts[i]
                .node
                .as_ref()
                .expect("the node is running")
                .keyring()
                .iter()
                .count()
                == 1
        })
    });

    world.run_for(secs(5));
    assert!(world.is_converged());
    assert!(world.measure_ages(5, 12).quantile(0.99) < 1.1);
    assert_eq!(
        world
            .hosts
            .iter()
            .flat_map(peermon_sim::Host::transitions)
            .filter(|t| t.2 == Down && t.1 != 11)
            .count(),
        0
    );
}

#[test]
fn listen_only_node_sees_cluster_but_is_invisible() {
    let mut world = cluster(17, 30);
    world.template.gossip.listen_only = true;
    let seed = world.hosts[0].address;
    let listener = world.add_host(vec![seed]);
    world.run_until(secs(5), "the listener sees every member", |w| {
        let table = w.hosts[listener]
            .node
            .as_ref()
            .expect("the node is running")
            .snapshot(w.local_time(listener));
        table
            .nodes
            .iter()
            .filter(|n| n.state == Alive && n.age.is_some())
            .count()
            == 30
    });

    world.run_for(secs(20));
    let table = world.hosts[listener]
        .node
        .as_ref()
        .expect("the node is running")
        .snapshot(world.local_time(listener));
    assert_eq!(table.nodes.len(), 30);
    assert!(
        table
            .nodes
            .iter()
            .all(|n| n.age.expect("a row") < ms(1_500)),
        "{:?}",
        table.nodes.iter().map(|n| n.age).max()
    );
    assert!(world.views_of(listener).is_empty());

    world.crash(3);
    world.run_until(secs(3), "the listener detects the crash", |w| {
        let table = w.hosts[listener]
            .node
            .as_ref()
            .expect("the node is running")
            .snapshot(w.local_time(listener));
        table.node(&w.hosts[3].id).expect("known").state == Down
    });

    // Links to temporary neighbours must be closed after churn.
    world.template.gossip.listen_only = false;
    for i in 5..15 {
        world.crash(i);
        world.run_for(secs(5));
        world.restart(i);
        world.run_for(secs(5));
    }
    world.run_for(secs(40));
    let links = world.hosts[listener]
        .node
        .as_ref()
        .expect("the node is running")
        .engine()
        .links_open();
    assert!(
        links <= 5,
        "{links} links open, but the rings need only four"
    );
}

/// Injects random, truncated, corrupted, replayed and reflected datagrams at ten times the normal
/// packet rate.
#[test]
fn malicious_datagrams_have_no_effect() {
    let mut world = cluster(60, 30);
    world.run_for(secs(5));
    world.set_attack(Some(3_000.0));
    world.run_for(secs(10));

    let sent = |w: &World| w.hosts.iter().map(|h| h.tx_bytes).sum::<u64>();
    let before = sent(&world);
    let ages = world.measure_ages(20, 30);
    let rate = (sent(&world) - before) as f64 / 20.0 / 30.0;
    let attack = world.attack_stats();
    println!(
        "{attack:?}; age {:.3} / {:.3} / {:.3}, {rate:.0} B/s sent",
        ages.mean(),
        ages.quantile(0.99),
        ages.max()
    );

    assert!(
        [
            attack.garbage,
            attack.truncated,
            attack.flipped,
            attack.replayed,
            attack.reflected
        ]
        .iter()
        .all(|n| *n > 5_000)
    );
    assert_eq!(
        world.transitions_since(Instant::ZERO),
        [0; 3],
        "no member should change state"
    );
    assert!(
        ages.mean() < 0.53 && ages.quantile(0.99) < 1.05 && ages.max() < 1.2,
        "{} {}",
        ages.mean(),
        ages.max()
    );
    assert!(rate < 2_500.0, "the attack is amplified: {rate} B/s");
    let table = world.hosts[0]
        .node
        .as_ref()
        .expect("the node is running")
        .snapshot(world.local_time(0));
    assert_eq!(table.nodes.len(), 30);
    world.check_all();
}

#[test]
fn key_rotation_survives_packet_loss() {
    let mut world = World::new(61);
    world.start_cluster(40);
    world.run_until_converged(secs(5));
    world.network.loss = 0.05;
    world.run_for(secs(5));

    for round in 1..=3u8 {
        world.rotate_key(&ClusterKey::new([100 + round; 32]));
        let elapsed = world.run_until(secs(10), "all send with the new key", |w| {
            w.running().all(|i| {
                let keyring = w.hosts[i]
                    .node
                    .as_ref()
                    .expect("the node is running")
                    .keyring();
                *keyring.sending_key() == ClusterKey::new([100 + round; 32])
            })
        });
        world.run_until(secs(30), "the old key is gone", |w| {
            w.running().all(|i| {
                w.hosts[i]
                    .node
                    .as_ref()
                    .expect("the node is running")
                    .keyring()
                    .iter()
                    .count()
                    == 1
            })
        });
        println!("round {round}: all send with the new key after {elapsed:?}");
    }

    assert!(world.is_converged());
    assert_eq!(down_reports(&world), 0);
    let ages = world.measure_ages(5, 40);
    assert!(
        ages.quantile(0.99) < 1.15 && ages.max() < ms(1_600).as_secs_f64(),
        "{} {}",
        ages.quantile(0.99),
        ages.max()
    );
}
