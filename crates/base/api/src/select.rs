//! The one interface through which the samples of the cluster are read.

use crate::history::{HistoryGap, HistorySource, QUERY_TIMEOUT, UnansweredNode};
use crate::{Call, Error, Route};
use peermon_model::{Float, Kind, Labels, Pattern, Selector, Timestamp, Unit};
use serde::de::{self, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use std::fmt;
use utoipa::ToSchema;

/// The selectors of one query. Each is matched against many series.
pub const SELECTORS_MAX: usize = 64;
/// Their memory, which allows a short pattern in each, besides the [allowance](Pattern::allowance) for lists.
const SELECTOR_BYTES_MAX: usize = 2 << 20;

/// Returns the samples of the matching series as they were measured, from each node's latest values
/// and store, from replicas, and from the external store.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Select {
    /// A selector such as `node_network_up{device!="lo"}`. Repeatable. At least one is required.
    #[serde(deserialize_with = "deserialize_selectors")]
    #[schema(value_type = Vec<String>)]
    pub selector: Vec<Selector>,
    /// A node name, node set or group. Defaults to the nodes that `instance` matchers allow.
    pub nodes: Option<String>,
    /// The start in Unix seconds, inclusive. Without it, only the latest sample of each series that
    /// has not ended is returned.
    pub from: Option<Timestamp>,
    /// The end in Unix seconds, exclusive. Defaults to now.
    pub to: Option<Timestamp>,
    /// The stores to read.
    pub source: HistorySource,
}

impl Call for Select {
    type Response = Selection;
    const ROUTE: Route = Route::query("select").timeout(QUERY_TIMEOUT);
}

/// The result of [`Select`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Selection {
    /// The series with samples in the range, sorted by node, metric and labels.
    pub series: Vec<SelectedSeries>,
    /// The nodes that did not answer.
    pub unanswered: Vec<UnansweredNode>,
    /// The period for which the history lacks samples, if the answer reaches into one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gap: Option<HistoryGap>,
}

/// The samples of one series.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct SelectedSeries {
    /// The node or polled target, which is the `instance` label.
    pub node: String,
    /// The metric name.
    pub metric: String,
    /// The other labels. `job` is omitted if it is `node`.
    #[schema(value_type = std::collections::BTreeMap<String, String>)]
    pub labels: Labels,
    /// The base unit.
    pub unit: Unit,
    /// Gauge or counter.
    pub kind: Kind,
    /// `[time, value]` pairs, oldest first. The value `stale` marks an end of the series. Where only
    /// rollups remain, each gives the mean of a gauge or the last value of a counter.
    #[serde(with = "peermon_model::float::points")]
    #[schema(value_type = Vec<Vec<Float>>)]
    pub points: Vec<(Timestamp, f64)>,
}

/// Checks the number and memory of the selectors of one query.
///
/// # Errors
///
/// Returns [`Error::BadRequest`] if they exceed a limit.
pub fn check_selectors(selectors: &[Selector]) -> Result<(), Error> {
    if selectors.len() > SELECTORS_MAX {
        let message = format!("give at most {SELECTORS_MAX} selectors");
        return Err(Error::BadRequest(message));
    }

    let matchers = selectors.iter().flat_map(Selector::matchers);
    let text_bytes = matchers.map(|matcher| matcher.value().len()).sum();
    let bytes_max = SELECTOR_BYTES_MAX + Pattern::allowance(text_bytes);
    if selectors.iter().map(Selector::memory_bytes).sum::<usize>() > bytes_max {
        return Err(Error::BadRequest(format!(
            "the selectors need more than {} MiB of memory; use fewer patterns",
            bytes_max >> 20
        )));
    }
    Ok(())
}

/// Deserialises a list of selectors, without compiling those after the limits are reached.
///
/// # Errors
///
/// Fails if a selector is invalid, or if [`check_selectors`] fails.
pub fn deserialize_selectors<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<Selector>, D::Error> {
    deserializer.deserialize_seq(SelectorsVisitor)
}

struct SelectorsVisitor;

impl<'de> Visitor<'de> for SelectorsVisitor {
    type Value = Vec<Selector>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of selectors")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Vec<Selector>, A::Error> {
        let mut selectors = Vec::new();
        while let Some(selector) = items.next_element()? {
            selectors.push(selector);
            check_selectors(&selectors).map_err(de::Error::custom)?;
        }
        Ok(selectors)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_list_gets_more_memory_than_short_patterns() {
        let parse = |pattern: &str| {
            format!("{{a=~'{pattern}'}}")
                .parse::<Selector>()
                .expect("a selector")
        };
        let name = |n: u128| {
            format!(
                "{:x}",
                n.wrapping_mul(u128::MAX / 1_000_003 * 618_033) >> 32
            )
        };
        let list = parse(&format!(
            "({}):9100",
            Vec::from_iter((1..2_000).map(name)).join("|")
        ));
        assert!(list.memory_bytes() > SELECTOR_BYTES_MAX);
        assert!(check_selectors(&[list]).is_ok());
        assert!(check_selectors(&vec![parse(".{999}"); 4]).is_err());
    }
}
