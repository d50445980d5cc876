//! Reports: details of one node that gossip does not carry, fetched from that node on demand.

use crate::{
    Call, Connection, ConnectionExt, DeviceStats, Error, HealthResponse, Message,
    ProcessesResponse, Route, Status,
};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Returns a report from `node`, or from the local node if `node` is `None`.
///
/// # Errors
///
/// Fails like [`crate::GetNode`], or with [`Error::Unavailable`] if the node is down or
/// cannot be reached over TCP within a few seconds.
pub fn report<T: Report>(daemon: &dyn Connection, node: Option<&str>) -> Result<T, Error> {
    match node {
        Some(node) => daemon.call(&T::remote(node)),
        None => daemon.call(&T::Local::default()),
    }
}

/// A response type that can be requested from any node.
pub trait Report: Message + ToSchema {
    /// Identifies the report between nodes.
    const KIND: ReportKind;
    /// The request for the local node's report.
    type Local: Call<Response = Self> + ToSchema + Default;
    /// The request for any node's report.
    type Remote: Call<Response = Self> + ToSchema;

    /// Returns the request for the node with this name or ID.
    fn remote(node: &str) -> Self::Remote;

    /// Returns the name or ID in a request.
    fn node(request: &Self::Remote) -> &str;
}

/// The kinds of report. Peers exchange the position in this list, so add new kinds at the end.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ReportKind {
    /// The processes and users that use the most resources.
    Processes,
    /// Statistics for each CPU, disk, file system, network interface and GPU.
    Devices,
    /// The results of self-probes and peer probes.
    Health,
    /// The daemon's status.
    Status,
}

/// Declares a report with its two endpoints, `PATH` and `nodes/{node}/PATH`.
macro_rules! declare_report {
    (
        $kind:ident: $response:ty, path = $path:literal;
        $(#[$local_doc:meta])* $local:ident;
        $(#[$remote_doc:meta])* $remote:ident;
    ) => {
        $(#[$local_doc])*
        #[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
        pub struct $local {}

        impl Call for $local {
            type Response = $response;
            const ROUTE: Route = Route::query($path);
        }

        $(#[$remote_doc])*
        #[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
        pub struct $remote {
            /// Node name or ID.
            pub node: String,
        }

        impl Call for $remote {
            type Response = $response;
            const ROUTE: Route = Route::query(concat!("nodes/{node}/", $path));
        }

        impl Report for $response {
            const KIND: ReportKind = ReportKind::$kind;
            type Local = $local;
            type Remote = $remote;

            fn remote(node: &str) -> $remote {
                $remote { node: node.into() }
            }

            fn node(request: &$remote) -> &str {
                &request.node
            }
        }
    };
}

declare_report! {
    Processes: ProcessesResponse, path = "processes";
    /// Lists the processes and users that use the most resources on this host.
    GetProcesses;
    /// Fetches the top processes and users of any node.
    GetNodeProcesses;
}

declare_report! {
    Devices: DeviceStats, path = "devices";
    /// Returns this host's CPU, memory, disk, file system and network statistics.
    GetDevices;
    /// Fetches the device statistics of any node.
    GetNodeDevices;
}

declare_report! {
    Health: HealthResponse, path = "health";
    /// Returns the results of self-probes and peer probes.
    GetHealth;
    /// Fetches the probe results of any node.
    GetNodeHealth;
}

declare_report! {
    Status: Status, path = "status";
    /// Returns the daemon's status, resource usage and counters.
    GetStatus;
    /// Fetches the daemon status of any node.
    GetNodeStatus;
}
