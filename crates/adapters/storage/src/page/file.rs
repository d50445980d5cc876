//! The files of a store.
//!
//! A file is a sequence of frames, each a prefix with the lengths, the body of a page and its signed
//! header. Small pages are appended to a shared file, and each large one has its own. A file is
//! deleted with its last page. A frame omits its page's list of series if an earlier one in the same file
//! has it.

use super::header::HEADER_BYTES_MAX;
use super::{Author, Header, Page, Place, Segment, UNSIGNED, checksum};
use crate::error::{Error, Result};
use peermon_model::NodeId;
use peermon_page_log::{ListInfo, PageInfo};
use peermon_platform::clock::instant;
use peermon_platform::disk;
use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

const MAGIC: [u8; 3] = *b"PMP";
const FORMAT: u8 = 2;
/// The magic number and format, the lengths of the body and the header, and the CRC-32 of the header
/// and of the prefix itself.
const PREFIX_BYTES: u64 = 20;
const PAGES: &str = "pages";
/// The end of the name of a shared file, whose first frame a power failure can cut as well as any other.
const SHARED: &str = "shared.pages";
/// The extension of a file that is being written.
const TEMPORARY: &str = "tmp";
/// The time that a stopping daemon has to close the store.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);
/// A shared file is not much larger than this. After damage, the next frame is looked for so far.
const SHARED_FILE_BYTES: u64 = 8 << 20;

/// The directory of a store, which no other process can use meanwhile.
#[derive(Debug)]
pub(crate) struct Files {
    directory: PathBuf,
    /// Keeps the names of this run apart from those of others.
    run: u64,
    next: u64,
    _lock: File,
}

/// The pages in a directory.
#[derive(Default)]
pub(crate) struct Contents {
    /// Each with its author and the name that the author had.
    pub(crate) pages: Vec<(NodeId, String, Page)>,
    pub(crate) damaged: Unreadable,
}

/// The number of places at which a file has no readable frame.
#[derive(Clone, Copy, Default)]
pub(crate) struct Unreadable {
    pub(crate) all: u64,
    /// Those in the files of this node's log.
    pub(crate) own: u64,
}

/// Where a segment of a page is in a file.
#[derive(Clone, Debug)]
pub(crate) struct Extent {
    file: Arc<PageFile>,
    /// The start of the frame.
    frame: u64,
    range: Range<u64>,
}

/// A file whose frames are being written or listed, and the lists of series that those have.
#[derive(Debug)]
struct Frames {
    file: Arc<PageFile>,
    lists: BTreeMap<Option<ListInfo>, Extent>,
}

#[derive(Debug)]
struct PageFile {
    path: PathBuf,
    /// The pages that have not been discarded.
    pages: AtomicUsize,
}

/// A shared file to which small pages are appended.
#[derive(Debug)]
pub(crate) struct Appender {
    file: File,
    frames: Frames,
    end: u64,
}

/// The file of one page, which is deleted unless it is finished.
#[derive(Debug)]
pub(crate) struct NewFile {
    file: File,
    temporary: PageFile,
    body_bytes: u64,
}

impl Files {
    /// Creates and locks the directory. `run` must be random.
    pub(crate) fn open(directory: &Path, run: u64) -> Result<Files> {
        fs::create_dir_all(directory)?;
        let lock = File::open(directory)?;
        let deadline = instant() + LOCK_TIMEOUT;
        // Some network file systems have no locks.
        while let Err(TryLockError::WouldBlock) = lock.try_lock() {
            if instant() >= deadline {
                return Err(Error::Locked);
            }
            peermon_platform::thread::sleep(Duration::from_millis(20));
        }
        Ok(Files {
            directory: directory.into(),
            run,
            next: 0,
            _lock: lock,
        })
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Reads the headers of all pages, and deletes the files that have none.
    pub(crate) fn scan(&self, author: &Author) -> Result<Contents> {
        let mut contents = Contents::default();
        for entry in fs::read_dir(&self.directory)? {
            let path = entry?.path();
            match path.extension().and_then(|text| text.to_str()) {
                Some(PAGES) => scan_file(path, author, &mut contents)?,
                // A store on a disk that has become read-only must still open.
                Some(TEMPORARY) => drop(fs::remove_file(path)),
                _ => {}
            }
        }
        Ok(contents)
    }

    /// Returns the size of the files that are not pages, which count towards the limit.
    pub(crate) fn other_bytes(&self) -> u64 {
        let entries = fs::read_dir(&self.directory)
            .into_iter()
            .flatten()
            .flatten();
        let others = entries.filter(|entry| entry.path().extension().is_none_or(|e| e != PAGES));
        others
            .filter_map(|entry| Some(entry.metadata().ok()?.len()))
            .sum()
    }

    pub(crate) fn create(&mut self, author: NodeId) -> io::Result<NewFile> {
        let temporary = PageFile::new(self.next_path(author).with_extension(TEMPORARY));
        Ok(NewFile {
            file: File::create_new(&temporary.path)?,
            temporary,
            body_bytes: 0,
        })
    }

    /// Replaces a file that is not a page, so that a power failure leaves either version.
    pub(crate) fn replace(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let path = self.directory.join(name);
        let temporary = PageFile::new(path.with_extension(TEMPORARY));
        let file = File::create(&temporary.path)?;
        disk::write_all_at(&file, bytes, 0)?;
        disk::sync_data(&file)?;
        fs::rename(&temporary.path, path)
    }

    /// Moves a page from memory to the end of a shared file, which it creates if necessary.
    pub(crate) fn append(
        &mut self,
        appender: &mut Option<Appender>,
        author: NodeId,
        page: &Page,
    ) -> Result<()> {
        let appender = match appender {
            Some(open) if open.end < SHARED_FILE_BYTES => open,
            other => {
                let path = self.next_path(author).with_extension(SHARED);
                other.insert(Appender {
                    file: File::create_new(&path)?,
                    frames: Frames::new(path),
                    end: 0,
                })
            }
        };
        appender.append(page)
    }

    /// Waits until all files would survive a power failure.
    pub(crate) fn sync(&self) -> io::Result<()> {
        disk::sync_all(&File::open(&self.directory)?)
    }

    fn next_path(&mut self, author: NodeId) -> PathBuf {
        self.next += 1;
        let name = format!("{}-{:016x}-{}.{PAGES}", author.short(), self.run, self.next);
        self.directory.join(name)
    }
}

impl Appender {
    pub(crate) fn file(&self) -> &File {
        &self.file
    }

    pub(crate) fn sync(&self) -> io::Result<()> {
        disk::sync_data(&self.file)
    }

    fn append(&mut self, page: &Page) -> Result<()> {
        let Place::Memory(rest) = page.place(Segment::Rest) else {
            return Ok(());
        };
        let info = page.info();
        let list = match self.frames.lists.contains_key(&info.list) {
            true => Vec::new(),
            false => page.read_list()?,
        };
        let signed = page.signed_header()?;
        let body_bytes = (list.len() + rest.len() - signed.len()) as u64;
        let frame = [&prefix(body_bytes, &signed), &list, &rest[..]].concat();
        if let Err(error) = disk::write_all_at(&self.file, &frame, self.end) {
            self.file.set_len(self.end).ok();
            return Err(error.into());
        }
        let places = self.frames.add(info, self.end, body_bytes, &signed);
        *page.0.places.lock() = places.expect("the file has the list");
        self.end += frame.len() as u64;
        Ok(())
    }
}

impl NewFile {
    /// Returns the bytes of the body that have been written.
    pub(crate) fn body_bytes(&self) -> u64 {
        self.body_bytes
    }

    pub(crate) fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        disk::write_all_at(&self.file, bytes, PREFIX_BYTES + self.body_bytes)?;
        self.body_bytes += bytes.len() as u64;
        Ok(())
    }

    /// Completes the file. If it `is_durable`, it waits for the disk, so that the pages that this one
    /// replaces can be deleted.
    pub(crate) fn finish(
        self,
        header: Header,
        signed: &[u8],
        is_durable: bool,
    ) -> io::Result<Page> {
        disk::write_all_at(&self.file, signed, PREFIX_BYTES + self.body_bytes)?;
        disk::write_all_at(&self.file, &prefix(self.body_bytes, signed), 0)?;
        if is_durable {
            disk::sync_data(&self.file)?;
        }
        let path = self.temporary.path.with_extension(PAGES);
        fs::rename(&self.temporary.path, &path)?;
        let places = Frames::new(path).add(&header.info, 0, self.body_bytes, signed);
        Ok(Page::new(header, places.expect("the body is complete")))
    }
}

impl Page {
    /// Returns the page with `author` as its author. The header keeps its length, so it is replaced in place.
    pub(crate) fn adopt(self, author: &Author) -> Result<Page> {
        let mut header = Header::decode(&self.signed_header()?)?;
        // A clone's log does not continue that of its original. Unlike zero, the negated time keeps its length.
        if header.author != UNSIGNED {
            header.info.follows = -header.info.follows.abs();
        }
        header.author = author.id;
        let signed = header.sign(&*author.keys);
        let (rest_bytes, _) = self.describe(Segment::Rest);
        match &mut self.0.places.lock()[Segment::Rest as usize] {
            Place::Memory(bytes) => {
                *bytes = [&bytes[..rest_bytes as usize], &signed].concat().into();
            }
            Place::File(Extent { file, frame, range }) => {
                let end = range.start + rest_bytes;
                let file = OpenOptions::new().write(true).open(&file.path)?;
                disk::write_all_at(&file, &signed, end)?;
                disk::write_all_at(&file, &prefix(end - *frame - PREFIX_BYTES, &signed), *frame)?;
            }
        }
        let places = self.0.places.lock().clone();
        Ok(Page::new(header, places))
    }
}

impl Frames {
    fn new(path: PathBuf) -> Frames {
        Frames {
            file: Arc::new(PageFile::new(path)),
            lists: BTreeMap::new(),
        }
    }

    /// Counts the page that starts at `frame`, and returns the places of its segments. Returns `None`
    /// if the file has lost its list.
    fn add(
        &mut self,
        info: &PageInfo,
        frame: u64,
        body_bytes: u64,
        signed: &[u8],
    ) -> Option<[Place; 2]> {
        let extent = |range| Extent {
            file: Arc::clone(&self.file),
            frame,
            range,
        };
        let body = frame + PREFIX_BYTES;
        let mut rest = body..body + body_bytes + signed.len() as u64;
        if body_bytes == info.bytes {
            rest.start += info.list_bytes();
            self.lists.insert(info.list, extent(body..rest.start));
        }
        let list = self.lists.get(&info.list)?.clone();
        self.file.pages.fetch_add(1, Ordering::Relaxed);
        Some([list, extent(rest)].map(Place::File))
    }
}

impl Extent {
    pub(super) fn bytes(&self) -> u64 {
        self.range.end - self.range.start
    }

    pub(super) fn discard(&self) {
        self.file.pages.fetch_sub(1, Ordering::Relaxed);
    }

    /// Reads a range of the segment. Returns `None` if the file has lost it.
    pub(super) fn read(&self, range: Range<u64>) -> io::Result<Option<Vec<u8>>> {
        let start = self.range.start + range.start;
        let file = File::open(&self.file.path);
        unless_lost(file.and_then(|file| read_at(&file, start, range.end - range.start)))
    }

    /// Returns false if the frame's prefix or header is damaged.
    pub(super) fn has_header(&self) -> Result<bool> {
        let Some(file) = unless_lost(File::open(&self.file.path))? else {
            return Ok(false);
        };
        Ok(matches!(read_frame(&file, self.frame)?, Frame::Page(..)))
    }
}

impl PageFile {
    fn new(path: PathBuf) -> PageFile {
        let pages = AtomicUsize::new(0);
        PageFile { path, pages }
    }
}

impl Drop for PageFile {
    fn drop(&mut self) {
        if *self.pages.get_mut() == 0 {
            // If this fails, the next start finds the pages and discards them again.
            fs::remove_file(&self.path).ok();
        }
    }
}

enum Frame {
    /// The header, decoded and as it was signed, and the bytes of the body that the frame has.
    Page(Box<Header>, Vec<u8>, u64),
    Damaged,
    /// The file ends within it, as it can after a power failure.
    Unfinished,
}

fn scan_file(path: PathBuf, author: &Author, contents: &mut Contents) -> Result<()> {
    let mut file = File::open(&path)?;
    let size = file.metadata()?.len();
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let is_own = [author.id, UNSIGNED]
        .iter()
        .any(|id| name.starts_with(&id.short()));
    let mut frames = Vec::new();
    let mut start = 0;
    let mut is_aligned = true;
    while start < size {
        match read_frame(&file, start)? {
            // After damage, a frame could be the value of a label that only looks like one.
            Frame::Page(header, signed, body_bytes)
                if is_aligned || Header::verify(&signed, &*author.keys).is_ok() =>
            {
                let bytes = body_bytes + signed.len() as u64;
                frames.push((*header, start, body_bytes, signed));
                start += PREFIX_BYTES + bytes;
                is_aligned = true;
            }
            Frame::Unfinished if (start > 0 || name.ends_with(SHARED)) && is_aligned => break,
            _ => {
                contents.damaged.all += u64::from(is_aligned);
                contents.damaged.own += u64::from(is_aligned && is_own);
                is_aligned = false;
                start = next_magic(&mut file, start + 1)?.unwrap_or(size);
            }
        }
    }

    let mut file = Frames::new(path);
    for (header, start, body_bytes, signed) in frames {
        // A list is missing only after a damaged frame, which has been counted.
        if let Some(places) = file.add(&header.info, start, body_bytes, &signed) {
            contents.pages.push((
                header.author,
                header.name.clone(),
                Page::new(header, places),
            ));
        }
    }
    Ok(())
}

fn read_frame(file: &File, start: u64) -> Result<Frame> {
    let prefix = match read_at(file, start, PREFIX_BYTES) {
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(Frame::Unfinished),
        result => unless_lost(result)?,
    };
    let Some(prefix) = prefix else {
        return Ok(Frame::Damaged);
    };
    let field =
        |index: usize| u32::from_le_bytes(prefix[4 * index..][..4].try_into().expect("four bytes"));
    let (body_bytes, header_bytes) = (field(1), field(2));
    let is_valid = prefix[..3] == MAGIC && checksum(&prefix[..16]) == field(4);
    if is_valid && prefix[3] != FORMAT {
        return Err(Error::UnknownFormat(prefix[3]));
    }
    if !is_valid || header_bytes as usize > HEADER_BYTES_MAX {
        return Ok(Frame::Damaged);
    }

    let header_start = start + PREFIX_BYTES + u64::from(body_bytes);
    let signed = match read_at(file, header_start, header_bytes.into()) {
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(Frame::Unfinished),
        result => unless_lost(result)?,
    };
    let signed = signed.filter(|signed| checksum(signed) == field(3));
    let header = signed.as_deref().and_then(|s| Header::decode(s).ok());
    let fits =
        |info: &PageInfo| [info.bytes, info.bytes - info.list_bytes()].contains(&body_bytes.into());
    Ok(match header.zip(signed) {
        Some((header, signed)) if fits(&header.info) => {
            Frame::Page(Box::new(header), signed, body_bytes.into())
        }
        _ => Frame::Damaged,
    })
}

fn next_magic(file: &mut File, start: u64) -> io::Result<Option<u64>> {
    let mut bytes = Vec::new();
    file.seek(SeekFrom::Start(start))?;
    unless_lost(file.take(SHARED_FILE_BYTES).read_to_end(&mut bytes))?;
    let found = bytes.windows(MAGIC.len()).position(|bytes| bytes == MAGIC);
    Ok(found.map(|offset| start + offset as u64))
}

fn prefix(body_bytes: u64, signed: &[u8]) -> Vec<u8> {
    let mut prefix = [&MAGIC[..], &[FORMAT]].concat();
    for field in [body_bytes as u32, signed.len() as u32, checksum(signed)] {
        prefix.extend(field.to_le_bytes());
    }
    prefix.extend(checksum(&prefix).to_le_bytes());
    prefix
}

fn read_at(file: &File, start: u64, length: u64) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; length as usize];
    file.read_exact_at(&mut bytes, start)?;
    Ok(bytes)
}

/// Returns `None` if a file has been deleted or shortened, or the disk cannot read it.
fn unless_lost<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    const EIO: i32 = 5;
    let is_lost = |error: &io::Error| {
        matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof)
            || error.raw_os_error() == Some(EIO)
    };
    match result {
        Err(error) if is_lost(&error) => Ok(None),
        result => result.map(Some),
    }
}
