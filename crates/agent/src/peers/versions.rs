//! Advertises the supported versions of the peer protocol, and reports members that share none.

use peermon_model::{Extension, Record};
use peermon_runtime::{Context, is_live};

/// The oldest supported version. Keep each version for a release after its successor appears.
const OLDEST: u8 = 1;
/// The newest supported version. New endpoints and optional fields do not change it.
const NEWEST: u8 = 1;

pub(super) fn start(cx: &Context) {
    cx.host
        .advertise(Extension::VERSIONS, Some(vec![OLDEST, NEWEST]));
    cx.supervise("version check", cx, report);
}

/// Checks that a node supports one of the local versions. One that advertises none is tried anyway.
pub(super) fn check(record: &Record) -> Result<(), String> {
    let versions = record.extensions.get(&Extension::VERSIONS);
    let Some(&[oldest, newest]) = versions.and_then(|bytes| bytes.first_chunk()) else {
        return Ok(());
    };
    if oldest <= NEWEST && newest >= OLDEST {
        return Ok(());
    }

    let name = record.name.as_str();
    let outdated = if newest < OLDEST { name } else { "this node" };
    Err(format!(
        "{name} supports protocol versions {oldest} to {newest}, but this node supports {OLDEST} \
         to {NEWEST}; upgrade peermon on {outdated}"
    ))
}

async fn report(cx: Context) {
    let mut changes = cx.host.table_changes();
    while changes.changed().await.is_ok() {
        let table = cx.host.table();
        let live = table.nodes.iter().filter(|node| is_live(node));
        let mut errors = live.filter_map(|node| check(&node.record).err());
        let problem = errors.next().map(|first| match errors.count() {
            0 => first,
            others => format!("{first} ({others} more nodes are incompatible)"),
        });
        cx.set_cluster_problem("versions", problem);
    }
}
