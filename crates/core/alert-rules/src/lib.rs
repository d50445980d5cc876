//! Alert rules and their evaluation: the part of alerting that Prometheus does.
//!
//! This crate takes rules, samples and the cluster table. It returns the alerts that are pending or firing, and the
//! series that rules record. It does no I/O: the caller carries out each
//! [`RuleOutput`](scheduling::output::RuleOutput).
//!
//! The table lists the modules in the order in which an alert passes through them. A module uses only the modules
//! listed above it.
//!
//! | Module | Purpose |
//! | --- | --- |
//! | [`cluster`] | What a node knows about the time and the other members |
//! | [`definition`] | Checks a rule, and chooses where it is evaluated |
//! | [`evaluation`] | Evaluates a rule at one time |
//! | [`tracking`] | Turns those results into pending, firing and resolved alerts |
//! | [`query`] | Evaluates a rule over other nodes' samples, and finds out what the result lacks |
//! | [`scheduling`] | Decides which node evaluates which series, and when |
//!
//! [`preview`] and [`prometheus`] use the same code to preview and to test rules. See `dev/docs/alert-state.md`.

pub mod cluster;
pub mod definition;
pub mod evaluation;
pub mod preview;
pub mod prometheus;
pub mod query;
pub mod scheduling;
pub mod support;
#[cfg(test)]
mod testing;
pub mod tracking;
