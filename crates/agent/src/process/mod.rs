//! The daemon as a process of the operating system.
//!
//! - Its surroundings: [`clock`], [`signals`], [`systemd`] and the [`log`].
//! - Its resources: the CPU [`budget`], the [`memory`] ledger and [`realtime`] scheduling.
//! - Its failures: [`panics`], and the [`safe_mode`] after repeated crashes.

pub(crate) mod budget;
pub(crate) mod clock;
pub(crate) mod log;
pub(crate) mod memory;
pub(crate) mod panics;
pub(crate) mod realtime;
pub(crate) mod safe_mode;
pub(crate) mod signals;
pub(crate) mod systemd;
