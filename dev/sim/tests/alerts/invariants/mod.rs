//! What must be true at every point of every run. See `docs/internals/simulation.md`.

mod circumstances;
mod deadlines;
mod messages;
mod sizes;

use super::history::History;
use super::truth::Truth;
use peermon_differences::Difference;

/// The name of these tests in the list of known differences.
pub(crate) const SUITE: &str = "alert-simulator";

/// Returns every violation in a run.
pub(crate) fn violations(history: &History) -> Vec<Difference> {
    let truths = Truth::of_all(history);
    let mut found = sizes::check(history, &truths);
    for truth in &truths {
        found.extend(deadlines::check_pages(truth));
        found.extend(deadlines::check_resolutions(truth));
        found.extend(messages::check(truth));
    }
    found
}
