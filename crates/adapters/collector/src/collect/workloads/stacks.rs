//! Counts I/O once, although the kernel counts it for a volume and again for each device below it.

use peermon_host::Root;
use peermon_host::file::read_trimmed;
use peermon_host::sysfs::entries;
use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};

/// Layers of block devices that are followed, such as LUKS on LVM on RAID on partitions.
const DEPTH_MAX: usize = 8;

/// Which block devices are built on which. Devices are named `MAJOR:MINOR`.
pub(super) struct Stacks {
    directory: PathBuf,
    /// All devices below each one that has been looked up.
    below: HashMap<String, Vec<String>>,
}

impl Stacks {
    pub(super) fn new(root: &Root) -> Stacks {
        Stacks {
            directory: root.path("sys/dev/block"),
            below: HashMap::new(),
        }
    }

    /// Returns the bytes that a workload transferred, given those of each device.
    ///
    /// A stack counts with its top devices, so a mirror does not double the result. If one device
    /// below has more, the workload also uses it directly, and that number counts instead. The result
    /// never falls while the counters rise.
    pub(super) fn total(&mut self, bytes: &BTreeMap<String, u64>) -> u64 {
        if bytes.len() > 1 {
            bytes.keys().for_each(|device| self.look_up(device));
        }
        let below = |device: &String| self.below.get(device).map_or(&[][..], Vec::as_slice);
        let is_top = |device: &String| !bytes.keys().any(|other| below(other).contains(device));

        // The devices below each stack, and the bytes of its top devices.
        let mut stacks: Vec<(Vec<&String>, u64)> = Vec::new();
        for (top, count) in bytes.iter().filter(|(device, _)| is_top(device)) {
            let mut stack = (Vec::from_iter(below(top)), *count);
            let overlapping = stacks.extract_if(.., |(lower, _)| {
                lower.iter().any(|d| below(top).contains(d))
            });
            for (lower, count) in overlapping {
                stack.0.extend(lower);
                stack.1 = stack.1.saturating_add(count);
            }
            stacks.push(stack);
        }

        let totals = stacks.iter().map(|(lower, top)| {
            let counts = lower.iter().filter_map(|device| bytes.get(*device));
            *counts.fold(top, std::cmp::max)
        });
        totals.fold(0, u64::saturating_add)
    }

    fn look_up(&mut self, device: &str) {
        if !self.below.contains_key(device) {
            let mut found = Vec::new();
            add_lower(&self.directory.join(device), DEPTH_MAX, &mut found);
            self.below.insert(device.into(), found);
        }
    }
}

/// Appends the devices below the one with the sysfs directory `dir`.
fn add_lower(dir: &Path, depth: usize, found: &mut Vec<String>) {
    if depth == 0 {
        return;
    }
    let mut lower = entries(&dir.join("slaves"));
    // The I/O of a partition is counted for its disk.
    if dir.join("partition").exists() {
        lower.push(dir.join(".."));
    }
    for dir in lower {
        if let Some(device) = read_trimmed(&dir.join("dev")).filter(|dev| !found.contains(dev)) {
            found.push(device);
            add_lower(&dir, depth - 1, found);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fault_tests::Machine;

    #[test]
    fn stacked_devices_count_once() {
        // Two volumes are on a mirror of a partition of `a` and the whole of `b`.
        let machine = Machine::new();
        for volume in ["v", "w"] {
            let mirror = format!("sys/dev/block/{volume}/slaves/md0");
            machine.write(&format!("{mirror}/dev"), "m");
            machine.write(&format!("{mirror}/slaves/sdb/dev"), "b");
            machine.write("sda/dev", "a");
            machine.write("sda/sda1/dev", "a1");
            machine.write("sda/sda1/partition", "1");
            let link = machine.root.path(&format!("{mirror}/slaves/sda1"));
            std::os::unix::fs::symlink(machine.root.path("sda/sda1"), link).expect("linked");
        }

        let mut stacks = Stacks::new(&machine.root);
        let mut total = |counts: &[(&str, u64)]| {
            stacks.total(&counts.iter().map(|(d, n)| (d.to_string(), *n)).collect())
        };
        assert_eq!(total(&[("a", 10), ("c", 5)]), 15);
        assert_eq!(total(&[("v", 10), ("m", 10), ("a", 10), ("b", 10)]), 10);
        assert_eq!(
            total(&[("v", 4), ("w", 6), ("a", 10), ("b", 10), ("c", 5)]),
            15
        );
        assert_eq!(total(&[("v", 10), ("a", 13), ("b", 10)]), 13);
    }
}
