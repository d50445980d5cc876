//! Runs the stages of delivery in order, at each step of a node.

mod listing;

use crate::attempt::{AttemptId, SendOutcome};
use crate::episodes::blackout::Blackout;
use crate::episodes::closing::{Closer, Evidence};
use crate::episodes::opening::Opener;
use crate::episodes::posted::{PostError, Posted, PostedAlert, PostedChanges};
use crate::episodes::retention;
use crate::episodes::review::Reviews;
use crate::log::episode::{EndReason, Episode, Kind};
use crate::log::{Changes, Delta, Log, MessageSubject, Stream};
use crate::protocol::messages::{ClaimAlerts, ClaimReply, SyncLog};
use crate::protocol::output::{Note, Output};
use crate::replication::roles::{self, Roles};
use crate::replication::sync::{Links, Own, PAGE_BYTES};
use crate::routing::{Router, receiver_of};
use crate::sending::leases::{Leases, SavedLease};
use crate::sending::notifier::{Notifier, ReceiverStatus, Shared};
use crate::sending::sweep::Extent;
use crate::settings::inhibitions::Inhibitions;
use crate::settings::policy::Policy;
use crate::view::View;
use peermon_alert_rules::cluster::snapshot::NodeSnapshot;
use peermon_alert_rules::definition::compiled::Scope;
use peermon_alert_rules::definition::compiled::series_group::SeriesGroup;
use peermon_alert_rules::query::episode_id::StartId;
use peermon_alert_rules::query::{EvaluateRule, Purpose, RuleResult};
use peermon_alert_rules::scheduling::active::{ActiveRule, MissedEpisode};
use peermon_alert_rules::scheduling::rules::Rules;
use peermon_alert_rules::tracking::describe::Transition;
use peermon_api::AlertList;
use peermon_model::memory::Ledger;
use peermon_model::pull::Progress;
use peermon_model::{Instant, NodeEntry, NodeId, Principal};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The time between reviews of all episodes. Between them, only those that change are looked at.
const ROUND: Duration = Duration::from_millis(900);
/// The time between removals of old records from the log.
const EXPIRY_INTERVAL: Duration = Duration::from_mins(1);
/// The number of log changes after which old records are removed before [`EXPIRY_INTERVAL`] has passed.
const EXPIRY_CHANGES: u64 = 8_192;

/// One node's part in the delivery of alerts.
#[derive(Debug)]
pub struct Delivery {
    log: Log,
    opener: Opener,
    posted: Posted,
    closer: Closer,
    reviews: Reviews,
    blackout: Blackout,
    inhibitions: Inhibitions,
    roles: Roles,
    links: Links,
    leases: Leases,
    /// The notifier of each destination, by name. The log and the roles call a destination a "receiver".
    notifiers: BTreeMap<String, Notifier>,
    /// [`Instant::ZERO`] asks for a round at once, which plans all alerts again.
    next_round: Instant,
    /// When old records were last removed, and the log's serial number then.
    expired: (Instant, u64),
    /// When this node last had a reason to keep other nodes' episodes: being a sender or a keeper, or listing alerts.
    /// `drop_handed_over` removes those episodes only after [`roles::HANDOVER`] has passed since this time.
    kept_at: Instant,
    started: Instant,
}

impl Delivery {
    /// Restores delivery from the saved `log` and `leases`. `run` identifies this start of the daemon.
    pub fn new(
        snapshot: &NodeSnapshot<'_>,
        run: StartId,
        log: Changes,
        leases: Vec<SavedLease>,
        ledger: &Ledger,
    ) -> Delivery {
        let (now, me) = (snapshot.now, snapshot.table.me);
        let mut log = Log::new(now, me, run, log, ledger);
        Delivery {
            leases: Leases::new(now, me, leases, &mut log),
            log,
            opener: Opener::default(),
            posted: Posted::default(),
            closer: Closer::default(),
            reviews: Reviews::default(),
            blackout: Blackout::new(now),
            inhibitions: Inhibitions::default(),
            roles: Roles::new(me),
            links: Links::new(run),
            notifiers: BTreeMap::new(),
            next_round: now,
            expired: (now, 0),
            kept_at: now,
            started: now,
        }
    }

    /// Returns the current assignment of senders and keepers.
    pub fn roles(&self) -> &Roles {
        &self.roles
    }

    /// Returns the log, to save it.
    pub fn log(&mut self) -> &mut Log {
        &mut self.log
    }

    /// Returns the leases that have begun or ended since the last call, or all leases if `is_complete`.
    pub fn take_unsaved_leases(&mut self, is_complete: bool) -> Vec<SavedLease> {
        self.leases.take_unsaved(is_complete)
    }

    /// Returns how many records from peers were invalid or did not fit, since the last call.
    pub fn take_rejected(&mut self) -> usize {
        self.links.take_rejected()
    }

    /// Applies new settings: notes the removed rules, and keeps one notifier for each destination of `router`.
    pub fn handle_policy(&mut self, old: &Policy, new: &Policy, router: &Router) {
        if old.rules != new.rules {
            let remaining = BTreeSet::from_iter(new.alert_names());
            let removed = old.alert_names().filter(|name| !remaining.contains(name));
            self.closer.handle_removed_rules(removed.cloned().collect());
        }
        let removed = self
            .notifiers
            .extract_if(.., |name, _| !router.destinations().contains_key(name));
        for (name, notifier) in removed {
            notifier.close(&mut self.leases);
            self.log.retain_receivers(|receiver| receiver != name);
        }
        for name in router.destinations().keys() {
            self.notifiers
                .entry(name.clone())
                .or_insert_with(|| Notifier::new(name));
        }
        self.next_round = Instant::ZERO;
    }

    /// Handles the result of a query that a stage of delivery has asked for, which is `None` on failure. Returns the series
    /// groups whose orphans (episodes without an evaluator) still fire, which this node should start to evaluate.
    pub fn handle_evaluation(
        &mut self,
        view: &View<'_>,
        rules: &Rules,
        request: &EvaluateRule,
        result: Option<RuleResult>,
    ) -> BTreeSet<SeriesGroup> {
        match request.purpose {
            Purpose::Alerts => unreachable!("the rules handle their own results"),
            Purpose::Orphans => {
                return self.closer.orphans.handle_result(
                    &rules.round(&view.snapshot, view.uptime),
                    &self.log,
                    &self.links,
                    request,
                    result,
                    |episode, lacks_data| self.blackout.may_hide(view, rules, episode, lacks_data),
                );
            }
            Purpose::Review => {
                self.reviews
                    .handle_result(view, &self.log, request, result.as_ref());
            }
            Purpose::Blackout => self.blackout.handle_result(view, request, result.as_ref()),
        }
        BTreeSet::new()
    }

    /// Forgets the failures and limits of a receiver whose address or credentials have changed.
    pub fn handle_receiver_change(&mut self, receiver: &str) {
        self.notifiers_of(receiver)
            .for_each(Notifier::handle_new_settings);
    }

    /// Adds, renews or ends an alert that the client `sender` has posted to Alertmanager's API.
    ///
    /// # Errors
    ///
    /// Fails if the alert is invalid, or if there is no room for it.
    pub fn handle_posted(
        &mut self,
        snapshot: &NodeSnapshot<'_>,
        sender: &Principal,
        alert: PostedAlert,
    ) -> Result<(), PostError> {
        self.posted
            .add((snapshot.now, snapshot.wall), sender, alert)
    }

    /// Withdraws the records that came through `revoked` nodes, and fetches the peers' logs again.
    pub fn handle_revoked(
        &mut self,
        now: Instant,
        revoked: &BTreeSet<NodeId>,
        outputs: &mut Vec<Output>,
    ) {
        self.discard_floods(revoked, outputs);
        self.log.withdraw(now, revoked);
        self.links.restart();
        self.next_round = Instant::ZERO;
    }

    /// Replans all messages at the next step, because this node must now ask the history about provisional episodes.
    pub fn handle_rejoin(&mut self) {
        self.reviews.handle_rejoin();
        self.next_round = Instant::ZERO;
    }

    /// Chooses the keepers, and the senders of each destination from its `eligible` nodes.
    pub fn assign(
        &mut self,
        snapshot: &NodeSnapshot<'_>,
        eligible: BTreeMap<String, Vec<&NodeEntry>>,
    ) {
        self.roles.assign(snapshot, eligible);
    }

    /// Ends the episodes of the `resolved` alerts, and opens or updates the episodes of firing alerts. `missed` are
    /// alerts that fired and ended while no node could evaluate their rule, which are recorded as ended episodes.
    ///
    /// Returns the IDs of resolved alerts whose episodes stay open, because they may still fire on another node.
    pub fn follow_rules(
        &mut self,
        view: &View<'_>,
        rules: &Rules,
        resolved: impl Iterator<Item = Transition>,
        missed: &[MissedEpisode],
        outputs: &mut Vec<Output>,
    ) -> BTreeSet<String> {
        self.log.update_budget();
        if view.revoked.contains(&view.me()) {
            self.opener.close_all(view, &mut self.log);
            return BTreeSet::new();
        }
        let stores_alert_log = self.roles.stores_alert_log();
        let unreachable = self.opener.follow_links(view, &self.links);
        let is_resolved = |change: &Transition| !change.alert.state.is_firing();
        let PostedChanges {
            alerts: mut posted,
            stated_ends: ends,
        } = self.posted.take_changes(view.now());
        let may_be_hidden = |episode: &Episode, lacks_data| {
            self.blackout.may_hide(view, rules, episode, lacks_data)
        };
        let released = self
            .opener
            .end(view, resolved, &ends, may_be_hidden, &mut self.log);
        for episode in missed {
            self.opener.add_missed(view, episode, &mut self.log);
        }
        self.opener.end(
            view,
            unreachable
                .iter()
                .cloned()
                .map(Transition::from)
                .filter(is_resolved),
            &ends,
            may_be_hidden,
            &mut self.log,
        );
        outputs.extend(
            unreachable
                .into_iter()
                .filter(|_| stores_alert_log)
                .map(Output::Record),
        );

        // Keep a resolved alert only if it still has an open episode. Prometheus keeps posting a resolved alert for a
        // while, and each repeat would otherwise be recorded in history.
        posted.retain(|alert| {
            let mut episodes = self.log.episodes_of(&alert.id);
            alert.state.is_firing() || episodes.any(|held| held.value.is_open())
        });
        let ended = posted
            .iter()
            .cloned()
            .map(Transition::from)
            .filter(is_resolved);
        self.opener
            .end(view, ended, &ends, may_be_hidden, &mut self.log);
        outputs.extend(posted.into_iter().map(Output::Record));

        self.opener
            .follow_rules(view, rules, &self.posted, stores_alert_log, &mut self.log);
        released
    }

    /// Reviews episodes, sends due messages and replicates the log. The caller sets `is_ready` to false while this node
    /// must not send messages, for example because it has just started and does not yet know what other senders have
    /// sent.
    pub fn step(
        &mut self,
        view: &View<'_>,
        rules: &Rules,
        is_ready: bool,
        outputs: &mut Vec<Output>,
    ) {
        let now = view.now();
        let extent = match self.next_round {
            Instant::ZERO => Extent::All,
            time if now >= time => Extent::Round,
            _ => Extent::None,
        };
        if extent != Extent::None {
            self.next_round = now + ROUND;
            self.review(view, rules, outputs);
        }
        self.send(view, is_ready, extent, outputs);
    }

    /// Continues to send after a reply from a peer or a receiver. Unlike [`Delivery::step`], this looks only at the alerts
    /// that have changed, so its cost does not depend on how many others there are.
    pub fn continue_sending(&mut self, view: &View<'_>, is_ready: bool, outputs: &mut Vec<Output>) {
        // A process that was suspended must first learn what has happened meanwhile.
        let is_current = view.now() < self.next_round + 2 * ROUND;
        // New settings and a reunion ask for a round at once, because they can change every plan.
        if is_current && self.next_round != Instant::ZERO {
            self.send(view, is_ready, Extent::None, outputs);
        }
    }

    fn send(
        &mut self,
        view: &View<'_>,
        is_ready: bool,
        mut extent: Extent,
        outputs: &mut Vec<Output>,
    ) {
        self.leases.expire(view, &mut self.log);

        let mut changed = self.log.take_changed();
        let is_round = extent != Extent::None;
        let may_inhibit = |alert: &String| {
            let mut episodes = self.log.episodes_of(alert);
            episodes.any(|item| view.may_inhibit(&item.value))
        };
        if is_round || changed.iter().any(may_inhibit) {
            let inhibitions = view.inhibitions(&self.log);
            if inhibitions != self.inhibitions {
                extent = Extent::All;
            }
            self.inhibitions = inhibitions;
        }
        let mut shared = Shared {
            log: &mut self.log,
            leases: &mut self.leases,
            links: &mut self.links,
            roles: &self.roles,
            inhibitions: &self.inhibitions,
            reviews: &self.reviews,
            outputs,
        };
        for (name, notifier) in &mut self.notifiers {
            let position = self.roles.position(name).filter(|_| is_ready);
            notifier.plan(view, position, &changed, extent, &mut shared);
            let senders = if position.is_some() {
                self.roles.acting_senders(name)
            } else {
                &[]
            };
            notifier.step(view, senders, &mut shared);
        }

        if is_round {
            changed.extend(self.log.alerts().cloned());
        }
        self.finish_settled(view, &changed);
        self.start_exchanges(view, outputs);
    }

    /// Returns the digest of this node's episodes (0 if there are none), and whether any episode is open. Episodes
    /// about members do not count as open, because peers see those in their own cluster tables.
    pub fn summary(&self, me: NodeId) -> (u32, bool) {
        let mut own = self.log.episodes_from(me).peekable();
        let digest = match own.peek() {
            Some(_) => (self.log.run().0 as u32)
                .wrapping_add(self.opener.changes())
                .max(1),
            None => 0,
        };
        (
            digest,
            own.any(|episode| episode.is_open() && episode.kind != Kind::Member),
        )
    }

    /// Merges a peer's [`Output::Sync`] request, and returns the response.
    pub fn handle_sync(
        &mut self,
        view: &View<'_>,
        rules: &Rules,
        peer: NodeId,
        request: &SyncLog,
    ) -> SyncLog {
        self.receive(view, peer, request);
        let own = Own {
            log: &self.log,
            roles: &self.roles,
            attempts: self.leases.in_progress(),
            table: view.snapshot.table,
        };
        let mut reply = self.links.reply(view.now(), peer, own);
        if request.wants_pending {
            let rules = rules
                .iter()
                .filter(|active| active.rule().scope() != Scope::Members);
            reply.add_pending(rules.flat_map(ActiveRule::alerts));
        }
        reply
    }

    /// Handles the reply to [`Output::Sync`], which is `None` on failure. Returns the request for the next page, if
    /// any.
    pub fn handle_sync_reply(
        &mut self,
        view: &View<'_>,
        peer: NodeId,
        reply: Option<&SyncLog>,
    ) -> Option<Output> {
        let progress = match reply {
            Some(reply) if self.receive(view, peer, reply) => Progress::Complete,
            Some(_) => Progress::Partial,
            None => Progress::Failed,
        };
        let own = Own {
            log: &self.log,
            roles: &self.roles,
            attempts: self.leases.in_progress(),
            table: view.snapshot.table,
        };
        self.links.finish(view, peer, progress, own)
    }

    /// Answers a peer's [`Output::Claim`]. A known sender gets a lease on the alerts that are not refused.
    pub fn handle_claim(
        &mut self,
        view: &View<'_>,
        peer: NodeId,
        claim: &ClaimAlerts,
    ) -> ClaimReply {
        let receiver = &claim.intent.receiver;
        let Some(notifier) = self.notifiers.get_mut(receiver) else {
            return ClaimReply::default();
        };
        // Only a peer that this node knows as a sender gets a lease. Any other peer is still told which alerts to leave
        // out, because it may have become a sender through a change that this node has not seen yet.
        let is_believed =
            self.roles.sends_to(peer).contains(receiver) && !view.revoked.contains(&peer);
        let mut refused = notifier.handle_claim(view.me(), peer, claim, is_believed);

        let leased = self.leases.leased(receiver, Some(peer));
        let stream = Stream {
            node: peer,
            token: claim.cursor.token,
        };
        let position = claim.cursor.position(self.log.run());
        let mut news = Delta::default();
        for claimed in &claim.intent.alerts {
            let subject = MessageSubject {
                receiver,
                alert: &claimed.alert,
                episode: claimed.episode,
                is_firing: claimed.is_firing,
                count: claimed.count,
            };
            if self
                .log
                .find_news(stream, position, &subject, &mut news, PAGE_BYTES)
                || leased.contains(subject.alert)
            {
                refused.insert(claimed.alert.clone());
            }
        }

        let reply = ClaimReply {
            refused,
            news: news.changes,
        };
        if is_believed {
            self.leases.grant(view.now(), peer, claim, &reply);
        }
        reply
    }

    /// Handles the `reply` of `peer` to the [`Output::Claim`] for `attempt`: merges the log records in the reply, and
    /// tells the attempt which alerts the peer refused. `reply` is `None` if the request failed.
    pub fn handle_claim_reply(
        &mut self,
        view: &View<'_>,
        peer: NodeId,
        attempt: AttemptId,
        reply: Option<&ClaimReply>,
    ) {
        if let Some(reply) = reply {
            self.links
                .receive_news(view, &self.roles, &mut self.log, peer, &reply.news);
        }
        for notifier in self.notifiers.values_mut() {
            notifier.handle_claim_reply(view.now(), peer, attempt, reply);
        }
    }

    /// Ends the `attempt` that an [`Output::Send`] asked for. Depending on `outcome`, the attempt's notifier records
    /// the delivery in the log or schedules a retry.
    pub fn handle_sent(
        &mut self,
        view: &View<'_>,
        attempt: AttemptId,
        outcome: SendOutcome,
        outputs: &mut Vec<Output>,
    ) {
        let mut shared = Shared {
            log: &mut self.log,
            leases: &mut self.leases,
            links: &mut self.links,
            roles: &self.roles,
            inhibitions: &self.inhibitions,
            reviews: &self.reviews,
            outputs,
        };
        if let Some(notifier) = self.notifiers.values_mut().find(|n| n.has_attempt(attempt)) {
            notifier.handle_sent(view, attempt, outcome, &mut shared);
        }
    }

    /// Tells the notifiers of `receiver` whether an [`Output::Probe`] reached it. If this node is in a minority, they
    /// use that to decide whether they may send.
    pub fn handle_probe(&mut self, now: Instant, receiver: &str, outcome: SendOutcome) {
        for notifier in self.notifiers_of(receiver) {
            notifier.handle_probe(now, outcome);
        }
    }

    /// Returns the requests to peers that bring [`Delivery::list`] up to date. Preparing one listing can take several
    /// calls. Set `is_new_list` in the first of them, to fetch the peers' pending alerts too.
    pub fn refresh(&mut self, view: &View<'_>, is_new_list: bool) -> Vec<Output> {
        self.roles.start_reading(view.now());
        if is_new_list {
            self.links.refresh(view, &self.roles);
        }
        let mut outputs = Vec::new();
        self.start_exchanges(view, &mut outputs);
        outputs
    }

    /// Returns whether requests from [`Delivery::refresh`] are still awaiting a response.
    pub fn is_refreshing(&self) -> bool {
        self.links.is_busy()
    }

    /// Lists the known alerts, most severe first. With `is_local`, lists only the alerts that this node evaluates.
    pub fn list(&self, view: &View<'_>, rules: &Rules, is_local: bool) -> AlertList {
        listing::list(self, view, rules, is_local)
    }

    /// Lists the firing alerts about which this node is about to send a message, once for each receiver.
    pub fn unsent(&self) -> impl Iterator<Item = &std::sync::Arc<peermon_api::Alert>> {
        self.notifiers.values().flat_map(Notifier::unsent)
    }

    /// Returns the state of the receivers to which this node sends.
    pub fn receivers(&self, now: Instant) -> BTreeMap<String, ReceiverStatus> {
        let notifiers = self
            .notifiers
            .iter()
            .filter(|(name, _)| self.roles.position(name).is_some());
        let mut statuses = BTreeMap::<String, ReceiverStatus>::new();
        for (name, notifier) in notifiers {
            let status = statuses.entry(receiver_of(name).into()).or_default();
            status.add(notifier.status(now));
        }
        statuses
    }

    /// Returns warnings for the user about the alerts, from this node or from peers, that are not sent because the
    /// log's memory limit is reached.
    pub fn exceeded_limits(&self, view: &View<'_>) -> Vec<String> {
        let own = self.opener.refused().describe();
        let peers = self.links.incomplete().filter_map(|id| view.node(id));
        let peers = peers.map(|node| format!("some alerts from {}", node.record.name));
        let all = own.chain(peers.filter(|_| self.roles.stores_alert_log()));
        all.map(|alerts| format!("{alerts} are not sent, because the memory for alerts is full"))
            .collect()
    }

    fn notifiers_of(&mut self, receiver: &str) -> impl Iterator<Item = &mut Notifier> {
        let all = self.notifiers.iter_mut();
        all.filter_map(move |(name, notifier)| (receiver_of(name) == receiver).then_some(notifier))
    }

    fn receive(&mut self, view: &View<'_>, peer: NodeId, message: &SyncLog) -> bool {
        let is_complete = self
            .links
            .receive(view, &self.roles, &mut self.log, peer, message);
        if is_complete {
            self.leases.release(
                view.now(),
                peer,
                message.run,
                &message.attempts,
                &mut self.log,
            );
        }
        is_complete
    }

    fn start_exchanges(&mut self, view: &View<'_>, outputs: &mut Vec<Output>) {
        let own = Own {
            log: &self.log,
            roles: &self.roles,
            attempts: self.leases.in_progress(),
            table: view.snapshot.table,
        };
        self.links.step(view, own, outputs);
    }

    fn finish_settled(&mut self, view: &View<'_>, alerts: &BTreeSet<String>) {
        for id in retention::settled(view, alerts.iter(), &self.log) {
            self.log.finish(view.now(), id);
        }
    }

    /// Runs the periodic checks, such as expiry, that depend on time, the cluster table or the settings.
    fn review(&mut self, view: &View<'_>, rules: &Rules, outputs: &mut Vec<Output>) {
        let now = view.now();
        self.roles.expire(now);
        self.links.expire(view, &self.roles);
        self.links.offer_unfetched(view, &self.roles);
        self.roles
            .follow_links(|node| self.links.unreachable_for(view, node).is_some());
        self.links.follow_reinstalled(view, &self.roles, &self.log);
        self.opener.review(view, &mut self.log, outputs);
        // In an even split, no majority reports the partition. A half that reaches a receiver is not cut off itself, so its
        // report must still be sent after the reunion.
        let is_half = view.is_minority() && view.snapshot.is_half() && !view.is_cut_off;
        if is_half && self.notifiers.values().any(|one| one.is_held_up(view)) {
            self.opener.confirm_member_episodes(view, &mut self.log);
        }
        // Limit the number of each revoked node's alerts at every review, and not only in `handle_revoked`. A peer that
        // has not heard of the revocation can still relay that node's alerts.
        self.discard_floods(view.revoked, outputs);
        self.blackout.follow(view, &self.log, outputs);
        self.close_unobserved(view, rules, outputs);
        if self
            .notifiers
            .keys()
            .any(|name| self.roles.position(name).is_some())
        {
            self.reviews.follow(view, rules, &self.log, outputs);
        }
        if retention::enforce_limits(view, &mut self.log, outputs) {
            self.opener.note_change();
        }

        if self.roles.keeps_episodes() {
            self.kept_at = now;
        }
        let (time, serial) = self.expired;
        if now - time >= EXPIRY_INTERVAL || self.log.serial() - serial >= EXPIRY_CHANGES {
            self.expired = (now, self.log.serial());
            self.log.expire(now, &|id| view.node(id).is_some());
            self.drop_handed_over(view);
        }
    }

    fn discard_floods(&mut self, revoked: &BTreeSet<NodeId>, outputs: &mut Vec<Output>) {
        if let Some((alert, count)) = self.log.discard_floods(revoked) {
            let reason = format!("its node was revoked; {count} such alerts end without a message");
            outputs.push(Output::Note(alert, Note::Closed(reason)));
        }
    }

    fn close_unobserved(&mut self, view: &View<'_>, rules: &Rules, outputs: &mut Vec<Output>) {
        let from_table = rules
            .iter()
            .filter(|active| active.rule().scope() == Scope::Members);
        let table_alerts = from_table.flat_map(|active| active.tracker().observed_alerts());
        let table_alerts = table_alerts.chain(self.opener.unreachable());
        let alerts = rules.iter().flat_map(ActiveRule::alerts);
        let firing = alerts.filter(|alert| alert.state.is_firing());
        let evidence = Evidence {
            stores_alert_log: self.roles.stores_alert_log(),
            own_firing: &firing.map(|alert| alert.id.as_str()).collect(),
            view,
            log: &self.log,
            rules,
            links: &self.links,
            table_alerts: &table_alerts.map(|alert| alert.id.as_str()).collect(),
        };
        for (id, end) in self
            .closer
            .judge(&evidence, self.roles.keeps_episodes(), outputs)
        {
            let is_own = id.origin == view.me();
            if is_own {
                self.opener.note_change();
            }
            self.log.update_episode(view.now(), &id, |episode| {
                // Note the closing in history if this node is the origin, a sender or a keeper. An alert about members
                // needs no note, because each node evaluates it from its own cluster table and records the end itself.
                if episode.kind != Kind::Member && (is_own || self.roles.stores_alert_log()) {
                    let reason = end
                        .reason
                        .as_ref()
                        .map_or("a later evaluation does not have it", EndReason::text);
                    outputs.push(Output::Note(
                        Arc::clone(&episode.alert),
                        Note::Closed(reason.into()),
                    ));
                }
                episode.end = Some(end);
            });
        }
    }

    /// Removes the entries and other nodes' episodes that this node stored for a role, such as sender, that it no
    /// longer has. Does nothing until the current senders and keepers have received the records that they want from
    /// this node.
    fn drop_handed_over(&mut self, view: &View<'_>) {
        let now = view.now();
        let own = Own {
            log: &self.log,
            roles: &self.roles,
            attempts: self.leases.in_progress(),
            table: view.snapshot.table,
        };
        let is_due = now - self.started >= roles::HANDOVER && self.log.has_foreign_records();
        if !is_due || !self.links.has_handed_over(view.me(), own) {
            return;
        }

        let recent = self.roles.sends_to(view.me());
        self.log.retain_receivers(|name| {
            let has_no_sender =
                self.notifiers.contains_key(name) && self.roles.senders(name).is_empty();
            recent.contains(name) || has_no_sender
        });
        if now - self.kept_at >= roles::HANDOVER {
            self.log.remove_foreign_episodes();
        }
    }
}
