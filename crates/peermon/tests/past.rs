//! An answer about the past stays the same when nodes move or are removed.

use anyhow::{Result, ensure};
use peermon_api::query::{Evaluate, LabelListing, ListLabels};
use peermon_api::{ConnectionExt, GetStatus};
use peermon_model::Timestamp;
use peermon_runtime::now;
use peermon_testbed::{LoopbackCluster, contains, eventually};
use std::time::Duration;

const PROGRAM: &str = env!("CARGO_BIN_EXE_peermon");

/// Waits until a query at `time`, or now, has one result with this value.
fn expect(lab: &LoopbackCluster, query: &str, time: Option<Timestamp>, value: f64) -> Result<()> {
    eventually(query, || {
        let answer = lab.daemons[0].client().call(&Evaluate {
            query: query.into(),
            to: time,
            ..Evaluate::default()
        })?;
        let values = answer.series.iter().flat_map(|one| &one.points);
        let values = Vec::from_iter(values.map(|(_, value)| *value));
        ensure!(values == [value], "{values:?}");
        Ok(())
    })
}

fn values(lab: &LoopbackCluster, label: &str, to: Option<Timestamp>) -> Result<Vec<String>> {
    let list = lab.daemons[0].client().call(&ListLabels {
        list: LabelListing::Values,
        label: label.into(),
        to,
        ..ListLabels::default()
    })?;
    Ok(list.values)
}

fn wait_for_copies(lab: &LoopbackCluster, count: usize) -> Result<()> {
    eventually("the copies", || {
        let copies = lab.daemons[0].client().call(&GetStatus {})?.copies;
        let saved = copies.iter().filter(|log| log.since.is_some());
        ensure!(saved.count() == count, "{copies:?}");
        Ok(())
    })
}

#[test]
fn samples_and_lists_have_the_labels_of_their_time() -> Result<()> {
    let mut lab = LoopbackCluster::new(PROGRAM)?;
    for _ in 0..3 {
        lab.start("labels.rack = 'r1'")?;
    }
    let in_rack = |rack: &str| format!("count(node_load1{{rack='{rack}'}})");
    expect(&lab, &in_rack("r1"), None, 3.0)?;
    let then = now();
    wait_for_copies(&lab, 3)?;
    // Only an end that is clearly in the past limits a list.
    eventually("the time to pass", || {
        ensure!(now().since(then) > Duration::from_secs(11));
        Ok(())
    })?;

    lab.run(1, "push app.late 1")?;
    lab.daemons[2].stop()?;
    eventually("the removal", || lab.run(0, "nodes remove n2"))?;
    lab.run(0, "config set labels.rack r2 --nodes n1")?;
    expect(&lab, &in_rack("r2"), None, 1.0)?;
    expect(&lab, "count(node_load1)", None, 2.0)?;
    expect(&lab, &in_rack("r1"), Some(then), 3.0)?;
    expect(&lab, &format!("absent({})", in_rack("r2")), Some(then), 1.0)?;

    assert_eq!(values(&lab, "rack", None)?, ["r1", "r2"]);
    assert_eq!(values(&lab, "rack", Some(then))?, ["r1"]);
    let has_late =
        |to| Ok::<_, anyhow::Error>(values(&lab, "__name__", to)?.contains(&"app.late".into()));
    assert!(has_late(None)? && !has_late(Some(then))?);
    Ok(())
}

#[test]
fn last_copy_of_a_history_is_given_up_only_on_request() -> Result<()> {
    let mut lab = LoopbackCluster::new(PROGRAM)?;
    lab.start("history.replicate = false")?;
    lab.start("")?;
    lab.start("")?;
    lab.converge()?;
    lab.daemons[1].kill()?;
    lab.daemons[2].kill()?;
    eventually("both to be down", || {
        let states = lab.daemons[0].client().call(&GetStatus {})?.nodes;
        ensure!(states.get("down") == Some(&2), "{states:?}");
        Ok(())
    })?;

    eventually("the refusal", || {
        let output = lab.command(0, "nodes remove n1").output()?;
        assert!(!output.status.success());
        contains(
            &String::from_utf8(output.stderr)?,
            "no running node has a copy",
        )
    })?;
    assert!(lab.run(0, "nodes remove n1 --delete-history").is_err());
    let removal = eventually("the removal", || {
        lab.run(0, "nodes remove n1 --delete-history --yes")
    })?;
    contains(&removal, "Removed n1")
}
