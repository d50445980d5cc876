//! Identifies a process, and reads its state from `/proc`.

use rustix::io::Errno;
use rustix::process::{Pid, getpid, test_kill_process, test_kill_process_group};
use serde::{Deserialize, Serialize};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::sync::LazyLock;

static BOOT_ID: LazyLock<String> = LazyLock::new(|| {
    let text = fs::read_to_string("/proc/sys/kernel/random/boot_id");
    text.unwrap_or_default().trim().into()
});
static NAMESPACE: LazyLock<u64> =
    LazyLock::new(|| fs::metadata("/proc/self/ns/pid").map_or(0, |file| file.ino()));

/// Returns a text that changes at each boot of this machine.
pub fn boot_id() -> &'static str {
    &BOOT_ID
}

/// One process among those of all machines and times.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProcessId {
    /// The [`boot_id`] of its machine.
    pub boot: String,
    /// The inode of its PID namespace.
    pub namespace: u64,
    /// Its ID in that namespace.
    pub pid: u32,
    /// Its start in clock ticks since the boot.
    pub start: u64,
}

impl ProcessId {
    /// Returns the calling process.
    pub fn current() -> ProcessId {
        let pid = getpid();
        ProcessId {
            boot: boot_id().into(),
            namespace: *NAMESPACE,
            pid: pid.as_raw_pid().cast_unsigned(),
            start: Stat::read(pid).map_or(0, |stat| stat.start),
        }
    }

    /// Returns whether its ID means the same to the calling process.
    pub fn is_local(&self) -> bool {
        self.boot == boot_id() && self.namespace == *NAMESPACE
    }

    /// Returns whether it is local and has not exited. This also works for a process that `hidepid` hides.
    pub fn is_alive(&self) -> bool {
        let Some(pid) = self.local_pid(self.pid) else {
            return false;
        };
        match Stat::read(pid) {
            Some(stat) => stat.start == self.start && !stat.has_exited,
            None => test_kill_process(pid) != Err(Errno::SRCH),
        }
    }

    /// Returns whether it is local, and its namespace has a process in `group`.
    pub fn has_group(&self, group: u32) -> bool {
        let group = self.local_pid(group);
        group.is_some_and(|group| test_kill_process_group(group) != Err(Errno::SRCH))
    }

    fn local_pid(&self, pid: u32) -> Option<Pid> {
        Pid::from_raw(pid.try_into().ok()?).filter(|_| self.is_local())
    }
}

/// Fields of `/proc/PID/stat`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stat {
    pub(crate) parent: Option<Pid>,
    /// Whether it is a zombie, and no other thread of it is left.
    pub(crate) has_exited: bool,
    pub(crate) ignores_sigterm: bool,
    pub(crate) start: u64,
}

impl Stat {
    pub(crate) fn read(pid: Pid) -> Option<Stat> {
        let line = fs::read(format!("/proc/{pid}/stat")).ok()?;
        // The name before the last parenthesis can contain anything.
        let name_end = line.iter().rposition(|byte| *byte == b')')?;
        let fields = Vec::from_iter(
            str::from_utf8(&line[name_end + 1..])
                .ok()?
                .split_whitespace(),
        );
        // The numbers are those of proc_pid_stat(5), in which the name is field 2.
        let field = |number: usize| fields.get(number - 3)?.parse::<u64>().ok();
        Some(Stat {
            parent: Pid::from_raw(field(4)?.try_into().ok()?),
            has_exited: *fields.first()? == "Z" && field(20)? <= 1,
            ignores_sigterm: field(33)? >> (signal_hook::consts::SIGTERM - 1) & 1 == 1,
            start: field(22)?,
        })
    }
}

/// Returns the processes that the caller can see.
pub(crate) fn list() -> impl Iterator<Item = (Pid, Stat)> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| {
        let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
        Some((pid, Stat::read(pid)?))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_of_another_boot_or_with_a_reused_id_is_not_alive() {
        let current = ProcessId::current();
        assert!(current.is_alive());

        let changes: [fn(&mut ProcessId); 3] = [
            |process| process.boot.push('x'),
            |process| process.namespace += 1,
            |process| process.start += 1,
        ];
        for change in changes {
            let mut other = current.clone();
            change(&mut other);
            assert!(!other.is_alive(), "{other:?}");
        }
    }
}
