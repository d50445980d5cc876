//! The default rules.

use super::*;

#[test]
fn lasting_problem_is_one_alert_unless_it_has_its_own_rule() {
    let mut node = Node::new(default_rules());
    let publish = |node: &mut Node, value| {
        for component in ["alerts.receiver.ops", "sources", "restarted alerts"] {
            let series = format!("peermon_problem{{component=\"{component}\"}}");
            node.push(HOST, &series, value);
        }
    };
    publish(&mut node, 1.0);
    node.run(60);
    assert_eq!(node.firing(), []);

    publish(&mut node, 1.0);
    node.run(30);
    let message = "peermon on n1 reports a problem with alerts.receiver.ops: timed out";
    assert_eq!(node.messages(), [message]);
    assert!(node.firing()[0].advice.contains("`peermon status n1`"));

    // The end of the series is a recovery, not missing data.
    node.seconds += 5;
    publish(&mut node, float::STALE);
    let mut outputs = node.run(5);
    outputs.extend(node.run(60));
    assert_eq!(resolved(outputs)[0].message, message);
}

#[test]
fn problem_is_critical_only_if_rules_are_not_evaluated_or_messages_not_sent() {
    for (component, expected) in [
        ("alerts.rule.disk", "critical"),
        ("alerts.record.load", "critical"),
        ("alerts.receiver.ops", "critical"),
        ("unassigned.receivers", "critical"),
        ("safe-mode", "critical"),
        ("unassigned.sources", "warning"),
        ("state-directory", "warning"),
        ("export.alerts.names", "warning"),
    ] {
        let mut node = Node::new(default_rules());
        let series = format!("peermon_problem{{component=\"{component}\"}}");
        for _ in 0..2 {
            node.push(HOST, &series, 1.0);
            node.run(50);
        }
        let alert = &node.firing()[0];
        assert_eq!(alert.severity.name(), expected, "{component}");
        assert_eq!(alert.labels["severity"], expected, "{component}");
    }
}

#[test]
fn stopped_node_is_an_alert_even_if_it_is_drained_and_one_that_is_off_has_only_up_0() {
    let mut rules = default_rules();
    rules.extend(toml::from_str::<BTreeMap<_, _>>("up = { when = 'up == 0' }").expect("a rule"));
    let mut node = Node::new(rules);
    for (id, name) in [(2, "drained"), (3, "ephemeral")] {
        let mut record = Record::new(NodeId([id; 32]), name.parse().expect("a name"));
        if name == "drained" {
            record.extensions.insert(Extension::DRAINED, Vec::new());
        } else {
            record
                .facts
                .put("label.{}", Some(name), Value::text("true"));
        }
        node.table.nodes.push(NodeEntry {
            state: MemberState::Left.listed_for(&record),
            ..NodeEntry::new(Arc::new(record), Vitals::default())
        });
    }
    node.run(180);
    let alerts = node.firing().into_iter();
    let states = alerts.map(|alert| (alert.name, alert.node, alert.suppressed));
    let expected = [
        ("node-stopped", "drained"),
        ("up", "drained"),
        ("up", "ephemeral"),
    ]
    .map(|(name, node)| (name.into(), node.into(), None));
    assert_eq!(Vec::from_iter(states), expected);
}

#[test]
fn file_system_with_several_mounts_is_one_alert() {
    let mut node = Node::new(default_rules());
    for (device, mountpoint) in [
        ("/dev/sda", "/a"),
        ("/dev/sda", "/b"),
        ("/dev/sda", "/c"),
        ("tmpfs", "/d"),
        ("tmpfs", "/e"),
    ] {
        let labels = format!("{{device={device}, mountpoint={mountpoint}}}");
        for (metric, value) in [
            ("used_ratio", 0.5),
            ("inodes_used_ratio", 1.0),
            ("full", 1.0),
        ] {
            node.push(HOST, &format!("peermon_filesystem_{metric}{labels}"), value);
        }
    }
    node.run(10);
    let mut messages = node.messages();
    messages.sort();
    assert_eq!(
        messages,
        ["/a", "/d", "/e"].map(|path| format!("{path} on n1 is 1 full"))
    );
}

#[test]
fn default_rules_fire_once_if_node_exporter_is_also_scraped() {
    let mut node = Node::new(default_rules());
    for round in 0..16 {
        let fault = f64::from(round.min(1));
        let errors = f64::from(round) * 500.0;
        for (name, labels, value) in [
            ("node_filesystem_readonly", "mountpoint=/data,", fault),
            ("node_vmstat_oom_kill", "", fault),
            ("node_systemd_unit_state", "name=a, state=failed,", fault),
            ("node_systemd_service_restart_total", "name=b,", errors),
            ("node_md_degraded", "device=md0,", fault),
            ("node_hwmon_temp_celsius", "sensor=a,", 86.0),
            ("node_hwmon_temp_crit_celsius", "sensor=a,", 85.0),
            ("node_hwmon_temp_celsius", "sensor=b,", 95.0),
            ("node_thermal_zone_temp", "zone=0,", 110.0),
            ("node_network_receive_errs_total", "device=eth0,", errors),
            ("node_network_transmit_errs_total", "device=eth0,", 0.0),
        ] {
            node.push(HOST, &format!("{name}{{{labels}}}"), value);
            node.push(SOURCE, &format!("{name}{{{labels} job=exporter}}"), value);
        }
        node.push(HOST, "peermon_mem_oom_kills_total", fault);
        node.push(HOST, "peermon_workload_healthy{name=db}", 1.0 - fault);
        node.push(HOST, "up", 1.0);
        node.push(SOURCE, "up{job=web}", 0.0);
        node.push(SOURCE, "source.up{job=web, source=web}", 0.0);
        node.push(STATSD, "source.up{job=statsd, source=statsd}", 0.0);
        node.run(30);
    }

    let mut messages = node.messages();
    messages.sort();
    let expected = [
        "/data on n1 has become read-only",
        "A sensor on n1 reads 110",
        "A sensor on n1 reads 86",
        "RAID array md0 on n1 is missing 1 of its disks",
        "The container db on n1 is failing its health check",
        "The kernel on n1 killed a process",
        "The source statsd is failing on n1",
        "The source web is failing on n1",
        "a has failed on n1",
        "b keeps restarting on n1",
        "eth0 on n1 has errors at ",
    ];
    assert_eq!(messages.len(), expected.len(), "{messages:#?}");
    for (message, start) in messages.iter().zip(expected) {
        assert!(message.starts_with(start), "{messages:#?}");
    }
}
