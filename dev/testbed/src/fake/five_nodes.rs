//! The cluster that the snapshots of commands show, and its variants.

use super::FakeService;
use peermon_api::*;
use std::collections::BTreeMap;

impl FakeService {
    /// Five nodes, including one suspect, one down and one without metrics.
    pub fn five_nodes() -> FakeService {
        changed(|_| {})
    }

    /// Like [`Self::five_nodes`], with the two tied best nodes swapped.
    pub fn reversed_ranking() -> FakeService {
        changed(|ranking| ranking.best.reverse())
    }

    /// Like [`Self::five_nodes`], with the best node renamed.
    pub fn best_named(name: &str) -> FakeService {
        changed(|ranking| ranking.best[0].name = name.into())
    }

    /// Five nodes, none of them eligible for placement.
    pub fn none_eligible() -> FakeService {
        changed(|ranking| ranking.best.clear())
    }

    /// A single node without peers.
    pub fn alone() -> FakeService {
        unranked(1)
    }

    /// A listen-only daemon that knows no nodes.
    pub fn empty() -> FakeService {
        unranked(0)
    }

    /// Two nodes with the same name.
    pub fn duplicate_names() -> FakeService {
        let mut fake = unranked(2);
        fake.nodes[1].name = fake.nodes[0].name.clone();
        fake
    }
}

fn changed(change: impl FnOnce(&mut BestResponse)) -> FakeService {
    let (nodes, mut ranking) = cluster();
    change(&mut ranking);
    FakeService::with_ranking(nodes, move |table, query| select(&ranking, table, query))
}

fn unranked(count: usize) -> FakeService {
    let mut fake = changed(|ranking| *ranking = BestResponse::default());
    fake.nodes.truncate(count);
    fake
}

fn select(ranking: &BestResponse, table: &[NodeView], query: &BestQuery) -> BestResponse {
    let best: Vec<BestNode> = ranking.best.iter().take(query.n).cloned().collect();
    let left_out = if query.explain {
        ranking.left_out.clone()
    } else {
        vec![]
    };
    let node_view = |b: &BestNode| table.iter().find(|n| n.id == b.id).cloned();
    let nodes = if query.include_nodes {
        best.iter().filter_map(node_view).collect()
    } else {
        vec![]
    };
    BestResponse {
        best,
        left_out,
        nodes,
        ..BestResponse::default()
    }
}

fn cluster() -> (Vec<NodeView>, BestResponse) {
    let mut nodes = vec![
        node(
            1,
            "here-1",
            State::Alive,
            Some(0.42),
            None,
            &vitals(0.12, 0.6, 24.1),
        ),
        node(
            2,
            "here-2",
            State::Alive,
            Some(4.0),
            None,
            &vitals(0.13, 0.6, 24.1),
        ),
        node(
            3,
            "replay-busy-with-a-long-name",
            State::Suspect,
            Some(1.3),
            Some("replay busy"),
            &vitals(1.0, 17.25, 3.5),
        ),
        node(
            4,
            "replay-idle",
            State::Down,
            Some(200.0),
            Some("replay idle"),
            &vitals(0.004, 0.0, 30.9),
        ),
        node(5, "機械", State::Alive, None, None, &[]),
    ];
    nodes[0].notices.push(NoticeView {
        topic: "maintenance".to_string(),
        text: "reboots at 18:00".to_string(),
        seconds: None,
    });

    let chosen = |n: &NodeView, score: f64, reasons: &[&str]| BestNode {
        name: n.name.clone(),
        id: n.id.clone(),
        address: "127.0.0.1".to_string(),
        score,
        busy: false,
        drawback: None,
        reasons: reasons.iter().map(|r| (*r).to_string()).collect(),
        age_seconds: n.age_seconds.expect("selected nodes have metrics"),
    };
    let best = vec![
        chosen(
            &nodes[1],
            25.85e9,
            &["7/8 CPUs idle, 24.1 GiB available", "highest score"],
        ),
        chosen(
            &nodes[0],
            25.85e9,
            &["7/8 CPUs idle, 24.1 GiB available", "highest score"],
        ),
    ];
    let excluded = |n: &NodeView, reason: &str| ExcludedNode {
        name: n.name.clone(),
        id: n.id.clone(),
        reason: reason.to_string(),
    };
    let left_out = vec![
        excluded(&nodes[3], "down for 75 s"),
        excluded(&nodes[4], "no metrics received yet"),
    ];

    (
        nodes,
        BestResponse {
            best,
            left_out,
            ..BestResponse::default()
        },
    )
}

fn node(
    number: u8,
    name: &str,
    state: State,
    age: Option<f64>,
    source: Option<&str>,
    vitals: &[(&str, f64)],
) -> NodeView {
    let text = |t: &str| FactValue::Text(t.to_string());
    let mut facts = BTreeMap::from([
        ("host.name".to_string(), text("bench")),
        ("cpu.threads".to_string(), FactValue::Number(8.0)),
        (
            "mem.total".to_string(),
            FactValue::Number(32.0 * 1073741824.0),
        ),
        ("os.name".to_string(), text("Debian GNU/Linux 12")),
        ("boot.time".to_string(), FactValue::Number(1_700_000_000.0)),
        ("nic.eth0.speed".to_string(), FactValue::Number(1e10)),
        ("label.room".to_string(), text("b\u{1b}[31m12")),
    ]);
    if let Some(s) = source {
        facts.insert("source".to_string(), text(s));
    }

    NodeView {
        name: name.to_string(),
        zone: "here".to_string(),
        id: format!("{number:02x}").repeat(32),
        addresses: vec![format!("127.0.0.1:4000{number}")],
        state,
        state_seconds: 75.0,
        age_seconds: age,
        incarnation: 3,
        period_seconds: 1.0,
        facts,
        vitals: vitals.iter().map(|(n, v)| ((*n).to_string(), *v)).collect(),
        avoided: None,
        drained: None,
        notices: vec![],
        this: number == 1,
    }
}

fn vitals(busy: f64, load: f64, available: f64) -> [(&'static str, f64); 7] {
    [
        ("cpu.busy", busy),
        ("load.1", load),
        ("mem.available", available * 1073741824.0),
        ("disk.busy", 0.03),
        ("fs.used.max", if busy < 1.0 { 0.41 } else { 0.99 }),
        ("net.rx.rate", 1_250_000.0),
        ("net.tx.rate", 800.0),
    ]
}

pub(super) fn status() -> Status {
    Status {
        name: "here-1".to_string(),
        id: "01".repeat(32),
        version: "0.1.0".to_string(),
        incarnation: 3,
        uptime_seconds: 312.0,
        listen: vec!["127.0.0.1:40001".to_string()],
        api: vec![
            "/run/peermon/peermon.sock".to_string(),
            "http://127.0.0.1:19811".to_string(),
        ],
        period_seconds: 1.0,
        pace: PaceView {
            budget_bytes: Some(32_000.0),
            cost_bytes: 2_400.0,
            age_mean_seconds: 0.52,
            age_max_seconds: 1.04,
        },
        nodes: BTreeMap::from([
            ("alive".to_string(), 3),
            ("suspect".to_string(), 1),
            ("down".to_string(), 1),
        ]),
        links: vec![
            LinkView {
                name: "here-2".to_string(),
                address: "127.0.0.1:40002".to_string(),
                rtt_seconds: Some(0.000_21),
                role: "ring".to_string(),
            },
            LinkView {
                name: "0505a0b1".to_string(),
                address: "[fd00::5]:19810".to_string(),
                rtt_seconds: None,
                role: "extra".to_string(),
            },
        ],
        age_mean_seconds: Some(0.52),
        age_max_seconds: Some(1.3),
        cpu_ratio: Some(0.0042),
        budget: BudgetView {
            cpu_ratio: Some(0.01),
            used_ratio: Some(0.015),
            slowdown: 1.5,
            reason: Some("CPU usage of 1.50% exceeds the 1% budget".to_string()),
        },
        resident_bytes: Some(12_700_000),
        problems: Default::default(),
        omitted: BTreeMap::new(),
        copies: Vec::new(),
        notes: Vec::new(),
        retention: Vec::new(),
        memory: Default::default(),
        clock_locked: true,
        clock_error_seconds: 0.000_12,
        seeds_waiting: vec!["10.0.0.9:19810".to_string()],
        counters: BTreeMap::from([
            ("gossip.dropped.replayed".to_string(), 2),
            ("gossip.dropped.forged".to_string(), 0),
            ("gossip.sent.bytes".to_string(), 123_456),
        ]),
        collectors: vec![
            CollectorView {
                name: "cpu".to_string(),
                seconds: 0.000_031,
                interval_seconds: 1.0,
                failure: None,
            },
            CollectorView {
                name: "filesystem".to_string(),
                seconds: 2.0,
                interval_seconds: 15.0,
                failure: Some("/mnt/dead is not responding".to_string()),
            },
        ],
    }
}
