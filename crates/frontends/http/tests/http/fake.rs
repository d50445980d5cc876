//! A fake [`Local`] with fixed data. Special node names trigger errors, panics and hangs.

use peermon_api::*;
use peermon_model::Principal;
use peermon_model::{Instant, Kind, NodeId, Point, SeriesId, SeriesKey, Snapshot, Timestamp, Unit};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::{Arc, Condvar, Mutex};

/// A name, labels and a value.
type Definition = (&'static str, &'static [(&'static str, &'static str)], f64);

/// The host's series. Names that end in `_total` are counters.
const HOST_SERIES: &[Definition] = &[
    ("up", &[], 1.0),
    ("node_time_seconds", &[], 1e9),
    (
        "node_cpu_seconds_total",
        &[("cpu", "0"), ("mode", "idle")],
        100.5,
    ),
    (
        "node_cpu_seconds_total",
        &[("cpu", "0"), ("mode", "user")],
        3.0,
    ),
    (
        "node_filesystem_avail_bytes",
        &[("mountpoint", "/a \"b\"\\c")],
        5e10,
    ),
    ("node_memory_MemTotal_bytes", &[], 64e9),
    ("peermon_cpu_busy_ratio", &[], 0.25),
];

/// Series that a source has scraped, whose names need escaping or clash with the host's.
const SCRAPED_SERIES: &[Definition] = &[
    ("up", &[("job", "app")], 1.0),
    ("node_cpu_seconds", &[("job", "app")], f64::NAN),
    ("queue.size", &[("job", "app"), ("queue.name", "é")], 7.0),
    ("queue_size", &[("job", "app")], 8.0),
];

pub(crate) struct FakeService {
    /// The reports of collisions on `/metrics`.
    pub(crate) collisions: Mutex<Vec<String>>,
    pub(crate) nodes: Vec<NodeView>,
    pub(crate) ready: Mutex<Result<(), String>>,
    sinks: Mutex<Vec<EventSink>>,
    /// Calls of `node("held")` wait while this is true.
    held: Mutex<bool>,
    released: Condvar,
}

pub(crate) fn node(name: &str, digit: char, state: State) -> NodeView {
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
    pub(crate) fn new() -> Arc<FakeService> {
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

    pub(crate) fn with_nodes(nodes: Vec<NodeView>) -> Arc<FakeService> {
        Arc::new(FakeService {
            collisions: Mutex::default(),
            nodes,
            ready: Mutex::new(Ok(())),
            sinks: Mutex::default(),
            held: Mutex::new(false),
            released: Condvar::new(),
        })
    }

    /// Sends an event to all subscribers and returns their number.
    pub(crate) fn emit(&self, event: &Event) -> usize {
        let mut sinks = self.sinks.lock().unwrap();
        sinks.retain(|s| s.send(event.clone()));
        sinks.len()
    }

    /// Returns the number of connected subscribers.
    pub(crate) fn subscribers(&self) -> usize {
        self.sinks
            .lock()
            .unwrap()
            .iter()
            .filter(|s| s.is_connected())
            .count()
    }

    /// Ends all event streams.
    pub(crate) fn end_events(&self) {
        self.sinks.lock().unwrap().clear();
    }

    pub(crate) fn hold(&self, held: bool) {
        *self.held.lock().unwrap() = held;
        self.released.notify_all();
    }
}

impl ClusterTable for FakeService {
    fn nodes(&self, query: &NodesQuery) -> Result<Vec<NodeView>, Error> {
        // Echo expressions in an error instead of evaluating them, so that tests can check what
        // arrived.
        if query.conditions.len() + query.order.len() > 1 {
            return Err(Error::Conflict(format!("{query:?}")));
        }
        let hidden = |n: &NodeView| {
            n.state == State::Left || n.state == State::Down && n.state_seconds > 600.0
        };
        let include =
            |n: &&NodeView| query.state.is_none_or(|s| s == n.state) && (query.all || !hidden(n));
        Ok(self.nodes.iter().filter(include).cloned().collect())
    }

    fn best(&self, query: &BestQuery) -> Result<BestResponse, Error> {
        let best = self
            .nodes
            .iter()
            .filter(|n| n.state == State::Alive)
            .take(query.n.max(1));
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
            self.nodes.iter().skip(1).map(excluded).collect()
        } else {
            Vec::new()
        };
        let nodes = if query.include_nodes {
            self.nodes[..1].to_vec()
        } else {
            Vec::new()
        };
        Ok(BestResponse {
            best: best.collect(),
            left_out,
            nodes,
            per_node: query.select.as_ref().map(|_| 2),
            claims: vec![],
        })
    }
}

impl Local for FakeService {
    fn node(&self, name_or_id: &str) -> Result<NodeView, Error> {
        match name_or_id {
            "panics" => panic!("panic requested by the test"),
            "held" => {
                let held = self.held.lock().unwrap();
                drop(self.released.wait_while(held, |h| *h).unwrap());
            }
            "conflict" => return Err(Error::Conflict("not now".into())),
            "many" => return Err(Error::TooMany("too many".into())),
            "unavailable" => return Err(Error::Unavailable("not yet".into())),
            _ => {}
        }
        let found: Vec<_> = self
            .nodes
            .iter()
            .filter(|n| n.name == name_or_id || n.id == name_or_id)
            .collect();
        match found[..] {
            [n] => Ok(n.clone()),
            [] => Err(Error::NotFound(format!("no node is named {name_or_id:?}"))),
            _ => Err(Error::Ambiguous(format!(
                "{} nodes are named {name_or_id:?}",
                found.len()
            ))),
        }
    }

    fn series(&self, q: &SeriesQuery) -> Result<SeriesResponse, Error> {
        // Echo the parameters in the response.
        let values = vec![Some(0.25), None, Some(q.seconds)];
        let nodes = if q.node.is_empty() {
            vec!["alpha".to_string()]
        } else {
            q.node.clone()
        };
        let node_series = |node: &String| {
            let series = |a: &String| Series {
                node: node.clone(),
                id: "0a".into(),
                metric: a.clone(),
                values: values.clone(),
                summary: peermon_api::SeriesSummary::new(&[0.5]),
            };
            q.metric.iter().map(series).collect::<Vec<_>>()
        };
        Ok(SeriesResponse {
            step_seconds: q.points.map_or(1.0, |p| p as f64),
            end_seconds_ago: q.aggregate as u8 as f64,
            retention_seconds: 3600.0,
            series: nodes.iter().flat_map(node_series).collect(),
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
        })
    }

    fn events(&self) -> Result<EventStream, Error> {
        let (sink, stream) = EventStream::pair();
        self.sinks.lock().unwrap().push(sink);
        Ok(stream)
    }

    fn claims(&self) -> Result<Vec<ClaimView>, Error> {
        Ok(vec![ClaimView {
            number: 7,
            node: "alpha".into(),
            own: true,
            cpus: 1.0,
            ..ClaimView::default()
        }])
    }

    fn live(&self, reader: &mut LiveReader, query: &LiveQuery) -> Result<LiveUpdate, Error> {
        if query.conditions.iter().any(|c| c == "wrong") {
            return Err(Error::BadRequest("where: column 1: wrong".into()));
        }
        // Echo the parameters in an otherwise empty update.
        let live = reader.next(&Snapshot::empty(NodeId([0; 32])), Instant::ZERO, None);
        Ok(LiveUpdate {
            metrics: Some(query.conditions.clone()),
            ages: vec![Some(query.seconds)],
            ..live
        })
    }

    fn latest(&self) -> Vec<Point> {
        let mut points = Vec::new();
        for (target, kind, list) in [
            ("alpha", Principal::Host, HOST_SERIES),
            ("db", Principal::Source("db".into()), SCRAPED_SERIES),
        ] {
            for &(name, labels, value) in list {
                let mut key = SeriesKey::new(target, name);
                for (label, value) in labels {
                    key = key.with_label(label, value);
                }
                let series = peermon_model::Series {
                    id: SeriesId(points.len() as u64),
                    key,
                    unit: Unit::None,
                    kind: match name.ends_with("_total") {
                        true => Kind::Counter,
                        false => Kind::Gauge,
                    },
                    has_own_time: false,
                    producer: Some(kind.clone()),
                };
                points.push(Point {
                    series: Arc::new(series),
                    time: Timestamp(0),
                    value,
                });
            }
        }
        points
    }

    fn help(&self, _: SeriesId) -> Option<Cow<'static, str>> {
        Some("A description.".into())
    }

    fn report_collisions(&self, count: usize, example: &str) {
        let report = format!("{count}: {example}");
        self.collisions.lock().unwrap().push(report);
    }

    fn ready(&self) -> Result<(), String> {
        self.ready.lock().unwrap().clone()
    }
}

impl FakeService {
    pub(crate) fn health(&self) -> Result<HealthResponse, Error> {
        let reason = ReasonView {
            probe: "sockets".into(),
            text: "no sockets left".into(),
            severity: "avoid".into(),
            seconds: 3.0,
        };
        let probe = ProbeView {
            probe: "sockets".into(),
            history: "..x".into(),
            attempts: 3,
            reason: Some(reason.clone()),
            ..ProbeView::default()
        };
        let peer = PeerHealthView {
            name: "beta".into(),
            id: "02".repeat(32),
            reachable: Some(true),
            ..PeerHealthView::default()
        };
        Ok(HealthResponse {
            name: "alpha".into(),
            reasons: vec![reason],
            probes: vec![probe],
            peers: vec![peer],
            ..HealthResponse::default()
        })
    }

    pub(crate) fn processes(&self) -> Result<ProcessesResponse, Error> {
        let process = ProcessView {
            pid: 7,
            mem: 4096,
            ..ProcessView::default()
        };
        let user = UserView {
            user: "ada".into(),
            processes: 1,
            ..UserView::default()
        };
        Ok(ProcessesResponse {
            processes: vec![process],
            users: vec![user],
            gpus: vec![GpuProcessView::default()],
            ..ProcessesResponse::default()
        })
    }

    pub(crate) fn devices(&self) -> Result<DeviceStats, Error> {
        Ok(DeviceStats {
            name: "alpha".into(),
            cpus: vec![CpuView {
                name: "0".into(),
                busy: Some(0.5),
                ..CpuView::default()
            }],
            disks: vec![DiskView {
                name: "sda".into(),
                read: Some(1e6),
                ..DiskView::default()
            }],
            file_systems: vec![FileSystemView {
                mountpoint: "/".into(),
                size: Some(1 << 40),
                responsive: true,
                ..FileSystemView::default()
            }],
            interfaces: vec![InterfaceView {
                name: "eth0".into(),
                link: Some(true),
                ..InterfaceView::default()
            }],
            ..DeviceStats::default()
        })
    }
}
