use crate::daemon::Daemon;
use crate::daemon::spec::{DaemonSpec, WITHOUT_PROBES};
use crate::net::{Family, RoutedPath, Testbed};
use crate::port::PORT;
use crate::wait::{TestDir, wait_for};
use anyhow::Result;
use peermon_api::{BestQuery, ConnectionExt, GetNode, NodeView, State};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A [`Testbed`] with one daemon per host.
#[derive(Debug)]
pub struct Cluster {
    /// The daemons, indexed by host.
    pub daemons: Vec<Daemon>,
    /// The hosts and their network.
    pub testbed: Testbed,
    /// The parent directory of the daemons' files.
    pub directory: TestDir,
    binary: PathBuf,
}

impl Cluster {
    /// Creates `count` hosts. Use [`Cluster::add`] to start `binary` on them.
    ///
    /// # Errors
    ///
    /// See [`Testbed::new`].
    pub fn without_daemons(binary: &str, count: usize, family: Family) -> Result<Cluster> {
        Cluster::on(binary, Testbed::new(count, family)?)
    }

    /// Like [`Cluster::without_daemons`], on an existing network.
    ///
    /// # Errors
    ///
    /// See [`TestDir::new`].
    pub fn on(binary: &str, testbed: Testbed) -> Result<Cluster> {
        let directory = TestDir::new()?;
        Ok(Cluster {
            daemons: Vec::new(),
            testbed,
            directory,
            binary: binary.into(),
        })
    }

    /// Creates `count` hosts and starts a daemon on each, configured by [`Cluster::spec`].
    ///
    /// # Errors
    ///
    /// See [`Testbed::new`] and [`Daemon::start`].
    pub fn new(binary: &str, count: usize, family: Family) -> Result<Cluster> {
        let mut cluster = Cluster::without_daemons(binary, count, family)?;
        (0..count).try_for_each(|i| cluster.add(cluster.spec(i)))?;
        Ok(cluster)
    }

    /// Creates routed LANs of the given sizes and starts a daemon on each host. LAN `N` forms the
    /// zone `lan-N`.
    ///
    /// # Errors
    ///
    /// See [`Testbed::lans`] and [`Daemon::start`].
    pub fn lans(binary: &str, sizes: &[usize]) -> Result<Cluster> {
        let mut cluster = Cluster::on(binary, Testbed::lans(sizes)?)?;

        let lans = sizes
            .iter()
            .enumerate()
            .flat_map(|(lan, size)| std::iter::repeat_n(lan, *size));
        for (i, lan) in lans.enumerate() {
            let spec = cluster.spec(i);
            cluster.add(DaemonSpec {
                config: format!("{}zone = \"lan-{lan}\"\n", spec.config),
                ..spec
            })?;
        }
        Ok(cluster)
    }

    /// Returns the default configuration for host `i`: named `node-{i + 1}`, with host 0 as its
    /// seed, and with discovery and probes disabled.
    pub fn spec(&self, i: usize) -> DaemonSpec {
        let seed = SocketAddr::new(self.testbed.hosts()[0].address(), PORT);
        let listen = SocketAddr::new(self.testbed.hosts()[i].address(), PORT);
        DaemonSpec::new(format!("node-{}", i + 1), listen)
            .with_http(SocketAddr::from((Ipv4Addr::LOCALHOST, 19811)))
            .with_seeds((i > 0).then_some(seed))
            .without_probes()
    }

    /// Starts a daemon on the next unused host.
    ///
    /// # Errors
    ///
    /// See [`Daemon::start`].
    pub fn add(&mut self, spec: DaemonSpec) -> Result<()> {
        let host = &self.testbed.hosts()[self.daemons.len()];
        self.daemons.push(Daemon::start(
            &self.binary,
            Some(host),
            &self.directory,
            spec,
        )?);
        Ok(())
    }

    /// Returns daemon `i`'s view of `member`.
    ///
    /// # Errors
    ///
    /// Fails if the daemon does not respond or does not know the member.
    pub fn view(&self, i: usize, member: usize) -> Result<NodeView, String> {
        let name = self.daemons[member].name();
        self.daemons[i]
            .client()
            .call(&GetNode::new(name))
            .map_err(|e| format!("querying {} for {name}: {e}", self.daemons[i].name()))
    }

    /// Checks that daemon `i` sees `member` in `state`.
    ///
    /// # Errors
    ///
    /// Returns the actual state, or the reason the query failed.
    pub fn check_state(&self, i: usize, member: usize, state: State) -> Result<(), String> {
        let actual = self.view(i, member)?.state;
        if actual == state {
            Ok(())
        } else {
            Err(format!(
                "{} shows {} as {actual:?}",
                self.daemons[i].name(),
                self.daemons[member].name()
            ))
        }
    }

    /// Checks that all daemons in `group` see each other as alive and have each other's vitals.
    ///
    /// # Errors
    ///
    /// Describes the first pair that fails the check.
    pub fn check_group_converged(&self, group: &[usize]) -> Result<(), String> {
        for (&i, &member) in group
            .iter()
            .flat_map(|i| group.iter().map(move |member| (i, member)))
        {
            self.check_state(i, member, State::Alive)?;
            let age = self.view(i, member)?.age_seconds;
            age.ok_or_else(|| {
                format!(
                    "{} has no vitals for {}",
                    self.daemons[i].name(),
                    self.daemons[member].name()
                )
            })?;
        }
        Ok(())
    }

    /// Checks that all daemons see each other as alive and have each other's vitals.
    ///
    /// # Errors
    ///
    /// Describes the first pair that fails the check.
    pub fn check_converged(&self) -> Result<(), String> {
        self.check_group_converged(&(0..self.daemons.len()).collect::<Vec<_>>())
    }

    /// Returns the names of the nodes that daemon `i` considers eligible for jobs, best first.
    ///
    /// # Errors
    ///
    /// Fails if the daemon does not respond.
    pub fn eligible_nodes(&self, i: usize) -> Result<Vec<String>, String> {
        let query = BestQuery {
            n: 100,
            ..BestQuery::default()
        };
        let response = self.daemons[i]
            .client()
            .call(&query)
            .map_err(|e| format!("{}: {e}", self.daemons[i].name()))?;
        Ok(response.best.into_iter().map(|b| b.name).collect())
    }

    /// Returns the age of the oldest vitals that daemons in `group` hold for each other, in
    /// seconds.
    ///
    /// # Errors
    ///
    /// Fails if any of those vitals are missing.
    pub fn max_age(&self, group: &[usize]) -> Result<f64, String> {
        let mut max_age: f64 = 0.0;
        for (&i, &member) in group
            .iter()
            .flat_map(|i| group.iter().map(move |member| (i, member)))
        {
            max_age = max_age.max(self.view(i, member)?.age_seconds.ok_or("no vitals")?);
        }
        Ok(max_age)
    }

    /// Runs `test` on the cluster created by `setup`, or skips it if testbeds are unavailable.
    ///
    /// # Panics
    ///
    /// Panics if either closure fails. The cluster is dropped during the panic, so the daemons
    /// print their logs.
    pub fn test(
        setup: impl FnOnce() -> Result<Cluster>,
        test: impl FnOnce(&mut Cluster) -> Result<()>,
    ) {
        if !Testbed::available_or_skip() {
            return;
        }

        let mut cluster = setup().expect("cannot set up the cluster");
        if let Err(e) = test(&mut cluster) {
            panic!("{e:#}");
        }
    }
}

impl RoutedPath {
    /// Starts daemons `a` and `b` with additional `config`, and waits until they know each other.
    pub fn start_daemons(
        &self,
        binary: &Path,
        family: Family,
        config: &str,
    ) -> Result<[Daemon; 2]> {
        let address = |side: usize| match family {
            Family::Both => SocketAddr::new(self.hosts[side].address(), PORT),
            Family::V6Only => (Ipv6Addr::new(0xfd77, side as u16, 0, 0, 0, 0, 0, 1), PORT).into(),
        };
        let [a, b] = [(0, "a"), (1, "b")].map(|(side, name)| {
            let mut spec = DaemonSpec::new(name, address(side)).with_seeds([address(1 - side)]);
            spec.config = format!("{WITHOUT_PROBES}{config}");
            Daemon::start(binary, Some(&self.hosts[side]), &self.directory, spec)
        });

        let a = a?;
        let b = b?;
        wait_for("the daemons to meet", Duration::from_secs(60), || {
            a.client()
                .call(&GetNode::new("b"))
                .and(b.client().call(&GetNode::new("a")))
                .map(drop)
                .map_err(|error| error.to_string())
        })?;
        Ok([a, b])
    }
}
