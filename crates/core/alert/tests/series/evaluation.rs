//! When rules are evaluated, and what their results open and end.

use super::*;

#[test]
fn alert_that_ends_without_a_recovery_says_why() {
    for (when, last, ending) in [
        ("x > 5", 1.0, "x > 5 on n1"),
        (
            "x > 5",
            float::STALE,
            "(closed because its data is missing)",
        ),
        ("x > on (instance) limit", float::STALE, "is missing)"),
        ("x > on (instance) limit", 1.0, "limit on n1"),
        ("sum by (instance) (x > 5) > 0", 1.0, "> 0 on n1"),
        ("sum by (instance) (x > 5) > 0", float::STALE, "missing)"),
        ("x / x > 0", 0.0, "> 0 on n1"),
    ] {
        let mut node = Node::with_rules(&format!("a = {{ when = '{when}' }}"));
        node.push(HOST, "limit", 5.0);
        node.push(HOST, "x", 9.0);
        node.run(1);
        node.push(HOST, "x", last);
        let [alert] = &resolved(node.run(30))[..] else {
            panic!("{when} is resolved once");
        };
        assert!(alert.message.ends_with(ending), "{when}: {}", alert.message);
    }
}

#[test]
fn resolution_has_the_last_value_and_removal_closes() {
    let mut node = Node::with_rules("a = { when = 'x > 5' }");
    node.push(HOST, "x{n=1}", 9.0);
    node.push(HOST, "x{n=2}", 9.0);
    node.run(1);
    node.push(HOST, "x{n=1}", 2.0);
    assert_eq!(resolved(node.run(1))[0].value, Some(2.0));

    node.alerter.handle_policy(Policy::default());
    let closed = resolved(node.run(1));
    assert!(closed[0].message.ends_with("its rule was removed)"));
    assert_eq!(node.firing(), []);
}

#[test]
fn episode_between_two_results_is_not_lost() {
    let mut node = Node::with_rules("a = { when = 'sum(x) > 0' }");
    let slow = node.next_query();
    node.seconds += 30;
    node.answer(&slow, RuleResult::default());

    let request = node.next_query();
    let times = request.past.expect("the missed evaluations").times();
    let mut result = RuleResult::default();
    result.past.when.matches.push(RangeSeries {
        labels: peermon_model::LabelSet::new(),
        unit: Unit::None,
        points: times.take(3).map(|time| (time, 1.0)).collect(),
    });
    node.answer(&request, result);
    assert_eq!(resolved(node.step()).len(), 1);
}

#[test]
fn failing_query_keeps_the_alerts_and_is_a_problem() {
    let mut node = Node::with_rules("a = { when = 'x > on (instance) limit' }");
    node.push(HOST, "x", 9.0);
    node.push(HOST, "limit{n=1}", 5.0);
    node.run(1);
    node.push(HOST, "limit{n=2}", 5.0);
    node.run(600);
    assert_eq!(node.firing().len(), 1);
    assert!(node.alerter.rule_errors()["a"].starts_with("rule a: "));
}

#[test]
fn incomplete_input_resolves_nothing() {
    for when in ["x > 0", "sum by (instance) (x > 0) > 0"] {
        let mut node = Node::with_rules(&format!("a = {{ when = '{when}' }}"));
        node.push(STATSD, "x{a=0}", 1.0);
        node.run(1);
        let padding = "p".repeat(4_000);
        for index in 0..4_000 {
            node.push(HOST, &format!("x{{b={index}{padding}}}"), 0.0);
        }
        assert_eq!(resolved(node.run(100)), []);
        assert!(node.alerter.rule_errors()["a"].contains("incomplete"));

        // The evicted series has not returned when the overflow ends.
        let mut outputs = node.run(30);
        outputs.extend(node.run(30));
        assert!(resolved(outputs)[0].message.ends_with("too many series)"));
    }
}

#[test]
fn infinity_fires_and_nan_is_no_recovery() {
    let mut node =
        Node::with_rules("old = { when = 'age_seconds > 1d', message = '{{ $valueWithUnit }}' }");
    node.push(SOURCE, "age_seconds", f64::INFINITY);
    node.run(1);
    assert_eq!(node.messages(), ["+Inf"]);
    let alert = &node.firing()[0];
    assert_eq!((alert.value, alert.evidence.trend.len()), (None, 0));

    node.push(SOURCE, "age_seconds", f64::NAN);
    node.run(600);
    assert_eq!(node.firing().len(), 1);

    node.push(SOURCE, "age_seconds", float::STALE);
    node.run(30);
    assert_eq!(node.firing(), []);
}

#[test]
fn result_that_lacks_a_running_node_opens_no_alert_that_the_lack_could_cause() {
    for (when, fires) in [
        ("absent(x)", false),
        ("sum(x) unless sum(y)", false),
        ("sum(x) < 3", false),
        ("3 > sum(x)", false),
        ("count(x) == 1", false),
        ("sum(x) > 3", true),
        ("count(x < 3) > 1", true),
    ] {
        let mut node = Node::with_rules(&format!("a = {{ when = '{when}' }}"));
        node.add_member("n2");
        let request = node.next_query();
        let mut partial = one_result();
        partial.unanswered.insert("n2".into());
        node.answer(&request, partial);
        let alerts = node
            .alerter
            .rules()
            .flat_map(peermon_alert::ActiveRule::alerts);
        assert_eq!(alerts.count(), usize::from(fires), "{when}");
        assert!(node.alerter.rule_errors()["a"].contains("lacks n2"));

        let request = node.next_query();
        node.answer(&request, one_result());
        let alerts = node
            .alerter
            .rules()
            .flat_map(peermon_alert::ActiveRule::alerts);
        assert_eq!(alerts.count(), 1, "{when}");
    }
}

#[test]
fn rule_without_results_still_looks_for_what_a_running_node_hides() {
    let mut node = Node::with_rules("a = { when = 'sum(x) > 3' }");
    node.add_member("n2");
    let mut request = node.next_query();
    request.is_active = false;

    let mut result = RuleResult::default();
    assert!(
        request
            .input_steps(&node.table, request.time, &result)
            .is_none()
    );
    result.unanswered.insert("n2".into());
    assert!(
        request
            .input_steps(&node.table, request.time, &result)
            .is_some()
    );
}

#[test]
fn late_result_is_recorded_at_the_time_of_its_query() {
    let mut node = Node::with_rules("a = { when = 'sum(x)', record = 'total' }");
    let request = node.next_query();
    let time = moment(&node.table, node.seconds).wall;
    node.seconds += 15;

    node.answer(&request, one_result());
    assert_eq!(recording(node.step()).expect("a recording").time, time);
}

#[test]
fn sample_from_before_a_pause_is_not_recorded_as_new() {
    let mut node = Node::with_rules("a = { when = 'x', record = 'copy' }");
    node.push(SOURCE, "x", 1.0);
    node.step();

    node.seconds += 60;
    let resumed = moment(&node.table, node.seconds);
    node.alerter.handle_resume(&resumed);
    assert!(recording(node.run(1)).is_none());
    node.push(SOURCE, "x", 61.0);
    let elements = recording(node.run(5)).expect("a recording").elements;
    assert_eq!(elements[0].value, 61.0);
}

/// Counts the evaluations in a minute in which `targets` are scraped every 15 s, and the host every second.
fn count_evaluations(rule: &str, targets: u64) -> usize {
    let mut node = Node::with_rules(rule);
    let mut values = Vec::new();
    for second in 0..90 {
        let due = (0..targets).filter(|target| target % 15 == second % 15);
        for target in due {
            node.push(SOURCE, &format!("x{{instance=t{target}}}"), 0.0);
        }
        // The alert's value shows which sample was evaluated last.
        node.push(HOST, "x", (second + 1) as f64);
        node.run_without_data(1);
        if second >= 30 {
            values.push(node.firing()[0].value);
        }
    }
    values.dedup();
    values.len()
}

#[test]
fn samples_of_some_targets_do_not_cause_an_evaluation_of_all() {
    let without_interval = "a = { when = 'x > 0' }";
    assert_eq!(count_evaluations(without_interval, 0), 60);
    assert!((20..=21).contains(&count_evaluations(without_interval, 60)));
    assert!((4..=5).contains(&count_evaluations(
        "a = { when = 'x > 0', interval = '15s' }",
        60
    )));
}

#[test]
fn recovery_that_waits_for_its_evaluation_keeps_an_alert_from_firing() {
    let mut node = Node::with_rules("a = { when = 'x > 0', for = '2s' }");
    for value in [0.0, 1.0] {
        node.run_without_data(20);
        node.push(SOURCE, "x{instance=a}", value);
        node.push(SOURCE, "x{instance=b}", 0.0);
    }
    node.run(1);
    node.push(SOURCE, "x{instance=a}", 0.0);

    for _ in 0..5 {
        node.run(1);
        assert!(node.firing().is_empty());
    }
}
