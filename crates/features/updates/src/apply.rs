//! The endpoints that receive a release, and that start and cancel a rollout.

use crate::api::{
    ApplyUpdate, CancelUpdate, ReleaseUploaded, RolloutState, UpdatePhase, UpdateStatus,
    UploadRelease,
};
use crate::release::Release;
use crate::rollout::{self, NODES_MAX, Report, Rollout};
use crate::status::status;
use crate::store::Origin;
use crate::{Updater, download};
use minisign_verify::PublicKey;
use peermon_api::{Caller, Error};
use peermon_model::{NodeEntry, Snapshot};
use peermon_runtime::{Draft, Edit};
use peermon_runtime::{NodeSelector, is_live};
use std::sync::Arc;

/// The default number of batches after the canary.
const DEFAULT_BATCHES: usize = 10;

pub(crate) fn start(updater: &Arc<Updater>) {
    updater.cx.router.call(updater, upload);
    updater.cx.router.call(updater, apply);
    updater.cx.router.call(updater, cancel);
}

async fn upload(
    updater: Arc<Updater>,
    _: Caller,
    request: UploadRelease,
) -> Result<ReleaseUploaded, Error> {
    let keys = trusted_keys(&updater)?;
    let release = Release::try_from(request.signature).map_err(Error::BadRequest)?;
    release.check_key(&keys).map_err(Error::BadRequest)?;

    let _receiving = updater.receiving.lock().await;
    if request.offset == 0 {
        require_no_rollout(&updater)?;
        download::make_room(&updater, &release)
            .await
            .map_err(Error::Unavailable)?;
    }
    let written = updater.store.run(move |store| {
        let bytes = data_encoding::BASE64.decode(request.data.as_bytes());
        let bytes = bytes.map_err(|error| format!("the data is not Base64: {error}"))?;
        store.append(&release, Origin::Upload, request.offset, &bytes)
    });
    let bytes = written.await.map_err(Error::BadRequest)?;
    Ok(ReleaseUploaded { bytes })
}

async fn apply(
    updater: Arc<Updater>,
    caller: Caller,
    request: ApplyUpdate,
) -> Result<UpdateStatus, Error> {
    let keys = trusted_keys(&updater)?;
    let _receiving = updater.receiving.lock().await;
    require_no_rollout(&updater)?;

    let release = match (&request.signature, &request.url) {
        (Some(signature), None) => {
            let release = Release::try_from(signature.clone()).map_err(Error::BadRequest)?;
            let verified = updater.store.run(move |store| {
                store.complete(&release, Origin::Upload, &keys)?;
                Ok(release)
            });
            verified.await.map_err(Error::BadRequest)?
        }
        (None, Some(url)) => {
            let url = url.parse();
            let url = url.map_err(|error| Error::BadRequest(format!("invalid URL: {error}")))?;
            let release = download::signature(&url).await;
            let release = release.map_err(Error::BadRequest)?;
            // Refuse an unwanted release before downloading it.
            plan(&updater.cx.host.table(), &release, &request)?;
            download::from_url(&updater, &url, &release)
                .await
                .map_err(Error::BadRequest)?;
            release
        }
        _ => return Err(Error::BadRequest("set either signature or url".into())),
    };

    begin(&updater, &caller, release, &request).await?;
    Ok(status(&updater).await)
}

async fn cancel(
    updater: Arc<Updater>,
    caller: Caller,
    request: CancelUpdate,
) -> Result<UpdateStatus, Error> {
    updater.cx.edit(&caller, &request, &()).await?;
    Ok(status(&updater).await)
}

impl Edit for CancelUpdate {
    type Facts = ();
    type Outcome = ();

    fn edit(&self, (): &(), draft: &mut Draft<'_>) -> Result<(), Error> {
        let missing = || Error::NotFound("there is no rollout to cancel".into());
        let mut rollout = draft.get(rollout::KEY, "").ok_or_else(missing)?;
        rollout.cancelled = true;
        draft.set(rollout::KEY.to_string(), &rollout)
    }
}

/// Starts the rollout of a release that this node has stored.
pub(crate) async fn begin(
    updater: &Updater,
    caller: &Caller,
    release: Release,
    request: &ApplyUpdate,
) -> Result<(), Error> {
    require_no_rollout(updater)?;
    let nodes = plan(&updater.cx.host.table(), &release, request)?;
    updater
        .cx
        .edit(caller, request, &(release.into(), nodes))
        .await
}

impl Edit for ApplyUpdate {
    /// The signature of the release, which each node checks against its own keys, and the short IDs
    /// of the nodes that need it.
    type Facts = (String, Vec<u64>);
    type Outcome = ();

    fn edit(&self, (downloaded, nodes): &Self::Facts, draft: &mut Draft<'_>) -> Result<(), Error> {
        let selector = self
            .nodes
            .as_deref()
            .map(str::parse::<NodeSelector>)
            .transpose()?;
        if let Some(names) = selector
            .and_then(|s| s.literal_names())
            .filter(|_| draft.is_remote())
        {
            let mut named = draft.replica().members().holders();
            named.retain(|name, _| names.contains(name));
            if !nodes
                .iter()
                .all(|nid| named.values().any(|id| id.nid() == *nid))
            {
                let message =
                    "the roster does not confirm which nodes have these names; use a group";
                return Err(Error::Conflict(message.into()));
            }
        }

        let signature = self.signature.as_ref().unwrap_or(downloaded);
        let rollout = Rollout {
            id: draft.time().0.cast_unsigned(),
            release: Release::try_from(signature.clone()).map_err(Error::BadRequest)?,
            source: draft.terms().node,
            batch_size: match self.batch {
                Some(0) => {
                    return Err(Error::BadRequest("the batch size must be 1 or more".into()));
                }
                Some(size) => size.into(),
                None => nodes.len().div_ceil(DEFAULT_BATCHES),
            },
            nodes: nodes.clone(),
            author: draft.principal().to_string(),
            cancelled: false,
        };
        draft.set(rollout::KEY.to_string(), &rollout)
    }
}

/// Returns the short IDs of the nodes to update, in order.
fn plan(table: &Snapshot, release: &Release, request: &ApplyUpdate) -> Result<Vec<u64>, Error> {
    let selected: Vec<&NodeEntry> = match &request.nodes {
        Some(nodes) => nodes.parse::<NodeSelector>()?.require(table)?,
        None => table.nodes.iter().collect(),
    };
    let mut nodes: Vec<_> = selected
        .into_iter()
        .filter(|node| is_live(node))
        .filter_map(|node| Some((node, Report::of(node)?)))
        .collect();
    let Release {
        version,
        architecture,
        ..
    } = release;
    let refuse = |message: String| Err(Error::BadRequest(message));

    if nodes.is_empty() {
        return refuse("no selected node is up with updates enabled; set update.keys".into());
    }
    nodes.retain(|(_, report)| report.architecture == *architecture);
    if nodes.is_empty() {
        return refuse(format!(
            "the release is for the architecture {architecture}, which no selected node has"
        ));
    }
    nodes.retain(|(_, report)| report.version < *version);
    if nodes.is_empty() {
        return refuse(format!(
            "version {version} is not newer than what the selected nodes run; see \
             `peermon update status`"
        ));
    }
    if nodes.len() > NODES_MAX {
        return refuse(format!("select at most {NODES_MAX} nodes with --nodes"));
    }

    let is_canary = |node: &NodeEntry| request.canary.as_deref() == Some(node.record.name.as_str());
    if request.canary.is_some() && !nodes.iter().any(|(node, _)| is_canary(node)) {
        return refuse("the canary is not one of the nodes that need this release".into());
    }
    // This node goes last, so that it can report progress for as long as possible.
    nodes.sort_by_key(|(node, _)| {
        let record = &node.record;
        (!is_canary(node), record.id == table.me, record.name.clone())
    });
    Ok(nodes.iter().map(|(node, _)| node.record.id.nid()).collect())
}

fn trusted_keys(updater: &Updater) -> Result<Vec<PublicKey>, Error> {
    let keys = updater.config().public_keys();
    if keys.is_empty() {
        return Err(Error::Conflict(
            "updates are disabled on this node; add a minisign public key to update.keys".into(),
        ));
    }
    Ok(keys)
}

fn require_no_rollout(updater: &Updater) -> Result<(), Error> {
    let Some(rollout) = Rollout::current(&updater.cx) else {
        return Ok(());
    };
    let table = updater.cx.host.table();
    let participants = rollout.participants(&table);
    let version = &rollout.release.version;
    if rollout.state(&participants) == RolloutState::Running {
        return Err(Error::Conflict(format!(
            "the rollout of {version} is still running; wait, or run `peermon update cancel`"
        )));
    }
    let is_busy = |phase| matches!(phase, UpdatePhase::Installing | UpdatePhase::Testing);
    if participants.iter().any(|p| p.is_up() && is_busy(p.phase)) {
        return Err(Error::Conflict(format!(
            "some nodes are still installing {version}; see `peermon update status`"
        )));
    }
    Ok(())
}
