//! Chooses nodes at random.

use crate::random::Random;

/// Returns all nodes, as is the default, or a few of them.
pub(super) fn placement(nodes: usize, random: &mut Random) -> Vec<usize> {
    let count = *random.pick(&[1, 2, 2, nodes, nodes, nodes]);
    some_nodes(nodes, count, random)
}

pub(super) fn some_nodes(nodes: usize, count: usize, random: &mut Random) -> Vec<usize> {
    let mut chosen = random.sample(&Vec::from_iter(1..=nodes), count);
    chosen.sort_unstable();
    chosen
}
