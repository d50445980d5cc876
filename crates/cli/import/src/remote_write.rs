//! Turns `remote_write` into exports.

use peermon_alerts::api::{AlertDifference, AlertEffect};
use peermon_export::{AppliedRemoteWrites, RemoteWrite};
use peermon_outbound::paths::Paths;
use peermon_sources::Additions;
use peermon_yaml::Document;
use std::collections::BTreeMap;

/// Returns the valid destinations of a `prometheus.yml` by name. The document gets the problems and notes.
pub(super) fn read<'a>(
    document: &'a Document<'a>,
    paths: &Paths,
    additions: &Additions,
) -> BTreeMap<String, RemoteWrite> {
    let mut destinations = BTreeMap::new();
    for node in document.root().fields().items("remote_write") {
        let Some(mut entry) = node.flawless(|| node.decode::<RemoteWrite>()) else {
            continue;
        };
        let Some(name) = node.check(entry.import(&|path| paths.join(path))) else {
            continue;
        };

        entry.nodes = entry.nodes.or(additions.nodes.clone());

        let numbered = (2..).map(|number| format!("{name}.{number}"));
        let free = std::iter::once(name.clone())
            .chain(numbered)
            .find(|name| !destinations.contains_key(name));
        destinations.insert(free.expect("the numbers do not end"), entry);
    }
    destinations
}

pub(super) fn differences(applied: AppliedRemoteWrites) -> impl Iterator<Item = AlertDifference> {
    let all = [
        (AlertEffect::Added, applied.added),
        (AlertEffect::Changed, applied.changed),
        (AlertEffect::Removed, applied.removed),
    ];
    all.into_iter().flat_map(|(effect, names)| {
        names.into_iter().map(move |name| AlertDifference {
            effect,
            kind: "export".into(),
            name,
            fields: Vec::new(),
        })
    })
}
