//! Scrapes, external stores and writers, against the real servers.

pub(crate) mod fixture;
mod postgres;
mod round_trip;
mod scrapes;
mod stores;
mod writers;
