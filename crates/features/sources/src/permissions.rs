//! The `[sources]` section of the local configuration.

use peermon_runtime::Section;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::PathBuf;

pub(crate) const PERMISSIONS: Section = Section::new::<Permissions>(
    "sources",
    r#"# Commands that sources added with `peermon source add` may run on this node, by name.
# [sources.commands]
# raid = ["/usr/lib/nagios/plugins/check_raid"]

# Files that each hold a credential, which a source refers to as secret:NAME.
# [sources.secrets]
# switches = "/etc/peermon/switches.community"
"#,
);

/// Cluster settings refer to these by name, so they cannot run or read anything else.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Permissions {
    pub(crate) commands: BTreeMap<String, Vec<String>>,
    pub(crate) secrets: BTreeMap<String, PathBuf>,
}
