//! Reads `/proc/PID` and removes what the caller may not see.

use crate::reader::read_file;
use peermon_api::files::{ProcessFiles, ProcessFilesPage, ProcessStat};
use peermon_collector::{Root, names_of_users, read_command_line};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

/// A page ends with the process that takes it over this size.
pub(crate) const PAGE_BYTES: usize = 512 << 10;
/// Threads of one process, which take about 4 MiB.
const THREADS_MAX: usize = 16_384;

/// The fields of `stat` that the kernel shows only to a process's owner, such as addresses.
const PRIVATE_FIELDS: &[usize] = &[26, 27, 28, 29, 30, 35, 45, 46, 47, 48, 49, 50, 51, 52];
const TERMINAL_FIELD: usize = 7;

/// Prefixes of the lines of `status` that are served.
const STATUS_LINES: &[&str] = &[
    "State:",
    "Tgid:",
    "Pid:",
    "PPid:",
    "Vm",
    "Rss",
    "Threads:",
    "Cpus_allowed_list:",
    "voluntary_ctxt_switches:",
    "nonvoluntary_ctxt_switches:",
];
/// The lines that are also served if names are.
const NAMING_LINES: &[&str] = &["Name:", "Uid:", "Gid:"];

/// Whose command lines a caller may see.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum CommandLines {
    None,
    Of(u32),
    All,
}

/// What to read of each process.
pub(crate) struct Scan {
    /// Whether programs and their owners may be identified. If not, there are no command lines.
    pub(crate) names: bool,
    pub(crate) threads: bool,
    pub(crate) command_lines: CommandLines,
    /// The time after which a page ends, once it has a process.
    pub(crate) time_max: Duration,
}

impl Scan {
    /// Reads the processes whose PID is at least `from`, until the page is full.
    pub(crate) fn read_page(&self, root: &Root, from: u32) -> io::Result<ProcessFilesPage> {
        let proc = root.path("proc");
        let mut page = ProcessFilesPage {
            listed: true,
            ..ProcessFilesPage::default()
        };
        let started = Instant::now();
        let mut bytes = 0;
        for &pid in list_ids(&proc)?.range(from..) {
            if bytes >= PAGE_BYTES || (bytes > 0 && started.elapsed() >= self.time_max) {
                page.next = Some(pid);
                break;
            }
            // A process can exit at any time.
            if let Some(process) = self.read_process(&proc.join(pid.to_string()), pid) {
                bytes += size(&process);
                page.processes.push(process);
            }
        }

        let uids = page.processes.iter().map(|process| process.uid).collect();
        page.users = names_of_users(root, &uids);
        Ok(page)
    }

    fn read_process(&self, directory: &Path, pid: u32) -> Option<ProcessFiles> {
        let read = |name: &str| read_file(&directory.join(name)).ok();
        let stat = self.read_stat(directory)?;
        let status = read("status")?;
        let mut process = ProcessFiles {
            pid,
            uid: ProcessFiles::HIDDEN_ID,
            gid: ProcessFiles::HIDDEN_ID,
            stat,
            statm: read("statm")?,
            status: self.filter_status(&status),
            ..ProcessFiles::default()
        };
        if self.threads {
            process.threads = self.read_threads(directory, &process);
        }
        if !self.names {
            return Some(process);
        }

        let [real_uid, effective_uid] = real_and_effective(&status, "Uid:")?;
        let [_, effective_gid] = real_and_effective(&status, "Gid:")?;
        process.uid = effective_uid;
        process.gid = effective_gid;
        process.cgroup = read("cgroup");

        let shows_command_line = match self.command_lines {
            CommandLines::None => false,
            CommandLines::Of(uid) => uid == real_uid,
            CommandLines::All => true,
        };
        if shows_command_line {
            let bytes = read_command_line(directory);
            process.cmdline = bytes.map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        }
        Some(process)
    }

    fn read_threads(&self, directory: &Path, process: &ProcessFiles) -> BTreeMap<u32, String> {
        let stat = ProcessStat::parse(&process.stat);
        if stat.and_then(|stat| stat.field(ProcessStat::THREADS)) == Some(1) {
            return BTreeMap::from([(process.pid, process.stat.clone())]);
        }

        let task = directory.join("task");
        let ids = list_ids(&task).unwrap_or_default();
        ids.into_iter()
            .take(THREADS_MAX)
            .filter_map(|id| Some((id, self.read_stat(&task.join(id.to_string()))?)))
            .collect()
    }

    fn read_stat(&self, directory: &Path) -> Option<String> {
        let text = read_file(&directory.join("stat")).ok()?;
        let stat = ProcessStat::parse(&text)?;

        let is_hidden =
            |number| PRIVATE_FIELDS.contains(&number) || (number == TERMINAL_FIELD && !self.names);
        let fields: Vec<_> = stat
            .fields()
            .map(|(number, value)| if is_hidden(number) { "0" } else { value })
            .collect();
        let name = if self.names { stat.name } else { "?" };
        Some(format!("{} ({name}) {}\n", stat.id, fields.join(" ")))
    }

    fn filter_status(&self, status: &str) -> String {
        let mut filtered = String::new();
        if !self.names {
            let ids = format!("\t{}", ProcessFiles::HIDDEN_ID).repeat(4);
            filtered = format!("Name:\t?\nUid:{ids}\nGid:{ids}\n");
        }
        for line in status.split_inclusive('\n') {
            let is_among = |prefixes: &[&str]| prefixes.iter().any(|key| line.starts_with(key));
            if is_among(STATUS_LINES) || (self.names && is_among(NAMING_LINES)) {
                filtered.push_str(line);
            }
        }
        filtered
    }
}

fn list_ids(directory: &Path) -> io::Result<BTreeSet<u32>> {
    let entries = directory.read_dir()?.flatten();
    let ids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    Ok(ids.collect())
}

fn real_and_effective(status: &str, key: &str) -> Option<[u32; 2]> {
    let line = status.lines().find_map(|line| line.strip_prefix(key))?;
    let mut ids = line.split_ascii_whitespace();
    Some([ids.next()?.parse().ok()?, ids.next()?.parse().ok()?])
}

fn size(process: &ProcessFiles) -> usize {
    let files = [&process.stat, &process.statm, &process.status];
    files
        .into_iter()
        .chain(&process.cgroup)
        .chain(&process.cmdline)
        .chain(process.threads.values())
        .map(String::len)
        .sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    /// Returns a host whose processes each belong to the UID that equals their PID.
    fn host(pids: std::ops::Range<u32>) -> tempfile::TempDir {
        let host = tempfile::tempdir().unwrap();
        fs::create_dir(host.path().join("etc")).unwrap();
        fs::write(host.path().join("etc/passwd"), "ada:x:1:1::/:/bin/sh\n").unwrap();
        for pid in pids {
            let directory = host.path().join(format!("proc/{pid}"));
            fs::create_dir_all(&directory).unwrap();
            let write = |name, text: &str| fs::write(directory.join(name), text).unwrap();
            write("stat", &format!("{pid} (a) tool) S{}\n", " 1".repeat(49)));
            write("statm", "1 1 1 1 0 1 0\n");
            write(
                "status",
                &format!("Name:\ta) tool\nUid:\t{pid}\t{pid}\nGid:\t5\t5\nCapEff:\t1\n"),
            );
            write("cgroup", "0::/tool.service\n");
            write("cmdline", &format!("tool\0{}\0", "secret".repeat(1000)));
        }
        host
    }

    fn read(host: &Path, names: bool, command_lines: CommandLines, from: u32) -> ProcessFilesPage {
        let scan = Scan {
            names,
            threads: true,
            command_lines,
            time_max: Duration::MAX,
        };
        scan.read_page(&Root::host_at(host), from).unwrap()
    }

    #[test]
    fn owner_sees_only_own_command_lines_and_no_addresses() {
        let page = read(host(1..3).path(), true, CommandLines::Of(2), 0);
        assert_eq!(page.users, BTreeMap::from([(1, "ada".into())]));
        assert_eq!(page.processes[0].cmdline, None);
        assert!(page.processes[1].cmdline.is_some());
        assert!(!page.processes[0].status.contains("CapEff"));

        let stat = ProcessStat::parse(&page.processes[0].stat).unwrap();
        assert_eq!(stat.name, "a) tool");
        assert_eq!(stat.field(ProcessStat::START), Some(1));
        assert_eq!(stat.field(28), Some(0), "the address of the stack");
    }

    #[test]
    fn hidden_names_appear_nowhere() {
        let page = read(host(1..2).path(), false, CommandLines::All, 0);
        assert_eq!(page.processes[0].uid, ProcessFiles::HIDDEN_ID);
        let text = format!("{page:?}");
        for name in ["tool", "secret", "ada", "Uid:\\t1"] {
            assert!(!text.contains(name), "{name} in {text}");
        }
    }

    #[test]
    fn pages_cover_every_process_once() {
        let host = host(1..200);
        let first = read(host.path(), true, CommandLines::All, 0);
        let second = read(host.path(), true, CommandLines::All, first.next.unwrap());
        assert_eq!(second.next, None);

        let processes = first.processes.iter().chain(&second.processes);
        assert!(processes.map(|process| process.pid).eq(1..200));
    }
}
