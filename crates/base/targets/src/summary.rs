//! The part of a node's record that says which targets it polls.

use peermon_model::{Extension, NodeEntry};

/// A node with 50 targets matches about a tenth of other names, which only costs a request.
pub(crate) const BYTES: usize = 32;

/// A Bloom filter of the names of the targets that a node polls.
///
/// Every node that runs a source advertises one. It is empty if all samples describe the node.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Summary(pub(crate) [u8; BYTES]);

impl Summary {
    /// The summary that contains every name.
    pub const ALL: Summary = Summary([u8::MAX; BYTES]);

    /// Returns a node's summary, or `None` if it runs no sources.
    pub fn of(node: &NodeEntry) -> Option<Summary> {
        let bytes = node.record.extensions.get(&Extension::TARGETS)?;
        Some(Summary(bytes[..].try_into().unwrap_or_default()))
    }

    /// Returns whether the node may poll one of the targets. False positives are possible.
    pub fn may_poll<'a>(node: &NodeEntry, names: impl IntoIterator<Item = &'a String>) -> bool {
        let summary = Summary::of(node).filter(|summary| *summary != Summary::default());
        summary.is_some_and(|summary| names.into_iter().any(|name| summary.may_contain(name)))
    }

    /// Adds a target.
    pub fn insert(&mut self, name: &str) {
        for bit in bits(name) {
            self.0[bit / 8] |= 1 << (bit % 8);
        }
    }

    /// Adds the targets of another summary.
    pub fn merge(&mut self, other: &Summary) {
        for (byte, other) in self.0.iter_mut().zip(other.0) {
            *byte |= other;
        }
    }

    /// Returns the value of [`Extension::TARGETS`].
    pub fn encode(&self) -> Vec<u8> {
        if *self == Summary::default() {
            return Vec::new();
        }
        self.0.to_vec()
    }

    /// Returns whether it has no targets.
    pub fn is_empty(&self) -> bool {
        *self == Summary::default()
    }

    /// Returns whether a target may have been added. False positives are possible.
    pub fn may_contain(&self, name: &str) -> bool {
        bits(name)
            .iter()
            .all(|bit| self.0[bit / 8] & (1 << (bit % 8)) != 0)
    }
}

/// Returns a name's bits, from a multiplicative hash that is the same in every build.
fn bits(name: &str) -> [usize; 3] {
    let step = |hash: u64, byte: u8| {
        (hash.rotate_left(29) ^ u64::from(byte)).wrapping_mul(0x9e37_79b9_7f4a_7c15)
    };
    let [a, b, c, ..] = name.bytes().fold(1, step).to_be_bytes();
    [a, b, c].map(usize::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contains_its_targets_and_few_others() {
        let mut summary = Summary::default();
        (0..20).for_each(|i| summary.insert(&format!("switch{i}")));

        let contains = |i: &i32| summary.may_contain(&format!("switch{i}"));
        assert!((0..20).all(|i| contains(&i)));
        assert!((20..1020).filter(contains).count() < 50);
    }
}
