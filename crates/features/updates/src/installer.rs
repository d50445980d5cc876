//! Follows the rollout on one node: waits for its turn, fetches the release and restarts.

use crate::api::UpdatePhase;
use crate::release::{RELEASE_BYTES_MAX, Release};
use crate::rollout::{Report, Rollout};
use crate::store::{Attempt, Failure, Origin, State};
use crate::{Updater, download, executable, health, launch};
use peermon_api::{Error, JournalEvent};
use peermon_model::{NodeId, rendezvous};
use peermon_runtime::{Download, FileKind, now};
use std::env::consts::ARCH;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// The updated nodes that are asked for the release in one round, before its source.
const PEERS_MAX: usize = 3;
const FETCH_ROUNDS: usize = 3;
const FETCH_PAUSE: Duration = Duration::from_secs(3);
/// The least time between evaluations of the table while the node waits for its turn.
const TABLE_PAUSE: Duration = Duration::from_millis(250);

/// The executables that a member has verified, which are named by [`Release::id`].
const RELEASE_FILES: FileKind = FileKind {
    name: "release",
    bytes_max: RELEASE_BYTES_MAX,
    timeout: Duration::from_mins(10),
};

pub(crate) fn start(updater: &Arc<Updater>) {
    serve_releases(updater);
    if let Some(trial) = launch::trial() {
        return advertise(updater, Some((trial.rollout, UpdatePhase::Testing)));
    }

    let state = updater.store.load().unwrap_or_else(|problem| {
        updater.cx.set_problem("update state", Some(problem));
        State::default()
    });
    *updater.failure.lock() = failure_at_start(updater, &state);
    advertise_idle(updater);
    updater.cx.supervise("update installer", updater, follow);

    if let Some(current) = state.current.filter(|_| launch::is_release())
        && updater.config().replace_executable
    {
        let release = updater.store.executable(&current.release);
        let suffix = updater.cx.host.id().short();
        updater.cx.spawn(executable::replace(release, suffix));
    }
}

/// Returns the launcher's verdict, or notices that the launcher could not do its part.
fn failure_at_start(updater: &Updater, state: &State) -> Option<Failure> {
    let current = state.current.as_ref();
    let unused = current.filter(|current| current.release.version > updater.version);
    let Some(attempt) = state.pending.as_ref().or(unused) else {
        return state.failure.clone();
    };

    let reason = format!(
        "version {} is stored but was not started; see the start of the daemon's log",
        attempt.release.version
    );
    updater.cx.set_problem("update state", Some(reason.clone()));
    let rollout = attempt.rollout;
    let is_newer = |failure: &Failure| state.pending.is_none() && failure.rollout != rollout;
    let later_failure = state.failure.clone().filter(is_newer);
    later_failure.or(Some(Failure { rollout, reason }))
}

async fn follow(updater: Arc<Updater>) {
    let cx = &updater.cx;
    let mut settings = cx.settings.watch();
    let mut reloads = cx.host.config();
    let mut table = cx.host.table_changes();
    loop {
        advertise_idle(&updater);
        let rollout = Rollout::current(cx).filter(|rollout| !rollout.cancelled);
        let failure = updater.failure.lock().clone();
        let failure = failure.filter(|f| rollout.as_ref().is_some_and(|r| r.id == f.rollout));
        let wanted = rollout.filter(|rollout| {
            failure.is_none()
                && !updater.config().keys.is_empty()
                && rollout.release.version > updater.version
                && rollout.nodes.contains(&cx.host.id().nid())
        });
        let explain = |f: Failure| format!("{}; apply another release, or cancel", f.reason);
        cx.set_problem("update", failure.map(explain));

        if let Some(rollout) = &wanted
            && rollout.is_local_turn(&cx.host.table())
        {
            match Box::pin(install(&updater, rollout)).await {
                Ok(true) => return launch::request_restart(),
                Ok(false) => {}
                Err(reason) => give_up(&updater, rollout.id, reason).await,
            }
            sleep(TABLE_PAUSE).await;
            continue;
        }

        tokio::select! {
            Ok(()) = settings.changed() => {}
            Ok(()) = reloads.changed() => {}
            Ok(()) = table.changed(), if wanted.is_some() => sleep(TABLE_PAUSE).await,
            else => return,
        }
    }
}

/// Stores the release for a trial. Returns `false` if the rollout stopped in the meantime.
async fn install(updater: &Updater, rollout: &Rollout) -> Result<bool, String> {
    let cx = &updater.cx;
    let release = &rollout.release;
    if release.architecture != ARCH {
        let wanted = &release.architecture;
        return Err(format!("the release is for {wanted}, not {ARCH}"));
    }
    release.check_key(&updater.config().public_keys())?;

    advertise(updater, Some((rollout.id, UpdatePhase::Installing)));
    if !download::is_stored(updater, release).await {
        download::make_room(updater, release).await?;
        fetch(updater, rollout).await?;
    }
    let latest = Rollout::current(cx).filter(|latest| latest.id == rollout.id);
    if !latest.is_some_and(|latest| latest.is_local_turn(&cx.host.table())) {
        return Ok(false);
    }

    let baseline = health::baseline(cx);
    let pending = Some(Attempt {
        rollout: rollout.id,
        release: release.clone(),
    });
    let saved = updater.store.run(move |store| {
        store.save(&State {
            pending,
            baseline,
            ..store.load()?
        })
    });
    saved.await?;

    let from = &updater.version;
    let to = &release.version;
    tracing::info!(%from, %to, "restarting to try a release");
    cx.emit(JournalEvent {
        time: now(),
        kind: "update.started".into(),
        node: cx.host.name(),
        message: format!("restarting to update from {from} to {to}"),
        data: serde_json::json!({ "from": from, "to": to }),
    });
    Ok(true)
}

/// Copies the release from a node that already runs it, or else from its source.
async fn fetch(updater: &Updater, rollout: &Rollout) -> Result<(), String> {
    let mut last_error = String::new();
    for round in 0..FETCH_ROUNDS {
        if round > 0 {
            sleep(FETCH_PAUSE).await;
        }
        for peer in sources(updater, rollout) {
            let Err(reason) = fetch_from(updater, peer, &rollout.release).await else {
                return Ok(());
            };
            tracing::debug!(?peer, reason, "cannot fetch the release");
            last_error = format!("from node {}: {reason}", peer.short());
        }
    }
    Err(format!("cannot fetch the release {last_error}"))
}

fn sources(updater: &Updater, rollout: &Rollout) -> Vec<NodeId> {
    let table = updater.cx.host.table();
    let participants = rollout.participants(&table);
    let updated = participants
        .iter()
        .filter(|p| p.phase == UpdatePhase::Done && p.is_up())
        .filter_map(|p| Some(p.entry?.record.id));
    let mut peers = rendezvous::rank(&table.me.to_string(), updated);
    peers.truncate(PEERS_MAX);
    peers.push(rollout.source);
    peers
}

async fn fetch_from(updater: &Updater, peer: NodeId, release: &Release) -> Result<(), String> {
    let store = &updater.store;
    let mut download = Download::new(&updater.cx, peer, RELEASE_FILES, &release.id());
    let mut offset = 0;
    while let Some(bytes) = download.next_chunk().await.map_err(|e| e.to_string())? {
        let release = release.clone();
        offset = store
            .run(move |store| store.append(&release, Origin::Peer, offset, &bytes))
            .await?;
    }

    let release = release.clone();
    let keys = updater.config().public_keys();
    store
        .run(move |store| store.complete(&release, Origin::Peer, &keys))
        .await
}

fn serve_releases(updater: &Updater) {
    let store = updater.store.clone();
    let cx = &updater.cx;
    cx.serve_files(RELEASE_FILES, move |id, offset, length| {
        store
            .read(id, offset, length)
            .map_err(|error| Error::NotFound(format!("the node cannot read the release: {error}")))
    });
}

/// Records a failure, which stops the rollout on all nodes.
async fn give_up(updater: &Updater, rollout: u64, reason: String) {
    let failure = Some(Failure { rollout, reason });
    updater.failure.lock().clone_from(&failure);
    let saved = updater.store.run(move |store| {
        store.save(&State {
            failure,
            ..store.load()?
        })
    });
    if let Err(error) = saved.await {
        tracing::warn!(error, "cannot record the failure of an update");
    }
}

fn advertise_idle(updater: &Updater) {
    if updater.config().keys.is_empty() {
        return updater
            .cx
            .host
            .advertise(peermon_model::Extension::UPDATES, None);
    }
    let failed = updater.failure.lock().as_ref().map(|f| f.rollout);
    advertise(updater, failed.map(|id| (id, UpdatePhase::Failed)));
}

fn advertise(updater: &Updater, progress: Option<(u64, UpdatePhase)>) {
    let report = Report {
        version: updater.version.clone(),
        architecture: ARCH.into(),
        progress,
    };
    report.advertise(&updater.cx);
}
