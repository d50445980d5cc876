//! Zones: groups of nodes that gossip internally and exchange rows through relays. Like the zones
//! of Astrolabe (van Renesse et al., 2003), each has representatives and publishes a summary.
//!
//! A node knows every member of its own zone, and the members that other zones export. Up to
//! [`crate::Config::members_full`] nodes, zones export all members. Above that, exports are
//! *partial*: the relays, the best nodes and a summary.
//!
//! The relays are the members with the lowest hashes, so failover needs no election. Zones form
//! rings as nodes do, and on each ring one relay links to the neighbouring zones. *Thinning*
//! forwards only every nth row over these links to fit the budget.

use crate::config::consts;
use crate::ids::{Handle, LOCAL, LOCAL_ZONE, ZoneIndex};
use crate::members::{Member, Members};
use crate::rng::mix;
use crate::time::{ClusterTime, Version, ticks};
use fnv::FnvHasher;
use peermon_model::limits::{RELAYS, ZONES_MAX};
use peermon_model::{Instant, NodeId, ZoneEntry, ZoneName, ZoneSummary};
use std::hash::Hasher;
use std::time::Duration;

#[derive(Debug)]
struct Zone {
    name: ZoneName,
    /// Hash of the name, which determines the zone's ring positions.
    hash: u64,
    /// Number of known live members.
    up: usize,
    /// The members with the lowest hashes, in ascending order.
    relays: Vec<(u64, Handle)>,
    /// The newest row version of any member.
    newest: Version,
    last_heard: Instant,
    stale: bool,
    /// When the zone last became stale or recovered.
    changed_at: Option<Instant>,
    /// The zone's latest summary and its version.
    summary: Option<(Version, ZoneSummary)>,
    /// Time of the next reconnection attempt while the zone is stale.
    reconnect_at: Instant,
    /// Number of rows received since `rows_since`.
    rows: u32,
    rows_since: Instant,
    /// Observed number of waves between two rows of one member.
    waves_per_row: u32,
}

/// Minimum number of waves over which a zone's row rate is estimated.
const ESTIMATE_WAVES_MIN: u32 = 4;
/// Periods before a zone's removal in which its rows are not requested, because peers may remove it
/// slightly earlier.
pub(crate) const REMOVAL_QUIET_PERIODS: u32 = 10;
/// Biases the estimated row interval upwards. An underestimate causes requests for rows that no
/// peer has.
const ROUND_UP_BIAS: f64 = 0.85;
/// Minimum number of rows per estimate, so that a single loss does not distort it.
const ESTIMATE_ROWS_MIN: usize = 12;
/// The thinning factor doubles when remote rows exceed this fraction of their budget.
const THIN_MORE_RATIO: f64 = 1.1;
/// The thinning factor halves when the result stays below this fraction.
const THIN_LESS_RATIO: f64 = 0.9;

/// All known zones, starting with the local one.
#[derive(Debug)]
pub(crate) struct Zones {
    list: Vec<Zone>,
    /// One in this many rows of each member is forwarded to other zones.
    thinning: u32,
    thinning_decided: bool,
    /// Whether the cluster is too large to export every member.
    partial: bool,
    /// Whether the table has matched a neighbour's, or the wait has timed out. Until then,
    /// `partial` may be based on an incomplete table.
    synced: bool,
    created_at: Instant,
    /// The sorted handles of the exported members. Set only on relays with partial exports.
    exported: Option<Vec<Handle>>,
}

impl Zone {
    fn new(name: ZoneName, now: Instant) -> Self {
        // All nodes must compute the same value.
        let mut hasher = FnvHasher::default();
        hasher.write(name.as_str().as_bytes());
        Zone {
            name,
            hash: hasher.finish(),
            up: 0,
            relays: Vec::new(),
            newest: Version::NONE,
            last_heard: now,
            stale: false,
            changed_at: None,
            summary: None,
            reconnect_at: now,
            rows: 0,
            rows_since: now,
            waves_per_row: 1,
        }
    }

    /// Counts a received row, or returns `true` if there are enough to update the estimate.
    ///
    /// The rate must be measured because intermediate zones choose their own thinning.
    fn count_row(&mut self, wave_start: Instant, period: Duration) -> bool {
        if self.rows == 0 {
            self.rows_since = wave_start;
        }
        let elapsed = self.waves_counted(wave_start, period);
        if elapsed >= ESTIMATE_WAVES_MIN
            && (self.rows as usize >= self.up.max(ESTIMATE_ROWS_MIN)
                || elapsed >= consts::THINNING_MAX)
        {
            return true;
        }
        self.rows += 1;
        false
    }

    /// Returns the number of complete waves since counting started.
    fn waves_counted(&self, wave_start: Instant, period: Duration) -> u32 {
        ((wave_start - self.rows_since).as_secs_f64() / period.as_secs_f64()).round() as u32
    }

    /// Estimates `waves_per_row` from the rows of `origins` distinct members, and restarts the
    /// count.
    fn update_estimate(&mut self, wave_start: Instant, period: Duration, origins: usize) {
        let waves_per_row = f64::from(self.waves_counted(wave_start, period)) * origins as f64
            / f64::from(self.rows);
        self.waves_per_row = 1
            << ((waves_per_row.max(1.0).log2() + ROUND_UP_BIAS).floor() as u32)
                .min(consts::THINNING_MAX.ilog2());
        self.rows = 1;
        self.rows_since = wave_start;
    }

    fn consider_relay(&mut self, nid: u64, handle: Handle) {
        let key = (mix(nid ^ 0x7a6f_6e65), handle);
        let position = self.relays.partition_point(|r| *r < key);
        if position < RELAYS {
            self.relays.insert(position, key);
            self.relays.truncate(RELAYS);
        }
    }

    /// Returns the zone's relay for a ring. In a small zone, one node serves several rings.
    fn relay(&self, ring: usize) -> Option<Handle> {
        Some(self.relays.get(ring % self.relays.len().max(1))?.1)
    }

    fn size(&self) -> usize {
        self.up.max(self.summary.map_or(0, |s| s.1.up as usize))
    }
}

impl Zones {
    pub(crate) fn new(local: ZoneName, now: Instant) -> Self {
        Zones {
            list: vec![Zone::new(local, now)],
            thinning: 1,
            thinning_decided: false,
            partial: false,
            synced: false,
            created_at: now,
            exported: None,
        }
    }

    /// Returns a zone's index, adding the zone if necessary, or `None` if the list is full.
    pub(crate) fn index(&mut self, name: &ZoneName, now: Instant) -> Option<ZoneIndex> {
        let position = self.list.iter().position(|z| z.name == *name).or_else(|| {
            if self.list.len() >= ZONES_MAX {
                return None;
            }
            self.list.push(Zone::new(name.clone(), now));
            Some(self.list.len() - 1)
        })?;
        Some(ZoneIndex(position as u16))
    }

    /// Adds a member that has come up.
    pub(crate) fn insert(&mut self, zone_id: ZoneIndex, nid: u64, handle: Handle, now: Instant) {
        let zone = &mut self.list[usize::from(zone_id)];
        if zone.up == 0 {
            // Time spent empty does not count towards staleness.
            zone.last_heard = now;
            zone.newest = Version::NONE;
        }
        zone.up += 1;
        zone.consider_relay(nid, handle);
    }

    /// Removes a member. `up` lists the zone's remaining live members.
    pub(crate) fn remove(
        &mut self,
        zone_id: ZoneIndex,
        handle: Handle,
        up: impl Iterator<Item = (u64, Handle)>,
    ) {
        let zone = &mut self.list[usize::from(zone_id)];
        zone.up = zone.up.saturating_sub(1);
        if zone.relays.iter().any(|r| r.1 == handle) {
            zone.relays.clear();
            up.for_each(|(nid, h)| zone.consider_relay(nid, h));
        }
    }

    /// Excludes a local pause from staleness and rate estimates.
    pub(crate) fn handle_local_pause(&mut self, now: Instant, pause: Duration) {
        for zone in &mut self.list {
            zone.last_heard = (zone.last_heard + pause).min(now);
            zone.rows = 0;
        }
    }

    /// Discards versions that a large clock step has made incomparable.
    pub(crate) fn reset_versions(&mut self) {
        for zone in &mut self.list {
            zone.newest = Version::NONE;
            zone.summary = None;
        }
    }

    /// Returns the number of live members in other zones.
    pub(crate) fn remote_members(&self) -> usize {
        self.list[1..].iter().map(|z| z.up).sum()
    }

    /// Records that the table matches that of a neighbour in the local zone.
    pub(crate) fn mark_synced(&mut self, partial: bool) {
        self.synced = true;
        self.partial = partial;
    }

    pub(crate) fn thinning(&self) -> u32 {
        self.thinning
    }

    pub(crate) fn is_stale(&self, zone_id: ZoneIndex) -> bool {
        self.list[usize::from(zone_id)].stale
    }

    /// Returns when the zone last became stale or recovered.
    pub(crate) fn changed_at(&self, zone_id: ZoneIndex) -> Option<Instant> {
        self.list[usize::from(zone_id)].changed_at
    }

    /// Returns whether the zone is remote, has live members and is not stale.
    pub(crate) fn is_reachable(&self, zone_id: ZoneIndex) -> bool {
        let zone = &self.list[usize::from(zone_id)];
        zone_id != LOCAL_ZONE && zone.up > 0 && !zone.stale
    }

    /// Returns whether exports are partial.
    ///
    /// This uses only data that all nodes share. A zone that disagreed would declare unexported
    /// members down.
    pub(crate) fn is_partial(&self, members_full: usize) -> bool {
        self.list.len() > 1 && self.list.iter().map(Zone::size).sum::<usize>() > members_full
    }

    /// Returns the member's position among its zone's relays, if it is one.
    pub(crate) fn relay_index(&self, zone_id: ZoneIndex, handle: Handle) -> Option<usize> {
        let mut relays = self.list[usize::from(zone_id)].relays.iter();
        relays.position(|r| r.1 == handle)
    }

    /// Returns whether a member is visible to other zones.
    pub(crate) fn is_exported(&self, zone_id: ZoneIndex, handle: Handle) -> bool {
        let is_selected = |z: &Zones| match &z.exported {
            Some(handles) => handles.binary_search(&handle).is_ok(),
            // A non-relay has no export list, but can still be the seed of a node in another zone.
            None => z.synced && !z.partial,
        };
        zone_id != LOCAL_ZONE || is_selected(self) || self.relay_index(LOCAL_ZONE, handle).is_some()
    }

    /// Returns the remote relays that this node links to. Empty unless it is a relay itself.
    pub(crate) fn remote_neighbours(&self) -> Vec<Handle> {
        let mut found = Vec::new();
        let is_linked = |z: &&Zone| !z.relays.is_empty() && !z.stale;
        let mut zones: Vec<&Zone> = self.list.iter().filter(is_linked).collect();
        if zones.len() < 2 || self.relay_index(LOCAL_ZONE, LOCAL).is_none() {
            return found;
        }

        let local = &self.list[usize::from(LOCAL_ZONE)];
        for ring in (0..RELAYS).filter(|ring| local.relay(*ring) == Some(LOCAL)) {
            let ring_position = |z: &Zone| mix(z.hash ^ mix(ring as u64 + 77));
            zones.sort_unstable_by_key(|z| (ring_position(z), z.hash));
            let Some(position) = zones.iter().position(|z| z.name == local.name) else {
                return found;
            };
            for distance in [1, zones.len() - 1] {
                let relay = zones[(position + distance) % zones.len()].relay(ring);
                found.extend(relay.filter(|relay| !found.contains(relay)));
            }
        }
        found
    }

    /// Gives a zone an index that `used` does not list, if there is one.
    pub(crate) fn reuse_index(
        &mut self,
        name: &ZoneName,
        now: Instant,
        used: impl Iterator<Item = ZoneIndex>,
    ) -> Option<ZoneIndex> {
        let mut free = vec![true; self.list.len()];
        used.for_each(|zone_id| free[usize::from(zone_id)] = false);
        let zone_id = free.iter().position(|f| *f)?;
        self.list[zone_id] = Zone::new(name.clone(), now);
        Some(ZoneIndex(zone_id as u16))
    }

    /// Returns the indices of all other zones.
    pub(crate) fn remote(&self) -> impl Iterator<Item = ZoneIndex> + use<> {
        (1..self.list.len() as u16).map(ZoneIndex)
    }

    pub(crate) fn has_remote(&self) -> bool {
        self.list.len() > 1
    }

    pub(crate) fn name(&self, zone_id: ZoneIndex) -> &ZoneName {
        &self.list[usize::from(zone_id)].name
    }

    pub(crate) fn local_relays(&self) -> impl Iterator<Item = Handle> {
        self.list[usize::from(LOCAL_ZONE)]
            .relays
            .iter()
            .map(|r| r.1)
    }

    /// Returns the expected interval between rows of a zone's members.
    pub(crate) fn period(&self, zone_id: ZoneIndex, period: Duration) -> Duration {
        match zone_id {
            LOCAL_ZONE => period,
            _ => {
                period
                    * self
                        .thinning
                        .max(self.list[usize::from(zone_id)].waves_per_row)
            }
        }
    }

    /// Returns the time without rows after which a zone is stale.
    pub(crate) fn timeout(&self, zone_id: ZoneIndex, period: Duration) -> Duration {
        3 * self.period(zone_id, period) + Duration::from_secs(1)
    }

    /// Returns the waves since thinning last selected a member's row, or `None` if all of its rows
    /// pass, as the first relay's do. The phase depends on the nid, to spread the load.
    pub(crate) fn waves_since_export(
        &self,
        handle: Handle,
        member: &Member,
        period: Duration,
    ) -> Option<u32> {
        (self.thinning > 1 && self.relay_index(member.zone(), handle) != Some(0)).then(|| {
            let wave = u64::from(member.version().0 / ticks(period).max(1));
            (wave.wrapping_add(mix(member.nid())) % u64::from(self.thinning)) as u32
        })
    }

    /// Chooses a thinning factor that limits remote rows to half the budget. Uses no local
    /// measurements, so that all nodes agree.
    pub(crate) fn decide_thinning(&mut self, budget: Option<f64>, period: Duration) {
        let Some(budget) = budget else {
            self.thinning = 1;
            return;
        };

        let unthinned = self.remote_members() as f64 * consts::ROW_BYTES / period.as_secs_f64();
        let previous = self.thinning_decided.then_some(self.thinning);
        self.thinning = thinning_factor(previous, unthinned, budget / 2.0);
        self.thinning_decided = true;
    }

    /// Updates a remote zone's rate estimate after a new row.
    pub(crate) fn count_row(
        &mut self,
        zone_id: ZoneIndex,
        wave_start: Instant,
        period: Duration,
        members: &Members,
    ) {
        let zone = &mut self.list[usize::from(zone_id)];
        if !zone.stale && zone.count_row(wave_start, period) {
            let is_origin = |m: &&Member| m.zone() == zone_id && m.last_heard() >= zone.rows_since;
            let origins = members.up().filter(is_origin).count();
            zone.update_estimate(wave_start, period, origins);
        }
    }

    /// Records a remote zone's row, and returns whether the zone has recovered from being stale.
    pub(crate) fn on_row(
        &mut self,
        now: Instant,
        zone_id: ZoneIndex,
        version: Version,
        fresh: bool,
    ) -> bool {
        let zone = &mut self.list[usize::from(zone_id)];
        if !version.newer_than(zone.newest) {
            return false;
        }
        zone.newest = version;
        if fresh {
            zone.last_heard = now;
        }
        let recovered = fresh && std::mem::take(&mut zone.stale);
        if recovered {
            zone.changed_at = Some(now);
            zone.rows = 0;
            // The zone may just be slower than estimated, and would otherwise become stale again.
            zone.waves_per_row = (zone.waves_per_row * 2).min(consts::THINNING_MAX);
        }
        recovered
    }

    /// Decides whether exports are partial.
    pub(crate) fn update_partial(&mut self, now: Instant, members_full: usize) {
        self.partial = self.is_partial(members_full);
        self.synced |= now - self.created_at > consts::ZONE_SYNC_TIMEOUT;
    }

    /// Returns whether a zone has just become stale.
    pub(crate) fn detect_stale(
        &mut self,
        now: Instant,
        zone_id: ZoneIndex,
        period: Duration,
    ) -> bool {
        let timeout = self.timeout(zone_id, period);
        let zone = &mut self.list[usize::from(zone_id)];
        let is_silent = now - zone.last_heard > timeout;
        if zone.up == 0 {
            // Exclude time spent empty from the rate estimate.
            zone.rows = 0;
            // All members have left or changed zone.
            zone.summary.take_if(|_| is_silent);
        }
        let became_stale = zone.up > 0 && !zone.stale && is_silent;
        if became_stale {
            zone.stale = true;
            zone.changed_at = Some(now);
            zone.reconnect_at = now;
        }
        became_stale
    }

    /// Returns the time since a stale zone's newest row. Using the row's version makes all nodes
    /// remove the zone at the same time.
    pub(crate) fn silence(
        &self,
        now: Instant,
        time: ClusterTime,
        zone_id: ZoneIndex,
    ) -> Option<Duration> {
        let zone = &self.list[usize::from(zone_id)];
        zone.stale.then(|| match zone.newest {
            Version::NONE => now - zone.last_heard,
            newest => newest.age(time),
        })
    }

    /// Returns whether a reconnection attempt is due, and if so schedules the next one.
    pub(crate) fn take_reconnect(&mut self, now: Instant, zone_id: ZoneIndex) -> bool {
        let zone = &mut self.list[usize::from(zone_id)];
        let is_due = zone.reconnect_at <= now;
        if is_due {
            let delay = (now - zone.last_heard) / 4;
            zone.reconnect_at = now + delay.clamp(consts::RECONNECT_MIN, consts::RECONNECT_MAX);
        }
        is_due
    }

    /// Resets a zone whose members have been removed.
    pub(crate) fn reset(&mut self, now: Instant, zone_id: ZoneIndex) {
        let zone = &mut self.list[usize::from(zone_id)];
        zone.stale = false;
        zone.summary = None;
        zone.newest = Version::NONE;
        zone.last_heard = now;
    }

    /// Returns whether a remote member's rows have stopped while its zone is still active.
    pub(crate) fn has_timed_out(&self, now: Instant, member: &Member, period: Duration) -> bool {
        let zone = &self.list[usize::from(member.zone())];
        let period = self
            .period(member.zone(), period)
            .max(member.record().period);
        let timeout = consts::SILENCE_PERIODS * period + Duration::from_secs(1);
        let behind = member.version() == Version::NONE
            || zone.newest.ticks_since(member.version()) > ticks(timeout) as i32;
        member.is_up() && !zone.stale && behind && now - member.last_heard() > timeout
    }

    pub(crate) fn exports(&self) -> Option<&[Handle]> {
        self.exported.as_deref()
    }

    /// Replaces the export list, and returns the members that other zones may not know yet.
    pub(crate) fn set_exports(&mut self, ids: Option<&[NodeId]>, members: &Members) -> Vec<Handle> {
        let new = ids.map(|ids| {
            let handles = ids.iter().filter_map(|id| members.handle(id.nid()));
            let mut list: Vec<Handle> = handles.collect();
            list.sort_unstable();
            list
        });
        let Some(old) = std::mem::replace(&mut self.exported, new) else {
            return Vec::new();
        };
        let Some(mut added) = self.exported.clone() else {
            let up = members
                .iter()
                .filter(|(_, m)| m.zone() == LOCAL_ZONE && m.is_up());
            return up.map(|(h, _)| h).collect();
        };
        added.retain(|h| old.binary_search(h).is_err());
        added
    }

    /// Stores a member's zone summary if it is newer than the current one.
    pub(crate) fn apply_summary(
        &mut self,
        member: &mut Member,
        version: Version,
        summary: ZoneSummary,
    ) {
        if member.summary().is_some_and(|s| !version.newer_than(s.0)) {
            return;
        }
        member.set_summary(version, summary);
        let zone = &mut self.list[usize::from(member.zone())];
        if zone.summary.is_none_or(|s| version.newer_than(s.0)) {
            zone.summary = Some((version, summary));
        }
    }

    /// Returns the zones for a snapshot: the local zone, then the others by name.
    pub(crate) fn entries(
        &self,
        clock: ClusterTime,
        period: Duration,
        partial: bool,
        members: &Members,
    ) -> Vec<ZoneEntry> {
        let local_version = members.at(LOCAL).version();
        let entry = |(zone_id, z): (ZoneIndex, &Zone)| {
            let is_local = zone_id == LOCAL_ZONE;
            let newest = if is_local { local_version } else { z.newest };
            let relays = z.relays.iter().filter_map(|r| members.get(r.1));
            ZoneEntry {
                name: z.name.clone(),
                is_local,
                stale: z.stale,
                age: (newest != Version::NONE).then(|| newest.age(clock)),
                period: self.period(zone_id, period),
                partial: partial && !is_local,
                relays: relays.map(|m| m.record().id).collect(),
                summary: z.summary.map(|s| s.1),
            }
        };
        let all = (0..)
            .map(ZoneIndex)
            .zip(&self.list)
            .filter(|(i, z)| *i == LOCAL_ZONE || z.up > 0 || z.summary.is_some());
        let mut entries: Vec<ZoneEntry> = all.map(entry).collect();
        entries.sort_by(|a, b| (!a.is_local, &a.name).cmp(&(!b.is_local, &b.name)));
        entries
    }
}

/// Returns the thinning factor that fits `bytes` per second into `budget`, with hysteresis around
/// `previous`.
fn thinning_factor(previous: Option<u32>, bytes: f64, budget: f64) -> u32 {
    let fits = |thinning: u32, ratio: f64| bytes / f64::from(thinning) <= ratio * budget;
    match previous {
        None => (0..=consts::THINNING_MAX.ilog2())
            .map(|k| 1 << k)
            .find(|thinning| fits(*thinning, 1.0))
            .unwrap_or(consts::THINNING_MAX),
        Some(thinning) if !fits(thinning, THIN_MORE_RATIO) => {
            (thinning * 2).min(consts::THINNING_MAX)
        }
        Some(thinning) if thinning > 1 && fits(thinning / 2, THIN_LESS_RATIO) => thinning / 2,
        Some(thinning) => thinning,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thinning_factor_has_hysteresis() {
        for (previous, bytes, thinning) in [
            (None, 90.0, 1),
            (None, 101.0, 2),
            (None, 1e9, consts::THINNING_MAX),
            (Some(1), 105.0, 1),
            (Some(1), 111.0, 2),
            (Some(2), 95.0, 2),
            (Some(2), 89.0, 1),
            (Some(consts::THINNING_MAX), 1e9, consts::THINNING_MAX),
        ] {
            assert_eq!(
                thinning_factor(previous, bytes, 100.0),
                thinning,
                "{previous:?}, {bytes} bytes of 100"
            );
        }
    }

    #[test]
    fn row_interval_estimate_rounds_up() {
        let period = Duration::from_secs(1);
        // Rows from 100 members in 8 waves. The last case is unthinned with a little loss.
        for (rows, waves_per_row) in [(800, 1), (600, 2), (400, 2), (290, 4), (200, 4), (780, 1)] {
            let mut zone = Zone::new(ZoneName::default(), Instant::ZERO);
            zone.rows = rows;
            zone.update_estimate(Instant::ZERO + 8 * period, period, 100);
            assert_eq!(zone.waves_per_row, waves_per_row, "{rows} rows");
        }
    }
}
