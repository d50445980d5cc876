//! The remote write client.

use super::names::SentNames;
use super::wire;
use crate::backend::{Error, WriteReport, Writer};
use crate::endpoint::Endpoint;
use crate::split;
use async_trait::async_trait;
use peermon_api::archive::LogPage;
use peermon_model::Escaping;
use std::time::Instant;
use tokio::sync::Mutex;

const HEADERS: &[(&str, &str)] = &[
    ("content-encoding", "snappy"),
    ("x-prometheus-remote-write-version", "0.1.0"),
];

/// Sends samples to a receiver of remote write 1.0.
pub struct RemoteWrite {
    endpoint: Endpoint,
    escaping: Escaping,
    names: Mutex<SentNames>,
}

impl RemoteWrite {
    /// Creates a writer that applies `escaping` to the names of metrics and labels.
    pub fn new(endpoint: Endpoint, escaping: Escaping) -> RemoteWrite {
        RemoteWrite {
            endpoint,
            escaping,
            names: Mutex::default(),
        }
    }
}

#[async_trait]
impl Writer for RemoteWrite {
    async fn write(&self, page: &LogPage) -> Result<WriteReport, Error> {
        let mut names = self.names.lock().await;
        let (keys, collisions) = names.escape(self.escaping, &page.series, Instant::now());

        let convert =
            |index: usize| wire::TimeSeries::new(&keys[index], &page.series[index].points);
        let post = |part: Vec<usize>| async move {
            let body = wire::encode(&wire::SeriesList {
                series: part.into_iter().map(convert).collect(),
            });
            self.endpoint.post_protobuf(HEADERS, body).await?;
            Ok(None)
        };
        Ok(WriteReport {
            rejection: split::send(&page.series, post).await?,
            collisions,
        })
    }
}
