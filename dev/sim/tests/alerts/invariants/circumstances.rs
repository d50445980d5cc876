//! The faults that surround a violation, by which the list of known differences recognises it.

use super::super::history::{Frame, HostFrame, Notice, Second, Status, spans};
use super::super::receiver::Outcome;
use super::super::truth::{Condition, Truth};
use super::messages::NOTICE;
use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

type Tags = BTreeSet<&'static str>;

/// The seconds for which a fault can still delay a message after it has ended.
const AFTERMATH: usize = 30;
/// The restarts of one sender that count as a loop.
const RESTARTS_MIN: usize = 3;
/// The documented time for which the senders remember a message.
const WEEK: Duration = Duration::from_hours(7 * 24);

/// Returns the circumstances of an alert during these seconds and shortly before.
pub(super) fn of_alert(truth: &Truth<'_>, seconds: Range<Second>) -> Tags {
    let seconds = seconds.start.saturating_sub(AFTERMATH)..seconds.end;
    let mut tags = Tags::from([match truth.condition {
        Condition::Failing(_) => "series-alert",
        Condition::Absent(_) => "absence-alert",
        Condition::Isolated => "isolation-alert",
        Condition::Unreachable => "unreachable-alert",
    }]);
    tags.extend(of_attempts(truth, &seconds));
    tags.extend(of_senders(truth, &seconds));
    tags.extend(of_subject(truth, &seconds));
    let frames = truth.history.during(seconds);
    tags.extend(frames.iter().flat_map(of_frame));
    let is_gap = |pair: &[Frame]| pair[1].time.since(pair[0].time) > WEEK;
    if frames.windows(2).any(is_gap) {
        tags.insert("off-for-over-a-week");
    }
    tags
}

/// Like [`of_alert`], with the position of the message's sender.
pub(super) fn of_notice(truth: &Truth<'_>, notice: &Notice, seconds: Range<Second>) -> Tags {
    let sender = notice.attempt.sender;
    let is_apart = |frame: &Frame| {
        let mut subjects = truth.hosts.iter().filter_map(|host| frame.hosts.get(*host));
        (frame.hosts.get(sender)).is_some_and(|own| subjects.any(|host| host.side != own.side))
    };
    let history = truth.history;
    let was_apart = history.during(seconds.clone()).iter().any(is_apart);
    let recent = history.during(seconds.end.saturating_sub(NOTICE)..seconds.end);
    // A receiver that is too slow to confirm a message still gets it.
    let arrival = history.during(notice.attempt.sent..notice.attempt.arrived + 1);
    let is_across = recent.iter().any(|f| is_apart(f) && f.can_deliver(sender))
        || (!arrival.is_empty() && arrival.iter().all(is_apart));

    let episode = truth.episode_at(notice.attempt.sent);
    let has_missed_start =
        episode.is_some_and(|episode| !history.frames[episode.start].is_running(sender));

    let mut tags = of_alert(truth, seconds);
    tags.extend(chosen([
        ("firing", notice.is_firing),
        ("resolved", !notice.is_firing),
        ("sender-missed-start", has_missed_start),
        ("sent-across-partition", is_across),
        ("held-back-in-partition", was_apart && !is_across),
    ]));
    tags
}

fn of_attempts(truth: &Truth<'_>, seconds: &Range<Second>) -> Tags {
    let history = truth.history;
    let mut tags = Tags::new();
    for attempt in &history.attempts {
        if attempt.sent < seconds.end && attempt.finished >= seconds.start {
            tags.extend(match attempt.outcome {
                Outcome::Accepted => None,
                Outcome::TooLarge | Outcome::Refused => Some("body-refused"),
                Outcome::Unconfirmed | Outcome::Failed | Outcome::NoRoute | Outcome::Dropped => {
                    Some("attempt-failed")
                }
            });
        }
    }
    let mut notices = truth.notices().iter();
    let last = notices.rfind(|notice| notice.attempt.arrived < seconds.end);
    if last.is_some_and(|notice| notice.attempt.outcome == Outcome::Unconfirmed) {
        tags.insert("last-message-unconfirmed");
    }
    if history.timeouts.range(seconds.clone()).next().is_some() {
        tags.insert("exchange-too-large");
    }
    tags
}

fn of_senders(truth: &Truth<'_>, seconds: &Range<Second>) -> Tags {
    let frames = truth.history.during(seconds.clone());
    let mut tags = Tags::new();
    for (index, host) in truth.history.hosts().iter().enumerate() {
        let runs = spans(0..frames.len(), |second| frames[second].is_running(index));
        if host.may_send && !truth.hosts.contains(&index) {
            tags.extend(chosen([
                ("sender-failed", runs.iter().any(|r| r.end < frames.len())),
                ("sender-started", runs.iter().any(|run| run.start > 0)),
                ("sender-restarting", runs.len() > RESTARTS_MIN),
            ]));
        }
    }
    tags
}

fn of_subject(truth: &Truth<'_>, seconds: &Range<Second>) -> Tags {
    let mut tags = Tags::new();
    for frame in truth.history.during(seconds.clone()) {
        for host in truth.hosts.iter().filter_map(|host| frame.hosts.get(*host)) {
            let is_off = host.status != Status::Running && !host.is_replaced;
            tags.extend(chosen([
                ("node-off", is_off),
                ("node-renamed", !host.former_names.is_empty()),
                ("node-reinstalled", host.is_replaced),
                ("node-removed", frame.settings.has_removed(host.id)),
                ("muted", truth.may_be_muted(frame)),
            ]));
        }
    }
    tags
}

fn of_frame(frame: &Frame) -> impl Iterator<Item = &'static str> {
    let any = |test: &dyn Fn(&HostFrame) -> bool| {
        let mut running = frame.hosts.iter().filter(|h| h.status == Status::Running);
        running.any(test)
    };
    let version = frame.settings.version;
    chosen([
        ("receiver-slow", !frame.receiver.delay.is_zero()),
        ("partition", frame.is_partitioned()),
        ("wrong-clock", any(&|host| host.clock_error != 0)),
        ("settings-differ", any(&|h| h.settings.version != version)),
        ("no-sender", !any(&|host| host.may_send)),
    ])
}

fn chosen<const N: usize>(tags: [(&'static str, bool); N]) -> impl Iterator<Item = &'static str> {
    (tags.into_iter()).filter_map(|(tag, applies)| applies.then_some(tag))
}
