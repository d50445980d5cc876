//! Stage 5: takes all `Recordings` of a series, and returns the single series that the query sees.
//!
//! This stage does no I/O. [`series`] merges the copies of one recording, [`runs`] chooses one poller of a target
//! for each time, [`interleave`] merges all other series sample by sample, and [`overlaps`] unites overlapping rollups.
//! [`lost`] adds the outages of members, and [`imported`] adds imported history. [`extremes`] checks whether rollups
//! give the exact minimum and maximum.

mod clocks;
pub(crate) mod extremes;
pub(crate) mod imported;
mod interleave;
pub(crate) mod lost;
mod overlaps;
pub(crate) mod recordings;
pub(crate) mod runs;
pub(crate) mod series;
#[cfg(test)]
mod testing;
