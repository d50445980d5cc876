//! Shows in `peermon status` that `/metrics` has had to rename series.

use crate::process::clock;
use peermon_model::Instant;
use peermon_runtime::Context;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

const COMPONENT: &str = "metrics";
/// How long the problem lasts after a response with a collision. A response without one does not
/// clear it, because scrapers can ask for different escaping.
const RETENTION: Duration = Duration::from_mins(2);

/// The time of the last collision, while it is shown.
#[derive(Debug, Default)]
pub(crate) struct Collisions(Mutex<Option<Instant>>);

impl Collisions {
    /// Counts the collisions of one response, of which `example` describes one.
    pub(crate) fn report(&self, cx: &Context, count: usize, example: &str) {
        let mut reported = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        *reported = Some(clock::now());
        cx.count("metrics.collisions", count as u64);
        let problem = format!(
            "names collide on /metrics ({count} in the last scrape): {example}; rename one, or \
             scrape with UTF-8 names"
        );
        cx.set_problem(COMPONENT, Some(problem));
    }

    /// Clears the problem if there has been no collision for a while.
    pub(crate) fn expire(&self, cx: &Context, now: Instant) {
        let mut reported = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if reported.take_if(|at| now.since(*at) >= RETENTION).is_some() {
            cx.set_problem(COMPONENT, None);
        }
    }
}
