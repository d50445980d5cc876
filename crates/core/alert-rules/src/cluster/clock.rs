//! The time on which most nodes agree, which a wrong or jumping wall clock does not change.

use super::snapshot::NodeSnapshot;
use super::summary::{clock_offset, reference_times};
use peermon_model::{Instant, Timestamp};
use std::time::Duration;

/// Clocks that differ by less than this agree.
pub const TOLERANCE: Duration = Duration::from_secs(2);
/// How long the median of the clocks must disagree with this node's agreed time before the node adopts the median. The
/// delay outlasts a false disagreement after two clusters merge: clocks are published as offsets from gossip's cluster
/// time, which jumps in a merge, so they seem to be ahead until their nodes publish new offsets.
const FOLLOW_DELAY: Duration = Duration::from_secs(10);
/// How long a node keeps using an agreed time, or a time saved before its restart, that no clock confirms. After that,
/// it uses only the machine's wall clock.
const UNCONFIRMED_MAX: Duration = Duration::from_hours(1);

/// The clock that gives the agreed time, which is used for samples, rules, settings and messages.
///
/// It compares this machine's wall clock and the zone's reference clocks. Until two of those agree, it shows this
/// machine's wall clock. From then on it advances with the monotonic clock, and is adjusted only to stay close to the
/// median of the compared clocks.
#[derive(Debug)]
pub struct AgreedClock {
    /// The monotonic time at which the agreed time was last set or confirmed, and the agreed time at that moment.
    anchor: Option<(Instant, Timestamp)>,
    outvoted_since: Option<Instant>,
    /// What the Unix time may be if this machine's unconfirmed wall clock is wrong, as a pair of a monotonic time and
    /// the estimated Unix time at that moment. It comes from the time saved before the restart, or from a peer's clock.
    alternative: Option<(Instant, Timestamp)>,
    /// Until when this node doubts its unconfirmed wall clock, and so also uses the time in `alternative`. `None` once
    /// this deadline has passed or the agreed time is confirmed.
    doubted_until: Option<Instant>,
    offsets: Offsets,
}

/// The offsets of the agreed time from two clocks that keep running while the daemon restarts, in milliseconds. They
/// are saved, so that the daemon can recover the agreed time after a restart.
#[derive(Clone, Copy, Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct Offsets {
    /// The agreed time minus the machine's wall clock, or 0 if the wall clock needs no correction.
    wall: i64,
    /// The agreed time minus the cluster time, a clock that nodes share by gossip and that runs as long as any node
    /// does. `None` until the agreed time has first been confirmed.
    cluster: Option<i64>,
}

/// The timestamps that are compared with a silence's start and end, to decide whether the silence is active.
#[derive(Clone, Copy, Debug)]
pub struct SilenceTime {
    /// This node's wall-clock time, corrected to the agreed time if there is one.
    pub now: Timestamp,
    /// An estimate to use besides `now` while no peer has confirmed this node's wall clock. It comes from the time
    /// saved before the restart, or from a peer's clock.
    pub alternative: Option<Timestamp>,
}

impl AgreedClock {
    /// Creates the clock of a starting node, from the last result of [`AgreedClock::to_save`].
    ///
    /// If the wall clock is far ahead of `saved`, either it is wrong or the node was off for long. So until a peer
    /// confirms the wall clock, and for at most `UNCONFIRMED_MAX`, a silence also counts as active if it is active at
    /// `saved` plus the uptime. If `saved` is `None`, the first peer's clock that becomes known is used for this.
    ///
    /// The wall clock is corrected by the saved `offsets`, unless the corrected time would be before `saved`, which
    /// means that the wall clock has been set back.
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

        // With an even number of clocks, the median is whichever middle clock is closer to `current`, the time that
        // this node has been using.
        let lower = clocks[(clocks.len() - 1) / 2];
        let upper = clocks[clocks.len() / 2];
        let median = std::cmp::min_by_key(lower, upper, |time| distance(*time, current));
        let agrees = |time: Timestamp| distance(time, median) < TOLERANCE;
        let is_shared = clocks.iter().filter(|time| agrees(**time)).count() >= 2;

        // If at least two clocks agree on a median that differs from `current`, adopt it only after `FOLLOW_DELAY`.
        // There is no delay if `current` was never confirmed and is ahead of the median.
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

    /// Returns the estimate of the agreed time at `now` that should be saved for the daemon's next start. Returns
    /// `None` if this node has no estimate besides its unconfirmed wall clock.
    pub fn to_save(&self, now: Instant) -> Option<Timestamp> {
        let (at, time) = self.anchor.or(self.alternative)?;
        Some(time + (now - at))
    }

    /// Returns the clock offsets to save for the daemon's next start. `update_offsets` ignores changes of under a
    /// second, so that they cause no disk writes.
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

    /// Recovers the agreed time after a restart. Returns the first of the `peers`' times that agrees with gossip's
    /// cluster time plus the saved `offsets.cluster`. Returns `None` if none does, or once `doubted_until` is cleared.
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

    /// Returns whether this node has an agreed time that is no longer in doubt, normally because a peer's clock has
    /// matched it.
    pub fn is_confirmed(&self) -> bool {
        self.anchor.is_some() && self.doubted_until.is_none()
    }

    /// Returns whether this node's unconfirmed time is behind the median of the reference clocks. If that lasts for
    /// `FOLLOW_DELAY`, [`AgreedClock::update`] moves this node's time forward to the median.
    pub fn is_catching_up(&self) -> bool {
        !self.is_confirmed() && self.outvoted_since.is_some()
    }

    /// Returns the agreed time if it differs from `snapshot.wall` by at least [`TOLERANCE`], and otherwise
    /// `snapshot.wall`.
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
    /// Returns the jump that the wall clock has made between `earlier` and `snapshot`, if it is at least [`TOLERANCE`].
    /// `earlier` holds simultaneous readings of the monotonic clock and the wall clock.
    pub fn since(earlier: (Instant, Timestamp), snapshot: &NodeSnapshot<'_>) -> Option<ClockStep> {
        let (instant, wall) = earlier;
        let step = ClockStep {
            expected: wall + (snapshot.now - instant),
            actual: snapshot.wall,
        };
        (distance(step.expected, step.actual) >= TOLERANCE).then_some(step)
    }

    /// Shifts `time`, a timestamp from before the jump, by the size of the jump, so that its age stays the same.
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
