//! Argument parsing, global options and exit status.

use crate::Failure;
use crate::commands::Command;
use crate::commands::compat::{AutoMpiGen, SmarterSsh};
use crate::output::{Output, Screen, sanitise, wrap};
use clap::{CommandFactory, FromArgMatches, Parser};
use std::io::{self, BufWriter, Write};
use std::path::PathBuf;
use std::process::ExitCode;

/// The headings of `peermon --help`, and the commands under each.
const GROUPS: &[(&str, &str)] = &[
    ("Get started", "demo daemon invite join"),
    (
        "See what is happening",
        "nodes top show ps devices metrics watch wait groups zones",
    ),
    (
        "Find and explain problems",
        "why health alert path doctor status",
    ),
    ("Look at the past", "history events report sql"),
    (
        "Choose machines for work",
        "best ssh run hostfile claims dns",
    ),
    (
        "Collect and share more data",
        "push source targets service channel module mount enter",
    ),
    (
        "Administer the cluster",
        "members drain undrain revoke forget config settings key token whoami audit update",
    ),
    ("Get help", "completions man help"),
];

/// Peer-to-peer cluster monitoring and job placement
///
/// Run `peermon daemon` on every machine. The daemons exchange metrics, so each has a view of the
/// whole cluster that is about a second old. The other commands query the local daemon.
#[derive(Parser, Debug)]
#[command(
    name = "peermon",
    version,
    max_term_width = 100,
    arg_required_else_help = true
)]
#[command(after_help = "\
Examples:
  peermon demo                      # try a small cluster on this machine
  peermon daemon                    # run a node
  peermon nodes                     # list all nodes
  peermon top                       # monitor them interactively
  peermon why node-7                # explain why a node is slow or down
  peermon ssh                       # log in to the best node
  peermon run -n 4 -- uptime        # run a command on the best four")]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) connection: ConnectArgs,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// Returns the command line with its help grouped by [`GROUPS`], which clap cannot do itself.
fn grouped_command() -> clap::Command {
    // Building adds the `help` command.
    let mut command = Cli::command();
    command.build();
    let styles = command.get_styles();
    let (header, literal) = (styles.get_header(), styles.get_literal());

    let mut template = String::from("{about-with-newline}\n{usage-heading} {usage}\n");
    for (heading, names) in GROUPS {
        template += &format!("\n{header}{heading}:{header:#}\n");
        for found in names.split(' ').filter_map(|n| command.find_subcommand(n)) {
            let (name, about) = (
                found.get_name(),
                found.get_about().cloned().unwrap_or_default(),
            );
            template += &format!("  {literal}{name:<12}{literal:#} {about}\n");
        }
    }
    template += &format!("\n{header}Options:{header:#}\n{{options}}{{after-help}}");
    Cli::command().help_template(template)
}

/// Global options for connecting to the daemon.
#[derive(clap::Args, Clone, Debug, Default)]
pub(crate) struct ConnectArgs {
    /// Daemon to connect to: an HTTP or HTTPS URL, or a socket path [default: $PEERMON_API, or the
    /// local daemon]
    #[arg(
        long,
        global = true,
        value_name = "URL|SOCKET",
        help_heading = "Daemon"
    )]
    pub(crate) api: Option<String>,
    /// File containing the HTTP API token
    #[arg(long, global = true, value_name = "FILE", help_heading = "Daemon")]
    pub(crate) token_file: Option<PathBuf>,
    /// Certificate of an HTTPS daemon, or of its issuer [default: the system's authorities]
    #[arg(long, global = true, value_name = "FILE", help_heading = "Daemon")]
    pub(crate) ca_file: Option<PathBuf>,
}

/// The parsed command line. The name of the executable selects the syntax.
enum Invocation {
    Peermon(Cli),
    SmarterSsh(SmarterSsh),
    AutoMpiGen(AutoMpiGen),
}

impl Invocation {
    fn parse() -> Invocation {
        let name = std::env::args_os().next().map(PathBuf::from);
        match name
            .as_ref()
            .and_then(|n| n.file_name())
            .and_then(|n| n.to_str())
        {
            Some("smarterssh") => Invocation::SmarterSsh(SmarterSsh::parse()),
            Some("autompigen") => Invocation::AutoMpiGen(AutoMpiGen::parse()),
            _ => {
                let cli = Cli::from_arg_matches(&grouped_command().get_matches());
                Invocation::Peermon(cli.unwrap_or_else(|error| error.exit()))
            }
        }
    }

    fn name(&self) -> &'static str {
        match self {
            Invocation::Peermon(_) => "peermon",
            Invocation::SmarterSsh(_) => "smarterssh",
            Invocation::AutoMpiGen(_) => "autompigen",
        }
    }

    fn run(self, output: &mut Output<'_>) -> Result<(), Failure> {
        match self {
            Invocation::Peermon(cli) => cli.command.run(&cli.connection, output),
            Invocation::SmarterSsh(args) => args.run(output),
            Invocation::AutoMpiGen(args) => args.run(output),
        }
    }
}

/// Runs the command. Exits with 0 on success, 1 on failure and 2 on a usage error.
pub(crate) fn main() -> ExitCode {
    let invocation = Invocation::parse();
    let name = invocation.name();

    let (stdout, stderr) = (io::stdout(), io::stderr());
    let screen = Screen::detect(&stdout);
    let mut out = BufWriter::new(stdout);
    // Do not lock stderr: the daemon logs to it from other threads.
    let mut hints = stderr;
    let mut output = Output {
        out: &mut out,
        hints: &mut hints,
        screen,
    };

    let result = invocation.run(&mut output);
    let result = result.and_then(|()| Ok(out.flush()?));
    match result {
        Ok(()) | Err(Failure::OutputClosed) => ExitCode::SUCCESS,
        Err(e) => {
            // If these writes fail, the exit status still reports the error.
            out.flush().ok();
            let width = Screen::detect(&hints).width;
            let text = format!("{name}: {e}");
            let lines: Vec<_> = text
                .lines()
                .map(|line| wrap(&sanitise(line), width, 2))
                .collect();
            writeln!(hints, "{}", lines.join("\n")).ok();
            ExitCode::FAILURE
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn argument_definitions_are_valid() {
        Cli::command().debug_assert();
        SmarterSsh::command().debug_assert();
        AutoMpiGen::command().debug_assert();
    }

    #[test]
    fn every_command_is_in_one_group() {
        let help = grouped_command().render_help().to_string();
        for command in Cli::command().get_subcommands() {
            let name = command.get_name();
            let lines = help.matches(&format!("\n  {name} ")).count();
            assert_eq!(lines, 1, "list {name} once in GROUPS");
        }
    }

    #[test]
    fn every_command_has_help_and_an_example() {
        fn check(command: &clap::Command, path: &str) {
            let help = command.clone().render_long_help().to_string();
            assert!(help.contains("Example"), "{path} --help has no example");
            assert!(command.get_about().is_some(), "{path} has no description");

            let examples = command
                .get_after_help()
                .map(ToString::to_string)
                .unwrap_or_default();
            // clap wraps long lines, which would break a copied example.
            assert!(
                examples.lines().all(|l| l.len() <= 80),
                "{path} has an example wider than 80 columns"
            );

            for arg in command.get_arguments().filter(|arg| !arg.is_hide_set()) {
                assert!(
                    arg.get_help().is_some()
                        || ["help", "version"].contains(&arg.get_id().as_str()),
                    "{path} {} has no help",
                    arg.get_id()
                );
            }

            command
                .get_subcommands()
                .filter(|c| c.get_name() != "help")
                .for_each(|c| check(c, &format!("{path} {}", c.get_name())));
        }

        let mut cli = Cli::command();
        cli.build();
        check(&cli, "peermon");
    }

    #[test]
    fn selection_headings_do_not_leak_into_other_options() {
        for command in Cli::command().get_subcommands() {
            for arg in command.get_arguments() {
                if arg.is_positional() || arg.get_id() == "json" {
                    assert_eq!(arg.get_help_heading(), None, "{}", command.get_name());
                }
            }
        }
    }

    #[test]
    fn every_command_that_prints_data_has_json() {
        // `ssh` and `enter` exec another program, `daemon` has --log-format, and the rest print no
        // data.
        const EXEMPT: &[&str] = &[
            "ssh",
            "enter",
            "daemon",
            "push",
            "mount",
            "completions",
            "man",
            "help",
        ];
        fn check(command: &clap::Command, path: &str) {
            let has_json = command
                .get_arguments()
                .any(|a| a.get_long() == Some("json"));
            assert!(has_json, "{path} has no --json");
            command
                .get_subcommands()
                .filter(|c| c.get_name() != "help")
                .for_each(|c| check(c, &format!("{path} {}", c.get_name())));
        }

        let mut cli = Cli::command();
        // Propagates global options to subcommands.
        cli.build();
        let commands = cli
            .get_subcommands()
            .filter(|c| !EXEMPT.contains(&c.get_name()));
        commands.for_each(|c| check(c, c.get_name()));
    }
}
