//! Follows a wait for a network file system to its server, and from there to the busiest client.

use super::{Finding, Victim, culprit_on, waiting};
use crate::api::{Culprit, ProgramUsage, Resource};
use crate::history::{History, Series, Wanted, named};
use crate::scene::Scene;
use crate::shares::{self, Shares};
use crate::signals::{NFS_WAITING, PROBES_FAILED, SIGNALS, Signal, Signals};
use crate::{HOUR, MINUTE, STEP, Times, length, outage, overlap, saturation, seconds, words};
use futures_util::future::BoxFuture;
use peermon_api::Error;
use peermon_model::{NodeEntry, Unit};
use std::net::IpAddr;

const NFS_BYTES: &str = "peermon_nfs_bytes_per_second";
/// What can make a server slow, in the order in which it is looked for.
const SERVER_LIMITS: [(Resource, &str); 4] = [
    (Resource::Disk, "The disk of SERVER was saturated."),
    (Resource::Network, "The network of SERVER was saturated."),
    (Resource::Memory, "SERVER was short of memory."),
    (Resource::Cpu, "The CPUs of SERVER were saturated."),
];
/// The members must have this part of a busy disk's bytes. Otherwise other clients, or the server itself, used it.
const CLIENTS_SHARE_MIN: f64 = 0.3;
const CLIENT_SHARE_MIN: f64 = 0.25;
/// The waiting programs that the answer names.
const NAMED_MAX: usize = 3;

/// The network file system that was slowest.
struct Mount<'a> {
    path: &'a str,
    is_hung: bool,
    /// A series with the labels of an NFS mount.
    nfs: Option<&'a Series>,
}

/// The future is boxed, because the server is examined like any other node.
pub(super) fn examine<'a>(
    scene: &'a Scene<'a>,
    victim: Option<Victim<'a>>,
) -> BoxFuture<'a, Result<Finding, Error>> {
    Box::pin(examine_mounts(scene, victim))
}

async fn examine_mounts(scene: &Scene<'_>, victim: Option<Victim<'_>>) -> Result<Finding, Error> {
    let per_mount = SIGNALS.iter().filter(|signal| signal.is_per_mount());
    let wanted = per_mount.map(Signal::wanted).collect();
    let details = scene.details_of(Some(scene.node), wanted).await?;
    let mount = slowest_mount(scene, &details.during);
    let mut finding = match &mount {
        Some(mount) => follow(scene, mount, victim).await?,
        None => Finding {
            cause: "The local disks do not explain it; suspect a file server, or a limit on a cgroup's I/O.".into(),
            ..Finding::default()
        },
    };

    finding.mount = mount.map(|mount| mount.path.into());
    finding.waiting = waiting(scene);
    let names = Vec::from_iter(finding.waiting.iter().take(NAMED_MAX).map(words::identify));
    if victim.is_none() && !names.is_empty() {
        finding.cause += &format!(" Those who waited: {}.", words::list(&names));
    }
    Ok(finding)
}

fn slowest_mount<'a>(scene: &Scene<'_>, all: &'a [Series]) -> Option<Mount<'a>> {
    let worst = |metric| {
        let signal = SIGNALS.iter().find(|signal| signal.metric == metric)?;
        let ratio = |one: &Series| {
            scene
                .signals
                .capacity
                .ratio(metric, one.mean(&scene.times)?)
        };
        let ratios = named(all, metric).filter_map(|one| Some((one, ratio(one)?)));
        let (worst, ratio) = ratios.max_by(|a, b| a.1.total_cmp(&b.1))?;
        (ratio >= signal.threshold / 2.0).then_some(worst)
    };
    let hung = worst(PROBES_FAILED).map(|one| one.label("target"));
    let path = hung.or_else(|| Some(worst(NFS_WAITING)?.label("mountpoint")))?;
    Some(Mount {
        path,
        is_hung: hung.is_some(),
        nfs: named(all, NFS_WAITING).find(|one| one.label("mountpoint") == path),
    })
}

/// Examines the server of a mount.
async fn follow(
    scene: &Scene<'_>,
    mount: &Mount<'_>,
    victim: Option<Victim<'_>>,
) -> Result<Finding, Error> {
    let said = |cause| Finding {
        cause,
        ..Finding::default()
    };
    let state = if mount.is_hung {
        "did not respond"
    } else {
        "was slow"
    };
    let Some(nfs) = mount.nfs else {
        return Ok(said(format!("The server of {} {state}.", mount.path)));
    };
    let Some(server) = server(scene.history, nfs) else {
        let host = host(nfs);
        return Ok(said(format!(
            "Its server {host} {state}, and is not a member that could say why."
        )));
    };

    let server = server.record.name.as_str();
    if has_stopped(scene.history, server, &scene.times).await? {
        return Ok(said(format!("Its server {server} had stopped reporting.")));
    }
    let step = if length(&scene.times) > HOUR {
        MINUTE
    } else {
        STEP
    };
    let parts = [(scene.times.start - HOUR..scene.times.end + STEP, step)];
    let signals = Signals::read(scene.history, server, &parts).await?;
    let saturations = saturation::find(&signals, step);
    // Busy CPUs slow a server down, but do not silence it.
    let limits = SERVER_LIMITS
        .into_iter()
        .filter(|(resource, _)| !mount.is_hung || *resource != Resource::Cpu);
    for (resource, sentence) in limits {
        let own = saturations.iter().filter(|one| one.resource() == resource);
        let overlaps = own.map(|one| (one, overlap(&one.times, &scene.times)));
        let longest = overlaps.max_by_key(|(_, times)| length(times));
        let Some((saturation, times)) =
            longest.filter(|(_, times)| 2 * length(times) >= length(&scene.times))
        else {
            continue;
        };
        let there = Scene::of_saturation(scene.history, server, &signals, saturation, times).await;
        let mut finding = super::examine(&there, resource, victim).await?;
        if resource == Resource::Network {
            blame_client(&there, victim, &mut finding).await?;
        }
        finding.cause = format!("{} {}", sentence.replace("SERVER", server), finding.cause);
        finding.shares = Shares::default();
        return Ok(finding);
    }
    Ok(said(match signals.is_empty() {
        true => format!("Its server {server} {state}, and has no metrics for that time."),
        false if mount.is_hung => format!(
            "Its server {server} was running, but did not respond; check its NFS service, and `peermon path {} {server}`.",
            scene.node
        ),
        false => format!(
            "No resource of its server {server} was saturated; `peermon path {} {server}` tests the network.",
            scene.node
        ),
    }))
}

async fn has_stopped(history: &dyn History, node: &str, times: &Times) -> Result<bool, Error> {
    let heartbeats = history
        .heartbeats(node, times.start - HOUR..times.end + 1, MINUTE)
        .await?;
    let mut outages = outage::newest_first(&heartbeats, times.end);
    Ok(outages.any(|outage| {
        let away = seconds(outage.since)..outage.until.map_or(times.end, seconds);
        2 * length(&overlap(&away, times)) >= length(times).max(1)
    }))
}

/// If the node of `scene` serves NFS, and one of its clients accounts for the saturation, makes that the cause.
pub(super) async fn blame_client(
    scene: &Scene<'_>,
    victim: Option<Victim<'_>>,
    finding: &mut Finding,
) -> Result<(), Error> {
    // Only a server has this series. Its clients must be looked for on all nodes.
    let served = scene
        .details(&["node_nfsd_server_rpcs_total"])
        .await?
        .during;
    if !served.iter().any(|one| one.max(&scene.times) > Some(0.0)) {
        return Ok(());
    }
    let clients = clients(scene).await?;
    let disk_bytes = finding.shares.total.unwrap_or(0.0);
    let culprit = clients
        .culprit()
        .filter(|_| clients.total >= Some(CLIENTS_SHARE_MIN * disk_bytes));
    let Some((node, bytes)) = culprit.and_then(|one| Some((one.user.as_deref()?, one.usage)))
    else {
        return Ok(());
    };

    let no_signals = Signals::default();
    let there = Scene::of_period(scene.history, node, &no_signals, scene.times.clone(), 0).await;
    let program = main_waiter(waiting(&there));
    let bytes = words::amount(Unit::BytesPerSecond, bytes);
    if program
        .as_ref()
        .zip(victim)
        .is_some_and(|(program, victim)| victim.is(program))
    {
        finding.is_own = true;
        finding.cause = format!("The job itself moved {bytes} on {node}.");
        return Ok(());
    }
    let name = program
        .as_ref()
        .map(|program| format!("{} on {node}", words::identify(program)));
    let name = name.unwrap_or_else(|| format!("its client {node}"));
    finding.cause = format!("The likely cause is {name}, which moved {bytes} over NFS.");
    finding.culprit = Some(match &program {
        Some(program) => culprit_on(node, program),
        None => Culprit {
            node: node.into(),
            ..Culprit::default()
        },
    });
    Ok(())
}

/// Returns the traffic of the members that mount from the node of `scene`. Each counts as a user.
async fn clients(scene: &Scene<'_>) -> Result<Shares, Error> {
    let details = scene
        .details_of(None, vec![Wanted::from(NFS_BYTES)])
        .await?;
    let by_node = |all: &[Series], times: &Times, step| {
        let is_own = |one: &&Series| {
            server(scene.history, one)
                .is_some_and(|server| server.record.name.as_str() == scene.node)
        };
        shares::add_up(all.iter().filter(is_own).map(|one| ProgramUsage {
            user: Some(one.node.clone()),
            usage: one.usage(times, step).unwrap_or(0.0),
            ..ProgramUsage::default()
        }))
    };
    let sum = |clients: &[ProgramUsage]| clients.iter().map(|one| one.usage).sum::<f64>();
    let during = by_node(&details.during, &scene.times, details.step);
    let before = scene
        .before
        .as_ref()
        .map(|times| by_node(&details.before, times, STEP));
    Ok(Shares {
        total: Some(sum(&during)),
        total_before: before.as_deref().map(sum),
        share_min: CLIENT_SHARE_MIN,
        device_max: Some(f64::INFINITY),
        users: shares::rank(during, &before.unwrap_or_default()),
        ..Shares::default()
    })
}

/// Linux counts NFS traffic only by mount. Whoever causes it waits for it, so a program is named if hardly another waited.
fn main_waiter(mut waiting: Vec<ProgramUsage>) -> Option<ProgramUsage> {
    let total: f64 = waiting.iter().map(|one| one.usage).sum();
    waiting.retain(|one| one.usage >= 0.75 * total);
    waiting.pop()
}

/// Returns the member that serves a mount.
fn server<'a>(history: &'a dyn History, mount: &Series) -> Option<&'a NodeEntry> {
    let nodes = &history.table().nodes;
    let address = mount.label("mountaddr").parse::<IpAddr>().ok();
    let has_address = |node: &&NodeEntry| {
        let is_own = address.is_some_and(|address| address.is_loopback());
        let mut addresses = node.record.addresses.iter();
        match is_own {
            true => node.record.name.as_str() == mount.node,
            false => addresses.any(|own| Some(own.ip()) == address),
        }
    };
    let host = host(mount);
    let names = [host, host.split('.').next().unwrap_or(host)];
    let has_name = |node: &&NodeEntry| names.contains(&node.record.name.as_str());
    nodes
        .iter()
        .find(has_address)
        .or_else(|| nodes.iter().find(has_name))
}

/// Returns the server's name as the mount has it.
fn host(mount: &Series) -> &str {
    let export = mount.label("export");
    export.split_once(":/").map_or(export, |(host, _)| host)
}
