use crate::frame::Decoder;
use crate::*;
use peermon_api::channels::{Wait, Watch};
use peermon_api::query::WindowSeries;
use peermon_api::{Error, Subscribe, codec};
use peermon_model::Principal;
use peermon_model::float::STALE;
use peermon_model::{Instant, Kind, Point, Series, SeriesId, SeriesKey, Timestamp, Unit};
use peermon_promql::Partial;
use std::sync::Arc;

fn plan<R: Subscribe + Into<Definition>>(query: &str) -> Result<Plan, Error> {
    let request: R = codec::decode_subscription(query.as_bytes())?;
    Plan::new(&request.into())
}

fn source<R: Subscribe + Into<Definition>>(query: &str) -> Source {
    Source::new(plan::<R>(query).expect(query), node("n0"), 3, Instant::ZERO)
}

fn node(name: &str) -> Node {
    Node {
        host_targets: Default::default(),
        name: name.into(),
        labels: [("zone", "east")].into(),
    }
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
        has_own_time: false,
        producer: None,
    };
    Point {
        series: Arc::new(series),
        time,
        value,
    }
}

/// Returns a sample of `app.x` with one label.
fn labelled(index: u64, node: &str, label: (&str, &str), value: f64) -> Point {
    let mut point = point(index, Timestamp(0), value);
    let key = SeriesKey::new(node, "app.x").with_label(label.0, label.1);
    Arc::make_mut(&mut point.series).key = key;
    point
}

fn at(millis: u64) -> (Instant, Timestamp) {
    (
        Instant::from_millis(millis),
        Timestamp::from_millis(millis as i64),
    )
}

fn describe(points: &[Point]) -> String {
    let describe = |point: &Point| {
        let key = &point.series.key;
        format!(
            "{} {} {:?} {}",
            key.target,
            key.metric,
            key.labels.to_map(),
            point.value
        )
    };
    Vec::from_iter(points.iter().map(describe)).join(", ")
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
        let (now, time) = at(millis);
        if millis % 1000 == 500
            && let Some(round) = rounds.next()
        {
            let values = round.split(',').map(|value| match value {
                "end" => STALE,
                _ => value.parse().expect("a number"),
            });
            let points: Vec<_> = values
                .zip(0..)
                .map(|(value, index)| point(index, time, value))
                .collect();
            source.handle_points(now, time, &points, Origin::Bus);
        }
        if now >= source.deadline() {
            source.handle_timeout(now, time);
        }
    }
    assert_eq!(drain(&mut source), expected, "{query}");
}

#[test]
fn delivery_options_thin_out_samples_and_results() {
    for (options, input, expected) in [
        ("", "1 1 2", "1 1 2"),
        ("interval=1", "1 2 3", "1 2 3"),
        ("interval=3", "1 2 3 4 5", "1 4 5"),
        ("deadband=2", "10 11 12 13 10", "10 13 10"),
        ("deadband=10%25", "100 109 111 121 123", "100 111 123"),
    ] {
        check::<Watch>(&format!("selector=app.*&{options}"), input, expected);
    }
    check::<Watch>("selector=app.s0 * 2&deadband=2", "1 2 3", "2 6");
    // A query has a result at each interval, with or without new samples.
    check::<Watch>("selector=app.s0 * 2&interval=4", "1 2 3", "2 6 6");
}

#[test]
fn queries_filter_and_summarise() {
    for (query, input, expected) in [
        ("app.s0 >= 2 <= 3", "1 2 3 4 5 3", "2 3 stale 3"),
        ("app.s0 > 2", "3 3 1", "3 3 stale"),
        ("app.s0 and app.s1 > 0", "5,0 6,1", "6"),
        ("app.s0 / app.s1", "6,2 8,4 4,2", "3 2 2"),
        ("max_over_time(app.s0[2s])", "9 3 1 5", "9 9 3 5 stale"),
        ("irate(app.s0[1m])", "10 20 50 10", "10 30 10"),
        (
            "topk by (instance) (1, {__name__=~'app.*'})",
            "1,5 9,5",
            "5 9 stale",
        ),
    ] {
        check::<Watch>(&format!("selector={query}"), input, expected);
    }
}

#[test]
fn special_values_are_samples_and_an_end_is_not() {
    for (options, input, expected) in [
        ("", "NaN inf -inf end", "NaN inf -inf stale"),
        ("deadband=10%25", "1 inf inf 1 NaN NaN 1", "1 inf 1 NaN 1"),
        ("interval=3", "1 2 end", "1 2"),
    ] {
        check::<Watch>(&format!("selector=app.*&{options}"), input, expected);
    }
    check::<Watch>("selector=app.s0 >= 2", "inf NaN", "inf stale");
    check::<Watch>("selector=app.s0 * 2", "1 NaN inf end", "2 NaN inf stale");
    check::<Wait>("expr=app.s0>5", "inf NaN 9 end", "1 stale 1 stale");
}

#[test]
fn new_sample_repeats_only_its_own_result() {
    let mut source = source::<Watch>("selector=app.x > 0");
    let (now, time) = at(1);
    let points = [
        labelled(0, "n0", ("a", "0"), 1.0),
        labelled(1, "n0", ("a", "1"), 2.0),
    ];
    source.handle_points(now, time, &points, Origin::Bus);
    source.handle_points(now, time, &points[1..], Origin::Bus);
    assert_eq!(drain(&mut source), "1 2 2");
}

#[test]
fn selectors_and_results_share_a_stream() {
    let mut source = source::<Watch>("selector=app.s0&selector=app.s0 > 1&selector=-app.s0");
    let (now, time) = at(1);
    source.handle_points(now, time, &[point(0, time, 2.0)], Origin::Bus);
    let frame = source.poll_frame().expect("a frame");
    assert_eq!(
        describe(&Decoder::default().decode(frame).expect("a valid frame")),
        r#"n0 app.s0 {} 2, n0 app.s0 {"zone": "east"} 2, n0 -app.s0 {"zone": "east"} -2"#
    );
}

#[test]
fn node_labels_select_series_until_they_change() {
    check::<Watch>("selector=app.s0{zone='east'}", "1", "1");
    check::<Watch>("selector=app.s0{zone!='east'}", "1", "");
    check::<Watch>("selector=app.s0{zone='east'} * 2", "1", "2");

    for (query, is_affected) in [("a", false), ("a{zone='east'}", true), ("a * 2", true)] {
        let mut source = source::<Watch>(&format!("selector={query}"));
        source.handle_labels(&node("n0").labels);
        assert!(source.check().is_ok());
        source.handle_labels(&[("zone", "west")].into());
        assert_eq!(source.check().is_err(), is_affected, "{query}");
    }
}

#[test]
fn history_fills_windows() {
    let mut source = source::<Watch>("selector=max_over_time(app.s0[1m])");
    let (now, time) = at(100_000);
    let latest = point(0, time, 1.0);
    let stored = WindowSeries {
        producer: None,
        series: Arc::clone(&latest.series),
        samples: vec![(30_000, 9.0), (50_000, 7.0)],
        rollups: Vec::new(),
    };
    for window in source.windows(time) {
        source.restore(&window, &stored);
    }
    source.handle_points(now, time, &[latest], Origin::Initial);
    assert_eq!(drain(&mut source), "7");
}

#[test]
fn series_whose_end_marker_was_lost_leaves_the_result() {
    let mut source = source::<Wait>("expr=app.s0 > 0");
    let (now, time) = at(0);
    let mut sample = point(0, time, 1.0);
    Arc::make_mut(&mut sample.series).producer = Some(Principal::Host);
    source.handle_points(now, time, &[sample], Origin::Bus);
    source.handle_missed(1);
    source.retain(time, |_| false);
    source.handle_timeout(source.deadline(), time);
    assert_eq!(drain(&mut source), "1 stale");
}

/// Returns what a source sends for `app.x{lane="a"}` and `app.x{lane="b"}`.
fn partials(plan: &Plan, name: &str, values: [f64; 2]) -> Vec<Partial> {
    let mut source = Source::new(plan.clone(), node(name), 10, Instant::ZERO);
    let points = [
        labelled(0, name, ("lane", "a"), values[0]),
        labelled(1, name, ("lane", "b"), values[1]),
    ];
    let (now, time) = at(1000);
    source.handle_points(now, time, &points, Origin::Bus);
    let frame = source.poll_frame().expect("a frame");
    frame.partials.expect("partial results")
}

#[test]
fn partial_results_combine_across_nodes() {
    for (query, expected) in [
        ("sum(app.x)", "* $ {} 15"),
        ("avg(app.x)", "* $ {} 3.75"),
        ("count(app.x > 1)", "* $ {} 3"),
        ("quantile(0.5, app.x)", "* $ {} 3"),
        ("sum by (job) (app.x)", r#"* $ {"job": "node"} 15"#),
        ("max by (zone) (app.x)", r#"* $ {"zone": "east"} 8"#),
        (
            "topk(1, app.x)",
            r#"n1 app.x {"lane": "b", "zone": "east"} 8"#,
        ),
        ("sum(app.x{lane='a'}) / sum(app.x{lane='b'})", "* $ {} 0.5"),
        ("absent(app.x)", ""),
        ("absent(app.y)", "* $ {} 1"),
        ("2 * 3", "* $ {} 6"),
    ] {
        let plan = plan::<Watch>(&format!("selector={query}")).expect(query);
        let first = partials(&plan, "n0", [1.0, 2.0]);
        let second = partials(&plan, "n1", [4.0, 8.0]);
        let mut combination = Combination::new(&plan).expect(query);
        assert!(combination.accepts(&first));
        assert!(!combination.accepts(&vec![Partial::default(); 9]));

        let (now, time) = at(2000);
        let points = combination.evaluate(now, time, &[&first, &second]);
        assert_eq!(
            describe(&points.expect(query)),
            expected.replace('$', query)
        );
    }
}

#[test]
fn combined_condition_applies_duration_and_hysteresis() {
    let plan = plan::<Wait>("expr=sum(app.x) > 5&clear=sum(app.x) < 2&for=2").expect("a plan");
    let mut combination = Combination::new(&plan).expect("a combination");
    let mut changes = Vec::new();
    for (second, value) in (0..).zip([4.0, 6.0, 4.0, 4.0, 1.0]) {
        let (now, time) = at(second * 1000);
        let points = combination.evaluate(now, time, &[&partials(&plan, "n0", [value, 0.0])]);
        changes.extend(
            points
                .expect("results")
                .iter()
                .map(|p| (second, !p.is_end())),
        );
    }
    assert_eq!(changes, [(3, true), (4, false)]);
}

#[test]
fn conditions_apply_duration_and_hysteresis() {
    check::<Wait>("expr=app.s0>5", "1 6 7 4 6", "1 stale 1");
    check::<Wait>("expr=app.s0>5&clear=app.s0<2", "4 6 4 6 1", "1 stale");
    check::<Wait>("expr=app.s0>5&clear=app.s0<2", "6 4", "1");
    check::<Wait>("expr=app.s0>5&clear=app.s0<2", "6 4 end", "1 stale");
    check::<Wait>("expr=app.s0>5&for=2.5", "6 6 1 6 6 1", "");
    check::<Wait>("expr=app.s0>5&for=2.5", "6 6 6 1", "1 stale");
    check::<Wait>("expr=app.s0==0", "0", "1");
}

#[test]
fn condition_sees_a_spike_within_one_batch() {
    let (mut source, (now, time)) = (source::<Wait>("expr=app.s0>5"), at(1));
    let points = [1.0, 9.0, 1.0].map(|value| point(0, time, value));
    source.handle_points(now, time, &points, Origin::Bus);
    assert_eq!(drain(&mut source), "1 stale");
}

#[test]
fn sampler_replaces_the_bus_for_its_series() {
    let (mut source, (now, time)) = (source::<Watch>("selector=*"), at(1));
    let points = [0, 1].map(|index| point(index, time, index as f64));
    source.handle_points(now, time, &points[..1], Origin::Sampler);
    source.handle_points(now, time, &points, Origin::Bus);
    assert_eq!(drain(&mut source), "0 1");
}

#[test]
fn series_beyond_the_limit_are_dropped_until_others_expire() {
    let (mut source, (now, time)) = (source::<Watch>("selector=*"), at(1));
    let points = [0, 1, 2, 3].map(|index| point(index, time, index as f64));
    source.handle_points(now, time, &points, Origin::Bus);
    source.retain(time, |id| id.0 > 0);
    source.handle_points(now, time, &points[3..], Origin::Bus);
    assert_eq!(drain(&mut source), "0 1 2 stale 3");
    assert_eq!(source.status().dropped, 1);
}

#[test]
fn invalid_definitions_name_the_problem() {
    for (query, problem) in [
        ("", "give a selector"),
        ("selector=a{", "invalid query"),
        ("selector=a >", "invalid query"),
        ("selector=a&interval=0.001", "10ms"),
        ("selector=a&interval=NaN", "10ms"),
        ("selector=a&deadband=-1", "negative"),
        ("selector=a[5m]", "apply a function"),
        ("selector='a'", "is a string"),
        ("selector=a @ 100", "fixed time"),
        ("selector=max_over_time(sum(a)[5m:1m])", "several nodes"),
        (
            "selector=quantile_over_time(scalar(b), a[5m])",
            "several nodes",
        ),
    ] {
        let error = plan::<Watch>(query).expect_err(query).to_string();
        assert!(error.contains(problem), "{query}: {error}");
    }
    let error = plan::<Wait>("expr=time()").expect_err("a scalar");
    assert!(error.to_string().contains("would always hold"));
}

#[test]
fn evaluation_beyond_a_limit_fails_the_source() {
    let many = Vec::from_iter((1..=40).map(|s| format!("avg_over_time(app.x[{s}s])"))).join("-");
    for (query, series, is_accepted) in [
        ("rate(app.x[1m]) / rate(app.y[1m])", 4900, true),
        (&many, 100, true),
        ("max_over_time(app.x[1d:1s])", 4900, false),
        ("sum(app.x)", 4900, true),
        ("quantile(0.5, app.x)", 4900, false),
    ] {
        let (now, time) = at(1000);
        let sample = |index: u64| labelled(index, "n0", ("a", &index.to_string()), 1.0);
        let points = Vec::from_iter((0..series).map(sample));
        let mut source = source::<Watch>(&format!("selector={query}"));
        source.handle_points(now, time, &points, Origin::Bus);
        let is_refused = matches!(source.check(), Err(Error::TooMany(_)));
        assert_eq!(is_refused, !is_accepted, "{query}");
    }
}

#[test]
fn batch_can_be_paused_between_rounds() {
    let (now, time) = at(0);
    let points = [1.0, 2.0, 3.0].map(|value| point(0, time, value));
    let mut source = source::<Watch>("selector=app.s0 - 1");
    let handled = source.handle_points_while(now, time, &points, Origin::Bus, || false);
    assert_eq!(handled, 1);
    source.handle_points(now, time, &points[handled..], Origin::Bus);
    assert_eq!(drain(&mut source), "0 1 2");
}
