//! The failures of the operations that several kinds of source share.
//!
//! Each converts to the `String` that a failed poll shows to the user.

use peermon_outbound::{command, http};

/// The reason why a command gave no result.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CommandError {
    #[error("the command is empty")]
    Empty,
    /// The node's configuration does not list the command. The text says how to add it.
    #[error("{0}")]
    NotAllowed(String),
    #[error(transparent)]
    Run(#[from] command::Error),
    /// The error is that of ssh, not of the remote command.
    #[error("ssh to {destination} failed: {stderr}")]
    Ssh { destination: String, stderr: String },
}

impl CommandError {
    /// Returns the start of the standard error of a command that exited with a failure.
    pub(crate) fn stderr(&self) -> Option<&str> {
        match self {
            CommandError::Run(command::Error::Status(_, stderr)) => Some(stderr),
            _ => None,
        }
    }
}

impl From<CommandError> for String {
    fn from(error: CommandError) -> String {
        error.to_string()
    }
}

/// The reason why an HTTP request gave no final response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RequestError {
    /// Nothing was sent, for example because a secret or certificate cannot be read.
    #[error("{0}")]
    Prepare(String),
    #[error(transparent)]
    Config(#[from] peermon_outbound::config::Error),
    #[error(transparent)]
    Send(http::Error),
    #[error("{0} (through proxy_url)")]
    SendThroughProxy(#[source] http::Error),
    #[error("the server redirects to an invalid URL")]
    RedirectInvalid,
    #[error("the server redirects to a URL without TLS; check the target")]
    RedirectWithoutTls,
    #[error(
        "the server redirects to another host, {0:.80}; use that in the target, or list it in \
         `redirect_hosts` unless it is a loopback address"
    )]
    RedirectToOtherHost(String),
    #[error("the server redirects more than {0} times; check the URL")]
    TooManyRedirects(usize),
}

impl From<RequestError> for String {
    fn from(error: RequestError) -> String {
        error.to_string()
    }
}
