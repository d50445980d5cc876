//! Everything that a runner has observed.

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The labels of a series or an alert. The name of a metric is `__name__`.
pub type Labels = BTreeMap<String, String>;
/// Values by time in milliseconds.
pub type Points = BTreeMap<i64, f64>;

/// The observations of one run.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Record {
    /// The Unix time of the start in milliseconds, which is a multiple of the scenario's interval.
    pub epoch: i64,
    /// Whether peermon's default rules were in force.
    pub has_default_rules: bool,
    /// The rounds of queries, without those whose node was stopped meanwhile.
    pub rounds: Vec<Round>,
    /// The lists of alerts, likewise.
    pub listings: Vec<Listing>,
    /// What the receivers have accepted, oldest first.
    pub notifications: Vec<Notification>,
    /// The scrapes that reached each target, oldest first. The key is `/JOB/NUMBER`.
    pub polls: BTreeMap<String, Vec<Poll>>,
    /// The time and the text of each panic, and of each step that failed.
    pub errors: Vec<(u32, String)>,
}

/// A scrape, as its target saw it.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Poll {
    /// The second in which it arrived.
    pub time: u32,
    /// The node that sent it.
    pub node: usize,
}

impl Record {
    /// Notes that `node` has scraped `path` in the second `time`.
    pub fn add_poll(&mut self, path: &str, node: usize, time: u32) {
        self.polls
            .entry(path.into())
            .or_default()
            .push(Poll { time, node });
    }

    pub(crate) fn polls_of(&self, job: &crate::Job, target: usize) -> &[Poll] {
        let polls = self.polls.get(&format!("/{}/{target}", job.name));
        polls.map_or(&[], Vec::as_slice)
    }
}

/// The response to a query.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Answer {
    /// The result, with Unix times. A scalar is a series without labels.
    pub series: BTreeMap<Labels, Points>,
    /// The warnings.
    pub warnings: Vec<String>,
    /// The notes that are not warnings, such as that a result is approximate.
    pub infos: Vec<String>,
    /// The reason why the server refused or failed the query.
    pub error: Option<String>,
}

/// One node's answers to the [questions](crate::Scenario::questions).
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Round {
    /// The node.
    pub node: usize,
    /// The time of the step.
    pub time: u32,
    /// The second in which the last answer arrived.
    pub finished: u32,
    /// One answer for each question.
    pub answers: Vec<Answer>,
}

/// The alerts that one node listed as firing.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Listing {
    /// The node.
    pub node: usize,
    /// The second in which the list arrived.
    pub time: u32,
    /// Their labels.
    pub firing: Vec<Labels>,
    /// Whether the node said that the list may be incomplete.
    pub is_partial: bool,
}

/// A webhook request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Notification {
    /// The second in which it arrived.
    pub time: u32,
    /// The name of the receiver.
    pub receiver: String,
    /// The node that sent it.
    pub sender: usize,
    /// Its alerts.
    pub alerts: Vec<NotifiedAlert>,
}

/// One alert in a webhook request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NotifiedAlert {
    /// Its labels.
    pub labels: Labels,
    /// Its annotations.
    pub annotations: Labels,
    /// Whether it was firing, rather than resolved.
    pub is_firing: bool,
    /// Its `startsAt`, in Unix seconds.
    pub starts_at: i64,
}

impl NotifiedAlert {
    /// Returns the alerts in the body of a webhook request.
    ///
    /// # Errors
    ///
    /// Fails if it is not in Alertmanager's format.
    pub fn parse_all(body: &[u8]) -> Result<Vec<NotifiedAlert>> {
        let payload: serde_json::Value = serde_json::from_slice(body)?;
        let mut alerts = Vec::new();
        for alert in payload["alerts"].as_array().context("no alerts")? {
            let starts_at = alert["startsAt"].as_str().context("no startsAt")?;
            alerts.push(NotifiedAlert {
                labels: Labels::deserialize(&alert["labels"])?,
                annotations: Labels::deserialize(&alert["annotations"])?,
                is_firing: alert["status"] == "firing",
                starts_at: starts_at.parse::<jiff::Timestamp>()?.as_second(),
            });
        }
        Ok(alerts)
    }
}

/// Formats labels as a selector.
pub fn format_labels(labels: &Labels) -> String {
    let pairs = labels.iter().map(|(name, text)| format!("{name}={text:?}"));
    format!("{{{}}}", pairs.collect::<Vec<_>>().join(", "))
}
