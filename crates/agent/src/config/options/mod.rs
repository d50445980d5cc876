//! Definitions of all options, with one submodule per topic.

mod collect;
mod common;
mod frontends;
mod gossip;
mod log;
mod node;
mod record;

use super::Config;
use super::input::Input;

/// The definition of one configuration option.
#[derive(Clone, Copy)]
pub struct OptionSpec {
    /// Dotted key, such as `gossip.listen`.
    pub key: &'static str,
    /// Description shown in the sample configuration.
    pub help: &'static str,
    /// Whether a change takes effect on reload rather than on restart.
    pub reloadable: bool,
    /// TOML example that the sample shows in place of an empty default.
    pub example: Option<&'static str>,
    format: fn(&Config) -> String,
    apply: fn(&mut Config, &Input) -> Result<(), String>,
}

impl OptionSpec {
    /// Formats the option's value in `config` as TOML.
    pub fn format(&self, config: &Config) -> String {
        (self.format)(config)
    }

    /// Returns the name of the option's environment variable.
    pub fn variable(&self) -> String {
        format!(
            "PEERMON_{}",
            self.key.to_ascii_uppercase().replace('.', "_")
        )
    }

    pub(in crate::config) fn apply(
        &self,
        config: &mut Config,
        input: &Input,
    ) -> Result<(), String> {
        (self.apply)(config, input)
    }
}

impl std::fmt::Debug for OptionSpec {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.key)
    }
}

/// Options by topic, in sample order. TOML requires top-level keys to precede sections and tables.
const LISTS: &[&[OptionSpec]] = &[
    node::LIST,
    collect::LIST,
    gossip::LIST,
    frontends::LIST,
    log::LIST,
    collect::TABLES,
    record::LIST,
];

/// All options, in the order of the sample configuration.
pub static OPTIONS: &[OptionSpec] = &JOINED;

/// The concatenation of [`LISTS`], built at compile time.
static JOINED: [OptionSpec; COUNT] = {
    let mut joined = [LISTS[0][0]; COUNT];
    let (mut list, mut n) = (0, 0);
    while list < LISTS.len() {
        let mut i = 0;
        while i < LISTS[list].len() {
            joined[n] = LISTS[list][i];
            n += 1;
            i += 1;
        }
        list += 1;
    }
    joined
};

const COUNT: usize = {
    let (mut list, mut count) = (0, 0);
    while list < LISTS.len() {
        count += LISTS[list].len();
        list += 1;
    }
    count
};

/// Looks up an option by key.
pub(in crate::config) fn find(key: &str) -> Option<&'static OptionSpec> {
    OPTIONS.iter().find(|o| o.key == key)
}

/// Returns whether `key` is a section of the configuration file.
pub(in crate::config) fn is_section(key: &str) -> bool {
    sections().any(|s| s == key)
}

fn sections() -> impl Iterator<Item = &'static str> {
    OPTIONS
        .iter()
        .filter_map(|o| Some(o.key.rsplit_once('.')?.0))
}

/// Suggests an option or section for a misspelt key.
pub(in crate::config) fn suggest(key: &str) -> Option<&'static str> {
    closest_match(key, OPTIONS.iter().map(|o| o.key).chain(sections()))
}

/// Returns the known name closest to `key`, if any is reasonably close.
pub(in crate::config) fn closest_match<'a>(
    key: &str,
    known: impl Iterator<Item = &'a str>,
) -> Option<&'a str> {
    let leaf = |k: &str| k.rsplit('.').next().unwrap_or(k).to_string();
    let known = known.filter(|k| *k != key);
    // The right name in the wrong section counts as a single edit.
    let distance = |k: &&str| edit_distance(k, key).min(edit_distance(&leaf(k), &leaf(key)) + 1);
    // Ties go to the earlier entry, which is the more commonly used one.
    known
        .map(|k| (distance(&k), k))
        .min_by_key(|(d, _)| *d)
        .filter(|(d, _)| *d <= key.len().min(60) / 3 + 1)
        .map(|(_, k)| k)
}

/// Returns the edit distance between the first 64 characters of each string.
fn edit_distance(a: &str, b: &str) -> usize {
    let prefix = |text: &str| text.chars().take(64).collect::<String>();
    strsim::osa_distance(&prefix(a), &prefix(b))
}
