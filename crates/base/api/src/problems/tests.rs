use super::*;
use crate::hardware::FaultEffect;
use crate::{AlertState, FactValue, NoticeView, ZoneTotals};
use AlertSeverity::{Critical, Warning};

fn node(state: State, vitals: &[(&str, f64)]) -> NodeView {
    NodeView {
        name: "n1".into(),
        id: "01".into(),
        zone: "east".into(),
        addresses: Vec::new(),
        state,
        state_seconds: 9.0,
        age_seconds: Some(0.5),
        incarnation: 1,
        period_seconds: 1.0,
        facts: BTreeMap::new(),
        vitals: vitals.iter().map(|&(name, v)| (name.into(), v)).collect(),
        notices: Vec::new(),
        avoided: None,
        drained: None,
        this: false,
    }
}

fn failing(mut view: NodeView, probe: &str, text: &str) -> NodeView {
    view.notices.push(NoticeView {
        topic: format!("health.{probe}"),
        text: text.into(),
        seconds: None,
    });
    view
}

fn alert(name: &str, severity: AlertSeverity, message: &str, labels: &[(&str, &str)]) -> Alert {
    Alert {
        name: name.into(),
        node: "n1".into(),
        state: AlertState::Firing,
        severity,
        message: message.into(),
        labels: labels.iter().map(|&(k, v)| (k.into(), v.into())).collect(),
        ..Alert::default()
    }
}

fn describe(problems: &[Problem]) -> Vec<String> {
    let line = |problem: &Problem| {
        let alert = problem.alert.as_ref().map(|one| format!(" ({})", one.name));
        let severity = problem.severity.name();
        format!(
            "{severity}: {}{}",
            problem.message,
            alert.unwrap_or_default()
        )
    };
    problems.iter().map(line).collect()
}

/// Also checks that the node's own list agrees with the cluster's.
#[track_caller]
fn check(view: &NodeView, alerts: &[Alert], expected: &[&str]) {
    let own = of_node(view, alerts, &[], Timestamp(0));
    assert_eq!(describe(&own), expected);
    let all = of_cluster(std::slice::from_ref(view), &[], alerts, Timestamp(0));
    assert_eq!(all, own);
}

#[test]
fn load_drains_and_planned_stops_are_no_problems() {
    let mut busy = node(State::Alive, &[("cpu.busy", 1.0), ("fs.used.max", 0.9)]);
    busy.drained = Some("new fan".into());
    check(&busy, &[], &[]);
    for state in [State::Left, State::Off] {
        check(&node(state, &[("fs.used.max", 1.0)]), &[], &[]);
    }

    busy.state = State::Down;
    check(&busy, &[], &["critical: down"]);
}

#[test]
fn lost_node_is_critical_and_listed_once_with_its_alert() {
    let alerts = [alert("node-down", Critical, "n1 is down", &[])];
    let down = node(State::Down, &[]);
    check(&down, &alerts, &["critical: down (node-down)"]);

    let stale = node(State::Stale, &[]);
    check(&stale, &[], &["critical: zone unreachable"]);
    check(&stale, &alerts, &["critical: zone unreachable (node-down)"]);
}

#[test]
fn node_without_recent_vitals_is_late() {
    let mut view = node(State::Alive, &[]);
    view.age_seconds = Some(60.0);
    check(&view, &[], &["warning: no recent data"]);
}

#[test]
fn full_file_system_is_listed_once_and_survives_a_silence() {
    let full = node(State::Alive, &[("fs.used.max", 0.99)]);
    check(&full, &[], &["critical: a file system is 99 % full"]);

    let probed = failing(full, "space", "/data is full");
    check(&probed, &[], &["critical: /data is full"]);

    let labels = [("mountpoint", "/data")];
    let mut alerts = [alert("full", Critical, "/data on n1 is at 99", &labels)];
    check(&probed, &alerts, &["critical: /data is at 99 (full)"]);

    alerts[0].suppressed = Some("silenced".into());
    let expected = ["critical: /data is full", "info: /data is at 99 (full)"];
    check(&probed, &alerts, &expected);
}

#[test]
fn alert_about_another_disk_problem_hides_nothing() {
    let full = node(State::Alive, &[("fs.used.max", 0.99)]);
    let alerts = [alert("disk-slow", Warning, "n1 has a slow disk", &[])];
    let expected = [
        "critical: a file system is 99 % full",
        "warning: has a slow disk (disk-slow)",
    ];
    check(&full, &alerts, &expected);
}

#[test]
fn pending_alert_is_no_problem() {
    let mut pending = alert("queue", Critical, "", &[]);
    pending.state = AlertState::Pending;
    check(&node(State::Alive, &[]), &[pending], &[]);
}

#[test]
fn fault_replaces_the_alert_probe_and_fact_that_repeat_it() {
    let mut view = failing(node(State::Alive, &[]), "hardware", "a GPU is lost");
    view.facts
        .insert("gpu.failed".into(), FactValue::Number(1.0));
    let labels = [("effect", "device"), ("device", "gpu0"), ("kind", "lost")];
    let alerts = [alert("hardware-fault", Critical, "GPU 0 on n1", &labels)];
    let faults = [FaultView {
        node: "n1".into(),
        id: 1,
        component: "gpu".into(),
        device: "gpu0".into(),
        kind: "lost".into(),
        reason: "GPU 0 is lost".into(),
        evidence: String::new(),
        next_step: String::new(),
        effect: FaultEffect::Device,
        clears: String::new(),
        since: Timestamp(0),
        acknowledged_by: None,
    }];

    check(&view, &alerts, &["critical: GPU 0 (hardware-fault)"]);
    let problems = of_node(&view, &alerts, &faults, Timestamp(0));
    let expected = ["critical: GPU 0 is lost (hardware-fault)"];
    assert_eq!(describe(&problems), expected);
}

#[test]
fn summarised_zone_reports_its_unlisted_nodes() {
    let zone = ZoneView {
        name: "east".into(),
        this: false,
        stale: false,
        age_seconds: Some(1.0),
        period_seconds: 1.0,
        partial: true,
        nodes: 0,
        relays: Vec::new(),
        totals: Some(ZoneTotals {
            up: 200,
            down: 3,
            threads: 0,
            gpus: 0,
            mem_total: 0.0,
            mem_available: 0.0,
            cpu_busy: 0.0,
        }),
    };
    let unlisted = Alert {
        node: "n77".into(),
        ..alert("queue", Warning, "n77 has a long queue", &[])
    };

    let nodes = [node(State::Down, &[])];
    let problems = of_cluster(&nodes, &[zone], &[unlisted], Timestamp(0));
    let expected = [
        "critical: down",
        "warning: 2 unlisted nodes are down or stopped",
        "warning: has a long queue (queue)",
    ];
    assert_eq!(describe(&problems), expected);
    assert_eq!(problems[2].node, "n77");
}
