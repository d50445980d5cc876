//! Asks the history whether the condition of a provisional episode has held.
//!
//! A minority cannot tell a partition from the failure of the others. After the reunion, the joined history can: it has the
//! polls of both sides, and each member's own `up`. Every sender therefore evaluates the episode's condition over it.
//!
//! # Invariants
//!
//! - An episode is refuted only by samples. A failed query or missing data upholds it.
//! - An episode waits for its verdict for at most [`PATIENCE`], and the time of one query.

use crate::log::Log;
use crate::log::episode::{Episode, Kind};
use crate::protocol::output::Output;
use crate::view::View;
use peermon_alert_rules::cluster::clock::distance;
use peermon_alert_rules::definition::compiled::{CompiledRule, Scope};
use peermon_alert_rules::evaluation::ranges::RangeSeries;
use peermon_alert_rules::query::episode_id::EpisodeId;
use peermon_alert_rules::query::{EvaluateRule, Purpose, RuleResult, Steps};
use peermon_alert_rules::scheduling::active::ActiveRule;
use peermon_alert_rules::scheduling::rules::Rules;
use peermon_model::names::{INSTANCE, NAME_LABEL, NO_INSTANCE, UP_INTERVAL};
use peermon_model::{Instant, Timestamp};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// How long to wait for nodes that do not answer yet, because their samples could refute an episode.
const PATIENCE: Duration = Duration::from_secs(20);
/// The time between queries during that wait.
const RETRY: Duration = Duration::from_secs(3);
/// The time between queries about a refuted episode that is still open, whose condition may begin to hold.
const REPEAT: Duration = Duration::from_secs(10);
/// Episodes share a query if their starts, and their ends, are this close.
const SAME_PERIOD: Duration = Duration::from_mins(2);
/// The name of the query about members, which no rule can have.
const MEMBERS: &str = "(members)";

/// What the history says about a provisional episode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// It has not answered yet.
    #[default]
    Awaited,
    /// Its samples show that the condition never held for as long as the rule requires.
    Refuted,
    /// It has no such evidence.
    Upheld,
}

/// The provisional episodes about which this node asks the history.
#[derive(Debug, Default)]
pub(crate) struct Reviews {
    all: BTreeMap<EpisodeId, Review>,
    /// The names of the rules whose queries are in progress.
    busy: BTreeSet<String>,
}

#[derive(Debug, Default)]
struct Review {
    verdict: Verdict,
    /// Whether the last query was about the episode's whole time, because it had ended.
    is_final: bool,
    /// Whether this node was in a minority at the verdict.
    is_from_minority: bool,
    /// Since when the answers have failed to refute the episode.
    unrefuted_since: Option<Instant>,
    next_query: Instant,
}

impl Reviews {
    /// Returns whether `episode` may be sent, must wait or is false. One that is not provisional is upheld. So is one of this
    /// node's own minority, which may be all that is left of the cluster.
    pub(crate) fn verdict(&self, view: &View<'_>, episode: &Episode) -> Verdict {
        if !needs_review(view, episode) {
            return Verdict::Upheld;
        }
        let review = self.all.get(&episode.id);
        review.map_or(Verdict::Awaited, |review| review.verdict_on(episode))
    }

    /// Forgets the verdicts for which the other side could not be asked.
    pub(crate) fn handle_rejoin(&mut self) {
        self.all.retain(|_, review| !review.is_from_minority);
    }

    /// Starts the queries that are due.
    pub(crate) fn follow(
        &mut self,
        view: &View<'_>,
        rules: &Rules,
        log: &Log,
        outputs: &mut Vec<Output>,
    ) {
        self.all
            .retain(|id, _| log.episode(id).is_some_and(Episode::is_provisional));

        let mut batches = BTreeMap::<&str, (Option<&Arc<CompiledRule>>, Vec<&Episode>)>::new();
        for episode in log.episodes().filter(|episode| needs_review(view, episode)) {
            let review = self.all.entry(episode.id).or_default();
            if !review.is_query_due(view.now(), episode) {
                continue;
            }
            let rule = rule_of(rules, episode);
            if rule.is_none() && episode.kind != Kind::Member {
                review.verdict = Verdict::Upheld;
                continue;
            }
            let name = rule.map_or(MEMBERS, |rule| rule.name());
            let (_, batch) = batches.entry(name).or_insert((rule, Vec::new()));
            let is_near = |first: &&Episode| {
                distance(first.alert.since, episode.alert.since) < SAME_PERIOD
                    && distance(until(view, first), until(view, episode)) < SAME_PERIOD
            };
            if !self.busy.contains(name) && batch.first().is_none_or(is_near) {
                // A refutation must not outlive the part of the episode that it was about.
                review.verdict = review.verdict_on(episode);
                review.is_final = !episode.is_open();
                batch.push(episode);
            }
        }

        for (name, (rule, episodes)) in batches {
            if let Some(request) = request(view, rule, &episodes) {
                self.busy.insert(name.into());
                outputs.push(Output::Evaluate(Box::new(request)));
            }
        }
    }

    /// Decides about the episodes of `request`. `result` is `None` if the query has failed.
    pub(crate) fn handle_result(
        &mut self,
        view: &View<'_>,
        log: &Log,
        request: &EvaluateRule,
        result: Option<&RuleResult>,
    ) {
        let now = view.now();
        self.busy.remove(request.rule.name());
        let result = result.filter(|result| !result.lacks_past);
        let is_complete = result.is_some_and(|result| result.unanswered.is_empty());
        let past = result.map(|result| Past::new(request, result));

        for episode in request.episodes.iter().filter_map(|id| log.episode(id)) {
            let Some(review) = self.all.get_mut(&episode.id) else {
                continue;
            };
            review.is_from_minority = view.is_minority();
            if past
                .as_ref()
                .is_some_and(|past| past.refutes(view, episode))
            {
                review.verdict = Verdict::Refuted;
                review.unrefuted_since = None;
                review.next_query = now + REPEAT;
            } else if is_complete || now - *review.unrefuted_since.get_or_insert(now) >= PATIENCE {
                review.verdict = Verdict::Upheld;
            } else {
                review.verdict = Verdict::Awaited;
                review.next_query = now + RETRY;
            }
            tracing::debug!(episode = ?episode.id, labels = ?episode.alert.labels, verdict = ?review.verdict, is_complete, "asked the history about a provisional episode");
        }
    }
}

impl Review {
    fn verdict_on(&self, episode: &Episode) -> Verdict {
        match self.verdict {
            Verdict::Refuted if !self.is_final && !episode.is_open() => Verdict::Awaited,
            verdict => verdict,
        }
    }

    fn is_query_due(&self, now: Instant, episode: &Episode) -> bool {
        match self.verdict {
            Verdict::Upheld => false,
            Verdict::Refuted if !episode.is_open() => !self.is_final,
            Verdict::Refuted | Verdict::Awaited => now >= self.next_query,
        }
    }
}

/// The results of one query, by instance.
struct Past<'a> {
    request: &'a EvaluateRule,
    matches: BTreeMap<&'a str, Vec<&'a RangeSeries>>,
    /// What the condition tests. `None` if the absence of a match needs no such proof of data.
    operand: Option<BTreeMap<&'a str, Vec<&'a RangeSeries>>>,
}

impl<'a> Past<'a> {
    fn new(request: &'a EvaluateRule, result: &'a RuleResult) -> Past<'a> {
        let index = |all: &'a [RangeSeries]| {
            let mut index = BTreeMap::<_, Vec<_>>::new();
            for series in all {
                let instance = series.labels.get(INSTANCE).unwrap_or_default();
                index.entry(instance).or_default().push(series);
            }
            index
        };
        let when = &result.past.when;
        let is_proof = request.rule.when().query.is_absence() || result.unanswered.is_empty();
        Past {
            request,
            matches: index(&when.matches),
            operand: (when.operand.as_deref().map(index))
                .or_else(|| (!is_proof).then(BTreeMap::new)),
        }
    }

    /// Returns whether the condition was false for every subject of `episode`, at least once in each period of the rule's `for`.
    fn refutes(&self, view: &View<'_>, episode: &Episode) -> bool {
        let Some(steps) = self.request.past else {
            return false;
        };
        let period = episode.alert.since.whole_millis()..=until(view, episode);
        let times = Vec::from_iter(steps.times().filter(|time| period.contains(time)));
        // The condition may also have held for almost a step before and after those at which it is seen.
        let steps_needed = (episode.alert.hold / steps.step.as_secs_f64()) as usize;

        // The rule's own labels replace those of its series. A member's labels are not its condition.
        let mut labels = episode.alert.rule_labels();
        let own = &self.request.rule.rule().labels;
        labels.retain(|name, _| episode.kind != Kind::Member && !own.contains_key(name));
        let is_of_alert = |series: &&&RangeSeries| {
            let mut pairs = series.labels.iter().filter(|(name, _)| *name != NAME_LABEL);
            pairs.all(|(name, value)| labels.get(name).is_none_or(|own| own == value))
        };

        let subjects = subjects(view, episode);
        let is_refuted_for = |instance: &&str| {
            let times_in = |index: &BTreeMap<&str, Vec<&RangeSeries>>| {
                let all = index.get(*instance).into_iter().flatten();
                let points = all.filter(is_of_alert).flat_map(|series| &series.points);
                BTreeSet::from_iter(points.map(|(time, _)| *time))
            };
            let matched = times_in(&self.matches);
            let measured = self.operand.as_ref().map(times_in);
            let is_false = |time: &Timestamp| {
                !matched.contains(time) && measured.as_ref().is_none_or(|all| all.contains(time))
            };
            let mut runs = times.split(is_false);
            times.iter().any(is_false) && runs.all(|run| run.len() < steps_needed.max(1))
        };
        !subjects.is_empty() && subjects.iter().all(is_refuted_for)
    }
}

fn needs_review(view: &View<'_>, episode: &Episode) -> bool {
    episode.is_provisional() && !(view.is_minority() && view.is_up(episode.id.origin))
}

fn until(view: &View<'_>, episode: &Episode) -> Timestamp {
    let end = episode.end.as_ref();
    end.map_or(view.snapshot.wall, |end| end.time)
}

/// Returns the instances whose samples can refute `episode`. For an alert about members in general, such as their number, these
/// are the ones that its origin had lost.
fn subjects<'a>(view: &'a View<'_>, episode: &'a Episode) -> Vec<&'a str> {
    if episode.kind != Kind::Member || episode.member.is_some() {
        return vec![&episode.alert.node];
    }
    let lost = episode.unreachable_peers.iter();
    let nodes = lost.filter_map(|sighting| view.node(sighting.node));
    nodes.map(|node| node.record.name.as_str()).collect()
}

/// Returns the rule whose condition the history can show, unless it is removed or ambiguous.
fn rule_of<'a>(rules: &'a Rules, episode: &Episode) -> Option<&'a Arc<CompiledRule>> {
    let mut found = rules.iter().map(ActiveRule::rule).filter(|rule| {
        episode.kind != Kind::Member
            && rule.scope() != Scope::Members
            && !rule.is_recording()
            && rule.alert_name() == episode.alert.name
            && (episode.rule.is_empty() || rule.name() == episode.rule)
    });
    found.next().filter(|_| found.next().is_none())
}

/// Returns the query about `episodes`, which are of `rule`, or else about members.
fn request(
    view: &View<'_>,
    rule: Option<&Arc<CompiledRule>>,
    episodes: &[&Episode],
) -> Option<EvaluateRule> {
    let start = episodes.iter().map(|episode| episode.alert.since).min()?;
    let end = episodes.iter().map(|episode| until(view, episode)).max()?;
    let steps = Steps::covering(start, end);
    // The history does not have the cluster table, but a member that was running has its own samples.
    let rule = rule.cloned().unwrap_or_else(|| {
        let window = (2 * UP_INTERVAL).max(steps.step).as_secs();
        let when = format!(r#"min_over_time(up{{job="node"}}[{window}s]) == 0"#);
        CompiledRule::internal(MEMBERS, when)
    });
    let subjects = episodes.iter().flat_map(|episode| subjects(view, episode));
    let instances = subjects.map(|name| if name.is_empty() { NO_INSTANCE } else { name }.into());
    Some(EvaluateRule {
        episodes: episodes.iter().map(|episode| episode.id).collect(),
        ..EvaluateRule::of_past(&rule, instances.collect(), steps, Purpose::Review)
    })
}

#[cfg(test)]
mod tests;
