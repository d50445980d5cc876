//! Keeps the addresses of imported files on the machine where they have their meaning.

use peermon_alerts::api::AlertReceiver;
use peermon_api::{Connection, ConnectionExt, Error};
use peermon_export::RemoteWrite;
use peermon_sources::api::{CheckHosts, CheckedHosts, SourceDefinition};
use std::collections::BTreeMap;

/// What the files send to.
pub(super) struct Destinations<'a> {
    pub(super) receivers: &'a mut BTreeMap<String, AlertReceiver>,
    pub(super) exports: &'a mut BTreeMap<String, RemoteWrite>,
    /// The nodes that may send.
    pub(super) senders: Option<String>,
}

/// Has the cluster resolve the host names, and binds those that are local to `home`. The result has notes about
/// these, and about names that do not resolve.
pub(super) fn bind_local_names(
    client: &dyn Connection,
    home: &str,
    sources: &mut [SourceDefinition],
    Destinations {
        receivers,
        exports,
        senders,
    }: Destinations<'_>,
) -> Result<CheckedHosts, Error> {
    let mut destinations = BTreeMap::new();
    for (name, receiver) in receivers.iter().filter(|(_, receiver)| receiver.imported) {
        destinations.insert(format!("receiver {name}"), receiver.hosts());
    }
    for (name, export) in &*exports {
        destinations.insert(
            format!("export {name}"),
            export.http().hosts(Some(export.url.expose())),
        );
    }
    let mut checked = client.call(&CheckHosts {
        sources: Some(sources.to_vec()),
        destinations,
        senders,
    })?;

    for source in sources {
        let local = source
            .name
            .as_ref()
            .and_then(|name| checked.local_hosts.remove(name));
        source.local_hosts = local.unwrap_or_default();
    }
    for (name, receiver) in receivers {
        if checked
            .local_destinations
            .contains(&format!("receiver {name}"))
        {
            receiver.home = Some(home.into());
        }
    }
    for (name, export) in exports {
        if checked
            .local_destinations
            .contains(&format!("export {name}"))
        {
            export.nodes = Some(home.into());
            checked.notes.push(format!(
                "export {name} has no standby: its address is local, so only {home} sends to it"
            ));
        }
    }
    Ok(checked)
}
