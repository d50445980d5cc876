//! Metrics from devices, scripts, applications and other monitors.
//!
//! Each kind of source is one module in `kinds`. It implements `Source`, and reaches the rest of
//! the daemon only through an `Env`.

pub mod api;
mod buffer;
mod config;
mod env;
mod kinds;
mod source;
mod spec;
mod trial;

pub use trial::test;

use std::sync::{Mutex, MutexGuard, PoisonError};

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
