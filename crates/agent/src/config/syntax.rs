//! The syntax of values that only the daemon's own options have.

use super::error::closest_match;
use super::seed::Seed;
use peermon_collector::{COLLECTORS, ProcessPrivacy};
use peermon_model::units;
use peermon_options::syntax::{
    AnyPath, Choice, DAY, OneOf, Syntax, Textual, Time, describe, format_duration, from_str,
    mismatch, text,
};
use std::net::SocketAddrV4;
use std::path::PathBuf;
use std::time::Duration;
use toml::Value;

/// The detail of process lists.
#[derive(Clone, Copy, PartialEq)]
pub(super) struct Privacy(ProcessPrivacy);

impl Choice for Privacy {
    const NAMES: &[(&str, Self)] = &[
        ("auto", Self(ProcessPrivacy::Auto)),
        ("names", Self(ProcessPrivacy::Names)),
        ("numbers", Self(ProcessPrivacy::Numbers)),
        ("off", Self(ProcessPrivacy::Off)),
    ];
}

impl Syntax for Privacy {
    type Output = ProcessPrivacy;

    fn parse(value: &Value) -> Result<ProcessPrivacy, String> {
        OneOf::<Self>::parse(value).map(|choice| choice.0)
    }

    fn format(privacy: &ProcessPrivacy) -> Value {
        OneOf::format(&Self(*privacy))
    }
}

/// A percentage of one CPU, stored as a ratio, or `off` for no limit.
pub(super) struct CpuBudget;

impl Syntax for CpuBudget {
    type Output = Option<f64>;

    fn parse(value: &Value) -> Result<Option<f64>, String> {
        let text = value.as_str().unwrap_or_default();
        match units::parse_percent(text) {
            Ok(ratio) if (0.0005..=1.0).contains(&ratio) => Ok(Some(ratio)),
            _ if text == "off" => Ok(None),
            _ => {
                let error = mismatch("a percentage from 0.05% to 100%", value);
                Err(format!("{error}; use \"off\" for no limit"))
            }
        }
    }

    fn format(ratio: &Option<f64>) -> Value {
        match ratio {
            Some(ratio) => format!("{}%", (ratio * 1e6).round() / 1e4).into(),
            None => "off".into(),
        }
    }
}

impl Textual for Seed {
    const EXPECTED: &str = "ADDRESS, ADDRESS:PORT, HOST or HOST:PORT";
}

pub(super) struct MulticastGroup;

impl Syntax for MulticastGroup {
    type Output = SocketAddrV4;

    fn parse(value: &Value) -> Result<SocketAddrV4, String> {
        let expected = "an IPv4 multicast address and port such as 239.255.19.81:19812";
        from_str::<SocketAddrV4>(value)
            .filter(|group| group.ip().is_multicast() && group.port() > 0)
            .ok_or_else(|| mismatch(expected, value))
    }

    fn format(group: &SocketAddrV4) -> Value {
        group.to_string().into()
    }
}

/// A path that is made absolute, relative to the working directory.
pub(super) struct ResolvedPath;

impl Syntax for ResolvedPath {
    type Output = PathBuf;

    fn parse(value: &Value) -> Result<PathBuf, String> {
        std::path::absolute(AnyPath::parse(value)?).map_err(|error| error.to_string())
    }

    fn format(path: &PathBuf) -> Value {
        AnyPath::format(path)
    }
}

pub(super) struct CollectorName;

impl Syntax for CollectorName {
    type Output = String;

    fn parse(value: &Value) -> Result<String, String> {
        let names: Vec<_> = COLLECTORS.iter().map(|entry| entry.name).collect();
        known_name("collector", value, &names)
    }

    fn format(name: &String) -> Value {
        name.as_str().into()
    }
}

/// The name of a self-probe, or `all`.
pub(super) struct ProbeName;

impl Syntax for ProbeName {
    type Output = String;

    fn parse(value: &Value) -> Result<String, String> {
        let names: Vec<_> = peermon_probes::KINDS
            .iter()
            .map(|k| k.name)
            .chain(["all"])
            .collect();
        known_name("self-probe", value, &names)
    }

    fn format(name: &String) -> Value {
        name.as_str().into()
    }
}

/// The source of a node's samples.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ValueSource {
    /// The local host's collectors.
    Host,
    /// A recorded trace. The node's `source` fact marks it as a replay.
    Replay {
        /// Name of a built-in trace, or a file path.
        trace: String,
        /// Position in the trace at which to start.
        offset: Duration,
    },
}

impl Syntax for ValueSource {
    type Output = Self;

    fn parse(value: &Value) -> Result<Self, String> {
        let text = text(value)?;
        if text == "host" {
            return Ok(ValueSource::Host);
        }

        let trace = text.strip_prefix("replay:").unwrap_or_default();
        // File names can contain `@`, so split only if the suffix is a valid duration.
        let split = trace.rsplit_once('@').and_then(|(trace, offset)| {
            Some((trace, Time::<0, { 366 * DAY }>::parse(&offset.into()).ok()?))
        });
        let (trace, offset) = split.unwrap_or((trace, Duration::ZERO));
        if trace.is_empty() || trace.contains('\0') {
            let expected = r#""host", "replay:TRACE" or "replay:TRACE@90s""#;
            return Err(mismatch(expected, value));
        }
        let trace = trace.to_string();
        Ok(ValueSource::Replay { trace, offset })
    }

    fn format(source: &Self) -> Value {
        Value::String(match source {
            ValueSource::Host => "host".into(),
            ValueSource::Replay { trace, offset } if offset.is_zero() => format!("replay:{trace}"),
            ValueSource::Replay { trace, offset } => {
                format!("replay:{trace}@{}", format_duration(*offset))
            }
        })
    }
}

/// Checks that a value is one of `names`. The error suggests the closest one.
fn known_name(kind: &str, value: &Value, names: &[&str]) -> Result<String, String> {
    let name = text(value)?;
    if names.contains(&name) {
        return Ok(name.into());
    }

    let hint = match closest_match(name, names.iter().copied()) {
        Some(suggestion) => format!("did you mean {suggestion:?}?"),
        None => format!("expected one of {}", names.join(", ")),
    };
    Err(format!("unknown {kind} {}; {hint}", describe(value)))
}
