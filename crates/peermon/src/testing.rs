//! Test fixtures for commands: a fake service and snapshot assertions.

use crate::output::Screen;
use peermon_api::*;
use std::collections::BTreeMap;

/// Returns a colourless terminal that is `width` columns wide.
pub(crate) fn terminal(width: usize) -> Screen {
    Screen {
        terminal: true,
        width: Some(width),
        colour: false,
    }
}

/// Compares `actual` with `src/snapshots/NAME.snap`. Set `INSTA_UPDATE=always` to accept changes.
pub(crate) fn check_text(name: &str, actual: &str) {
    insta::with_settings!({ prepend_module_to_snapshot => false, omit_expression => true }, {
        insta::assert_snapshot!(name, actual);
    });
}

/// A [`Connection`] that returns fixed responses.
pub(crate) struct FakeService {
    nodes: Vec<NodeView>,
    best: BestResponse,
    claims: std::sync::Mutex<Vec<ClaimView>>,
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

impl FakeService {
    pub(crate) fn new(nodes: Vec<NodeView>, best: BestResponse) -> FakeService {
        FakeService {
            nodes,
            best,
            claims: std::sync::Mutex::default(),
        }
    }

    /// Five nodes, including one suspect, one down and one without metrics.
    pub(crate) fn five_nodes() -> FakeService {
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

        FakeService::new(
            nodes,
            BestResponse {
                best,
                left_out,
                ..BestResponse::default()
            },
        )
    }

    /// Like [`Self::five_nodes`], with the two tied best nodes swapped.
    pub(crate) fn reversed_ranking() -> FakeService {
        let mut fake = FakeService::five_nodes();
        fake.best.best.reverse();
        fake
    }

    /// Like [`Self::five_nodes`], with the best node renamed.
    pub(crate) fn best_named(name: &str) -> FakeService {
        let mut fake = FakeService::five_nodes();
        fake.best.best[0].name = name.into();
        fake
    }

    /// A single node without peers.
    pub(crate) fn alone() -> FakeService {
        let FakeService { mut nodes, .. } = FakeService::five_nodes();
        nodes.truncate(1);
        FakeService::new(nodes, BestResponse::default())
    }

    /// A listen-only daemon that knows no nodes.
    pub(crate) fn empty() -> FakeService {
        FakeService::new(vec![], BestResponse::default())
    }

    /// Five nodes, none of them eligible for placement.
    pub(crate) fn none_eligible() -> FakeService {
        let FakeService { nodes, best, .. } = FakeService::five_nodes();
        FakeService::new(
            nodes,
            BestResponse {
                best: vec![],
                ..best
            },
        )
    }

    /// Two nodes with the same name.
    pub(crate) fn duplicate_names() -> FakeService {
        let FakeService { mut nodes, .. } = FakeService::five_nodes();
        nodes.truncate(2);
        nodes[1].name = nodes[0].name.clone();
        FakeService::new(nodes, BestResponse::default())
    }
}

impl FakeService {
    fn nodes(&self, query: &NodesQuery) -> Result<Vec<NodeView>, Error> {
        Ok(self
            .nodes
            .iter()
            .filter(|n| query.state.is_none_or(|s| n.state == s))
            .cloned()
            .collect())
    }

    fn node(&self, name: &str) -> Result<NodeView, Error> {
        if self.nodes.iter().filter(|n| n.name == name).count() > 1 {
            return Err(Error::Ambiguous(format!("several nodes match {name:?}")));
        }
        let found = self
            .nodes
            .iter()
            .find(|n| n.name == name || n.id.starts_with(name))
            .cloned();
        found.ok_or_else(|| Error::NotFound(format!("unknown node {name}; see `peermon nodes`")))
    }

    fn best(&self, query: &BestQuery) -> Result<BestResponse, Error> {
        let best: Vec<BestNode> = self.best.best.iter().take(query.n).cloned().collect();
        let left_out = if query.explain {
            self.best.left_out.clone()
        } else {
            vec![]
        };
        let node_view = |b: &BestNode| self.nodes.iter().find(|n| n.id == b.id).cloned();
        let nodes = if query.include_nodes {
            best.iter().filter_map(node_view).collect()
        } else {
            vec![]
        };
        Ok(BestResponse {
            best,
            left_out,
            nodes,
            ..BestResponse::default()
        })
    }

    fn zones(&self) -> Result<Vec<ZoneView>, Error> {
        let zone = |name: &str, this: bool| ZoneView {
            name: name.into(),
            this,
            stale: !this,
            age_seconds: Some(if this { 0.4 } else { 75.0 }),
            period_seconds: 1.0,
            partial: !this,
            nodes: if this { 3 } else { 2 },
            relays: if this {
                vec!["here-1".into(), "here-2".into()]
            } else {
                vec!["there-1".into()]
            },
            totals: (!this).then_some(ZoneTotals {
                up: 20,
                down: 1,
                threads: 640,
                gpus: 8,
                mem_total: 5e12,
                mem_available: 3e12,
                cpu_busy: 0.35,
            }),
        };
        Ok(vec![zone("here", true), zone("rack-7", false)])
    }

    fn status(&self) -> Result<Status, Error> {
        Ok(Status {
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
        })
    }
}

impl Connection for FakeService {
    fn send(&self, route: &Route, bytes: Vec<u8>) -> Result<Vec<u8>, Error> {
        use codec::{decode_request as decode, to_json as encode};
        match route.path {
            "addresses/verify" => {
                let peermon_api::VerifyAddress { node, .. } = decode(&bytes)?;
                let node = self.best.best.iter().find(|best| best.id == node);
                let address = node.and_then(|node| node.address.parse().ok());
                let address = address.ok_or_else(|| Error::Unavailable("no address".into()))?;
                encode(&peermon_api::VerifiedAddress { address })
            }
            "announce" => encode(&self.announce(&decode(&bytes)?)?),
            "best" if route.method.is_get() => encode(&self.best(&decode(&bytes)?)?),
            "best" => encode(&self.choose(&decode(&bytes)?)?),
            "claims" if route.method.is_get() => {
                encode(&*self.claims.lock().expect("not poisoned"))
            }
            "claims/cancel" => {
                let CancelClaim { number } = decode(&bytes)?;
                encode(&self.cancel_claim(number)?)
            }
            "processes" => encode(&self.processes()?),
            "alerts" => encode(&peermon_api::AlertList::default()),
            "devices" => encode(&DeviceStats::default()),
            "health" => encode(&self.health()?),
            "status" => encode(&self.status()?),
            "zones" => encode(&self.zones()?),
            "nodes" => encode(&self.nodes(&decode(&bytes)?)?),
            "nodes/{node}" => encode(&self.node(&decode::<GetNode>(&bytes)?.node)?),
            path if path.starts_with("nodes/{node}/") => {
                let peermon_api::GetNode { node } = decode(&bytes)?;
                self.node(&node)?;
                let local = Route::query(path.trim_start_matches("nodes/{node}/"));
                self.send(&local, Vec::new())
            }
            path => Err(Error::NotFound(path.into())),
        }
    }

    fn open(&self, route: &Route, _: Vec<u8>) -> Result<Receive, Error> {
        if *route != WatchEvents::ROUTE {
            return Err(Error::NotFound(route.path.into()));
        }

        let name = "replay-idle".to_string();
        let id = "04".repeat(32);
        let member = Event::Member {
            time_ms: 1_700_000_000_123,
            name: name.clone(),
            id: id.clone(),
            state: State::Down,
            incarnation: 3,
        };
        let record = Event::Record {
            time_ms: 1_700_000_000_123,
            name,
            id,
            incarnation: 4,
            sequence: 1,
        };
        let mut events = [member, record, Event::Lost { count: 7 }].into_iter();
        Ok(Box::new(move |_| match events.next() {
            Some(event) => codec::to_json(&event).map(Next::Item),
            None => Ok(Next::Closed),
        }))
    }
}

impl FakeService {
    fn announce(&self, announcement: &Announcement) -> Result<Vec<NoticeView>, Error> {
        let notice = NoticeView {
            topic: announcement.topic.clone(),
            text: announcement.text.clone(),
            seconds: None,
        };
        Ok(if announcement.seconds > 0.0 {
            vec![notice]
        } else {
            vec![]
        })
    }

    fn health(&self) -> Result<HealthResponse, Error> {
        let text = "name server 10.0.0.53 is not responding".to_string();
        let reason = ReasonView {
            probe: "resolver".into(),
            text,
            severity: "avoid".into(),
            seconds: 75.0,
        };
        let probe = |probe: &str, instance: Option<&str>, history: &str, reason| ProbeView {
            probe: probe.into(),
            instance: instance.map(Into::into),
            history: history.into(),
            attempts: 40,
            seconds: 0.0002,
            mean_seconds: Some(0.000_15),
            reason,
        };
        let peer = |name: &str, reachable: bool, history: &str| PeerHealthView {
            name: name.into(),
            id: "01".repeat(32),
            reachable: Some(reachable),
            reason: (!reachable).then(|| "the last probe timed out".into()),
            seconds: 9.0,
            history: history.into(),
            rtt_seconds: Some(0.000_3),
            http: None,
            mtu_black_hole: false,
            reachable_ratio: 0.98,
            reaches_local: Some(true),
        };

        Ok(HealthResponse {
            name: "here-1".into(),
            score: 0.0,
            reasons: vec![reason.clone()],
            probes: vec![
                probe(
                    "resolver",
                    Some("10.0.0.53"),
                    "............................xxxx",
                    Some(reason),
                ),
                probe("sockets", None, "................................", None),
            ],
            outbound: Reachability {
                reachable: 1,
                total: 2,
            },
            inbound: Reachability {
                reachable: 2,
                total: 2,
            },
            peers: vec![
                peer("near-2", true, "........"),
                peer("node-3", false, "........x"),
            ],
        })
    }

    pub(crate) fn processes(&self) -> Result<ProcessesResponse, Error> {
        let process = |pid, cpus, command: &str| ProcessView {
            pid,
            user: Some("ada".into()),
            command: Some(command.into()),
            workload: (pid == 4711).then(|| peermon_model::Workload {
                kind: peermon_model::WorkloadKind::Job,
                id: "812".into(),
                name: None,
                user: Some("ada".into()),
            }),
            cpus,
            mem: 3 << 30,
            read: Some(0.0),
            written: Some(12e6),
            age_seconds: 2.0,
            state: Some("sleeping".into()),
            parent: Some(1),
            threads: Some(4),
            running_seconds: Some(300.0),
        };
        let user = UserView {
            user: "ada".into(),
            processes: 2,
            cpus: 3.5,
            mem: 6 << 30,
            read: None,
            written: Some(24e6),
        };
        let gpu = GpuProcessView {
            gpu: 0,
            pid: 4711,
            user: None,
            command: None,
            mem: Some(2 << 30),
        };

        Ok(ProcessesResponse {
            name: "here-1".into(),
            processes: vec![
                process(4711, Some(3.5), "solver"),
                process(12, None, "less"),
            ],
            users: vec![user],
            gpus: vec![gpu],
            tracked: 90,
        })
    }

    fn cancel_claim(&self, number: u16) -> Result<ClaimView, Error> {
        let mut claims = self.claims.lock().expect("not poisoned");
        let index = claims.iter().position(|c| c.number == number);
        index
            .map(|i| claims.remove(i))
            .ok_or_else(|| Error::NotFound("no claim with this number".into()))
    }

    fn choose(&self, request: &ChooseRequest) -> Result<BestResponse, Error> {
        let resources = request.amounts()?;
        let duration = request.claim.duration()?;
        let mut response = self.best(&request.query)?;

        let mut claims = self.claims.lock().expect("not poisoned");
        for b in response
            .best
            .iter()
            .take(request.max_nodes.unwrap_or(usize::MAX))
        {
            let claim = ClaimView {
                number: claims.len() as u16 + 1,
                node: b.name.clone(),
                node_id: b.id.clone(),
                by: Some("here-1".into()),
                by_id: Some("01".repeat(32)),
                own: true,
                owner: Some("ada".into()),
                cpus: resources.cpus,
                mem: resources.mem,
                gpus: resources.gpus,
                devices: Vec::new(),
                age_seconds: 0.0,
                left_seconds: duration.as_secs_f64(),
            };
            claims.push(claim.clone());
            response.claims.push(claim);
        }
        Ok(response)
    }
}
