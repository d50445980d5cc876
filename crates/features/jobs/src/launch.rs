//! Serves `peermon run`.

use crate::Jobs;
use crate::api::{FinishRun, StartRun};
use crate::record::Record;
use parking_lot::Mutex;
use peermon_api::{Call, Caller, Error, Route};
use peermon_job_report::Launch;
use peermon_model::Principal;
use peermon_model::TokenBucket;
use peermon_runtime::{NodeSelector, is_live, now};
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// The jobs that a user can record at once, and then in each second. A record takes 400 bytes.
const BURST: f64 = 20_000.0;
const RATE: f64 = 0.2;
/// The longest that an unreachable node delays the start of a job.
const EXPECT_TIMEOUT: Duration = Duration::from_millis(500);
/// The longest job.
const DURATION_MAX: Duration = Duration::from_hours(10 * 365 * 24);

/// Makes a node sample its workloads often.
#[derive(Serialize, Deserialize)]
struct ExpectJob {}

impl Call for ExpectJob {
    type Response = ();
    const ROUTE: Route = Route::peer("jobs/expect");
}

type Quotas = Arc<Mutex<HashMap<Principal, TokenBucket>>>;

pub(crate) fn register(jobs: &Jobs) {
    let router = &jobs.cx.router;
    router.call(jobs, start);
    router.call(&(jobs.clone(), Quotas::default()), finish);
    router.peer_call(jobs, |jobs, _, _: ExpectJob| async move {
        jobs.recorder.stay_active();
        Ok(())
    });
}

async fn start(jobs: Jobs, _: Caller, request: StartRun) -> Result<(), Error> {
    let selector: NodeSelector = request.nodes.parse()?;
    let table = jobs.cx.host.table();
    let live = selector.select(&table).into_iter().filter(|n| is_live(n));
    let peers = live.map(|node| node.record.id).collect();
    // A node that misses this finds the job a few seconds later.
    timeout(EXPECT_TIMEOUT, jobs.cx.fan_out(peers, &ExpectJob {}))
        .await
        .ok();
    Ok(())
}

async fn finish(
    (jobs, quotas): (Jobs, Quotas),
    caller: Caller,
    request: FinishRun,
) -> Result<(), Error> {
    let duration = Duration::try_from_secs_f64(request.seconds).ok();
    let duration = duration.filter(|duration| *duration <= DURATION_MAX);
    let duration = duration
        .ok_or_else(|| Error::BadRequest("`seconds` must be from 0 to ten years".into()))?;
    let end = now();
    let launch = Launch {
        id: request.id,
        name: request.name,
        user: caller.principal.to_string(),
        start: end - duration,
        end,
        nodes: Some(request.nodes)
            .filter(|nodes| Launch::can_hold(nodes))
            .unwrap_or_default(),
        node_count: request.node_count,
        failed: request.failed.min(request.node_count),
    };
    if !launch.is_valid() {
        return Err(Error::BadRequest(
            "`id` must be `run-` and eight hexadecimal digits, and `name` at most 256 bytes".into(),
        ));
    }

    if !take_token(&jobs, &quotas, caller.principal) {
        jobs.cx.count("jobs.refused.rate", 1);
        return Err(Error::TooMany(format!(
            "you have run more than {BURST} jobs in a short time; this node records one more \
             every {} s",
            1.0 / RATE
        )));
    }
    jobs.recorder.store(Record::Launch(launch));
    Ok(())
}

fn take_token(jobs: &Jobs, quotas: &Quotas, principal: Principal) -> bool {
    let now = jobs.cx.host.now();
    let mut quotas = quotas.lock();
    quotas.retain(|_, bucket| {
        bucket.refill(now);
        bucket.tokens() < bucket.capacity()
    });
    let bucket = quotas.entry(principal);
    let bucket = bucket.or_insert_with(|| TokenBucket::new(RATE, BURST, now));
    bucket.try_take(1.0, now)
}
