//! Checks a node's installation. Nothing is changed.

mod credentials;

use crate::threads::shared::Shared;
use credentials::CredentialFiles;
use peermon_api::doctor::{Check, CheckNetwork, DoctorReport, RunDoctor};
use peermon_api::hardware::ReadHardware;
use peermon_api::signing::{AdministratorCount, CountAdministrators};
use peermon_api::{Call, Caller, Error, Route, find_node};
use peermon_model::{MemberState, NodeId, Snapshot, units};
use peermon_runtime::{Context, blocking, is_live};
use serde::{Deserialize, Serialize};
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The round trip in seconds that buffers are checked against by default.
const LAN_RTT: f64 = 0.0002;
const FREE_BYTES_MIN: f64 = 256.0 * 1024.0 * 1024.0;

pub(crate) fn register(cx: &Context, shared: &Arc<Shared>) {
    cx.router.call(cx, run);
    cx.router
        .peer_call(&(cx.clone(), Arc::clone(shared)), examine);
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Examine {
    rtt_seconds: f64,
}

impl Call for Examine {
    type Response = Vec<Check>;
    const ROUTE: Route = Route::peer("doctor/examine").timeout(Duration::from_secs(15));
}

async fn run(cx: Context, _: Caller, request: RunDoctor) -> Result<DoctorReport, Error> {
    let rtt_seconds = request.rtt_seconds.unwrap_or(LAN_RTT);
    if !(0.0..=60.0).contains(&rtt_seconds) {
        return Err(Error::BadRequest(
            "invalid round-trip time; give one such as 50ms".into(),
        ));
    }
    let table = cx.host.table();
    let node = match &request.node {
        Some(text) => Some(find_node(&table, text)?),
        None => table.node(&table.me),
    };
    let Some(node) = node else {
        // A listen-only node is not in its own table.
        return Ok(DoctorReport {
            node: cx.host.name(),
            checks: cx.peer_call(table.me, &Examine { rtt_seconds }).await?,
        });
    };
    let name = node.record.name.to_string();

    let port = node.record.addresses.first().map_or(0, SocketAddr::port);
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

async fn examine(
    (cx, shared): (Context, Arc<Shared>),
    _: NodeId,
    Examine { rtt_seconds }: Examine,
) -> Result<Vec<Check>, Error> {
    let table = cx.host.table();
    let network = cx
        .peer_call(table.me, &CheckNetwork { rtt_seconds })
        .await?;
    let mut checks = vec![check_cluster(&table)];
    if let Ok(count) = cx.peer_call(table.me, &CountAdministrators {}).await {
        checks.push(check_administrators(&table, count));
    }
    checks.extend(network.peers);

    let directory = cx.host.state_dir();
    checks.extend(
        blocking(move || check_directory(&directory))
            .await?
            .unwrap_or_else(|error| {
                vec![Check::new(
                    "state directory",
                    false,
                    error.to_string(),
                    "restore it and restart the daemon",
                )]
            }),
    );
    if let Some(config) = shared.features.collector_config.load_full() {
        let mut files = CredentialFiles::default();
        for (key, value, file) in config.values_and_files() {
            files.add(key, &serde_json::to_value(value).unwrap_or_default(), file);
        }
        for setting in cx.settings.watch().borrow().0.values() {
            files.add("", &setting.value, None);
        }
        checks.push(blocking(move || files.check()).await?);
    }
    if let Ok(hardware) = cx.peer_call(table.me, &ReadHardware {}).await {
        checks.extend(hardware.checks.into_iter().map(|check| Check {
            name: check.name,
            ok: check.fix.is_none(),
            detail: check.detail,
            fix: check.fix,
        }));
    }
    for (component, problem) in cx.problems() {
        checks.push(Check::new(
            &component,
            false,
            problem,
            "see the daemon's log",
        ));
    }
    for (component, note) in cx.notes() {
        checks.push(Check {
            name: component,
            ok: false,
            detail: note,
            fix: None,
        });
    }
    checks.extend(network.host);
    Ok(checks)
}

/// Fails if all other nodes are down, which is more likely a fault of this node than of all of them.
fn check_cluster(table: &Snapshot) -> Check {
    let others = || table.nodes.iter().filter(|n| n.record.id != table.me);
    let live = others().filter(|node| is_live(node)).count();
    let down = others().filter(|n| n.state == MemberState::Down).count();
    Check::new(
        "other nodes",
        live > 0 || down == 0,
        format!("{live} up, {down} down"),
        "check that they run, and allow the gossip port over UDP in both directions",
    )
}

/// Checks that the cluster can still be administered after the loss of any one machine.
fn check_administrators(table: &Snapshot, count: AdministratorCount) -> Check {
    let AdministratorCount { people, nodes } = count;
    let is_alone = table.nodes.len() == 1 && nodes == 1;
    let ok = people > 0 || nodes > 1 || is_alone;
    let detail = match nodes {
        _ if ok => format!("personal keys: {people}; administrator nodes that are up: {nodes}"),
        0 => "no administrator node is up, and no person has a key".into(),
        _ => "only one node can administer; if it fails, no one can silence its alerts".into(),
    };
    let fix = match nodes {
        0 => "peermon access admin add NAME --admin-key BACKUP-OF-cluster.keys > NAME.key",
        _ => {
            "on the first node: peermon access admin add NAME > NAME.key, and keep that file elsewhere"
        }
    };
    Check::new("administrators", ok, detail, fix)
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
