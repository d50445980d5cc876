//! Finds out whether a name such as `www.example.org` means the member `www`, or another machine.
//!
//! Each member resolves only the targets that start with its own name, and gossips which of them it is.

use crate::manager::Manager;
use peermon_model::{Extension, Record, rendezvous};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The names that a member advertises. Its record must fit in a packet.
const NAMES_MAX: usize = 8;
/// The default refresh interval of Prometheus's DNS discovery.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);

/// The names that a member has advertised.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct OwnNames(Vec<u8>);

impl OwnNames {
    /// Returns `None` until the member has resolved a name.
    pub(crate) fn of(record: &Record) -> Option<OwnNames> {
        record
            .extensions
            .get(&Extension::DOMAIN_NAMES)
            .cloned()
            .map(OwnNames)
    }

    pub(crate) fn contains(&self, name: &str) -> bool {
        self.0.as_chunks().0.contains(&hash(name))
    }
}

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

fn hash(name: &str) -> [u8; 8] {
    rendezvous::hash(&name.to_ascii_lowercase()).to_be_bytes()
}
