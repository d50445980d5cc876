//! Daemons and servers on the loopback interface of a private network namespace.

use anyhow::{Result, ensure};
use peermon_api::history::{HistoryQuery, HistorySource};
use peermon_api::{ConnectionExt, Service};
use peermon_model::Timestamp;
use peermon_runtime::now;
use peermon_testbed::{
    Daemon, DaemonSpec, Family, Signal, TestDir, Testbed, WITHOUT_PROBES, wait_for,
};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Child, Command};
use std::time::Duration;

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

/// Retries `check` until it succeeds.
pub(crate) fn until(what: &str, mut check: impl FnMut() -> Result<()>) -> Result<()> {
    wait_for(what, Duration::from_mins(1), || {
        // The checks run queries, which are too expensive for the default polling rate.
        std::thread::sleep(Duration::from_millis(200));
        check().map_err(|e| format!("{e:#}"))
    })
    .map(drop)
}

/// Starts node `n{index}`, with its API on port `9000 + index`.
pub(crate) fn daemon(directory: &TestDir, index: u16, config: &str) -> Result<Daemon> {
    let spec = DaemonSpec {
        name: format!("n{index}"),
        listen: loopback(7000 + index),
        http: Some(loopback(9000 + index)),
        join: vec![loopback(7000)],
        key: [3; 32],
        config: format!("discovery.enabled = false\n{WITHOUT_PROBES}\n{config}"),
        flags: Vec::new(),
    };
    Daemon::start(
        Path::new(env!("CARGO_BIN_EXE_peermon")),
        None,
        directory,
        spec,
    )
}

/// Returns the daemon's samples of [`METRIC`].
pub(crate) fn history(daemon: &Daemon, source: HistorySource) -> Result<Points> {
    let response = daemon.client().call(&HistoryQuery {
        selector: vec![METRIC.into()],
        nodes: Some(daemon.name().into()),
        raw: true,
        source,
        ..HistoryQuery::default()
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
    until("a complete copy", || {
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
pub(crate) fn outage(server: &mut Server, writer: &mut Daemon) -> Result<Timestamp> {
    server.stop();
    until("a failed write", || {
        let problems = format!("{:?}", writer.client().status()?.problems);
        ensure!(problems.contains("cannot write"), "{problems}");
        Ok(())
    })?;
    writer.stop()?;
    writer.restart()?;
    server.resume()?;
    Ok(now())
}

/// A server process, which is stopped on drop.
pub(crate) struct Server {
    command: Command,
    port: u16,
    child: Option<Child>,
}

impl Server {
    /// Starts a server and waits until it listens on `port`.
    pub(crate) fn start(command: Command, port: u16) -> Result<Server> {
        let mut server = Server {
            command,
            port,
            child: None,
        };
        server.resume()?;
        Ok(server)
    }

    /// Starts a server that has no TCP port to wait for.
    pub(crate) fn spawn(mut command: Command) -> Result<Server> {
        Ok(Server {
            child: Some(command.spawn()?),
            command,
            port: 0,
        })
    }

    fn resume(&mut self) -> Result<()> {
        self.child = Some(self.command.spawn()?);
        until("the server", || {
            Ok(TcpStream::connect(loopback(self.port)).map(drop)?)
        })
    }

    fn stop(&mut self) {
        if let Some(mut child) = self.child.take() {
            rustix::process::kill_process(rustix::process::Pid::from_child(&child), Signal::INT)
                .ok();
            let exited = until("the server to exit", || {
                ensure!(child.try_wait()?.is_some(), "still running");
                Ok(())
            });
            if exited.is_err() {
                child.kill().ok();
            }
            child.wait().ok();
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stop();
    }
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
