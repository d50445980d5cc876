//! `peermon hostfile`: writes the best nodes in the formats of job launchers.

mod file;
mod format;

use crate::Failure;
use crate::claiming::{ClaimArgs, release_on_error};
use crate::duration::whole_seconds;
use crate::hosts::select_with_hosts;
use crate::output::Output;
use crate::selection::{CountArg, SelectionArgs, select_nodes, too_few, warn_if_too_few};
use clap::ValueEnum;
use format::Host;
use peermon_api::{BestQuery, BestResponse, Connection, ConnectionExt, GetNode};
use std::path::PathBuf;
use std::time::Duration;

/// Write a hostfile for MPI or another job launcher
///
/// The file is replaced atomically. With --watch, it is kept up to date until interrupted.
///
/// The requested --cpus, --mem and --gpus (or one CPU) are reserved on each node for a minute,
/// unless --no-claim or --watch is given.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon hostfile -n 4 --mem 8G hosts && mpirun --hostfile hosts ./solver
  peermon hostfile -n 4 --format mpich --slots 2 hosts
  peermon hostfile -n 8 --format parallel --watch 10 nodes.slf
  srun -w $(peermon hostfile -n 4 --format slurm-nodelist) ./solver
  peermon hostfile -n 3 --format template --template '{name} {mem.available}'")]
pub(crate) struct Args {
    /// File to write [default: standard output]
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    /// Output format
    #[arg(long, value_enum, value_name = "FORMAT", default_value = "openmpi")]
    format: Format,
    /// Short for --format json
    #[arg(long, conflicts_with = "format")]
    json: bool,
    #[command(flatten)]
    count: CountArg,
    /// Write fewer nodes than -n asks for, if no more are eligible
    #[arg(long, requires = "n")]
    allow_fewer: bool,
    #[command(flatten)]
    selection: SelectionArgs,
    #[command(flatten)]
    claiming: ClaimArgs,
    /// Processes per node: one per physical core, hardware thread, requested or free GPU, or
    /// claimed CPU, or a fixed number
    /// [default: cores]
    #[arg(long, value_name = "cores|threads|gpus|claim|N", value_parser = parse_slots)]
    slots: Option<Slots>,
    /// Write addresses instead of names
    #[arg(long, short = 'I')]
    addresses: bool,
    /// Line for --format template. Expands {name}, {address}, {host}, {slots}, {id}, {zone}, any
    /// {METRIC} and \t
    #[arg(long, value_name = "LINE", required_if_eq("format", "template"))]
    template: Option<String>,
    /// SSH user for the ray and ansible formats
    #[arg(long, short, value_name = "USER")]
    user: Option<String>,
    /// Keep running and refresh the file at this interval
    #[arg(
        long,
        value_name = "DURATION",
        num_args = 0..=1,
        default_missing_value = "5",
        require_equals = false,
        value_parser = whole_seconds(1..=86_400)
    )]
    watch: Option<u32>,
}

/// A hostfile format.
#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    /// `HOST slots=N`
    Openmpi,
    /// `HOST:N`, for hydra's -f
    Mpich,
    /// `HOST:N`, for -machinefile
    Intel,
    /// One folded line, as in SLURM_NODELIST
    SlurmNodelist,
    /// `N/HOST`, for GNU parallel's --sshloginfile
    Parallel,
    /// One host per line, for -w ^FILE
    Pdsh,
    /// One host per line, for dask-ssh --hostfile; the first is the scheduler
    Dask,
    /// A Ray cluster configuration; the first host is the head node
    Ray,
    /// An Ansible inventory in JSON
    Ansible,
    /// One host per line
    Plain,
    /// A JSON array: name, id, address, host, slots, age_seconds
    Json,
    /// A custom line per host, set with --template
    Template,
}

/// The number of processes to run on each node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Slots {
    Cores,
    Threads,
    Gpus,
    /// One per claimed CPU.
    Claim,
    Number(u32),
}

/// Upper bound for `--slots`, above any real CPU count.
const SLOTS_MAX: u32 = 100_000;

fn parse_slots(text: &str) -> Result<Slots, String> {
    match text {
        "cores" => Ok(Slots::Cores),
        "threads" => Ok(Slots::Threads),
        "gpus" => Ok(Slots::Gpus),
        "claim" => Ok(Slots::Claim),
        n => match n.parse() {
            Ok(n) if (1..=SLOTS_MAX).contains(&n) => Ok(Slots::Number(n)),
            _ => Err(format!(
                "expected cores, threads, gpus, claim or a number from 1 to {SLOTS_MAX}"
            )),
        },
    }
}

pub(crate) fn run(
    args: &Args,
    service: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    if let Some(template) = &args.template {
        if args.json || args.format != Format::Template {
            return Err(Failure::new("--template requires --format template"));
        }
        format::check_template(template)?;
    }
    if args.slots == Some(Slots::Claim) && (args.claiming.no_claim || args.watch.is_some()) {
        return Err(Failure::new(
            "--slots claim cannot be used with --no-claim or --watch; give a number instead",
        ));
    }

    if args.watch.is_some() && args.file.is_none() {
        return Err(Failure::new(
            "--watch requires a file, as in `peermon hostfile --watch 5 hosts`",
        ));
    }

    let mut members = Vec::new();
    let (response, hosts) = select(args, service, &mut members, output)?;
    let mut text = release_on_error(service, &response, || {
        check_count(args, service, &response)?;
        let text = render(args, &response, hosts)?;
        match &args.file {
            Some(path) => file::replace(path, &text)?,
            None => write!(output.out, "{text}")?,
        }
        Ok(text)
    })?;
    warn_if_too_few(args.count.n, response.best.len(), output)?;

    let (Some(path), Some(seconds)) = (&args.file, args.watch) else {
        return Ok(());
    };
    let mut warned = false;
    loop {
        std::thread::sleep(Duration::from_secs(u64::from(seconds)));
        let refreshed =
            select(args, service, &mut members, output).and_then(|(response, hosts)| {
                let new = render(args, &response, hosts)?;
                // Tied nodes are shuffled on every request; a new order is not a change.
                if !file::same_lines(&text, &new) || !path.exists() {
                    file::replace(path, &new)?;
                    text = new;
                    warn_if_too_few(args.count.n, response.best.len(), output).ok();
                }
                Ok(())
            });

        match refreshed {
            Ok(()) => warned = false,
            // The error may be transient, and a stale hostfile is better than none.
            Err(error) if !warned => {
                // Keep running even if the terminal has been closed.
                drop(output.hint(&format!("{} was not updated: {error}", path.display())));
                warned = true;
            }
            Err(_) => {}
        }
    }
}

/// Selects nodes, and claims them unless `--watch` or `--no-claim` is given.
///
/// With `--watch`, `members` carries the selected node IDs from one call to the next.
fn select(
    args: &Args,
    service: &dyn Connection,
    members: &mut Vec<String>,
    output: &mut Output<'_>,
) -> Result<(BestResponse, Vec<String>), Failure> {
    let query = BestQuery {
        include_nodes: true,
        ..args.selection.query(args.count.n)
    };
    select_with_hosts(service, &query, args.addresses, |query| match args.watch {
        // Claiming on each refresh would push the next selection to other nodes.
        Some(_) => select_sticky(service, query, members),
        None => args.claiming.choose(service, query, output),
    })
}

/// Fails if there are too few nodes. A refresh of `--watch` accepts that, or the file would keep a dead node.
fn check_count(
    args: &Args,
    service: &dyn Connection,
    response: &BestResponse,
) -> Result<(), Failure> {
    let query = BestQuery {
        explain: true,
        ..args.selection.query(args.count.n)
    };
    if args.allow_fewer || response.best.len() >= query.n {
        return Ok(());
    }
    let mut excluded = service.call(&query)?.left_out;
    excluded.retain(|node| response.best.iter().all(|chosen| chosen.id != node.id));
    let remedy = "ask for fewer, or add --allow-fewer";
    Err(Failure::new(too_few(
        query.n,
        response.best.len(),
        &excluded,
        remedy,
    )))
}

/// Returns the hostfile text for the selected nodes.
fn render(args: &Args, response: &BestResponse, names: Vec<String>) -> Result<String, Failure> {
    if args.slots == Some(Slots::Claim) && response.claims.is_empty() {
        return Err(Failure::new(
            "--slots claim needs a claim, but none could be made; give a number instead",
        ));
    }

    let claimed = |i: usize| {
        response
            .claims
            .get(i)
            .map(|c| Slots::Number((c.cpus.max(c.gpus).ceil() as u32).max(1)))
    };
    let slots = match (args.slots, args.selection.query(None).gpu_count()) {
        (Some(Slots::Gpus), requested @ 1..) => Slots::Number(requested),
        (slots, _) => slots.unwrap_or(Slots::Cores),
    };
    let hosts: Vec<Host<'_>> = response
        .best
        .iter()
        .zip(&response.nodes)
        .enumerate()
        .zip(names)
        .map(|((i, (best, node)), host)| {
            let slots = if slots == Slots::Claim {
                claimed(i).unwrap_or(Slots::Number(1))
            } else {
                slots
            };
            Host {
                host,
                slots: Host::slots(node, slots),
                best,
                node,
            }
        })
        .collect();

    let format = if args.json { Format::Json } else { args.format };
    format::render(
        format,
        &hosts,
        args.template.as_deref(),
        args.user.as_deref(),
    )
}

/// Selects nodes, keeping the previous `members` while they rank well enough.
///
/// Without this hysteresis, random tie-breaking would change the file on every refresh.
fn select_sticky(
    service: &dyn Connection,
    query: &BestQuery,
    members: &mut Vec<String>,
) -> Result<BestResponse, Failure> {
    let response = select_nodes(
        service,
        &BestQuery {
            include_nodes: false,
            ..query.clone()
        },
    )?;
    let ranking = select_nodes(
        service,
        &BestQuery {
            n: BestQuery::N_MAX,
            include_nodes: false,
            ..query.clone()
        },
    )?
    .best;
    *members = peermon_api::choose_stably(members, &ranking, response.best.len());
    let best: Vec<_> = members
        .iter()
        .filter_map(|m| ranking.iter().find(|b| b.id == *m).cloned())
        .collect();
    let nodes = best
        .iter()
        .map(|b| service.call(&GetNode::new(&b.id)))
        .collect::<Result<_, _>>()?;
    Ok(BestResponse {
        best,
        nodes,
        ..response
    })
}

/// Writes an Open MPI hostfile from (host, slots) pairs, for `autompigen`.
pub(super) fn write_openmpi(
    path: &std::path::Path,
    hosts: &[(String, Option<u32>)],
) -> Result<(), Failure> {
    let line = |(host, slots): &(String, Option<u32>)| match slots {
        Some(n) => format!("{host} slots={n}\n"),
        None => format!("{host}\n"),
    };
    file::replace(path, &hosts.iter().map(line).collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::{Screen, capture};
    use crate::testing::FakeService;
    use clap::Parser;
    use peermon_api::ListClaims;

    #[derive(Parser)]
    struct TestCli {
        #[command(flatten)]
        args: Args,
    }

    fn list(line: &[&str]) -> Result<(String, String), String> {
        let line =
            TestCli::try_parse_from([&["hostfile"], line].concat()).map_err(|e| e.to_string())?;
        let (out, hints, result) = capture(Screen::PIPE, |o| {
            run(&line.args, &FakeService::five_nodes(), o)
        });
        result.map(|()| (out, hints)).map_err(|e| e.to_string())
    }

    #[test]
    fn renders_every_format() {
        let check = |line: &str, expected: &str| {
            let line: Vec<_> = ["-n", "2"].into_iter().chain(line.split(' ')).collect();
            assert_eq!(
                list(&line),
                Ok((expected.to_string(), String::new())),
                "{line:?}"
            );
        };

        check("--format openmpi", "here-2 slots=8\nhere-1 slots=8\n");
        check(
            "--format openmpi --slots 2",
            "here-2 slots=2\nhere-1 slots=2\n",
        );
        check("--format mpich --slots threads", "here-2:8\nhere-1:8\n");
        check("--format intel --slots gpus", "here-2:1\nhere-1:1\n");
        check(
            "--format openmpi --slots claim",
            "here-2 slots=1\nhere-1 slots=1\n",
        );
        check(
            "--format openmpi --slots claim --cpus 6",
            "here-2 slots=6\nhere-1 slots=6\n",
        );
        check("--format slurm-nodelist", "here-[1-2]\n");
        check("--format parallel", "8/here-2\n8/here-1\n");
        check("--format parallel -I", "8/127.0.0.1\n8/127.0.0.1\n");
        check("--format pdsh", "here-2\nhere-1\n");
        check("--format dask", "here-2\nhere-1\n");
        check("--format plain", "here-2\nhere-1\n");
        check(
            "--format template --template {name}:{address}\\t{slots}:{load.1}:{os.arch}:{zone}",
            "here-2:127.0.0.1\t8:0.6::here\nhere-1:127.0.0.1\t8:0.6::here\n",
        );
        let ray = "cluster_name: peermon\nprovider:\n  type: local\n  head_ip: \"here-2\"\n  \
                   worker_ips: [\"here-1\"]\nauth:\n  ssh_user: \"u\"\nmin_workers: \
                   1\nmax_workers: 1\n";
        check("--format ray --user u", ray);

        let json: serde_json::Value =
            serde_json::from_str(&list(&["--format", "json"]).expect("a list").0).expect("JSON");
        assert_eq!(
            (&json[0]["host"], &json[0]["slots"]),
            (&"here-2".into(), &8.into())
        );
        let json: serde_json::Value =
            serde_json::from_str(&list(&["--format", "ansible", "-I"]).expect("a list").0)
                .expect("JSON");
        assert_eq!(json["best"]["hosts"][0], "here-2");
        assert_eq!(
            json["_meta"]["hostvars"]["here-2"]["ansible_host"],
            "127.0.0.1"
        );
    }

    #[test]
    fn watched_file_is_stable_across_ties() {
        let args = TestCli::try_parse_from("hostfile -n 1 --format plain --watch 5 x".split(' '))
            .expect("valid arguments")
            .args;
        let mut members = Vec::new();
        let mut text = |service: &FakeService| {
            let mut text = String::new();
            let refresh = |o: &mut Output<'_>| {
                let (response, hosts) = select(&args, service, &mut members, o)?;
                text = render(&args, &response, hosts)?;
                Ok(())
            };
            capture(Screen::PIPE, refresh).2.expect("a list");
            text
        };

        assert_eq!(text(&FakeService::five_nodes()), "here-2\n");
        assert_eq!(text(&FakeService::reversed_ranking()), "here-2\n");
    }

    #[test]
    fn too_few_nodes_fail_unless_allowed() {
        let error = list(&["-n", "5"]).expect_err("too few");
        assert!(error.starts_with("only 2 of 5"), "{error}");
        let (_, hints) = list(&["-n", "5", "--allow-fewer"]).expect("a list");
        assert_eq!(
            hints,
            "Only 2 of 5 requested nodes are eligible; see `peermon best -n 5 --explain`.\n"
        );
    }

    #[test]
    fn invalid_options_are_rejected() {
        for (line, message) in [
            (&["--format", "template"][..], "--template"),
            (&["--format", "lam"], "possible values: openmpi, mpich"),
            (
                &["--slots", "0"],
                "cores, threads, gpus, claim or a number from 1",
            ),
            (
                &["--slots", "claim", "--no-claim"],
                "--slots claim cannot be used",
            ),
            (&["--watch", "5"], "requires a file"),
            (&["--watch", "0", "x"], "expected 1s to 86400s"),
            (
                &["--format", "template", "--template", "{name"],
                "unclosed brace before \"name\"",
            ),
            (
                &["--format", "template", "--template", "{nmae}"],
                "unknown metric nmae",
            ),
            (&["/nonexistent/hosts"], "cannot write /nonexistent/hosts"),
            (&["/"], "cannot write /"),
        ] {
            let error = list(line).expect_err(message);
            assert!(error.contains(message), "{line:?}: {error}");
        }
    }

    #[test]
    fn claims_are_kept_only_on_success() {
        for (line, claims) in [
            ("hostfile -n 2", 2),
            ("hostfile -n 2 /nonexistent/hosts", 0),
        ] {
            let service = FakeService::five_nodes();
            let args = TestCli::parse_from(line.split(' ')).args;
            let (_, _, result) = capture(Screen::PIPE, |o| run(&args, &service, o));
            assert_eq!(result.is_ok(), claims > 0, "{line}");
            assert_eq!(
                service.call(&ListClaims {}).expect("list claims").len(),
                claims
            );
        }
    }
}
