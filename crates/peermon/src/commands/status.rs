//! `peermon status`. Its other views are in `show`, `devices`, `health`, `doctor` and `bundle`.

use super::{bundle, devices, doctor, health, show};
use crate::Failure;
use crate::cli::SubjectArg;
use crate::duration::parse_seconds;
use crate::each_node::each_node;
use crate::output::{Cell, Column, Output, Table, age, bytes, rate, sanitise, seconds};
use owo_colors::Style;
use peermon_api::problems::{ListProblems, Problem, ProblemList};
use peermon_api::{
    Connection, ConnectionExt, CopiesView, GetNode, GetStatus, NodeView, RetentionView, Status,
};
use peermon_history::api::StoredCopiesQuery;
use peermon_history::sizing::SizingQuery;
use peermon_import::wording::describe_sizing;
use std::path::PathBuf;

/// Show a node's state, health, alerts and problems
///
/// The default is this node. For a node that is down, it shows what was last known, and fails.
/// `peermon why` explains what made a node slow or stop.
#[derive(clap::Args, Debug, Default)]
#[command(group = clap::ArgGroup::new("view"), after_help = "\
Examples:
  peermon status
  peermon status node-7 --health    # why is node-7 avoided?
  peermon status 3f9a --info        # by ID prefix
  peermon status node-7 --devices
  peermon status --doctor           # check the installation
  peermon status --bundle report.tar.gz --nodes 'node-[1-4]'
  peermon status 'node-[1-4]' --json | jq .problems")]
pub(crate) struct Args {
    #[command(flatten)]
    nodes: SubjectArg,
    /// Show the node's main metrics and system information, also if it is down
    #[arg(long, group = "view")]
    info: bool,
    /// Show each CPU, disk, file system, network interface and GPU
    #[arg(long, group = "view")]
    devices: bool,
    /// Show every probe, and which peers the node can reach
    ///
    /// Each node probes its own sockets, DNS, process creation, files, network mounts, SSH server
    /// and more. A node that fails a probe is excluded from placement across the cluster until it
    /// has recovered. A peer that it cannot reach is excluded from placement on that node only.
    #[arg(long, group = "view")]
    health: bool,
    /// Check the installation and network settings, and print a fix for each problem
    ///
    /// Checks ports, permissions, the clock and TCP tuning. Nothing is changed.
    #[arg(long, group = "view")]
    doctor: bool,
    /// With --doctor, the longest round trip to size TCP buffers for [default: a LAN]
    #[arg(long, value_name = "DURATION", value_parser = parse_seconds)]
    #[arg(requires = "doctor", conflicts_with_all = ["info", "devices", "health", "all", "bundle"])]
    rtt: Option<f64>,
    /// Also show the daemon's internals: sizing, addresses, gossip, memory, peers, collectors and counters
    #[arg(long, short, group = "view")]
    all: bool,
    /// Write what a bug report needs to a .tar.gz file, without secrets
    ///
    /// It has the status, configuration, recent events and log of each node, and the cluster's
    /// settings, table and alerts. Needs the admin role.
    #[arg(long, value_name = "FILE", group = "view")]
    bundle: Option<PathBuf>,
    /// Print a JSON object for each node, with numbers in base units
    ///
    /// By default it describes the daemon. With --info it has state, vitals and facts; with --health
    /// score, reasons, probes and peers; and with --doctor node and checks. With --bundle there is one
    /// object, with nodes, unanswered and missing. With --devices it has cpus, memory, disks,
    /// file_systems, interfaces and gpus.
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(
    args: &Args,
    service: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    if let Some(file) = &args.bundle {
        return bundle::run(file, args.nodes.get(), args.json, service, output);
    }
    let report = |node: Option<&str>, output: &mut Output<'_>| match args {
        Args { info: true, .. } => show::run(node, args.json, service, output),
        Args { devices: true, .. } => devices::run(node, args.json, service, output),
        Args { health: true, .. } => health::run(node, args.json, service, output),
        Args { doctor: true, .. } => doctor::run(node, args.rtt, args.json, service, output),
        _ => print_overview(node, args, service, output),
    };
    each_node(args.nodes.get(), args.json, service, output, report)
}

fn print_overview(
    node: Option<&str>,
    args: &Args,
    service: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let status = match node {
        Some(node) => peermon_api::report::<Status>(service, Some(node)),
        // Unlike the report, this includes the HTTP server's counters.
        None => service.call(&GetStatus {}),
    };
    if args.json {
        return output.json(&status?);
    }
    let status = match status {
        Ok(status) => status,
        Err(error) => {
            if let Some(Ok(node)) = node.map(|node| service.call(&GetNode::new(node))) {
                print_heading(&node.name, "last known condition", output)?;
                print_condition(&node, service, output)?;
                let node = Some(node.id.clone());
                let copies = service.call(&StoredCopiesQuery { node });
                for view in copies.unwrap_or_default() {
                    output.entry("history", &describe_copies(&view))?;
                }
            }
            return Err(error.into());
        }
    };

    let uptime = seconds(status.uptime_seconds);
    let mut daemon = format!("peermon {}, up for {uptime}", status.version);
    if args.all {
        daemon += &format!(", incarnation {}", status.incarnation);
    }
    print_heading(&status.name, &daemon, output)?;
    match service.call(&GetNode::new(&status.id)) {
        Ok(node) => print_condition(&node, service, output)?,
        // The table does not list a node that only listens.
        Err(peermon_api::Error::NotFound(_)) => {}
        Err(error) => output.entry("state", &format!("unknown: {error}"))?,
    }
    print_daemon_problems(&status, output)?;
    print_summary(&status, output)?;
    let mut addresses = status.api.iter();
    if let Some(address) = addresses.find(|address| address.starts_with("http")) {
        output.entry("web", address)?;
    }
    if !status.retention.is_empty() {
        print_sizing(node, args.all, service, output)?;
    }
    if args.all {
        print_internals(&status, output)?;
    } else {
        print_reached_limits(&status, output)?;
    }
    print_collectors(&status, args.all, output)?;
    if args.all {
        print_counters(&status, output)?;
    }
    Ok(())
}

fn print_heading(name: &str, text: &str, output: &mut Output<'_>) -> Result<(), Failure> {
    let name = output.screen.paint(&sanitise(name), Style::new().bold());
    output.line(&format!("{name}: {text}"))
}

/// Prints what the cluster knows of a node, which needs no answer from the node itself.
fn print_condition(
    node: &NodeView,
    service: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let state = format!("{} for {}", node.state.name(), seconds(node.state_seconds));
    output.entry("state", &state)?;
    if let Some(score) = node.vitals.get("health")
        && node.state == peermon_api::State::Alive
    {
        output.entry("health", &format!("{:.0}%", score * 100.0))?;
    }
    show::print_notes(node, output)?;

    // Problems include alerts from other nodes, which may be slow to answer.
    output.out.flush()?;
    let node = Some(node.id.clone());
    match service.call(&ListProblems { node }) {
        Ok(list) => print_node_problems(&list, output),
        Err(error) => output.entry("problems", &format!("unknown: {error}")),
    }
}

fn print_node_problems(list: &ProblemList, output: &mut Output<'_>) -> Result<(), Failure> {
    for problem in &list.problems {
        output.entry(problem.severity.name(), &describe_problem(problem))?;
    }
    for warning in &list.warnings {
        output.entry("note", warning)?;
    }
    if list.problems.iter().any(|problem| problem.alert.is_some()) {
        output.entry("alerts", "`peermon alert list` has the details")?;
    } else if list.warnings.is_empty() {
        output.entry("alerts", "none firing on this node")?;
    }
    Ok(())
}

fn describe_problem(problem: &Problem) -> String {
    let duration = problem.seconds.map(|s| format!(", for {}", seconds(s)));
    let alert = problem.alert.as_ref().map(|alert| match &alert.suppressed {
        Some(reason) => format!(" (alert {}: {reason})", alert.name),
        None => format!(" (alert {})", alert.name),
    });
    [Some(problem.message.clone()), duration, alert]
        .into_iter()
        .flatten()
        .collect()
}

fn print_daemon_problems(status: &Status, output: &mut Output<'_>) -> Result<(), Failure> {
    for (component, problem) in &status.problems {
        output.entry("problem", &format!("{component}: {problem}"))?;
    }
    for note in &status.notes {
        output.entry("note", note)?;
    }
    for (collector, count) in &status.omitted {
        let text = format!("{collector}: {count} beyond the limit, not reported individually");
        output.entry("omitted", &text)?;
    }
    if !status.seeds_waiting.is_empty() {
        output.entry(
            "waiting for",
            &format!(
                "{} (no response yet; retrying)",
                status.seeds_waiting.join(", ")
            ),
        )?;
    }
    Ok(())
}

fn print_summary(status: &Status, output: &mut Output<'_>) -> Result<(), Failure> {
    // List states in lifecycle order.
    let known = peermon_api::State::ALL.map(peermon_api::State::name);
    let others = status
        .nodes
        .keys()
        .map(String::as_str)
        .filter(|k| !known.contains(k));
    let states = known
        .into_iter()
        .chain(others)
        .filter_map(|k| Some((k, *status.nodes.get(k)?)))
        .filter(|(_, n)| *n > 0);
    let nodes: Vec<_> = states.map(|(k, n)| format!("{n} {k}")).collect();
    output.entry("nodes", &or_none(&nodes))?;

    if !status.retention.is_empty() {
        let tiers: Vec<_> = status.retention.iter().map(describe_tier).collect();
        output.entry("history", &tiers.join(", "))?;
    }
    let mut own = status.copies.iter().filter(|view| view.id == status.id);
    own.try_for_each(|view| output.entry("copies", &describe_holders(view)))
}

/// Prints the CPU budget and the memory pools only if they have slowed or refused something.
fn print_reached_limits(status: &Status, output: &mut Output<'_>) -> Result<(), Failure> {
    if status.budget.reason.is_some() {
        print_budget(status, output)?;
    }
    if status.memory.pools.iter().any(|pool| pool.refused > 0) {
        print_pools(&status.memory, output)?;
    }
    Ok(())
}

fn print_internals(status: &Status, output: &mut Output<'_>) -> Result<(), Failure> {
    let ages = match (status.age_mean_seconds, status.age_max_seconds) {
        (Some(mean), Some(max)) => format!("mean {}, max {}", age(mean), age(max)),
        _ => "no metrics yet".to_string(),
    };
    let cpu = status
        .cpu_ratio
        .map_or("CPU not measured yet".to_string(), |c| {
            format!("{:.2}% of one core", c * 100.0)
        });
    let memory = status.resident_bytes.map_or(String::new(), |b| {
        format!(", {} of memory", bytes(b as f64))
    });
    // This is not the system clock, which `--doctor` checks.
    let clock = if status.clock_locked {
        "in step with the peers"
    } else {
        "not yet in step with the peers"
    };

    output.entry("id", &status.id)?;
    output.entry(
        "gossip",
        &format!(
            "{}, every {}",
            or_none(&status.listen),
            seconds(status.period_seconds)
        ),
    )?;
    let traffic_limit = status
        .pace
        .budget_bytes
        .map_or("no limit".to_string(), |b| format!("budget {}", rate(b)));
    output.entry(
        "traffic",
        &format!("about {} ({traffic_limit})", rate(status.pace.cost_bytes)),
    )?;
    let mean = age(status.pace.age_mean_seconds);
    let max = age(status.pace.age_max_seconds);
    output.entry(
        "target age",
        &format!("mean {mean}, max {max} without packet loss"),
    )?;
    output.entry("api", &or_none(&status.api))?;
    output.entry("metric age", &ages)?;
    output.entry("usage", &format!("{cpu}{memory}"))?;
    print_budget(status, output)?;
    output.entry(
        "cluster time",
        &format!("{clock}, offset {}", seconds(status.clock_error_seconds)),
    )?;
    print_pools(&status.memory, output)?;
    print_held_copies(status, output)?;
    print_links(status, output)
}

fn or_none(list: &[String]) -> String {
    if list.is_empty() {
        "none".to_string()
    } else {
        list.join(", ")
    }
}

fn print_budget(status: &Status, output: &mut Output<'_>) -> Result<(), Failure> {
    let budget = status.budget.cpu_ratio.map_or("no limit".to_string(), |b| {
        format!("{}% of one core", (b * 1e4).round() / 100.0)
    });
    let throttling = match &status.budget.reason {
        Some(reason) => format!(
            "; low-priority collectors slowed {:.1}x: {reason}",
            status.budget.slowdown
        ),
        None => String::new(),
    };
    output.entry("CPU budget", &format!("{budget}{throttling}"))
}

/// Prints the estimates if the node lacks memory or disk space, or if `all` is set.
fn print_sizing(
    node: Option<&str>,
    all: bool,
    service: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let query = SizingQuery {
        node: node.map(String::from),
        ..SizingQuery::default()
    };
    let [fits, needs] = match service.call(&query) {
        Ok(sizing) if !all && sizing.has_enough_memory && !sizing.is_disk_too_small => {
            return Ok(());
        }
        Ok(sizing) => describe_sizing(&sizing),
        Err(error) => return output.entry("capacity", &format!("unknown: {error}")),
    };
    output.entry("capacity", &fits)?;
    output.entry("needs", &needs)
}

/// Prints the pools of the memory ledger that are in use or have refused something.
fn print_pools(ledger: &peermon_api::LedgerView, output: &mut Output<'_>) -> Result<(), Failure> {
    use peermon_model::units::bytes;
    if ledger.pools.is_empty() {
        return Ok(());
    }
    let [process, limit, heap] = [
        ledger.process_bytes,
        ledger.process_limit_bytes,
        ledger.heap_bytes,
    ]
    .map(|count| bytes(count as f64));
    output.entry(
        "memory limit",
        &format!("{process} of {limit} in use without code, {heap} on the heap"),
    )?;

    let used: u64 = ledger.pools.iter().map(|pool| pool.used_bytes).sum();
    let total = format!(
        "{} of {}",
        bytes(used as f64),
        bytes(ledger.total_bytes as f64)
    );
    output.entry("memory pools", &total)?;

    for pool in ledger
        .pools
        .iter()
        .filter(|p| p.used_bytes > 0 || p.refused > 0)
    {
        let (used, limit) = (
            bytes(pool.used_bytes as f64),
            bytes(pool.limit_bytes as f64),
        );
        let mut text = format!("{:<12} {used} of {limit}", pool.name);
        if let Some(principal) = &pool.last_refused {
            text += &format!(
                ", {} refusals, last of {}",
                pool.refused,
                principal.describe()
            );
        }
        output.entry("", &text)?;
    }
    Ok(())
}

/// Prints which histories of other nodes the node has.
fn print_held_copies(status: &Status, output: &mut Output<'_>) -> Result<(), Failure> {
    let mut others = Vec::from_iter(status.copies.iter().filter(|view| view.id != status.id));
    others.sort_by_key(|view| (!view.is_running, &view.name));
    for (index, view) in others.into_iter().enumerate() {
        let name = &view.name;
        let text = match (view.is_running, view.incomplete.is_empty()) {
            (true, true) => format!("{name}: {}", describe_reach(view)),
            (true, false) if !view.stand_ins.is_empty() => {
                format!("{name}: {}, while a holder is away", describe_reach(view))
            }
            (true, false) => format!("{name}: {}, still copying", describe_reach(view)),
            (false, _) => {
                let id = view.id.get(..8).unwrap_or_default();
                format!("{name} ({id}, not running): {}", describe_copies(view))
            }
        };
        output.entry(if index == 0 { "holds" } else { "" }, &text)?;
    }
    Ok(())
}

fn describe_copies(view: &CopiesView) -> String {
    format!(
        "{}, copies: {}",
        describe_reach(view),
        describe_holders(view)
    )
}

fn describe_reach(view: &CopiesView) -> String {
    let whole = view.whole_since.filter(|whole| Some(*whole) > view.since);
    let whole = whole.map(|since| format!(" (whole from {} ago)", describe_age(Some(since))));
    let (age, size) = (describe_age(view.since), bytes(view.bytes as f64));
    format!("from {age} ago{}, {size}", whole.unwrap_or_default())
}

fn describe_age(since: Option<peermon_model::Timestamp>) -> String {
    let age = since.map(|since| peermon_runtime::now().since(since));
    seconds(age.unwrap_or_default().as_secs_f64().round())
}

fn describe_holders(view: &CopiesView) -> String {
    let mut copying = view.incomplete.clone();
    copying.retain(|name| !view.stand_ins.contains(name));
    let groups = [
        (", on", &view.holders),
        ("; copying to", &copying),
        ("; only recent data on", &view.stand_ins),
    ];
    let total: usize = groups.iter().map(|(_, names)| names.len()).sum();
    if total == 0 {
        return "none; no other running node keeps history".into();
    }
    let mut text = format!("{} of {total}", view.holders.len());
    for (words, names) in groups.iter().filter(|(_, names)| !names.is_empty()) {
        text += &format!("{words} {}", names.join(", "));
    }
    for copy in &view.shorter {
        let age = describe_age(Some(copy.since));
        text += &format!("; {} has room for only the last {age}", copy.holder);
    }
    text
}

fn describe_tier(view: &RetentionView) -> String {
    let achieved = seconds(view.achieved_seconds);
    let configured = seconds(view.configured_seconds);
    if view.achieved_seconds < view.configured_seconds {
        format!("{} {achieved} of {configured}", view.tier)
    } else {
        format!("{} {configured}", view.tier)
    }
}

fn print_links(status: &Status, output: &mut Output<'_>) -> Result<(), Failure> {
    if status.links.is_empty() {
        return Ok(());
    }

    let mut table = Table::new(&[
        Column::text("  PEER", 255).shrinks_to(10),
        Column::text("ADDRESS", 200),
        Column::number("RTT", 210),
        Column::text("ROLE", 100),
    ]);
    for link in &status.links {
        table.row(vec![
            Cell::new(format!("  {}", link.name)),
            Cell::new(&link.address),
            Cell::optional(link.rtt_seconds, seconds),
            Cell::new(&link.role),
        ]);
    }

    output.line("")?;
    table.print(output.out, output.screen)
}

fn print_collectors(status: &Status, all: bool, output: &mut Output<'_>) -> Result<(), Failure> {
    let shown: Vec<_> = status
        .collectors
        .iter()
        .filter(|c| all || c.failure.is_some())
        .collect();
    if shown.is_empty() {
        return Ok(());
    }

    let mut table = Table::new(&[
        Column::text("  COLLECTOR", 255),
        Column::number("DURATION", 200),
        Column::number("INTERVAL", 190),
        Column::text("ERROR", 255).wraps_to(20),
    ]);
    for collector in shown {
        let failure = match &collector.failure {
            Some(f) => Cell::new(f).styled(Style::new().red()),
            None => Cell::new("none"),
        };
        let interval = if collector.interval_seconds > 0.0 {
            Cell::new(seconds(collector.interval_seconds))
        } else {
            Cell::new(seconds(status.period_seconds))
        };
        table.row(vec![
            Cell::new(format!("  {}", collector.name)),
            Cell::new(seconds(collector.seconds)),
            interval,
            failure,
        ]);
    }

    output.line("")?;
    table.print(output.out, output.screen)
}

fn print_counters(status: &Status, output: &mut Output<'_>) -> Result<(), Failure> {
    let mut table = Table::new(&[Column::text("  COUNTER", 255), Column::number("TOTAL", 255)]);
    for (name, n) in &status.counters {
        table.row(vec![
            Cell::new(format!("  {name}")),
            Cell::new(n.to_string()),
        ]);
    }

    output.line("")?;
    table.print(output.out, output.screen)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::{Screen, capture};
    use crate::testing::{FakeService, check_text, terminal};

    #[test]
    fn output_matches_snapshots() {
        let check = |args: Args, screen, file| {
            let (out, hints, result) =
                capture(screen, |o| run(&args, &FakeService::five_nodes(), o));
            result.expect("command succeeds");
            assert_eq!(hints, "");
            check_text(file, &out);
        };
        check(Args::default(), Screen::PIPE, "status_pipe");
        check(
            Args {
                all: true,
                ..Args::default()
            },
            terminal(60),
            "status_all_60",
        );
    }

    #[test]
    fn problems_come_from_the_daemon() {
        let service = FakeService::five_nodes();
        let (out, _, result) = capture(Screen::PIPE, |output| {
            let node = service.call(&GetNode::new("replay-busy-with-a-long-name"))?;
            print_condition(&node, &service, output)
        });
        result.expect("command succeeds");
        assert!(
            out.contains("critical     a file system is 99 % full"),
            "{out}"
        );
    }

    #[test]
    fn json_is_one_object() {
        let (out, _, _) = capture(Screen::PIPE, |o| {
            run(
                &Args {
                    json: true,
                    ..Args::default()
                },
                &FakeService::five_nodes(),
                o,
            )
        });
        let v: serde_json::Value = serde_json::from_str(&out).expect("JSON");
        assert_eq!(v["nodes"]["alive"], 3);
        assert_eq!(v["counters"]["gossip.dropped.replayed"], 2);
    }
}
