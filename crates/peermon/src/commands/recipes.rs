//! Checks the commands and configuration in `docs/recipes`. `tests/systemd/recipes.rs` runs them.

use super::Cli;
use crate::features::FEATURES;
use clap::Parser;
use peermon_agent::config::DefaultPaths;
use peermon_agent::{Config, Features, Overrides};
use peermon_alert::prometheus::RuleFile;
use std::path::Path;

/// Returns the name and text of each recipe, with continued lines joined.
fn recipes() -> Vec<(String, String)> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/recipes");
    let read = |entry: std::fs::DirEntry| {
        let text = std::fs::read_to_string(entry.path()).expect("a text file");
        let name = entry.file_name().display().to_string();
        (name, text.replace("\\\n", ""))
    };
    let entries = directory.read_dir().expect("a directory");
    entries.flatten().map(read).collect()
}

/// Splits a line of shell into its commands, and those into words. A redirection ends a command.
fn split_commands(line: &str) -> Vec<Vec<String>> {
    let mut commands = Vec::new();
    let mut words = Vec::new();
    let mut word = String::new();
    let mut quote = None;
    for character in line.chars().chain([';']) {
        match (quote, character) {
            (Some(open), _) if open == character => quote = None,
            (None, '\'' | '"') => quote = Some(character),
            (None, ' ' | ';' | '|' | '&' | '>' | '(' | ')') => {
                words.extend((!word.is_empty()).then(|| std::mem::take(&mut word)));
                if character != ' ' {
                    commands.push(std::mem::take(&mut words));
                }
            }
            _ => word.push(character),
        }
    }
    commands
}

#[test]
fn commands_parse() {
    for (name, text) in recipes() {
        let lines = text.lines().filter_map(|line| line.strip_prefix("$ "));
        let mut count = 0;
        for words in lines.flat_map(split_commands) {
            // The program may follow a keyword or `ssh NODE`. As the last word, it names the service.
            let start = words.iter().position(|word| word == "peermon");
            let Some(start) = start.filter(|start| start + 1 < words.len()) else {
                continue;
            };
            if let Err(error) = Cli::try_parse_from(&words[start..]) {
                panic!("{name}: {}\n{error}", words.join(" "));
            }
            count += 1;
        }
        assert!(count > 0, "{name} has no commands");
    }
}

#[test]
fn files_are_valid() {
    for (name, text) in recipes() {
        for block in text.split("\n```").skip(1).step_by(2) {
            let (language, content) = block.split_once('\n').expect("a code block");
            let problem = match language {
                "toml" => configuration_problem(content),
                // Only Compose can check a service, which the recipe's own test has it do.
                "yaml" if content.contains("\n    image: ") => None,
                "yaml" => RuleFile::parse(content)
                    .errors
                    .pop()
                    .map(|error| error.message),
                "json" => match peermon_dashboards::import(content) {
                    Ok(mut imported) => imported.unsupported.pop().map(|item| item.problem),
                    Err(error) => Some(error.to_string()),
                },
                _ => None,
            };
            assert_eq!(problem, None, "{name}:\n{content}");
        }
    }
}

fn configuration_problem(text: &str) -> Option<String> {
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    std::fs::write(&file, text).expect("the file is writable");
    let mut overrides = Overrides::default();
    overrides.config = Some(file.path().into());
    overrides.features = Features(FEATURES);
    let result = Config::load_with(&overrides, &DefaultPaths::system(), []);
    result.err().map(|error| error.to_string())
}
