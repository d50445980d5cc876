//! Serves procfs files to peers and the cluster table to local programs.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod members;
mod procfs;
mod table;

pub use table::share_table;

use peermon_runtime::Feature;

/// Serves [`peermon_api::files`], on which `peermon mount` and `peermon enter` rely.
pub const FEATURE: Feature = Feature {
    name: "files",
    options: &[table::Config::OPTIONS],
    start: |cx| {
        procfs::start(cx);
        cx.router.subscribe(cx, members::watch);
    },
};
