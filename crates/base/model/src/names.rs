//! The names of metrics and labels: reserved labels, aliases, limits and quoting.

use crate::facts::FACTS;
use crate::{Metric, vitals};
use std::fmt::{self, Write};

/// The label that holds the metric name in selectors and in Prometheus's protocols.
pub const NAME_LABEL: &str = "__name__";
/// The label that holds the node or polled target.
pub const INSTANCE: &str = "instance";
/// The label that holds the name of the source.
pub const JOB: &str = "job";
/// The label that holds the unprivileged user or listener that pushed a series.
pub const PUSHED_BY: &str = "pushed_by";
/// No series has this label. A selector with `__daemon__=""` sees what Prometheus would: neither the
/// daemons' own series nor the labels of nodes.
pub const DAEMON_LABEL: &str = "__daemon__";
/// The labels that only the daemon may set.
pub const RESERVED_LABELS: [&str; 4] = [NAME_LABEL, INSTANCE, JOB, PUSHED_BY];

/// The `job` of the series that do not come from a source.
pub const NODE_JOB: &str = "node";
/// The target in the key of a series that has no `instance`, such as a recorded sum over nodes.
pub const NO_INSTANCE: &str = "*";
/// The job in the key of a series that has no `job`.
pub const NO_JOB: &str = "*";
/// The metric that is 1 for a running node and for a target whose last poll succeeded.
pub const UP: &str = "up";
/// The same for any source, including a listener.
pub const SOURCE_UP: &str = "source.up";
/// The label of [`SOURCE_UP`] that holds the name of the source.
pub const SOURCE_LABEL: &str = "source";
/// The label of a [`SOURCE_UP`] about another instance or job than its target's. It names the target.
pub const VIA_LABEL: &str = "via";
/// The metric that has a sample for each result of a recording rule that lacked a node's answer.
pub const RULE_INCOMPLETE: &str = "peermon_rule_incomplete";
/// The start of the names of peermon's own metrics.
pub const RESERVED_PREFIX: &str = "peermon_";
/// The instance of all series of [`RULE_INCOMPLETE`].
pub const RULES_INSTANCE: &str = "peermon:rules";
/// Stands in place of a node's name if a rule's result lacks samples that the stores have deleted.
pub const STORED_HISTORY: &str = "the stored history";

/// The name of the source that counts as the producer of imported series.
pub const IMPORT_SOURCE: &str = "imported history";
/// The label of [`RULE_INCOMPLETE`] that holds the name of the recorded metric.
pub const RECORD_LABEL: &str = "record";
/// The label of [`RULE_INCOMPLETE`] that holds the names of the missing nodes, separated by commas.
pub const MISSING_LABEL: &str = "missing";
/// The time between the samples of a member's [`UP`].
pub const UP_INTERVAL: std::time::Duration = std::time::Duration::from_secs(5);

/// The length of a metric or label name.
pub const NAME_BYTES_MAX: usize = 256;

/// Returns the metric of the vital or fact with this short name, such as `cpu.busy`.
pub fn resolve_alias(name: &str) -> Option<&'static Metric> {
    aliases().find_map(|(alias, metric)| (alias == name).then_some(metric))
}

/// Returns the short name of a vital's or fact's metric, and any other name unchanged.
pub fn short_name(name: &str) -> &str {
    let alias = aliases().find(|(_, metric)| metric.name == name);
    alias.map_or(name, |(alias, _)| alias)
}

/// Lists the short names, each with its metric.
pub fn aliases() -> impl Iterator<Item = (&'static str, &'static Metric)> {
    let vitals = vitals::VITALS.iter().map(|v| (v.name, &v.metric));
    let facts = FACTS
        .iter()
        .filter_map(|f| Some((f.name, f.metric.as_ref()?)));
    vitals.chain(facts)
}

/// Returns whether `name` can be the name of a metric or label: any text of a limited length.
pub fn is_valid(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len())
}

/// Returns whether `name` consists of ASCII letters, digits and `_`, and starts with no digit.
pub fn is_identifier(name: &str) -> bool {
    name.starts_with(|c: char| !c.is_ascii_digit())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

/// Returns whether a query can have this metric name without quotes, given that dots are allowed.
pub(crate) fn is_bare_in_query(name: &str) -> bool {
    const KEYWORDS: [&str; 8] = [
        "atan2",
        "bool",
        "group_left",
        "group_right",
        "ignoring",
        "inf",
        "nan",
        "on",
    ];
    let is_word = |part: &str| {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == ':';
        !part.is_empty() && part.chars().all(is_allowed)
    };
    name.split('.').all(is_word)
        && !name.starts_with(|c: char| c.is_ascii_digit())
        && !KEYWORDS.iter().any(|word| name.eq_ignore_ascii_case(word))
}

pub(crate) fn is_bare_name_char(c: char) -> bool {
    c.is_alphanumeric() || "._-/:@+#".contains(c)
}

pub(crate) fn is_bare_label_char(c: char) -> bool {
    c.is_alphanumeric() || "._-".contains(c)
}

/// Formats text as a PromQL string. Control characters are escaped, so it is safe for a terminal.
#[derive(Clone, Copy, Debug)]
pub struct Quoted<'a>(pub &'a str);

impl fmt::Display for Quoted<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_char('"')?;
        for c in self.0.chars() {
            match c {
                '"' | '\\' => write!(f, "\\{c}")?,
                '\n' => f.write_str("\\n")?,
                c if c.is_control() => write!(f, "\\u{:04x}", u32::from(c))?,
                c => f.write_char(c)?,
            }
        }
        f.write_char('"')
    }
}
