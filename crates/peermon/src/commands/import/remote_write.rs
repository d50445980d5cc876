//! Turns `remote_write` into exports.

use peermon_alerts::api::{AlertDifference, AlertEffect};
use peermon_export::{AppliedRemoteWrites, RemoteWrite};
use peermon_outbound::{host_in, is_loopback};
use peermon_sources::Additions;
use peermon_yaml::Document;
use std::collections::BTreeMap;
use std::path::Path;

/// Returns the valid destinations of a `prometheus.yml` by name. The document gets the problems and notes.
pub(super) fn read<'a>(
    document: &'a Document<'a>,
    directory: &Path,
    additions: &Additions,
) -> BTreeMap<String, RemoteWrite> {
    let mut destinations = BTreeMap::new();
    for node in document.root().fields().items("remote_write") {
        let Some(mut entry) = node.flawless(|| node.decode::<RemoteWrite>()) else {
            continue;
        };
        let Some(name) = node.check(entry.import(&|path| directory.join(path))) else {
            continue;
        };

        let token_url = entry.oauth2.as_ref().map(|oauth2| &oauth2.token_url);
        let urls = [Some(&entry.url), entry.proxy_url.as_ref(), token_url];
        if urls
            .iter()
            .flatten()
            .filter_map(|url| host_in(url.expose()))
            .any(|host| is_loopback(&host))
        {
            let home = &additions.home;
            node.note(format!(
                "its address is local, so only {home} sends to it, without a standby"
            ));
            entry.nodes = Some(home.clone());
        }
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
