//! Keeps the host's facts, and decides when to collect them again.

use peermon_model::{Facts, Instant, Labels, Value, limits};
use std::time::Duration;

/// Interval between refreshes. Facts rarely change, and some require hardware access.
const INTERVAL: Duration = Duration::from_mins(5);
/// Shorter interval for the first minutes, when drivers may still be loading.
const STARTUP_INTERVAL: Duration = Duration::from_mins(1);
/// Interval until the first facts arrive.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// Time that the collectors need to detect GPUs. Facts gathered earlier omit them.
const GPU_DETECTION_DELAY: Duration = Duration::from_secs(10);

/// Facts from the collectors, excluding those from the configuration.
pub(super) struct HostFacts {
    facts: Facts,
    /// The counts of GPUs, which change between refreshes.
    gpus: Facts,
    started: Instant,
    next_refresh: Instant,
}

impl HostFacts {
    pub(super) fn new(now: Instant, facts: Facts) -> Self {
        let delay = if is_complete(&facts) {
            GPU_DETECTION_DELAY
        } else {
            RETRY_INTERVAL
        };
        HostFacts {
            facts,
            gpus: Facts::default(),
            started: now,
            next_refresh: now + delay,
        }
    }

    pub(super) fn get(&self) -> &Facts {
        &self.facts
    }

    /// Returns the host's facts, overridden by `configured`. The `invited` labels are added where
    /// those have no value and leave room.
    pub(super) fn merged(&self, configured: &Facts, invited: &Labels) -> Facts {
        let mut facts = self.facts.clone();
        let overrides = self.gpus.iter().chain(configured.iter());
        overrides.for_each(|f| facts.insert(f.clone()));
        for (name, value) in invited {
            if facts.label(name).is_none() && facts.labels().count() < limits::LABELS_MAX {
                facts.put("label.{}", Some(name), Value::text(value));
            }
        }
        facts
    }

    /// Takes the counts of GPUs. Returns whether they have changed.
    pub(super) fn update_gpus(&mut self, gpus: Facts) -> bool {
        std::mem::replace(&mut self.gpus, gpus) != self.gpus
    }

    /// Returns `true` once for each refresh that is due.
    pub(super) fn poll_refresh(&mut self, now: Instant) -> bool {
        if now < self.next_refresh {
            return false;
        }
        self.next_refresh = now
            + match () {
                () if !is_complete(&self.facts) => RETRY_INTERVAL,
                () if now - self.started < INTERVAL => STARTUP_INTERVAL,
                () => INTERVAL,
            };
        true
    }

    /// Takes the result of a refresh. Returns whether the facts have changed.
    pub(super) fn update(&mut self, now: Instant, facts: Facts) -> bool {
        if is_complete(&self.facts) && !is_complete(&facts) {
            // Restarted collectors have no facts yet. Keep the old ones and retry.
            self.refresh_by(now + RETRY_INTERVAL);
            return false;
        }

        let has_gpus = |facts: &Facts| facts.number("gpu.count").is_some();
        if has_gpus(&self.facts) && !has_gpus(&facts) {
            // The GPU driver may have failed temporarily, so check again soon.
            self.refresh_by(now + GPU_DETECTION_DELAY);
        }
        std::mem::replace(&mut self.facts, facts) != self.facts
    }

    pub(super) fn refresh_by(&mut self, deadline: Instant) {
        self.next_refresh = self.next_refresh.min(deadline);
    }

    /// Delays the next refresh until restarted collectors have detected the GPUs.
    pub(super) fn handle_collector_restart(&mut self, now: Instant) {
        self.next_refresh = self.next_refresh.max(now + GPU_DETECTION_DELAY);
    }
}

/// Returns whether the collectors have filled in `facts`.
fn is_complete(facts: &Facts) -> bool {
    facts.number("cpu.threads").is_some()
}
