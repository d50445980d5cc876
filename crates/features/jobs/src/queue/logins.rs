//! What this daemon knows about the logins of each user's jobs on each node. It does no I/O.
//!
//! A node that fails jobs at once always has room, and would get a whole sweep. So it is avoided for a
//! growing time, after which one job tries it again. Logins are also paced: since OpenSSH 9.8, three
//! failures within 5 s make sshd refuse the address, for all of its users.

use crate::api::{JobScope, Setback, SetbackCause};
use peermon_model::{Backoff, Instant, NodeId};
use std::collections::BTreeMap;
use std::time::Duration;

/// The time for which a node is avoided. The first is what sshd charges for a failed login.
const PAUSES: Backoff = Backoff::new(PENALTY, Duration::from_mins(5));
const PENALTY: Duration = Duration::from_secs(5);
/// A user's simultaneous logins to one node: after a failure, without news, and after a success. By
/// default, sshd turns connections away when ten are logging in.
const LOGINS_AFTER_FAILURE_MAX: usize = 1;
const LOGINS_MAX: usize = 2;
const LOGINS_AFTER_SUCCESS_MAX: usize = 8;
/// The time for which a success counts.
const SUCCESS_TIME: Duration = Duration::from_secs(5);
/// The time for which a login counts if its client says nothing.
const LOGIN_TIME: Duration = Duration::from_secs(15);
/// The time after which a failure is forgotten, and the most failures of one user that are kept.
const FAILURE_TIME: Duration = Duration::from_hours(1);
const FAILURES_PER_USER_MAX: usize = 4096;

#[derive(Debug)]
struct Failure {
    reason: String,
    at: Instant,
    until: Instant,
    pauses: Backoff,
}

#[derive(Debug, Default)]
struct User {
    /// By one of the texts of a [`JobScope`], and then by node.
    failures: BTreeMap<String, BTreeMap<NodeId, Failure>>,
    /// The last success, by node and [`JobScope::login`].
    successes: BTreeMap<(NodeId, String), Instant>,
    /// The start of each login in progress, by node and then by job ID.
    logins: BTreeMap<NodeId, BTreeMap<String, Instant>>,
}

/// A job on one node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Attempt<'a> {
    pub(super) user: &'a str,
    pub(super) job: &'a str,
    pub(super) node: NodeId,
}

/// The logins, by user.
#[derive(Debug, Default)]
pub(super) struct Logins(BTreeMap<String, User>);

impl Logins {
    /// Returns the nodes that a job should not get now, with the reasons.
    pub(super) fn avoided(
        &self,
        now: Instant,
        user: &str,
        scope: &JobScope,
    ) -> BTreeMap<NodeId, &str> {
        let Some(user) = self.0.get(user) else {
            return BTreeMap::new();
        };
        let failures = [&scope.place, &scope.login].into_iter();
        let failures = failures
            .filter_map(|text| user.failures.get(text))
            .flatten();
        let current = failures.filter(|(_, failure)| now < failure.until);
        current
            .map(|(node, failure)| (*node, &*failure.reason))
            .collect()
    }

    /// Returns whether a job may log in now. If not, it may in a few seconds.
    pub(super) fn has_room(&self, now: Instant, attempt: Attempt<'_>, scope: &JobScope) -> bool {
        let Some(user) = self.0.get(attempt.user) else {
            return true;
        };
        let failure = user
            .failures
            .get(&scope.login)
            .and_then(|nodes| nodes.get(&attempt.node));
        let has_succeeded = user
            .successes
            .contains_key(&(attempt.node, scope.login.clone()));
        let limit = match failure {
            Some(failure) if now < failure.at + PENALTY => 0,
            Some(_) => LOGINS_AFTER_FAILURE_MAX,
            None if has_succeeded => LOGINS_AFTER_SUCCESS_MAX,
            None => LOGINS_MAX,
        };
        user.logins.get(&attempt.node).map_or(0, BTreeMap::len) < limit
    }

    pub(super) fn handle_start(&mut self, now: Instant, attempt: Attempt<'_>) {
        let logins = self.user(attempt).logins.entry(attempt.node).or_default();
        logins.insert(attempt.job.into(), now);
    }

    /// Notes that a job does not log in any more.
    pub(super) fn handle_end(&mut self, attempt: Attempt<'_>) {
        if let Some(logins) = self.user(attempt).logins.get_mut(&attempt.node) {
            logins.remove(attempt.job);
        }
    }

    /// Notes that a node is ready to run a job, or why it is not.
    pub(super) fn handle_result(
        &mut self,
        now: Instant,
        attempt: Attempt<'_>,
        scope: &JobScope,
        setback: Option<&Setback>,
    ) {
        self.handle_end(attempt);
        let user = self.user(attempt);
        let success = (attempt.node, scope.login.clone());
        let (passed, failed) = match setback.map(|setback| setback.cause) {
            None => (vec![&scope.login, &scope.place], None),
            Some(SetbackCause::Place) => (vec![&scope.login], Some(&scope.place)),
            Some(SetbackCause::Login) => (vec![], Some(&scope.login)),
        };
        match passed.is_empty() {
            true => user.successes.remove(&success),
            false => user.successes.insert(success, now),
        };
        for text in passed {
            user.failures
                .get_mut(text)
                .map(|nodes| nodes.remove(&attempt.node));
        }

        let Some((text, setback)) = failed.zip(setback) else {
            return;
        };
        if user.failures.len() >= FAILURES_PER_USER_MAX {
            user.failures.pop_first();
        }
        let failure = user
            .failures
            .entry(text.clone())
            .or_default()
            .entry(attempt.node);
        let failure = failure.or_insert_with(|| Failure {
            reason: String::new(),
            at: now,
            until: now,
            pauses: PAUSES,
        });
        failure.reason.clone_from(&setback.reason);
        failure.at = now;
        // Logins that began together count as one failure.
        if failure.until <= now {
            failure.until = now + failure.pauses.next_delay();
        }
    }

    /// Forgets what no longer counts.
    pub(super) fn expire(&mut self, now: Instant) {
        self.0.retain(|_, user| {
            user.successes.retain(|_, at| now.since(*at) < SUCCESS_TIME);
            user.logins.retain(|_, jobs| {
                jobs.retain(|_, at| now.since(*at) < LOGIN_TIME);
                !jobs.is_empty()
            });
            user.failures.retain(|_, nodes| {
                nodes.retain(|_, failure| now.since(failure.at) < FAILURE_TIME);
                !nodes.is_empty()
            });
            !(user.successes.is_empty() && user.logins.is_empty() && user.failures.is_empty())
        });
    }

    fn user(&mut self, attempt: Attempt<'_>) -> &mut User {
        self.0.entry(attempt.user.into()).or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId([1; 32]);

    fn at(seconds: u64) -> Instant {
        Instant::from_millis(seconds * 1000)
    }

    fn scope(login: &str, place: &str) -> JobScope {
        JobScope {
            login: login.into(),
            place: place.into(),
        }
    }

    fn attempt(job: &str) -> Attempt<'_> {
        Attempt {
            user: "ada",
            job,
            node: NODE,
        }
    }

    fn setback(cause: SetbackCause) -> Setback {
        let reason = "a reason".into();
        Setback { cause, reason }
    }

    /// Starts as many logins as there is room for, and returns their jobs.
    fn fill(logins: &mut Logins, now: Instant, scope: &JobScope) -> Vec<String> {
        logins.expire(now);
        let mut jobs = Vec::new();
        while logins.avoided(now, "ada", scope).is_empty()
            && logins.has_room(now, attempt(""), scope)
        {
            jobs.push(format!("{now:?} {}", jobs.len()));
            logins.handle_start(now, attempt(&jobs[jobs.len() - 1]));
        }
        jobs
    }

    #[test]
    fn failing_node_is_tried_ever_more_rarely_and_never_earns_a_penalty() {
        let scope = scope("key", "project");
        let mut logins = Logins::default();
        let mut tried = Vec::new();
        for second in 0..1000 {
            for job in fill(&mut logins, at(second), &scope) {
                let failure = setback(SetbackCause::Login);
                logins.handle_result(at(second), attempt(&job), &scope, Some(&failure));
                tried.push(second);
            }
        }
        assert_eq!(tried, [0, 0, 5, 15, 35, 75, 155, 315, 615, 915]);

        let job = fill(&mut logins, at(1215), &scope).remove(0);
        logins.handle_result(at(1215), attempt(&job), &scope, None);
        assert_eq!(
            fill(&mut logins, at(1215), &scope).len(),
            LOGINS_AFTER_SUCCESS_MAX
        );
    }

    #[test]
    fn failure_concerns_only_the_jobs_that_would_repeat_it() {
        // The cause, and whether it keeps off a job with another directory, and one with another key.
        for (cause, expected) in [
            (SetbackCause::Login, [true, false]),
            (SetbackCause::Place, [false, true]),
        ] {
            let mut logins = Logins::default();
            let first = scope("key", "project");
            logins.handle_result(at(0), attempt("a"), &first, Some(&setback(cause)));

            let others = [scope("key", "other"), scope("agent", "project")];
            let is_avoided = others.map(|scope| !logins.avoided(at(1), "ada", &scope).is_empty());
            assert_eq!(is_avoided, expected, "{cause:?}");
            assert!(logins.avoided(at(1), "bob", &first).is_empty());
        }
    }
}
