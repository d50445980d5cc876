//! What the body of a service's reply says about a message.

use peermon_alert::SendOutcome;
use reqwest::StatusCode;
use serde_json::Value;

/// The longest error code that is shown.
const CODE_BYTES_MAX: usize = 40;

/// Finds the error in a reply, by the rules of one service.
pub(crate) type FindComplaint = fn(&Reply) -> Option<Complaint>;

pub(crate) struct Reply {
    pub(crate) status: StatusCode,
    /// The start of the body, without white space around it.
    pub(crate) text: String,
    /// The body, or null if it is not JSON.
    pub(crate) json: Value,
}

/// An error that a service reports in the body. The message has not been delivered, whatever the status.
#[derive(Default)]
pub(crate) struct Complaint {
    /// A short name of the error. Viewers see it, so it is never free text from the server.
    pub(crate) code: Option<String>,
    /// What it means for the next attempt, if the status does not tell.
    pub(crate) outcome: Option<SendOutcome>,
}

impl Reply {
    pub(crate) fn new(status: StatusCode, body: &[u8]) -> Reply {
        Reply {
            status,
            text: String::from_utf8_lossy(body).trim().into(),
            json: serde_json::from_slice(body).unwrap_or_default(),
        }
    }
}

impl Complaint {
    pub(crate) fn new(code: impl Into<String>, outcome: Option<SendOutcome>) -> Complaint {
        Complaint {
            code: Some(code.into()),
            outcome,
        }
    }
}

/// Returns `text` if it has the form of an error code such as `not_in_channel`: short lower-case words, joined by
/// underscores. Tokens and keys have digits, capitals or hyphens, or are one word.
pub(crate) fn error_code(text: &str) -> Option<String> {
    let is_word = |word: &str| {
        (1..=12).contains(&word.len()) && word.bytes().all(|byte| byte.is_ascii_lowercase())
    };
    let is_code =
        text.len() <= CODE_BYTES_MAX && text.contains('_') && text.split('_').all(is_word);
    is_code.then(|| text.into())
}
