//! Scrapes, external stores and writers, against the real servers.

mod rig;
mod round_trip;
mod scrapes;
mod stores;
mod writers;
