//! What each screen shows.

use super::*;

#[test]
fn cluster_views_match_snapshots() {
    /// (name, nodes, columns, rows, keys)
    const CASES: &[(&str, usize, u16, u16, &str)] = &[
        ("list_160x20", 12, 160, 20, ""),
        ("list_120x20", 12, 120, 20, "j j"),
        ("list_80x24", 30, 80, 24, "pgdn"),
        ("list_40x10", 30, 40, 10, "G"),
        ("list_20x4", 30, 20, 4, ""),
        ("list_none", 0, 60, 16, ""),
        ("sorted", 12, 80, 20, "> > >"),
        ("sort_menu", 12, 80, 24, "s down down down down"),
        ("sort_chosen", 12, 80, 20, "s down down down enter S"),
        ("columns_menu", 12, 80, 24, "c down down space down space"),
        (
            "columns_chosen",
            12,
            80,
            20,
            "c down down space down space esc",
        ),
        ("grouped", 120, 80, 16, "g down enter end"),
        ("grouped_by_label", 120, 100, 16, "g g pgdn"),
        ("filter_help", 12, 80, 20, "/"),
        ("filter_invalid", 12, 80, 20, "/ \"cpu.busy > 3 GiB\" left"),
        (
            "filter_invalid_submitted",
            12,
            80,
            20,
            "/ \"cpu.bsy > 3\" enter",
        ),
        (
            "filter",
            30,
            80,
            20,
            "/ \"cpu.busy > 50% && zone == 'row-0'\" enter",
        ),
        ("filter_name", 30, 80, 20, "/ \"ode-2\" enter"),
        ("filter_no_match", 30, 80, 20, "/ \"missing\" enter"),
        ("node_120x50", 12, 120, 50, "j enter"),
        (
            "node_80x24",
            12,
            80,
            24,
            "j enter right right down down down",
        ),
        ("node_40x10", 12, 40, 10, "j enter end"),
        ("map_80x24", 30, 80, 24, "m right right"),
        ("map_2200", 2200, 120, 40, "m right down down"),
        ("map_grouped", 120, 80, 24, "g m c down enter down down"),
        ("help_80x30", 5, 80, 30, "?"),
        ("help_40x10", 5, 40, 10, "? down down"),
    ];
    for (name, nodes, columns, rows, keys) in CASES {
        let mut ui = Harness::with_cluster(*nodes, &Options::default(), (*columns, *rows));
        ui.press(keys);
        assert_snapshot!(*name, ui.screen());
    }
}

#[test]
fn local_node_and_process_views_match_snapshots() {
    const CASES: &[(&str, u32, u16, u16, &str)] = &[
        ("local_80x24", 20, 80, 24, ""),
        ("local_200x50", 20, 200, 50, ""),
        ("local_no_processes_80x50", 0, 80, 50, "end"),
        ("processes_80x24", 60, 80, 24, "enter"),
        ("processes_200x50", 60, 200, 50, "enter down down down"),
        ("processes_40x10", 60, 40, 10, "enter pgdn pgdn"),
        ("processes_by_memory", 20, 120, 20, "enter > S end"),
        ("process_80x24", 20, 80, 24, "enter down down enter"),
        ("process_next", 20, 80, 24, "enter down enter right"),
    ];
    for (name, processes, columns, rows, keys) in CASES {
        let mut ui = Harness::on_local_node(*processes, (*columns, *rows));
        ui.press(keys);
        assert_snapshot!(*name, ui.screen());
    }
}

#[test]
fn remote_node_shows_only_its_own_details() {
    let mut ui = Harness::on_local_node(20, (120, 50));
    let stats = ui.open_remote_node();
    let late_response = fixtures::node_stats(20, WARMUP_SECONDS);
    ui.send(Input::Node(Box::new(late_response)));
    assert!(!ui.screen().contains("solver"), "{}", ui.screen());

    ui.send(Input::Node(Box::new(stats)));
    assert_snapshot!("remote_120x50", ui.screen());
    ui.advance(5000);
    assert!(ui.screen().contains("Last updated 5"), "{}", ui.screen());

    // The same PID on this machine is an unrelated process.
    ui.press("enter down enter");
    assert!(ui.screen().contains("on node-7"), "{}", ui.screen());
    assert_eq!(ui.app.poll_effect(), None);
}

#[test]
fn remote_error_replaces_details_and_appears_once() {
    let mut ui = Harness::on_local_node(20, (120, 30));
    let stats = ui.open_remote_node();
    let failure = NodeStats::failed(stats.id.clone(), "cannot query node-7: timed out".into());
    ui.send(Input::Node(Box::new(stats)));
    ui.press("enter down enter");
    ui.send(Input::Node(Box::new(failure)));

    for keys in ["", "esc", "esc"] {
        ui.press(keys);
        let screen = ui.screen();
        assert_eq!(screen.matches("cannot query").count(), 1, "{screen}");
        assert!(!screen.contains("ada"), "{screen}");
    }
    assert_snapshot!("remote_error_120x30", ui.screen());
}

#[test]
fn device_views_match_snapshots() {
    /// (name, CPUs, devices of each other kind, columns, rows, keys)
    const CASES: &[(&str, usize, usize, u16, u16, &str)] = &[
        ("devices_120x80", 8, 3, 120, 80, ""),
        ("devices_192_cores_120x80", 192, 12, 120, 80, ""),
        ("devices_2048_cores_80x50", 2048, 12, 80, 50, ""),
        ("devices_40x80", 32, 3, 40, 80, "pgdn"),
        ("devices_unknown_80x50", 0, 0, 80, 50, ""),
    ];
    for (name, cores, devices, columns, rows, keys) in CASES {
        let mut ui = Harness::on_local_node(3, (*columns, *rows));
        let stats = fixtures::node_stats(3, WARMUP_SECONDS);
        ui.send(Input::Node(Box::new(NodeStats {
            devices: Ok(fixtures::devices(*cores, *devices, WARMUP_SECONDS)),
            ..stats
        })));
        ui.press(keys);
        assert_snapshot!(*name, ui.screen());
    }

    let mut ui = Harness::on_local_node(3, (120, 80));
    let stats = NodeStats {
        devices: Err("not found: /api/v1/devices".into()),
        ..fixtures::node_stats(3, WARMUP_SECONDS)
    };
    ui.send(Input::Node(Box::new(stats)));
    let screen = ui.screen();
    assert!(
        screen.contains("not found: /api/v1/devices") && screen.contains("solver"),
        "{screen}"
    );
}

#[test]
fn open_process_is_inspected_until_it_exits() {
    let mut ui = Harness::on_local_node(20, (80, 30));
    ui.press("enter down enter");
    let effects: Vec<Effect> = std::iter::from_fn(|| ui.app.poll_effect()).collect();
    let Some(Effect::InspectProcess(pid, Some(_))) = effects.last().cloned() else {
        panic!("{effects:?}")
    };
    assert_eq!(effects[0], Effect::PollNode(Some("0".repeat(64))));

    let details = ProcessDetails {
        command_line: Some(
            "solver --all \u{1b}[2J --input /data/ada/meshes/wing.msh --output \
             /data/ada/results/wing"
                .into(),
        ),
        executable: Some("/usr/bin/solver".into()),
        working_dir: Some("/data/ada".into()),
        open_files: Some(12),
        cgroup: Some("/user.slice/session-3.scope".into()),
    };
    ui.send(Input::Process(pid, Box::new(details.clone())));
    assert_snapshot!("process_details", ui.screen());

    // A long command line leaves the other fields visible and appears in full at the end.
    let script = format!(
        "bash -c {} the end",
        "echo one line of a long script; ".repeat(100)
    );
    ui.send(Input::Process(
        pid,
        Box::new(ProcessDetails {
            command_line: Some(script),
            ..details
        }),
    ));
    let screen = ui.screen();
    assert!(
        screen.contains("open files") && screen.contains("Full command line"),
        "{screen}"
    );
    ui.press("G");
    assert!(ui.screen().contains("the end"), "{}", ui.screen());
    ui.press("home");

    // Each update triggers another inspection until the process exits.
    ui.send(Input::Node(Box::new(fixtures::node_stats(
        20,
        WARMUP_SECONDS + 1,
    ))));
    assert!(matches!(ui.app.poll_effect(), Some(Effect::InspectProcess(p, _)) if p == pid));
    ui.send(Input::Node(Box::new(fixtures::node_stats(
        0,
        WARMUP_SECONDS + 2,
    ))));
    assert_eq!(
        ui.app.poll_effect(),
        None,
        "an exited process must not be inspected"
    );
    assert!(ui.screen().contains("Exited"), "{}", ui.screen());

    ui.press("esc esc esc");
    assert!(ui.screen().contains("NAME"), "{}", ui.screen());
    assert_eq!(ui.app.poll_effect(), Some(Effect::PollNode(None)));
}

#[test]
fn daemon_outage_is_reported_until_recovery() {
    let mut ui = Harness::empty(
        &Options {
            endpoint: "the daemon at /run/x".into(),
            ..Options::default()
        },
        (80, 16),
    );
    ui.send(Input::RequestSent);
    let mut screens = ui.screen();
    ui.advance(5000);
    screens += &ui.screen();
    ui.send(Input::Table(Box::new(fixtures::cluster(3, 5).into())));
    assert!(ui.screen().contains("node-1") && !ui.screen().contains("no response"));

    ui.advance(1000);
    ui.send(Input::RequestSent);
    ui.advance(2900);
    assert!(
        !ui.screen().contains("no response"),
        "a short delay is not an outage"
    );
    ui.advance(5000);
    screens += &ui.screen();

    ui.send(Input::Failed(
        "the daemon at /run/x closed the connection; check its log".into(),
        Duration::from_secs(2),
    ));
    ui.advance(1000);
    screens += &ui.screen();

    assert!(
        ui.send(Input::Table(Box::new(fixtures::cluster(3, 20).into()))),
        "a new table triggers a redraw"
    );
    assert!(ui.screen().contains("node-1") && !ui.screen().contains("no response"));
    assert_snapshot!("outage", screens);
}

#[test]
fn backfill_populates_sparklines() {
    let mut ui = Harness::empty(&Options::default(), (100, 16));
    ui.now = 500;
    let cluster = fixtures::cluster(2, 0);
    let id = cluster.nodes[1].id.clone();
    let prepared = PreparedTable::from(cluster);
    let scales = prepared.scales();
    ui.send(Input::Table(Box::new(prepared)));
    assert!(
        !ui.screen().contains('▅'),
        "sparklines should start empty: {}",
        ui.screen()
    );

    let series = HistorySeries {
        node: id,
        metric: "cpu.busy".into(),
        values: vec![Some(0.6); 120],
    };
    let malformed = HistorySeries {
        node: "unknown".into(),
        metric: "cpu.busy".into(),
        values: vec![None, Some(f64::NAN)],
    };
    let history = RawHistory {
        step: 1.0,
        age: 0.0,
        series: vec![series, malformed],
    };
    ui.send(Input::Backfill(Box::new(Backfill::new(&history, &scales))));

    let screen = ui.screen();
    let line = screen
        .lines()
        .find(|l| l.contains("node-1"))
        .expect("node-1 is listed");
    assert!(line.contains("▅▅▅▅▅▁"), "{screen}");
}

#[test]
fn remote_strings_cannot_inject_escape_sequences() {
    let mut cluster = fixtures::cluster(2, 0);
    cluster.nodes[0].name = "a\u{1b}[2Jb\u{202e}c".into();
    cluster.nodes[1].zone = "\u{7}z".into();
    cluster.nodes[1]
        .vitals
        .insert("cpu.busy".into(), f64::INFINITY);
    cluster.nodes[1].vitals.insert("load.1".into(), -1e300);
    cluster.nodes[1].period_seconds = 0.0;

    let mut ui = Harness::empty(&Options::default(), (120, 40));
    ui.send(Input::Table(Box::new(cluster.into())));
    ui.press("g");
    for keys in ["", "down enter", "right", "esc m", "m"] {
        ui.press(keys);
        let screen = ui.screen();
        assert!(
            !screen
                .chars()
                .any(|c| c != '\n' && (c.is_control() || c == '\u{202e}')),
            "{screen:?}"
        );
    }
}

#[test]
fn best_nodes_are_starred_with_a_warning_if_all_are_busy() {
    for (busy, warning) in [(0, false), (3, true)] {
        let mut cluster = fixtures::cluster(12, 0);
        for node in cluster.best.iter_mut().rev().take(busy) {
            node.busy = true;
        }
        let mut ui = Harness::empty(&Options::default(), (80, 24));
        ui.send(Input::Table(Box::new(cluster.into())));

        let screen = ui.screen();
        assert_eq!(screen.matches('★').count(), 3, "{screen}");
        assert_eq!(screen.contains("all busy"), warning, "{screen}");
    }
}

#[test]
fn full_file_system_is_visible_on_an_idle_disk() {
    let mut cluster = fixtures::cluster(1, 0);
    cluster.nodes[0].vitals.insert("fs.used.max".into(), 0.99);
    cluster.nodes[0].vitals.insert("disk.busy".into(), 0.0);
    let mut ui = Harness::empty(&Options::default(), (80, 60));
    ui.send(Input::Table(Box::new(cluster.into())));

    let list = ui.screen();
    assert!(
        list.contains("  FS   IO") && list.contains(" 99%   0%"),
        "{list}"
    );

    ui.press("home enter");
    let page = ui.screen();
    assert!(
        page.lines()
            .any(|l| l.contains("fullest") && l.contains("99")),
        "{page}"
    );
}

#[test]
fn down_node_stands_out_on_the_map() {
    for depth in [ColourDepth::Mono, ColourDepth::Ansi16] {
        let options = Options {
            depth,
            map: Some("cpu".into()),
            ..Options::default()
        };
        let mut ui = Harness::with_cluster(12, &options, (80, 24));
        ui.screen();

        let highlighted: String = ui
            .terminal
            .backend()
            .buffer()
            .content
            .iter()
            .filter(|c| c.bg == Color::Magenta || c.modifier.contains(Modifier::REVERSED))
            .map(ratatui::buffer::Cell::symbol)
            .collect();
        assert_eq!(highlighted, "✖node-6    down", "{depth:?}");
    }
}

#[test]
fn history_screen_shows_charts_and_events_at_any_size() {
    let history = serde_json::json!({
        "result_type": "matrix", "from": 0, "time": 600, "step": 60,
        "unanswered": [], "warnings": [], "infos": [],
        "series": [{
            "labels": {"__name__": "peermon_load_1", "instance": "n1"}, "unit": "count", "kind": "gauge",
            "points": [[0, 1], [60, 3]], "bands": [[0, 9], [3, 3]],
        }],
    });
    let evaluation = serde_json::from_value(history).expect("a response");
    let history = peermon_api::chart::Chart::new(evaluation, "load.1");
    let events = r#"[{"time": 90, "kind": "member.down", "node": "n1", "message": "n1 is down"}]"#;

    for size in [(80, 24), (13, 5), (1, 1)] {
        let mut ui = Harness::with_cluster(5, &Options::default(), size);
        ui.press("down H 1");
        let effect = std::iter::from_fn(|| ui.app.poll_effect()).last();
        let Some(Effect::PollCharts(Some(request))) = effect else {
            panic!("no request: {effect:?}");
        };
        ui.send(Input::Charts(Box::new(peermon_tui::ChartData {
            request,
            history: Ok(history.clone()),
            events: serde_json::from_str(events).expect("events"),
        })));

        let screen = ui.screen();
        for expected in ["[10m]", "load.1  last 3", "9 ┤░", "─▲─", "n1 is down"] {
            assert!(size.0 < 80 || screen.contains(expected), "{screen}");
        }
        ui.press("esc");
        assert_eq!(ui.app.poll_effect(), Some(Effect::PollCharts(None)));
    }
}

#[test]
fn targets_screen_lists_devices_and_their_ports() {
    let port = |name: &str, up, rate| TargetPort {
        port: name.into(),
        up: Some(up),
        speed: Some(1.25e8),
        rx_bytes: rate,
        tx_bytes: rate,
        ..TargetPort::default()
    };
    let switch = TargetView {
        name: "switch1".into(),
        up: true,
        kind: "snmp".into(),
        node: "node-2".into(),
        series: 16,
        ports_total: 2,
        ports_up: 1,
        ports: vec![port("Gi0/1", true, Some(5e7)), port("Gi0/2", false, None)],
        ..TargetView::default()
    };
    let dead = TargetView {
        name: "pdu1".into(),
        error: Some("timed out".into()),
        kind: "snmp".into(),
        node: "node-0".into(),
        ..TargetView::default()
    };
    let answer = |name: Option<&str>, targets| {
        Input::Targets(TargetData {
            name: name.map(String::from),
            list: Ok(TargetList {
                targets,
                ..TargetList::default()
            }),
        })
    };

    let mut ui = Harness::with_cluster(5, &Options::default(), (80, 7));
    ui.press("T");
    ui.send(answer(None, vec![dead, switch.clone()]));
    let list = ui.screen();
    ui.press("down enter");
    ui.send(answer(Some("switch1"), vec![switch]));
    assert_snapshot!("targets_80x7", format!("{list}\n{}", ui.screen()));

    ui.press("esc esc");
    let effects: Vec<_> = std::iter::from_fn(|| ui.app.poll_effect()).collect();
    let poll = |name: Option<&str>| Effect::PollTargets(name.map(String::from));
    assert!(effects.ends_with(&[poll(Some("switch1")), poll(None), Effect::CloseTargets]));
}

#[test]
fn colour_and_markers_follow_trouble_but_not_load() {
    let options = Options {
        depth: ColourDepth::Ansi16,
        ..Options::default()
    };
    let mut cluster = fixtures::cluster(3, 0);
    for node in &mut cluster.nodes {
        node.vitals = [("cpu.busy".into(), 1.0), ("load.1".into(), 500.0)].into();
    }
    let name = cluster.best[0].name.clone();
    let show = |cluster: &ClusterState| {
        let mut ui = Harness::empty(&options, (120, 10));
        ui.send(Input::Table(Box::new(cluster.clone().into())));
        ui.send(problems_of(&cluster.nodes, &[]));
        let screen = ui.screen();
        let cells = &ui.terminal.backend().buffer().content;
        let is_alarming = |colour| [Color::Red, Color::Yellow].contains(&colour);
        let alarming = cells.iter().filter(|cell| is_alarming(cell.fg));
        (
            screen,
            alarming.map(|c| c.symbol().to_owned()).collect::<String>(),
        )
    };

    let (screen, alarming) = show(&cluster);
    assert!(screen.contains(&format!("★● {name}")), "{screen}");
    assert_eq!(alarming, "");

    cluster.nodes[1].vitals.insert("fs.used.max".into(), 0.92);
    assert_eq!(show(&cluster).1, "92%");
    cluster.nodes[1].vitals.insert("fs.used.max".into(), 0.99);
    let (screen, _) = show(&cluster);
    assert!(screen.contains(&format!("★▲ {name}")), "{screen}");
    let line = format!("▲ {name}  a file system is 99 % full");
    assert!(screen.contains(&line), "{screen}");
}

#[test]
fn node_has_no_problems_only_if_the_list_is_complete() {
    let mut ui = Harness::on_local_node(3, (120, 30));
    assert!(!ui.screen().contains("No problems."));
    ui.send(Input::Problems(ProblemList::default()));
    assert!(ui.screen().contains("No problems."));

    ui.send(Input::Problems(ProblemList {
        problems: Vec::new(),
        warnings: vec!["alerts are missing".into()],
    }));
    let screen = ui.screen();
    assert!(screen.contains("? alerts are missing"), "{screen}");
    assert!(!screen.contains("No problems."), "{screen}");
}
