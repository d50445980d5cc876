//! What the worker processes of a machine are asked to do.

use clap::Parser;
use std::path::PathBuf;

/// What other users do on a machine.
#[derive(Clone, Copy)]
pub(super) struct Load {
    pub(super) threads: u32,
    /// The share of the machine's CPU time that each thread wants.
    pub(super) cpu: f64,
    /// The share of the machine's memory.
    pub(super) memory: f64,
}

impl Load {
    pub(super) const fn new(threads: u32, cpu: f64, memory: f64) -> Load {
        Load {
            threads,
            cpu,
            memory,
        }
    }
}

/// The command line of a worker process.
#[derive(Parser)]
#[command(no_binary_name = true)]
pub(super) enum Task {
    /// Holds memory and uses `cpus` in each thread, until standard input is closed.
    Load { threads: u32, cpus: f64, bytes: u64 },
    /// Runs a [`Job`](super::work::Job).
    Job {
        threads: u32,
        cpu_seconds: f64,
        working_set: u64,
        accesses: u32,
        file: PathBuf,
    },
}

impl Task {
    pub(super) fn arguments(&self) -> Vec<String> {
        let (text, file) = match self {
            Task::Load {
                threads,
                cpus,
                bytes,
            } => (format!("load {threads} {cpus} {bytes}"), None),
            Task::Job {
                threads,
                cpu_seconds,
                working_set,
                accesses,
                file,
            } => (
                format!("job {threads} {cpu_seconds} {working_set} {accesses}"),
                Some(file.display().to_string()),
            ),
        };
        text.split(' ').map(String::from).chain(file).collect()
    }
}
