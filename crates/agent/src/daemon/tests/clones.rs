//! Tests of nodes that start with the same identity.

use super::*;

/// Copies a node's identity, as cloning a disk image would.
fn copy_identity(from: &Path, copy: &Path) {
    std::fs::create_dir(copy).expect("creation succeeds");
    for f in ["node.key", "incarnation"] {
        std::fs::copy(from.join(f), copy.join(f)).expect("copied");
    }
}

#[test]
fn duplicate_id_with_only_seed_is_resolved() {
    let cluster = TestCluster::new();
    let a = cluster.start("a", &[]);
    copy_identity(&cluster.state_dir("a"), &cluster.state_dir("copy"));
    let c = cluster.start("copy", &[&a]);
    wait_for_state(&a, "copy", State::Alive);
    wait_for_state(&c, "a", State::Alive);
}

#[test]
fn cloned_node_gets_new_identity() {
    let cluster = TestCluster::new();
    let a = cluster.start("a", &[]);
    let b = cluster.start("b", &[&a]);
    wait_for_state(&a, "b", State::Alive);

    let id = |daemon: &Daemon| daemon.service().status().expect("request succeeds").id;
    let copy = cluster.state_dir("copy");
    let from = cluster.state_dir("b");
    copy_identity(&from, &copy);
    let c = cluster.start("copy", &[&a]);
    wait_for("distinct node IDs", || (id(&b) != id(&c)).then_some(()));
    assert_eq!(
        counter(&b, "peermon.identities") + counter(&c, "peermon.identities"),
        1
    );
    for name in ["b", "copy"] {
        wait_for(name, || node(&a, name).filter(|n| n.state == State::Alive));
    }
    let renewed = if counter(&b, "peermon.identities") == 1 {
        from
    } else {
        copy
    };
    assert!(renewed.join("node.key.old").exists());
}

#[test]
fn copy_of_a_state_directory_yields_before_it_joins() {
    check_copy_yields(true);
}

#[test]
fn copy_yields_although_the_original_has_another_address() {
    check_copy_yields(false);
}

fn check_copy_yields(knows_address: bool) {
    let cluster = TestCluster::new();
    let a = cluster.start("a", &[]);
    let b = cluster.start("b", &[&a]);
    let before = wait_for_state(&a, "b", State::Alive);

    let original = cluster.state_dir("b");
    let copy = cluster.state_dir("copy");
    wait_for("the stored addresses", || {
        original.join("addresses").exists().then_some(())
    });
    copy_identity(&original, &copy);
    if knows_address {
        std::fs::copy(original.join("addresses"), copy.join("addresses")).expect("copied");
    }
    let c = cluster.start("copy", &[&a]);

    assert_ne!(
        wait_for_state(&c, "b", State::Alive).id,
        wait_for_state(&c, "copy", State::Alive).id
    );
    let after = wait_for_state(&a, "b", State::Alive);
    assert_eq!(
        (after.id, after.incarnation),
        (before.id, before.incarnation)
    );
    assert_eq!(counter(&b, "peermon.identities"), 0);
    for daemon in [&b, &c] {
        wait_for("the problem in the status", || {
            let status = daemon.service().status().expect("request succeeds");
            format!("{status:?}")
                .contains("copy of the state directory")
                .then_some(())
        });
    }
}
