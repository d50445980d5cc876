//! The flags that commands share. `docs/reference/cli.md` gives the conventions for them.

// A flattened struct has a plain comment, because clap would use a doc comment as the description
// of the command.

use crate::Failure;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::error::ErrorKind;
use peermon_model::input::{self, InputError, LabelNames};
use peermon_model::units::parse_duration;
use serde::de::DeserializeOwned;
use std::ffi::{OsStr, OsString};
use std::fmt::Display;
use std::path::PathBuf;
use std::time::{Duration, Instant};

pub(crate) use peermon_terminal::period::{PeriodArgs, StartArgs};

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
    /// File containing your key from `peermon access admin add` [default: $PEERMON_ADMIN_KEY]
    #[arg(
        long,
        global = true,
        value_name = "FILE",
        help_heading = "Daemon",
        conflicts_with = "token_file"
    )]
    pub(crate) admin_key: Option<PathBuf>,
    /// Certificate of an HTTPS daemon, or of its issuer [default: the system's authorities]
    #[arg(long, global = true, value_name = "FILE", help_heading = "Daemon")]
    pub(crate) ca_file: Option<PathBuf>,
}

// The nodes that a command is about, which can be given without `--nodes`.
#[derive(clap::Args, Debug, Default)]
#[group(id = "subject", multiple = false)]
pub(crate) struct SubjectArg {
    /// Node name, node set or group; short for --nodes
    #[arg(id = "node", value_name = "SET")]
    pub(crate) argument: Option<String>,
    /// Node name, node set or group, such as 'n[1-8]', idle or rack=r1
    #[arg(id = "nodes", long = "nodes", short = 'w', value_name = "SET")]
    #[arg(alias = "node")]
    pub(crate) option: Option<String>,
}

impl SubjectArg {
    /// Returns the name, node set or group, in whichever way it was given.
    pub(crate) fn get(&self) -> Option<&str> {
        self.argument.as_deref().or(self.option.as_deref())
    }
}

// The nodes that a command covers, if the default is all of them.
#[derive(clap::Args, Clone, Debug, Default)]
pub(crate) struct NodesArg {
    /// Node name, node set or group [default: all]
    #[arg(id = "nodes", long = "nodes", short = 'w', value_name = "SET")]
    pub(crate) set: Option<String>,
}

// The end of a stream.
#[derive(clap::Args, Clone, Copy, Debug, Default)]
pub(crate) struct StopArgs {
    /// Exit after this many samples or events
    #[arg(long, short = 'n', value_name = "N")]
    pub(crate) count: Option<usize>,
    /// Exit after this time; fails if --count has not been reached
    #[arg(long, visible_alias = "for", value_name = "DURATION", value_parser = parse_duration)]
    pub(crate) timeout: Option<Duration>,
}

impl StopArgs {
    /// Returns the time at which a stream that starts now ends.
    pub(crate) fn deadline(self) -> Option<Instant> {
        self.timeout.map(|timeout| Instant::now() + timeout)
    }

    /// Returns the command's result if the deadline passes after `seen` of the `items`.
    pub(crate) fn timed_out(self, seen: usize, items: &str) -> Result<(), Failure> {
        match self.count {
            None => Ok(()),
            Some(count) => Err(Failure::new(format!(
                "timed out after {seen} of {count} {items}"
            ))),
        }
    }
}

// The consent to `--prune` with a file that defines nothing.
#[derive(clap::Args, Clone, Copy, Debug, Default)]
pub(crate) struct AllowEmptyArg {
    /// Let --prune remove things although a file is empty
    #[arg(long)]
    allow_empty: bool,
}

impl AllowEmptyArg {
    /// Refuses to prune by a `file` that has no `items`, unless that was asked for. Such a file is
    /// more often the result of a failed command than a wish to remove everything.
    pub(crate) fn permit(self, file: impl Display, items: &str) -> Result<(), Failure> {
        if self.allow_empty {
            return Ok(());
        }
        Err(Failure::new(format!(
            "{file} has no {items}, so --prune would remove the existing ones; check the file, or \
             add --allow-empty"
        )))
    }
}

/// Parses `KEY=VALUE`.
pub(crate) fn parse_pair(text: &str) -> Result<(String, String), InputError> {
    let (key, value) = input::split_pair(text)?;
    Ok((key.into(), value.into()))
}

/// Parses `KEY=VALUE`, where the key is the name of a label.
pub(crate) fn parse_label(text: &str) -> Result<(String, String), InputError> {
    let (name, value) = parse_pair(text)?;
    LabelNames::ANY.check(&name)?;
    Ok((name, value))
}

/// Moves the flags that precede a subcommand behind it, so that `nodes --json zones` becomes
/// `nodes zones --json`.
///
/// clap would give such a flag to `nodes`, which does not run. After the move, the subcommand either
/// uses the flag or refuses it.
pub(crate) fn move_flags_behind_subcommands(
    root: &clap::Command,
    line: &[OsString],
) -> Vec<OsString> {
    let mut words = line.iter().peekable();
    let mut result = Vec::from_iter(words.next());
    let mut flags = Vec::new();
    let mut command = root;
    let mut known = Vec::from_iter(root.get_arguments());

    while let Some(word) = words.peek().copied().filter(|_| command.has_subcommands()) {
        if let Some(subcommand) = command.find_subcommand(word) {
            // The flags of `peermon` itself apply to every command where they are.
            if std::ptr::eq(command, root) {
                result.append(&mut flags);
            }
            result.extend(words.next());
            known.extend(subcommand.get_arguments());
            command = subcommand;
        } else if let Some(count) = count_flag_words(word, &known) {
            flags.extend(words.by_ref().take(count));
        } else {
            break;
        }
    }
    let moved = result.into_iter().chain(flags).chain(words);
    moved.cloned().collect()
}

/// Returns 2 if `word` is a flag whose value is the next word, 1 for any other flag, and `None` if it
/// is not a flag.
fn count_flag_words(word: &OsStr, known: &[&clap::Arg]) -> Option<usize> {
    let word = word.to_string_lossy();
    let mut with_value = known.iter().filter(|arg| arg.get_action().takes_values());
    let needs_value = match (word.strip_prefix("--"), word.strip_prefix('-')) {
        (Some(""), _) | (_, None | Some("")) => return None,
        (Some(name), _) => with_value.any(|arg| {
            let aliases = arg.get_all_aliases().unwrap_or_default();
            arg.get_long() == Some(name) || aliases.contains(&name)
        }),
        // In `-aw`, the value of `-w` is the next word. In `-wn1`, it is `n1`.
        (None, Some(letters)) => {
            let shorts = Vec::from_iter(with_value.filter_map(|arg| arg.get_short()));
            letters.find(shorts.as_slice()) == Some(letters.len() - 1)
        }
    };
    Some(1 + usize::from(needs_value))
}

/// Refuses a key that is given twice to an argument whose values are named like `KEY=VALUE`, in the
/// command or its subcommands. It also refuses several pairs in one `--label`.
pub(crate) fn check_repeated_keys(
    command: &clap::Command,
    matches: &clap::ArgMatches,
) -> Result<(), clap::Error> {
    for arg in command.get_arguments() {
        let names = arg.get_value_names().unwrap_or_default();
        if names.iter().any(|name| name.starts_with("KEY=")) {
            let values = matches.get_raw(arg.get_id().as_str()).into_iter().flatten();
            let values = Vec::from_iter(values.filter_map(|value| value.to_str()));
            let pairs = values
                .iter()
                .filter_map(|value| input::split_pair(value).ok());
            let mut labels = values.iter().filter(|_| arg.get_long() == Some("label"));
            if let Err(error) = input::unique(pairs)
                .and_then(|_| labels.try_for_each(|text| input::check_single_label(text)))
            {
                let flag = arg.get_long().map(|long| format!("--{long}: "));
                let message = format!("{}{error}\n", flag.unwrap_or_default());
                return Err(clap::Error::raw(ErrorKind::ArgumentConflict, message));
            }
        }
    }

    let Some((name, matches)) = matches.subcommand() else {
        return Ok(());
    };
    command
        .find_subcommand(name)
        .map_or(Ok(()), |inner| check_repeated_keys(inner, matches))
}

/// Returns a parser for an enum of the API, given the names of its variants in JSON.
pub(crate) fn variant<T>(names: &'static [&'static str]) -> impl TypedValueParser<Value = T>
where
    T: DeserializeOwned + Clone + Send + Sync + 'static,
{
    PossibleValuesParser::new(names.iter().copied())
        .try_map(|name| serde_json::from_value::<T>(name.into()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::Cli;
    use clap::{CommandFactory, Parser};

    fn moved(line: &str) -> Vec<OsString> {
        let words = Vec::from_iter(format!("peermon {line}").split(' ').map(OsString::from));
        move_flags_behind_subcommands(&Cli::command(), &words)
    }

    #[test]
    fn flags_before_a_subcommand_are_given_to_it() {
        for (line, expected) in [
            ("nodes --json zones", "nodes zones --json"),
            ("nodes -aw n1 list", "nodes list -aw n1"),
            ("nodes -wn1 list", "nodes list -wn1"),
            ("nodes --state=down list", "nodes list --state=down"),
            ("alert --json rule list", "alert rule list --json"),
            (
                "--api s drain --admin-key f remove n1",
                "--api s drain remove --admin-key f n1",
            ),
            ("drain --reason list n1", "drain --reason list n1"),
            ("drain -- list", "drain -- list"),
        ] {
            let words = moved(line);
            assert_eq!(words[1..], Vec::from_iter(expected.split(' ')), "{line}");
            assert!(Cli::try_parse_from(words).is_ok(), "{line}");
        }
    }

    #[test]
    fn flags_that_a_subcommand_lacks_are_refused() {
        for line in [
            "nodes --state down zones",
            "drain --for 1h remove n1",
            "invite --admin list",
            "path --quick list",
        ] {
            assert!(Cli::try_parse_from(moved(line)).is_err(), "{line}");
        }
    }
}
