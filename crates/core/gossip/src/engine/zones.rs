//! Zones: groups of nodes that gossip internally and exchange rows through relays.
//!
//! A node knows every member of its own zone, and the members that other zones export. Up to
//! [`crate::Config::members_full`] nodes, zones export all members. Above that, exports are
//! *partial*: the relays, the best nodes and a summary.
//!
//! The relays are the members with the lowest hashes, so failover needs no election. Zones form
//! rings as nodes do, and on each ring one relay links to the neighbouring zones. *Thinning*
//! forwards only every nth row over these links to fit the budget.

use super::link::Link;
use super::members::{Handle, LOCAL, Member};
use super::{Engine, Event, Version, consts};
use crate::rng::mix;
use crate::time::ticks;
use crate::wire::packet::{HandleDeltas, Kind, read_summary};
use crate::wire::{Malformed, Reader};
use peermon_model::limits::{RELAYS, ZONES_MAX};
use peermon_model::{Instant, MemberState, ZoneEntry, ZoneName, ZoneSummary};
use std::time::Duration;

/// An index into the local list of zones.
pub(crate) type ZoneIndex = u16;
/// The index of the local node's zone.
pub(crate) const LOCAL_ZONE: ZoneIndex = 0;

#[derive(Debug)]
pub(crate) struct Zone {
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
const REMOVAL_QUIET_PERIODS: u32 = 10;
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

fn relay_rank(nid: u64) -> u64 {
    mix(nid ^ 0x7a6f_6e65)
}

impl Zone {
    fn new(name: ZoneName, now: Instant) -> Self {
        // FNV-1a. All nodes must compute the same value.
        let hash = name
            .as_str()
            .bytes()
            .fold(0xcbf2_9ce4_8422_2325, |h: u64, b| {
                (h ^ u64::from(b)).wrapping_mul(0x100_0000_01b3)
            });
        Zone {
            name,
            hash,
            up: 0,
            relays: Vec::new(),
            newest: Version::NONE,
            last_heard: now,
            stale: false,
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
        (self.rows, self.rows_since) = (1, wave_start);
    }

    fn consider_relay(&mut self, nid: u64, handle: Handle) {
        let key = (relay_rank(nid), handle);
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
    pub(super) fn new(local: ZoneName, now: Instant) -> Self {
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
    pub(super) fn index(&mut self, name: &ZoneName, now: Instant) -> Option<ZoneIndex> {
        let position = self.list.iter().position(|z| z.name == *name).or_else(|| {
            if self.list.len() >= ZONES_MAX {
                return None;
            }
            self.list.push(Zone::new(name.clone(), now));
            Some(self.list.len() - 1)
        })?;
        Some(position as ZoneIndex)
    }

    /// Adds a member that has come up.
    pub(super) fn insert(&mut self, zone_id: ZoneIndex, nid: u64, handle: Handle, now: Instant) {
        let zone = &mut self.list[zone_id as usize];
        if zone.up == 0 {
            // Time spent empty does not count towards staleness.
            (zone.last_heard, zone.newest) = (now, Version::NONE);
        }
        zone.up += 1;
        zone.consider_relay(nid, handle);
    }

    /// Removes a member. `up` lists the zone's remaining live members.
    pub(super) fn remove(
        &mut self,
        zone_id: ZoneIndex,
        handle: Handle,
        up: impl Iterator<Item = (u64, Handle)>,
    ) {
        let zone = &mut self.list[zone_id as usize];
        zone.up = zone.up.saturating_sub(1);
        if zone.relays.iter().any(|r| r.1 == handle) {
            zone.relays.clear();
            up.for_each(|(nid, h)| zone.consider_relay(nid, h));
        }
    }

    /// Excludes a local pause from staleness and rate estimates.
    pub(super) fn handle_local_pause(&mut self, now: Instant, pause: Duration) {
        for zone in &mut self.list {
            zone.last_heard = (zone.last_heard + pause).min(now);
            zone.rows = 0;
        }
    }

    /// Discards versions that a large clock step has made incomparable.
    pub(super) fn reset_versions(&mut self) {
        for zone in &mut self.list {
            (zone.newest, zone.summary) = (Version::NONE, None);
        }
    }

    /// Returns the number of live members in other zones.
    pub(super) fn remote_members(&self) -> usize {
        self.list[1..].iter().map(|z| z.up).sum()
    }

    /// Records that the table matches that of a neighbour in the local zone.
    pub(super) fn mark_synced(&mut self, partial: bool) {
        (self.synced, self.partial) = (true, partial);
    }

    pub(super) fn thinning(&self) -> u32 {
        self.thinning
    }

    pub(super) fn is_stale(&self, zone_id: ZoneIndex) -> bool {
        self.list[zone_id as usize].stale
    }

    /// Returns whether the zone is remote, has live members and is not stale.
    pub(super) fn is_reachable(&self, zone_id: ZoneIndex) -> bool {
        let zone = &self.list[zone_id as usize];
        zone_id != LOCAL_ZONE && zone.up > 0 && !zone.stale
    }

    /// Returns whether exports are partial.
    ///
    /// This uses only data that all nodes share. A zone that disagreed would declare unexported
    /// members down.
    pub(super) fn is_partial(&self, members_full: usize) -> bool {
        self.list.len() > 1 && self.list.iter().map(Zone::size).sum::<usize>() > members_full
    }

    /// Returns the member's position among its zone's relays, if it is one.
    fn relay_index(&self, zone_id: ZoneIndex, handle: Handle) -> Option<usize> {
        self.list[zone_id as usize]
            .relays
            .iter()
            .position(|r| r.1 == handle)
    }

    /// Returns whether a member is visible to other zones.
    pub(super) fn is_exported(&self, zone_id: ZoneIndex, handle: Handle) -> bool {
        let is_selected = |z: &Zones| match &z.exported {
            Some(handles) => handles.binary_search(&handle).is_ok(),
            // A non-relay has no export list, but can still be the seed of a node in another zone.
            None => z.synced && !z.partial,
        };
        zone_id != LOCAL_ZONE || is_selected(self) || self.relay_index(LOCAL_ZONE, handle).is_some()
    }

    /// Returns the remote relays that this node links to. Empty unless it is a relay itself.
    pub(super) fn remote_neighbours(&self) -> Vec<Handle> {
        let mut found = Vec::new();
        let mut zones: Vec<&Zone> = self
            .list
            .iter()
            .filter(|z| !z.relays.is_empty() && !z.stale)
            .collect();
        if zones.len() < 2 || self.relay_index(LOCAL_ZONE, LOCAL).is_none() {
            return found;
        }

        let local = &self.list[LOCAL_ZONE as usize];
        for ring in 0..RELAYS {
            if local.relay(ring) != Some(LOCAL) {
                continue;
            }
            let ring_position = |z: &Zone| mix(z.hash ^ mix(ring as u64 + 77));
            zones.sort_unstable_by_key(|z| (ring_position(z), z.hash));
            let Some(position) = zones.iter().position(|z| z.name == local.name) else {
                return found;
            };
            for zone_id in [
                zones[(position + 1) % zones.len()],
                zones[(position + zones.len() - 1) % zones.len()],
            ] {
                if let Some(handle) = zone_id.relay(ring)
                    && !found.contains(&handle)
                {
                    found.push(handle);
                }
            }
        }
        found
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

impl Engine {
    /// Returns whether any remote zone is known.
    pub(super) fn has_zones(&self) -> bool {
        self.zones.list.len() > 1
    }

    /// Returns a zone's index, allocating one if necessary, or `None` if all are in use.
    pub(super) fn zone_index(&mut self, name: &ZoneName, now: Instant) -> Option<ZoneIndex> {
        if let Some(zone_id) = self.zones.index(name, now) {
            return Some(zone_id);
        }

        // Reuse the index of a zone without members or links.
        let mut free = vec![true; self.zones.list.len()];
        free[LOCAL_ZONE as usize] = false;
        self.members
            .iter()
            .for_each(|(_, m)| free[m.zone as usize] = false);
        self.links
            .iter()
            .flatten()
            .for_each(|l| free[l.zone as usize] = false);
        let zone_id = free.iter().position(|f| *f)?;
        self.zones.list[zone_id] = Zone::new(name.clone(), now);
        self.contacts.forget_zone(zone_id as ZoneIndex);
        Some(zone_id as ZoneIndex)
    }

    /// Returns the mean clock offset towards the local relays, and a relay's correction towards
    /// other zones, in microseconds.
    ///
    /// Three relays barely affect the mean of a large zone, so members give extra weight to the
    /// links that deliver the relays' rows.
    pub(super) fn zone_clock_offsets(&self, recent: Instant) -> (Option<i64>, i64) {
        if !self.has_zones() {
            return (None, 0);
        }

        let mean = |offsets: Vec<i64>| {
            (!offsets.is_empty()).then(|| offsets.iter().sum::<i64>() / offsets.len() as i64)
        };
        let offset = |l: &Link| {
            if l.last_heard >= recent {
                l.offset()
            } else {
                None
            }
        };
        let relays = self.zones.list[LOCAL_ZONE as usize]
            .relays
            .iter()
            .filter(|r| r.1 != LOCAL);
        let parents = relays.map(|r| self.members.at(r.1).parent as usize);
        let inside = mean(
            parents
                .filter_map(|l| offset(self.links.get(l)?.as_ref()?))
                .collect(),
        );

        let inter_zone = self
            .links
            .iter()
            .flatten()
            .filter(|l| l.is_inter_zone() && l.member.is_some() && self.is_relay());
        let across = mean(inter_zone.filter_map(offset).collect());
        (
            inside,
            across.unwrap_or(0) / consts::CLOCK_INTER_ZONE_DIVISOR,
        )
    }

    /// Returns the expected interval between rows of a zone's members.
    pub(super) fn zone_period(&self, zone_id: ZoneIndex) -> Duration {
        if zone_id == LOCAL_ZONE {
            self.period()
        } else {
            self.period()
                * self
                    .zones
                    .thinning
                    .max(self.zones.list[zone_id as usize].waves_per_row)
        }
    }

    /// Returns whether thinning selects this row. The first relay's rows always pass.
    pub(super) fn passes_thinning(
        &self,
        member: &Member,
        handle: Handle,
        version: Version,
    ) -> bool {
        let thinning = self.zones.thinning;
        thinning == 1
            || self.zones.relay_index(member.zone, handle) == Some(0)
            || self.waves_since_export(member.nid(), version) == 0
    }

    /// Returns the waves since thinning last selected this member. The phase depends on the nid, to
    /// spread the load.
    fn waves_since_export(&self, nid: u64, version: Version) -> u32 {
        let wave = version.0 / ticks(self.period()).max(1);
        (u64::from(wave).wrapping_add(mix(nid)) % u64::from(self.zones.thinning)) as u32
    }

    /// Returns whether a peer with `peer_version` should get `version`, allowing for thinning.
    pub(super) fn is_due(
        &self,
        link: &Link,
        handle: Handle,
        peer_version: Version,
        version: Version,
    ) -> bool {
        if peer_version == Version::NONE || !link.is_inter_zone() || self.zones.thinning == 1 {
            return true;
        }
        let member = self.members.at(handle);
        let since = self.waves_since_export(member.nid(), version) * ticks(self.period());
        self.zones.relay_index(member.zone, handle) == Some(0)
            || version.ticks_since(peer_version) > since as i32
    }

    /// Returns whether a member's record and rows may be sent on a link.
    pub(super) fn is_visible_to(&self, link: &Link, handle: Handle) -> bool {
        // A peer always needs the local record.
        if !link.is_inter_zone() || handle == LOCAL {
            return true;
        }
        let Some(member) = self.members.get(handle) else {
            return false;
        };
        // Members are sent back into their own zone only to bootstrap a joining node.
        if member.zone == link.zone {
            link.is_bootstrap()
        } else {
            self.zones.is_exported(member.zone, handle)
        }
    }

    /// Returns whether a member may be introduced to a peer.
    ///
    /// With partial exports, a remote member needs a fresh row. Otherwise neighbours would keep
    /// reintroducing members that are no longer exported.
    pub(super) fn is_current(&self, member: &Member, now: Instant) -> bool {
        member.zone == LOCAL_ZONE || !self.is_partial() || self.is_fresh(member, now)
    }

    /// Updates a remote zone's rate estimate and staleness after a new row.
    pub(super) fn on_remote_row(&mut self, now: Instant, zone_id: ZoneIndex, version: Version) {
        let fresh = version.age(self.clock.at(now))
            < 3 * self.zone_period(zone_id) + Duration::from_secs(1);
        let (period, wave_start) = (self.period(), self.wave_start(now));
        let zone = &mut self.zones.list[zone_id as usize];
        if !zone.stale && zone.count_row(wave_start, period) {
            let since = zone.rows_since;
            let origins = self
                .members
                .iter()
                .filter(|(_, m)| m.zone == zone_id && m.is_up() && m.last_heard >= since)
                .count();
            self.zones.list[zone_id as usize].update_estimate(wave_start, period, origins);
        }

        let zone = &mut self.zones.list[zone_id as usize];
        if !version.newer_than(zone.newest) {
            return;
        }
        zone.newest = version;
        if fresh {
            zone.last_heard = now;
            if std::mem::take(&mut zone.stale) {
                zone.rows = 0;
                // The zone may just be slower than estimated, and would otherwise become stale
                // again.
                zone.waves_per_row = (zone.waves_per_row * 2).min(consts::THINNING_MAX);
                let name = zone.name.clone();
                self.events.push_back(Event::Zone { name, stale: false });
                // Give the other members' rows time to arrive.
                self.members
                    .iter_mut()
                    .filter(|(_, m)| m.zone == zone_id && m.is_up())
                    .for_each(|(_, m)| m.last_heard = now);
                self.update_ring_links(now);
            }
        }
    }

    /// Detects, reconnects and eventually removes stale zones.
    pub(super) fn maintain_zones(&mut self, now: Instant) {
        if !self.has_zones() {
            return;
        }

        self.zones.partial = self.is_partial();
        self.zones.synced |= now - self.zones.created_at > consts::ZONE_SYNC_TIMEOUT;
        let is_relay =
            self.zones.relay_index(LOCAL_ZONE, LOCAL).is_some() && !self.config.listen_only;

        for zone_id in 1..self.zones.list.len() {
            let timeout = 3 * self.zone_period(zone_id as ZoneIndex) + Duration::from_secs(1);
            let zone = &mut self.zones.list[zone_id];
            if zone.up == 0 {
                // Exclude time spent empty from the rate estimate.
                zone.rows = 0;
                if now - zone.last_heard > timeout {
                    // All members have left or changed zone.
                    zone.summary = None;
                }
            }

            if zone.up > 0 && !zone.stale && now - zone.last_heard > timeout {
                zone.stale = true;
                zone.reconnect_at = now;
                let name = zone.name.clone();
                self.events.push_back(Event::Zone { name, stale: true });
                self.update_ring_links(now);
            }

            let silence = self.zone_silence(now, zone_id);
            if self.zones.list[zone_id].stale && silence > self.config.remove_after {
                self.remove_zone(now, zone_id as ZoneIndex);
                continue;
            }
            if self.zones.list[zone_id].stale
                && silence + REMOVAL_QUIET_PERIODS * self.period() < self.config.remove_after
            {
                // Neighbours may still be receiving the zone's rows. Stop shortly before removal,
                // when a graft could reintroduce the member to them.
                self.graft_random_member(now, zone_id as ZoneIndex);
            }
            if self.zones.list[zone_id].stale
                && is_relay
                && self.zones.list[zone_id].reconnect_at <= now
            {
                let silence = now - self.zones.list[zone_id].last_heard;
                self.zones.list[zone_id].reconnect_at =
                    now + (silence / 4).clamp(consts::RECONNECT_MIN, consts::RECONNECT_MAX);
                self.reconnect_zone(now, zone_id as ZoneIndex);
            }
        }

        // A new neighbour may lack this node's record, for example after a relay failover, and
        // needs a handshake.
        for link_id in self.link_indices() {
            let link = self.link(link_id);
            if link.ring && !link.ever_heard && now - link.opened > consts::HANDSHAKE_AFTER {
                // The first addresses are often private to the remote site.
                self.try_other_address(link_id);
                let to = self.link(link_id).addr;
                self.start_handshake(now, to, true);
            } else if link.is_inter_zone() && link.ring && link.is_stalled() {
                // Inter-zone links have no failure detection, so nothing else would end the stall.
                self.counters.pings += 1;
                self.try_other_address(link_id);
                self.send_on(now, link_id, Kind::Ping, &[], &[]);
            }
        }
    }

    /// Returns the time since a zone's newest row. Using the row's version makes all nodes remove
    /// the zone at the same time.
    fn zone_silence(&self, now: Instant, zone_id: usize) -> Duration {
        let zone = &self.zones.list[zone_id];
        if zone.newest == Version::NONE {
            now - zone.last_heard
        } else {
            zone.newest.age(self.clock.at(now))
        }
    }

    /// Removes all members of a zone and resets its state.
    fn remove_zone(&mut self, now: Instant, zone_id: ZoneIndex) {
        let members: Vec<Handle> = self
            .members
            .iter()
            .filter(|(_, m)| m.zone == zone_id)
            .map(|(h, _)| h)
            .collect();
        for handle in members {
            self.deactivate(now, handle, MemberState::Left);
            self.remove_member(now, handle);
        }
        let zone = &mut self.zones.list[zone_id as usize];
        (zone.stale, zone.summary, zone.newest, zone.last_heard) =
            (false, None, Version::NONE, now);
    }

    /// Requests the row of a random member of a zone.
    fn graft_random_member(&mut self, now: Instant, zone_id: ZoneIndex) {
        let members: Vec<Handle> = self
            .members
            .iter()
            .filter(|(_, m)| m.zone == zone_id && m.is_up())
            .map(|(h, _)| h)
            .collect();
        if !members.is_empty() {
            let handle = members[self.rng.below(members.len())];
            self.graft(now, handle, 2);
        }
    }

    fn reconnect_zone(&mut self, now: Instant, zone_id: ZoneIndex) {
        let members: Vec<Handle> = self
            .members
            .iter()
            .filter(|(_, m)| m.zone == zone_id && m.is_up())
            .map(|(h, _)| h)
            .collect();
        if members.is_empty() {
            return;
        }
        let handle = members[self.rng.below(members.len())];
        let addresses: Vec<_> = self
            .members
            .at(handle)
            .record()
            .addresses
            .iter()
            .copied()
            .filter(|a| self.is_usable(a))
            .collect();
        if !addresses.is_empty() {
            let to = addresses[self.rng.below(addresses.len())];
            self.start_handshake(now, to, true);
        }
    }

    /// Chooses a thinning factor that limits remote rows to half the budget. Uses no local
    /// measurements, so that all nodes agree.
    pub(super) fn decide_thinning(&mut self, budget: Option<f64>) {
        let Some(budget) = budget else {
            self.zones.thinning = 1;
            return;
        };

        let period = self.period().as_secs_f64();
        let unthinned = self.zones.remote_members() as f64 * consts::ROW_BYTES / period;
        let previous = self.zones.thinning_decided.then_some(self.zones.thinning);
        self.zones.thinning = thinning_factor(previous, unthinned, budget / 2.0);
        self.zones.thinning_decided = true;
    }

    /// Returns whether this node relays rows to other zones.
    pub fn is_relay(&self) -> bool {
        self.has_zones() && self.zones.relay_index(LOCAL_ZONE, LOCAL).is_some()
    }

    /// Returns whether zones export only the members chosen with [`Engine::set_exports`].
    pub fn is_partial(&self) -> bool {
        self.zones.is_partial(self.config.members_full)
    }

    /// Returns the export list, or `None` if none is set.
    pub fn exports(&self) -> Option<Vec<peermon_model::NodeId>> {
        let handles = self.zones.exported.as_ref()?;
        Some(
            handles
                .iter()
                .filter_map(|h| Some(self.members.get(*h)?.record().id))
                .collect(),
        )
    }

    /// Sets the members to export to other zones, or all for `None`. Relays are always exported.
    pub fn set_exports(&mut self, now: Instant, ids: Option<&[peermon_model::NodeId]>) {
        let handles = ids.map(|ids| {
            let mut list: Vec<Handle> = ids
                .iter()
                .filter_map(|id| self.members.handle(id.nid()))
                .collect();
            list.sort_unstable();
            list
        });

        let old = std::mem::replace(&mut self.zones.exported, handles);
        let added: Vec<Handle> = match (&old, &self.zones.exported) {
            (Some(old), Some(new)) => new
                .iter()
                .copied()
                .filter(|h| old.binary_search(h).is_err())
                .collect(),
            (Some(_), None) => self
                .members
                .iter()
                .filter(|(_, m)| m.zone == LOCAL_ZONE && m.is_up())
                .map(|(h, _)| h)
                .collect(),
            (None, _) => Vec::new(),
        };

        for link in self
            .links
            .iter_mut()
            .flatten()
            .filter(|l| l.is_inter_zone())
        {
            for handle in &added {
                link.queue_record(*handle);
                link.eager.set(*handle);
                link.queue_row(*handle);
                link.flush_by(now + consts::URGENT_DELAY);
            }
        }
    }

    /// Returns whether the caller should call [`Engine::set_summary`] before publishing the next
    /// row.
    pub fn wants_summary(&self) -> bool {
        self.has_zones()
            && self.zones.relay_index(LOCAL_ZONE, LOCAL) == Some(0)
            && self.pace.is_summary_round()
    }

    /// Sets the zone summary to publish with the next row.
    pub fn set_summary(&mut self, summary: ZoneSummary) {
        self.local.summary = Some(summary);
    }

    /// Stores a member's zone summary if it is newer than the current one.
    pub(super) fn apply_summary(&mut self, handle: Handle, version: Version, summary: ZoneSummary) {
        let member = self.members.at_mut(handle);
        if member.summary().is_some_and(|s| !version.newer_than(s.0)) {
            return;
        }
        member.set_summary(version, summary);
        let zone = &mut self.zones.list[member.zone as usize];
        if zone.summary.is_none_or(|s| version.newer_than(s.0)) {
            zone.summary = Some((version, summary));
        }
    }

    pub(super) fn read_summaries(
        &mut self,
        now: Instant,
        link_id: usize,
        mut reader: Reader<'_>,
    ) -> Result<(), Malformed> {
        let mut handles = HandleDeltas::default();
        while !reader.is_empty() {
            let peer_handle = handles.read(&mut reader)?;
            let version = Version(reader.u32()?);
            let summary = read_summary(&mut reader)?;
            let future = version.ticks_since(self.now_version(now)) > consts::FUTURE_TICKS;
            if let super::link::HandleMapping::Member(handle) =
                self.link(link_id).mapping(peer_handle)
                && handle != LOCAL
                && !future
            {
                self.apply_summary(handle, version, summary);
            }
        }
        Ok(())
    }

    /// Times out remote members whose rows have stopped while their zone is still active.
    pub(super) fn expire_remote_members(&mut self, now: Instant) {
        if !self.has_zones() {
            return;
        }

        let partial = self.is_partial();
        let has_timed_out = |m: &Member| {
            let zone = &self.zones.list[m.zone as usize];
            let timeout = consts::SILENCE_PERIODS * self.zone_period(m.zone).max(m.record().period)
                + Duration::from_secs(1);
            let behind = m.version == Version::NONE
                || zone.newest.ticks_since(m.version) > ticks(timeout) as i32;
            m.zone != LOCAL_ZONE
                && m.is_up()
                && !zone.stale
                && behind
                && now - m.last_heard > timeout
        };

        let expired: Vec<Handle> = self
            .members
            .iter()
            .filter(|(_, m)| has_timed_out(m))
            .map(|(h, _)| h)
            .collect();
        for handle in expired {
            if partial {
                // The member is probably just no longer exported.
                self.deactivate(now, handle, MemberState::Left);
                self.remove_member(now, handle);
            } else {
                self.declare_down(now, handle);
            }
        }
    }

    /// Returns the zones for a snapshot: the local zone, then the others by name.
    pub(super) fn zone_entries(&self, now: Instant) -> Vec<ZoneEntry> {
        let clock = self.clock.at(now);
        let partial = self.is_partial();
        let mut entries: Vec<ZoneEntry> = self
            .zones
            .list
            .iter()
            .enumerate()
            .filter(|(i, z)| *i == LOCAL_ZONE as usize || z.up > 0 || z.summary.is_some())
            .map(|(i, z)| {
                let is_local = i == LOCAL_ZONE as usize;
                let newest = if is_local {
                    self.members.at(LOCAL).version
                } else {
                    z.newest
                };
                ZoneEntry {
                    name: z.name.clone(),
                    is_local,
                    stale: z.stale,
                    age: (newest != Version::NONE).then(|| newest.age(clock)),
                    period: self.zone_period(i as ZoneIndex),
                    partial: partial && !is_local,
                    relays: z
                        .relays
                        .iter()
                        .filter_map(|r| Some(self.members.get(r.1)?.record().id))
                        .collect(),
                    summary: z.summary.map(|s| s.1),
                }
            })
            .collect();
        entries.sort_by(|a, b| (!a.is_local, &a.name).cmp(&(!b.is_local, &b.name)));
        entries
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
