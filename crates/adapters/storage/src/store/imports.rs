//! Adds pages of imported history to the own log.

use super::Store;
use crate::error::{ImportError, Result};
use crate::import::ImportedPage;
use peermon_log::{ImportId, Numbers};
use std::ops::Range;

/// The servers whose history one log can have. Each has a part, and a holder takes 64 parts.
const IMPORTS_MAX: usize = 12;

impl Store {
    /// Lists the Unix seconds for which this node's log has the history of a server.
    pub fn imported(&self, id: ImportId) -> Vec<Range<u32>> {
        let seconds = self.logs.own().pages.imported_seconds(id);
        let ranges = seconds.ranges().iter();
        ranges.map(|r| r.start as u32..r.end as u32).collect()
    }

    /// Returns the bytes that can be added before the size limit deletes anything.
    pub fn free_bytes(&self) -> u64 {
        self.maintenance.budget().saturating_sub(self.logs.bytes())
    }

    /// Starts the page that will have all that a server recorded in some Unix seconds.
    ///
    /// # Errors
    ///
    /// Returns an [`ImportError`] if the log has any of those seconds, or too many other servers.
    pub fn start_import(&mut self, id: ImportId, seconds: Range<u32>) -> Result<ImportedPage> {
        self.admit_import(id, &seconds)?;
        let file = self.logs.files.create(self.author.id)?;
        Ok(ImportedPage::new(id, seconds, file))
    }

    /// Adds the page to the log at the Unix second `now`, so that it survives a power failure, and
    /// returns its size. Call [`Store::maintain`] afterwards.
    ///
    /// # Errors
    ///
    /// Fails like [`Store::start_import`], and if other data would have to be deleted.
    pub fn commit_import(&mut self, page: ImportedPage, now: i64) -> Result<u64> {
        self.admit_import(page.id, &page.seconds)?;
        let Some(page) = page.finish(&self.author)? else {
            return Ok(0);
        };
        let bytes = page.info().bytes;
        if bytes > self.free_bytes() {
            page.discard();
            return Err(ImportError::Full.into());
        }
        self.maintenance.handle_import(Some((page.info(), now)));
        self.logs.insert(self.author.id, page);
        self.logs.files.sync()?;
        Ok(bytes)
    }

    /// Lets the last imported pages be merged. Otherwise they wait a few minutes for their
    /// neighbours. Call [`Store::maintain`] afterwards.
    pub fn finish_import(&mut self) {
        self.maintenance.handle_import(None);
    }

    fn admit_import(&self, id: ImportId, seconds: &Range<u32>) -> Result<()> {
        let own = &self.logs.own().pages;
        let numbers = Numbers::from(seconds.start.into()..seconds.end.into());
        if own.imported_seconds(id).overlaps(&numbers) {
            return Err(ImportError::Repeated.into());
        }
        if own.imports().filter(|other| *other != id).count() >= IMPORTS_MAX {
            return Err(ImportError::TooManyServers(IMPORTS_MAX).into());
        }
        Ok(())
    }
}
