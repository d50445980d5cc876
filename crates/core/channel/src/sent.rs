//! Counts a series once if its sender gives it to several nodes, as a Prometheus with two `remote_write` URLs does.
//!
//! Sources send only partial results, from which one series cannot be taken out. So each also says which sent series a
//! result has. A result is left out if others have all its series, and a partial overlap is an error.

use peermon_model::{Principal, Series, rendezvous};
use peermon_promql::{Buffer, Query};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// The series in one partial result that a sender may have given to other nodes too.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Sent {
    /// The hashes of their keys.
    #[serde(with = "peermon_api::packed")]
    hashes: Vec<u64>,
    /// Whether the result can also have other series.
    has_others: bool,
}

impl Sent {
    /// Describes the result of `part` over `buffer`, on the node `node`.
    pub(crate) fn of(part: &Query, buffer: &Buffer, node: &str) -> Sent {
        let selectors = part.selectors();
        let mut hashes = BTreeSet::new();
        let mut has_others = false;
        // A series that was only restored from history has no producer.
        for series in buffer.series().filter(|one| one.producer.is_some()) {
            let key = &series.key;
            if !can_be_repeated(series, node) {
                has_others =
                    has_others || selectors.iter().any(|one| one.matches_name(&key.metric));
            } else if selectors.iter().any(|one| one.matches(key)) {
                hashes.insert(rendezvous::hash(&format!("{} {key}", key.target)));
            }
        }
        Sent {
            has_others: has_others && !hashes.is_empty(),
            hashes: hashes.into_iter().collect(),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.hashes.is_empty()
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        size_of::<Sent>() + size_of_val(self.hashes.as_slice())
    }
}

fn can_be_repeated(series: &Series, node: &str) -> bool {
    let producer = series.producer.as_ref();
    producer.is_some_and(Principal::is_remote_writer)
        || (producer.is_some_and(Principal::pushes) && series.key.target != node)
}

/// Returns the positions of the results that only repeat others. Of equal ones, the first is kept.
///
/// Fails with the position of a result that has some of the others' series, and more.
pub(crate) fn repeats(results: &[Option<&Sent>]) -> Result<Vec<usize>, usize> {
    let known = results.iter().enumerate();
    let mut order = Vec::from_iter(known.filter_map(|(position, sent)| Some((position, (*sent)?))));
    order.sort_by_key(|(_, sent)| Reverse((sent.has_others, sent.hashes.len())));

    let mut counted = BTreeSet::<u64>::new();
    let mut repeats = Vec::new();
    for (position, sent) in order {
        match sent
            .hashes
            .iter()
            .filter(|one| counted.contains(one))
            .count()
        {
            0 => counted.extend(&sent.hashes),
            all if all == sent.hashes.len() && !sent.has_others => repeats.push(position),
            _ => return Err(position),
        }
    }
    Ok(repeats)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each text has a letter for each series, and `+` if there are others.
    fn check(results: &[&str]) -> Result<Vec<usize>, usize> {
        let sent = Vec::from_iter(results.iter().map(|text| {
            Sent {
                hashes: text
                    .bytes()
                    .filter(u8::is_ascii_alphabetic)
                    .map(u64::from)
                    .collect(),
                has_others: text.contains('+'),
            }
        }));
        repeats(&Vec::from_iter(sent.iter().map(Some)))
    }

    #[test]
    fn result_is_left_out_only_if_others_have_all_its_series() {
        assert_eq!(check(&["ab", "c", ""]), Ok(vec![]));
        assert_eq!(check(&["ab", "ab", "c"]), Ok(vec![1]));
        assert_eq!(check(&["a", "ab"]), Ok(vec![0]));
        assert_eq!(check(&["ab", "ab+"]), Ok(vec![0]));
        assert_eq!(check(&["ab", "bc"]), Err(1));
        assert_eq!(check(&["a+", "a+"]), Err(1));
    }
}
