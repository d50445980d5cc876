//! Decoding of remote read requests, and encoding of their responses.

use super::{series, wire};
use crate::backend::Error;
use peermon_api::archive::RawSeries;
use peermon_api::prometheus::metric_name;
use peermon_model::{Registry, Timestamp};
use prost::Message;
use regex_lite::{Regex, RegexBuilder};

/// The size of a decompressed request, enough for a pattern that lists 2,000 nodes.
const REQUEST_BYTES_MAX: usize = 256 << 10;
/// Queries in one request. Prometheus sends one.
const QUERIES_MAX: usize = 4;
/// Label matchers in one query.
const MATCHERS_MAX: usize = 16;
/// The size of one compiled pattern.
const REGEX_BYTES_MAX: usize = 2 << 20;

/// Decodes the body of a remote read request.
///
/// # Errors
///
/// Returns [`Error::Invalid`] if the request is malformed or too large.
pub fn decode_read_request(body: &[u8]) -> Result<Vec<ReadQuery>, Error> {
    if snap::raw::decompress_len(body).map_err(invalid)? > REQUEST_BYTES_MAX {
        return Err(invalid("it is too large"));
    }
    let bytes = snap::raw::Decoder::new()
        .decompress_vec(body)
        .map_err(invalid)?;
    let queries = wire::ReadRequest::decode(&*bytes).map_err(invalid)?.queries;
    if queries.len() > QUERIES_MAX
        || queries
            .iter()
            .any(|query| query.matchers.len() > MATCHERS_MAX)
    {
        return Err(invalid("it has too many queries or matchers"));
    }

    queries
        .into_iter()
        .map(|query| {
            Ok(ReadQuery {
                from: Timestamp(query.start_ms.saturating_mul(1000).max(0)),
                to: Timestamp(query.end_ms.saturating_add(1).saturating_mul(1000)),
                matchers: query
                    .matchers
                    .into_iter()
                    .map(Matcher::new)
                    .collect::<Result<_, _>>()?,
            })
        })
        .collect()
}

/// One query of a remote read request.
#[derive(Debug)]
pub struct ReadQuery {
    /// The start, inclusive.
    pub from: Timestamp,
    /// The end, exclusive.
    pub to: Timestamp,
    matchers: Vec<Matcher>,
}

impl ReadQuery {
    /// Returns selectors for a superset of the matching series. Empty if none can match.
    pub fn selectors(&self, registry: &Registry) -> Vec<String> {
        if !self.allows("job", series::JOB) {
            return Vec::new();
        }
        let Some(name) = self.exact("__name__") else {
            return vec!["*".into()];
        };

        let builtin = registry.iter().filter(|metric| metric_name(metric) == name);
        let mut selectors: Vec<_> = builtin
            .map(|metric| metric.name.replace("{}", "*"))
            .collect();
        // The mapping of other names cannot be reversed, but it keeps their first word.
        if selectors.is_empty()
            && let Some(name) = name.strip_prefix("peermon_")
        {
            let word: String = name
                .chars()
                .take_while(char::is_ascii_alphanumeric)
                .collect();
            selectors = vec![format!("{word}*"), format!("peermon.{word}*")];
        }
        selectors
    }

    /// Returns the value that a label must equal, if the query has such a matcher.
    pub fn exact(&self, label: &str) -> Option<&str> {
        let matcher = self
            .matchers
            .iter()
            .find(|m| m.label == label && m.regex.is_none() && !m.negated)?;
        Some(&matcher.value)
    }

    fn allows(&self, label: &str, value: &str) -> bool {
        self.matchers
            .iter()
            .all(|matcher| matcher.label != label || matcher.matches(value))
    }
}

/// The results of a remote read request, in the order of its queries.
#[derive(Debug, Default)]
pub struct ReadResponse(wire::ReadResponse);

impl ReadResponse {
    /// Appends the result of `query`: those of `candidates` that match it.
    pub fn push(&mut self, registry: &Registry, query: &ReadQuery, candidates: &[RawSeries]) {
        let converted = candidates.iter().map(|raw| series::convert(registry, raw));
        let matching = converted.filter(|series| {
            query
                .matchers
                .iter()
                .all(|m| m.matches(series.labels.get(&m.label).map_or("", String::as_str)))
        });
        self.0.results.push(wire::SeriesList {
            series: matching.map(Into::into).collect(),
        });
    }

    /// Returns the response body.
    pub fn encode(&self) -> Vec<u8> {
        wire::encode(&self.0)
    }
}

#[derive(Debug)]
struct Matcher {
    label: String,
    value: String,
    regex: Option<Regex>,
    negated: bool,
}

impl Matcher {
    fn new(matcher: wire::Matcher) -> Result<Matcher, Error> {
        // The operators =, !=, =~ and !~ are numbered from 0.
        let regex = match matcher.operator {
            0 | 1 => None,
            2 | 3 => {
                let pattern = format!("^(?s:{})$", matcher.value);
                Some(
                    RegexBuilder::new(&pattern)
                        .size_limit(REGEX_BYTES_MAX)
                        .build()
                        .map_err(invalid)?,
                )
            }
            _ => return Err(invalid("unknown matcher type")),
        };
        Ok(Matcher {
            label: matcher.name,
            value: matcher.value,
            regex,
            negated: matcher.operator % 2 == 1,
        })
    }

    fn matches(&self, value: &str) -> bool {
        self.regex
            .as_ref()
            .map_or(self.value == value, |regex| regex.is_match(value))
            != self.negated
    }
}

fn invalid(cause: impl std::fmt::Display) -> Error {
    Error::Invalid(format!("invalid remote read request: {cause}"))
}
