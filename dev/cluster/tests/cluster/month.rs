//! Nothing grows with the age of a cluster whose series, alerts and nodes come and go.

use crate::harness::store::COUNTER_PATH;
use crate::harness::{ADMIN, OWNER, STANDBY, Sim, TAP, pass, report, run};
use peermon_api::query::Evaluate;
use peermon_cluster::{TaggingAllocator, elapsed};
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::sleep;

#[global_allocator]
static ALLOCATOR: TaggingAllocator = TaggingAllocator;

/// The host that is measured. It never restarts, because that would hide a leak.
const STABLE: usize = ADMIN;
const OPTIONS: &[(&str, &str)] = &[(
    "history.retention",
    "{ raw = '6h', minute = '12h', hour = '1d' }",
)];
const HOUR: Duration = Duration::from_hours(1);
/// The series and alerts that each host replaces every hour.
const UNITS: usize = 30;
/// The entries that the audit log keeps.
const AUDIT_ENTRIES: usize = 1000;
/// The growth that chance can explain, in percent.
const GROWTH_MAX: usize = 5;

/// The value of each measure.
type Measures = BTreeMap<&'static str, usize>;

/// `$DAYS` changes the length. The first third is the warm-up, and the last is compared with the second.
#[test]
#[ignore = "release/month: very slow simulation"]
fn memory_files_and_messages_stop_growing() {
    let count = std::env::var("DAYS").map_or(30, |text| text.parse().expect("a number"));
    assert!(count >= 3, "DAYS must be at least 3");
    run(3, async |sim| {
        set_up(&sim).await;
        let mut days = Vec::new();
        for day in 0..count {
            days.push(run_day(&sim, day).await);
            report(&format!("day {}: {:?}", day + 1, days[day]));
        }

        let third = count / 3;
        let (middle, last) = days[count - 2 * third..].split_at(third);
        for name in days[0].keys() {
            let [before, after] =
                [middle, last].map(|days| days.iter().map(|day| day[name]).sum::<usize>() / third);
            assert!(after > 0, "{name} was not measured");
            assert!(
                100 * after <= (100 + GROWTH_MAX) * before,
                "{name} grew from {before} to {after}"
            );
        }
    });
}

async fn set_up(sim: &Sim) {
    for host in sim.hosts() {
        sim.host(host).options = OPTIONS;
        sim.restart(host).await;
    }
    let rules = json!({
        "total": {"record": "total", "when": "sum(scrapes)", "interval": "1m"},
        "new-target": {"when": "max_over_time(scrapes[5m]) < 20", "for": "2m"},
    });
    sim.apply(json!({"rules": rules})).await;

    // At the rate of the test, the audit log would take the whole month to reach its limit.
    // This takes 17 minutes, so no measurement coincides with the merge of pages on the hour.
    for change in 0..AUDIT_ENTRIES {
        set_targets(sim, change % 2).await;
    }
}

/// Gives the job four targets, of which one is new in each `hour`.
async fn set_targets(sim: &Sim, hour: usize) {
    let targets = Vec::from_iter((1..=4).map(|port| format!("10.0.1.1:{}", hour + port)));
    let job = json!({"static_configs": [{"targets": targets}], "metrics_path": COUNTER_PATH, "interval": "1m"});
    sim.add_job("app", ADMIN, job).await;
}

/// Returns the mean of each measure over the hours of the day.
async fn run_day(sim: &Sim, day: usize) -> Measures {
    let mut total = Measures::new();
    for hour in 24 * day..24 * (day + 1) {
        let end = elapsed() + HOUR;
        let sent = sim.client(STABLE).usage().sent_bytes();
        run_hour(sim, hour).await;
        sleep(end - elapsed()).await;

        assert_eq!(sim.told_firing(), [].into(), "hour {hour}");
        for (name, value) in measure(sim, sent) {
            *total.entry(name).or_default() += value;
        }
    }
    total.values_mut().for_each(|value| *value /= 24);
    total
}

/// Replaces a target and the hosts' series, which raise alerts that end during a fault.
async fn run_hour(sim: &Sim, hour: usize) {
    set_targets(sim, hour).await;
    for host in sim.hosts() {
        sim.host(host).units = UNITS * hour..UNITS * (hour + 1);
    }
    sim.set_all_faulty(true);
    pass(120).await;
    assert!(sim.told_firing().len() >= 3 * UNITS, "hour {hour}");

    sim.set_all_faulty(false);
    run_fault(sim, hour).await;
    let query = Evaluate {
        query: "count(count_over_time(scrapes[1d]))".into(),
        ..Evaluate::default()
    };
    assert_eq!(sim.call(STABLE, query).await.series.len(), 1);
}

/// Causes a fault for five minutes. Each day has the same ones.
async fn run_fault(sim: &Sim, hour: usize) {
    let host = [OWNER, STANDBY][hour / 6 % 2];
    match hour % 6 {
        0 => sim.crash(host),
        1 => sim.stop(host).await,
        2 => sim.partition(&[host]),
        3 => sim.receiver().is_down = true,
        4 => sim.set_conditions(host, |now| now.calls_hang = true),
        _ => sim.silence(host, Duration::from_mins(5)).await,
    }
    pass(300).await;

    sim.partition(&[]);
    sim.receiver().is_down = false;
    sim.set_conditions(host, |now| now.calls_hang = false);
    if hour % 6 < 2 {
        sim.restart(host).await;
    }
}

fn measure(sim: &Sim, sent_before: usize) -> Measures {
    let client = sim.client(STABLE);
    let files = sim.files(STABLE);
    let mut bytes = [0; 2];
    for file in &files {
        let is_history = file.iter().any(|part| part == "history");
        bytes[usize::from(is_history)] += file.metadata().expect("it exists").len() as usize;
    }
    Measures::from([
        ("heap bytes", client.usage().heap_bytes()),
        ("files", files.len()),
        ("history bytes", bytes[1]),
        ("other file bytes", bytes[0]),
        ("sent bytes", client.usage().sent_bytes() - sent_before),
        (
            "largest alert message",
            std::mem::take(&mut TAP.lock().largest_message),
        ),
    ])
}
