//! The labels and texts of an alert.

use super::*;

#[test]
fn annotations_and_labels_follow_the_value() {
    let mut node = Node::with_rules(
        r#"
        [a]
        when = 'x > 80'
        labels = { level = '{{ if gt $value 95.0 }}high{{ else }}low{{ end }}' }
        annotations = { summary = '{{ $labels.__name__ }} is {{ $value }}' }
        "#,
    );
    for (value, level, ends) in [(85.0, "low", 0), (90.0, "low", 0), (99.0, "high", 1)] {
        node.push(HOST, "x", value);
        assert_eq!(resolved(node.run(1)).len(), ends);
        assert_eq!(node.messages(), [format!("x is {value}")]);
        assert_eq!(node.firing()[0].labels["level"], level);
    }
}

#[test]
fn templates_give_the_labels_message_and_advice() {
    let mut node = Node::with_rules(
        r#"
        [disk-2]
        alert_name = "Disk"
        when = 'x > 5'
        labels = { owner = 'team-{{ $labels.n }}' }
        annotations = { summary = '{{ $labels.instance }} has {{ $value }}', description = 'Look.' }
        "#,
    );
    node.push(HOST, "x{n=1}", 9.0);
    node.run(1);
    let alert = &node.firing()[0];
    assert_eq!([&alert.name, &alert.message], ["Disk", "n1 has 9"]);
    assert_eq!([&alert.advice, &alert.labels["owner"]], ["Look.", "team-1"]);
}

#[test]
fn node_label_of_a_series_is_kept_beside_that_of_the_alert() {
    let mut node = Node::with_rules("numa = { when = 'free < 1' }");
    node.push(SOURCE, "free{node=0, job=web}", 0.0);
    node.run(1);
    let alert = &node.firing()[0];
    assert_eq!(alert.labels["node"], "n1");
    assert_eq!(alert.labels["exported_node"], "0");
    assert_eq!(alert.message, "free < 1 on n1, job=web, node=0");
}

#[test]
fn alert_about_a_polled_member_has_the_zone_of_that_member() {
    let mut node = Node::with_rules("a = { when = 'watts > 5' }");
    node.add_member("n2");
    node.push(SOURCE, "watts{instance=n2,job=bmc}", 9.0);
    node.run(1);
    assert_eq!(node.firing()[0].labels["zone"], "default");
}
