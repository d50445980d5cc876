//! Copies the alert log to the nodes that need it.
//!
//! This stage takes the cluster table and pages from peers. It returns the senders of each receiver, and requests for
//! further pages.

pub(crate) mod roles;
pub(crate) mod sync;
