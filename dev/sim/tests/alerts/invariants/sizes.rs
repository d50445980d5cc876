//! Messages and files grow with the alerts that are in progress, and not with those of the past.

use super::super::history::{Frame, History, Second, Size};
use super::super::receiver::Outcome;
use super::super::truth::Truth;
use super::deadlines::{DEADLINE, deadline, firing_at};
use peermon_differences::Difference;
use std::collections::BTreeMap;
use std::ops::Range;

/// One request or response. The base leaves room for a page of records for a node that catches up.
const MESSAGE: Limit = Limit {
    check: "message-size",
    base: 64 << 10,
    per_current: 2 << 10,
    per_retained: 0,
};
/// All traffic between nodes for one notification. For a single alert it is about 11 kB.
const NOTIFICATION: Limit = Limit {
    check: "notification-cost",
    base: 64 << 10,
    per_current: 32 << 10,
    per_retained: 0,
};
/// The state file. Changes are appended to it until it has twice the size of the state and 32 KiB.
const DISK: Limit = Limit {
    check: "disk-size",
    base: 48 << 10,
    per_current: 12 << 10,
    per_retained: 1 << 10,
};
/// The seconds before and after a notification whose traffic counts towards its cost.
const COST_WINDOW: usize = 10;
/// The numbers of alerts from which they are a circumstance of a violation.
const MANY_PAST: usize = 25;
const MANY_CURRENT: usize = 100;

/// A number of bytes, which depends on the [`Load`].
struct Limit {
    check: &'static str,
    base: usize,
    per_current: usize,
    per_retained: usize,
}

/// The alerts in one second.
#[derive(Clone, Copy, Default)]
struct Load {
    /// Alerts that hold or are about to, and those whose message is owed or was just sent.
    current: usize,
    /// Episodes that have begun. Their records expire after a week of uptime, which no run has.
    retained: usize,
}

/// Reports the worst `message-size`, `notification-cost` and `disk-size` above their limits.
pub(super) fn check(history: &History, truths: &[Truth<'_>]) -> Vec<Difference> {
    // Forged alerts are not part of the load. They have limits of their own.
    if history.hosts().iter().any(|host| host.has_lied) {
        return Vec::new();
    }

    let loads = loads(history, truths);
    let mut found = MESSAGE.check(&history.transfers, &loads);
    found.extend(NOTIFICATION.check(&notification_costs(history), &loads));
    found.extend(DISK.check(&history.saves, &loads));
    found
}

impl Limit {
    fn bytes(&self, load: Load) -> usize {
        self.base + self.per_current * load.current + self.per_retained * load.retained
    }

    fn check(&self, sizes: &[Size], loads: &[Load]) -> Vec<Difference> {
        let mut worst = BTreeMap::<Option<&str>, &Size>::new();
        for size in sizes {
            let load = loads[size.second];
            if size.bytes > self.bytes(load) {
                let entry = worst.entry(load.circumstance()).or_insert(size);
                *entry = std::cmp::max_by_key(*entry, size, |size| size.bytes);
            }
        }

        let mut found = Vec::new();
        for (circumstance, size) in worst {
            let load = loads[size.second];
            let detail = format!(
                "host {} needed {} bytes at {} s; {} current alerts and {} episodes allow {}",
                size.host,
                size.bytes,
                size.second,
                load.current,
                load.retained,
                self.bytes(load)
            );
            found.push(Difference::new(self.check, circumstance, detail));
        }
        found
    }
}

impl Load {
    fn circumstance(self) -> Option<&'static str> {
        if self.retained >= self.current + MANY_PAST {
            Some("many-past-alerts")
        } else {
            (self.current >= MANY_CURRENT).then_some("many-current-alerts")
        }
    }
}

fn loads(history: &History, truths: &[Truth<'_>]) -> Vec<Load> {
    let frames = &history.frames;
    let mut loads = vec![Load::default(); frames.len()];
    for truth in truths {
        let mut is_current = vec![false; frames.len()];
        for episode in &truth.episodes {
            let is_visible = |frame: &Frame, sender| truth.is_visible_to(frame, sender);
            let settled = deadline(history, episode.end..frames.len(), DEADLINE, is_visible);
            let start = episode.start.saturating_sub(COST_WINDOW);
            is_current[start..settled.unwrap_or(frames.len())].fill(true);

            for load in &mut loads[episode.start..] {
                load.retained += 1;
            }
        }

        let notices = truth.notices();
        for (second, load) in loads.iter_mut().enumerate() {
            let is_open = firing_at(notices, second).is_some()
                || firing_at(notices, second.saturating_sub(DEADLINE)).is_some();
            load.current += usize::from(is_current[second] || is_open);
        }
    }
    loads
}

/// Returns the mean traffic of the notifications around each one, while nothing is retried.
fn notification_costs(history: &History) -> Vec<Size> {
    let mut traffic = vec![0; history.frames.len() + COST_WINDOW];
    for transfer in &history.transfers {
        traffic[transfer.second] += transfer.bytes;
    }

    let mut costs = Vec::new();
    for attempt in &history.attempts {
        let window = attempt.sent.saturating_sub(COST_WINDOW)..attempt.sent + COST_WINDOW;
        if is_stable(history, window.start.saturating_sub(DEADLINE)..window.end) {
            let attempts = history.attempts.iter();
            let count = attempts.filter(|a| window.contains(&a.sent)).count();
            costs.push(Size {
                second: attempt.sent,
                host: attempt.sender,
                bytes: traffic[window].iter().sum::<usize>() / count,
            });
        }
    }
    costs
}

/// Returns whether no daemon started or stopped, and every request got through.
fn is_stable(history: &History, seconds: Range<Second>) -> bool {
    let is_unchanged = |pair: &[Frame]| {
        let [before, after] = [0, 1].map(|index| pair[index].hosts.iter().map(|host| host.status));
        before.eq(after) && !pair[0].is_partitioned()
    };
    let mut attempts = history
        .attempts
        .iter()
        .filter(|a| seconds.contains(&a.sent));
    attempts.all(|attempt| attempt.outcome == Outcome::Accepted)
        && history.timeouts.range(seconds.clone()).next().is_none()
        && history.during(seconds.clone()).windows(2).all(is_unchanged)
}
