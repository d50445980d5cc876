//! Sends each receiver what it is owed.
//!
//! This stage takes the log, and returns messages. It writes the outcome of each attempt back to the log.
//!
//! | Module | Decides |
//! | --- | --- |
//! | `plan`, `notice`, `sweep` | What a receiver is owed about one alert |
//! | `groups`, `outbox`, `queue`, `pace` | When that is sent, and with which other alerts |
//! | `search` | How a message that keeps failing is divided |
//! | `compose` | What the message says |
//! | `leases`, `notifier` | Which node sends it |

mod compose;
mod groups;
pub mod leases;
mod notice;
pub mod notifier;
mod outbox;
mod pace;
mod plan;
mod queue;
mod search;
pub(crate) mod sweep;
