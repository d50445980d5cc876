//! Checks every command against the conventions in `docs/cli.md`.

use super::compat::{AutoMpiGen, SmarterSsh};
use super::{Cli, grouped_command};
use clap::{Arg, Command, CommandFactory};
use std::collections::BTreeMap;

/// The flags of these commands configure daemons, and are named after the options.
const DAEMON_COMMANDS: [&str; 2] = ["daemon", "demo"];

/// Flags that differ from their namesakes, and the commands in which they do.
const EXCEPTIONS: &[(&str, &str)] = &[
    // Ranks by a resource, as in the original PeerMon.
    ("by", "best ssh run hostfile dns"),
    // A filter, whose value is optional.
    ("label", "best ssh run hostfile dns service"),
    // Also sorts by metrics.
    ("sort", "nodes"),
];

/// Calls `check` with the path, such as `alert add`, and the definition of each subcommand.
fn for_each_command(mut check: impl FnMut(&str, &Command)) {
    fn visit(parent: &Command, prefix: &str, check: &mut impl FnMut(&str, &Command)) {
        for command in parent.get_subcommands().filter(|c| c.get_name() != "help") {
            let path = format!("{prefix}{}", command.get_name());
            check(&path, command);
            visit(command, &format!("{path} "), check);
        }
    }

    let mut cli = Cli::command();
    // Propagates global options to subcommands.
    cli.build();
    visit(&cli, "", &mut check);
}

/// Calls `check` with the path, long name and definition of each flag that the conventions cover.
fn for_each_flag(mut check: impl FnMut(&str, &str, &Arg)) {
    for_each_command(|path, command| {
        let top = path.split(' ').next().unwrap_or(path);
        for arg in command.get_arguments() {
            let Some(long) = arg.get_long() else { continue };
            let is_exception = EXCEPTIONS.iter().any(|(flag, commands)| {
                *flag == long && commands.split(' ').any(|name| name == top)
            });
            if !is_exception && !DAEMON_COMMANDS.contains(&top) {
                check(path, long, arg);
            }
        }
    });
}

fn value_name(arg: &Arg) -> Option<String> {
    let names = arg
        .get_value_names()
        .filter(|_| arg.get_action().takes_values());
    Some(names?.first()?.to_string())
}

fn accepts(arg: &Arg, text: &str) -> bool {
    let value = Arg::new("value").value_parser(arg.get_value_parser().clone());
    let command = Command::new("test").arg(value);
    command.try_get_matches_from(["test", text]).is_ok()
}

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
    for_each_command(|path, command| {
        assert!(command.get_about().is_some(), "{path} has no description");
        let examples = command.get_after_help().map(ToString::to_string);
        let examples = examples.unwrap_or_default();
        assert!(examples.contains("Example"), "{path} has no example");
        // clap wraps long lines, which would break a copied example.
        let fits = examples.lines().all(|line| line.len() <= 80);
        assert!(fits, "{path} has an example wider than 80 columns");

        for arg in command.get_arguments().filter(|arg| !arg.is_hide_set()) {
            assert!(arg.get_help().is_some(), "{path} {arg} has no help");
        }
    });
}

#[test]
fn selection_headings_do_not_leak_into_other_options() {
    for_each_command(|path, command| {
        for arg in command.get_arguments() {
            if arg.is_positional() || arg.get_id() == "json" {
                assert_eq!(arg.get_help_heading(), None, "{path} {arg}");
            }
        }
    });
}

#[test]
fn every_command_that_prints_data_has_json() {
    // `ssh` and `enter` run another program, `daemon` has --log-format, and the rest print no data.
    const EXEMPT: &str = "ssh enter daemon push mount completions man";
    for_each_command(|path, command| {
        let has_json = command
            .get_arguments()
            .any(|a| a.get_long() == Some("json"));
        let is_exempt = EXEMPT.split(' ').any(|name| name == path);
        assert!(has_json || is_exempt, "{path} has no --json");
    });
}

#[test]
fn flags_with_the_same_name_have_the_same_form() {
    let mut first = BTreeMap::new();
    for_each_flag(|path, long, arg| {
        let form = (arg.get_short(), value_name(arg));
        let entry = first.entry(long.to_string());
        let (other, expected) = entry.or_insert((path.to_string(), form.clone()));
        assert_eq!(form, *expected, "--{long} of `{path}` and of `{other}`");
    });
}

#[test]
fn short_letter_stands_for_one_flag() {
    let mut first = BTreeMap::new();
    for_each_flag(|path, long, arg| {
        if let Some(short) = arg.get_short() {
            let expected = first.entry(short).or_insert(long.to_string());
            assert_eq!(long, expected, "-{short} of `{path}`");
        }
    });
}

#[test]
fn values_of_one_kind_have_one_syntax() {
    for_each_flag(|path, long, arg| {
        let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
        let follows_convention = match value_name(arg).as_deref() {
            Some("DURATION") => accepts(arg, "0.25m") && !accepts(arg, "03:00"),
            Some("TIME") => {
                ["at", "since", "until"].contains(&long)
                    && ["03:00", "2h"].iter().all(|time| accepts(arg, time))
                    && !accepts(arg, "25:00")
            }
            Some("SET") => long == "nodes" && help.starts_with("Node name, node set or group"),
            _ => true,
        };
        assert!(follows_convention, "--{long} of `{path}`");
    });
}
