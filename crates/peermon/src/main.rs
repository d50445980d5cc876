//! The `peermon` executable: the daemon and all command-line tools.

// Some shared code is used only by optional commands.
#![cfg_attr(not(feature = "default"), allow(dead_code))]

mod claiming;
mod cli;
mod commands;
mod connect;
mod csv;
#[cfg(feature = "dns")]
mod dns_server;
mod each_node;
mod edits;
mod features;
#[cfg(all(test, feature = "updates", feature = "wasm"))]
mod frozen;
mod gpu_claims;
mod group;
mod hosts;
mod invocation;
mod listeners;
mod process;
mod secret;
mod selection;
mod signals;
mod sort;
mod ssh_log;
mod stored;
mod subscription;
#[cfg(test)]
mod testing;

#[cfg(panic = "abort")]
compile_error!("the daemon restarts a part that panics, so build it with panic = \"unwind\"");

use peermon_terminal::{Failure, clock, duration, output};
use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: peermon_agent::CountingAllocator = peermon_agent::CountingAllocator;

fn main() -> ExitCode {
    invocation::main()
}
