//! Tests of incremental process scanning, ranking and privacy levels.

use crate::support::{copy_over, fixture};
use peermon_collector::{
    COLLECTORS, Config, ProcessPrivacy, Root, Round, Runner, Setup, Source, limits,
};
use peermon_model::{Instant, Samples, Usage};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Writes the `/proc` files of a process. Names that start with `k` become kernel threads.
fn write_process(
    base: &Path,
    pid: u32,
    name: &str,
    ticks: u64,
    pages: u64,
    io: Option<(u64, u64)>,
) {
    let dir = base.join(format!("proc/{pid}"));
    fs::create_dir_all(&dir).unwrap();
    let stat = format!(
        "{pid} ({name}) S 1 1 1 0 -1 {} 9 9 9 9 {ticks} 0 0 0 20 0 1 0 5{pid} 9 {pages} 9\n",
        if name.starts_with('k') { 0x20_0000 } else { 0 }
    );
    fs::write(dir.join("stat"), stat).unwrap();
    if let Some((read, written)) = io {
        let text = format!(
            "rchar: 9\nread_bytes: {read}\nwrite_bytes: {written}\ncancelled_write_bytes: 0\n"
        );
        fs::write(dir.join("io"), text).unwrap();
    }
}

struct TestHost {
    dir: tempfile::TempDir,
    runner: Runner,
    second: u64,
}

fn test_host(processes: ProcessPrivacy) -> TestHost {
    let dir = tempfile::tempdir().unwrap();
    copy_over(&fixture("small-vm"), dir.path());
    // Remove the fixture's processes so that each test starts with none.
    for pid in ["1", "2", "412"] {
        fs::remove_dir_all(dir.path().join("proc").join(pid)).unwrap();
    }
    let uid = fs::metadata(dir.path()).unwrap().uid();
    fs::write(
        dir.path().join("etc/passwd"),
        format!("someone:x:{uid}:1::/:/bin/sh\n"),
    )
    .unwrap();
    let root = Root::at(dir.path(), |_| Err(std::io::ErrorKind::NotFound.into()));
    let runner = Runner::new(
        &root,
        Config {
            processes,
            ..Config::default()
        },
    )
    .unwrap();
    TestHost {
        dir,
        runner,
        second: 0,
    }
}

impl TestHost {
    fn round(&mut self) -> Samples {
        self.second += 1;
        self.runner
            .round(Instant::ZERO + Duration::from_secs(self.second))
    }

    /// Runs rounds until the process list satisfies `condition`.
    fn run_until(&mut self, condition: impl Fn(&Usage) -> bool) -> Arc<Usage> {
        self.run_until_with(|_, _| {}, condition)
    }

    /// Like [`Self::run_until`], but calls `before_round` before each round.
    fn run_until_with(
        &mut self,
        before_round: impl Fn(&Path, u64),
        condition: impl Fn(&Usage) -> bool,
    ) -> Arc<Usage> {
        for _ in 0..200 {
            before_round(self.dir.path(), self.second);
            let round = self.round();
            let failure = round
                .reports
                .iter()
                .find(|r| r.collector == "processes")
                .and_then(|r| r.failure.clone());
            assert_eq!(failure, None);
            if let Some(usage) = round.usage.filter(|usage| condition(usage)) {
                return usage;
            }
        }
        panic!("the process list did not reach the expected state");
    }
}

#[test]
fn top_processes_and_users_are_reported() {
    let mut host = test_host(ProcessPrivacy::Names);
    fs::write(host.dir.path().join("proc/uptime"), "100.00 50.00\n").unwrap();
    write_process(host.dir.path(), 1, "init", 100, 10, Some((0, 0)));
    write_process(host.dir.path(), 20, "a (b) c", 100, 1000, None);
    write_process(host.dir.path(), 21, "kworker/0:1", 5, 0, None);
    let first = host.run_until(|usage| usage.tracked == 3);
    assert!(
        first.processes.iter().all(|p| p.cpu.is_none()),
        "the first sample has no rate: {first:?}"
    );

    let work = |base: &Path, second: u64| {
        write_process(
            base,
            1,
            "init",
            100,
            10,
            Some((second * 5_000_000, second * 1_000_000)),
        );
        write_process(base, 20, "a (b) c", 100 + second * 150, 2000, None);
    };
    let latest = host.run_until_with(work, |usage| {
        usage.processes.iter().all(|p| p.cpu.is_some()) && usage.processes[0].cpu == Some(1.5)
    });
    let p = &latest.processes[0];
    assert_eq!(
        (p.pid, p.user.as_deref(), p.command.as_deref(), p.memory),
        (20, Some("someone"), Some("a (b) c"), 2000 * 4096)
    );
    assert_eq!(
        (p.read, p.written),
        (None, None),
        "the process has no io file"
    );
    // The process started 520 ticks (5.2 s) after boot.
    assert_eq!(
        (p.state, p.parent, p.threads, p.running),
        ('S', 1, 1, Some(Duration::from_millis(94_800)))
    );
    let user = &latest.users[0];
    assert_eq!(
        (&*user.user, user.processes, user.memory),
        ("someone", 3, 2010 * 4096)
    );
    assert!(
        latest
            .processes
            .iter()
            .any(|p| p.pid == 1 && p.read == Some(5e6) && p.written == Some(1e6)),
        "{latest:?}"
    );

    fs::remove_dir_all(host.dir.path().join("proc/20")).unwrap();
    host.run_until(|usage| usage.tracked == 2 && usage.processes.iter().all(|p| p.pid != 20));

    // A reused PID has a different start time and must be treated as a new process.
    let reuse_pid = |base: &Path, second: u64| {
        write_process(base, 1, "init", 100, 10, None);
        let stat = fs::read_to_string(base.join("proc/1/stat")).unwrap();
        fs::write(
            base.join("proc/1/stat"),
            stat.replace(" 51 ", &format!(" {second} ")),
        )
        .unwrap();
    };
    host.run_until_with(reuse_pid, |usage| {
        usage
            .processes
            .iter()
            .any(|p| p.pid == 1 && p.cpu.is_none())
    });
}

#[test]
fn scan_is_incremental_but_busy_processes_are_always_sampled() {
    const PROCESS_COUNT: u32 = 500;
    let mut host = test_host(ProcessPrivacy::Names);
    // Only the first round sweeps an idle host.
    host.round();
    for pid in 1..=PROCESS_COUNT {
        write_process(host.dir.path(), pid, "x", 0, 1, None);
    }

    let mut rounds = 0;
    while host.round().value("peermon_procs_watched").unwrap() < f64::from(PROCESS_COUNT) {
        rounds += 1;
        assert!(rounds < 2 * PROCESS_COUNT, "the scan finds every process");
    }
    assert!(
        rounds as usize >= PROCESS_COUNT as usize / limits::PROCESSES_PER_ROUND - 1,
        "the scan finished in only {rounds} rounds"
    );

    let mut ticks = 0;
    let mut work = |host: &mut TestHost| {
        ticks += 100;
        write_process(host.dir.path(), 77, "x", ticks, 1, None);
    };
    let busy_process = |usage: &Usage| {
        usage
            .processes
            .iter()
            .find(|p| p.pid == 77)
            .map(|p| (p.cpu, p.age))
    };
    for _ in 0..2 * PROCESS_COUNT {
        work(&mut host);
        if host
            .round()
            .usage
            .is_some_and(|usage| busy_process(&usage).is_some_and(|(cpu, _)| cpu > Some(0.0)))
        {
            break;
        }
    }

    for _ in 0..10 {
        work(&mut host);
        host.round();
    }

    work(&mut host);
    let usage = host.round().usage.unwrap();
    let (cpu, age) = busy_process(&usage).unwrap();
    assert!(
        cpu > Some(0.9) && age <= Duration::from_secs(1),
        "a busy process is sampled in every round: {cpu:?} {age:?}"
    );
    assert!(usage.processes.len() <= 3 * limits::TOP_PROCESSES && usage.tracked == PROCESS_COUNT);
}

/// Sets the host's total user time.
fn write_host_ticks(base: &Path, ticks: u64) {
    let stat = format!("cpu  {ticks} 0 0 0 0 0 0 0 0 0\n");
    fs::write(base.join("proc/stat"), stat).unwrap();
}

/// Creates a host with 300 sleeping processes.
fn idle_host() -> TestHost {
    let host = test_host(ProcessPrivacy::Names);
    write_host_ticks(host.dir.path(), 0);
    for pid in 1..=300 {
        write_process(host.dir.path(), pid, "sleep", 0, 1, None);
    }
    host
}

#[test]
fn cpu_hog_is_ranked_first_after_two_rounds() {
    for (name, pid, idle_rounds) in [
        ("at-startup", 200, 0),
        ("new", 999, 20),
        ("woken", 200, 21),
        ("kswapd0", 999, 20),
    ] {
        let mut host = idle_host();
        for _ in 0..idle_rounds {
            host.round();
        }

        let [_, usage] = [100, 200].map(|ticks| {
            write_process(host.dir.path(), pid, name, ticks, 1, None);
            write_host_ticks(host.dir.path(), ticks);
            host.round().usage.unwrap()
        });
        let top = &usage.processes[0];
        assert_eq!((top.pid, top.cpu), (pid, Some(1.0)), "{name}");
    }
}

#[test]
fn sweeps_stop_when_usage_is_explained_and_are_rate_limited_otherwise() {
    for (explained, expected) in [(true, 0), (false, 2)] {
        let mut host = idle_host();
        let mut sweeps = 0;
        for second in 0..70 {
            write_host_ticks(host.dir.path(), second * 100);
            if explained {
                write_process(host.dir.path(), 7, "hog", second * 100, 1, None);
            }
            let usage = host.round().usage.unwrap();
            // Count the last ten rounds, when the burst allowance has been used up.
            if second >= 60 && usage.processes.iter().all(|p| p.age.is_zero()) {
                sweeps += 1;
            }
        }
        assert_eq!(sweeps, expected, "explained: {explained}");
    }
}

#[test]
fn hog_and_growing_process_are_found_among_ten_thousand() {
    let dir = tempfile::tempdir().unwrap();
    let base = dir.path();
    write_process(base, 1, "sleep", 0, 100, None);
    // Links are much cheaper to create than directories.
    for pid in 2..=10_000 {
        std::os::unix::fs::symlink("1", base.join(format!("proc/{pid}"))).unwrap();
    }
    let [woken, growing, new] = [9000, 9001, 20_000];
    for pid in [woken, growing] {
        fs::remove_file(base.join(format!("proc/{pid}"))).unwrap();
        write_process(base, pid, "sleep", 0, 1, None);
    }

    // The collector is called directly, because the runner could time out on a slow machine.
    let setup = Setup::new(
        &Root::at(base, |_| Err(std::io::ErrorKind::NotFound.into())),
        [],
    );
    let entry = COLLECTORS.iter().find(|e| e.name == "processes").unwrap();
    let mut collector = (entry.make)(&setup);
    let mut found = [None; 3];
    for second in 0_u64..160 {
        // The first hog starts right after the growth has caused a sweep.
        let pages = second.saturating_sub(100) * 10_000;
        let new_ticks = second.saturating_sub(102) * 100;
        let woken_ticks = second.saturating_sub(140) * 100;
        write_process(base, growing, "growing", 0, pages, None);
        write_process(base, woken, "woken", woken_ticks, 1, None);
        if new_ticks > 0 {
            write_process(base, new, "new", new_ticks, 1, None);
        }
        write_host_ticks(base, new_ticks + woken_ticks);
        fs::write(
            base.join("proc/meminfo"),
            format!("AnonPages: {} kB\n", pages * 4),
        )
        .unwrap();

        let mut samples = Samples::default();
        let round = Round::new(Instant::from_millis(second * 1000), &setup);
        collector.collect(&round, &mut samples.list).unwrap();
        collector.attach_details(&mut samples);
        let usage = samples.usage.unwrap();
        for (pid, found) in [growing, new, woken].into_iter().zip(&mut found) {
            let mut heavy = usage
                .processes
                .iter()
                .filter(|p| p.cpu > Some(0.9) || p.memory > 1 << 20);
            if heavy.any(|p| p.pid == pid) {
                found.get_or_insert(second);
            }
        }
    }

    for (found, started) in found.into_iter().zip([100, 102, 140]) {
        assert!(
            found.is_some_and(|second| second <= started + 10),
            "{started}: {found:?}"
        );
    }
}

#[test]
fn hidepid_hides_names_unless_they_are_configured() {
    for (privacy, table, option, named) in [
        (ProcessPrivacy::Auto, "mounts", "hidepid=off", true),
        (ProcessPrivacy::Auto, "mounts", "hidepid=2", false),
        (ProcessPrivacy::Auto, "mounts", "hidepid=noaccess", false),
        (ProcessPrivacy::Auto, "1/mounts", "hidepid=invisible", false),
        (ProcessPrivacy::Names, "mounts", "hidepid=2", true),
    ] {
        let mut host = test_host(privacy);
        let base = host.dir.path().to_path_buf();
        write_process(&base, 1, "secret", 1, 1, None);
        let has_names = |usage: &Usage| usage.processes.iter().any(|p| p.command.is_some());
        host.run_until(has_names);

        let mounts = format!("proc /proc proc rw 0 0\nproc /proc proc rw,gid=4,{option} 0 0\n");
        fs::write(base.join("proc").join(table), mounts).unwrap();
        let usage = (0..30).filter_map(|_| host.round().usage).last().unwrap();
        assert_eq!(has_names(&usage), named, "{option}");
        assert_eq!(usage.users.is_empty(), !named, "{option}");
    }
}

#[test]
fn privacy_level_limits_reported_details() {
    for (privacy, listed, named) in [
        (ProcessPrivacy::Names, true, true),
        (ProcessPrivacy::Numbers, true, false),
        (ProcessPrivacy::Off, false, false),
    ] {
        let mut host = test_host(privacy);
        write_process(host.dir.path(), 7, "secret", 1, 1, None);
        host.round();
        host.round();
        let round = host.round();
        assert_eq!(
            round.value("peermon_procs_watched").is_some(),
            listed,
            "{privacy:?}"
        );
        let Some(usage) = round.usage.filter(|_| listed) else {
            assert!(!listed, "{privacy:?}");
            continue;
        };
        let p = usage.processes.iter().find(|p| p.pid == 7).unwrap();
        assert_eq!(
            (
                p.user.is_some(),
                p.command.is_some(),
                usage.users.is_empty()
            ),
            (named, named, !named),
            "{privacy:?}"
        );
    }
}

#[test]
fn own_process_is_found_on_local_host() {
    // A ranking would depend on what else runs on the host, so this lists all of one user's.
    let uid = rustix::process::geteuid().as_raw();
    let usage = peermon_collector::user_processes(&Root::host(), uid, Default::default()).unwrap();
    let own = usage.processes.iter().find(|p| p.pid == std::process::id());
    let own = own.expect("the process is listed");
    assert!(
        own.user.is_some() && own.command.is_some() && own.memory > 0,
        "{own:?}"
    );
}

#[test]
fn small_process_that_is_stuck_is_listed() {
    let mut host = test_host(ProcessPrivacy::Names);
    for pid in 100..101 + limits::TOP_PROCESSES as u32 {
        write_process(host.dir.path(), pid, "large", 0, 1000, None);
    }
    write_process(host.dir.path(), 7, "cp", 0, 1, None);
    let stat = host.dir.path().join("proc/7/stat");
    let text = fs::read_to_string(&stat).unwrap();
    fs::write(stat, text.replace(") S", ") D")).unwrap();

    host.run_until(|usage| {
        usage.processes.len() > limits::TOP_PROCESSES && usage.processes.iter().any(|p| p.pid == 7)
    });
}
