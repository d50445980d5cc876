//! The `peermon` executable: the daemon and all command-line tools.

mod claiming;
mod cli;
mod commands;
mod connect;
mod duration;
mod failure;
mod group;
mod output;
mod process;
mod selection;
mod signals;
mod sort;
#[cfg(test)]
mod testing;

use failure::Failure;
use std::process::ExitCode;

fn main() -> ExitCode {
    commands::completions::complete_if_requested();
    cli::main()
}
