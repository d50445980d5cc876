//! Range queries that reuse the steps of an earlier result.

use super::TestResult;
use data_encoding::BASE64;
use peermon_api::query::{Evaluate, Evaluation};
use peermon_api::{Caller, Error};
use peermon_history::FEATURE;
use peermon_history::import::api::{FinishImport, ImportBatch, ImportPeriod, ImportSeries};
use peermon_model::{Kind, Point, Principal, SeriesKey, Timestamp, Unit};
use peermon_runtime::testing::{Cluster, eventually};
use peermon_runtime::{Context, SeriesSpec, now};
use std::cell::Cell;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

const HOUR: u32 = 3600;
const STEP: u32 = 120;
/// `$` stands for further matchers.
const QUERIES: [&str; 6] = [
    "x{job='lab'$}",
    "sum(rate(x{job='lab'$}[5m]))",
    "topk(2, x{job='lab'$} offset -20m)",
    "avg by (disk) (max_over_time(x{job='lab'$}[10m:1m]))",
    "x{job='lab'$} - x{job='lab'$} @ start()",
    "count(x{job='lab'$} > bool 500) + timestamp(vector(1))",
];

/// Encodes one sample in Prometheus's XOR format.
fn chunk(second: u32, value: f64) -> String {
    let mut bytes = vec![0, 1];
    let mut zigzag = u64::from(second) * 2000;
    while zigzag >= 0x80 {
        bytes.push(zigzag as u8 | 0x80);
        zigzag >>= 7;
    }
    bytes.push(zigzag as u8);
    bytes.extend(value.to_bits().to_be_bytes());
    BASE64.encode(&bytes)
}

/// Imports an hour of some disks of `instance`.
async fn import(cx: &Context, instance: &str, from: u32, disks: u32) -> TestResult {
    let series = (0..disks).map(|disk| {
        let name = disk.to_string();
        let labels = [
            ("__name__", "x"),
            ("job", "lab"),
            ("instance", instance),
            ("disk", &name),
        ];
        let seconds = (from..from + HOUR).step_by(15);
        ImportSeries {
            labels: labels
                .into_iter()
                .map(|(k, v)| (k.to_string(), v.to_string()))
                .collect(),
            chunks: seconds
                .map(|second| chunk(second, f64::from(second % 1009 * (disk + 1))))
                .collect(),
        }
    });
    let batch = ImportBatch {
        origin: instance.into(),
        period: ImportPeriod {
            from,
            to: from + HOUR,
        },
        offset: 0,
        is_last: true,
        series: series.collect(),
    };
    cx.call(&batch).await.map(drop)
}

/// Publishes a sample of the past.
fn publish(cx: &Context, instance: &str, disk: u32, second: u32) {
    let key = SeriesKey::new(instance, "x").with_label("job", "lab");
    let spec = SeriesSpec {
        key: key.with_label("disk", disk.to_string().as_str()),
        unit: Unit::None,
        kind: Kind::Gauge,
        has_own_time: false,
        help: "".into(),
        ttl: Duration::from_hours(1),
    };
    cx.bus.publish(vec![Point {
        series: cx.bus.register(&Principal::Daemon, spec).expect("a series"),
        time: time(second),
        value: 12_345.0,
    }]);
}

fn time(second: u32) -> Timestamp {
    Timestamp::from_millis(i64::from(second) * 1000)
}

/// A user who looks at three hours.
struct Dashboard {
    start: u32,
    /// Makes the text of a query one that no node has seen.
    uses: Cell<u32>,
}

impl Dashboard {
    fn new() -> Dashboard {
        let present = (now().as_millis() / 1000) as u32;
        Dashboard {
            start: (present / HOUR - 12) * HOUR,
            uses: Cell::new(0),
        }
    }

    async fn ask(&self, cx: &Context, query: &str, matchers: &str) -> Result<Evaluation, Error> {
        let request = Evaluate {
            query: query.replace('$', matchers),
            from: Some(time(self.start)),
            to: Some(time(self.start + 3 * HOUR)),
            step: Some(STEP.into()),
            ..Evaluate::default()
        };
        cx.call_as(Caller::personal_token("ann"), &request).await
    }

    /// Waits until a query gives what a first evaluation does. The cluster can change between the two, but steps that
    /// were wrongly reused would stay wrong.
    async fn check(&self, cx: &Context, query: &str, what: &str) {
        eventually(&format!("the same result of {query} {what}"), async || {
            self.uses.update(|uses| uses + 1);
            let refreshed = self.ask(cx, query, "").await.ok()?;
            let matchers = format!(",unused!='{}'", self.uses.get());
            let first = self.ask(cx, query, &matchers).await.ok()?;
            let [a, b] = [&refreshed, &first].map(|result| {
                let series = result.series.iter().map(|one| {
                    let points = one.points.iter();
                    // The last digits depend on the order of a sum.
                    (
                        &one.labels,
                        Vec::from_iter(
                            points
                                .map(|(time, value)| (*time, (value * 1e4 + 0.123).floor() as i64)),
                        ),
                    )
                });
                Vec::from_iter(series)
            });
            (a == b).then_some(())
        })
        .await;
    }

    /// Waits until a refresh of `query` reuses most of its steps on the node of `cx`.
    async fn wait_for_reuse(&self, cx: &Context, query: &str) {
        let reused = || cx.counters().remove("query.steps_reused").unwrap_or(0);
        eventually("reused steps", async || {
            let before = reused();
            self.ask(cx, query, "").await.ok()?;
            (reused() - before > 60).then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn refresh_shows_an_import_and_a_late_sample_at_once() -> TestResult {
    let cluster = Cluster::new(1, &[FEATURE]);
    let cx = cluster.node(0);
    let mut dashboard = Dashboard::new();
    let start = dashboard.start;
    let query = "count(x{job='lab'$})";
    let count_at = async |dashboard: &Dashboard, second| {
        let result = dashboard.ask(&cx, query, "").await?;
        let point = result.series[0]
            .points
            .iter()
            .find(|one| one.0 == time(second));
        Ok::<_, Error>(point.map(|one| one.1))
    };
    for hour in [0, 2, 3] {
        import(&cx, "a", start + hour * HOUR, 5).await?;
    }
    assert_eq!(count_at(&dashboard, start + HOUR + 600).await?, None);
    import(&cx, "a", start + HOUR, 5).await?;
    assert_eq!(count_at(&dashboard, start + HOUR + 600).await?, Some(5.0));

    dashboard.wait_for_reuse(&cx, query).await;
    dashboard.start += STEP;
    assert_eq!(
        count_at(&dashboard, start + 3 * HOUR + STEP).await?,
        Some(5.0)
    );
    publish(&cx, "a", 9, start + HOUR);
    assert_eq!(count_at(&dashboard, start + HOUR + STEP).await?, Some(6.0));
    Ok(())
}

#[tokio::test]
async fn refresh_equals_a_first_evaluation_whatever_has_changed() -> TestResult {
    for seed in 0..2 {
        let cluster = Cluster::new(3, &[FEATURE]);
        let mut dashboard = Dashboard::new();
        let start = dashboard.start;
        for hour in 0..4 {
            import(&cluster.node(0), "a", start + hour * HOUR, 4).await?;
            import(&cluster.node(1), "b", start + hour * HOUR, 4).await?;
        }
        dashboard.wait_for_reuse(&cluster.node(0), QUERIES[0]).await;

        for round in 0..10 {
            let random = |purpose: u8, count: u32| {
                let hash =
                    BuildHasherDefault::<DefaultHasher>::new().hash_one((seed, round, purpose));
                (hash % u64::from(count)) as u32
            };
            let node = random(0, 2) as usize;
            let instance = ["a", "b", "c", "d"][random(1, 2) as usize * 2 + node];
            let cx = cluster.node(node);
            match random(2, 8) {
                // A period that has been imported before is refused.
                0 | 1 => drop(import(&cx, instance, start + random(3, 5) * HOUR, 3).await),
                2 => publish(&cx, instance, random(3, 8), start + random(4, 4 * HOUR)),
                3 => drop(cx.call(&FinishImport {}).await),
                4 => cluster.partition(&[1]),
                5 => cluster.partition(&[]),
                6 => {
                    cluster.stop(1).await;
                    cluster.restart(1);
                }
                _ => {}
            }
            dashboard.start += random(5, 3) * STEP;
            for query in QUERIES {
                let what = format!("in round {round} of seed {seed}");
                dashboard.check(&cluster.node(0), query, &what).await;
            }
        }
    }
    Ok(())
}
