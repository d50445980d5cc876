//! Every episode reaches the receiver in time, and so does its end.

use super::super::history::{Frame, History, Notice, Second, spans};
use super::super::truth::{Condition, State, Truth};
use super::circumstances;
use super::messages::NOTICE;
use peermon_differences::Difference;
use std::ops::Range;

/// The seconds within which a message that is due must arrive, once one healthy sender can reach
/// both the receiver and a node that knows of the change.
pub(super) const DEADLINE: usize = 60;
/// The seconds by which an episode must outlast `for` and the group wait to be owed. They allow
/// for sampling, failure detection and gossip.
const MARGIN: usize = 6;
/// The seconds, besides `for`, that a reinstalled machine gets to raise its old alerts again.
const REINSTALLATION: usize = 90;

/// A message that the receiver must get.
struct Page {
    /// From when a message counts.
    from: Second,
    /// When `for` and the group wait have passed.
    due: Second,
    /// When the alert ceased to be observed.
    end: Second,
}

/// Reports the episodes that were `undelivered` or `late`.
pub(super) fn check_pages(truth: &Truth<'_>) -> Vec<Difference> {
    let frames = &truth.history.frames;
    let is_observed = |second| {
        truth.states[second] >= State::CutOff
            && !truth.may_be_muted(&frames[second])
            && !truth.observers(second).is_empty()
    };

    let mut pages = Vec::new();
    for observed in spans(0..frames.len(), is_observed) {
        // A resolution in the middle of an episode makes the page due again.
        let resolutions = (truth.notices().iter())
            .filter(|notice| !notice.is_firing)
            .map(|notice| notice.attempt.arrived)
            .filter(|second| observed.contains(second) && truth.states[*second] == State::Holds);
        for from in resolutions.chain([observed.start]) {
            let fires = from.max(observed.start + truth.hold);
            pages.push(Page {
                from,
                due: fires + group_wait(&frames[from]) + MARGIN,
                end: observed.end,
            });
        }
    }
    let owed = pages.iter().filter(|page| page.due < page.end);
    owed.filter_map(|page| check_page(truth, page)).collect()
}

/// Reports the alerts that stayed `unresolved` or had a `late-resolution`.
pub(super) fn check_resolutions(truth: &Truth<'_>) -> Vec<Difference> {
    let history = truth.history;
    let notices = truth.notices();
    let is_outdated =
        |second| truth.states[second] == State::Clear && firing_at(notices, second).is_some();

    let mut found = Vec::new();
    for outdated in spans(0..history.frames.len(), is_outdated) {
        let page = firing_at(notices, outdated.start).expect("the alert is firing");
        let due = outdated.start + group_wait(&history.frames[outdated.start]);
        let mut allowed = DEADLINE;
        if truth.installations().any(|host| host.is_replaced) {
            allowed += truth.hold + REINSTALLATION;
        }
        let deadline = deadline(history, due..outdated.end, allowed, |frame, sender| {
            let mut witnesses = page.attempt.witnesses.iter();
            truth.is_visible_to(frame, sender) && witnesses.any(|w| frame.connects(sender, *w))
        });
        let Some(deadline) = deadline else {
            continue;
        };

        let check = if outdated.end == history.frames.len() {
            "unresolved"
        } else {
            "late-resolution"
        };
        let detail = format!(
            "{} ended at {} s and was to be resolved by {deadline} s, but was firing until {} s",
            truth.key, outdated.start, outdated.end
        );
        let tags = circumstances::of_alert(truth, page.attempt.sent..deadline);
        found.push(Difference::new(check, tags, detail));
    }
    found
}

/// Returns the first second by which one sender has been able to deliver, and has been `informed`,
/// for this many `seconds` without interruption.
pub(super) fn deadline(
    history: &History,
    mut within: Range<Second>,
    seconds: usize,
    informed: impl Fn(&Frame, usize) -> bool,
) -> Option<Second> {
    let mut earliest = None;
    for sender in 0..history.hosts().len() {
        let is_able = |frame: &Frame| frame.can_deliver(sender) && informed(frame, sender);
        if let Some(second) = history.after_streak(within.clone(), seconds, is_able) {
            earliest = Some(second);
            within.end = second;
        }
    }
    earliest
}

/// Returns the message by which the receiver counts an alert as firing in this second, if it does.
pub(super) fn firing_at(notices: &[Notice], second: Second) -> Option<&Notice> {
    let mut notices = notices.iter();
    let last = notices.rfind(|notice| notice.attempt.arrived <= second);
    last.filter(|notice| notice.is_firing)
}

fn check_page(truth: &Truth<'_>, page: &Page) -> Option<Difference> {
    let history = truth.history;
    let arrival = arrival(truth, page);
    let observers = truth.observers(page.due);
    let waiting = page.due..arrival.unwrap_or(history.frames.len());
    let deadline = deadline(history, waiting, DEADLINE, |frame, sender| {
        observers.iter().any(|host| frame.connects(sender, *host))
    })?;

    let is_withdrawn = |frame: &Frame| {
        let mut hosts = truth.hosts.iter().filter_map(|host| frame.hosts.get(*host));
        truth.may_be_muted(frame) || hosts.all(|host| frame.is_retired(host))
    };
    if history.during(page.due..deadline).iter().any(is_withdrawn) {
        return None;
    }

    let (check, result) = match arrival {
        Some(second) => ("late", format!("arrived at {second} s")),

        None => ("undelivered", "never arrived".into()),
    };
    let detail = format!(
        "{} held from {} to {} s and was to be sent by {deadline} s, but {result}",
        truth.key, page.from, page.end
    );
    let mut tags = circumstances::of_alert(truth, page.from..page.end.min(deadline) + 1);
    if page.end <= deadline {
        tags.insert("ended-before-deadline");
    }
    let earlier = firing_at(truth.notices(), page.from);
    if earlier.is_some_and(|notice| notice.attempt.arrived < page.from) {
        tags.insert("earlier-episode-open");
    }
    Some(Difference::new(check, tags, detail))
}

/// Returns when the receiver learnt of the episode, either while it fired or as one that has ended.
fn arrival(truth: &Truth<'_>, page: &Page) -> Option<Second> {
    let episode = truth.episode_at(page.due).expect("it is observed");
    let tells = |notice: &&Notice| {
        let sent = notice.attempt.sent;
        let is_current = notice.is_firing && sent < episode.end + NOTICE;
        let is_report = sent >= page.end && truth.is_about(notice, episode);
        notice.attempt.arrived >= page.from && (is_current || is_report)
    };

    let first = first_of_series(truth, episode);
    let mut arrivals = Vec::new();
    for alias in truth.aliases() {
        let notices = truth.history.notices_of(&alias);
        // The alerts about a node's series move to its new name.
        let can_continue = alias == truth.key || matches!(truth.condition, Condition::Absent(_));
        let earlier = firing_at(notices, page.from).filter(|_| can_continue);
        let earlier = earlier.filter(|notice| {
            notice.attempt.arrived >= first || was_cut_off_until(truth, notice, first)
        });
        let notice = earlier.or_else(|| notices.iter().find(tells));
        arrivals.extend(notice.map(|notice| notice.attempt.arrived));
    }
    arrivals.into_iter().min()
}

/// Returns whether a node failed behind the partition across which it had been reported as down.
fn was_cut_off_until(truth: &Truth<'_>, notice: &Notice, start: Second) -> bool {
    let mut frames = truth.history.during(notice.attempt.arrived..start).iter();
    matches!(truth.condition, Condition::Absent(_)) && frames.all(Frame::is_partitioned)
}

/// Returns the start of the first of the episodes that follow each other too closely to need a
/// resolution in between. One page serves for all of them.
fn first_of_series(truth: &Truth<'_>, episode: &Range<Second>) -> Second {
    let mut start = episode.start;
    for earlier in truth.episodes.iter().rev() {
        if earlier.start < start && start < earlier.end + DEADLINE {
            start = earlier.start;
        }
    }
    start
}

fn group_wait(frame: &Frame) -> usize {
    let routing = frame.settings.routing();
    routing.map_or(0, |routing| routing.group_wait.get().as_secs() as usize)
}
