//! Checks a node's installation. Nothing is changed.

use crate::api::{DoctorReport, RunDoctor};
use crate::local::{Local, TEST_PORT, listen};
use peermon_api::{Call, Caller, Error, Route, find_node};
use peermon_diagnosis::tuning::{self, Check};
use peermon_diagnosis::units::delay;
use peermon_model::{NodeId, Timestamp, rendezvous, units};
use peermon_netprobe::on_thread;
use peermon_runtime::{Context, is_live, now};
use serde::{Deserialize, Serialize};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The round trip in seconds that buffers are checked against by default.
const LAN_RTT: f64 = 0.0002;
/// Peers whose connection and clock are checked.
const PEERS_MAX: usize = 3;
/// History has a resolution of one second.
const CLOCK_OFFSET_MAX: f64 = 1.0;
const FREE_BYTES_MIN: f64 = 256.0 * 1024.0 * 1024.0;

pub(crate) fn start(local: &Arc<Local>) {
    local.cx.router.call(&local.cx, run);
    local.cx.router.peer_call(local, examine);
    local
        .cx
        .router
        .peer_call(&(), |(), _, _: ReadClock| async { Ok(now()) });
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Examine {
    rtt_seconds: f64,
}

impl Call for Examine {
    type Response = Vec<Check>;
    const ROUTE: Route = Route::peer("doctor/examine").timeout(Duration::from_secs(15));
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct ReadClock {}

impl Call for ReadClock {
    type Response = Timestamp;
    const ROUTE: Route = Route::peer("doctor/clock");
}

async fn run(cx: Context, _: Caller, request: RunDoctor) -> Result<DoctorReport, Error> {
    let rtt_seconds = request.rtt_seconds.unwrap_or(LAN_RTT);
    if !(0.0..=60.0).contains(&rtt_seconds) {
        return Err(Error::BadRequest(
            "invalid round-trip time; give one such as 50ms".into(),
        ));
    }
    let table = cx.host.table();
    let node = find_node(
        &table,
        &request.node.unwrap_or_else(|| table.me.to_string()),
    )?;
    let name = node.record.name.to_string();

    let port = node
        .record
        .addresses
        .first()
        .map_or(0, std::net::SocketAddr::port);
    let fix = |protocol| format!("check that the daemon runs, and allow {protocol} port {port}");
    let mut checks = vec![Check::new(
        "gossip",
        is_live(node),
        format!("{name}'s state is {}", node.state.name()),
        fix("UDP"),
    )];
    match cx.peer_call(node.record.id, &Examine { rtt_seconds }).await {
        Ok(found) => checks.extend(found),
        Err(error) => checks.push(Check::new(
            "connection",
            false,
            error.to_string(),
            fix("TCP"),
        )),
    }
    Ok(DoctorReport { node: name, checks })
}

async fn examine(local: Arc<Local>, _: NodeId, request: Examine) -> Result<Vec<Check>, Error> {
    let cx = &local.cx;
    let table = cx.host.table();
    let others = table
        .nodes
        .iter()
        .filter(|node| is_live(node) && node.record.id != table.me)
        .map(|node| node.record.id);
    let peers = rendezvous::rank(&cx.host.name(), others);
    let peers = peers.iter().take(PEERS_MAX).filter_map(|id| table.node(id));
    let mut checks =
        futures_util::future::join_all(peers.map(|peer| check_peer(cx, &peer.record))).await;

    if local.config().enabled && !local.is_testing() {
        checks.push(check_test_port(&local));
    }
    let directory = cx.host.state_dir();
    checks.extend(
        on_thread(move |_| check_directory(&directory))
            .await
            .unwrap_or_else(|error| {
                vec![Check::new(
                    "state directory",
                    false,
                    error.to_string(),
                    "restore it and restart the daemon",
                )]
            }),
    );
    for (component, problem) in cx.problems() {
        checks.push(Check::new(
            &component,
            false,
            problem,
            "see the daemon's log",
        ));
    }

    let facts = local.endpoint(local.address()).await?.facts;
    let detail = facts
        .clock_error_seconds
        .map_or("not synchronised".into(), |error| {
            format!("synchronised to within {}", delay(error))
        });
    checks.push(Check::new(
        "clock",
        facts.clock_error_seconds.is_some(),
        detail,
        "timedatectl set-ntp true",
    ));
    checks.extend(tuning::check(&facts, request.rtt_seconds));
    Ok(checks)
}

async fn check_peer(cx: &Context, peer: &peermon_model::Record) -> Check {
    let name = format!("peer {}", peer.name);
    let before = now();
    match cx.peer_call(peer.id, &ReadClock {}).await {
        Ok(time) => {
            let offset = time.since(now()).max(before.since(time)).as_secs_f64();
            let agrees = offset < CLOCK_OFFSET_MAX;
            let detail = if agrees {
                "connected; the clocks agree".into()
            } else {
                format!("the clocks differ by {}", units::seconds(offset))
            };
            Check::new(&name, agrees, detail, "timedatectl set-ntp true")
        }
        Err(error) => Check::new(
            &name,
            false,
            error.to_string(),
            "allow the gossip port over TCP too",
        ),
    }
}

fn check_test_port(local: &Local) -> Check {
    let (address, configured) = (local.address(), local.config().port);
    let wanted = configured.unwrap_or(if address.is_loopback() { 0 } else { TEST_PORT });
    let bound = listen(address, Some(wanted), TEST_PORT).and_then(|_| local.reflector(address));
    let (ok, detail) = match bound {
        Ok(_) if wanted == 0 => (true, "chosen for each test".into()),
        Ok(udp) if udp.port() == wanted => (true, format!("TCP and UDP {wanted} can be opened")),
        Ok(_) => (false, format!("UDP {wanted} is in use")),
        Err(error) => (false, format!("cannot open {wanted}: {error}")),
    };
    Check::new("path test port", ok, detail, "set path.port to a free port")
}

fn check_directory(directory: &Path) -> io::Result<Vec<Check>> {
    let shown = directory.display();
    let mode = std::fs::metadata(directory)?.mode() & 0o777;
    let writable = rustix::fs::access(directory, rustix::fs::Access::WRITE_OK).is_ok();
    let space = rustix::fs::statvfs(directory)?;
    let free = space.f_bavail as f64 * space.f_frsize as f64;

    let mut exposed = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        let path = entry?.path();
        if path
            .extension()
            .is_some_and(|suffix| suffix == "key" || suffix == "keys")
            && path.metadata()?.mode() & 0o077 != 0
        {
            exposed.push(format!("'{}'", path.display()));
        }
    }
    let keys = if exposed.is_empty() {
        "private"
    } else {
        "accessible to other users"
    };
    let user = rustix::process::geteuid().as_raw();

    Ok(vec![
        Check::new(
            "state directory",
            writable && mode & 0o022 == 0,
            format!("{shown} has mode {mode:o}"),
            format!("chown {user} '{shown}' && chmod 700 '{shown}'"),
        ),
        Check::new(
            "key files",
            exposed.is_empty(),
            keys,
            format!("chmod 600 {}", exposed.join(" ")),
        ),
        Check::new(
            "free space",
            free >= FREE_BYTES_MIN,
            units::bytes(free),
            format!("free some space on the file system of {shown}"),
        ),
    ])
}
