//! Translates the kernel's requests into operations on the [`Tree`].

use crate::failure::{Failure, Result};
use crate::handle::{Handle, Handles, Snapshot, Waiter};
use crate::inodes::Inodes;
use crate::layout::{Directory, Entry};
use crate::tree::Tree;
use crate::workers::Workers;
use fuser::{
    Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo, LockOwner,
    Mode, OpenAccMode, OpenFlags, Owner, PollEvents, PollNotifier, ReplyAttr, ReplyCreate,
    ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyOpen, ReplyPoll, ReplyWrite, Request,
    SecurityContext, SetAttr, WriteFlags,
};
use rustix::fs::OFlags;
use std::ffi::OsStr;
use std::sync::Arc;
use std::time::Duration;

/// How long the kernel caches a name. Attributes are not cached, so that mtime is current.
const NAME_TTL: Duration = Duration::from_secs(1);
/// Requests that may wait for the daemon at once and, separately, for conditions.
const WORKERS_MAX: usize = 256;
const WRITE_BYTES_MAX: usize = 4096;
/// Files have size 0, as in procfs, so reads must bypass the page cache.
pub(crate) const OPEN_FLAGS: FopenFlags =
    FopenFlags::FOPEN_DIRECT_IO.union(FopenFlags::FOPEN_NOFLUSH);
const ROOT: Entry = Entry::Directory(Directory::Root);

pub(crate) struct ClusterFs {
    state: Arc<State>,
    requests: Workers,
    blocked_readers: Workers,
}

/// The part that worker threads share.
struct State {
    tree: Tree,
    inodes: Inodes<Entry>,
    handles: Handles,
}

impl ClusterFs {
    pub(crate) fn new(tree: Tree) -> ClusterFs {
        ClusterFs {
            state: Arc::new(State {
                tree,
                inodes: Inodes::new(ROOT),
                handles: Handles::default(),
            }),
            requests: Workers::new(WORKERS_MAX),
            blocked_readers: Workers::new(WORKERS_MAX),
        }
    }

    /// Runs `job` on a worker. If none is free, dropping the job's reply sends EIO.
    fn defer(&self, workers: &Workers, job: impl FnOnce(&State) + Send + 'static) {
        let state = Arc::clone(&self.state);
        if let Err(failure) = workers.run(move || job(&state)) {
            self.state.tree.record(&ROOT, failure);
        }
    }

    /// Passes a file's contents to `finish`, on this thread if they are cached.
    fn fetch(
        &self,
        entry: Entry,
        finish: impl FnOnce(&State, std::result::Result<Arc<str>, Errno>) + Send + 'static,
    ) {
        let cached = self.state.tree.read_cached(&entry);
        let is_cached = cached.is_some();
        let job = move |state: &State| {
            let text = cached.unwrap_or_else(|| state.tree.read(&entry));
            finish(
                state,
                text.map_err(|failure| state.tree.record(&entry, failure)),
            );
        };
        if is_cached {
            job(&self.state);
        } else {
            self.defer(&self.requests, job);
        }
    }

    fn directory(&self, inode: INodeNo) -> Option<Directory> {
        match self.state.inodes.get(inode)? {
            Entry::Directory(directory) => Some(directory),
            _ => None,
        }
    }

    /// Returns the name of a channel that the caller may create or delete.
    fn channel_name(&self, request: &Request, parent: INodeNo, name: &OsStr) -> Option<String> {
        let allowed = self.directory(parent)? == Directory::Channels
            && self
                .state
                .may_write(request, &Entry::Directory(Directory::Channels));
        allowed.then(|| name.to_string_lossy().into_owned())
    }

    fn named_child(&self, parent: INodeNo, name: &OsStr) -> Option<Entry> {
        self.directory(parent)?.named_child(name.to_str()?)
    }
}

impl State {
    fn attributes(&self, entry: &Entry) -> FileAttr {
        let time = self.tree.modified(entry);
        let creator = match entry {
            Entry::Condition(node, name) => self.tree.conditions.get(node, name).ok(),
            _ => None,
        };
        FileAttr {
            ino: self.inodes.number(entry),
            size: 0,
            blocks: 0,
            atime: time,
            mtime: time,
            ctime: time,
            crtime: time,
            kind: file_type(entry),
            perm: match entry {
                Entry::Directory(Directory::Conditions(_)) => 0o1777,
                Entry::Directory(Directory::Channels) => 0o755,
                Entry::Directory(_) => 0o555,
                Entry::Control(..) | Entry::Condition(..) => 0o644,
                _ => 0o444,
            },
            nlink: 1,
            uid: creator.map_or(rustix::process::getuid().as_raw(), |file| file.owner),
            gid: rustix::process::getgid().as_raw(),
            rdev: 0,
            blksize: 4096,
            flags: 0,
        }
    }

    /// The kernel's `default_permissions` would add a request to every open.
    fn may_write(&self, request: &Request, entry: &Entry) -> bool {
        let attributes = self.attributes(entry);
        let is_allowed = |uid| uid == 0 || uid == attributes.uid;
        attributes.perm & 0o200 != 0 && request.uid().is_some_and(is_allowed)
    }

    fn reply_entry(&self, entry: Result<Option<Entry>>, reply: ReplyEntry) {
        match entry {
            Ok(Some(entry)) => {
                self.inodes.remember(&entry);
                let attributes = self.attributes(&entry);
                reply.entry_with_ttls(&Duration::ZERO, &NAME_TTL, &attributes, Generation(0));
            }
            Ok(None) => reply.error(Errno::ENOENT),
            Err(failure) => reply.error(self.tree.record(&ROOT, failure)),
        }
    }

    fn open(&self, entry: &Entry, text: Arc<str>) -> Result<FileHandle> {
        Ok(self.handles.insert(match entry {
            Entry::Condition(node, name) => {
                Handle::Condition(Arc::new(Waiter::new(self.tree.conditions.get(node, name)?)))
            }
            _ => Handle::File(Arc::new(Snapshot::new(text))),
        }))
    }
}

impl Filesystem for ClusterFs {
    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let name = name.to_string_lossy().into_owned();
        match self.directory(parent) {
            Some(parent @ (Directory::Channels | Directory::Targets)) => {
                self.defer(&self.requests, move |state| {
                    state.reply_entry(state.tree.lookup(&parent, &name), reply);
                });
            }
            Some(parent) => self
                .state
                .reply_entry(self.state.tree.lookup(&parent, &name), reply),
            None => reply.error(Errno::ENOTDIR),
        }
    }

    fn forget(&self, _: &Request, inode: INodeNo, lookups: u64) {
        self.state.inodes.forget(inode, lookups);
    }

    fn getattr(&self, _: &Request, inode: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        match self.state.inodes.get(inode) {
            Some(entry) => reply.attr(&Duration::ZERO, &self.state.attributes(&entry)),
            None => reply.error(Errno::ENOENT),
        }
    }

    /// Accepts and ignores the truncation by the shell's `>`.
    fn setattr(
        &self,
        request: &Request,
        inode: INodeNo,
        changes: SetAttr,
        _: Option<FileHandle>,
        _: bool,
        reply: ReplyAttr,
    ) {
        let changes_access = changes.mode.is_some() || changes.uid.or(changes.gid).is_some();
        match self.state.inodes.get(inode) {
            Some(entry) if !changes_access && self.state.may_write(request, &entry) => {
                self.getattr(request, inode, None, reply);
            }
            _ => reply.error(Errno::EPERM),
        }
    }

    fn open(&self, request: &Request, inode: INodeNo, flags: OpenFlags, _: bool, reply: ReplyOpen) {
        let Some(entry) = self.state.inodes.get(inode) else {
            return reply.error(Errno::ENOENT);
        };
        if flags.acc_mode() != OpenAccMode::O_RDONLY && !self.state.may_write(request, &entry) {
            return reply.error(Errno::EACCES);
        }

        self.fetch(entry.clone(), move |state, text| {
            match text.and_then(|text| state.open(&entry, text).map_err(|e| e.errno)) {
                Ok(handle) => reply.opened(handle, OPEN_FLAGS),
                Err(errno) => reply.error(errno),
            }
        });
    }

    fn read(
        &self,
        request: &Request,
        inode: INodeNo,
        handle: FileHandle,
        offset: u64,
        size: u32,
        flags: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let Some(entry) = self.state.inodes.get(inode) else {
            return reply.error(Errno::ENOENT);
        };
        let nonblocking = OFlags::from_bits_retain(flags.0 as u32).contains(OFlags::NONBLOCK);
        let reader = request.pid();

        match self.state.handles.get(handle) {
            Some(Handle::File(snapshot)) => match snapshot.text(offset) {
                Some(text) => reply.data(slice(&text, offset, size)),
                None => self.fetch(entry, move |_, text| match text {
                    Ok(text) => {
                        snapshot.replace(Arc::clone(&text));
                        reply.data(slice(&text, offset, size));
                    }
                    Err(errno) => reply.error(errno),
                }),
            },
            Some(Handle::Condition(waiter)) => match waiter.try_read(offset) {
                Ok(Some(text)) => reply.data(slice(text, 0, size)),
                Ok(None) if nonblocking => reply.error(Errno::EAGAIN),
                Ok(None) => self.defer(&self.blocked_readers, move |state| {
                    match waiter.read(offset, reader) {
                        Ok(text) => reply.data(slice(text, 0, size)),
                        Err(failure) => reply.error(state.tree.record(&entry, failure)),
                    }
                }),
                Err(failure) => reply.error(self.state.tree.record(&entry, failure)),
            },
            _ => reply.error(Errno::EBADF),
        }
    }

    fn write(
        &self,
        _: &Request,
        inode: INodeNo,
        handle: FileHandle,
        _: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let Some(entry) = self.state.inodes.get(inode) else {
            return reply.error(Errno::ENOENT);
        };
        let text = match str::from_utf8(data) {
            Ok(text) if text.len() <= WRITE_BYTES_MAX => text.to_owned(),
            _ => {
                let message = format!("write at most {WRITE_BYTES_MAX} bytes of UTF-8 text");
                return reply.error(self.state.tree.record(&entry, Failure::invalid(message)));
            }
        };
        // Unbuffered programs write the line end separately.
        if text.trim().is_empty() {
            return reply.written(text.len() as u32);
        }

        if let Some(Handle::Condition(waiter)) = self.state.handles.get(handle) {
            waiter.reset();
        }
        self.defer(&self.requests, move |state| {
            match state.tree.write(&entry, &text) {
                Ok(()) => reply.written(text.len() as u32),
                Err(failure) => reply.error(state.tree.record(&entry, failure)),
            }
        });
    }

    fn poll(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        _: PollEvents,
        notifier: Option<PollNotifier>,
        reply: ReplyPoll,
    ) {
        let readable = PollEvents::POLLIN | PollEvents::POLLRDNORM;
        let Some(Handle::Condition(waiter)) = self.state.handles.get(handle) else {
            return reply.poll(readable | PollEvents::POLLOUT);
        };

        // Register first, so that no change is missed.
        if let Some(notifier) = notifier {
            waiter.condition.add_poller(handle.0, notifier);
        }
        reply.poll(match waiter.is_met() {
            Ok(true) => readable | PollEvents::POLLPRI,
            Ok(false) => PollEvents::empty(),
            Err(_) => PollEvents::POLLERR,
        });
    }

    fn release(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _: bool,
        reply: ReplyEmpty,
    ) {
        self.state.handles.remove(handle);
        reply.ok();
    }

    fn opendir(&self, _: &Request, inode: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        let Some(directory) = self.directory(inode) else {
            return reply.error(Errno::ENOTDIR);
        };
        self.defer(&self.requests, move |state| {
            match state.tree.list(&directory) {
                Ok(children) => {
                    let dots = [
                        (".".into(), Entry::Directory(directory)),
                        ("..".into(), ROOT),
                    ];
                    let handle = Handle::Directory(dots.into_iter().chain(children).collect());
                    reply.opened(state.handles.insert(handle), FopenFlags::empty());
                }
                Err(failure) => reply.error(state.tree.record(&ROOT, failure)),
            }
        });
    }

    fn readdir(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        offset: u64,
        mut reply: ReplyDirectory,
    ) {
        let Some(Handle::Directory(children)) = self.state.handles.get(handle) else {
            return reply.error(Errno::EBADF);
        };
        for ((name, entry), next) in children.iter().zip(1..).skip(offset as usize) {
            if reply.add(
                self.state.inodes.number(entry),
                next,
                file_type(entry),
                name,
            ) {
                break;
            }
        }
        reply.ok();
    }

    fn releasedir(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        _: OpenFlags,
        reply: ReplyEmpty,
    ) {
        self.state.handles.remove(handle);
        reply.ok();
    }

    fn create(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        _: Mode,
        _: Mode,
        _: OpenFlags,
        _: bool,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let Some(entry @ Entry::Condition(node, name)) = &self.named_child(parent, name) else {
            return reply.error(Errno::EACCES);
        };
        let state = &self.state;
        let created = state.tree.conditions.create(node, name, owner.uid);
        match created.and_then(|()| state.open(entry, Arc::default())) {
            Ok(handle) => {
                state.inodes.remember(entry);
                let attributes = state.attributes(entry);
                reply.created(
                    &Duration::ZERO,
                    &attributes,
                    Generation(0),
                    handle,
                    OPEN_FLAGS,
                );
            }
            Err(failure) => reply.error(state.tree.record(entry, failure)),
        }
    }

    fn unlink(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        match &self.named_child(parent, name) {
            Some(entry @ Entry::Condition(node, name)) if self.state.may_write(request, entry) => {
                self.state.tree.conditions.remove(node, name);
                reply.ok();
            }
            _ => reply.error(Errno::EPERM),
        }
    }

    fn mkdir(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        _: Mode,
        _: Mode,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let Some(name) = self.channel_name(request, parent, name) else {
            return reply.error(Errno::EACCES);
        };
        self.defer(&self.requests, move |state| {
            let created = state.tree.create_channel(&name);
            state.reply_entry(
                created.map(|()| Directory::Channels.named_child(&name)),
                reply,
            );
        });
    }

    fn rmdir(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let Some(name) = self.channel_name(request, parent, name) else {
            return reply.error(Errno::EACCES);
        };
        self.defer(&self.requests, move |state| {
            match state.tree.delete_channel(&name) {
                Ok(()) => reply.ok(),
                Err(failure) => reply.error(state.tree.record(&ROOT, failure)),
            }
        });
    }
}

fn file_type(entry: &Entry) -> FileType {
    match entry {
        Entry::Directory(_) => FileType::Directory,
        _ => FileType::RegularFile,
    }
}

pub(crate) fn slice(text: &str, offset: u64, size: u32) -> &[u8] {
    let rest = &text.as_bytes()[offset.min(text.len() as u64) as usize..];
    &rest[..rest.len().min(size as usize)]
}
