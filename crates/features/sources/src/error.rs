//! The errors of sources. Each message includes its cause, because users see it as one line.

use peermon_model::InvalidKey;
use peermon_outbound::{command, config, http};
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

/// A cause that no caller inspects.
type Cause = Box<dyn std::error::Error + Send + Sync>;

/// Why a definition gives no source. Trying again does not help.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DefinitionError {
    /// It breaks a rule, which the text states.
    #[error("{0}")]
    Invalid(String),
    /// The named part of it was rejected.
    #[error("{0}: {1}")]
    Part(String, #[source] Cause),
    #[error(transparent)]
    Http(#[from] config::Error),
    #[error(transparent)]
    Target(#[from] TargetRefusal),
    #[error(transparent)]
    Other(Cause),
}

impl DefinitionError {
    pub(crate) fn part(name: impl Into<String>, cause: impl Into<Cause>) -> Self {
        Self::Part(name.into(), cause.into())
    }

    pub(crate) fn other(cause: impl Into<Cause>) -> Self {
        Self::Other(cause.into())
    }
}

impl From<DefinitionError> for peermon_api::Error {
    fn from(error: DefinitionError) -> Self {
        Self::BadRequest(error.to_string())
    }
}

/// Why each poll of a target fails without a request.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub(crate) enum TargetRefusal {
    #[error("the job has more targets than its target_limit of {0}")]
    TargetLimit(usize),
    #[error("the discovery asks to send the job's credentials without TLS")]
    WithoutTls,
    #[error(
        "the job's credentials may not go to {0:.80}, because someone who is not an \
         administrator can have listed it; add it to credential_hosts"
    )]
    UnlistedHost(Box<str>),
    #[error("its address is local to {0}, which is down or may not poll this scrape job")]
    LocalTo(Box<str>),
    #[error(
        "it has a __unix_socket__, which peermon cannot scrape; let the exporter listen on a port"
    )]
    UnixSocket,
}

/// Why a poll, a listener or a discovery failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RunError {
    /// This node or the job does not permit it. The text says how to change that.
    #[error("{0}")]
    NotAllowed(String),
    /// The input is malformed, or is not what the source expects.
    #[error("{0}")]
    Input(String),
    /// A limit on size or number was reached.
    #[error("{0}")]
    Limit(String),
    /// The work was given up before it had a result.
    #[error("{0}")]
    Stopped(&'static str),
    #[error("timed out after {0:?}; check the target or raise `timeout`")]
    Timeout(Duration),
    #[error("cannot listen on {0}: {1}")]
    Listen(SocketAddr, #[source] io::Error),
    #[error("cannot read {0}: {1}")]
    File(PathBuf, #[source] peermon_localfile::Error),
    #[error("invalid gzip: {0}")]
    Gzip(#[source] io::Error),
    #[error("invalid JSON: {0}")]
    Json(#[from] serde_json::Error),
    #[error(transparent)]
    Command(#[from] command::Error),
    /// The error is that of ssh, not of the remote command.
    #[error("ssh to {destination} failed: {stderr}")]
    Ssh { destination: String, stderr: String },
    /// One of the several programs that a source runs gave no result.
    #[error("{0}: {1}")]
    Program(String, #[source] Box<RunError>),
    #[error(transparent)]
    Http(#[from] http::Error),
    #[error("{0} (through proxy_url)")]
    Proxy(#[source] http::Error),
    #[error(transparent)]
    HttpConfig(#[from] config::Error),
    #[error(transparent)]
    Redirect(#[from] RedirectError),
    #[error(transparent)]
    Sample(#[from] Refusal),
    #[error(transparent)]
    Definition(#[from] DefinitionError),
    /// The step or place that failed, and why.
    #[error("{0}: {1}")]
    Context(String, #[source] Cause),
    /// An error, and what the user can do about it.
    #[error("{0}; {1}")]
    Hint(#[source] Box<RunError>, &'static str),
    /// An error without its causes, which could reveal a credential.
    #[error("{0}")]
    Redacted(String),
    /// The same, for an error that a broken network of this node could have caused.
    #[error("{0}")]
    NoAnswer(String),
    #[error(transparent)]
    Other(Cause),
}

impl RunError {
    /// Returns whether it may mean that the target was not reached. The errors of libraries count as such.
    pub(crate) fn may_be_no_answer(&self) -> bool {
        use http::Error::{Connection, Unreachable};
        match self {
            Self::Http(error) | Self::Proxy(error) => {
                matches!(error, Unreachable(_) | Connection(_))
            }
            Self::Program(_, error) | Self::Hint(error, _) => error.may_be_no_answer(),
            Self::Timeout(_) | Self::NoAnswer(_) | Self::Ssh { .. } => true,
            Self::Context(..) | Self::Other(_) | Self::HttpConfig(_) => true,
            _ => false,
        }
    }

    /// Returns whether a limit has cut the input short.
    pub(crate) fn is_limit(&self) -> bool {
        match self {
            Self::Limit(_) | Self::Command(command::Error::TooLarge) => true,
            Self::Program(_, error) | Self::Hint(error, _) => error.is_limit(),
            Self::Context(_, cause) => cause.downcast_ref().is_some_and(Self::is_limit),
            _ => false,
        }
    }

    pub(crate) fn context(what: impl Into<String>, cause: impl Into<Cause>) -> Self {
        Self::Context(what.into(), cause.into())
    }

    pub(crate) fn other(cause: impl Into<Cause>) -> Self {
        Self::Other(cause.into())
    }

    pub(crate) fn hint(self, hint: &'static str) -> Self {
        Self::Hint(Box::new(self), hint)
    }

    /// Returns the start of the standard error of a command that exited with a failure.
    pub(crate) fn stderr(&self) -> Option<&str> {
        match self {
            Self::Command(command::Error::Status(_, stderr)) => Some(stderr),
            Self::Program(_, cause) => cause.stderr(),
            _ => None,
        }
    }
}

/// Why a redirect is not followed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RedirectError {
    #[error("the server redirects to an invalid URL")]
    Invalid,
    #[error("the server redirects to a URL without TLS; check the target")]
    WithoutTls,
    #[error(
        "the server redirects to another host, {0:.80}; use that in the target, or list it in \
         `redirect_hosts` unless it is a loopback address"
    )]
    ToOtherHost(String),
    #[error("the server redirects more than {0} times; check the URL")]
    TooMany(usize),
}

/// Why a sample was not recorded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refusal {
    /// The sample of this metric is at fault.
    #[error("skipped \"{0:.60}\": {1}")]
    Invalid(String, #[source] Cause),
    /// The node has no memory for a new series.
    #[error(transparent)]
    Memory(peermon_api::Error),
    /// It breaks a limit of the source or its job.
    #[error("{0}")]
    Limit(String),
    #[error(transparent)]
    TargetName(InvalidKey),
}

impl Refusal {
    pub(crate) fn invalid(metric: &str, cause: impl Into<Cause>) -> Self {
        Self::Invalid(metric.into(), cause.into())
    }

    /// Returns whether the poll must stop, instead of going on to its next sample.
    pub(crate) fn stops_poll(&self) -> bool {
        matches!(self, Self::Limit(_) | Self::TargetName(_))
    }
}
