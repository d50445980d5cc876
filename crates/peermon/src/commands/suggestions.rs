//! Suggests commands for a word that is not one, such as `status --doctor` for `doctor`.
//!
//! clap suggests only similar spellings among the commands of one level.

use clap::Command;
use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue, Error, ErrorKind};
use std::ffi::OsString;

/// A word that many commands have, such as `list`, says too little to suggest any of them.
const SUGGESTIONS_MAX: usize = 3;

/// The verbs that manage objects, and what other programs call them.
pub(super) const VERBS: [(&str, &[&str]); 3] = [
    ("add", &["create", "deploy", "new", "register"]),
    ("list", &["get", "ls"]),
    (
        "remove",
        &[
            "cancel",
            "clear",
            "delete",
            "deregister",
            "revoke",
            "rm",
            "unset",
        ],
    ),
];

/// Terms from the guides that no command or flag is named after.
const TERMS: [(&str, &str); 7] = [
    ("forget", "nodes remove"),
    ("man", "help --man"),
    ("settings", "config"),
    ("show", "status --info"),
    ("undrain", "drain remove"),
    ("unsilence", "alert silence remove"),
    ("whoami", "access"),
];

/// Adds suggestions to an error that `root` returned for `args`, if it is about an unknown command.
pub(crate) fn add_to(mut error: Error, root: &Command, args: &[OsString]) -> Error {
    let Some(word) = unknown_word(&error) else {
        return error;
    };
    let suggestions = suggest(root, args, word);
    if suggestions.is_empty() {
        return error;
    }

    let literal = root.get_styles().get_valid();
    let tips = suggestions
        .iter()
        .map(|line| StyledStr::from(format!("did you mean '{literal}{line}{literal:#}'?")));
    error.insert(
        ContextKind::Suggested,
        ContextValue::StyledStrs(tips.collect()),
    );
    error.remove(ContextKind::SuggestedSubcommand);
    error
}

fn unknown_word(error: &Error) -> Option<&str> {
    let context = match error.kind() {
        ErrorKind::InvalidSubcommand => ContextKind::InvalidSubcommand,
        ErrorKind::UnknownArgument => ContextKind::InvalidArg,
        _ => return None,
    };
    match error.get(context)? {
        ContextValue::String(word) if !word.starts_with('-') => Some(word),
        _ => None,
    }
}

/// Returns the command lines that `word` in `args` may stand for.
fn suggest(root: &Command, args: &[OsString], word: &str) -> Vec<String> {
    let mut parent = root;
    let mut path = root.get_name().to_string();
    for arg in args.iter().take_while(|arg| *arg != word) {
        if let Some(command) = parent.find_subcommand(arg) {
            parent = command;
            path = format!("{path} {}", command.get_name());
        }
    }

    if let Some((_, command)) = TERMS.iter().find(|(term, _)| *term == word) {
        let line = format!("{} {command}", root.get_name());
        return Vec::from_iter(line.starts_with(&path).then_some(line));
    }

    let mut found = search(parent, &path, word);
    if found.is_empty()
        && let Some((verb, _)) = VERBS.iter().find(|(_, others)| others.contains(&word))
    {
        found = search(parent, &path, verb);
    }
    if found.len() > SUGGESTIONS_MAX {
        found.clear();
    }
    found
}

/// Returns the commands and flags named `word` or its singular that are nearest below `parent`.
fn search(parent: &Command, path: &str, word: &str) -> Vec<String> {
    let names = [word, word.strip_suffix('s').unwrap_or(word)];
    let mut level = vec![(parent, path.to_string())];
    while !level.is_empty() {
        let mut children = Vec::new();
        let mut commands = Vec::new();
        let mut flags = Vec::new();
        for (command, path) in level {
            for child in command.get_subcommands().filter(|c| !c.is_hide_set()) {
                let path = format!("{path} {}", child.get_name());
                if names.contains(&child.get_name()) {
                    commands.push(path.clone());
                }
                children.push((child, path));
            }
            if has_flag(command, word) {
                flags.push(format!("{path} --{word}"));
            }
        }

        commands.extend(flags);
        if !commands.is_empty() {
            return commands;
        }
        level = children;
    }
    Vec::new()
}

fn has_flag(command: &Command, name: &str) -> bool {
    command
        .get_arguments()
        .any(|arg| arg.get_long() == Some(name) && !arg.get_action().takes_values())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::Cli;
    use clap::CommandFactory;

    fn error(line: &str) -> Error {
        let args = Vec::from_iter(format!("peermon {line}").split(' ').map(OsString::from));
        let error = Cli::command().try_get_matches_from(&args).expect_err(line);
        add_to(error, &Cli::command(), &args)
    }

    #[test]
    fn other_words_for_a_command_suggest_it() {
        for (line, expected) in [
            ("doctor", "status --doctor"),
            ("--api x health n1", "status --health"),
            ("members", "nodes --members"),
            ("audit", "events --audit"),
            ("revoke n1", "nodes remove --revoke"),
            ("targets", "source targets"),
            ("zones", "nodes zones"),
            ("token add t", "access token"),
            ("devices", "status --devices"),
            ("alerts", "alert"),
            ("alert add hot", "alert rule add"),
            ("alert rules", "alert rule"),
            ("alert unsilence 1", "alert silence remove"),
            ("access admin revoke ann", "access admin remove"),
            ("watch channel create c", "watch channel add"),
            ("config get", "config list"),
            ("module deploy m.wasm", "module add"),
            ("service deregister s", "service remove"),
            ("access token create t", "access token add"),
            ("undrain n1", "drain remove"),
        ] {
            let text = error(line).to_string();
            let tip = format!("did you mean 'peermon {expected}'?");
            assert!(text.contains(&tip), "{line}: {text}");
        }
    }

    #[test]
    fn misspelt_and_vague_words_get_only_the_usual_error() {
        assert!(error("stauts").to_string().contains("'status'"));
        for line in ["stauts", "list", "access token undrain", "status --bogus"] {
            let text = error(line).to_string();
            assert!(!text.contains("did you mean"), "{line}: {text}");
        }
    }

    #[test]
    fn terms_lead_to_commands() {
        for (_, command) in TERMS {
            let help = error(&format!("{command} --help"));
            assert_eq!(help.kind(), ErrorKind::DisplayHelp, "{command}");
        }
    }
}
