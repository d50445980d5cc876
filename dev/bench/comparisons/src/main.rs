//! Compares peermon with chitchat and Serf. Run it with `make bench NAME=comparisons`; the README
//! describes the method.

mod chitchat;
mod network;
mod records;
mod serf;
mod systems;
mod timing;

use anyhow::{Context, Result, bail, ensure};
use peermon_bench::figures::{self, Figures};
use peermon_bench::table;
use peermon_testbed::{Family, Host, Testbed, find_program};
use std::path::{Path, PathBuf};
use std::process::{ExitCode, Stdio};
use std::time::Duration;
use systems::{SYSTEMS, System};

const USAGE: &str = "\
usage: peermon-comparisons [OPTIONS]

  --peermon FILE  Binary to measure [default: target/release/peermon]
  --nodes LIST    Cluster sizes, 5 to 1000 [default: 50,100,200]
  --seconds N     Duration of each measurement [default: 20]
  --only LIST     Systems: peermon, chitchat, chitchat-0.25s, serf [default: all installed]";

/// The internal subcommand that measures one system inside a network namespace.
const WORKER: &str = "worker";
/// The Ethernet MTU, so that large datagrams are fragmented as on a real network.
const MTU: &str = "1500";
/// Two seeds and three nodes to crash.
const NODES_MIN: usize = 5;
const NODES_MAX: usize = 1000;

/// Command-line options.
struct Options {
    peermon: PathBuf,
    nodes: Vec<usize>,
    seconds: u64,
    only: Vec<&'static System>,
}

fn main() -> ExitCode {
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(e) => {
            eprintln!("peermon-comparisons: {e:#}");
            ExitCode::FAILURE
        }
    }
}

fn run() -> Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    if let [subcommand, name, peermon, nodes, seconds] = args.as_slice()
        && subcommand == WORKER
    {
        let duration = Duration::from_secs(seconds.parse().context("seconds")?);
        let figures = systems::find(name)?.run(
            Path::new(peermon),
            nodes.parse().context("nodes")?,
            duration,
        )?;
        print!("{}", figures.to_lines());
        return Ok(());
    }

    let options = options(&args)?;
    if let Err(reason) = Testbed::available() {
        bail!("this benchmark needs network namespaces: {reason}");
    }

    let installed: Vec<&System> = options
        .only
        .iter()
        .copied()
        .filter(|c| is_installed(c))
        .collect();
    println!(
        "means per node over {} s; three nodes are killed in turn",
        options.seconds
    );
    for nodes in &options.nodes {
        let mut all = Vec::new();
        for c in &installed {
            eprintln!("{nodes} x {} ...", c.name);
            let figures = in_namespace(c, &options, *nodes);
            // A system that fails gets an empty column.
            all.push(figures.unwrap_or_else(|e| {
                eprintln!("{nodes} x {}: {e:#}", c.name);
                Figures::default()
            }));
        }
        report(*nodes, &installed, &all);
    }
    Ok(())
}

fn report(nodes: usize, systems: &[&System], all: &[Figures]) {
    let title = format!("{nodes} nodes");
    let headers: Vec<&str> = std::iter::once(&*title)
        .chain(systems.iter().map(|c| c.name))
        .collect();
    let found = figures::ALL
        .iter()
        .filter(|f| all.iter().any(|a| a.value(f.key).is_some()));
    let rows: Vec<Vec<String>> = found
        .map(|f| {
            std::iter::once(f.label.to_string())
                .chain(all.iter().map(|a| a.format(f)))
                .collect()
        })
        .collect();
    println!();
    table::print(&headers, &rows);
}

fn options(args: &[String]) -> Result<Options> {
    let mut peermon = PathBuf::from("target/release/peermon");
    let mut nodes = vec![50, 100, 200];
    let mut seconds = 20;
    let mut only: Vec<&System> = SYSTEMS.iter().collect();
    let mut args = args.iter();
    while let Some(arg) = args.next() {
        let value = args
            .next()
            .with_context(|| format!("{arg} needs a value\n{USAGE}"))?;
        let number = |text: &str| {
            text.parse::<usize>()
                .with_context(|| format!("{arg} {text:?} is not a number"))
        };
        match arg.as_str() {
            "--peermon" => peermon = value.into(),
            "--nodes" => nodes = value.split(',').map(number).collect::<Result<_>>()?,
            "--seconds" => seconds = number(value)? as u64,
            "--only" => only = value.split(',').map(systems::find).collect::<Result<_>>()?,
            _ => bail!("unknown option {arg}\n{USAGE}"),
        }
    }

    for n in &nodes {
        ensure!(
            (NODES_MIN..=NODES_MAX).contains(n),
            "--nodes {n}: must be from {NODES_MIN} to {NODES_MAX}"
        );
    }
    ensure!(seconds > 0, "--seconds must be positive");
    let peermon = peermon
        .canonicalize()
        .with_context(|| format!("{}: build it with `make build`", peermon.display()))?;
    Ok(Options {
        peermon,
        nodes,
        seconds,
        only,
    })
}

fn is_installed(c: &System) -> bool {
    match c.program.map(find_program) {
        Some(Err(e)) => {
            eprintln!(
                "skipping {}: {e:#}; install it with `apt-get install {}`",
                c.name,
                c.program.unwrap_or_default()
            );
            false
        }
        _ => true,
    }
}

/// Measures one system in a child process with its own network namespace.
fn in_namespace(c: &System, options: &Options, nodes: usize) -> Result<Figures> {
    let testbed = Testbed::new(1, Family::Both)?;
    let host: &Host = testbed.hosts().first().context("the testbed has no host")?;
    host.run(&["ip", "link", "set", "lo", "mtu", MTU])?;

    let binary = std::env::current_exe().context("locating the benchmark binary")?;
    let mut command = host.command(binary);
    command
        .args([WORKER, c.name])
        .arg(&options.peermon)
        .args([nodes.to_string(), options.seconds.to_string()]);
    let out = command
        .stderr(Stdio::inherit())
        .output()
        .context("starting the worker")?;
    ensure!(out.status.success(), "the worker failed: {}", out.status);
    Figures::parse(&String::from_utf8(out.stdout).context("decoding the worker's output")?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_options_are_reported() {
        for (line, expected) in [
            ("--nodes", "--nodes needs a value"),
            ("--nodes ten", "\"ten\" is not a number"),
            ("--nodes 50,4", "--nodes 4: must be from 5 to 1000"),
            ("--seconds 0", "must be positive"),
            ("--only consul", "unknown system \"consul\""),
            ("--speed 1", "unknown option --speed"),
            ("--peermon /nowhere/peermon", "build it with"),
        ] {
            let args: Vec<String> = line.split(' ').map(str::to_string).collect();
            let error = options(&args)
                .err()
                .map(|e| format!("{e:#}"))
                .unwrap_or_default();
            assert!(error.contains(expected), "{line}: {error}");
        }
    }
}
