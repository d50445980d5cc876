use super::options::Config;
use super::sections::Features;
use peermon_options::{Applied, OptionSpec};
use std::fmt::Write;

const HEADER: &str = "\
# Sample peermon configuration, showing every option with its default value.
#
# To change an option, remove the `#` before it. To use an example table, remove `## ` from
# each of its lines. The key `log.level` is the same as `level` in a table `[log]`; put any
# tables at the end. Flags override environment variables, which override this file.
#
# Check the file with `peermon daemon --print-config`. `systemctl reload peermon` (SIGHUP)
# applies the options marked \"reload\" and reports errors in `peermon status`. The other
# options require a restart.
";

/// Generates the sample configuration, `packaging/peermon.toml`.
pub fn sample(features: Features) -> String {
    let config = Config {
        features,
        ..Config::default()
    };
    let all = config.options();

    // The sample has dotted keys instead of table headers, so that any one line can be uncommented
    // and any table can be appended. Dotted keys must precede the example tables.
    let mut sorted = all.clone();
    sorted.sort_by_key(|option| {
        let table = all.iter().position(|o| o.table() == option.table());
        (option.example().is_some(), table)
    });

    let mut text = HEADER.to_string();
    for option in sorted {
        write_option(&mut text, option);
    }
    text
}

fn write_option(text: &mut String, option: &OptionSpec) {
    text.push('\n');
    for line in option.description().lines() {
        let _ = writeln!(text, "# {}", line.strip_prefix(' ').unwrap_or(line));
    }

    // Arrays of tables cannot be set through the environment.
    let source = match option.example() {
        Some(example) if example.starts_with("[[") => "No environment variable".to_string(),
        _ => format!("Environment: {}", option.variable()),
    };
    let when = match option.applied {
        Applied::Restart => "restart",
        Applied::Reload | Applied::Cluster => "reload",
    };
    let _ = writeln!(text, "# {source}. Applied on {when}.");

    if let Some(example) = option.example() {
        for line in example.lines() {
            let _ = writeln!(text, "## {}", line.trim());
        }
    } else {
        let _ = writeln!(text, "#{} = {}", option.key, (option.default)());
    }
}
