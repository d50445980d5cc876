use super::*;
use crate::limits::{SERIES_BYTES_MAX, SERIES_MAX};
use peermon_model::float::STALE;
use peermon_model::{Kind, ProducerKind, SeriesKey};

fn compile(text: &str) -> Result<Evaluator, Error> {
    let expression: Expression = text.parse()?;
    assert_eq!(
        expression.to_string().parse::<Expression>()?.ast,
        expression.ast
    );
    Evaluator::new(&expression, &|selector| {
        selector.name()?.starts_with("fs.").then_some(Unit::Bytes)
    })
}

/// Builds a point from a metric name followed by `label=value` words.
fn point(id: usize, series: &str, second: u32, value: f64) -> Point {
    let mut words = series.split(' ');
    let key = SeriesKey {
        target: "n1".into(),
        metric: words.next().expect("a name").into(),
        labels: words.filter_map(|w| w.split_once('=')).collect(),
    };
    let series = Series {
        id: SeriesId(id as u64),
        key,
        unit: Unit::None,
        kind: Kind::Gauge,
        producer: None,
    };
    Point {
        series: Arc::new(series),
        time: at(second).now,
        value,
    }
}

fn at(second: u32) -> Environment<'static> {
    Environment {
        now: Timestamp::from_seconds(1.8e9 + f64::from(second)),
        target: "n1",
        node: None,
    }
}

/// Checks the results, each written as its label values and its value.
fn check_join(series: &[(&str, f64)], text: &str, expected: &str) {
    let mut evaluator = compile(text).expect(text);
    for (id, (series, value)) in series.iter().enumerate() {
        evaluator.push(&point(id, series, 0, *value));
    }
    let describe = |outcome: &Outcome| {
        let mut words: Vec<_> = outcome.instance.labels.values().cloned().collect();
        words.push(outcome.value.map_or("?".into(), |value| value.to_string()));
        words.join(" ")
    };
    let results: Vec<_> = evaluator.evaluate(at(0)).iter().map(describe).collect();
    assert_eq!(results.join(", "), expected, "{text}");
}

#[test]
fn series_are_joined_by_labels() {
    let series = [
        ("fs.free mount=/", 10.0),
        ("fs.size mount=/", 100.0),
        ("fs.free mount=/a", 30.0),
        ("fs.size mount=/a", 60.0),
        ("requests code=200", 8.0),
        ("requests code=500", 2.0),
        ("app.a.errors", 1.0),
        ("app.b.errors", 3.0),
        ("factor", 2.0),
        ("queue.mail.length queue=mail", 1.0),
        ("queue.mail.length queue=news", 2.0),
        ("job:errors:rate5m", 4.0),
        ("größe/m² a}\"=x", 5.0),
    ];
    for (text, expected) in [
        ("fs.free / fs.size", "/ 0.1, /a 0.5"),
        ("fs.free{mount!='/'} * factor", "/a 60"),
        ("fs.free{mount='/'} + fs.free{mount='/a'}", "40"),
        ("requests{code=500} / requests{code=\"200\"}", "0.25"),
        ("requests > 1 && label.code == '500'", "200 0, 500 1"),
        (r#"requests{code=~"5\d{2}"}"#, "500 2"),
        ("requests{code!~`5.*`}", "200 8"),
        ("app.*.errors*factor", "app.a.errors 2, app.b.errors 6"),
        ("queue.mail.length", "mail 1, news 2"),
        ("job:errors:rate5m / 2", "2"),
        (r#"{"größe/m²", "a}\""="x"} + 1"#, "6"),
        ("abs(future.metric * 2) > 5GiB", "?"),
    ] {
        check_join(&series, text, expected);
    }
}

#[test]
fn jobs_are_joined_unless_they_distinguish_series() {
    let series = [
        ("peermon_cpu_threads", 4.0),
        ("speed device=eth0", 10.0),
        ("queue job=app", 8.0),
        ("workers job=pool", 2.0),
        ("slots job=pool kind=gpu", 4.0),
        ("free mount=/", 1.0),
        ("size mount=/", 2.0),
        ("free mount=/ job=exporter", 1.0),
        ("size mount=/ job=exporter", 4.0),
        ("errors job=a", 1.0),
        ("requests job=a", 10.0),
        ("requests job=b", 20.0),
    ];
    for (text, expected) in [
        ("queue / cpu.threads", "app 2"),
        ("peermon_cpu_threads / queue", "app 0.5"),
        ("queue / workers", "app 4"),
        ("queue / slots", "pool gpu 2"),
        ("speed * queue", "eth0 80"),
        ("requests / workers", "a 5, b 10"),
        ("free / size", "exporter / 0.25, / 0.5"),
        ("free{job='node'} / size{job='node'}", "/ 0.5"),
        ("errors / requests", "a 0.1, b ?"),
    ] {
        check_join(&series, text, expected);
    }
}

#[test]
fn special_values_are_compared_or_skipped() {
    let (inf, nan) = (f64::INFINITY, f64::NAN);
    for (text, samples, expected) in [
        ("x > 1d", &[inf][..], Some(1.0)),
        ("-x * 2 < 0", &[inf], Some(1.0)),
        ("x - x", &[inf], None),
        ("1 / x", &[0.0], None),
        ("x < 5", &[9.0, nan], None),
        ("x", &[9.0, STALE], None),
        ("max_over_time(x, 1m)", &[1.0, inf, nan], Some(inf)),
        ("avg_over_time(x, 1m)", &[1.0, nan, 3.0, STALE], Some(2.0)),
        ("increase(x, 1m)", &[10.0, nan, 11.0, inf, 12.0], Some(2.0)),
        ("increase(x, 1m)", &[10.0, STALE, 11.0], Some(1.0)),
        ("absent(x, 1s)", &[1.0, nan, nan, nan, nan], Some(0.0)),
    ] {
        let mut evaluator = compile(text).expect(text);
        for (value, second) in samples.iter().zip(0..) {
            evaluator.push(&point(0, "x", second, *value));
        }
        assert_eq!(evaluator.evaluate(at(5))[0].value, expected, "{text}");
    }
}

#[test]
fn vitals_and_facts_fall_back_to_the_table_by_either_name() -> Result<(), Error> {
    for text in [
        "cpu.busy",
        "peermon_cpu_busy_ratio",
        "{'peermon_cpu_threads'}",
    ] {
        assert!(compile(text)?.reads_only_table(), "{text}");
    }
    assert!(!compile("cpu.busy{job='other'}")?.reads_only_table());
    Ok(())
}

#[test]
fn producers_share_the_limit_and_the_host_comes_first() -> Result<(), Error> {
    let mut evaluator = compile("x")?;
    let mut id = 0;
    let floods = [
        (ProducerKind::Listener, "statsd", 2 * SERIES_MAX),
        (ProducerKind::Host, "host", SERIES_MAX / 2),
        (ProducerKind::User, "ann", SERIES_MAX),
        (ProducerKind::User, "bob", 2),
    ];
    for (kind, name, count) in floods {
        for _ in 0..count {
            id += 1;
            let mut point = point(id, &format!("x id={id}"), 0, 1.0);
            Arc::make_mut(&mut point.series).producer = Some(Producer {
                kind,
                name: name.into(),
                series_max: count,
            });
            evaluator.push(&point);
        }
    }

    let outcomes = evaluator.evaluate(at(0));
    let counts = floods.map(|(_, name, _)| {
        let producers = outcomes.iter().filter_map(|o| o.producer.as_ref());
        producers.filter(|producer| &*producer.name == name).count()
    });
    let equal = SERIES_MAX / 4 - 1;
    assert_eq!(counts, [equal, SERIES_MAX / 2, equal, 2]);
    assert_eq!(evaluator.dropped(), (id - SERIES_MAX) as u64);
    Ok(())
}

#[test]
fn window_functions_cover_only_their_window() {
    // The counter grows by 2 per second and is reset after second 50.
    for (text, now, expected) in [
        ("avg_over_time(x, 30s)", 100, Some(70.0)),
        ("min_over_time(x, 30s)", 100, Some(40.0)),
        ("max_over_time(x, 30s)", 100, Some(100.0)),
        ("max_over_time(x, 30s)", 140, None),
        ("rate(x, 90s)", 100, Some(2.0)),
        ("increase(x, 5m)", 100, Some(200.0)),
        ("delta(x, 5m)", 100, Some(100.0)),
        ("predict_linear(x, 30s, 1m)", 100, Some(220.0)),
        ("predict_linear(x, 1h, 1m)", 100, None),
        ("absent(x, 30s)", 120, Some(0.0)),
        ("absent(x, 30s)", 140, Some(1.0)),
        ("absent(y, 30s)", 100, Some(1.0)),
        ("absent(y, 5m)", 100, None),
    ] {
        let mut evaluator = compile(text).expect(text);
        for second in 0..=100 {
            let value = 2 * if second > 50 { second - 50 } else { second };
            evaluator.push(&point(0, "x", second, value.into()));
        }
        evaluator.retain(at(now).now, |_| false);
        assert_eq!(
            evaluator.evaluate(at(now))[0].value,
            expected,
            "{text} at {now}"
        );
    }
}

#[test]
fn errors_have_positions() {
    for (text, column, message) in [
        ("x > 1 && rate(fs.free, 1m) > 5GiB", 10, "a data rate"),
        ("avg_over_time(cpu.busy, 1m) > 90", 31, "out of range"),
        ("rate(x + 1, 1m)", 6, "expected a metric"),
        ("rate(x, 5)", 9, "expected a duration"),
        ("avg(cpu.busy, 5m)", 15, "selects nodes"),
        ("count(stat == 'down')", 7, "unknown metric"),
        ("1 + x{a}", 5, "invalid selector"),
        ("x{a=b", 2, "unclosed"),
    ] {
        let error = compile(text).expect_err(text);
        assert!(
            error.column() == column && error.message().contains(message),
            "{error}"
        );
    }
}

#[test]
fn filter_reads_the_point_and_its_siblings() {
    let mut filter = compile("value > 5 && up == 1").expect("valid");
    filter.push(&point(0, "up port=1", 0, 1.0));
    for (series, value, expected) in [
        ("rx port=1", 9.0, Some(1.0)),
        ("rx port=1", 1.0, Some(0.0)),
        ("rx port=2", 9.0, None),
    ] {
        assert_eq!(
            filter.evaluate_for(&point(1, series, 0, value), at(0)),
            expected
        );
    }
}

#[test]
fn series_are_limited_and_expire() {
    let mut evaluator = compile("x").expect("valid");
    for id in 0..SERIES_MAX + 3 {
        evaluator.push(&point(id, &format!("x id={id}"), 0, 1.0));
    }
    assert_eq!(
        (evaluator.evaluate(at(0)).len(), evaluator.dropped()),
        (SERIES_MAX, 3)
    );

    evaluator.retain(at(1).now, |_| false);
    assert_eq!(evaluator.evaluate(at(1))[0].value, None);
}

#[test]
fn selectors_share_one_memory_limit() -> Result<(), Error> {
    let windows: Vec<_> = (1..=20)
        .map(|n| format!("avg_over_time(a.x, {n}m)"))
        .collect();
    let mut evaluator = compile(&windows.join(" + "))?;
    for id in 0..1000 {
        evaluator.push(&point(id, &format!("a.x n={id}"), 0, 1.0));
    }
    assert!(evaluator.dropped() > 0);
    assert!(evaluator.memory_bytes() < SERIES_BYTES_MAX + (1 << 20));

    evaluator.retain(at(3600).now, |_| false);
    assert_eq!(evaluator.memory_bytes(), 0);
    Ok(())
}
