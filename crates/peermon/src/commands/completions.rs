//! Shell completion. The installed script calls back into `peermon` on each Tab press, so that
//! candidates can come from the running daemon.

use crate::cli::ConnectArgs;
use crate::connect::connect_with_timeout;
use crate::output::Output;
use crate::{Failure, group, sort};
use clap::{Arg, Command};
use clap_complete::env::Shells;
use clap_complete::{ArgValueCompleter, CompleteEnv, CompletionCandidate, Shell};
use peermon_api::{ConnectionExt, NodeView, NodesQuery};
use peermon_client::Client;
use peermon_history::api::StoredMetricsQuery;
use peermon_model::{Registry, names};
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::time::Duration;

/// Print a shell completion script
///
/// Completes commands and options, and the names of nodes, metrics, groups, labels and zones. Load
/// the script from your shell's startup file so that it always matches the installed version.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  source <(peermon completions bash)    # in ~/.bashrc
  source <(peermon completions zsh)     # in ~/.zshrc, after compinit
  peermon completions fish | source     # in ~/.config/fish/config.fish")]
pub(crate) struct Args {
    /// Shell to generate the script for
    shell: Shell,
}

/// Environment variable that marks a call from the completion script.
const COMPLETE_ENV: &str = "PEERMON_COMPLETE";
/// The shell is blocked during completion, so give up early on an unresponsive daemon.
const DAEMON_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) fn run(args: &Args, output: &mut Output<'_>) -> Result<(), Failure> {
    let shells = Shells::builtins();
    let shell = shells
        .completer(&args.shell.to_string())
        .ok_or_else(|| Failure::new(format!("{} is not supported", args.shell)))?;
    Ok(shell.write_registration(COMPLETE_ENV, "peermon", "peermon", "peermon", output.out)?)
}

/// If called by the completion script, prints the candidates and exits the process.
///
/// This modifies the environment, so it must run before any thread is started.
pub(crate) fn complete_if_requested(command: fn() -> Command) {
    CompleteEnv::with_factory(|| with_completers(command()))
        .var(COMPLETE_ENV)
        .complete();
}

/// What the daemon knows.
#[derive(Default)]
struct Known {
    nodes: Vec<NodeView>,
    stored_metrics: Vec<String>,
}

/// A kind of name that can be completed.
#[derive(Clone, Copy)]
enum Names {
    Nodes,
    NodesAndGroups,
    Groups,
    Labels,
    Zones,
    Series,
    Metrics,
    SortKeys,
}

impl Names {
    /// Infers the kind from the argument's value name, so that new options complete automatically.
    fn for_arg(arg: &Arg) -> Option<Names> {
        Some(match arg.get_value_names()?.first()?.as_str() {
            "NODE" => Names::Nodes,
            "SET" => Names::NodesAndGroups,
            "GROUP" => Names::Groups,
            "KEY[=VALUE]" => Names::Labels,
            "ZONE" => Names::Zones,
            "SELECTOR" | "QUERY" => Names::Series,
            "EXPR" => Names::Metrics,
            "COLUMN|METRIC" => Names::SortKeys,
            _ => return None,
        })
    }

    fn list(self, known: &Known) -> BTreeSet<String> {
        let nodes = &known.nodes;
        let mut names = BTreeSet::new();
        match self {
            Names::Nodes => names.extend(nodes.iter().map(|node| node.name.clone())),
            Names::NodesAndGroups => {
                names.extend(Names::Nodes.list(known));
                names.extend(Names::Groups.list(known).iter().map(|g| format!("@{g}")));
            }
            Names::Groups => {
                names.extend(group::BUILTIN_GROUPS.iter().map(|g| g.0.to_string()));
                names.extend(Names::Labels.list(known));
            }
            Names::Labels => names.extend(nodes.iter().flat_map(group::from_labels)),
            Names::Zones => names.extend(nodes.iter().map(|node| node.zone.clone())),
            Names::Series => {
                let lists = peermon_collector::metric_lists().chain([peermon_agent::EBPF_METRICS]);
                names.extend(Registry::new(lists).iter().map(|m| m.name.to_string()));
                names.extend(names::aliases().map(|(alias, _)| alias.into()));
                names.extend(known.stored_metrics.iter().cloned());
            }
            Names::Metrics => {
                names.extend(sort::builtin_metrics().map(String::from));
                names.extend(nodes.iter().flat_map(|node| node.vitals.keys().cloned()));
                names.extend(nodes.iter().flat_map(|node| node.facts.keys().cloned()));
            }
            Names::SortKeys => {
                names.extend(sort::column_names().map(String::from));
                names.extend(Names::Metrics.list(known));
            }
        }
        names
    }

    /// Completes the last name in `typed`, which may be an expression or a node set.
    fn complete(self, typed: &str, known: &Known) -> Vec<String> {
        let head = typed.trim_end_matches(|c: char| match self {
            Names::Metrics | Names::SortKeys => c.is_alphanumeric() || "._".contains(c),
            Names::NodesAndGroups => !",!&^".contains(c),
            _ => true,
        });
        let partial = &typed[head.len()..];

        self.list(known)
            .iter()
            .filter(|name| name.starts_with(partial) && is_shell_safe(name))
            .map(|name| format!("{head}{name}"))
            .collect()
    }
}

/// Returns whether `name` needs no quoting. Peers choose these names, and bash inserts them as is.
fn is_shell_safe(name: &str) -> bool {
    !name.starts_with('-')
        && name
            .chars()
            .all(|c| c.is_alphanumeric() || "._-=+@/".contains(c))
}

fn with_completers(command: Command) -> Command {
    command.mut_subcommands(with_completers).mut_args(|arg| {
        let Some(names) = Names::for_arg(&arg) else {
            return arg;
        };
        arg.add(ArgValueCompleter::new(move |typed: &OsStr| {
            // Built-in names still complete without a daemon.
            let known = fetch(names).unwrap_or_default();
            let candidates = names.complete(&typed.to_string_lossy(), &known);
            candidates
                .into_iter()
                .map(CompletionCandidate::new)
                .collect()
        }))
    })
}

/// Fetches what is needed to complete `names`.
fn fetch(names: Names) -> Result<Known, Failure> {
    let client = connect()?;
    let mut known = Known::default();
    match names {
        Names::Series => known.stored_metrics = client.call(&StoredMetricsQuery {})?,
        _ => known.nodes = client.call(&NodesQuery::default())?,
    }
    Ok(known)
}

/// Connects to the daemon, honouring `--api` and `--token-file` in the line being completed.
fn connect() -> Result<Client, Failure> {
    let value_of = |flag: &str| std::env::args_os().skip_while(|arg| arg != flag).nth(1);
    let connection = ConnectArgs {
        admin_key: None,
        ca_file: None,
        api: value_of("--api").and_then(|api| api.into_string().ok()),
        token_file: value_of("--token-file").map(Into::into),
    };
    connect_with_timeout(&connection, DAEMON_TIMEOUT)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::FakeService;

    fn known() -> Known {
        let nodes = FakeService::five_nodes().call(&NodesQuery::default());
        Known {
            nodes: nodes.expect("node list"),
            stored_metrics: vec!["http_requests_total".into()],
        }
    }

    #[test]
    fn completes_the_last_name() {
        for (names, typed, expected) in [
            (Names::Nodes, "here", "here-1 here-2"),
            (Names::NodesAndGroups, "here-1,@id", "here-1,@idle"),
            (Names::Groups, "ro", "room"),
            (Names::Zones, "", "here"),
            (Names::Series, "mem.tot", "mem.total"),
            (Names::Series, "node_load1", "node_load1 node_load15"),
            (Names::Series, "http", "http_requests_total"),
            (Names::Metrics, "load.1<1&&mem.tot", "load.1<1&&mem.total"),
            (Names::Metrics, "label.", "label.room"),
            (Names::SortKeys, "-fs.used", "-fs.used.max"),
        ] {
            assert_eq!(names.complete(typed, &known()).join(" "), expected);
        }
    }

    #[test]
    fn names_with_shell_syntax_are_not_offered() {
        let mut known = known();
        for (node, name) in known
            .nodes
            .iter_mut()
            .zip(["$(reboot)", "a;b", "-rf", "a\u{1b}"])
        {
            node.name = name.into();
        }
        assert_eq!(Names::Nodes.complete("", &known), ["機械"]);
    }
}
