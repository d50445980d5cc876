//! Checks every command against the conventions in `docs/reference/cli.md`.

use super::Cli;
use super::compat::{AutoMpiGen, SmarterSsh};
use super::help::{Listing, grouped_command};
use super::suggestions::VERBS;
use clap::{Arg, Command, CommandFactory};
use std::collections::BTreeMap;
use std::path::Path;

/// The most commands that `peermon --help` may list, so that a new user can read them all.
const EVERYDAY_MAX: usize = 24;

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
    // Also takes a time limit, because resources may never become free.
    ("wait", "run"),
];

/// Calls `check` with the path, such as `source add`, and the definition of each visible command.
fn for_each_command(mut check: impl FnMut(&str, &Command)) {
    fn visit(parent: &Command, prefix: &str, check: &mut impl FnMut(&str, &Command)) {
        for command in parent.get_subcommands().filter(|c| !c.is_hide_set()) {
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

/// Returns the names of the top-level commands that the help lists.
fn listed(listing: Listing) -> Vec<String> {
    let help = grouped_command(listing).render_help().to_string();
    let (commands, _) = help.split_once("Options:").expect("a list of options");
    let lines = commands.lines().filter_map(|line| line.strip_prefix("  "));
    let names = lines.filter_map(|line| line.split(' ').next());
    names
        .filter(|name| !name.is_empty())
        .map(String::from)
        .collect()
}

/// Calls `check` with the path and text of each file below `directory` that people read.
fn for_each_text_file(directory: &Path, check: &mut impl FnMut(&Path, &str)) {
    // The decisions describe the commands of their time.
    const SKIPPED: [&str; 5] = ["decisions", "node_modules", "target", "dist", "corpus"];
    for entry in directory.read_dir().expect("a directory").flatten() {
        let path = entry.path();
        if SKIPPED.iter().any(|name| entry.file_name() == *name) {
            continue;
        }
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            for_each_text_file(&path, check);
        } else if let Ok(text) = std::fs::read_to_string(&path) {
            check(&path, &text);
        }
    }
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
    let mut names = listed(Listing::All);
    names.sort();
    let cli = Cli::command();
    let visible = cli.get_subcommands().filter(|c| !c.is_hide_set());
    let mut expected = Vec::from_iter(visible.map(Command::get_name));
    expected.sort_unstable();
    assert_eq!(names, expected, "list each command once in help::GROUPS");
}

#[test]
fn help_lists_only_everyday_commands() {
    let names = listed(Listing::Everyday);
    assert!((1..=EVERYDAY_MAX).contains(&names.len()), "{names:?}");
}

#[test]
fn objects_are_managed_with_add_list_and_remove() {
    // `join` adds nodes, placement adds claims, and `config set` adds or replaces a value.
    const ADDED_OTHERWISE: [&str; 3] = ["nodes", "claims", "config"];

    for_each_command(|path, command| {
        let name = command.get_name();
        let is_synonym = VERBS.iter().any(|(_, others)| others.contains(&name))
            || name == "forget"
            || name.starts_with("un");
        // A rollout or a job is stopped, not removed.
        let is_stopped = ["update cancel", "job cancel"].contains(&path);
        // It installs daemons, which `nodes` lists.
        if path == "deploy" {
            return;
        }
        assert!(!is_synonym || is_stopped, "rename {path}");

        let has = |verb| command.find_subcommand(verb).is_some();
        if has("add") || has("remove") {
            let can_add = has("add") || ADDED_OTHERWISE.contains(&path);
            let is_complete = can_add && has("list") && has("remove");
            assert!(is_complete, "{path} needs add, list and remove");
            let has_default = !command.is_subcommand_required_set();
            assert!(has_default, "{path} needs a default subcommand");
        }
    });
}

#[test]
fn nodes_are_named_with_one_flag() {
    // `enter` runs a command in one node, and an acknowledgement is for one node's hardware.
    const ONE_NODE: [&str; 2] = ["enter", "fault acknowledge"];

    for_each_command(|path, command| {
        let flag = |long| command.get_arguments().find(|a| a.get_long() == Some(long));
        assert!(flag("node").is_none(), "{path} has --node; use --nodes");
        match flag("nodes") {
            Some(nodes) => {
                let form = (nodes.get_short(), value_name(nodes));
                assert_eq!(form, (Some('w'), Some("SET".into())), "--nodes of {path}");
            }
            None if ONE_NODE.contains(&path) => {}
            None => {
                let mut values = command.get_positionals().filter_map(value_name);
                let names_nodes = values.any(|name| name == "NODE" || name == "SET");
                assert!(!names_nodes, "{path} takes nodes, but not with --nodes");
            }
        }
    });
}

/// Returns the first word of `line` that should be a command, and is not.
fn unknown_command<'a>(root: &Command, line: &'a str) -> Option<&'a str> {
    let mut command = root;
    let is_word = |word: &&str| word.starts_with(|c: char| c.is_ascii_lowercase());
    for word in line.split(' ').take_while(is_word) {
        match command.find_subcommand(word) {
            Some(subcommand) => command = subcommand,
            None if command.get_positionals().next().is_some() => return None,
            None => return command.has_subcommands().then_some(word),
        }
    }
    None
}

#[test]
fn guides_and_messages_name_only_existing_commands() {
    // Signed messages start with `peermon` and one of these words. `main` takes the last before clap.
    const NOT_COMMANDS: [&str; 3] = ["request", "setting", peermon_supervisor::COMMAND];

    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let cli = Cli::command();
    let mut found = Vec::new();
    let mut check = |path: &Path, text: &str| {
        for start in ["`peermon ", "$ peermon ", "\n    peermon "] {
            for rest in text.split(start).skip(1) {
                let end = rest.find(|c: char| !c.is_ascii_alphanumeric() && !" -".contains(c));
                if let Some(word) = unknown_command(&cli, &rest[..end.unwrap_or(rest.len())])
                    && !NOT_COMMANDS.contains(&word)
                {
                    found.push(format!("{}: there is no command {word}", path.display()));
                }
            }
        }
    };

    for directory in ["clients", "crates", "docs", "packaging", "web/src"] {
        for_each_text_file(&root.join(directory), &mut check);
    }
    let readme = root.join("README.md");
    check(&readme, &std::fs::read_to_string(&readme).expect("README"));
    assert!(found.is_empty(), "{}", found.join("\n"));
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
    const EXEMPT: &str = "ssh enter daemon push mount completions help";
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
                    && ["03:00", "2h", "yesterday 22:00"]
                        .iter()
                        .all(|time| accepts(arg, time))
                    && !accepts(arg, "25:00")
            }
            Some("SET") => long == "nodes" && help.starts_with("Node name, node set or group"),
            _ => true,
        };
        assert!(follows_convention, "--{long} of `{path}`");
    });
}
