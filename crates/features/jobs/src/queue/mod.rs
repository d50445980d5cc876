//! Finds nodes for the jobs that are submitted through this daemon, when their turn has come.
//!
//! The daemon has no job's command, and starts nothing. It makes a plan with
//! [`peermon_node::turns`], asks the chosen nodes for their grants, and tells the job's client.
//!
//! | Module | Holds |
//! | --- | --- |
//! | [`waiting`] | The jobs whose clients ask for their turn now |
//! | [`submissions`] | The saved record of every job, which [`book`] keeps |
//! | [`logins`] | The nodes on which a user's jobs fail to start |
//! | [`peers`] | The first jobs of the other daemons |

mod book;
mod logins;
mod metrics;
mod overview;
mod peers;
mod submissions;
mod waiting;

use crate::api::{JobScope, SubmitJob, Turn, TurnState};
use crate::grants::{RequestGrant, UpdatePart};
use crate::journal::{Journal, Survive};
use crate::launch::{check, key, to_launch};
use crate::recorder::Recorder;
use futures_util::future::join_all;
use logins::{Attempt, Logins};
use parking_lot::Mutex;
use peermon_api::{BestQuery, BestResponse, Caller, Error, ExcludedNode};
use peermon_job_report::{JobOutcome, Launch};
use peermon_model::{Extension, Instant, NodeId, Snapshot};
use peermon_node::turns::{self, Decision, Planner, Ticket};
use peermon_placement::GrantTotals;
use peermon_runtime::{Context, blocking, now};
use peermon_supervisor::ProcessId;
use peers::{Peers, ReadWaiting};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use submissions::{Refusal, Submission, Submissions};
use tokio::sync::{Notify, oneshot};
use tokio::time::sleep;
use waiting::Waiting;

/// The journal in the state directory.
const FILE: &str = "job-queue.jsonl";
/// The longest time between plans, which is how soon one notices a change in the vitals.
const PLAN_INTERVAL: Duration = Duration::from_secs(1);
/// The shortest, which limits the cost of a burst of submissions.
const PLAN_PAUSE: Duration = Duration::from_millis(20);
/// A restarted daemon waits this long for the other clients to return, so that they keep their order.
const RESUME_TIME: Duration = Duration::from_secs(3);
/// A node that has refused a grant is left out for this long, until its record shows why.
const REFUSAL_PAUSE: Duration = Duration::from_millis(500);
/// The same for a node that has not answered.
const SILENCE_PAUSE: Duration = Duration::from_secs(20);
/// The table shows a grant, or the end of a job and of its GPUs' use, within this time.
const SETTLE_TIME: Duration = Duration::from_secs(3);

/// A grant that the table may not show yet.
struct Pending {
    ticket: Arc<Ticket>,
    node: NodeId,
    /// The grant's serial number, and the time of the node's answer.
    answer: Option<(u32, Instant)>,
}

impl Pending {
    fn is_shown(&self, table: &Snapshot, now: Instant) -> bool {
        let totals = table.node(&self.node);
        let totals = totals.and_then(|node| GrantTotals::of(&node.record));
        self.answer.is_some_and(|(serial, at)| {
            at + SETTLE_TIME < now || totals.is_some_and(|totals| totals.serial >= serial)
        })
    }
}

#[derive(Default)]
struct State {
    waiting: Waiting,
    submissions: Submissions,
    logins: Logins,
    pending: Vec<Pending>,
    /// The nodes that plans leave out, and until when.
    avoided: BTreeMap<NodeId, Instant>,
    /// What other daemons fetch.
    first: Vec<Ticket>,
    /// Until this time, the table may show less room than there is.
    unsettled_until: Instant,
    /// No job starts before this time.
    resume_at: Instant,
}

/// The jobs that wait at this daemon. Clones share them.
#[derive(Clone)]
pub(crate) struct Queue {
    cx: Context,
    recorder: Recorder,
    journal: Journal,
    started: Instant,
    /// Whether jobs may have waited here that are not in the journal, because there was none.
    is_new: bool,
    state: Arc<Mutex<State>>,
    has_changed: Arc<Notify>,
    has_open_jobs: Arc<Notify>,
}

impl Queue {
    pub(crate) fn start(cx: &Context, recorder: &Recorder) -> Queue {
        let (journal, saved) = Journal::open(cx, FILE, Submission::key);
        recorder.store_again(saved.iter().flatten().map(|job| &job.launch));
        let queue = Queue {
            cx: cx.clone(),
            recorder: recorder.clone(),
            journal,
            started: cx.host.now(),
            is_new: saved.is_none(),
            state: Arc::new(Mutex::new(State {
                submissions: Submissions::new(cx.host.now(), saved.unwrap_or_default()),
                ..State::default()
            })),
            has_changed: Arc::default(),
            has_open_jobs: Arc::default(),
        };
        cx.router.call(&queue, Queue::submit);
        cx.router
            .peer_call(&queue, |queue, _, request: ReadWaiting| async move {
                let state = queue.state.lock();
                Ok(match request.all {
                    true => state
                        .waiting
                        .tickets()
                        .filter(|t| t.waits)
                        .cloned()
                        .collect(),
                    false => state.first.clone(),
                })
            });
        overview::register(&queue);
        cx.supervise("waiting jobs", &queue, Queue::run);
        cx.supervise("job clients", &queue, Queue::follow_clients);
        queue
    }

    async fn submit(self, caller: Caller, request: SubmitJob) -> Result<Turn, Error> {
        let hold = Duration::try_from_secs_f64(request.hold).ok();
        let hold = hold.filter(|hold| *hold <= SubmitJob::HOLD_MAX);
        let hold = hold.ok_or_else(|| Error::BadRequest("`hold` must be from 0 to 300".into()))?;
        let mut ticket = Ticket {
            id: request.id,
            name: request.name,
            user: caller.job_owner(),
            submitted: request.submitted.map_or_else(now, |time| time.min(now())),
            query: request.query,
            waits: request.wait,
            needs_all: request.needs_all,
            is_supervised: request.scope.is_some(),
            avoided: Vec::new(),
        };
        if ticket.waits {
            ticket.query.cpus = ticket.query.cpus.max(Some(1));
        }
        let launch = Launch {
            terms: request.terms,
            ..to_launch(&ticket, now())
        };
        check(&launch)?;
        check_size(&ticket)?;
        check_scope(request.scope.as_ref())?;
        let query = ticket.query.clone();
        if ticket.waits
            && request.submitted.is_none()
            && let Some(turn) = self.refuse_impossible(query.clone()).await?
        {
            return Ok(turn);
        }

        let (reply, answer) = oneshot::channel();
        let is_changed = {
            let now = self.cx.host.now();
            let mut state = self.state.lock();
            match state.submissions.check(&launch) {
                Ok(()) => {}
                Err(Refusal::Cancelled) => return Ok(turn(TurnState::Cancelled)),
                Err(Refusal::Ended) => return Err(ended()),
            }
            if request.submitted.is_some() && state.resume_at == Instant::ZERO {
                state.resume_at = now.min(self.started + RESUME_TIME) + RESUME_TIME;
            }
            if state
                .waiting
                .handle_call(now, ticket, request.scope, hold, reply)?
            {
                self.has_changed.notify_one();
            }
            if request.wait {
                let client = request.client.filter(ProcessId::is_local);
                state.submissions.handle_wait(now, &launch, client);
            }
            self.save_changes(&mut state)
        };
        // A job that is already waiting goes on if the disk is full.
        if is_changed
            && let Err(error) = self.journal.save(Survive::Crash).await
            && request.submitted.is_none()
        {
            return Err(error);
        }
        let replaced = |_| {
            Err(Error::Unavailable(
                "another call has replaced this one".into(),
            ))
        };
        let mut turn = answer.await.unwrap_or_else(replaced)?;
        if turn.state == TurnState::NoRoom {
            turn.is_impossible = self.refuse_impossible(query).await?.is_some();
        }
        Ok(turn)
    }

    /// Returns the answer to a job that too few nodes could ever take.
    async fn refuse_impossible(&self, query: BestQuery) -> Result<Option<Turn>, Error> {
        let table = self.cx.host.table();
        let now = self.cx.host.now();
        let lacking = blocking(move || turns::impossible(&table, &query, now)).await??;
        Ok(lacking.map(|left_out| {
            let mut turn = turn(TurnState::NoRoom);
            turn.nodes.left_out = left_out;
            turn.is_impossible = true;
            turn
        }))
    }

    async fn run(self) {
        let mut peers = Peers::default();
        let mut changes = self.cx.host.table_changes();
        let mut publish_at = Instant::ZERO;
        loop {
            changes.mark_unchanged();
            self.step(&mut peers).await;
            if self.state.lock().waiting.tickets().next().is_none() {
                peers = Peers::default();
                self.has_changed.notified().await;
                continue;
            }

            if publish_at <= self.cx.host.now() {
                publish_at = self.cx.host.now() + metrics::INTERVAL;
                metrics::publish(&self.cx, self.state.lock().waiting.tickets());
            }
            sleep(PLAN_PAUSE).await;
            tokio::select! {
                biased;
                () = self.has_changed.notified() => {}
                Ok(()) = changes.changed() => {}
                () = sleep(PLAN_INTERVAL) => {}
            }
        }
    }

    /// Makes one plan, and acts on what it says about this daemon's jobs.
    async fn step(&self, peers: &mut Peers) {
        let reviewed = self.cx.host.now();
        let mut tickets = self.review(reviewed);
        if !tickets.is_empty() {
            peers.refresh(&self.cx).await;
            tickets.extend(peers.tickets().cloned());
            let decisions = self.plan(tickets).await;

            let starts = decisions.iter();
            let starts = starts.filter(|(_, decision)| matches!(decision, Decision::Start(_)));
            let started = Vec::from_iter(starts.map(|(ticket, _)| ticket.id.as_str()));
            peers.handle_plan(self.cx.host.now(), &started);
            for (ticket, decision) in decisions {
                self.act(ticket, decision);
            }
        }

        let mut state = self.state.lock();
        for ticket in state.waiting.handle_plan(reviewed) {
            let mut launch = to_launch(&ticket, now());
            if let Some(saved) = state.submissions.launch(&key(&launch)) {
                launch.terms = saved.terms;
                launch.setbacks.clone_from(&saved.setbacks);
            }
            self.recorder.store_launch(launch);
        }
    }

    /// Handles the clients that have gone, advertises the first jobs, and returns those that can start.
    fn review(&self, now: Instant) -> Vec<Ticket> {
        let table = self.cx.host.table();
        let state = &mut *self.state.lock();
        state.logins.expire(now);
        state.waiting.avoid(|user, scope| {
            let describe = |(id, reason): (NodeId, &str)| ExcludedNode {
                name: crate::report::node_name(&table, id),
                id: id.to_string(),
                reason: format!("a job could not start there: {reason}"),
            };
            state
                .logins
                .avoided(now, user, scope)
                .into_iter()
                .map(describe)
                .collect()
        });
        let review = state.waiting.review(now);
        for (ticket, turn) in &review.lapsed {
            tracing::debug!(job = ticket.id, "the client has not taken its grants");
            self.withdraw(&mut state.logins, ticket, &turn.nodes);
        }

        state.first = review.first;
        let has_jobs = state.submissions.has_waiting();
        let ids = state.first.iter().flat_map(|ticket| {
            let avoided = ticket.avoided.iter().flat_map(|node| node.id.bytes());
            ticket.id.bytes().chain(avoided)
        });
        let version = ids.fold(0u64, |sum, byte| sum.wrapping_mul(131) ^ u64::from(byte));
        let version = has_jobs.then(|| version.to_le_bytes().to_vec());
        self.cx.host.advertise(Extension::WAITING, version);
        review.ready
    }

    async fn plan(&self, tickets: Vec<Ticket>) -> Vec<(Ticket, Decision)> {
        let table = self.cx.host.table();
        let now = self.cx.host.now();
        let (avoided, pending) = {
            let mut state = self.state.lock();
            state.avoided.retain(|_, until| *until > now);
            state.pending.retain(|grant| !grant.is_shown(&table, now));
            let pending = state.pending.iter();
            let pending = Vec::from_iter(pending.map(|p| (p.node, Arc::clone(&p.ticket))));
            (Vec::from_iter(state.avoided.keys().copied()), pending)
        };

        let planned = blocking(move || {
            let mut planner = Planner::new(&table, now, avoided);
            for (node, ticket) in pending {
                planner.add_grant(node, &ticket);
            }
            let decisions = planner.plan(&tickets).into_iter();
            decisions
                .map(|(t, decision)| (t.clone(), decision))
                .collect()
        });
        planned.await.unwrap_or_default()
    }

    fn act(&self, ticket: Ticket, decision: Decision) {
        let now = self.cx.host.now();
        let state = &mut *self.state.lock();
        let Some(arrived) = state.waiting.arrival(&ticket.id) else {
            return;
        };
        // The room may only be missing from the table.
        let is_unsettled = now < state.unsettled_until || !state.pending.is_empty();
        let may_retry = is_unsettled && now < arrived + SETTLE_TIME;
        let scope = state.waiting.scope(&ticket.id).cloned();
        let has_room = |node| {
            let mut scope = scope.iter();
            scope.all(|scope| state.logins.has_room(now, attempt(&ticket, node), scope))
        };

        match decision {
            Decision::Wait(_) => {}
            Decision::NoRoom(_) if may_retry => {}
            Decision::Start(found) if found.best.len() < ticket.query.n && may_retry => {}
            Decision::Start(_) if now < state.resume_at => {}
            Decision::Start(found) if !node_ids(&found).all(has_room) => {}
            Decision::Start(found) => {
                if state.waiting.begin_asking(&ticket.id) {
                    for node in node_ids(&found).filter(|_| scope.is_some()) {
                        state.logins.handle_start(now, attempt(&ticket, node));
                    }
                    let shared = Arc::new(ticket.clone());
                    state.pending.extend(node_ids(&found).map(|node| Pending {
                        ticket: Arc::clone(&shared),
                        node,
                        answer: None,
                    }));
                    self.cx.spawn(self.clone().ask(ticket, found));
                }
            }
            // The user may have removed the cause, and would not wait for the node's next chance.
            Decision::NoRoom(_) if !ticket.avoided.is_empty() => {
                state.waiting.insist(&ticket.id);
                self.has_changed.notify_one();
            }
            Decision::NoRoom(nodes) => {
                let turn = Turn {
                    state: TurnState::NoRoom,
                    nodes,
                    ..Turn::default()
                };
                state.waiting.remove(&ticket.id, Ok(turn));
            }
            // A condition can name a metric of nodes that a restarted daemon has not heard of yet.
            Decision::Invalid(_) if now < state.resume_at => {}
            Decision::Invalid(error) => drop(state.waiting.remove(&ticket.id, Err(error))),
        }
    }

    /// Asks the chosen nodes for their grants. A job gets all of them or none.
    async fn ask(self, ticket: Ticket, found: BestResponse) {
        let request = RequestGrant { ticket };
        let calls = node_ids(&found).map(|node| crate::call_node(&self.cx, node, &request));
        let answers = join_all(calls).await;
        let ticket = request.ticket;

        let now = self.cx.host.now();
        let mut state = self.state.lock();
        let mut gpus = Vec::new();
        for (node, answer) in node_ids(&found).zip(answers) {
            match answer {
                Ok(granted) => {
                    let is_own =
                        |grant: &&mut Pending| grant.ticket.id == ticket.id && grant.node == node;
                    for grant in state.pending.iter_mut().filter(is_own) {
                        grant.answer = Some((granted.serial, now));
                    }
                    gpus.push(granted.gpus);
                }
                Err(error) => {
                    tracing::debug!(job = ticket.id, node = node.short(), %error, "no grant");
                    let is_refusal = matches!(error, Error::Conflict(_));
                    let pause = if is_refusal {
                        REFUSAL_PAUSE
                    } else {
                        SILENCE_PAUSE
                    };
                    state.avoided.insert(node, now + pause);
                    state.unsettled_until = now + SETTLE_TIME;
                }
            }
        }

        let turn = (gpus.len() == found.best.len()).then(|| Turn {
            state: TurnState::Granted,
            submitted: ticket.submitted,
            retry_after: 0.0,
            nodes: found.clone(),
            gpus,
            is_impossible: false,
        });
        let is_granted = turn.is_some();
        if !state.waiting.end_asking(now, &ticket.id, turn) || !is_granted {
            state.pending.retain(|grant| grant.ticket.id != ticket.id);
            self.withdraw(&mut state.logins, &ticket, &found);
        }
        self.has_changed.notify_one();
    }

    /// Returns the offers that a job will not take. A node that misses this lets its offer lapse.
    fn withdraw(&self, logins: &mut Logins, ticket: &Ticket, nodes: &BestResponse) {
        node_ids(nodes).for_each(|node| logins.handle_end(attempt(ticket, node)));
        let update = UpdatePart::end(to_launch(ticket, now()), JobOutcome::moved());
        let nodes = node_ids(nodes).collect();
        let cx = self.cx.clone();
        self.cx
            .spawn(async move { drop(cx.fan_out(nodes, &update).await) });
    }
}

fn attempt(ticket: &Ticket, node: NodeId) -> Attempt<'_> {
    Attempt {
        user: &ticket.user,
        job: &ticket.id,
        node,
    }
}

fn turn(state: TurnState) -> Turn {
    Turn {
        state,
        ..Turn::default()
    }
}

fn ended() -> Error {
    Error::Conflict("the job has already ended; see `peermon job list`".into())
}

/// The size of each text of a [`JobScope`].
const SCOPE_BYTES_MAX: usize = 64;

pub(crate) fn check_scope(scope: Option<&JobScope>) -> Result<(), Error> {
    let is_short = |scope: &JobScope| scope.login.len().max(scope.place.len()) <= SCOPE_BYTES_MAX;
    let message = "the texts of `scope` must be at most 64 bytes long";
    scope
        .is_none_or(is_short)
        .ok_or_else(|| Error::BadRequest(message.into()))
}

/// The size of a job's query as JSON, which leaves room for the names of 2,000 nodes.
const QUERY_BYTES_MAX: usize = 32 << 10;

fn check_size(ticket: &Ticket) -> Result<(), Error> {
    if peermon_api::codec::to_json(&ticket.query)?.len() <= QUERY_BYTES_MAX {
        return Ok(());
    }
    let message = "the job's conditions are over 32 KiB long; select its nodes with a label";
    Err(Error::BadRequest(message.into()))
}

fn node_ids(response: &BestResponse) -> impl Iterator<Item = NodeId> + '_ {
    response.best.iter().filter_map(|node| node.id.parse().ok())
}
