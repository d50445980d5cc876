//! Collects what an import cannot keep.

use std::collections::BTreeMap;

/// The places of each problem.
#[derive(Default)]
pub(crate) struct Report(BTreeMap<String, Vec<String>>);

impl Report {
    pub(crate) fn add(&mut self, place: &str, problem: impl Into<String>) {
        // Both can quote the file, and are printed on terminals.
        let printable = |text: &str| text.replace(char::is_control, " ");
        let place = printable(if place.is_empty() { "untitled" } else { place });
        let places = self.0.entry(printable(&problem.into())).or_default();
        if places.last() != Some(&place) {
            places.push(place);
        }
    }

    /// Returns a line of text for each problem.
    pub(crate) fn lines(&self) -> impl Iterator<Item = String> {
        let problems = self.0.iter();
        problems.map(|(problem, places)| format!("{problem} ({})", places.join(", ")))
    }

    /// Returns each problem with its places.
    pub(crate) fn into_problems(self) -> impl Iterator<Item = (String, Vec<String>)> {
        self.0.into_iter()
    }
}
