//! The ring overlay, which every node computes independently from the set of live members.
//! Monitoring along several hash rings follows Rapid (Suresh et al., 2018).
//!
//! Small clusters use a full mesh instead, because two simultaneous failures could remove all ring
//! neighbours of a node.

use crate::config::consts::{LARGE_CLUSTER, MESH_MAX, RINGS_MAX, RINGS_MIN};
use crate::ids::Handle;
use crate::rng::mix;

/// The local node's neighbours on up to three rings. Each ring orders the live members by a
/// different hash.
#[derive(Debug)]
pub(crate) struct Overlay {
    nid: u64,
    members: usize,
    /// All other members, while the cluster is a full mesh.
    mesh: Vec<(u64, Handle)>,
    rings: [RingNeighbours; RINGS_MAX],
}

/// The distance and handle of the two neighbours on one ring.
#[derive(Clone, Copy, Debug, Default)]
struct RingNeighbours {
    predecessor: Option<(u64, Handle)>,
    successor: Option<(u64, Handle)>,
}

impl RingNeighbours {
    fn consider(&mut self, local: u64, candidate: u64, handle: Handle) {
        let keep_nearer = |side: &mut Option<(u64, Handle)>, distance| {
            if side.is_none_or(|s| (distance, handle) < s) {
                *side = Some((distance, handle));
            }
        };
        keep_nearer(&mut self.predecessor, local.wrapping_sub(candidate));
        keep_nearer(&mut self.successor, candidate.wrapping_sub(local));
    }

    fn contains(&self, handle: Handle) -> bool {
        [self.predecessor, self.successor]
            .into_iter()
            .flatten()
            .any(|s| s.1 == handle)
    }
}

fn position(ring: usize, nid: u64) -> u64 {
    mix(nid ^ mix(ring as u64 + 1))
}

impl Overlay {
    /// Creates an empty overlay for the local node `nid`.
    pub(crate) fn new(nid: u64) -> Self {
        Overlay {
            nid,
            members: 0,
            mesh: Vec::new(),
            rings: Default::default(),
        }
    }

    /// Returns the number of live members.
    pub(crate) fn len(&self) -> usize {
        self.members
    }

    /// Returns the number of rings in use at the current cluster size.
    fn active_rings(&self) -> usize {
        if self.len() < LARGE_CLUSTER {
            RINGS_MIN
        } else {
            RINGS_MAX
        }
    }

    fn is_mesh(&self) -> bool {
        self.members <= MESH_MAX
    }

    /// Adds a member that has come up.
    pub(crate) fn insert(&mut self, nid: u64, handle: Handle) {
        self.members += 1;
        self.consider(nid, handle);
    }

    fn consider(&mut self, nid: u64, handle: Handle) {
        if nid != self.nid {
            if self.is_mesh() {
                self.mesh.push((nid, handle));
            }
            for (index, ring) in self.rings.iter_mut().enumerate() {
                ring.consider(position(index, self.nid), position(index, nid), handle);
            }
        }
    }

    /// Removes a member. `up` lists the remaining live members.
    pub(crate) fn remove(
        &mut self,
        nid: u64,
        handle: Handle,
        up: impl Iterator<Item = (u64, Handle)>,
    ) {
        self.members -= 1;
        let was_neighbour = nid != self.nid && self.rings.iter().any(|ring| ring.contains(handle));
        if !(was_neighbour || self.is_mesh()) {
            return;
        }

        self.rings = Default::default();
        self.mesh.clear();
        up.for_each(|(nid, h)| self.consider(nid, h));
    }

    /// Returns the distinct neighbours on all rings. The local node need not be a member itself.
    pub(crate) fn neighbours(&self) -> Vec<Handle> {
        if self.is_mesh() {
            return self.mesh.iter().map(|(_, h)| *h).collect();
        }
        self.ring_neighbours(self.active_rings())
    }

    /// Returns the neighbours on the first two rings, which are sufficient for flooding records.
    pub(crate) fn flood_neighbours(&self) -> Vec<Handle> {
        self.ring_neighbours(RINGS_MIN)
    }

    /// Returns the distinct neighbours on the first `rings` rings.
    fn ring_neighbours(&self, rings: usize) -> Vec<Handle> {
        let mut found = Vec::with_capacity(6);
        for ring in &self.rings[..rings] {
            for (_, handle) in [ring.successor, ring.predecessor].into_iter().flatten() {
                if !found.contains(&handle) {
                    found.push(handle);
                }
            }
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::LOCAL;

    #[test]
    fn neighbours_are_symmetric_and_bounded() {
        for n in [1u16, 2, 3, 4, 5, 6, 7, 63, 127, 128, 300] {
            let nids: Vec<(u64, Handle)> = (0..n).map(|h| (mix(h.into()), Handle(h))).collect();
            let mut views: Vec<Overlay> = nids.iter().map(|(nid, _)| Overlay::new(*nid)).collect();
            views
                .iter_mut()
                .for_each(|o| nids.iter().for_each(|(nid, h)| o.insert(*nid, *h)));
            for handle in (0..n).map(Handle) {
                let neighbours = views[usize::from(handle)].neighbours();
                let max = if n < 128 { 4 } else { 6 };
                assert!(
                    neighbours.len() <= max
                        && neighbours.len() >= if n <= 5 { n as usize - 1 } else { 2 },
                    "{n}: {neighbours:?}"
                );
                assert!(!neighbours.contains(&handle));
                assert!(
                    neighbours
                        .iter()
                        .all(|x| views[usize::from(*x)].neighbours().contains(&handle)),
                    "{n}: {handle:?}"
                );
            }

            views
                .iter_mut()
                .skip(1)
                .for_each(|o| o.remove(nids[0].0, LOCAL, nids[1..].iter().copied()));
            assert!(
                views
                    .iter()
                    .skip(1)
                    .all(|o| o.len() == n as usize - 1 && !o.neighbours().contains(&LOCAL))
            );

            // The result must equal an overlay that never contained the removed member.
            for (view, (nid, _)) in views.iter().zip(&nids).skip(1) {
                let mut fresh = Overlay::new(*nid);
                nids[1..].iter().for_each(|(nid, h)| fresh.insert(*nid, *h));
                assert_eq!(view.neighbours(), fresh.neighbours());
            }
        }
    }
}
