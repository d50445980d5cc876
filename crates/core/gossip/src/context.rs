//! The tables and services that all protocol components use, and queries that span several of them.

use crate::clock::Clock;
use crate::config::{Config, consts};
use crate::counters::Counters;
use crate::ids::{Handle, LOCAL, LOCAL_ZONE, LinkId};
use crate::keys::Keys;
use crate::link::{Link, Links};
use crate::members::rejected::Rejected;
use crate::members::{Member, Members, SignedRecord};
use crate::outbox::{Destination, Event, Outbox};
use crate::overlay::Overlay;
use crate::pace::{Load, Pace, PeerPace};
use crate::rng::Rng;
use crate::time::{ClusterTime, Version};
use crate::waves::Waves;
use crate::wire::packet::{
    HELLO_HEADER, Header, Kind, LINK_HEADER, LinkPreamble, put_section, section,
};
use crate::wire::{packet, record};
use crate::zones::Zones;
use peermon_model::{Instant, MemberState, Record, Sequence};
use peermon_trust::HelloKey;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// Each field is a component that does not depend on this type.
#[derive(Debug)]
pub(crate) struct Context {
    pub(crate) config: Config,
    pub(crate) leaving: bool,
    pub(crate) keys: Keys,
    pub(crate) clock: Clock,
    pub(crate) waves: Waves,
    pub(crate) pace: Pace,
    pub(crate) members: Members,
    pub(crate) rejected: Rejected,
    pub(crate) overlay: Overlay,
    pub(crate) zones: Zones,
    pub(crate) links: Links,
    pub(crate) outbox: Outbox,
    pub(crate) rng: Rng,
    pub(crate) counters: Counters,
}

impl Context {
    /// Creates a context whose table contains only the local node.
    pub(crate) fn new(
        mut config: Config,
        keys: Keys,
        mut record: Record,
        rng: Rng,
        now: Instant,
    ) -> Self {
        if config.budget > 0 {
            // Leave bandwidth for records, or new nodes could not join.
            let budget_max = (config.rate_max * consts::ROWS_RATIO_MAX) as u32;
            config.budget = config.budget.min(budget_max).max(1);
        }
        let mut cx = Context {
            leaving: false,
            clock: Clock::new(now),
            waves: Waves::new(),
            pace: Pace::new(config.period),
            members: Members::default(),
            rejected: Rejected::default(),
            overlay: Overlay::new(keys.identity().id.nid()),
            zones: Zones::new(record.zone.clone(), now),
            links: Links::new(),
            outbox: Outbox::new(config.rate_max, now),
            counters: Counters::default(),
            rng,
            keys,
            config,
        };

        record.sequence = Sequence(1);
        record.left = false;
        let mut local = Member::new(cx.sign(record), LOCAL_ZONE, now);
        local.set_state(MemberState::Alive, now);
        cx.members.insert(local);
        if !cx.config.listen_only {
            cx.add_to_rings(now, LOCAL);
        }
        // Delay the first sample so that rates cover a meaningful interval.
        cx.schedule_wave(now, cx.config.period / 4);
        cx
    }

    /// Signs a local record, after overwriting its identity and configuration.
    pub(crate) fn sign(&self, mut record: Record) -> Arc<SignedRecord> {
        record.id = self.keys.identity().id;
        record.salt = self.keys.identity().salt;
        record.period = self.config.period;
        record.budget = self.config.budget;
        record.listen_only = self.config.listen_only;
        record.key_held = self.keys.ring().newest();
        let bytes = record::sign(&mut record, self.keys.node_key());
        SignedRecord::new(record, bytes)
    }

    pub(crate) fn record(&self) -> &Record {
        self.members.at(LOCAL).record()
    }

    /// Adds a member that has come up to the fingerprints, its zone and the overlay.
    pub(crate) fn add_to_rings(&mut self, now: Instant, handle: Handle) {
        self.members.toggle_fingerprint(handle);
        let member = self.members.at(handle);
        self.zones.insert(member.zone(), member.nid(), handle, now);
        if member.zone() == LOCAL_ZONE {
            self.overlay.insert(member.nid(), handle);
        }
    }

    /// Reverses [`Self::add_to_rings`] for a member that is no longer up.
    pub(crate) fn remove_from_rings(&mut self, handle: Handle) {
        self.members.toggle_fingerprint(handle);
        let member = self.members.at(handle);
        let nid = member.nid();
        let zone = member.zone();
        // A listener is neither a relay nor on any ring.
        let is_on_rings = |h: Handle| h != LOCAL || !self.config.listen_only;
        let is_left = |(h, m): &(Handle, &Member)| m.is_up() && m.zone() == zone && is_on_rings(*h);
        let members = &self.members;
        let up = || members.iter().filter(is_left).map(|(h, m)| (m.nid(), h));
        self.zones.remove(zone, handle, up());
        if zone == LOCAL_ZONE {
            self.overlay.remove(nid, handle, up());
        }
    }

    pub(crate) fn emit_member_event(&mut self, handle: Handle) {
        let member = self.members.at(handle);
        let record = member.record();
        self.outbox.emit(Event::Member {
            id: record.id,
            name: record.name.clone(),
            state: member.state(),
            incarnation: record.incarnation,
        });
    }

    pub(crate) fn now_version(&self, now: Instant) -> Version {
        self.clock.at(now).version()
    }

    pub(crate) fn period(&self) -> Duration {
        self.pace.period()
    }

    /// Schedules the next wave, at least `min_delay` from now.
    pub(crate) fn schedule_wave(&mut self, now: Instant, min_delay: Duration) {
        let earliest = ClusterTime(self.clock.at(now).0 + min_delay.as_micros() as u64);
        self.waves
            .schedule(&self.clock, self.config.period, earliest);
    }

    /// Returns the local time at which the current wave started.
    pub(crate) fn wave_start(&self, now: Instant) -> Instant {
        let period = self.period().as_micros() as u64;
        self.clock
            .local(ClusterTime(self.clock.at(now).0 / period * period))
    }

    /// Returns the expected interval between a member's rows.
    pub(crate) fn member_period(&self, member: &Member) -> Duration {
        let period = self.zones.period(member.zone(), self.period());
        period.max(member.record().period)
    }

    /// Returns the publishing period of a link's peer.
    pub(crate) fn peer_period(&self, link: &Link) -> Duration {
        let member = link.member().and_then(|h| self.members.get(h));
        let base = member.map_or(self.config.period, |m| m.record().period);
        link.pace()
            .map_or(base.max(self.period()), |p| p.period(base))
    }

    pub(crate) fn load(&self) -> Load {
        let local = self.overlay.len();
        let remote = self.zones.remote_members();
        let rows = local + remote / self.zones.thinning() as usize;
        Load {
            local,
            remote,
            rows,
        }
    }

    /// Starts a new round if one is due at this sample, and returns whether it did.
    pub(crate) fn begin_round(&mut self, now: Instant) -> bool {
        let time = self.clock.at(now);
        if !self.pace.is_new_round(time) {
            return false;
        }
        if self.pace.is_decision_due(time) {
            let budget = self.members.median_budget();
            self.zones.decide_thinning(budget, self.period());
            let ring = self.links.iter().filter(|l| l.is_ring());
            let paces: Vec<PeerPace> = ring.filter_map(Link::pace).collect();
            self.pace
                .decide(now, self.load(), budget, &self.counters, &paces);
        }
        self.pace.begin_round(time);
        true
    }

    /// Slews the clock towards the peers that were heard recently.
    ///
    /// Three relays barely affect the mean of a large zone, so members give extra weight to the
    /// links that deliver the relays' rows. Relays also move towards other zones.
    pub(crate) fn slew_clock(&mut self, now: Instant) {
        let recent = now.before(3 * self.period());
        let is_recent = |l: &Link| l.liveness().last_heard() >= recent;
        let offset = |l: &Link| l.timestamps().offset().filter(|_| is_recent(l));
        let mean = |all: Vec<i64>| all.iter().sum::<i64>().checked_div(all.len() as i64);

        let relays = self.zones.local_relays();
        let parents = relays.filter_map(|h| self.links.get(self.members.at(h).parent()));
        let inside = mean(parents.filter_map(offset).collect()).filter(|_| self.zones.has_remote());
        let inter_zone = self.links.iter().filter(|l| l.is_inter_zone());
        let across = mean(inter_zone.filter_map(offset).collect()).filter(|_| self.is_relay());
        let bias = across.unwrap_or(0) / consts::CLOCK_INTER_ZONE_DIVISOR;

        let mut offsets: Vec<i64> = self.links.iter().filter_map(offset).collect();
        let adjustment = self.clock.slew(&mut offsets, (inside, bias));
        for link in self.links.iter_mut() {
            link.on_clock_slew(adjustment);
        }
    }

    /// Charges a new row of the local zone to the budget for triggered updates.
    pub(crate) fn charge_row(&mut self, now: Instant, version: Version) {
        if self.pace.is_slowed() {
            let time = self.clock.at(now);
            let load = self.load();
            self.pace.charge_triggered_update(now, time, version, load);
        }
    }

    /// Returns whether thinning selects a member's current row for other zones.
    pub(crate) fn passes_thinning(&self, handle: Handle) -> bool {
        let member = self.members.at(handle);
        let period = self.period();
        let waves = self.zones.waves_since_export(handle, member, period);
        waves.is_none_or(|waves| waves == 0)
    }

    pub(crate) fn is_relay(&self) -> bool {
        self.zones.has_remote() && self.zones.relay_index(LOCAL_ZONE, LOCAL).is_some()
    }

    pub(crate) fn is_partial(&self) -> bool {
        self.zones.is_partial(self.config.members_full)
    }

    /// Returns whether a member's record and rows may be sent on a link.
    pub(crate) fn is_visible_to(&self, link: &Link, handle: Handle) -> bool {
        // A peer always needs the local record.
        if !link.is_inter_zone() || handle == LOCAL {
            return true;
        }
        self.members.get(handle).is_some_and(|m| match m.zone() {
            // Members are sent back into their own zone only to bootstrap a joining node.
            zone if zone == link.zone() => link.is_bootstrap(),
            zone => self.zones.is_exported(zone, handle),
        })
    }

    /// Returns whether a member may be introduced to a peer.
    ///
    /// With partial exports, a remote member needs a fresh row. Otherwise neighbours would keep
    /// reintroducing members that are no longer exported.
    pub(crate) fn is_current(&self, member: &Member, now: Instant) -> bool {
        member.zone() == LOCAL_ZONE || !self.is_partial() || self.is_fresh(member, now)
    }

    /// Returns whether a member's row is less than three periods old.
    pub(crate) fn is_fresh(&self, member: &Member, now: Instant) -> bool {
        member.version() != Version::NONE
            && member.version().age(self.clock.at(now)) < 3 * self.member_period(member)
    }

    /// Returns `false` only for the local node when it is a listener.
    pub(crate) fn is_listed(&self, handle: Handle) -> bool {
        handle != LOCAL || !self.config.listen_only
    }

    /// Returns whether the address is allowed and a socket of its family exists.
    pub(crate) fn is_usable(&self, address: &SocketAddr) -> bool {
        let ((ipv4, ipv6), ip) = (self.config.families, address.ip().to_canonical());
        let family = if ip.is_ipv4() { ipv4 } else { ipv6 };
        family && self.config.allow.allows(address.ip())
    }

    /// Returns the advertised addresses of a member that this node can send to.
    pub(crate) fn addresses(&self, handle: Handle) -> Vec<SocketAddr> {
        let advertised = self.members.at(handle).record().addresses.iter();
        advertised.copied().filter(|a| self.is_usable(a)).collect()
    }

    /// Switches a link to the peer's next usable address, in case the peer moved or an interface
    /// failed.
    pub(crate) fn try_other_address(&mut self, link_id: LinkId) {
        let Some(handle) = self.links[link_id].member() else {
            return;
        };
        let usable = self.addresses(handle);
        let link = &mut self.links[link_id];
        if usable.iter().any(|a| *a != link.addr()) {
            let current = usable.iter().position(|a| *a == link.addr());
            link.set_addr(usable[current.map_or(0, |i| (i + 1) % usable.len())]);
        }
    }

    /// Encrypts and queues a link packet. Returns its counter and its length in bytes.
    pub(crate) fn send_on(
        &mut self,
        now: Instant,
        link_id: LinkId,
        kind: Kind,
        dict: &[u8],
        sections: &[u8],
    ) -> (u64, usize) {
        let keyring = self.keys.ring();
        let link = &mut self.links[link_id];
        let sending = keyring.sending();
        let peer_key = link.session().peer_key();
        let member = link.member().and_then(|h| self.members.get(h));
        let peer_has_key =
            peer_key == sending || member.is_some_and(|m| m.record().key_held == sending);
        let is_usable = peer_has_key || keyring.key(peer_key).is_none();
        let key_id = if is_usable { sending } else { peer_key };
        let cluster_key = keyring.key(key_id).expect("key is in the keyring");

        let counter = link.session_mut().take_counters(1);
        let (ack, ack_bitmap) = link.session().acks();
        let (echo, echo_delay) = link.timestamps().echo(now);
        let overhead = LINK_HEADER + packet::PREAMBLE_BYTES + 4 + peermon_trust::TAG_BYTES;
        let mut payload = Vec::with_capacity(overhead + dict.len() + sections.len());
        Header::Link {
            kind,
            ring: link.is_ring(),
            key_id,
            tag: self.keys.tag(),
            counter,
        }
        .write(&mut payload);
        LinkPreamble {
            time: self.clock.at(now),
            echo,
            echo_delay,
            ack,
            ack_bitmap,
        }
        .write(&mut payload);
        if !dict.is_empty() {
            put_section(&mut payload, section::DICT, dict);
        }
        payload.extend_from_slice(sections);

        let local = self.keys.identity();
        let keys = link.session_mut().keys(&local, key_id, cluster_key);
        keys.seal(counter, &mut payload, LINK_HEADER);
        link.recovery_mut().on_ack_sent();
        let to = Destination::Peer(link.addr());
        let bytes = payload.len();
        self.outbox.transmit(to, payload, &mut self.counters);
        (counter, bytes)
    }

    /// Sends and counts a ping.
    pub(crate) fn ping(&mut self, now: Instant, link_id: LinkId) {
        self.counters.pings += 1;
        self.send_on(now, link_id, Kind::Ping, &[], &[]);
    }

    /// Encrypts and queues a handshake message or probe, whose body `write` appends.
    pub(crate) fn send_connectionless(
        &mut self,
        to: Destination,
        key_id: u8,
        kind: Kind,
        write: impl FnOnce(&mut Vec<u8>),
    ) {
        let Some(key) = self.keys.ring().key(key_id).map(HelloKey::derive) else {
            return;
        };
        let nonce = self.keys.next_secret(b"nonce");
        let mut payload = Vec::new();
        Header::Hello {
            kind,
            key_id,
            nonce,
        }
        .write(&mut payload);
        write(&mut payload);
        key.seal(nonce, &mut payload, HELLO_HEADER);
        self.outbox.transmit(to, payload, &mut self.counters);
    }
}
