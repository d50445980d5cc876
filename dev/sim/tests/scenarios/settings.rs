//! Cluster settings whose digests travel over simulated gossip.
//!
//! The simulator has no TCP, so a pull is a direct call between nodes that see each other as alive.

use super::{cluster, secs};
use peermon_model::{Extension, MemberState, Timestamp};
use peermon_settings::{Body, Replica, RootSecret, SignedEntry, Statement, Summary};
use peermon_sim::World;

const NODES: usize = 20;

#[test]
fn settings_converge_after_a_partition_and_survive_a_restart() {
    let root = RootSecret::new(&[1; 32]);
    let empty = Replica::new(root.cluster(), root.initial_key());
    let set = |replica: &mut Replica, time, key: &str, value: Option<u8>| {
        let time = Timestamp(time);
        let statement = replica
            .set(key.into(), value.map(Into::into), None, time)
            .expect("valid key");
        let body = Body::new("test".into(), time, statement);
        replica.merge(vec![SignedEntry::new(root.cluster(), root.key(), &body)]);
    };

    let mut world = cluster(41, NODES);
    let mut replicas = vec![empty.clone(); NODES];
    set(&mut replicas[0], 100, "deleted", Some(1));
    replicate(&mut world, &mut replicas);

    world
        .network
        .partition(&Vec::from_iter(0..8), &Vec::from_iter(8..NODES));
    world.run_for(secs(30));
    set(&mut replicas[1], 5, "deleted", None);
    set(&mut replicas[1], 6, "left", Some(1));
    set(&mut replicas[1], 7, "shared", Some(1));
    set(&mut replicas[9], 200, "shared", Some(2));
    replicate(&mut world, &mut replicas);
    check(&replicas[..8], &["left=1", "shared=1"]);
    check(&replicas[8..], &["deleted=1", "shared=2"]);

    world.network.heal();
    world.run_until_converged(secs(60));
    replicate(&mut world, &mut replicas);
    check(&replicas, &["left=1", "shared=2"]);

    (0..NODES).for_each(|i| world.crash(i));
    for (i, replica) in replicas.iter_mut().enumerate() {
        let stored = std::mem::replace(replica, empty.clone()).missing_from(&Summary::default());
        replica.merge(stored);
        world.start(i, vec![world.hosts[0].address]);
    }
    world.run_until_converged(secs(60));
    set(&mut replicas[3], 1, "left", Some(3));
    replicate(&mut world, &mut replicas);
    check(&replicas, &["left=3", "shared=2"]);
}

/// Runs ten rounds in which each node advertises its digest and pulls from one peer that differs.
fn replicate(world: &mut World, replicas: &mut [Replica]) {
    for _ in 0..10 {
        for i in 0..NODES {
            let digest = replicas[i]
                .digest()
                .unwrap_or_default()
                .to_le_bytes()
                .to_vec();
            let table = world.with_node(i, |node, now| {
                node.handle_extensions(now, [(Extension::SETTINGS, digest.clone())].into());
                node.snapshot(now)
            });
            let table = table.expect("the node is running");

            let first = world.rng.below(NODES);
            let source = (first..NODES).chain(0..first).find(|j| {
                table.node(&world.hosts[*j].id).is_some_and(|peer| {
                    let theirs = peer.record.extensions.get(&Extension::SETTINGS);
                    peer.state == MemberState::Alive && theirs.is_some_and(|d| *d != digest)
                })
            });
            if let Some(j) = source {
                let entries = replicas[j].missing_from(replicas[i].summary());
                replicas[i].merge(entries);
            }
        }
        world.run_for(secs(1));
    }
}

fn check(replicas: &[Replica], expected: &[&str]) {
    for replica in replicas {
        let values = replica.bodies().filter_map(|body| match &body.statement {
            Statement::Set { key, value, .. } => Some(format!("{key}={}", value.as_ref()?)),
            _ => None,
        });
        assert_eq!(values.collect::<Vec<_>>(), expected);
    }
}
