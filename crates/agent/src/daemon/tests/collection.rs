//! Tests of how a daemon runs its collectors.

use super::*;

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
    let source = Box::new(HangingSource(Arc::clone(&gate), false));
    let b = Daemon::start_with_source(config, source).expect("start daemon");

    let events = a.service().events().expect("subscribe to events");
    wait_for("rounds are late", || {
        (counter(&b, "peermon.rounds.late") >= 8).then_some(())
    });
    assert_eq!(node(&a, "b").expect("entry exists").state, State::Alive);
    while let Next::Item(e) = events.next(Duration::ZERO) {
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
