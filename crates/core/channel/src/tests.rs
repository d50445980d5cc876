use crate::frame::Decoder;
use crate::*;
use peermon_api::channels::{Wait, Watch};
use peermon_api::{Subscribe, codec};
use peermon_expr::series::Environment;
use peermon_model::float::STALE;
use peermon_model::{Instant, Kind, Point, Series, SeriesId, SeriesKey, Timestamp, Unit};
use std::sync::Arc;

fn plan<R: Subscribe + Into<Definition>>(query: &str) -> Result<Plan, peermon_api::Error> {
    let request: R = codec::decode_request(&R::ROUTE, query.as_bytes())?;
    Plan::new(&request.into(), &|_| None)
}

fn source<R: Subscribe + Into<Definition>>(query: &str) -> Source {
    Source::new(plan::<R>(query).expect(query), 3, Instant::ZERO)
}

/// Returns a sample of the counter `app.s{index}`.
fn point(index: u64, time: Timestamp, value: f64) -> Point {
    let key = SeriesKey {
        target: "n0".into(),
        metric: format!("app.s{index}"),
        labels: [].into(),
    };
    let series = Series {
        id: SeriesId(index),
        key,
        unit: Unit::None,
        kind: Kind::Counter,
        producer: None,
    };
    Point {
        series: Arc::new(series),
        time,
        value,
    }
}

fn at(millis: u64) -> (Instant, Environment<'static>) {
    let environment = Environment {
        now: Timestamp(millis as i64 * 1000),
        target: "n0",
        node: None,
    };
    (Instant::from_millis(millis), environment)
}

fn drain(source: &mut Source) -> String {
    let mut decoder = Decoder::default();
    let values: Vec<_> = std::iter::from_fn(|| source.poll_frame())
        .flat_map(|frame| decoder.decode(frame).expect("a valid frame"))
        .map(|point| match point.value {
            _ if point.is_end() => "stale".into(),
            value => ((value * 100.0).round() / 100.0).to_string(),
        })
        .collect();
    values.join(" ")
}

/// Feeds one word of `input` per second, with commas between the values of different series.
fn check<R: Subscribe + Into<Definition>>(query: &str, input: &str, expected: &str) {
    let mut source = source::<R>(query);
    let mut rounds = input.split(' ');
    for millis in (0..10_000).step_by(100) {
        let (now, environment) = at(millis);
        if millis % 1000 == 500
            && let Some(round) = rounds.next()
        {
            let values = round.split(',').map(|value| match value {
                "end" => STALE,
                _ => value.parse().expect("a number"),
            });
            let points: Vec<_> = values
                .zip(0..)
                .map(|(value, index)| point(index, environment.now, value))
                .collect();
            source.handle_points(now, environment, &points, Origin::Bus);
        }
        if now >= source.deadline() {
            source.handle_timeout(now, environment);
        }
    }
    assert_eq!(drain(&mut source), expected, "{query}");
}

#[test]
fn handlers_filter_and_summarise() {
    for (handlers, input, expected) in [
        ("", "1 1 2", "1 1 2"),
        ("interval=1", "1 2 3", "1 2 3"),
        ("interval=3", "1 2 3 4 5", "1 4 5"),
        ("min=2&max=3", "1 2 3 4 5 3", "2 3 stale 3"),
        ("deadband=2", "10 11 12 13 10", "10 13 10"),
        ("deadband=10%25", "100 109 111 121 123", "100 111 123"),
        ("where=value>2", "1 3 1", "3 stale"),
        ("where=app.s1>0", "5,0 6,1", "6 1"),
        ("function=avg&window=2", "1 3 5 9", "2 7"),
        ("function=min&window=2", "1 3 9 5", "1 5"),
        ("function=max&window=2", "9 3 1 5", "9 5"),
        ("function=rate&window=2", "10 20 50 10", "10 20"),
        ("function=p50&window=5", "9 1 7 3 4", "4"),
        ("function=ewma&window=1", "0 100 100", "0 63.21 86.47"),
        ("top=2", "1,5,3 9,5,3", "5 3 9 5 stale"),
    ] {
        check::<Watch>(&format!("selector=app.*&{handlers}"), input, expected);
    }
}

#[test]
fn special_values_are_samples_and_an_end_is_not() {
    for (handlers, input, expected) in [
        ("", "NaN inf -inf end", "NaN inf -inf stale"),
        ("min=2", "inf NaN", "inf stale"),
        ("deadband=10%25", "1 inf inf 1 NaN NaN 1", "1 inf 1 NaN 1"),
        ("top=1", "NaN,1", "1"),
        ("top=1", "NaN", "NaN"),
        ("interval=3", "1 2 end", "1 2"),
        ("function=max&window=3", "1 inf NaN", "inf"),
        ("function=avg&window=3", "1 3 end", "2"),
        ("function=rate&window=4", "10 NaN inf 13", "1"),
    ] {
        check::<Watch>(&format!("selector=app.*&{handlers}"), input, expected);
    }
    check::<Watch>("expr=app.s0 * 2", "1 NaN inf end", "2 NaN inf stale");
    check::<Wait>("expr=app.s0>5", "inf NaN 9 end", "1 stale 1 stale");
}

#[test]
fn aggregates_group_by_instance_and_job() {
    let points = [("n0", ""), ("n0", "web"), ("n1", "web")].map(|(node, job)| {
        let mut point = point(0, Timestamp(0), 1.0);
        Arc::make_mut(&mut point.series).key = SeriesKey::new(node, "up").with_label("job", job);
        point
    });
    for (by, expected) in [
        ("instance", "n0 up 2, n1 up 1"),
        ("job", r#"* up{job="node"} 1, * up{job="web"} 2"#),
    ] {
        let plan = plan::<Watch>(&format!("selector=up&aggregate=sum&by={by}")).expect(by);
        let (aggregate, _) = plan.aggregate().expect("an aggregate");
        let sums = aggregate.evaluate(Timestamp(0), points.iter().map(|point| (point, None)));
        let describe = |p: &Point| format!("{} {} {}", p.series.key.target, p.series.key, p.value);
        assert_eq!(
            Vec::from_iter(sums.iter().map(describe)).join(", "),
            expected
        );
    }
}

#[test]
fn expressions_combine_the_values_of_one_round() {
    check::<Watch>("expr=app.s0 / app.s1", "6,2 8,4 4,2", "3 2 2");
}

#[test]
fn conditions_apply_duration_and_hysteresis() {
    check::<Wait>("expr=app.s0>5", "1 6 7 4 6", "0 1 0 1");
    check::<Wait>("expr=app.s0>5&clear=app.s0<2", "4 6 4 6 1", "0 1 0");
    check::<Wait>("expr=app.s0>5&for=2.5", "6 6 1 6 6 1", "0");
    check::<Wait>("expr=app.s0>5&for=2.5", "6 6 6 1", "0 1 0");
}

#[test]
fn condition_sees_a_spike_within_one_batch() {
    let (mut source, (now, environment)) = (source::<Wait>("expr=app.s0>5"), at(1));
    let points = [1.0, 9.0, 1.0].map(|value| point(0, environment.now, value));
    source.handle_points(now, environment, &points, Origin::Bus);
    assert_eq!(drain(&mut source), "0 1 0");
}

#[test]
fn sampler_replaces_the_bus_for_its_series() {
    let (mut source, (now, environment)) = (source::<Watch>("selector=*"), at(1));
    let points = [0, 1].map(|index| point(index, environment.now, index as f64));
    source.handle_points(now, environment, &points[..1], Origin::Sampler);
    source.handle_points(now, environment, &points, Origin::Bus);
    assert_eq!(drain(&mut source), "0 1");
}

#[test]
fn series_beyond_the_limit_are_dropped_until_others_expire() {
    let (mut source, (now, environment)) = (source::<Watch>("selector=*"), at(1));
    let points = [0, 1, 2, 3].map(|index| point(index, environment.now, index as f64));
    source.handle_points(now, environment, &points, Origin::Bus);
    source.retain(environment, |id| id.0 > 0);
    source.handle_points(now, environment, &points[3..], Origin::Bus);
    assert_eq!(drain(&mut source), "0 1 2 stale 3");
    assert_eq!(source.status().dropped, 1);
}

#[test]
fn invalid_definitions_name_the_problem() {
    for (query, problem) in [
        ("", "give either"),
        ("selector=a{", "invalid selector"),
        ("selector=a&interval=0.001", "10ms"),
        ("selector=a&interval=NaN", "10ms"),
        ("selector=a&min=2&max=1", "must not exceed"),
        ("selector=a&deadband=-1", "negative"),
        ("selector=a&function=p101", "unknown function"),
        ("selector=a&by=rack", "needs an aggregate"),
        ("selector=a&where=value>", "invalid expression"),
    ] {
        let error = plan::<Watch>(query).expect_err(query).to_string();
        assert!(error.contains(problem), "{query}: {error}");
    }
}

#[test]
fn bounds_of_a_ratio_must_not_exceed_one() {
    for (query, is_valid) in [
        ("selector=a&min=90", false),
        ("selector=a&max=10", false),
        ("selector=a&min=0.9&max=1", true),
        ("selector=a&min=90&function=rate", true),
        ("selector=a.*&min=90", true),
    ] {
        let watch: Watch = codec::decode_request(&Watch::ROUTE, query.as_bytes()).expect(query);
        let plan = Plan::new(&watch.into(), &|_| Some(Unit::Ratio));
        assert_eq!(plan.is_ok(), is_valid, "{query}");
    }
}

#[test]
fn expensive_evaluations_are_refused_before_they_start() {
    let windows = Vec::from_iter((1..=90).map(|s| format!("avg_over_time(app.x,{s}s)"))).join("-");
    for (expression, series, label_sets, is_accepted) in [
        ("rate(app.x,1m)/rate(app.y,1m)", 4900, 1, true),
        (&windows, 100, 1, true),
        (&windows, 4900, 1, false),
        ("app.x-app.y", 1000, 1000, false),
    ] {
        let (now, environment) = at(0);
        let labelled = |index: u64| {
            let mut point = point(index, environment.now, 1.0);
            let key = &mut Arc::make_mut(&mut point.series).key;
            key.metric = "app.x".into();
            key.labels = peermon_model::LabelSet::from_iter([(
                format!("l{}", index % label_sets),
                index.to_string(),
            )]);
            point
        };
        let points = Vec::from_iter((0..series).map(labelled));
        let mut source = source::<Watch>(&format!("expr={expression}"));
        source.handle_points(now, environment, &points, Origin::Bus);
        assert_eq!(source.check().is_ok(), is_accepted, "{expression}");
        assert_eq!(source.memory_bytes() > 0, is_accepted, "{expression}");
    }
}

#[test]
fn batch_can_be_paused_between_rounds() {
    let (now, environment) = at(0);
    let points = [1.0, 2.0, 3.0].map(|value| point(0, environment.now, value));
    let mut source = source::<Watch>("expr=app.s0-1");
    let handled = source.handle_points_while(now, environment, &points, Origin::Bus, || false);
    assert_eq!(handled, 1);
    source.handle_points(now, environment, &points[handled..], Origin::Bus);
    assert_eq!(drain(&mut source), "0 1 2");
}
