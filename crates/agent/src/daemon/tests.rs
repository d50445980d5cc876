//! Tests that run several daemons in one process, with loopback sockets and real collectors.

mod api;
mod claims;
mod clones;
mod collection;
mod features;
mod lifecycle;
mod membership;

use super::*;
use crate::config::{DefaultPaths, Seed};
use crate::testing::TempDir;
use peermon_api::{
    Aggregation, BestQuery, ChooseRequest, ClaimRequest, ClaimTerms, Error, Next, NodeView,
    NodesQuery, SeriesQuery, State,
};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Timeout for reaching a state, generous enough for a loaded machine.
const TIMEOUT: Duration = Duration::from_secs(30);
const PERIOD: Duration = Duration::from_millis(250);

/// A set of daemons whose state directories share a temporary parent.
struct TestCluster(TempDir);

impl TestCluster {
    fn new() -> Self {
        TestCluster(TempDir::new())
    }

    fn state_dir(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Returns a loopback-only configuration with the shared cluster key.
    fn config(&self, name: &str) -> Config {
        let dir = self.state_dir(name);
        let paths = DefaultPaths {
            config: dir.join("peermon.toml"),
            socket: dir.join("socket"),
            state_dir: dir,
        };
        let mut config = Config::defaults(&paths);
        config.node.name = Some(name.parse().expect("valid name"));
        config.engine.period = PERIOD;
        config.gossip.listen = vec!["127.0.0.1:0".parse().expect("valid address")];
        config.engine.discovery = false;
        // Results must not depend on the health of the test host.
        config.probes.without = vec!["all".into()];
        config.node.cluster_key_file = Some(self.key_file());
        config
    }

    /// Returns the settings of `config` as overrides, for tests that reload `file`.
    fn flags(&self, name: &str, file: &Path) -> crate::Overrides {
        let mut flags = crate::Overrides::default();
        flags.config = Some(file.into());
        flags
            .set("name", name)
            .set("state_dir", self.state_dir(name).display().to_string())
            .set("cluster_key_file", self.key_file().display().to_string())
            .set("period", "250ms")
            .set("discovery.enabled", "false")
            .list("gossip.listen", ["127.0.0.1:0"])
            .list("probes.without", ["all"]);
        flags
    }

    fn key_file(&self) -> PathBuf {
        let path = self.0.path().join("cluster.keys");
        if !path.exists() {
            write_secret(&path, &"5a".repeat(32));
        }
        path
    }

    fn start(&self, name: &str, seeds: &[&Daemon]) -> Daemon {
        let mut config = self.config(name);
        config.node.join = seeds
            .iter()
            .flat_map(|daemon| daemon.addresses())
            .map(Seed::Address)
            .collect();
        Daemon::start(config).expect(name)
    }
}

fn write_secret(path: &Path, text: &str) {
    use std::os::unix::fs::PermissionsExt;
    std::fs::write(path, text).expect("write file");
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600))
        .expect("set permissions");
}

/// Calls `poll` until it returns `Some`. Panics after [`TIMEOUT`].
fn wait_for<T>(description: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(t) = poll() {
            return t;
        }
        assert!(
            Instant::now() < deadline,
            "timed out after {TIMEOUT:?} waiting for: {description}"
        );
        std::thread::sleep(Duration::from_millis(10));
    }
}

fn node(daemon: &Daemon, name: &str) -> Option<NodeView> {
    daemon
        .service()
        .nodes(&NodesQuery {
            all: true,
            ..NodesQuery::default()
        })
        .expect("request succeeds")
        .into_iter()
        .find(|n| n.name == name)
}

/// Waits until `daemon` reports the named node in `state`.
fn wait_for_state(daemon: &Daemon, name: &str, state: State) -> NodeView {
    wait_for(&format!("{name} is {state:?}"), || {
        node(daemon, name).filter(|n| n.state == state)
    })
}

fn counter(daemon: &Daemon, name: &str) -> u64 {
    daemon
        .service()
        .status()
        .expect("request succeeds")
        .counters
        .get(name)
        .copied()
        .unwrap_or(0)
}

impl Daemon {
    /// Returns the latest value of a series of the metric with this name or alias.
    fn latest(&self, name: &str) -> Option<f64> {
        let selector = peermon_model::Selector::named(name);
        let mut points = self.service().latest().into_iter();
        Some(points.find(|p| selector.matches(&p.series.key))?.value)
    }

    fn call<R: peermon_api::Call>(&self, request: &R) -> Result<R::Response, Error> {
        self.runtime().block_on(self.context().call(request))
    }

    fn report<T: peermon_api::Report>(&self) -> T {
        self.call(&T::Local::default()).expect("request succeeds")
    }
}
