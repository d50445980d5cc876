//! What the daemon says about itself and the cluster.
//!
//! The event loop fills a [`daemon_status`]. [`daemon_series`] publishes that with the [`self_metrics`], and the
//! [`journal`] turns changes of the cluster table into events. [`collisions`] reports renamed series, and
//! [`fact_definitions`] describes the facts.

pub(crate) mod collisions;
pub(crate) mod daemon_series;
pub(crate) mod daemon_status;
pub(crate) mod fact_definitions;
pub(crate) mod journal;
pub(crate) mod self_metrics;
