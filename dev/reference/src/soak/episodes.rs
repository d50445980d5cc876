//! Compares the cluster's notifications about one rule with those of Alertmanager.

use std::collections::BTreeMap;

/// The name of the rule.
pub(super) const ALERT: &str = "SoakWave";
/// The name of Alertmanager's receiver.
pub(super) const ORACLE: &str = "oracle";
/// The seconds by which the two sides can differ about a change, because they scrape at other times.
const TOLERANCE: f64 = 15.0;

/// The notifications of both sides, by receiver and instance. Times are Unix seconds.
#[derive(Debug, Default)]
pub struct Episodes(BTreeMap<(String, String), Vec<Notice>>);

#[derive(Debug)]
struct Notice {
    arrived: f64,
    start: f64,
    end: Option<f64>,
}

impl Episodes {
    /// The name of the alerts to note.
    pub const ALERT: &str = ALERT;

    /// Notes one alert of a message. It has an `end` if it is resolved.
    pub fn note(
        &mut self,
        receiver: &str,
        instance: &str,
        arrived: f64,
        times: (f64, Option<f64>),
    ) {
        let (start, end) = times;
        let notices = self.0.entry((receiver.into(), instance.into()));
        notices.or_default().push(Notice {
            arrived,
            start,
            end,
        });
    }

    /// Returns the number of Alertmanager's episodes, and describes each message to `receiver` that
    /// is false, or that is over `deadline` seconds late at `now`.
    pub fn judge(&self, receiver: &str, deadline: f64, now: f64) -> (usize, Vec<String>) {
        let mut count = 0;
        let mut problems = Vec::new();
        for ((_, instance), notices) in self.0.iter().filter(|((name, _), _)| name == receiver) {
            let truth = self.truth(instance);
            let is_true = |notice: &Notice| truth.iter().any(|span| notice.is_of(*span));
            // Alertmanager may still owe a message of its own.
            let due = notices.iter().filter(|one| one.start + deadline < now);
            for notice in due.filter(|notice| !is_true(notice)) {
                problems.push(format!("{instance}: false alert at {}", notice.start));
            }
        }

        for (_, instance) in self.0.keys().filter(|(name, _)| name == ORACLE) {
            let notices = self.0.get(&(receiver.into(), instance.clone()));
            let notices = notices.map_or(&[][..], Vec::as_slice);
            for span @ (start, end) in self.truth(instance) {
                count += 1;
                let mut in_time = notices.iter().filter(|one| one.arrived <= start + deadline);
                if start + deadline < now && !in_time.any(|notice| notice.is_of(span)) {
                    problems.push(format!("{instance}: no alert for the episode at {start}"));
                }
                let last = notices.iter().rfind(|one| one.arrived <= end + deadline);
                if end + deadline < now && last.is_some_and(|notice| notice.end.is_none()) {
                    problems.push(format!("{instance}: no resolution for the end at {end}"));
                }
            }
        }
        (count, problems)
    }

    /// Returns the start and end of each of Alertmanager's episodes. An open one ends at infinity.
    fn truth(&self, instance: &str) -> Vec<(f64, f64)> {
        let mut spans: Vec<(f64, f64)> = Vec::new();
        let notices = self.0.get(&(ORACLE.into(), instance.into()));
        for notice in notices.into_iter().flatten() {
            spans.retain(|(start, _)| *start != notice.start);
            spans.push((notice.start, notice.end.unwrap_or(f64::INFINITY)));
        }
        spans
    }
}

impl Notice {
    fn is_of(&self, (start, end): (f64, f64)) -> bool {
        (start - TOLERANCE..=end + TOLERANCE).contains(&self.start)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Judges messages, each with its arrival, start and end, about an episode from 100 to 200.
    #[track_caller]
    fn check(messages: &[(f64, f64, Option<f64>)], expected: &[&str]) {
        let mut episodes = Episodes::default();
        episodes.note(ORACLE, "a", 101.0, (100.0, None));
        episodes.note(ORACLE, "a", 201.0, (100.0, Some(200.0)));
        for (arrived, start, end) in messages {
            episodes.note("cluster", "a", *arrived, (*start, *end));
        }
        let (count, problems) = episodes.judge("cluster", 50.0, 1000.0);
        assert_eq!(count, 1);
        assert_eq!(problems, expected);
    }

    #[test]
    fn lost_late_and_false_messages_are_noticed() {
        let firing = (110.0, 103.0, None);
        let resolved = (210.0, 103.0, Some(203.0));
        check(&[firing, resolved], &[]);
        check(&[firing], &["a: no resolution for the end at 200"]);
        check(&[resolved], &["a: no alert for the episode at 100"]);
        check(
            &[firing, resolved, (310.0, 300.0, None)],
            &["a: false alert at 300"],
        );
    }
}
