//! Tests of containers, faulty devices, very large hosts, old kernels and other architectures.

mod nfs;
mod workloads;

use crate::select::Select;
use peermon_collector::{
    COLLECTORS, Collector, Config, FileSystemSize, Root, Round, Runner, Setup, Source, facts,
    full_file_systems,
};
use peermon_model::{Instant, Outcome, ProbeResult, Samples, Selector, Value};
use std::collections::HashMap;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

const GIB: f64 = (1_u64 << 30) as f64;
const MEMINFO: (&str, &str) = (
    "proc/meminfo",
    "MemTotal: 16777216 kB\nMemAvailable: 8388608 kB\n",
);

/// A host that consists only of the files that a test writes.
struct Host {
    dir: tempfile::TempDir,
    setup: Setup,
    collectors: HashMap<&'static str, Box<dyn Collector>>,
    now: Instant,
    /// Whether the last collection returned an error.
    failed: bool,
}

impl Host {
    fn new(files: &[(&str, &str)]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        // The last component of a mount point selects its usage.
        let root = Root::at(dir.path(), |mount| {
            let free = if mount.ends_with("full") { 0 } else { 50 };
            let files_free = if mount.ends_with("mail") { 2 } else { 90 };
            Ok(FileSystemSize {
                size: 100,
                free,
                available: free,
                files: 100,
                files_free,
                read_only: false,
            })
        });
        let host = Host {
            dir,
            setup: Setup::new(&root, []),
            collectors: HashMap::new(),
            now: Instant::ZERO,
            failed: false,
        };
        files.iter().for_each(|(file, text)| host.write(file, text));
        host
    }

    fn path(&self, file: &str) -> PathBuf {
        let path = self.dir.path().join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        path
    }

    fn write(&self, file: &str, text: &str) {
        fs::write(self.path(file), text).unwrap();
    }

    fn link(&self, file: &str, target: &str) {
        std::os::unix::fs::symlink(target, self.path(file)).unwrap();
    }

    /// Advances time by one second and runs a collector.
    fn collect(&mut self, name: &'static str) -> Samples {
        let entry = COLLECTORS.iter().find(|entry| entry.name == name).unwrap();
        let collector = self
            .collectors
            .entry(name)
            .or_insert_with(|| (entry.make)(&self.setup));
        self.now += Duration::from_secs(1);
        let mut samples = Samples::default();
        self.failed = collector
            .collect(&Round::new(self.now, &self.setup), &mut samples.list)
            .is_err();
        samples
    }

    /// Collects file systems, retrying while `statfs` times out on a loaded test machine.
    fn file_systems(&mut self) -> Samples {
        loop {
            let samples = self.collect("filesystems");
            if samples.value_of("peermon_filesystems_hung") == Some(0.0)
                && samples
                    .value_of("node_filesystem_size_bytes{mountpoint=/}")
                    .is_some()
            {
                return samples;
            }
            assert!(
                self.now < Instant::ZERO + Duration::from_secs(3000),
                "{samples:?}"
            );
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Collects until `selector` has a series.
    fn collect_until(&mut self, collector: &'static str, selector: &str) -> Samples {
        for _ in 0..1000 {
            let samples = self.collect(collector);
            if samples.value_of(selector).is_some() {
                return samples;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        panic!("{selector} has no series");
    }

    #[track_caller]
    fn check(&mut self, collector: &'static str, expected: &[(&str, f64)]) {
        let samples = self.collect(collector);
        for (name, value) in expected {
            assert_eq!(samples.value_of(name), Some(*value), "{name}");
        }
    }

    fn fact(&self, name: &str) -> f64 {
        facts::gather(&self.setup.root).number(name).unwrap()
    }
}

/// Returns `count` lines, replacing `#` with the line's index.
fn repeat(line: &str, count: usize) -> String {
    (0..count)
        .map(|i| line.replace('#', &i.to_string()) + "\n")
        .collect()
}

fn stat_with_8_cpus(user: u32, idle: u32) -> String {
    format!("cpu  {user} 0 0 {idle}\n{}", repeat("cpu# 0 0 0 0", 8))
}

fn interface(name: &str, received: u32) -> String {
    format!("{name}: {received}{}", " 0".repeat(15))
}

#[test]
fn entropy_pool_of_an_old_kernel_is_reported() {
    let mut host = Host::new(&[
        ("proc/sys/kernel/random/entropy_avail", "181\n"),
        ("proc/sys/kernel/random/poolsize", "4096\n"),
    ]);
    host.check(
        "entropy",
        &[
            ("node_entropy_available_bits", 181.0),
            ("node_entropy_pool_size_bits", 4096.0),
        ],
    );
}

#[test]
fn cgroup_v2_limits_define_a_container_node() {
    let mut host = Host::new(&[
        MEMINFO,
        ("proc/stat", &stat_with_8_cpus(0, 0)),
        ("proc/1/cgroup", "0::/init.scope"),
        ("sys/fs/cgroup/memory.max", "4294967296"),
        ("sys/fs/cgroup/memory.current", "3221225472"),
        ("sys/fs/cgroup/memory.stat", "inactive_file 1073741824"),
        ("sys/fs/cgroup/cpu.max", "200000 100000"),
        ("sys/fs/cgroup/cpuset.cpus.effective", "0-2,5"),
        ("sys/fs/cgroup/cpu.stat", "usage_usec 0"),
    ]);
    assert_eq!(host.fact("mem.total"), 4.0 * GIB);
    assert_eq!(host.fact("cpu.threads"), 2.0);
    host.check(
        "memory",
        &[
            ("mem.available", 2.0 * GIB),
            ("node_memory_MemTotal_bytes", 16.0 * GIB),
        ],
    );

    host.collect("cpu");
    host.write("proc/stat", &stat_with_8_cpus(150, 650));
    host.write("sys/fs/cgroup/cpu.stat", "usage_usec 1500000");
    host.check("cpu", &[("cpu.busy", 0.75)]);

    // The container is idle, but the host has only one CPU to spare.
    host.write("proc/stat", &stat_with_8_cpus(850, 750));
    host.check("cpu", &[("cpu.busy", 0.5)]);

    host.write("proc/loadavg", "6.0 6.0 6.0 8/99 1");
    host.write("proc/stat", &(stat_with_8_cpus(0, 0) + "procs_running 8"));
    host.check("load", &[("load.1", 1.5), ("node_load1", 6.0)]);
    host.check("procs", &[("procs.running", 2.0)]);
}

#[test]
fn cgroup_v1_limits_are_inherited() {
    let mut host = Host::new(&[
        MEMINFO,
        ("proc/stat", &stat_with_8_cpus(0, 0)),
        ("proc/1/cgroup", "4:memory:/pod/a\n2:cpu,cpuacct:/pod/a"),
        (
            "sys/fs/cgroup/memory/pod/a/memory.limit_in_bytes",
            "9223372036854771712",
        ),
        (
            "sys/fs/cgroup/memory/pod/memory.limit_in_bytes",
            "2147483648",
        ),
        (
            "sys/fs/cgroup/memory/pod/memory.usage_in_bytes",
            "1073741824",
        ),
        ("sys/fs/cgroup/cpu/cpu.cfs_quota_us", "250000"),
        ("sys/fs/cgroup/cpu/cpu.cfs_period_us", "100000"),
    ]);
    assert_eq!(host.fact("cpu.threads"), 3.0);
    host.check("memory", &[("mem.available", GIB)]);
}

#[test]
fn service_limits_do_not_apply_to_the_node() {
    for (init, limit) in [
        ("0::/init.scope", "sys/fs/cgroup/peermon.service/memory.max"),
        ("0::/../init.scope", "sys/fs/cgroup/memory.max"),
    ] {
        let host = Host::new(&[MEMINFO, ("proc/1/cgroup", init), (limit, "1000000")]);
        assert_eq!(host.fact("mem.total"), 16.0 * GIB);
    }
}

#[test]
fn cpu_counters_decrease_only_on_reset() {
    let mut host = Host::new(&[]);
    for (stat, iowait) in [
        ("cpu0 0 0 0 1 1\ncpu1 0 0 0 9000 700", 7.0),
        ("cpu1 0 0 0 9100 690", 7.0),
        ("cpu1 0 0 0 9200 800", 8.0),
        ("cpu1 0 0 0 10 100", 1.0),
    ] {
        host.write("proc/stat", stat);
        host.check(
            "cpu",
            &[("node_cpu_seconds_total{cpu=1,mode=iowait}", iowait)],
        );
    }
}

#[test]
fn faulty_device_does_not_hide_the_next() {
    for (collector, file, metric, expected) in [
        (
            "edac",
            "devices/system/edac/mc/mc#/ce_count",
            "peermon_mem_errors_corrected_total",
            5000.0,
        ),
        (
            "fans",
            "class/hwmon/hwmon#/fan1_input",
            "node_hwmon_fan_rpm{chip=hwmon1,sensor=fan1}",
            5000.0,
        ),
        (
            "temperature",
            "class/hwmon/hwmon#/temp1_input",
            "temperature.max",
            5.0,
        ),
        (
            "workloads",
            "fs/cgroup/memory/g#.service/memory.usage_in_bytes",
            "peermon_workload_memory_bytes{id=g1.service}",
            5000.0,
        ),
        (
            "infiniband",
            "class/infiniband/hca#/ports/1/counters/port_rcv_data",
            "node_infiniband_port_data_received_bytes_total{device=hca1,port=1}",
            20_000.0,
        ),
    ] {
        for (contents, is_error) in [("garbage", true), ("N/A (no PMA)", false), ("", false)] {
            let [bad, good] = ["0", "1"].map(|n| format!("sys/{}", file.replace('#', n)));
            let mut host = Host::new(&[(&bad, contents), (&good, "5000")]);
            host.check(collector, &[(metric, expected)]);
            assert_eq!(host.failed, is_error, "{collector}: {contents:?}");
        }
    }
}

#[test]
fn limit_and_bad_line_do_not_hide_the_network_card() {
    let mut host = Host::new(&[]);
    let others = repeat(&interface("veth#", 9), 400);
    for (received, rate) in [(0, None), (7000, Some(7000.0))] {
        host.write(
            "proc/net/dev",
            &format!("h\nh\nbad: x\n{others}{}", interface("eno1", received)),
        );
        assert_eq!(host.collect("net").value_of("net.rx.rate"), rate);
    }
}

#[test]
fn disk_rates_survive_many_changing_loop_devices() {
    let mut host = Host::new(&[]);
    for (loops, busy_ms, busy) in [(1100, 0, None), (1200, 500, Some(0.5))] {
        let others = repeat("7 # loop# 0", loops);
        host.write(
            "proc/diskstats",
            &format!("{others}8 0 sda x\n8 16 sdb 0 0 0 0 0 0 0 0 0 {busy_ms} 0"),
        );
        assert_eq!(
            host.collect("disks")
                .value_of("peermon_disk_device_busy_ratio{device=sdb}"),
            busy
        );
    }
}

#[test]
fn limits_keep_the_hottest_sensor_and_largest_cgroup() {
    let mut host = Host::new(&[
        ("sys/class/hwmon/hwmon1/temp1_input", "90000"),
        ("sys/fs/cgroup/cgroup.controllers", ""),
        ("sys/fs/cgroup/z.service/memory.current", "900"),
    ]);
    for i in 0..600 {
        host.write(&format!("sys/class/hwmon/hwmon0/temp{i}_input"), "30000");
        host.write(&format!("sys/fs/cgroup/a{i}.service/memory.current"), "1");
    }
    host.check("temperature", &[("temperature.max", 90.0)]);
    host.check(
        "workloads",
        &[("peermon_workload_memory_bytes{id=z.service}", 900.0)],
    );
}

#[test]
fn limit_and_filters_keep_real_disks() {
    let mounts = repeat("tmpfs /run/pod# tmpfs rw", 300)
        + "/dev/a / ext4 rw\n/dev/b /var/lib/docker xfs rw\nshm /var/lib/docker/x tmpfs rw";
    let samples = Host::new(&[("proc/mounts", &mounts)]).file_systems();
    assert_eq!(
        samples.value_of("peermon_filesystem_used_ratio{mountpoint=/var/lib/docker}"),
        Some(0.5)
    );
    assert_eq!(
        samples.value_of("peermon_filesystem_used_ratio{mountpoint=/var/lib/docker/x}"),
        None
    );
}

fn disk_space(samples: &Samples) -> Option<ProbeResult> {
    full_file_systems(&samples.list).map(|full| peermon_probes::disk_space(&full))
}

#[test]
fn faults_are_seen_among_a_thousand_mounts() {
    let mounts = |options: &str| {
        repeat("/dev/v# /data/v#/x xfs rw", 998)
            + &format!("/dev/b /data/b/x ext4 {options}\n/dev/c /data/c/full xfs rw")
    };
    let mut host = Host::new(&[("proc/mounts", &mounts("rw"))]);
    let full = "peermon_filesystem_full{mountpoint=/data/c/full}";
    let samples = host.collect_until("filesystems", full);
    assert_eq!(samples.value_of("fs.used.max"), Some(1.0));
    assert!(
        disk_space(&samples)
            .unwrap()
            .message
            .contains("/data/c/full")
    );
    assert!((700..744).contains(&host.collectors["filesystems"].omitted()));

    // The rule `filesystem-read-only` needs both states.
    host.write("proc/mounts", &mounts("ro"));
    let read_only = "node_filesystem_readonly{mountpoint=/data/b/x}";
    let samples = host.collect_until("filesystems", read_only);
    assert_eq!(samples.value_of(read_only), Some(0.0));
    host.check("filesystems", &[(read_only, 1.0)]);
}

#[test]
fn interface_beyond_the_limit_counts_and_shows_its_errors() {
    let mut host = Host::new(&[]);
    let errors = "node_network_receive_errs_total{device=veth999}";
    for (bytes, count, shown) in [
        (0, 0, None),
        (10, 0, None),
        (20, 7, Some(7.0)),
        (30, 7, Some(7.0)),
    ] {
        let others = repeat(&interface("veth#", bytes), 299);
        let last = format!("veth999: {bytes} 0 {count}{}", " 0".repeat(13));
        host.write("proc/net/dev", &format!("h\nh\n{others}{last}"));

        let samples = host.collect("net");
        assert_eq!(samples.value_of(errors), shown);
        assert_eq!(
            samples.value_of("net.rx.rate"),
            (bytes > 0).then_some(3000.0)
        );
    }
}

#[test]
fn device_beyond_the_limit_gets_series_when_it_fails() {
    for (collector, file, count, [healthy, faulty], selector) in [
        (
            "workloads",
            "sys/fs/cgroup/g#.service/memory.events",
            1200,
            ["oom_kill 0", "oom_kill 1"],
            "peermon_workload_oom_kills_total{id=g9.service}",
        ),
        (
            "infiniband",
            "sys/class/infiniband/hca#/ports/1/state",
            40,
            ["4: ACTIVE", "1: DOWN"],
            "node_infiniband_state_id{device=hca9}",
        ),
        (
            "drives",
            "sys/block/sd#/device/state",
            1200,
            ["running", "offline"],
            "peermon_drive_live{device=sd9}",
        ),
    ] {
        let mut host = Host::new(&[("sys/fs/cgroup/cgroup.controllers", "")]);
        // Names are sorted as text, so number 9 is among the last.
        for number in 0..count {
            host.write(&file.replace('#', &number.to_string()), healthy);
        }
        assert_eq!(host.collect(collector).value_of(selector), None);
        let omitted = host.collectors[collector].omitted();

        host.write(&file.replace('#', "9"), faulty);
        assert!(
            host.collect(collector).value_of(selector).is_some(),
            "{selector}"
        );
        assert_eq!(host.collectors[collector].omitted(), omitted - 1);
    }
}

#[test]
fn large_host_refreshes_devices_less_often_than_vitals() {
    let host = Host::new(&[]);
    let others = COLLECTORS.iter().filter(|entry| entry.name != "net");
    let config = Config {
        disabled: others.map(|entry| entry.name.into()).collect(),
        ..Config::default()
    };
    let mut runner = Runner::new(&host.setup.root, config).unwrap();
    let counter = "node_network_receive_bytes_total";

    let refreshes = |runner: &mut Runner, seconds: std::ops::Range<u32>| {
        let mut fresh = Vec::new();
        for second in seconds {
            let lines = repeat(&interface("eth#", second), 300);
            host.write("proc/net/dev", &format!("h\nh\n{lines}"));
            let round = runner.round(Instant::from_millis(u64::from(second) * 1000));
            assert_eq!(round.value("net.rx.rate"), (second > 0).then_some(300.0));
            assert_eq!(
                round.value_of("peermon_collector_omitted{collector=net}"),
                Some(44.0)
            );

            let index = round.list.iter().position(|s| s.metric.name == counter);
            if !round.reused.contains(&index.unwrap()) {
                assert_eq!(round.value(counter), Some(second.into()));
                fresh.push(second);
            }
        }
        fresh
    };
    assert_eq!(refreshes(&mut runner, 0..11), [0, 5, 10]);
    runner.set_wanted(&[(Selector::named(counter), Duration::from_secs(1))]);
    assert_eq!(refreshes(&mut runner, 11..14), [11, 12, 13]);
}

#[test]
fn full_writable_local_file_systems_are_problems() {
    for (mount, used, culprit) in [
        ("/dev/b /full xfs rw", 1.0, Some("/full ")),
        ("/dev/b /full fuseblk rw", 1.0, Some("/full ")),
        ("/dev/b /mail ext4 rw", 0.98, Some("/mail (inodes)")),
        ("/dev/b /full udf ro", 0.5, None),
        ("/dev/b /full ext4 rw,emergency_ro", 0.5, None),
        ("nas:/x /full nfs rw", 0.5, None),
    ] {
        let mounts = format!("/dev/a / ext4 rw\n{mount}");
        let samples = Host::new(&[("proc/mounts", &mounts)]).file_systems();
        assert_eq!(samples.value_of("fs.used.max"), Some(used), "{mount}");

        let result = disk_space(&samples).unwrap();
        assert_eq!(result.outcome == Outcome::Failed, culprit.is_some());
        assert!(result.message.contains(culprit.unwrap_or_default()));
    }
}

#[test]
fn raid_arrays_have_exactly_one_state() {
    for (status, details, expected) in [
        ("active (auto-read-only)", "", "active"),
        ("inactive", "", "inactive"),
        ("active", "[=>..] recovery = 40.0% (4/10)", "recovering"),
        ("active", "resync=DELAYED", "resync"),
        ("active", "[=>..] check = 40.0% (4/10)", "check"),
    ] {
        let mdstat = format!("md0 : {status} raid1 sda[0]\n 10 blocks [2/1]\n {details}");
        let samples = Host::new(&[("proc/mdstat", &mdstat)]).collect("raid");
        for state in ["active", "inactive", "recovering", "resync", "check"] {
            assert_eq!(
                samples.value_of(&format!("node_md_state{{device=md0,state={state}}}")),
                Some(f64::from(state == expected))
            );
        }
    }
}

#[test]
fn limit_keeps_degraded_arrays() {
    let mdstat = repeat("md# : active raid0 sda[0]", 70)
        + "md98 : broken raid0 sdb[0]\nmd99 : active raid1 sdc[0] sdd[1](W)(F)\n [2/1]";
    Host::new(&[("proc/mdstat", &mdstat)]).check(
        "raid",
        &[
            ("peermon_raid_degraded", 2.0),
            ("node_md_disks{device=md99,state=failed}", 1.0),
        ],
    );
}

#[test]
fn sensors_are_named_by_device_and_unique() {
    let mut host = Host::new(&[
        ("sys/devices/pci0000:40/0000:40:01.0/name", "oldchip"),
        ("sys/devices/pci0000:40/0000:40:01.0/temp1_input", "41000"),
        ("sys/class/hwmon/hwmon1/name", "soc-thermal"),
        ("sys/class/hwmon/hwmon1/temp1_input", "42000"),
        ("sys/class/hwmon/hwmon1/temp1_crit", "99000"),
        ("sys/class/hwmon/hwmon2/name", "soc-thermal"),
        ("sys/class/hwmon/hwmon2/temp1_input", "43000"),
        ("sys/class/thermal/cooling_device0/cur_state", "-1"),
    ]);
    host.link(
        "sys/class/hwmon/hwmon0/device",
        "../../../devices/pci0000:40/0000:40:01.0",
    );
    host.check(
        "temperature",
        &[
            (
                "node_hwmon_temp_celsius{chip=pci0000:40_0000:40:01_0,sensor=temp1}",
                41.0,
            ),
            (
                "node_hwmon_temp_celsius{chip=soc_thermal,sensor=temp1}",
                42.0,
            ),
            (
                "node_hwmon_temp_celsius{chip=soc_thermal_hwmon2,sensor=temp1}",
                43.0,
            ),
        ],
    );
    host.check(
        "sensors",
        &[
            ("node_hwmon_chip_names{chip=soc_thermal}", 1.0),
            (
                "node_hwmon_temp_crit_celsius{chip=soc_thermal,sensor=temp1}",
                99.0,
            ),
            ("node_cooling_device_cur_state{name=0}", -1.0),
        ],
    );
}

#[test]
fn available_memory_is_estimated_on_old_kernels() {
    let meminfo = "MemTotal: 900 kB\nMemFree: 100 kB\nCached: 300 kB\nShmem: 50 kB";
    Host::new(&[("proc/meminfo", meminfo)]).check("memory", &[("mem.available", 350.0 * 1024.0)]);
}

#[test]
fn cpu_facts_are_read_on_other_architectures() {
    for (cpuinfo, model) in [
        ("processor : #\ncpu : POWER9", "POWER9"),
        (
            "vendor_id : IBM/S390\nprocessor #: version = FF",
            "IBM/S390",
        ),
        (
            "processor : #\nisa : rv64gc\nuarch : sifive,u74",
            "sifive,u74",
        ),
        (
            "processor : #\nCPU implementer : 0x41\nCPU part : 0xd0c",
            "ARM (implementer 0x41, part 0xd0c)",
        ),
    ] {
        let host = Host::new(&[
            ("proc/cpuinfo", &repeat(cpuinfo, 8)),
            ("proc/stat", &stat_with_8_cpus(0, 0)),
        ]);
        assert_eq!(
            (host.fact("cpu.threads"), host.fact("cpu.cores")),
            (8.0, 8.0)
        );
        assert_eq!(
            facts::gather(&host.setup.root).value("cpu.model"),
            Some(&Value::text(model))
        );
    }
}

#[test]
fn mounted_host_is_read_through_its_own_namespaces() {
    let mut host = Host::new(&[
        ("proc/net/dev", &format!("h\nh\n{}", interface("eth0", 1))),
        ("proc/1/net/dev", &format!("h\nh\n{}", interface("eth0", 2))),
        ("proc/mounts", "overlay / overlay rw"),
        ("proc/1/mounts", "/dev/a / ext4 rw\n/dev/b /store xfs rw"),
        ("proc/sys/kernel/hostname", "container"),
        ("etc/hostname", "# comment\nhost"),
        ("store/os-release", "PRETTY_NAME=HostOS"),
    ]);
    host.link("etc/os-release", "/store/os-release");
    host.setup = Setup::new(&Root::host_at(host.dir.path()), []);

    host.check(
        "net",
        &[("node_network_receive_bytes_total{device=eth0}", 2.0)],
    );
    assert_eq!(
        host.file_systems()
            .value_of("node_filesystem_device_error{mountpoint=/store}"),
        Some(0.0)
    );
    let facts = facts::gather(&host.setup.root);
    assert_eq!(facts.value("host.name"), Some(&Value::text("host")));
    assert_eq!(facts.value("os.name"), Some(&Value::text("HostOS")));
}
