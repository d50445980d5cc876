//! Ends the series that another poller has left, and that no poll of this node continues.
//!
//! # Invariants
//!
//! - A series that this node has is never ended here.
//! - An end has the time of the first poll or of the removal, however late the search finds the instance.
//! - A target that has moved on before the search is left to its next poller.
//!
//! # Design
//!
//! A handover carries no state, so the new poller finds the earlier instances with a query. It is enough
//! to record the end of an instance's `up`. Queries then end all its series there, as they do wherever the
//! next poller lacks one. If every search fails, the series end after the lookback.

use crate::definition::spec::Spec;
use crate::kinds;
use crate::polling::buffer::{TARGET_UP, indirect_key, via};
use parking_lot::Mutex;
use peermon_api::query::Evaluate;
use peermon_model::names::{INSTANCE, JOB, NAME_LABEL, SOURCE_LABEL, SOURCE_UP, UP, VIA_LABEL};
use peermon_model::{Labels, Principal, Selector, Series, SeriesId, SeriesKey, Timestamp};
use peermon_runtime::{Context, FirstPoll};

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

/// After the lookback, a series has no value anyway.
pub(crate) const RETENTION: Duration =
    Duration::from_millis(peermon_promql::LOOKBACK.unsigned_abs());
/// The time between searches. The targets that start meanwhile share one.
const PAUSE: Duration = Duration::from_secs(1);
/// While nodes do not answer, a search is repeated at these times after the poll.
const RETRIES: [Duration; 3] = [
    Duration::from_secs(10),
    Duration::from_secs(30),
    Duration::from_mins(2),
];

/// The targets whose other instances this node still has to find.
#[derive(Default)]
pub(crate) struct Endings {
    takeovers: Mutex<Vec<Takeover>>,
    has_takeovers: Notify,
}

/// The first poll of a target that can have series of other instances.
struct Takeover {
    /// The key of the target's own `source.up`.
    key: SeriesKey,
    is_scrape: bool,
    /// Whether the target was removed instead.
    is_removed: bool,
    time: Timestamp,
    began: Instant,
    searches: usize,
}

impl Endings {
    /// Ends the instance whose `source.up` has this key at `time`, unless this node has that series.
    fn end(cx: &Context, key: SeriesKey, time: Timestamp) {
        let source = key.label(SOURCE_LABEL);
        tracing::debug!(source, target = key.target, "ending");
        let mut keys = vec![key.clone()];
        if !key.labels.contains_key(VIA_LABEL) {
            let mut labels = key.all_labels();
            labels.remove(SOURCE_LABEL);
            labels.insert(NAME_LABEL.into(), UP.into());
            keys.push(SeriesKey::from_labels(labels));
        }
        let series = keys.into_iter().map(|key| Series {
            id: SeriesId(0),
            key,
            unit: TARGET_UP.unit,
            kind: TARGET_UP.kind,
            has_own_time: false,
            producer: Some(Principal::Source(source.into())),
        });
        cx.bus.end_foreign(series.map(|series| (series, time)));

        cx.targets.target_writer().announce(FirstPoll { key, time });
    }

    /// Ends a target that this node does not poll, with its other instances. `key` is that of its
    /// `source.up`.
    pub(crate) fn end_target(&self, cx: &Context, spec: &Spec, key: SeriesKey, time: Timestamp) {
        Endings::end(cx, key.clone(), time);
        self.add(spec, key, time, true);
    }

    /// Has the other instances of a target ended that its first poll at `time` has lacked.
    pub(crate) fn take_over(&self, spec: &Spec, key: SeriesKey, time: Timestamp) {
        self.add(spec, key, time, false);
    }

    fn add(&self, spec: &Spec, key: SeriesKey, time: Timestamp, is_removed: bool) {
        let may_have_others = match spec.scrape {
            Some(_) => spec.may_scrape_others(),
            None => spec.has_one_owner() && spec.is_single && kinds::reports_hosts(spec.kind()),
        };
        if may_have_others {
            self.takeovers.lock().push(Takeover {
                key,
                is_scrape: spec.scrape.is_some(),
                is_removed,
                time,
                began: Instant::now(),
                searches: 0,
            });
            self.has_takeovers.notify_one();
        }
    }

    /// Searches for the instances of [`Endings::take_over`].
    pub(crate) async fn run(&self, cx: &Context) {
        loop {
            if self.takeovers.lock().is_empty() {
                self.has_takeovers.notified().await;
            }
            sleep(PAUSE).await;
            let due = Vec::from_iter(self.takeovers.lock().extract_if(.., |one| one.is_due()));
            if due.is_empty() {
                continue;
            }

            let is_complete = Endings::end_lacking(cx, &due).await;

            for mut takeover in due {
                takeover.searches += 1;
                if !is_complete && takeover.searches <= RETRIES.len() {
                    self.takeovers.lock().push(takeover);
                } else if !is_complete {
                    let target = &takeover.key.target;
                    tracing::debug!(target, "giving up the search for earlier instances");
                }
            }
        }
    }

    /// Returns whether all nodes have answered.
    async fn end_lacking(cx: &Context, takeovers: &[Takeover]) -> bool {
        let sources = BTreeSet::from_iter(takeovers.iter().map(|one| one.key.label(SOURCE_LABEL)));
        let selector = Selector::named(SOURCE_UP).with_one_of(SOURCE_LABEL, sources.into_iter());
        let request = Evaluate {
            query: selector.to_promql(),
            ..Evaluate::default()
        };
        let answer = match cx.call(&request).await {
            Ok(answer) => answer,
            Err(error) => {
                tracing::warn!(%error, "cannot find the instances that another poller has left");
                return false;
            }
        };

        let own = cx.bus.select(&[selector]);
        let own = BTreeSet::from_iter(own.iter().map(|point| &point.series.key));
        // A target that has moved on is its next poller's concern.
        let takeovers = takeovers
            .iter()
            .filter(|one| one.is_removed || own.contains(&one.key));
        let mut by_origin = BTreeMap::<_, Vec<_>>::new();
        for takeover in takeovers {
            let via = takeover.is_scrape.then(|| via(&takeover.key));
            let origin = (takeover.key.label(SOURCE_LABEL), via.unwrap_or_default());
            by_origin.entry(origin).or_default().push(takeover);
        }
        for labels in answer.series.iter().map(|series| &series.labels) {
            let origin = (value(labels, SOURCE_LABEL), value(labels, VIA_LABEL).into());
            for takeover in by_origin.get(&origin).into_iter().flatten() {
                let key = takeover.key_for(labels);
                if !own.contains(&key) {
                    Endings::end(cx, key, takeover.time);
                }
            }
        }
        answer.unanswered.is_empty()
    }
}

impl Takeover {
    fn is_due(&self) -> bool {
        let retry = self.searches.checked_sub(1);
        retry.is_none_or(|retry| self.began.elapsed() >= RETRIES[retry])
    }

    /// Returns the key that this target gives the instance of a result. That has its node's labels too.
    fn key_for(&self, labels: &Labels) -> SeriesKey {
        let instance = value(labels, INSTANCE);
        match self.is_scrape {
            true => indirect_key(&self.key, instance, value(labels, JOB)),
            false => SeriesKey {
                target: instance.into(),
                ..self.key.clone()
            },
        }
    }
}

fn value<'a>(labels: &'a Labels, name: &str) -> &'a str {
    labels.get(name).map_or("", String::as_str)
}
