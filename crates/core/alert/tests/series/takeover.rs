//! Alerts across a restart or a change of poller.

use super::*;

#[test]
fn alert_stays_open_while_its_target_has_no_poller() {
    let mut node = Node::with_rules("a = { when = 'x > 5', interval = '1m' }");
    let mut placement = Placement {
        movable_sources: ["web".into()].into(),
        ..Placement::default()
    };
    node.alerter.handle_placement(placement.clone());
    for (job, is_moved) in [
        ("web", false),
        ("other", false),
        ("web", true),
        ("other", true),
    ] {
        let mut point = node.point(SOURCE, &format!("x{{instance=db, job={job}}}"), 9.0);
        if is_moved {
            point = Point::moved(point.series, point.time);
        }
        node.alerter.handle_points(&[point]);
        node.run(1);
    }

    // One target was given to nodes that are down, and no query finds either.
    placement
        .unpolled
        .insert(peermon_model::InstanceAndJob::new("db", "web"));
    node.alerter.handle_placement(placement);
    node.run_without_data(1200);
    assert_eq!(
        node.messages(),
        ["x > 5 on db, job=web (held open because the data of db is missing)"]
    );

    node.alerter.handle_placement(Placement::default());
    node.run_without_data(62);
    assert_eq!(node.firing(), []);
}

#[test]
fn window_that_cannot_be_read_is_not_taken_for_an_empty_one() {
    let rules = "a = { when = 'max_over_time(x[1h]) > 5' }";
    let run_with = |node: &mut Node, value: f64| {
        for _ in 0..60 {
            node.push(HOST, "x", value);
            for output in node.run(2) {
                if let Output::Evaluate(request) = output {
                    let unanswered = (node.store == WindowsRead::Failed).then(|| "n1".into());
                    let result = RuleResult {
                        unanswered: unanswered.into_iter().collect(),
                        inputs: Some(Inputs::default()),
                        ..RuleResult::default()
                    };
                    node.answer(&request, result);
                }
            }
        }
    };
    for is_store_broken in [false, true] {
        let mut node = Node::with_rules(rules);
        run_with(&mut node, 9.0);
        assert_eq!(node.firing().len(), 1);

        // A working store has nothing either, so only a broken one leaves room for doubt.
        node.restart(rules, 10);
        if is_store_broken {
            node.store = WindowsRead::Failed;
        }
        run_with(&mut node, 1.0);
        assert_eq!(node.firing().len(), usize::from(is_store_broken));
    }
}

#[test]
fn failed_search_for_gaps_is_not_taken_for_a_complete_result() {
    for is_unknown in [false, true] {
        let mut node = Node::with_rules("a = { when = 'sum(x{job=\"app\"}) > 0' }");
        let request = node.next_query();
        node.answer(&request, one_result());
        node.step();

        node.add_member("n2");
        node.table.nodes[1].state = peermon_model::MemberState::Down;
        node.table.nodes[1].in_state = Duration::from_mins(2);
        for _ in 0..3 {
            let request = node.next_query();
            let result = RuleResult {
                unanswered: ["n2".into()].into(),
                inputs: Some(Inputs {
                    is_unknown,
                    ..Inputs::default()
                }),
                ..RuleResult::default()
            };
            node.answer(&request, result);
        }
        node.step();
        assert_eq!(node.firing().len(), usize::from(is_unknown));
    }
}

#[test]
fn restored_absent_alert_is_resolved_as_soon_as_there_is_data() {
    let rules = "a = { when = 'absent(x)' }";
    let mut node = Node::with_rules(rules);
    let request = node.next_query();
    node.answer(&request, one_result());
    node.step();
    assert_eq!(node.firing().len(), 1);

    node.restart(rules, 0);
    // The warm-up, and at most two intervals.
    node.run_without_data(20);
    assert_eq!(node.firing(), []);
}

/// Takes over a target after one result for each minute, of which the last is the present: `#` if the
/// condition holds, and `F` if `ALERTS` also has it as firing. Returns whether the alert fires.
fn fires_after_takeover(timers: &str, results: &str) -> bool {
    let mut node = Node::with_rules(&format!(
        "a = {{ when = 'x > 0', interval = '1m', {timers} }}"
    ));
    node.alerter.handle_placement(Placement {
        movable_sources: ["web".into()].into(),
        ..Placement::default()
    });
    node.push(
        SOURCE,
        "x{instance=db, job=web}",
        f64::from(results.ends_with('#')),
    );
    let request = node.next_query();

    let series = |extra: &[(&str, &str)], symbols: &str| {
        let times = results
            .chars()
            .rev()
            .zip(0..)
            .filter(|(symbol, _)| symbols.contains(*symbol));
        let mut points =
            Vec::from_iter(times.map(|(_, age)| (request.time - Duration::from_mins(age), 1.0)));
        points.reverse();
        let labels = [("instance", "db"), ("job", "web")].iter().chain(extra);
        RangeSeries {
            labels: labels
                .map(|(name, value)| (name.to_string(), value.to_string()))
                .collect(),
            unit: Unit::None,
            points,
        }
    };
    let mut result = RuleResult::default();
    result.past.when.matches.push(series(&[], "#F"));
    result.past_alerts.push(series(
        &[
            ("alertname", "a"),
            ("alertstate", "firing"),
            ("node", "db"),
            ("severity", "warning"),
        ],
        "F",
    ));
    node.answer(&request, result);
    node.run(1);
    !node.firing().is_empty()
}

#[test]
fn new_poller_computes_the_timers_from_the_past() {
    let both = "for = '3m', keep_firing_for = '2m'";
    for (timers, results, fires) in [
        ("for = '3m'", ".####", true),
        ("for = '3m'", "..###", false),
        ("for = '3m'", "FFF.#", false),
        (both, "####..", true),
        (both, "####...", false),
        (both, "#.#.#.#.#", false),
        (both, "F.F.F.F.#", true),
    ] {
        assert_eq!(
            fires_after_takeover(timers, results),
            fires,
            "{timers}: {results}"
        );
    }
}

#[test]
fn moved_target_is_evaluated_before_its_first_sample_and_only_while_it_stays() {
    let mut node = Node::with_rules("a = { when = 'x > 5', interval = '10s' }");
    node.alerter.handle_placement(Placement {
        taken: [peermon_model::InstanceAndJob::new("db", "web")].into(),
        ..Placement::default()
    });
    for is_takeover in [true, false] {
        let request = node.next_query();
        assert_eq!(request.instances, Some(["db".into()].into()));
        assert_eq!(request.is_takeover, is_takeover);
        node.answer(&request, RuleResult::default());
    }

    node.alerter.handle_placement(Placement::default());
    assert!(
        !node
            .run(60)
            .iter()
            .any(|output| matches!(output, Output::Evaluate(_)))
    );
}

#[test]
fn alert_on_the_last_sample_of_another_poller_starts_before_the_takeover() {
    let mut node = Node::with_rules("a = { when = 'x > 5', interval = '10s' }");
    node.alerter.handle_placement(Placement {
        taken: [peermon_model::InstanceAndJob::new("db", "web")].into(),
        ..Placement::default()
    });
    let request = node.next_query();
    let past = request.past.expect("a replay");

    let labels = [("instance", "db"), ("job", "web")];
    let mut result = RuleResult::default();
    result
        .present
        .when
        .matches
        .push(Element::new(labels.into(), Unit::None, 9.0));
    result.past.when.matches.push(RangeSeries {
        labels: labels.into(),
        unit: Unit::None,
        points: past.times().map(|time| (time, 9.0)).collect(),
    });
    node.answer(&request, result);
    node.run(1);
    assert_eq!(node.firing()[0].since, past.start);
}

#[test]
fn restored_alert_waits_for_its_data_only_until_its_target_is_polled() {
    let rules = "high = { when = 'm > 0' }";
    let mut node = Node::with_rules(rules);
    node.push(SOURCE, "m{instance=polled, job=web}", 1.0);
    node.push(SOURCE, "m{instance=waiting, job=web}", 1.0);
    node.run(5);

    node.restart(rules, 1);
    node.push(SOURCE, "source.up{instance=polled, job=web}", 1.0);
    let request = node.next_query();
    node.answer(&request, RuleResult::default());
    for _ in 0..60 {
        node.run(1);
    }
    let alerts = node
        .alerter
        .rules()
        .flat_map(peermon_alert::ActiveRule::alerts);
    assert_eq!(Vec::from_iter(alerts.map(|alert| &alert.node)), ["waiting"]);
}

#[test]
fn brief_restart_does_not_extend_the_wait_before_firing() {
    let rules = "a = { when = 'x > 0', for = '100s' }";
    for (downtime, fires) in [(30, true), (600, false)] {
        let mut node = Node::with_rules(rules);
        node.push(HOST, "x", 1.0);
        node.run(60);
        node.restart(rules, downtime);
        node.push(HOST, "x", 1.0);
        node.run(15);
        assert_eq!(!node.firing().is_empty(), fires, "after {downtime} s");
    }
}
