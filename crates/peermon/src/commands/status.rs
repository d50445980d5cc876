use crate::Failure;
use crate::cli::NodeArg;
use crate::output::{Cell, Column, Output, Table, age, bytes, rate, seconds};
use owo_colors::Style;
use peermon_api::{Api, RetentionView, Status};

/// Show a daemon's status, resource usage and peers
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon status
  peermon status node-7
  peermon status --all              # include all counters and collectors
  peermon status --json | jq .counters")]
pub(crate) struct Args {
    #[command(flatten)]
    node: NodeArg,
    /// Show all counters and collectors, not only errors
    #[arg(long, short)]
    all: bool,
    /// Print a JSON object, with numbers in base units
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(args: &Args, service: &dyn Api, output: &mut Output<'_>) -> Result<(), Failure> {
    let status: Status = match &args.node.name {
        Some(node) => peermon_api::report(service, Some(node))?,
        // Unlike the report, this includes the HTTP server's counters.
        None => service.status()?,
    };
    if args.json {
        return output.json(&status);
    }

    print_summary(&status, output)?;
    for (component, problem) in &status.problems {
        output.entry("problem", &format!("{component}: {problem}"))?;
    }
    for (collector, count) in &status.omitted {
        let text = format!("{collector}: {count} beyond the limit, not reported individually");
        output.entry("omitted", &text)?;
    }
    print_links(&status, output)?;
    print_collectors(&status, args.all, output)?;
    print_counters(&status, args.all, output)
}

fn print_summary(status: &Status, output: &mut Output<'_>) -> Result<(), Failure> {
    let name = output
        .screen
        .paint(&crate::output::sanitise(&status.name), Style::new().bold());
    output.line(&format!(
        "{name}: peermon {}, up for {}, incarnation {}",
        status.version,
        seconds(status.uptime_seconds),
        status.incarnation
    ))?;

    let or_none = |list: &[String]| {
        if list.is_empty() {
            "none".to_string()
        } else {
            list.join(", ")
        }
    };
    // List states in lifecycle order.
    let known = ["alive", "suspect", "stale", "down", "left"];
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
    let clock = if status.clock_locked {
        "synchronised"
    } else {
        "not synchronised yet"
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
    output.entry(
        "nodes",
        &if nodes.is_empty() {
            "none".to_string()
        } else {
            nodes.join(", ")
        },
    )?;
    output.entry("metric age", &ages)?;
    output.entry("usage", &format!("{cpu}{memory}"))?;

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
    output.entry("CPU budget", &format!("{budget}{throttling}"))?;
    output.entry(
        "clock",
        &format!("{clock}, offset {}", seconds(status.clock_error_seconds)),
    )?;
    if !status.retention.is_empty() {
        let tiers: Vec<_> = status.retention.iter().map(describe_tier).collect();
        output.entry("history", &tiers.join(", "))?;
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

fn print_counters(status: &Status, all: bool, output: &mut Output<'_>) -> Result<(), Failure> {
    // By default, show only error counters. A 404 is the client's error, not the daemon's.
    let not_found = "http.refused.not_found";
    let is_error_counter = |name: &str| {
        name != not_found
            && ["drop", "lost", "fail", "reject", "refused", "error"]
                .iter()
                .any(|w| name.contains(w))
    };
    let shown: Vec<_> = status
        .counters
        .iter()
        .filter(|(name, n)| all || (**n > 0 && is_error_counter(name)))
        .collect();
    if shown.is_empty() {
        return Ok(());
    }

    let mut table = Table::new(&[Column::text("  COUNTER", 255), Column::number("TOTAL", 255)]);
    for (name, n) in shown {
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
        check(
            Args {
                node: NodeArg::default(),
                all: false,
                json: false,
            },
            Screen::PIPE,
            "status_pipe",
        );
        check(
            Args {
                node: NodeArg::default(),
                all: true,
                json: false,
            },
            terminal(60),
            "status_all_60",
        );
    }

    #[test]
    fn json_is_one_object() {
        let (out, _, _) = capture(Screen::PIPE, |o| {
            run(
                &Args {
                    node: NodeArg::default(),
                    all: false,
                    json: true,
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
