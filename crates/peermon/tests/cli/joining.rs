//! Joining a cluster from the command line.

use super::{TIMEOUT, TestDaemon, run, text};
use anyhow::{Result, ensure};
use peermon_testbed::{TestDir, wait_for};

#[test]
fn failed_join_reports_the_reason() -> Result<()> {
    let dir = TestDir::new()?;
    let home = dir.path();
    let member = TestDaemon::start(&dir, "member")?;
    let joiner = TestDaemon::start(&dir, "joiner")?;
    let token = text(&run(home, &["--api", &member.socket, "invite"])?.stdout);
    let check = |token: &str, reason: &str| -> Result<()> {
        let output = run(
            home,
            &["--api", &joiner.socket, "join", "--timeout", "1s", token],
        )?;
        ensure!(
            output.status.code() == Some(1) && output.stdout.is_empty(),
            "{output:?}"
        );
        ensure!(text(&output.stderr).contains(reason), "{output:?}");
        Ok(())
    };

    let mut outdated: peermon_settings::Token = token.parse()?;
    outdated.seed = [1; 32];
    check(&outdated.to_string(), "the invitation is unknown")?;

    drop(member);
    check(token.trim(), "refused")
}

#[test]
fn token_joins_running_and_stopped_daemons() -> Result<()> {
    let dir = TestDir::new()?;
    let home = dir.path();
    let first = TestDaemon::start(&dir, "first")?;
    let mut second = TestDaemon::start(&dir, "second")?;

    let token = text(&run(home, &["--api", &first.socket, "invite", "--reusable"])?.stdout);
    let joined = run(home, &["--api", &second.socket, "join", token.trim()])?;
    ensure!(joined.status.success(), "{}", text(&joined.stderr));
    assert!(
        text(&joined.stdout).starts_with("Joined a cluster with 2 live nodes."),
        "{}",
        text(&joined.stdout)
    );
    let mut expected = vec!["first", "second"];

    // Without --api, `join` would reconfigure a real daemon on this machine.
    let third = if run(home, &["status"])?.status.success() {
        peermon_testbed::skip("offline join, because a daemon is running on this machine");
        None
    } else {
        let state = home.join("third/state").display().to_string();
        let stored = run(home, &["join", token.trim(), "--state-dir", &state])?;
        ensure!(stored.status.success(), "{}", text(&stored.stderr));
        assert!(
            text(&stored.stdout).contains(&state)
                && text(&stored.stderr).contains("peermon daemon"),
            "{stored:?}"
        );
        expected.push("third");
        Some(TestDaemon::start(&dir, "third")?)
    };

    for daemon in [Some(&first), Some(&second), third.as_ref()]
        .into_iter()
        .flatten()
    {
        wait_for("membership to converge", TIMEOUT, || {
            let seen = daemon.nodes(home).map_err(|e| e.to_string())?;
            if seen == expected {
                Ok(())
            } else {
                Err(format!("{seen:?}"))
            }
        })?;
    }

    // SIGTERM causes a graceful leave.
    second.daemon.stop()?;
    wait_for("the leave to propagate", TIMEOUT, || {
        let out = run(
            home,
            &["--api", &first.socket, "nodes", "--state", "stopped"],
        )
        .map_err(|e| e.to_string())?;
        if text(&out.stdout).contains("second") {
            Ok(())
        } else {
            Err(text(&out.stderr))
        }
    })?;
    Ok(())
}
