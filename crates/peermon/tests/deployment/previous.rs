//! This version beside 1.0.0, which `dev/xtask/previous-version.sh` builds.

use super::versions::start_exporter;
use crate::alerts::fixture::{BINARY, Lab};
use anyhow::{Context, Result, ensure};
use peermon_testbed::{eventually, report, skip};
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

const NODES: usize = 3;
/// Enough that nearly every run gives each node some.
const JOBS: usize = 12;
/// A daemon writes its newest format from its third save on. Both are numbers of scrapes, which come every second.
const SCRAPES_UNTIL_FRAMES: usize = 50;
const SCRAPES_UNTIL_COPIED: usize = 20;

/// The labels and the time of each sample.
type Samples = BTreeSet<(String, String)>;

#[test]
#[ignore = "release/upgrade: builds a second binary"]
fn upgrade_from_1_0_under_scrapes_loses_no_sample_and_no_copy() -> Result<()> {
    let Some(previous) = std::env::var_os("PREVIOUS_PEERMON").map(PathBuf::from) else {
        skip("run `make test-release PART=upgrade`");
        return Ok(());
    };
    let mut lab = Lab::start(0)?;
    for node in 0..NODES {
        lab.add(&previous, "")?;
        lab.daemons[node].set_cli(&previous);
    }
    let (_target, url) = start_exporter(&lab)?;
    for job in 0..JOBS {
        let add = format!("source add prometheus {url} --name app{job} --interval 1s");
        lab.shell(0, &add)?;
    }
    wait_for_scrapes(&lab, SCRAPES_UNTIL_COPIED)?;

    for node in 0..NODES {
        switch(&mut lab, node, Path::new(BINARY))?;
        wait_for_scrapes(&lab, SCRAPES_UNTIL_FRAMES)?;
        check_copies(&mut lab, node).with_context(|| format!("after upgrading n{node}"))?;
    }

    wait_for_scrapes(&lab, SCRAPES_UNTIL_FRAMES)?;
    switch(&mut lab, 0, &previous)?;
    check_copies(&mut lab, 1).context("after a rollback of n0")?;
    report(&format!("all {} samples remain", samples(&lab, 0)?.len()));
    Ok(())
}

/// Restarts a node with another binary, and checks that each node still has all samples.
fn switch(lab: &mut Lab, node: usize, binary: &Path) -> Result<()> {
    let before = eventually("the samples", || samples(lab, node))?;
    let daemon = &mut lab.daemons[node];
    daemon.stop()?;
    daemon.set_binary(binary);
    daemon.restart()?;
    lab.converge()?;
    (0..NODES).try_for_each(|asked| expect_samples(lab, asked, &before))
}

/// Kills a node, and checks that the others have its samples. It then starts the node again.
fn check_copies(lab: &mut Lab, node: usize) -> Result<()> {
    let before = eventually("the samples", || samples(lab, node))?;
    wait_for_scrapes(lab, SCRAPES_UNTIL_COPIED)?;
    lab.daemons[node].kill()?;
    for asked in (0..NODES).filter(|asked| *asked != node) {
        expect_samples(lab, asked, &before)?;
    }
    lab.daemons[node].restart()?;
    lab.converge()
}

fn expect_samples(lab: &Lab, node: usize, expected: &Samples) -> Result<()> {
    eventually("the samples", || {
        let found = samples(lab, node)?;
        let lost = Vec::from_iter(expected.difference(&found));
        ensure!(lost.is_empty(), "n{node} lacks {lost:?}");
        Ok(())
    })
}

/// Waits until the jobs have had `count` more scrapes on average.
fn wait_for_scrapes(lab: &Lab, count: usize) -> Result<()> {
    const STEP: usize = 5;
    let start = eventually("the samples", || samples(lab, 0))?.len();
    for step in 1..=count / STEP {
        eventually("further scrapes", || {
            ensure!(
                samples(lab, 0)?.len() >= start + step * STEP * JOBS,
                "too few"
            );
            Ok(())
        })?;
    }
    Ok(())
}

fn samples(lab: &Lab, node: usize) -> Result<Samples> {
    let answer: Value = serde_json::from_str(&lab.shell(node, "query 'app_ready[1h]' --json")?)?;
    let mut samples = Samples::new();
    for series in answer["data"]["result"].as_array().context("no result")? {
        for sample in series["values"].as_array().context("no values")? {
            samples.insert((series["metric"].to_string(), sample[0].to_string()));
        }
    }
    Ok(samples)
}
