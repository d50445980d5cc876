//! Reports: details of one node that gossip does not carry, fetched from that node on demand.

use crate::{DeviceStats, Error, HealthResponse, ProcessesResponse, Service, Status};
use serde::de::DeserializeOwned;
use std::pin::Pin;

/// Returns a report from `node`, or from the local node if `node` is `None`.
///
/// # Errors
///
/// See [`Service::node_report`].
pub fn report<T: Report>(service: &dyn Service, node: Option<&str>) -> Result<T, Error> {
    let Some(node) = node else {
        return T::local(service);
    };
    serde_json::from_slice(&service.node_report(node, T::KIND)?).map_err(|error| {
        Error::Unavailable(format!(
            "invalid response from {node}: {error}; check that it runs the same version of peermon"
        ))
    })
}

/// A response type that can be requested from any node.
pub trait Report: DeserializeOwned {
    /// Identifies the report in requests.
    const KIND: ReportKind;

    /// Returns the report of the local node.
    fn local(service: &dyn Service) -> Result<Self, Error>;
}

/// A pending report, encoded as JSON.
pub type ReportFuture = Pin<Box<dyn Future<Output = Result<Vec<u8>, Error>> + Send>>;

/// Declares each report as `Variant: ResponseType = service_method`.
macro_rules! reports {
    ($($kind:ident: $response:ident = $method:ident,)*) => {
        /// The kinds of [`Report`]. A peer can request nothing else.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum ReportKind {
            $(#[doc = concat!("See [`", stringify!($response), "`].")] $kind,)*
        }

        impl ReportKind {
            /// All kinds.
            pub const ALL: &[ReportKind] = &[$(Self::$kind),*];

            /// Returns the name used in URLs.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$kind => stringify!($method),)*
                }
            }

            /// Returns the local node's report of this kind as JSON.
            pub fn local_json(self, service: &dyn Service) -> Result<Vec<u8>, Error> {
                let json = match self {
                    $(Self::$kind => serde_json::to_vec(&service.$method()?),)*
                };
                Ok(json.expect("API types serialise to JSON"))
            }
        }

        $(impl Report for $response {
            const KIND: ReportKind = ReportKind::$kind;

            fn local(service: &dyn Service) -> Result<Self, Error> {
                service.$method()
            }
        })*
    };
}

reports! {
    Processes: ProcessesResponse = processes,
    Devices: DeviceStats = devices,
    Health: HealthResponse = health,
    Status: Status = status,
}
