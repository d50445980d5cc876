//! Writes the Prometheus and OpenMetrics text formats.

use peermon_model::Escaping;
use peermon_model::escaping::{is_legacy_label_name, is_legacy_metric_name};
use std::fmt::Write;

/// An exposition format.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct Format {
    syntax: Syntax,
    /// What to do with names that the legacy syntax does not allow.
    pub(super) escaping: Escaping,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Syntax {
    /// Prometheus text 0.0.4, which has no quoted names.
    #[default]
    LegacyText,
    /// Prometheus text 1.0.0.
    Text,
    /// OpenMetrics 1.0.0.
    OpenMetrics,
}

impl Format {
    /// Selects the format that an `Accept` header ranks highest, or the newest of several.
    pub(crate) fn negotiate(accept: &str) -> Format {
        let offers = accept.split(',').filter_map(Format::parse_media_range);
        let best = offers.max_by(|(a, a_quality), (b, b_quality)| {
            a_quality.total_cmp(b_quality).then(a.syntax.cmp(&b.syntax))
        });
        best.map(|(format, _)| format).unwrap_or_default()
    }

    /// Returns the format and its quality, or `None` if it is unsupported or refused.
    fn parse_media_range(range: &str) -> Option<(Format, f64)> {
        let mut fields = range.split(';').map(str::trim);
        let media_type = fields.next()?.to_ascii_lowercase();
        let mut quality = 1.0;
        let mut version = None;
        let mut escaping = Escaping::default();
        for (name, value) in fields.filter_map(|field| field.split_once('=')) {
            let value = value.trim_matches('"');
            match name {
                "q" => quality = value.parse().ok()?,
                "version" => version = Some(value),
                "escaping" => {
                    let mut schemes = Escaping::ALL.into_iter();
                    escaping = schemes.find(|e| e.name() == value).unwrap_or_default();
                }
                _ => {}
            }
        }

        let syntax = match (media_type.as_str(), version) {
            ("application/openmetrics-text", None | Some("1.0.0")) => Syntax::OpenMetrics,
            ("text/plain", Some("1.0.0")) => Syntax::Text,
            ("text/plain", None) if escaping == Escaping::AllowUtf8 => Syntax::Text,
            ("text/plain" | "text/*", _) => Syntax::LegacyText,
            _ => return None,
        };
        if syntax == Syntax::LegacyText && escaping == Escaping::AllowUtf8 {
            escaping = Escaping::default();
        }
        (quality > 0.0).then_some((Format { syntax, escaping }, quality))
    }

    pub(crate) fn content_type(self) -> String {
        let media_type = match self.syntax {
            Syntax::LegacyText => "text/plain; version=0.0.4",
            Syntax::Text => "text/plain; version=1.0.0",
            Syntax::OpenMetrics => "application/openmetrics-text; version=1.0.0",
        };
        match self.escaping {
            Escaping::Underscores => format!("{media_type}; charset=utf-8"),
            other => format!("{media_type}; charset=utf-8; escaping={}", other.name()),
        }
    }

    pub(super) fn is_openmetrics(self) -> bool {
        self.syntax == Syntax::OpenMetrics
    }
}

/// The type of a metric family.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Type {
    Counter,
    Gauge,
    Untyped,
}

/// Builds a response. Names must already be escaped; any that still need it are quoted.
pub(super) struct Writer {
    format: Format,
    out: String,
}

impl Writer {
    pub(super) fn new(format: Format) -> Writer {
        Writer {
            format,
            out: String::new(),
        }
    }

    /// Starts the family of the samples that have this name.
    pub(super) fn family(&mut self, name: &str, kind: Type, help: &str) {
        let is_openmetrics = self.format.is_openmetrics();
        let (family, kind) = match (kind, counter_family(name)) {
            (Type::Gauge, _) => (name, "gauge"),
            (Type::Counter, Some(family)) if is_openmetrics => (family, "counter"),
            (Type::Counter, Some(_)) => (name, "counter"),
            _ if is_openmetrics => (name, "unknown"),
            _ => (name, "untyped"),
        };

        let help = help.replace(|c: char| c.is_control() && c != '\n', " ");
        if !help.trim().is_empty() {
            self.out.push_str("# HELP ");
            self.name(family, is_legacy_metric_name(family));
            self.out.push(' ');
            self.escaped(help.trim(), is_openmetrics);
            self.out.push('\n');
        }
        self.out.push_str("# TYPE ");
        self.name(family, is_legacy_metric_name(family));
        self.out.extend([" ", kind, "\n"]);
    }

    pub(super) fn sample<'a>(
        &mut self,
        name: &str,
        labels: impl IntoIterator<Item = (&'a str, &'a str)>,
        value: f64,
    ) {
        let is_legacy = is_legacy_metric_name(name);
        let mut has_braces = !is_legacy;
        if has_braces {
            self.out.push('{');
        }
        self.name(name, is_legacy);

        for (label, value) in labels {
            self.out.push(if has_braces { ',' } else { '{' });
            has_braces = true;
            self.name(label, is_legacy_label_name(label));
            self.out.push('=');
            self.quoted(value);
        }
        self.out.push_str(if has_braces { "} " } else { " " });

        // Writing to a String cannot fail.
        let _ = match value {
            v if v.is_nan() => writeln!(self.out, "NaN"),
            f64::INFINITY => writeln!(self.out, "+Inf"),
            f64::NEG_INFINITY => writeln!(self.out, "-Inf"),
            v if v == 0.0 || (1e-6..1e16).contains(&v.abs()) => writeln!(self.out, "{v}"),
            v => writeln!(self.out, "{v:e}"),
        };
    }

    pub(super) fn finish(mut self) -> String {
        if self.format.is_openmetrics() {
            self.out.push_str("# EOF\n");
        }
        self.out
    }

    fn name(&mut self, name: &str, is_legacy: bool) {
        if is_legacy {
            self.out.push_str(name);
        } else {
            self.quoted(name);
        }
    }

    fn quoted(&mut self, text: &str) {
        self.out.push('"');
        self.escaped(text, true);
        self.out.push('"');
    }

    fn escaped(&mut self, text: &str, quotes: bool) {
        for c in text.chars() {
            match c {
                '\\' => self.out.push_str("\\\\"),
                '\n' => self.out.push_str("\\n"),
                '"' if quotes => self.out.push_str("\\\""),
                c => self.out.push(c),
            }
        }
    }
}

/// Returns the name of a counter's family in OpenMetrics, or `None` if `name` lacks the `_total`
/// that a counter must have.
pub(super) fn counter_family(name: &str) -> Option<&str> {
    name.strip_suffix("_total").filter(|name| !name.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_follows_the_accept_header() {
        const LEGACY: &str = "text/plain; version=0.0.4; charset=utf-8";
        const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
        const UTF8: &str = "text/plain; version=1.0.0; charset=utf-8; escaping=allow-utf-8";
        for (accept, expected) in [
            ("", LEGACY),
            ("*/*", LEGACY),
            ("text/plain", LEGACY),
            ("application/openmetrics-text", OPENMETRICS),
            (OPENMETRICS, OPENMETRICS),
            ("application/openmetrics-text,text/plain", OPENMETRICS),
            ("application/openmetrics-text;version=0.0.1", LEGACY),
            (
                "application/openmetrics-text;version=1.0.0;q=0.2,text/plain;q=0.5",
                LEGACY,
            ),
            ("application/openmetrics-text;q=0", LEGACY),
            (UTF8, UTF8),
            ("text/plain;escaping=allow-utf-8", UTF8),
            ("text/plain;version=0.0.4;escaping=allow-utf-8", LEGACY),
            ("text/plain;escaping=new", LEGACY),
            (
                "text/plain;escaping=dots",
                &format!("{LEGACY}; escaping=dots"),
            ),
            // Sent by Prometheus 2.42.
            (
                "application/openmetrics-text;version=1.0.0,application/openmetrics-text;\
                 version=0.0.1;q=0.75,text/plain;version=0.0.4;q=0.5,*/*;q=0.1",
                OPENMETRICS,
            ),
            // As Prometheus 3 asks for UTF-8 names.
            (
                "application/openmetrics-text;version=1.0.0;escaping=allow-utf-8;q=0.5,\
                 application/openmetrics-text;version=0.0.1;q=0.4,text/plain;version=1.0.0;\
                 escaping=allow-utf-8;q=0.3,text/plain;version=0.0.4;q=0.2,*/*;q=0.1",
                &format!("{OPENMETRICS}; escaping=allow-utf-8"),
            ),
        ] {
            assert_eq!(
                Format::negotiate(accept).content_type(),
                expected,
                "{accept}"
            );
        }
    }
}
