//! Tests of membership and cluster settings, with real daemons and the command line.

mod harness;
mod membership;
mod settings;
mod web;
