//! Fetches a node's files when they are read. Nothing old is served in place of an error.

use parking_lot::Mutex;
use peermon_api::files::{ProcessFiles, ProcessStat, ReadFiles, ReadProcessFiles};
use peermon_api::{Connection, ConnectionExt, Error};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The time that a command gets for one pass over a response, and for each file or task in it.
const SCAN_TIME_MIN: Duration = Duration::from_millis(100);
const SCAN_TIME_PER_ITEM: Duration = Duration::from_micros(500);
const SCAN_TIME_MAX: Duration = Duration::from_secs(5);
/// A slow response is used for this many times as long as it took, or a pass would mostly wait.
const SCAN_TIME_PER_FETCH_TIME: u32 = 4;
/// How long reads fail at once after a failure, so that a scan waits for only one timeout.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long a PID counts as remote after it was last listed.
const LISTED_TIME: Duration = Duration::from_mins(10);
/// Pages of one process list: enough for 200,000 processes.
const PAGES_MAX: usize = 512;

pub(super) type Files = BTreeMap<String, String>;
pub(super) type Processes = BTreeMap<u32, ProcessFiles>;

/// The node that a command sees.
pub struct RemoteNode {
    name: String,
    daemon: Arc<dyn Connection>,
    interval: Duration,
    files: Mutex<HashMap<String, Option<Response<Files>>>>,
    processes: Mutex<ProcessCache>,
    listed: Mutex<Listed>,
    failure: Mutex<Option<(Instant, Error)>>,
}

/// Why a response is needed.
#[derive(Clone, Copy)]
pub(super) enum Access<'a> {
    /// To see whether a path exists.
    Lookup,
    /// To return the contents of this file or directory.
    Read(&'a str),
}

/// The optional parts of a process list. Each is requested from its first use on.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Details {
    pub(super) threads: bool,
    pub(super) command_lines: bool,
}

#[derive(Default)]
struct ProcessCache {
    details: Details,
    response: Option<Response<Processes>>,
}

/// What the process lists have contained.
#[derive(Default)]
struct Listed {
    is_hidden: bool,
    ids: HashMap<u32, ListedId>,
    users: BTreeMap<u32, String>,
}

/// The ID of a remote process, thread or process group.
#[derive(Clone, Copy)]
pub(super) struct ListedId {
    /// The start time in clock ticks since boot, or `None` for a group whose leader has exited.
    pub(super) start: Option<u64>,
    seen: Instant,
}

impl RemoteNode {
    /// Contacts the node. A file that is read again within `interval` is not fetched again.
    ///
    /// # Errors
    ///
    /// Fails if the node does not answer.
    pub fn connect(
        name: &str,
        daemon: Arc<dyn Connection>,
        interval: Duration,
    ) -> Result<Arc<RemoteNode>, Error> {
        let node = RemoteNode {
            name: name.into(),
            daemon,
            interval,
            files: Mutex::default(),
            processes: Mutex::default(),
            listed: Mutex::default(),
            failure: Mutex::default(),
        };
        // The command may name a PID that it has not listed itself.
        node.processes(Details::default(), Access::Lookup)?;
        Ok(Arc::new(node))
    }

    /// Returns whether the node's privacy setting keeps it from listing processes.
    pub fn hides_processes(&self) -> bool {
        self.listed.lock().is_hidden
    }

    /// Returns the cause of the last read that failed.
    pub fn last_failure(&self) -> Option<Error> {
        self.failure.lock().clone().map(|(_, error)| error)
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn listed_id(&self, id: u32) -> Option<ListedId> {
        self.listed.lock().ids.get(&id).copied()
    }

    /// Returns the names of the users whose processes have been listed, by UID.
    pub(super) fn users(&self) -> BTreeMap<u32, String> {
        self.listed.lock().users.clone()
    }

    /// Returns a procfs file or a group of files.
    pub(super) fn files(&self, path: &str, access: Access<'_>) -> Result<Arc<Files>, Error> {
        let mut cache = self.files.lock();
        let slot = cache.entry(path.into()).or_default();
        self.reuse_or_fetch(slot, access, || {
            let request = ReadFiles {
                node: self.name.clone(),
                path: path.into(),
            };
            let files = self.daemon.call(&request)?.files;
            Ok(Response::new(files.len(), files))
        })
    }

    pub(super) fn processes(
        &self,
        needed: Details,
        access: Access<'_>,
    ) -> Result<Arc<Processes>, Error> {
        let mut cache = self.processes.lock();
        let details = Details {
            threads: cache.details.threads || needed.threads,
            command_lines: cache.details.command_lines || needed.command_lines,
        };
        if details != cache.details {
            cache.details = details;
            cache.response = None;
        }
        self.reuse_or_fetch(&mut cache.response, access, || {
            self.fetch_processes(details)
        })
    }

    fn reuse_or_fetch<T>(
        &self,
        slot: &mut Option<Response<T>>,
        access: Access<'_>,
        fetch: impl FnOnce() -> Result<Response<T>, Error>,
    ) -> Result<Arc<T>, Error> {
        if let Some(response) = slot
            && response.can_serve(access, response.received.elapsed(), self.interval)
        {
            return Ok(response.serve(access));
        }
        if let Some((time, error)) = &*self.failure.lock()
            && time.elapsed() < RETRY_DELAY
        {
            return Err(error.clone());
        }

        let started = Instant::now();
        let mut response = fetch().inspect_err(|error| {
            *self.failure.lock() = Some((Instant::now(), error.clone()));
        })?;
        let slow = SCAN_TIME_MAX.min(started.elapsed() * SCAN_TIME_PER_FETCH_TIME);
        response.scan_time = response.scan_time.max(slow);
        Ok(slot.insert(response).serve(access))
    }

    fn fetch_processes(&self, details: Details) -> Result<Response<Processes>, Error> {
        let mut request = ReadProcessFiles {
            node: self.name.clone(),
            from: 0,
            threads: details.threads,
            command_lines: details.command_lines,
        };
        let mut processes = Processes::new();
        for _ in 0..PAGES_MAX {
            let page = self.daemon.call(&request)?;
            let mut listed = self.listed.lock();
            listed.is_hidden = !page.listed;
            listed.users.extend(page.users);
            for process in page.processes {
                listed.add(&process);
                processes.insert(process.pid, process);
            }

            let Some(next) = page.next else {
                if processes.is_empty() {
                    processes.insert(1, placeholder());
                }
                listed.ids.retain(|_, id| id.seen.elapsed() < LISTED_TIME);
                let tasks = processes.values().map(|p| p.threads.len().max(1)).sum();
                return Ok(Response::new(tasks, processes));
            };
            request.from = next;
        }
        Err(Error::TooMany(format!(
            "{0} has too many processes; use `peermon ps {0}`",
            self.name
        )))
    }
}

/// Returns a stand-in for the first process, because `top` and `ps` do not start without any.
fn placeholder() -> ProcessFiles {
    let id = ProcessFiles::HIDDEN_ID;
    let ids = format!("\t{id}").repeat(4);
    let name = "not listed";
    ProcessFiles {
        pid: 1,
        uid: id,
        gid: id,
        stat: format!("1 ({name}) S{}\n", " 0".repeat(49)),
        statm: "0 0 0 0 0 0 0\n".into(),
        status: format!("Name:\t{name}\nTgid:\t1\nPid:\t1\nUid:{ids}\nGid:{ids}\n"),
        ..ProcessFiles::default()
    }
}

impl Listed {
    fn add(&mut self, process: &ProcessFiles) {
        let seen = Instant::now();
        let threads = process.threads.iter().map(|(id, stat)| (*id, stat));
        for (id, stat) in threads.chain([(process.pid, &process.stat)]) {
            let stat = ProcessStat::parse(stat);
            let start = stat.and_then(|stat| stat.field(ProcessStat::START));
            self.ids.insert(id, ListedId { start, seen });

            if let Some(group) = stat.and_then(|stat| stat.field(ProcessStat::GROUP)) {
                let unknown = ListedId { start: None, seen };
                self.ids.entry(group).or_insert(unknown).seen = seen;
            }
        }
    }
}

/// A response, and which of its files have been read.
struct Response<T> {
    value: Arc<T>,
    received: Instant,
    scan_time: Duration,
    read: HashSet<String>,
}

impl<T> Response<T> {
    fn new(items: usize, value: T) -> Response<T> {
        Response {
            value: Arc::new(value),
            received: Instant::now(),
            scan_time: SCAN_TIME_PER_ITEM
                .mul_f64(items as f64)
                .clamp(SCAN_TIME_MIN, SCAN_TIME_MAX),
            read: HashSet::new(),
        }
    }

    /// A response outlives the interval, so that one pass over it needs one request. A second
    /// pass gets new values, or the command would compute rates of zero.
    fn can_serve(&self, access: Access<'_>, age: Duration, interval: Duration) -> bool {
        match access {
            Access::Read(path) if self.read.contains(path) => age < interval,
            _ => age < interval + self.scan_time,
        }
    }

    fn serve(&mut self, access: Access<'_>) -> Arc<T> {
        if let Access::Read(path) = access {
            self.read.insert(path.into());
        }
        Arc::clone(&self.value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_response_serves_one_pass_for_a_limited_time() {
        let interval = Duration::from_millis(100);
        let second = Duration::from_secs(1);
        let mut response = Response::new(1_000_000, ());
        response.serve(Access::Read("a"));

        assert!(response.can_serve(Access::Read("a"), interval / 2, interval));
        assert!(!response.can_serve(Access::Read("a"), second, interval));
        assert!(response.can_serve(Access::Read("b"), second, interval));
        assert!(!response.can_serve(Access::Read("b"), second * 6, interval));
        assert!(!Response::new(1, ()).can_serve(Access::Lookup, second, interval));
    }
}
