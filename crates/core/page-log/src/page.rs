//! What is known about a page without reading it.

use crate::Numbers;
use peermon_model::limits::at_most;
use serde::{Deserialize, Deserializer, Serialize};
use std::ops::RangeInclusive;

/// Seconds by which an author's clock can be ahead and still be taken seriously.
const CLOCK_LEAD_MAX: i64 = 86_400;
/// Ranges of numbers in a page. Each restart of its author adds one.
pub(crate) const RANGES_MAX: usize = 4096;
/// The memory of a page in a store, without its name, numbers and data.
const PAGE_BYTES: usize = 450;
/// What a page costs besides its data: a block of the disk and its description in memory.
const PAGE_OVERHEAD_BYTES: u64 = 2048;

/// The description of a page.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PageInfo {
    /// The name of the part of the log. Each part is merged and deleted by itself.
    pub part: String,
    /// The kind of data.
    pub content: Content,
    /// How far it has been merged.
    pub level: Level,
    /// The page has all that the part recorded at these numbers.
    #[serde(deserialize_with = "numbers")]
    pub numbers: Numbers,
    /// The time of the oldest data, in Unix milliseconds.
    pub first: i64,
    /// The time of the newest data, in Unix milliseconds.
    pub last: i64,
    /// When its recording began, in Unix seconds.
    pub created: i64,
    /// The number of samples, rollups or records.
    pub rows: u64,
    /// The size of the data.
    pub bytes: u64,
    /// The Unix millisecond of the part's newest data before this page, or at most 0 in a new part. It tells a time in which
    /// nothing was recorded from one whose pages a store lacks.
    #[serde(default)]
    pub follows: i64,
    /// The start of the data, if other pages can have the same.
    #[serde(default)]
    pub list: Option<ListInfo>,
    /// Only the signed header has this, so an offer does not.
    #[serde(skip)]
    pub encoding: Option<Encoding>,
}

/// How the samples of a page are encoded. Pages of version 1.0 and pages of rollups do not say.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Encoding {
    /// One array has the values of many series. Version 1.0 cannot read it.
    Frames,
    /// Each series has a chunk.
    Chunks {
        /// The number of samples in the longest chunk.
        longest: u32,
        /// The estimated size of the page's 1-minute rollups, as a percentage of its own.
        rollup_percent: u8,
    },
}

/// The list of series with which consecutive small pages of a part begin. A file has it once, and a
/// [`Link`](crate::Link) sends it once.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct ListInfo {
    /// Its size, which [`PageInfo::bytes`] includes.
    pub bytes: u32,
    /// Its SHA-256.
    pub digest: [u8; 32],
}

/// The kinds of data.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Content {
    /// Samples, which become rollups at [`Level::Minutes`].
    Samples,
    /// Events, which merging never changes.
    Events,
    /// Process lists, which are merged up to [`Level::Block`].
    Processes,
}

/// The stages of merging, from the smallest pages to the largest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Level {
    /// A few seconds, which are only sent to holders.
    Live,
    /// The time between two saves.
    Saved,
    /// Five minutes.
    Recent,
    /// An hour at first, and then up to six.
    Block,
    /// One block, with a rollup for each minute. Series that this would not shrink keep their samples.
    Minutes,
    /// Eight days, with a rollup for each hour.
    Hours,
}

/// A resolution that has its own retention.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Tier {
    /// Samples.
    Raw,
    /// Rollups of minutes.
    Minute,
    /// Rollups of hours.
    Hour,
}

impl Level {
    /// All levels in ascending order.
    pub const ALL: [Level; 6] = [
        Level::Live,
        Level::Saved,
        Level::Recent,
        Level::Block,
        Level::Minutes,
        Level::Hours,
    ];

    /// Returns the seconds that a page covers, unless it fills up sooner.
    pub fn span(self) -> i64 {
        [2, 15, 300, 3600, 6 * 3600, 8 * 86_400][self as usize]
    }

    /// Returns the resolution of samples at this level.
    pub fn tier(self) -> Tier {
        match self {
            Level::Minutes => Tier::Minute,
            Level::Hours => Tier::Hour,
            _ => Tier::Raw,
        }
    }
}

impl Tier {
    /// All tiers, finest first.
    pub const ALL: [Tier; 3] = [Tier::Raw, Tier::Minute, Tier::Hour];

    /// Returns the milliseconds of a rollup, or zero for samples.
    pub fn width(self) -> i64 {
        [0, 60_000, 3_600_000][self as usize]
    }

    /// Returns the levels of samples with this resolution.
    pub fn levels(self) -> RangeInclusive<Level> {
        match self {
            Tier::Raw => Level::Live..=Level::Block,
            Tier::Minute => Level::Minutes..=Level::Minutes,
            Tier::Hour => Level::Hours..=Level::Hours,
        }
    }
}

impl PageInfo {
    /// Estimates the memory that a store needs to list the page, in bytes.
    pub fn memory_bytes(&self) -> usize {
        PAGE_BYTES + self.part.len() + 2 * size_of_val(self.numbers.ranges())
    }

    /// Returns the bytes for which the page counts towards the size limit.
    pub fn cost(&self) -> u64 {
        // Small pages share one list of series.
        let shared = if self.level <= Level::Saved {
            self.list_bytes()
        } else {
            0
        };
        self.bytes.saturating_sub(shared)
            + PAGE_OVERHEAD_BYTES
            + size_of_val(self.numbers.ranges()) as u64
    }

    /// Returns the size of the list of series, or zero if it has none.
    pub fn list_bytes(&self) -> u64 {
        self.list.map_or(0, |list| list.bytes.into())
    }

    /// Returns whether it has [`Encoding::Frames`].
    pub fn has_frames(&self) -> bool {
        self.encoding == Some(Encoding::Frames)
    }

    /// Returns the resolution of the data.
    pub fn tier(&self) -> Tier {
        match self.content {
            Content::Samples => self.level.tier(),
            Content::Events | Content::Processes => Tier::Raw,
        }
    }

    /// Returns whether it has data within `times`, which are Unix milliseconds.
    pub fn overlaps(&self, times: &RangeInclusive<i64>) -> bool {
        self.first <= *times.end() && self.last >= *times.start()
    }

    /// Returns the levels whose pages make this one unnecessary if they have its numbers.
    pub(crate) fn replaced_at(&self) -> RangeInclusive<Level> {
        match self.content {
            Content::Samples => self.level..=*self.level.tier().levels().end(),
            Content::Events | Content::Processes => self.level..=Level::Hours,
        }
    }

    /// Returns the time of the newest data, without that of a clock that was far ahead of the Unix
    /// second `now`. Such data would keep the page from expiring.
    pub(crate) fn end(&self, now: i64) -> i64 {
        match is_far_ahead(self.last, now) {
            true => self.first.saturating_add(self.level.span() * 1000),
            false => self.last,
        }
    }
}

fn numbers<'de, D: Deserializer<'de>>(decoder: D) -> Result<Numbers, D::Error> {
    at_most::<RANGES_MAX, _, D>(decoder).map(Numbers::from)
}

pub(crate) fn is_far_ahead(millis: i64, now: i64) -> bool {
    millis / 1000 > now.saturating_add(CLOCK_LEAD_MAX)
}

impl AsRef<PageInfo> for PageInfo {
    fn as_ref(&self) -> &PageInfo {
        self
    }
}
