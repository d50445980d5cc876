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
