//! The diagnosis in the message about a dead node.

use super::{Cgroups, UNSHARE, write_wrapper};
use crate::alerts::fixture::Lab;
use anyhow::{Context, Result};
use peermon_testbed::{Testbed, contains, eventually, report, skip};
use std::time::{Duration, Instant};

/// Starts the daemon in a container, and fills 90% of its memory once the file `hog` exists.
const INIT: &str = r#"set -e
while read -r cgroup; do
    for file in "$cgroup"/memory.{max,limit_in_bytes}; do
        [ ! -e "$file" ] || echo 1G > "$file"
    done
    echo 0 > "$cgroup/cgroup.procs"
done < cgroups

ln -s "$(command -v dd)" memory-hog
{
    until [ -e hog ]; do sleep 0.2; done
    ./memory-hog if=/dev/zero bs=900M count=1 | sleep 600
} &
exec "${@:1:$#-2}"
"#;

#[test]
#[ignore = "system: needs root and cgroups"]
fn node_that_dies_short_of_memory_gives_one_message_with_the_program_and_its_user() -> Result<()> {
    let Some(cgroups) = Cgroups::new("message").filter(|_| Testbed::available_or_skip()) else {
        skip("needs root and a memory cgroup");
        return Ok(());
    };
    let work = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    std::fs::write(work.path().join("cgroups"), cgroups.list())?;
    let mut lab = Lab::start(2)?;
    lab.add(&write_wrapper(work.path(), UNSHARE, INIT)?, "")?;
    lab.add_webhook("")?;

    std::fs::write(work.path().join("hog"), "")?;
    lab.expect(0, "why n2", "cause is memory-hog")?;
    let seen = peermon_runtime::now();
    eventually("the replicas to have it", || {
        let found: serde_json::Value = serde_json::from_str(&lab.shell(0, "why n2 --json")?)?;
        let time: peermon_model::Timestamp = serde_json::from_value(found["time"].clone())?;
        (time.since(seen) > Duration::from_secs(3))
            .then_some(())
            .context("not yet")
    })?;

    let killed = Instant::now();
    lab.daemons[2].kill()?;
    lab.expect_messages("node-down", &[("FIRING", "n2")])?;
    let message = &lab.messages("node-down")[0];
    report(&format!(
        "{:.1?} after kill -9: {}",
        killed.elapsed(),
        message["message"]
    ));
    let annotation = |name: &str| message["alerts"][0]["annotations"][name].to_string();
    contains(&annotation("likely_cause"), "memory-hog")?;
    contains(&annotation("likely_cause"), "root")?;
    contains(&annotation("diagnosis_url"), "/#/node/n2?at=")?;

    // The next message shows that the first was not repeated.
    lab.shell(0, "alert rule add later --when 'app.later > 0'")?;
    lab.shell(0, "push app.later 1")?;
    lab.expect_messages("later", &[("FIRING", "n0")])?;
    lab.expect_messages("node-down", &[("FIRING", "n2")])
}
