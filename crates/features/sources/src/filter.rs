//! The `keep` and `drop` filters of a source.

use crate::error::{DefinitionError, DefinitionError::Invalid};
use peermon_model::{Selector, SeriesKey};

/// Each sample is compared with every selector.
const SELECTORS_MAX: usize = 64;
/// The memory of one list. Every node compiles the filters of all sources in the cluster settings.
const LIST_BYTES_MAX: usize = 512 << 10;

/// Chooses the series that a source records.
#[derive(Clone)]
pub(crate) struct Filter {
    keep: Vec<Selector>,
    drop: Vec<Selector>,
}

impl Filter {
    pub(crate) fn new(keep: &[String], drop: &[String]) -> Result<Filter, DefinitionError> {
        Ok(Filter {
            keep: parse(keep).map_err(|error| DefinitionError::part("keep", error))?,
            drop: parse(drop).map_err(|error| DefinitionError::part("drop", error))?,
        })
    }

    /// Returns whether a series matches `keep`, unless that is empty, and does not match `drop`.
    pub(crate) fn accepts(&self, key: &SeriesKey) -> bool {
        let matches = |selector: &Selector| selector.matches(key);
        (self.keep.is_empty() || self.keep.iter().any(matches)) && !self.drop.iter().any(matches)
    }
}

fn parse(texts: &[String]) -> Result<Vec<Selector>, DefinitionError> {
    let mut selectors = Vec::new();
    let mut bytes = 0;
    for text in texts {
        let selector = text.parse::<Selector>().map_err(DefinitionError::other)?;
        bytes += selector.memory_bytes();
        if selectors.len() >= SELECTORS_MAX || bytes > LIST_BYTES_MAX {
            return Err(Invalid(format!(
                "the limit is {SELECTORS_MAX} selectors and {} KiB of memory; prefer `*` to \
                 regular expressions, and combine names as in {{__name__=~\"a|b\"}}",
                LIST_BYTES_MAX >> 10
            )));
        }
        selectors.push(selector);
    }
    Ok(selectors)
}
