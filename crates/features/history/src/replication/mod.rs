//! Passes the pages of logs on: to holders, back to their author, and to exports.
//!
//! [`peermon_page_log`] decides who needs which page. These modules connect it to the table and the
//! network.

mod duties;
pub(crate) mod export;
pub(crate) mod ring;
mod sender;
mod state;

pub(crate) use duties::start;
