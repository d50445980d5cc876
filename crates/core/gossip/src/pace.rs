//! Pacing: lengthens the publishing period until the traffic fits the budget, much as RTCP scales
//! its report interval with the size of the group (RFC 3550, section 6.2).
//!
//! Nodes must agree on the period, or they would request rows that do not exist yet. Each derives
//! it at the same cluster time from the same inputs: cluster size, median budget and mean row size.
//! Periods change by factors of two so that waves stay aligned, and a node near a threshold follows
//! its neighbours.
//!
//! A *round* is one publishing period. Significant changes within a round are published early, as
//! triggered updates.

use crate::config::{PERIODS, consts};
use crate::counters::Counters;
use crate::time::{ClusterTime, Version};
use peermon_model::{Instant, TokenBucket};
use std::time::Duration;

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

/// The size of the cluster.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    /// Live members of the local zone.
    pub(crate) local: usize,
    /// Live members of other zones.
    pub(crate) remote: usize,
    /// Rows per period, allowing for thinning between zones.
    pub(crate) rows: usize,
}

/// The pace that a peer advertises.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PeerPace {
    step: u8,
    row_bytes: f64,
}

impl PeerPace {
    pub(crate) fn decode([step, eighths]: [u8; 2]) -> Self {
        PeerPace {
            step: step.min(7),
            row_bytes: (f64::from(eighths) / 8.0).max(1.0),
        }
    }

    /// Returns the peer's publishing period, given its sampling period.
    pub(crate) fn period(self, base: Duration) -> Duration {
        (base * (1 << self.step)).min(PERIODS.1.max(base))
    }
}

#[derive(Debug)]
pub(crate) struct Pace {
    /// The sampling period.
    base: Duration,
    /// Rows are published every `base << step`.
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
    pub(crate) fn new(base: Duration) -> Self {
        Pace {
            base,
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
    pub(crate) fn take_due(&mut self) -> bool {
        std::mem::take(&mut self.due)
    }

    /// Returns whether a zone summary is due in this round.
    pub(crate) fn is_summary_round(&self) -> bool {
        self.round.is_multiple_of(SUMMARY_ROUNDS)
    }

    /// Returns whether a triggered update is allowed, and counts it if so.
    pub(crate) fn try_trigger(&mut self, now: Instant, members: usize) -> bool {
        self.trigger_budget.refill(now, members);
        let allowed = self.triggers_left > 0 && self.trigger_budget.try_acquire();
        if allowed {
            self.triggers_left -= 1;
        }
        allowed
    }

    /// Returns the current publishing period.
    pub(crate) fn period(&self) -> Duration {
        self.base * (1 << self.step)
    }

    /// Returns the publishing period with estimates of traffic and row age.
    pub(crate) fn info(&self, load: Load, budget: Option<f64>) -> PaceInfo {
        let period = self.period();
        let n = load.rows.max(2) as f64;
        let hops = n.ln() / 4.0_f64.ln();
        // Each hop takes about three quarters of the batching delay.
        let delivery = consts::BATCH_DELAY
            .mul_f64(0.75 * hops)
            .max(Duration::from_millis(2));
        PaceInfo {
            period,
            budget,
            cost: self.cost_at(load, self.step),
            age_mean: period / 2 + delivery,
            age_max: period + delivery * 2,
        }
    }

    /// Charges a new local or received row to the trigger budget if it was sampled in mid-round.
    pub(crate) fn charge_triggered_update(
        &mut self,
        now: Instant,
        clock: ClusterTime,
        version: Version,
        load: Load,
    ) {
        let age = version.age(clock).as_micros() as u64;
        let slot = clock.0.saturating_sub(age) / self.base.as_micros() as u64;
        if slot.is_multiple_of(1 << self.step) {
            return;
        }

        // Updates from the same sampling slot share datagrams.
        let (last_slot, count) = self.trigger_budget.slot;
        let before = if last_slot == slot { count } else { 0 };
        let max_datagrams = datagrams(load.rows);
        let datagrams_for = |rows: u32| (f64::from(rows) * TRIGGER_DATAGRAMS).min(max_datagrams);
        let bytes = self.row_bytes
            + (datagrams_for(before + 1) - datagrams_for(before))
                * consts::DATAGRAM_OVERHEAD as f64;
        self.trigger_budget.slot = (slot, before + 1);
        self.trigger_budget.refill(now, load.local);
        let shared = &mut self.trigger_budget.shared;
        shared.charge(bytes, shared.capacity());
    }

    /// Encodes the pacing step and the mean row size, in eighths of a byte, for a HASH section.
    pub(crate) fn encode(&self) -> [u8; 2] {
        [self.step, (self.row_bytes * 8.0).round() as u8]
    }

    /// Returns whether the budget has lengthened the period.
    pub(crate) fn is_slowed(&self) -> bool {
        self.step > 0
    }

    fn cost_at(&self, load: Load, step: u8) -> f64 {
        let factor = match load.remote {
            0 => 1.0,
            _ => MULTI_ZONE_FACTOR,
        };
        factor * cost(load.rows, self.row_bytes, self.base * (1 << step))
    }

    pub(crate) fn is_new_round(&self, time: ClusterTime) -> bool {
        time.0 / self.period().as_micros() as u64 != self.round
    }

    /// Returns whether the pace is decided before a round that starts at `time`.
    pub(crate) fn is_decision_due(&self, time: ClusterTime) -> bool {
        (time.0 / self.base.as_micros() as u64).is_multiple_of(DECISION_PERIODS.max(1 << self.step))
    }

    pub(crate) fn begin_round(&mut self, time: ClusterTime) {
        self.round = time.0 / self.period().as_micros() as u64;
        self.due = true;
        self.triggers_left = TRIGGERS_PER_ROUND;
    }

    /// Chooses the period for the next rounds.
    pub(crate) fn decide(
        &mut self,
        now: Instant,
        load: Load,
        budget: Option<f64>,
        counters: &Counters,
        neighbours: &[PeerPace],
    ) {
        let rows = counters.rows_sent;
        let bytes = counters.row_bytes_sent;
        let new_rows = rows - self.last_counters.0;
        let new_bytes = bytes - self.last_counters.1;
        if new_rows >= 16 {
            let mean = new_bytes as f64 / new_rows as f64;
            self.row_bytes += (mean.clamp(1.0, 31.0) - self.row_bytes) / 4.0;
            self.last_counters = (rows, bytes);
        }

        // Average with the neighbours' estimates so that all reach the same decision.
        let estimates: f64 = neighbours.iter().map(|n| n.row_bytes).sum();
        self.row_bytes = (self.row_bytes + estimates) / (1 + neighbours.len()) as f64;

        self.trigger_budget.refill(now, load.local);
        let Some(budget) = budget else {
            self.step = 0;
            return;
        };

        let is_allowed = |step: &u8| self.base * (1 << step) <= PERIODS.1;
        let max_step = (0..8).rfind(is_allowed).unwrap_or(0);
        let (step, cost) = (self.step, |step| self.cost_at(load, step));
        let has_neighbour_at = |step| neighbours.iter().any(|n| n.step == step);
        let tie = TIE_BREAK_RATIO * budget;
        self.step = match () {
            () if !self.decided => (0..max_step)
                .find(|s| cost(*s) <= budget)
                .unwrap_or(max_step),
            () if cost(step) > SLOW_DOWN_RATIO * budget => (step + 1).min(max_step),
            () if step > 0 && cost(step - 1) < SPEED_UP_RATIO * budget => step - 1,
            () if step < max_step && cost(step) > tie && has_neighbour_at(step + 1) => step + 1,
            () if step > 0 && cost(step - 1) <= tie && has_neighbour_at(step - 1) => step - 1,
            () => step,
        };

        // A lone node stays undecided, so that it adopts the pace of the cluster it joins.
        self.decided = load.local + load.remote > 1;
        let unused = budget - self.cost_at(load, self.step);
        let (min, max) = TRIGGER_BUDGET_RATIO;
        let rate = unused.clamp(min * budget, max * budget);
        let shared = &mut self.trigger_budget.shared;
        shared.set_rate(rate, rate * TRIGGER_BURST_SECONDS);
    }

    /// Adopts a neighbour's pace if necessary.
    pub(crate) fn follow(&mut self, peer: PeerPace, load: Load, budget: impl Fn() -> Option<f64>) {
        // A small partition that rejoins can be far over budget, so it skips the intermediate
        // steps.
        let exceeds = |budget: f64| self.cost_at(load, self.step) > SLOW_DOWN_RATIO * budget;
        let follows = !self.decided || peer.step > self.step && budget().is_some_and(exceeds);
        if follows && self.base * (1 << peer.step) <= PERIODS.1 {
            self.step = peer.step;
            self.decided = true;
        }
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
/// Fitted to simulated clusters, within 3 % for 50 to 2,200 members. Deferred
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::secs;

    #[test]
    fn period_doubles_until_the_cost_fits_the_budget() {
        let mut pace = Pace::new(secs(1));
        let local = 100;
        let remote = 0;
        let rows = 100;
        let load = Load {
            local,
            remote,
            rows,
        };
        let budget = Some(pace.info(load, None).cost / 3.0);
        pace.decide(Instant::ZERO, load, budget, &Counters::default(), &[]);
        assert_eq!(pace.period(), secs(4));
    }

    #[test]
    fn cost_estimate_matches_simulation() {
        // Nodes, bytes per row and kB/s as measured in the simulator.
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
