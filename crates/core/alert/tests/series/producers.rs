//! Whose series count, and how producers share the limits.

use super::*;

#[test]
fn pushed_series_count_only_for_selectors_that_mention_pushed_by() {
    let mut node = Node::with_rules(
        r#"
        down = { when = 'nginx_up == 0', action = { run = 'restart', drain = true } }
        missing = { when = 'beat unless on (instance) last_over_time(backup[10s])' }
        trusted = { when = 'nginx_up{pushed_by="ann"} == 0' }
        "#,
    );
    for _ in 0..4 {
        node.push(ANN, "nginx_up{pushed_by=ann}", 0.0);
        node.push(ANN, "backup{pushed_by=ann}", 1.0);
        node.push(HOST, "beat", 1.0);
        for output in node.run(5) {
            assert!(!matches!(output, Output::Run(..)), "{output:?}");
        }
    }
    let names = Vec::from_iter(node.firing().into_iter().map(|alert| alert.name));
    assert_eq!(names, ["missing", "trusted"]);
}

#[test]
fn listener_starts_an_action_only_if_the_rule_selects_its_job() {
    for (selector, acts) in [
        ("nginx_up", false),
        ("min by (instance) (nginx_up)", false),
        (r#"nginx_up{job="statsd"}"#, true),
    ] {
        let action = "{ run = 'restart', drain = true }";
        let mut node = Node::with_rules(&format!(
            "a = {{ when = '{selector} == 0', action = {action} }}"
        ));
        node.push(SOURCE, "nginx_up{job=web}", 1.0);
        node.push(STATSD, "nginx_up{job=statsd}", 0.0);
        let outputs = node.run(60);

        let has_run = outputs.iter().any(|o| matches!(o, Output::Run(..)));
        assert_eq!(has_run, acts, "{selector}");
        let [alert] = &node.firing()[..] else {
            panic!("one alert fires");
        };
        assert_eq!(alert.advice.is_empty(), acts, "{alert:?}");
    }
}

#[test]
fn recorded_result_says_whether_a_listener_has_changed_it() {
    for (when, expected) in [
        ("errors", &[true, false][..]),
        ("sum by (instance) (errors)", &[true]),
        ("min by (instance) (errors)", &[false]),
        (r#"errors{job="statsd"}"#, &[false]),
    ] {
        let mut node = Node::with_rules(&format!("a = {{ when = '{when}', record = 'total' }}"));
        node.push(SOURCE, "errors{job=web}", 1.0);
        node.push(STATSD, "errors{job=statsd}", 50.0);

        let elements = recording(node.run(20)).expect("the rule records").elements;
        let marks = elements.iter().map(|element| element.is_untrusted);
        assert_eq!(Vec::from_iter(marks), expected, "{when}");
    }
}

#[test]
fn window_is_filled_from_the_store_which_a_listener_cannot_use_for_an_action() {
    for (job, acts) in [("", true), ("statsd", false)] {
        let rules = "a = { when = 'max_over_time(x[1h]) > 5', action = { run = 'restart' } }";
        let mut node = Node::with_rules(rules);
        let series = Series {
            id: SeriesId(0),
            key: SeriesKey::new("n1", "x").with_label("job", job),
            unit: Unit::None,
            kind: Kind::Gauge,
            has_own_time: false,
            producer: None,
        };
        node.stored.push(WindowSeries {
            producer: Some(if acts {
                Principal::Host
            } else {
                Principal::Listener(job.into())
            }),
            series: Arc::new(series),
            samples: vec![(moment(&node.table, 0).wall.as_millis() - 600_000, 9.0)],
            rollups: Vec::new(),
        });
        let has_run = node.run(1).iter().any(|o| matches!(o, Output::Run(..)));
        assert_eq!((node.firing().len(), has_run), (1, acts));
    }
}

#[test]
fn flood_leaves_room_for_the_host_and_other_producers() {
    let mut node = Node::with_rules("flood = { when = 'x > 0' }");
    for index in 0..11_000 {
        node.push(STATSD, &format!("x{{a={index}}}"), 1.0);
    }
    node.run(1);
    for index in 0..100 {
        node.push(HOST, &format!("x{{b={index}}}"), 1.0);
        node.push(SOURCE, &format!("x{{c={index}}}"), 1.0);
    }
    node.push(ANN, "x{d=1}", 1.0);
    node.run(1);

    let mut counts = BTreeMap::<_, usize>::new();
    for alert in node.firing() {
        *counts
            .entry(alert.producer.map(|p| p.to_string()).unwrap_or_default())
            .or_default() += 1;
    }
    let expected = [
        ("", 100),
        ("source:statsd", 10_039),
        (SOURCE, 100),
        (ANN, 1),
    ];
    assert_eq!(counts, expected.map(|(name, n)| (name.into(), n)).into());

    let limits = node
        .alerter
        .exceeded_limits(&moment(&node.table, node.seconds));
    assert_eq!(
        limits,
        ["rule flood matches too many series, so 961 of its alerts are not sent"]
    );
}

#[test]
fn series_that_come_and_go_do_not_accumulate() {
    let mut node = Node::with_rules("churn = { when = 'x > 0' }");
    for round in 0..3 {
        for value in [1.0, float::STALE] {
            for index in 0..4_000 {
                node.push(STATSD, &format!("x{{a={round}-{index}}}"), value);
            }
            node.run(1);
        }
    }
    let rule = node.alerter.rules().next().expect("a rule");
    assert_eq!(rule.alerts().count(), 0);
}

#[test]
fn alerts_with_many_labels_stop_at_the_memory_limit() {
    let mut node = Node::with_rules("flood = { when = 'x > 0' }");
    let rest = Vec::from_iter((0..14).map(|n| format!("l{n}={}", "v".repeat(40)))).join(",");
    for index in 0..7_000 {
        node.push(STATSD, &format!("x{{a={index},{rest}}}"), 1.0);
    }
    node.push(SOURCE, "x{b=1}", 1.0);
    node.run(1);

    let firing = node.firing();
    assert!((1_000..6_500).contains(&firing.len()), "{}", firing.len());
    assert!(firing.iter().any(|alert| alert.labels.contains_key("b")));
}
