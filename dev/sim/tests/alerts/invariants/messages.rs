//! Every message is true, is not silenced, and is not repeated without need.

use super::super::history::{Attempt, Frame, History, Notice, Second};
use super::super::receiver::Outcome;
use super::super::truth::{ROUNDING, State, Truth};
use super::circumstances;
use peermon_differences::Difference;
use std::ops::Range;
use std::time::Duration;

/// The seconds in which a sender must notice the end of an episode, if it can reach the node.
pub(super) const NOTICE: usize = 20;
/// The seconds that a sender may take to tell other nodes about a delivery.
const REPLICATION: usize = 3;
/// The seconds that the senders may take to agree again after a partition.
const HEALING: usize = 30;

/// A violation, and the second from which faults can have caused it.
type Violation = (&'static str, Second);

/// Reports each `false-page`, `stale-page`, `silenced-page`, `false-resolution` and `duplicate`.
pub(super) fn check(truth: &Truth<'_>) -> Vec<Difference> {
    let notices = truth.notices();
    let mut found = Vec::new();
    for (position, notice) in notices.iter().enumerate() {
        let earlier = &notices[..position];
        let violations = [
            check_episode(truth, notice, earlier),
            check_silences(truth, notice),
            check_resolution(truth, notice),
            check_repetition(truth, notice, earlier),
        ];
        for (check, from) in violations.into_iter().flatten() {
            let attempt = &notice.attempt;
            let detail = format!(
                "host {} sent {} at {} s with firing={} and the start {} s; its episodes were {:?}",
                attempt.sender,
                truth.key,
                attempt.sent,
                notice.is_firing,
                truth.claimed_start(notice),
                truth.episodes
            );
            let tags = circumstances::of_notice(truth, notice, from..attempt.sent + 1);
            found.push(Difference::new(check, tags, detail));
        }
    }
    found
}

/// A message that tells of an episode needs a true one, which is not called firing after its end.
fn check_episode(truth: &Truth<'_>, notice: &Notice, earlier: &[Notice]) -> Option<Violation> {
    let sent = notice.attempt.sent;
    let has_fired =
        |episode: &&Range<Second>| episode.start + truth.hold <= episode.end.min(sent) + ROUNDING;
    let mut fired = truth.episodes.iter().filter(has_fired);
    let latest = fired.clone().next_back();
    let named = fired.rfind(|episode| truth.is_about(notice, episode));
    let false_page = Some(("false-page", truth.claimed_start(notice)));

    if !notice.is_firing {
        let is_announced = earlier.last().is_some_and(|last| last.is_firing)
            || earlier.iter().any(|other| is_same_start(other, notice));
        return false_page.filter(|_| !is_announced && named.is_none());
    }
    let Some(latest) = latest else {
        return false_page;
    };
    let is_visible = |frame: &Frame| truth.is_visible_to(frame, notice.attempt.sender);
    (truth.history).after_streak(latest.end..sent, NOTICE, is_visible)?;
    match named {
        Some(episode) => Some(("stale-page", episode.start)),
        None => false_page,
    }
}

fn check_silences(truth: &Truth<'_>, notice: &Notice) -> Option<Violation> {
    let attempt = &notice.attempt;
    let frame = &truth.history.frames[attempt.sent.saturating_sub(1)];
    let is_silenced = notice.is_firing && truth.is_silenced_on(frame, attempt.sender);
    is_silenced.then(|| ("silenced-page", truth.claimed_start(notice)))
}

/// A resolution is false if the condition has held ever since the start that it names.
fn check_resolution(truth: &Truth<'_>, notice: &Notice) -> Option<Violation> {
    let sent = notice.attempt.sent;
    let episode = truth.episode_at(sent).filter(|_| !notice.is_firing)?;
    let mut others = truth.episodes.iter().filter(|other| other.end <= sent);
    if others.any(|other| truth.is_about(notice, other)) {
        return None;
    }

    let start = truth.claimed_start(notice).clamp(episode.start, sent);
    // A daemon that starts in this second runs only in the next frame.
    let mut states = truth.states.iter().take(sent + 2).skip(start);
    let is_false = truth.is_about(notice, episode) && states.all(|state| *state == State::Holds);
    is_false.then_some(("false-resolution", start))
}

/// A message is repeated only if it is news, or if its sender cannot know that it had arrived.
fn check_repetition(truth: &Truth<'_>, notice: &Notice, earlier: &[Notice]) -> Option<Violation> {
    let history = truth.history;
    let last = earlier.last().filter(|n| n.is_firing == notice.is_firing)?;

    // Each side of a partition sends, and later resolves what it has sent.
    let page = earlier.iter().rfind(|other| other.is_firing);
    let from = page.unwrap_or(last).attempt.sent.saturating_sub(HEALING);
    let since_page = history.during(from..notice.attempt.arrived + 1);
    let is_excused = since_page.iter().any(Frame::is_partitioned)
        || is_news(truth, last, notice)
        || !can_know_of(history, &last.attempt, &notice.attempt);
    (!is_excused).then_some(("duplicate", last.attempt.sent))
}

/// Returns whether `notice` is a reminder, or is about another episode than `last`.
fn is_news(truth: &Truth<'_>, last: &Notice, notice: &Notice) -> bool {
    if !notice.is_firing {
        return !is_same_start(last, notice);
    }
    let before = &truth.history.frames[last.attempt.sent];
    let after = &truth.history.frames[notice.attempt.arrived];
    let elapsed = after.time.since(before.time) + Duration::from_secs(ROUNDING as u64);
    let routing = after.settings.routing();
    let is_reminder = routing.is_some_and(|routing| elapsed >= routing.repeat.get());

    let between = truth.claimed_start(last)..notice.attempt.sent;
    let mut episodes = truth.episodes.iter();
    is_reminder || episodes.any(|episode| between.contains(&episode.end))
}

/// Returns whether the sender of `second` can have a record of `first` that it may trust.
fn can_know_of(history: &History, first: &Attempt, second: &Attempt) -> bool {
    let replication = history.during(first.arrived..first.finished + REPLICATION + 1);
    let is_recorded = first.outcome == Outcome::Accepted
        && replication.iter().all(|f| f.is_running(first.sender));

    let recent = history.during(second.sent.saturating_sub(NOTICE)..second.sent + 1);
    let is_at_hand = |witness: &usize| {
        let has_record = replication.iter().all(|f| f.is_running(*witness));
        let connects = |frame: &Frame| frame.connects(second.sender, *witness);
        has_record && (*witness == second.sender || recent.iter().all(connects))
    };
    let revoked = |time: Second| &history.frames[time].settings.revoked;
    is_recorded
        && first.witnesses.iter().any(is_at_hand)
        && revoked(first.sent) == revoked(second.arrived)
}

/// Two observers of one episode differ by the time that they take to notice it.
fn is_same_start(a: &Notice, b: &Notice) -> bool {
    let distance = a.since.since(b.since).max(b.since.since(a.since));
    distance.as_secs() <= ROUNDING as u64
}
