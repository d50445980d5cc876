//! The handshake used for joining, discovery and reconnection: cookie request, cookie, join.
//!
//! As in DTLS (RFC 6347, section 4.2.1), a stateless cookie proves the requester's address before
//! the responder allocates anything.

use crate::config::consts;
use crate::context::Context;
use crate::ids::{LOCAL, LOCAL_ZONE, ZoneIndex};
use crate::keys::secret;
use crate::link::{Link, Links};
use crate::members::Member;
use crate::outbox::{Destination, Event};
use crate::time::Version;
use crate::wire::packet::{Hello, REDIRECT_ADDRESSES_MAX, SenderInfo};
use crate::wire::put_address;
use peermon_model::Instant;
use peermon_trust::CookieKey;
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
struct InitialSync {
    /// Time at which the join message was sent.
    started: Instant,
    /// Latest time at which the sync ends.
    deadline: Instant,
    /// Time at which the sync ends unless another record arrives.
    idle_deadline: Instant,
}

impl InitialSync {
    fn new(now: Instant, max: Duration) -> Self {
        InitialSync {
            started: now,
            deadline: now + max,
            idle_deadline: Instant::NEVER,
        }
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

/// A valid cookie, with which this node can join its sender.
#[derive(Debug)]
pub(crate) struct Offer {
    pub(crate) sender: SenderInfo,
    cookie: [u8; 16],
    redirects: Vec<SocketAddr>,
    request: PendingHandshake,
}

/// A handshake message that may lead to a new link.
#[derive(Debug)]
pub(crate) enum Handshake<'a> {
    Offer(Offer),
    /// A peer has presented a valid cookie and its signed record. The flag asks for the table.
    Join(SenderInfo, &'a [u8], bool),
}

/// Seeds, pending handshakes and their timers and rate limits.
#[derive(Debug)]
pub(crate) struct Joiner {
    cookie_key: CookieKey,
    initial_sync: InitialSync,
    seeds: Vec<Seed>,
    pending: Vec<PendingHandshake>,
    deadline: Instant,
    announce_at: Instant,
    /// The nids of the most recent announcers, with the time of their announcement.
    announcers: VecDeque<(u64, Instant)>,
    reconnect_at: Instant,
    /// Start of the current one-second window, and the cookie requests received in it.
    request_window: (Instant, u32),
    /// Joins in the window, counted separately so that a flood of requests cannot block them.
    joins: u32,
}

impl Joiner {
    pub(crate) fn new(seeds: &[SocketAddr], cookie_key: CookieKey, now: Instant) -> Self {
        let mut joiner = Joiner {
            cookie_key,
            initial_sync: InitialSync::new(now, Duration::ZERO),
            seeds: Vec::new(),
            pending: Vec::new(),
            deadline: now,
            announce_at: now,
            announcers: VecDeque::new(),
            reconnect_at: now,
            request_window: (now, 0),
            joins: 0,
        };
        joiner.add_seeds(seeds, now);
        joiner
    }

    pub(crate) fn add_seeds(&mut self, addresses: &[SocketAddr], now: Instant) {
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
    pub(crate) fn forget_zone(&mut self, zone: ZoneIndex) {
        for seed in &mut self.seeds {
            seed.zone.take_if(|z| *z == zone);
        }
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
        let is_recent = |a: &(u64, Instant)| now - a.1 < consts::ANNOUNCE_INTERVAL;
        self.announcers.len() >= consts::ANNOUNCERS && self.announcers.iter().all(is_recent)
    }

    pub(crate) fn unreached_seeds(&self) -> Vec<SocketAddr> {
        let unreached = self.seeds.iter().filter(|s| !s.reached);
        unreached.map(|s| s.addr).collect()
    }

    pub(crate) fn remove_seeds(&mut self, addresses: &[SocketAddr]) {
        let removed: Vec<SocketAddr> = addresses.iter().map(canonical).collect();
        self.seeds.retain(|s| !removed.contains(&s.addr));
    }

    pub(crate) fn deadline(&self) -> Instant {
        self.deadline.min(self.initial_sync.idle_deadline)
    }

    /// Returns whether the initial table transfer is in progress.
    pub(crate) fn is_syncing(&self, now: Instant) -> bool {
        now < self.initial_sync.deadline
    }

    /// Starts a short sync for a table that was loaded directly.
    pub(crate) fn begin_preload(&mut self, now: Instant) {
        self.initial_sync = InitialSync::new(now, consts::INITIAL_SYNC_IDLE);
        self.initial_sync.idle_deadline = self.initial_sync.deadline;
    }

    /// Extends the initial sync after a record has arrived.
    pub(crate) fn extend_sync(&mut self, now: Instant, links: &Links) {
        let rtts = links.iter().filter_map(|l| l.recovery().rtt_bound());
        let rtt = rtts.max().unwrap_or_default();
        let sync = &mut self.initial_sync;
        let earliest = sync.started + rtt * consts::INITIAL_SYNC_RTTS;
        sync.deadline = sync.deadline.max(earliest);
        sync.idle_deadline = sync.deadline.min(now + consts::INITIAL_SYNC_IDLE.max(rtt));
    }

    /// Ends the initial sync if records have stopped arriving, and returns whether it did.
    pub(crate) fn finish_idle_sync(&mut self, now: Instant) -> bool {
        let is_idle = now >= self.initial_sync.idle_deadline;
        if is_idle {
            self.initial_sync = InitialSync::new(now, Duration::ZERO);
        }
        is_idle
    }

    /// Starts a handshake by requesting a cookie from `to`.
    pub(crate) fn connect(&mut self, cx: &mut Context, now: Instant, to: SocketAddr, resync: bool) {
        self.pending.retain(|a| now - a.sent_at < HANDSHAKE_TIMEOUT);
        if self.pending.len() >= PENDING_MAX {
            self.pending.remove(0);
        }

        let token = u64::from_le_bytes(cx.keys.next_secret(b"token"));
        self.pending.push(PendingHandshake {
            to,
            sent_at: now,
            token,
            resync,
            redirects: 0,
            discovered: false,
        });

        let from = sender_info(cx, now);
        // Sometimes try another key: the peer may have missed a rotation, or rotated during a
        // partition.
        let key_ids: Vec<u8> = cx.keys.ring().iter().map(|k| k.0).collect();
        let pick = cx.rng.below(2 * key_ids.len());
        let key_id = *key_ids.get(pick).unwrap_or(&cx.keys.ring().sending());
        let hello = Hello::CookieRequest { from, token };
        send_hello(cx, Destination::Peer(to), key_id, &hello);
    }

    fn latest_request(&mut self) -> &mut PendingHandshake {
        self.pending.last_mut().expect("a handshake has started")
    }

    /// Contacts seeds, retries a down member and sends an announcement, if each is due.
    pub(crate) fn handle_contact_timers(&mut self, cx: &mut Context, now: Instant) {
        if now < self.deadline {
            return;
        }

        if !cx.leaving {
            self.contact_seeds(cx, now);
            self.reconnect_down_member(cx, now);
            if cx.config.discovery && !cx.config.listen_only && now >= self.announce_at {
                self.announce_at =
                    now + consts::ANNOUNCE_INTERVAL + cx.rng.jitter(consts::ANNOUNCE_INTERVAL / 4);
                if cx.overlay.len() == 1 || !self.has_enough_announcers(now) {
                    let hello = Hello::Announce {
                        from: sender_info(cx, now),
                        addresses: cx.record().addresses.clone(),
                    };
                    let key_id = cx.keys.ring().sending();
                    send_hello(cx, Destination::Discovery, key_id, &hello);
                }
            }
        }
        self.set_deadline(now);
    }

    /// Looks for a down member to contact no earlier than `until`.
    pub(crate) fn postpone_reconnect(&mut self, now: Instant, until: Instant) {
        if now < self.deadline && self.reconnect_at < until {
            self.reconnect_at = until;
            self.set_deadline(now);
        }
    }

    fn set_deadline(&mut self, now: Instant) {
        let seeds = self.seeds.iter().map(|s| s.next_attempt);
        let timers = seeds.chain([self.reconnect_at, self.announce_at]);
        let next = timers.filter(|t| *t > now).min();
        self.deadline = next.unwrap_or(now + Duration::from_secs(1));
    }

    fn contact_seeds(&mut self, cx: &mut Context, now: Instant) {
        for i in 0..self.seeds.len() {
            let seed = &self.seeds[i];
            if now < seed.next_attempt {
                continue;
            }

            let addr = seed.addr;
            let by_nid = seed.nid.and_then(|n| cx.members.handle(n));
            let is_reachable = |h| {
                let member = cx.members.at(h);
                let heard = member.version() != Version::NONE && !cx.zones.is_stale(member.zone());
                member.is_up() && (h == LOCAL || cx.links.to_member(h).is_some() || heard)
            };
            let member = by_nid.filter(|h| is_reachable(*h)).or_else(|| {
                let mut all = cx.members.iter();
                all.find(|(h, m)| m.record().addresses.contains(&addr) && is_reachable(*h))
                    .map(|(h, _)| h)
            });
            let zone = member.map(|h| cx.members.at(h).zone()).or(seed.zone);
            // With partial exports, a live seed in another zone may be missing from the table.
            let is_unexported =
                || cx.is_partial() && zone.is_some_and(|z| cx.zones.is_reachable(z));
            let reached = member.is_some() || is_unexported();

            // Retry if no record arrives in time. The seed may have dropped the link or reached its
            // rate limit.
            let linked = cx.links.iter().any(|l| {
                l.addr() == addr
                    && l.liveness().ever_heard()
                    && (cx.members.len() > 1 || now - l.liveness().opened() < consts::TABLE_TIMEOUT)
            });

            let backoff = self.seeds[i].backoff;
            // Jitter spreads the retries of nodes that started together.
            let delay = match () {
                () if linked && cx.members.len() == 1 => consts::TABLE_TIMEOUT,
                () if reached || linked => consts::SEED_RETRY_MAX,
                () => backoff * 3 / 4 + cx.rng.jitter(backoff / 2),
            };

            let seed = &mut self.seeds[i];
            seed.reached = reached || linked;
            seed.zone = zone;
            seed.next_attempt = now + delay;
            if seed.reached {
                seed.backoff = consts::SEED_RETRY_MIN;
            } else {
                seed.backoff = (backoff * 2).min(consts::SEED_RETRY_MAX);
                if cx.is_usable(&addr) {
                    self.connect(cx, now, addr, false);
                }
            }
        }
    }

    /// Contacts one random down member, in case it has restarted or a partition has healed.
    fn reconnect_down_member(&mut self, cx: &mut Context, now: Instant) {
        if now < self.reconnect_at {
            return;
        }
        self.reconnect_at = now + consts::RECONNECT_MIN / 2 + cx.rng.jitter(consts::RECONNECT_MIN);

        // Only relays reconnect to members of other zones.
        let relay = cx.is_relay();
        let is_responsible = |m: &Member| m.zone() == LOCAL_ZONE || relay;
        let candidates = cx
            .members
            .peers(|m| m.is_reconnect_due(now) && is_responsible(m));
        let Some(handle) = cx.rng.choose(&candidates) else {
            return;
        };

        let member = cx.members.at_mut(handle);
        let minutes = ((now - member.state_since()).as_secs() / 60).min(10) as u32;
        let delay = consts::RECONNECT_MIN * (1 << minutes);
        member.schedule_reconnect(now + delay.min(consts::RECONNECT_MAX));

        // Skip addresses that now belong to a live member, such as a reinstalled machine.
        let mut usable = cx.addresses(handle);
        usable.retain(|a| !cx.members.up().any(|m| m.record().addresses.contains(a)));
        if let Some(to) = cx.rng.choose(&usable) {
            self.connect(cx, now, to, true);
        }
    }

    /// Contacts random members while the local node appears partitioned.
    ///
    /// Nodes in a small partition have few ring neighbours left, and would otherwise declare each
    /// other down before the rings reform.
    pub(crate) fn contact_random_members(&mut self, cx: &mut Context, now: Instant) {
        let mut candidates = cx.members.peers(|m| m.zone() == LOCAL_ZONE && m.is_up());
        candidates.retain(|h| cx.links.to_member(*h).is_none());
        for _ in 0..consts::ISOLATED_CONTACTS.min(candidates.len()) {
            let handle = candidates.swap_remove(cx.rng.below(candidates.len()));
            if let Some(&to) = cx.addresses(handle).first() {
                self.connect(cx, now, to, true);
            }
        }
    }

    /// Starts a new window for the rate limits once a second.
    pub(crate) fn advance_window(&mut self, now: Instant) {
        if now - self.request_window.0 >= Duration::from_secs(1) {
            self.request_window = (now, 0);
            self.joins = 0;
        }
    }

    /// Handles an authenticated handshake message, or returns it if it may lead to a link.
    pub(crate) fn handle_hello<'a>(
        &mut self,
        cx: &mut Context,
        now: Instant,
        from: SocketAddr,
        key_id: u8,
        hello: Hello<'a>,
    ) -> Option<Handshake<'a>> {
        let count = match hello {
            Hello::CookieRequest { .. } => Some(&mut self.request_window.1),
            Hello::Join { .. } => Some(&mut self.joins),
            Hello::Cookie { .. } | Hello::Announce { .. } => None,
        };
        if let Some(count) = count {
            *count += 1;
            if *count > consts::HELLOS_PER_SECOND {
                cx.counters.dropped_hello_rate += 1;
                return None;
            }
        }

        match hello {
            Hello::CookieRequest {
                from: sender,
                token,
            } => self.handle_cookie_request(cx, now, from, key_id, &sender, token),
            Hello::Cookie {
                from: sender,
                requester_salt,
                token,
                cookie,
                redirects,
            } => {
                let local = cx.keys.identity();
                let peer = sender.identity;
                let is_false_clone =
                    peer.id == local.id && cookie != clone_proof(cx, token, &peer.salt);
                if requester_salt != local.salt || is_false_clone {
                    cx.counters.dropped_cookie += 1;
                } else if peer.id == local.id
                    && peer.salt != local.salt
                    && self.pending.iter().any(|a| a.token == token)
                {
                    // Another machine has this node's key. The initiator changes its own, unless
                    // it has already joined or its cluster clock shows that it started earlier.
                    // After a redirect, the other machine is the one that the cluster knows.
                    let mut requests = self.pending.iter();
                    let is_redirected = requests.any(|a| a.token == token && a.redirects > 0);
                    self.pending.retain(|a| a.token != token);
                    let lead = cx.clock.at(now).0.saturating_sub(sender.time.0);
                    let is_older = Duration::from_micros(lead) > consts::DUPLICATE_ID_LEAD;
                    let is_established = cx.members.len() > 1 || (is_older && !is_redirected);
                    if !is_established {
                        let addresses = vec![from];
                        cx.outbox.emit(Event::DuplicateId { addresses });
                    }
                } else if peer.id != local.id
                    && let Some(request) = self.take_request(now, peer.id.nid(), token)
                {
                    return Some(Handshake::Offer(Offer {
                        sender,
                        cookie,
                        redirects,
                        request,
                    }));
                } else {
                    cx.counters.dropped_cookie += 1;
                }
            }
            Hello::Join {
                from: sender,
                cookie,
                wants_table,
                signed,
            } => {
                let slot = now.as_nanos() / consts::COOKIE_SLOT.as_nanos() as u64;
                let input = cookie_input(from, &sender);
                if self.cookie_key.is_valid(slot, &input, &cookie) {
                    return Some(Handshake::Join(sender, signed, wants_table));
                }
                cx.counters.dropped_cookie += 1;
            }
            Hello::Announce {
                from: sender,
                addresses,
            } => self.handle_announce(cx, now, &sender, &addresses),
        }
        None
    }

    fn handle_cookie_request(
        &mut self,
        cx: &mut Context,
        now: Instant,
        from: SocketAddr,
        key_id: u8,
        sender: &SenderInfo,
        token: u64,
    ) {
        if sender.identity.salt == cx.keys.identity().salt {
            // This node is its own seed. Check the source so that a reflected request cannot remove
            // another seed.
            if cx.record().addresses.contains(&from) {
                self.seeds.retain(|s| s.addr != from);
            }
            return;
        }

        let slot = now.as_nanos() / consts::COOKIE_SLOT.as_nanos() as u64;
        let cookie = if sender.identity.id == cx.keys.identity().id {
            if !cx.record().addresses.contains(&from) {
                cx.outbox.emit(Event::Cloned { address: from });
            }
            clone_proof(cx, token, &cx.keys.identity().salt)
        } else {
            self.cookie_key.cookie(slot, &cookie_input(from, sender))
        };
        cx.outbox.refill(now);
        let established = established_addresses(cx, from, sender);
        let redirects = match () {
            () if !established.is_empty() => established,
            // A node that is still joining has only a partial table to offer.
            () if self.is_syncing(now) => self.random_members_or_seeds(cx, from),
            () if is_busy(cx, 1) => random_member_addresses(cx),
            () => Vec::new(),
        };

        let hello = Hello::Cookie {
            from: sender_info(cx, now),
            requester_salt: sender.identity.salt,
            token,
            cookie,
            redirects,
        };
        send_hello(cx, Destination::Peer(from), key_id, &hello);
    }

    fn random_members_or_seeds(&self, cx: &mut Context, except: SocketAddr) -> Vec<SocketAddr> {
        let members = random_member_addresses(cx);
        if !members.is_empty() {
            return members;
        }
        let seeds = self.seeds.iter().map(|s| s.addr).filter(|a| *a != except);
        seeds.take(REDIRECT_ADDRESSES_MAX).collect()
    }

    /// Handles a multicast discovery announcement.
    fn handle_announce(
        &mut self,
        cx: &mut Context,
        now: Instant,
        sender: &SenderInfo,
        addresses: &[SocketAddr],
    ) {
        let nid = sender.identity.id.nid();
        if sender.identity.id == cx.keys.identity().id {
            return;
        }
        self.record_announcer(now, nid);
        if cx.members.by_nid(nid).is_some_and(Member::is_up) {
            return;
        }

        // Respond with probability 2/n, since a few contacts are enough.
        let up = cx.overlay.len();
        if up > 2 && cx.rng.below(up) >= 2 {
            return;
        }

        // Limit concurrent handshakes when hundreds of nodes start together.
        let is_active = |a: &&PendingHandshake| now - a.sent_at < HANDSHAKE_TIMEOUT;
        let mut active = self.pending.iter().filter(is_active);
        if let Some(&to) = addresses.iter().find(|a| cx.is_usable(a))
            && active.clone().filter(|a| a.discovered).count() < consts::ANNOUNCERS
            && !active.any(|a| a.to == to)
        {
            self.connect(cx, now, to, true);
            self.latest_request().discovered = true;
        }
    }

    /// Removes and returns the request that a cookie responds to.
    fn take_request(&mut self, now: Instant, nid: u64, token: u64) -> Option<PendingHandshake> {
        self.pending.retain(|a| now - a.sent_at < HANDSHAKE_TIMEOUT);
        // Match by token, because a multihomed host may respond from another address.
        let request = *self.pending.iter().find(|a| a.token == token)?;
        // Join only once, even if the request was repeated.
        self.pending.retain(|a| a.to != request.to);

        for seed in self.seeds.iter_mut().filter(|s| s.addr == request.to) {
            seed.nid = Some(nid);
            // The seed is alive, so retry soon in case it rejects the join.
            seed.backoff = consts::SEED_RETRY_MIN;
            seed.next_attempt = now + consts::SEED_RETRY_MIN;
        }
        self.deadline = self.deadline.min(now + consts::SEED_RETRY_MIN);
        Some(request)
    }

    /// Returns whether to join the sender of an offer. Follows a redirect instead if there is one.
    pub(crate) fn accepts(&mut self, cx: &mut Context, now: Instant, offer: &Offer) -> bool {
        let is_alone = cx.members.len() == 1;
        let request = offer.request;
        let mut usable = offer.redirects.clone();
        usable.retain(|a| cx.is_usable(a) && !cx.record().addresses.contains(a));
        if is_alone
            && request.redirects < REDIRECTS_MAX
            && let Some(to) = cx.rng.choose(&usable)
        {
            self.connect(cx, now, to, false);
            self.latest_request().redirects = request.redirects + 1;
            return false;
        }

        // One transfer is enough. This peer is retried later if the table does not include it.
        let may_start = now - self.initial_sync.started < consts::SEED_RETRY_MIN;
        request.resync || !(self.is_syncing(now) && (!is_alone || may_start))
    }

    /// Sends the join message. Returns whether this node should also send its fresh rows.
    pub(crate) fn send_join(
        &mut self,
        cx: &mut Context,
        now: Instant,
        to: SocketAddr,
        key_id: u8,
        offer: &Offer,
    ) -> bool {
        let wants_table = cx.members.len() == 1;
        if wants_table {
            self.initial_sync = InitialSync::new(now, consts::INITIAL_SYNC_MAX);
        }
        let local_record = Arc::clone(cx.members.at(LOCAL).signed());
        let hello = Hello::Join {
            from: sender_info(cx, now),
            cookie: offer.cookie,
            wants_table,
            signed: &local_record.bytes,
        };
        send_hello(cx, Destination::Peer(to), key_id, &hello);
        offer.request.resync || !wants_table
    }
}

fn send_hello(cx: &mut Context, to: Destination, key_id: u8, hello: &Hello<'_>) {
    cx.send_connectionless(to, key_id, hello.kind(), |out| hello.write(out));
}

/// Returns whether table transfers or temporary links have reached `factor` times their limit, or
/// the rate limit does not cover one more transfer.
pub(crate) fn is_busy(cx: &Context, factor: usize) -> bool {
    let is_transfer = |l: &Link| l.queue().records() > TRANSFER_THRESHOLD && l.synced().is_some();
    let transfers = cx.links.select(is_transfer).count();
    let extra_links = cx
        .links
        .select(|l| !l.is_ring() && !l.is_listener())
        .count();
    // A sole transfer needs only a positive balance above the reserve.
    let records = if transfers == 0 { 0 } else { transfers + 1 } * cx.members.len();
    let available = cx.outbox.tokens_above(consts::ROWS_RESERVE_SECONDS);
    transfers >= consts::SYNCS_MAX * factor
        || extra_links >= consts::EXTRA_LINKS_MAX * factor
        || available <= records as f64 * consts::RECORD_BYTES
}

fn sender_info(cx: &Context, now: Instant) -> SenderInfo {
    SenderInfo {
        identity: cx.keys.identity(),
        incarnation: cx.record().incarnation,
        time: cx.clock.at(now),
    }
}

fn random_member_addresses(cx: &mut Context) -> Vec<SocketAddr> {
    let first_address = |h| cx.members.at(h).record().addresses.first().copied();
    let peers = cx.members.peers(Member::is_up);
    let up: Vec<SocketAddr> = peers.into_iter().filter_map(first_address).collect();
    let n = REDIRECT_ADDRESSES_MAX.min(up.len());
    (0..n).map(|_| up[cx.rng.below(up.len())]).collect()
}

/// Returns the addresses of the running member that has the ID of `sender`, if it is elsewhere.
///
/// A clone that is sent there learns that it is one before it joins. A node that has only moved gets
/// no answer, and joins when its previous session has been declared down.
fn established_addresses(cx: &Context, from: SocketAddr, sender: &SenderInfo) -> Vec<SocketAddr> {
    let member = cx.members.by_nid(sender.identity.id.nid());
    let member = member.filter(|m| m.is_up() && !cx.zones.is_stale(m.zone()));
    let record = member.map(Member::record).filter(|record| {
        record.id == sender.identity.id
            && record.id != cx.keys.identity().id
            && record.salt != sender.identity.salt
            && !record.addresses.contains(&from)
    });
    let addresses = record.into_iter().flat_map(|record| &record.addresses);
    addresses.copied().take(REDIRECT_ADDRESSES_MAX).collect()
}

/// Returns a value that only a holder of this node's private key can compute, so that another
/// member cannot make the node abandon its key. Ed25519 signatures are deterministic.
fn clone_proof(cx: &Context, token: u64, responder_salt: &[u8; 16]) -> [u8; 16] {
    let token = token.to_le_bytes();
    let message = [b"peermon clone\0".as_slice(), &token, responder_salt].concat();
    let signature = cx.keys.node_key().sign(&message);
    secret(&cx.keys.identity().id.0, &signature, 0)
}

fn canonical(address: &SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

/// Returns the data that a cookie authenticates: the requester's address, id and salt.
fn cookie_input(from: SocketAddr, sender: &SenderInfo) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(80);
    put_address(&mut bytes, &from);
    bytes.extend_from_slice(&sender.identity.id.0);
    bytes.extend_from_slice(&sender.identity.salt);
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Datagram, address, context_of, secs, sent};

    const START: Instant = Instant::ZERO;

    struct Node {
        cx: Context,
        joiner: Joiner,
    }

    impl Node {
        fn new(n: usize, seeds: &[SocketAddr]) -> Self {
            let cookie_key = CookieKey::new(&[n as u8; 32]);
            Node {
                cx: context_of(n),
                joiner: Joiner::new(seeds, cookie_key, START),
            }
        }

        /// Returns a cookie request to node 1.
        fn request(&mut self) -> Datagram {
            self.joiner.connect(&mut self.cx, START, address(1), false);
            sent(&mut self.cx).remove(0)
        }

        /// Handles a datagram from the address of node `from`.
        fn receive<'a>(
            &mut self,
            now: Instant,
            from: usize,
            datagram: &'a Datagram,
        ) -> Option<Handshake<'a>> {
            let hello = Hello::read(datagram.kind, &datagram.body).expect("valid message");
            let key_id = self.cx.keys.ring().sending();
            self.joiner.advance_window(now);
            self.joiner
                .handle_hello(&mut self.cx, now, address(from), key_id, hello)
        }
    }

    /// Returns nodes 0 and 1, and the cookie with which node 1 has responded to node 0.
    fn begin_handshake() -> (Node, Node, Datagram) {
        let mut node = Node::new(0, &[]);
        let mut seed = Node::new(1, &[]);
        seed.receive(START, 0, &node.request());
        let cookie = sent(&mut seed.cx).remove(0);
        (node, seed, cookie)
    }

    #[test]
    fn join_needs_a_recent_cookie_for_its_address() {
        let (mut node, mut seed, cookie) = begin_handshake();
        let Some(Handshake::Offer(offer)) = node.receive(START, 1, &cookie) else {
            panic!("the cookie is an offer");
        };
        let key_id = node.cx.keys.ring().sending();
        node.joiner
            .send_join(&mut node.cx, START, address(1), key_id, &offer);
        let join = sent(&mut node.cx).remove(0);

        let expired = START + 2 * consts::COOKIE_SLOT;
        for (now, from, expected) in [(START, 2, false), (START, 0, true), (expired, 0, false)] {
            let handshake = seed.receive(now, from, &join);
            let admitted = matches!(handshake, Some(Handshake::Join(_, _, true)));
            assert_eq!(admitted, expected, "from node {from} at {now:?}");
        }
    }

    #[test]
    fn cookie_is_accepted_once_and_only_in_time() {
        for (delay, expected) in [(secs(1), [true, false]), (HANDSHAKE_TIMEOUT, [false; 2])] {
            let (mut node, _, cookie) = begin_handshake();
            let offers = expected.map(|_| node.receive(START + delay, 1, &cookie).is_some());
            assert_eq!(offers, expected, "after {delay:?}");
        }
    }

    #[test]
    fn cookie_requests_are_limited_per_second() {
        let request = Node::new(0, &[]).request();
        let mut seed = Node::new(1, &[]);
        let limit = consts::HELLOS_PER_SECOND as usize;
        for (now, requests, cookies) in [(START, limit + 1, limit), (START + secs(1), 1, 1)] {
            for _ in 0..requests {
                seed.receive(now, 0, &request);
            }
            assert_eq!(sent(&mut seed.cx).len(), cookies);
        }
    }

    #[test]
    fn silent_seed_is_retried_with_exponential_backoff() {
        let Node { mut cx, mut joiner } = Node::new(0, &[address(1)]);
        let mut attempts = Vec::new();
        while joiner.deadline() < START + secs(60) {
            let now = joiner.deadline();
            joiner.handle_contact_timers(&mut cx, now);
            let requests = sent(&mut cx).into_iter();
            let to_seed = requests.filter(|d| d.to == Destination::Peer(address(1)));
            attempts.extend(to_seed.map(|_| now));
        }

        let backoffs = [0.25, 0.5, 1.0, 2.0, 4.0, 8.0, 10.0, 10.0];
        for (i, backoff) in backoffs.into_iter().enumerate() {
            let delay = (attempts[i + 1] - attempts[i]).as_secs_f64();
            assert!(
                (0.75..=1.25).contains(&(delay / backoff)),
                "retry {i} after {delay} s"
            );
        }
    }
}
