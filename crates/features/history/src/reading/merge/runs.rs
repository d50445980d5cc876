//! Chooses one poller's recording of a target for each time.
//!
//! A *run* is a sequence of consecutive polls of a target by one node. After a failover one run follows another, and
//! during a partition runs overlap. The pollers' clocks and polling times differ, so mixing their samples would count
//! polls twice and make a counter seem to fall. The method resembles Thanos's deduplication, but the choice is made
//! once per target, from the target's `up` series, so that all its series switch poller at the same time.

use super::clocks::{count_repeated, same_poll};
use super::interleave::interleave;
use super::overlaps::unite;
use super::recordings::{Recorder, Recordings};
use crate::recording::holdings::is_result;
use peermon_model::float::STALE;
use peermon_model::names::{JOB, NAME_LABEL, NODE_JOB, SOURCE_UP, UP, VIA_LABEL};
use peermon_model::{MatchOperator, Selector, Series, SeriesKey};
use peermon_promql::Millis;
use peermon_storage::TieredSeries;
use peermon_timeseries::Bucket;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The sampling interval that [`usual_interval`] assumes if no recording has two samples from which to measure it.
const INTERVAL_DEFAULT: Millis = 15_000;
/// A sample belongs to a poll if its timestamp is within this many milliseconds of the poll's `up` sample. The two
/// can differ, because the store may shift a timestamp by a few milliseconds to keep samples in order.
const TIME_TOLERANCE: Millis = 10;
/// If a series may have several recordings, the range read from the stores is extended by this much at both ends.
/// Whether a poll is chosen depends on the polls around it, so without the margin the choice near either end would
/// vary with the requested range. The margin covers the longest practical scrape interval.
pub(crate) const MARGIN: Millis = peermon_promql::LOOKBACK;
/// The longest gap in an `ALERTS` series during which the alert still counts as active. Rules write a sample at least
/// every [`INTERVAL_DEFAULT`]. The limit is three times that, because if the evaluating node crashes, its unsaved
/// samples are lost and another node needs time to take over.
const ALERTS_PAUSE_MAX: Millis = 3 * INTERVAL_DEFAULT;

/// Selects the series that have a sample for each poll of a target.
///
/// That is normally `up`. It is [`SOURCE_UP`] if the job is named `node`, like the members' own job, or if the
/// target reports about other instances or jobs, as a Pushgateway does.
pub(crate) fn polls_selectors() -> Vec<Selector> {
    let select = |(name, matcher)| {
        Selector::from_matchers([(NAME_LABEL, MatchOperator::Equal, name), matcher])
            .expect("built-in selectors are valid")
    };
    let all = [
        (UP, (JOB, MatchOperator::NotEqual, NODE_JOB)),
        (SOURCE_UP, (JOB, MatchOperator::Equal, NODE_JOB)),
        (SOURCE_UP, (VIA_LABEL, MatchOperator::NotEqual, "")),
    ];
    all.map(select).into()
}

/// Returns whether the series `key` has a sample for each poll of a target, as a target's `up` does. This is the same
/// test as matching `key` against [`polls_selectors`].
pub(crate) fn is_polls(key: &SeriesKey) -> bool {
    let is_of_member = key.label(JOB) == NODE_JOB;
    match key.metric.as_str() {
        UP => !is_of_member,
        SOURCE_UP => is_of_member || key.labels.contains_key(VIA_LABEL),
        _ => false,
    }
}

/// The recordings of one series in one node's log: the node's own, and those imported into the log from other
/// servers.
pub(crate) struct Logged {
    pub(crate) series: Arc<Series>,
    /// The samples that the node that wrote the log measured itself, if any.
    pub(crate) own: Option<TieredSeries>,
    pub(crate) imports: Recordings,
}

/// Groups `page`, a batch of recordings read from one node's log, into one [`Logged`] per series, which separates
/// that node's own recording from imported ones. The recordings of a series must be adjacent in `page`.
pub(crate) fn by_series(page: Vec<TieredSeries>) -> impl Iterator<Item = Logged> {
    let mut page = page.into_iter().peekable();
    std::iter::from_fn(move || {
        let series = Arc::clone(&page.peek()?.series);
        let mut own = None;
        let mut imports = Recordings::new();
        while let Some(data) =
            page.next_if(|data| Arc::ptr_eq(&data.series, &series) || data.series.key == series.key)
        {
            match data.import {
                Some(id) => imports.insert(Recorder::Import(id), data),
                None => own.replace(data),
            };
        }
        Some(Logged {
            series,
            own,
            imports,
        })
    })
}

/// For a target or series that several nodes recorded, the choice of whose samples a query uses at each time.
#[derive(Debug)]
pub(crate) struct Runs {
    /// The chosen runs, in order of time and without overlaps.
    runs: Vec<Run>,
    /// The times of each recorder's polls, ascending.
    polls: BTreeMap<Recorder, Vec<Millis>>,
    interval: Millis,
}

/// Consecutive polls of a target by `recorder`. `first` and `last` are the times of the first and last poll.
#[derive(Clone, Copy, Debug)]
struct Run {
    recorder: Recorder,
    first: Millis,
    last: Millis,
}

/// The result of a poll. If two recorders have different results for the same time, the variant declared first is
/// preferred: a success proves that the target was up, whereas a failure may be a fault of the poller's network.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Finding {
    Success,
    Failure,
    End,
}

/// Consecutive polls by one recorder that have no gap between them and all have the same result (`finding`).
struct Stretch {
    recorder: Recorder,
    finding: Finding,
    start: Millis,
    times: Vec<Millis>,
    /// The time of the recorder's first poll after this stretch.
    next: Option<Millis>,
    /// Whether the stretch consists only of the first poll that the recorder made after starting or after a gap. Such
    /// a poll is not aligned with the target's regular schedule, so `Runs::new` prefers other stretches to it.
    is_first_poll: bool,
}

/// Merges the `recordings` of a series into the one series that queries see. `recordings` must not be empty.
///
/// `targets` has the runs of each target that may have produced the series. There can be several, such as two
/// gateways that expose the same series. For a polled series, those runs decide which recorder's samples are used at
/// each time. Any other series, such as the result of a rule, has the samples of all recorders: see [`interleave`].
pub(crate) fn combine(mut recordings: Recordings, targets: &[&Runs]) -> TieredSeries {
    for (index, target) in targets.iter().enumerate() {
        let polled = target.take_polled(&mut recordings);
        let Some(recorder) = polled.keys().next() else {
            continue;
        };
        let mut parts = Recordings::from([(*recorder, target.select(&polled))]);
        if !recordings.is_empty() {
            let others = combine(recordings, &targets[index + 1..]);
            parts.insert(Recorder::Unknown, others);
        }
        return interleave(parts);
    }

    interleave(recordings)
}

/// Like [`combine`], for a series of the external store, which is read without its target's `up`. Only `up` itself
/// has runs, in which successful polls are preferred.
pub(crate) fn combine_archived(recordings: Recordings) -> TieredSeries {
    let is_up = recordings.values().any(|data| is_polls(&data.series.key));
    if is_up && let Some(runs) = Runs::of_target(recordings.clone(), Millis::MAX) {
        return runs.select(&recordings);
    }
    interleave(recordings)
}

/// Adds an end marker wherever a series of `ALERTS` pauses for more than [`ALERTS_PAUSE_MAX`], up to `until`. A
/// node that crashes while evaluating the rule writes no end marker itself.
pub(crate) fn end_abandoned_alerts(data: TieredSeries, until: Millis) -> TieredSeries {
    if data.series.key.metric != "ALERTS" || !is_result(&data.series) {
        return data;
    }
    let mut ended = TieredSeries::new(Arc::clone(&data.series));
    let mut buckets = data.buckets().peekable();
    while let Some((width, bucket)) = buckets.next() {
        ended.push(width, bucket);
        let next = buckets.peek().map_or(until, |(_, next)| next.first_time);
        if width == 0 && !bucket.is_end() && next - bucket.time > ALERTS_PAUSE_MAX {
            ended.push(0, Bucket::sample(bucket.time + INTERVAL_DEFAULT, STALE));
        }
    }
    ended
}

impl Runs {
    /// Chooses which poller's samples of a target to use at each time. `up` has each poller's recording of the
    /// target's `up` series, and must include all polls up to the time `until`. Returns `None` if fewer than two
    /// nodes have polled the target, since there is then nothing to choose.
    pub(crate) fn of_target(mut up: Recordings, until: Millis) -> Option<Runs> {
        // Keep only the recordings made by nodes. The runs in the external store are chosen as they are read, and
        // imported history is merged separately, by `imported::combine`.
        up.retain(|recorder, _| recorder.node().is_some());
        (up.len() > 1).then(|| Runs::new(&up, until))
    }

    fn new(recordings: &Recordings, until: Millis) -> Runs {
        let interval = usual_interval(recordings);
        let mut all = Vec::new();
        for (recorder, data) in recordings {
            all.extend(stretches(*recorder, data, interval));
        }
        // Sort the stretches so that the preferred ones come first: successful polls before failed ones, and regular
        // polls before a recorder's first poll. Remaining ties go to the lower node ID. Start times would be a bad
        // tie-breaker for regular polls: a stretch is cut off where the read begins, so the winner would depend on
        // the range of the read.
        all.sort_by_key(|one| {
            (
                one.finding,
                one.is_first_poll.then_some(one.start),
                one.recorder,
            )
        });

        let mut chosen = Chosen {
            until,
            ..Chosen::default()
        };
        for stretch in &all {
            chosen.fill_gaps(stretch, interval);
        }
        let times = |data: &TieredSeries| data.buckets().map(|(_, b)| b.time).collect();
        let polls = recordings.iter().map(|(id, data)| (*id, times(data)));
        let runs = chosen.into_runs(recordings);
        tracing::trace!(
            ?runs,
            interval,
            "chose among the pollers of a target, preferring successful polls"
        );
        Runs {
            runs,
            polls: polls.collect(),
            interval,
        }
    }

    /// Returns whether `data` came from `recorder`'s polls of this target, judged by whether any sample has the
    /// timestamp of one of those polls. Always false for a series that a rule wrote, whose timestamps could only
    /// match by chance.
    fn has_polled(&self, recorder: &Recorder, data: &TieredSeries) -> bool {
        let polls = self
            .polls
            .get(recorder)
            .filter(|_| !is_result(&data.series));
        polls.is_some_and(|polls| {
            data.buckets()
                .any(|(_, bucket)| !bucket.is_end() && is_poll(polls, bucket.time))
        })
    }

    /// Removes from `recordings` the samples that came from polls of this target, and returns them by recorder.
    fn take_polled(&self, recordings: &mut Recordings) -> Recordings {
        let mut polled = Recordings::new();
        if !recordings
            .iter()
            .any(|(recorder, data)| self.has_polled(recorder, data))
        {
            return polled;
        }
        for (recorder, polls) in &self.polls {
            let Some(data) = recordings.remove(recorder) else {
                continue;
            };
            let (own, others) = split_by_polls(data, polls);
            polled.extend(own.map(|own| (*recorder, own)));
            recordings.extend(others.map(|others| (*recorder, others)));
        }
        polled
    }

    /// Builds one series from `recordings`, using for each run the samples of that run's recorder. If the first poll
    /// of a run produced no sample of the series, adds an end marker there, so that the previous run's value does not
    /// persist.
    fn select(&self, recordings: &Recordings) -> TieredSeries {
        let first = recordings.values().next().expect("there is a recording");
        let all = recordings.iter();
        let all = BTreeMap::from_iter(all.map(|(id, data)| (id, Vec::from_iter(data.buckets()))));
        let mut result: Vec<(Millis, Bucket)> = Vec::new();
        for (index, run) in self.runs.iter().enumerate() {
            let recorded = all.get(&run.recorder).map_or(&[][..], Vec::as_slice);
            let start = match index {
                0 => 0,
                _ => recorded.partition_point(|(_, b)| b.time < run.first),
            };
            let end = recorded.partition_point(|(_, b)| b.time <= run.last + TIME_TOLERANCE);
            let end = if index + 1 == self.runs.len() && !self.is_cut_short(run) {
                recorded.len()
            } else {
                end
            };
            let taken = &recorded[start.min(end)..end];

            let is_lacking = taken.first().is_none_or(|(width, bucket)| {
                bucket.time - run.first > (self.interval / 2).max(*width)
            });
            if is_lacking && result.last().is_some_and(|(_, last)| !last.is_end()) {
                result.push((0, Bucket::sample(run.first, STALE)));
            }
            let repeated = count_repeated(&result, taken, first.series.kind);
            result.extend(&taken[repeated..]);
        }

        let others = all.values().flatten().copied();
        unite(first.series.clone(), result, others, Some(self.interval))
    }

    /// Returns whether `run` ends before its recorder's last poll, which means that the recorder's later polls were
    /// left out of the run.
    fn is_cut_short(&self, run: &Run) -> bool {
        let last = self.polls.get(&run.recorder).and_then(|polls| polls.last());
        last.is_some_and(|last| *last > run.last)
    }
}

fn is_poll(polls: &[Millis], time: Millis) -> bool {
    let next = polls.partition_point(|poll| *poll < time - TIME_TOLERANCE);
    polls
        .get(next)
        .is_some_and(|poll| *poll <= time + TIME_TOLERANCE)
}

/// Splits `data` by whether its samples came from the polls at the times in `polls`. Returns the polled samples first
/// and the remaining samples second, each as `None` if there are none.
///
/// A lone sample that matches no poll still counts as polled. It may be the initial value of a counter, which is
/// recorded with an earlier timestamp than its poll, or a crash may have lost the `up` sample of its poll. Two or
/// more unmatched samples in a row go to the second result.
fn split_by_polls(
    data: TieredSeries,
    polls: &[Millis],
) -> (Option<TieredSeries>, Option<TieredSeries>) {
    // If the target supplied the series' timestamps (`has_own_time`), they do not show which poll a sample came from,
    // so return the whole series as not polled.
    if data.series.has_own_time {
        return (None, Some(data));
    }

    let values = || data.buckets().filter(|(_, bucket)| !bucket.is_end());
    if values().all(|(_, bucket)| is_poll(polls, bucket.time)) {
        return (Some(data), None);
    }
    let values = Vec::from_iter(values().map(|(width, b)| (b.time, width, is_poll(polls, b.time))));
    if values.iter().all(|(_, _, is_poll)| !is_poll) {
        return (None, Some(data));
    }

    // A sequence of buckets that match no poll is *foreign*, meaning not from these polls, if it has at least two raw
    // samples (width 0). Rollups are not counted: a rollup has the time of its last sample, so even a polled one
    // matches no rollup of `up` if its series paused before the end of the minute or hour.
    let stretches = values.chunk_by(|a, b| a.2 == b.2);
    let is_foreign = |stretch: &&[(Millis, Millis, bool)]| {
        !stretch[0].2 && stretch.iter().filter(|(_, width, _)| *width == 0).count() > 1
    };
    let foreign = stretches.filter(is_foreign).flatten();
    let foreign = BTreeSet::from_iter(foreign.map(|(time, ..)| *time));
    if foreign.is_empty() {
        return (Some(data), None);
    }

    let mut own = TieredSeries::new(Arc::clone(&data.series));
    let mut others = own.clone();
    let mut is_own = true;
    for (width, bucket) in data.buckets() {
        if !bucket.is_end() {
            is_own = !foreign.contains(&bucket.time);
        }
        if is_own { &mut own } else { &mut others }.push(width, bucket);
    }
    (Some(own), Some(others))
}

/// The working state of `Runs::new`: the polls that it has selected so far, as it goes through the stretches of all
/// recorders from most to least preferred.
#[derive(Default)]
struct Chosen {
    polls: BTreeMap<Millis, Recorder>,
    /// The periods that the chosen polls cover, keyed by the time of each period's last poll. A value has the period,
    /// the result of its polls, and the time of the recorder's first poll after the stretch that contains the period.
    /// If there is no such poll, that time is `until`.
    periods: BTreeMap<Millis, (Run, Finding, Millis)>,
    /// The recordings are complete up to this time. Later polls may exist, but were not read.
    until: Millis,
}

impl Chosen {
    /// Adds to the chosen polls each poll of `stretch` that is not too close to an already chosen poll of another
    /// recorder, as decided by [`Chosen::is_free`].
    ///
    /// `interval` is the target's usual time between polls.
    fn fill_gaps(&mut self, stretch: &Stretch, interval: Millis) {
        let times = stretch.times.iter();
        let is_free =
            Vec::from_iter(times.map(|time| (*time, self.is_free(stretch, *time, interval))));
        // Group consecutive polls by whether they are free to be chosen, and also start a new group wherever an
        // already chosen poll lies between two of them. Each free group becomes an entry of `self.periods`. No entry
        // may enclose another, because `Self::is_free` assumes that entries sorted by end are also sorted by start.
        let parts = is_free.chunk_by(|a, b| {
            a.1 == b.1
                && self
                    .polls
                    .range(a.0..)
                    .next()
                    .is_none_or(|(next, _)| *next >= b.0)
        });
        for part in Vec::from_iter(parts.filter(|part| part[0].1)) {
            let is_start = part[0].0 == stretch.times[0];
            let run = Run {
                recorder: stretch.recorder,
                first: if is_start { stretch.start } else { part[0].0 },
                last: part[part.len() - 1].0,
            };
            let silent_until = stretch.next.unwrap_or(self.until);
            self.periods
                .insert(run.last, (run, stretch.finding, silent_until));
            let polls = part.iter().map(|(time, _)| (*time, stretch.recorder));
            self.polls.extend(polls);
        }
    }

    /// Returns whether the poll of `stretch` at `time` is free to be chosen: no poll already chosen from another
    /// recorder is close enough to duplicate or overrule it. `interval` is the target's usual time between polls.
    fn is_free(&self, stretch: &Stretch, time: Millis, interval: Millis) -> bool {
        // `wide`, 1.5 intervals, is the greatest distance at which a chosen period can suppress this poll. For
        // example, a failed poll is ignored while another recorder polls successfully, and it takes 1.5 intervals
        // without a poll to be sure that the other recorder has stopped.
        let wide = interval + interval / 2;
        let last = stretch.times[stretch.times.len() - 1];
        let has_stopped = stretch.next.is_none_or(|next| next > last + wide);
        let near = self.periods.range(time - wide..).map(|(_, period)| period);
        let mut near = near.take_while(|(run, ..)| run.first <= time + wide);
        !near.any(|(run, finding, silent_until)| {
            // `lead` is for how long before the successful polls of `run` the failed polls of `stretch` are ignored.
            // If the failures began more than `wide` before `run`, or their poller has handed the target over, the
            // target was probably down, so only the last half interval is ignored. Otherwise the failing poller was
            // probably just cut off from the target, so all its failures before `run` are ignored.
            let has_handed_over = has_stopped && last < run.first - interval / 2;
            let lead = if stretch.start < run.first - wide || has_handed_over {
                interval / 2
            } else {
                wide
            };
            let (before, after) = match stretch.finding {
                // Ignore an end marker shortly before or during another recorder's run, but accept one right after
                // that run, because a node that takes over writes its end marker without waiting for an interval.
                Finding::End => (wide, 0),
                same if same == *finding => (same_poll(interval), same_poll(interval)),
                _ if *silent_until > run.last + wide => (lead, interval / 2),
                _ => (lead, wide),
            };
            run.recorder != stretch.recorder
                && (run.first - before..=run.last + after).contains(&time)
        })
    }

    fn into_runs(self, recordings: &Recordings) -> Vec<Run> {
        let mut runs: Vec<Run> = Vec::new();
        for (time, recorder) in self.polls {
            match runs.last_mut() {
                Some(run) if run.recorder == recorder => run.last = time,
                previous => {
                    // If `time` is the last poll of a rollup, the run begins at the rollup's first poll.
                    let rollups = &recordings[&recorder].rollups;
                    let index = rollups.binary_search_by_key(&time, |(_, one)| one.time);
                    let start = index.map_or(time, |index| rollups[index].1.first_time);
                    let first = previous.map_or(start, |run| start.max(run.last + 1));
                    runs.push(Run {
                        recorder,
                        first,
                        last: time,
                    });
                }
            }
        }
        runs
    }
}

fn stretches(recorder: Recorder, data: &TieredSeries, interval: Millis) -> Vec<Stretch> {
    let mut all: Vec<Stretch> = Vec::new();
    let mut previous = 0;
    for (width, bucket) in data.buckets() {
        let finding = match bucket.is_end() {
            true => Finding::End,
            false if bucket.max > 0.0 => Finding::Success,
            false => Finding::Failure,
        };
        // A pause of more than 1.2 intervals means that this recorder missed a poll. Start a new stretch then, so
        // that another recorder's poll can be chosen for the gap.
        let has_gap = bucket.first_time - previous > interval * 6 / 5;
        match all.last_mut() {
            Some(last)
                if last.finding == finding
                    && !has_gap
                    && (!last.is_first_poll || bucket.time - last.start < same_poll(interval)) =>
            {
                last.times.push(bucket.time);
            }
            last => {
                let is_first_poll =
                    (has_gap || last.is_none()) && width == 0 && finding != Finding::End;
                if let Some(last) = last {
                    last.next = Some(bucket.first_time);
                }
                all.push(Stretch {
                    recorder,
                    finding,
                    start: bucket.first_time,
                    times: vec![bucket.time],
                    next: None,
                    is_first_poll,
                });
            }
        }
        previous = bucket.time;
    }
    all
}

/// Returns the interval at which the recorders have polled for most of the time.
///
/// A change of poller causes one unusually short or long interval. To exclude those, an interval counts only if the
/// next one is within 5% of it. If no interval qualifies, the result is the median of all intervals.
///
/// A pause in which another recorder polled several times is no interval. Otherwise a node that stands in for one
/// poll every hour would seem to poll hourly.
fn usual_interval(recordings: &Recordings) -> Millis {
    let mut all = Vec::new();
    let mut regular = Vec::new();
    let times = |data: &TieredSeries| Vec::from_iter(data.buckets().map(|(_, one)| one.time));
    let polls = Vec::from_iter(recordings.values().map(times));
    let is_pause = |from: Millis, to: Millis| {
        polls.iter().any(|times| {
            let third = times.get(times.partition_point(|time| *time <= from) + 2);
            third.is_some_and(|time| *time < to)
        })
    };
    for data in recordings.values() {
        let samples = || data.buckets().filter(|(_, bucket)| !bucket.is_end());
        let pairs = samples().zip(samples().skip(1));
        let spans = pairs.map(|((_, a), (_, b))| (a.time, b.first_time));
        let spans = spans.filter(|(from, to)| !is_pause(*from, *to));
        let intervals = Vec::from_iter(spans.map(|(from, to)| (to - from).max(1)));
        let repeated = intervals
            .windows(2)
            .filter(|pair| (pair[1] - pair[0]).abs() <= pair[0] / 20);
        regular.extend(repeated.map(|pair| pair[0]));
        all.extend(intervals);
        all.extend(data.rollups.iter().filter_map(|(_, one)| one.interval()));
    }

    regular.sort_unstable();
    let mut remaining = regular.iter().sum::<Millis>() / 2;
    for interval in regular {
        remaining -= interval;
        if remaining < 0 {
            return interval;
        }
    }
    all.sort_unstable();
    all.get(all.len().saturating_sub(1) / 2)
        .copied()
        .unwrap_or(INTERVAL_DEFAULT)
}

#[cfg(test)]
mod tests {
    use super::super::series::summarise;
    use super::super::testing::{format, parse, recordings};
    use super::*;
    use crate::reading::types::time::{HOUR, MINUTE};
    use peermon_model::Kind;

    #[track_caller]
    fn check(up: &[&str], series: &[&str], expected: &str) {
        let runs = Runs::of_target(recordings(up), Millis::MAX);
        let found = combine(recordings(series), &Vec::from_iter(&runs));
        assert_eq!(format(&found), expected);
    }

    /// A node that polls every 15 s in these ranges of polls, and whether it reaches the target.
    type Poller = &'static [(std::ops::Range<Millis>, bool)];

    /// Returns `up` and a counter as a read sees them, if each poller's recording has the given width.
    /// All polls are `shift` intervals later, and the counter is zero at the poll `reset`.
    fn read_polled(
        pollers: [(Poller, Millis); 2],
        (shift, reset): (Millis, Millis),
    ) -> [TieredSeries; 2] {
        let mut all = [Recordings::new(), Recordings::new()];
        for (number, (poller, width)) in (0..).zip(pollers) {
            let (mut up, mut counter) = (parse(""), parse(""));
            let series = Arc::make_mut(&mut up.series);
            (series.key.metric, series.kind) = ("up".into(), Kind::Gauge);
            for (polls, is_up) in poller {
                for poll in polls.clone() {
                    let time = 15_000 * (poll + shift) + 300 * Millis::from(number);
                    let value = if poll < reset {
                        10_000 + poll
                    } else {
                        poll - reset
                    };
                    up.samples.push((time, f64::from(*is_up)));
                    if *is_up || poll == polls.start {
                        counter
                            .samples
                            .push((time, if *is_up { value as f64 } else { STALE }));
                    }
                }
            }
            for (recordings, data) in all.iter_mut().zip([up, counter]) {
                recordings.insert(
                    Recorder::Node(peermon_model::NodeId([number; 32])),
                    summarise(data, width),
                );
            }
        }
        let runs = Runs::of_target(all[0].clone(), Millis::MAX);
        all.map(|recordings| combine(recordings, &Vec::from_iter(&runs)))
    }

    /// Returns the polls, the successful ones, the samples of the counter, and its increase.
    fn totals(read: [TieredSeries; 2]) -> (u64, f64, u64, f64) {
        let [up, counter] = read.map(|data| {
            let values = data
                .buckets()
                .map(|(_, one)| one)
                .filter(|one| !one.is_end());
            let values = Vec::from_iter(values);
            assert!(values.is_sorted_by(|a, b| a.time < b.first_time), "overlap");
            let mut total = values[0];
            values[1..].iter().for_each(|one| total.merge(one));
            total
        });
        (
            up.count,
            up.sum,
            counter.count,
            counter.last - counter.first + counter.reset_sum,
        )
    }

    #[test]
    fn rollups_of_several_pollers_agree_with_their_samples() {
        let cases: [(&str, Poller, Poller); 8] = [
            (
                "restart",
                &[(700..801, true), (802..1000, true)],
                &[(801..802, true)],
            ),
            (
                "reboot",
                &[(700..801, true), (803..1000, true)],
                &[(801..803, true)],
            ),
            (
                "outage",
                &[(700..801, true), (901..1000, true)],
                &[(801..901, true)],
            ),
            ("handover", &[(700..802, true)], &[(801..1000, true)]),
            ("overlap", &[(700..902, true)], &[(801..1000, true)]),
            ("partition", &[(700..1000, true)], &[(801..902, true)]),
            ("long partition", &[(700..1000, true)], &[(711..982, true)]),
            (
                "unplugged",
                &[(700..801, true), (801..901, false), (901..1000, true)],
                &[(801..903, true)],
            ),
        ];
        let widths = [0, MINUTE, HOUR];
        let widths = widths.map(|a| widths.map(|b| (a, b))).concat();
        let timings =
            [0, 1, 158, 159].map(|shift| [790, 802, 850, Millis::MAX].map(|reset| (shift, reset)));
        for (name, one, other) in cases {
            for timing in timings.concat() {
                for (a, b) in [(one, other), (other, one)] {
                    let expected = totals(read_polled([(a, 0), (b, 0)], timing));
                    for widths in &widths {
                        let found = totals(read_polled([(a, widths.0), (b, widths.1)], timing));
                        assert_eq!(found, expected, "{name}, {a:?}, {widths:?}, {timing:?}");
                    }
                }
            }
        }
    }

    #[test]
    fn pollers_that_overlap_are_not_interleaved() {
        let up = ["0=1 10=1 20=1 30=1", "13=1 23=1 33=1 43=1"];
        check(&up, &up, "0=1 10=1 20=1 30=1 43=1");
        check(&[], &up, "0=1 10=1 20=1 30=1 43=1");
    }

    #[test]
    fn former_poller_resumes_after_its_gap() {
        let up = ["0=1 10=1 50=1 60=1", "22=1 32=1 42=1 52=1"];
        check(&up, &up, "0=1 10=1 22=1 32=1 42=1 52=1 60=1");
    }

    #[test]
    fn failure_of_the_last_poll_before_a_handover_counts() {
        let up = ["0=1 10=1 20=0 60=1", "30=1 40=1 50=1"];
        check(&up, &up, "0=1 10=1 20=0 30=1 40=1 50=1 60=1");
    }

    #[test]
    fn alert_that_no_evaluator_continues_ends() {
        let mut data = parse("0=1 15=1 55=1 200=1");
        let series = Arc::make_mut(&mut data.series);
        series.key = SeriesKey::new("web", "ALERTS");
        series.producer = Some(peermon_model::Principal::Rule("down".into()));
        let read = |until| format(&end_abandoned_alerts(data.clone(), until));
        assert_eq!(read(240_000), "0=1 15=1 55=1 70=x 200=1");
        assert_eq!(read(250_000), "0=1 15=1 55=1 70=x 200=1 215=x");
    }

    #[test]
    fn choice_does_not_depend_on_where_the_read_begins() {
        let long = ["21=1 31=1 41=1 51=1", "0=1 10=1 20=1 30=1 40=1 50=1"];
        check(&long, &long, "0=1 10=1 20=1 31=1 41=1 51=1");
        let short = ["31=1 41=1 51=1", "40=1 50=1"];
        check(&short, &short, "31=1 41=1 51=1");
    }

    #[test]
    fn restart_loop_does_not_change_the_interval() {
        let up = [
            "0=1 60=1 120=1 180=1 191=1 201=1 211=1 221=1",
            "190=1 200=1 210=1 220=1",
        ];
        assert_eq!(usual_interval(&recordings(&up)), 60_000);
    }

    #[test]
    fn first_poll_of_a_stand_in_does_not_hide_a_regular_one() {
        let up = ["0=1 60=1 120=1 160=1", "180=1 240=1"];
        check(&up, &up, "0=1 60=1 120=1 160=1 180=1 240=1");
    }

    #[test]
    fn stand_ins_at_equal_distances_hide_no_poll() {
        let up = [
            "0=1 50=1 100=1 150=1 200=1",
            "10=1 60=1 110=1 160=1 210=1",
            "20=1 30=1 40=1 70=1 80=1 90=1 120=1 130=1 140=1 170=1 180=1 190=1",
        ];
        let all = Vec::from_iter((0..22).map(|poll| format!("{poll}0=1"))).join(" ");
        check(&up, &up, &all[1..]);
    }

    #[test]
    fn result_of_a_rule_does_not_follow_the_polls_that_it_coincides_with() {
        let runs = Runs::of_target(recordings(&["0=1 10=1", "20=1 30=1"]), Millis::MAX);
        let mut series = recordings(&["10=7"]);
        for data in series.values_mut() {
            Arc::make_mut(&mut data.series).producer =
                Some(peermon_model::Principal::Rule("sum".into()));
        }
        assert_eq!(format(&combine(series, &Vec::from_iter(&runs))), "10=7");
    }

    #[test]
    fn repeated_poll_of_a_dead_target_does_not_hide_the_regular_one() {
        let up = ["22=0 30=0 40=0", "0=0 10=0 20=0"];
        check(&up, &up, "0=0 10=0 20=0 30=0 40=0");
    }

    #[test]
    fn stand_in_for_one_poll_is_read() {
        let up = ["0=1 10=1 20=1 40=1 50=1", "30=1"];
        check(&up, &up, "0=1 10=1 20=1 30=1 40=1 50=1");
    }

    #[test]
    fn long_failure_lasts_until_the_next_poller_succeeds() {
        let up = ["0=0 10=0 20=0", "30=1 40=1"];
        check(&up, &up, "0=0 10=0 20=0 30=1 40=1");
    }

    #[test]
    fn result_of_a_rule_can_end_before_the_next_run_begins() {
        check(
            &["0=1 10=1", "20=1 30=1"],
            &["2=7 12=7", "15=x"],
            "2=7 12=7 15=x",
        );
    }

    #[test]
    fn poller_that_reaches_the_target_is_believed() {
        let up = ["0=1 10=1 20=0 30=0 40=0 50=0 60=0", "24=1 34=1 44=0 54=0"];
        check(&up, &up, "0=1 10=1 24=1 34=1 44=0 50=0 60=0");
        check(
            &up,
            &["0=5 10=6 20=x", "24=7 34=8 44=x"],
            "0=5 10=6 24=7 34=8 44=x",
        );
    }

    #[test]
    fn failure_counts_from_the_first_poll_that_a_stopped_poller_missed() {
        let up = ["0=1 10=1", "11=0 21=0 31=0"];
        check(&up, &["0=7 10=7", ""], "0=7 10=7 21=x");
    }

    #[test]
    fn series_that_the_next_run_lacks_ends() {
        let up = ["0=1 10=1", "25=1 35=1"];
        check(&up, &["0=7 10=7", ""], "0=7 10=7 25=x");
        check(&up, &["0=7 10=7", "35=7"], "0=7 10=7 25=x 35=7");
        check(&up, &["", "25=7 35=7"], "25=7 35=7");
    }

    #[test]
    fn removed_target_has_a_gap_until_it_is_added_again() {
        let up = ["0=1 10=1 12=x", "100=1 110=1"];
        check(&up, &up, "0=1 10=1 12=x 100=1 110=1");
    }

    #[test]
    fn series_with_other_times_keeps_its_samples() {
        let up = ["0=1 10=1", "25=1 35=1"];
        check(&up, &["2=7 17=7", "32=8"], "2=7 17=7 32=8");
        check(&[], &["2=7 17=7", "20=x"], "2=7 17=7 20=x");
    }

    #[test]
    fn series_with_own_times_outlasts_its_target_even_if_they_equal_the_polls() {
        let runs = Runs::of_target(recordings(&["0=1 10=1", "25=x"]), Millis::MAX);
        let mut series = recordings(&["0=7 10=7"]);
        for data in series.values_mut() {
            Arc::make_mut(&mut data.series).has_own_time = true;
        }
        let found = combine(series, &Vec::from_iter(&runs));
        assert_eq!(format(&found), "0=7 10=7");
    }

    #[test]
    fn series_of_two_targets_outlasts_either() {
        // The first target moves and is then removed. The second takes its series over.
        let up = ["0=1 10=1", "22=1 32=1 35=x"];
        let series = ["0=5 10=5 16=5 26=5 36=5 46=5", "22=5 32=5 35=x"];
        check(&up, &series, "0=5 10=5 16=5 22=5 32=5 46=5");

        // The other way round, the second target ends first.
        let up = ["40=1 50=1", "62=1 72=1"];
        let series = ["3=5 13=5 18=x 40=5 50=5", ""];
        check(&up, &series, "3=5 13=5 18=x 40=5 50=5 62=x");
    }

    #[test]
    fn clock_that_is_ahead_causes_no_reset_but_a_real_one_stays() {
        let up = ["0=1 2=1 4=1 6=1 8=1", "6=1 8=1 10=1 12=1 14=1"];
        let old = "0=100 2=102 4=104 6=106 8=108";
        check(
            &up,
            &[old, "6=101 8=103 10=105 12=107 14=109"],
            &format!("{old} 14=109"),
        );
        check(&up, &[old, "10=1 12=3"], &format!("{old} 10=1 12=3"));
        check(
            &up,
            &[old, "10=107 12=105"],
            &format!("{old} 10=107 12=105"),
        );
    }
}
