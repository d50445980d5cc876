//! The names and instances of registered services.

use crate::limits::RANKING_AGE_MAX;
use peermon_model::Instant;
use std::collections::HashMap;
use std::sync::Arc;

/// The parent of all service names.
pub(crate) const PARENT: &str = "service";

/// Returns the healthy instances of the named service, best first. It must not block.
pub type ServiceLookup = Arc<dyn Fn(&str) -> Vec<ServiceTarget> + Send + Sync>;

/// An instance of a service.
#[derive(Clone, Debug)]
pub struct ServiceTarget {
    /// The ID of its node.
    pub node_id: String,
    /// Its port.
    pub port: u16,
}

/// A read-through cache in front of a [`ServiceLookup`].
#[derive(Default)]
pub(crate) struct ServiceCache {
    lookup: Option<ServiceLookup>,
    /// Holds only services that exist, so that queries for random names cannot fill it.
    recent: HashMap<String, (Instant, Arc<[ServiceTarget]>)>,
}

impl ServiceCache {
    pub(crate) fn new(lookup: Option<ServiceLookup>) -> ServiceCache {
        ServiceCache {
            lookup,
            recent: HashMap::new(),
        }
    }

    /// Returns the instances for a lowercase relative name, such as `web.service` or `_web._tcp`.
    pub(crate) fn resolve(&mut self, name: &[u8], now: Instant) -> Option<Arc<[ServiceTarget]>> {
        let service = match std::str::from_utf8(name).ok()?.split_once('.')? {
            (service, PARENT) => service,
            (label, "_tcp" | "_udp") => label.strip_prefix('_')?,
            _ => return None,
        };

        self.recent
            .retain(|_, (fetched, _)| now - *fetched < RANKING_AGE_MAX);
        if let Some((_, targets)) = self.recent.get(service) {
            return Some(Arc::clone(targets));
        }
        let targets: Arc<[_]> = self.lookup.as_ref()?(service).into();
        if targets.is_empty() {
            return None;
        }
        self.recent
            .insert(service.into(), (now, Arc::clone(&targets)));
        Some(targets)
    }
}

impl std::fmt::Debug for ServiceCache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ServiceCache").finish_non_exhaustive()
    }
}
