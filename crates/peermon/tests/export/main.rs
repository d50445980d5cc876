//! External stores and writers, against the real servers.

mod rig;
mod stores;
mod writers;
