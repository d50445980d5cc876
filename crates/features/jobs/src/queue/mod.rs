//! Finds nodes for the jobs that are submitted through this daemon, when their turn has come.
//!
//! The daemon has no job's command, and starts nothing. It makes a plan with
//! [`peermon_node::turns`], asks the chosen nodes for their grants, and tells the job's client.

mod metrics;
mod overview;
mod peers;
mod waiting;

use crate::api::{PartStep, SubmitJob, Turn, TurnState};
use crate::grants::{RequestGrant, UpdatePart};
use crate::launch::{check, to_launch};
use crate::recorder::Recorder;
use futures_util::future::join_all;
use parking_lot::Mutex;
use peermon_api::{BestResponse, Caller, Error};
use peermon_job_report::{JobOutcome, Launch};
use peermon_model::{Extension, Instant, NodeId, Resources, Snapshot};
use peermon_node::turns::{Decision, Planner, Ticket};
use peermon_placement::GrantTotals;
use peermon_runtime::{Context, blocking, now};
use peers::{Peers, ReadWaiting};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tokio::time::sleep;
use waiting::Waiting;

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
    job: String,
    user: String,
    node: NodeId,
    weight: Resources,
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
    started: Instant,
    state: Arc<Mutex<State>>,
    has_changed: Arc<Notify>,
}

impl Queue {
    pub(crate) fn start(cx: &Context, recorder: &Recorder) -> Queue {
        let queue = Queue {
            cx: cx.clone(),
            recorder: recorder.clone(),
            started: cx.host.now(),
            state: Arc::default(),
            has_changed: Arc::default(),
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
        queue
    }

    /// Returns the records of the jobs that wait here.
    pub(crate) fn current(&self) -> Vec<Launch> {
        let state = self.state.lock();
        let waiting = state.waiting.tickets().filter(|ticket| ticket.waits);
        waiting.map(to_launch).collect()
    }

    pub(crate) fn is_cancelled(&self, id: &str) -> bool {
        self.state.lock().waiting.is_cancelled(id)
    }

    /// Notes that a job has ended, which the table does not show yet.
    pub(crate) fn expect_room(&self) {
        self.state.lock().unsettled_until = self.cx.host.now() + SETTLE_TIME;
    }

    /// Removes a job that has started, or that its client has given up.
    pub(crate) fn leave(&self, launch: &Launch) {
        let mut state = self.state.lock();
        let ticket = state.waiting.ticket(&launch.id);
        let Some(ticket) = ticket.filter(|t| t.user == launch.user).cloned() else {
            return;
        };
        let ended = Error::Conflict("the job is no longer waiting".into());
        let offer = state.waiting.remove(&launch.id, Err(ended));
        if let Some(turn) = offer.filter(|_| launch.outcome.is_some()) {
            self.withdraw(&ticket, &turn.nodes);
        }
        self.has_changed.notify_one();
    }

    /// Cancels a job if it waits here, and belongs to `user` if that is given.
    fn cancel(&self, id: &str, user: Option<&str>) -> bool {
        let mut state = self.state.lock();
        let ticket = state.waiting.ticket(id).cloned();
        let Some(ticket) = ticket.filter(|t| user.is_none_or(|user| t.user == user)) else {
            return false;
        };
        if let Some(turn) = state.waiting.cancel(id) {
            self.withdraw(&ticket, &turn.nodes);
        }
        self.record_end(&ticket, JobOutcome::cancelled());
        self.has_changed.notify_one();
        true
    }

    async fn submit(self, caller: Caller, request: SubmitJob) -> Result<Turn, Error> {
        let hold = Duration::try_from_secs_f64(request.hold).ok();
        let hold = hold.filter(|hold| *hold <= SubmitJob::HOLD_MAX);
        let hold = hold.ok_or_else(|| Error::BadRequest("`hold` must be from 0 to 300".into()))?;
        let mut ticket = Ticket {
            id: request.id,
            name: request.name,
            user: caller.principal.to_string(),
            submitted: request.submitted.map_or_else(now, |time| time.min(now())),
            query: request.query,
            waits: request.wait,
        };
        if ticket.waits {
            ticket.query.cpus = ticket.query.cpus.max(Some(1));
        }
        check(&to_launch(&ticket))?;
        check_size(&ticket)?;

        let (reply, answer) = oneshot::channel();
        {
            let now = self.cx.host.now();
            let mut state = self.state.lock();
            if state.waiting.is_cancelled(&ticket.id) {
                let state = TurnState::Cancelled;
                return Ok(Turn {
                    state,
                    ..Turn::default()
                });
            }
            if request.submitted.is_some() && state.resume_at == Instant::ZERO {
                state.resume_at = now.min(self.started + RESUME_TIME) + RESUME_TIME;
            }
            if state.waiting.handle_call(now, ticket, hold, reply)? {
                self.has_changed.notify_one();
            }
        }
        let replaced = |_| {
            Err(Error::Unavailable(
                "another call has replaced this one".into(),
            ))
        };
        answer.await.unwrap_or_else(replaced)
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

        let waiting = self.state.lock().waiting.handle_plan(reviewed);
        for ticket in waiting {
            self.recorder.store_launch(to_launch(&ticket));
        }
    }

    /// Handles the clients that have gone, advertises the first jobs, and returns those that can start.
    fn review(&self, now: Instant) -> Vec<Ticket> {
        let mut state = self.state.lock();
        let review = state.waiting.review(now);
        for (ticket, turn) in &review.lapsed {
            tracing::debug!(job = ticket.id, "the client has not taken its grants");
            self.withdraw(ticket, &turn.nodes);
        }
        for ticket in review.lost.iter().filter(|ticket| ticket.waits) {
            let reason = "its client was killed or suspended while it waited";
            self.record_end(ticket, JobOutcome::unknown(reason));
        }

        state.first = review.first;
        let has_jobs = state.waiting.tickets().any(|ticket| ticket.waits);
        let ids = state.first.iter().flat_map(|ticket| ticket.id.bytes());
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
            let pending = Vec::from_iter(pending.map(|p| (p.node, p.user.clone(), p.weight)));
            (Vec::from_iter(state.avoided.keys().copied()), pending)
        };

        let planned = blocking(move || {
            let mut planner = Planner::new(&table, now, avoided);
            for (node, user, weight) in pending {
                planner.add_grant(node, &user, weight);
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
        let mut state = self.state.lock();
        let Some(arrived) = state.waiting.arrival(&ticket.id) else {
            return;
        };
        // The room may only be missing from the table.
        let is_unsettled = now < state.unsettled_until || !state.pending.is_empty();
        let may_retry = is_unsettled && now < arrived + SETTLE_TIME;

        match decision {
            Decision::Wait(_) => {}
            Decision::NoRoom(_) if may_retry => {}
            Decision::Start(found) if found.best.len() < ticket.query.n && may_retry => {}
            Decision::Start(_) if now < state.resume_at => {}
            Decision::Start(found) => {
                if state.waiting.begin_asking(&ticket.id) {
                    state.pending.extend(node_ids(&found).map(|node| Pending {
                        job: ticket.id.clone(),
                        user: ticket.user.clone(),
                        node,
                        weight: ticket.weight(),
                        answer: None,
                    }));
                    self.cx.spawn(self.clone().ask(ticket, found));
                }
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
                        |grant: &&mut Pending| grant.job == ticket.id && grant.node == node;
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
        });
        let is_granted = turn.is_some();
        if !state.waiting.end_asking(now, &ticket.id, turn) || !is_granted {
            state.pending.retain(|grant| grant.job != ticket.id);
            self.withdraw(&ticket, &found);
        }
        self.has_changed.notify_one();
    }

    /// Returns the offers that a job will not take. A node that misses this lets its offer lapse.
    fn withdraw(&self, ticket: &Ticket, nodes: &BestResponse) {
        let update = UpdatePart {
            launch: Launch {
                outcome: Some(JobOutcome::moved()),
                ..to_launch(ticket)
            },
            step: PartStep::End,
            pid: None,
        };
        let nodes = node_ids(nodes).collect();
        let cx = self.cx.clone();
        self.cx
            .spawn(async move { drop(cx.fan_out(nodes, &update).await) });
    }

    fn record_end(&self, ticket: &Ticket, outcome: JobOutcome) {
        let mut launch = to_launch(ticket);
        launch.finish(now(), outcome);
        self.recorder.store_launch(launch);
    }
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
