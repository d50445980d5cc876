//! The `[sources]` section of the local configuration.

use peermon_options::options;
use peermon_options::syntax::{AbsolutePath, Integer, List, Syntax, TableOf};
use std::collections::BTreeMap;
use std::path::PathBuf;

pub(crate) const KEY: &str = "sources";

options! {
    /// What sources from the cluster settings may run, read and send on this node.
    "sources." => pub(crate) struct Permissions {
        /// Up to 64 directories below which sources added with `peermon source add` may read text
        /// files and certificates with the daemon's privileges. Elsewhere, they can read only what
        /// all users can.
        #[serde(with = "List::<AbsolutePath, 64>")]
        directories: Vec<PathBuf> = Vec::new(), Reload;

        /// Up to 64 ports on loopback addresses to which a tcp source added with `peermon source
        /// add` may write its `send` text.
        #[serde(with = "List::<Integer<u16, 1, 65_535>, 64>")]
        loopback_ports: Vec<u16> = Vec::new(), Reload;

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
