//! Registers the HTTP API of each demo node as a service.

use super::cluster::Member;
use crate::Failure;
use peermon_api::ConnectionExt;
use peermon_services::api::RegisterService;

/// The longest time to live.
const TTL_SECONDS: f64 = 86_400.0;

pub(super) fn seed(members: &[Member]) -> Result<(), Failure> {
    for member in members {
        let source = member.trace.unwrap_or("host");
        member.client()?.call(&RegisterService {
            name: "api".into(),
            port: member.http.port(),
            ttl_seconds: Some(TTL_SECONDS),
            labels: [("source".into(), source.into())].into(),
            api_url: Some(format!("http://{}/api/v1/openapi.json", member.http)),
            check: Some("/healthz".into()),
            ..RegisterService::default()
        })?;
    }
    Ok(())
}
