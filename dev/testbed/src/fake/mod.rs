//! A fake daemon, for tests of frontends and commands.
//!
//! A frontend reads it as a [`Local`], and a command as a [`Connection`]. Special node names trigger
//! errors, panics and hangs.

mod connection;
mod echoing;
mod five_nodes;
mod reports;

pub use echoing::node;

use peermon_api::*;
use peermon_model::Principal;
use peermon_model::{Instant, Kind, NodeId, Point, SeriesId, SeriesKey, Snapshot, Timestamp, Unit};
use std::borrow::Cow;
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

type Ranking = dyn Fn(&[NodeView], &BestQuery) -> BestResponse + Send + Sync;

/// A daemon with fixed data.
pub struct FakeService {
    /// The cluster table.
    pub nodes: Vec<NodeView>,
    /// The error that listing the nodes returns.
    pub failure: Option<Error>,
    /// The result of [`Local::ready`].
    pub ready: Mutex<Result<(), String>>,
    /// The reports of collisions on `/metrics`.
    pub collisions: Mutex<Vec<String>>,
    ranking: Box<Ranking>,
    status: Status,
    claims: Mutex<Vec<ClaimView>>,
    sinks: Mutex<Vec<EventSink>>,
    /// Calls of `node("held")` wait while this is true.
    held: Mutex<bool>,
    released: Condvar,
}

impl FakeService {
    /// Creates a daemon that answers placement queries with `ranking`.
    pub fn with_ranking(
        nodes: Vec<NodeView>,
        ranking: impl Fn(&[NodeView], &BestQuery) -> BestResponse + Send + Sync + 'static,
    ) -> FakeService {
        FakeService {
            nodes,
            failure: None,
            ready: Mutex::new(Ok(())),
            collisions: Mutex::default(),
            ranking: Box::new(ranking),
            status: five_nodes::status(),
            claims: Mutex::default(),
            sinks: Mutex::default(),
            held: Mutex::new(false),
            released: Condvar::new(),
        }
    }

    /// Sends an event to all subscribers and returns their number.
    pub fn emit(&self, event: &Event) -> usize {
        let mut sinks = self.sinks.lock().expect("not poisoned");
        sinks.retain(|s| s.send(event.clone()));
        sinks.len()
    }

    /// Returns the number of connected subscribers.
    pub fn subscribers(&self) -> usize {
        self.sinks
            .lock()
            .expect("not poisoned")
            .iter()
            .filter(|s| s.is_connected())
            .count()
    }

    /// Ends all event streams.
    pub fn end_events(&self) {
        self.sinks.lock().expect("not poisoned").clear();
    }

    /// Blocks or releases the calls of `node("held")`.
    pub fn hold(&self, held: bool) {
        *self.held.lock().expect("not poisoned") = held;
        self.released.notify_all();
    }
}

impl ClusterTable for FakeService {
    fn nodes(&self, query: &NodesQuery) -> Result<Vec<NodeView>, Error> {
        if let Some(error) = &self.failure {
            return Err(error.clone());
        }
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
        Ok((self.ranking)(&self.nodes, query))
    }
}

impl Local for FakeService {
    fn node(&self, name_or_id: &str) -> Result<NodeView, Error> {
        match name_or_id {
            "panics" => panic!("panic requested by the test"),
            "held" => {
                let held = self.held.lock().expect("not poisoned");
                drop(
                    self.released
                        .wait_while(held, |h| *h)
                        .expect("not poisoned"),
                );
            }
            "conflict" => return Err(Error::Conflict("not now".into())),
            "many" => return Err(Error::TooMany("too many".into())),
            "unavailable" => return Err(Error::Unavailable("not yet".into())),
            _ => {}
        }
        let found: Vec<_> = self
            .nodes
            .iter()
            .filter(|n| n.name == name_or_id || n.id.starts_with(name_or_id))
            .collect();
        match found[..] {
            [n] => Ok(n.clone()),
            [] => Err(Error::NotFound(format!(
                "unknown node {name_or_id}; see `peermon nodes`"
            ))),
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
        Ok(self.status.clone())
    }

    fn events(&self) -> Result<EventStream, Error> {
        let (sink, stream) = EventStream::pair();
        self.sinks.lock().expect("not poisoned").push(sink);
        Ok(stream)
    }

    fn claims(&self) -> Result<Vec<ClaimView>, Error> {
        Ok(self.claims.lock().expect("not poisoned").clone())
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
        self.collisions.lock().expect("not poisoned").push(report);
    }

    fn ready(&self) -> Result<(), String> {
        self.ready.lock().expect("not poisoned").clone()
    }
}
