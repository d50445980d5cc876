//! Tests of service discovery and updates, with real daemons and the command line.

mod services;
mod updates;
mod versions;

use std::process::Child;

/// Kills a child process on drop.
struct ChildGuard(Child);

impl Drop for ChildGuard {
    fn drop(&mut self) {
        // The process may have exited already.
        drop(self.0.kill());
        drop(self.0.wait());
    }
}
