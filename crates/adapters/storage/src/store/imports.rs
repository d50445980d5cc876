//! Decides which imported history the own log can take.

use crate::error::{ImportError, Result};
use crate::page::Page;
use peermon_page_log::{ImportId, Log, Numbers};
use std::ops::Range;

/// The servers whose history one log can have. Each has a part, and a holder takes 64 parts.
const IMPORTS_MAX: usize = 12;

/// Lists the Unix seconds for which the log has the history of a server.
pub(super) fn periods(own: &Log<Page>, id: ImportId) -> Vec<Range<u32>> {
    let seconds = own.imported_seconds(id);
    let ranges = seconds.ranges().iter();
    ranges.map(|r| r.start as u32..r.end as u32).collect()
}

/// Returns the Unix millisecond of the newest sample that the log has of a server before these seconds, or 0.
pub(super) fn end_before(own: &Log<Page>, id: ImportId, seconds: &Range<u32>) -> i64 {
    let pages = own.pages().map(Page::info);
    let ends = pages
        .filter(|info| info.import() == Some(id))
        .map(|info| info.last);
    let start = i64::from(seconds.start) * 1000;
    ends.filter(|last| *last < start).max().unwrap_or(0)
}

/// Fails if the log already has any of these seconds of a server, or too many other servers.
pub(super) fn admit(own: &Log<Page>, id: ImportId, seconds: &Range<u32>) -> Result<()> {
    let numbers = Numbers::from(seconds.start.into()..seconds.end.into());
    if own.imported_seconds(id).overlaps(&numbers) {
        return Err(ImportError::Repeated.into());
    }
    if own.imports().filter(|other| *other != id).count() >= IMPORTS_MAX {
        return Err(ImportError::TooManyServers(IMPORTS_MAX).into());
    }
    Ok(())
}
