//! The result of the comparison, for people and as JSON.

use super::findings::{Difference, Effect, Findings};
use peermon_terminal::Failure;
use peermon_terminal::output::{Output, sanitise};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// The items that an entry names.
const EXAMPLES_MAX: usize = 3;
/// The entries of each kind that are printed without `--json`.
const ENTRIES_SHOWN: usize = 20;

#[derive(Default, Serialize)]
pub(super) struct Report {
    safe: bool,
    /// How many items each part has compared.
    compared: BTreeMap<&'static str, usize>,
    /// Why the comparison is incomplete.
    incomplete: BTreeSet<String>,
    /// What prevents the switch.
    differences: Vec<Entry>,
    /// What differs, but is safe.
    notes: Vec<Entry>,
    /// What the verdict does not cover.
    not_checked: Vec<Entry>,
}

/// The differences with the same subject and problem.
#[derive(Serialize)]
struct Entry {
    kind: &'static str,
    subject: String,
    problem: String,
    count: usize,
    examples: Vec<String>,
    advice: String,
}

impl Report {
    /// Combines the named parts, of which the first is about targets.
    pub(super) fn new(parts: impl Iterator<Item = (&'static str, Findings)>) -> Report {
        let mut report = Report {
            safe: true,
            ..Report::default()
        };
        let mut failing_targets = BTreeSet::new();
        for (index, (kind, mut findings)) in parts.enumerate() {
            report.safe &= findings.is_clean();
            report.compared.insert(kind, findings.compared);
            if index == 0 {
                failing_targets.extend(findings.blocking().filter_map(|one| one.target.clone()));
            } else {
                // A target that differs explains all of its series.
                findings.differences.retain(|one| {
                    one.target
                        .as_ref()
                        .is_none_or(|id| !failing_targets.contains(id))
                });
            }

            let all = findings.differences.into_iter();
            let (blocking, others): (Vec<_>, _) = all.partition(Difference::is_blocking);
            let (notes, unchecked) = others
                .into_iter()
                .partition(|one| one.effect == Effect::Note);
            report.not_checked.extend(entries(kind, unchecked));
            report.differences.extend(entries(kind, blocking));
            report.notes.extend(entries(kind, notes));
            report.incomplete.extend(findings.gaps);
        }
        report
    }

    /// Fails unless it is safe to switch.
    pub(super) fn verdict(&self) -> Result<(), Failure> {
        if self.safe {
            return Ok(());
        }
        Err(Failure::new(match self.incomplete.is_empty() {
            true => format!(
                "it is not safe to switch (differences: {}); correct them, and verify again",
                self.differences.len()
            ),
            false => "it is not safe to switch, because the comparison is incomplete; correct the \
                      causes, and verify again"
                .into(),
        }))
    }

    pub(super) fn print(&self, address: &str, output: &mut Output<'_>) -> Result<(), Failure> {
        let counts = super::PARTS.map(|(kind, _)| format!("{kind}: {}", self.compared[kind]));
        output.line(&format!("Compared with {address} ({}).", counts.join(", ")))?;
        print_entries(
            "Notes, which do not prevent the switch:",
            &self.notes,
            output,
        )?;
        print_entries("Not checked:", &self.not_checked, output)?;
        print_entries("Differences:", &self.differences, output)?;

        if !self.incomplete.is_empty() {
            output.line("")?;
            output.line("Incomplete answers:")?;
        }
        for reason in self.incomplete.iter().take(ENTRIES_SHOWN) {
            output.line(&format!("  {}", sanitise(reason)))?;
        }
        if self.safe {
            output.line("")?;
            output.line(match self.not_checked.is_empty() {
                true => "It is safe to switch.",
                false => "It is safe to switch, except for what is listed as not checked.",
            })?;
        }
        Ok(())
    }
}

fn entries(kind: &'static str, differences: Vec<Difference>) -> impl Iterator<Item = Entry> {
    let mut entries = BTreeMap::new();
    for one in differences {
        let key = (one.subject.clone(), one.problem.clone());
        let entry = entries.entry(key).or_insert(Entry {
            kind,
            subject: one.subject,
            problem: one.problem,
            count: 0,
            examples: Vec::new(),
            advice: one.advice,
        });
        entry.count += 1;
        let example = format!("{} {}", one.item, one.detail);
        if !example.trim().is_empty() && entry.examples.len() < EXAMPLES_MAX {
            entry.examples.push(example.trim().into());
        }
    }
    entries.into_values()
}

fn print_entries(heading: &str, all: &[Entry], output: &mut Output<'_>) -> Result<(), Failure> {
    if !all.is_empty() {
        output.line("")?;
        output.line(heading)?;
    }
    for entries in all.chunk_by(|a, b| a.kind == b.kind) {
        for entry in entries.iter().take(ENTRIES_SHOWN) {
            output.line(&sanitise(&format!(
                "  {}: {}",
                entry.subject, entry.problem
            )))?;
            for example in &entry.examples {
                output.line(&format!("    {}", sanitise(example)))?;
            }
            if entry.count > EXAMPLES_MAX && !entry.examples.is_empty() {
                output.line(&format!("    and {} more", entry.count - EXAMPLES_MAX))?;
            }
            output.line(&format!("    hint: {}", sanitise(&entry.advice)))?;
        }
        if let hidden @ 1.. = entries.len().saturating_sub(ENTRIES_SHOWN) {
            let kind = entries[0].kind;
            output.line(&format!(
                "  {hidden} more about {kind}; --json prints them all"
            ))?;
        }
    }
    Ok(())
}
