//! The alerting state machine of one node.

use crate::drain::Drain;
use crate::saved::{NodeState, Save, SavedState, Stored};
use peermon_alert_delivery::attempt::{AttemptId, SendOutcome};
use peermon_alert_delivery::delivery::Delivery;
use peermon_alert_delivery::episodes::posted::{PostError, PostedAlert};
use peermon_alert_delivery::protocol::messages::{ClaimAlerts, ClaimReply, SyncLog};
use peermon_alert_delivery::protocol::output::Output;
use peermon_alert_delivery::routing::{Router, receiver_of};
use peermon_alert_delivery::sending::notifier::ReceiverStatus;
use peermon_alert_delivery::settings::policy::Policy;
use peermon_alert_delivery::view::View;
use peermon_alert_rules::cluster::clock::{AgreedClock, ClockStep};
use peermon_alert_rules::cluster::snapshot::{FIRST_CONTACT_WAIT, FULL_TABLE_WAIT, NodeSnapshot};
use peermon_alert_rules::cluster::summary::{
    DrainState, Summary, clock_offset, clock_skew, reference_clock,
};
use peermon_alert_rules::definition::compiled::{CompiledRule, Scope};
use peermon_alert_rules::evaluation::buffer::Window;
use peermon_alert_rules::evaluation::context::Placement;
use peermon_alert_rules::query::episode_id::StartId;
use peermon_alert_rules::query::{EvaluateRule, RuleResult};
use peermon_alert_rules::scheduling::active::ActiveRule;
use peermon_alert_rules::scheduling::output::{FillWindows, WindowsRead};
use peermon_alert_rules::scheduling::rules::Rules;
use peermon_alert_rules::support::fairness::{Claim, interleave};
use peermon_alert_rules::tracking::expansion::{Expanded, Expansion};
use peermon_alert_template::Context;
use peermon_api::query::WindowSeries;
use peermon_api::{Alert, AlertList, AlertSeverity, AlertState};
use peermon_model::memory::Ledger;
use peermon_model::{
    Extension, Instant, NodeEntry, NodeId, Point, PolledTargets, Principal, SeriesId, Timestamp,
};
use peermon_targets::{HeldJob, ListHeld};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// How long the summary mentions pending alerts after the last one, to limit gossip.
const PENDING_LINGER: Duration = Duration::from_mins(10);
/// The maximum length of a critical alert's name in gossip, because a node's record has little room.
const CRITICAL_NAME_BYTES_MAX: usize = 48;
/// `for` keeps counting across a restart that takes less than this. After a longer one, too little
/// is known about the time in between.
const RESTART_MAX: Duration = Duration::from_mins(3);
/// How often the time is saved while an alert is pending, so that the downtime after a crash can be estimated.
const PENDING_SAVE_INTERVAL: Duration = Duration::from_secs(30);

/// The alerting state machine of one node.
///
/// Call [`Alerter::step`] about once a second, and soon after any `handle_*` method.
#[derive(Debug)]
pub struct Alerter {
    /// The node's last known name, to detect a rename.
    name: String,
    /// The last readings of the monotonic and wall clocks, to detect a clock jump.
    seen_at: (Instant, Timestamp),
    view_inputs: ViewInputs,
    rules: Rules,
    /// The errors of the rules that do not compile, by name.
    rule_errors: BTreeMap<String, String>,
    delivery: Delivery,
    drain: Drain,
    /// Work that arose between steps.
    outputs: Vec<Output>,
    summary: Option<Summary>,
    /// The advertised value of [`Extension::CRITICAL`].
    critical: Option<Vec<u8>>,
    /// The [`clock_offset`] of the machine's own clock.
    clock_offset: Option<i64>,

    last_pending: Option<Instant>,
    imports: u16,
    stored: Stored,
    /// The number of active silences at the saved agreed time, or `None` if no such time is saved.
    saved_silences: Option<usize>,
    saved_at: Instant,
    /// Whether the [`NodeState`] must be saved.
    unsaved: bool,
}

/// The state from which a [`View`] is built, together with a [`NodeSnapshot`].
#[derive(Debug)]
struct ViewInputs {
    started: Instant,
    clock: AgreedClock,
    policy: Policy,
    router: Router,
    targets: Arc<PolledTargets>,
    revoked: BTreeSet<NodeId>,
    minority_since: Option<Instant>,
}

impl Alerter {
    /// Creates an alerter that continues from `saved`. `run` must be random. Its samples and episodes
    /// draw on `ledger`. `snapshot` must have the machine's own clock.
    pub fn new(
        snapshot: &NodeSnapshot<'_>,
        run: StartId,
        policy: Policy,
        mut saved: SavedState,
        ledger: &Ledger,
    ) -> Alerter {
        let node = saved.node.unwrap_or_else(|| NodeState {
            name: snapshot.name.into(),
            ..NodeState::default()
        });
        let clock = AgreedClock::new(snapshot, node.agreed_time, node.clock_offsets);
        let snapshot = &NodeSnapshot {
            wall: clock.now(snapshot),
            ..*snapshot
        };
        let mut alerter = Alerter {
            name: node.name,
            seen_at: (snapshot.now, snapshot.wall),
            view_inputs: ViewInputs {
                started: snapshot.now,
                clock,
                policy: Policy::default(),
                router: Router::default(),
                targets: Arc::default(),
                revoked: BTreeSet::new(),
                minority_since: None,
            },
            rules: Rules::new(ledger.clone()),
            rule_errors: BTreeMap::new(),
            delivery: Delivery::new(snapshot, run, saved.log, saved.leases, ledger),
            drain: node.drain,
            outputs: Vec::new(),
            summary: None,
            critical: None,
            clock_offset: None,
            last_pending: None,
            imports: 0,
            stored: Stored::default(),
            saved_silences: node.agreed_time.map(|_| 0),
            saved_at: snapshot.now,
            unsaved: false,
        };
        alerter.handle_policy(policy);
        alerter.rules.handle_table_change(snapshot);

        let was_brief = (node.time..node.time + RESTART_MAX).contains(&snapshot.wall);
        for active in alerter.rules.iter_mut() {
            let alerts = saved.alerts.remove(&active.key()).unwrap_or_default();
            let (_, tracker) = active.parts();
            tracker.restore(snapshot.wall, alerts, was_brief);
        }
        alerter.follow_name_and_clock(snapshot);
        alerter
    }

    /// Applies new settings. Call [`Alerter::handle_table_change`] next.
    pub fn handle_policy(&mut self, policy: Policy) {
        let old = &self.view_inputs.policy;
        if policy.rules != old.rules {
            self.rule_errors = self.rules.configure(&policy.rules);
            // Rewrite the state file, so that it cannot bring back the alerts of a rule that is removed and added
            // again.
            self.stored.bytes = None;
        }
        let external_labels = policy.site_labels.external_labels.clone();
        let context = Context::of_site(policy.local_zone.clone(), external_labels);
        self.rules.set_site(
            context,
            policy.host_targets.clone(),
            policy.rule_times.clone(),
        );
        let router = Router::new(&policy.routing, &policy.receivers);
        self.delivery.handle_policy(old, &policy, &router);
        self.view_inputs.router = router;
        self.view_inputs.policy = policy;
    }

    /// Forgets the failures and limits of a receiver whose address or credentials have changed.
    pub fn handle_receiver_change(&mut self, receiver: &str) {
        self.delivery.handle_receiver_change(receiver);
    }

    /// Takes the set of all revoked nodes. What they wrote is withdrawn, and their alerts are closed.
    /// If this node is among them, it closes its own alerts and sends nothing else.
    pub fn handle_revoked(&mut self, revoked: BTreeSet<NodeId>) {
        if revoked != self.view_inputs.revoked {
            self.delivery
                .handle_revoked(self.seen_at.0, &revoked, &mut self.outputs);
            self.view_inputs.revoked = revoked;
        }
    }

    /// Returns how many records from other nodes were invalid or did not fit, since the last call.
    pub fn take_dropped(&mut self) -> usize {
        self.delivery.take_rejected()
    }

    /// Reacts to a change of membership. `eligible` returns the nodes that may send to a receiver.
    pub fn handle_table_change<'a>(
        &mut self,
        snapshot: &NodeSnapshot<'a>,
        eligible: impl Fn(&str) -> Vec<&'a NodeEntry>,
    ) {
        self.rules.handle_table_change(snapshot);
        let ViewInputs {
            router,
            minority_since,
            ..
        } = &mut self.view_inputs;

        let is_minority = snapshot.is_minority();
        if let Some(since) = minority_since.filter(|_| !is_minority) {
            self.delivery.handle_rejoin();
            // After a partition, other nodes may have samples that the rules' windows lack. Skip the refill for the
            // brief minority of a starting node.
            if snapshot.now - since >= FULL_TABLE_WAIT {
                self.rules.iter_mut().for_each(ActiveRule::refill_windows);
            }
        }
        *minority_since = is_minority.then(|| minority_since.unwrap_or(snapshot.now));
        let receivers = router.destinations().keys();
        self.delivery.assign(
            snapshot,
            receivers
                .map(|name| (name.clone(), eligible(receiver_of(name))))
                .collect(),
        );
    }

    /// Takes the member that each target measures, so that a silence of that member covers the target.
    pub fn handle_polled_targets(&mut self, targets: Arc<PolledTargets>) {
        self.view_inputs.targets = targets;
    }

    /// Handles a pause of the process of several seconds, as after `SIGSTOP`. Its samples and its table are then out of
    /// date, so the rules wait for new ones.
    pub fn handle_resume(&mut self, snapshot: &NodeSnapshot<'_>) {
        self.rules
            .handle_resume(snapshot, snapshot.now + FIRST_CONTACT_WAIT);
    }

    /// Handles an import of old samples into this node's store. The rules of all nodes fill their windows again.
    pub fn handle_import(&mut self) {
        self.imports = self.imports.wrapping_add(1);
        self.rules.iter_mut().for_each(ActiveRule::refill_windows);
    }

    /// Updates which targets can move, and which have no poller.
    pub fn handle_placement(&mut self, placement: Placement) {
        let old = Arc::clone(&self.rules.placement);
        for rule in self.rules.iter_mut() {
            rule.handle_placement(&self.name, &old, &placement);
        }
        self.rules.placement = Arc::new(placement);
    }

    /// Takes samples of this node's series, and returns whether they call for a step before the next regular one.
    pub fn handle_points(&mut self, points: &[Point]) -> bool {
        points
            .iter()
            .fold(false, |used, point| self.rules.push(point) | used)
    }

    /// Takes an alert that `sender` has sent through Alertmanager's API.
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
        self.delivery.handle_posted(snapshot, sender, alert)
    }

    /// Returns whether the rules' selectors have changed since the last call, or samples were lost.
    /// The caller must then pass the latest samples of all selectors to [`Alerter::handle_points`].
    pub fn take_needs_samples(&mut self) -> bool {
        self.rules.take_needs_samples()
    }

    /// Takes some of the stored series of one window of [`Output::FillWindows`] or [`Output::Evaluate`].
    pub fn handle_window(
        &mut self,
        rule: &Arc<CompiledRule>,
        window: &Window,
        series: &[&WindowSeries],
    ) {
        if let Some(rule) = self.rules.find(rule) {
            rule.handle_window(window, series);
        }
    }

    /// Takes the end of an attempt at [`Output::FillWindows`]. Returns whether the rule still lacks older samples for
    /// its windows, so that the caller should try again later.
    pub fn handle_windows_filled(
        &mut self,
        snapshot: &NodeSnapshot<'_>,
        request: &FillWindows,
        outcome: WindowsRead,
    ) -> bool {
        let rule = self.rules.find(&request.rule);
        rule.is_some_and(|rule| rule.handle_windows_filled(snapshot.now, outcome))
    }

    /// Takes the result of [`Output::Expand`], which is empty after a failure.
    pub fn handle_expanded(&mut self, rule: &Arc<CompiledRule>, expanded: Expanded) {
        if let Some(rule) = self.rules.find(rule) {
            rule.handle_expanded(expanded);
        }
    }

    /// Returns the template expansion that produces [`RuleResult::expanded`], if the rule's templates need any.
    pub fn expansion(
        &mut self,
        snapshot: &NodeSnapshot<'_>,
        request: &EvaluateRule,
        result: &RuleResult,
    ) -> Option<Expansion> {
        request.rule.deferred_templates().first()?;
        let round = self
            .rules
            .round(snapshot, snapshot.now - self.view_inputs.started);
        self.rules
            .find(&request.rule)?
            .expansion(&round, request, result)
    }

    /// Takes the result of [`Output::Evaluate`]. After an error, the alerts stay as they are.
    pub fn handle_evaluation(
        &mut self,
        snapshot: &NodeSnapshot<'_>,
        request: &EvaluateRule,
        result: Result<RuleResult, peermon_api::Error>,
    ) {
        self.follow_name_and_clock(snapshot);
        let uptime = snapshot.now - self.view_inputs.started;
        let round = self.rules.round(snapshot, uptime);
        if request.episodes.is_empty() {
            return self.rules.handle_evaluation(&round, request, result);
        }
        let unclaimed = self
            .delivery
            .handle_evaluation(&round, request, result.ok());
        if let Some(rule) = self.rules.find(&request.rule) {
            rule.take_unclaimed(unclaimed);
        }
    }

    /// Takes the result of [`Output::ListHeld`].
    pub fn handle_held(
        &mut self,
        from: NodeId,
        request: ListHeld,
        result: Result<Vec<HeldJob>, peermon_api::Error>,
    ) {
        self.rules.sharing.handle_held(from, request, result);
    }

    /// Ends the series for which `exists` is false.
    pub fn retain_series(&mut self, now: Timestamp, exists: &dyn Fn(SeriesId) -> bool) {
        self.rules.retain(now, exists);
    }

    /// Answers another node's [`Output::Sync`].
    pub fn handle_sync(
        &mut self,
        snapshot: &NodeSnapshot<'_>,
        from: NodeId,
        request: &SyncLog,
    ) -> SyncLog {
        let view = self.view_inputs.view(snapshot);
        self.delivery.handle_sync(&view, &self.rules, from, request)
    }

    /// Takes the result of [`Output::Sync`], which is `None` on failure. Returns the request for the
    /// next page, if there is one.
    pub fn handle_sync_reply(
        &mut self,
        snapshot: &NodeSnapshot<'_>,
        from: NodeId,
        reply: Option<&SyncLog>,
    ) -> Option<Output> {
        self.delivery
            .handle_sync_reply(&self.view_inputs.view(snapshot), from, reply)
    }

    /// Answers another node's [`Output::Claim`].
    pub fn handle_claim(
        &mut self,
        snapshot: &NodeSnapshot<'_>,
        from: NodeId,
        claim: &ClaimAlerts,
    ) -> ClaimReply {
        self.delivery
            .handle_claim(&self.view_inputs.view(snapshot), from, claim)
    }

    /// Takes the result of [`Output::Claim`], which is `None` on failure.
    pub fn handle_claim_reply(
        &mut self,
        snapshot: &NodeSnapshot<'_>,
        from: NodeId,
        attempt: AttemptId,
        reply: Option<&ClaimReply>,
    ) {
        self.delivery
            .handle_claim_reply(&self.view_inputs.view(snapshot), from, attempt, reply);
    }

    /// Takes the result of [`Output::Send`].
    pub fn handle_sent(
        &mut self,
        snapshot: &NodeSnapshot<'_>,
        attempt: AttemptId,
        outcome: SendOutcome,
    ) {
        let view = self.view_inputs.view(snapshot);
        self.delivery
            .handle_sent(&view, attempt, outcome, &mut self.outputs);
    }

    /// Takes the result of [`Output::Probe`].
    pub fn handle_probe(
        &mut self,
        snapshot: &NodeSnapshot<'_>,
        receiver: &str,
        outcome: SendOutcome,
    ) {
        self.delivery.handle_probe(snapshot.now, receiver, outcome);
    }

    /// Evaluates rules, advances notifications, and returns the work to do.
    pub fn step(&mut self, snapshot: &NodeSnapshot<'_>) -> Vec<Output> {
        self.follow_name_and_clock(snapshot);
        self.follow_silences(snapshot);
        let mut outputs = std::mem::take(&mut self.outputs);
        self.evaluate(snapshot, &mut outputs);
        self.act(snapshot, &mut outputs);

        let view = self.view_inputs.view(snapshot);
        // A node that has just started or resumed must first learn what the other senders have sent.
        let is_ready = view.uptime >= FIRST_CONTACT_WAIT
            && !self.rules.is_paused(snapshot.now)
            && !self.view_inputs.clock.is_catching_up();
        self.delivery
            .step(&view, &self.rules, is_ready, &mut outputs);
        self.advertise(snapshot, &mut outputs);
        outputs
    }

    /// Returns what to store, if the state has changed since the last call.
    pub fn poll_save(&mut self) -> Option<Save> {
        let log = self.delivery.log();
        if log.take_has_removals() {
            self.stored.bytes = None;
            self.unsaved = true;
        }
        let state_bytes = log.bytes()
            + self
                .rules
                .iter()
                .map(|rule| rule.tracker().saved_size())
                .sum::<usize>();
        let (change, bytes) = self.take_unsaved(false);
        if change.is_empty() && !self.unsaved {
            return None;
        }

        self.unsaved = false;
        self.saved_at = self.seen_at.0;
        if self.stored.needs_replacement(state_bytes) {
            let (state, bytes) = self.take_unsaved(true);
            self.stored.bytes = Some(bytes);
            return Some(Save::Replace(state));
        }
        self.stored.bytes = self.stored.bytes.map(|stored| stored + bytes);
        Some(Save::Append(change))
    }

    /// Makes [`Alerter::poll_save`] return the whole state, because a write has failed.
    pub fn handle_save_failure(&mut self) {
        self.stored.bytes = None;
        self.unsaved = true;
    }

    /// Makes [`Alerter::poll_save`] return the last values of the alerts, which are otherwise not worth a write.
    pub fn handle_stop(&mut self) {
        if self.rules().any(|rule| rule.tracker().is_active()) {
            self.handle_save_failure();
        }
    }

    /// Returns the active rules. One that selects the `up` of members is listed twice: once for this
    /// node's series, and once for the members that are down.
    pub fn rules(&self) -> impl Iterator<Item = &ActiveRule> {
        self.rules.iter()
    }

    /// Returns why rules are invalid, fail or are incomplete on this node, by name.
    pub fn rule_errors(&self) -> BTreeMap<String, String> {
        let failing = self.rules().filter_map(|active| {
            let name = active.rule().name();
            Some((name.into(), format!("rule {name}: {}", active.error()?)))
        });
        failing.chain(self.rule_errors.clone()).collect()
    }

    /// Returns the node that evaluates the rules that span nodes, if there are any.
    pub fn rule_owner(&self) -> Option<NodeId> {
        self.rules.owner()
    }

    /// Returns a receiver's owner, followed by its standbys.
    pub fn notifiers(&self, receiver: &str) -> Vec<NodeId> {
        self.delivery.roles().senders(receiver).to_vec()
    }

    /// Returns the state of each receiver to which this node sends, by name.
    pub fn receivers(&self, snapshot: &NodeSnapshot<'_>) -> BTreeMap<String, ReceiverStatus> {
        self.delivery.receivers(snapshot.now)
    }

    /// Compares the machine's own clock, which `snapshot` must have, with those of other nodes. Call it before each
    /// step.
    ///
    /// Returns the Unix time of [`Instant::ZERO`] on which most nodes agree, if any do. All other methods expect a
    /// wall-clock time that has been corrected by this result.
    pub fn update_clock(&mut self, snapshot: &NodeSnapshot<'_>) -> Option<Duration> {
        self.clock_offset = clock_offset(snapshot);
        let clock = &mut self.view_inputs.clock;
        let offsets = clock.offsets();
        let boot_time = clock.update(snapshot);
        self.unsaved |= clock.offsets() != offsets;
        boot_time
    }

    /// Returns how many seconds the machine's clock is ahead of the median of its zone's reference clocks,
    /// to within about half a second.
    pub fn clock_skew(&self, snapshot: &NodeSnapshot<'_>) -> Option<f64> {
        clock_skew(snapshot, self.clock_offset?)
    }

    /// Describes the limits that keep alerts from being sent, or the node from draining itself.
    pub fn exceeded_limits(&self, snapshot: &NodeSnapshot<'_>) -> Vec<String> {
        let mut limits = self
            .delivery
            .exceeded_limits(&self.view_inputs.view(snapshot));
        for active in self.rules().filter(|active| active.excess() > 0) {
            let (name, count) = (active.rule().name(), active.excess());
            limits.push(format!(
                "rule {name} matches too many series, so {count} of its alerts are not sent"
            ));
        }
        if self.drain.state() == DrainState::Requested {
            limits.push("an automatic drain is waiting for room under the drain limit".into());
        }
        limits
    }

    /// Returns requests that bring [`Alerter::list`] up to date. The first call for each list should
    /// set `is_new_list`, which also fetches the pending alerts.
    pub fn refresh(&mut self, snapshot: &NodeSnapshot<'_>, is_new_list: bool) -> Vec<Output> {
        self.delivery
            .refresh(&self.view_inputs.view(snapshot), is_new_list)
    }

    /// Returns whether requests from [`Alerter::refresh`] are still awaiting a response.
    pub fn is_refreshing(&self) -> bool {
        self.delivery.is_refreshing()
    }

    /// Lists the known alerts, most severe first, including those of nodes that are down or stopped.
    /// A local list has only what this node evaluates.
    pub fn list(&self, snapshot: &NodeSnapshot<'_>, is_local: bool) -> AlertList {
        self.delivery
            .list(&self.view_inputs.view(snapshot), &self.rules, is_local)
    }

    /// Evaluates the rules that are due, and has their alerts recorded.
    fn evaluate(&mut self, snapshot: &NodeSnapshot<'_>, outputs: &mut Vec<Output>) {
        let view = self.view_inputs.view(snapshot);
        self.rules
            .close_departed(&|member, name| view.departure(member, name));
        let effects = self.rules.step(snapshot, view.uptime);
        outputs.extend(effects.outputs.into_iter().map(Output::from));
        let mut changes = effects.changes;

        let resolved = changes
            .iter()
            .map(|(_, change)| change.clone())
            .filter(|change| change.alert.state == AlertState::Resolved);
        let released =
            self.delivery
                .follow_rules(&view, &self.rules, resolved, &effects.missed, outputs);
        changes.retain(|(_, change)| !released.contains(&change.alert.id));

        Rules::keep_own_changes(
            snapshot,
            self.delivery.roles().stores_alert_log(),
            &mut changes,
        );
        let changes = interleave(changes, |(_, change)| Claim::from(&*change.alert));
        outputs.extend(
            changes
                .into_iter()
                .map(|(_, change)| Output::Record(change.alert)),
        );
    }

    /// Returns the changes since the last call, or the whole state if `is_complete`, and the approximate size in bytes.
    fn take_unsaved(&mut self, is_complete: bool) -> (SavedState, usize) {
        let log = self.delivery.log();
        let after = if is_complete { 0 } else { self.stored.serial };
        let delta = log.delta(after, None, usize::MAX);
        self.stored.serial = delta.upto;

        let mut alerts = BTreeMap::new();
        for active in self.rules.iter_mut() {
            let unsaved = active.parts().1.take_unsaved(is_complete);
            if !unsaved.is_empty() {
                alerts.insert(active.key(), unsaved);
            }
        }
        let state = SavedState {
            node: Some(NodeState {
                name: self.name.clone(),
                agreed_time: self.view_inputs.clock.to_save(self.seen_at.0),
                clock_offsets: self.view_inputs.clock.offsets(),
                time: self.seen_at.1,
                drain: self.drain.clone(),
            }),
            alerts,
            log: delta.changes,
            leases: self.delivery.take_unsaved_leases(is_complete),
        };
        let bytes = state.size() + delta.bytes;
        (state, bytes)
    }

    /// Carries the alerts over a rename of this node and a jump of its wall clock.
    fn follow_name_and_clock(&mut self, snapshot: &NodeSnapshot<'_>) {
        if let Some(step) = ClockStep::since(self.seen_at, snapshot) {
            self.rules.handle_clock_step(step);
        }
        self.seen_at = (snapshot.now, snapshot.wall);

        if self.name != snapshot.name {
            let old = std::mem::replace(&mut self.name, snapshot.name.into());
            self.rules.handle_rename(snapshot, &old);
            self.unsaved = true;
        }
    }

    /// Requests a save of the agreed time whenever a silence begins or ends, so that a restart cannot undo that change.
    fn follow_silences(&mut self, snapshot: &NodeSnapshot<'_>) {
        let ViewInputs { clock, policy, .. } = &self.view_inputs;
        let in_force = clock.to_save(snapshot.now).map(|time| {
            let silences = policy.silences.values();
            silences.filter(|silence| silence.is_active(time)).count()
        });
        self.unsaved |= in_force != self.saved_silences;
        self.saved_silences = in_force;
    }

    fn act(&mut self, snapshot: &NodeSnapshot<'_>, outputs: &mut Vec<Output>) {
        // A listen-only node is not in the table, and takes no actions.
        let view = self.view_inputs.view(snapshot);
        if view.node(view.me()).is_none() {
            return;
        }
        let is_allowed = |alert: &Alert| view.silence(alert, Some(view.me()), None).is_none();
        for (rule, tracker) in self.rules.iter_mut().map(ActiveRule::parts) {
            for (alert, attempt) in tracker.start_attempts(rule, snapshot.wall, &is_allowed) {
                outputs.push(Output::Run(rule.rule().action.clone(), alert, attempt));
            }
        }

        let causes: Vec<_> = self
            .rules
            .iter()
            .filter(|active| active.rule().rule().action.drain)
            .flat_map(|active| active.tracker().actionable_alerts())
            .filter(|alert| alert.state.is_firing() && alert.node == snapshot.name)
            .map(|alert| (&**alert, alert.suppressed.is_none() && is_allowed(alert)))
            .collect();
        let before = self.drain.clone();
        self.drain.update(snapshot, view.policy, &causes);
        self.unsaved |= self.drain != before;

        let advertised = self
            .summary
            .filter(|summary| summary.drain == DrainState::Drained)
            .and(before.reason());
        if self.drain.reason() != advertised {
            outputs.push(Output::Advertise(
                Extension::DRAINED,
                self.drain.reason().map(Into::into),
            ));
        }
    }

    fn advertise(&mut self, snapshot: &NodeSnapshot<'_>, outputs: &mut Vec<Output>) {
        let now = snapshot.now;
        let has_pending =
            |active: &&ActiveRule| active.alerts().any(|a| a.state == AlertState::Pending);
        for active in self.rules.iter().filter(has_pending) {
            self.unsaved |= now - self.saved_at >= PENDING_SAVE_INTERVAL;
            if active.rule().scope() != Scope::Members {
                self.last_pending = Some(now);
            }
        }
        if snapshot.table.node(&snapshot.table.me).is_none() {
            return;
        }

        let (digest, firing) = self.delivery.summary(snapshot.table.me);
        let is_warm = now - self.view_inputs.started >= FIRST_CONTACT_WAIT;
        let summary = Summary {
            digest,
            firing,
            pending: self
                .last_pending
                .is_some_and(|time| now - time < PENDING_LINGER),
            imports: self.imports,
            drain: self.drain.state(),
            clock: self
                .clock_offset
                .and_then(|offset| {
                    reference_clock(snapshot, offset, self.summary.and_then(|old| old.clock))
                })
                .filter(|_| is_warm),
        };
        if self.summary.replace(summary) != Some(summary) {
            outputs.push(Output::Advertise(Extension::ALERTS, Some(summary.encode())));
        }
        self.advertise_critical(snapshot, outputs);
    }

    /// Tells placement of a critical alert on this node's own series. A silence does not repair the node, so silenced
    /// alerts count too.
    fn advertise_critical(&mut self, snapshot: &NodeSnapshot<'_>, outputs: &mut Vec<Output>) {
        let critical = self
            .rules
            .iter()
            .filter(|active| active.rule().scope() == Scope::Local)
            .flat_map(|active| active.tracker().actionable_alerts())
            .filter(|alert| alert.severity == AlertSeverity::Critical)
            .find(|alert| alert.state.is_firing() && alert.node == snapshot.name)
            .map(|alert| alert.name.bytes().take(CRITICAL_NAME_BYTES_MAX).collect());
        if self.critical != critical {
            self.critical.clone_from(&critical);
            outputs.push(Output::Advertise(Extension::CRITICAL, critical));
        }
    }
}

impl ViewInputs {
    fn view<'a>(&'a self, snapshot: &NodeSnapshot<'a>) -> View<'a> {
        View {
            snapshot: *snapshot,
            is_time_confirmed: self.clock.is_confirmed(),
            silence_time: self.clock.for_silences(snapshot),
            uptime: snapshot.now - self.started,
            policy: &self.policy,
            router: &self.router,
            targets: &self.targets,
            revoked: &self.revoked,
            minority_since: self.minority_since,

            by_name: Default::default(),
            routed: Default::default(),
        }
    }
}
