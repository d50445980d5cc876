//! Compares peermon with chitchat and Serf. Run it with `make bench-comparisons`; the README
//! describes the method.

mod chitchat;
mod contest;
mod network;
mod records;
mod serf;

use anyhow::{Context, Result, bail, ensure};
use contest::{CONTESTANTS, Contestant};
use peermon_bench::figures::{self, Figures};
use peermon_bench::table;
use peermon_testbed::{Family, Host, Testbed, find};
use std::path::{Path, PathBuf};
use std::process::{ExitCode, Stdio};
use std::time::Duration;

const USAGE: &str = "usage: peermon-comparisons [OPTIONS]\n\n  --peermon FILE  Binary to measure \
                     [default: target/release/peermon]\n  --nodes LIST    Cluster sizes, 5 to \
                     1000 [default: 50,100,200]\n  --seconds N     Duration of each measurement \
                     [default: 20]\n  --only LIST     Systems: peermon, chitchat, chitchat-0.25s, \
                     serf [default: all installed]";

/// The internal subcommand that measures one system inside a network namespace.
const ONE: &str = "worker";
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
    only: Vec<&'static Contestant>,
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
    let words: Vec<String> = std::env::args().skip(1).collect();
    if let [one, name, peermon, nodes, seconds] = words.as_slice()
        && one == ONE
    {
        let length = Duration::from_secs(seconds.parse().context("seconds")?);
        let figures = contest::find(name)?.run(
            Path::new(peermon),
            nodes.parse().context("nodes")?,
            length,
        )?;
        print!("{}", figures.lines());
        return Ok(());
    }

    let options = options(&words)?;
    if let Err(why) = Testbed::available() {
        bail!("this benchmark needs network namespaces: {why}");
    }

    let here: Vec<&Contestant> = options
        .only
        .iter()
        .copied()
        .filter(|c| is_here(c))
        .collect();
    println!(
        "means per node over {} s; three nodes are killed in turn",
        options.seconds
    );
    for nodes in &options.nodes {
        let mut all = Vec::new();
        for c in &here {
            eprintln!("{nodes} x {} ...", c.name);
            let figures = in_namespace(c, &options, *nodes);
            // A system that fails gets an empty column.
            all.push(figures.unwrap_or_else(|e| {
                eprintln!("{nodes} x {}: {e:#}", c.name);
                Figures::default()
            }));
        }
        report(*nodes, &here, &all);
    }
    Ok(())
}

fn report(nodes: usize, who: &[&Contestant], all: &[Figures]) {
    let title = format!("{nodes} nodes");
    let heads: Vec<&str> = std::iter::once(&*title)
        .chain(who.iter().map(|c| c.name))
        .collect();
    let found = figures::ALL
        .iter()
        .filter(|f| all.iter().any(|a| a.value(f.key).is_some()));
    let rows: Vec<Vec<String>> = found
        .map(|f| {
            std::iter::once(f.label.to_string())
                .chain(all.iter().map(|a| a.show(f)))
                .collect()
        })
        .collect();
    println!();
    table::print(&heads, &rows);
}

fn options(words: &[String]) -> Result<Options> {
    let (mut peermon, mut nodes, mut seconds) = (
        PathBuf::from("target/release/peermon"),
        vec![50, 100, 200],
        20,
    );
    let mut only: Vec<&Contestant> = CONTESTANTS.iter().collect();
    let mut words = words.iter();
    while let Some(word) = words.next() {
        let value = words
            .next()
            .with_context(|| format!("{word} needs a value\n{USAGE}"))?;
        let number = |text: &str| {
            text.parse::<usize>()
                .with_context(|| format!("{word} {text:?} is not a number"))
        };
        match word.as_str() {
            "--peermon" => peermon = value.into(),
            "--nodes" => nodes = value.split(',').map(number).collect::<Result<_>>()?,
            "--seconds" => seconds = number(value)? as u64,
            "--only" => only = value.split(',').map(contest::find).collect::<Result<_>>()?,
            _ => bail!("unknown option {word}\n{USAGE}"),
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

fn is_here(c: &Contestant) -> bool {
    match c.program.map(find) {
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
fn in_namespace(c: &Contestant, options: &Options, nodes: usize) -> Result<Figures> {
    let bed = Testbed::new(1, Family::Both)?;
    let host: &Host = bed.hosts().first().context("the testbed has no host")?;
    host.run(&["ip", "link", "set", "lo", "mtu", MTU])?;

    let me = std::env::current_exe().context("locating the benchmark binary")?;
    let mut command = host.command(me);
    command
        .args([ONE, c.name])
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
    fn wrong_options_are_named() {
        for (line, complaint) in [
            ("--nodes", "--nodes needs a value"),
            ("--nodes ten", "\"ten\" is not a number"),
            ("--nodes 50,4", "--nodes 4: must be from 5 to 1000"),
            ("--seconds 0", "must be positive"),
            ("--only consul", "unknown system \"consul\""),
            ("--speed 1", "unknown option --speed"),
            ("--peermon /nowhere/peermon", "build it with"),
        ] {
            let words: Vec<String> = line.split(' ').map(str::to_string).collect();
            let said = options(&words)
                .err()
                .map(|e| format!("{e:#}"))
                .unwrap_or_default();
            assert!(said.contains(complaint), "{line}: {said}");
        }
    }
}
