//! Keeps the addresses of imported files on the machine where they have their meaning.

use peermon_alerts::api::AlertReceiver;
use peermon_api::{Api, ConnectionExt, Error};
use peermon_sources::api::{CheckHosts, SourceDefinition};
use std::collections::BTreeMap;

/// Has the cluster resolve the host names, and binds those that are local to `home`. Returns notes about
/// these, and about names that do not resolve. The daemon recognises loopback addresses by itself.
pub(super) fn bind_local_names(
    client: &dyn Api,
    home: &str,
    sources: &mut [SourceDefinition],
    receivers: &mut BTreeMap<String, AlertReceiver>,
) -> Result<Vec<String>, Error> {
    let imported = || receivers.iter().filter(|(_, receiver)| receiver.imported);
    let mut checked = client.call(&CheckHosts {
        sources: Some(sources.to_vec()),
        receivers: imported()
            .map(|(name, receiver)| (name.clone(), receiver.hosts()))
            .collect(),
        senders: imported().find_map(|(_, receiver)| receiver.nodes.clone()),
    })?;

    for source in sources {
        let local = source
            .name
            .as_ref()
            .and_then(|name| checked.local_hosts.remove(name));
        source.local_hosts = local.unwrap_or_default();
    }
    for (name, receiver) in receivers {
        if checked.local_receivers.contains(name) {
            receiver.home = Some(home.into());
        }
    }
    Ok([checked.warnings, checked.notes].concat())
}
