//! Daemon configuration. Flags override the environment, which overrides the file, which overrides
//! the defaults.
//!
//! [`OPTIONS`] defines the key, help text, parser and formatter of every option. It is used for all
//! three sources and generates the sample file, `packaging/peermon.toml`.

pub(crate) mod cluster;
mod environment;
mod error;
mod file;
mod input;
mod options;
mod overrides;
mod paths;
mod sample;
mod sections;
mod seed;
mod tables;
mod validate;

pub use error::ConfigError;
pub use options::{OPTIONS, OptionSpec};
pub use overrides::Overrides;
pub use paths::DefaultPaths;
pub use sample::sample;
pub use sections::{Features, format_sections};
pub use seed::Seed;
pub(crate) use tables::TOPIC_BYTES_MAX;
pub use tables::VitalConfig;

use peermon_collector::limits::SYSTEM_WINDOW_MAX;
use peermon_model::{AllowList, Facts, NodeName, Notice, Value, ZoneName, limits};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4};
use std::path::PathBuf;
use std::sync::mpsc::sync_channel;
use std::time::Duration;

/// Timeout for reading the file during a reload.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(3);
/// Default UDP port for gossip.
pub const GOSSIP_PORT: u16 = 19810;
/// Default TCP port of the HTTP API.
pub const HTTP_PORT: u16 = 19811;
/// Default multicast group and port for LAN discovery, in the administratively scoped range (RFC
/// 2365).
pub const DISCOVERY_GROUP: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(239, 255, 19, 81), 19812);

/// Default CPU budget as a fraction of one CPU. This is several times the typical usage
/// (docs/footprint.md), so throttling is rare.
const CPU_BUDGET: f64 = 0.01;

/// The daemon's configuration. [`OPTIONS`] documents each value in full.
#[derive(Clone, PartialEq, Debug)]
pub struct Config {
    /// Node name. Defaults to the host name.
    pub name: Option<NodeName>,
    /// Zone that the node belongs to.
    pub zone: ZoneName,
    /// Directory for keys, the incarnation and known peers.
    pub state_dir: PathBuf,
    /// Interval between publications of vitals.
    pub period: Duration,
    /// Gossip bandwidth budget in bytes per second, or 0 for no limit.
    pub budget: u32,
    /// Seeds to contact at startup.
    pub join: Vec<Seed>,
    /// Path of the cluster key file, if it is outside the state directory.
    pub cluster_key_file: Option<PathBuf>,
    /// Whether to receive cluster data without publishing this host's.
    pub listen_only: bool,
    /// Source of samples.
    pub source: ValueSource,
    /// Directory at which the monitored host's root file system is mounted.
    pub host_root: PathBuf,
    /// Names of disabled collectors.
    pub without_collectors: Vec<String>,
    /// Interval overrides, by collector name.
    pub collector_periods: BTreeMap<String, Duration>,
    /// CPU budget as a fraction of one CPU, or `None` for no limit.
    pub cpu_budget: Option<f64>,
    /// Whether to load the eBPF programs.
    pub ebpf: bool,
    /// Whether to collect hardware performance counters.
    pub hardware_counters: bool,
    /// Whether to request real-time priority and lock memory.
    pub realtime: bool,
    /// Level of per-process detail that the API exposes.
    pub processes: peermon_collector::ProcessPrivacy,
    /// Self-probe settings.
    pub probes: ProbesConfig,
    /// Gossip settings.
    pub gossip: Gossip,
    /// LAN discovery settings.
    pub discovery: Discovery,
    /// API settings.
    pub api: Api,
    /// Retention and size limits of the in-memory history.
    pub history: peermon_tsdb::Limits,
    /// DNS server settings.
    pub dns: Dns,
    /// Log settings.
    pub log: Log,
    /// Node labels, published as the facts `label.KEY`.
    pub labels: BTreeMap<String, String>,
    /// Notices published to the cluster.
    pub notices: Vec<Notice>,
    /// Additional metrics to publish as vitals.
    pub vitals: Vec<VitalConfig>,
    /// The features to start.
    pub features: Features,
    /// The validated sections that belong to features.
    pub sections: toml::Table,
    /// Whether the daemon handles signals and notifies systemd. Set by the binary, not by an
    /// option. Leave it unset when several daemons share a process.
    pub owns_process: bool,
    /// The inputs needed to reload this configuration, or `None` if it was built in code.
    pub origin: Option<Origin>,
}

/// Self-probe settings.
#[derive(Clone, PartialEq, Debug)]
pub struct ProbesConfig {
    /// Names of disabled probes. `all` disables every probe.
    pub without: Vec<String>,
    /// Window over which peak system CPU usage is evaluated.
    pub cpu_window: Duration,
    /// Directories whose file systems are tested by writing a file.
    pub write: Vec<PathBuf>,
}

/// Gossip settings.
#[derive(Clone, PartialEq, Debug)]
pub struct Gossip {
    /// Addresses to bind. Port 0 selects a free port.
    pub listen: Vec<SocketAddr>,
    /// Addresses advertised to peers. If empty, the interface addresses are used.
    pub advertise: Vec<SocketAddr>,
    /// Allowed peer networks. An empty list allows all.
    pub allow: AllowList,
    /// Rate limit for rows, in bytes per second.
    pub rate_max: f64,
    /// Largest cluster in which zones exchange all their nodes.
    pub members_full: usize,
    /// Maximum number of members.
    pub members_max: usize,
    /// Time after which a down or departed node is hidden.
    pub hide_after: Duration,
    /// Time after which a down or departed node is removed.
    pub remove_after: Duration,
}

/// LAN discovery settings.
#[derive(Clone, PartialEq, Debug)]
pub struct Discovery {
    /// Whether to send and receive multicast announcements.
    pub enabled: bool,
    /// Multicast group and port.
    pub group: SocketAddrV4,
}

/// API settings.
#[derive(Clone, PartialEq, Debug)]
pub struct Api {
    /// TCP listen address, or `None` to disable it.
    pub http: Option<SocketAddr>,
    /// Unix socket path, or `None` to disable it.
    pub socket: Option<PathBuf>,
    /// File containing the bearer token for HTTP requests.
    pub token_file: Option<PathBuf>,
    /// The group whose members are admins on the Unix socket.
    pub admin_group: Option<String>,
    /// HTTPS listen address, or `None` to disable it.
    pub https: Option<SocketAddr>,
    /// PEM certificate chain for HTTPS, or `None` for a self-signed certificate.
    pub tls_cert_file: Option<PathBuf>,
    /// PEM private key of the certificate.
    pub tls_key_file: Option<PathBuf>,
}

/// Settings of the authoritative DNS server.
#[derive(Clone, PartialEq, Debug)]
pub struct Dns {
    /// UDP and TCP listen addresses. An empty list disables the server.
    pub listen: Vec<SocketAddr>,
    /// DNS zone to serve.
    pub zone: String,
    /// TTL of returned records.
    pub ttl: Duration,
    /// Number of nodes returned for a best-node query.
    pub answers: usize,
    /// The zone's name servers. Defaults to `ns.ZONE`, which resolves to this node.
    pub name_servers: Vec<String>,
    /// Allowed client networks. An empty list allows all.
    pub allow: AllowList,
    /// Requests per second per client network, or 0 for no limit.
    pub rate_max: u32,
}

/// Log settings.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Log {
    /// Minimum level to log.
    pub level: LogLevel,
    /// Output format.
    pub format: LogFormat,
}

/// Log severity.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[expect(missing_docs, reason = "the variants are self-explanatory")]
pub enum LogLevel {
    Error,
    Warn,
    Info,
    Debug,
    Trace,
}

/// Log output format.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LogFormat {
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
}

/// The source of a node's samples.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ValueSource {
    /// The local host's collectors.
    Host,
    /// A recorded trace. The node's `source` fact marks it as a replay.
    Replay {
        /// Name of a built-in trace, or a file path.
        trace: String,
        /// Position in the trace at which to start.
        offset: Duration,
    },
}

/// The inputs that a configuration was loaded from.
#[derive(Clone, PartialEq, Debug)]
pub struct Origin {
    /// Command-line overrides.
    pub overrides: Overrides,
    /// The configuration file, if there was one.
    pub file: Option<PathBuf>,
    /// Non-fatal problems found while loading.
    pub warnings: Vec<String>,
    /// The layer that set each of the values that `peermon config` shows.
    pub sources: BTreeMap<String, &'static str>,
}

impl Config {
    /// Returns the default configuration for the given paths.
    pub fn defaults(paths: &DefaultPaths) -> Self {
        Config {
            name: None,
            zone: ZoneName::default(),
            state_dir: paths.state_dir.clone(),
            period: Duration::from_secs(1),
            budget: 32_000,
            join: Vec::new(),
            cluster_key_file: None,
            listen_only: false,
            source: ValueSource::Host,
            host_root: "/".into(),
            without_collectors: Vec::new(),
            collector_periods: BTreeMap::new(),
            cpu_budget: Some(CPU_BUDGET),
            ebpf: false,
            hardware_counters: false,
            realtime: false,
            processes: peermon_collector::ProcessPrivacy::default(),
            probes: ProbesConfig {
                without: Vec::new(),
                cpu_window: SYSTEM_WINDOW_MAX,
                write: crate::event_loop::probes::default_write_dirs(),
            },
            gossip: Gossip {
                listen: vec![
                    (Ipv4Addr::UNSPECIFIED, GOSSIP_PORT).into(),
                    (Ipv6Addr::UNSPECIFIED, GOSSIP_PORT).into(),
                ],
                advertise: Vec::new(),
                allow: AllowList::default(),
                rate_max: 256_000.0,
                members_full: limits::MEMBERS_FULL,
                members_max: limits::MEMBERS_MAX,
                hide_after: Duration::from_mins(10),
                remove_after: Duration::from_hours(24),
            },
            discovery: Discovery {
                enabled: true,
                group: DISCOVERY_GROUP,
            },
            api: Api {
                http: Some((Ipv4Addr::LOCALHOST, HTTP_PORT).into()),
                socket: Some(paths.socket.clone()),
                token_file: None,
                admin_group: None,
                https: None,
                tls_cert_file: None,
                tls_key_file: None,
            },
            history: peermon_tsdb::Limits {
                retention: Duration::from_hours(1),
                bytes_max: 64_000_000,
            },
            dns: Dns {
                listen: Vec::new(),
                zone: String::new(),
                ttl: Duration::from_secs(5),
                answers: 3,
                name_servers: Vec::new(),
                allow: AllowList::default(),
                rate_max: 100,
            },
            log: Log {
                level: LogLevel::Info,
                format: LogFormat::Text,
            },
            labels: BTreeMap::new(),
            notices: Vec::new(),
            vitals: Vec::new(),
            features: Features::default(),
            sections: toml::Table::new(),
            owns_process: false,
            origin: None,
        }
    }

    /// Loads the configuration from the file, the environment and `overrides`.
    ///
    /// # Errors
    ///
    /// Returns the first problem found, with its location.
    pub fn load(overrides: &Overrides) -> Result<Self, ConfigError> {
        Self::load_with(
            overrides,
            &DefaultPaths::for_current_user(),
            std::env::vars_os(),
        )
    }

    /// Like [`Config::load`], with explicit default paths and environment.
    ///
    /// # Errors
    ///
    /// See [`Config::load`].
    pub fn load_with(
        overrides: &Overrides,
        paths: &DefaultPaths,
        environment: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<Self, ConfigError> {
        let environment = environment::read(environment);
        let mut config = Config::defaults(paths);
        config.features = overrides.features;

        let mut tracker = cluster::SourceTracker::new(&config);
        let file = file::find(overrides, &environment, paths)?;
        if let Some((path, text)) = &file {
            file::apply(&mut config, path, text)?;
        }
        tracker.record(&config, "file");
        environment.apply(&mut config)?;
        tracker.record(&config, "environment");
        overrides.apply(&mut config)?;
        tracker.record(&config, "flag");
        validate::check(&config)?;

        config.origin = Some(Origin {
            overrides: overrides.clone(),
            file: file.map(|(path, _)| path),
            warnings: environment.warnings,
            sources: tracker.sources,
        });
        Ok(config)
    }

    /// Loads the configuration again with the same overrides. A configuration built in code is
    /// returned unchanged.
    ///
    /// Blocks for at most 3 s, so that a hung read does not prevent later reloads.
    ///
    /// # Errors
    ///
    /// Fails like [`Config::load`], or with [`ConfigError::Read`] on timeout.
    pub fn reload(&self) -> Result<Self, ConfigError> {
        let Some(origin) = &self.origin else {
            return Ok(self.clone());
        };
        let (overrides, owns_process) = (origin.overrides.clone(), self.owns_process);

        let (result_tx, result_rx) = sync_channel(1);
        let read = move || drop(result_tx.try_send(Config::load(&overrides)));
        let started = std::thread::Builder::new()
            .name("reload".into())
            .spawn(read);
        let result = started.and_then(|_| {
            result_rx
                .recv_timeout(RELOAD_TIMEOUT)
                .map_err(|_| std::io::Error::other("timed out"))
        });

        let path = || {
            origin
                .file
                .clone()
                .unwrap_or_else(|| DefaultPaths::for_current_user().config)
        };
        Ok(Config {
            owns_process,
            ..result.map_err(|source| ConfigError::Read {
                path: path(),
                source,
            })??
        })
    }

    /// Returns the root that collectors and probes read.
    pub(crate) fn root(&self) -> peermon_collector::Root {
        peermon_collector::Root::host_at(&self.host_root)
    }

    /// Returns the configured node name, or one derived from the host name.
    pub fn node_name(&self) -> NodeName {
        self.name.clone().unwrap_or_else(|| {
            let uname = || {
                rustix::system::uname()
                    .nodename()
                    .to_string_lossy()
                    .into_owned()
            };
            node_name_from_host(&self.root().host_name().unwrap_or_else(uname))
        })
    }

    /// Like [`Config::node_name`], without disk access. The name of a mounted host is in a file, so
    /// it is taken from `facts` instead.
    pub(crate) fn current_node_name(&self, facts: &Facts) -> Option<NodeName> {
        if self.name.is_some() || self.host_root.parent().is_none() {
            return Some(self.node_name());
        }
        Some(node_name_from_host(&facts.value("host.name")?.to_string()))
    }

    /// Returns the facts that come from the configuration: labels, API port and version.
    pub fn facts(&self) -> Facts {
        let mut facts = Facts::default();
        for (key, value) in &self.labels {
            facts.put("label.{}", Some(key), Value::text(value));
        }
        // Peers connect to an advertised address, which only a wildcard socket is certain to serve.
        if let Some(http) = self
            .api
            .http
            .filter(|a| a.ip().is_unspecified() && a.port() > 0)
        {
            facts.put("api.port", None, Value::Number(http.port().into()));
        }
        facts.put(
            "peermon.version",
            None,
            Value::text(env!("CARGO_PKG_VERSION")),
        );
        facts
    }

    /// Returns the keys of options that differ in `other` and require a restart.
    pub fn restart_needed(&self, other: &Config) -> Vec<&'static str> {
        OPTIONS
            .iter()
            .filter(|o| !o.reloadable && o.format(self) != o.format(other))
            .map(|o| o.key)
            .collect()
    }
}

/// Converts a host name to a valid node name, replacing invalid characters with `-`.
fn node_name_from_host(host: &str) -> NodeName {
    let sanitise = |c: char| {
        if c.is_ascii_alphanumeric() || "-_.".contains(c) {
            c
        } else {
            '-'
        }
    };
    let text: String = host
        .chars()
        .map(sanitise)
        .take(limits::NAME_BYTES_MAX)
        .collect();
    let text = match text.trim_start_matches(['.', '-']) {
        "" => "unnamed",
        text => text,
    };
    text.parse()
        .expect("a sanitised host name is a valid node name")
}

#[cfg(test)]
mod tests;
