//! The parts of a log that hold the history of another system.
//!
//! The numbers of such a part are Unix seconds. Its pages therefore state which periods have been
//! imported, through all merges and copies. They are lower than those of any [`Epoch`](crate::Epoch).

use crate::{Log, Numbers, PageInfo};
use serde::{Deserialize, Serialize};

const PART_PREFIX: &str = "import ";

/// Identifies a server whose history has been imported. It is the same on all nodes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct ImportId(pub u64);

impl ImportId {
    /// Returns the name of the part with its history.
    pub fn part(self) -> String {
        format!("{PART_PREFIX}{:016x}", self.0)
    }

    fn of_part(name: &str) -> Option<ImportId> {
        let digits = name.strip_prefix(PART_PREFIX)?;
        u64::from_str_radix(digits, 16).ok().map(ImportId)
    }
}

impl PageInfo {
    /// Returns the server that the data is from, unless the author recorded it.
    pub fn import(&self) -> Option<ImportId> {
        ImportId::of_part(&self.part)
    }
}

impl<P: AsRef<PageInfo> + Clone> Log<P> {
    /// Lists the servers whose history the log has.
    pub fn imports(&self) -> impl Iterator<Item = ImportId> {
        self.parts().filter_map(|name| ImportId::of_part(name))
    }

    /// Returns the Unix seconds for which the log has the history of a server, in any tier.
    pub fn imported_seconds(&self, id: ImportId) -> Numbers {
        let part = self.parts.get(&id.part());
        part.map(|part| part.numbers(..)).unwrap_or_default()
    }
}
