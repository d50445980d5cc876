//! Windows that do not fit in memory, take long to read, or cannot be read.

use super::*;

/// Publishes more series than the buffer of a rule takes.
fn flood(node: &mut Node) {
    let padding = "p".repeat(4_000);
    for index in 0..4_000 {
        node.push(
            SOURCE,
            &format!("x{{instance=db, job=web, a={index}{padding}}}"),
            9.0,
        );
    }
}

#[test]
fn windows_that_do_not_fit_are_left_to_queries_but_the_hosts_are_not() {
    let mut node = Node::with_rules("a = { when = 'min_over_time(x[1w]) > 5' }");
    node.push(HOST, "x", 9.0);
    flood(&mut node);
    for _ in 0..5 {
        let request = node.next_query();
        assert!(request.is_from_store && request.windows.is_empty());
        assert_eq!(request.instances, Some(["db".into()].into()));
        node.answer(&request, RuleResult::default());
    }
    assert_eq!(
        Vec::from_iter(node.firing().iter().map(|alert| &alert.node)),
        ["n1"]
    );
    assert_eq!(node.alerter.rule_errors(), [].into());
}

#[test]
fn window_that_is_cut_for_lack_of_a_store_raises_no_alert_that_this_could_explain() {
    for (function, fires) in [("min", false), ("avg", false), ("max", true)] {
        let mut node = Node::with_rules(&format!(
            "a = {{ when = '{function}_over_time(x[1w]) > 5' }}"
        ));
        node.store = WindowsRead::NoStore;
        node.step();
        node.push(HOST, "x", 9.0);
        flood(&mut node);
        node.run(60);
        assert_eq!(!node.firing().is_empty(), fires, "{function}");
        assert!(node.alerter.rule_errors()["a"].contains("incomplete"));
    }
}

#[test]
fn target_whose_past_cannot_be_read_raises_no_alert_that_this_could_explain() {
    for (function, fires) in [("min", false), ("avg", false), ("max", true)] {
        let mut node = Node::with_rules(&format!(
            "a = {{ when = '{function}_over_time(x[1w]) > 5' }}"
        ));
        node.push(SOURCE, "x{instance=db, job=web}", 9.0);
        for _ in 0..3 {
            let request = node.next_query();
            let failure = Err(peermon_api::Error::Unavailable("timed out".into()));
            node.alerter
                .handle_evaluation(&moment(&node.table, node.seconds), &request, failure);
        }
        node.run(60);
        assert_eq!(!node.firing().is_empty(), fires, "{function}");
    }
}

#[test]
fn only_a_costly_rule_with_a_long_window_runs_less_often() {
    for (window, seconds, expected) in [
        ("1w", 0, None),
        ("1w", 3, Some(60)),
        ("1w", 30, Some(180)),
        ("5m", 3, None),
    ] {
        let mut node = Node::with_rules(&format!(
            "a = {{ when = 'sum(rate(x[{window}])) > 5', interval = 15 }}"
        ));
        let mut times = Vec::new();
        for _ in 0..4 {
            let request = node.next_query();
            node.seconds += seconds;
            node.answer(&request, RuleResult::default());
            times.push(request.time);
        }
        let slowed = node
            .alerter
            .rules()
            .find_map(peermon_alert::ActiveRule::slowed_interval);
        assert_eq!(
            slowed,
            expected.map(Duration::from_secs),
            "{window} {seconds}"
        );
        assert_eq!(times[3].since(times[2]).as_secs(), expected.unwrap_or(15));
    }
}
