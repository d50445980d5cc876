//! Keeps a command from signalling or changing a local process when it means a remote one.
//!
//! A PID namespace would not do: the command's own processes would get the lowest PIDs, which every
//! node also lists.

use super::remote::RemoteNode;
use super::seccomp::{Call, Rule, Verdict};
use libc::c_long;
use peermon_api::files::ProcessStat;
use rustix::io::Errno;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// How a system call names the processes on which it acts.
#[derive(Clone, Copy)]
enum Addressing {
    /// This argument is a PID, or 0 for the caller.
    Process(usize),
    /// The first argument is a thread or its process. `raise` and `abort` use these calls.
    Thread,
    /// As in kill(2).
    Kill,
    /// The first argument is this value for a process, the next one for a group, or a user. The
    /// second one is its ID.
    Priority(i32),
}

const CALLS: &[(c_long, Addressing)] = &[
    (libc::SYS_kill, Addressing::Kill),
    (libc::SYS_tkill, Addressing::Thread),
    (libc::SYS_tgkill, Addressing::Thread),
    (libc::SYS_rt_tgsigqueueinfo, Addressing::Thread),
    (libc::SYS_rt_sigqueueinfo, Addressing::Process(0)),
    (libc::SYS_pidfd_open, Addressing::Process(0)),
    (libc::SYS_setpriority, Addressing::Priority(0)),
    (libc::SYS_ioprio_set, Addressing::Priority(1)),
    (libc::SYS_sched_setaffinity, Addressing::Process(0)),
    (libc::SYS_sched_setattr, Addressing::Process(0)),
    (libc::SYS_sched_setparam, Addressing::Process(0)),
    (libc::SYS_sched_setscheduler, Addressing::Process(0)),
    (libc::SYS_prlimit64, Addressing::Process(0)),
    (libc::SYS_migrate_pages, Addressing::Process(0)),
    (libc::SYS_move_pages, Addressing::Process(0)),
    (libc::SYS_process_vm_readv, Addressing::Process(0)),
    (libc::SYS_process_vm_writev, Addressing::Process(0)),
    (libc::SYS_perf_event_open, Addressing::Process(1)),
    (libc::SYS_ptrace, Addressing::Process(1)),
];

pub(super) fn rules() -> impl Iterator<Item = Rule> {
    CALLS.iter().map(|&(call, addressing)| Rule {
        call,
        unless_zero: match addressing {
            Addressing::Process(index) => Some(index),
            _ => None,
        },
    })
}

/// Lets a command act only on its own processes, and only if their PIDs are not remote ones too.
pub(super) struct SignalGuard {
    pub(super) node: Arc<RemoteNode>,
    /// The target of `/proc/PID/ns/mnt` for the command's processes.
    pub(super) namespace: PathBuf,
}

impl SignalGuard {
    /// Returns `None` if the call does not act on processes.
    pub(super) fn check(&self, call: &Call) -> Option<Verdict> {
        let (_, addressing) = CALLS.iter().find(|(number, _)| *number == call.number)?;
        let first = call.int(0);
        let result = match *addressing {
            Addressing::Process(index) => self.check_process(call.int(index)),
            Addressing::Thread if is_own_thread(call.thread, first) => Ok(()),
            Addressing::Thread => self.check_process(first),
            Addressing::Kill if first > 0 => self.check_process(first),
            Addressing::Kill if first == -1 => Err(Errno::PERM),
            Addressing::Kill => self.check_group(call.thread, first.unsigned_abs()),
            Addressing::Priority(process) if first == process => self.check_process(call.int(1)),
            Addressing::Priority(process) if first == process + 1 => {
                self.check_group(call.thread, call.int(1).unsigned_abs())
            }
            Addressing::Priority(_) => Err(Errno::PERM),
        };
        Some(result.map_or_else(Verdict::Fail, |()| Verdict::Continue))
    }

    fn check_process(&self, pid: i32) -> Result<(), Errno> {
        if pid == 0 {
            return Ok(());
        }
        let pid = u32::try_from(pid).map_err(|_| Errno::PERM)?;
        let is_own = self.belongs_to_command(pid);
        match self.node.listed_id(pid) {
            // If the node is this machine, it lists the command's processes too.
            Some(id) if is_own && id.start == local_field(pid, ProcessStat::START) => Ok(()),
            Some(_) => Err(Errno::PERM),
            None if is_own => Ok(()),
            None => Err(Errno::SRCH),
        }
    }

    /// Checks a process group, or the caller's if `group` is 0.
    fn check_group(&self, caller: u32, group: u32) -> Result<(), Errno> {
        let is_remote = self.node.listed_id(group).is_some_and(|id| {
            id.start.is_none() || id.start != local_field(group, ProcessStat::START)
        });
        let group = match group {
            0 => local_field(caller, ProcessStat::GROUP).ok_or(Errno::SRCH)?,
            _ if is_remote => return Err(Errno::PERM),
            _ => group,
        };

        let entries = fs::read_dir("/proc").map_err(|_| Errno::PERM)?;
        let mut members = entries
            .flatten()
            .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
            .filter(|pid| local_field(*pid, ProcessStat::GROUP) == Some(group))
            .peekable();
        members.peek().ok_or(Errno::SRCH)?;
        match members.all(|pid| self.belongs_to_command(pid)) {
            true => Ok(()),
            false => Err(Errno::PERM),
        }
    }

    /// A process that has exited, or has made a namespace of its own, is known by its parent.
    fn belongs_to_command(&self, pid: u32) -> bool {
        let is_inside = |pid: u32| {
            fs::read_link(format!("/proc/{pid}/ns/mnt")).is_ok_and(|link| link == self.namespace)
        };
        is_inside(pid) || local_field(pid, ProcessStat::PARENT).is_some_and(is_inside)
    }
}

fn is_own_thread(caller: u32, thread: i32) -> bool {
    Path::new(&format!("/proc/{caller}/task/{thread}")).exists()
}

fn local_field<T: std::str::FromStr>(pid: u32, number: usize) -> Option<T> {
    let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
    ProcessStat::parse(&String::from_utf8_lossy(&stat))?.field(number)
}
