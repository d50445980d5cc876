//! What a bug report needs, without secrets. `peermon status --bundle` puts it in an archive.

use crate::{Call, Role, Route};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use utoipa::ToSchema;

const TIMEOUT: Duration = Duration::from_secs(45);

/// Returns the cluster as this node sees it, without secrets: nodes, settings, alerts and sources.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct GetClusterDiagnostics {}

impl Call for GetClusterDiagnostics {
    type Response = Diagnostics;
    const ROUTE: Route = Route::query("diagnostics")
        .role(Role::Admin)
        .timeout(TIMEOUT);
}

/// Returns a node's status, configuration, table, recent events and log, without secrets.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct GetNodeDiagnostics {
    /// Node name or ID.
    pub node: String,
}

impl Call for GetNodeDiagnostics {
    type Response = Diagnostics;
    const ROUTE: Route = Route::query("nodes/{node}/diagnostics")
        .role(Role::Admin)
        .timeout(TIMEOUT);
}

/// Material for a bug report. The parts are meant for people, and can change between versions.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Diagnostics {
    /// The parts by name, such as `status`. Each is a text or a JSON document.
    pub parts: BTreeMap<String, serde_json::Value>,
    /// Why each of the other parts could not be collected.
    pub missing: BTreeMap<String, String>,
}
