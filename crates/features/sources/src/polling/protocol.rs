//! The formats of a scrape, and what differs between versions 2 and 3 of Prometheus.

use peermon_model::Escaping;
use peermon_model::float::Float;
use serde::{Deserialize, Serialize};

/// The major version of the Prometheus whose series a job continues.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(try_from = "u8", into = "u8")]
pub enum PrometheusVersion {
    /// Keeps `le` and `quantile` as they are written, adds the default port to `instance`, and
    /// takes only legacy names.
    Two = 2,
    /// Also needs a known `Content-Type`, which a job without a version does not.
    Three = 3,
}

/// A number that is no [`PrometheusVersion`].
#[derive(Debug, thiserror::Error)]
#[error("the version of Prometheus must be 2 or 3")]
pub struct UnknownVersion;

impl TryFrom<u8> for PrometheusVersion {
    type Error = UnknownVersion;

    fn try_from(major: u8) -> Result<Self, UnknownVersion> {
        match major {
            2 => Ok(Self::Two),
            3 => Ok(Self::Three),
            _ => Err(UnknownVersion),
        }
    }
}

impl From<PrometheusVersion> for u8 {
    fn from(version: PrometheusVersion) -> u8 {
        version as u8
    }
}

/// The characters that the names of metrics and labels may have.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum NameValidation {
    Legacy,
    Utf8,
}

/// A format in which an exporter can answer.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum Protocol {
    #[serde(rename = "OpenMetricsText1.0.0")]
    OpenMetrics,
    #[serde(rename = "OpenMetricsText0.0.1")]
    OldOpenMetrics,
    #[serde(rename = "PrometheusText1.0.0")]
    Text,
    #[serde(rename = "PrometheusText0.0.4")]
    OldText,
    /// Is never asked for.
    #[serde(rename = "PrometheusProto")]
    Protobuf,
}

/// Why a response is not read.
#[derive(Debug, PartialEq, thiserror::Error)]
pub(crate) enum FormatError {
    #[error(
        "the Content-Type is missing or unknown; correct the exporter, or set \
         fallback_scrape_protocol to PrometheusText0.0.4"
    )]
    Unknown,
    #[error("peermon cannot read protobuf; use a text format in place of PrometheusProto")]
    Protobuf,
}

impl Protocol {
    /// Prometheus's order. It matters, because exporters name some series differently in each format.
    const DEFAULTS: [Protocol; 4] = [
        Self::OpenMetrics,
        Self::OldOpenMetrics,
        Self::Text,
        Self::OldText,
    ];

    /// Returns the `Accept` header that asks for `protocols` in their order, or else for the defaults.
    pub(crate) fn accept(protocols: &[Protocol], escaping: Escaping) -> String {
        let protocols = if protocols.is_empty() {
            &Self::DEFAULTS
        } else {
            protocols
        };
        let escaping = escaping.name();
        let types = protocols.iter().filter_map(|protocol| match protocol {
            Self::OpenMetrics => Some(format!(
                "application/openmetrics-text;version=1.0.0;escaping={escaping}"
            )),
            Self::OldOpenMetrics => Some("application/openmetrics-text;version=0.0.1".into()),
            Self::Text => Some(format!("text/plain;version=1.0.0;escaping={escaping}")),
            Self::OldText => Some("text/plain;version=0.0.4".into()),
            Self::Protobuf => None,
        });
        let weighted = types.chain(["*/*".into()]).zip((1..=6).rev());
        Vec::from_iter(weighted.map(|(name, weight)| format!("{name};q=0.{weight}"))).join(",")
    }

    /// Returns [`Protocol::OpenMetrics`] or [`Protocol::Text`], whichever reads a response.
    pub(crate) fn of(
        content_type: &str,
        fallback: Option<Protocol>,
    ) -> Result<Protocol, FormatError> {
        let media_type = content_type.split(';').next().unwrap_or_default();
        match (media_type.trim().to_ascii_lowercase().as_str(), fallback) {
            ("application/openmetrics-text", _) => Ok(Self::OpenMetrics),
            ("text/plain", _) => Ok(Self::Text),
            ("application/vnd.google.protobuf", _) | (_, Some(Self::Protobuf)) => {
                Err(FormatError::Protobuf)
            }
            (_, Some(Self::OpenMetrics | Self::OldOpenMetrics)) => Ok(Self::OpenMetrics),
            (_, Some(Self::Text | Self::OldText)) => Ok(Self::Text),
            (_, None) => Err(FormatError::Unknown),
        }
    }
}

/// Formats the value of `le` or `quantile` as Prometheus 3 stores it: like Go's `%g`, but with `.0`
/// after a whole number.
pub(crate) fn format_bound(value: f64) -> String {
    if let Some(name) = Float(value).special_name() {
        return name.into();
    }
    let scientific = format!("{value:e}");
    let (mantissa, exponent) = scientific.split_once('e').expect("the value is finite");
    match exponent.parse::<i32>().expect("an exponent is an integer") {
        // The addition removes the sign of a negative zero.
        -4..6 => format!("{:?}", value + 0.0),
        exponent => format!("{mantissa}e{exponent:+03}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_have_the_form_of_prometheus_3() {
        let bounds = [
            1.0,
            -0.0,
            0.25,
            1e-4,
            1e-5,
            999_999.0,
            1_048_576.0,
            f64::INFINITY,
        ];
        assert_eq!(
            bounds.map(format_bound).join(" "),
            "1.0 0.0 0.25 0.0001 1e-05 999999.0 1.048576e+06 +Inf"
        );
    }

    #[test]
    fn fallback_applies_only_to_an_unknown_type() {
        let fallback = Some(Protocol::OldOpenMetrics);
        for (content_type, fallback, expected) in [
            ("Text/Plain; version=0.0.4", fallback, Ok(Protocol::Text)),
            ("text/html", fallback, Ok(Protocol::OpenMetrics)),
            ("", None, Err(FormatError::Unknown)),
        ] {
            assert_eq!(Protocol::of(content_type, fallback), expected);
        }
    }
}
