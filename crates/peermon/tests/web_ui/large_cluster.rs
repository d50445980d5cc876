//! Serves the table of 500 nodes, as a node with 300 in its own zone sees them.
//!
//! The zones `east` and `west` have 100 nodes each, and are summarised.

use anyhow::{Context, Result};
use peermon_agent::SnapshotService;
use peermon_api::{AlertList, Error, ListAlerts};
use peermon_http::{Backend, Config, Server};
use peermon_model::{
    MemberState, NodeEntry, NodeId, Record, Snapshot, Value, Vitals, ZoneEntry, ZoneSummary, vitals,
};
use peermon_runtime::{Router, serve_problems, serve_table};
use std::sync::Arc;
use std::time::Duration;

const ZONES: [(&str, u16); 3] = [("home", 300), ("east", 100), ("west", 100)];
/// The nodes that a summarised zone lists.
const LISTED: usize = 6;
const MEMORY: f64 = 32e9;
/// So long that the one row of each node stays recent for the whole test.
const PERIOD: Duration = Duration::from_hours(1);

/// Runs `test` with the URL of the server.
pub(super) fn serve(test: impl FnOnce(&str) -> Result<()> + Send) -> Result<()> {
    let snapshot = snapshot()?;
    let table = SnapshotService::new(snapshot.me)?;
    table.publish(snapshot);

    let router = Arc::new(Router::default());
    serve_table(&router, table.service());
    serve_problems(&router, table.service());
    router.call(&(), |(), _, _: ListAlerts| async {
        Ok::<_, Error>(AlertList::default())
    });

    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let backend = Backend {
        memory: Default::default(),
        service: table.service(),
        endpoints: router,
        tokens: None,
        runtime: runtime.handle().clone(),
    };
    let config = Config {
        tcp: vec![([127, 0, 0, 1], 0).into()],
        ..Config::default()
    };
    let server = Server::start(config, backend)?;
    let url = server.urls().pop().context("the server has no address")?;

    let (running, stopped) = tokio::sync::oneshot::channel::<()>();
    std::thread::scope(|scope| {
        scope.spawn(|| runtime.block_on(stopped));
        let result = test(url.trim_end_matches('/'));
        server.stop();
        drop(running);
        result
    })
}

fn snapshot() -> Result<Snapshot> {
    let mut nodes = Vec::new();
    let mut zones = Vec::new();
    for (index, (zone, size)) in (0..).zip(ZONES) {
        let members = (0..size).map(|number| node(index, zone, number));
        let mut members = members.collect::<Result<Vec<_>>>()?;
        let summary = ZoneSummary::from_nodes(&Vec::from_iter(&members));
        let is_local = index == 0;
        if !is_local {
            members.truncate(LISTED);
        }
        zones.push(ZoneEntry {
            name: members[0].record.zone.clone(),
            is_local,
            stale: false,
            age: Some(Duration::ZERO),
            period: PERIOD,
            partial: !is_local,
            relays: vec![members[0].record.id],
            summary: Some(summary),
        });
        nodes.append(&mut members);
    }

    let empty = Snapshot::empty(nodes[0].record.id);
    Ok(Snapshot {
        taken: SnapshotService::now(),
        nodes,
        zones,
        ..empty
    })
}

/// Returns a node with 8 CPUs. Five of `home` and three of `east` are down, and one is stopped.
fn node(zone_index: u8, zone: &str, number: u16) -> Result<NodeEntry> {
    let [high, low] = number.to_be_bytes();
    let mut id = [0; 32];
    id[..3].copy_from_slice(&[zone_index, high, low]);
    let mut record = Record::new(NodeId(id), format!("{zone}-{number}").parse()?);
    record.zone = zone.parse()?;
    record.period = PERIOD;
    record.addresses = vec![([10, zone_index, high, low], 19_810).into()];
    for (name, value) in [("cpu.threads", 8.0), ("mem.total", MEMORY)] {
        record.facts.put(name, None, Value::Number(value));
    }

    let is_full = (zone, number) == ("home", 42);
    let mut row = Vitals::default();
    for (name, value) in [
        ("cpu.busy", f64::from(number % 10) / 10.0),
        ("load.1", f64::from(number % 10)),
        ("mem.available", MEMORY / 2.0),
        ("fs.used.max", if is_full { 0.99 } else { 0.4 }),
    ] {
        let vital = vitals::find(name).context(name)?;
        row.put(vital.slot, vital.quantiser.encode(value, Some(MEMORY)));
    }

    let state = match (zone, number) {
        ("home", 100..105) | ("east", 50..53) => MemberState::Down,
        ("home", 200) => MemberState::Left,
        _ => MemberState::Alive,
    };
    Ok(NodeEntry {
        state,
        ..NodeEntry::new(Arc::new(record), row)
    })
}
