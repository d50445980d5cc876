//! Dynamic DNS: points a name on an external server at the best nodes.
//!
//! Several nodes can run an updater for the same name. Each announces itself with a gossip notice,
//! and the live one with the lowest [`election::election_rank`] leads. An updater whose updates
//! fail withdraws its notice until it recovers.
//!
//! During a partition there may be two leaders. Updates are therefore conditional (RFC 2136
//! prerequisites) and include a TXT marker that names the writer. A leader that is overwritten by
//! an unreachable updater with a lower rank yields to it.
//!
//! [`Updater`] makes these decisions without I/O, and [`exchange`] talks to the name server.

pub mod election;
pub mod exchange;
mod key;
mod updater;

pub use crate::zone::parse_name;
pub use hickory_proto::rr::Name;
pub use key::{Key, KeyError};
pub use updater::{Action, Settings, Update, Updater, format_addresses};

#[cfg(test)]
mod tests;
