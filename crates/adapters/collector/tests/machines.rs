//! Runs all collectors against the fixtures in `testdata/`, with snapshots and malformed input.

use crate::select::Select;
use crate::support::{copy_over, fixture};
use peermon_collector::{
    COLLECTORS, Config, CustomMetric, FileSystemSize, Root, Round, Runner, Setup, Source, facts,
};
use peermon_model::{Instant, Samples, Unit};
use proptest::prelude::*;
use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap};
use std::fmt::Write;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

const FIXTURES: &[&str] = &["small-vm", "old-server", "large-numa"];

#[test]
fn fixtures_match_snapshots() {
    for name in FIXTURES {
        let source = fixture(name);
        let dir = tempfile::tempdir().unwrap();
        copy_over(&source, dir.path());
        let seconds = fs::read_to_string(source.join("later/seconds"))
            .unwrap()
            .trim()
            .parse()
            .unwrap();
        let actual = two_rounds(
            dir.path(),
            &source.join("later"),
            Duration::from_secs_f64(seconds),
        );

        insta::assert_snapshot!(*name, actual);
    }
}

/// The runner removes duplicates, so this calls the collectors directly.
#[test]
fn fixtures_yield_distinct_series_of_declared_metrics() {
    for name in FIXTURES {
        let dir = copy_fixture(name);
        let setup = Setup::new(&root(dir.path()), []);
        let mut collectors: Vec<_> = COLLECTORS.iter().map(|e| (e.make)(&setup)).collect();

        for second in [1, 2] {
            let round = Round::new(Instant::from_millis(second * 1000), &setup);
            let mut keys = BTreeSet::new();
            for (entry, collector) in COLLECTORS.iter().zip(&mut collectors) {
                let mut samples = Vec::new();
                // The snapshots cover failures.
                collector.collect(&round, &mut samples).ok();
                for sample in samples {
                    let key = sample.key(name);
                    assert!(entry.metrics.iter().any(|m| sample.metric.is(m)), "{key}");
                    assert!(keys.insert(key.clone()), "{name} has {key} twice");
                }
            }
            copy_over(&fixture(name).join("later"), dir.path());
        }
    }
}

#[test]
fn devices_with_equal_labels_yield_one_series() {
    let dir = copy_fixture("small-vm");
    let counters = " 1".repeat(16) + "\n";
    let lines = [
        b"h\nh\neth\xfe:",
        counters.as_bytes(),
        b"eth\xff:",
        counters.as_bytes(),
    ];
    fs::write(dir.path().join("proc/net/dev"), lines.concat()).unwrap();

    let mut runner = Runner::new(&root(dir.path()), Config::default()).unwrap();
    let round = runner.round(Instant::ZERO);
    assert_eq!(
        round.value_of("node_network_receive_bytes_total"),
        Some(1.0)
    );
}

/// Returns a root for the fixture at `base`, with file system sizes from its `statfs` file.
fn root(base: &Path) -> Root {
    let text = fs::read_to_string(base.join("statfs")).expect("fixture has a statfs file");
    let sizes: HashMap<PathBuf, FileSystemSize> = text.lines().map(parse_statfs_line).collect();
    Root::at(base, move |mount| {
        sizes
            .get(mount)
            .copied()
            .ok_or_else(|| io::ErrorKind::TimedOut.into())
    })
}

/// Parses a line from the right, because the mount point can contain spaces.
fn parse_statfs_line(line: &str) -> (PathBuf, FileSystemSize) {
    let mut fields: Vec<&str> = line.rsplitn(7, ' ').collect();
    fields.reverse();
    let n = |i: usize| fields[i].parse().expect("a number");
    let size = FileSystemSize {
        size: n(1),
        free: n(2),
        available: n(3),
        files: n(4),
        files_free: n(5),
        read_only: fields[6] == "ro",
    };
    (PathBuf::from(fields[0]), size)
}

fn two_rounds(base: &Path, later: &Path, elapsed: Duration) -> String {
    let mut runner = Runner::new(&root(base), Config::default()).unwrap();
    let first = runner.round(Instant::from_millis(1000));
    copy_over(later, base);
    let second = runner.round(Instant::from_millis(1000) + elapsed);
    let first = render(&first);
    let second = render(&second);

    let mut out = String::from("# facts\n");
    for f in runner
        .facts()
        .iter()
        .filter(|f| f.kind.name != "peermon.version")
    {
        writeln!(
            out,
            "{} {}",
            f.kind.full_name(f.instance.as_deref()),
            f.value
        )
        .unwrap();
    }
    writeln!(out, "# first round\n{}", first.join("\n")).unwrap();
    let old: BTreeSet<&String> = first.iter().collect();
    let new: Vec<&str> = second
        .iter()
        .filter(|l| !old.contains(l))
        .map(String::as_str)
        .collect();
    writeln!(out, "# second round, changes only\n{}", new.join("\n")).unwrap();

    let names = |rows: &[String]| {
        rows.iter()
            .filter_map(|l| Some(l.rsplit_once(' ')?.0.to_string()))
            .collect::<BTreeSet<_>>()
    };
    for removed in names(&first).difference(&names(&second)) {
        writeln!(out, "gone: {removed}").unwrap();
    }
    out
}

/// Formats all samples and failures, except for the statistics of the collectors themselves.
fn render(samples: &Samples) -> Vec<String> {
    let shown = samples
        .list
        .iter()
        .filter(|s| s.label("collector").is_none());
    let mut rows: Vec<String> = shown
        .map(|s| {
            // Six decimal places catch errors but hide floating-point rounding differences.
            let value = if s.value.fract() == 0.0 {
                format!("{}", s.value)
            } else {
                format!("{:.6}", s.value)
            };
            format!("{} {value}", s.key("node"))
        })
        .collect();
    rows.extend(
        samples
            .reports
            .iter()
            .filter_map(|r| Some(format!("failure: {} {}", r.collector, r.failure.as_ref()?))),
    );
    rows
}

/// Fixture, metric and expected rate after ten seconds, for collectors with longer intervals.
const SLOW_RATES: &[(&str, &str, f64)] = &[
    (
        "large-numa",
        "peermon_infiniband_receive_bytes_per_second{device=mlx5_0,port=1}",
        1e8,
    ),
    (
        "large-numa",
        "peermon_infiniband_transmit_bytes_per_second{device=mlx5_0,port=1}",
        0.0,
    ),
];

#[test]
fn rates_cover_the_collection_interval() {
    for (name, metric, expected) in SLOW_RATES {
        let source = fixture(name);
        let dir = tempfile::tempdir().unwrap();
        copy_over(&source, dir.path());
        let mut runner = Runner::new(&root(dir.path()), Config::default()).unwrap();
        assert_eq!(
            runner.round(Instant::ZERO).value_of(metric),
            None,
            "{metric}"
        );
        copy_over(&source.join("later"), dir.path());
        let at = |s| Instant::ZERO + Duration::from_secs(s);
        assert_eq!(
            runner.round(at(1)).value_of(metric),
            None,
            "{metric} is not read every second"
        );
        for s in [10, 11] {
            assert_eq!(
                runner.round(at(s)).value_of(metric),
                Some(*expected),
                "{metric}"
            );
        }
    }
}

/// Kernels before 5.5 list interfaces in hash order, so a new one can appear anywhere.
#[test]
fn adding_an_interface_preserves_other_rates() {
    let dir = tempfile::tempdir().unwrap();
    copy_over(&fixture("small-vm"), dir.path());
    let file = dir.path().join("proc/net/dev");
    let text = fs::read_to_string(&file).unwrap();
    let mut lines: Vec<&str> = text.lines().collect();
    let mut runner = Runner::new(&root(dir.path()), Config::default()).unwrap();
    let mut rate = |lines: &[&str], s| {
        fs::write(&file, lines.join("\n") + "\n").unwrap();
        runner
            .round(Instant::ZERO + Duration::from_secs(s))
            .value("net.rx.rate")
    };

    assert_eq!(rate(&lines, 0), None);
    lines.insert(2, "veth0: 1 0 0 0 0 0 0 0 1 0 0 0 0 0 0 0");
    assert_eq!(rate(&lines, 1), Some(0.0));
    lines.remove(2);
    assert_eq!(rate(&lines, 2), Some(0.0));
}

/// File, malformed contents and expected error.
const MALFORMED_FILES: &[(&str, &str, &str)] = &[
    (
        "proc/stat",
        "cpu  1 2 three 4 5 6 7\n",
        "cpu: /proc/stat: cannot parse cpu time 3: expected an integer, found \"three\"",
    ),
    (
        "proc/stat",
        "cpu0 1 2\n",
        "cpu: /proc/stat: cannot parse cpu0 time 3: expected an integer, found \"\"",
    ),
    (
        "proc/stat",
        "cpu  1 2 3 4 5 6 7\nctxt\n",
        "procs: /proc/stat: cannot parse ctxt: expected an integer, found \"\"",
    ),
    (
        "proc/loadavg",
        "0.1 0,2 0.3 1/2 3\n",
        "load: /proc/loadavg: cannot parse the 5-minute average: expected a number, found \"0,2\"",
    ),
    (
        "proc/loadavg",
        "0.1 0.2 0.3 12 3\n",
        "procs: /proc/loadavg: cannot parse the process count: expected an integer, found \"\"",
    ),
    (
        "proc/meminfo",
        "MemFree: -7 kB\n",
        "memory: /proc/meminfo: cannot parse MemFree:: expected an integer, found \"-7\"",
    ),
    (
        "proc/vmstat",
        "pswpin x\n",
        "memory: /proc/vmstat: cannot parse pswpin: expected an integer, found \"x\"",
    ),
    (
        "proc/pressure/io",
        "some avg10=1\n",
        "pressure: /proc/pressure/io: cannot parse total: expected an integer, found \"\"",
    ),
    (
        "proc/diskstats",
        "8 0 sda 1 2 3\n",
        "disks: /proc/diskstats: cannot parse sda column 4: expected an integer, found \"\"",
    ),
    (
        "proc/net/dev",
        "a\nb\neth0: 1 2 z\n",
        "net: /proc/net/dev: cannot parse eth0 column 3: expected an integer, found \"z\"",
    ),
    (
        "proc/net/dev",
        "a\nb\nno colon\n",
        "net: /proc/net/dev: cannot parse a line: expected interface statistics, found \"no \
         colon\"",
    ),
    (
        "proc/net/snmp",
        "Tcp: CurrEstab\nTcp: many\n",
        "tcp: /proc/net/snmp: cannot parse Tcp: CurrEstab: expected an integer, found \"many\"",
    ),
    (
        "proc/net/sockstat",
        "TCP: inuse\n",
        "sockets: /proc/net/sockstat: cannot parse TCP: inuse: expected an integer, found \"\"",
    ),
    (
        "proc/sys/fs/file-nr",
        "1 2\n",
        "sockets: /proc/sys/fs/file-nr: cannot parse the open file limit: expected an integer, \
         found \"\"",
    ),
    (
        "proc/uptime",
        "",
        "uptime: /proc/uptime: cannot parse uptime: expected a number, found \"\"",
    ),
    (
        "proc/self/stat",
        "1 (x) S\n",
        "process: /proc/self/stat: cannot parse field 14: expected an integer, found \"\"",
    ),
    (
        "run/utmp",
        "short",
        "users: /run/utmp: cannot parse the length: expected a multiple of 384 or 400 bytes, \
         found \"5 bytes\"",
    ),
    (
        "sys/class/hwmon/hwmon0/temp2_input",
        "warm",
        "temperature: /sys/class/hwmon/hwmon0/temp2_input: \
         cannot parse the value: expected a number, found \"warm\"",
    ),
    (
        "proc/net/softnet_stat",
        "00 zz 00\n",
        "softnet: /proc/net/softnet_stat: cannot parse line 1 column 2: expected a hexadecimal \
         number, found \"zz\"",
    ),
    (
        "proc/sys/net/netfilter/nf_conntrack_count",
        "-3\n",
        "conntrack: /proc/sys/net/netfilter/nf_conntrack_count: cannot parse the entry count: \
         expected an integer, found \"-3\"",
    ),
    (
        "proc/mdstat",
        "md0\n",
        "raid: /proc/mdstat: cannot parse a line: expected an array name followed by a colon, \
         found \"md0\"",
    ),
    (
        "sys/devices/system/edac/mc/mc0/ce_count",
        "few",
        "edac: /sys/devices/system/edac/mc/mc0/ce_count: cannot parse the value: expected an \
         integer, found \"few\"",
    ),
    (
        "sys/devices/system/cpu/cpu0/thermal_throttle/core_throttle_count",
        "x",
        "clocks: /sys/devices/system/cpu/cpu0/thermal_throttle/core_throttle_count: \
         cannot parse the value: expected an integer, found \"x\"",
    ),
    (
        "sys/class/hwmon/hwmon0/fan1_input",
        "slow",
        "fans: /sys/class/hwmon/hwmon0/fan1_input: \
         cannot parse the value: expected a number, found \"slow\"",
    ),
    (
        "proc/7/stat",
        "7 x S\n",
        "processes: /proc/7/stat: cannot parse the line: expected a PID and a command name in \
         parentheses, found \"7 x S\\n\"",
    ),
    (
        "sys/fs/cgroup/cpu/lxc/a/cpu.stat",
        "throttled_time long\n",
        "workloads: /sys/fs/cgroup/cpu/lxc/a/cpu.stat: cannot parse throttled_time: expected an \
         integer, found \"long\"",
    ),
    (
        "dev/room",
        "cold\n",
        "custom: /dev/room: the first field is not a number",
    ),
];

#[test]
fn parse_errors_name_file_and_field() {
    let dir = tempfile::tempdir().unwrap();
    copy_over(&fixture("old-server"), dir.path());
    fs::create_dir_all(dir.path().join("proc/pressure")).unwrap();
    fs::create_dir_all(dir.path().join("proc/7")).unwrap();
    fs::create_dir_all(dir.path().join("dev")).unwrap();
    fs::write(dir.path().join("dev/room"), "21500\n").unwrap();
    let custom_metric = || {
        CustomMetric::new(
            "room.temperature",
            Unit::Celsius,
            "Ambient temperature.",
            Path::new("/dev/room"),
            0.001,
        )
        .unwrap()
    };
    let round = || {
        let config = Config {
            custom: vec![custom_metric()],
            ..Config::default()
        };
        Runner::new(&root(dir.path()), config)
            .unwrap()
            .round(Instant::ZERO)
    };

    let baseline = round();
    assert_eq!(baseline.value("room.temperature"), Some(21.5));
    assert!(
        baseline.reports.iter().all(|r| r.failure.is_none()),
        "{:?}",
        baseline.reports
    );

    for (file, contents, expected) in MALFORMED_FILES {
        let path = dir.path().join(file);
        let before = fs::read(&path).ok();
        fs::write(&path, contents).unwrap();
        let failures: Vec<_> = round()
            .reports
            .iter()
            .filter_map(|r| Some(format!("{}: {}", r.collector, r.failure.as_ref()?)))
            .collect();
        let base = dir.path().display().to_string();
        assert!(
            failures.iter().any(|f| f.replace(&base, "") == *expected),
            "{file} with {contents:?} gave {failures:?}"
        );
        match before {
            Some(b) => fs::write(&path, b).unwrap(),
            None => fs::remove_file(&path).unwrap(),
        }
    }
}

/// Generates a file index, an offset, a number of bytes to remove, and bytes to insert.
fn corruption() -> impl Strategy<Value = (prop::sample::Index, prop::sample::Index, usize, Vec<u8>)>
{
    let bytes = prop_oneof![
        prop::collection::vec(any::<u8>(), 0..40),
        prop::collection::vec(
            prop_oneof![
                Just(b'9'),
                Just(b' '),
                Just(b'\n'),
                Just(b':'),
                Just(b'-'),
                Just(b'.')
            ],
            0..60
        ),
    ];
    (
        any::<prop::sample::Index>(),
        any::<prop::sample::Index>(),
        0..200_usize,
        bytes,
    )
}

fn list_files(dir: &Path, paths: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(dir).unwrap().flatten() {
        match entry.file_type().unwrap() {
            k if k.is_dir() => list_files(&entry.path(), paths),
            k if k.is_file() => paths.push(entry.path()),
            _ => {}
        }
    }
}

#[test]
fn corrupt_files_never_panic() {
    for name in FIXTURES {
        let dir = tempfile::tempdir().unwrap();
        copy_over(&fixture(name), dir.path());
        let mut paths = Vec::new();
        ["proc", "sys", "etc", "run"]
            .map(|d| dir.path().join(d))
            .iter()
            .filter(|d| d.exists())
            .for_each(|d| list_files(d, &mut paths));
        paths.sort();

        let setup = Setup::new(&root(dir.path()), []);
        // Collectors keep their state between cases, as they do in a running daemon.
        let collectors: Vec<_> = COLLECTORS.iter().map(|e| (e.make)(&setup)).collect();
        let state = RefCell::new((Instant::ZERO, collectors));
        let cases = ProptestConfig {
            cases: 150,
            failure_persistence: None,
            ..ProptestConfig::default()
        };
        proptest!(cases, |((file_index, position, length, bytes) in corruption())| {
            let file = file_index.get(&paths);
            let original = fs::read(file).unwrap();
            let mut corrupted = original.clone();
            let at = if original.is_empty() { 0 } else { position.index(original.len()) };
            corrupted.splice(at..(at + length).min(original.len()), bytes);
            fs::write(file, &corrupted).unwrap();

            let (now, collectors) = &mut *state.borrow_mut();
            *now += Duration::from_secs(20);
            let round = Round::new(*now, &setup);
            let mut out = Vec::new();
            for c in collectors {
                // Errors are expected. Only a panic fails the test.
                let _: Result<(), _> = c.collect(&round, &mut out);
            }
            prop_assert!(out.iter().all(|s| s.value.is_finite()), "{} produced a non-finite value", file.display());
            facts::gather(&root(dir.path()));
            fs::write(file, original).unwrap();
        });
    }
}

/// Copies a fixture to a temporary directory.
fn copy_fixture(name: &str) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    copy_over(&fixture(name), dir.path());
    dir
}

#[test]
fn zfs_arc_counts_as_available_memory() {
    let dir = copy_fixture("small-vm");
    let available = || {
        Runner::new(&root(dir.path()), Config::default())
            .unwrap()
            .round(Instant::ZERO)
            .value("mem.available")
            .unwrap()
    };
    let before = available();
    fs::create_dir_all(dir.path().join("proc/spl/kstat/zfs")).unwrap();
    let arcstats = "13 1 0x01 147 39984 7 9\nname                            type data\nc_min                           4    1000\nsize                            4    5000\n";
    fs::write(dir.path().join("proc/spl/kstat/zfs/arcstats"), arcstats).unwrap();
    assert_eq!(available() - before, 4000.0);

    // The packaged unit mounts the file over itself. Under LXCFS, the cache is the host's.
    for (kind, expected) in [("proc", 4000.0), ("fuse.lxcfs", 0.0)] {
        let mount = format!("none /proc/meminfo {kind} ro 0 0\n");
        fs::write(dir.path().join("proc/mounts"), mount).unwrap();
        assert_eq!(available() - before, expected, "{kind}");
    }
}

#[test]
fn cores_with_duplicate_ids_are_counted() {
    let dir = copy_fixture("old-server");
    let path = dir.path().join("proc/cpuinfo");
    let info = fs::read_to_string(&path).unwrap();
    let repeated = info
        .replace("core id\t\t: 2", "core id\t\t: 0")
        .replace("core id\t\t: 3", "core id\t\t: 1");
    assert_ne!(info, repeated);
    fs::write(path, repeated).unwrap();
    for n in 0..4 {
        let topology = dir
            .path()
            .join(format!("sys/devices/system/cpu/cpu{n}/topology"));
        fs::create_dir_all(&topology).unwrap();
        fs::write(topology.join("thread_siblings_list"), format!("{n}\n")).unwrap();
    }

    assert_eq!(
        facts::gather(&root(dir.path())).number("cpu.cores"),
        Some(4.0)
    );
}

#[test]
fn amd_gpu_handles_suspend_and_junction_temperature() {
    let dir = copy_fixture("large-numa");
    let drm = dir.path().join("sys/class/drm");
    fs::create_dir_all(drm.join("card1/device/power")).unwrap();
    fs::write(drm.join("card1/device/power/runtime_status"), "suspended\n").unwrap();
    let sensors = drm.join("card2/device/hwmon/hwmon4");
    fs::rename(sensors.join("temp1_input"), sensors.join("temp2_input")).unwrap();

    let round = Runner::new(&root(dir.path()), Config::default())
        .unwrap()
        .round(Instant::ZERO);
    assert_eq!(
        (
            round.value_of("peermon_gpu_device_busy_ratio{gpu=0}"),
            round.value_of("peermon_gpu_temperature_celsius{gpu=0}")
        ),
        (Some(0.0), None)
    );
    assert_eq!(
        round.value_of("peermon_gpu_temperature_celsius{gpu=1}"),
        Some(48.0)
    );
}
