use super::*;
use crate::definition::spec::Origin;
use peermon_model::{Point, Registry, Selector};
use peermon_runtime::BatchReceiver;
use serde_json::{Value, json};

/// The time of second 0.
const EPOCH: Timestamp = Timestamp(1_700_000_000_000_000);
const INCREMENT: Update = Update::Add(Some(Duration::ZERO));

/// A source and its bus, on a clock that the test sets.
struct Rig {
    buffer: Buffer,
    bus: Arc<Bus>,
    batches: BatchReceiver,
    second: u64,
}

impl Rig {
    fn new(definition: Value) -> Rig {
        Rig::on(Arc::default(), definition)
    }

    fn on(bus: Arc<Bus>, definition: Value) -> Rig {
        let definition = serde_json::from_value(definition).unwrap();
        let spec = crate::definition::scrape_job::validate(definition, Origin::File).unwrap();
        let jobs = Jobs::default();
        jobs.write().insert("other".into());
        Rig {
            buffer: Buffer::new(Arc::new(spec), "here", jobs, Some(&bus)),
            batches: bus.subscribe(),
            bus,
            second: 0,
        }
    }

    /// Records samples at a second, and publishes them.
    async fn step(&mut self, second: u64, samples: &[(Sample, Update)], error: Option<&str>) {
        tokio::time::advance(Duration::from_secs(second - self.second)).await;
        self.second = second;
        self.buffer.begin_poll(at(second));
        for (sample, update) in samples {
            let result = self
                .buffer
                .record(sample.clone(), *update, &Registry::new([]));
            if let Err(refusal) = result {
                self.buffer.warn(&refusal.to_string());
            }
        }
        self.buffer.publish(&self.bus, error);
    }

    async fn poll(&mut self, second: u64, text: &str, error: Option<&str>) {
        let samples = crate::polling::exposition::samples(text.as_bytes());
        let samples = Vec::from_iter(samples.map(|(_, sample)| (sample.unwrap(), Update::Set)));
        self.step(second, &samples, error).await;
    }

    /// Publishes each second until `end`, with samples of the counter `a` at some of them.
    async fn count(&mut self, end: u64, samples: &[(u64, f64, Update)]) {
        for second in 0..=end {
            let due = samples.iter().filter(|(due, ..)| *due == second);
            let sample = |value| Sample::counter("a", Unit::None, value);
            let due = Vec::from_iter(due.map(|(_, value, update)| (sample(*value), *update)));
            self.step(second, &due, None).await;
        }
    }

    /// Returns the points of one metric since the previous call, as `SECOND=VALUE`.
    fn points(&mut self, metric: &str) -> String {
        let mut points = Vec::new();
        while let Ok(batch) = self.batches.try_recv() {
            for point in batch.iter().filter(|p| p.series.key.metric == metric) {
                let second = (point.time.as_millis() - EPOCH.as_millis()) as f64 / 1e3;
                points.push(match point.is_end() {
                    true if point.is_moved() => format!("{second}=moved"),
                    true => format!("{second}=end"),
                    false => format!("{second}={}", point.value),
                });
            }
        }
        points.join(" ")
    }

    fn latest(&self, selector: &str) -> Vec<String> {
        let points = self.bus.select(&[selector.parse::<Selector>().unwrap()]);
        let line = |point: &Point| format!("{} {}", point.series.key, point.value);
        points.iter().map(line).collect()
    }

    fn warnings(&mut self) -> String {
        self.buffer.take_warnings().concat()
    }
}

fn at(second: u64) -> Timestamp {
    EPOCH + Duration::from_secs(second)
}

/// A sender's total from `start` to `end`, in seconds.
fn total(start: i64, end: u64, is_sender_known: bool) -> Update {
    Update::Total {
        period: Period {
            start: Some(Timestamp(EPOCH.0 + start * 1_000_000)),
            end: at(end),
        },
        is_sender_known,
    }
}

/// Returns a sample of `a` with its own time.
fn timed(second: u64, value: f64) -> [(Sample, Update); 1] {
    let mut sample = Sample::gauge("a", Unit::None, value);
    (sample.time, sample.has_own_time) = (Some(at(second)), true);
    [(sample, Update::Set)]
}

fn scrape() -> Value {
    json!({"kind": "prometheus", "target": "http://db1:9187/"})
}

#[tokio::test(start_paused = true)]
async fn scrape_has_the_series_that_prometheus_would_have() {
    let mut definition = scrape();
    definition["labels"] = json!({"role": "db"});
    definition["drop"] = json!(["go_*", "a{b=~\"[0-9]+\"}"]);
    definition["series_max"] = 3.into();
    let mut rig = Rig::new(definition);
    let text = "go_x 1\na{b=\"1\"} 1\nup 0\nscrape_series_added 9\nup{job=\"x\"} 0\n\
                a{role=\"x\"} NaN\na{role=\"x\"} 2\na:b +Inf";
    rig.poll(0, text, None).await;

    let expected = [
        r#"a{exported_role="x",job="db1",role="db"} NaN"#,
        r#"a:b{job="db1",role="db"} inf"#,
        r#"scrape_duration_seconds{job="db1",role="db"} 0"#,
        r#"scrape_samples_post_metric_relabeling{job="db1",role="db"} 6"#,
        r#"scrape_samples_scraped{job="db1",role="db"} 8"#,
        r#"scrape_series_added{job="db1",role="db"} 3"#,
        r#"source.up{job="db1",role="db",source="db1"} 1"#,
        r#"up{exported_job="x",job="db1",role="db"} 0"#,
        r#"up{job="db1",role="db"} 1"#,
    ];
    assert_eq!(rig.latest(r#"{instance="db1:9187"}"#), expected);
    assert_eq!(rig.buffer.take_warnings().len(), 3);
}

#[tokio::test(start_paused = true)]
async fn series_end_when_a_poll_lacks_them_or_fails() {
    let mut rig = Rig::new(scrape());
    rig.poll(0, "a 1", None).await;
    rig.poll(10, "b 1", None).await;
    rig.poll(20, "a 2", None).await;
    rig.poll(30, "", Some("refused")).await;
    assert_eq!(rig.points("a"), "0=1 10=end 20=2 30=end");
    assert_eq!(rig.latest("up"), [r#"up{job="db1"} 0"#]);

    rig.buffer.withdraw(&rig.bus);
    assert!(rig.latest("*").is_empty());
}

#[tokio::test(start_paused = true)]
async fn handed_over_series_end_before_the_next_pollers_samples() {
    let mut rig = Rig::new(scrape());
    rig.poll(0, "a 1", None).await;
    rig.buffer.hand_over();
    rig.buffer.withdraw(&rig.bus);
    assert_eq!(rig.points("a"), "0=1 0.001=moved");
}

#[tokio::test(start_paused = true)]
async fn every_increase_follows_the_value_before_it() {
    let old = -9000;
    for (samples, expected) in [
        (vec![(5, 40.0, INCREMENT)], "4=0 5=40 16=end"),
        (
            vec![
                (1, 5.0, INCREMENT),
                (1, -1.0, INCREMENT),
                (3, 1.0, INCREMENT),
                (11, 1.0, INCREMENT),
            ],
            "0=0 1=5 3=6 10=6 11=7",
        ),
        (
            vec![(1, 5.0, INCREMENT), (15, 1.0, INCREMENT)],
            "0=0 1=5 12=end 14=5 15=6",
        ),
        (
            vec![
                (1, 5.0, INCREMENT),
                (3, 0.0, Update::End),
                (4, 1.0, INCREMENT),
            ],
            "0=0 1=5 3=end 3.001=5 4.001=6 15=end",
        ),
        (vec![(9, 7.0, total(4, 9, false))], "4=0 9=7"),
        (vec![(9, 7.0, total(9, 9, false))], "9=7"),
        (vec![(9, 7.0, total(old, 9, false))], "9=7"),
        (vec![(9, 7.0, total(old, 9, true))], "-111=0 9=7"),
        // The sender restarts, and passes its earlier total.
        (
            vec![(1, 5.0, total(old, 1, false)), (9, 7.0, total(6, 9, true))],
            "1=5 6=0 9=7",
        ),
        (
            vec![
                (1, 5.0, total(old, 1, false)),
                (15, 7.0, total(old, 15, true)),
            ],
            "1=5 11=end 11.001=5 15=7",
        ),
        // A decrease, and a second sender.
        (
            vec![
                (7, 5.0, total(old, 7, false)),
                (8, 4.0, total(old, 8, true)),
                (9, 900.0, total(old - 1, 9, true)),
            ],
            "7=5",
        ),
    ] {
        let mut rig = Rig::new(json!({"kind": "otlp", "ttl": "10s"}));
        rig.count(16, &samples).await;
        assert_eq!(rig.points("a"), expected, "{samples:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn gauges_keep_their_base_within_a_limit() {
    let mut rig = Rig::new(json!({"kind": "statsd", "ttl": "1s", "series_max": 1}));
    let gauge = |name: &str, value, update| [(Sample::gauge(name, Unit::None, value), update)];
    rig.step(0, &gauge("a", 12.0, Update::SetBase), None).await;
    rig.step(1, &[], None).await;
    rig.step(2, &gauge("a", -5.0, INCREMENT), None).await;
    assert_eq!(rig.points("a"), "0=12 1=end 2=7");
    assert_eq!(rig.warnings(), "");

    for index in 2..8 {
        rig.step(2 * index, &[], None).await;
        let other = gauge(&format!("b{index}"), 1.0, Update::SetBase);
        rig.step(2 * index + 1, &other, None).await;
    }
    rig.step(20, &[], None).await;
    assert!(rig.warnings().contains("forgot the values"));
    rig.step(21, &gauge("a", -5.0, INCREMENT), None).await;
    assert!(rig.warnings().contains("may have had an earlier value"));
}

#[tokio::test(start_paused = true)]
async fn listener_yields_a_name_to_a_polled_source_without_losing_samples() {
    let mut listener = Rig::new(json!({"kind": "statsd"}));
    let mut polled = Rig::on(Arc::clone(&listener.bus), scrape());
    listener.poll(0, "nginx_up 0", None).await;
    polled.poll(0, "nginx_up 1", None).await;
    listener.poll(1, "nginx_up 2", None).await;

    let expected = [
        r#"nginx_up{job="db1"} 1"#,
        r#"nginx_up{job="statsd",pushed_by="statsd"} 2"#,
    ];
    assert_eq!(listener.latest("nginx_up"), expected);
    assert!(listener.warnings().contains("alert rules ignore it"));
    assert_eq!(listener.latest("source.up").len(), 2);
}

#[tokio::test(start_paused = true)]
async fn sender_cannot_take_the_job_of_the_node_or_another_source() {
    let mut rig = Rig::new(json!({"kind": "otlp"}));
    let samples = ["node", "other", "shop"].map(|job| {
        let mut sample = Sample::gauge("a", Unit::None, 1.0);
        sample.job = Some(job.into());
        (sample, Update::Set)
    });
    rig.step(0, &samples, None).await;

    let expected = [
        r#"a{exported_job="node",job="otlp"} 1"#,
        r#"a{exported_job="other",job="otlp"} 1"#,
        r#"a{job="shop"} 1"#,
    ];
    assert_eq!(rig.latest("a"), expected);
    assert_eq!(rig.buffer.take_warnings().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn large_labels_stop_at_the_memory_limit() {
    let mut definition = scrape();
    definition["series_max"] = 200.into();
    let mut rig = Rig::new(definition);
    let value = "x".repeat(16_000);
    let text: String = (0..200)
        .map(|i| format!("a{i}{{b=\"{value}\"}} 1\n"))
        .collect();
    rig.poll(0, &text, None).await;

    assert_eq!(rig.buffer.series.len(), 0);
    assert!(rig.warnings().contains("MiB of labels"));
}

fn numbered(numbers: std::ops::Range<u32>) -> String {
    numbers.map(|n| format!("a{{n=\"{n}\"}} 1\n")).collect()
}

#[tokio::test(start_paused = true)]
async fn poll_with_too_many_series_records_none() {
    for mut definition in [scrape(), json!({"kind": "textfile", "target": "/metrics"})] {
        definition["series_max"] = 3.into();
        let mut rig = Rig::new(definition);
        for (second, count, expected) in [(0, 3, 3), (10, 4, 0), (20, 2, 2)] {
            rig.poll(second, &numbered(0..count), None).await;
            assert_eq!(rig.latest("a").len(), expected);
            assert_eq!(rig.latest("up")[0].ends_with(" 1"), expected > 0);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn poll_whose_new_series_come_too_fast_records_none_until_all_are_admitted() {
    let mut definition = scrape();
    definition["series_max"] = 1_000.into();
    let mut rig = Rig::new(definition);
    // The burst is 2,000 new series.
    for (second, first, expected) in [(0, 0, 900), (1, 900, 900), (2, 1_800, 0), (250, 1_800, 900)]
    {
        rig.poll(second, &numbered(first..first + 900), None).await;
        assert_eq!(rig.latest("a").len(), expected, "{second}");
        assert_eq!(rig.latest("up")[0].ends_with(" 1"), expected > 0);
    }
}

#[tokio::test(start_paused = true)]
async fn failed_scrape_records_none_of_its_samples() {
    let mut rig = Rig::new(json!({"kind": "prometheus", "target": "http://db/"}));
    rig.poll(0, "a 1", None).await;
    rig.poll(10, "a 2", Some("cut short")).await;
    rig.poll(20, "a 3", None).await;
    assert_eq!(rig.points("a"), "0=1 10=end 20=3");
}

#[tokio::test(start_paused = true)]
async fn own_time_is_recorded_once_and_lasts_for_the_lookback() {
    let mut rig = Rig::new(json!({"kind": "prometheus", "target": "http://db/"}));
    rig.step(10, &timed(5, 1.0), None).await;
    rig.step(20, &timed(5, 2.0), None).await;
    rig.step(30, &timed(25, 3.0), None).await;
    rig.step(40, &[], None).await;
    assert_eq!(rig.points("a"), "5=1 25=3");

    for (second, sample_second) in [(330, 25), (900, 400)] {
        rig.step(second, &timed(sample_second, 4.0), None).await;
        assert!(rig.bus.select(&[Selector::named("a")]).is_empty());
    }
    assert!(rig.points("a").contains("400=4"));
}

#[tokio::test(start_paused = true)]
async fn scrape_keeps_all_samples_whose_times_rise() {
    let mut definition = scrape();
    definition["track_timestamps_staleness"] = true.into();
    let mut rig = Rig::new(definition);
    for (second, times, error) in [
        (10, [1, 5, 3], None),
        (20, [5, 12, 15], None),
        (30, [21, 22, 23], Some("cut")),
        (40, [31, 31, 32], None),
    ] {
        rig.step(
            second,
            &times.map(|time| timed(time, time as f64)).concat(),
            error,
        )
        .await;
    }
    assert_eq!(rig.points("a"), "1=1 5=5 12=12 15=15 30=end 31=31 32=32");
}

#[tokio::test(start_paused = true)]
async fn bounds_and_names_follow_the_version_of_prometheus() {
    let text = "a{le=\"1\"} 1\n# TYPE b histogram\nb_bucket{le=\"1\"} 1\n# TYPE c summary\nc{quantile=\"1\"} 1";
    for (version, unchanged) in [(2, 3), (3, 1)] {
        let mut definition = scrape();
        definition["prometheus_version"] = version.into();
        let mut rig = Rig::new(definition);
        rig.poll(0, text, None).await;
        let all = rig.latest("*").concat();
        assert_eq!(
            ["\"1\"", "\"1.0\""].map(|bound| all.matches(bound).count()),
            [unchanged, 3 - unchanged]
        );
        rig.poll(10, "d.e 1", None).await;
        assert_eq!(rig.warnings().contains("legacy"), version == 2);
    }
}

#[tokio::test(start_paused = true)]
async fn series_says_whether_its_latest_sample_has_its_own_time() {
    let mut rig = Rig::new(json!({"kind": "prometheus", "target": "http://db/"}));
    for (second, own_time) in [(10, None), (20, Some(at(15))), (30, None)] {
        let mut sample = Sample::gauge("a", Unit::None, 1.0);
        (sample.time, sample.has_own_time) = (own_time, own_time.is_some());
        rig.step(second, &[(sample, Update::Set)], None).await;

        let points = rig.bus.select(&[Selector::named("a")]);
        assert_eq!(points[0].series.has_own_time, own_time.is_some());
    }
    assert_eq!(rig.points("a"), "10=1 10.001=moved 15=1 15.001=moved 30=1");
}

#[tokio::test(start_paused = true)]
async fn flood_is_charged_as_it_arrives_and_leaves_room_for_its_job() {
    let ledger = peermon_model::memory::Ledger::new(4 << 20);
    let bus = Arc::new(Bus::new(ledger.clone()));
    let [mut hostile, mut honest] = ["http://a/", "http://b/"].map(|target| {
        let definition = json!({"kind": "prometheus", "name": "web", "target": target});
        Rig::on(Arc::clone(&bus), definition)
    });
    let builtin = Registry::new([]);
    for index in 0..4_000 {
        let sample = Sample::gauge("a", Unit::None, 1.0).label("i", index.to_string());
        hostile.buffer.record(sample, Update::Set, &builtin).ok();
    }
    assert!(hostile.buffer.series.len() < 2_000);
    assert!(ledger.usage(Pool::Series).used > 2 << 20);

    honest.poll(0, "b 1", None).await;
    let error = hostile.buffer.publish(&bus, None).unwrap();
    assert_eq!(honest.warnings(), "");
    assert!(error.contains("memory for series"), "{error}");
    assert!(hostile.latest("a").is_empty());
    let up = honest.latest("up");
    assert!(
        matches!(&up[..], [a, b] if a.ends_with(" 0") && b.ends_with(" 1")),
        "{up:?}"
    );

    hostile.buffer.withdraw(&bus);
    honest.buffer.withdraw(&bus);
    assert_eq!(ledger.usage(Pool::Series).used, 0);
}
