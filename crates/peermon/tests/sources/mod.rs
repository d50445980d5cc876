//! Sources on real daemons, against the programs that they read.

mod cluster;
mod jobs;
mod kinds;
mod lab;
mod limits;
mod panics;
