//! Why a receiver cannot be used, and why an attempt to reach it failed.

use peermon_alert::routing::RoutingError;
use peermon_alert::template::TemplateError;
use peermon_alert::{NameError, SEND_TIMEOUT, SendOutcome};
use peermon_outbound::{command, config, describe, http, secret};
use peermon_runtime::panic::Panicked;
use reqwest::StatusCode;
use std::time::Duration;

/// A mistake in the settings of a receiver. The message names the problem and the next step.
#[derive(Debug, thiserror::Error)]
pub enum ReceiverError {
    /// A value is missing, cannot work, or contradicts another.
    #[error("{0}")]
    Invalid(&'static str),
    /// The receiver's name is invalid.
    #[error(transparent)]
    Name(#[from] NameError),
    /// The URL is malformed, or has neither this scheme nor its form with TLS.
    #[error("expected a URL that starts with {0}:// or {0}s://")]
    Url(&'static str),
    /// The base of the links in messages is invalid.
    #[error("`link`: {0}")]
    Link(Box<ReceiverError>),
    /// This text is not a list of mail addresses.
    #[error("{0:.100?} is not a mail address")]
    Address(String),
    /// The option at this path is unknown, or has the wrong type.
    #[error("invalid option {0}: {1}")]
    Option(serde_path_to_error::Path, serde_json::Error),
    /// The template in this field is invalid.
    #[error("{0}: {1}")]
    Template(String, TemplateError),
    /// The site's replacement for a default template is invalid.
    #[error(transparent)]
    DefaultTemplate(TemplateError),
    /// `http_config` is invalid.
    #[error(transparent)]
    Http(#[from] config::Error),
    /// The grouping is invalid.
    #[error(transparent)]
    Routing(#[from] RoutingError),
    /// The matchers of this label exclude each other.
    #[error(
        "an alert must match all matchers, and no value of {0} does; for either of two values, \
         write {0}=~\"a|b\""
    )]
    Contradiction(String),
    /// `nodes` is malformed, or selects no node.
    #[error(transparent)]
    Nodes(peermon_api::Error),
    /// It uses this local command or secret, and has no `nodes`.
    #[error("say which nodes have {0} with --nodes SET or --nodes @all")]
    MissingNodes(String),
    /// Only this node can reach it, and `nodes` excludes that node.
    #[error(
        "its address is local to {0}, which may not send; add that node to --nodes, or run this \
         on the machine that has the receiver"
    )]
    ExcludedHome(String),
}

/// A failed attempt. Log only its `Display` form: a cause can hold a server's reply, which can
/// repeat a credential.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(transparent)]
    Receiver(#[from] ReceiverError),
    #[error("{node} does not allow {name}; add it under [alerts.{table}] in its configuration")]
    NotAllowed {
        node: String,
        name: String,
        table: &'static str,
    },
    #[error(transparent)]
    Secret(#[from] secret::Error),
    #[error(transparent)]
    Command(#[from] command::Error),
    #[error(transparent)]
    Connect(#[from] config::Error),
    #[error(transparent)]
    Request(#[from] http::Error),
    #[error("the server returned {0}")]
    Status(StatusCode),
    #[error("the server returned {status}; waiting {} s as it asks", .delay.as_secs())]
    RetryAfter { status: StatusCode, delay: Duration },
    /// The service has reported an error in the body of its reply.
    #[error("the server returned {status}, with {}", describe_code(.code.as_deref()))]
    Complaint {
        status: StatusCode,
        code: Option<String>,
        outcome: Option<SendOutcome>,
    },
    /// A proxy has not passed a probe on.
    #[error("the server returned {0}")]
    Proxy(StatusCode),
    #[error("{0:?} is not the name of a mail header")]
    MailHeader(String),
    #[error("{}", describe(.0))]
    Mail(#[from] lettre::error::Error),
    #[error("{}", describe(.0))]
    MailTransport(#[from] lettre::transport::smtp::Error),
    /// The session with a mail server failed. Only the part of the cause that viewers may see is kept.
    #[error("{redacted}")]
    MailSession {
        redacted: String,
        may_have_arrived: bool,
    },
    /// Describes the refusal of each recipient.
    #[error("{}", .0.join("; "))]
    AllRefused(Vec<String>),
    /// PagerDuty has not confirmed a step that comes before the event about the alerts.
    #[error("cannot replace the open incident: {0}")]
    Replacement(Box<Error>),
    #[error("no response within {:?}", SEND_TIMEOUT)]
    Timeout,
    #[error("the delivery {0}")]
    Panicked(Panicked),
}

impl Error {
    /// Returns what the failure means for the next attempt.
    pub(crate) fn outcome(&self) -> SendOutcome {
        match self {
            // The labels of one alert can make an address invalid.
            Error::Receiver(ReceiverError::Address(_)) => SendOutcome::Refused,
            Error::Connect(error) if is_unreachable(error) => SendOutcome::Unreachable,
            Error::Request(http::Error::Unreachable(_)) => SendOutcome::Unreachable,
            Error::Complaint {
                outcome: Some(outcome),
                ..
            } => *outcome,
            Error::Complaint { status, .. } if status.is_success() => SendOutcome::Failed,
            Error::Status(status) | Error::Complaint { status, .. } => outcome_of_status(*status),
            // The receiver certainly has not heard of the new alerts.
            Error::Replacement(cause) => match cause.outcome() {
                SendOutcome::Unconfirmed => SendOutcome::Failed,
                outcome => outcome,
            },
            Error::RetryAfter { delay, .. } => SendOutcome::TryLater(Some(*delay)),
            Error::Command(command::Error::Status(..)) | Error::AllRefused(_) => {
                SendOutcome::Failed
            }
            Error::MailSession {
                may_have_arrived, ..
            } if *may_have_arrived => SendOutcome::Unconfirmed,
            // These have nothing to do with the message.
            Error::Receiver(_)
            | Error::NotAllowed { .. }
            | Error::Secret(_)
            | Error::Command(command::Error::Start(..))
            | Error::Connect(_)
            | Error::Proxy(_)
            | Error::MailHeader(_)
            | Error::Mail(_)
            | Error::MailTransport(_)
            | Error::MailSession { .. } => SendOutcome::TryLater(None),
            Error::Command(_) | Error::Request(_) | Error::Timeout | Error::Panicked(_) => {
                SendOutcome::Unconfirmed
            }
        }
    }
}

fn describe_code(code: Option<&str>) -> String {
    code.map_or("an error in the body".into(), |code| {
        format!("the error {code}")
    })
}

fn is_unreachable(error: &config::Error) -> bool {
    match error {
        config::Error::OAuth2(cause) => is_unreachable(cause),
        _ => matches!(error, config::Error::Request(http::Error::Unreachable(_))),
    }
}

pub(crate) fn outcome_of_status(status: StatusCode) -> SendOutcome {
    match status {
        StatusCode::PAYLOAD_TOO_LARGE => SendOutcome::TooLarge,
        StatusCode::BAD_REQUEST | StatusCode::UNPROCESSABLE_ENTITY => SendOutcome::Refused,
        // A firewall for web applications answers 403 to a body that it dislikes.
        StatusCode::INTERNAL_SERVER_ERROR | StatusCode::FORBIDDEN | StatusCode::NOT_ACCEPTABLE => {
            SendOutcome::Failed
        }
        // The proxy has passed the message on.
        StatusCode::GATEWAY_TIMEOUT => SendOutcome::Unconfirmed,
        _ => SendOutcome::TryLater(None),
    }
}
