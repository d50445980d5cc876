//! Tests of the runner with collectors that hang, panic or count their runs.

use super::*;
use crate::collect::{Collector, Priority, ScheduledBy};
use crate::metrics::value_of;
use crate::run_metrics::{FAILURES, SUCCESS};
use peermon_host::CollectError;
use peermon_model::Sample;
use std::sync::{Condvar, Mutex};

/// Whether [`Gated`] blocks. This is process-wide state, so only one test may use it.
static BLOCKED: Mutex<bool> = Mutex::new(false);
static UNBLOCKED: Condvar = Condvar::new();

fn set_blocked(blocked: bool) {
    *BLOCKED.lock().expect("lock is not poisoned") = blocked;
    UNBLOCKED.notify_all();
}

struct Gated;
impl Collector for Gated {
    fn collect(&mut self, _: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        let blocked = BLOCKED.lock().expect("lock is not poisoned");
        drop(
            UNBLOCKED
                .wait_while(blocked, |c| *c)
                .expect("lock is not poisoned"),
        );
        out.push(Sample::labelled(SUCCESS, ["gated"], 7.0));
        Ok(())
    }
}

/// Reports its run count, which shows whether its state has been preserved.
struct Counting(f64);
impl Collector for Counting {
    fn collect(&mut self, _: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        self.0 += 1.0;
        out.push(Sample::labelled(FAILURES, ["rounds"], self.0));
        Ok(())
    }
}

struct Panicking;
impl Collector for Panicking {
    fn collect(&mut self, _: &Round, _: &mut Vec<Sample>) -> Result<(), CollectError> {
        panic!("intentional panic")
    }
}

fn test_runner(entries: &[Entry]) -> Runner {
    let root = empty_host();
    // The timeout is long enough for healthy collectors on a slow host.
    let timeouts = Timeouts {
        task: Duration::from_millis(800),
        total: Duration::from_secs(60),
        stuck_max: 2,
    };
    runner_of(&root, entries, timeouts)
}

fn empty_host() -> Root {
    Root::at("/nonexistent", |_| Err(std::io::ErrorKind::NotFound.into()))
}

fn runner_of(root: &Root, entries: &[Entry], timeouts: Timeouts) -> Runner {
    let entries = entries.iter().copied();
    Runner::from_entries(Setup::new(root, []), entries, &Options::default(), timeouts)
}

fn entry(name: &'static str, make: fn(&Setup) -> Box<dyn Collector>) -> Entry {
    Entry {
        name,
        metrics: &[],
        make,
        interval: Duration::ZERO,
        priority: Priority::Published,
        scheduled_by: ScheduledBy::Runner,
        has_summary: false,
        fast: None,
    }
}

#[test]
fn hung_collector_is_reported_and_recovers() {
    let mut runner = test_runner(&[
        entry("gated", |_| Box::new(Gated)),
        entry("counting", |_| Box::new(Counting(0.0))),
    ]);
    let mut seconds = 0;
    let mut round = |runner: &mut Runner| {
        seconds += 1;
        runner.round(Instant::from_millis(seconds * 1000))
    };
    let gated = "node_scrape_collector_success{collector=gated}";
    let rounds = "peermon_collector_failures_total{collector=rounds}";
    let samples = round(&mut runner);
    assert_eq!(
        (
            value_of(&samples.list, gated),
            value_of(&samples.list, rounds)
        ),
        (Some(7.0), Some(1.0))
    );

    set_blocked(true);
    for n in 2..5 {
        let samples = round(&mut runner);
        assert_eq!(
            value_of(&samples.list, rounds),
            Some(f64::from(n)),
            "the other collector keeps its state"
        );
        assert_eq!(value_of(&samples.list, gated), Some(0.0));
        let message = samples.reports[0].failure.as_deref().unwrap_or_default();
        assert!(message.starts_with("timed out"), "{message}");
        assert_eq!(
            value_of(
                &samples.list,
                "peermon_collector_failures_total{collector=gated}"
            ),
            Some(f64::from(n - 1))
        );
        assert_eq!(
            runner.executor.hung().count(),
            1,
            "a hung collector holds only one thread"
        );
    }

    set_blocked(false);
    let recovered = (0..1_000_000)
        .map(|_| round(&mut runner))
        .find(|samples| samples.reports[0].failure.is_none())
        .expect("collector recovers");
    assert_eq!(value_of(&recovered.list, gated), Some(7.0));
    assert_eq!(runner.executor.hung().count(), 0);
}

#[test]
fn collector_that_is_always_too_slow_has_new_samples() {
    struct Slow(Counting);
    impl Collector for Slow {
        fn collect(&mut self, round: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
            std::thread::sleep(Duration::from_millis(100));
            self.0.collect(round, out)
        }
    }
    let root = empty_host();
    let timeouts = Timeouts {
        task: Duration::from_millis(1),
        total: Duration::from_secs(60),
        stuck_max: 2,
    };
    let slow = entry("slow", |_| Box::new(Slow(Counting(0.0))));
    let mut runner = runner_of(&root, &[slow], timeouts);

    for run in 1..4 {
        let now = Instant::from_millis(run * 1000);
        let round = (0..60_000)
            .map(|_| runner.round(now))
            .inspect(|_| std::thread::sleep(Duration::from_millis(1)))
            .find(|round| round.reports[0].failure.is_none())
            .expect("the run ends");
        assert_eq!(round.list[0].value, run as f64);
        assert!(!round.reused.contains(&0));
    }
}

#[test]
fn on_demand_collector_reuses_samples_between_runs() {
    let on_demand = |e: Entry| Entry {
        priority: Priority::OnDemand,
        ..e
    };
    let counting = entry("counting", |_| Box::new(Counting(0.0)));
    let mut runner = test_runner(&[on_demand(counting)]);
    let mut run_counts = |demand: Demand, seconds: std::ops::Range<u64>| {
        runner.set_demand(demand);
        let rounds = seconds.map(|s| runner.round(Instant::from_millis(s * 1000)));
        rounds
            .map(|s| {
                value_of(
                    &s.list,
                    "peermon_collector_failures_total{collector=rounds}",
                )
                .expect("sample is present in every round") as u64
            })
            .collect::<Vec<_>>()
    };

    let idle = Demand {
        has_readers: false,
        cpu_share: None,
    };
    let throttled = Demand {
        has_readers: true,
        cpu_share: Some(1e-12),
    };
    assert_eq!(run_counts(Demand::default(), 0..4), [1, 2, 3, 4]);
    let counts = run_counts(idle, 4..64);
    assert_eq!(
        (counts[0], counts[59]),
        (4, 6),
        "runs every 30 s while idle: {counts:?}"
    );
    assert_eq!(
        run_counts(Demand::default(), 64..67),
        [7, 8, 9],
        "resumes as soon as there is a reader"
    );
    let counts = run_counts(throttled, 67..100);
    assert_eq!(
        (counts[0], counts[32]),
        (9, 11),
        "runs 16 times less often: {counts:?}"
    );

    let mut runner = test_runner(&[counting]);
    runner.set_demand(Demand {
        has_readers: false,
        cpu_share: Some(1e-12),
    });
    let rounds = (0..5).map(|s| {
        let samples = runner.round(Instant::from_millis(s * 1000));
        value_of(
            &samples.list,
            "peermon_collector_failures_total{collector=rounds}",
        )
    });
    assert_eq!(
        rounds.last(),
        Some(Some(5.0)),
        "published collectors run in every round"
    );
}

#[test]
fn configured_intervals_apply() {
    let host = |config| Runner::new(&empty_host(), config).expect("valid configuration");
    let interval = |runner: &mut Runner, name: &str| {
        let report = runner
            .round(Instant::ZERO)
            .reports
            .into_iter()
            .find(|r| r.collector == name);
        report.expect("collector is enabled").interval.as_secs_f64()
    };
    let mut defaults = host(Config::default());
    assert_eq!(
        (
            interval(&mut defaults, "cpu"),
            interval(&mut defaults, "rings")
        ),
        (1.0, 60.0)
    );
    defaults.set_demand(Demand {
        has_readers: false,
        cpu_share: None,
    });
    assert_eq!(
        (
            interval(&mut defaults, "cpu"),
            interval(&mut defaults, "sockets")
        ),
        (1.0, 30.0)
    );

    let intervals =
        [("rings", 5), ("cpu", 2)].map(|(n, s)| (n.to_string(), Duration::from_secs(s)));
    let mut configured = host(Config {
        intervals: intervals.into(),
        published: vec![Selector::named("node_netstat_Tcp_CurrEstab")],
        round: Some(Duration::from_secs(4)),
        ..Config::default()
    });
    assert_eq!(
        (
            interval(&mut configured, "cpu"),
            interval(&mut configured, "rings")
        ),
        (4.0, 5.0),
        "an interval is at least one round"
    );
    configured.set_demand(Demand {
        has_readers: false,
        cpu_share: Some(1e-12),
    });
    assert_eq!(
        (
            interval(&mut configured, "tcp"),
            interval(&mut configured, "sockets")
        ),
        (4.0, 64.0),
        "tcp provides a published metric"
    );
}

#[test]
fn panic_fails_only_its_collector() {
    let mut runner = test_runner(&[
        entry("panicking", |_| Box::new(Panicking)),
        entry("counting", |_| Box::new(Counting(0.0))),
    ]);
    for n in 1..3 {
        let samples = runner.round(Instant::from_millis(n * 1000));
        assert!(
            samples.reports[0]
                .failure
                .as_deref()
                .is_some_and(|f| f.contains("panicked"))
        );
        assert_eq!(
            value_of(
                &samples.list,
                "peermon_collector_failures_total{collector=rounds}"
            ),
            Some(n as f64)
        );
        assert_eq!(
            value_of(
                &samples.list,
                "peermon_collector_failures_total{collector=panicking}"
            ),
            Some(n as f64)
        );
    }
}

#[test]
fn disabled_collectors_are_validated_and_skipped() {
    let runner_without = |name: &str| {
        Runner::new(
            &empty_host(),
            Config {
                disabled: vec![name.into()],
                ..Config::default()
            },
        )
    };
    let error = runner_without("cpux")
        .map(|_| ())
        .expect_err("no such collector")
        .to_string();
    assert!(
        error.starts_with("unknown collector \"cpux\"; available collectors: cpu, load,"),
        "{error}"
    );
    let samples = runner_without("cpu")
        .expect("valid configuration")
        .round(Instant::ZERO);
    let has_report = |name| samples.reports.iter().any(|r| r.collector == name);
    assert!(!has_report("cpu") && has_report("load"));
}
