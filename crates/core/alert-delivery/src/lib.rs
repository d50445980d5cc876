//! Episodes, routing and delivery: the part of alerting that Alertmanager does.
//!
//! An alert can begin and end while a receiver is down, so comparing the alerts that fire before and after the outage
//! would miss it. The node that evaluates an alert, its *origin*, therefore records an episode, and three *senders* for
//! each receiver copy that episode. The senders need no quorum, because alerts matter most when nodes fail.
//!
//! # Invariants
//!
//! - An episode that is owed to a receiver stays owed until it is delivered, or dropped for a
//!   [`DropReason`](crate::protocol::output::DropReason).
//! - A duplicate is better than a loss. Senders that cannot reach each other both send, and if the
//!   result of an attempt is unknown, the receiver is told the present state again.
//! - Episodes of one alert that overlap in time give one message, whichever nodes recorded them.
//! - The loss of an origin does not count as the recovery of its alerts.
//!
//! # Modules
//!
//! [`delivery`] runs the stages, which an alert passes in this order:
//!
//! | Module | Decides |
//! | --- | --- |
//! | [`episodes`] | When an episode begins and ends |
//! | [`log`] | What a node stores of episodes and of the messages about them |
//! | [`replication`] | Which nodes copy the log |
//! | [`routing`], [`settings`] | Which receivers get an alert, and what mutes it |
//! | [`sending`] | What a receiver is owed, when that is sent, and by which node |
//!
//! [`view`] has what all stages know at one step, and [`protocol`] their requests. See `dev/docs/alert-state.md`.

pub mod attempt;
pub mod delivery;
pub mod episodes;
pub mod log;
pub mod protocol;
pub mod replication;
pub mod routing;
pub mod sending;
pub mod settings;
#[cfg(test)]
mod testing;
pub mod view;
