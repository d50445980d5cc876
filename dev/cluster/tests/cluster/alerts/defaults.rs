//! Every default rule is quiet without its fault, and fires with it. The rules are unchanged.

use crate::harness::{OWNER, STANDBY, Sim, pass, run};
use peermon_alert::{CompiledRule, default_rules, preview};
use peermon_collector::{COLLECTORS, FileSystemSize, Root, Round, Setup};
use peermon_faults::{Fault, kinds};
use peermon_model::{Instant, LabelSet, NodeId, Sample, Snapshot, Timestamp};
use peermon_promql::{FixedBudget, MemoryStorage};
use peermon_sources::api::AddSource;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Declares one test for each rule, named like it, and the test that no rule is missing.
macro_rules! cases {
    ($($(#[$attribute:meta])* $rule:ident: $check:ident($($argument:expr),*);)*) => {
        $(#[test]
        $(#[$attribute])*
        fn $rule() {
            $check(&stringify!($rule).replace('_', "-"), $($argument),*);
        })*

        #[test]
        fn every_default_rule_has_a_case() {
            let cases = BTreeSet::from([$(stringify!($rule).replace('_', "-")),*]);
            assert_eq!(cases, default_rules().into_keys().collect());
        }
    };
}

cases! {
    node_down: in_cluster(async |sim| sim.crash(STANDBY));
    #[ignore = "system: slow simulation"]
    zone_unreachable: in_cluster(async |sim| {
        sim.host(STANDBY).options = &[("zone", "annex")];
        sim.restart(STANDBY).await;
        pass(30).await;
        sim.crash(STANDBY);
    });
    node_stopped: in_cluster(async |sim| sim.stop(STANDBY).await);
    #[ignore = "system: slow simulation"]
    node_overdue: in_cluster(async |sim| sim.stop(STANDBY).await);
    #[ignore = "system: slow simulation"]
    node_absent: in_cluster(async |sim| {
        sim.host(STANDBY).is_ephemeral = true;
        sim.restart(STANDBY).await;
        pass(5).await;
        sim.stop(STANDBY).await;
        pass(5).await;
        // The week passes quickly while all daemons are frozen.
        for (is_suspended, seconds) in [(true, 7 * 86_400), (false, 0)] {
            for host in sim.hosts() {
                sim.set_conditions(host, |conditions| {
                    conditions.is_suspended = is_suspended;
                    conditions.disk_hangs = is_suspended;
                });
            }
            pass(seconds).await;
        }
    });
    node_isolated: in_cluster(async |sim| sim.partition(&[STANDBY]));
    clock_skew: in_cluster(async |sim| sim.set_clock_error(STANDBY, 30));
    probe_failing: in_cluster(async |sim| sim.set_resolver_failing(0..1, true));
    monitoring_problem: in_cluster(async |sim| {
        sim.set_conditions(OWNER, |conditions| conditions.is_disk_full = true);
    });
    target_down: in_cluster(async |sim| {
        sim.receiver().missing_url = Some(EXPORTER.into());
        let source = json!({"name": "app", "kind": "prometheus", "target": EXPORTER});
        let source = serde_json::from_value(source).expect("a source");
        sim.administer(AddSource { source, replace: false }).await;
    });

    filesystem_full: on_host(&["filesystems"], |host| host.mount("rw", host.pick(500, 10)));
    filesystem_filling: on_host(&["filesystems"], |host| host.mount("rw", 190 - host.minutes / 4));
    filesystem_read_only: on_host(&["filesystems"], |host| host.mount(host.pick("rw", "ro"), 500));
    oom_kill: on_host(&["memory"], |host| {
        host.write("proc/meminfo", "MemTotal: 900 kB\nMemFree: 1 kB\nMemAvailable: 1 kB");
        host.write("proc/vmstat", host.pick("oom_kill 7", "oom_kill 8"));
    });
    memory_pressure: on_host(&["pressure"], |host| {
        let stall = format!("avg10=0.00 avg60=0.00 avg300=0.00 total={}", host.minutes * 30_000_000);
        host.write("proc/pressure/memory", format!("some {stall}\nfull {stall}"));
    });
    raid_degraded: on_host(&["raid"], |host| {
        let disks = host.pick("[2/2] [UU]", "[2/1] [U_]");
        host.write("proc/mdstat", format!("md0 : active raid1 sda1[0]\n  1024 blocks {disks}"));
    });
    ecc_corrected: on_host(&["edac"], |host| host.count_memory_errors(host.minutes, 0));
    hardware_fault: on_host(&["edac"], |host| host.count_memory_errors(0, host.pick(0, 1)));
    hardware_warning: on_host(&["edac"], |host| {
        let worn = Fault::new(&kinds::DRIVE_WORN, "sda", "drive sda is worn", "");
        host.setup.faults.observe(&[worn.kind], host.pick(vec![], vec![worn]), |_| false);
    });
    overheating: on_host(&["temperature", "sensors"], |host| {
        host.write("sys/class/hwmon/hwmon0/name", "chip");
        host.write("sys/class/hwmon/hwmon0/temp1_crit", 85_000);
        host.write("sys/class/hwmon/hwmon0/temp1_input", host.pick(80_000, 86_000));
    });
    nic_errors: on_host(&["net"], |host| {
        let errors = host.minutes * 100;
        host.write("proc/net/dev", format!("a\nb\n eth0: 1 1 {errors} 0 0 0 0 0 1 1 0 0 0 0 0 0"));
    });
    container_unhealthy: on_host(&["workloads"], |host| {
        host.run_container(host.pick("healthy", "unhealthy"));
    });
    unit_failed: on_host(&["systemd"], |host| {
        host.report("node_systemd_unit_state", &["a.service", "failed", "simple"], host.pick(0, 1));
    });
    restart_loop: on_host(&["systemd"], |host| {
        host.report("node_systemd_service_restart_total", &["a.service"], host.minutes);
    });
}

const EXPORTER: &str = "http://10.0.1.3/metrics";
/// The minutes before a host's fault, and in total. The longest rule needs three and a half hours.
const HEALTHY_MINUTES: u64 = 20;
const MINUTES: u64 = 240;
const ATTEMPTS_MAX: usize = 100;

/// Checks that whole daemons notify the receiver of a fault within a minute of the rule's `for`.
fn in_cluster(rule: &str, inject: impl AsyncFnOnce(&Sim) + Send) {
    run(3, async |sim| {
        let definition = &default_rules()[rule];
        sim.apply(json!({"rules": {rule: definition}})).await;
        pass(10).await;
        assert_eq!(sim.list(OWNER).await.alerts, []);

        inject(&sim).await;
        pass(definition.for_duration.get().as_secs() + 60).await;
        let told = sim.told_firing();
        assert_eq!(
            told.iter().filter(|key| key.starts_with(rule)).count(),
            1,
            "{told:?}"
        );
    });
}

/// Checks a rule against what the named collectors read from the files that `update` writes every minute.
fn on_host(rule: &str, names: &[&str], update: fn(&mut Host)) {
    let mut host = Host::new();
    update(&mut host);
    let entries = COLLECTORS
        .iter()
        .filter(|entry| names.contains(&entry.name));
    let mut collectors = Vec::from_iter(entries.map(|entry| (entry.make)(&host.setup)));

    let mut series = BTreeMap::<LabelSet, Vec<Option<f64>>>::new();
    let mut now = Instant::ZERO;
    for minute in 0..MINUTES {
        host.minutes = minute.saturating_sub(HEALTHY_MINUTES);
        // On a loaded machine, `statfs` can miss its round.
        for _ in 0..ATTEMPTS_MAX {
            now += Duration::from_mins(1);
            host.samples = host.setup.faults.samples(now);
            update(&mut host);
            let round = Round::new(now, &host.setup);
            let result = collectors
                .iter_mut()
                .try_for_each(|collector| collector.collect(&round, &mut host.samples));
            let has_size = |sample: &Sample| sample.metric.name == "node_filesystem_size_bytes";
            if !names.contains(&"filesystems") || host.samples.iter().any(has_size) {
                result.expect("valid files");
                break;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        for sample in &host.samples {
            let values = series.entry(labels(sample)).or_default();
            values.resize(minute as usize, None);
            values.push(Some(sample.value));
        }
    }

    let mut storage = MemoryStorage::default();
    for (labels, values) in &series {
        storage.load(labels.clone(), 60_000, values);
    }
    let rule = CompiledRule::new(rule, &default_rules()[rule]).expect("a valid rule");
    let table = Snapshot::empty(NodeId([0; 32]));
    let at = |minute| Timestamp(0) + Duration::from_mins(minute);
    let episodes = preview::over_storage(
        &rule,
        &table,
        &storage,
        &FixedBudget::default(),
        (0..MINUTES).map(at),
    )
    .expect("a valid query");
    assert_eq!(episodes.len(), 1, "{:?}", series.keys());
    assert!(episodes[0].fired > at(HEALTHY_MINUTES), "{episodes:?}");
    assert!(!format!("{episodes:?}").contains("<error"), "{episodes:?}");
}

fn labels(sample: &Sample) -> LabelSet {
    let own = sample
        .metric
        .labels
        .iter()
        .filter_map(|name| Some((&**name, sample.label(name)?)));
    own.chain([
        ("__name__", &*sample.metric.name),
        ("instance", "n1"),
        ("job", "node"),
    ])
    .collect()
}

/// A machine that consists of the files that a case writes.
struct Host {
    directory: tempfile::TempDir,
    setup: Setup,
    /// For how long it has had the fault.
    minutes: u64,
    samples: Vec<Sample>,
}

impl Host {
    fn new() -> Host {
        let directory = tempfile::tempdir().expect("a directory");
        let free = directory.path().join("free");
        let root = Root::at(directory.path(), move |_| {
            let free = std::fs::read_to_string(&free)?
                .trim()
                .parse()
                .map_err(std::io::Error::other)?;
            Ok(FileSystemSize {
                size: 1000,
                free,
                available: free,
                files: 100,
                files_free: 90,
                read_only: false,
            })
        });
        Host {
            directory,
            setup: Setup::new(&root, []),
            minutes: 0,
            samples: Vec::new(),
        }
    }

    fn pick<T>(&self, healthy: T, faulty: T) -> T {
        if self.minutes == 0 { healthy } else { faulty }
    }

    fn write(&self, file: &str, text: impl std::fmt::Display) {
        let path = self.directory.path().join(file);
        std::fs::create_dir_all(path.parent().expect("a parent")).expect("a directory");
        std::fs::write(path, format!("{text}\n")).expect("a file");
    }

    /// Mounts a file system of 1,000 bytes.
    fn mount(&self, options: &str, free: u64) {
        self.write("free", free);
        for table in ["proc/mounts", "proc/1/mounts"] {
            self.write(table, format!("/dev/sda / ext4 {options} 0 0"));
        }
    }

    fn count_memory_errors(&self, corrected: u64, uncorrected: u64) {
        self.write("sys/devices/system/edac/mc/mc0/ce_count", corrected);
        self.write("sys/devices/system/edac/mc/mc0/ue_count", uncorrected);
    }

    /// Runs process 3 in a Podman container, whose conmon is process 2.
    fn run_container(&self, health: &str) {
        let id = "a".repeat(64);
        let cgroup = format!("sys/fs/cgroup/libpod-{id}.scope");
        self.write("sys/fs/cgroup/cgroup.controllers", "");
        self.write(&format!("{cgroup}/memory.current"), 4096);
        self.write(&format!("{cgroup}/cgroup.procs"), 3);
        for pid in [2, 3] {
            let status = format!("PPid:\t{}\nUid:\t0\t0\t0\t0\nGid:\t0\t0\t0\t0", pid - 1);
            self.write(&format!("proc/{pid}/status"), format!("Name:\tx\n{status}"));
        }
        let conmon = format!("conmon -c {id} -n web -p /web/userdata/pidfile ");
        self.write("proc/2/cmdline", conmon.replace(' ', "\0"));
        self.write("web/healthcheck.log", json!({"Status": health}));
    }

    /// Adds a sample of a collector's metric, for a collector that needs more than files.
    fn report(&mut self, name: &str, labels: &[&str], value: u64) {
        let metric = peermon_collector::metric_lists()
            .flatten()
            .find(|metric| metric.name == name);
        let labels = peermon_model::LabelValues::from_iter(labels.iter().copied());
        self.samples.push(Sample::labelled(
            *metric.expect("a metric"),
            labels,
            value as f64,
        ));
    }
}
