//! Decoding of remote read requests, and encoding of their responses.

use super::wire;
use crate::backend::Error;
use peermon_api::archive::RawSeries;
use peermon_model::names::NAME_LABEL;
use peermon_model::{Escaping, MatchOperator, Pattern, Selector, Timestamp};
use prost::Message;

/// The size of a decompressed request, enough for a pattern that lists 2,000 nodes.
const REQUEST_BYTES_MAX: usize = 256 << 10;
/// Queries in one request. Prometheus sends one.
const QUERIES_MAX: usize = 4;

/// One query of a remote read request.
#[derive(Debug)]
pub struct ReadQuery {
    /// The start, inclusive.
    pub from: Timestamp,
    /// The end, exclusive.
    pub to: Timestamp,
    /// The series.
    pub selector: Selector,
}

/// Decodes the body of a remote read request. With [`Escaping::Values`], its matchers may use the
/// escaped names that the client gets in responses.
///
/// # Errors
///
/// Returns [`Error::Invalid`] if the request is malformed or too large.
pub fn decode_read_request(body: &[u8], escaping: Escaping) -> Result<Vec<ReadQuery>, Error> {
    if snap::raw::decompress_len(body).map_err(invalid)? > REQUEST_BYTES_MAX {
        return Err(invalid("it is too large"));
    }
    let bytes = snap::raw::Decoder::new()
        .decompress_vec(body)
        .map_err(invalid)?;
    let queries = wire::ReadRequest::decode(&*bytes).map_err(invalid)?.queries;
    if queries.len() > QUERIES_MAX {
        return Err(invalid("it has too many queries"));
    }

    let decode = |query: wire::Query| {
        Ok(ReadQuery {
            from: Timestamp::from_millis(query.start_ms.max(0)),
            to: Timestamp::from_millis(query.end_ms.saturating_add(1)),
            selector: selector(query.matchers, escaping)?,
        })
    };
    queries.into_iter().map(decode).collect()
}

/// The results of a remote read request, in the order of its queries.
#[derive(Debug, Default)]
pub struct ReadResponse(wire::ReadResponse);

impl ReadResponse {
    /// Appends the result of the next query.
    pub fn push(&mut self, series: &[RawSeries], escaping: Escaping) {
        let keys: Vec<_> = series.iter().map(|series| &series.key).collect();
        let mut converted: Vec<_> = std::iter::zip(escaping.apply(&keys).keys, series)
            .map(|(key, series)| wire::TimeSeries::new(&key, &series.points))
            .collect();
        // Clients merge results, and expect Prometheus's order.
        converted.sort_by(|a, b| a.labels.cmp(&b.labels));
        self.0.results.push(wire::SeriesList { series: converted });
    }

    /// Returns the response body.
    pub fn encode(&self) -> Vec<u8> {
        wire::encode(&self.0)
    }
}

fn selector(matchers: Vec<wire::Matcher>, escaping: Escaping) -> Result<Selector, Error> {
    let mut parts = Vec::new();
    for matcher in matchers {
        let mut label = matcher.name;
        let mut value = matcher.value;
        let mut operator = match matcher.operator {
            0 => MatchOperator::Equal,
            1 => MatchOperator::NotEqual,
            2 => MatchOperator::Regex,
            3 => MatchOperator::NotRegex,
            _ => return Err(invalid("unknown matcher type")),
        };

        if escaping == Escaping::Values {
            if label != NAME_LABEL {
                label = unescape(&label).unwrap_or(label);
            } else if let Some(name) = unescape(&value) {
                // A producer may have escaped the name itself, so both forms match.
                value = format!("{value}|{}", Pattern::escape(&name));
                operator = match operator {
                    MatchOperator::Equal | MatchOperator::Regex => MatchOperator::Regex,
                    MatchOperator::NotEqual | MatchOperator::NotRegex => MatchOperator::NotRegex,
                };
            }
        }
        parts.push((label, operator, value));
    }

    let parts = parts
        .iter()
        .map(|(label, operator, value)| (&**label, *operator, &**value));
    Selector::from_matchers(parts).map_err(invalid)
}

/// Reverses [`Escaping::Values`]. Returns `None` if `escaped` does not have that form.
fn unescape(escaped: &str) -> Option<String> {
    if !peermon_model::escaping::is_legacy_metric_name(escaped) {
        return None;
    }
    let mut rest = escaped.strip_prefix("U__")?;
    let mut name = String::new();
    while let Some((plain, sequence)) = rest.split_once('_') {
        let (digits, after) = sequence.split_once('_')?;
        name.push_str(plain);
        name.push(match digits {
            "" => '_',
            _ => char::from_u32(u32::from_str_radix(digits, 16).ok()?)?,
        });
        rest = after;
    }
    name.push_str(rest);
    // Names that need no escaping never get the prefix.
    (!name.is_empty() && !peermon_model::escaping::is_legacy_label_name(&name)).then_some(name)
}

fn invalid(cause: impl std::fmt::Display) -> Error {
    Error::Invalid(format!("invalid remote read request: {cause}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_model::{Kind, SeriesKey, Unit, float};

    const EQUAL: i32 = 0;
    const NOT_EQUAL: i32 = 1;
    const REGEX: i32 = 2;

    fn decode(matchers: &[(&str, i32, &str)], escaping: Escaping) -> Result<Selector, Error> {
        let matchers = matchers
            .iter()
            .map(|&(name, operator, value)| wire::Matcher {
                operator,
                name: name.into(),
                value: value.into(),
            });
        let query = wire::Query {
            matchers: matchers.collect(),
            ..wire::Query::default()
        };
        let request = wire::ReadRequest {
            queries: vec![query],
        };
        let mut queries = decode_read_request(&wire::encode(&request), escaping)?;
        Ok(queries.remove(0).selector)
    }

    #[test]
    fn patterns_of_a_request_have_a_memory_limit() {
        let memory = |patterns: &[&str]| {
            let matchers: Vec<_> = patterns.iter().map(|p| ("instance", REGEX, *p)).collect();
            Some(decode(&matchers, Escaping::AllowUtf8).ok()?.memory_bytes())
        };
        let names = (0..2000).map(|n| format!(r"node-{n}\.example\.org"));
        let all_nodes = format!("({})", Vec::from_iter(names).join("|"));
        let accepted = memory(&[&all_nodes, "(a|b)-(.{1,63})"]);
        assert!(
            accepted.is_some_and(|bytes| bytes < 1 << 20),
            "{accepted:?}"
        );

        assert_eq!(memory(&[&"()".repeat(2500)]), None);
        assert_eq!(memory(&["(?:.{200}){200}"]), None);
        assert_eq!(memory(&[".{200}"; 16]), None);
    }

    #[test]
    fn escaped_names_select_their_series() {
        let key = SeriesKey::new("n1", "1a.b_ö").with_label("x:y", "*");
        let name = Escaping::Values.metric_name(&key.metric);
        let label = Escaping::Values.label_name("x:y");
        for (matcher, escaping, expected) in [
            ((NAME_LABEL, EQUAL, &*key.metric), Escaping::AllowUtf8, true),
            ((NAME_LABEL, EQUAL, &key.metric), Escaping::Values, true),
            ((NAME_LABEL, EQUAL, &name), Escaping::AllowUtf8, false),
            ((NAME_LABEL, EQUAL, &name), Escaping::Values, true),
            ((NAME_LABEL, NOT_EQUAL, &name), Escaping::Values, false),
            ((NAME_LABEL, EQUAL, "1a*"), Escaping::Values, false),
            ((&label, EQUAL, "*"), Escaping::Values, true),
            ((&label, EQUAL, ""), Escaping::Values, false),
        ] {
            let selector = decode(&[matcher], escaping).expect("a valid request");
            assert_eq!(selector.matches(&key), expected, "{matcher:?}");
        }
    }

    #[test]
    fn series_has_sorted_labels_milliseconds_and_exact_values() {
        let values = [f64::NAN, f64::NEG_INFINITY, float::STALE, -0.0];
        let series = RawSeries {
            key: SeriesKey::new("n1", "a.b").with_label("z.z", "1"),
            unit: Unit::None,
            kind: Kind::Gauge,
            points: values.map(|v| (Timestamp::from_millis(1001), v)).into(),
            recorder: peermon_api::archive::RecorderId::default(),
        };
        let mut response = ReadResponse::default();
        response.push(&[series], Escaping::Values);

        let bytes = snap::raw::Decoder::new().decompress_vec(&response.encode());
        let decoded = wire::ReadResponse::decode(&*bytes.expect("Snappy")).expect("a response");
        let series = &decoded.results[0].series[0];
        let labels = series
            .labels
            .iter()
            .map(|l| format!("{}={}", l.name, l.value));
        assert_eq!(
            Vec::from_iter(labels).join(" "),
            "U__z_2e_z=1 __name__=U__a_2e_b instance=n1 job=node"
        );
        let samples = series.samples.iter();
        assert_eq!(
            Vec::from_iter(samples.map(|s| (s.time_ms, s.value.map(f64::to_bits)))),
            values.map(|value| (1001, Some(value.to_bits())))
        );
    }
}
