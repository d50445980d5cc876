//! Sends pages to other stores, and receives theirs. [`Link`] decides what to send.

use super::damage::Losses;
use super::logs::{Logs, StoredLog};
use super::maintenance::Maintenance;
use super::tombstones::{PASSED_MAX, Tombstone};
use crate::error::{Error, Result};
use crate::page::{Author, Header, NewFile, Page, Place, Segment, digest};
use peermon_model::NodeId;
use peermon_page_log::{Level, Link, OFFERS_MAX, PageId, PageInfo, Plan, Receipt};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Small pages of a running author stay in memory up to this size. It soon replaces them with a
/// merged one, so writing them would only wear the disk.
const UNWRITTEN_BYTES_MAX: usize = 1 << 20;
/// A store with this many logs takes no further one of a node that is not a member.
const LOGS_MAX: usize = 4096;
/// The parts of a copy.
const PARTS_MAX: usize = 64;
/// The pages that can be partly received. A further one replaces the one that has waited longest.
const UPLOADS_MAX: usize = peermon_page_log::LOGS_PER_HOLDER;
/// A page may take this fraction of the store.
const PAGE_DIVISOR: u64 = 4;
const CHANGED: Error = Error::Refused("it has changed since it was signed");

/// One request from the sender of a log.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Shipment {
    /// The author of the log.
    pub author: NodeId,
    /// The sender's [`Store::generation`](super::Store::generation).
    pub generation: u64,
    /// The receiver's generation, if the sender has no further page that it wants.
    pub caught_up_with: Option<u64>,
    /// The parts of any log that the sender knows to be deleted. Only the first request about its own log has them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tombstones: Vec<Tombstone>,
    /// Pages that the sender has.
    pub offers: Vec<PageInfo>,
    /// For each piece of a page: its signed header, the offset in the body, and the bytes.
    pub pieces: Vec<(ByteBuf, u64, ByteBuf)>,
}

/// What the receiver of a [`Shipment`] knows about it.
#[derive(Clone, Copy, Debug)]
pub struct Delivery {
    /// The node that sent it.
    pub sender: NodeId,
    /// Whether the author is or was a member, as far as the receiver knows.
    pub is_author_known: bool,
    /// The Unix second.
    pub now: i64,
}

/// The pages of which some pieces have arrived, by sender and author.
#[derive(Debug, Default)]
pub(super) struct Uploads(BTreeMap<(NodeId, NodeId), Upload>);

struct Upload {
    signed: Vec<u8>,
    file: NewFile,
    hashes: Hashes,
    /// The Unix second of the last piece.
    updated: i64,
}

/// The SHA-256 of what has arrived of each segment of a page.
struct Hashes {
    list: Option<digest::Context>,
    rest: digest::Context,
}

/// Returns the next request of a link that sends `log` from a store of this `generation`.
pub(super) fn ship(
    author: NodeId,
    log: &StoredLog,
    link: &Link,
    generation: u64,
) -> Result<(Plan, Shipment)> {
    let plan = link.plan(&log.pages);
    let page = |id: PageId| log.pages.get(id).expect("a plan has only pages of its log");

    let mut pieces = Vec::new();
    for piece in &plan.pieces {
        let page = page(piece.page);
        if [0, page.info().list_bytes()].contains(&piece.bytes.start) {
            // The receiver would refuse a damaged page for ever.
            page.check(piece.bytes.start)?;
        }
        pieces.push((
            page.signed_header()?.into(),
            piece.bytes.start,
            page.read(piece.bytes.clone())?.into(),
        ));
    }
    let shipment = Shipment {
        author,
        generation,
        caught_up_with: link.caught_up_with(),
        tombstones: Vec::new(),
        offers: plan
            .offers
            .iter()
            .map(|id| page(*id).info().clone())
            .collect(),
        pieces,
    };
    Ok((plan, shipment))
}

/// Writes the small pages that another node has sent, unless they can wait to be replaced.
pub(super) fn write_copy(logs: &mut Logs, losses: &mut Losses, author: NodeId) -> Result<()> {
    let Some(log) = logs.all.get(&author) else {
        return Ok(());
    };
    // The copies of many nodes must leave memory for this node's own samples.
    let is_crowded = logs.memory_bytes() - logs.own().memory_bytes() > logs.copies_memory_max;
    if author == logs.own_id() {
        logs.write(author, Level::Saved)
    } else if !log.is_author_running || log.memory_bytes() > UNWRITTEN_BYTES_MAX || is_crowded {
        let written = logs.write(author, Level::Live);
        if written.is_err()
            && (is_crowded || logs.all[&author].memory_bytes() > 4 * UNWRITTEN_BYTES_MAX)
        {
            // The sender's request fails, so it still has these.
            logs.discard(author, |log| log.remove_if(|page| !page.is_written()));
            losses.change_generation();
        }
        written
    } else {
        // Rules continue from these series on whichever node is first to return after a power failure. Pages
        // that cannot be written stay in memory, and fail above once they are too many.
        let is_due = |page: &PageInfo| page.level == Level::Saved && crate::head::can_move(page);
        match logs.write_if(author, is_due) {
            Err(Error::Io(_)) => Ok(()),
            result => result,
        }
    }
}

/// The parts of a store that a [`Shipment`] changes.
pub(super) struct Receiver<'s> {
    author: &'s Author,
    logs: &'s mut Logs,
    maintenance: &'s mut Maintenance,
    uploads: &'s mut Uploads,
    losses: &'s mut Losses,
}

impl<'s> Receiver<'s> {
    pub(super) fn new(
        author: &'s Author,
        logs: &'s mut Logs,
        maintenance: &'s mut Maintenance,
        uploads: &'s mut Uploads,
        losses: &'s mut Losses,
    ) -> Receiver<'s> {
        Receiver {
            author,
            logs,
            maintenance,
            uploads,
            losses,
        }
    }

    /// See [`Store::receive`](super::Store::receive).
    pub(super) fn receive(&mut self, shipment: Shipment, delivery: Delivery) -> Result<Receipt> {
        let author = shipment.author;
        if shipment.offers.len() > OFFERS_MAX {
            return Err(Error::Refused("the request offers too many"));
        }
        for tombstone in shipment.tombstones.into_iter().take(PASSED_MAX) {
            self.logs.tombstones.add(tombstone);
        }
        if !self.logs.all.contains_key(&author) && !shipment.pieces.is_empty() {
            self.create_copy(author, delivery)?;
        }
        for (signed, offset, bytes) in shipment.pieces {
            self.receive_piece(author, signed.into_vec(), offset, &bytes, delivery)?;
        }
        write_copy(self.logs, self.losses, author)?;
        if author == self.author.id && shipment.caught_up_with == Some(self.losses.generation()) {
            self.losses.handle_restored();
        }
        self.losses.review(self.logs, delivery.now);

        Ok(Receipt {
            generation: self.losses.generation(),
            wanted: self.wanted(author, &shipment.offers, delivery.now),
            reads_frames: true,
        })
    }

    /// Returns the indices of the `offers` that the store lacks and would keep.
    fn wanted(&self, author: NodeId, offers: &[PageInfo], now: i64) -> Vec<u32> {
        if offers.is_empty() {
            return Vec::new();
        }
        let empty = StoredLog::default();
        let log = self.logs.all.get(&author).unwrap_or(&empty);
        let mut lacking = Vec::from_iter((0..).zip(offers).filter(|(_, info)| {
            log.pages.wants(info, self.maintenance.cutoffs())
                && !self.is_too_large(info)
                && !self.logs.is_erased(author, info)
        }));

        // A full store takes pages that are older than all of its own only as far as they fit, newest first.
        if self.maintenance.is_full(self.logs) {
            let groups = self.logs.groups(now);
            let mut free = Some(self.maintenance.free_bytes(self.logs));
            lacking.sort_by_key(|(_, info)| Reverse((info.last, info.level)));
            lacking.retain(|(_, info)| {
                free = free.and_then(|free| free.checked_sub(info.cost()));
                free.is_some() || !groups.would_evict_first(author, info)
            });
        }
        lacking.into_iter().map(|(index, _)| index).collect()
    }

    fn is_too_large(&self, info: &PageInfo) -> bool {
        info.bytes > self.maintenance.budget() / PAGE_DIVISOR
    }

    fn create_copy(&mut self, author: NodeId, delivery: Delivery) -> Result<()> {
        if !delivery.is_author_known && self.logs.all.len() >= LOGS_MAX {
            return Err(Error::Refused(
                "the store has the logs of too many former nodes",
            ));
        }
        self.logs.all.entry(author).or_default();
        Ok(())
    }

    fn receive_piece(
        &mut self,
        author: NodeId,
        signed: Vec<u8>,
        offset: u64,
        bytes: &[u8],
        delivery: Delivery,
    ) -> Result<()> {
        let header = Header::verify(&signed, &*self.author.keys)?;
        self.admit(author, &header)?;
        let info = &header.info;
        let end = offset.saturating_add(bytes.len() as u64);
        let key = (delivery.sender, author);
        let resumed = self.uploads.resume(key, &signed, offset);
        let is_whole = resumed.is_none() && end == info.bytes;
        let log = &self.logs.all[&author];
        if end > info.bytes {
            return Err(CHANGED);
        } else if (is_whole && log.pages.has(info)) || self.logs.is_erased(author, info) {
            return Ok(());
        }
        // A page that has the list which the sender has left out.
        let mut sibling = None;
        if offset > 0 && resumed.is_none() {
            let found = log
                .with_list_of(info)
                .next()
                .filter(|_| offset == info.list_bytes());
            sibling = Some(found.ok_or(Error::Refused("its start is missing"))?.clone());
        }
        let name = header.name.clone();
        let numbers = info.numbers.last();
        // Older pages go only once this one has arrived, unless it is too large for that.
        let excess = end.saturating_sub(self.maintenance.headroom());
        self.maintenance.make_room(self.logs, excess, delivery.now);

        let page = if is_whole && info.level <= Level::Saved {
            let mut hashes = Hashes::new();
            let (list, rest) = hashes.update(info, offset, bytes);
            hashes.check(&header)?;
            let list = sibling.map_or_else(
                || Place::Memory(list.into()),
                |page| page.place(Segment::List),
            );
            Page::in_memory(header, list, rest, &signed)
        } else {
            let mut upload = match resumed {
                Some(upload) => upload,
                None => Upload::new(signed, self.logs.files.create(author)?),
            };
            if let Some(sibling) = sibling {
                upload.file.write(&sibling.read_list()?)?;
            }
            upload.file.write(bytes)?;
            upload.hashes.update(info, offset, bytes);
            if end < info.bytes {
                upload.updated = delivery.now;
                self.uploads.keep(key, upload);
                return Ok(());
            }
            upload.hashes.check(&header)?;
            if author != self.author.id {
                self.logs.start_shared_file(author);
            }
            upload.file.finish(header, &upload.signed, true)?
        };

        let log = self.logs.all.entry(author).or_default();
        let is_newest = !log.is_author_running && numbers > log.pages.last_number();
        if author != self.author.id && (is_newest || log.name.is_empty()) {
            log.name = name;
        }
        self.logs.insert(author, page);
        self.maintenance.make_room(self.logs, 0, delivery.now);
        Ok(())
    }

    fn admit(&self, author: NodeId, header: &Header) -> Result<()> {
        let log = &self.logs.all[&author].pages;
        let is_new_part = !log.parts().any(|part| *part == header.info.part);
        Err(Error::Refused(if header.author != author {
            "it belongs to another log"
        } else if self.is_too_large(&header.info) {
            "it is too large for history.size_max"
        } else if is_new_part && log.parts().len() >= PARTS_MAX {
            "its log has too many parts"
        } else if !self.logs.has_room(author, &header.info) {
            "its log has reached its share of this node's memory"
        } else {
            return Ok(());
        }))
    }
}

impl Uploads {
    /// Drops the partly received pages of a log.
    pub(super) fn cancel(&mut self, author: NodeId) {
        self.0.retain(|(_, of), _| *of != author);
    }

    fn resume(&mut self, key: (NodeId, NodeId), signed: &[u8], offset: u64) -> Option<Upload> {
        let upload = self.0.get(&key)?;
        let continues = upload.signed == signed && upload.file.body_bytes() == offset;
        continues.then(|| self.0.remove(&key))?
    }

    fn keep(&mut self, key: (NodeId, NodeId), upload: Upload) {
        self.0.insert(key, upload);
        let oldest = self.0.iter().min_by_key(|(_, upload)| upload.updated);
        if let Some((&key, _)) = oldest.filter(|_| self.0.len() > UPLOADS_MAX) {
            self.0.remove(&key);
        }
    }
}

impl Upload {
    fn new(signed: Vec<u8>, file: NewFile) -> Upload {
        Upload {
            signed,
            file,
            hashes: Hashes::new(),
            updated: 0,
        }
    }
}

impl std::fmt::Debug for Upload {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "Upload({:?})", self.file)
    }
}

impl Hashes {
    fn new() -> Hashes {
        Hashes {
            list: None,
            rest: digest::start(),
        }
    }

    /// Takes the next piece, and returns its bytes of the list and of the rest.
    fn update<'a>(
        &mut self,
        info: &PageInfo,
        offset: u64,
        bytes: &'a [u8],
    ) -> (&'a [u8], &'a [u8]) {
        let in_list = info.list_bytes().saturating_sub(offset) as usize;
        let (list, rest) = bytes.split_at(in_list.min(bytes.len()));
        if !list.is_empty() {
            self.list.get_or_insert_with(digest::start).update(list);
        }
        self.rest.update(rest);
        (list, rest)
    }

    /// Fails unless the header has the hashes. A list that was not sent has been checked before.
    fn check(self, header: &Header) -> Result<()> {
        let list = self.list.zip(header.info.list);
        let is_signed = list.is_none_or(|(hash, list)| digest::finish(hash) == list.digest)
            && digest::finish(self.rest) == header.digest;
        is_signed.then_some(()).ok_or(CHANGED)
    }
}
