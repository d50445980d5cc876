use super::declare::{Applied, OptionSpec};
use super::options::{Config, OPTIONS};
use super::sections::Features;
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

/// Generates the sample configuration, `packaging/peermon.toml`.
pub fn sample(features: Features) -> String {
    // TOML requires top-level keys to precede tables.
    let mut options: Vec<_> = OPTIONS.iter().collect();
    options.sort_by_key(|option| (option.example().is_some(), option.table().is_some()));

    let (mut text, mut table) = (HEADER.to_string(), None);
    for option in options {
        if let Some(name) = option.table().filter(|name| table != Some(*name)) {
            let _ = write!(text, "\n[{name}]\n");
        }
        table = option.table();
        write_option(&mut text, option);
    }

    for section in features.sections() {
        let _ = writeln!(text, "\n{}", section.sample.trim());
    }
    text
}

fn write_option(text: &mut String, option: &OptionSpec<Config>) {
    text.push('\n');
    for line in option.description().lines() {
        let _ = writeln!(text, "#{line}");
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
        let name = option.key.rsplit('.').next().unwrap_or_default();
        let _ = writeln!(text, "#{name} = {}", (option.get)(&Config::default()));
    }
}
