//! Repeats the measurements of the four original systems.

pub(crate) mod reads;
pub(crate) mod services;
pub(crate) mod sizes;
pub(crate) mod speedups;
pub(crate) mod updates;
