//! The remote write client.

use super::{series, wire};
use crate::backend::{Error, Writer};
use crate::endpoint::Endpoint;
use async_trait::async_trait;
use peermon_api::archive::LogPage;
use peermon_model::Registry;
use std::collections::BTreeSet;

const HEADERS: &[(&str, &str)] = &[
    ("content-encoding", "snappy"),
    ("x-prometheus-remote-write-version", "0.1.0"),
];

/// Sends samples under the names that `/metrics` uses.
pub struct RemoteWrite {
    /// The receiver.
    pub endpoint: Endpoint,
    /// The built-in metrics.
    pub registry: Registry,
}

#[async_trait]
impl Writer for RemoteWrite {
    async fn write(&self, page: &LogPage) -> Result<(), Error> {
        // Names such as `a.b` and `a_b` collide, and a repeated series fails the whole request.
        let mut seen = BTreeSet::new();
        let converted = page
            .series
            .iter()
            .map(|raw| series::convert(&self.registry, raw));
        let unique = converted.filter(|series| seen.insert(series.labels.clone()));
        let body = wire::encode(&wire::SeriesList {
            series: unique.map(Into::into).collect(),
        });
        self.endpoint.post_protobuf(HEADERS, body).await.map(drop)
    }
}
