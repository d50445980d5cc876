//! Reads one target.
//!
//! 1. A [`runner`] calls a [`source`] on its schedule, and keeps its status. A [`trial`] calls one once, without a daemon.
//! 2. The source reaches its target through its [`env`](mod@env), often with [`web`] or a [`command`]. [`response`] limits the answer.
//! 3. [`exposition`] parses a scrape, in the format that [`protocol`] has chosen.
//! 4. Each [`sample`] enters the source's [`buffer`], which applies its limits and publishes the series.
//!
//! [`contact`] decides whether a poll without an answer says something about the target.

pub(crate) mod buffer;
pub(crate) mod command;
pub(crate) mod contact;
pub(crate) mod env;
pub(crate) mod exposition;
pub(crate) mod protocol;
pub(crate) mod response;
pub(crate) mod runner;
pub(crate) mod sample;
pub(crate) mod source;
pub(crate) mod trial;
pub(crate) mod web;
