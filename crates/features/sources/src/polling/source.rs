//! The interface that each kind of source implements.

use crate::definition::spec::{Identity, Mode, Spec};
use crate::error::{DefinitionError, RunError};
use crate::polling::buffer::one_line;
use crate::polling::env::Env;
use async_trait::async_trait;
use std::time::Duration;

/// One configured source. It keeps its state between runs, and is dropped when it is removed,
/// changed or moved to another node.
#[async_trait]
pub(crate) trait Source: Send {
    /// Returns the name or address of the machine that is polled, or `None` if the samples
    /// describe this node or name their own targets.
    fn host(&self) -> Option<&str> {
        None
    }

    /// Returns `HOST:PORT` if the source scrapes an exporter, as Prometheus would.
    fn scraped_address(&self) -> Option<String> {
        None
    }

    /// Returns whether a named source describes a device of its own even on a loopback address.
    fn is_device(&self) -> bool {
        false
    }

    /// Returns the name to use if the definition has none and there is no remote host. The
    /// fallback is the name of the kind.
    fn default_name(&self) -> Option<&str> {
        None
    }

    /// Polls once, or listens until the future is dropped. A poll is dropped at its timeout.
    ///
    /// An error marks the source as failed and delays the next run. Samples that were pushed
    /// before it are still published, unless the poll is a scrape or has exceeded a limit.
    async fn run(&mut self, env: &Env) -> Result<(), RunError>;
}

/// A kind of source.
pub(crate) struct Kind {
    /// The value of `kind` in a definition.
    pub(crate) name: &'static str,
    pub(crate) mode: Mode,
    /// Returns the credentials among its options, unless it has none or the options are invalid.
    pub(crate) credentials: fn(&Spec) -> Option<crate::definition::option::Secrets>,
    /// The metrics that the kind defines, which other listeners may not use. `*` is any text.
    pub(crate) metrics: &'static [&'static str],
    /// Validates the target and options. It does no I/O, and also runs on nodes that never poll.
    pub(crate) build: Build,
}

/// Creates a source.
pub(crate) type Build = fn(&Spec) -> Result<Box<dyn Source>, DefinitionError>;

/// Collects what a source says about its target.
pub(crate) fn identity(source: &dyn Source) -> Identity<'_> {
    Identity {
        host: source.host(),
        scraped_address: source.scraped_address(),
        is_device: source.is_device(),
        default_name: source.default_name(),
    }
}

/// Polls once, within the timeout.
pub(crate) async fn poll(source: &mut dyn Source, env: &Env) -> Result<(), RunError> {
    let timeout = env.spec().timeout;
    // The margin lets a source report its own, more specific, timeout.
    let limit = timeout + Duration::from_millis(200);
    let result = tokio::time::timeout(limit, source.run(env)).await;
    let result = result
        .map_err(|_| RunError::Timeout(timeout))
        .inspect_err(|error| env.buffer().exceed(error))?;
    result.map_err(|error| {
        let text = one_line(&env.redact(&error.to_string()));
        if error.is_limit() {
            env.buffer().exceed(&text);
        }
        if error.may_be_no_answer() {
            RunError::NoAnswer(text)
        } else {
            RunError::Redacted(text)
        }
    })
}
