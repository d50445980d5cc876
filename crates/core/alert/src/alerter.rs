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
use peermon_alert_rules::cluster::snapshot::{FIRST_CONTACT_WAIT, NodeSnapshot};
use peermon_alert_rules::cluster::summary::{
    DrainState, Summary, clock_offset, clock_skew, reference_clock,
};
use peermon_alert_rules::definition::compiled::{CompiledRule, Scope};
use peermon_alert_rules::evaluation::buffer::Window;
use peermon_alert_rules::evaluation::context::Placement;
use peermon_alert_rules::query::episode_id::StartId;
use peermon_alert_rules::query::{EvaluateRule, Purpose, RuleResult};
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

/// How long [`Summary::pending`] stays set after this node last had a pending alert. This keeps short-lived pending
/// alerts from changing the gossiped record each time.
const PENDING_LINGER: Duration = Duration::from_mins(10);
/// The maximum length of a critical alert's name in gossip, because a node's record has little room.
const CRITICAL_NAME_BYTES_MAX: usize = 48;
/// If the daemon was down for less than this, the `for` timers of its pending alerts continue across the restart. If it
/// was down for longer, they do not, because their conditions may have stopped matching in the meantime.
const RESTART_MAX: Duration = Duration::from_mins(3);
/// If the daemon was down for longer than this, the windows of its own series lack enough samples to change a result.
const PAUSE_MAX: Duration = Duration::from_secs(20);
/// How often the state is saved while an alert is pending. This keeps [`NodeState::time`] recent, from which the daemon
/// estimates after a crash how long it was down.
const PENDING_SAVE_INTERVAL: Duration = Duration::from_secs(30);

/// The alerting state machine of one node.
///
/// Call [`Alerter::step`] about once a second, and soon after any `handle_*` method.
#[derive(Debug)]
pub struct Alerter {
    /// This node's name when `follow_name_and_clock` last ran, kept to detect a rename.
    name: String,
    /// The last readings of the monotonic and wall clocks, to detect a clock jump.
    seen_at: (Instant, Timestamp),
    view_inputs: ViewInputs,
    rules: Rules,
    /// The errors of the rules that do not compile, by name.
    rule_errors: BTreeMap<String, String>,
    delivery: Delivery,
    drain: Drain,
    /// The outputs that `handle_*` methods have produced since the last [`Alerter::step`], which the next one returns.
    outputs: Vec<Output>,
    summary: Option<Summary>,
    /// What this node last gossiped as [`Extension::CRITICAL`]: the name of a critical alert about itself, if any
    /// fires.
    critical: Option<Vec<u8>>,
    /// The [`clock_offset`] of the operating system's wall clock, before any correction to the agreed time.
    clock_offset: Option<i64>,

    last_pending: Option<Instant>,
    imports: u16,
    stored: Stored,
    /// The number of silences that were active when `follow_silences` last requested a save, or `None` if there was no
    /// agreed time to save. A change of this number triggers the next save.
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
    is_cut_off: bool,
}

impl Alerter {
    /// Creates an alerter that continues from `saved`. `run` identifies this start of the daemon, and must be random.
    /// The memory of buffered samples and of episodes is charged to `ledger`. `snapshot.wall` must be the operating
    /// system's wall clock, not corrected to the agreed time.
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
                is_cut_off: false,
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
        let has_lost_samples = snapshot.wall.since(node.time) > PAUSE_MAX;
        for active in alerter.rules.iter_mut() {
            let alerts = saved.alerts.remove(&active.key()).unwrap_or_default();
            let (_, tracker) = active.parts();
            tracker.restore(snapshot.wall, alerts, was_brief, has_lost_samples);
        }
        alerter.follow_name_and_clock(snapshot);
        alerter
    }

    /// Replaces the cluster settings for alerting with `policy`, and rebuilds the rules and routes from it. Call
    /// [`Alerter::handle_table_change`] next, which chooses the senders of any new receivers.
    pub fn handle_policy(&mut self, policy: Policy) {
        let old = &self.view_inputs.policy;
        if policy.rules != old.rules {
            self.rule_errors = self.rules.configure(&policy.rules);
            // Make `poll_save` rewrite the state file instead of appending to it. Otherwise the file would keep the
            // alerts of a removed rule, and a restart would restore them if a rule of that name was added later.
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

    /// Forgets the delivery failures and sending limits of `receiver`. Call this when its address or credentials
    /// change.
    pub fn handle_receiver_change(&mut self, receiver: &str) {
        self.delivery.handle_receiver_change(receiver);
    }

    /// Sets the nodes whose membership has been revoked. `Delivery::handle_revoked` withdraws their records from the
    /// alert log, and the following steps close their alerts. If this node is revoked itself, it closes its own alerts
    /// and sends no other notifications.
    pub fn handle_revoked(&mut self, revoked: BTreeSet<NodeId>) {
        if revoked != self.view_inputs.revoked {
            self.delivery
                .handle_revoked(self.seen_at.0, &revoked, &mut self.outputs);
            self.view_inputs.revoked = revoked;
        }
    }

    /// Returns how many alert log records from other nodes were rejected since the last call, because they were invalid
    /// or the log had no room for them.
    pub fn take_dropped(&mut self) -> usize {
        self.delivery.take_rejected()
    }

    /// Passes a changed cluster table to the rules, notes whether this node is in a minority, and chooses the senders
    /// and keepers. Given a receiver's name, `eligible` returns the nodes that may send to it.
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
        if minority_since.is_some() && !is_minority {
            self.delivery.handle_rejoin();
            self.rules.handle_reunion();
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

    /// Stores which member each polled target measures, so that a silence of a member also mutes its targets' alerts.
    pub fn handle_polled_targets(&mut self, targets: Arc<PolledTargets>) {
        self.view_inputs.targets = targets;
    }

    /// Call this when the process continues after a suspension of several seconds, as by `SIGSTOP`. The buffered
    /// samples and the cluster table are then out of date, so the rules wait [`FIRST_CONTACT_WAIT`] for current data.
    pub fn handle_resume(&mut self, snapshot: &NodeSnapshot<'_>) {
        self.rules
            .handle_resume(snapshot, snapshot.now + FIRST_CONTACT_WAIT);
    }

    /// Refills the rules' windows after old samples were imported into this node's store. The other nodes refill theirs
    /// when they see the increased count in the gossiped [`Summary::imports`].
    pub fn handle_import(&mut self) {
        self.imports = self.imports.wrapping_add(1);
        self.rules.iter_mut().for_each(ActiveRule::refill_windows);
    }

    /// Tells the rules which polled targets can move between nodes, have moved to this node, or have no poller.
    pub fn handle_placement(&mut self, placement: Placement) {
        let old = Arc::clone(&self.rules.placement);
        for rule in self.rules.iter_mut() {
            rule.handle_placement(&self.name, &old, &placement);
        }
        self.view_inputs.is_cut_off = placement.is_cut_off;
        self.rules.placement = Arc::new(placement);
    }

    /// Passes samples from this node's bus to the rules. Returns whether the caller should call [`Alerter::step`] soon,
    /// instead of waiting for the next periodic call.
    pub fn handle_points(&mut self, points: &[Point]) -> bool {
        points
            .iter()
            .fold(false, |used, point| self.rules.push(point) | used)
    }

    /// Accepts an alert that the client `sender` has posted through Alertmanager's API.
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

    /// Adds stored `series` to the buffer of `rule`. `window` is one of the windows that [`Output::FillWindows`] or
    /// [`Output::Evaluate`] asked the caller to read. A window's series may be passed in several calls.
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

    /// Records the `outcome` of an [`Output::FillWindows`] request. Returns true if the read failed and the rule's
    /// windows still lack the stored samples. The caller should then retry the request later.
    pub fn handle_windows_filled(
        &mut self,
        snapshot: &NodeSnapshot<'_>,
        request: &FillWindows,
        outcome: WindowsRead,
    ) -> bool {
        let rule = self.rules.find(&request.rule);
        rule.is_some_and(|rule| rule.handle_windows_filled(snapshot.now, outcome))
    }

    /// Passes the result of [`Output::Expand`] to `rule`. If the expansion failed, pass an empty `expanded`.
    pub fn handle_expanded(&mut self, rule: &Arc<CompiledRule>, expanded: Expanded) {
        if let Some(rule) = self.rules.find(rule) {
            rule.handle_expanded(expanded);
        }
    }

    /// Returns the template expansion that the caller must run to fill [`RuleResult::expanded`] in `result`. Returns
    /// `None` if the rule has no deferred templates to expand.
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

    /// Applies the result of [`Output::Evaluate`] to the rule's alerts, or to the episodes that `request`
    /// lists. If `result` is an error, no alert fires or ends because of it.
    pub fn handle_evaluation(
        &mut self,
        snapshot: &NodeSnapshot<'_>,
        request: &EvaluateRule,
        result: Result<RuleResult, peermon_api::Error>,
    ) {
        self.follow_name_and_clock(snapshot);
        let view = self.view_inputs.view(snapshot);
        if request.purpose == Purpose::Alerts {
            let round = self.rules.round(snapshot, view.uptime);
            return self.rules.handle_evaluation(&round, request, result);
        }
        let unclaimed = self
            .delivery
            .handle_evaluation(&view, &self.rules, request, result.ok());
        if let Some(rule) = self.rules.find(&request.rule) {
            rule.take_unclaimed(unclaimed);
        }
    }

    /// Stores the answer of peer `from` to [`Output::ListHeld`], which says which jobs and metrics that peer records.
    pub fn handle_held(
        &mut self,
        from: NodeId,
        request: ListHeld,
        result: Result<Vec<HeldJob>, peermon_api::Error>,
    ) {
        self.rules.sharing.handle_held(from, request, result);
    }

    /// Keeps the rules' series for which `exists` is true, and ends all others at `now`.
    pub fn retain_series(&mut self, now: Timestamp, exists: &dyn Fn(SeriesId) -> bool) {
        self.rules.retain(now, exists);
    }

    /// Merges the alert log changes that the peer `from` sent in an [`Output::Sync`] request. Returns the response,
    /// which carries this node's changes for that peer.
    pub fn handle_sync(
        &mut self,
        snapshot: &NodeSnapshot<'_>,
        from: NodeId,
        request: &SyncLog,
    ) -> SyncLog {
        let view = self.view_inputs.view(snapshot);
        self.delivery.handle_sync(&view, &self.rules, from, request)
    }

    /// Handles the `reply` of peer `from` to [`Output::Sync`]. Pass `None` if the request failed. Returns the request
    /// for the next page of alert log changes, if the exchange is not finished.
    pub fn handle_sync_reply(
        &mut self,
        snapshot: &NodeSnapshot<'_>,
        from: NodeId,
        reply: Option<&SyncLog>,
    ) -> Option<Output> {
        self.delivery
            .handle_sync_reply(&self.view_inputs.view(snapshot), from, reply)
    }

    /// Answers an [`Output::Claim`], with which the peer `from` asks for permission to send some alerts. The reply
    /// names the alerts that the peer must leave out of its message.
    pub fn handle_claim(
        &mut self,
        snapshot: &NodeSnapshot<'_>,
        from: NodeId,
        claim: &ClaimAlerts,
    ) -> ClaimReply {
        self.delivery
            .handle_claim(&self.view_inputs.view(snapshot), from, claim)
    }

    /// Handles the `reply` of peer `from` to [`Output::Claim`]. Pass `None` if the request failed.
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

    /// Records the `outcome` of the delivery attempt that an [`Output::Send`] asked for.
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

    /// Records the `outcome` of an [`Output::Probe`], which tests whether `receiver` is reachable.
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
        let is_ready = self.may_send(&view);
        self.delivery
            .step(&view, &self.rules, is_ready, &mut outputs);
        self.advertise(snapshot, &mut outputs);
        outputs
    }

    /// Returns the messages and claims that can follow at once from a reply of a peer or a receiver. This is much cheaper than
    /// [`Alerter::step`], which must still be called.
    pub fn continue_sending(&mut self, snapshot: &NodeSnapshot<'_>) -> Vec<Output> {
        let mut outputs = std::mem::take(&mut self.outputs);
        let view = self.view_inputs.view(snapshot);
        let is_ready = self.may_send(&view);
        self.delivery
            .continue_sending(&view, is_ready, &mut outputs);
        outputs
    }

    /// Returns what the caller must write to the state file: changes to append, or the whole state to replace the file.
    /// Returns `None` if nothing has changed since the last call.
    pub fn poll_save(&mut self) -> Option<Save> {
        let log = self.delivery.log();
        if log.take_has_removals() {
            self.stored.bytes = None;
            self.unsaved = true;
        }
        let log_bytes = log.bytes();
        let (change, bytes) = self.take_unsaved(false);
        if change.is_empty() && !self.unsaved {
            return None;
        }

        self.unsaved = false;
        self.saved_at = self.seen_at.0;
        let alerts = self.rules.iter().map(|rule| rule.tracker().saved_size());
        if self
            .stored
            .needs_replacement(log_bytes + alerts.sum::<usize>())
        {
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

    /// Prepares for a shutdown: if any rule has alerts, makes the next [`Alerter::poll_save`] return the whole state,
    /// as it does after a failed write. This saves the alerts' latest values, whose changes alone trigger no save.
    pub fn handle_stop(&mut self) {
        if self.rules().any(|rule| rule.tracker().is_active()) {
            self.handle_save_failure();
        }
    }

    /// Returns the active rules. A rule that selects the `up` of members is listed twice: once as a local rule over
    /// this node's series, and once as its table part, which covers the members that are down.
    pub fn rules(&self) -> impl Iterator<Item = &ActiveRule> {
        self.rules.iter()
    }

    /// Returns an error message, by rule name, for each rule that does not compile, or whose last evaluation on this
    /// node failed or was incomplete.
    pub fn rule_errors(&self) -> BTreeMap<String, String> {
        let failing = self.rules().filter_map(|active| {
            let name = active.rule().name();
            Some((name.into(), format!("rule {name}: {}", active.error()?)))
        });
        failing.chain(self.rule_errors.clone()).collect()
    }

    /// Returns the owner of the rules that span nodes. Returns `None` if no rule needs an owner, or no node is chosen.
    pub fn rule_owner(&self) -> Option<NodeId> {
        self.rules.owner()
    }

    /// Returns the nodes that send notifications to `receiver`: its owner, followed by its standbys.
    pub fn notifiers(&self, receiver: &str) -> Vec<NodeId> {
        self.delivery.roles().senders(receiver).to_vec()
    }

    /// Returns the state of each receiver to which this node sends, by name.
    pub fn receivers(&self, snapshot: &NodeSnapshot<'_>) -> BTreeMap<String, ReceiverStatus> {
        self.delivery.receivers(snapshot.now)
    }

    /// Updates the agreed time by comparing `snapshot.wall` with the zone's reference clocks. `snapshot.wall` must be
    /// the operating system's wall clock, without correction. Call this before each step.
    ///
    /// Returns the agreed Unix time of [`Instant::ZERO`], or `None` if there is no agreed time. The caller must use the
    /// result to correct `snapshot.wall` for all other methods.
    pub fn update_clock(&mut self, snapshot: &NodeSnapshot<'_>) -> Option<Duration> {
        self.clock_offset = clock_offset(snapshot);
        let clock = &mut self.view_inputs.clock;
        let offsets = clock.offsets();
        let boot_time = clock.update(snapshot);
        self.unsaved |= clock.offsets() != offsets;
        boot_time
    }

    /// Returns how many seconds this machine's uncorrected wall clock is ahead of the median of the zone's reference
    /// clocks, to within about half a second.
    pub fn clock_skew(&self, snapshot: &NodeSnapshot<'_>) -> Option<f64> {
        clock_skew(snapshot, self.clock_offset?)
    }

    /// Returns a message for each exceeded limit that currently prevents alerts from being sent, or prevents an alert's
    /// action from draining this node.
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

    /// Returns the requests to peers that must be answered for [`Alerter::list`] to be up to date. Preparing one
    /// listing can take several calls. Set `is_new_list` in the first of them, to fetch the peers' pending alerts too.
    pub fn refresh(&mut self, snapshot: &NodeSnapshot<'_>, is_new_list: bool) -> Vec<Output> {
        self.delivery
            .refresh(&self.view_inputs.view(snapshot), is_new_list)
    }

    /// Returns whether requests from [`Alerter::refresh`] are still awaiting a response.
    pub fn is_refreshing(&self) -> bool {
        self.delivery.is_refreshing()
    }

    /// Lists the known alerts, most severe first, including those of nodes that are down or stopped. If `is_local`,
    /// lists only the alerts that this node evaluates.
    pub fn list(&self, snapshot: &NodeSnapshot<'_>, is_local: bool) -> AlertList {
        self.delivery
            .list(&self.view_inputs.view(snapshot), &self.rules, is_local)
    }

    /// Lists the firing alerts about which this node is about to send a message, once for each receiver.
    pub fn unsent(&self) -> impl Iterator<Item = &Arc<peermon_api::Alert>> {
        self.delivery.unsent()
    }

    /// If this node has just started or resumed, it must learn what the other senders have sent before it sends, or it
    /// could repeat their messages. It also waits if its wall clock is slow and about to be corrected.
    fn may_send(&self, view: &View<'_>) -> bool {
        view.uptime >= FIRST_CONTACT_WAIT
            && !self.rules.is_paused(view.snapshot.now)
            && !self.view_inputs.clock.is_catching_up()
    }

    /// Evaluates the rules that are due, and updates the episodes in the alert log from their alerts. Adds an
    /// [`Output::Record`] for each change of an alert that this node must write to history.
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

    /// Detects whether the wall clock has jumped or this node was renamed since the last call. If so, adjusts the
    /// alerts' timers to the jump, or updates the alerts for the new name.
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

    /// Requests a save whenever the number of active silences changes. After a restart, silences are also checked
    /// against the saved agreed time, so an outdated saved time could reactivate a silence that has ended.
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
        // Run no alert actions if this node is missing from the cluster table, as it is if it only observes the cluster
        // (`listen_only`).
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

    /// Gossips the name of a critical alert that fires about this node, if there is one, so that the placement of jobs
    /// can take it into account. Silenced alerts count too, because a silence does not repair the node.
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
            is_cut_off: self.is_cut_off,

            by_name: Default::default(),
            routed: Default::default(),
        }
    }
}
