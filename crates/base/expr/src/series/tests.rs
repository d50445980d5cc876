use super::*;
use crate::limits::{SERIES_BYTES_MAX, SERIES_MAX};
use peermon_model::{Kind, SeriesKey};

fn compile(text: &str) -> Result<Evaluator, Error> {
    let expression: Expression = text.parse()?;
    assert_eq!(
        expression.to_string().parse::<Expression>()?.ast,
        expression.ast
    );
    Evaluator::new(&expression, &|selector| {
        selector.name().starts_with("fs.").then_some(Unit::Bytes)
    })
}

/// Builds a point from a metric name followed by `label=value` words.
fn point(id: usize, series: &str, second: u32, value: f64) -> Point {
    let mut words = series.split(' ');
    let key = SeriesKey {
        target: "n1".into(),
        metric: words.next().expect("a name").into(),
        labels: words
            .filter_map(|w| w.split_once('='))
            .map(|(k, v)| (k.into(), v.into()))
            .collect(),
    };
    let series = Series {
        id: SeriesId(id as u64),
        key,
        unit: Unit::None,
        kind: Kind::Gauge,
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

#[test]
fn series_are_joined_by_labels() {
    let series = [
        ("fs.root.free mount=/", 10.0),
        ("fs.root.size mount=/", 100.0),
        ("fs.root.inodes.free mount=/", 7.0),
        ("fs.a.free mount=/a", 30.0),
        ("fs.a.size mount=/a", 60.0),
        ("requests code=200", 8.0),
        ("requests code=500", 2.0),
        ("app.a.errors", 1.0),
        ("app.b.errors", 3.0),
        ("factor", 2.0),
        ("fan.it87.fan1.speed chip=it87 sensor=fan1", 900.0),
    ];
    for (text, expected) in [
        ("fs.*.free / fs.*.size", &[Some(0.1), Some(0.5)][..]),
        ("fs.*.free{mount!='/'} * factor", &[Some(60.0)]),
        ("fs.root.free + fs.a.free", &[Some(40.0)]),
        ("requests{code=500} / requests{code=\"200\"}", &[Some(0.25)]),
        (
            "requests > 1 && label.code == '500'",
            &[Some(0.0), Some(1.0)],
        ),
        ("fan.*.speed", &[Some(900.0)]),
        ("app.*.errors*factor", &[Some(2.0), Some(6.0)]),
        ("abs(future.metric * 2) > 5GiB", &[None]),
    ] {
        let mut evaluator = compile(text).expect(text);
        for (id, (series, value)) in series.iter().enumerate() {
            evaluator.push(&point(id, series, 0, *value));
        }
        let values: Vec<_> = evaluator.evaluate(at(0)).iter().map(|o| o.value).collect();
        assert_eq!(values, expected, "{text}");
    }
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
        ("x > 1 && rate(fs.*.free, 1m) > 5GiB", 10, "a data rate"),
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
