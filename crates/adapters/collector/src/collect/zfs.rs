//! The state of ZFS pools, from `/proc/spl/kstat/zfs`. Reading it takes no lock that a hung pool holds.

use super::{Collector, Round, Setup};
use crate::cap::{Condition, DeviceCap};
use crate::container::is_lxc_guest;
use crate::limits::RAID_ARRAYS_MAX;
use crate::metrics::{metrics, push_labelled};
use peermon_faults::kinds::{ZFS_DEGRADED, ZFS_FAULTED};
use peermon_faults::{Fault, Faults};
use peermon_host::CollectError;
use peermon_host::file::read_trimmed;
use peermon_host::sysfs::{entries, file_name};
use peermon_model::{LabelValues, Metric, Sample, Unit};
use std::path::{Path, PathBuf};

metrics! {
    STATE = &Metric::gauge("node_zfs_zpool_state", Unit::None,
        "1 if the pool is in this state, otherwise 0.")
        .with_labels(&["zpool", "state"]);
}

const STATES: [&str; 7] = [
    "online",
    "degraded",
    "faulted",
    "offline",
    "removed",
    "unavail",
    "suspended",
];

struct Zfs {
    /// `None` in an LXC guest. It sees its host's pools, whose faults are not its own.
    directory: Option<PathBuf>,
    faults: Faults,
    cap: DeviceCap,
}

struct Pool {
    name: String,
    /// One of [`STATES`], or `None` in between, as during an import.
    state: Option<&'static str>,
}

pub(crate) fn make(setup: &Setup) -> Box<dyn Collector> {
    Box::new(Zfs {
        directory: (!is_lxc_guest(&setup.root)).then(|| setup.root.path("proc/spl/kstat/zfs")),
        faults: setup.faults.clone(),
        cap: DeviceCap::new(RAID_ARRAYS_MAX),
    })
}

impl Collector for Zfs {
    fn collect(&mut self, round: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        let paths = self.directory.as_deref().map(entries).unwrap_or_default();
        let pools = Vec::from_iter(paths.iter().filter_map(|path| Pool::read(path)));

        let found = pools.iter().filter_map(Pool::fault).collect();
        let is_unknown = |name: &str| pools.iter().any(|p| p.name == name && p.state.is_none());
        self.faults
            .observe(&[&ZFS_DEGRADED, &ZFS_FAULTED], found, is_unknown);

        let labels: Vec<LabelValues> = pools.iter().map(|pool| [&pool.name].into()).collect();
        let conditions = pools.iter().map(Pool::condition);
        let selected = self.cap.select(round.now, labels.iter().zip(conditions));
        for (pool, _) in pools.iter().zip(selected).filter(|(_, is_in)| *is_in) {
            for state in STATES {
                let labels = [&*pool.name, state].into();
                push_labelled(out, STATE, &labels, pool.state == Some(state));
            }
        }
        Ok(())
    }

    fn omitted(&self) -> usize {
        self.cap.omitted()
    }
}

impl Pool {
    /// Returns `None` for the other statistics in the directory.
    fn read(path: &Path) -> Option<Pool> {
        // `zpool import` opens a pool under a name such as `$import` to examine it.
        let name = Some(file_name(path)).filter(|name| !name.starts_with('$'))?;
        let text = read_trimmed(&path.join("state"))?;
        let state = STATES.into_iter().find(|s| s.eq_ignore_ascii_case(&text));
        Some(Pool { name, state })
    }

    fn condition(&self) -> Condition {
        match self.state {
            Some("online") => Condition::Healthy,
            _ => Condition::Faulty,
        }
    }

    fn fault(&self) -> Option<Fault> {
        let state = self.state?;
        let (kind, problem) = match state {
            "online" => return None,
            "degraded" => (&ZFS_DEGRADED, "is degraded"),
            _ => (&ZFS_FAULTED, "cannot be used"),
        };
        let reason = format!("ZFS pool {} {problem}", self.name);
        let evidence = format!("its state is {}", state.to_ascii_uppercase());
        Some(Fault::new(kind, &self.name, &reason, &evidence))
    }
}
