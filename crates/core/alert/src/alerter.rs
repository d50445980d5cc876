//! The alerting state machine of one node.

use crate::active::ActiveRule;
use crate::clock::{AgreedClock, ClockStep, SilenceTime};
use crate::closing::{self, ByName, Evidence, Unlisted};
use crate::config::Policy;
use crate::describe::{CLOSED_BECAUSE, Cause};
use crate::drain::Drain;
use crate::fairness::{Claim, interleave};
use crate::gone::LastAlerts;
use crate::live::Window;
use crate::log::{Log, Sourced};
use crate::moment::{Moment, is_live};
use crate::notifier::Notifier;
use crate::observation::Observation;
use crate::outbox::View;
use crate::protocol::{EvaluateRule, FillWindows, Output, Report, SyncLog, SyncReply};
use crate::reports::{self, Reports};
use crate::rule::Scope;
use crate::rules::Rules;
use crate::summary::{DrainState, Summary, reference_clock};
use crate::tracker::SavedAlert;
use peermon_api::query::WindowSeries;
use peermon_api::{Alert, AlertList, AlertState};
use peermon_model::memory::Ledger;
use peermon_model::{Extension, Instant, NodeEntry, NodeId, Point, SeriesId, Timestamp};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Time for a starting node to find the other notifiers before it sends anything.
const WARM_UP: Duration = Duration::from_secs(3);
/// How long the summary mentions pending alerts after the last one, to limit gossip.
const PENDING_LINGER: Duration = Duration::from_mins(10);

/// The alerting state machine of one node.
///
/// Call [`Alerter::step`] about once a second, and soon after any `handle_*` method.
#[derive(Debug)]
pub struct Alerter {
    started: Instant,
    /// The node's name, and the monotonic and wall clocks, when they were last seen.
    name: String,
    seen_at: (Instant, Timestamp),
    clock: AgreedClock,
    policy: Policy,
    rules: Rules,
    /// The errors of the rules that do not compile, by name.
    rule_errors: BTreeMap<String, String>,
    reports: Reports,
    notifiers: BTreeMap<String, Notifier>,
    unlisted: Unlisted,
    revoked: BTreeSet<NodeId>,
    /// Alerts in other nodes' reports that exceeded a limit.
    dropped: usize,
    drain: Drain,
    /// Work that arose between steps.
    outputs: Vec<Output>,
    summary: Option<Summary>,
    last_pending: Option<Instant>,
    /// The number of silences in force by the time that is saved, if one is.
    saved_silences: Option<usize>,
    unsaved: bool,
}

/// What an [`Alerter`] keeps across restarts.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct SavedState {
    alerts: BTreeMap<String, Vec<SavedAlert>>,
    logs: BTreeMap<String, Log>,
    /// The node's name.
    #[serde(default)]
    name: Option<String>,
    /// The time on which the nodes agreed.
    #[serde(default)]
    time: Option<Timestamp>,
    drain: Drain,
}

impl Alerter {
    /// Creates an alerter that continues from `saved`. The samples of its rules draw on `ledger`.
    pub fn new(
        moment: &Moment<'_>,
        policy: Policy,
        mut saved: SavedState,
        ledger: Ledger,
    ) -> Alerter {
        let notifiers = saved
            .logs
            .into_iter()
            .map(|(name, log)| (name.clone(), Notifier::new(&name, log)));
        let mut alerter = Alerter {
            started: moment.now,
            name: saved.name.unwrap_or_else(|| moment.name.into()),
            seen_at: (moment.now, moment.wall),
            clock: AgreedClock::new(moment.now, saved.time),
            policy: Policy::default(),
            rules: Rules::new(ledger),
            rule_errors: BTreeMap::new(),
            reports: Reports::default(),
            notifiers: notifiers.collect(),
            unlisted: Unlisted::default(),
            revoked: BTreeSet::new(),
            dropped: 0,
            drain: saved.drain,
            outputs: Vec::new(),
            summary: None,
            last_pending: None,
            saved_silences: saved.time.map(|_| 0),
            unsaved: false,
        };
        alerter.handle_policy(policy);
        alerter.rules.handle_table_change(moment);
        for active in alerter.rules.iter_mut() {
            let alerts = saved.alerts.remove(&active.key()).unwrap_or_default();
            let (_, tracker) = active.parts();
            tracker.restore(moment.wall, alerts);
        }
        alerter.follow_name_and_clock(moment);
        alerter
    }

    /// Applies new settings. Call [`Alerter::handle_table_change`] next.
    pub fn handle_policy(&mut self, policy: Policy) {
        if policy.rules != self.policy.rules {
            self.rule_errors = self.rules.configure(&policy.rules);
        }

        self.unsaved |= self
            .notifiers
            .extract_if(.., |name, _| !policy.receivers.contains_key(name))
            .count()
            > 0;
        for name in policy.receivers.keys() {
            self.notifiers
                .entry(name.clone())
                .or_insert_with(|| Notifier::new(name, Log::default()))
                .handle_revoked(&self.revoked);
        }
        self.policy = policy;
    }

    /// Takes the set of all revoked nodes. What they wrote is withdrawn, and their alerts are closed.
    /// If this node is among them, it closes its own alerts and sends nothing else.
    pub fn handle_revoked(&mut self, revoked: BTreeSet<NodeId>) {
        for notifier in self.notifiers.values_mut() {
            notifier.handle_revoked(&revoked);
        }
        self.revoked = revoked;
    }

    /// Returns how many alerts and log entries from other nodes were dropped since the last call.
    pub fn take_dropped(&mut self) -> usize {
        let entries: usize = self
            .notifiers
            .values_mut()
            .map(Notifier::take_dropped)
            .sum();
        std::mem::take(&mut self.dropped) + entries
    }

    /// Reacts to a change of membership. `eligible` returns the nodes that may send to a receiver.
    pub fn handle_table_change<'a>(
        &mut self,
        moment: &Moment<'a>,
        eligible: impl Fn(&str) -> Vec<&'a NodeEntry>,
    ) {
        self.rules.handle_table_change(moment);
        for (name, notifier) in &mut self.notifiers {
            notifier.assign(moment, &eligible(name));
        }
    }

    /// Takes samples of this node's series, and returns whether any rule reads them.
    pub fn handle_points(&mut self, points: &[Point]) -> bool {
        points
            .iter()
            .fold(false, |used, point| self.rules.push(point) | used)
    }

    /// Returns whether the rules' selectors have changed since the last call, or samples were lost.
    /// The caller must then pass the latest samples of all selectors to [`Alerter::handle_points`].
    pub fn take_needs_samples(&mut self) -> bool {
        self.rules.take_needs_samples()
    }

    /// Takes some of the stored series of one window of [`Output::FillWindows`].
    pub fn handle_window(
        &mut self,
        request: &FillWindows,
        window: &Window,
        series: &[WindowSeries],
    ) {
        if let Some(rule) = self.rules.find(&request.rule) {
            rule.handle_window(window, series);
        }
    }

    /// Takes the end of [`Output::FillWindows`].
    pub fn handle_windows_filled(&mut self, request: &FillWindows) {
        if let Some(rule) = self.rules.find(&request.rule) {
            rule.handle_windows_filled();
        }
    }

    /// Takes the result of [`Output::Evaluate`]. After an error, the alerts stay as they are.
    pub fn handle_evaluation(
        &mut self,
        moment: &Moment<'_>,
        request: &EvaluateRule,
        result: Result<Observation, peermon_api::Error>,
    ) {
        self.follow_name_and_clock(moment);
        let uptime = moment.now - self.started;
        (self.rules).handle_evaluation(moment, uptime, request, result, &mut self.outputs);
    }

    /// Ends the series for which `exists` is false.
    pub fn retain_series(&mut self, now: Timestamp, exists: &dyn Fn(SeriesId) -> bool) {
        self.rules.retain(now, exists);
    }

    /// Takes the result of [`Output::Fetch`], which is `None` on failure.
    pub fn handle_report(&mut self, moment: &Moment<'_>, from: NodeId, report: Option<Report>) {
        let moment = self.clock.correct(moment);
        self.dropped += self.reports.handle_report(&moment, from, report);
    }

    /// Answers another node. Returns `None` if this node does not know the receiver yet.
    pub fn handle_sync(
        &mut self,
        moment: &Moment<'_>,
        from: NodeId,
        request: &SyncLog,
    ) -> Option<SyncReply> {
        Some(self.notifiers.get_mut(&request.receiver)?.handle_sync(
            &self.clock.correct(moment),
            from,
            request,
        ))
    }

    /// Takes the result of [`Output::Sync`], which is `None` on failure.
    pub fn handle_sync_reply(
        &mut self,
        moment: &Moment<'_>,
        from: NodeId,
        request: &SyncLog,
        reply: Option<&SyncReply>,
    ) {
        if let Some(notifier) = self.notifiers.get_mut(&request.receiver) {
            notifier.handle_sync_reply(&self.clock.correct(moment), from, request, reply);
        }
        if let Some(reply) = reply {
            self.unlisted.handle_listed(moment.now, &reply.listed);
        }
    }

    /// Takes the result of [`Output::Send`].
    pub fn handle_sent(&mut self, moment: &Moment<'_>, receiver: &str, delivered: bool) {
        if let Some(notifier) = self.notifiers.get_mut(receiver) {
            notifier.handle_sent(moment, &self.clock, delivered);
        }
    }

    /// Evaluates rules, advances notifications, and returns the work to do.
    pub fn step(&mut self, moment: &Moment<'_>) -> Vec<Output> {
        self.follow_name_and_clock(moment);
        self.clock.update(moment);
        self.follow_silences(moment);
        self.rules.close_departed(&|member, name| {
            closing::departure(moment, &self.policy, &self.revoked, member, name)
        });

        let uptime = moment.now - self.started;
        let mut outputs = std::mem::take(&mut self.outputs);
        let mut changes = self.rules.step(moment, uptime, &mut outputs);
        self.unsaved |= !changes.is_empty();
        let me = moment.table.me;
        let is_notifier = self.notifiers.values().any(|n| n.position(me).is_some());
        Rules::keep_own_changes(moment, is_notifier, &mut changes);
        let changes = interleave(changes, |(_, alert)| Claim::from(&**alert));
        outputs.extend(changes.into_iter().map(|(_, alert)| Output::Record(alert)));

        self.act(moment, &mut outputs);
        self.advertise(moment, &mut outputs);
        self.notify(moment, &mut outputs);
        outputs
    }

    /// Returns the state to store, if it has changed since the last call.
    pub fn poll_save(&mut self) -> Option<SavedState> {
        for notifier in self.notifiers.values_mut() {
            self.unsaved |= notifier.take_log_changed();
        }
        std::mem::take(&mut self.unsaved).then(|| SavedState {
            alerts: self
                .rules()
                .map(|rule| (rule.key(), rule.tracker().save()))
                .collect(),
            logs: self
                .notifiers
                .iter()
                .map(|(name, notifier)| (name.clone(), notifier.log_to_save()))
                .collect(),
            name: Some(self.name.clone()),
            time: self.clock.to_save(self.seen_at.0),
            drain: self.drain.clone(),
        })
    }

    /// Returns the active rules. One that selects the `up` of members is listed twice: once for this
    /// node's series, and once for the members that are down.
    pub fn rules(&self) -> impl Iterator<Item = &ActiveRule> {
        self.rules.iter()
    }

    /// Returns why rules are invalid or fail on this node, by name.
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
        self.notifiers
            .get(receiver)
            .into_iter()
            .flat_map(Notifier::notifiers)
            .collect()
    }

    /// Returns whether this node has messages for the receiver that it has failed to deliver.
    pub fn is_failing(&self, receiver: &str) -> bool {
        (self.notifiers.get(receiver)).is_some_and(Notifier::is_failing)
    }

    /// Returns the time on which most nodes agree. It is the wall clock, unless that differs by two
    /// seconds or more.
    pub fn agreed_time(&self, moment: &Moment<'_>) -> Timestamp {
        self.clock.now(moment)
    }

    /// Describes invalid rules and exceeded limits.
    pub fn problems(&self) -> Vec<String> {
        let mut problems = Vec::from_iter(self.rule_errors().into_values());
        for rule in self.rules().filter(|rule| rule.dropped() > 0) {
            let name = rule.rule().name();
            let count = rule.dropped();
            problems.push(format!(
                "rule {name} matches too many series and ignored {count} samples"
            ));
        }
        let (_, excess) = reports::choose(self.local_alerts());
        for alerts in excess.describe() {
            problems.push(format!(
                "{alerts} exceed the limit per node and are not reported"
            ));
        }
        for (name, notifier) in &self.notifiers {
            for alerts in notifier.overflow().describe() {
                problems.push(format!("{alerts} exceed the limit of receiver {name}"));
            }
            if notifier.notifiers().next().is_none() {
                problems.push(format!("no node that may send to receiver {name} is up"));
            }
        }
        if self.drain.state() == DrainState::Requested {
            problems.push("an automatic drain is waiting for room under the drain limit".into());
        }
        problems
    }

    /// Answers [`FetchReport`](crate::FetchReport).
    pub fn report(&self) -> Report {
        let current: BTreeSet<_> = self.local_alerts().map(|alert| &alert.id).collect();
        let closed = (self.rules.closed())
            .filter(|(scope, alert)| *scope != Scope::Members && !current.contains(&alert.id))
            .map(|(_, alert)| alert);
        let (alerts, excess) = reports::choose(self.local_alerts().chain(closed));
        // Pending alerts are the first to be left out, and no receiver knows them.
        let is_full = alerts.iter().all(|alert| alert.state.is_firing());
        let omitted: BTreeSet<_> = excess.producers().filter(|_| is_full).cloned().collect();
        let versions: Vec<_> = (alerts
            .iter()
            .filter(|alert| alert.state != AlertState::Pending))
        .map(|a| {
            format!(
                "{:?}",
                (a.since, a.state, &a.labels, &a.message, &a.suppressed)
            )
        })
        .chain(omitted.iter().map(|producer| format!("{producer:?}")))
        .collect();
        let digest = if versions.is_empty() {
            0
        } else {
            (crate::stable_hash(versions) as u32).max(1)
        };
        Report {
            digest,
            alerts,
            omitted,
        }
    }

    /// Returns requests that bring [`Alerter::list`] up to date.
    pub fn refresh(&mut self, moment: &Moment<'_>, include_pending: bool) -> Vec<Output> {
        self.reports
            .start_fetches(moment, include_pending)
            .into_iter()
            .map(Output::Fetch)
            .collect()
    }

    /// Returns whether reports are about to arrive.
    pub fn is_refreshing(&self) -> bool {
        self.reports.is_fetching()
    }

    /// Answers [`FetchLastAlerts`](crate::FetchLastAlerts).
    pub fn last_alerts(&self, moment: &Moment<'_>) -> LastAlerts {
        LastAlerts::gather(moment, &self.reports, sent_alerts(&self.notifiers))
    }

    /// Returns the nodes to ask for the alerts that `last` lacks, if it lacks any.
    pub fn keepers_to_ask(&self, moment: &Moment<'_>, last: &LastAlerts) -> Vec<NodeId> {
        if last.unknown(moment).is_empty() {
            return Vec::new();
        }
        let keepers = self.rules.keepers().iter().copied();
        keepers.filter(|id| *id != moment.table.me).collect()
    }

    /// Lists the known alerts, most severe first, including the `last` alerts of nodes that are down
    /// or stopped. Without `last`, it omits all alerts about other nodes' series.
    pub fn list(&self, moment: &Moment<'_>, last: Option<&LastAlerts>) -> AlertList {
        let me = moment.table.me;
        let local = last.is_none();
        let current = self.collect(moment, &moment.members_by_name(), &self.report());
        let mut earlier = last.map(|last| last.alerts(moment)).unwrap_or_default();
        earlier.retain(|alert| {
            !current.contains_key(&alert.id) && closing::has_rule(&self.policy, &self.rules, alert)
        });

        let mut alerts: Vec<_> = (current.into_values())
            .filter(|sourced| !local || sourced.origin.is_none_or(|origin| origin == me))
            .filter(|sourced| sourced.alert.state != AlertState::Resolved)
            .map(|sourced| Arc::unwrap_or_clone(sourced.alert))
            .chain(earlier)
            .collect();
        alerts.sort_by_cached_key(|alert| {
            let urgency = (
                alert.state.is_firing(),
                alert.suppressed.is_none(),
                alert.severity,
            );
            (Reverse(urgency), alert.name.clone(), alert.node.clone())
        });

        let unreachable = (moment.members())
            .filter(|node| !local && node.record.id != me && is_live(node))
            .filter(|node| {
                Summary::of(node).is_some() && self.reports.get(moment.now, node).is_none()
            })
            .chain(last.into_iter().flat_map(|last| last.unknown(moment)))
            .map(|node| node.record.name.to_string());
        AlertList {
            alerts,
            unreachable: unreachable.collect(),
        }
    }

    /// Returns the alerts that other nodes learn of from this node's report.
    fn local_alerts(&self) -> impl Iterator<Item = &Arc<Alert>> {
        self.rules()
            .filter(|rule| rule.rule().scope() != Scope::Members)
            .flat_map(ActiveRule::alerts)
    }

    /// Carries the alerts over a rename of this node and a jump of its wall clock.
    fn follow_name_and_clock(&mut self, moment: &Moment<'_>) {
        if let Some(step) = ClockStep::since(self.seen_at, moment) {
            self.rules.handle_clock_step(step);
        }
        self.seen_at = (moment.now, moment.wall);

        if self.name != moment.name {
            let old = std::mem::replace(&mut self.name, moment.name.into());
            self.rules.handle_rename(moment, &old);
            self.unsaved = true;
        }
    }

    /// Has the time saved whenever a silence begins or ends, so that a restart continues from there.
    fn follow_silences(&mut self, moment: &Moment<'_>) {
        let in_force = self.clock.to_save(moment.now).map(|time| {
            let silences = self.policy.silences.values();
            silences.filter(|silence| silence.is_active(time)).count()
        });
        self.unsaved |= in_force != self.saved_silences;
        self.saved_silences = in_force;
    }

    fn act(&mut self, moment: &Moment<'_>, outputs: &mut Vec<Output>) {
        // A listen-only node is not in the table, and takes no actions.
        let (policy, Some(me)) = (&self.policy, moment.table.node(&moment.table.me)) else {
            return;
        };
        let now = self.clock.for_silences(moment);
        let is_allowed = |alert: &Alert| {
            let node = (alert.node == moment.name).then_some(me);
            suppression(policy, moment.table, now, alert, Some(me.record.id), node).is_none()
        };
        for (rule, tracker) in self.rules.iter_mut().map(ActiveRule::parts) {
            for (alert, attempt) in tracker.start_attempts(rule, moment.wall, &is_allowed) {
                outputs.push(Output::Run(rule.rule().action.clone(), alert, attempt));
                self.unsaved = true;
            }
        }

        let causes: Vec<_> = (self.rules.iter())
            .filter(|active| active.rule().rule().action.drain)
            .flat_map(|active| active.tracker().actionable_alerts())
            .filter(|alert| alert.state.is_firing() && alert.node == moment.name)
            .map(|alert| (&**alert, alert.suppressed.is_none() && is_allowed(alert)))
            .collect();
        let before = self.drain.clone();
        self.drain.update(moment, policy, &causes);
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

    fn advertise(&mut self, moment: &Moment<'_>, outputs: &mut Vec<Output>) {
        if moment.table.node(&moment.table.me).is_none() {
            return;
        }
        let report = self.report();
        if report
            .alerts
            .iter()
            .any(|alert| alert.state == AlertState::Pending)
        {
            self.last_pending = Some(moment.now);
        }

        let is_warm = moment.now - self.started >= WARM_UP;
        let summary = Summary {
            digest: report.digest,
            pending: self
                .last_pending
                .is_some_and(|time| moment.now - time < PENDING_LINGER),
            drain: self.drain.state(),
            clock: reference_clock(moment, self.summary.and_then(|old| old.clock))
                .filter(|_| is_warm),
        };
        if self.summary.replace(summary) != Some(summary) {
            outputs.push(Output::Advertise(Extension::ALERTS, Some(summary.encode())));
        }
    }

    fn notify(&mut self, moment: &Moment<'_>, outputs: &mut Vec<Output>) {
        let me = moment.table.me;
        if self.revoked.contains(&me) {
            return self.close_own_alerts(moment, outputs);
        }
        self.reports.expire(moment);
        let is_ready = moment.now - self.started >= WARM_UP && !self.clock.is_catching_up();
        let is_notifier = is_ready && self.notifiers.values().any(|n| n.turn(me).is_some());
        if is_notifier || (is_ready && self.rules.keepers().contains(&me)) {
            outputs.extend(self.refresh(moment, false));
        }
        if !is_notifier {
            self.unlisted = Unlisted::default();
            for (name, notifier) in &mut self.notifiers {
                let routing = &self.policy.receivers[name];
                notifier.step(moment, &self.clock, None, routing, outputs);
            }
            return;
        }

        let by_name = moment.members_by_name();
        (self.unlisted).update(moment, &by_name, sent_alerts(&self.notifiers));
        let report = self.report();
        let mut alerts = self.collect(moment, &by_name, &report);
        let is_ended = |_: &String, s: &mut Sourced| s.alert.state == AlertState::Resolved;
        let ended: BTreeMap<_, _> = alerts.extract_if(.., is_ended).collect();
        // A pending alert from the table may already be firing on a node that started earlier.
        alerts.retain(|_, sourced| sourced.origin.is_none() || sourced.alert.state.is_firing());

        let evidence = Evidence {
            moment,
            by_name: &by_name,
            is_isolated: !moment.isolated_from().is_empty(),
            policy: &self.policy,
            revoked: &self.revoked,
            rules: &self.rules,
            reports: &self.reports,
            unlisted: &self.unlisted,
            omitted: &report.omitted,
        };
        let closing_reason = |sent: &Sourced| {
            let reported = (ended.get(&sent.alert.id)).filter(|_| evidence.is_observable(sent));
            let reported = reported.and_then(|end| end.alert.annotations.get(CLOSED_BECAUSE));
            let cause = evidence.cause(sent).map(Cause::reason);
            cause.or(reported.map(String::as_str))
        };
        let closed: BTreeMap<_, _> = sent_alerts(&self.notifiers)
            .filter(|sent| !alerts.contains_key(&sent.alert.id))
            .filter_map(|sent| Some((sent.alert.id.clone(), closing_reason(sent)?)))
            .collect();

        let now = self.clock.for_silences(moment);
        let view = View {
            alerts: &alerts,
            is_observable: &|sent| evidence.is_observable(sent),
            is_suppressed: &|sent| {
                let node = subject_of(moment, &by_name, sent);
                suppression(
                    &self.policy,
                    moment.table,
                    now,
                    &sent.alert,
                    sent.origin,
                    node,
                )
                .is_some()
            },
            is_disputed: &|sent| evidence.is_disputed(sent),
            closed: &closed,
        };
        for (name, notifier) in &mut self.notifiers {
            let routing = &self.policy.receivers[name];
            notifier.step(moment, &self.clock, Some(&view), routing, outputs);
        }
    }

    /// Ends the messages of a revoked node. The members follow all alerts that are not about it.
    fn close_own_alerts(&mut self, moment: &Moment<'_>, outputs: &mut Vec<Output>) {
        let closed = sent_alerts(&self.notifiers)
            .filter(|sent| sent.origin == Some(moment.table.me) && sent.alert.node == moment.name)
            .map(|sent| (sent.alert.id.clone(), Cause::NodeRevoked.reason()))
            .collect();
        let view = View {
            alerts: &BTreeMap::new(),
            is_observable: &|_| false,
            is_suppressed: &|_| true,
            is_disputed: &|_| false,
            closed: &closed,
        };
        for (name, notifier) in &mut self.notifiers {
            let routing = &self.policy.receivers[name];
            notifier.step(moment, &self.clock, Some(&view), routing, outputs);
        }
    }

    /// Returns all known alerts by ID, with silences and drains applied. Nodes that are down
    /// contribute none.
    fn collect(
        &self,
        moment: &Moment<'_>,
        by_name: &ByName<'_>,
        own: &Report,
    ) -> BTreeMap<String, Sourced> {
        let now = self.clock.for_silences(moment);
        let mut alerts = BTreeMap::new();
        let mut add = |origin: Option<NodeId>, alert: &Arc<Alert>| {
            let mut sourced = Sourced {
                origin,
                subject: None,
                alert: Arc::clone(alert),
            };
            let node = subject_of(moment, by_name, &sourced);
            sourced.subject = node.filter(|_| origin.is_none()).map(|node| node.record.id);
            // Without its node's record, it is unknown whether a restored alert is silenced.
            let unlisted = (!closing::is_listed(moment, by_name, &sourced))
                .then(|| "node is not listed".to_string());
            if let Some(reason) =
                suppression(&self.policy, moment.table, now, alert, origin, node).or(unlisted)
            {
                Arc::make_mut(&mut sourced.alert).suppressed = Some(reason);
            }
            insert(&mut alerts, sourced);
        };

        let from_table = (self.rules()).filter(|rule| rule.rule().scope() == Scope::Members);
        let closed = (self.rules.closed()).filter(|(scope, _)| *scope == Scope::Members);
        for alert in (from_table.flat_map(ActiveRule::alerts)).chain(closed.map(|(_, a)| a)) {
            add(None, alert);
        }
        for node in moment.members().filter(|node| is_live(node)) {
            let substitute;
            let reported = match self.reports.get(moment.now, node) {
                _ if node.record.id == moment.table.me => &own.alerts[..],
                Some(reported) => reported,
                None => {
                    substitute = self.reports.substitute(moment, node).map(Arc::new);
                    substitute.as_slice()
                }
            };
            for alert in reported {
                add(Some(node.record.id), alert);
            }
        }
        alerts
    }
}

/// Returns the alerts that any receiver counts as firing.
fn sent_alerts(notifiers: &BTreeMap<String, Notifier>) -> impl Iterator<Item = &Sourced> {
    notifiers.values().map(Notifier::log).flat_map(Log::firing)
}

/// Returns the member that an alert is about, even if it has been renamed since.
fn subject_of<'a>(
    moment: &Moment<'a>,
    by_name: &ByName<'a>,
    sourced: &Sourced,
) -> Option<&'a NodeEntry> {
    let named = by_name.get(sourced.alert.node.as_str()).copied();
    let host = sourced.origin.filter(|_| sourced.alert.producer.is_none());
    named.or_else(|| moment.table.node(&host.or(sourced.subject)?))
}

/// Adds an alert without hiding another. Nodes that poll the same target report the same alert,
/// but a node can also reuse the ID of a different one, which then gets a suffix.
fn insert(alerts: &mut BTreeMap<String, Sourced>, mut new: Sourced) {
    let is_active = |alert: &Alert| alert.state.is_firing() && alert.suppressed.is_none();
    while let Some(Sourced {
        alert: old, origin, ..
    }) = alerts.get(&new.alert.id)
    {
        let alert = &new.alert;
        // The reason for an end matters only if no node still has the alert.
        if alert.state == AlertState::Resolved {
            return;
        } else if old.state == AlertState::Resolved {
            break;
        }
        let is_same = old.name == alert.name
            && old.node == alert.node
            && old.severity == alert.severity
            && old.labels == alert.labels;
        if is_same || *origin == new.origin {
            if is_active(old) && !is_active(alert) {
                return;
            }
            break;
        }
        let suffix = new.origin.map(|id| id.short()).unwrap_or_default();
        Arc::make_mut(&mut new.alert).id += &format!("-{suffix}");
    }
    alerts.insert(new.alert.id.clone(), new);
}

/// Returns the reason why an alert about `node` causes no notification or action.
fn suppression(
    policy: &Policy,
    table: &peermon_model::Snapshot,
    now: SilenceTime,
    alert: &Alert,
    origin: Option<NodeId>,
    node: Option<&NodeEntry>,
) -> Option<String> {
    let subject = node.map(|node| node.record.id);
    let mut silences = policy.silences.values();
    let silence = silences.find(|silence| silence.covers(alert, origin, subject, table, now))?;
    Some(format!("silenced by {}", silence.id))
}
