//! Escapes names across batches. Two names that collide need not have samples in the same batch.

use peermon_api::archive::RawSeries;
use peermon_model::escaping::Collision;
use peermon_model::names::{JOB, PUSHED_BY};
use peermon_model::{Escaping, SeriesKey};
use std::borrow::Cow;
use std::collections::{BTreeSet, HashMap};
use std::time::{Duration, Instant};

/// How long a name is remembered after its last sample. It covers a daily job.
const RETENTION: Duration = Duration::from_hours(25);
/// The memory for names, about 9,000. Further ones are compared only within their batch.
const BYTES_MAX: usize = 8 << 20;

/// The names that one writer has sent recently.
#[derive(Debug, Default)]
pub(super) struct SentNames {
    /// Keys without the label values that escaping ignores, and when each was last sent.
    sent: HashMap<SeriesKey, Instant>,
}

impl SentNames {
    /// Returns the escaped key of each series, and the collisions among their targets' names.
    pub(super) fn escape(
        &mut self,
        escaping: Escaping,
        series: &[RawSeries],
        now: Instant,
    ) -> (Vec<SeriesKey>, BTreeSet<Collision>) {
        let mut keys: Vec<_> = series.iter().map(|series| &series.key).collect();
        if escaping != Escaping::AllowUtf8 {
            self.remember(&keys, now);
        }

        let targets: BTreeSet<_> = keys.iter().map(|key| &key.target).collect();
        keys.extend(self.sent.keys().filter(|key| targets.contains(&key.target)));
        let escaped = escaping.apply(&keys);
        let batch = escaped.keys.into_iter().take(series.len());
        (batch.map(Cow::into_owned).collect(), escaped.collisions)
    }

    fn remember(&mut self, keys: &[&SeriesKey], now: Instant) {
        self.sent.retain(|_, sent| now - *sent < RETENTION);
        let mut bytes: usize = self.sent.keys().map(memory_bytes).sum();

        for key in keys.iter().filter(|key| !is_built_in(key)) {
            let names = without_values(key);
            if let Some(sent) = self.sent.get_mut(&names) {
                *sent = now;
            } else if bytes < BYTES_MAX {
                bytes += memory_bytes(&names);
                self.sent.insert(names, now);
            }
        }
    }
}

/// The host's own names never collide, and those of a large cluster would use all the memory.
fn is_built_in(key: &SeriesKey) -> bool {
    let has_prefix = key.metric.starts_with("node_") || key.metric.starts_with("peermon_");
    has_prefix && !key.labels.contains_key(JOB) && !key.labels.contains_key(PUSHED_BY)
}

fn without_values(key: &SeriesKey) -> SeriesKey {
    let labels = key.labels.iter().map(|(name, value)| match name {
        JOB | PUSHED_BY => (name, value),
        _ => (name, ""),
    });
    SeriesKey {
        labels: labels.collect(),
        ..key.clone()
    }
}

fn memory_bytes(key: &SeriesKey) -> usize {
    size_of::<(SeriesKey, Instant)>()
        + key.target.len()
        + key.metric.len()
        + key.labels.memory_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_model::{Kind, Unit};

    #[test]
    fn names_in_different_batches_stay_distinct() {
        let mut names = SentNames::default();
        let start = Instant::now();
        for (metric, time, expected, collisions) in [
            ("a_b", start, "a_b", 0),
            ("a.b", start, "U__a_2e_b", 1),
            ("a.b", start + RETENTION, "a_b", 0),
        ] {
            let series = RawSeries {
                key: SeriesKey::new("n1", metric).with_label("queue", "mail"),
                unit: Unit::None,
                kind: Kind::Gauge,
                points: Vec::new(),
                recorder: peermon_api::archive::RecorderId::default(),
            };
            let (keys, found) = names.escape(Escaping::Underscores, &[series], time);
            let expected = SeriesKey::new("n1", expected).with_label("queue", "mail");
            assert_eq!((keys, found.len()), (vec![expected], collisions));
        }
    }
}
