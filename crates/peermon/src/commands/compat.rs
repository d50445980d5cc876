//! Compatibility with the original PeerMon's `smarterssh` and `autompigen` tools.
//!
//! These parsers are used when the executable is invoked through a link with one of those names.

use super::{hostfile, ssh};
use crate::Failure;
use crate::claiming::ClaimArgs;
use crate::cli::ConnectArgs;
use crate::connect::connect;
use crate::hosts::select_with_hosts;
use crate::output::{Cell, Column, Output, Table, number};
use crate::selection::{parse_count, select_nodes};
use clap::Parser;
use peermon_api::{BestQuery, BestResponse, Connection, FactValue, NodeView, RankBy};
use std::ffi::OsString;
use std::path::{Path, PathBuf};

/// Log in to the node with the least load and the most memory.
#[derive(Parser, Debug)]
#[command(name = "smarterssh", version, max_term_width = 100)]
#[command(
    after_help = "Examples:\n  smarterssh\n  smarterssh -m -- uptime\n  smarterssh -i -n 5 -v"
)]
pub(crate) struct SmarterSsh {
    #[command(flatten)]
    common: CommonArgs,
    /// Number of nodes to list
    #[arg(short, value_name = "N", value_parser = parse_count)]
    n: Option<usize>,
    /// List the nodes and exit
    #[arg(short, long)]
    info: bool,
    /// Arguments passed to ssh after the host name
    #[arg(
        value_name = "SSH ARGUMENTS",
        trailing_var_arg = true,
        allow_hyphen_values = true
    )]
    ssh_args: Vec<OsString>,
}

/// Write an Open MPI hostfile of the nodes with the least load and the most memory.
#[derive(Parser, Debug)]
#[command(name = "autompigen", version, max_term_width = 100)]
#[command(
    after_help = "Examples:\n  autompigen -n 4 hosts\n  autompigen -n 32 -q -x hosts\n  \
                  autompigen -n 4 -s 2 hosts"
)]
pub(crate) struct AutoMpiGen {
    #[command(flatten)]
    common: CommonArgs,
    /// File to write
    #[arg(value_name = "HOSTFILE")]
    file: Option<PathBuf>,
    /// Number of nodes, or of CPUs with -x
    #[arg(short, value_name = "N", default_value_t = 1, value_parser = parse_count)]
    n: usize,
    /// Slots per node
    #[arg(
        short,
        long,
        value_name = "SLOTS",
        value_parser = clap::value_parser!(u32).range(1..),
        conflicts_with = "quantify"
    )]
    slots: Option<u32>,
    /// Use one slot per CPU
    #[arg(short, long)]
    quantify: bool,
    /// Read -n as a number of CPUs
    #[arg(short = 'x', requires = "quantify")]
    cpus: bool,
    /// List the nodes and exit
    #[arg(short, long)]
    info: bool,
}

/// The original tools' default for `--cpu-delta`.
const CPU_DELTA: f64 = 0.1;

/// Options shared by both tools.
#[derive(clap::Args, Debug)]
struct CommonArgs {
    /// Rank by CPU load only
    #[arg(short, long, conflicts_with_all = ["mem", "random"])]
    cpu: bool,
    /// Rank by available memory only
    #[arg(short, long, conflicts_with = "random")]
    mem: bool,
    /// Select nodes at random
    #[arg(short, long)]
    random: bool,
    /// Ignore differences in load per CPU below this
    #[arg(long, value_name = "LOAD", default_value_t = CPU_DELTA)]
    cpu_delta: f64,
    /// Ignore differences in available memory below this [default: 1GB; 100MB for hostfiles]
    #[arg(long, value_name = "SIZE", value_parser = crate::output::parse_bytes)]
    mem_delta: Option<f64>,
    /// Print a table: name, CPU load, available memory in kB, logical CPUs
    #[arg(short, long)]
    verbose: bool,
    /// Use addresses instead of names
    #[arg(short = 'I', long = "IP")]
    addresses: bool,
    /// HTTP port of the local daemon
    #[arg(short, long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    port: Option<u16>,
}

/// Default `--mem-delta` of `autompigen`, in bytes.
const HOSTFILE_MEM_DELTA: f64 = 1e8;

impl CommonArgs {
    fn connection(&self) -> ConnectArgs {
        ConnectArgs {
            admin_key: None,
            ca_file: None,
            api: self.port.map(|p| format!("http://127.0.0.1:{p}")),
            token_file: None,
        }
    }

    fn query(&self, n: usize, mem_delta: f64) -> BestQuery {
        let by = match (self.cpu, self.mem) {
            (true, _) => RankBy::Cpu,
            (_, true) => RankBy::Mem,
            _ => RankBy::Both,
        };
        // A constant score makes all nodes tie, and ties are broken randomly.
        let order = if self.random {
            vec!["0".to_string()]
        } else {
            Vec::new()
        };
        let mem_delta = self.mem_delta.unwrap_or(mem_delta);
        BestQuery {
            n,
            by,
            cpu_delta: self.cpu_delta,
            mem_delta,
            order,
            include_nodes: true,
            ..BestQuery::default()
        }
    }

    fn select(
        &self,
        service: &dyn Connection,
        query: &BestQuery,
    ) -> Result<(BestResponse, Vec<String>), Failure> {
        select_with_hosts(service, query, self.addresses, |query| {
            select_nodes(service, query)
        })
    }

    fn list(
        &self,
        hosts: &[String],
        response: &BestResponse,
        output: &mut Output<'_>,
    ) -> Result<(), Failure> {
        if !self.verbose {
            return hosts.iter().try_for_each(|h| output.line(h));
        }

        let mut table = Table::new(&[
            Column::text(if self.addresses { "IP" } else { "NAME" }, 255),
            Column::number("CPU LOAD", 255),
            Column::number("FREE MEM (KB)", 255),
            Column::number("CPUS", 255),
        ]);
        for (host, node) in hosts.iter().zip(&response.nodes) {
            let vital = |name: &str| node.vitals.get(name).copied();
            table.row(vec![
                Cell::new(host),
                Cell::optional(vital("load.1"), number),
                Cell::optional(vital("mem.available"), |b| format!("{:.0}", b / 1000.0)),
                Cell::optional(cpu_count(node), |c| c.to_string()),
            ]);
        }
        table.print(output.out, output.screen)
    }
}

fn cpu_count(node: &NodeView) -> Option<u32> {
    match node.facts.get("cpu.threads") {
        Some(FactValue::Number(n)) if *n >= 1.0 => Some(*n as u32),
        _ => None,
    }
}

impl SmarterSsh {
    pub(crate) fn run(&self, output: &mut Output<'_>) -> Result<(), Failure> {
        self.run_with(&connect(&self.common.connection())?, output)
    }

    fn run_with(&self, service: &dyn Connection, output: &mut Output<'_>) -> Result<(), Failure> {
        let query = self
            .common
            .query(self.n.unwrap_or(1), BestQuery::default().mem_delta);
        if self.info || self.n.is_some() || self.common.verbose {
            let (response, hosts) = self.common.select(service, &query)?;
            return self.common.list(&hosts, &response, output);
        }

        let login = ssh::Login {
            service,
            query,
            claiming: &ClaimArgs {
                claim: None,
                no_claim: true,
            },
            use_addresses: self.common.addresses,
            prints_host: true,
        };
        login.ssh(&self.ssh_args, output)
    }
}

impl AutoMpiGen {
    pub(crate) fn run(&self, output: &mut Output<'_>) -> Result<(), Failure> {
        self.run_with(&connect(&self.common.connection())?, output)
    }

    fn run_with(&self, service: &dyn Connection, output: &mut Output<'_>) -> Result<(), Failure> {
        let n = if self.cpus { BestQuery::N_MAX } else { self.n };
        let (mut response, mut hosts) = self
            .common
            .select(service, &self.common.query(n, HOSTFILE_MEM_DELTA))?;

        if self.cpus {
            let mut found = 0;
            let mut taken = 0;
            while taken < response.nodes.len() && found < self.n {
                found += cpu_count(&response.nodes[taken]).unwrap_or(1) as usize;
                taken += 1;
            }
            response.best.truncate(taken);
            response.nodes.truncate(taken);
            hosts.truncate(taken);
            if found < self.n {
                output.hint(&format!(
                    "The {taken} eligible nodes have only {found} of {} requested CPUs.",
                    self.n
                ))?;
            }
        } else if response.best.len() < self.n {
            output.hint(&format!(
                "Only {} of {} requested nodes are eligible.",
                response.best.len(),
                self.n
            ))?;
        }

        if self.common.verbose || self.info {
            self.common.list(&hosts, &response, output)?;
        }
        match &self.file {
            _ if self.info => Ok(()),
            Some(file) => self.write(hosts, file, &response),
            None if self.common.verbose => Ok(()),
            None => Err(Failure::new(
                "missing hostfile; use `autompigen -n 4 hosts`, or -i to list the nodes",
            )),
        }
    }

    fn write(
        &self,
        hosts: Vec<String>,
        file: &Path,
        response: &BestResponse,
    ) -> Result<(), Failure> {
        let slots = |node| {
            if self.quantify {
                Some(cpu_count(node).unwrap_or(1))
            } else {
                self.slots
            }
        };
        let lines: Vec<_> = hosts
            .into_iter()
            .zip(&response.nodes)
            .map(|(host, node)| (host, slots(node)))
            .collect();
        hostfile::write_openmpi(file, &lines)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::{Screen, capture};
    use crate::testing::FakeService;

    fn ssh(line: &str) -> String {
        let args = SmarterSsh::try_parse_from(line.split(' ')).unwrap_or_else(|e| panic!("{e}"));
        let (out, _, result) = capture(Screen::PIPE, |o| {
            args.run_with(&FakeService::five_nodes(), o)
        });
        result.map_or_else(|e| e.to_string(), |()| out)
    }

    #[test]
    fn smarterssh_lists_and_exits() {
        assert_eq!(ssh("smarterssh -i"), "here-2\n");
        assert_eq!(ssh("smarterssh -n 2 -I"), "127.0.0.1\n127.0.0.1\n");
        let table = "\
NAME    CPU_LOAD  FREE_MEM_(KB)  CPUS
here-2      0.60       25877178     8
";
        assert_eq!(ssh("smarterssh --verbose"), table);
    }

    #[test]
    fn flags_match_the_original_tools() {
        let query = |line: &str| {
            let args =
                SmarterSsh::try_parse_from(line.split(' ')).unwrap_or_else(|e| panic!("{e}"));
            (
                args.common.query(1, 1e9),
                args.common.connection().api,
                args.ssh_args,
            )
        };
        let (q, api, ssh_args) = query("smarterssh -c -p 1981 -- -X uptime");
        assert_eq!(
            (q.by, api.as_deref(), ssh_args.len()),
            (RankBy::Cpu, Some("http://127.0.0.1:1981"), 2)
        );
        assert_eq!(query("smarterssh --mem").0.by, RankBy::Mem);
        assert_eq!(query("smarterssh -r").0.order, ["0"]);

        for invalid in ["smarterssh -c -m", "smarterssh -n 0", "smarterssh -p 0"] {
            assert!(
                SmarterSsh::try_parse_from(invalid.split(' ')).is_err(),
                "{invalid}"
            );
        }
        for invalid in ["autompigen -q -s 2 f", "autompigen -x f", "autompigen -n"] {
            assert!(
                AutoMpiGen::try_parse_from(invalid.split(' ')).is_err(),
                "{invalid}"
            );
        }
    }

    #[test]
    fn autompigen_writes_hostfiles() {
        let dir = peermon_testbed::TestDir::new().expect("a directory");
        let file = dir.path().join("hosts");
        let check = |line: &str, expected: &str, hint: &str| {
            let args =
                AutoMpiGen::try_parse_from(line.split(' ').chain([file.to_str().expect("a path")]));
            let args = args.unwrap_or_else(|e| panic!("{e}"));
            let (_, hints, result) = capture(Screen::PIPE, |o| {
                args.run_with(&FakeService::five_nodes(), o)
            });
            result.unwrap_or_else(|e| panic!("{e}"));
            assert_eq!(
                (
                    std::fs::read_to_string(&file).expect("written"),
                    hints.trim_end()
                ),
                (expected.to_string(), hint),
                "{line}"
            );
        };

        check("autompigen", "here-2\n", "");
        check(
            "autompigen -n 2 -s 3",
            "here-2 slots=3\nhere-1 slots=3\n",
            "",
        );
        check(
            "autompigen -n 9 -q",
            "here-2 slots=8\nhere-1 slots=8\n",
            "Only 2 of 9 requested nodes are eligible.",
        );
        check("autompigen -n 8 -q -x", "here-2 slots=8\n", "");
        check(
            "autompigen -n 9 -q -x -I",
            "127.0.0.1 slots=8\n127.0.0.1 slots=8\n",
            "",
        );
        check(
            "autompigen -n 20 -q -x",
            "here-2 slots=8\nhere-1 slots=8\n",
            "The 2 eligible nodes have only 16 of 20 requested CPUs.",
        );
    }
}
