//! `peermon demo`: a small cluster on loopback.

mod alerts;
mod channels;
mod cluster;
mod dashboards;
mod drives;
mod gpus;
mod history;
#[cfg(feature = "wasm")]
mod modules;
mod paths;
mod services;
mod sources;
mod workloads;

use crate::Failure;
use crate::duration::whole_seconds;
use crate::output::{Cell, Column, Output, Progress, Table};
use crate::signals;
use cluster::{Cluster, Member, NotReady};
use peermon_api::{BestQuery, ConnectionExt, NodesQuery, Role};
use serde_json::json;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// The job that uses few of its CPUs.
const INEFFICIENT_JOB: &str = "4712";

/// Start a demo cluster on this machine
///
/// Each node is a separate daemon on loopback. Two publish this machine's real metrics, and the
/// rest replay recorded traces. All processes and files are removed on exit.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon demo                      # stop with Ctrl-C
  peermon demo --count 8
  peermon demo --exit-after 5
  peermon demo --json | jq -r '.nodes[]?.http'")]
pub(crate) struct Args {
    /// Number of nodes
    #[arg(
        long = "count",
        short = 'n',
        alias = "nodes",
        value_name = "N",
        default_value_t = 5,
        value_parser = clap::value_parser!(u8).range(1..=NODES_MAX)
    )]
    nodes: u8,
    /// Exit after this time instead of waiting for Ctrl-C
    #[arg(long, value_name = "DURATION", value_parser = whole_seconds(0..=u32::MAX))]
    exit_after: Option<u32>,
    /// Print JSON Lines, one per event: starting, ready, ended, stopped
    #[arg(long)]
    json: bool,
    /// Hide the progress bar
    #[arg(long, short)]
    quiet: bool,
}

/// Maximum cluster size; more nodes would overload a small machine.
const NODES_MAX: i64 = 20;
/// Time allowed for all nodes to discover each other.
const READY_TIMEOUT: Duration = Duration::from_secs(20);
/// How often to check for readiness, signals and exited daemons.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) fn run(args: &Args, output: &mut Output<'_>) -> Result<(), Failure> {
    let stop = stop_signal()?;
    match args.json {
        true => output.json_line(&json!({ "event": "starting", "nodes": args.nodes }))?,
        false => output.hint(&format!("Starting {} daemons on loopback ...", args.nodes))?,
    }

    let mut progress = Progress::new(!args.quiet && !args.json);
    let mut cluster = Cluster::start(usize::from(args.nodes))?;
    let started = Instant::now();
    while let Err(NotReady { converged, reason }) = cluster.check_ready() {
        progress.show(converged, cluster.members.len(), "nodes ready", output)?;
        if stop.load(Ordering::Relaxed) {
            progress.hide(output)?;
            return shutdown(args, cluster, output);
        }
        if let Some((_, message)) = cluster.poll_exited() {
            progress.hide(output)?;
            return Err(Failure::new(message));
        }
        if started.elapsed() > READY_TIMEOUT {
            progress.hide(output)?;
            return Err(Failure::new(format!(
                "the cluster is not ready after {} s: {reason}",
                READY_TIMEOUT.as_secs()
            )));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    progress.hide(output)?;

    let seconds = started.elapsed().as_secs_f64();
    channels::seed(&cluster.members)?;
    #[cfg(feature = "wasm")]
    modules::seed(&cluster.members[0])?;
    alerts::seed(&cluster.members)?;
    dashboards::seed(&cluster.members[0])?;
    services::seed(&cluster.members)?;
    paths::seed(&cluster.members)?;
    sources::seed(&cluster.members)?;
    add_administrator(&cluster.members[0])?;
    let token = create_admin_token(&cluster.members[0])?;
    crate::secret::protect_stdout();
    if args.json {
        let nodes: Vec<_> = cluster.members.iter().map(Member::to_json).collect();
        let ready = json!({ "event": "ready", "seconds": seconds, "nodes": nodes, "token": token });
        output.json_line(&ready)?;
    } else {
        output.hint(&format!("Cluster ready after {seconds:.1} s.\n "))?;
        print_overview(&cluster.members, &token, output)?;
        output.out.flush()?;
    }

    wait(args, &stop, &mut cluster, output)?;
    shutdown(args, cluster, output)
}

/// Makes "ada" an administrator, and stores her key next to the member's socket.
fn add_administrator(member: &Member) -> Result<(), Failure> {
    let seed = crate::secret::random()?;
    let id = peermon_trust::NodeKey::from_seed(&seed).id();
    let request = peermon_admin::api::AddAdministrator::new("ada".into(), id);
    let added = member.client()?.call(&request)?;
    let key = peermon_settings::AdminKey::encode(added.cluster, &seed);
    let path = admin_key_file(member);
    cluster::write_private(&path, &key)
        .map_err(|error| Failure::new(format!("cannot write {}: {error}", path.display())))
}

fn admin_key_file(member: &Member) -> std::path::PathBuf {
    member.socket.with_file_name("ada.key")
}

/// Returns a token with which the web UI can change the demo cluster.
fn create_admin_token(member: &Member) -> Result<String, Failure> {
    let (token, sha256) = peermon_access::generate()?;
    let request = peermon_access::api::CreateToken {
        sha256: Some(sha256),
        name: "demo".into(),
        role: Role::Admin,
        ttl_seconds: None,
    };
    member.client()?.call(&request)?;
    Ok(token)
}

fn shutdown(args: &Args, cluster: Cluster, output: &mut Output<'_>) -> Result<(), Failure> {
    cluster.stop()?;
    if args.json {
        output.json_line(&json!({ "event": "stopped" }))
    } else {
        Ok(())
    }
}

/// Returns a flag that is set when a termination signal arrives.
fn stop_signal() -> Result<Arc<AtomicBool>, Failure> {
    let stop = Arc::new(AtomicBool::new(false));
    for signal in signals::termination_signals() {
        let registered = signal_hook::flag::register(signal, stop.clone());
        registered.map_err(|e| Failure::new(format!("cannot handle signal {signal}: {e}")))?;
    }
    Ok(stop)
}

/// Blocks until a signal or `--exit-after`.
///
/// Users are invited to kill daemons, so an exit is an error only if none is left.
fn wait(
    args: &Args,
    stop: &AtomicBool,
    cluster: &mut Cluster,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let deadline = args
        .exit_after
        .map(|s| Instant::now() + Duration::from_secs(u64::from(s)));
    while !stop.load(Ordering::Relaxed) && deadline.is_none_or(|e| Instant::now() < e) {
        if let Some((name, message)) = cluster.poll_exited() {
            match args.json {
                true => {
                    output
                        .json_line(&json!({ "event": "ended", "name": name, "text": message }))?;
                }
                false => output.hint(&message)?,
            }
            if cluster.members.iter().all(|m| !m.is_running()) {
                return Err(Failure::new("all demo daemons have exited"));
            }
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

fn print_overview(members: &[Member], token: &str, output: &mut Output<'_>) -> Result<(), Failure> {
    let Some(first) = members.first() else {
        return Ok(());
    };
    let client = first.client()?;
    super::nodes::print(
        &client.call(&NodesQuery::default())?,
        output.out,
        output.screen,
    )?;
    if members.iter().any(|m| m.trace.is_some()) {
        output.paragraph(
            "here-* nodes publish this machine's metrics; replay-* nodes replay recorded traces. \
             Their history, workloads, GPUs, drives and the locations of the zones are invented.",
        )?;
    }

    let query = BestQuery::default();
    let best = client.call(&query)?.best;
    if let Some(node) = best.first() {
        output.line("")?;
        output.paragraph(&format!(
            "Best node: {} ({})",
            node.name,
            node.reasons.join("; ")
        ))?;
    }
    crate::selection::warn_if_busy(&query, &best, output)?;

    output.line("\nAPI endpoints:")?;
    let mut table = Table::new(&[
        Column::text("  NAME", 255),
        Column::text("HTTP", 255),
        Column::text("SOCKET", 200),
        Column::number("PID", 210),
    ]);
    for member in members {
        table.row(vec![
            Cell::new(format!("  {}", member.name)),
            Cell::new(format!("http://{}", member.http)),
            Cell::new(member.socket.display().to_string()),
            Cell::new(member.pid().to_string()),
        ]);
    }
    table.print(output.out, output.screen)?;
    if peermon_http::has_web_ui() {
        output.line(&format!("\nWeb UI: http://{}/", first.http))?;
        output.line(&format!("As admin: http://{}/#token={token}", first.http))?;
    }

    let exe = std::env::current_exe().ok();
    let on_path = std::env::var_os("PATH")
        .is_some_and(|p| std::env::split_paths(&p).any(|d| exe == Some(d.join("peermon"))));
    let peermon = match exe {
        Some(exe) if !on_path => exe.display().to_string(),
        _ => "peermon".to_string(),
    };
    let sample = members.iter().find(|m| m.name == history::NODE);
    let why = match sample {
        Some(sample) => format!("why {} --at {}h", sample.name, history::CRASH_HOURS),
        None => format!("why {}", first.name),
    };
    let job = match members.iter().any(|m| m.trace.is_some()) {
        true => format!("job {INEFFICIENT_JOB}"),
        false => "job".into(),
    };
    output.line(&format!(
        "
Try in another terminal, after:
  export PEERMON_API={socket}

  {peermon} top
  {peermon} {why}
  {peermon} compare
  {peermon} workloads
  {peermon} gpus
  {peermon} {job}
  {peermon} query 'sum by (zone) (mem.available)'
  {peermon} history cpu.busy --last 1d
  {peermon} history http_requests_total --last 5m
  {peermon} watch up --timeout 2s
  {peermon} alert
  {peermon} path list
  {peermon} events --audit --admin-key {key}

Ctrl-C stops the demo.",
        socket = first.socket.display(),
        key = admin_key_file(first).display(),
    ))
}
