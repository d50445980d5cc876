//! Encoders for the Prometheus 0.0.4 and OpenMetrics 1.0 text formats.

use std::collections::{BTreeMap, HashSet};
use std::fmt::Write;

/// An exposition format.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Format {
    Prometheus,
    OpenMetrics,
}

impl Format {
    /// Selects OpenMetrics if the `Accept` header ranks it at least as high as plain text.
    pub(crate) fn negotiate(accept: &str) -> Format {
        let (mut openmetrics, mut plain) = (0.0, 0.0);
        for part in accept.split(',') {
            let mut fields = part.split(';').map(str::trim);
            let kind = fields.next().unwrap_or_default().to_ascii_lowercase();
            let (mut q, mut version) = (1.0, None);
            for f in fields {
                match f.split_once('=') {
                    Some(("q", v)) => q = v.parse().unwrap_or(0.0),
                    Some(("version", v)) => version = Some(v.trim_matches('"')),
                    _ => {}
                }
            }
            match kind.as_str() {
                "application/openmetrics-text" if version.is_none_or(|v| v == "1.0.0") => {
                    openmetrics = f64::max(openmetrics, q);
                }
                "text/plain" | "text/*" => plain = f64::max(plain, q),
                _ => {}
            }
        }

        if openmetrics > 0.0 && openmetrics >= plain {
            Format::OpenMetrics
        } else {
            Format::Prometheus
        }
    }

    pub(crate) const fn content_type(self) -> &'static str {
        match self {
            Format::Prometheus => "text/plain; version=0.0.4; charset=utf-8",
            Format::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
        }
    }
}

/// The type of a metric family.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Type {
    Counter,
    Gauge,
    Untyped,
}

/// The samples of one scrape, grouped by metric name.
#[derive(Default)]
pub(crate) struct Families {
    by_name: BTreeMap<String, Family>,
}

struct Family {
    help: String,
    kind: Type,
    /// Formatted labels and value of each sample.
    samples: Vec<(String, f64)>,
    seen: HashSet<String>,
}

impl Families {
    /// Adds a sample. The first sample of a family sets its help and type.
    ///
    /// Duplicate label sets are ignored, because they would fail the entire scrape.
    pub(crate) fn add(
        &mut self,
        name: &str,
        kind: Type,
        help: &str,
        labels: &[(&str, &str)],
        value: f64,
    ) {
        let family = self.by_name.entry(name.to_string()).or_insert_with(|| {
            // Counter names must end in `_total`.
            let kind = if kind == Type::Counter && !name.ends_with("_total") {
                Type::Untyped
            } else {
                kind
            };
            Family {
                help: help.to_string(),
                kind,
                samples: Vec::new(),
                seen: HashSet::new(),
            }
        });
        let labels = format_labels(labels);
        if family.seen.insert(labels.clone()) {
            family.samples.push((labels, value));
        }
    }

    /// Returns whether a family with this name exists.
    pub(crate) fn contains(&self, name: &str) -> bool {
        self.by_name.contains_key(name)
    }

    pub(crate) fn render(&self, format: Format) -> String {
        let mut out = String::new();
        for (name, f) in &self.by_name {
            let (family, kind) = match (format, f.kind) {
                (Format::Prometheus, Type::Counter) => (name.as_str(), "counter"),
                (Format::Prometheus, Type::Untyped) => (name.as_str(), "untyped"),
                (_, Type::Gauge) => (name.as_str(), "gauge"),
                (Format::OpenMetrics, Type::Untyped) => (name.as_str(), "unknown"),
                // OpenMetrics omits `_total` from the family name. Fall back to `unknown` if that
                // name is taken.
                (Format::OpenMetrics, Type::Counter) => match name.strip_suffix("_total") {
                    Some(family) if !self.contains(family) => (family, "counter"),
                    _ => (name.as_str(), "unknown"),
                },
            };

            let help = escape(&f.help, format == Format::OpenMetrics);
            // Writing to a String cannot fail.
            let _ = write!(out, "# HELP {family} {help}\n# TYPE {family} {kind}\n");
            for (labels, value) in &f.samples {
                let _ = writeln!(out, "{name}{labels} {}", format_value(*value));
            }
        }

        if format == Format::OpenMetrics {
            out.push_str("# EOF\n");
        }
        out
    }
}

fn format_labels(labels: &[(&str, &str)]) -> String {
    if labels.is_empty() {
        return String::new();
    }
    let mut out = String::from("{");
    for (i, (name, value)) in labels.iter().enumerate() {
        // The registry and the sample may both set a label, but duplicate names are invalid.
        if labels[..i].iter().any(|(n, _)| n == name) {
            continue;
        }
        let comma = if i == 0 { "" } else { "," };
        let _ = write!(out, "{comma}{name}=\"{}\"", escape(value, true));
    }
    out.push('}');
    out
}

fn escape(text: &str, quotes: bool) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '\\' => out.push_str("\\\\"),
            '\n' => out.push_str("\\n"),
            '"' if quotes => out.push_str("\\\""),
            c => out.push(c),
        }
    }
    out
}

fn format_value(value: f64) -> String {
    match value {
        v if v.is_nan() => "NaN".into(),
        f64::INFINITY => "+Inf".into(),
        f64::NEG_INFINITY => "-Inf".into(),
        v if v == 0.0 || (1e-6..1e16).contains(&v.abs()) => format!("{v}"),
        v => format!("{v:e}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_follows_the_accept_header() {
        for (accept, openmetrics) in [
            ("", false),
            ("*/*", false),
            ("text/plain", false),
            ("application/openmetrics-text", true),
            (
                "application/openmetrics-text; version=1.0.0; charset=utf-8",
                true,
            ),
            ("application/openmetrics-text;version=0.0.1", false),
            (
                "application/openmetrics-text;version=1.0.0;q=0.2,text/plain;q=0.5",
                false,
            ),
            ("application/openmetrics-text;q=0", false),
            // Sent by Prometheus 2.42.
            (
                "application/openmetrics-text;version=1.0.0,application/openmetrics-text;\
                 version=0.0.1;q=0.75,text/plain;version=0.0.4;q=0.5,*/*;q=0.1",
                true,
            ),
        ] {
            assert_eq!(
                Format::negotiate(accept) == Format::OpenMetrics,
                openmetrics,
                "{accept}"
            );
        }
    }

    #[test]
    fn both_formats_render_exactly() {
        let mut f = Families::default();
        f.add(
            "b_total",
            Type::Counter,
            "Back\\slash\nand \"quotes\".",
            &[("l", "a\\b\n\"c\"")],
            1.0,
        );
        f.add("a_ratio", Type::Gauge, "A.", &[], 0.25);
        f.add(
            "b_total",
            Type::Counter,
            "ignored",
            &[("l", "2"), ("m", "é"), ("l", "twice")],
            1e300,
        );
        f.add(
            "b_total",
            Type::Counter,
            "ignored",
            &[("l", "2"), ("m", "é")],
            7.0,
        );
        f.add(
            "c",
            Type::Counter,
            "Not named as a counter.",
            &[],
            f64::NEG_INFINITY,
        );
        f.add("d_total", Type::Counter, "Beside a d.", &[], 123456789012.0);
        f.add("d", Type::Gauge, "D.", &[], f64::NAN);

        let prometheus = "# HELP a_ratio A.\n# TYPE a_ratio gauge\na_ratio 0.25\n# HELP b_total \
                          Back\\\\slash\\nand \"quotes\".\n# TYPE b_total \
                          counter\nb_total{l=\"a\\\\b\\n\\\"c\\\"\"} 1\nb_total{l=\"2\",m=\"é\"} \
                          1e300\n# HELP c Not named as a counter.\n# TYPE c untyped\nc -Inf\n# \
                          HELP d D.\n# TYPE d gauge\nd NaN\n# HELP d_total Beside a d.\n# TYPE \
                          d_total counter\nd_total 123456789012\n";
        assert_eq!(f.render(Format::Prometheus), prometheus);

        let openmetrics = "# HELP a_ratio A.\n# TYPE a_ratio gauge\na_ratio 0.25\n# HELP b \
                           Back\\\\slash\\nand \\\"quotes\\\".\n# TYPE b \
                           counter\nb_total{l=\"a\\\\b\\n\\\"c\\\"\"} 1\nb_total{l=\"2\",m=\"é\"} \
                           1e300\n# HELP c Not named as a counter.\n# TYPE c unknown\nc -Inf\n# \
                           HELP d D.\n# TYPE d gauge\nd NaN\n# HELP d_total Beside a d.\n# TYPE \
                           d_total unknown\nd_total 123456789012\n# EOF\n";
        assert_eq!(f.render(Format::OpenMetrics), openmetrics);
    }
}
