//! The reference model: records what really happened and checks each node's view against it.
//!
//! A check panics if one of these invariants is violated:
//!
//! - Every row in a table was published by its node, with exactly that version and content.
//! - Row versions and incarnations never decrease.
//! - A member is marked as left only if it left, and returns only with a new incarnation.
//! - A running member is marked as down only within a minute of an injected fault.
//! - Row ages are accurate when clocks agree, and the clocks of connected nodes converge.
//! - No cluster clock runs ahead of the oldest cluster's clock or steps backwards.
//! - No node exceeds the link limit.

use crate::Network;
use peermon_gossip::Version;
use peermon_model::vitals::SLOTS;
use peermon_model::{Instant, MemberState, Vitals};
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::time::Duration;

/// The ground truth for each host, and what each host last reported about the others.
#[derive(Debug, Default)]
pub(crate) struct Model {
    /// Whether a healthy node may be declared down without failing the run.
    pub(crate) allow_false_positives: bool,
    truth: Vec<HostTruth>,
    nids: Vec<u64>,
    by_nid: HashMap<u64, usize>,
    /// Per host, the cached host index of each entry in its member table.
    member_order: Vec<Vec<u32>>,
    /// Indexed by observer, then by member. In large worlds only some observers are tracked.
    observations: Vec<Vec<Observation>>,
    /// The `(host, incarnation)` pairs that left gracefully.
    left: BTreeSet<(usize, u32)>,
    /// The last time the network was worse than the protocol is required to tolerate.
    severe_at: Option<Instant>,
}

/// The ground truth for one host.
#[derive(Debug, Default)]
struct HostTruth {
    starts: u32,
    running: bool,
    /// The time of the last fault that could justify a down report by or about this host.
    fault_at: Option<Instant>,
    /// Recently published rows, oldest first.
    rows: VecDeque<PublishedRow>,
    /// Number of rows evicted from `rows`.
    evicted_rows: u64,
    /// The newest version evicted from `rows`.
    evicted_version: Version,
    /// World time and cluster clock offset at the last check.
    clock: Option<(Instant, i64)>,
    /// When this host's clock started to disagree with that of a live member.
    skewed_since: Option<Instant>,
}

/// A row as published by its origin.
#[derive(Debug)]
struct PublishedRow {
    version: Version,
    incarnation: u32,
    at: Instant,
    /// The origin's cluster clock minus world time, in microseconds.
    offset: i64,
    row: Vitals,
}

/// A row as found in an observer's table.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ObservedRow<'a> {
    pub(crate) version: Version,
    pub(crate) codes: &'a [u8; SLOTS],
    pub(crate) age: Duration,
    /// The observer's cluster clock minus world time, in microseconds.
    pub(crate) offset: i64,
}

/// One host's most recent view of a member.
#[derive(Clone, Copy, Debug, Default)]
struct Observation {
    version: Version,
    /// The incarnation that published the row, or 0 if unknown.
    row_incarnation: u32,
    incarnation: u32,
    /// The row's position in the member's publishing history.
    row_number: u64,
    /// The incarnation in which the member was last marked as left, or 0.
    left_incarnation: u32,
}

/// Largest world in which every observer is tracked.
const FULLY_TRACKED_HOSTS_MAX: usize = 60;
/// Approximate number of observers tracked in larger worlds.
const TRACKED_HOSTS: usize = 32;
/// Rows retained per host in small and in large worlds. Both exceed the expected lag of a table.
const HISTORY: (usize, usize) = (400, 64);
/// How long after a fault a down report is acceptable.
const FAULT_GRACE: Duration = Duration::from_secs(60);
/// Largest difference at which two clocks agree. Beyond it, a node steps its clock forward.
pub(crate) const CLOCK_TOLERANCE_MICROS: i64 = 100_000;
/// Maximum error in a reported row age.
const AGE_ERROR: Duration = Duration::from_millis(100);
/// Time allowed for connected nodes to synchronise: several waves plus retransmissions.
const CLOCK_SYNC_GRACE: Duration = Duration::from_secs(10);
/// Maximum lead of the cluster clock over world time, as a drift ratio and a constant in
/// microseconds. It allows for oscillator drift and asymmetric latency.
const CLOCK_LEAD_MAX: (f64, i64) = (1e-3, 100_000);
/// Maximum backward adjustment of a clock in microseconds, per check and per second. This is twice
/// the protocol's slew rate at its shortest period.
const BACKWARD_SLEW_MAX: (i64, f64) = (10_000, 80_000.0);
/// The cluster clock's value when a cluster is created.
const INITIAL_CLOCK_MICROS: i64 = 1_000_000;
/// Maximum number of open links per node.
const LINKS_MAX: usize = 200;

impl HostTruth {
    /// Returns the `n`th published row, unless it has been evicted.
    fn row(&self, n: u64) -> Option<&PublishedRow> {
        self.rows
            .get(usize::try_from(n.checked_sub(self.evicted_rows)?).ok()?)
    }

    /// Returns the number that the next published row will get.
    fn next_row_number(&self) -> u64 {
        self.evicted_rows + self.rows.len() as u64
    }
}

impl Model {
    pub(crate) fn add_host(&mut self, nid: u64) {
        self.by_nid.insert(nid, self.truth.len());
        self.nids.push(nid);
        self.member_order.push(Vec::new());
        self.truth.push(HostTruth::default());
        self.observations.push(Vec::new());
    }

    pub(crate) fn hosts(&self) -> usize {
        self.truth.len()
    }

    /// Returns the host index for a short node ID.
    pub(crate) fn host(&self, nid: u64) -> usize {
        self.by_nid[&nid]
    }

    /// Like [`Self::host`] for entry `k` of `host`'s member table, but usually avoids the hash
    /// lookup because the table's order rarely changes.
    pub(crate) fn host_cached(&mut self, host: usize, k: usize, nid: u64) -> usize {
        let cached = self.member_order[host].get(k).map(|i| *i as usize);
        if let Some(i) = cached.filter(|i| self.nids[*i] == nid) {
            return i;
        }

        let found = self.host(nid);
        if self.nearest_tracked(host) == host {
            let member_order = &mut self.member_order[host];
            member_order.resize(member_order.len().max(k + 1), 0);
            member_order[k] = found as u32;
        }
        found
    }

    /// Returns the closest tracked observer at or below index `host`.
    pub(crate) fn nearest_tracked(&self, host: usize) -> usize {
        host / self.stride() * self.stride()
    }

    fn stride(&self) -> usize {
        if self.hosts() <= FULLY_TRACKED_HOSTS_MAX {
            1
        } else {
            self.hosts() / TRACKED_HOSTS
        }
    }

    /// Returns `host`'s last view of `member`, or `None` if `host` is not tracked.
    fn observation_mut(&mut self, host: usize, member: usize) -> Option<&mut Observation> {
        if self.nearest_tracked(host) != host {
            return None;
        }

        let host_count = self.hosts();
        let list = &mut self.observations[host];
        if list.len() <= member {
            list.resize(host_count, Observation::default());
        }
        Some(&mut list[member])
    }

    pub(crate) fn record_start(&mut self, now: Instant, host: usize) {
        self.observations[host].clear();
        let truth = &mut self.truth[host];
        truth.starts += 1;
        truth.running = true;
        truth.clock = None;
        truth.skewed_since = None;
        if truth.starts > 1 {
            self.record_fault(now, host);
        }
    }

    /// Records a fault on `host` that lasts until `at`.
    pub(crate) fn record_fault(&mut self, at: Instant, host: usize) {
        self.truth[host].fault_at = self.truth[host].fault_at.max(Some(at));
    }

    pub(crate) fn record_stop(&mut self, now: Instant, host: usize) {
        self.truth[host].running = false;
        self.record_fault(now, host);
    }

    pub(crate) fn record_leave(&mut self, host: usize, incarnation: u32) {
        self.left.insert((host, incarnation));
    }

    pub(crate) fn record_network(&mut self, now: Instant, network: &Network) {
        if network.is_severe() {
            self.severe_at = Some(now);
        }
        for host in network.rate_limited_hosts() {
            if let Some(truth) = self.truth.get_mut(host) {
                truth.fault_at = truth.fault_at.max(Some(now));
            }
        }
    }

    /// Records a published row and checks that its version was not used for different content.
    pub(crate) fn record_published(
        &mut self,
        at: Instant,
        host: usize,
        incarnation: u32,
        version: Version,
        row: Vitals,
        offset: i64,
    ) {
        let history = if self.hosts() <= FULLY_TRACKED_HOSTS_MAX {
            HISTORY.0
        } else {
            HISTORY.1
        };
        let truth = &mut self.truth[host];
        let duplicate = truth
            .rows
            .iter()
            .rev()
            .take(HISTORY.1)
            .find(|p| p.version == version && p.incarnation == incarnation);
        assert!(
            duplicate.is_none_or(|p| p.row == row),
            "host {host} published two different rows with {version:?}"
        );

        truth.rows.push_back(PublishedRow {
            version,
            incarnation,
            at,
            offset,
            row,
        });
        while truth.rows.len() > history {
            truth.evicted_rows += 1;
            let old = truth
                .rows
                .pop_front()
                .expect("the history is not empty")
                .version;
            if old.newer_than(truth.evicted_version) {
                truth.evicted_version = old;
            }
        }
    }

    /// Checks the content, age and ordering of the row that `host` holds for `member`.
    pub(crate) fn check_row(
        &mut self,
        now: Instant,
        host: usize,
        member: usize,
        observed: ObservedRow<'_>,
    ) {
        let truth = &self.truth[member];
        let mut row_number = self
            .observations
            .get(host)
            .and_then(|s| s.get(member))
            .map_or(0, |s| s.row_number);
        // Try the previously observed row first: it usually has not changed.
        let same =
            |p: &&PublishedRow| p.version == observed.version && p.row.codes() == observed.codes;
        // One datagram can trigger two publications, by stepping the clock and by carrying a
        // suspicion to refute. Both rows are sent, but the simulator only records the second.
        let superseded = |p: &&PublishedRow| {
            p.version.earlier(1) == observed.version && p.row.codes() == observed.codes
        };
        let published = truth.row(row_number).filter(same).or_else(|| {
            let mut search = |predicate: &dyn Fn(&&PublishedRow) -> bool| {
                row_number = truth.next_row_number();
                truth
                    .rows
                    .iter()
                    .rev()
                    .inspect(|_| row_number -= 1)
                    .find(predicate)
            };
            search(&same).or_else(|| search(&superseded))
        });

        let known = || {
            observed.version.newer_than(truth.evicted_version)
                || truth.rows.iter().any(|p| p.version == observed.version)
        };
        let incarnation = published.map_or(0, |p| p.incarnation);
        match published {
            Some(p) => {
                let clocks_agree = (observed.offset - p.offset).abs() <= CLOCK_TOLERANCE_MICROS / 2;
                let true_age = now - p.at;
                let age_correct = observed.age.abs_diff(true_age) <= AGE_ERROR;
                assert!(
                    !clocks_agree || age_correct,
                    "host {host} reports age {:?} for a row of host {member} that is {true_age:?} \
                     old",
                    observed.age
                );
            }
            None if known() => {
                let published: Vec<_> = truth
                    .rows
                    .iter()
                    .filter(|p| p.version == observed.version)
                    .collect();
                panic!(
                    "host {host} holds {observed:?} for host {member}, which published \
                     {published:?}"
                );
            }
            None => {}
        }

        if let Some(last) = self.observation_mut(host, member) {
            last.row_number = row_number;
            let before = std::mem::replace(&mut last.version, observed.version);
            let previous_incarnation = std::mem::replace(&mut last.row_incarnation, incarnation);
            // Versions from different incarnations may come from unrelated cluster clocks.
            let regressed = if incarnation == 0 || incarnation == previous_incarnation {
                before.newer_than(observed.version)
            } else {
                incarnation < previous_incarnation
            };
            assert!(
                !regressed,
                "host {host} regressed from {before:?} to {:?} for host {member} (incarnation \
                 {previous_incarnation} to {incarnation})",
                observed.version
            );
        }
    }

    /// Checks a state change that `host` reports for `member`.
    pub(crate) fn check_transition(
        &mut self,
        now: Instant,
        network: &Network,
        host: usize,
        member: usize,
        incarnation: u32,
        state: MemberState,
    ) {
        if let Some(last) = self.observation_mut(host, member) {
            let before = std::mem::replace(&mut last.incarnation, incarnation);
            assert!(
                before <= incarnation,
                "host {host} regressed from incarnation {before} to {incarnation} for host \
                 {member}"
            );
            let left = last.left_incarnation;
            if state == MemberState::Left {
                last.left_incarnation = incarnation;
            }
            let resurrected = state.is_live() && left == incarnation;
            assert!(
                !resurrected,
                "host {host} marked host {member} {state} after it left in incarnation \
                 {incarnation}"
            );
        }

        match state {
            MemberState::Off => panic!("only the roster lists a node as off"),
            MemberState::Left => {
                let did_leave = self.left.contains(&(member, incarnation));
                assert!(
                    did_leave,
                    "host {host} wrongly marked host {member} as left in incarnation {incarnation}"
                );
            }
            MemberState::Down => {
                self.record_network(now, network);
                let faults = [host, member].map(|i| self.truth[i].fault_at);
                let cause = faults
                    .into_iter()
                    .chain([self.severe_at])
                    .any(|at| recent(at, now, FAULT_GRACE));
                let excused = self.allow_false_positives || cause || !self.truth[member].running;
                assert!(
                    excused,
                    "host {host} marked healthy host {member} as down at {now:?}"
                );
            }
            MemberState::Alive | MemberState::Suspect | MemberState::Stale => {}
        }
    }

    /// Checks that a host's cluster clock has neither run ahead nor stepped back.
    pub(crate) fn check_clock(&mut self, now: Instant, host: usize, offset: i64) {
        let max_offset = INITIAL_CLOCK_MICROS
            + CLOCK_LEAD_MAX.1
            + (now.as_micros() as f64 * CLOCK_LEAD_MAX.0) as i64;
        assert!(
            offset <= max_offset,
            "host {host}'s cluster clock is {offset} us ahead; the limit is {max_offset} us"
        );

        if let Some((then, before)) = self.truth[host].clock.replace((now, offset)) {
            let max_slew =
                BACKWARD_SLEW_MAX.0 + ((now - then).as_secs_f64() * BACKWARD_SLEW_MAX.1) as i64;
            assert!(
                before - offset <= max_slew,
                "host {host}'s cluster clock jumped back by {} us",
                before - offset
            );
        }
    }

    /// Checks that a host's clock does not stay out of sync with its live members.
    pub(crate) fn check_agreement(&mut self, now: Instant, host: usize, skewed: bool) {
        let excused =
            recent(self.severe_at, now, CLOCK_SYNC_GRACE) || self.has_recent_fault(now, host);
        let truth = &mut self.truth[host];
        if !skewed || excused {
            truth.skewed_since = None;
            return;
        }

        let since = *truth.skewed_since.get_or_insert(now);
        assert!(
            now - since <= CLOCK_SYNC_GRACE,
            "host {host}'s clock has been out of sync with its peers for {:?}",
            now - since
        );
    }

    /// Returns `true` if a recent fault could explain clock skew on `host`.
    pub(crate) fn has_recent_fault(&self, now: Instant, host: usize) -> bool {
        recent(self.truth[host].fault_at, now, CLOCK_SYNC_GRACE)
    }

    pub(crate) fn check_links(&self, host: usize, open: usize) {
        assert!(open <= LINKS_MAX, "host {host} has {open} links");
    }
}

fn recent(at: Option<Instant>, now: Instant, within: Duration) -> bool {
    at.is_some_and(|at| now - at <= within)
}
