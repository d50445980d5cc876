//! Stage 4: takes a `Need` and the stores to read, and returns `Copies`: the recordings that those stores have.
//!
//! [`metrics`] divides a read to suit the external store's order of rows, and [`portions`] divides it so that it fits
//! in memory. [`copies`] fetches each portion from other nodes and from the external store ([`archive`]). On the other
//! nodes, [`read`] serves samples, and [`peer`] serves events and process lists.

pub(crate) mod archive;
pub(crate) mod copies;
pub(crate) mod metrics;
pub(crate) mod peer;
pub(crate) mod portions;
pub(crate) mod read;
