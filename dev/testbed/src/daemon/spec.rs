//! The configuration of test daemons.

use super::Daemon;
use crate::port::free_address;
use anyhow::Result;
use std::net::SocketAddr;

/// A configuration line that disables health probes, which may fail on a busy test machine.
pub const WITHOUT_PROBES: &str = "probes.without = [\"all\"]\n";
/// The default cluster key.
const KEY: [u8; 32] = [7; 32];

/// The configuration of a test daemon. The machine's own configuration and `PEERMON_*` variables
/// are ignored.
#[derive(Clone, Debug)]
pub struct DaemonSpec {
    /// The node name, also used as the name of its directory.
    pub name: String,
    /// The gossip address.
    pub listen: SocketAddr,
    /// An optional TCP address for the API, in addition to the Unix socket.
    pub http: Option<SocketAddr>,
    /// Seed addresses.
    pub join: Vec<SocketAddr>,
    /// The cluster key.
    pub key: [u8; 32],
    /// Contents of the configuration file. Use dotted keys, so that lines can be appended.
    pub config: String,
    /// Additional command-line arguments.
    pub flags: Vec<String>,
    /// A command that is given the daemon's command line as further arguments, and executes it.
    pub wrapper: Vec<String>,
    /// Whether the daemon ignores `key` and creates its own, like a new installation.
    pub creates_key: bool,
    /// Whether the daemon is process 1 of a new PID namespace, as in a container.
    pub is_init: bool,
}

impl DaemonSpec {
    /// Describes a daemon with the default key, and without seeds, discovery or HTTP.
    pub fn new(name: impl Into<String>, listen: SocketAddr) -> DaemonSpec {
        DaemonSpec {
            name: name.into(),
            listen,
            http: None,
            join: Vec::new(),
            key: KEY,
            config: "discovery.enabled = false\n".into(),
            flags: Vec::new(),
            wrapper: Vec::new(),
            creates_key: false,
            is_init: false,
        }
    }

    /// Like [`DaemonSpec::new`], on a free port of 127.0.0.1.
    pub fn loopback(name: impl Into<String>) -> Result<DaemonSpec> {
        Ok(DaemonSpec::new(name, free_address()?))
    }

    /// Like [`DaemonSpec::new`], with a key and a loopback IP address that no other daemon has.
    /// The test may use fixed ports on that address.
    pub fn standalone(name: impl Into<String>) -> Result<DaemonSpec> {
        // The port is reserved, so whatever is derived from it is unique too.
        let port = free_address()?.port();
        let [high, low] = port.to_be_bytes();
        let mut spec = DaemonSpec::new(name, ([127, 1, high, low], port).into());
        spec.key[..2].copy_from_slice(&[high, low]);
        Ok(spec)
    }

    /// Uses `daemons` as seeds, and takes their key.
    pub fn joining<'a>(mut self, daemons: impl IntoIterator<Item = &'a Daemon>) -> DaemonSpec {
        for daemon in daemons {
            self.key = daemon.spec().key;
            self.join.push(daemon.spec().listen);
        }
        self
    }

    /// Adds seed addresses.
    pub fn with_seeds(mut self, seeds: impl IntoIterator<Item = SocketAddr>) -> DaemonSpec {
        self.join.extend(seeds);
        self
    }

    /// Sets the cluster key.
    pub fn with_key(mut self, key: [u8; 32]) -> DaemonSpec {
        self.key = key;
        self
    }

    /// Sets the TCP address of the API.
    pub fn with_http(mut self, address: impl Into<Option<SocketAddr>>) -> DaemonSpec {
        self.http = address.into();
        self
    }

    /// Appends lines to the configuration file.
    pub fn with_config(mut self, lines: &str) -> DaemonSpec {
        self.config += lines;
        if !self.config.ends_with('\n') {
            self.config.push('\n');
        }
        self
    }

    /// Appends [`WITHOUT_PROBES`] to the configuration file.
    pub fn without_probes(self) -> DaemonSpec {
        self.with_config(WITHOUT_PROBES)
    }

    /// Adds command-line arguments.
    pub fn with_flags(mut self, flags: impl IntoIterator<Item = String>) -> DaemonSpec {
        self.flags.extend(flags);
        self
    }
}
