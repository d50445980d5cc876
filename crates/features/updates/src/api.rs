//! The endpoints for updates.

use peermon_api::{Call, Role, Route};
use peermon_model::Timestamp;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use utoipa::ToSchema;

/// Stores part of a release on this node, for `updates/apply`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UploadRelease {
    /// The contents of the release's `.minisig` file.
    pub signature: String,
    /// The number of bytes that have already been uploaded. Zero starts again.
    pub offset: u64,
    /// The next bytes of the release, in Base64.
    pub data: String,
}

impl UploadRelease {
    /// Encodes one part of a release.
    pub fn new(signature: &str, offset: u64, bytes: &[u8]) -> UploadRelease {
        UploadRelease {
            signature: signature.into(),
            offset,
            data: data_encoding::BASE64.encode(bytes),
        }
    }
}

impl Call for UploadRelease {
    type Response = ReleaseUploaded;
    const ROUTE: Route =
        Route::control("updates/upload", Role::Admin).timeout(Duration::from_mins(1));
}

/// The progress of an upload.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ReleaseUploaded {
    /// The number of bytes stored so far.
    pub bytes: u64,
}

/// Verifies a release and starts a rollout. Set either `signature` or `url`.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ApplyUpdate {
    /// The signature of a release that has been uploaded.
    pub signature: Option<String>,
    /// The URL of a release, whose signature is at the same URL with `.minisig` appended.
    pub url: Option<String>,
    /// A node name, node set or group. Defaults to all nodes that have updates enabled.
    pub nodes: Option<String>,
    /// The name of the node that goes first.
    pub canary: Option<String>,
    /// The number of nodes that update at once after the canary. Defaults to a tenth.
    #[schema(minimum = 1, maximum = 65535)]
    pub batch: Option<u16>,
}

impl Call for ApplyUpdate {
    type Response = UpdateStatus;
    const ROUTE: Route =
        Route::control("updates/apply", Role::Admin).timeout(Duration::from_mins(12));
}

/// Stops the rollout. Nodes that have already restarted finish their update.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CancelUpdate {}

impl Call for CancelUpdate {
    type Response = UpdateStatus;
    const ROUTE: Route = Route::control("updates/cancel", Role::Admin);
}

/// Returns the version of each node and the progress of the latest rollout.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct GetUpdateStatus {}

impl Call for GetUpdateStatus {
    type Response = UpdateStatus;
    const ROUTE: Route = Route::query("updates");
}

/// The versions in the cluster.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct UpdateStatus {
    /// The latest rollout.
    pub rollout: Option<RolloutView>,
    /// A newer version that this node's periodic check has found.
    pub available: Option<String>,
    /// The nodes of the rollout in order, and then the other live nodes by name.
    pub nodes: Vec<NodeUpdate>,
}

/// A rollout.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct RolloutView {
    /// Distinguishes rollouts of the same release.
    pub id: u64,
    /// The version that it installs.
    pub version: String,
    /// The architecture of the release.
    pub architecture: String,
    /// Its progress.
    pub state: RolloutState,
    /// The number of nodes that run the version.
    pub done: usize,
    /// The number of nodes in the rollout.
    pub total: usize,
    /// Who started it.
    pub author: String,
    /// When it started, in Unix seconds.
    pub started: Timestamp,
}

/// The progress of a rollout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum RolloutState {
    /// Some nodes have not finished.
    Running,
    /// All nodes have finished, except any that were skipped or have updates disabled.
    Complete,
    /// A node failed, so no further node starts.
    Stopped,
    /// An administrator cancelled it.
    Cancelled,
}

impl RolloutState {
    /// Returns the name that is used in JSON.
    pub const fn name(self) -> &'static str {
        match self {
            RolloutState::Running => "running",
            RolloutState::Complete => "complete",
            RolloutState::Stopped => "stopped",
            RolloutState::Cancelled => "cancelled",
        }
    }
}

/// One node's version and progress.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct NodeUpdate {
    /// The node's name.
    pub node: String,
    /// The version that it runs, or last ran.
    pub version: Option<String>,
    /// Its batch, which is 0 for the canary, or null if it is not in the rollout.
    pub batch: Option<usize>,
    /// Its progress.
    pub state: UpdatePhase,
    /// Whether the node is up.
    pub up: bool,
    /// Why it failed.
    pub reason: Option<String>,
}

/// The progress of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum UpdatePhase {
    /// The node trusts no release key, or has been removed from the cluster.
    Disabled,
    /// It is not in the rollout.
    Idle,
    /// Its turn has not come.
    Waiting,
    /// It is fetching and verifying the release, or restarting.
    Installing,
    /// It runs the release, and rolls back unless that stays healthy.
    Testing,
    /// It runs the release or a newer one.
    Done,
    /// It refused the release or rolled back.
    Failed,
}

impl UpdatePhase {
    /// Returns the name that is used in JSON.
    pub const fn name(self) -> &'static str {
        match self {
            UpdatePhase::Disabled => "disabled",
            UpdatePhase::Idle => "idle",
            UpdatePhase::Waiting => "waiting",
            UpdatePhase::Installing => "installing",
            UpdatePhase::Testing => "testing",
            UpdatePhase::Done => "done",
            UpdatePhase::Failed => "failed",
        }
    }
}
