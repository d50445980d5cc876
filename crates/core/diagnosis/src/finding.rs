//! The result of one rule.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A cause, its evidence and a fix.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = PathFinding)]
pub struct Finding {
    /// The rule, such as `receive_buffer`.
    pub rule: String,
    /// How much it matters.
    pub severity: Severity,
    /// Where the cause probably is.
    pub domain: Domain,
    /// The affected direction, if there is one.
    pub direction: Option<Direction>,
    /// The cause in one sentence.
    pub summary: String,
    /// The measurements that support it.
    pub evidence: Vec<String>,
    /// What to do.
    pub advice: String,
    /// The shell command in the advice, to run as root on that host.
    pub command: Option<String>,
    /// The configured contact for the domain.
    pub contact: Option<String>,
}

/// How much a finding matters: `info` describes a working path, and `critical` an unusable one.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema, Copy, Eq, PartialOrd, Ord)]
#[serde(rename_all = "snake_case")]
#[schema(as = PathSeverity)]
pub enum Severity {
    /// Not a fault.
    Info,
    /// Performance suffers.
    Warning,
    /// Some traffic does not arrive at all.
    Critical,
}

/// The part of a path that is responsible for a finding.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema, Copy, Eq)]
#[serde(rename_all = "snake_case")]
#[schema(as = PathDomain)]
pub enum Domain {
    /// The first host.
    HostA,
    /// Anything between the hosts.
    Network,
    /// The second host.
    HostB,
}

/// A direction of a path: `forward` is from A to B.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema, Copy, Eq)]
#[serde(rename_all = "snake_case")]
#[schema(as = PathDirection)]
pub enum Direction {
    /// From A to B.
    Forward,
    /// From B to A.
    Reverse,
}

impl Severity {
    /// Returns the name used in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Severity::Info => "info",
            Severity::Warning => "warning",
            Severity::Critical => "critical",
        }
    }

    pub(crate) fn warning_if(condition: bool) -> Severity {
        if condition {
            Severity::Warning
        } else {
            Severity::Info
        }
    }
}

impl Direction {
    /// Returns the name used in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Direction::Forward => "forward",
            Direction::Reverse => "reverse",
        }
    }
}

impl Finding {
    pub(crate) fn severity(self, severity: Severity) -> Finding {
        Finding { severity, ..self }
    }

    pub(crate) fn undirected(self) -> Finding {
        Finding {
            direction: None,
            ..self
        }
    }

    pub(crate) fn evidence(mut self, text: impl Into<String>) -> Finding {
        self.evidence.push(text.into());
        self
    }

    pub(crate) fn advice(self, text: impl Into<String>) -> Finding {
        Finding {
            advice: text.into(),
            ..self
        }
    }

    /// Appends a command for `host` to the advice.
    pub(crate) fn command(self, host: &str, command: String) -> Finding {
        let advice = format!("{} On {host}, run: {command}", self.advice);
        Finding {
            advice: advice.trim().into(),
            command: Some(command),
            ..self
        }
    }
}
