//! The `keep` and `drop` filters of a source.

use crate::error::{DefinitionError, DefinitionError::Invalid};
use peermon_model::names::NAME_LABEL;
use peermon_model::{Pattern, Selector, SeriesKey};
use std::collections::BTreeSet;

/// The memory of one list, besides its [allowance](Pattern::allowance). Every node compiles the filters of all sources
/// in the cluster settings.
const LIST_BYTES_MAX: usize = 512 << 10;

/// Chooses the series that a source records.
#[derive(Clone)]
pub(crate) struct Filter {
    keep: Option<List>,
    drop: List,
}

#[derive(Clone, Default)]
struct List {
    /// The metrics that are listed only by name.
    names: BTreeSet<String>,
    /// The other entries, with each of which a sample is compared.
    selectors: Vec<Selector>,
}

impl Filter {
    pub(crate) fn new(keep: &[String], drop: &[String]) -> Result<Filter, DefinitionError> {
        let kept = List::parse(keep).map_err(|error| DefinitionError::part("keep", error))?;
        Ok(Filter {
            keep: (!keep.is_empty()).then_some(kept),
            drop: List::parse(drop).map_err(|error| DefinitionError::part("drop", error))?,
        })
    }

    /// Returns whether a series matches `keep`, unless that is empty, and does not match `drop`.
    pub(crate) fn accepts(&self, key: &SeriesKey) -> bool {
        self.keep.as_ref().is_none_or(|keep| keep.matches(key)) && !self.drop.matches(key)
    }
}

impl List {
    fn parse(texts: &[String]) -> Result<List, DefinitionError> {
        let bytes_max = LIST_BYTES_MAX + Pattern::allowance(texts.iter().map(String::len).sum());
        let mut list = List::default();
        let mut bytes = 0;
        for text in texts {
            let selector = text.parse::<Selector>().map_err(DefinitionError::other)?;
            bytes += selector.memory_bytes();
            if bytes > bytes_max {
                return Err(Invalid(format!(
                    "the limit is {} KiB of memory; prefer `*` to regular expressions",
                    bytes_max >> 10
                )));
            }
            match (selector.matchers(), selector.possible_values(NAME_LABEL)) {
                ([_], Some(names)) => list.names.extend(names.iter().cloned()),
                _ => list.selectors.push(selector),
            }
        }
        Ok(list)
    }

    fn matches(&self, key: &SeriesKey) -> bool {
        self.names.contains(&key.metric) || self.selectors.iter().any(|one| one.matches(key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_can_have_a_thousand_metrics_in_any_form() -> Result<(), DefinitionError> {
        let names =
            Vec::from_iter((0..1_000).map(|n| format!("app_queue{n}_wait{n}_seconds_total")));
        let wildcards = Vec::from_iter(names.iter().map(|name| name.replace("total", "*")));
        let pattern = format!("{{__name__=~'{}|go_.*'}}", names.join("|"));
        for keep in [names.clone(), wildcards, vec![pattern]] {
            let filter = Filter::new(&keep, &names[..1])?;
            let accepts = |name: &str| filter.accepts(&SeriesKey::new("db", name));
            assert!(accepts(&names[999]) && !accepts(&names[0]) && !accepts("app_queue1"));
        }
        Ok(())
    }
}
