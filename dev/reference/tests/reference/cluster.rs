//! Scenarios on real daemons, beside Prometheus and Alertmanager.

use anyhow::Result;
use peermon_differences::List;
use peermon_reference::suite::{Case, Suite, find_peermon};
use peermon_scenario::Length;
use peermon_scenario::judge::SUITE;
use peermon_testbed::{Testbed, require_program};
use std::collections::BTreeSet;
use std::path::Path;

/// The number of clusters of debug builds that two CPUs bear.
const JOBS: usize = 2;
/// Between them, these have crashes, a removal, a reinstallation, a partition, hanging calls, a
/// receiver outage, a silence, and edits of rules and targets.
const SEEDS: [u32; 2] = [32, 40];

#[test]
#[ignore = "release/reference: needs a quiet machine"]
fn cluster_that_loses_a_node_agrees_with_prometheus() -> Result<()> {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios/failover.toml");
    check(&[Case::read(&file)?])
}

#[test]
#[ignore = "release/reference: takes six minutes"]
fn partitioned_cluster_agrees_with_prometheus() -> Result<()> {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios/partitions.toml");
    check(&[Case::read(&file)?])
}

#[test]
#[ignore = "release/reference: takes six minutes for every two seeds"]
fn reference_generated_scenarios_show_only_known_differences() -> Result<()> {
    let mut seeds = BTreeSet::from(SEEDS);
    for example in List::known().examples(SUITE) {
        if let Some(seed) = example.strip_prefix("real seed ") {
            seeds.insert(seed.parse()?);
        }
    }
    let cases = seeds
        .into_iter()
        .map(|seed| Case::seed(seed, Length::Short));
    check(&Vec::from_iter(cases))
}

fn check(cases: &[Case]) -> Result<()> {
    let programs = ["prometheus", "prometheus-alertmanager", "faketime"];
    let is_installed = |program| require_program(program, program).is_some();
    if !programs.into_iter().all(is_installed) || !Testbed::available_or_skip() {
        return Ok(());
    }
    let suite = Suite {
        peermon: find_peermon()?,
        jobs: JOBS,
        keep: None,
    };
    suite.check(cases)
}
