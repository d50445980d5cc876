//! A cluster whose ranking repeats the query, so that tests of the API can check what arrived.

use super::FakeService;
use peermon_api::*;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// Returns a node whose ID repeats `digit`.
pub fn node(name: &str, digit: char, state: State) -> NodeView {
    NodeView {
        name: name.into(),
        id: digit.to_string().repeat(64),
        zone: "default".into(),
        addresses: vec!["10.0.0.1:19810".into()],
        state,
        state_seconds: 12.5,
        age_seconds: Some(0.75),
        incarnation: 4,
        period_seconds: 1.0,
        facts: BTreeMap::from([
            ("host.name".into(), FactValue::Text(name.into())),
            ("os.kernel".into(), FactValue::Text("6.1.0 \"x\"\\".into())),
            ("os.name".into(), FactValue::Text("Example Linux 12".into())),
            ("os.arch".into(), FactValue::Text("x86_64".into())),
            ("mem.total".into(), FactValue::Number(64e9)),
            ("cpu.threads".into(), FactValue::Number(8.0)),
            ("boot.time".into(), FactValue::Number(1.7e9)),
        ]),
        vitals: BTreeMap::from([
            ("cpu.busy".into(), 0.25),
            ("mem.available".into(), 32e9),
            ("net.rx.rate".into(), 1e6),
            ("disk.sda.busy".into(), 0.5),
            ("queue.length".into(), 3.0),
        ]),
        avoided: None,
        drained: None,
        notices: vec![NoticeView {
            topic: "maintenance".into(),
            text: "new fan".into(),
            seconds: None,
        }],
        this: name == "alpha",
    }
}

impl FakeService {
    /// Nodes in four states, of which two have the same name.
    pub fn echoing() -> Arc<FakeService> {
        let nodes = vec![
            node("alpha", 'a', State::Alive),
            node("beta", 'b', State::Suspect),
            node("gone", 'c', State::Down),
            NodeView {
                age_seconds: None,
                vitals: BTreeMap::new(),
                ..node("twin", 'd', State::Alive)
            },
            node("twin", 'e', State::Left),
        ];
        FakeService::with_nodes(nodes)
    }

    /// Like [`Self::echoing`], with other nodes.
    pub fn with_nodes(nodes: Vec<NodeView>) -> Arc<FakeService> {
        let claim = ClaimView {
            number: 7,
            node: "alpha".into(),
            own: true,
            cpus: 1.0,
            ..ClaimView::default()
        };
        Arc::new(FakeService {
            status: status(),
            claims: Mutex::new(vec![claim]),
            ..FakeService::with_ranking(nodes, rank)
        })
    }
}

fn rank(table: &[NodeView], query: &BestQuery) -> BestResponse {
    let best = table
        .iter()
        .filter(|n| n.state == State::Alive)
        .take(query.n);
    let best = best.map(|n| BestNode {
        name: n.name.clone(),
        id: n.id.clone(),
        address: "10.0.0.1".into(),
        score: if query.by == RankBy::Cpu {
            -query.cpu_delta
        } else {
            query.mem_delta
        },
        busy: false,
        drawback: None,
        reasons: vec![format!("{query:?}")],
        age_seconds: 0.75,
    });
    let excluded = |n: &NodeView| ExcludedNode {
        name: n.name.clone(),
        id: n.id.clone(),
        reason: format!("it is {}", n.state.name()),
    };
    let left_out = if query.explain {
        table.iter().skip(1).map(excluded).collect()
    } else {
        Vec::new()
    };
    let nodes = if query.include_nodes {
        table[..1].to_vec()
    } else {
        Vec::new()
    };
    BestResponse {
        best: best.collect(),
        left_out,
        nodes,
        claims: vec![],
    }
}

fn status() -> Status {
    Status {
        name: "alpha".into(),
        id: "a".repeat(64),
        version: "1.2.3".into(),
        incarnation: 4,
        uptime_seconds: 3600.0,
        listen: vec!["10.0.0.1:19810".into()],
        api: vec!["http://127.0.0.1:19811".into()],
        period_seconds: 1.0,
        pace: PaceView {
            budget_bytes: Some(32_000.0),
            cost_bytes: 2_400.0,
            age_mean_seconds: 0.52,
            age_max_seconds: 1.04,
        },
        nodes: BTreeMap::from([("alive".into(), 2), ("down".into(), 1)]),
        links: vec![LinkView {
            name: "beta".into(),
            address: "10.0.0.2:19810".into(),
            rtt_seconds: Some(0.0003),
            role: "ring".into(),
        }],
        age_mean_seconds: Some(0.5),
        age_max_seconds: Some(1.5),
        cpu_ratio: Some(0.004),
        budget: BudgetView {
            cpu_ratio: Some(0.01),
            used_ratio: Some(0.004),
            slowdown: 1.0,
            reason: None,
        },
        resident_bytes: Some(12_000_000),
        problems: Default::default(),
        clock_locked: true,
        clock_error_seconds: 0.001,
        seeds_waiting: vec!["10.0.0.9:19810".into()],
        counters: BTreeMap::from([
            ("gossip.dropped.replayed".into(), 7),
            ("packets.sent".into(), 12345),
        ]),
        omitted: Default::default(),
        copies: Vec::new(),
        notes: Vec::new(),
        retention: Vec::new(),
        memory: Default::default(),
        collectors: vec![CollectorView {
            name: "cpu".into(),
            seconds: 0.0001,
            interval_seconds: 1.0,
            failure: None,
        }],
    }
}
