//! What `peermon status` says is wrong with the daemon.

use std::collections::{BTreeMap, BTreeSet};

/// The one component under which all failures to store something are shown.
const STATE_DIRECTORY: &str = "state-directory";

/// How a problem is reported.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    /// This node raises an alert for it.
    Local,
    /// Every member sees it alike, so only one raises an alert.
    Cluster,
    /// A file cannot be stored. A full disk causes many of these, and they share one alert.
    Storage,
    /// It raises no alert.
    Note,
}

/// The problems and notes of a daemon, by component.
#[derive(Default)]
pub(crate) struct Problems(BTreeMap<String, (Kind, String)>);

impl Problems {
    /// Sets or clears the entry of a component, and logs when one begins or ends.
    pub(crate) fn set(&mut self, component: &str, kind: Kind, text: Option<String>) {
        match (self.0.remove(component), &text) {
            (None, Some(text)) => tracing::warn!(component, "{text}"),
            (Some(_), None) => tracing::info!(component, "recovered"),
            _ => {}
        }
        self.0
            .extend(text.map(|text| (component.into(), (kind, text))));
    }

    /// Returns the problems, which do not include the notes.
    pub(crate) fn problems(&self) -> BTreeMap<String, String> {
        let mut problems = self.of(Kind::Local);
        problems.append(&mut self.of(Kind::Cluster));

        let storage = Vec::from_iter(self.of(Kind::Storage).into_values());
        if !storage.is_empty() {
            problems.insert(STATE_DIRECTORY.into(), storage.join("; "));
        }
        problems
    }

    /// Returns the components whose problems every member sees alike.
    pub(crate) fn of_cluster(&self) -> BTreeSet<String> {
        self.of(Kind::Cluster).into_keys().collect()
    }

    pub(crate) fn of(&self, kind: Kind) -> BTreeMap<String, String> {
        let entries = self.0.iter().filter(|(_, (other, _))| *other == kind);
        entries
            .map(|(component, (_, text))| (component.clone(), text.clone()))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_that_cannot_be_stored_are_one_problem_and_a_note_is_none() {
        let mut problems = Problems::default();
        problems.set("history", Kind::Storage, Some("no history".into()));
        problems.set("settings", Kind::Storage, Some("no settings".into()));
        problems.set("waiting", Kind::Note, Some("n1 is down".into()));
        let expected = [(STATE_DIRECTORY.into(), "no history; no settings".into())];
        assert_eq!(problems.problems(), expected.into());

        problems.set("history", Kind::Storage, None);
        problems.set("settings", Kind::Storage, None);
        assert!(problems.problems().is_empty());
    }
}
