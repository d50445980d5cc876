//! Decides which node polls each target.
//!
//! 1. The [`manager`] has the jobs that this node knows, and [`discovery`] finds the targets that they do not list.
//! 2. The [`scheduler`] starts those that are placed on this node, and hands over those that no longer are.
//! 3. [`balance`] moves targets from a node with much more load than another, and [`reach`] from a site that
//!    cannot reach them.
//!
//! [`stopping`] keeps a node's clean stop from costing a scrape. [`endings`] and [`removed`] end the series that no
//! poller continues. [`advertised_names`] has the host names by which a target is recognised as a member.

pub(crate) mod advertised_names;
pub(crate) mod balance;
pub(crate) mod discovery;
pub(crate) mod endings;
pub(crate) mod manager;
pub(crate) mod reach;
pub(crate) mod removed;
pub(crate) mod scheduler;
pub(crate) mod stopping;
