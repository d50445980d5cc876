use crate::Failure;
use crate::claiming::{choose_request, parse_claim_seconds};
use crate::hosts::select_with_hosts;
use crate::output::{Cell, Column, Output, Screen, Table, age, bytes, number, sanitise, wrap};
use crate::selection::{
    CountArg, SelectionArgs, no_eligible_nodes, parse_gpu_share, warn_if_busy, warn_if_too_few,
};
use owo_colors::Style;
use peermon_api::{BestNode, BestQuery, BestResponse, Connection, ConnectionExt, RankBy};
use std::io::Write;

/// List the best nodes for a job, best first
///
/// Ranks nodes by the idle CPUs and memory that a new job would get now. Nodes that are saturated,
/// thrashing or stalled on I/O are marked busy and listed last. Nodes whose console is in use or
/// that have a critical alert come after the free ones. Near ties are broken randomly to spread
/// load. Use --explain to see the calculation.
///
/// A node is excluded if it is not alive, if its metrics are missing or stale, or if system CPU
/// time exceeded 95% in the last 3 minutes.
///
/// Prints a table on a terminal, otherwise one name per line. Exits with 1 if no node is eligible.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  ssh $(peermon best)
  peermon best -n 4 --by mem --mem-delta 500MB
  peermon best --cpus 8 --mem 16G --label rack=r1
  peermon best --gpus 2 --gpu-mem 40G --gpu-model a100
  peermon best --where 'cpu.busy < 20%' --order 'mem.available / cpu.threads'
  peermon best --claim --cpus 4     # also reserve the CPUs for a minute
  peermon best --service web        # among the nodes that run this service
  peermon best --explain            # explain the ranking
  peermon best -n 3 --json | jq -r '.[].name'")]
pub(crate) struct Args {
    #[command(flatten)]
    count: CountArg,
    #[command(flatten)]
    choice: SelectionArgs,
    /// Room for a job with this much memory on a shared GPU, as in `peermon run`
    #[arg(
        long,
        value_name = "SIZE",
        value_parser = parse_gpu_share,
        conflicts_with_all = ["gpus", "gpu_mem", "claim"],
        help_heading = "Requirements"
    )]
    gpu_share: Option<f64>,
    /// Reserve the requested --cpus, --mem and --gpus (or one CPU) for this long while the job
    /// starts [default: 60s]
    #[arg(
        long,
        value_name = "DURATION",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "60",
        value_parser = parse_claim_seconds
    )]
    claim: Option<f64>,
    /// Consider only nodes with a healthy instance of this service
    #[arg(long, value_name = "NAME", conflicts_with = "claim")]
    service: Option<String>,
    /// Print addresses instead of names
    #[arg(long, short = 'I')]
    addresses: bool,
    /// Explain each node's rank and why other nodes were excluded
    #[arg(long)]
    explain: bool,
    /// Print a JSON array, best first: name, id, address, score, busy, drawback (if any), reasons,
    /// age_seconds. With --explain, print an object with the arrays best and left_out
    #[arg(long)]
    json: bool,
}

/// How nodes were ranked, which determines the unit of the score.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Ranking {
    By(RankBy),
    Expression,
}

pub(crate) fn run(
    args: &Args,
    service: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let query = BestQuery {
        explain: args.explain,
        gpu_share: args.gpu_share,
        ..args.choice.query(args.count.n)
    };
    let ranking = if query.order.is_empty() {
        Ranking::By(query.by)
    } else {
        Ranking::Expression
    };

    let select = |query: &BestQuery| match (args.claim, &args.service) {
        (Some(_), _) => Ok(service.call(&choose_request(query.clone(), args.claim, None))?),
        (None, Some(name)) => Ok(super::service::best_nodes(service, query, name)?),
        (None, None) => Ok(service.call(query)?),
    };
    let prints_hosts = !args.json && !args.explain && (args.addresses || !output.screen.terminal);
    let (response, hosts) = match prints_hosts {
        true => select_with_hosts(service, &query, args.addresses, select)?,
        false => (select(&query)?, Vec::new()),
    };

    match (args.json, args.explain) {
        (true, true) => output.json(&response)?,
        (true, false) => output.json(&response.best)?,
        (false, true) => explain(&response, ranking, output)?,
        (false, false) if prints_hosts => hosts.iter().try_for_each(|host| output.line(host))?,
        (false, false) => print_table(&response.best, ranking, output.out, output.screen)?,
    }

    if response.best.is_empty() {
        if let Some(name) = &args.service {
            return Err(Failure::new(format!(
                "no eligible node has a healthy instance of {name}; see `peermon service list` \
                 and --explain"
            )));
        }
        return Err(no_eligible_nodes(service, &query)?);
    }
    if !args.json {
        warn_if_busy(&query, &response.best, output)?;
    }
    if args.json || args.explain {
        Ok(())
    } else {
        warn_if_too_few(args.count.n, response.best.len(), output)
    }
}

/// Formats a score in the unit of its ranking.
fn format_score(ranking: Ranking, score: f64) -> String {
    match ranking {
        Ranking::By(RankBy::Cpu) => number(-score + 0.0),
        Ranking::By(RankBy::Mem | RankBy::Both) => bytes(score),
        // `f64::MIN` marks an unknown score.
        Ranking::Expression if score == f64::MIN => "-".into(),
        Ranking::Expression => number(score),
    }
}

/// Prints the selected nodes as a table.
pub(crate) fn print_table(
    best: &[BestNode],
    ranking: Ranking,
    out: &mut dyn Write,
    screen: Screen,
) -> Result<(), Failure> {
    if best.is_empty() {
        return Ok(());
    }

    let score_header = match ranking {
        Ranking::By(RankBy::Cpu) => "LOAD/CPU",
        Ranking::By(RankBy::Mem) => "AVAILABLE",
        Ranking::By(RankBy::Both) => "SCORE",
        Ranking::Expression => "SCORE",
    };
    // On a narrow terminal, the reason says more than the default score.
    let score_priority = match ranking {
        Ranking::By(RankBy::Both) => 140,
        _ => 250,
    };
    let mut table = Table::new(&[
        Column::number("#", 160),
        Column::text("NAME", 255).shrinks_to(14),
        Column::number(score_header, score_priority),
        Column::number("AGE", 245),
        Column::text("ADDRESS", 150),
        Column::text("REASON", 240),
    ]);

    for (i, node) in best.iter().enumerate() {
        table.row(vec![
            Cell::new((i + 1).to_string()),
            Cell::new(&node.name).styled(Style::new().bold()),
            Cell::new(format_score(ranking, node.score)),
            Cell::new(age(node.age_seconds)),
            Cell::new(&node.address),
            Cell::optional(node.reasons.first(), Clone::clone),
        ]);
    }
    table.print(out, screen)
}

/// Prints the reasons for each selected and excluded node.
pub(crate) fn explain(
    response: &BestResponse,
    ranking: Ranking,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let screen = output.screen;
    for (i, node) in response.best.iter().enumerate() {
        let name = screen.paint(&sanitise(&node.name), Style::new().bold());
        output.line(&format!(
            "{}. {name}: {}, updated {} ago, address {}",
            i + 1,
            format_score(ranking, node.score),
            age(node.age_seconds),
            sanitise(&node.address)
        ))?;
        for reason in &node.reasons {
            output.line(&wrap(
                &format!("     {}", sanitise(reason)),
                screen.width,
                5,
            ))?;
        }
    }

    if !response.left_out.is_empty() {
        output.line(if response.best.is_empty() {
            "Excluded:"
        } else {
            "\nExcluded:"
        })?;
        for excluded in &response.left_out {
            output.line(&wrap(
                &format!(
                    "   {}: {}",
                    sanitise(&excluded.name),
                    sanitise(&excluded.reason)
                ),
                screen.width,
                5,
            ))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::capture;
    use crate::testing::{FakeService, check_text, terminal};
    use clap::Parser;
    use peermon_api::ListClaims;

    #[derive(Parser)]
    struct TestCli {
        #[command(flatten)]
        args: Args,
    }

    fn args(line: &str) -> Args {
        TestCli::try_parse_from(format!("best {line}").split_whitespace())
            .map(|l| l.args)
            .expect(line)
    }

    fn best(line: &str, service: &FakeService, screen: Screen) -> (String, Result<(), Failure>) {
        let (out, hints, result) = capture(screen, |o| run(&args(line), service, o));
        assert_eq!(hints, "");
        (out, result)
    }

    #[test]
    fn piped_output_has_names_only() {
        assert_eq!(
            best("", &FakeService::five_nodes(), Screen::PIPE).0,
            "here-2\n"
        );
        assert_eq!(
            best("-n 2", &FakeService::five_nodes(), Screen::PIPE).0,
            "here-2\nhere-1\n"
        );
        assert_eq!(
            best("-I", &FakeService::five_nodes(), Screen::PIPE).0,
            "127.0.0.1\n"
        );
        // In `ssh $(peermon best)`, this name would be parsed as an option.
        assert_eq!(
            best(
                "",
                &FakeService::best_named("-oProxyCommand=reboot"),
                Screen::PIPE
            )
            .0,
            "127.0.0.1\n"
        );
    }

    #[test]
    fn too_few_nodes_prints_a_hint() {
        let hints = |line: &str| {
            let (out, hints, result) = capture(Screen::PIPE, |o| {
                run(&args(line), &FakeService::five_nodes(), o)
            });
            result.expect("eligible nodes");
            assert!(out.contains("here-1"), "{out}");
            hints
        };
        assert_eq!(
            hints("-n 9"),
            "Only 2 of 9 requested nodes are eligible; see `peermon best -n 9 --explain`.\n"
        );
        // These formats need no hint.
        assert_eq!(hints("-n 9 --json"), "");
        assert_eq!(hints("-n 9 --explain"), "");
    }

    #[test]
    fn options_map_to_query_fields() {
        let query = |line: &str| {
            let args = args(line);
            args.choice.query(args.count.n)
        };
        assert_eq!(query(""), BestQuery::default());

        let expected = BestQuery {
            n: 3,
            by: RankBy::Cpu,
            cpus: Some(8),
            mem: Some(16.0 * 1024.0 * 1024.0 * 1024.0),
            gpus: Some(1),
            gpu_mem: Some(5e8),
            label: vec!["a".into(), "b=c".into()],
            zone: Some("z".into()),
            conditions: vec!["me".into()],
            ..BestQuery::default()
        };
        let line = "--count 3 --by cpu --cpus 8 --mem 16G --gpus 1 --gpu-mem 500MB --label a \
                    --label b=c --zone z --where me";
        assert_eq!(query(line), expected);
        assert_eq!(
            query("--order -load.1 --order age").order,
            ["-load.1", "age"]
        );
    }

    #[test]
    fn output_matches_snapshots() {
        check_text(
            "best_100",
            &best("-n 2", &FakeService::five_nodes(), terminal(100)).0,
        );
        check_text(
            "best_40",
            &best("-n 2", &FakeService::five_nodes(), terminal(40)).0,
        );
        check_text(
            "best_explain_pipe",
            &best("-n 2 --explain", &FakeService::five_nodes(), Screen::PIPE).0,
        );
        check_text(
            "best_explain_50",
            &best("-n 2 --explain", &FakeService::five_nodes(), terminal(50)).0,
        );
    }

    #[test]
    fn nodes_are_claimed_only_on_request() {
        let fake = FakeService::five_nodes();
        let claims = || {
            fake.call(&ListClaims {})
                .expect("claims")
                .iter()
                .map(|c| (c.cpus, c.gpus, c.left_seconds))
                .collect::<Vec<_>>()
        };
        best("-n 2", &fake, Screen::PIPE).1.expect("two");
        assert_eq!(claims(), []);
        assert_eq!(
            best("-n 2 --claim", &fake, Screen::PIPE).0,
            "here-2\nhere-1\n"
        );
        best("--claim=90 --cpus 4 --gpus 2", &fake, Screen::PIPE)
            .1
            .expect("one");
        assert_eq!(
            claims(),
            [(1.0, 0.0, 60.0), (1.0, 0.0, 60.0), (4.0, 2.0, 90.0)]
        );
    }

    #[test]
    fn json_is_an_array_unless_explained() {
        let parse = |line| {
            serde_json::from_str::<serde_json::Value>(
                &best(line, &FakeService::five_nodes(), Screen::PIPE).0,
            )
            .expect("JSON")
        };
        let list = parse("-n 2 --json");
        assert_eq!(list.as_array().map(Vec::len), Some(2));
        assert_eq!(list[0]["name"], "here-2");
        assert_eq!(list[0]["score"], 25.85e9);
        assert_eq!(list[0]["reasons"][1], "highest score");
        assert_eq!(
            parse("-n 2 --json --explain")["left_out"][1]["reason"],
            "no metrics received yet"
        );
    }

    #[test]
    fn empty_selection_fails_with_reasons() {
        let (out, result) = best("--json", &FakeService::empty(), Screen::PIPE);
        assert_eq!(out, "[]\n");
        assert!(
            result
                .expect_err("no nodes")
                .to_string()
                .starts_with("no eligible nodes: the daemon knows no nodes")
        );

        let (out, result) = best("", &FakeService::none_eligible(), terminal(80));
        assert_eq!(out, "");
        let expected = "no eligible nodes (2 excluded):\n  replay-idle: down for 75 s\n  機械: no \
                        metrics received yet";
        assert_eq!(result.expect_err("none eligible").to_string(), expected);
    }

    #[test]
    fn invalid_options_are_rejected() {
        for (line, message) in [
            ("-n 0", "from 1 to 100000"),
            ("-n x", "from 1 to 100000"),
            ("--cpu-delta -1", "unexpected argument"),
            ("--cpu-delta=-1", "non-negative"),
            ("--mem-delta much", "8GiB"),
            ("--mem 8s", "expected a size"),
            ("--cpus -1", "unexpected argument"),
            ("--claim=0", "1 to 600 seconds, got 0"),
            ("--claim=x", "expected a duration"),
            ("--gpus x", "invalid digit"),
            ("--by cpu --order load.1", "cannot be used with"),
            ("--by disk", "possible values: cpu, mem, both"),
        ] {
            let error = TestCli::try_parse_from(format!("best {line}").split_whitespace())
                .err()
                .expect(line)
                .to_string();
            assert!(error.contains(message), "{line}: {error}");
        }
    }
}
