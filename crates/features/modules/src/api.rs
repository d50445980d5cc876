//! The endpoints for modules.

use peermon_api::{Call, Role, Route};
use peermon_model::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;
use utoipa::ToSchema;

/// Signs a module and runs it on a set of nodes. A module with the same name is replaced.
#[derive(Clone, Default, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DeployModule {
    /// Up to 24 lower-case letters, digits and underscores. Metrics are named `module.NAME.*`.
    pub name: String,
    /// The WebAssembly or eBPF file, in base64.
    pub file: String,
    /// A node name, node set or group. Defaults to all nodes.
    pub nodes: Option<String>,
    /// Selectors for the samples that a WebAssembly module reads. Defaults to its manifest's.
    #[serde(default)]
    pub inputs: Vec<String>,
    /// The parameters that differ from the manifest's defaults.
    #[serde(default)]
    pub params: BTreeMap<String, f64>,
}

impl DeployModule {
    /// Returns a request to run `file` on all nodes with its default inputs and parameters.
    pub fn new(name: &str, file: &[u8]) -> DeployModule {
        DeployModule {
            name: name.into(),
            file: data_encoding::BASE64.encode(file),
            ..DeployModule::default()
        }
    }
}

impl Call for DeployModule {
    type Response = ModuleView;
    const ROUTE: Route = Route::control("modules/deploy", Role::Admin);
}

/// Changes a module's parameters or nodes. It keeps its state, and restarts where it is disabled.
#[derive(Clone, Default, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SetModule {
    /// The module's name.
    pub name: String,
    /// A new node name, node set or group.
    pub nodes: Option<String>,
    /// The parameters to change.
    #[serde(default)]
    pub params: BTreeMap<String, f64>,
}

impl Call for SetModule {
    type Response = ModuleView;
    const ROUTE: Route = Route::control("modules/set", Role::Admin);
}

/// Stops a module on all nodes and deletes its file.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveModule {
    /// The module's name.
    pub name: String,
}

impl Call for RemoveModule {
    type Response = ModuleView;
    const ROUTE: Route = Route::control("modules/remove", Role::Admin);
}

/// Lists the modules, and asks the selected nodes for their state.
#[derive(Clone, Default, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ListModules {
    /// Lists only the module with this name.
    pub name: Option<String>,
}

impl Call for ListModules {
    type Response = Vec<ModuleView>;
    const ROUTE: Route = Route::query("modules").timeout(Duration::from_mins(1));
}

/// A deployed module.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ModuleView {
    /// The module's name.
    pub name: String,
    /// The type of code.
    pub kind: ModuleKind,
    /// The description in its manifest.
    pub description: String,
    /// The SHA-256 hash of the file, in hexadecimal.
    pub sha256: String,
    /// The node name, node set or group that it runs on.
    pub nodes: String,
    /// Selectors for the samples that it reads.
    pub inputs: Vec<String>,
    /// The values of all parameters.
    pub params: BTreeMap<String, f64>,
    /// The full names of the metrics in its manifest.
    pub metrics: Vec<String>,
    /// When it was deployed, in Unix seconds.
    pub deployed: Timestamp,
    /// The user or token that deployed it.
    pub deployed_by: String,
    /// Its state on each selected node. Empty in the response to a change.
    pub instances: Vec<ModuleInstance>,
}

/// The type of a module's code.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ModuleKind {
    /// A WebAssembly handler.
    Wasm,
    /// eBPF tracing programs.
    Ebpf,
}

impl fmt::Display for ModuleKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            ModuleKind::Wasm => "wasm",
            ModuleKind::Ebpf => "ebpf",
        })
    }
}

/// A module on one node.
#[derive(Clone, Default, Debug, Serialize, Deserialize, ToSchema)]
pub struct ModuleInstance {
    /// The node's name.
    pub node: String,
    /// The state.
    pub state: ModuleState,
    /// Why it is not running.
    pub reason: Option<String>,
    /// Totals since it started, or null if it has not.
    pub usage: Option<ModuleUsage>,
}

/// The state of a module on one node.
#[derive(
    Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum ModuleState {
    /// It is running with the current parameters.
    Running,
    /// The node has not yet received or applied the latest change.
    #[default]
    Pending,
    /// It failed or exceeded a limit. Any change to the deployment starts it again.
    Disabled,
    /// The node's configuration does not allow this kind of module.
    Refused,
    /// The node is down or did not respond.
    Unreachable,
}

impl fmt::Display for ModuleState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            ModuleState::Running => "running",
            ModuleState::Pending => "pending",
            ModuleState::Disabled => "disabled",
            ModuleState::Refused => "refused",
            ModuleState::Unreachable => "unreachable",
        })
    }
}

/// Totals since a module started.
#[derive(Clone, Copy, Default, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct ModuleUsage {
    /// Samples that it read.
    pub samples_in: u64,
    /// Samples that it published.
    pub samples_out: u64,
    /// Events that it published.
    pub events: u64,
    /// Samples and events that were dropped at a limit.
    pub dropped: u64,
    /// The CPU time of its thread, which excludes eBPF programs.
    pub cpu_seconds: f64,
}
