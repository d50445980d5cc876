//! Tests of starting, reloading and stopping a daemon.

use super::*;

#[test]
fn reload_applies_reloadable_options() {
    let cluster = TestCluster::new();
    let a = cluster.start("a", &[]);
    let file = cluster.0.path().join("b.toml");
    let seeds: Vec<String> = a.addresses().iter().map(ToString::to_string).collect();
    std::fs::write(&file, "[labels]\nrack = \"r1\"\n").expect("write file");
    let mut flags = cluster.flags("b", &file);
    flags.list("join", seeds);
    let b = Daemon::start(Config::load(&flags).expect("valid input")).expect("start daemon");
    let label = |daemon: &Daemon, expected: &str| {
        wait_for(expected, || {
            let n = node(daemon, "b")?;
            (n.facts.get("label.rack") == Some(&peermon_api::FactValue::Text(expected.into())))
                .then_some(n)
        })
    };
    label(&a, "r1");

    std::fs::write(
        &file,
        "period = \"1s\"\n[labels]\nrack = \"r2\"\n[[notice]]\ntopic = \"maintenance\"\ntext = \
         \"soon\"\n[[vital]]\nmetric = \"node_load5\"\nunit = \"1/s\"\nfloor = 0.01\n",
    )
    .expect("write file");
    b.reload().expect("reload succeeds");
    let n = label(&a, "r2");
    assert_eq!(n.notices.len(), 1);
    assert_eq!(
        n.period_seconds, 0.25,
        "changing the period requires a restart"
    );

    // A syntax error is reported and changes nothing.
    std::fs::write(&file, "[labels]\nrack = 5.5.5\n").expect("write file");
    let e = b.reload().expect_err("invalid input").to_string();
    assert!(e.contains("b.toml line 2"), "{e}");

    // The same applies to an error that only the collectors detect.
    let invalid = "[labels]\nrack = \"r3\"\n[[notice]]\ntopic = \"maintenance\"\ntext = \
                   \"now\"\n[[vital]]\nmetric = \"Room\"\nunit = \"celsius\"\nfile = \
                   \"/run/room\"\n";
    std::fs::write(&file, invalid).expect("write file");
    let e = b.reload().expect_err("invalid metric name").to_string();
    assert!(e.contains("Room"), "{e}");
    assert_eq!(node(&b, "b").expect("entry exists").notices[0].text, "soon");
    label(&b, "r2");
    assert_eq!(counter(&b, "peermon.reloads"), 1);
}

#[test]
fn startup_errors_explain_cause() {
    let cluster = TestCluster::new();
    let a = cluster.start("a", &[]);
    let check = |change: &dyn Fn(&mut Config), expected: &str| {
        let mut config = cluster.config("x");
        change(&mut config);
        let e = Daemon::start(config).expect_err(expected).to_string();
        assert!(e.contains(expected), "{e}");
    };

    check(
        &|c| c.node.state_dir = cluster.state_dir("a"),
        "another daemon",
    );
    check(&|c| c.gossip.listen = a.addresses(), "--listen");
    check(
        &|c| c.node.cluster_key_file = Some(cluster.state_dir("nothing")),
        "does not exist",
    );
    check(
        &|c| c.collect.without_collectors = vec!["weather".into()],
        "weather",
    );
    check(
        &|c| {
            c.collect.sample_source = crate::config::ValueSource::Replay {
                trace: "no-such".into(),
                offset: Duration::ZERO,
            }
        },
        "cannot read trace \"no-such\"",
    );
}

#[test]
fn replay_node_runs_despite_storage_failures() {
    let cluster = TestCluster::new();
    let mut config = cluster.config("a");
    let (trace, _) = peermon_collector::replay::BUILTIN[0];
    config.collect.sample_source = crate::config::ValueSource::Replay {
        trace: trace.into(),
        offset: Duration::from_secs(3),
    };
    // Directories in place of the temporary files make writes fail, even for root.
    for name in ["incarnation", "peers"] {
        let temporary = format!(".{name}.{}.new", std::process::id());
        std::fs::create_dir_all(config.node.state_dir.join(temporary)).expect("creation succeeds");
    }
    let a = Daemon::start(config).expect("storage failures are not fatal");
    let b = cluster.start("b", &[&a]);
    let n = wait_for_state(&b, "a", State::Alive);
    assert_eq!(
        n.facts.get("source"),
        Some(&peermon_api::FactValue::Text(format!("replay {trace}")))
    );
    wait_for("a counted failure", || {
        (counter(&a, "peermon.state.failures") > 0).then_some(())
    });
}

#[test]
fn stopping_twice_unblocks_wait() {
    let cluster = TestCluster::new();
    let a = cluster.start("a", &[]);
    let stopper = a.stop_handle();
    stopper.stop();
    stopper.stop();
    a.wait();
    cluster.start("a", &[]).stop();
}
