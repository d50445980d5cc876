//! The list of known differences from Prometheus and Alertmanager, which is `known.toml`.
//!
//! A test suite describes each [`Difference`] that it finds in a case, and passes them to [`judge`].

#![cfg_attr(test, allow(clippy::unwrap_used))]

#[cfg(test)]
mod page;

use serde::Deserialize;
use std::collections::BTreeSet;
use std::fmt;

/// Number of new differences that a [`Mismatch`] prints. One cause often produces hundreds.
const PRINTED_MAX: usize = 20;

/// Compares what `case` of `suite` found with the list, and returns the IDs of the entries that
/// occurred.
///
/// # Errors
///
/// Fails if no entry matches one of the differences, or if an entry has `case` as its example and
/// did not occur.
pub fn judge(suite: &str, case: &str, found: &[Difference]) -> Result<BTreeSet<String>, Mismatch> {
    List::known().judge(suite, case, found)
}

/// One result that differs from the reference, or one violation of an invariant.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Difference {
    /// The check that failed, such as `value` or `undelivered`.
    pub check: String,
    /// Facts about the scenario and about this query or alert, such as `receiver-down`.
    pub circumstances: BTreeSet<String>,
    /// What was expected and what happened, for a person to read.
    pub detail: String,
}

/// A list of differences.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct List {
    /// The entries, in the order of the file.
    #[serde(default, rename = "difference")]
    pub entries: Vec<Entry>,
}

/// A known difference.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Entry {
    /// A short, unique name.
    pub id: String,
    /// Its heading in `docs/differences.md`. Every entry on that page needs one.
    pub title: Option<String>,
    /// Whether it is meant to stay.
    pub kind: Kind,
    /// What a user sees.
    pub summary: String,
    /// Why it is deliberate, or the cause of the bug.
    pub reason: String,
    /// How the suites report it.
    #[serde(default)]
    pub seen: Vec<Pattern>,
}

/// Whether a difference is meant to stay.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// peermon differs on purpose.
    Deliberate,
    /// peermon is wrong.
    Bug,
}

/// The differences of one suite that an entry accounts for.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Pattern {
    /// The name of the suite.
    pub suite: String,
    /// The failed check must be one of these.
    pub checks: Vec<String>,
    /// All of these circumstances must apply.
    #[serde(default)]
    pub when: BTreeSet<String>,
    /// A case in which the pattern must match.
    pub example: Option<String>,
}

/// The ways in which a case disagrees with the list.
#[derive(Debug, PartialEq, Eq)]
pub struct Mismatch {
    /// The suite and the case.
    pub case: String,
    /// Differences that no entry matches.
    pub new: Vec<Difference>,
    /// IDs of the entries whose example no longer shows them.
    pub gone: Vec<String>,
}

impl List {
    /// Returns the list in `known.toml`.
    ///
    /// # Panics
    ///
    /// Panics if that file is invalid.
    pub fn known() -> List {
        // Read at run time, so that editing the list rebuilds nothing.
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/known.toml");
        let text = std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{path}: {error}"));
        toml::from_str(&text).unwrap_or_else(|error| panic!("{path}: {error}"))
    }

    /// Returns the cases of `suite` that are the example of an entry. The suite must run them all.
    pub fn examples(&self, suite: &str) -> BTreeSet<&str> {
        self.patterns(suite)
            .filter_map(|(_, pattern)| pattern.example.as_deref())
            .collect()
    }

    /// Like [`judge`], with this list.
    ///
    /// # Errors
    ///
    /// See [`judge`].
    pub fn judge(
        &self,
        suite: &str,
        case: &str,
        found: &[Difference],
    ) -> Result<BTreeSet<String>, Mismatch> {
        let mut occurred = BTreeSet::new();
        let mut gone = Vec::new();
        for (entry, pattern) in self.patterns(suite) {
            if found.iter().any(|difference| pattern.matches(difference)) {
                occurred.insert(entry.id.clone());
            } else if pattern.example.as_deref() == Some(case) {
                gone.push(entry.id.clone());
            }
        }

        let new: Vec<Difference> = found
            .iter()
            .filter(|difference| !self.is_known(suite, difference))
            .cloned()
            .collect();
        if new.is_empty() && gone.is_empty() {
            return Ok(occurred);
        }
        let case = format!("{suite}, {case}");
        Err(Mismatch { case, new, gone })
    }

    /// Returns whether an entry accounts for `difference`.
    pub fn is_known(&self, suite: &str, difference: &Difference) -> bool {
        self.patterns(suite)
            .any(|(_, pattern)| pattern.matches(difference))
    }

    fn patterns(&self, suite: &str) -> impl Iterator<Item = (&Entry, &Pattern)> {
        self.entries
            .iter()
            .flat_map(|entry| entry.seen.iter().map(move |pattern| (entry, pattern)))
            .filter(move |(_, pattern)| pattern.suite == suite)
    }
}

impl Pattern {
    fn matches(&self, difference: &Difference) -> bool {
        self.checks.contains(&difference.check) && self.when.is_subset(&difference.circumstances)
    }
}

impl Difference {
    /// Returns a difference with the given fields.
    pub fn new(
        check: &str,
        circumstances: impl IntoIterator<Item = impl Into<String>>,
        detail: impl Into<String>,
    ) -> Difference {
        Difference {
            check: check.to_owned(),
            circumstances: circumstances.into_iter().map(Into::into).collect(),
            detail: detail.into(),
        }
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}: {}; circumstances: {:?}",
            self.check, self.detail, self.circumstances
        )
    }
}

impl fmt::Display for Mismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "{} disagrees with dev/differences/known.toml:",
            self.case
        )?;
        for difference in self.new.iter().take(PRINTED_MAX) {
            writeln!(f, "  new: {difference}")?;
        }
        if self.new.len() > PRINTED_MAX {
            writeln!(f, "  and {} more", self.new.len() - PRINTED_MAX)?;
        }
        for id in &self.gone {
            writeln!(f, "  no longer occurs: {id}; if it is fixed, delete it")?;
        }
        Ok(())
    }
}

impl std::error::Error for Mismatch {}

#[cfg(test)]
mod tests {
    use super::*;

    const LIST: &str = r#"
        [[difference]]
        id = "false-reset"
        kind = "bug"
        summary = "A counter is reset."
        reason = "Two recordings are interleaved."
        [[difference.seen]]
        suite = "cluster"
        checks = ["value"]
        when = ["poller-changed", "clock-error"]
        example = "seed 7"
    "#;

    fn check(suite: &str, case: &str, found: &[Difference]) -> Result<BTreeSet<String>, Mismatch> {
        let list: List = toml::from_str(LIST).unwrap();
        list.judge(suite, case, found)
    }

    fn false_reset() -> Difference {
        Difference::new("value", ["clock-error", "poller-changed", "rate"], "")
    }

    #[test]
    fn listed_difference_is_accepted_in_any_case() {
        let occurred = check("cluster", "seed 1", &[false_reset()]).unwrap();
        assert_eq!(Vec::from_iter(occurred), ["false-reset"]);
    }

    #[test]
    fn other_suite_check_or_circumstances_make_a_difference_new() {
        let other_check = Difference::new("missing", ["clock-error", "poller-changed"], "");
        let other_circumstances = Difference::new("value", ["poller-changed"], "");
        for (suite, difference) in [
            ("old-data", false_reset()),
            ("cluster", other_check),
            ("cluster", other_circumstances),
        ] {
            let found = [difference];
            assert_eq!(check(suite, "seed 1", &found).unwrap_err().new, found);
        }
    }

    #[test]
    fn entry_must_occur_in_its_example() {
        assert!(check("cluster", "seed 1", &[]).is_ok());
        let mismatch = check("cluster", "seed 7", &[]).unwrap_err();
        assert_eq!(mismatch.gone, ["false-reset"]);
    }

    #[test]
    fn known_entries_are_unique_and_explained() {
        let mut ids = BTreeSet::new();
        for entry in List::known().entries {
            assert!(!entry.summary.is_empty(), "{} has no summary", entry.id);
            assert!(!entry.reason.is_empty(), "{} has no reason", entry.id);
            assert!(ids.insert(entry.id.clone()), "{} is repeated", entry.id);
        }
    }
}
