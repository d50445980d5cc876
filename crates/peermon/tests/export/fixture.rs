//! Daemons and servers on the loopback interface of a private network namespace.

use anyhow::{Result, ensure};
use peermon_api::history::HistorySource;
use peermon_api::query::{ChartValues, Evaluate};
use peermon_api::{ConnectionExt, GetStatus};
use peermon_model::Timestamp;
use peermon_runtime::now;
use peermon_testbed::{Daemon, DaemonSpec, Family, Process, TestDir, Testbed, eventually};
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

/// The metric that the tests compare.
pub(crate) const METRIC: &str = "peermon_load_1";

pub(crate) type Points = Vec<(Timestamp, f64)>;

/// Runs `test` in a new network namespace, where servers can use fixed ports.
pub(crate) fn isolated(test: impl FnOnce(&TestDir) -> Result<()> + Send + 'static) -> Result<()> {
    if !Testbed::available_or_skip() {
        return Ok(());
    }
    let testbed = Testbed::shared(1, Family::Both)?;
    let thread = testbed.hosts()[0].spawn_thread(|| test(&TestDir::new()?))?;
    thread.join().expect("the test does not panic")?
}

/// Starts node `n{index}`, with its API on port `9000 + index`.
pub(crate) fn daemon(directory: &TestDir, index: u16, config: &str) -> Result<Daemon> {
    let spec = DaemonSpec::new(format!("n{index}"), loopback(7000 + index))
        .with_http(loopback(9000 + index))
        .with_seeds([loopback(7000)])
        .without_probes()
        .with_config(config);
    Daemon::start(
        Path::new(env!("CARGO_BIN_EXE_peermon")),
        None,
        directory,
        spec,
    )
}

/// Returns the daemon's samples of [`METRIC`].
pub(crate) fn history(daemon: &Daemon, source: HistorySource) -> Result<Points> {
    let response = daemon.client().call(&Evaluate {
        query: METRIC.into(),
        nodes: Some(daemon.name().into()),
        chart: Some(ChartValues::Raw),
        source,
        ..Evaluate::default()
    })?;
    Ok(response
        .series
        .into_iter()
        .flat_map(|series| series.points)
        .collect())
}

/// Waits until `copy` has exactly the samples that `source` has stored before `end`.
pub(crate) fn await_copy(
    source: &Daemon,
    end: Timestamp,
    copy: impl Fn() -> Result<Points>,
) -> Result<()> {
    eventually("a complete copy", || {
        let copy = copy()?;
        ensure!(
            copy.last().is_some_and(|last| last.0 >= end),
            "behind: {copy:?}"
        );
        let original = history(source, HistorySource::Embedded)?;
        ensure!(
            original.starts_with(&copy),
            "{copy:?} differs from {original:?}"
        );
        Ok(())
    })
}

/// Stops `server` until writes have failed, restarts the writer, then starts the server again.
/// Returns the time at which the outage ended.
pub(crate) fn outage(server: &mut Process, writer: &mut Daemon) -> Result<Timestamp> {
    server.stop();
    eventually("a failed write", || {
        let problems = format!("{:?}", writer.client().call(&GetStatus {})?.problems);
        ensure!(problems.contains("cannot write"), "{problems}");
        Ok(())
    })?;
    writer.stop()?;
    writer.restart()?;
    server.restart()?;
    Ok(now())
}

/// Returns a command with space-separated arguments that runs in `directory`.
pub(crate) fn command(program: &Path, directory: &Path, arguments: &str) -> Command {
    let mut command = Command::new(program);
    command
        .current_dir(directory)
        .args(arguments.split_whitespace());
    command
}

/// Sends a GET request to a local port.
pub(crate) fn get(port: u16, path: &str, query: &[(&str, &str)]) -> Result<String> {
    block_on(async {
        let request =
            peermon_outbound::http::client().get(format!("http://127.0.0.1:{port}{path}"));
        Ok(String::from_utf8(
            peermon_outbound::http::fetch(request.query(query), usize::MAX).await?,
        )?)
    })
}

pub(crate) fn block_on<T>(future: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?
        .block_on(future)
}

fn loopback(port: u16) -> SocketAddr {
    ([127, 0, 0, 1], port).into()
}
