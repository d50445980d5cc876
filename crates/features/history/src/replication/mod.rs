//! Passes the pages of logs on: to holders, back to their author, and to exports.
//!
//! [`peermon_page_log`] decides who needs which page. These modules connect it to the table and the
//! network.
//!
//! Each review derives all transfers from the table and the store, and their progress is not saved. A
//! restart, a new holder and a repair are therefore one case: the sender offers all pages again.
//!
//! # Invariants
//!
//! - One sender runs for each log and receiver. A receiver that restarts gets a new one.
//! - A former holder gives up its copy only after its receivers confirm that they have and keep all of it,
//!   as far back as it reaches.
//! - A node that starts under another name may be a clone, so it waits before it sends its own log.
//! - Membership decides nothing about a log. That of a removed or revoked node is kept and passed on like any other.

mod duties;
pub(crate) mod export;
pub(crate) mod ring;
mod sender;
mod state;

pub(crate) use duties::start;
