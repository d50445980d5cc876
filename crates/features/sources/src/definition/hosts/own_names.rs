//! Finds out whether a name such as `www.example.org` means the member `www`, or another machine.
//!
//! Each member resolves only the targets that start with its own name, and gossips which of them it is.

use crate::placement::advertised_names::hash;
use crate::placement::manager::Manager;
use peermon_model::Extension;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The names that a member advertises. Its record must fit in a packet.
const NAMES_MAX: usize = 8;
/// The default refresh interval of Prometheus's DNS discovery.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);

/// Advertises those of [`Manager::similar_names`] that resolve to this machine.
pub(super) async fn run(manager: Arc<Manager>) {
    let host = &manager.cx.host;
    let mut similar = manager.similar_names.subscribe();
    let mut verdicts = BTreeMap::new();
    loop {
        let names = similar.borrow_and_update().clone();
        verdicts.retain(|name, _| names.contains(name));
        for name in &names {
            let addresses = peermon_platform::resolve(name).await;
            let table = host.table();
            // A failure of the name server changes nothing.
            if let Some(me) = table.node(&table.me).filter(|_| !addresses.is_empty()) {
                let is_own = addresses.iter().any(|ip| {
                    ip.to_canonical().is_loopback() || me.record.has_address(ip.to_canonical())
                });
                if verdicts.insert(name.clone(), is_own) != Some(is_own) {
                    tracing::info!(
                        name,
                        is_own,
                        "resolved a target that is named like this node"
                    );
                }
            }
        }

        let own = verdicts.iter().filter(|(_, is_own)| **is_own);
        let hashes = own
            .take(NAMES_MAX)
            .flat_map(|(name, _)| hash(name))
            .collect();
        host.advertise(
            Extension::DOMAIN_NAMES,
            (!verdicts.is_empty()).then_some(hashes),
        );
        tokio::select! {
            _ = similar.changed() => {}
            () = tokio::time::sleep(REFRESH_INTERVAL), if !names.is_empty() => {}
        }
    }
}
