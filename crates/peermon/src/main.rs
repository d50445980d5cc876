//! The `peermon` executable: the daemon and all command-line tools.

mod claiming;
mod cli;
mod clock;
mod commands;
mod connect;
mod duration;
mod failure;
mod features;
mod group;
mod invocation;
mod listeners;
mod output;
mod process;
mod secret;
mod selection;
mod signals;
mod sort;
mod stored;
mod subscription;
#[cfg(test)]
mod testing;

#[cfg(panic = "abort")]
compile_error!("the daemon restarts a part that panics, so build it with panic = \"unwind\"");

use failure::Failure;
use std::process::ExitCode;

fn main() -> ExitCode {
    invocation::main()
}
