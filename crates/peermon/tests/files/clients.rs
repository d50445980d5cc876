//! Shared memory, the client libraries and the examples.

use super::pair::Pair;
use anyhow::{Context, Result, ensure};
use peermon_api::{ConnectionExt, GetNode};
use peermon_model::MemberState;
use peermon_shm::{Error, Reader, table_path};
use peermon_testbed::{eventually, require_program};

#[test]
fn rust_and_c_read_shared_memory_and_detect_a_dead_daemon() -> Result<()> {
    let mut pair = Pair::start("")?;
    let path = table_path(&pair.local.socket());
    let expected = pair.local.client().call(&GetNode::new("remote"))?;
    let open = || {
        let reader = Reader::open(&path)?;
        let row = reader.find("remote")?.context("no row")?;
        ensure!(row.id().to_string() == expected.id && row.state() == MemberState::Alive);
        ensure!(row.cpu_threads() == Some(64.0) && row.age().is_some());
        ensure!(row.vital("load.1") > Some(35.0) && row.vital("cpu.unknown").is_none());
        Ok(reader)
    };
    let reader = eventually("the remote node's row", open)?;
    pair.run(
        "cc -O2 -Wall -Wextra -Werror -I $REPOSITORY/clients/c $REPOSITORY/examples/table.c -o table
         ./table $PEERMON_API.table | grep '^remote: load 4[0-9]'",
    )?;

    pair.local.kill()?;
    pair.run("eventually fails 'timed out' './table $PEERMON_API.table'")?;
    ensure!(matches!(reader.nodes(), Err(Error::Expired)));

    pair.local.restart()?;
    eventually("the new table", open)?;
    ensure!(matches!(reader.nodes(), Err(Error::Closed)));

    pair.local.stop()?;
    pair.run("fails 'Stale file handle' './table $PEERMON_API.table'")
}

#[test]
#[ignore = "system: needs Python"]
fn installed_python_package_passes_its_tests_and_steers_work() -> Result<()> {
    if require_program("flit", "flit").is_none() {
        return Ok(());
    }
    let pair = Pair::start("")?;
    let output = pair.output(
        "/usr/bin/python3 -m pip install --quiet --no-index --no-build-isolation --target site \
             $REPOSITORY/clients/python
         test -e site/peermon/py.typed
         export PYTHONPATH=site
         /usr/bin/python3 $REPOSITORY/clients/python/tests/test_client.py
         /usr/bin/python3 $REPOSITORY/examples/steering.py --tasks 20 $REMOTE_API $PEERMON_API",
    )?;

    let tasks_of_slowed_worker: Vec<u32> = output
        .lines()
        .filter_map(|line| line.split(['[', ',']).nth(2)?.parse().ok())
        .collect();
    ensure!(
        matches!(tasks_of_slowed_worker[..], [20, 1..=15]),
        "{output}"
    );
    Ok(())
}

#[test]
#[ignore = "system: needs Python"]
fn python_code_passes_strict_type_checks() -> Result<()> {
    let Some(mypy) = require_program("mypy", "mypy") else {
        return Ok(());
    };
    let output = std::process::Command::new(mypy)
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../clients/python"))
        .args([
            "--strict",
            "--cache-dir=/dev/null",
            ".",
            "../../examples/steering.py",
        ])
        .output()?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stdout)
    );
    Ok(())
}
