//! The writer that runs an external command.

use crate::backend::{Error, WriteReport, Writer};
use async_trait::async_trait;
use peermon_api::archive::LogPage;
use peermon_model::Float;
use serde_json::json;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(30);

/// A program and its arguments, run for each page with JSON Lines on standard input. Exit status 0
/// acknowledges the page.
#[derive(Debug)]
pub struct Command(pub Vec<String>);

#[async_trait]
impl Writer for Command {
    async fn write(&self, page: &LogPage) -> Result<WriteReport, Error> {
        let samples = page.series.iter().flat_map(|series| {
            series.points.iter().map(|(time, value)| {
                json!({
                    "type": "sample", "node": series.key.target, "metric": series.key.metric,
                    "labels": series.key.labels, "time": time, "value": Float(*value),
                })
            })
        });
        let events = page.events.iter().map(|event| {
            let mut line = json!(event);
            line["type"] = "event".into();
            line
        });
        let input: String = samples
            .chain(events)
            .map(|line| line.to_string() + "\n")
            .collect();

        let output = peermon_outbound::command::run(&self.0, &[], input.as_bytes(), TIMEOUT).await;
        output
            .map(|_| WriteReport::default())
            .map_err(|error| Error::Unavailable(error.to_string()))
    }
}
