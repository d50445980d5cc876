//! Sources on real daemons, against the programs that they read.

mod cluster;
mod kinds;
mod lab;
mod limits;
mod panics;
