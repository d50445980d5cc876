//! Exchanges data with Ganglia, Prometheus, OpenLDAP, Slurm and HTCondor.

mod ganglia;
mod hardware;
mod htcondor;
mod jobs;
mod ldap;
mod outputs;
mod slurm;

use crate::export::fixture;
use anyhow::{Result, ensure};
use peermon_testbed::{eventually, require_program};
use std::path::PathBuf;

/// Returns the paths of programs, given with their packages, unless one is missing.
fn programs<const N: usize>(names: [(&str, &str); N]) -> Option<[PathBuf; N]> {
    let paths = names.map(|(program, package)| require_program(program, package));
    let paths: Option<Vec<_>> = paths.into_iter().collect();
    paths?.try_into().ok()
}

/// Waits until, for each list of words, a line of node `n0`'s `/metrics` has them all.
fn await_metrics(expected: &[&[&str]]) -> Result<()> {
    eventually("the samples", || {
        let text = fixture::get(9000, "/metrics", &[])?;
        for words in expected {
            let mut lines = text.lines().map(|line| format!("{line};"));
            let is_found = lines.any(|line| words.iter().all(|word| line.contains(word)));
            ensure!(
                is_found,
                "no line has {words:?}; sources: {}",
                fixture::get(9000, "/api/v1/sources", &[])?
            );
        }
        Ok(())
    })
}
