//! The time on which most nodes agree, which a wrong or jumping wall clock does not change.

use super::snapshot::NodeSnapshot;
use super::summary::{clock_offset, reference_times};
use peermon_model::{Instant, Timestamp};
use std::time::Duration;

/// Clocks that differ by less than this agree.
pub const TOLERANCE: Duration = Duration::from_secs(2);
/// How long most clocks must disagree with the agreed time before this node adopts their time. After two clusters
/// merge, the other nodes' clocks wrongly seem to be ahead until they are published again.
const FOLLOW_DELAY: Duration = Duration::from_secs(10);
/// How long the agreed time is kept while no clock supports it.
const UNCONFIRMED_MAX: Duration = Duration::from_hours(1);

/// The time for samples, rules, settings and messages.
///
/// It is the wall clock until two clocks agree. From then on it advances with the monotonic clock,
/// and moves only to follow the median of this node's clock and its zone's reference clocks.
#[derive(Debug)]
pub struct AgreedClock {
    /// When the agreed time was last confirmed, and its value then.
    anchor: Option<(Instant, Timestamp)>,
    outvoted_since: Option<Instant>,
    /// A second estimate of the time while the wall clock is unconfirmed, with the instant of the estimate. The
    /// estimate comes from the saved time or a peer's clock.
    alternative: Option<(Instant, Timestamp)>,
    /// Until when `alternative` is used. `None` once the clock is confirmed or this deadline has passed.
    doubted_until: Option<Instant>,
    offsets: Offsets,
}

/// How the agreed time has differed from the clocks that outlast a restart, in milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct Offsets {
    /// The agreed time minus the machine's wall clock, or 0 if the wall clock needs no correction.
    wall: i64,
    /// The agreed time minus the cluster time of gossip, which continues as long as any node runs.
    cluster: Option<i64>,
}

/// The time by which silences are judged.
#[derive(Clone, Copy, Debug)]
pub struct SilenceTime {
    /// The current time on this node.
    pub now: Timestamp,
    /// What the time may be instead, if no other node has confirmed this node's clock.
    pub alternative: Option<Timestamp>,
}

impl AgreedClock {
    /// Creates the clock of a starting node, from the last result of [`AgreedClock::to_save`].
    ///
    /// A node cannot tell a wrong clock from a long time off. Until a peer confirms its clock, or
    /// for [`UNCONFIRMED_MAX`], silences therefore also apply by the saved time plus the uptime. Without a saved
    /// time, the first peer's clock takes its place.
    ///
    /// The saved correction of the wall clock still applies, unless the clock has been set back.
    pub fn new(
        snapshot: &NodeSnapshot<'_>,
        saved: Option<Timestamp>,
        offsets: Offsets,
    ) -> AgreedClock {
        let now = snapshot.now;
        let corrected = shifted(snapshot.wall, offsets.wall);
        AgreedClock {
            offsets,
            anchor: (offsets.wall != 0 && saved.is_some_and(|time| time <= corrected + TOLERANCE))
                .then_some((now, corrected)),
            outvoted_since: None,
            alternative: saved.map(|time| (now, time)),
            doubted_until: Some(now + UNCONFIRMED_MAX),
        }
    }

    /// Compares the uncorrected wall clock in `snapshot` with the reference clocks. Returns the agreed Unix time of
    /// [`Instant::ZERO`], if there is an agreed time.
    pub fn update(&mut self, snapshot: &NodeSnapshot<'_>) -> Option<Duration> {
        self.anchor
            .take_if(|(at, _)| snapshot.now - *at > UNCONFIRMED_MAX);
        let mut clocks = reference_times(snapshot);
        if let Some(time) = self.continued(snapshot, &clocks) {
            self.anchor = Some((snapshot.now, time));
            self.doubted_until = None;
        }
        let current = self.now(snapshot);
        let of_peer = clocks.first().map(|time| (snapshot.now, *time));
        clocks.push(snapshot.wall);
        clocks.sort_unstable();

        // With an even number of clocks, the median is whichever middle clock is closer to this node's current time.
        let lower = clocks[(clocks.len() - 1) / 2];
        let upper = clocks[clocks.len() / 2];
        let median = std::cmp::min_by_key(lower, upper, |time| distance(*time, current));
        let agrees = |time: Timestamp| distance(time, median) < TOLERANCE;
        let is_shared = clocks.iter().filter(|time| agrees(**time)).count() >= 2;

        // Only a fast wall clock that was never confirmed is corrected at once.
        let must_wait = is_shared && !agrees(current) && (self.is_confirmed() || current < median);
        self.outvoted_since = must_wait.then(|| self.outvoted_since.unwrap_or(snapshot.now));
        let is_accepted = match self.outvoted_since {
            Some(since) => snapshot.now - since >= FOLLOW_DELAY,
            None => is_shared || (agrees(current) && self.anchor.is_some()),
        };
        if is_accepted {
            // Ignore small changes of the median, which are measurement noise and would make the timestamps of samples
            // jump.
            let running = self.anchor.map(|(at, time)| time + (snapshot.now - at));
            let steady = running.filter(|time| distance(*time, median) < TOLERANCE / 2);
            self.anchor = Some((snapshot.now, steady.unwrap_or(median)));
            self.outvoted_since = None;
        }

        self.doubted_until
            .take_if(|until| is_accepted || snapshot.now >= *until);
        self.alternative = self.doubted_until.and(self.alternative.or(of_peer));
        self.update_offsets(snapshot);
        self.anchor
            .map(|(at, time)| (time - (at - Instant::ZERO)).since(Timestamp(0)))
    }

    /// Returns the times by which to decide whether a silence is active.
    pub fn for_silences(&self, snapshot: &NodeSnapshot<'_>) -> SilenceTime {
        SilenceTime {
            now: snapshot.wall,
            alternative: self
                .alternative
                .map(|(at, time)| time + (snapshot.now - at)),
        }
    }

    /// Returns the time to save for the next start, or `None` if the unconfirmed wall clock is the only source.
    pub fn to_save(&self, now: Instant) -> Option<Timestamp> {
        let (at, time) = self.anchor.or(self.alternative)?;
        Some(time + (now - at))
    }

    /// Returns the clock offsets to save for the next start. Changes of under a second are ignored, to avoid writes.
    pub fn offsets(&self) -> Offsets {
        self.offsets
    }

    fn update_offsets(&mut self, snapshot: &NodeSnapshot<'_>) {
        let wall = self.now(snapshot).as_millis() - snapshot.wall.as_millis();
        let differs =
            |old: i64, new: i64| Duration::from_millis(old.abs_diff(new)) >= TOLERANCE / 2;
        if differs(self.offsets.wall, wall) {
            self.offsets.wall = wall;
        }
        if let Some(own) = clock_offset(snapshot).filter(|_| self.is_confirmed())
            && self
                .offsets
                .cluster
                .is_none_or(|old| differs(old, own + wall))
        {
            self.offsets.cluster = Some(own + wall);
        }
    }

    /// Returns the time of a peer whose clock fits the offset that this node saved before its restart.
    fn continued(&self, snapshot: &NodeSnapshot<'_>, peers: &[Timestamp]) -> Option<Timestamp> {
        let saved = self
            .offsets
            .cluster
            .filter(|_| self.doubted_until.is_some())?;
        let expected = shifted(snapshot.wall, saved.saturating_sub(clock_offset(snapshot)?));
        peers
            .iter()
            .copied()
            .find(|time| distance(*time, expected) < TOLERANCE)
    }

    /// Returns whether another node's clock has agreed with the time.
    pub fn is_confirmed(&self) -> bool {
        self.anchor.is_some() && self.doubted_until.is_none()
    }

    /// Returns whether the time is that of a slow wall clock, and is about to be corrected.
    pub fn is_catching_up(&self) -> bool {
        !self.is_confirmed() && self.outvoted_since.is_some()
    }

    /// Returns the wall clock of `snapshot`, corrected if it is wrong.
    pub fn now(&self, snapshot: &NodeSnapshot<'_>) -> Timestamp {
        let agreed = self.anchor.map(|(at, time)| time + (snapshot.now - at));
        let corrected = agreed.filter(|time| distance(*time, snapshot.wall) >= TOLERANCE);
        corrected.unwrap_or(snapshot.wall)
    }
}

/// A jump of the wall clock.
#[derive(Clone, Copy, Debug)]
pub struct ClockStep {
    expected: Timestamp,
    actual: Timestamp,
}

impl ClockStep {
    /// Returns the step since the monotonic and wall clocks read `earlier`, if there was one.
    pub fn since(earlier: (Instant, Timestamp), snapshot: &NodeSnapshot<'_>) -> Option<ClockStep> {
        let (instant, wall) = earlier;
        let step = ClockStep {
            expected: wall + (snapshot.now - instant),
            actual: snapshot.wall,
        };
        (distance(step.expected, step.actual) >= TOLERANCE).then_some(step)
    }

    /// Moves a time from before the step, so that it keeps its age.
    pub(crate) fn apply(self, time: &mut Timestamp) {
        *time = self.actual - self.expected.since(*time);
    }
}

/// Returns the absolute difference between two times.
pub fn distance(a: Timestamp, b: Timestamp) -> Duration {
    a.since(b).max(b.since(a))
}

fn shifted(time: Timestamp, millis: i64) -> Timestamp {
    Timestamp(time.0.saturating_add(millis.saturating_mul(1000)))
}
