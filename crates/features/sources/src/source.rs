//! The interface that each kind of source implements.

use crate::env::Env;
use crate::spec::Spec;
use async_trait::async_trait;
use peermon_model::{Labels, Unit};
use serde::{Deserialize, Deserializer};
use std::borrow::Cow;

/// One configured source. It keeps its state between runs, and is dropped when it is removed,
/// changed or moved to another node.
#[async_trait]
pub(crate) trait Source: Send {
    /// Returns the name or address of the machine that is polled, or `None` if the samples
    /// describe this node or name their own targets.
    fn host(&self) -> Option<&str> {
        None
    }

    /// Returns the name to use if the definition has none and there is no remote host. The
    /// fallback is the name of the kind.
    fn default_name(&self) -> Option<&str> {
        None
    }

    /// Polls once, or listens until the future is dropped. A poll is dropped at its timeout.
    ///
    /// An error marks the source as failed and delays the next run. Samples that were pushed
    /// before it are still published.
    async fn run(&mut self, env: &Env) -> Result<(), String>;
}

/// A kind of source.
pub(crate) struct Kind {
    /// The value of `kind` in a definition.
    pub(crate) name: &'static str,
    pub(crate) mode: Mode,
    /// The options of type [`Secret`].
    pub(crate) secrets: &'static [&'static str],
    /// Validates the target and options. It does no I/O, and also runs on nodes that never poll.
    pub(crate) build: Build,
}

/// Creates a source.
pub(crate) type Build = fn(&Spec) -> Result<Box<dyn Source>, String>;

/// When and where a source runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Mode {
    /// At an interval. One node polls a cluster-wide source.
    Poll,
    /// At an interval, on each selected node.
    PollEachNode,
    /// Continuously, on each selected node. The target is the address to bind.
    Listen {
        /// The default port.
        port: u16,
    },
}

/// One value.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Sample {
    /// The device or host, or `None` for the source's own target.
    pub(crate) target: Option<String>,
    /// Characters other than letters, digits and dots are replaced with underscores.
    pub(crate) metric: String,
    pub(crate) labels: Labels,
    pub(crate) unit: Unit,
    pub(crate) kind: peermon_model::Kind,
    pub(crate) help: Cow<'static, str>,
    /// The value in base units. A sample that is not finite is skipped.
    pub(crate) value: f64,
}

impl Sample {
    pub(crate) fn gauge(metric: impl Into<String>, unit: Unit, value: f64) -> Sample {
        Sample {
            target: None,
            metric: metric.into(),
            labels: Labels::new(),
            unit,
            kind: peermon_model::Kind::Gauge,
            help: Cow::Borrowed(""),
            value,
        }
    }

    /// Creates a sample of a running total.
    pub(crate) fn counter(metric: impl Into<String>, unit: Unit, value: f64) -> Sample {
        Sample {
            kind: peermon_model::Kind::Counter,
            ..Sample::gauge(metric, unit, value)
        }
    }

    pub(crate) fn target(mut self, target: impl Into<String>) -> Sample {
        self.target = Some(target.into());
        self
    }

    pub(crate) fn label(mut self, name: impl Into<String>, value: impl Into<String>) -> Sample {
        self.labels.insert(name.into(), value.into());
        self
    }

    pub(crate) fn help(mut self, help: impl Into<Cow<'static, str>>) -> Sample {
        self.help = help.into();
        self
    }
}

/// Decodes an option that is text, but may look like a number or Boolean, as in `contains=200`.
pub(crate) fn text<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    use serde_json::Value;
    match Value::deserialize(deserializer)? {
        Value::String(text) => Ok(text),
        value @ (Value::Number(_) | Value::Bool(_)) => Ok(value.to_string()),
        _ => Err(serde::de::Error::custom("expected a string")),
    }
}

/// A credential: its text, `file:PATH` or `secret:NAME`. [`Env::secret`] returns its value.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Secret(pub(crate) String);

impl Secret {
    /// Starts a reference to an entry of `[sources.secrets]`.
    pub(crate) const NAMED: &str = "secret:";
    /// Starts a path.
    pub(crate) const FILE: &str = "file:";
}

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Secret")
    }
}

impl<'de> Deserialize<'de> for Secret {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Secret, D::Error> {
        // The standard error for a wrong type would quote the value.
        match serde_json::Value::deserialize(deserializer)? {
            serde_json::Value::String(text) => Ok(Secret(text)),
            serde_json::Value::Number(number) => Ok(Secret(number.to_string())),
            _ => Err(serde::de::Error::custom("expected a string")),
        }
    }
}
