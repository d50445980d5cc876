//! Assigns work to nodes without an election, by rendezvous hashing (Thaler and Ravishankar, 1998).

use crate::NodeId;

/// Orders `candidates` for the work named `key`: the owner first, then its standbys.
///
/// Removing a candidate does not change the order of the others.
pub fn rank(key: &str, candidates: impl IntoIterator<Item = NodeId>) -> Vec<NodeId> {
    let seed = hash(key);
    let mut ranked: Vec<_> = candidates.into_iter().collect();
    ranked.sort_by_cached_key(|id| order(seed, id));
    ranked
}

pub(crate) fn order(seed: u64, id: &NodeId) -> (u64, NodeId) {
    (mix(seed ^ id.nid()), *id)
}

/// Returns a hash of `key` that is the same on every node.
pub fn hash(key: &str) -> u64 {
    key.bytes().fold(0, |hash, b| mix(hash ^ u64::from(b)))
}

/// One step of SplitMix64. Unlike the standard library's hasher, it is the same in every build.
fn mix(x: u64) -> u64 {
    let x = x.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_is_spread_evenly_and_moves_to_the_standby() {
        let nodes = (0..5).map(|i| NodeId([i; 32]));
        let mut owned = [0; 5];
        for key in (0..1000).map(|i| format!("switch{i}")) {
            let ranked = rank(&key, nodes.clone());
            owned[usize::from(ranked[0].0[0])] += 1;
            let others = nodes.clone().filter(|id| *id != ranked[0]);
            assert_eq!(rank(&key, others), ranked[1..]);
        }
        assert!(owned.iter().all(|n| (150..250).contains(n)), "{owned:?}");
    }
}
