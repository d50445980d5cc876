//! Grants resources to the jobs of `peermon run` in turn, records every job, and reports on jobs
//! across nodes.
//!
//! A job is submitted to the `queue` of its client's daemon, and gets its resources from the
//! `grants` of its nodes. The client takes those through `update`, and starts a supervisor on each
//! node, which reports to the `grants` there. Both keep a `journal`, so they survive a restart.
//!
//! Each node summarises its own jobs from their series, and emits the summaries as events. History
//! stores those, copies them to two other nodes, and keeps them for as long as its hourly rollups.

pub mod api;
mod cancel;
mod grants;
mod journal;
mod launch;
mod list;
mod messages;
mod queue;
mod record;
mod recorder;
mod report;
mod update;
mod why;

pub use record::summary_event;

use peermon_api::workloads::{JOBS_WAIT, JOBS_WAITING};
use peermon_api::{Call, Error};
use peermon_model::{Metric, NodeId};
use peermon_runtime::{Context, Feature, Slots};
use record::Record;
use std::time::Duration;

/// Queries that run at the same time, and those of one caller. Each can scan all stored summaries.
const QUERIES_MAX: usize = 4;
const QUERIES_PER_CALLER_MAX: usize = 2;
/// The longest that a node delays a job by not answering, including the time to connect.
const NODE_TIMEOUT: Duration = Duration::from_secs(5);

/// The metrics of this feature.
pub static METRICS: &[&Metric] = &[&JOBS_WAITING, &JOBS_WAIT];

/// The jobs feature.
pub const FEATURE: Feature = Feature {
    name: "jobs",
    options: &[],
    start,
};

/// The state that the endpoints share.
#[derive(Clone)]
struct Jobs {
    cx: Context,
    recorder: recorder::Recorder,
    grants: grants::Grants,
    queue: queue::Queue,
    /// For the queries of clients, which wait for those of peers.
    queries: Slots,
    scans: Slots,
}

impl Jobs {
    /// Returns the records in memory: those of active jobs, and those that history may not have yet.
    fn current(&self, keep: impl Fn(&Record) -> bool) -> Vec<Record> {
        let launches = self
            .queue
            .current()
            .into_iter()
            .chain(self.grants.current());
        let mut records = Vec::from_iter(launches.map(Record::Launch).filter(&keep));
        records.extend(self.recorder.current(keep));
        records
    }
}

/// Calls the daemon of one of a job's nodes.
async fn call_node<R: Call>(cx: &Context, node: NodeId, request: &R) -> Result<R::Response, Error> {
    let answer = tokio::time::timeout(NODE_TIMEOUT, cx.peer_call(node, request)).await;
    let silent = "its daemon did not answer; check that its TCP port is reachable";
    answer.unwrap_or_else(|_| Err(Error::Unavailable(silent.into())))
}

fn start(cx: &Context) {
    let messages = messages::Messages::open(cx);
    let recorder = recorder::Recorder::start(cx, &messages);
    let jobs = Jobs {
        cx: cx.clone(),
        grants: grants::Grants::start(cx, &recorder),
        queue: queue::Queue::start(cx, &recorder),
        recorder,
        queries: Slots::new(QUERIES_MAX, QUERIES_PER_CALLER_MAX),
        scans: Slots::new(QUERIES_MAX, QUERIES_PER_CALLER_MAX),
    };
    update::register(&jobs);
    cancel::register(&jobs);
    list::register(&jobs);
    report::register(&jobs);
    cx.router.call(&jobs, why::serve);
    cx.supervise("job messages", &(messages, jobs), |(messages, jobs)| {
        messages.run(jobs)
    });
}
