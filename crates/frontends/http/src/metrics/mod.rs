//! Prometheus exposition for `/metrics` and `/metrics/cluster`.

mod cluster;
mod node;
mod text;

pub(crate) use cluster::cluster;
pub(crate) use node::node;
pub(crate) use text::Format;

use peermon_api::{Local, Method, Route};

/// Returns the text of `/metrics` for another node to serve, given the scraper's `Accept` header.
pub fn node_text(service: &dyn Local, accept: &str) -> String {
    node(service, Format::negotiate(accept))
}

/// Returns whether a typed endpoint returns metrics. Its request then has the field `accept`, and
/// its response has the format that the `Accept` header chooses.
pub(crate) fn is_exposition(route: &Route) -> bool {
    let Method::Text { content_type } = route.method else {
        return false;
    };
    content_type == Format::default().content_type()
}

fn report_collisions(service: &dyn Local, collisions: &[String]) {
    if let Some(example) = collisions.first() {
        service.report_collisions(collisions.len(), example);
    }
}
