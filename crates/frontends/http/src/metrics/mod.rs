//! Prometheus exposition for `/metrics` and `/metrics/cluster`.

mod cluster;
mod discovery;
mod name;
mod node;
mod published;
mod text;

pub(crate) use cluster::cluster;
pub(crate) use discovery::{ScrapeTarget, scrape_targets};
pub use name::metric_name;
pub(crate) use node::node;
pub(crate) use text::{Families, Format, Type};

use peermon_api::{Error, Local};

/// Returns the text of `/metrics` for another node to serve. It omits the HTTP server's counters.
///
/// # Errors
///
/// Fails if the daemon is stopping.
pub fn node_text(service: &dyn Local) -> Result<String, Error> {
    let families = node(service, &std::collections::BTreeMap::new())?;
    Ok(families.render(Format::negotiate("")))
}
