//! The tree that a command sees. Paths have no leading slash, and the root is the empty path.
//!
//! A statistic that the node does not serve is absent, never local.

use super::remote::{Access, Details, Files, RemoteNode};
use parking_lot::Mutex;
use peermon_api::Error;
use peermon_api::files::{BLOCK_DIRECTORY, FILE_GROUPS, PROC_FILES, ProcessFiles, ProcessStat};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Where the local procfs is mounted. It is not listed.
pub(super) const LOCAL_PROC: &str = "proc/.local";
pub(super) const PASSWD: &str = "etc/passwd";
/// The directories of `/sys` that are replaced. `/sys` itself stays, because libsensors checks its
/// type, and so does `/sys/fs`, where programs find their own resource limits.
pub(super) const SYS_DIRECTORIES: &[&str] = &[
    "sys/block",
    "sys/bus",
    "sys/class",
    "sys/dev",
    "sys/devices",
    "sys/firmware",
    "sys/kernel",
    "sys/module",
];
/// What programs read about themselves and the kernel that runs them, relative to `/proc`.
const LOCAL_FILES: &[&str] = &[
    "filesystems",
    "mounts",
    "self",
    "sys/crypto",
    "sys/kernel/cap_last_cap",
    "sys/kernel/ngroups_max",
    "sys/kernel/overflowgid",
    "sys/kernel/overflowuid",
    "sys/kernel/random",
    "sys/vm/overcommit_memory",
    "thread-self",
];
const DISKS_BY_NAME: &str = "sys/class/block";
const DISKS_BY_NUMBER: &str = "sys/dev/block";
const TASK_FILES: &[&str] = &["cgroup", "cmdline", "comm", "stat", "statm", "status"];

/// `PF_KTHREAD` in the flags of `stat`.
const KERNEL_THREAD: u64 = 0x0020_0000;
/// The unit of times in procfs, `USER_HZ`.
const TICKS_PER_SECOND: f64 = 100.0;
/// How soon after reading the uptime a command lists processes, if it computes their ages from it.
const UPTIME_USE_TIME: Duration = Duration::from_secs(1);

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) enum Kind {
    Directory,
    File,
    Link(String),
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Entry {
    pub(super) path: String,
    pub(super) kind: Kind,
    pub(super) uid: u32,
    pub(super) gid: u32,
}

impl Entry {
    /// Returns an entry that belongs to root.
    pub(super) fn new(path: &str, kind: Kind) -> Entry {
        Entry {
            path: path.into(),
            kind,
            uid: 0,
            gid: 0,
        }
    }
}

/// The process that makes a request.
#[derive(Clone, Copy)]
pub(super) struct Reader {
    pub(super) thread: u32,
    pub(super) uid: u32,
}

/// Entries by path. The directories above them are implied.
type Entries = BTreeMap<String, Kind>;

pub(super) struct View {
    node: Arc<RemoteNode>,
    /// What exists without asking the node.
    fixed: Entries,
    local_passwd: String,
    last_uptime: Mutex<Option<UptimeRead>>,
}

struct UptimeRead {
    thread: u32,
    time: Instant,
    ticks: f64,
}

impl View {
    pub(super) fn new(node: Arc<RemoteNode>, local_passwd: String) -> View {
        let mut fixed = Entries::from([(PASSWD.into(), Kind::File)]);
        let directories = FILE_GROUPS
            .iter()
            .map(|group| group.directory)
            .chain(SYS_DIRECTORIES.iter().copied())
            .chain([LOCAL_PROC, DISKS_BY_NAME, DISKS_BY_NUMBER]);
        fixed.extend(directories.map(|path| (path.into(), Kind::Directory)));
        for file in PROC_FILES {
            fixed.insert(format!("proc/{file}"), Kind::File);
        }
        for file in LOCAL_FILES {
            fixed.insert(format!("proc/{file}"), local_link(file));
        }

        View {
            node,
            fixed,
            local_passwd,
            last_uptime: Mutex::default(),
        }
    }

    /// Returns whether `path` exists for as long as the view does.
    pub(super) fn is_fixed(&self, path: &str) -> bool {
        kind_in(&self.fixed, path, Kind::clone).is_some()
    }

    pub(super) fn find(&self, path: &str, reader: Reader) -> Result<Option<Entry>, Error> {
        if let Some(task) = TaskPath::parse(path) {
            return self.find_in_process(path, task, reader);
        }
        let mut kind = kind_in(&self.fixed, path, Kind::clone);
        if kind.is_none()
            && let Some(group) = group_of(path)
        {
            let files = self.node.files(group, Access::Lookup)?;
            kind = if is_within(path, group) {
                kind_in(&files, path, |_| Kind::File)
            } else {
                disk_links(&files).remove(path)
            };
        }
        Ok(kind.map(|kind| Entry::new(path, kind)))
    }

    /// Returns the entries of a directory.
    pub(super) fn list(
        &self,
        path: &str,
        reader: Reader,
        access: Access<'_>,
    ) -> Result<Vec<Entry>, Error> {
        if let Some(task) = TaskPath::parse(path) {
            return self.list_in_process(path, task, access);
        }
        let mut children = children_in(&self.fixed, path, Kind::clone);
        children.remove(LOCAL_PROC);
        if let Some(group) = group_of(path) {
            let files = self.node.files(group, access)?;
            children.extend(if is_within(path, group) {
                children_in(&files, path, |_| Kind::File)
            } else {
                children_in(&disk_links(&files), path, Kind::clone)
            });
        }

        let mut entries: Vec<_> = children
            .into_iter()
            .map(|(path, kind)| Entry::new(&path, kind))
            .collect();
        if path == "proc" {
            entries.extend(self.list_processes(reader, access)?);
        }
        Ok(entries)
    }

    /// Returns the contents of a file, or `None` if it no longer exists.
    pub(super) fn read(
        &self,
        path: &str,
        reader: Reader,
        access: Access<'_>,
    ) -> Result<Option<String>, Error> {
        if let Some(task) = TaskPath::parse(path) {
            let processes = self.node.processes(task.details(), access)?;
            let process = processes.get(&task.pid);
            return Ok(process.and_then(|process| task.contents(process, reader)));
        }
        if path == PASSWD {
            return Ok(Some(passwd(&self.local_passwd, self.node.users())));
        }

        let group = group_of(path).filter(|_| !self.is_fixed(path));
        let files = self.node.files(group.unwrap_or(path), access)?;
        let text = files.get(path).cloned();
        if path == "proc/uptime" {
            let seconds = text.as_deref().and_then(parse_uptime);
            *self.last_uptime.lock() = seconds.map(|seconds| UptimeRead {
                thread: reader.thread,
                time: Instant::now(),
                ticks: seconds * TICKS_PER_SECOND,
            });
        }
        Ok(text)
    }

    fn list_processes(&self, reader: Reader, access: Access<'_>) -> Result<Vec<Entry>, Error> {
        // `ps` shows a huge age for a process that is younger than the uptime it has just read.
        let uptime = self
            .last_uptime
            .lock()
            .as_ref()
            .filter(|read| read.thread == reader.thread && read.time.elapsed() < UPTIME_USE_TIME)
            .map_or(f64::INFINITY, |read| read.ticks);
        let had_started = |process: &&ProcessFiles| {
            let stat = ProcessStat::parse(&process.stat);
            let start = stat.and_then(|stat| stat.field::<f64>(ProcessStat::START));
            start.is_none_or(|start| start <= uptime)
        };

        let processes = self.node.processes(Details::default(), access)?;
        let entries = processes
            .values()
            .filter(had_started)
            .map(|process| owned_entry(process, format!("proc/{}", process.pid), Kind::Directory));
        Ok(entries.collect())
    }

    fn find_in_process(
        &self,
        path: &str,
        task: TaskPath<'_>,
        reader: Reader,
    ) -> Result<Option<Entry>, Error> {
        let processes = self.node.processes(task.details(), Access::Lookup)?;
        let Some(process) = processes.get(&task.pid) else {
            // `ps` does not start unless it finds itself.
            let own = format!("/proc/{}/task/{}", reader.thread, task.pid);
            let is_own = task.thread.is_none() && task.name.is_none() && Path::new(&own).exists();
            return Ok(is_own.then(|| Entry::new(path, local_link(&task.pid.to_string()))));
        };

        let kind = match task.name {
            _ if task.stat(process).is_none() => return Ok(None),
            None => Kind::Directory,
            Some("task") if task.thread.is_none() => Kind::Directory,
            Some(name) if TASK_FILES.contains(&name) => Kind::File,
            Some(_) => return Ok(None),
        };
        Ok(Some(owned_entry(process, path.into(), kind)))
    }

    fn list_in_process(
        &self,
        path: &str,
        task: TaskPath<'_>,
        access: Access<'_>,
    ) -> Result<Vec<Entry>, Error> {
        let details = Details {
            threads: task.name == Some("task"),
            command_lines: false,
        };
        let processes = self.node.processes(details, access)?;
        let Some(process) = processes.get(&task.pid) else {
            return Ok(Vec::new());
        };

        let child = |name: &str, kind| owned_entry(process, format!("{path}/{name}"), kind);
        if details.threads {
            let threads = process.threads.keys();
            return Ok(threads
                .map(|id| child(&id.to_string(), Kind::Directory))
                .collect());
        }
        let files = TASK_FILES.iter().map(|name| child(name, Kind::File));
        let threads = task
            .thread
            .is_none()
            .then(|| child("task", Kind::Directory));
        Ok(files.chain(threads).collect())
    }
}

/// A path of the form `proc/PID[/task/TID][/NAME]`.
#[derive(Clone, Copy)]
pub(super) struct TaskPath<'a> {
    pid: u32,
    thread: Option<u32>,
    name: Option<&'a str>,
}

impl<'a> TaskPath<'a> {
    pub(super) fn parse(path: &'a str) -> Option<TaskPath<'a>> {
        let components: Vec<_> = path.strip_prefix("proc/")?.split('/').collect();
        let (thread, name) = match components[1..] {
            [] => (None, None),
            [name] => (None, Some(name)),
            ["task", thread] => (Some(thread.parse().ok()?), None),
            ["task", thread, name] => (Some(thread.parse().ok()?), Some(name)),
            _ => return None,
        };
        Some(TaskPath {
            pid: components[0].parse().ok()?,
            thread,
            name,
        })
    }

    fn details(&self) -> Details {
        Details {
            threads: self.thread.is_some(),
            command_lines: self.name == Some("cmdline"),
        }
    }

    fn stat<'p>(&self, process: &'p ProcessFiles) -> Option<&'p String> {
        match self.thread {
            Some(thread) => process.threads.get(&thread),
            None => Some(&process.stat),
        }
    }

    fn contents(&self, process: &ProcessFiles, reader: Reader) -> Option<String> {
        let text = self.stat(process)?;
        let stat = ProcessStat::parse(text)?;
        match self.name? {
            "cgroup" => process.cgroup.clone(),
            "cmdline" => Some(command_line(process, stat, reader)),
            "comm" => Some(format!("{}\n", stat.name)),
            "stat" => Some(text.clone()),
            "statm" => Some(process.statm.clone()),
            "status" if self.thread.is_some() => Some(thread_status(&process.status, stat)),
            "status" => Some(process.status.clone()),
            _ => None,
        }
    }
}

/// Returns the seconds in the text of `/proc/uptime`.
pub(super) fn parse_uptime(text: &str) -> Option<f64> {
    text.split_ascii_whitespace().next()?.parse().ok()
}

fn command_line(process: &ProcessFiles, stat: ProcessStat<'_>, reader: Reader) -> String {
    // A command that root starts may change its user, and then loses root's access.
    let may_see = reader.uid == rustix::process::geteuid().as_raw() || reader.uid == process.uid;
    let flags: u64 = stat.field(ProcessStat::FLAGS).unwrap_or(0);
    match &process.cmdline {
        Some(line) if may_see => line.clone(),
        _ if flags & KERNEL_THREAD != 0 => String::new(),
        // Programs take a process with an empty command line for a kernel thread.
        _ => format!("{}\0", stat.name),
    }
}

/// Returns the `status` of a process with the identity of one of its threads.
fn thread_status(status: &str, thread: ProcessStat<'_>) -> String {
    let lines = status.split_inclusive('\n').filter_map(|line| {
        Some(match line.split_once(':')?.0 {
            "Name" => format!("Name:\t{}\n", thread.name.replace('\n', "\\n")),
            "Pid" => format!("Pid:\t{}\n", thread.id),
            "State" => format!("State:\t{}\n", thread.fields().next()?.1),
            // These are counted for each thread.
            "voluntary_ctxt_switches" | "nonvoluntary_ctxt_switches" => return None,
            _ => line.into(),
        })
    });
    lines.collect()
}

/// Returns the local `/etc/passwd`, preceded by the node's names for its users.
fn passwd(local: &str, mut users: BTreeMap<u32, String>) -> String {
    users.insert(ProcessFiles::HIDDEN_ID, "?".into());
    let mut text = String::new();
    for (uid, name) in users {
        let is_valid = |c: char| c != ':' && !c.is_control();
        if !name.chars().all(is_valid) {
            continue;
        }
        // A local user keeps their home directory and shell.
        let id = uid.to_string();
        let line = local
            .lines()
            .find(|line| line.split(':').nth(2) == Some(&id));
        match line.and_then(|line| line.split_once(':')) {
            Some((local_name, _)) if local_name == name => {}
            Some((_, rest)) => text += &format!("{name}:{rest}\n"),
            None => text += &format!("{name}:*:{uid}:{uid}::/:/sbin/nologin\n"),
        }
    }
    text + local
}

/// Returns the links by which programs find a disk or partition from its name or number.
fn disk_links(files: &Files) -> Entries {
    let mut links = Entries::new();
    for (path, number) in files {
        if let Some(directory) = path.strip_suffix("/dev")
            && let Some((_, name)) = directory.rsplit_once('/')
            && is_within(directory, BLOCK_DIRECTORY)
            && !directory.contains("..")
        {
            let link = Kind::Link(format!("../../../{directory}"));
            links.insert(format!("{DISKS_BY_NAME}/{name}"), link.clone());
            links.insert(format!("{DISKS_BY_NUMBER}/{}", number.trim()), link);
        }
    }
    links
}

/// Returns the directory of the group of files from which `path` comes.
fn group_of(path: &str) -> Option<&'static str> {
    if is_within(path, DISKS_BY_NAME) || is_within(path, DISKS_BY_NUMBER) {
        return Some(BLOCK_DIRECTORY);
    }
    let mut directories = FILE_GROUPS.iter().map(|group| group.directory);
    directories.find(|directory| is_within(path, directory))
}

fn is_within(path: &str, directory: &str) -> bool {
    Path::new(path).starts_with(directory)
}

pub(super) fn join(directory: &str, name: &str) -> String {
    match directory {
        "" => name.into(),
        _ => format!("{directory}/{name}"),
    }
}

fn kind_in<T>(map: &BTreeMap<String, T>, path: &str, kind: fn(&T) -> Kind) -> Option<Kind> {
    let implied = || descendants(map, path).next().map(|_| Kind::Directory);
    map.get(path).map(kind).or_else(implied)
}

fn children_in<T>(map: &BTreeMap<String, T>, directory: &str, kind: fn(&T) -> Kind) -> Entries {
    let children = descendants(map, directory).map(|(below, value)| match below.split_once('/') {
        Some((name, _)) => (join(directory, name), Kind::Directory),
        None => (join(directory, below), kind(value)),
    });
    children.collect()
}

/// Returns the entries below `directory`, with paths relative to it.
fn descendants<'a, T>(
    map: &'a BTreeMap<String, T>,
    directory: &str,
) -> impl Iterator<Item = (&'a str, &'a T)> + use<'a, T> {
    let prefix = join(directory, "");
    map.range(prefix.clone()..)
        .map_while(move |(path, value)| Some((path.strip_prefix(&prefix)?, value)))
}

fn local_link(file: &str) -> Kind {
    Kind::Link(format!("/{LOCAL_PROC}/{file}"))
}

fn owned_entry(process: &ProcessFiles, path: String, kind: Kind) -> Entry {
    Entry {
        path,
        kind,
        uid: process.uid,
        gid: process.gid,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remote_user_names_come_first_and_cannot_add_lines() {
        let local = "root:x:0:0::/root:/bin/sh\nada:x:1000:1000::/srv/ada:/bin/sh\n";
        let users = [(0, "root"), (1000, "bob"), (1001, "eve"), (7, "a::0:0\nb")];
        let text = passwd(local, users.map(|(uid, name)| (uid, name.into())).into());
        assert_eq!(
            text.strip_suffix(local).unwrap(),
            "bob:x:1000:1000::/srv/ada:/bin/sh\n\
             eve:*:1001:1001::/:/sbin/nologin\n\
             ?:*:4294967294:4294967294::/:/sbin/nologin\n"
        );
    }

    #[test]
    fn node_cannot_link_to_local_files() {
        let paths = ["sys/block/../../root/dev", "root/dev", "sys/block/sda/dev"];
        let links = disk_links(&paths.map(|path| (path.into(), "8:0\n".into())).into());
        let sda = Kind::Link("../../../sys/block/sda".into());
        assert_eq!(links.keys().len(), 2);
        assert_eq!(links["sys/dev/block/8:0"], sda);
    }
}
