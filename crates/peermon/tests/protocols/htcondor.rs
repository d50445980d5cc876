//! The source, against a pool whose daemons run in the root directory that `CONDOR_ROOT` names.

use super::await_metrics;
use crate::export::fixture::{daemon, isolated};
use anyhow::{Result, ensure};
use peermon_testbed::{Process, eventually, skip, stdout};
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/protocols/htcondor.sh");

#[test]
#[ignore = "release/hardware: needs HTCondor's daemons, which Debian has from version 13"]
fn htcondor_pool_is_counted_as_its_commands_count_it() -> Result<()> {
    if std::env::var_os("CONDOR_ROOT").is_none() {
        skip("CONDOR_ROOT is not set; run make test-release PART=hardware");
        return Ok(());
    }
    isolated(|directory| {
        let path = directory.path();
        symlink(SCRIPT, path.join("pool"))?;
        symlink(SCRIPT, path.join("condor_status"))?;
        let pool = |arguments: &str| run(&path.join("pool"), arguments);
        stdout(&mut pool("set-up"))?;
        let start = |name: &str| Process::spawn(&mut pool(&format!("start {name}")));
        let _machines = [start("head")?, start("lender")?, start("draining")?];
        let _leaving = start("leaving")?;

        let config = format!(
            "source = [{{ kind = 'htcondor', target = {path:?}, interval = '2s', timeout = '30s' }}]"
        );
        let _daemon = daemon(directory, 0, &config)?;
        await_metrics(&[&["batch_nodes", "idle", " 3;"], &["batch_cpus{", " 12;"]])?;

        // The second job on the lender gets the same CPUs, through its backfill slot.
        for job in [
            "lender 3",
            "lender 3",
            "draining 1",
            "leaving 1",
            "nowhere 1",
        ] {
            eventually("the submission", || {
                stdout(&mut pool(&format!("submit {job}")))
            })?;
        }
        let agrees_with_queue = |running: u32| {
            eventually("the jobs", || {
                let totals = stdout(&mut pool("run condor_q -allusers -totals"))?;
                let expected = format!("{} idle, {running} running", 5 - running);
                ensure!(totals.contains(&expected), "{totals}");
                Ok(())
            })?;
            await_metrics(&[
                &["batch_jobs", "running", &format!(" {running};")],
                &["batch_jobs", "pending", &format!(" {};", 5 - running)],
            ])
        };
        agrees_with_queue(4)?;
        await_metrics(&[&["batch_cpus_allocated", " 6;"], &["batch_cpus{", " 12;"]])?;

        stdout(&mut pool("run condor_drain -reason disk draining.test"))?;
        stdout(&mut pool("run condor_off -master -fast -name leaving.test"))?;
        agrees_with_queue(2)?;
        await_metrics(&[
            &["batch_nodes", "drained", " 1;"],
            &["batch_nodes", "down", " 1;"],
            &["batch_host_usable", "leaving.test", " 0;"],
            &["batch_cpus_allocated", " 4;"],
            &["batch_cpus{", " 12;"],
        ])
    })
}

fn run(program: &Path, arguments: &str) -> Command {
    let mut command = Command::new(program);
    command.args(arguments.split(' '));
    command
}
