//! Sources on real daemons, against the programs that they read.

mod cluster;
mod import_history;
mod input;
mod jobs;
mod kinds;
mod lab;
mod limits;
mod panics;
mod verify;
