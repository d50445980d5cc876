//! The jobs that wait at this daemon, and whether their clients are still there.
//!
//! A client waits in a request that the daemon holds. Those of the first jobs are answered every few
//! seconds, so a client that is suspended or dead fails to ask again, and loses its turn.

use crate::api::{JobScope, Turn, TurnState};
use peermon_api::{Error, ExcludedNode};
use peermon_model::Instant;
use peermon_node::turns::Ticket;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::sync::oneshot;

/// The jobs that can wait at one daemon, and those of one user.
const JOBS_MAX: usize = 20_000;
const JOBS_PER_USER_MAX: usize = 5_000;
/// A user's oldest jobs with equal requests that plans consider. Later ones cannot start before them.
const FIRST_OF_KIND_MAX: usize = 16;
/// The same for all requests of a user. The oldest job of each kind has as many places again.
const FIRST_OF_USER_MAX: usize = 64;
/// A user's oldest jobs with equal requests whose calls are held. Each takes a connection.
const HELD_OF_KIND_MAX: usize = 200;
/// The held calls of all users, which leaves other clients a third of the socket's connections.
const HELD_MAX: usize = 512;
/// A client whose call is not held asks again after this long for each job before its own.
const PAUSE_PER_JOB: Duration = Duration::from_millis(100);
const PAUSE_RANGE: (Duration, Duration) = (Duration::from_secs(2), Duration::from_mins(1));
/// The time for which the call of one of the first jobs is held.
const CHECK_INTERVAL: Duration = Duration::from_secs(4);
/// The time that a client has to ask again, or to start a job that has its grants.
const REPLY_TIME: Duration = Duration::from_secs(4);
/// A job leaves the order when its client is this much later. It has its place again if that returns.
const LEAVE_AFTER: Duration = Duration::from_secs(8);

/// The way to answer a client's call.
pub(super) type Reply = oneshot::Sender<Result<Turn, Error>>;

#[derive(Debug)]
enum Stage {
    Waiting,
    /// Its nodes are being asked for their grants.
    Asking,
    /// It has its grants, which lapse at this time unless its client starts it.
    Offered(Turn, Instant),
}

#[derive(Debug)]
struct Held {
    reply: Reply,
    since: Instant,
    until: Instant,
}

#[derive(Debug)]
struct Entry {
    ticket: Ticket,
    /// Equal for equal queries.
    kind: String,
    scope: Option<JobScope>,
    /// Whether it also takes nodes that are avoided, because it does not wait and has found no other.
    is_insistent: bool,
    stage: Stage,
    arrived: Instant,
    call: Option<Held>,
    /// While there is no call, the time by which the client must make the next.
    expected_by: Instant,
    /// Whether the client was told to pause, and so cannot start the job at once.
    is_paused: bool,
    /// Whether no plan has considered it yet.
    is_new: bool,
}

impl Entry {
    fn is_present(&self, now: Instant) -> bool {
        self.call.is_some() || (!self.is_paused && now < self.expected_by)
    }

    fn answer(&mut self, now: Instant, turn: Turn) {
        if let Some(call) = self.call.take() {
            let pause = Duration::from_secs_f64(turn.retry_after);
            self.is_paused = !pause.is_zero();
            self.expected_by = now + pause + REPLY_TIME;
            call.reply.send(Ok(turn)).ok();
        }
    }

    fn turn(&self, state: TurnState) -> Turn {
        Turn {
            state,
            submitted: self.ticket.submitted,
            ..Turn::default()
        }
    }
}

/// What [`Waiting::review`] has found.
#[derive(Debug, Default)]
pub(super) struct Review {
    /// The jobs that other daemons must know, oldest first.
    pub(super) first: Vec<Ticket>,
    /// The jobs that can start now if there is room.
    pub(super) ready: Vec<Ticket>,
    /// The offers that no client has taken.
    pub(super) lapsed: Vec<(Ticket, Turn)>,
}

/// The jobs that have been submitted here and have not started, by ID.
#[derive(Debug, Default)]
pub(super) struct Waiting {
    entries: BTreeMap<String, Entry>,
}

impl Waiting {
    /// Holds a client's call for at most `hold`. Returns whether the job must be planned anew.
    pub(super) fn handle_call(
        &mut self,
        now: Instant,
        ticket: Ticket,
        scope: Option<JobScope>,
        hold: Duration,
        reply: Reply,
    ) -> Result<bool, Error> {
        let known = self.entries.get(&ticket.id);
        let was_present = known.is_some_and(|entry| entry.is_paused || entry.is_present(now));
        match known {
            Some(entry) if entry.ticket.user != ticket.user => {
                let message = format!("another user has a job {}", ticket.id);
                return Err(Error::Conflict(message));
            }
            Some(_) => {}
            None => self.check_limits(&ticket.user)?,
        }

        let entry = self.entries.entry(ticket.id.clone());
        let entry = entry.or_insert_with(|| Entry {
            kind: serde_json::to_string(&ticket.query).expect("queries serialise to JSON"),
            ticket,
            scope,
            is_insistent: false,
            stage: Stage::Waiting,
            arrived: now,
            call: None,
            expected_by: now,
            is_paused: false,
            is_new: true,
        });
        entry.call = Some(Held {
            reply,
            since: now,
            until: now + hold,
        });
        if let Stage::Offered(turn, _) = &entry.stage {
            entry.answer(now, turn.clone());
        }
        Ok(!was_present)
    }

    fn check_limits(&self, user: &str) -> Result<(), Error> {
        let own = self.tickets().filter(|ticket| ticket.user == user).count();
        if own < JOBS_PER_USER_MAX && self.entries.len() < JOBS_MAX {
            return Ok(());
        }
        Err(Error::TooMany(format!(
            "at most {JOBS_PER_USER_MAX} jobs of one user, and {JOBS_MAX} in all, can wait at one \
             node; submit the others later, for example with GNU parallel"
        )))
    }

    /// Sets the nodes that each job avoids.
    pub(super) fn avoid(&mut self, avoided: impl Fn(&str, &JobScope) -> Vec<ExcludedNode>) {
        for entry in self.entries.values_mut() {
            let scope = entry.scope.as_ref().filter(|_| !entry.is_insistent);
            let nodes = scope.map(|scope| avoided(&entry.ticket.user, scope));
            entry.ticket.avoided = nodes.unwrap_or_default();
        }
    }

    /// Lets a job take the nodes that it would avoid.
    pub(super) fn insist(&mut self, id: &str) {
        if let Some(entry) = self.entries.get_mut(id) {
            entry.is_insistent = true;
        }
    }

    /// Drops the jobs whose clients have gone, answers the calls that are due, and finds the first jobs.
    pub(super) fn review(&mut self, now: Instant) -> Review {
        let mut review = Review::default();
        let doubted = self.expire(now, &mut review);

        let mut entries = Vec::from_iter(self.entries.values_mut());
        entries.sort_by_key(|entry| entry.ticket.submitted);
        let mut of_kind = BTreeMap::<_, usize>::new();
        let mut of_user = BTreeMap::<_, usize>::new();
        let mut held = 0;
        for entry in entries {
            if matches!(entry.stage, Stage::Offered(..)) || !entry.is_present(now) {
                continue;
            }
            let is_ready = matches!(entry.stage, Stage::Waiting);
            if !entry.ticket.waits {
                review.ready.extend(is_ready.then(|| entry.ticket.clone()));
                continue;
            }

            let user = &entry.ticket.user;
            let avoided = Vec::from_iter(entry.ticket.avoided.iter().map(|node| node.id.clone()));
            let count = of_kind.entry((user.clone(), entry.kind.clone(), avoided));
            let before = *count.and_modify(|count| *count += 1).or_default();
            let firsts = of_user.entry(user.clone()).or_default();
            let places = FIRST_OF_USER_MAX * if before == 0 { 2 } else { 1 };
            let is_first = before < FIRST_OF_KIND_MAX && *firsts < places;
            if is_first {
                *firsts += 1;
                review.first.push(entry.ticket.clone());
                review.ready.extend(is_ready.then(|| entry.ticket.clone()));
            }

            // A user's clients tend to be suspended together, and must not each take a turn to show it.
            let is_checked = is_first || doubted.contains(user);
            let Some(call) = entry.call.as_ref().filter(|_| is_ready) else {
                continue;
            };
            let mut turn = entry.turn(TurnState::Waiting);
            if !is_first && (before >= HELD_OF_KIND_MAX || held >= HELD_MAX) {
                let pause = (PAUSE_PER_JOB * before as u32).clamp(PAUSE_RANGE.0, PAUSE_RANGE.1);
                turn.retry_after = pause.as_secs_f64();
                entry.answer(now, turn);
            } else if !(entry.is_new && is_first)
                && (call.until <= now || is_checked && call.since + CHECK_INTERVAL <= now)
            {
                entry.answer(now, turn);
            }
            held += 1;
        }
        review
    }

    /// Returns the users who have a client that is late.
    fn expire(&mut self, now: Instant, review: &mut Review) -> BTreeSet<String> {
        let mut doubted = BTreeSet::new();
        self.entries.retain(|_, entry| {
            if entry.call.take_if(|call| call.reply.is_closed()).is_some() {
                entry.expected_by = now;
            }
            if let Stage::Offered(turn, until) = &entry.stage
                && *until <= now
            {
                review.lapsed.push((entry.ticket.clone(), turn.clone()));
                entry.stage = Stage::Waiting;
                entry.expected_by = entry.expected_by.min(now);
            }
            if entry.call.is_some() || now < entry.expected_by {
                return true;
            }
            doubted.insert(entry.ticket.user.clone());
            now < entry.expected_by + LEAVE_AFTER || !matches!(entry.stage, Stage::Waiting)
        });
        doubted
    }

    /// Notes that a plan has considered the jobs that arrived until `time`. Returns the new ones that
    /// have to wait.
    pub(super) fn handle_plan(&mut self, time: Instant) -> Vec<Ticket> {
        let entries = self.entries.values_mut();
        let new = entries.filter(|entry| entry.is_new && entry.arrived <= time);
        let waiting = new.filter(|entry| matches!(entry.stage, Stage::Waiting));
        let mut tickets = Vec::new();
        for entry in waiting.filter(|entry| entry.ticket.waits) {
            entry.is_new = false;
            if entry.call.as_ref().is_some_and(|call| call.until <= time) {
                entry.answer(time, entry.turn(TurnState::Waiting));
            }
            tickets.push(entry.ticket.clone());
        }
        tickets
    }

    /// Notes that a job's nodes are being asked. Returns `false` if it is no longer waiting.
    pub(super) fn begin_asking(&mut self, id: &str) -> bool {
        let entry = self.entries.get_mut(id);
        let entry = entry.filter(|entry| matches!(entry.stage, Stage::Waiting));
        entry.map(|entry| entry.stage = Stage::Asking).is_some()
    }

    /// Passes a job's grants to its client, or with `None` lets it wait again. Returns `false` if the
    /// job has left meanwhile.
    pub(super) fn end_asking(&mut self, now: Instant, id: &str, granted: Option<Turn>) -> bool {
        let Some(entry) = self.entries.get_mut(id) else {
            return false;
        };
        entry.stage = match granted {
            Some(turn) => {
                entry.answer(now, turn.clone());
                Stage::Offered(turn, now + REPLY_TIME * 2)
            }
            None => Stage::Waiting,
        };
        true
    }

    /// Removes a job, and gives its client `answer` if it is waiting for one. Returns the job's offer.
    pub(super) fn remove(&mut self, id: &str, answer: Result<Turn, Error>) -> Option<Turn> {
        let entry = self.entries.remove(id)?;
        if let Some(call) = entry.call {
            call.reply.send(answer).ok();
        }
        match entry.stage {
            Stage::Offered(turn, _) => Some(turn),
            Stage::Waiting | Stage::Asking => None,
        }
    }

    pub(super) fn scope(&self, id: &str) -> Option<&JobScope> {
        self.entries.get(id)?.scope.as_ref()
    }

    pub(super) fn ticket(&self, id: &str) -> Option<&Ticket> {
        self.entries.get(id).map(|entry| &entry.ticket)
    }

    /// Returns the time at which a job arrived here.
    pub(super) fn arrival(&self, id: &str) -> Option<Instant> {
        self.entries.get(id).map(|entry| entry.arrived)
    }

    pub(super) fn tickets(&self) -> impl Iterator<Item = &Ticket> {
        self.entries.values().map(|entry| &entry.ticket)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_model::Timestamp;

    type Answer = oneshot::Receiver<Result<Turn, Error>>;

    fn at(seconds: u64) -> Instant {
        Instant::from_millis(seconds * 1000)
    }

    fn call(waiting: &mut Waiting, seconds: u64, number: usize) -> Answer {
        let ticket = Ticket {
            id: format!("run-{number:08x}"),
            user: "ada".into(),
            submitted: Timestamp::from_seconds(number as f64),
            waits: true,
            ..Ticket::default()
        };
        let (reply, answer) = oneshot::channel();
        let hold = Duration::from_mins(5);
        let accepted = waiting.handle_call(at(seconds), ticket, None, hold, reply);
        accepted.expect("room for the job");
        waiting.handle_plan(at(seconds));
        answer
    }

    #[test]
    fn suspended_clients_lose_their_turns_together_and_get_them_back() {
        let mut waiting = Waiting::default();
        let _unread = Vec::from_iter((0..100).map(|number| call(&mut waiting, 0, number)));
        let mut first = |second| waiting.review(at(second)).first.len();
        let counts = Vec::from_iter((0..15).map(&mut first));
        assert_eq!((counts[0], counts[14]), (FIRST_OF_KIND_MAX, 0));

        (15..30).for_each(|second| drop(waiting.review(at(second))));
        assert_eq!(waiting.tickets().count(), 0);

        let _resumed = [7, 3].map(|number| call(&mut waiting, 30, number));
        assert_eq!(waiting.review(at(30)).first[0].id, "run-00000003");
    }

    #[test]
    fn killed_client_loses_its_turn_at_once() {
        let mut waiting = Waiting::default();
        drop(call(&mut waiting, 0, 0));
        assert!(waiting.review(at(1)).first.is_empty());
    }

    #[test]
    fn long_line_takes_few_tickets_calls_and_connections() {
        let mut waiting = Waiting::default();
        let mut answers = Vec::from_iter((0..1000).map(|number| call(&mut waiting, 0, number)));
        assert_eq!(waiting.review(at(5)).first.len(), FIRST_OF_KIND_MAX);

        let mut pause = |index: usize| Some(answers[index].try_recv().ok()?.ok()?.retry_after);
        assert_eq!(pause(0), Some(0.0), "the first is checked");
        assert_eq!(pause(100), None, "the call is held");
        assert_eq!(pause(999), Some(60.0));
    }
}
