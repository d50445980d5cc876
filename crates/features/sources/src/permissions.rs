//! The `[sources]` section of the local configuration.

use peermon_options::options;
use peermon_options::syntax::{Syntax, TableOf};
use std::collections::BTreeMap;
use std::path::PathBuf;

pub(crate) const KEY: &str = "sources";

options! {
    /// Cluster settings refer to these by name, so they cannot run or read anything else.
    "sources." => pub(crate) struct Permissions {
        /// Commands that sources added with `peermon source add` may run on this node, by name.
        ///
        /// ```toml
        /// [sources.commands]
        /// raid = ["/usr/lib/nagios/plugins/check_raid"]
        /// ```
        #[serde(with = "TableOf::<BTreeMap<String, Vec<String>>>")]
        commands: BTreeMap<String, Vec<String>> = BTreeMap::new(), Reload;

        /// Files that each hold a credential, which a source refers to as secret:NAME.
        ///
        /// ```toml
        /// [sources.secrets]
        /// switches = "/etc/peermon/switches.community"
        /// ```
        #[serde(with = "TableOf::<BTreeMap<String, PathBuf>>")]
        secrets: BTreeMap<String, PathBuf> = BTreeMap::new(), Reload;
    }
}
