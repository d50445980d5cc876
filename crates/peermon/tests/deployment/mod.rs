//! Tests of service discovery and updates, with real daemons and the command line.

mod previous;
mod services;
mod updates;
mod versions;
