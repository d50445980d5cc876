//! Derives the state of a job of `peermon run` from the records of several daemons.
//!
//! The daemon through which it was submitted writes one, and so does each of its nodes. A record
//! without an end that its writer no longer has in memory counts as lost. If that writer does not
//! answer, the state is unknown instead: silence is not an outcome.

use crate::launch::{JobPart, Launch, PARTS_MAX};
use crate::outcome::{JobEnding, JobOutcome};
use crate::summary::JobState;
use crate::summary::first_line;
use peermon_model::Timestamp;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

/// The longest time between the first and the last answer to one query.
const QUERY_TIME: Duration = Duration::from_secs(30);

/// The part in which a daemon wrote a [`Launch`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Witness {
    Client,
    Node,
    /// A cancellation stands beside the client's own record, which only shows a signal.
    Canceller,
}

impl Launch {
    /// Marks a stored record as lost if it has no end. If the job is still there, its daemon has a
    /// newer record.
    pub fn mark_stored(&mut self, now: Timestamp) {
        let reason = match (self.state, self.witness()) {
            (JobState::Waiting, _) => "the node that submitted it was removed, or lost its state",
            // The job's nodes may have been asked just before it started.
            (JobState::Running, Witness::Client) if now.since(self.end) < QUERY_TIME => return,
            (JobState::Running, Witness::Client) => {
                "no node has a record of it; its client ended before its start, or its node was removed"
            }
            (JobState::Running, _) => "its node was removed, or lost its state",
            _ => return,
        };
        self.finish(self.end, JobOutcome::unknown(reason));
    }

    /// Marks the job as unknown if `node`, which does not answer, wrote this record and no end.
    pub fn mark_silent(&mut self, node: &str) {
        if self.has_ending(JobEnding::Unknown) {
            self.set_unknown(node);
            for part in &mut self.parts {
                part.state = JobState::Unknown;
                part.outcome = None;
            }
        }
    }

    /// Completes a merged record that lacks those of some nodes. `silent` names the job's nodes that
    /// do not answer, and is empty if all do.
    pub fn complete(&mut self, silent: &str) {
        let is_partial = (1..self.node_count).contains(&self.reported);
        let is_unreported = self.has_ending(JobEnding::Unknown) && self.reported == 0;
        if !silent.is_empty() && !self.state.is_active() && (is_partial || is_unreported) {
            self.set_unknown(silent);
        } else if self.state == JobState::Finished && is_partial {
            let outcome = JobOutcome::unknown("some of its nodes have no record of it");
            self.finish(self.end, outcome);
        }
    }

    fn set_unknown(&mut self, nodes: &str) {
        self.state = JobState::Unknown;
        self.outcome = None;
        self.note = first_line(&format!("no answer from {nodes}"));
    }

    fn witness(&self) -> Witness {
        match self.state {
            _ if self.reported > 0 => Witness::Node,
            JobState::Cancelled => Witness::Canceller,
            _ => Witness::Client,
        }
    }

    /// Returns whether this replaces `other`, which the same daemon wrote as the same witness.
    fn supersedes(&self, other: &Launch) -> bool {
        let key = |launch: &Launch| {
            let is_stated = !launch.has_ending(JobEnding::Unknown);
            (launch.end, is_stated, launch.outcome.is_some())
        };
        key(self) > key(other)
    }

    /// Adds what another daemon knows about the same job. The order does not matter.
    fn merge(&mut self, mut other: Launch) {
        let key = |launch: &Launch| {
            let severity = launch.outcome.as_ref().map(JobOutcome::severity);
            (launch.authority(), launch.state, severity, launch.end)
        };
        if key(&other) > key(self) {
            std::mem::swap(self, &mut other);
        }
        if self.reported > 0 && other.reported > 0 {
            self.reported = self.reported.saturating_add(other.reported);
            self.failed = self.failed.saturating_add(other.failed);
            self.start = self.start.min(other.start);
            self.end = self.end.max(other.end);
        }

        self.parts.append(&mut other.parts);
        self.parts
            .sort_by(|a, b| (Reverse(a.state), &a.node).cmp(&(Reverse(b.state), &b.node)));
        self.parts.truncate(PARTS_MAX);
    }

    /// A client that saw the end knows most. Otherwise the nodes do, because a job can outlive it.
    fn authority(&self) -> u8 {
        match (self.witness(), self.state) {
            (Witness::Canceller, _) => 4,
            (Witness::Client, JobState::Finished | JobState::Failed) => 3,
            (Witness::Node, _) => 2,
            (Witness::Client, JobState::Waiting | JobState::Running) => 1,
            (Witness::Client, _) => 0,
        }
    }

    /// Returns the job's state, given that of its measured processes.
    pub(crate) fn state_beside(&self, measured: JobState) -> JobState {
        match measured {
            JobState::Running if self.has_ending(JobEnding::Unknown) => JobState::Running,
            _ => self.state,
        }
    }

    /// Returns the job's state on `node`. Its measured processes do not show how it has ended.
    pub(crate) fn state_on(&self, node: &str, measured: JobState) -> JobState {
        let is_stated = |part: &&JobPart| {
            let mut outcome = part.outcome.iter();
            outcome.all(|outcome| outcome.kind != JobEnding::Unknown)
        };
        let part = self.parts.iter().find(|part| part.node == node);
        part.filter(is_stated).map_or(measured, |part| part.state)
    }
}

/// The latest records of each daemon, from which the merged ones follow.
#[derive(Clone, Debug, Default)]
pub struct Launches(BTreeMap<(String, String, String, Witness), Launch>);

impl Launches {
    /// Adds a record of the daemon on `node`, unless it has a later one.
    pub fn add(&mut self, node: &str, launch: &Launch) {
        let key = (
            launch.id.clone(),
            launch.user.clone(),
            node.into(),
            launch.witness(),
        );
        if self.0.get(&key).is_some_and(|old| !launch.supersedes(old)) {
            return;
        }
        let part = (launch.witness() == Witness::Node).then(|| JobPart {
            node: node.into(),
            state: launch.state,
            outcome: launch.outcome.clone(),
            output: launch.output.clone(),
        });
        let parts = Vec::from_iter(part);
        self.0.insert(
            key,
            Launch {
                parts,
                output: String::new(),
                ..launch.clone()
            },
        );
    }

    /// Calls [`Launch::mark_silent`] for the records of the nodes that do not answer.
    pub fn mark_silent(&mut self, is_silent: impl Fn(&str) -> bool) {
        for ((_, _, node, _), launch) in &mut self.0 {
            if is_silent(node) {
                launch.mark_silent(node);
            }
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns one record for each job.
    pub fn merged(self) -> Vec<Launch> {
        merge_all(self.0.into_values().filter(|launch| !launch.has_moved()))
    }
}

/// Merges the records that have the same ID and user.
pub(crate) fn merge_all(launches: impl Iterator<Item = Launch>) -> Vec<Launch> {
    let mut jobs = BTreeMap::<_, Launch>::new();
    for launch in launches {
        let key = (launch.id.clone(), launch.user.clone());
        match jobs.get_mut(&key) {
            Some(known) => known.merge(launch),
            None => drop(jobs.insert(key, launch)),
        }
    }
    jobs.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The writer of a record, and its outcome. `None` is a stored start. The job was submitted on
    /// `login`, and has the nodes `a` and `b`.
    type Written = (&'static str, Option<JobOutcome>);

    /// Checks the job's state and those of its parts, whatever the order of the records.
    #[track_caller]
    fn check(records: &[Written], silent: &str, expected: &str) {
        let launch = |(index, (node, outcome)): (usize, &Written)| {
            let mut launch = Launch {
                node_count: 2,
                reported: u32::from(*node != "login"),
                end: Timestamp::from_seconds(index as f64),
                ..Launch::default()
            };
            if let Some(outcome) = outcome {
                launch.finish(launch.end, outcome.clone());
            }
            launch.mark_stored(Timestamp::from_seconds(100.0));
            (*node, launch)
        };
        let mut written = Vec::from_iter(records.iter().enumerate().map(launch));
        for _ in 0..2 {
            let mut launches = Launches::default();
            for (node, launch) in &written {
                launches.add(node, launch);
            }
            launches.mark_silent(|node| node == silent);
            let mut job = launches.merged().remove(0);
            job.complete(if silent == "login" { "" } else { silent });

            let part = |part: &JobPart| format!(" {}={}", part.node, part.state.name());
            let parts = String::from_iter(job.parts.iter().map(part));
            assert_eq!(job.state.name().to_string() + &parts, expected);
            written.reverse();
        }
    }

    fn exit(status: i32) -> Option<JobOutcome> {
        Some(JobOutcome::exited(status))
    }

    /// Returns the records of a job that has started, and has succeeded on `a`.
    fn after_a(last: &[Written]) -> Vec<Written> {
        [&[("login", None), ("a", exit(0))], last].concat()
    }

    #[test]
    fn outcome_is_success_only_if_every_node_or_the_client_saw_it() {
        let both = "finished a=finished b=finished";
        check(&after_a(&[("b", None), ("b", exit(0))]), "", both);
        check(
            &after_a(&[("b", exit(137))]),
            "",
            "failed b=failed a=finished",
        );
        check(&after_a(&[("b", None)]), "", "lost b=lost a=finished");
        check(&after_a(&[]), "", "lost a=finished");
        check(&after_a(&[("login", exit(0))]), "b", "finished a=finished");

        let moved = ("c", Some(JobOutcome::moved()));
        check(&after_a(&[("c", None), moved, ("b", exit(0))]), "", both);
        let cancelled = ("login", Some(JobOutcome::cancelled()));
        check(&[cancelled, ("login", exit(143))], "", "cancelled");
    }

    #[test]
    fn failure_stands_for_the_job_and_not_the_later_end_that_it_caused() {
        let mut launches = Launches::default();
        for (second, node, outcome) in [
            (1.0, "b", JobOutcome::exited(3)),
            (2.0, "a", JobOutcome::aborted()),
        ] {
            let mut launch = Launch {
                reported: 1,
                ..Launch::default()
            };
            launch.finish(Timestamp::from_seconds(second), outcome);
            launches.add(node, &launch);
        }
        assert_eq!(launches.merged()[0].outcome, exit(3));
    }

    #[test]
    fn silence_is_not_an_outcome() {
        check(&[("login", None)], "login", "unknown");
        check(&[("login", None)], "a", "unknown");
        check(&after_a(&[]), "b", "unknown a=finished");
        check(&[("a", exit(3))], "b", "unknown a=failed");
        check(
            &after_a(&[("b", None)]),
            "b",
            "unknown b=unknown a=finished",
        );

        // An end that was recorded stands.
        let rebooted = ("b", Some(JobOutcome::lost("its node rebooted")));
        check(&after_a(&[rebooted]), "b", "lost b=lost a=finished");
        let both = "finished a=finished b=finished";
        check(&after_a(&[("b", exit(0))]), "login", both);
    }
}
