//! Tests of joining and leaving a cluster.

use super::*;

#[test]
fn crash_leave_and_restart_update_membership() {
    let cluster = TestCluster::new();
    let a = cluster.start("a", &[]);
    let events = a.service().events().expect("subscribe to events");
    let b = cluster.start("b", &[&a]);
    let c = cluster.start("c", &[&a]);
    let first = wait_for_state(&a, "b", State::Alive).incarnation;
    wait_for_state(&a, "c", State::Alive);
    wait_for_state(&c, "b", State::Alive);

    // Dropping a daemon simulates a crash.
    drop(b);
    wait_for_state(&a, "b", State::Down);
    wait_for_state(&c, "b", State::Down);
    let placement = a
        .service()
        .best(&BestQuery {
            n: 9,
            explain: true,
            ..BestQuery::default()
        })
        .expect("request succeeds");
    assert!(
        placement.best.iter().all(|n| n.name != "b")
            && placement.left_out.iter().any(|l| l.name == "b"),
        "{placement:?}"
    );

    c.stop();
    wait_for_state(&a, "c", State::Left);

    let b = cluster.start("b", &[&a]);
    wait_for("a new incarnation of b", || {
        node(&a, "b").filter(|n| n.state == State::Alive && n.incarnation > first)
    });
    wait_for_state(&b, "a", State::Alive);

    let mut received = Vec::new();
    while let Next::Item(e) = events.next(Duration::ZERO) {
        if let peermon_api::Event::Member { name, state, .. } = e {
            received.push((name, state));
        }
    }
    for expected in [("b", State::Alive), ("b", State::Down), ("c", State::Left)] {
        assert!(
            received.iter().any(|(n, s)| (n.as_str(), *s) == expected),
            "{expected:?} is not in {received:?}"
        );
    }

    let service = a.service();
    a.stop();
    while let Next::Item(_) = events.next(Duration::ZERO) {}
    assert_eq!(events.next(Duration::ZERO), Next::Closed);
    assert!(service.ready().is_err());
}

#[test]
fn restart_rejoins_through_stored_peers() {
    let cluster = TestCluster::new();
    let a = cluster.start("a", &[]);
    let b = cluster.start("b", &[&a]);
    wait_for_state(&b, "a", State::Alive);
    b.stop();
    let b = cluster.start("b", &[]);
    wait_for_state(&b, "a", State::Alive);
}

#[test]
fn wrong_cluster_key_is_rejected_and_counted() {
    let cluster = TestCluster::new();
    let a = cluster.start("a", &[]);
    let mut config = cluster.config("outsider");
    let keys = cluster.0.path().join("other.keys");
    write_secret(&keys, &"7b".repeat(32));
    config.node.cluster_key_file = Some(keys);
    config.node.join = a.addresses().into_iter().map(Seed::Address).collect();
    let outsider = Daemon::start(config).expect("start daemon");

    let dropped = || {
        let counters = a.service().status().expect("request succeeds").counters;
        counters
            .iter()
            .filter(|(k, _)| k.starts_with("gossip.dropped."))
            .map(|(_, v)| v)
            .sum::<u64>()
    };
    wait_for("dropped packets", || (dropped() >= 3).then_some(()));
    assert_eq!(
        a.service()
            .nodes(&NodesQuery::default())
            .expect("request succeeds")
            .len(),
        1
    );
    assert_eq!(
        outsider
            .service()
            .nodes(&NodesQuery::default())
            .expect("request succeeds")
            .len(),
        1
    );
    let waiting = wait_for("the seed is shown as waiting", || {
        let s = outsider
            .service()
            .status()
            .expect("request succeeds")
            .seeds_waiting;
        (!s.is_empty()).then_some(s)
    });
    assert_eq!(
        waiting,
        a.addresses()
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
    );
}

#[test]
fn seed_names_are_resolved_and_reloadable() {
    let cluster = TestCluster::new();
    let a = cluster.start("a", &[]);
    let b = cluster.start("b", &[]);
    let file = cluster.0.path().join("c.toml");
    let seed = |daemon: &Daemon| {
        std::fs::write(
            &file,
            format!("join = [\"localhost:{}\"]\n", daemon.addresses()[0].port()),
        )
        .expect("write file");
    };
    seed(&a);
    let c = Daemon::start(Config::load(&cluster.flags("c", &file)).expect("valid input"))
        .expect("start daemon");
    wait_for_state(&c, "a", State::Alive);
    assert!(node(&c, "b").is_none());

    seed(&b);
    c.reload().expect("reload succeeds");
    wait_for_state(&a, "b", State::Alive);
}

#[test]
fn listen_only_node_is_not_listed() {
    let cluster = TestCluster::new();
    let a = cluster.start("a", &[]);
    let mut config = cluster.config("watcher");
    config.engine.listen_only = true;
    config.node.join = a.addresses().into_iter().map(Seed::Address).collect();
    let watcher = Daemon::start(config).expect("start daemon");
    wait_for_state(&watcher, "a", State::Alive);
    assert!(node(&a, "watcher").is_none() && node(&watcher, "watcher").is_none());
    wait_for("a round", || watcher.service().ready().ok());
}

#[test]
fn address_shared_by_two_nodes_is_not_handed_out() {
    let cluster = TestCluster::new();
    let a = cluster.start("a", &[]);
    let [_b, c] = ["b", "c"].map(|name| {
        let file = cluster.0.path().join(format!("{name}.toml"));
        std::fs::write(&file, "").expect("write file");
        let config = Config::load(&cluster.flags(name, &file)).expect("valid input");
        let daemon = Daemon::start(config).expect("start daemon");

        let own = daemon.addresses()[0];
        let seed = a.addresses()[0];
        let text = format!("join = ['{seed}']\ngossip.advertise = ['127.99.0.1:9', '{own}']");
        std::fs::write(&file, text).expect("write file");
        daemon.reload().expect("reload succeeds");
        wait_for_state(&a, name, State::Alive);
        daemon
    });

    for name in ["b", "c"] {
        let view = wait_for(name, || node(&a, name).filter(|n| n.addresses.len() == 1));
        assert!(view.addresses[0].starts_with("127.0.0.1:"), "{view:?}");
    }
    let invitation = a
        .runtime()
        .block_on(a.context().call(&peermon_admin::api::Invite::default()))
        .expect("create invitation");
    assert!(
        invitation
            .addresses
            .iter()
            .all(|a| a.starts_with("127.0.0.1:"))
    );

    drop(c);
    wait_for("b to be the only owner", || {
        node(&a, "b").filter(|n| n.addresses.len() == 2)
    });
}
