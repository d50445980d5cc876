//! Rules as they are written, and as they are compiled.
//!
//! This module takes an [`AlertRule`](config::AlertRule), and returns a [`CompiledRule`](compiled::CompiledRule) or the
//! mistake in it.

pub mod compiled;
pub mod config;
pub(crate) mod dependence;
pub mod error;
pub mod severity;
