//! Pacing: lengthens the publishing period until the traffic fits the budget.
//!
//! Nodes must agree on the period, or they would request rows that do not exist yet. Each derives
//! it at the same cluster time from the same inputs: cluster size, median budget and mean row size.
//! Periods change by factors of two so that waves stay aligned, and a node near a threshold follows
//! its neighbours.
//!
//! A *round* is one publishing period. Significant changes within a round are published early, as
//! triggered updates.

use super::members::LOCAL;
use super::{Engine, Version};
use crate::config::{PERIODS, consts};
use peermon_model::vitals::SLOTS;
use peermon_model::{Instant, TokenBucket};
use std::time::Duration;

/// Change thresholds for each vital slot, in quantisation steps.
#[derive(Clone, Copy, Debug)]
pub struct Deadbands {
    /// Minimum change to include in the next row.
    pub publish: [u8; SLOTS],
    /// Minimum change that triggers an early row, or 0 to disable triggered updates.
    pub trigger: [u8; SLOTS],
}

impl Default for Deadbands {
    fn default() -> Self {
        Deadbands {
            publish: [1; SLOTS],
            trigger: [0; SLOTS],
        }
    }
}

/// The current publishing period, with its estimated traffic and row age.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub struct PaceInfo {
    /// Time between published rows.
    pub period: Duration,
    /// Median of the members' budgets in bytes per second, including IP and UDP headers. `None`
    /// means unlimited.
    pub budget: Option<f64>,
    /// Estimated send rate in bytes per second.
    pub cost: f64,
    /// Expected mean age of other nodes' rows.
    pub age_mean: Duration,
    /// Expected upper bound on the age of nearly all rows, without packet loss.
    pub age_max: Duration,
}

#[derive(Debug)]
pub(super) struct Pace {
    /// Rows are published every `period << step`.
    step: u8,
    /// Whether `step` has been chosen. Until then, the node adopts a neighbour's step.
    decided: bool,
    /// Moving average of the encoded row size.
    row_bytes: f64,
    /// Rows and row bytes sent when `row_bytes` was last updated.
    last_counters: (u64, u64),
    round: u64,
    /// Whether this round's row has yet to be published.
    due: bool,
    /// Triggered updates still allowed in this round.
    triggers_left: u8,
    trigger_budget: TriggeredUpdateBudget,
}

/// A token bucket for triggered updates.
///
/// Every node charges the updates of all nodes, so the buckets stay nearly equal. Each node also
/// earns a private share, which lets a quiet node publish even when busy nodes have emptied the
/// bucket.
#[derive(Debug, Default)]
struct TriggeredUpdateBudget {
    /// Bytes shared by all nodes. The rate is zero until a budget applies.
    shared: TokenBucket,
    /// The private share, in rows.
    local_credit: f64,
    /// The sampling slot of the latest triggered updates, and their number.
    slot: (u64, u32),
}

impl TriggeredUpdateBudget {
    fn refill(&mut self, now: Instant, members: usize) {
        let refill = self.shared.refill(now);
        self.local_credit =
            (self.local_credit + refill / (TRIGGER_BYTES * members as f64)).min(1.0);
    }

    /// Returns whether a local triggered update is allowed, and uses up the private share if so.
    fn try_acquire(&mut self) -> bool {
        let allowed = self.local_credit >= 1.0 || self.shared.tokens() >= 0.0;
        if allowed {
            self.local_credit = (self.local_credit - 1.0).max(0.0);
        }
        allowed
    }

    /// Charges the per-node cost of a triggered update.
    fn spend(&mut self, bytes: f64) {
        self.shared.charge(bytes, self.shared.capacity());
    }
}

/// Sampling periods between pacing decisions.
const DECISION_PERIODS: u64 = 16;
/// Maximum triggered updates per round, so that a flapping value cannot defeat the budget.
const TRIGGERS_PER_ROUND: u8 = 2;
/// Minimum and maximum fraction of the budget available to triggered updates.
const TRIGGER_BUDGET_RATIO: (f64, f64) = (0.05, 0.25);
const TRIGGER_BURST_SECONDS: f64 = 60.0;
/// Datagrams each node sends per triggered update, including a share of an acknowledgement.
const TRIGGER_DATAGRAMS: f64 = 1.5;
/// Bytes each node sends for an unbatched triggered update.
const TRIGGER_BYTES: f64 = consts::ROW_BYTES + TRIGGER_DATAGRAMS * consts::DATAGRAM_OVERHEAD as f64;
/// Rounds between zone summaries.
const SUMMARY_ROUNDS: u64 = 4;
/// The period doubles when its cost exceeds this fraction of the budget.
const SLOW_DOWN_RATIO: f64 = 1.0;
/// The period halves when the resulting cost is below this fraction of the budget.
const SPEED_UP_RATIO: f64 = 0.8;
/// Neighbours that disagree choose the longer period above this fraction, and the shorter one
/// below.
const TIE_BREAK_RATIO: f64 = 0.9;
/// Extra cost with several zones, whose rows arrive later and in separate packets. Measured with
/// the simulator's `zones` example.
const MULTI_ZONE_FACTOR: f64 = 1.25;

impl Pace {
    pub(super) fn new() -> Self {
        Pace {
            step: 0,
            decided: false,
            row_bytes: consts::ROW_BYTES,
            last_counters: (0, 0),
            round: 0,
            due: false,
            triggers_left: TRIGGERS_PER_ROUND,
            trigger_budget: TriggeredUpdateBudget {
                local_credit: 1.0,
                ..TriggeredUpdateBudget::default()
            },
        }
    }

    /// Returns whether this round's row is still due, and clears the flag.
    pub(super) fn take_due(&mut self) -> bool {
        std::mem::take(&mut self.due)
    }

    /// Returns whether a zone summary is due in this round.
    pub(super) fn is_summary_round(&self) -> bool {
        self.round.is_multiple_of(SUMMARY_ROUNDS)
    }

    /// Returns whether a triggered update is allowed, and counts it if so.
    pub(super) fn try_trigger(&mut self, now: Instant, members: usize) -> bool {
        self.trigger_budget.refill(now, members);
        let allowed = self.triggers_left > 0 && self.trigger_budget.try_acquire();
        if allowed {
            self.triggers_left -= 1;
        }
        allowed
    }
}

/// Estimates one node's send rate in bytes per second.
///
/// Each row crosses `members - 1` links, so the average node sends that many rows per period, plus
/// the overhead of its datagrams.
fn cost(members: usize, row_bytes: f64, period: Duration) -> f64 {
    let rows = (members.max(2) - 1) as f64 * row_bytes;
    (rows + datagrams(members) * consts::DATAGRAM_OVERHEAD as f64) / period.as_secs_f64()
}

/// Estimates the datagrams one node sends per wave, without deferred acknowledgements.
///
/// Fitted to the simulator's `gossip` example, within 3 % for 50 to 2,200 members. Deferred
/// acknowledgements save about 10 % at the base period.
fn datagrams(members: usize) -> f64 {
    let n = members.max(2) as f64;
    let links = (n - 1.0).min(if members < consts::LARGE_CLUSTER {
        2 * consts::RINGS_MIN
    } else {
        2 * consts::RINGS_MAX
    } as f64);
    links * (2.0 + 0.83 * n.ln())
}

impl Engine {
    /// Returns the current publishing period.
    pub(super) fn period(&self) -> Duration {
        self.config.period * (1 << self.pace.step)
    }

    /// Returns the publishing period with estimates of traffic and row age.
    pub fn pace(&self) -> PaceInfo {
        let period = self.period();
        let n = self.rows_per_period().max(2) as f64;
        let hops = n.ln() / 4.0_f64.ln();
        // Each hop takes about three quarters of the batching delay.
        let delivery = consts::BATCH_DELAY
            .mul_f64(0.75 * hops)
            .max(Duration::from_millis(2));
        PaceInfo {
            period,
            budget: self.budget(),
            cost: self.cost_at(self.pace.step),
            age_mean: period / 2 + delivery,
            age_max: period + delivery * 2,
        }
    }

    fn cost_at(&self, step: u8) -> f64 {
        let factor = if self.zones.remote_members() > 0 {
            MULTI_ZONE_FACTOR
        } else {
            1.0
        };
        factor
            * cost(
                self.rows_per_period(),
                self.pace.row_bytes,
                self.config.period * (1 << step),
            )
    }

    /// Charges a new local or received row to the trigger budget if it was sampled in mid-round.
    pub(super) fn charge_triggered_update(&mut self, now: Instant, version: Version) {
        if self.pace.step == 0 {
            return;
        }

        let clock = self.clock.at(now);
        let sampled = clock
            .0
            .saturating_sub(version.age(clock).as_micros() as u64);
        let slot = sampled / self.config.period.as_micros() as u64;
        if slot.is_multiple_of(1 << self.pace.step) {
            return;
        }

        // Updates from the same sampling slot share datagrams.
        let before = if self.pace.trigger_budget.slot.0 == slot {
            self.pace.trigger_budget.slot.1
        } else {
            0
        };
        let max_datagrams = datagrams(self.rows_per_period());
        let datagrams_for = |rows: u32| (f64::from(rows) * TRIGGER_DATAGRAMS).min(max_datagrams);
        let bytes = self.pace.row_bytes
            + (datagrams_for(before + 1) - datagrams_for(before))
                * consts::DATAGRAM_OVERHEAD as f64;
        self.pace.trigger_budget.slot = (slot, before + 1);
        self.pace.trigger_budget.refill(now, self.overlay.len());
        self.pace.trigger_budget.spend(bytes);
    }

    /// Returns the number of rows per period, allowing for thinning between zones.
    fn rows_per_period(&self) -> usize {
        self.overlay.len() + self.zones.remote_members() / self.zones.thinning() as usize
    }

    /// Returns the cluster's budget. Using the median stops one misconfigured node from setting the
    /// pace.
    fn budget(&self) -> Option<f64> {
        *self
            .median_budget
            .get_or_init(|| self.compute_median_budget())
    }

    fn compute_median_budget(&self) -> Option<f64> {
        let mut budgets: Vec<u32> = self
            .members
            .iter()
            .filter(|(_, m)| m.is_up())
            .map(|(_, m)| m.record().budget)
            .collect();
        // Wrap 0 (unlimited) so that it sorts last.
        budgets.iter_mut().for_each(|b| *b = b.wrapping_sub(1));
        let middle = budgets.len() / 2;
        let (_, median, _) = budgets.select_nth_unstable(middle);
        (*median != u32::MAX).then(|| f64::from(*median + 1))
    }

    /// Starts a new round if one is due at this sample, and returns whether it did.
    pub(super) fn begin_round(&mut self, now: Instant) -> bool {
        let (period, clock) = (self.config.period.as_micros() as u64, self.clock.at(now).0);
        let factor = 1 << self.pace.step;
        let round = clock / (period * factor);
        if round == self.pace.round {
            return false;
        }

        if (clock / period).is_multiple_of(DECISION_PERIODS.max(factor)) {
            self.decide_pace(now);
        }
        self.pace.round = clock / self.period().as_micros() as u64;
        self.pace.due = true;
        self.pace.triggers_left = TRIGGERS_PER_ROUND;
        true
    }

    fn decide_pace(&mut self, now: Instant) {
        let (rows, bytes) = (self.counters.rows_sent, self.counters.row_bytes_sent);
        let (new_rows, new_bytes) = (
            rows - self.pace.last_counters.0,
            bytes - self.pace.last_counters.1,
        );
        if new_rows >= 16 {
            let mean = new_bytes as f64 / new_rows as f64;
            self.pace.row_bytes += (mean.clamp(1.0, 31.0) - self.pace.row_bytes) / 4.0;
            self.pace.last_counters = (rows, bytes);
        }

        // Average with the neighbours' estimates so that all reach the same decision.
        let estimates: Vec<f64> = self
            .links
            .iter()
            .flatten()
            .filter(|l| l.ring)
            .filter_map(|l| l.row_bytes)
            .collect();
        if !estimates.is_empty() {
            self.pace.row_bytes = (self.pace.row_bytes + estimates.iter().sum::<f64>())
                / (1 + estimates.len()) as f64;
        }

        let budget = self.budget();
        self.decide_thinning(budget);
        self.pace.trigger_budget.refill(now, self.overlay.len());
        let Some(budget) = budget else {
            self.pace.step = 0;
            return;
        };

        let max_step = (0..8)
            .rev()
            .find(|s| self.config.period * (1 << s) <= PERIODS.1)
            .unwrap_or(0);
        let step = self.pace.step;
        self.pace.step = if !self.pace.decided {
            (0..max_step)
                .find(|s| self.cost_at(*s) <= budget)
                .unwrap_or(max_step)
        } else if self.cost_at(step) > SLOW_DOWN_RATIO * budget {
            (step + 1).min(max_step)
        } else if step > 0 && self.cost_at(step - 1) < SPEED_UP_RATIO * budget {
            step - 1
        } else {
            if step < max_step
                && self.cost_at(step) > TIE_BREAK_RATIO * budget
                && self.has_neighbour_at(step + 1)
            {
                step + 1
            } else if step > 0
                && self.cost_at(step - 1) <= TIE_BREAK_RATIO * budget
                && self.has_neighbour_at(step - 1)
            {
                step - 1
            } else {
                step
            }
        };

        // A lone node stays undecided, so that it adopts the pace of the cluster it joins.
        self.pace.decided = self.overlay.len() + self.zones.remote_members() > 1;
        let unused = budget - self.cost_at(self.pace.step);
        let rate = unused.clamp(
            TRIGGER_BUDGET_RATIO.0 * budget,
            TRIGGER_BUDGET_RATIO.1 * budget,
        );
        self.pace
            .trigger_budget
            .shared
            .set_rate(rate, rate * TRIGGER_BURST_SECONDS);
    }

    fn has_neighbour_at(&self, step: u8) -> bool {
        self.links
            .iter()
            .flatten()
            .any(|l| l.ring && l.step == Some(step))
    }

    /// Encodes the pacing step and the mean row size, in eighths of a byte, for a HASH section.
    pub(super) fn encode_pace(&self) -> [u8; 2] {
        [self.pace.step, (self.pace.row_bytes * 8.0).round() as u8]
    }

    /// Records a neighbour's pace and adopts it if necessary.
    pub(super) fn handle_peer_pace(&mut self, link_id: usize, [step, eighths]: [u8; 2]) {
        let step = step.min(7);
        self.link(link_id).step = Some(step);
        self.link(link_id).row_bytes = Some((f64::from(eighths) / 8.0).max(1.0));

        // A small partition that rejoins can be far over budget, so it skips the intermediate
        // steps.
        let overspends = || {
            self.budget()
                .is_some_and(|b| self.cost_at(self.pace.step) > SLOW_DOWN_RATIO * b)
        };
        let follows = !self.pace.decided || step > self.pace.step && overspends();
        if follows && self.config.period * (1 << step) <= PERIODS.1 {
            self.pace.step = step;
            self.pace.decided = true;
        }
    }

    /// Returns the publishing period of a link's peer.
    pub(super) fn peer_period(&self, link_id: usize) -> Duration {
        let Some(link) = self.links.get(link_id).and_then(Option::as_ref) else {
            return self.period();
        };
        let base = link
            .member
            .and_then(|h| self.members.get(h))
            .map_or(self.config.period, |m| m.record().period);
        link.step.map_or_else(
            || base.max(self.period()),
            |s| (base * (1 << s)).min(PERIODS.1.max(base)),
        )
    }

    /// Returns the expected interval between a member's rows.
    pub(super) fn member_period(&self, member: &super::members::Member) -> Duration {
        self.zone_period(member.zone).max(member.record().period)
    }

    /// Returns whether the latest sample differs enough from the published row to trigger an
    /// update.
    pub(super) fn has_significant_change(&self) -> bool {
        let published = &self.members.at(LOCAL).codes;
        let moved = |i: usize| {
            let (threshold, old, new) = (
                self.local.deadbands.trigger[i],
                published[i],
                self.local.measured[i],
            );
            let absent = peermon_model::quantity::ABSENT;
            threshold > 0 && old != absent && new != absent && old.abs_diff(new) >= threshold
        };
        (0..SLOTS).any(moved)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cost_estimate_matches_simulation() {
        // Nodes, bytes per row and kB/s from `cargo run --release -p peermon-sim --example gossip`.
        for (n, row, measured) in [(100, 2.7, 2.10), (500, 2.7, 4.19)] {
            let expected = cost(n, row, Duration::from_secs(1)) / 1e3;
            assert!(
                (expected / measured - 1.0).abs() < 0.15,
                "{n} nodes: estimated {expected} kB/s, measured {measured}"
            );
        }
        assert!(cost(1, 3.0, Duration::from_secs(1)) > 0.0);
        assert!(
            cost(1000, 3.0, Duration::from_secs(2)) * 2.0 - cost(1000, 3.0, Duration::from_secs(1))
                < 1e-6
        );
    }
}
