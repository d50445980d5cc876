//! Everything that was observed in a run. Times are in seconds since the start of the scenario.

use crate::api::{Answer, Labels};
use crate::span::Span;
use serde::{Deserialize, Serialize};

/// The observations of one run, from which [`crate::judge`] finds the differences.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Record {
    /// Whether the subject was a second Prometheus and Alertmanager.
    pub is_control: bool,
    /// The Unix time of the start, in milliseconds.
    pub epoch: i64,
    /// When each fault of the scenario was in force, or `None` if the subject did not have it.
    pub faults: Vec<Option<Span>>,
    /// Periods in which this machine was too busy for the harness or Prometheus to keep time.
    pub stalls: Vec<Span>,
    /// The subject's scrapes, oldest first.
    pub scrapes: Vec<Scrape>,
    /// The queries that each node answered.
    pub rounds: Vec<Round>,
    /// The alerts that each node listed.
    pub listings: Vec<Listing>,
    /// What the receivers accepted from the subject, oldest first.
    pub messages: Vec<Message>,
    /// What Prometheus and Alertmanager did.
    pub oracle: Oracle,
}

/// The observations of the undisturbed Prometheus and Alertmanager.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Oracle {
    /// Every sample of the scenario's metrics.
    pub samples: Answer,
    /// The firing alerts at each second, as the series `ALERTS`.
    pub alerts: Answer,
    /// For each alerting rule, the operand of its comparison at each second.
    pub operands: Vec<Answer>,
    /// What the receivers got, oldest first.
    pub messages: Vec<Message>,
}

/// A request to a target.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Scrape {
    /// When it arrived.
    pub time: f64,
    /// The target.
    pub job: String,
    /// The number of the host that sent it, which for peermon is that of the node.
    pub poller: usize,
}

/// One node's answers to all queries of the scenario.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Round {
    /// The node.
    pub node: usize,
    /// The latest time at which the queries were evaluated.
    pub time: f64,
    /// When the node was asked.
    pub asked: Span,
    /// The samples of the scenario's metrics that the node found, before and after the queries.
    pub samples: Vec<Answer>,
    /// The answers.
    pub replies: Vec<Reply>,
}

/// Two answers to the same request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Reply {
    /// The index of the query in the scenario.
    pub query: usize,
    /// Whether it was a range query.
    pub is_range: bool,
    /// The node's answer.
    pub actual: Answer,
    /// Prometheus's answer.
    pub expected: Answer,
}

/// The alerts that one node listed as firing.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Listing {
    /// The node.
    pub node: usize,
    /// When it was asked.
    pub asked: Span,
    /// Their labels.
    pub firing: Vec<Labels>,
    /// The reasons why the list may be incomplete.
    pub warnings: Vec<String>,
}

/// One alert in a webhook request that was accepted.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Message {
    /// When it arrived.
    pub time: f64,
    /// The name of the receiver.
    pub receiver: String,
    /// The number of the host that sent it.
    pub sender: usize,
    /// The labels of the alert.
    pub labels: Labels,
    /// Whether it was firing, rather than resolved.
    pub is_firing: bool,
}

impl Record {
    /// Converts a Unix time in milliseconds to a time of the scenario.
    pub fn time_of(&self, milliseconds: i64) -> f64 {
        (milliseconds - self.epoch) as f64 / 1000.0
    }
}
