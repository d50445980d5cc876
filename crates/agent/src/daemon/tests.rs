//! Tests that run several daemons in one process, with loopback sockets and real collectors.

mod features;

use super::*;
use crate::config::{DefaultPaths, Seed};
use crate::testing::TempDir;
use peermon_api::{
    Aggregation, BestQuery, ChooseRequest, ClaimRequest, ClaimTerms, Error, NextEvent, NodeView,
    NodesQuery, SeriesQuery, State,
};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Timeout for reaching a state, generous enough for a loaded machine.
const TIMEOUT: Duration = Duration::from_secs(30);
const PERIOD: Duration = Duration::from_millis(250);

/// A set of daemons whose state directories share a temporary parent.
struct TestCluster(TempDir);

impl TestCluster {
    fn new() -> Self {
        TestCluster(TempDir::new())
    }

    fn state_dir(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Returns a loopback-only configuration with the shared cluster key.
    fn config(&self, name: &str) -> Config {
        let dir = self.state_dir(name);
        let paths = DefaultPaths {
            config: dir.join("peermon.toml"),
            socket: dir.join("socket"),
            state_dir: dir,
        };
        let mut config = Config::defaults(&paths);
        config.node.name = Some(name.parse().expect("valid name"));
        config.engine.period = PERIOD;
        config.gossip.listen = vec!["127.0.0.1:0".parse().expect("valid address")];
        config.engine.discovery = false;
        // Results must not depend on the health of the test host.
        config.probes.without = vec!["all".into()];
        config.node.cluster_key_file = Some(self.key_file());
        config
    }

    /// Returns the settings of `config` as overrides, for tests that reload `file`.
    fn flags(&self, name: &str, file: &Path) -> crate::Overrides {
        let mut flags = crate::Overrides::default();
        flags.config = Some(file.into());
        flags
            .set("name", name)
            .set("state_dir", self.state_dir(name).display().to_string())
            .set("cluster_key_file", self.key_file().display().to_string())
            .set("period", "250ms")
            .set("discovery.enabled", "false")
            .list("gossip.listen", ["127.0.0.1:0"])
            .list("probes.without", ["all"]);
        flags
    }

    fn key_file(&self) -> PathBuf {
        let path = self.0.path().join("cluster.keys");
        if !path.exists() {
            write_secret(&path, &"5a".repeat(32));
        }
        path
    }

    fn start(&self, name: &str, seeds: &[&Daemon]) -> Daemon {
        let mut config = self.config(name);
        config.node.join = seeds
            .iter()
            .flat_map(|daemon| daemon.addresses())
            .map(Seed::Address)
            .collect();
        Daemon::start(config).expect(name)
    }
}

fn write_secret(path: &Path, text: &str) {
    use std::os::unix::fs::PermissionsExt;
    std::fs::write(path, text).expect("write file");
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600))
        .expect("set permissions");
}

/// Calls `poll` until it returns `Some`. Panics after [`TIMEOUT`].
fn wait_for<T>(description: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(t) = poll() {
            return t;
        }
        assert!(
            Instant::now() < deadline,
            "timed out after {TIMEOUT:?} waiting for: {description}"
        );
        std::thread::sleep(Duration::from_millis(10));
    }
}

fn node(daemon: &Daemon, name: &str) -> Option<NodeView> {
    daemon
        .service()
        .nodes(&NodesQuery {
            all: true,
            ..NodesQuery::default()
        })
        .expect("request succeeds")
        .into_iter()
        .find(|n| n.name == name)
}

/// Waits until `daemon` reports the named node in `state`.
fn wait_for_state(daemon: &Daemon, name: &str, state: State) -> NodeView {
    wait_for(&format!("{name} is {state:?}"), || {
        node(daemon, name).filter(|n| n.state == state)
    })
}

fn counter(daemon: &Daemon, name: &str) -> u64 {
    daemon
        .service()
        .status()
        .expect("request succeeds")
        .counters
        .get(name)
        .copied()
        .unwrap_or(0)
}

#[test]
fn daemons_form_cluster_and_serve_requests() {
    let cluster = TestCluster::new();
    let a = cluster.start("a", &[]);
    let b = cluster.start("b", &[&a]);
    let c = cluster.start("c", &[&a]);

    for daemon in [&a, &b, &c] {
        for name in ["a", "b", "c"] {
            let n = wait_for(name, || {
                node(daemon, name)
                    .filter(|n| n.state == State::Alive && n.vitals.contains_key("cpu.busy"))
            });
            assert!(
                n.facts.contains_key("cpu.threads") && n.facts.contains_key("mem.total"),
                "{:?}",
                n.facts
            );
            assert!(n.age_seconds.expect("a row was received") < TIMEOUT.as_secs_f64());
        }

        let best = wait_for("three eligible nodes", || {
            let q = BestQuery {
                n: 10,
                explain: true,
                ..BestQuery::default()
            };
            let response = daemon.service().best(&q).expect("request succeeds");
            (response.best.len() == 3
                || response
                    .left_out
                    .iter()
                    .any(|l| l.reason.contains("system")))
            .then_some(response)
        });
        assert!(
            best.best
                .iter()
                .all(|n| n.address == "127.0.0.1" && n.score > 0.0),
            "{best:?}"
        );

        let status = wait_for("status", || {
            Some(daemon.service().status().expect("request succeeds"))
                .filter(|s| s.links.len() == 2)
        });
        assert_eq!(status.nodes["alive"], 3);
        assert_eq!(status.listen.len(), 1);
        assert!(status.resident_bytes.is_some() && !status.collectors.is_empty());
        assert!(
            status.counters["peermon.loop.iterations"] > 0
                && status.counters.contains_key("gossip.dropped.replayed")
        );
        daemon.service().ready().expect("ready");
        for name in [
            "up",
            "load.1",
            "cpu.threads",
            "peermon_loop_delay_seconds",
            "peermon_loop_iterations_total",
            "peermon_history_rows",
            "peermon_daemon_links",
        ] {
            wait_for(name, || daemon.latest(name));
        }
    }

    assert!(a.service().node("b").expect("entry exists").name == "b");
    assert!(matches!(
        a.service().node("missing"),
        Err(Error::NotFound(_))
    ));
    assert!(
        a.shared
            .registry
            .find("peermon_gossip_rx_bytes_total")
            .is_some()
    );
}

#[test]
fn reports_device_statistics() {
    let cluster = TestCluster::new();
    let a = cluster.start("a", &[]);
    let last_read = || {
        a.shared
            .samples_wanted_until
            .load(std::sync::atomic::Ordering::Relaxed)
    };
    let before = last_read();
    a.report::<peermon_api::ProcessesResponse>();
    assert_eq!(
        last_read(),
        before,
        "listing processes should not count as reading samples"
    );

    let devices = wait_for("per-CPU usage", || {
        let devices = a.report::<peermon_api::DeviceStats>();
        let complete = devices
            .cpus
            .iter()
            .any(|c| c.busy.is_some() && c.system.is_some() && c.iowait.is_some());
        (complete && !devices.name.is_empty()).then_some(devices)
    });
    assert!(
        last_read() > before,
        "listing devices should count as reading samples"
    );

    let stat = std::fs::read_to_string("/proc/stat").expect("/proc is mounted");
    let cpus = stat
        .lines()
        .filter(|l| l.starts_with("cpu") && !l.starts_with("cpu "))
        .count();
    assert_eq!((devices.name.as_str(), devices.cpus.len()), ("a", cpus));
    assert!(devices.age_seconds >= 0.0 && devices.age_seconds < TIMEOUT.as_secs_f64());
    let total = devices.memory.total.expect("value is present");
    let available = devices.memory.available.expect("value is present");
    assert!(
        available > 0 && available < total && devices.memory.cached.is_some(),
        "{:?}",
        devices.memory
    );
    let lo = devices
        .interfaces
        .iter()
        .find(|i| i.name == "lo")
        .expect("loopback interface exists");
    assert!(
        lo.received.is_some()
            && lo.sent.is_some()
            && lo.drops.is_some()
            && lo.received_bytes.is_some(),
        "{lo:?}"
    );
    assert!(
        devices
            .file_systems
            .iter()
            .all(|f| f.mountpoint.starts_with('/') && !f.kind.is_empty()),
        "{:?}",
        devices.file_systems
    );
}

#[test]
fn exceeding_cpu_budget_throttles_collectors() {
    let cluster = TestCluster::new();
    let mut config = cluster.config("a");
    // This budget is impossible to meet.
    config.collect.cpu_budget = Some(1e-6);
    let a = Daemon::start(config).expect("a");

    let status = || a.service().status().expect("request succeeds");
    let throttled = wait_for("throttling", || {
        // Read the samples, so that the longer idle interval does not apply.
        a.service().latest();
        Some(status()).filter(|s| s.budget.slowdown > 1.0)
    });
    assert!(
        throttled
            .budget
            .reason
            .as_deref()
            .is_some_and(|w| w.contains("uptime") && !w.contains("raid")),
        "{:?}",
        throttled.budget
    );
    let interval = |s: &peermon_api::Status, name: &str| {
        s.collectors
            .iter()
            .find(|c| c.name == name)
            .expect("collector is enabled")
            .interval_seconds
    };

    let throttled = wait_for("longer collector intervals", || {
        a.service().latest();
        let slowed = PERIOD.as_secs_f64() * 2.0..=PERIOD.as_secs_f64() * 16.0;
        Some(status()).filter(|s| slowed.contains(&interval(s, "uptime")))
    });
    assert_eq!(interval(&throttled, "cpu"), PERIOD.as_secs_f64());
    assert!(a.latest("peermon_daemon_slowdown").is_some_and(|s| s > 1.0));
    assert_eq!(
        a.latest("peermon_daemon_cpu_budget_ratio"),
        throttled.budget.cpu_ratio
    );
}

#[test]
fn collisions_are_counted_and_shown_for_a_while() {
    let cluster = TestCluster::new();
    let a = cluster.start("a", &[]);
    a.service().report_collisions(2, "a.b");
    assert!(a.context().problems()["metrics"].contains("a.b"));
    let count = wait_for("the counter", || {
        a.latest("peermon_metrics_collisions_total")
    });
    assert_eq!(count, 2.0);

    let later = crate::clock::now() + Duration::from_mins(2);
    a.shared.collisions.expire(&a.shared, later);
    assert!(!a.context().problems().contains_key("metrics"));
}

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
    while let NextEvent::Event(e) = events.next(Duration::ZERO) {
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
    while let NextEvent::Event(_) = events.next(Duration::ZERO) {}
    assert_eq!(events.next(Duration::ZERO), NextEvent::Closed);
    assert!(service.ready().is_err());
}

#[test]
fn snapshot_is_updated_before_event_is_sent() {
    let cluster = TestCluster::new();
    let a = cluster.start("a", &[]);
    let events = a.service().events().expect("subscribe to events");
    let mut b = Some(cluster.start("b", &[&a]));

    let deadline = Instant::now() + TIMEOUT;
    let mut received = Vec::new();
    while received.last() != Some(&State::Down) {
        assert!(
            Instant::now() < deadline,
            "no down event for b; received {received:?}"
        );
        match events.next(Duration::from_millis(100)) {
            NextEvent::Event(peermon_api::Event::Member { name, state, .. }) if name == "b" => {
                let found = node(&a, "b").expect("entry exists").state;
                let rank = |s| {
                    [State::Alive, State::Suspect, State::Down]
                        .iter()
                        .position(|candidate| *candidate == s)
                };
                assert!(
                    rank(found) >= rank(state),
                    "event has {state:?}, snapshot has {found:?}"
                );
                received.push(state);
                // Dropping a daemon simulates a crash.
                b = None;
            }
            _ => {}
        }
    }
    assert!(b.is_none() && received.len() >= 2, "{received:?}");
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

/// A source that blocks on the mutex in every round after the first.
struct HangingSource(Arc<std::sync::Mutex<()>>, bool);

impl peermon_collector::Source for HangingSource {
    fn round(&mut self, _: peermon_model::Instant) -> peermon_model::Samples {
        if std::mem::replace(&mut self.1, true) {
            drop(self.0.lock());
        }
        peermon_model::Samples::default()
    }

    fn facts(&mut self) -> peermon_model::Facts {
        peermon_model::Facts::default()
    }
}

#[test]
fn node_stays_alive_when_collectors_hang() {
    let cluster = TestCluster::new();
    let a = cluster.start("a", &[]);
    let gate = Arc::new(std::sync::Mutex::new(()));
    let guard = gate.lock().expect("not poisoned");
    let mut config = cluster.config("b");
    config.node.join = a.addresses().into_iter().map(Seed::Address).collect();
    let started = event_loop::start(
        config,
        Box::new(HangingSource(Arc::clone(&gate), false)),
        Default::default(),
    )
    .expect("start daemon");
    let b = Daemon::launch(started).expect("start threads");

    let events = a.service().events().expect("subscribe to events");
    wait_for("rounds are late", || {
        (counter(&b, "peermon.rounds.late") >= 8).then_some(())
    });
    assert_eq!(node(&a, "b").expect("entry exists").state, State::Alive);
    while let NextEvent::Event(e) = events.next(Duration::ZERO) {
        let bad = matches!(
            &e,
            peermon_api::Event::Member { name, state: State::Suspect | State::Down, .. }
                if name == "b"
        );
        assert!(!bad, "{e:?}");
    }
    let status = b.service().status().expect("request succeeds");
    assert!(
        status.collectors[0]
            .failure
            .as_ref()
            .is_some_and(|f| f.contains("timed out")),
        "{:?}",
        status.collectors
    );

    drop(guard);
    wait_for("collectors to recover", || {
        b.service()
            .status()
            .expect("request succeeds")
            .collectors
            .is_empty()
            .then_some(())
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

#[test]
fn announcements_propagate_and_expire() {
    let cluster = TestCluster::new();
    let a = cluster.start("a", &[]);
    let b = cluster.start("b", &[&a]);
    let announce = |text: &str, seconds: f64| {
        b.call(&peermon_api::Announcement {
            topic: "dns.keeper".into(),
            text: text.into(),
            seconds,
        })
    };
    let texts = |daemon: &Daemon| {
        node(daemon, "b").map(|n| n.notices.into_iter().map(|n| n.text).collect::<Vec<_>>())
    };

    for text in ["one", "two", "three", "four"] {
        announce(text, 60.0).expect("announced");
    }
    assert_eq!(
        announce("five", 60.0)
            .expect_err("the limit is four")
            .status(),
        429
    );
    assert_eq!(announce("one", 60.0).expect("renewed").len(), 4);
    announce("two", 0.0).expect("withdraw notice");
    announce("three", 0.01).expect("shorten lease");
    wait_for("remaining notices", || {
        texts(&a).filter(|t| *t == ["four", "one"])
    });

    for (topic, text, seconds) in [
        ("", "x", 1.0),
        ("t", &*"x".repeat(81), 1.0),
        ("t", "a\nb", 1.0),
        ("t", "x", -1.0),
        ("t", "x", f64::NAN),
    ] {
        let invalid = peermon_api::Announcement {
            topic: topic.into(),
            text: text.into(),
            seconds,
        };
        assert_eq!(
            b.call(&invalid).expect_err("invalid input").status(),
            400,
            "{invalid:?}"
        );
    }
}

#[test]
fn claims_propagate_until_cancelled_or_expired() {
    let cluster = TestCluster::new();
    let a = cluster.start("a", &[]);
    let b = cluster.start("b", &[&a]);
    let c = cluster.start("c", &[&a]);
    for daemon in [&a, &b, &c] {
        ["a", "b", "c"]
            .iter()
            .for_each(|n| drop(wait_for_state(daemon, n, State::Alive)));
    }
    let request = |node: &str, seconds: f64| ClaimRequest {
        node: Some(node.into()),
        claim: ClaimTerms {
            cpus: Some(2.0),
            seconds: Some(seconds),
            ..ClaimTerms::default()
        },
        ..ClaimRequest::default()
    };
    let claims = |daemon: &Daemon| daemon.service().claims().expect("request succeeds");
    let wait_for_claims = |daemon: &Daemon, n: usize| {
        wait_for("expected number of claims", || {
            Some(claims(daemon)).filter(|c| c.len() == n)
        })
    };

    let created = a.call(&request("c", 300.0)).expect("create claim");
    assert_eq!(
        (
            created.node.as_str(),
            created.by.as_deref(),
            created.own,
            created.cpus
        ),
        ("c", Some("a"), true, 2.0)
    );
    // The claim is visible immediately on the daemon that created it.
    assert_eq!(claims(&a).len(), 1);
    for daemon in [&b, &c] {
        let remote = wait_for_claims(daemon, 1).remove(0);
        assert_eq!(
            (remote.node.as_str(), remote.by.as_deref(), remote.own),
            ("c", Some("a"), false)
        );
        assert!(
            remote.age_seconds < 10.0 && (280.0..=300.0).contains(&remote.left_seconds),
            "{remote:?}"
        );
    }

    // Only the owner can cancel or renew a claim.
    assert_eq!(
        b.call(&peermon_api::CancelClaim {
            number: created.number
        })
        .expect_err("not the owner")
        .status(),
        404
    );
    let renewal = |seconds: f64| ClaimRequest {
        number: Some(created.number),
        claim: ClaimTerms {
            seconds: Some(seconds),
            ..ClaimTerms::default()
        },
        ..ClaimRequest::default()
    };
    assert_eq!(
        b.call(&renewal(10.0)).expect_err("not the owner").status(),
        404
    );
    assert_eq!(a.call(&renewal(500.0)).expect("renewed").cpus, 2.0);
    wait_for("renewal to reach b", || {
        claims(&b)
            .first()
            .filter(|c| c.left_seconds > 400.0)
            .map(drop)
    });

    assert_eq!(
        a.call(&peermon_api::CancelClaim {
            number: created.number
        })
        .expect("cancelled")
        .node,
        "c"
    );
    assert_eq!(claims(&a).len(), 0);
    wait_for_claims(&b, 0);

    // A claim that is not cancelled expires.
    b.call(&request("a", 1.0)).expect("create claim");
    wait_for_claims(&c, 1);
    wait_for_claims(&c, 0);

    for (invalid, status) in [
        (request("missing", 5.0), 404),
        (request("c", 0.0), 400),
        (request("c", 1e9), 400),
        (ClaimRequest::default(), 400),
        (
            ClaimRequest {
                node: Some("c".into()),
                ..renewal(5.0)
            },
            400,
        ),
        (
            ClaimRequest {
                claim: ClaimTerms {
                    cpus: Some(-1.0),
                    ..ClaimTerms::default()
                },
                ..request("c", 5.0)
            },
            400,
        ),
    ] {
        assert_eq!(
            a.call(&invalid).expect_err("invalid input").status(),
            status,
            "{invalid:?}"
        );
    }
}

#[test]
fn concurrent_placements_choose_different_nodes() {
    let cluster = TestCluster::new();
    let a = cluster.start("a", &[]);
    let _b = cluster.start("b", &[&a]);
    let _c = cluster.start("c", &[&a]);
    wait_for("all nodes eligible", || {
        let query = BestQuery {
            n: 3,
            ..BestQuery::default()
        };
        Some(a.service().best(&query).expect("request succeeds").best).filter(|b| b.len() == 3)
    });

    // All three daemons report the same host. A huge claim outweighs its actual load.
    let choose = || {
        let request = ChooseRequest {
            claim: ClaimTerms {
                cpus: Some(500.0),
                ..ClaimTerms::default()
            },
            ..ChooseRequest::default()
        };
        let response = a.call(&request).expect("placement succeeds");
        assert_eq!((response.best.len(), response.claims.len()), (1, 1));
        assert_eq!(response.claims[0].node, response.best[0].name);
        response.best[0].name.clone()
    };
    let mut chosen: Vec<String> = std::thread::scope(|s| {
        let threads: Vec<_> = (0..3).map(|_| s.spawn(choose)).collect();
        threads
            .into_iter()
            .map(|t| t.join().expect("join thread"))
            .collect()
    });
    chosen.sort();
    assert_eq!(chosen, ["a", "b", "c"]);

    let explained = a
        .service()
        .best(&BestQuery {
            n: 3,
            explain: true,
            ..BestQuery::default()
        })
        .expect("request succeeds");
    let mentions_claims = |reasons: &[String]| {
        reasons
            .iter()
            .any(|r| r.contains("reserved by claims") && r.contains("CPU"))
    };
    assert!(
        explained.best.iter().all(|b| mentions_claims(&b.reasons)),
        "{explained:?}"
    );

    // `max_nodes` limits how many of the results are claimed.
    let limited = ChooseRequest {
        query: BestQuery {
            n: 3,
            ..BestQuery::default()
        },
        max_nodes: Some(2),
        ..ChooseRequest::default()
    };
    let response = a.call(&limited).expect("placement succeeds");
    assert_eq!((response.best.len(), response.claims.len()), (3, 2));

    // An empty result is not an error and creates no claims.
    let unsatisfiable = ChooseRequest {
        query: BestQuery {
            cpus: Some(1_000_000),
            ..BestQuery::default()
        },
        ..ChooseRequest::default()
    };
    assert_eq!(a.call(&unsatisfiable).expect("request succeeds").best, []);
    assert_eq!(a.service().claims().expect("request succeeds").len(), 5);
}

#[test]
fn concurrent_placements_across_daemons_spread_out() {
    const ROUNDS: usize = 3;
    let cluster = TestCluster::new();
    let first = cluster.start("a", &[]);
    let mut daemons: Vec<Daemon> = ["b", "c", "d", "e"]
        .iter()
        .map(|n| cluster.start(n, &[&first]))
        .collect();
    daemons.push(first);
    for daemon in &daemons {
        wait_for("all nodes eligible", || {
            let query = BestQuery {
                n: 5,
                ..BestQuery::default()
            };
            Some(
                daemon
                    .service()
                    .best(&query)
                    .expect("request succeeds")
                    .best,
            )
            .filter(|b| b.len() == 5)
        });
    }

    let mut used = 0;
    for _ in 0..ROUNDS {
        let start = std::sync::Barrier::new(daemons.len());
        let choose = |daemon: &Daemon| {
            let terms = ClaimTerms {
                cpus: Some(500.0),
                ..ClaimTerms::default()
            };
            start.wait();
            daemon
                .call(&ChooseRequest {
                    claim: terms,
                    ..ChooseRequest::default()
                })
                .expect("placement succeeds")
        };
        let responses: Vec<_> = std::thread::scope(|s| {
            let threads: Vec<_> = daemons
                .iter()
                .map(|daemon| s.spawn(|| choose(daemon)))
                .collect();
            threads
                .into_iter()
                .map(|t| t.join().expect("join thread"))
                .collect()
        });

        let nodes: std::collections::BTreeSet<_> =
            responses.iter().map(|a| a.best[0].name.clone()).collect();
        used += nodes.len();
        for (daemon, response) in daemons.iter().zip(&responses) {
            assert_eq!((response.claims.len(), response.claims[0].own), (1, true));
            assert!(
                response.claims[0].left_seconds > 50.0,
                "the bid should have become a claim: {response:?}"
            );
            daemon
                .call(&peermon_api::CancelClaim {
                    number: response.claims[0].number,
                })
                .expect("cancelled");
        }
        for daemon in &daemons {
            wait_for("no claims", || {
                Some(()).filter(|()| {
                    daemon
                        .service()
                        .claims()
                        .expect("request succeeds")
                        .is_empty()
                })
            });
        }
    }

    // If all bids arrive in time, the total is 15. Random choices would average about 10.
    assert!(
        used >= 13,
        "{used} nodes of {} were used",
        ROUNDS * daemons.len()
    );
}

#[test]
fn series_returns_history() {
    let cluster = TestCluster::new();
    let a = cluster.start("a", &[]);
    let b = cluster.start("b", &[&a]);
    let query_series = |node: &[&str], metric: &[&str], seconds: f64, points: Option<usize>| {
        let query = SeriesQuery {
            node: node.iter().map(|n| (*n).to_string()).collect(),
            metric: metric.iter().map(|n| (*n).to_string()).collect(),
            seconds,
            points,
            aggregate: Aggregation::Last,
        };
        b.service().series(&query)
    };

    let both = wait_for("ten values of both nodes", || {
        let response =
            query_series(&[], &["mem.available", "cpu.busy"], 5.0, None).expect("request succeeds");
        let known = |v: &[Option<f64>]| v.iter().flatten().count();
        (response.series.len() == 4 && response.series.iter().all(|s| known(&s.values) >= 10))
            .then_some(response)
    });
    assert_eq!(
        (both.step_seconds, both.retention_seconds),
        (PERIOD.as_secs_f64(), 3600.0)
    );
    let order: Vec<_> = both
        .series
        .iter()
        .map(|s| (s.node.as_str(), s.metric.as_str(), s.values.len()))
        .collect();
    assert_eq!(
        order,
        [
            ("a", "mem.available", 20),
            ("a", "cpu.busy", 20),
            ("b", "mem.available", 20),
            ("b", "cpu.busy", 20)
        ]
    );

    // The latest point matches the snapshot to four significant digits.
    let shown = wait_for("the same value in both", || {
        let now = query_series(&["a"], &["mem.available"], 5.0, Some(1))
            .expect("request succeeds")
            .series[0]
            .values[0];
        let table = node(&b, "a").expect("entry exists").vitals["mem.available"];
        now.filter(|v| (v / table - 1.0).abs() < 1e-3)
    });
    assert!(shown > 0.0);
    assert!(counter(&b, "history.rows") >= 10 && counter(&b, "history.bytes") > 0);

    for (node, metric, seconds, points, expected) in [
        (&["z"][..], &["load.1"][..], 5.0, None, "z"),
        (&[], &[], 5.0, None, "specify a metric"),
        (
            &[],
            &["load.9"],
            5.0,
            None,
            "unknown vital \"load.9\"; available vitals: cpu.busy",
        ),
        (&[], &["load.1"], 3601.0, None, "sparklines.retention"),
        (&[], &["load.1"], f64::NAN, None, "time range must"),
        (&[], &["load.1"], 5.0, Some(51), "points must be"),
        (&[], &["load.1"; 3], 3600.0, Some(10_001), "points must be"),
    ] {
        let error = query_series(node, metric, seconds, points)
            .expect_err(expected)
            .to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn health_lists_only_other_nodes_as_peers() {
    let cluster = TestCluster::new();
    let a = cluster.start("a", &[]);
    let _b = cluster.start("b", &[&a]);
    wait_for_state(&a, "b", State::Alive);

    let peers = a.report::<peermon_api::HealthResponse>().peers;
    assert_eq!(peers.iter().map(|p| &p.name).collect::<Vec<_>>(), ["b"]);
}

#[test]
fn events_carry_time_of_observation() {
    let cluster = TestCluster::new();
    let a = cluster.start("a", &[]);
    let events = a.service().events().expect("subscribe to events");
    let before = clock::unix_millis();
    let _b = cluster.start("b", &[&a]);
    wait_for_state(&a, "b", State::Alive);
    let after = clock::unix_millis();

    let time = wait_for("an event for b", || match events.next(PERIOD) {
        NextEvent::Event(peermon_api::Event::Member { name, time_ms, .. }) if name == "b" => {
            Some(time_ms)
        }
        _ => None,
    });
    assert!((before..=after).contains(&time));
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

#[test]
fn host_root_selects_the_monitored_host() {
    let cluster = TestCluster::new();
    let mut config = cluster.config("a");
    config.collect.host_root = cluster.0.path().join("host");
    assert!(Daemon::start(config.clone()).is_err(), "nothing is mounted");

    for (file, text) in [
        ("proc/stat", "cpu0 1 0 1 1"),
        ("proc/loadavg", "0 0 0 1/1 1"),
        ("etc/hostname", "outside"),
    ] {
        let path = config.collect.host_root.join(file);
        std::fs::create_dir_all(path.parent().expect("has a parent")).expect("create directory");
        std::fs::write(path, text).expect("write file");
    }
    config.node.name = None;
    let daemon = Daemon::start(config).expect("daemon starts");
    let view = wait_for("the host's load", || {
        node(&daemon, "outside").filter(|view| view.vitals.contains_key("load.1"))
    });
    assert!(
        !view.facts.contains_key("mem.total"),
        "the host has no meminfo"
    );
    daemon.stop();
}

impl Daemon {
    /// Returns the latest value of a series of the metric with this name or alias.
    fn latest(&self, name: &str) -> Option<f64> {
        let selector = peermon_model::Selector::named(name);
        let mut points = self.service().latest().into_iter();
        Some(points.find(|p| selector.matches(&p.series.key))?.value)
    }

    fn call<R: peermon_api::Call>(&self, request: &R) -> Result<R::Response, Error> {
        self.runtime().block_on(self.context().call(request))
    }

    fn report<T: peermon_api::Report>(&self) -> T {
        self.call(&T::Local::default()).expect("request succeeds")
    }
}
