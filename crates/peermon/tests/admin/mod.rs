//! Tests of membership and cluster settings, with real daemons and the command line.

mod backup;
mod faults;
pub(crate) mod fixture;
mod membership;
mod people;
mod secrets;
mod settings;
mod strangers;
mod web;
