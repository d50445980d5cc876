//! Other spellings of commands, which are expanded before the command line is parsed.

use std::ffi::OsString;

/// Each alias, and what it stands for. The help and the guides use only the latter.
pub(super) const ALIASES: &[(&str, &str)] = &[
    ("admin revoke", "admin remove"),
    ("alert add", "alert rule add"),
    ("alert remove", "alert rule remove"),
    ("alert reset", "alert rule reset"),
    ("alert rules", "alert rule list"),
    ("alert silences", "alert silence list"),
    ("alert test", "alert rule test"),
    ("alert unsilence", "alert silence remove"),
    ("alerts", "alert"),
    ("audit", "events --audit"),
    ("channel create", "channel add"),
    ("channel delete", "channel remove"),
    ("claims cancel", "claims remove"),
    ("config get", "config list"),
    ("config unset", "config remove"),
    ("doctor", "status --doctor"),
    ("forget", "nodes remove"),
    ("health", "status --health"),
    ("invite revoke", "invite remove"),
    ("members", "nodes --members"),
    ("module deploy", "module add"),
    ("revoke", "nodes remove --revoke"),
    ("service deregister", "service remove"),
    ("service register", "service add"),
    // The first match is used, so this precedes `settings`.
    ("settings --import", "config import"),
    ("settings", "config list --raw"),
    ("show", "status --info"),
    ("targets", "source targets"),
    ("token create", "token add"),
    ("token revoke", "token remove"),
    ("undrain", "drain remove"),
];

/// The options with a value that can come before a command or subcommand.
const LEADING_OPTIONS: [&str; 6] = [
    "--admin-key",
    "--api",
    "--ca-file",
    "--token-file",
    "--nodes",
    "-w",
];

/// Replaces an alias in `args`, whose first element is the name of the program.
pub(crate) fn expand(mut args: Vec<OsString>) -> Vec<OsString> {
    // One alias can lead to another: `alerts add`.
    while let Some((positions, replacement)) = find(&args) {
        for position in positions.iter().rev() {
            args.remove(*position);
        }
        let start = positions[0];
        args.splice(start..start, replacement.split(' ').map(OsString::from));
    }
    args
}

/// Returns the positions of the words of the alias in `args`, and its replacement.
fn find(args: &[OsString]) -> Option<(Vec<usize>, &'static str)> {
    ALIASES.iter().find_map(|(alias, replacement)| {
        let mut positions = Vec::new();
        let mut position = 0;
        for word in alias.split(' ') {
            position = skip_options(args, position + 1);
            if args.get(position)? != word {
                return None;
            }
            positions.push(position);
        }
        Some((positions, *replacement))
    })
}

/// Returns the first position from `position` that is not part of a leading option.
fn skip_options(args: &[OsString], mut position: usize) -> usize {
    while let Some(arg) = args.get(position).map(|arg| arg.to_string_lossy()) {
        position += match arg.split_once('=') {
            Some((option, _)) if LEADING_OPTIONS.contains(&option) => 1,
            None if LEADING_OPTIONS.contains(&&*arg) => 2,
            None if arg == "--json" => 1,
            _ => break,
        };
    }
    position
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(line: &str, expected: &str) {
        let words = |line| {
            let line = format!("peermon {line}");
            Vec::from_iter(line.split(' ').map(OsString::from))
        };
        assert_eq!(expand(words(line)), words(expected));
    }

    #[test]
    fn aliases_are_expanded_between_options() {
        check("show n1 --json", "status --info n1 --json");
        check(
            "--api show revoke n2",
            "--api show nodes remove --revoke n2",
        );
        check("--api=x audit", "--api=x events --audit");
        check("token --json create t", "token add --json t");
        check("config -w n1 get labels", "config list -w n1 labels");
        check("alerts add hot", "alert rule add hot");
        check("settings --import file", "config import file");
        check("settings --json", "config list --raw --json");
    }

    #[test]
    fn arguments_are_not_expanded() {
        for line in ["why show", "run -- audit", "path show 1", "--api", "alert"] {
            check(line, line);
        }
        for (_, replacement) in ALIASES {
            check(replacement, replacement);
        }
    }
}
