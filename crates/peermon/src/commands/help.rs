//! The lists of commands in `peermon --help` and `peermon help --all`.

use super::{Cli, man, suggestions};
use crate::Failure;
use crate::output::Output;
use clap::CommandFactory;
use std::ffi::OsString;
use std::path::PathBuf;

/// Show the help of a command, list all commands, or write the manual
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon help --all
  peermon help alert rule add
  peermon help --man | man -l -
  peermon help --man /usr/local/share/man/man1")]
pub(crate) struct Args {
    /// Command, and its subcommands
    command: Vec<OsString>,
    /// List all commands, not only the everyday ones
    #[arg(long, short, conflicts_with = "command")]
    all: bool,
    /// Print the manual page peermon(1), or write one page per command to DIR
    #[arg(long, value_name = "DIR", conflicts_with_all = ["command", "all"])]
    man: Option<Option<PathBuf>>,
}

/// A heading in the list of commands.
pub(super) struct Group {
    heading: &'static str,
    /// The commands that `peermon --help` lists, with spaces between them.
    pub(super) everyday: &'static str,
    /// The commands that `peermon help --all` adds.
    others: &'static str,
}

pub(super) const GROUPS: &[Group] = &[
    Group {
        heading: "Get started",
        everyday: "demo deploy invite join",
        others: "daemon completions help",
    },
    Group {
        heading: "See what is happening",
        everyday: "nodes top ps workloads gpus watch",
        others: "metrics wait mount enter",
    },
    Group {
        heading: "Find and explain problems",
        everyday: "alert status why compare path",
        others: "fault",
    },
    Group {
        heading: "Look at the past",
        everyday: "query history events job",
        others: "report dashboard sql",
    },
    Group {
        heading: "Choose machines for work",
        everyday: "best ssh run drain",
        others: "hostfile claims dns service",
    },
    Group {
        heading: "Collect more data",
        everyday: "source",
        others: "import push module",
    },
    Group {
        heading: "Administer the cluster",
        everyday: "",
        others: "config access update",
    },
];

/// Which commands the help lists.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Listing {
    Everyday,
    All,
}

pub(crate) fn run(args: &Args, output: &mut Output<'_>) -> Result<(), Failure> {
    if let Some(dir) = &args.man {
        return man::run(dir.as_deref(), Cli::command(), output);
    }

    let listing = if args.all {
        Listing::All
    } else {
        Listing::Everyday
    };
    let line = [&["peermon".into()], &args.command[..], &["--help".into()]].concat();
    parse_or_exit(listing, &line);
    Err(Failure::new(
        "that is not a command; see `peermon help --all`",
    ))
}

/// Parses a command line, or prints the help or the error that it leads to, and exits.
pub(crate) fn parse_or_exit(listing: Listing, line: &[OsString]) -> clap::ArgMatches {
    let mut command = grouped_command(listing);
    let line = crate::cli::move_flags_behind_subcommands(&command, line);
    let matches = command
        .try_get_matches_from_mut(&line)
        .unwrap_or_else(|error| suggestions::add_to(error, &Cli::command(), &line).exit());
    crate::cli::check_repeated_keys(&command, &matches).unwrap_or_else(|error| error.exit());
    matches
}

/// Returns the command line with its help grouped by [`GROUPS`], which clap cannot do itself.
pub(crate) fn grouped_command(listing: Listing) -> clap::Command {
    let command = Cli::command();
    let header = command.get_styles().get_header();
    let literal = command.get_styles().get_literal();

    let mut template = String::from("{about-with-newline}\n{usage-heading} {usage}\n");
    for group in GROUPS {
        let mut names = Vec::from_iter(group.everyday.split_whitespace());
        if listing == Listing::All {
            names.extend(group.others.split_whitespace());
        }
        if !names.is_empty() {
            template += &format!("\n{header}{}:{header:#}\n", group.heading);
        }
        for found in names.iter().filter_map(|n| command.find_subcommand(n)) {
            let name = found.get_name();
            let about = found.get_about().cloned().unwrap_or_default();
            template += &format!("  {literal}{name:<12}{literal:#} {about}\n");
        }
    }
    if listing == Listing::Everyday {
        template +=
            "\n`peermon help --all` lists the other commands, such as those for administration.\n";
    }
    template += &format!("\n{header}Options:{header:#}\n{{options}}{{after-help}}");
    command.help_template(template)
}
