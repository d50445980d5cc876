use super::{groups, members, zones};
use crate::Failure;
use crate::cli::SubjectArg;
use crate::group;
use crate::output::{Cell, Column, Output, Screen, Table, age, bytes, number, percent, sanitise};
use crate::sort::sort_nodes;
use clap::ValueEnum;
use owo_colors::Style;
use peermon_api::thresholds::CAPACITY;
use peermon_api::{Connection, ConnectionExt, FactValue, NodeView, NodesQuery, State};
use peermon_expr::nodeset;
use peermon_model::Finding;
use peermon_model::units::vital_rate;
use std::collections::BTreeSet;
use std::io::Write;

/// List the nodes, their groups or their zones, or remove a node
///
/// AGE is the age of the node's metrics, LOAD the 1-minute load average, CPUS the number of logical
/// CPUs and CPU their usage. AVAILABLE and MEMORY are available and total memory. FS is the usage
/// of the fullest file system, by space or inodes, and IO the busy time of the busiest disk. RX and
/// TX are network traffic. HEALTH names the probes that report a problem, or else is "ok" or the health
/// score. A terminal shows it only if a node is unhealthy. "-" marks an unknown value.
///
/// Narrow terminals hide the less important columns. Piped output has all columns and no spaces
/// within a value.
///
/// To add a node, use `peermon invite` and `peermon join`.
#[derive(clap::Args, Debug, Default)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "\
Examples:
  peermon nodes
  peermon nodes --sort fs           # fullest file system first
  peermon nodes --state down
  peermon nodes --where 'cpu.busy > 90%'
  peermon nodes 'node[1-8]!node3'
  peermon nodes remove node7        # it is gone for good
  clush -w $(peermon nodes --fold --group idle) uptime
  peermon nodes --json | jq -r '.[] | select(.vitals[\"cpu.busy\"] < 0.1) | .name'"
)]
pub(crate) struct Args {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    list: ListArgs,
}

#[derive(clap::Subcommand, Debug)]
enum Action {
    /// List the nodes; this is the default
    #[command(after_help = "Examples:\n  peermon nodes list --state down")]
    List(Box<ListArgs>),
    Groups(groups::Args),
    Zones(zones::Args),
    Remove(members::RemoveArgs),
}

#[derive(clap::Args, Debug, Default)]
struct ListArgs {
    #[command(flatten)]
    nodes: SubjectArg,
    /// Filter by state; down and stopped imply --all
    #[arg(long, value_enum, value_name = "STATE")]
    state: Option<StateFilter>,
    /// Include nodes that were replaced by a new installation
    #[arg(long, short)]
    all: bool,
    /// Filter by group: up, down, idle, gpufree, or a label as KEY or KEY=VALUE
    #[arg(long, value_name = "GROUP")]
    group: Option<String>,
    /// Filter by a condition, such as 'mem.available > 4GiB' (repeatable)
    #[arg(long = "where", value_name = "EXPR")]
    conditions: Vec<String>,
    /// Sort by a column or metric, such as cpu or pressure.io. Numbers sort highest first; prefix
    /// with - to reverse
    #[arg(
        long,
        value_name = "COLUMN|METRIC",
        allow_hyphen_values = true,
        conflicts_with_all = ["order", "fold"]
    )]
    sort: Option<String>,
    /// Sort by an expression, highest first; repeat to break ties [default: by name]
    #[arg(long, value_name = "EXPR", allow_hyphen_values = true)]
    order: Vec<String>,
    /// Print only the names, as a ClusterShell node set: node[1-3,10]
    #[arg(long, conflicts_with = "json")]
    fold: bool,
    /// Show roles and invitations instead, and include nodes that only listen or are revoked
    ///
    /// Nodes with the role root or admin can invite, revoke and change settings without a personal
    /// key. The JSON has id, name, role, invitation, state, synchronised and this.
    #[arg(long)]
    #[arg(conflicts_with_all = ["subject", "state", "group", "conditions", "sort", "order", "fold"])]
    members: bool,
    /// Print a JSON array: name, id, addresses, state, age_seconds, facts and vitals, in base units
    #[arg(long)]
    json: bool,
}

#[derive(ValueEnum, Clone, Copy, Debug)]
enum StateFilter {
    Alive,
    Suspect,
    Stale,
    Down,
    Stopped,
    Off,
}

#[derive(serde::Serialize)]
struct NodeJson<'a> {
    #[serde(flatten)]
    node: &'a NodeView,
    /// The rules that are firing for the node.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    alerts: BTreeSet<&'a str>,
}

pub(crate) fn run(
    args: &Args,
    service: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    match &args.action {
        None => list(&args.list, service, output),
        Some(Action::List(args)) => list(args, service, output),
        Some(Action::Groups(args)) => groups::run(args, service, output),
        Some(Action::Zones(args)) => zones::run(args, service, output),
        Some(Action::Remove(args)) => members::remove(args, service, output),
    }
}

fn list(args: &ListArgs, service: &dyn Connection, output: &mut Output<'_>) -> Result<(), Failure> {
    if args.members {
        return members::list(args.json, service, output);
    }

    let state = args.state.map(|s| match s {
        StateFilter::Alive => State::Alive,
        StateFilter::Suspect => State::Suspect,
        StateFilter::Stale => State::Stale,
        StateFilter::Down => State::Down,
        StateFilter::Stopped => State::Left,
        StateFilter::Off => State::Off,
    });
    let mut conditions = args.conditions.clone();
    if let Some(name) = &args.group {
        let condition = group::condition(name);
        conditions.push(condition.clone());
        group::ensure_exists(service, name, &condition)?;
    }

    // A search for failed nodes should also find those that failed hours ago.
    let all = args.all || matches!(state, Some(State::Down | State::Left));
    let mut nodes = service.call(&NodesQuery {
        state,
        all,
        conditions,
        order: args.order.clone(),
    })?;
    if let Some(set) = args.nodes.get() {
        group::retain_nodeset(&mut nodes, set, service)?;
    }
    if let Some(spec) = &args.sort {
        sort_nodes(&mut nodes, spec)?;
    }

    if args.fold {
        return print_folded(&nodes, output);
    }

    let mut alerts = super::alert::firing(service);
    alerts.retain(|alert| alert.node.is_empty() || nodes.iter().any(|n| n.name == alert.node));
    if args.json {
        let rows = nodes.iter().map(|node| {
            let own = alerts.iter().filter(|alert| alert.node == node.name);
            NodeJson {
                node,
                alerts: own.map(|alert| alert.name.as_str()).collect(),
            }
        });
        return output.json(&rows.collect::<Vec<_>>());
    }
    if !nodes.is_empty() {
        print(&nodes, output.out, output.screen)?;
    }
    if !alerts.is_empty() {
        let summary = super::alert::summarise(&alerts);
        output.hint(&format!("Alerts: {summary}. See `peermon alert list`."))?;
    }

    let filtered =
        args.nodes.get().is_some() || args.group.is_some() || !args.conditions.is_empty();
    match (&nodes[..], args.state) {
        ([], _) if filtered => output.hint("No matching nodes. See `peermon nodes --all`."),
        ([], Some(s)) => output.hint(&format!(
            "No nodes in state {}. See `peermon nodes --all`.",
            format!("{s:?}").to_lowercase()
        )),
        ([], None) => output.hint(
            "This listen-only daemon knows no nodes yet. Run `peermon invite` on a member, then \
             `peermon join TOKEN` here.",
        ),
        ([only], None) if only.this && !filtered => output.hint(
            "This node has no peers yet. Run `peermon invite` here, then `peermon join TOKEN` on \
             another machine.",
        ),
        _ => Ok(()),
    }
}

/// Prints the names as a node set, or nothing if the list is empty.
fn print_folded(nodes: &[NodeView], output: &mut Output<'_>) -> Result<(), Failure> {
    let folded = nodeset::fold(nodes.iter().map(|n| n.name.as_str()));
    if !folded.skipped.is_empty() {
        let names: Vec<_> = folded.skipped.iter().map(|n| sanitise(n)).collect();
        output.hint(&format!(
            "Omitted names that contain node set operators: {}",
            names.join(" ")
        ))?;
    }
    if folded.text.is_empty() {
        Ok(())
    } else {
        output.line(&sanitise(&folded.text))
    }
}

/// Prints the table of nodes.
pub(crate) fn print(
    nodes: &[NodeView],
    out: &mut dyn Write,
    screen: Screen,
) -> Result<(), Failure> {
    // Scripts need the same columns in every cluster.
    let show_source = !screen.terminal || nodes.iter().any(|n| source(n).is_some());
    let duplicates = duplicate_names(nodes);
    let mut columns = vec![
        Column::text("NAME", 255).shrinks_to(14),
        Column::text("STATE", 255),
        Column::number("AGE", 240),
        Column::number("LOAD", 230),
        Column::number("CPUS", 210),
        Column::number("CPU", 225),
        Column::number("AVAILABLE", 235),
        Column::number("MEMORY", 150),
        Column::number("FS", 222),
        Column::number("IO", 120),
        Column::number("RX", 110),
        Column::number("TX", 109),
        Column::text("ADDRESS", 140),
        // Prioritise the ID when names are ambiguous.
        Column::text("ID", if duplicates.is_empty() { 100 } else { 239 }),
    ];
    let show_zone = !screen.terminal || nodes.iter().any(|n| n.zone != nodes[0].zone);
    if show_zone {
        columns.push(Column::text("ZONE", 238).shrinks_to(8));
    }
    if show_source {
        columns.push(Column::text("SOURCE", 220).shrinks_to(8));
    }
    let show_health = !screen.terminal || nodes.iter().any(is_unhealthy);
    if show_health {
        columns.push(Column::text("HEALTH", 245).shrinks_to(8));
    }

    let mut table = Table::new(&columns);
    for node in nodes {
        let vital = |name: &str| node.vitals.get(name).copied();
        let fact = |name: &str| match node.facts.get(name) {
            Some(FactValue::Number(v)) => Some(*v),
            _ => None,
        };
        let name = Cell::new(&node.name).styled(if node.this {
            Style::new().bold()
        } else {
            Style::new()
        });
        let mut row = vec![
            name,
            if node.state == State::Alive && node.drained.is_some() {
                Cell::new("drained").styled(Style::new().yellow())
            } else {
                Cell::new(node.state.name()).styled(state_style(node.state))
            },
            Cell::optional(node.age_seconds, age).styled(age_style(node)),
            Cell::optional(vital("load.1"), number),
            Cell::optional(fact("cpu.threads"), |c| format!("{c:.0}")),
            Cell::optional(vital("cpu.busy"), percent),
            Cell::optional(vital("mem.available"), bytes),
            Cell::optional(fact("mem.total"), bytes),
            Cell::optional(vital("fs.used.max"), percent).styled(fs_style(vital("fs.used.max"))),
            Cell::optional(vital("disk.busy"), percent),
            Cell::optional(vital("net.rx.rate"), vital_rate),
            Cell::optional(vital("net.tx.rate"), vital_rate),
            Cell::optional(node.addresses.first(), Clone::clone),
            Cell::new(node.id.get(..8).unwrap_or(&node.id)),
        ];
        if show_zone {
            row.push(Cell::new(&node.zone));
        }
        if show_source {
            row.push(Cell::new(source(node).unwrap_or("measured")));
        }
        if show_health {
            let style = if is_unhealthy(node) {
                Style::new().yellow()
            } else {
                Style::new()
            };
            row.push(Cell::optional(health(node), |text| text).styled(style));
        }
        table.row(row);
    }

    table.print(out, screen)?;
    if screen.terminal {
        writeln!(
            out,
            "{}",
            screen.paint(&summary(nodes), Style::new().dimmed())
        )?;
    }
    Ok(())
}

/// The HEALTH of a node without problems.
const HEALTHY: &str = "ok";

/// Returns the HEALTH of a running node, if it is known.
fn health(node: &NodeView) -> Option<String> {
    if !matches!(node.state, State::Alive | State::Suspect) {
        return None;
    }
    let findings = node
        .notices
        .iter()
        .filter_map(|notice| Finding::parse(&notice.topic, &notice.text));
    let probes = BTreeSet::from_iter(findings.map(|finding| finding.probe));
    if !probes.is_empty() {
        return Some(Vec::from_iter(probes).join(","));
    }
    let score = *node.vitals.get("health")?;
    Some(if score < 1.0 {
        format!("{:.0}%", 100.0 * score)
    } else {
        HEALTHY.into()
    })
}

fn is_unhealthy(node: &NodeView) -> bool {
    health(node).is_some_and(|text| text != HEALTHY)
}

/// Returns the origin of a node's metrics if they are not measured, such as a replayed trace.
fn source(node: &NodeView) -> Option<&str> {
    match node.facts.get("source") {
        Some(FactValue::Text(t)) => Some(t),
        _ => None,
    }
}

/// Returns the names used by more than one node.
fn duplicate_names(nodes: &[NodeView]) -> BTreeSet<&str> {
    let mut seen = BTreeSet::new();
    nodes
        .iter()
        .map(|n| n.name.as_str())
        .filter(|name| !seen.insert(*name))
        .collect()
}

fn summary(nodes: &[NodeView]) -> String {
    let count = |s| nodes.iter().filter(|n| n.state == s).count();
    let parts: Vec<_> = State::ALL
        .into_iter()
        .filter(|s| count(*s) > 0)
        .map(|s| format!("{} {}", count(s), s.name()))
        .collect();
    let nodes = if nodes.len() == 1 {
        "1 node".to_string()
    } else {
        format!("{} nodes", nodes.len())
    };
    format!("{nodes}: {}", parts.join(", "))
}

/// Returns the colour of a membership state.
pub(crate) fn state_style(state: State) -> Style {
    match state {
        State::Alive => Style::new().green(),
        State::Suspect => Style::new().yellow(),
        State::Down => Style::new().red(),
        State::Stale => Style::new().yellow().dimmed(),
        State::Left | State::Off => Style::new().dimmed(),
    }
}

/// Highlights file systems that are nearly full.
fn fs_style(used: Option<f64>) -> Style {
    match used {
        Some(used) if used >= CAPACITY.critical => Style::new().red(),
        Some(used) if used >= CAPACITY.warning => Style::new().yellow(),
        _ => Style::new(),
    }
}

/// Highlights ages above 3 periods, which imply a missed update, and above 10 periods.
fn age_style(node: &NodeView) -> Style {
    match node.age_seconds.map(|a| a / node.period_seconds.max(0.1)) {
        Some(periods) if periods > 10.0 => Style::new().red(),
        Some(periods) if periods > 3.0 => Style::new().yellow(),
        _ => Style::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::capture;
    use crate::testing::{FakeService, check_text, terminal};

    fn check(service: &FakeService, args: &ListArgs, screen: Screen, file: &str) {
        let (out, hints, result) = capture(screen, |o| list(args, service, o));
        result.expect("command succeeds");
        check_text(file, &format!("{out}--- hints\n{hints}"));
    }

    #[test]
    fn output_matches_snapshots() {
        let service = FakeService::five_nodes();
        check(&service, &ListArgs::default(), Screen::PIPE, "nodes_pipe");
        check(&service, &ListArgs::default(), terminal(100), "nodes_100");
        check(&service, &ListArgs::default(), terminal(60), "nodes_60");
        check(&service, &ListArgs::default(), terminal(30), "nodes_30");
        check(
            &service,
            &ListArgs::default(),
            Screen {
                colour: true,
                ..terminal(60)
            },
            "nodes_colour",
        );
        check(
            &service,
            &ListArgs {
                state: Some(StateFilter::Stopped),
                ..ListArgs::default()
            },
            Screen::PIPE,
            "nodes_none_stopped",
        );
        check(
            &FakeService::alone(),
            &ListArgs::default(),
            terminal(80),
            "nodes_alone",
        );
        check(
            &FakeService::empty(),
            &ListArgs::default(),
            terminal(80),
            "nodes_empty",
        );
        check(
            &FakeService::duplicate_names(),
            &ListArgs::default(),
            terminal(70),
            "nodes_duplicates",
        );
    }

    #[test]
    fn node_sets_are_expanded_and_folded() {
        let service = FakeService::five_nodes();
        let run = |args: &ListArgs| {
            let (out, hints, result) = capture(Screen::PIPE, |o| list(args, &service, o));
            (out, hints, result.map_err(|e| e.to_string()))
        };

        let folded = ListArgs {
            fold: true,
            ..ListArgs::default()
        };
        assert_eq!(
            run(&folded).0,
            "here-[1-2],replay-busy-with-a-long-name,replay-idle,機械\n"
        );
        let named = |set: &str| ListArgs {
            fold: true,
            nodes: SubjectArg {
                argument: Some(set.into()),
                option: None,
            },
            ..ListArgs::default()
        };
        assert_eq!(
            run(&named("here-[1-2]!here-1")),
            ("here-2\n".into(), String::new(), Ok(()))
        );
        assert_eq!(
            run(&ListArgs {
                state: Some(StateFilter::Down),
                ..named("here-1")
            }),
            (String::new(), String::new(), Ok(()))
        );

        assert_eq!(run(&named("all")), run(&folded));

        let error = run(&named("here-[1-4],x")).2.expect_err("unknown nodes");
        assert_eq!(
            error,
            "no node is named here-[3-4],x; see `peermon nodes --all`"
        );
        let error = run(&named("here-[1-")).2.expect_err("invalid node set");
        assert!(
            error.starts_with("invalid node set \"here-[1-\": column 6"),
            "{error}"
        );
    }

    #[test]
    fn json_has_the_documented_fields() {
        let (out, hints, result) = capture(Screen::PIPE, |o| {
            list(
                &ListArgs {
                    json: true,
                    ..ListArgs::default()
                },
                &FakeService::five_nodes(),
                o,
            )
        });
        result.expect("command succeeds");
        assert_eq!(hints, "");
        let rows: serde_json::Value = serde_json::from_str(&out).expect("JSON");
        let first = &rows[0];
        assert_eq!(first["name"], "here-1");
        assert_eq!(first["id"].as_str().map(str::len), Some(64));
        assert_eq!(first["addresses"][0], "127.0.0.1:40001");
        assert_eq!(first["state"], "alive");
        assert_eq!(first["age_seconds"], 0.42);
        assert_eq!(first["facts"]["cpu.threads"], 8.0);
        assert_eq!(first["facts"]["os.name"], "Debian GNU/Linux 12");
        assert_eq!(first["vitals"]["cpu.busy"], 0.12);
        assert_eq!(rows[4]["age_seconds"], serde_json::Value::Null);

        let (out, _, _) = capture(Screen::PIPE, |o| {
            list(
                &ListArgs {
                    json: true,
                    ..ListArgs::default()
                },
                &FakeService::empty(),
                o,
            )
        });
        assert_eq!(out, "[]\n");
    }

    #[test]
    fn narrow_terminal_names_the_failing_probes() {
        let service: &dyn Connection = &FakeService::alone();
        let mut nodes = service.call(&NodesQuery::default()).expect("nodes");
        for topic in [
            "health.ssh",
            "health.mount",
            "health.mount.slow",
            "maintenance",
        ] {
            let notice = serde_json::json!({"topic": topic, "text": "text"});
            nodes[0]
                .notices
                .push(serde_json::from_value(notice).expect("a notice"));
        }

        let (out, ..) = capture(terminal(60), |output| {
            print(&nodes, output.out, output.screen)
        });
        assert!(
            out.contains("HEALTH") && out.contains(" mount,ssh\n"),
            "{out}"
        );
    }
}
