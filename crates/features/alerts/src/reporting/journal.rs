//! Gives a sender the last log lines of a failed unit, if this node's configuration allows it.
//!
//! The lines go only into messages. They are neither stored nor listed with the alert, which every user can read.

use crate::configuration::config;
use peermon_api::{Call, Error, Route};
use peermon_model::{NodeId, Selector};
use peermon_outbound::command;
use peermon_runtime::Context;
use serde::{Deserialize, Serialize};
use std::time::Duration;

const LINES: usize = 10;
const LINE_CHARACTERS_MAX: usize = 200;
const TIMEOUT: Duration = Duration::from_secs(4);

/// Returns the lines, or nothing if they are not allowed.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReadJournal {
    pub(crate) unit: String,
}

impl Call for ReadJournal {
    type Response = String;
    const ROUTE: Route = Route::peer("alerts/peer/journal").costly();
}

pub(crate) async fn serve(
    cx: Context,
    _: NodeId,
    ReadJournal { unit }: ReadJournal,
) -> Result<String, Error> {
    if !config::sends_journal(&cx) || !has_failed(&cx, &unit) {
        return Ok(String::new());
    }
    let argv = [
        "journalctl".into(),
        "--quiet".into(),
        "--output=cat".into(),
        format!("--lines={LINES}"),
        format!("--unit={unit}"),
    ];
    let output = command::run(&argv, &[], &[], TIMEOUT).await;
    let output = output.map_err(|error| Error::Unavailable(format!("journalctl: {error}")))?;
    let text = String::from_utf8_lossy(&output);
    let lines = Vec::from_iter(text.lines().map(|line| {
        let printable = line.chars().map(|c| if c.is_control() { ' ' } else { c });
        String::from_iter(printable.take(LINE_CHARACTERS_MAX))
    }));
    Ok(lines[lines.len().saturating_sub(LINES)..].join("\n"))
}

/// Only the host's own series count. `journalctl` would take any other name as a pattern.
fn has_failed(cx: &Context, unit: &str) -> bool {
    let states = cx.bus.select(&[Selector::named("node_systemd_unit_state")]);
    states.iter().any(|point| {
        let label = |name| point.series.key.labels.get(name);
        point.series.is_from_host()
            && point.value == 1.0
            && label("state") == Some("failed")
            && label("name") == Some(unit)
    })
}
