//! Keeps a driver's GPUs in one order, including those that it no longer reports.

use super::{Gpu, Identity, Problem, Reading};

/// Every GPU that a driver has reported, in the order of their first appearance.
#[derive(Default)]
pub(super) struct Inventory(Vec<Gpu>);

impl Inventory {
    pub(super) fn gpus(&self) -> &[Gpu] {
        &self.0
    }

    /// Takes a reading. A known GPU that is missing from it is lost.
    pub(super) fn update(&mut self, reading: &Reading) {
        let found = match reading {
            Ok(found) => found,
            Err(error) => return self.invalidate(&Problem::Unknown(error.clone())),
        };
        self.invalidate(&Problem::Lost);

        // The driver's order can change when a GPU goes, so it only places those without an address.
        let mut is_taken = vec![false; self.0.len()];
        let mut unplaced = Vec::new();
        for gpu in found {
            let is_same = |known: &Gpu| known.identity.is_same_device(&gpu.identity);
            match self.0.iter().position(is_same) {
                Some(place) => {
                    is_taken[place] = true;
                    self.replace(place, gpu);
                }
                None => unplaced.push(gpu),
            }
        }
        for gpu in unplaced {
            let is_candidate = |(known, is_taken): (&Gpu, &bool)| {
                let may_be_same = known.identity.is_anonymous() || gpu.identity.is_anonymous();
                !is_taken && may_be_same && known.identity.position == gpu.identity.position
            };
            match self.0.iter().zip(&is_taken).position(is_candidate) {
                Some(place) => {
                    is_taken[place] = true;
                    self.replace(place, gpu);
                }
                None => self.0.push(gpu.clone()),
            }
        }
    }

    /// Discards the readings. A GPU that is lost stays so.
    pub(super) fn invalidate(&mut self, problem: &Problem) {
        for gpu in &mut self.0 {
            gpu.invalidate(problem);
        }
    }

    /// A GPU that does not respond keeps the identity and the partitions that it had.
    fn replace(&mut self, place: usize, gpu: &Gpu) {
        let known = std::mem::replace(&mut self.0[place], gpu.clone());
        if gpu.problem.is_some() && gpu.memory_total.is_none() && gpu.partitions.is_empty() {
            let replaced = &mut self.0[place];
            replaced.identity = known.identity;
            replaced.partitions = known.partitions;
            for partition in &mut replaced.partitions {
                partition.problem.clone_from(&gpu.problem);
            }
        }
    }
}

impl Gpu {
    fn invalidate(&mut self, problem: &Problem) {
        let lost = self.problem.take().filter(|old| *old == Problem::Lost);
        *self = Gpu {
            identity: std::mem::take(&mut self.identity),
            partitions: std::mem::take(&mut self.partitions),
            problem: lost.or_else(|| Some(problem.clone())),
            ..Gpu::default()
        };
        for partition in &mut self.partitions {
            partition.invalidate(problem);
        }
    }
}

impl Identity {
    fn is_anonymous(&self) -> bool {
        self.pci.is_none() && self.uuid.is_none()
    }

    fn is_same_device(&self, other: &Identity) -> bool {
        match (&self.pci, &other.pci) {
            (Some(first), Some(second)) => first == second,
            _ => self.uuid.is_some() && self.uuid == other.uuid,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads GPUs with these addresses. `-` does not respond, and `?` has no address.
    fn check(inventory: &mut Inventory, addresses: &str, expected: &str) {
        let gpu = |(position, address): (usize, char)| Gpu {
            identity: Identity {
                position,
                pci: address.is_alphabetic().then(|| address.into()),
                ..Identity::default()
            },
            problem: (address == '-').then_some(Problem::Lost),
            ..Gpu::default()
        };
        inventory.update(&Ok(addresses.chars().enumerate().map(gpu).collect()));

        let describe = |gpu: &Gpu| {
            let mark = if gpu.problem.is_some() { "!" } else { "" };
            format!("{}{mark}", gpu.identity.pci.as_deref().unwrap_or("?"))
        };
        let found: String = inventory.gpus().iter().map(describe).collect();
        assert_eq!(found, expected, "{addresses}");
    }

    #[test]
    fn lost_gpu_keeps_its_index_and_identity() {
        let inventory = &mut Inventory::default();
        check(inventory, "a-c", "a?!c");
        check(inventory, "abc", "abc");
        check(inventory, "a-c", "ab!c");
        check(inventory, "ac", "ab!c");
        check(inventory, "", "a!b!c!");
        check(inventory, "dabc", "abcd");

        let inventory = &mut Inventory::default();
        check(inventory, "??", "??");
        check(inventory, "?", "??!");
    }
}
