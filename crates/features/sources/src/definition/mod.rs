//! What a user asks for: sources and scrape jobs.
//!
//! 1. A definition comes from the local [`config`], or from the cluster settings, which [`edit`] changes.
//! 2. [`scrape_job`] checks it and makes it a `Job`. That of a scrape job has the fields in [`scrape_config`].
//! 3. A job gives each of its targets a [`spec`], with its [`option`]s and its [`filter`].
//!
//! [`permissions`] has what a node's own configuration allows a definition to do. [`hosts`] tells the author of a
//! definition which of its host names are local or cannot be resolved.

pub(crate) mod config;
pub(crate) mod edit;
pub(crate) mod filter;
pub(crate) mod hosts;
pub(crate) mod option;
pub(crate) mod permissions;
pub(crate) mod scrape_config;
pub(crate) mod scrape_job;
pub(crate) mod spec;
