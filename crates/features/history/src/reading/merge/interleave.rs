//! Merges the recordings of a series for which no target's `up` shows who polled when.
//!
//! Such a series is the result of a rule, is pushed to any node, has its target's own timestamps, or comes from the
//! external store. Its recorders can take turns at any time, so nothing follows from a pause in one recording. A value
//! is left out only if another recorder has the same measurement.

use super::clocks::{CLOCK_SPREAD, count_repeated, same_poll};
use super::overlaps::{add_up, unite};
use super::recordings::{Recorder, Recordings};
use peermon_model::{Kind, Principal};
use peermon_promql::Millis;
use peermon_storage::TieredSeries;
use peermon_timeseries::Bucket;
use std::sync::Arc;

/// A recorder surely continues a series between two values that are at most this far apart. A rule records an active
/// alert at least every 15 s.
const CONTINUATION_MAX: Millis = 15_000 + CLOCK_SPREAD;

/// How the samples of two recorders relate to each other.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Timing {
    /// Both may have made the same poll or evaluation, and stamped it by their own clocks.
    Scheduled,
    /// Both may have polled the same sample, which then has the same timestamp.
    OwnTime,
    /// Each has received other samples.
    Pushed,
}

struct Recording {
    recorder: Recorder,
    /// With their widths, in order of time.
    buckets: Vec<(Millis, Bucket)>,
}

/// Returns one series with the samples of all `recordings`, which must not be empty.
///
/// Of two samples of one poll, that of the node with the lower ID is kept, and any node's before the external
/// store's.
pub(super) fn interleave(mut recordings: Recordings) -> TieredSeries {
    if recordings.len() == 1 {
        return recordings.pop_first().expect("there is a recording").1;
    }
    let first = recordings.values().next().expect("there is a recording");
    let series = Arc::clone(&first.series);
    let timing = Timing::of(&recordings);
    let mut all = Vec::from_iter(recordings.into_iter().map(|(recorder, data)| Recording {
        recorder,
        buckets: data.buckets().collect(),
    }));
    all.sort_by_key(|one| one.recorder == Recorder::Unknown);

    let mut kept: Vec<Recording> = Vec::new();
    let mut partly_known = Vec::new();
    for own in &all {
        // The external store has copies of what the nodes have received.
        let is_node = own.recorder != Recorder::Unknown;
        let adds_up = timing == Timing::Pushed && is_node;
        let mut buckets = Vec::new();
        for (index, &(width, bucket)) in own.buckets.iter().enumerate() {
            let margin = timing.margin(own, index);
            let is_known = |from, to| kept.iter().any(|one| one.has(from, to, margin, timing));

            if bucket.is_end() {
                let mut others = all.iter().filter(|one| one.recorder != own.recorder);
                if !others.any(|other| other.continues(own, index, timing)) {
                    buckets.push((width, bucket));
                }
            } else if adds_up || !is_known(bucket.first_time, bucket.time) {
                buckets.push((width, bucket));
            } else if is_node
                || [bucket.first_time, bucket.time]
                    .iter()
                    .any(|t| !is_known(*t, *t))
            {
                // The external store's rollups count the samples of all pollers, so they may only extend the others.
                partly_known.push((width, bucket));
            }
        }
        kept.push(Recording {
            recorder: own.recorder,
            buckets,
        });
    }

    let mut chosen = in_order(&kept, series.kind);
    if timing == Timing::Pushed {
        chosen = add_up(chosen, series.kind);
    }
    // Where rollups overlap, `unite` needs an interval to recognise one poll at their ends. It uses a rollup's own
    // interval if that is shorter.
    let intervals = partly_known
        .iter()
        .chain(&chosen)
        .filter_map(|(_, one)| one.interval());
    let interval = intervals
        .max()
        .filter(|_| timing != Timing::Pushed && !partly_known.is_empty());
    unite(series, chosen, partly_known.into_iter(), interval)
}

/// Lists the buckets of all `recordings` in order of time, without the samples that would make a counter seem to fall
/// because the recorders' clocks differ.
fn in_order(recordings: &[Recording], kind: Kind) -> Vec<(Millis, Bucket)> {
    let mut all = Vec::new();
    for Recording { recorder, buckets } in recordings {
        all.extend(buckets.iter().map(|bucket| (*recorder, *bucket)));
    }
    all.sort_by_key(|(_, (_, bucket))| bucket.time);

    let mut ordered = Vec::with_capacity(all.len());
    for turn in all.chunk_by(|a, b| a.0 == b.0) {
        let turn = Vec::from_iter(turn.iter().map(|(_, bucket)| *bucket));
        let repeated = match kind {
            Kind::Counter if turn[0].1.count == 1 => count_repeated(&ordered, &turn, kind),
            _ => 0,
        };
        ordered.extend(&turn[repeated..]);
    }
    ordered
}

impl Timing {
    fn of(recordings: &Recordings) -> Timing {
        let all = || recordings.values().map(|data| &data.series);
        if all().any(|series| series.producer.as_ref().is_some_and(Principal::pushes)) {
            Timing::Pushed
        } else if all().any(|series| series.has_own_time) {
            Timing::OwnTime
        } else {
            Timing::Scheduled
        }
    }

    /// Returns how far from the bucket at `index` of `recording` another recorder's sample of the same poll can be.
    /// A sample that is nearer to the bucket's neighbours belongs to their polls.
    fn margin(self, recording: &Recording, index: usize) -> Millis {
        if self != Timing::Scheduled {
            return 0;
        }
        let buckets = &recording.buckets;
        let near = &buckets[index.saturating_sub(1)..buckets.len().min(index + 2)];
        let pairs = near.windows(2).map(|pair| (pair[0].1, pair[1].1));
        let values = pairs.filter(|(a, b)| !a.is_end() && !b.is_end());
        let distances = values.map(|(a, b)| b.first_time - a.time);
        let shortest = distances.chain(buckets[index].1.interval()).min();
        same_poll(shortest.unwrap_or(Millis::MAX))
    }
}

impl Recording {
    /// Returns whether it has a value between the times `from` and `to`, or one of the same poll within `margin` of
    /// them.
    fn has(&self, from: Millis, to: Millis, margin: Millis, timing: Timing) -> bool {
        let buckets = &self.buckets;
        let start = buckets.partition_point(|(_, one)| one.time < from - margin);
        let near = (start..).zip(&buckets[start..]);
        let mut near = near.take_while(|(_, (_, one))| one.first_time <= to + margin);
        near.any(|(index, (_, one))| {
            let margin = margin.min(timing.margin(self, index));
            !one.is_end() && one.time >= from - margin && one.first_time <= to + margin
        })
    }

    /// Returns whether the series goes on in this recording where `ended` has the end marker at `index`.
    fn continues(&self, ended: &Recording, index: usize, timing: Timing) -> bool {
        let time = ended.buckets[index].1.time;
        let position = self.buckets.partition_point(|(_, one)| one.time < time);
        let previous = self.value_before(position);
        // A node ends a pushed series when it has received nothing for a while. The node with the last sample decides.
        let own_last = ended.value_before(index).map(|one| one.time);
        if timing == Timing::Pushed && previous.is_some_and(|one| Some(one.time) > own_last) {
            return true;
        }

        self.value_before(position + 1).is_some_and(|next| {
            next.first_time - time <= CLOCK_SPREAD
                || previous.is_some_and(|one| next.first_time - one.time <= CONTINUATION_MAX)
        })
    }

    /// Returns the bucket before `index`, unless that is an end marker.
    fn value_before(&self, index: usize) -> Option<Bucket> {
        let (_, bucket) = self.buckets.get(index.checked_sub(1)?)?;
        (!bucket.is_end()).then_some(*bucket)
    }
}

#[cfg(test)]
mod tests {
    use super::super::series::summarise;
    use super::super::testing::{format, parse, recordings};
    use super::*;
    use crate::reading::types::time::{HOUR, MINUTE};
    use peermon_model::Series;

    fn described(texts: &[&str], describe: fn(&mut Series)) -> Recordings {
        let mut all = recordings(texts);
        for data in all.values_mut() {
            describe(Arc::make_mut(&mut data.series));
        }
        all
    }

    fn pushed(series: &mut Series) {
        series.producer = Some(Principal::Listener("otlp".into()));
    }

    fn gauge(series: &mut Series) {
        series.kind = Kind::Gauge;
    }

    #[track_caller]
    fn check(describe: fn(&mut Series), texts: &[&str], expected: &str) {
        assert_eq!(format(&interleave(described(texts, describe))), expected);
    }

    /// Returns the count, the sum and the increase of all samples.
    fn totals(data: &TieredSeries) -> (u64, f64, f64) {
        let values = Vec::from_iter(data.buckets().map(|(_, one)| one));
        assert!(values.is_sorted_by(|a, b| a.time < b.first_time), "overlap");
        let mut total = values[0];
        values[1..].iter().for_each(|one| total.merge(one));
        (total.count, total.sum, total.increase())
    }

    #[test]
    fn one_sample_of_each_poll_is_kept() {
        let both = ["0=1 10=1 20=1", "13=2 23=2 33=2"];
        check(gauge, &both, "0=1 10=1 20=1 33=2");
        check(gauge, &["0=1 1=1", "2=2 3=2"], "0=1 1=1 2=2 3=2");
        check(gauge, &["0=165 15=180", "30=170"], "0=165 15=180 30=170");
    }

    #[test]
    fn stand_in_at_equal_distances_hides_nothing_in_its_pauses() {
        let both = ["0=1 110=1 220=1", "9=x 50=1 65=1 70=x 160=1 165=x"];
        check(
            gauge,
            &both,
            "0=1 9=x 50=1 65=1 70=x 110=1 160=1 165=x 220=1",
        );
    }

    #[test]
    fn end_counts_unless_another_recorder_continues() {
        check(gauge, &["0=1 30=1 60=x", "60=1 90=1"], "0=1 30=1 60=1 90=1");
        check(gauge, &["20=1 22=x", "0=1 15=1 30=1"], "0=1 15=1 20=1 30=1");
        check(gauge, &["2=7 17=7 90=7", "20=x"], "2=7 17=7 20=x 90=7");
    }

    #[test]
    fn samples_sent_to_nodes_in_turn_are_all_kept() {
        let turns = ["0=7 3=7", "1=7 4=7", "2=7 5=7"];
        check(pushed, &turns, "0=7 1=7 2=7 3=7 4=7 5=7");
    }

    #[test]
    fn pushed_series_ends_where_its_last_sample_expires() {
        check(pushed, &["0=1 60=x", "40=2"], "0=1 40=2");
        check(pushed, &["0=1 60=x", "40=2 100=x"], "0=1 40=2 100=x");
    }

    #[test]
    fn samples_with_own_times_are_the_same_only_at_the_same_time() {
        let both = ["0=1 20=3", "0=1 2=2 20=3"];
        check(|series| series.has_own_time = true, &both, "0=1 2=2 20=3");
    }

    #[test]
    fn clock_that_is_ahead_causes_no_reset_but_a_real_one_stays() {
        let late = ["0=10 2=12 4=14", "3=11 5=13 7=15"];
        check(pushed, &late, "0=10 2=12 4=14 7=15");
        check(pushed, &["0=10 2=12", "3=1"], "0=10 2=12 3=1");
    }

    #[test]
    fn rollups_of_samples_sent_in_turn_add_up() {
        for reset in [1000, 100, 101, 96] {
            let text = |step, first| {
                let numbers = (first..300).step_by(step);
                let pairs =
                    numbers.map(|n| format!("{}={}", 5 * n, 1000 * u32::from(n < reset) + n));
                Vec::from_iter(pairs).join(" ")
            };
            let (count, sum, increase) = totals(&parse(&text(1, 0)));
            for widths in [[MINUTE; 3], [HOUR; 3], [0, MINUTE, HOUR], [MINUTE, 0, 0]] {
                let mut all = described(&[&text(3, 0), &text(3, 1), &text(3, 2)], pushed);
                for (data, width) in all.values_mut().zip(widths) {
                    *data = summarise(data.clone(), width);
                }
                let found = totals(&interleave(all));
                assert_eq!(found, (count, sum, increase), "{reset}, {widths:?}");
            }
        }
    }

    #[test]
    fn rollups_of_the_same_polls_count_once() {
        let text = |polls: std::ops::Range<u32>, delay| {
            Vec::from_iter(polls.map(|poll| format!("{}=1", 15 * poll + delay))).join(" ")
        };
        for (first, second) in [(0..40, 10..30), (0..22, 21..40), (0..22, 22..40)] {
            for widths in [[MINUTE; 2], [HOUR; 2], [0, MINUTE], [MINUTE, 0]] {
                let mut all = recordings(&[&text(first.clone(), 0), &text(second.clone(), 1)]);
                for (data, width) in all.values_mut().zip(widths) {
                    *data = summarise(data.clone(), width);
                }
                let (count, ..) = totals(&interleave(all));
                assert_eq!(count, 40, "{first:?}, {second:?}, {widths:?}");
            }
        }
    }

    #[test]
    fn external_store_repeats_no_pushed_sample() {
        let mut all = described(&["10=2 30=4", "20=3"], pushed);
        all.insert(Recorder::Unknown, parse("0=1 10=2 20=3"));
        assert_eq!(format(&interleave(all)), "0=1 10=2 20=3 30=4");
    }
}
