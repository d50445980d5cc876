//! The checks of `peermon status --doctor`.

use crate::{Call, Role, Route};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use utoipa::ToSchema;

/// Checks a node's installation and network settings.
#[derive(Clone, Default, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RunDoctor {
    /// The node. Defaults to this one.
    pub node: Option<String>,
    /// The longest round trip to size TCP buffers for. Defaults to a LAN.
    pub rtt_seconds: Option<f64>,
}

impl Call for RunDoctor {
    type Response = DoctorReport;
    const ROUTE: Route = Route::query("doctor")
        .role(Role::User)
        .timeout(Duration::from_secs(40));
}

/// The checks of one node.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct DoctorReport {
    /// The node's name.
    pub node: String,
    /// The results.
    pub checks: Vec<Check>,
}

/// The result of one check.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = DoctorCheck)]
pub struct Check {
    /// What was checked.
    pub name: String,
    /// Whether it passed.
    pub ok: bool,
    /// What was found.
    pub detail: String,
    /// A command or instruction, if it did not pass.
    pub fix: Option<String>,
}

impl Check {
    /// Creates a result. `fix` is kept only if the check failed.
    pub fn new(name: &str, ok: bool, detail: impl Into<String>, fix: impl Into<String>) -> Check {
        Check {
            name: name.into(),
            ok,
            detail: detail.into(),
            fix: (!ok).then(|| fix.into()),
        }
    }
}

/// Asks a node for the checks that need the ports and measurements of path tests.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CheckNetwork {
    /// The longest round trip to size TCP buffers for.
    pub rtt_seconds: f64,
}

impl Call for CheckNetwork {
    type Response = NetworkChecks;
    const ROUTE: Route = Route::peer("doctor/network").timeout(Duration::from_secs(15));
}

/// The results of [`CheckNetwork`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NetworkChecks {
    /// The connections to and from a few peers.
    pub peers: Vec<Check>,
    /// The host's clock and network settings.
    pub host: Vec<Check>,
}
