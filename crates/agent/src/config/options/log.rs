//! Logging options.

use super::OptionSpec;
use super::common::{one_of, quoted};
use crate::config::{LogFormat, LogLevel};

pub(super) const LIST: &[OptionSpec] = &[
    OptionSpec {
        key: "log.level",
        help: "Minimum log level: error, warn, info, debug or trace. The last two log individual\n\
               packets, which costs CPU time and disk space.",
        reloadable: true,
        example: None,
        format: |c| quoted(c.log.level.name()),
        apply: |c, i| {
            c.log.level = one_of(i, LogLevel::ALL, LogLevel::name)?;
            Ok(())
        },
    },
    OptionSpec {
        key: "log.format",
        help: "Log format: text or json (one object per line). Logs go to standard error.",
        reloadable: false,
        example: None,
        format: |c| quoted(c.log.format.name()),
        apply: |c, i| {
            c.log.format = one_of(i, LogFormat::ALL, LogFormat::name)?;
            Ok(())
        },
    },
];

impl LogLevel {
    /// All levels, most severe first.
    pub const ALL: &[LogLevel] = &[
        LogLevel::Error,
        LogLevel::Warn,
        LogLevel::Info,
        LogLevel::Debug,
        LogLevel::Trace,
    ];

    /// Returns the name used in the configuration.
    pub fn name(&self) -> &'static str {
        match self {
            LogLevel::Error => "error",
            LogLevel::Warn => "warn",
            LogLevel::Info => "info",
            LogLevel::Debug => "debug",
            LogLevel::Trace => "trace",
        }
    }
}

impl LogFormat {
    /// All formats.
    pub const ALL: &[LogFormat] = &[LogFormat::Text, LogFormat::Json];

    /// Returns the name used in the configuration.
    pub fn name(&self) -> &'static str {
        match self {
            LogFormat::Text => "text",
            LogFormat::Json => "json",
        }
    }
}
