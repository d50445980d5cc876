//! Decides whether a release on trial is healthy, and tells the launcher through a file.

use crate::store::{Baseline, PASSED, Store};
use crate::{Updater, launch};
use peermon_api::{Call, Error, Route};
use peermon_model::{MemberState, NodeId, rendezvous};
use peermon_runtime::{Context, live_peers};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The peers that one check asks. Some of them may be restarting too.
const WITNESSES_MAX: usize = 3;

/// Returns whether a member considers the caller alive.
#[derive(Serialize, Deserialize)]
struct IsCallerAlive {}

impl Call for IsCallerAlive {
    type Response = bool;
    const ROUTE: Route = Route::peer("updates/alive");
}

pub(crate) fn start(updater: &Arc<Updater>) {
    updater.cx.router.peer_call(&updater.cx, is_caller_alive);
    if launch::trial().is_some() {
        updater.cx.supervise("update probation", updater, monitor);
    }
}

/// Describes the node before an update.
pub(crate) fn baseline(cx: &Context) -> Baseline {
    Baseline {
        had_peers: live_peers(&cx.host.table()).next().is_some(),
        problems: cx.problems().into_keys().collect(),
    }
}

async fn is_caller_alive(cx: Context, peer: NodeId, _: IsCallerAlive) -> Result<bool, Error> {
    let table = cx.host.table();
    let state = table.node(&peer).map(|node| node.state);
    Ok(state == Some(MemberState::Alive))
}

async fn monitor(updater: Arc<Updater>) {
    let probation = updater.config().probation;
    let baseline = match updater.store.run(Store::load).await {
        Ok(state) => state.baseline,
        Err(problem) => return report(&updater, &problem).await,
    };

    let mut healthy_since = None;
    loop {
        match check(&updater.cx, &baseline).await {
            Ok(()) => {
                if healthy_since.get_or_insert_with(Instant::now).elapsed() >= probation {
                    return report(&updater, PASSED).await;
                }
            }
            Err(problem) => {
                healthy_since = None;
                report(&updater, &problem).await;
            }
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// The starts of the names of the problems that count against a release: it panics, a feature does not
/// start, or it cannot use the configuration or its peers' protocol.
///
/// A local user can cause almost any other, by taking a port, filling a disk or pushing series, and
/// must not be able to undo an update in that way.
const FAULTS_OF_A_RELEASE: [&str; 7] = [
    "panic",
    "restarted ",
    "feature ",
    "config",
    "cluster configuration",
    "versions",
    "newer settings",
];

async fn check(cx: &Context, baseline: &Baseline) -> Result<(), String> {
    if cx.host.samples().is_none() {
        return Err("it collects no metrics".into());
    }
    let problems = cx.problems().into_iter();
    let mut problems =
        problems.filter(|(name, _)| FAULTS_OF_A_RELEASE.iter().any(|f| name.starts_with(f)));
    if let Some((name, problem)) = problems.find(|(name, _)| !baseline.problems.contains(name)) {
        return Err(format!("{name}: {problem}"));
    }
    if !baseline.had_peers {
        return Ok(());
    }

    let table = cx.host.table();
    let ids = live_peers(&table).map(|node| node.record.id);
    let peers = rendezvous::rank(&cx.host.id().to_string(), ids);
    for peer in peers.into_iter().take(WITNESSES_MAX) {
        if matches!(cx.peer_call(peer, &IsCallerAlive {}).await, Ok(true)) {
            return Ok(());
        }
    }
    Err("no peer confirms that the node is alive".into())
}

async fn report(updater: &Updater, text: &str) {
    if let Err(error) = tokio::fs::write(updater.store.health_file(), text).await {
        tracing::warn!(%error, "cannot report the health of the release, so it will be rolled back");
    }
}
