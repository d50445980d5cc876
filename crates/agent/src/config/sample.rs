use super::{Config, DefaultPaths, Features, OPTIONS, options};
use std::fmt::Write;

const HEADER: &str = "\
# Sample peermon configuration, showing every option with its default value.
#
# To change an option, remove the `#` before it. To use an example table, remove `## ` from
# each of its lines. Flags override environment variables, which override this file.
#
# Check the file with `peermon daemon --print-config`. `systemctl reload peermon` (SIGHUP)
# applies the options marked \"reload\" and reports errors in `peermon status`. The other
# options require a restart.
";

/// Generates the sample configuration, `packaging/peermon.toml`, from [`OPTIONS`] and `features`.
pub fn sample(features: Features) -> String {
    let defaults = Config::defaults(&DefaultPaths::system());
    let mut text = HEADER.to_string();
    let mut section = "";
    for option in OPTIONS {
        let (in_section, leaf) = option.key.rsplit_once('.').unwrap_or(("", option.key));
        if in_section != section {
            // A feature that shares a table with built-in options must not repeat its header.
            for shared in features.sections().filter(|s| s.key == section) {
                let header = format!("[{section}]");
                let lines = shared
                    .sample
                    .trim()
                    .lines()
                    .filter(|line| !line.ends_with(&header));
                let _ = writeln!(text, "\n{}", lines.collect::<Vec<_>>().join("\n").trim());
            }
            section = in_section;
            if !section.is_empty() {
                let _ = write!(text, "\n[{section}]\n");
            }
        }

        text.push('\n');
        for line in option.help.lines() {
            let _ = writeln!(text, "{}", format!("# {line}").trim_end());
        }

        let when = if option.reloadable {
            "reload"
        } else {
            "restart"
        };
        // Arrays of tables cannot be set through the environment.
        let file_only = option.example.is_some_and(|e| e.starts_with("[["));
        let source = if file_only {
            "No environment variable".to_string()
        } else {
            format!("Environment: {}", option.variable())
        };
        let _ = writeln!(text, "# {source}. Applied on {when}.");

        match option.example {
            None => {
                let _ = writeln!(text, "#{leaf} = {}", option.format(&defaults));
            }
            Some(example) => example.lines().for_each(|line| {
                let _ = writeln!(text, "## {line}");
            }),
        }
    }

    for section in features.sections().filter(|s| !options::is_section(s.key)) {
        let _ = writeln!(text, "\n{}", section.sample.trim());
    }
    text
}
