//! Recognises a state directory that has come to another machine with a disk image.
//!
//! No single property identifies a machine: some imaging tools keep the machine ID, network cards
//! are replaced, and hosts are renamed. The directory records all three, and two changes make it a
//! copy. Unlike the check in gossip, this works while the original is off.

use super::{
    ADDRESSES, CLUSTER_KEYS, NODE_KEY, PEERS, RECEIPT, ROSTER, SETTINGS, StateDir, StateError, file,
};
use peermon_collector::Root;
use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

pub(super) const MACHINE: &str = "machine";
/// The directory to which a copy moves the files of the original.
const ORIGINAL: &str = "original";
/// What the node and its features store about one machine, besides the node key.
const OF_NODE: &[&str] = &[
    ADDRESSES,
    "alerts.jsonl",
    "deferred-mail.json",
    "export",
    "former-names",
    "history",
    "https.crt",
    "https.key",
    "pushed.json",
    "sessions.json",
];
/// What ties a node to its cluster, besides the root secret.
const OF_CLUSTER: &[&str] = &[RECEIPT, PEERS, ROSTER, SETTINGS];
/// The `addr_assign_type` of a MAC address that the hardware has.
const PERMANENT: &str = "0";

/// The properties by which machines are told apart.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Machine {
    name: String,
    /// The machine ID, unless it lasts only until the next boot.
    id: Option<String>,
    mac_addresses: BTreeSet<String>,
    /// Whether the last start found other hardware, but no other sign of a copy. A clone may be
    /// named only after its first boot.
    has_moved: bool,
}

impl Machine {
    /// Describes the host of the node `name`. Returns `None` in an application container, where all
    /// properties can change at each start.
    pub(crate) fn read(root: &Root, name: &str) -> Option<Machine> {
        // Container runtimes mount the host name, and systemd mounts a transient machine ID.
        if is_mount_point(&root.path("etc/hostname")) {
            return None;
        }
        let id_file = root.path("etc/machine-id");
        let id = read_line(&id_file)?;
        Some(Machine {
            name: name.into(),
            id: (!is_mount_point(&id_file)).then_some(id),
            mac_addresses: mac_addresses(root),
            has_moved: false,
        })
    }

    /// Parses `NAME ID MAC...`.
    #[cfg(test)]
    pub(super) fn parse(text: &str) -> Machine {
        let mut words = text.split(' ').map(String::from);
        Machine {
            name: words.next().expect("a name"),
            id: words.next(),
            mac_addresses: words.collect(),
            has_moved: false,
        }
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// Returns whether this is the `recorded` machine, perhaps renamed, and not another that has the same home directory.
    pub(super) fn continues(&self, recorded: &Machine) -> bool {
        let has_same_id = self.id.is_some() && self.id == recorded.id;
        self.name == recorded.name || (has_same_id && !self.has_other_hardware(recorded))
    }

    fn has_other_hardware(&self, other: &Machine) -> bool {
        !self.mac_addresses.is_empty()
            && !other.mac_addresses.is_empty()
            && self.mac_addresses.is_disjoint(&other.mac_addresses)
    }

    fn is_other_than(&self, recorded: &Machine) -> bool {
        let changes = [
            self.name != recorded.name,
            self.id != recorded.id,
            self.has_other_hardware(recorded) || recorded.has_moved,
        ];
        changes.into_iter().filter(|changed| *changed).count() >= 2
    }
}

impl StateDir {
    /// Records that the directory is on `machine`. If it is a copy, first sets the original's files
    /// aside, so that the node starts with a new key. `has_seeds` says whether members are configured.
    ///
    /// Returns whether the hardware has changed, so that a new name would reveal a copy.
    pub(crate) fn bind_to(
        &self,
        mut machine: Machine,
        has_seeds: bool,
    ) -> Result<bool, StateError> {
        if let Some(recorded) = self.machine() {
            if recorded == machine {
                return Ok(false);
            }
            let cluster = self.cluster()?;
            let is_unused = cluster.is_unused() && self.peers().is_empty() && !has_seeds;
            let is_joining = self.invitation()?.is_some() && !cluster.has_root_secret();
            // Such a node has no membership to lose, so other hardware is evidence enough.
            let starts_afresh = is_unused || is_joining;

            let has_moved = machine.has_other_hardware(&recorded);
            if machine.is_other_than(&recorded) || (has_moved && starts_afresh) {
                tracing::warn!(
                    original = recorded.name,
                    moved_to = %self.dir.join(ORIGINAL).display(),
                    "the state directory comes from another machine; starting as a new node"
                );
                self.set_original_aside(starts_afresh)?;
            } else {
                machine.has_moved = has_moved;
            }
        }

        // The daemon also starts on a full or read-only disk.
        let stored = self.store_machine(&machine);
        if let Err(error) = &stored {
            tracing::warn!(%error, "cannot record the machine");
        }
        Ok(machine.has_moved && stored.is_ok())
    }

    /// Records the name of a running node whose key is known to be its own.
    pub(crate) fn confirm_machine(&self, name: String) -> Result<(), StateError> {
        let Some(machine) = self.machine() else {
            return Ok(());
        };
        self.store_machine(&Machine {
            name,
            has_moved: false,
            ..machine
        })
    }

    fn machine(&self) -> Option<Machine> {
        serde_json::from_slice(&self.read(MACHINE).ok()??).ok()
    }

    fn store_machine(&self, machine: &Machine) -> Result<(), StateError> {
        let json = serde_json::to_vec(machine).expect("a machine has no map");
        self.write(MACHINE, json)
    }

    fn set_original_aside(&self, with_cluster: bool) -> Result<(), StateError> {
        file::ensure_private_directory(&self.dir.join(ORIGINAL))?;
        self.set_aside(NODE_KEY)?;
        for name in OF_NODE {
            // The history may be a mount point. It then counts as a copy of the original's.
            if let Err(error) = self.set_aside(name) {
                tracing::warn!(%error, "keeping a file of the original machine");
            }
        }

        // Clones that kept an unused root secret would discover each other, and form a cluster.
        if with_cluster {
            OF_CLUSTER
                .iter()
                .try_for_each(|name| self.set_aside(name))?;
            if !self.is_key_file_explicit {
                self.set_aside(CLUSTER_KEYS)?;
            }
        }
        Ok(())
    }

    fn set_aside(&self, name: &str) -> Result<(), StateError> {
        let path = self.dir.join(name);
        let target = self.dir.join(ORIGINAL).join(name);
        self.contents.borrow_mut().remove(name);
        if !path.exists() {
            return Ok(());
        }
        // The original may itself have been a clone.
        if target.is_dir() {
            fs::remove_dir_all(&target).map_err(file::io_error("remove", &target))?;
        }
        fs::rename(&path, target).map_err(file::io_error("rename", &path))
    }
}

/// Returns the permanent addresses of the network cards. A system container has no cards, so those
/// of its virtual interfaces count.
fn mac_addresses(root: &Root) -> BTreeSet<String> {
    let entries = fs::read_dir(root.path("sys/class/net"))
        .into_iter()
        .flatten();
    let mut interfaces = Vec::from_iter(entries.flatten().map(|entry| entry.path()));
    let is_card = |path: &PathBuf| path.join("device").exists();
    if interfaces.iter().any(is_card) {
        interfaces.retain(|path| {
            is_card(path) && read_line(&path.join("addr_assign_type")).as_deref() == Some(PERMANENT)
        });
    }

    let addresses = interfaces
        .iter()
        .filter_map(|path| read_line(&path.join("address")));
    // Loopback interfaces and tunnels have only zeros.
    addresses
        .filter(|address| address.contains(|c| c != '0' && c != ':'))
        .collect()
}

fn read_line(path: &Path) -> Option<String> {
    Some(fs::read_to_string(path).ok()?.lines().next()?.into())
}

/// Before Linux 5.8, only a mount from another device is recognised.
fn is_mount_point(path: &Path) -> bool {
    let stat = |path: &Path| statx(CWD, path, AtFlags::empty(), StatxFlags::empty()).ok();
    let Some((file, parent)) = stat(path).zip(path.parent().and_then(stat)) else {
        return false;
    };
    if file
        .stx_attributes_mask
        .contains(StatxAttributes::MOUNT_ROOT)
    {
        return file.stx_attributes.contains(StatxAttributes::MOUNT_ROOT);
    }
    (file.stx_dev_major, file.stx_dev_minor) != (parent.stx_dev_major, parent.stx_dev_minor)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TempDir;

    /// Starts a node on the machine `a 1 x`, and then on each `NAME ID MAC...`. `expected` lists
    /// what it still has of the first start.
    fn check(has_peers: bool, machines: &[&str], expected: &str) {
        let dir = TempDir::new();
        let path = dir.path().join("state");
        let start = |text: &str| {
            let machine = Machine::parse(text);
            let state = StateDir::open(&path, None).expect("open");
            state.bind_to(machine, false).expect("bind");
            let cluster = state.cluster().expect("a cluster").policy().cluster;
            if has_peers {
                state
                    .store_peers(&[([127, 0, 0, 1], 1).into()])
                    .expect("store");
            }
            (state.node_key().expect("a key").id(), cluster)
        };
        let first = start("a 1 x");
        fs::create_dir(path.join("history")).expect("create");
        let last = machines.iter().fold(first, |_, machine| start(machine));

        let kept = [
            (first.0 == last.0).then_some("key"),
            path.join("history").exists().then_some("history"),
            (first.1 == last.1).then_some("cluster"),
        ];
        let kept = Vec::from_iter(kept.into_iter().flatten()).join(" ");
        assert_eq!(kept, expected, "{machines:?}");
    }

    #[test]
    fn member_survives_one_change_at_a_time() {
        for machines in [
            &["a 2 x", "a 3 x", "b 3 x"][..],
            &["a 1 y", "a 1 y", "b 1 y"],
            &["b 1 x y"],
            &["b 1"],
        ] {
            check(true, machines, "key history cluster");
        }
    }

    #[test]
    fn copy_of_a_member_is_a_new_node_of_its_cluster() {
        for machines in [&["b 2 x"][..], &["b 1 y"], &["a 2 y"], &["a 1 y", "b 1 y"]] {
            check(true, machines, "cluster");
        }
    }

    #[test]
    fn copy_of_an_unused_installation_keeps_nothing() {
        check(false, &["a 1 y"], "");
        check(false, &["b 2 x"], "");
        check(false, &["a 2 x", "b 2 x"], "key history cluster");
    }

    #[test]
    fn machine_needs_an_id_and_has_only_permanent_addresses() {
        let dir = TempDir::new();
        let root = Root::host_at(dir.path());
        let write = |path: &str, text: &str| {
            let path = root.path(path);
            fs::create_dir_all(path.parent().expect("a parent")).expect("create");
            fs::write(path, text).expect("write");
        };
        write("etc/machine-id", "");
        assert_eq!(Machine::read(&root, "a"), None);

        write("sys/class/net/lo/address", "00:00\n");
        write("sys/class/net/br0/address", "02:01\n");
        assert_eq!(Vec::from_iter(mac_addresses(&root)), ["02:01"]);
        for (card, address, kind) in [("eth0", "00:02", "0"), ("wlan0", "02:03", "3")] {
            write(&format!("sys/class/net/{card}/device"), "");
            write(&format!("sys/class/net/{card}/address"), address);
            write(&format!("sys/class/net/{card}/addr_assign_type"), kind);
        }
        assert_eq!(Vec::from_iter(mac_addresses(&root)), ["00:02"]);
    }
}
