//! Tests of membership and cluster settings, with real daemons and the command line.

mod faults;
mod harness;
mod membership;
mod people;
mod settings;
mod strangers;
mod web;
