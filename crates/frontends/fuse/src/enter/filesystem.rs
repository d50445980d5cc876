//! Translates the kernel's requests into operations on the [`View`].
//!
//! One thread answers them all, because they all wait for the same node.

use super::remote::Access;
use super::view::{Entry, Kind, Reader, View, join};
use crate::filesystem::{OPEN_FLAGS, slice};
use crate::inodes::Inodes;
use fuser::{
    Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo, LockOwner,
    OpenFlags, ReplyAttr, ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyOpen, Request,
};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::ffi::OsStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

/// How long the kernel caches what cannot change. An entry with a new owner is a new inode.
const FIXED_TTL: Duration = Duration::from_hours(24);
/// The error for a node that does not answer. Programs ignore some others, such as `ENOENT`.
const NO_ANSWER: Errno = Errno::EHOSTUNREACH;

/// The view with its inode numbers.
pub(super) struct Tree {
    pub(super) view: View,
    inodes: Inodes<Entry>,
    created: SystemTime,
}

impl Tree {
    pub(super) fn new(view: View) -> Tree {
        Tree {
            view,
            inodes: Inodes::new(Entry::new("", Kind::Directory)),
            created: SystemTime::now(),
        }
    }

    pub(super) fn attributes(&self, entry: &Entry) -> FileAttr {
        FileAttr {
            ino: self.inodes.number(entry),
            size: 0,
            blocks: 0,
            atime: self.created,
            mtime: self.created,
            ctime: self.created,
            crtime: self.created,
            kind: file_type(entry),
            perm: match entry.kind {
                Kind::Directory => 0o555,
                Kind::File => 0o444,
                Kind::Link(_) => 0o777,
            },
            nlink: 1,
            uid: entry.uid,
            gid: entry.gid,
            rdev: 0,
            blksize: 4096,
            flags: 0,
        }
    }

    fn entry(&self, inode: INodeNo) -> Result<Entry, Errno> {
        self.inodes.get(inode).ok_or(Errno::ENOENT)
    }

    fn find(&self, request: &Request, parent: INodeNo, name: &OsStr) -> Result<Entry, Errno> {
        let path = join(&self.entry(parent)?.path, &name.to_string_lossy());
        let entry = self.view.find(&path, reader(request));
        entry.map_err(|_| NO_ANSWER)?.ok_or(Errno::ENOENT)
    }

    fn list(&self, request: &Request, path: &str, access: Access<'_>) -> Result<Vec<Entry>, Errno> {
        let children = self.view.list(path, reader(request), access);
        let dots = [".", ".."].map(|name| Entry::new(&join(path, name), Kind::Directory));
        Ok(dots
            .into_iter()
            .chain(children.map_err(|_| NO_ANSWER)?)
            .collect())
    }

    fn read(&self, request: &Request, path: &str, access: Access<'_>) -> Result<String, Errno> {
        let text = self.view.read(path, reader(request), access);
        text.map_err(|_| NO_ANSWER)?.ok_or(Errno::ENOENT)
    }
}

pub(super) struct NodeFs {
    tree: Arc<Tree>,
    last_handle: AtomicU64,
    /// The contents of each open file since its start was last read.
    files: Mutex<HashMap<FileHandle, String>>,
    directories: Mutex<HashMap<FileHandle, Vec<Entry>>>,
}

impl NodeFs {
    pub(super) fn new(tree: Arc<Tree>) -> NodeFs {
        NodeFs {
            tree,
            last_handle: AtomicU64::default(),
            files: Mutex::default(),
            directories: Mutex::default(),
        }
    }

    fn new_handle(&self) -> FileHandle {
        FileHandle(self.last_handle.fetch_add(1, Ordering::Relaxed))
    }
}

impl Filesystem for NodeFs {
    fn lookup(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let entry = match self.tree.find(request, parent, name) {
            Ok(entry) => entry,
            Err(errno) => return reply.error(errno),
        };
        let name_ttl = match self.tree.view.is_fixed(&entry.path) {
            true => FIXED_TTL,
            false => Duration::ZERO,
        };
        self.tree.inodes.remember(&entry);
        let attributes = self.tree.attributes(&entry);
        reply.entry_with_ttls(&FIXED_TTL, &name_ttl, &attributes, Generation(0));
    }

    fn forget(&self, _: &Request, inode: INodeNo, lookups: u64) {
        self.tree.inodes.forget(inode, lookups);
    }

    fn getattr(&self, _: &Request, inode: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        match self.tree.entry(inode) {
            Ok(entry) => reply.attr(&FIXED_TTL, &self.tree.attributes(&entry)),
            Err(errno) => reply.error(errno),
        }
    }

    fn readlink(&self, _: &Request, inode: INodeNo, reply: ReplyData) {
        match self.tree.entry(inode).map(|entry| entry.kind) {
            Ok(Kind::Link(target)) => reply.data(target.as_bytes()),
            _ => reply.error(Errno::EINVAL),
        }
    }

    /// Fetches the file already, because many programs check only `open` for errors.
    fn open(&self, request: &Request, inode: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        let entry = self.tree.entry(inode);
        match entry.and_then(|entry| self.tree.read(request, &entry.path, Access::Lookup)) {
            Ok(text) => {
                let handle = self.new_handle();
                self.files.lock().insert(handle, text);
                reply.opened(handle, OPEN_FLAGS);
            }
            Err(errno) => reply.error(errno),
        }
    }

    fn read(
        &self,
        request: &Request,
        inode: INodeNo,
        handle: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let mut files = self.files.lock();
        let (Ok(entry), Some(text)) = (self.tree.entry(inode), files.get_mut(&handle)) else {
            return reply.error(Errno::EBADF);
        };
        if offset == 0 {
            match self
                .tree
                .read(request, &entry.path, Access::Read(&entry.path))
            {
                Ok(current) => *text = current,
                Err(errno) => return reply.error(errno),
            }
        }
        reply.data(slice(text, offset, size));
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
        self.files.lock().remove(&handle);
        reply.ok();
    }

    fn opendir(&self, request: &Request, inode: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        let entry = self.tree.entry(inode);
        match entry.and_then(|entry| self.tree.list(request, &entry.path, Access::Lookup)) {
            Ok(entries) => {
                let handle = self.new_handle();
                self.directories.lock().insert(handle, entries);
                reply.opened(handle, FopenFlags::empty());
            }
            Err(errno) => reply.error(errno),
        }
    }

    fn readdir(
        &self,
        request: &Request,
        inode: INodeNo,
        handle: FileHandle,
        offset: u64,
        mut reply: ReplyDirectory,
    ) {
        let mut directories = self.directories.lock();
        let (Ok(entry), Some(entries)) = (self.tree.entry(inode), directories.get_mut(&handle))
        else {
            return reply.error(Errno::EBADF);
        };
        // A program can keep a directory open and rewind it.
        if offset == 0 {
            match self
                .tree
                .list(request, &entry.path, Access::Read(&entry.path))
            {
                Ok(current) => *entries = current,
                Err(errno) => return reply.error(errno),
            }
        }

        for (entry, next) in entries.iter().zip(1..).skip(offset as usize) {
            let name = entry.path.rsplit('/').next().unwrap_or_default();
            if reply.add(self.tree.inodes.number(entry), next, file_type(entry), name) {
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
        self.directories.lock().remove(&handle);
        reply.ok();
    }
}

fn reader(request: &Request) -> Reader {
    Reader {
        thread: request.pid(),
        // Only an idmapped mount, which this is not, has no user. No process has the ID -1.
        uid: request.uid().unwrap_or(u32::MAX),
    }
}

fn file_type(entry: &Entry) -> FileType {
    match entry.kind {
        Kind::Directory => FileType::Directory,
        Kind::File => FileType::RegularFile,
        Kind::Link(_) => FileType::Symlink,
    }
}
