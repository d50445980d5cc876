//! A registry of leased service instances.
//!
//! Each node holds the leases of its own instances, and gossips only a version number that changes
//! with them. Other nodes fetch the list over a peer connection when a client needs it, and keep it
//! until the version changes. Renewing a lease causes no traffic between nodes while no list
//! changes. A node also reserves the names of its instances, and publishes those in the same way.

pub mod api;
mod catalogue;
mod check;
mod ownership;
mod query;
mod registry;
mod release;
mod reservations;
#[cfg(test)]
mod tests;
mod validate;

pub use catalogue::Catalogue;

use peermon_runtime::{Context, Feature};

/// Service discovery.
pub const FEATURE: Feature = Feature {
    name: "services",
    options: &[],
    start,
};

fn start(cx: &Context) {
    let catalogue = Catalogue::new(cx);
    registry::start(cx, &catalogue);
    query::start(cx, &catalogue);
    release::start(cx, &catalogue);
}
