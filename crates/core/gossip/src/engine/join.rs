//! The handshake used for joining, discovery and reconnection: cookie request, cookie, join.

use super::members::LOCAL;
use super::zones::{LOCAL_ZONE, ZoneIndex};
use super::{Destination, Engine, consts};
use crate::config::Config;
use crate::wire::packet::{HELLO_HEADER, Hello, Kind, REDIRECT_ADDRESSES_MAX, SenderInfo};
use peermon_model::{Instant, MemberState};
use peermon_trust::{HelloKey, NONCE_BYTES};
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of handshakes awaiting a cookie.
const PENDING_MAX: usize = 64;
/// Number of queued records above which a link counts as transferring the table.
const TRANSFER_THRESHOLD: usize = 8;
/// Maximum number of redirects to follow, since all targets may themselves be joining.
const REDIRECTS_MAX: u8 = 3;
/// Time to wait for a cookie. A seed can be busy for seconds during a mass join.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Timers of the initial table transfer, during which no ring links are opened.
#[derive(Debug)]
pub(super) struct InitialSync {
    /// Time at which the join message was sent.
    started: Instant,
    /// Latest time at which the sync ends.
    deadline: Instant,
    /// Time at which the sync ends unless another record arrives.
    pub(super) idle_deadline: Instant,
}

impl InitialSync {
    pub(super) fn finished(now: Instant) -> Self {
        InitialSync {
            started: now,
            deadline: now,
            idle_deadline: Instant::NEVER,
        }
    }

    fn begin(now: Instant) -> Self {
        InitialSync {
            deadline: now + consts::INITIAL_SYNC_MAX,
            ..Self::finished(now)
        }
    }

    /// Starts a short sync for a table that was loaded directly.
    pub(super) fn preloaded(now: Instant) -> Self {
        InitialSync {
            deadline: now + consts::INITIAL_SYNC_IDLE,
            idle_deadline: now + consts::INITIAL_SYNC_IDLE,
            ..Self::finished(now)
        }
    }

    pub(super) fn is_active(&self, now: Instant) -> bool {
        now < self.deadline
    }

    pub(super) fn on_record(&mut self, now: Instant, round_trip: Duration) {
        self.deadline = self
            .deadline
            .max(self.started + round_trip * consts::INITIAL_SYNC_RTTS);
        self.idle_deadline = self
            .deadline
            .min(now + consts::INITIAL_SYNC_IDLE.max(round_trip));
    }
}

#[derive(Debug)]
struct Seed {
    addr: SocketAddr,
    next_attempt: Instant,
    backoff: Duration,
    /// The node that responded at this address.
    nid: Option<u64>,
    /// The zone of the node last seen at this address.
    zone: Option<ZoneIndex>,
    reached: bool,
}

#[derive(Clone, Copy, Debug)]
struct PendingHandshake {
    to: SocketAddr,
    sent_at: Instant,
    /// Random value that the response must echo.
    token: u64,
    /// Whether to exchange fresh rows afterwards, as needed after a partition.
    resync: bool,
    /// Number of redirects followed so far.
    redirects: u8,
    /// Whether a discovery announcement triggered the handshake.
    discovered: bool,
}

/// Seeds, pending handshakes and their timers and rate limits.
#[derive(Debug)]
pub(crate) struct Contacts {
    seeds: Vec<Seed>,
    pending: Vec<PendingHandshake>,
    pub(crate) deadline: Instant,
    announce_at: Instant,
    /// The nids of the most recent announcers, with the time of their announcement.
    announcers: VecDeque<(u64, Instant)>,
    reconnect_at: Instant,
    /// Start of the current one-second window, and the cookie requests received in it.
    request_window: (Instant, u32),
    /// Joins in the window, counted separately so that a flood of requests cannot block them.
    joins: u32,
}

impl Contacts {
    pub(crate) fn new(config: &Config, now: Instant) -> Self {
        let mut contacts = Contacts {
            seeds: Vec::new(),
            pending: Vec::new(),
            deadline: now,
            announce_at: now,
            announcers: VecDeque::new(),
            reconnect_at: now,
            request_window: (now, 0),
            joins: 0,
        };
        contacts.add(&config.seeds, now);
        contacts
    }

    fn add(&mut self, addresses: &[SocketAddr], now: Instant) {
        for addr in addresses.iter().map(canonical) {
            if !self.seeds.iter().any(|s| s.addr == addr) {
                self.seeds.push(Seed {
                    addr,
                    next_attempt: now,
                    backoff: consts::SEED_RETRY_MIN,
                    nid: None,
                    zone: None,
                    reached: false,
                });
            }
        }
        self.deadline = self.deadline.min(now);
    }

    /// Clears references to a zone index that is about to be reused.
    pub(super) fn forget_zone(&mut self, zone: super::zones::ZoneIndex) {
        self.seeds
            .iter_mut()
            .filter(|s| s.zone == Some(zone))
            .for_each(|s| s.zone = None);
    }

    fn record_announcer(&mut self, now: Instant, nid: u64) {
        self.announcers.retain(|a| a.0 != nid);
        if self.announcers.len() >= consts::ANNOUNCERS {
            self.announcers.pop_front();
        }
        self.announcers.push_back((nid, now));
    }

    /// Returns whether enough other nodes are announcing for this node to stay silent.
    fn has_enough_announcers(&self, now: Instant) -> bool {
        self.announcers.len() >= consts::ANNOUNCERS
            && self
                .announcers
                .front()
                .is_some_and(|a| now - a.1 < consts::ANNOUNCE_INTERVAL)
    }

    pub(crate) fn unreached_seeds(&self) -> Vec<SocketAddr> {
        self.seeds
            .iter()
            .filter(|s| !s.reached)
            .map(|s| s.addr)
            .collect()
    }
}

fn canonical(address: &SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

impl Engine {
    /// Removes seed addresses. Members found through them stay in the table.
    pub fn remove_seeds(&mut self, addresses: &[SocketAddr]) {
        let removed: Vec<SocketAddr> = addresses.iter().map(canonical).collect();
        self.contacts.seeds.retain(|s| !removed.contains(&s.addr));
    }

    /// Adds seed addresses, which are contacted until they respond.
    pub fn add_seeds(&mut self, now: Instant, addresses: &[SocketAddr]) {
        self.contacts.add(addresses, now);
    }

    /// Returns whether the address is allowed and a socket of its family exists.
    pub(super) fn is_usable(&self, address: &SocketAddr) -> bool {
        let family = if address.ip().to_canonical().is_ipv4() {
            self.config.families.0
        } else {
            self.config.families.1
        };
        family && self.config.allow.allows(address.ip())
    }

    fn sender_info(&self, now: Instant) -> SenderInfo {
        SenderInfo {
            identity: self.identity,
            incarnation: self.record().incarnation,
            time: self.clock.at(now),
        }
    }

    /// Starts a handshake by requesting a cookie from `to`.
    pub(super) fn start_handshake(&mut self, now: Instant, to: SocketAddr, resync: bool) {
        self.request_cookie(now, to, resync, 0);
    }

    fn request_cookie(&mut self, now: Instant, to: SocketAddr, resync: bool, redirects: u8) {
        self.contacts
            .pending
            .retain(|a| now - a.sent_at < HANDSHAKE_TIMEOUT);
        if self.contacts.pending.len() >= PENDING_MAX {
            self.contacts.pending.remove(0);
        }

        self.secrets_used += 1;
        let mut token = [0; 8];
        token
            .copy_from_slice(&super::derive_secret(&self.secret, b"token", self.secrets_used)[..8]);
        let token = u64::from_le_bytes(token);
        self.contacts.pending.push(PendingHandshake {
            to,
            sent_at: now,
            token,
            resync,
            redirects,
            discovered: false,
        });

        let from = self.sender_info(now);
        // Sometimes try another key: the peer may have missed a rotation, or rotated during a
        // partition.
        let key_ids: Vec<u8> = self.keyring.iter().map(|k| k.0).collect();
        let pick = self.rng.below(2 * key_ids.len());
        let key_id = key_ids.get(pick).copied().unwrap_or(self.keyring.sending());
        self.send_hello(
            Destination::Peer(to),
            key_id,
            &Hello::CookieRequest { from, token },
        );
    }

    /// Contacts seeds, retries a down member and sends an announcement, if each is due.
    pub(super) fn handle_contact_timers(&mut self, now: Instant) {
        if now < self.contacts.deadline {
            return;
        }

        if !self.leaving {
            self.contact_seeds(now);
            self.reconnect_down_member(now);
            if self.config.discovery && !self.config.listen_only && now >= self.contacts.announce_at
            {
                self.contacts.announce_at =
                    now + consts::ANNOUNCE_INTERVAL + self.jitter(consts::ANNOUNCE_INTERVAL / 4);
                if self.overlay.len() == 1 || !self.contacts.has_enough_announcers(now) {
                    let hello = Hello::Announce {
                        from: self.sender_info(now),
                        addresses: self.record().addresses.clone(),
                    };
                    let key_id = self.keyring.sending();
                    self.send_hello(Destination::Discovery, key_id, &hello);
                }
            }
        }

        let seeds = self.contacts.seeds.iter().map(|s| s.next_attempt);
        let next = seeds
            .chain([self.contacts.reconnect_at, self.contacts.announce_at])
            .filter(|t| *t > now)
            .min();
        self.contacts.deadline = next.unwrap_or(now + Duration::from_secs(1));
    }

    fn jitter(&mut self, max: Duration) -> Duration {
        Duration::from_micros(self.rng.below(max.as_micros() as usize) as u64)
    }

    fn contact_seeds(&mut self, now: Instant) {
        for i in 0..self.contacts.seeds.len() {
            let seed = &self.contacts.seeds[i];
            if now < seed.next_attempt {
                continue;
            }

            let (addr, by_nid) = (seed.addr, seed.nid.and_then(|n| self.members.handle(n)));
            let is_reachable = |h| {
                let member = self.members.at(h);
                let heard =
                    member.version != super::Version::NONE && !self.zones.is_stale(member.zone);
                member.is_up() && (h == LOCAL || self.link_to_member(h).is_some() || heard)
            };
            let member = by_nid.filter(|h| is_reachable(*h)).or_else(|| {
                let mut all = self.members.iter();
                all.find(|(h, m)| m.record().addresses.contains(&addr) && is_reachable(*h))
                    .map(|(h, _)| h)
            });
            let zone = member.map(|h| self.members.at(h).zone).or(seed.zone);
            // With partial exports, a live seed in another zone may be missing from the table.
            let is_unexported =
                || self.is_partial() && zone.is_some_and(|z| self.zones.is_reachable(z));
            let reached = member.is_some() || is_unexported();

            // Retry if no record arrives in time. The seed may have dropped the link or reached its
            // rate limit.
            let linked = self.links.iter().flatten().any(|l| {
                l.addr == addr
                    && l.ever_heard
                    && (self.members.len() > 1 || now - l.opened < consts::TABLE_TIMEOUT)
            });

            let backoff = self.contacts.seeds[i].backoff;
            // Jitter spreads the retries of nodes that started together.
            let delay = match () {
                () if linked && self.members.len() == 1 => consts::TABLE_TIMEOUT,
                () if reached || linked => consts::SEED_RETRY_MAX,
                () => backoff * 3 / 4 + self.jitter(backoff / 2),
            };

            let seed = &mut self.contacts.seeds[i];
            seed.reached = reached || linked;
            seed.zone = zone;
            seed.next_attempt = now + delay;
            if seed.reached {
                seed.backoff = consts::SEED_RETRY_MIN;
            } else {
                seed.backoff = (backoff * 2).min(consts::SEED_RETRY_MAX);
                if self.is_usable(&addr) {
                    self.start_handshake(now, addr, false);
                }
            }
        }
    }

    /// Contacts one random down member, in case it has restarted or a partition has healed.
    fn reconnect_down_member(&mut self, now: Instant) {
        if now < self.contacts.reconnect_at {
            return;
        }
        self.contacts.reconnect_at =
            now + consts::RECONNECT_MIN / 2 + self.jitter(consts::RECONNECT_MIN);

        // Only relays reconnect to members of other zones.
        let relay = self.is_relay();
        let is_responsible = |m: &super::members::Member| m.zone == LOCAL_ZONE || relay;
        let candidates: Vec<_> = self
            .members
            .iter()
            .filter(|(_, m)| {
                m.state == MemberState::Down && m.cold().reconnect_at <= now && is_responsible(m)
            })
            .map(|(h, _)| h)
            .collect();
        if candidates.is_empty() {
            return;
        }

        let handle = candidates[self.rng.below(candidates.len())];
        let member = self.members.at_mut(handle);
        let minutes = ((now - member.state_since).as_secs() / 60).min(10) as u32;
        member.schedule_reconnect(
            now + (consts::RECONNECT_MIN * (1 << minutes)).min(consts::RECONNECT_MAX),
        );

        let addresses = self.members.at(handle).record().addresses.clone();
        // Skip addresses that now belong to a live member, such as a reinstalled machine.
        let is_reassigned = |a: &SocketAddr| {
            self.members
                .iter()
                .any(|(_, m)| m.is_up() && m.record().addresses.contains(a))
        };
        let usable: Vec<SocketAddr> = addresses
            .into_iter()
            .filter(|a| self.is_usable(a) && !is_reassigned(a))
            .collect();
        if !usable.is_empty() {
            let to = usable[self.rng.below(usable.len())];
            self.start_handshake(now, to, true);
        }
    }

    /// Rate-limits, decrypts and dispatches a handshake or probe datagram.
    pub(super) fn handle_connectionless(
        &mut self,
        now: Instant,
        from: SocketAddr,
        kind: Kind,
        key_id: u8,
        nonce: [u8; NONCE_BYTES],
        datagram: &mut [u8],
    ) {
        let second = Duration::from_secs(1);
        if now - self.contacts.request_window.0 >= second {
            self.contacts.request_window = (now, 0);
            self.contacts.joins = 0;
        }

        let Some(cluster_key) = self.keyring.key(key_id) else {
            self.counters.dropped_key += 1;
            return;
        };

        // Rate limits apply only after authentication, so that junk cannot use them up.
        let Some(body) = HelloKey::derive(cluster_key).open(nonce, datagram, HELLO_HEADER) else {
            self.counters.dropped_forged += 1;
            return;
        };

        if matches!(kind, Kind::Probe | Kind::ProbeAck) {
            let body = body.to_vec();
            return self.handle_probe_packet(now, from, kind, key_id, &body);
        }
        let Ok(hello) = Hello::read(kind, body) else {
            self.counters.dropped_malformed += 1;
            return;
        };
        if self.leaving {
            return;
        }

        let count = match hello {
            Hello::CookieRequest { .. } => Some(&mut self.contacts.request_window.1),
            Hello::Join { .. } => Some(&mut self.contacts.joins),
            Hello::Cookie { .. } | Hello::Announce { .. } => None,
        };
        if let Some(count) = count {
            *count += 1;
            if *count > consts::HELLOS_PER_SECOND {
                self.counters.dropped_hello_rate += 1;
                return;
            }
        }

        match hello {
            Hello::CookieRequest {
                from: sender,
                token,
            } => self.handle_cookie_request(now, from, key_id, &sender, token),
            Hello::Cookie {
                from: sender,
                requester_salt,
                token,
                cookie,
                redirects,
            } => {
                let is_false_clone = sender.identity.id == self.identity.id
                    && cookie != self.clone_proof(token, &sender.identity.salt);
                if requester_salt != self.identity.salt || is_false_clone {
                    self.counters.dropped_cookie += 1;
                } else if sender.identity.id == self.identity.id {
                    self.handle_cookie_from_clone(from, &sender, token);
                } else {
                    self.handle_cookie(now, from, key_id, &sender, token, cookie, &redirects);
                }
            }
            Hello::Join {
                from: sender,
                cookie,
                wants_table,
                signed,
            } => {
                let slot = now.as_nanos() / consts::COOKIE_SLOT.as_nanos() as u64;
                if self
                    .cookie_key
                    .is_valid(slot, &cookie_input(from, &sender), &cookie)
                {
                    self.handle_join(now, from, key_id, &sender, wants_table, signed);
                } else {
                    self.counters.dropped_cookie += 1;
                }
            }
            Hello::Announce {
                from: sender,
                addresses,
            } => self.handle_announce(now, &sender, &addresses),
        }
    }

    fn handle_cookie_request(
        &mut self,
        now: Instant,
        from: SocketAddr,
        key_id: u8,
        sender: &SenderInfo,
        token: u64,
    ) {
        if sender.identity.salt == self.identity.salt {
            // This node is its own seed. Check the source so that a reflected request cannot remove
            // another seed.
            if self.record().addresses.contains(&from) {
                self.contacts.seeds.retain(|s| s.addr != from);
            }
            return;
        }

        let slot = now.as_nanos() / consts::COOKIE_SLOT.as_nanos() as u64;
        let cookie = if sender.identity.id == self.identity.id {
            self.clone_proof(token, &self.identity.salt)
        } else {
            self.cookie_key.cookie(slot, &cookie_input(from, sender))
        };
        self.send_limit.refill(now);
        // A node that is still joining has only a partial table to offer.
        let redirects = match () {
            () if self.initial_sync.is_active(now) => self.random_members_or_seeds(from),
            () if self.is_busy() => self.random_member_addresses(),
            () => Vec::new(),
        };

        let hello = Hello::Cookie {
            from: self.sender_info(now),
            requester_salt: sender.identity.salt,
            token,
            cookie,
            redirects,
        };
        self.send_hello(Destination::Peer(from), key_id, &hello);
    }

    /// Returns whether joining nodes should be redirected.
    fn is_busy(&self) -> bool {
        self.active_transfers() >= consts::SYNCS_MAX
            || self.extra_links() >= consts::EXTRA_LINKS_MAX
            || !self.can_afford_transfer()
    }

    /// Returns whether the token bucket covers one more table transfer in addition to those in
    /// progress.
    ///
    /// A sole transfer needs only a positive balance above the reserve.
    fn can_afford_transfer(&self) -> bool {
        let (active_transfers, available) = (
            self.active_transfers(),
            self.send_limit.tokens() - consts::ROWS_RESERVE_SECONDS * self.config.rate_max,
        );
        let needed = if active_transfers == 0 {
            0
        } else {
            (active_transfers + 1) * self.members.len()
        };
        available > needed as f64 * consts::RECORD_BYTES
    }

    /// Returns the number of table transfers in progress.
    fn active_transfers(&self) -> usize {
        self.links
            .iter()
            .flatten()
            .filter(|l| l.records.len() > TRANSFER_THRESHOLD && l.synced.is_some())
            .count()
    }

    /// Returns the number of links to peers that are neither ring neighbours nor listeners.
    fn extra_links(&self) -> usize {
        self.links
            .iter()
            .flatten()
            .filter(|l| !l.ring && !l.listener)
            .count()
    }

    fn random_members_or_seeds(&mut self, except: SocketAddr) -> Vec<SocketAddr> {
        let members = self.random_member_addresses();
        if !members.is_empty() {
            return members;
        }
        self.contacts
            .seeds
            .iter()
            .map(|s| s.addr)
            .filter(|a| *a != except)
            .take(REDIRECT_ADDRESSES_MAX)
            .collect()
    }

    fn random_member_addresses(&mut self) -> Vec<SocketAddr> {
        let up: Vec<SocketAddr> = self
            .members
            .iter()
            .filter(|(h, m)| *h != LOCAL && m.is_up())
            .filter_map(|(_, m)| m.record().addresses.first().copied())
            .collect();
        let n = REDIRECT_ADDRESSES_MAX.min(up.len());
        (0..n).map(|_| up[self.rng.below(up.len())]).collect()
    }

    /// Returns a value that only a holder of this node's private key can compute, so that another
    /// member cannot make the node abandon its key. Ed25519 signatures are deterministic.
    fn clone_proof(&self, token: u64, responder_salt: &[u8; 16]) -> [u8; 16] {
        let message = [
            b"peermon clone\0".as_slice(),
            &token.to_le_bytes(),
            responder_salt,
        ]
        .concat();
        let hash = super::derive_secret(&self.identity.id.0, &self.key.sign(&message), 0);
        std::array::from_fn(|i| hash[i])
    }

    /// Handles a cookie from a machine with the same node key. The initiator is the one that must
    /// change its key.
    fn handle_cookie_from_clone(&mut self, from: SocketAddr, sender: &SenderInfo, token: u64) {
        let position = self
            .contacts
            .pending
            .iter()
            .position(|a| a.token == token)
            .filter(|_| sender.identity.salt != self.identity.salt);
        match position {
            Some(i) => {
                self.contacts.pending.remove(i);
                self.events.push_back(super::Event::DuplicateId {
                    addresses: vec![from],
                });
            }
            None => self.counters.dropped_cookie += 1,
        }
    }

    /// Handles a cookie by joining its sender or following a redirect.
    #[allow(clippy::too_many_arguments)] // The fields of one message.
    fn handle_cookie(
        &mut self,
        now: Instant,
        from: SocketAddr,
        key_id: u8,
        sender: &SenderInfo,
        token: u64,
        cookie: [u8; 16],
        redirects: &[SocketAddr],
    ) {
        self.contacts
            .pending
            .retain(|a| now - a.sent_at < HANDSHAKE_TIMEOUT);
        // Match by token, because a multihomed host may respond from another address.
        let Some(i) = self.contacts.pending.iter().position(|a| a.token == token) else {
            self.counters.dropped_cookie += 1;
            return;
        };
        let request = self.contacts.pending[i];
        // Join only once, even if the request was repeated.
        self.contacts.pending.retain(|a| a.to != request.to);

        let nid = sender.identity.id.nid();
        for s in self
            .contacts
            .seeds
            .iter_mut()
            .filter(|s| s.addr == request.to)
        {
            s.nid = Some(nid);
            // The seed is alive, so retry soon in case it rejects the join.
            s.backoff = consts::SEED_RETRY_MIN;
            s.next_attempt = now + consts::SEED_RETRY_MIN;
        }
        self.contacts.deadline = self.contacts.deadline.min(now + consts::SEED_RETRY_MIN);
        self.step_clock(now, sender.time);

        let usable: Vec<SocketAddr> = redirects
            .iter()
            .copied()
            .filter(|a| self.is_usable(a))
            .collect();
        if self.members.len() == 1 && !usable.is_empty() && request.redirects < REDIRECTS_MAX {
            let to = usable[self.rng.below(usable.len())];
            self.request_cookie(now, to, false, request.redirects + 1);
            return;
        }
        if !request.resync && self.is_receiving_table(now) {
            // One transfer is enough. This peer is retried later if the table does not include it.
            return;
        }

        let member = self.members.handle(nid);
        let same_session = member.is_some_and(|h| self.members.at(h).identity() == sender.identity);
        let member = if same_session { member } else { None };
        let link_id = match self.link_to_session(&sender.identity) {
            Some(link_id) => link_id,
            None => {
                let Some(link_id) = self.open_link(now, sender.identity, member, from, key_id)
                else {
                    return;
                };
                link_id
            }
        };
        self.link(link_id).addr = from;

        let wants_table = self.members.len() == 1;
        if wants_table {
            self.initial_sync = InitialSync::begin(now);
        }
        let local_record = Arc::clone(&self.members.at(LOCAL).signed);
        let hello = Hello::Join {
            from: self.sender_info(now),
            cookie,
            wants_table,
            signed: &local_record.bytes,
        };
        self.send_hello(Destination::Peer(from), key_id, &hello);
        if request.resync || !wants_table {
            self.start_sync(now, link_id, false);
        }
    }

    /// Opens ring links and sends the local row, so that neighbours need not wait for the next
    /// wave.
    pub(super) fn finish_initial_sync(&mut self, now: Instant) {
        self.initial_sync = InitialSync::finished(now);
        self.update_ring_links(now);
        for link in self
            .links
            .iter_mut()
            .flatten()
            .filter(|l| l.ring && !l.is_inter_zone())
        {
            link.queue_row(LOCAL);
            link.flush_by(now + consts::URGENT_DELAY);
        }
    }

    /// Returns whether a requested table transfer is in progress or may still start.
    fn is_receiving_table(&self, now: Instant) -> bool {
        let sync = &self.initial_sync;
        sync.is_active(now)
            && (self.members.len() > 1 || now - sync.started < consts::SEED_RETRY_MIN)
    }

    /// Admits a peer that presented a valid cookie, and starts synchronising with it.
    fn handle_join(
        &mut self,
        now: Instant,
        from: SocketAddr,
        key_id: u8,
        sender: &SenderInfo,
        wants_table: bool,
        signed: &[u8],
    ) {
        let received = match self.decode_record(signed) {
            Ok(t)
                if t.signed.record.id == sender.identity.id
                    && t.signed.record.salt == sender.identity.salt =>
            {
                t
            }
            _ => {
                self.counters.dropped_record += 1;
                return;
            }
        };
        if sender.identity.id == self.identity.id {
            return self.handle_own_record(now, &received);
        }

        self.send_limit.refill(now);
        // Accept a repeated join even when busy, because it may have to restart a stalled transfer.
        let in_progress = self
            .link_to_session(&sender.identity)
            .is_some_and(|l| self.link(l).synced.is_some());
        let busy = self.active_transfers() >= consts::SYNCS_MAX * 2
            || self.extra_links() >= consts::EXTRA_LINKS_MAX * 2
            || !self.can_afford_transfer();
        if wants_table && !in_progress && busy {
            self.counters.dropped_busy += 1;
            return;
        }
        if !self.config.allow.allows(from.ip()) {
            self.counters.dropped_address += 1;
            return;
        }

        let listener = received.signed.record.listen_only;
        let member = if listener {
            if !self.verify_record(&received) {
                self.counters.dropped_record += 1;
                return;
            }
            None
        } else {
            match self.apply_record(now, received, None, None) {
                Some(handle) => Some(handle),
                None => return,
            }
        };
        self.step_clock(now, sender.time);

        // The table may hold a newer record for this id, from a later session or a cloned machine.
        let superseded = member.filter(|h| self.members.at(*h).identity() != sender.identity);
        let member = if superseded.is_some() { None } else { member };
        let link_id = match self.link_to_session(&sender.identity) {
            Some(link_id) => link_id,
            None => {
                let Some(link_id) = self.open_link(now, sender.identity, member, from, key_id)
                else {
                    return;
                };
                link_id
            }
        };

        let link = self.link(link_id);
        link.addr = from;
        link.peer_key = key_id;
        link.listener = listener;
        link.on_packet_received(now);
        if let Some(handle) = member {
            let zone = self.members.at(handle).zone;
            self.link(link_id).bind(handle, zone);
        }

        let link = self.link(link_id);
        // A repeated or replayed join must not trigger another transfer.
        if link
            .synced
            .is_some_and(|at| now - at < Duration::from_secs(5))
        {
            return;
        }
        link.queue_record(LOCAL);
        if let Some(handle) = superseded {
            link.queue_record(handle);
        }
        self.start_sync(now, link_id, wants_table);
        if let Some(handle) = member {
            let is_neighbour = self.overlay.neighbours().contains(&handle);
            self.link(link_id).ring = is_neighbour && !self.config.listen_only;
        }
    }

    /// Handles a multicast discovery announcement.
    fn handle_announce(&mut self, now: Instant, sender: &SenderInfo, addresses: &[SocketAddr]) {
        let nid = sender.identity.id.nid();
        if sender.identity.id == self.identity.id {
            return;
        }
        self.contacts.record_announcer(now, nid);
        if self
            .members
            .handle(nid)
            .is_some_and(|h| self.members.at(h).is_up())
        {
            return;
        }

        // Respond with probability 2/n, since a few contacts are enough.
        let up = self.overlay.len();
        if up > 2 && self.rng.below(up) >= 2 {
            return;
        }

        // Limit concurrent handshakes when hundreds of nodes start together.
        let in_progress = self
            .contacts
            .pending
            .iter()
            .filter(|a| a.discovered && now - a.sent_at < HANDSHAKE_TIMEOUT)
            .count();
        let to = addresses.iter().copied().find(|a| self.is_usable(a));
        if let Some(to) = to
            && in_progress < consts::ANNOUNCERS
            && !self
                .contacts
                .pending
                .iter()
                .any(|a| a.to == to && now - a.sent_at < HANDSHAKE_TIMEOUT)
        {
            self.start_handshake(now, to, true);
            self.contacts
                .pending
                .last_mut()
                .expect("handshake was just started")
                .discovered = true;
        }
    }
}

/// Returns the data that a cookie authenticates: the requester's address, id and salt.
fn cookie_input(from: SocketAddr, sender: &SenderInfo) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(80);
    crate::wire::put_address(&mut bytes, &from);
    bytes.extend_from_slice(&sender.identity.id.0);
    bytes.extend_from_slice(&sender.identity.salt);
    bytes
}
