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
/// The memory of all patterns of a request, including what a search allocates.
const PATTERNS_BYTES_MAX: usize = 16 << 20;
/// The compiled size of a pattern: a part for each byte, and a fixed part for counted repetitions.
const COMPILED_BYTES_PER_BYTE: usize = 48;
const COMPILED_BYTES_BASE: usize = 64 << 10;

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

    let mut room = PATTERNS_BYTES_MAX;
    queries
        .into_iter()
        .map(|query| {
            let room_before = room;
            let matchers = query
                .matchers
                .into_iter()
                .map(|matcher| Matcher::new(matcher, &mut room))
                .collect::<Result<_, _>>()?;
            Ok(ReadQuery {
                from: Timestamp(query.start_ms.saturating_mul(1000).max(0)),
                to: Timestamp(query.end_ms.saturating_add(1).saturating_mul(1000)),
                matchers,
                memory_bytes: room_before - room,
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
    /// The most memory that its patterns can use, in bytes.
    pub memory_bytes: usize,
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
    pub fn push<'a>(
        &mut self,
        registry: &Registry,
        query: &ReadQuery,
        candidates: impl IntoIterator<Item = &'a RawSeries>,
    ) {
        let converted = candidates
            .into_iter()
            .map(|raw| series::convert(registry, raw));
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
    fn new(matcher: wire::Matcher, room: &mut usize) -> Result<Matcher, Error> {
        // The operators =, !=, =~ and !~ are numbered from 0.
        let regex = match matcher.operator {
            0 | 1 => None,
            2 | 3 => Some(compile(&matcher.value, room)?),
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

/// Compiles an anchored pattern, and subtracts the most memory that it can use from `room`.
fn compile(pattern: &str, room: &mut usize) -> Result<Regex, Error> {
    let compiled_bytes = COMPILED_BYTES_BASE + pattern.len() * COMPILED_BYTES_PER_BYTE;
    // For each state, a search allocates a position for every group, including the whole match.
    // The library's size limit does not count this.
    let room_after = |groups: usize| {
        room.checked_sub(compiled_bytes.saturating_mul(groups + 2))
            .ok_or_else(|| {
                invalid(
                    "its patterns need too much memory; shorten them, and write groups as (?:...)",
                )
            })
    };
    room_after(1)?;

    let regex = RegexBuilder::new(&format!("^(?s:{pattern})$"))
        .size_limit(compiled_bytes)
        .build()
        .map_err(invalid)?;
    *room = room_after(regex.captures_len())?;
    Ok(regex)
}

fn invalid(cause: impl std::fmt::Display) -> Error {
    Error::Invalid(format!("invalid remote read request: {cause}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_accepted(patterns: &[String]) -> bool {
        let matcher = |pattern: &String| wire::Matcher {
            operator: 2,
            name: "instance".into(),
            value: pattern.clone(),
        };
        let query = wire::Query {
            matchers: patterns.iter().map(matcher).collect(),
            ..wire::Query::default()
        };
        let request = wire::ReadRequest {
            queries: vec![query],
        };
        decode_read_request(&wire::encode(&request)).is_ok()
    }

    #[test]
    fn patterns_of_a_request_share_one_memory_limit() {
        let names = (0..2000).map(|n| format!(r"node-{n}\.example\.org"));
        let all_nodes = format!("({})", Vec::from_iter(names).join("|"));
        assert!(is_accepted(&[all_nodes, "(a|b)-(.{1,255})".into()]));

        assert!(!is_accepted(&["()".repeat(2500)]));
        assert!(!is_accepted(&["(?:.{200}){200}".into()]));
        assert!(!is_accepted(&vec!["(a)".repeat(30); MATCHERS_MAX]));
    }
}
