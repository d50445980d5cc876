//! The daemon's own options. CONTRIBUTING.md describes how to add one.

use super::overrides::Overrides;
use super::paths::DefaultPaths;
use super::sections::{self, Features};
use super::seed::{GOSSIP_PORT, Seed};
use super::syntax::{
    CollectorName, CpuBudget, MulticastGroup, Privacy, ProbeName, ResolvedPath, ValueSource,
};
use super::tables::{CollectorPeriods, Labels, NoticeTable, VitalConfig, VitalTable};
use peermon_collector::ProcessPrivacy;
use peermon_collector::limits::SYSTEM_WINDOW_MAX;
use peermon_model::{AllowList, NodeName, Notice, ZoneName, limits};
use peermon_options::syntax::{
    AbsolutePath, AnyPath, AutoOrOff, Choice, DAY, FromText, Integer, List, Listener, MINUTE,
    Networks, OneOf, Optional, Parsed, SECOND, Size, Syntax, Time, WholeSeconds,
};
use peermon_options::{Applied, OptionSpec, Options, Value, options};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4};
use std::path::PathBuf;
use std::time::Duration;

const GOSSIP_LISTEN: [SocketAddr; 2] = [
    SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), GOSSIP_PORT),
    SocketAddr::new(IpAddr::V6(Ipv6Addr::UNSPECIFIED), GOSSIP_PORT),
];
const HTTP_PORT: u16 = 19811;
/// A group in the administratively scoped range (RFC 2365).
const DISCOVERY_GROUP: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(239, 255, 19, 81), 19812);
/// Several times the typical usage (docs/reference/footprint.md), so that throttling is rare.
const CPU_BUDGET: f64 = 0.01;
/// Maximum number of listen addresses. Each one is a socket to poll.
const LISTEN_MAX: usize = 8;

/// The daemon's configuration. The default has the system-wide paths.
#[derive(Clone, PartialEq, Default, Debug)]
pub struct Config {
    /// The node's identity and seeds.
    pub node: Node,
    /// Collection options and resource limits.
    pub collect: Collect,
    /// Self-probe options.
    pub probes: Probes,
    /// Addresses for gossip and peer connections.
    pub gossip: Gossip,
    /// The options that the gossip engine declares.
    pub engine: peermon_node::GossipConfig,
    /// LAN discovery options.
    pub discovery: Discovery,
    /// API options.
    pub api: Api,
    /// Limits of the in-memory history.
    pub sparklines: Sparklines,
    /// Options of the authoritative DNS server.
    pub dns: Dns,
    /// Log options.
    pub log: Log,
    /// Additions to the record that the node publishes.
    pub record: Record,
    /// The features to start.
    pub features: Features,
    /// The validated values of the features' options, without their defaults.
    pub sections: toml::Table,
    /// Whether the daemon handles signals and notifies systemd. Set by the binary, not by an
    /// option. Leave it unset when several daemons share a process.
    pub owns_process: bool,
    /// The inputs needed to reload this configuration, or `None` if it was built in code.
    pub origin: Option<Origin>,
}

/// Names the fields of [`Config`] that hold options, in the order of the sample configuration.
macro_rules! groups {
    ($($field:ident),+) => {
        impl Config {
            fn groups(&self) -> Vec<&dyn Options> {
                vec![$(&self.$field),+]
            }

            fn groups_mut(&mut self) -> Vec<&mut dyn Options> {
                vec![$(&mut self.$field),+]
            }

            fn copy_reloadable_groups(&mut self, other: &Config) {
                $(self.$field.copy_reloadable(&other.$field);)+
            }
        }
    };
}
groups!(
    node, collect, probes, gossip, engine, discovery, api, sparklines, dns, log, record
);

impl Config {
    /// Describes all options, including those of the features.
    pub(super) fn options(&self) -> Vec<&'static OptionSpec> {
        let built_in = self.groups().into_iter().flat_map(Options::specs);
        built_in.chain(self.features.options()).collect()
    }

    pub(super) fn get(&self, option: &OptionSpec) -> Value {
        self.groups()
            .iter()
            .find_map(|group| group.get(option.key))
            .or_else(|| sections::get(&self.sections, option.key).cloned())
            .unwrap_or_else(option.default)
    }

    /// Validates and stores a value. An error leaves the configuration unchanged.
    pub(super) fn store(&mut self, option: &OptionSpec, value: Value) -> Result<(), String> {
        let mut groups = self.groups_mut().into_iter();
        if let Some(result) = groups.find_map(|group| group.set(option.key, value.clone())) {
            return result;
        }
        (option.check)(value.clone())?;
        sections::set(&mut self.sections, option.key, Some(value));
        Ok(())
    }

    /// Takes the values of all options that do not require a restart from `other`.
    pub fn copy_reloadable(&mut self, other: &Config) {
        self.copy_reloadable_groups(other);
        for option in self.features.options() {
            if option.applied != Applied::Restart {
                let value = sections::get(&other.sections, option.key).cloned();
                sections::set(&mut self.sections, option.key, value);
            }
        }
    }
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
    /// The last layer that set each key: `file`, `environment` or `flag`.
    pub sources: BTreeMap<String, &'static str>,
}

options! {
    /// The node's identity and seeds.
    "" => pub struct Node {
        /// Node name, or "" to use the host name. Up to 63 letters, digits, dots, dashes
        /// and underscores. Nodes are identified by ID, so duplicate names work but are
        /// confusing.
        #[serde(with = "Optional::<FromText<NodeName>>")]
        name: Option<NodeName> = None, Restart;

        /// Zone of this node, such as a rack or site, with the same syntax as `name`. Nodes
        /// gossip within their zone, and automatically selected relays connect the zones. An
        /// unreachable zone is shown as stale rather than down. Use zones where links are
        /// slow, expensive or unreliable.
        #[serde(with = "FromText::<ZoneName>")]
        zone: ZoneName = ZoneName::default(), Restart;

        /// Private directory (mode 0700) for the node key, cluster keys, incarnation and
        /// known peers. Each daemon needs its own. If it is copied to another machine, one of
        /// the two generates a new identity. The default for non-root users is
        /// $XDG_STATE_HOME/peermon, or machines/NAME in it if another machine has that.
        #[serde(with = "AnyPath")]
        state_dir: PathBuf = DefaultPaths::system().state_dir, Restart;

        /// Up to 64 seeds to contact at startup: ADDRESS, ADDRESS:PORT, HOST or HOST:PORT.
        /// They are retried until they respond, and one is enough. Peers from earlier runs
        /// are also tried. This node needs the cluster key, from `peermon join` or
        /// cluster_key_file.
        #[serde(with = "List::<Parsed<Seed>, 64>")]
        join: Vec<Seed> = Vec::new(), Reload;

        /// Time after which a node with the label ephemeral=true that stays off is removed from
        /// the cluster (10s to 3650d). Administrator nodes apply it. The default outlasts a
        /// summer holiday.
        #[serde(with = "Time::<{ 10 * SECOND }, { 3650 * DAY }>")]
        forget_after: Duration = Duration::from_hours(120 * 24), Cluster;

        /// File with the cluster's root secret: 64 hexadecimal digits, mode 0600. Nodes that
        /// share it form a cluster and are all administrators. The default is cluster.keys in
        /// the state directory, created on first start.
        #[serde(with = "Optional::<AnyPath>")]
        cluster_key_file: Option<PathBuf> = None, Restart;
    }

    /// Collection options and resource limits.
    "" => pub struct Collect {
        /// Directory at which the host's root file system is mounted. Set this to monitor
        /// the host from inside a container.
        #[serde(with = "ResolvedPath")]
        host_root: PathBuf = "/".into(), Restart;

        /// Source of samples: "host" for this machine, or "replay:TRACE" to replay a
        /// built-in trace or a trace file for demonstrations. "replay:TRACE@90s" starts 90
        /// s into the trace. Replaying nodes publish the fact `source`.
        #[serde(with = "ValueSource")]
        sample_source: ValueSource = ValueSource::Host, Restart;

        /// Collectors to disable, such as ["users", "temperature"]. `peermon status
        /// --all` lists them. Their metrics, including any vitals, will be missing.
        #[serde(with = "List::<CollectorName, 64>")]
        without_collectors: Vec<String> = Vec::new(), Cluster;

        /// CPU budget for optional collectors, as a percentage of one CPU ("0.05%" to
        /// "100%"), or "off" for no limit. Hosts with more than 32 CPUs get proportionally
        /// more. Above the budget, the most expensive collectors run up to 16 times less
        /// often. Vitals, fault detectors and self-probes are not throttled. Throttling is
        /// shown in `peermon status`, the log and the metric peermon_daemon_slowdown.
        #[serde(with = "CpuBudget")]
        cpu_budget: Option<f64> = Some(CPU_BUDGET), Cluster;

        /// Count CPU cycles, instructions and cache misses as peermon_perf_* ("auto" or
        /// "off"). Requires root or CAP_PERFMON. Most virtual machines have no such counters.
        #[serde(with = "AutoOrOff")]
        hardware_counters: bool = false, Reload;

        /// Load eBPF programs ("auto" or "off"). They provide peermon_kernel_*: run
        /// queue latency, disk latency, TCP round-trip times and retransmits. Requires Linux
        /// 5.14 and either root or CAP_BPF and CAP_PERFMON. Programs that cannot be loaded
        /// are skipped and logged. Costs about 0.1 to 0.5 µs per context switch and per TCP
        /// segment.
        #[serde(with = "AutoOrOff")]
        ebpf: bool = false, Restart;

        /// Use real-time priority (SCHED_FIFO 1) and lock memory, so that an overloaded node
        /// still reports on time ("auto" or "off"). Requires CAP_SYS_NICE and
        /// CAP_IPC_LOCK, or equivalent resource limits. Features that lack permission are
        /// skipped and logged.
        #[serde(with = "AutoOrOff")]
        realtime: bool = false, Restart;

        /// Per-process detail in `peermon ps` and /api/v1/processes: "names" includes
        /// program and user names, "numbers" omits them, and "off" lists no processes.
        /// "auto" means "numbers" if /proc is mounted with hidepid, and otherwise "names".
        /// The setting also applies to requests from other nodes, history and alerts.
        #[serde(with = "Privacy")]
        processes: ProcessPrivacy = ProcessPrivacy::default(), Reload;

        /// Interval overrides for individual collectors (125ms to 1h, or up to 10s for those
        /// that provide vitals). No collector runs more than once per `period`. `peermon
        /// status --all` shows the current intervals. Environment syntax:
        /// NAME=PERIOD,NAME=PERIOD.
        ///
        /// ```toml
        /// [collector_periods]
        /// workloads = "1m"
        /// fans = "30s"
        /// ```
        #[serde(with = "CollectorPeriods")]
        collector_periods: BTreeMap<String, Duration> = BTreeMap::new(), Cluster;
    }

    /// Self-probe options.
    "probes." => pub struct Probes {
        /// Self-probes to disable, such as ["ssh"] or ["all"]. `peermon status --health` lists
        /// them. The probes determine the node's health score, which affects placement. The
        /// `peers` probe cannot be disabled.
        #[serde(with = "List::<ProbeName, 64>")]
        without: Vec<String> = Vec::new(), Cluster;

        /// How long the cpu probe fails after system CPU usage exceeds 95% (10s to 3m). A
        /// shorter window makes the node eligible again sooner, but may miss a recurring
        /// problem.
        #[serde(with = "Time::<{ 10 * SECOND }, { SYSTEM_WINDOW_MAX.as_secs() * SECOND }>")]
        cpu_window: Duration = SYSTEM_WINDOW_MAX, Cluster;

        /// Directories that must be writable. A small file is created and removed on each of
        /// their file systems once a minute, or sooner if one appears full or read-only.
        /// Directories that are missing or that the daemon has no permission for are skipped.
        /// With the packaged systemd unit, also add new directories to ReadWritePaths=.
        #[serde(with = "List::<AbsolutePath, 64>")]
        write: Vec<PathBuf> = vec!["/tmp".into(), "/var/tmp".into()], Reload;
    }

    /// Addresses for gossip and peer connections.
    "gossip." => pub struct Gossip {
        /// Up to 8 addresses for gossip (UDP) and peer connections (TCP). Allow both between
        /// all nodes. Port 0 selects a free port. On hosts without IPv6, `[::]` is skipped with
        /// a warning.
        #[serde(with = "List::<Parsed<SocketAddr>, LISTEN_MAX>")]
        listen: Vec<SocketAddr> = GOSSIP_LISTEN.to_vec(), Restart;

        /// Up to 4 addresses that peers use to reach this node, in order of preference. An
        /// empty list follows the interface addresses. Set this for a forwarded port or a chosen
        /// network.
        #[serde(with = "List::<Parsed<SocketAddr>, { limits::ADDRESSES_MAX }>")]
        advertise: Vec<SocketAddr> = Vec::new(), Reload;
    }

    /// LAN discovery options.
    "discovery." => pub struct Discovery {
        /// IPv4 multicast group (in 224.0.0.0/4) and port for discovery. Use the same value
        /// on all nodes. Groups in 239.255.0.0/16 are site-local.
        #[serde(with = "MulticastGroup")]
        group: SocketAddrV4 = DISCOVERY_GROUP, Restart;
    }

    /// API options.
    "api." => pub struct Api {
        /// Listen address of the HTTP API and web UI, or "" to disable them. A loopback
        /// address is open to all local users; any other address requires api.token_file
        /// or api.anonymous_viewers.
        /// With 0.0.0.0 or `[::]`, peers poll /healthz and avoid this node if it stops
        /// responding.
        #[serde(with = "Listener")]
        http: Option<SocketAddr> = Some((Ipv4Addr::LOCALHOST, HTTP_PORT).into()), Restart;

        /// Unix socket of the API, or "" to disable it. Commands try the socket before
        /// HTTP. The default for non-root users is $XDG_RUNTIME_DIR/peermon/peermon.sock.
        #[serde(with = "Optional::<AnyPath>")]
        socket: Option<PathBuf> = Some(DefaultPaths::system().socket), Restart;

        /// File (mode 0600) whose first line is an admin token of at least 16 characters, or
        /// "" for none. If set, HTTP requests need a token even on a loopback address. See
        /// also `peermon access token`.
        #[serde(with = "Optional::<AnyPath>")]
        token_file: Option<PathBuf> = None, Restart;

        /// Group whose members have the admin role on the Unix socket, like root and the
        /// daemon's own user. All other local users have the user role.
        #[serde(with = "Optional::<Parsed<String>>")]
        admin_group: Option<String> = None, Restart;

        /// Up to 256 networks, such as "10.1.0.0/24", whose clients may read without a login.
        /// They see all that the viewer role does: metrics, history, alerts, settings, and the
        /// names of users, jobs and processes. An empty list allows none.
        #[serde(with = "Networks")]
        anonymous_viewers: AllowList = AllowList::default(), Restart;

        /// HTTPS address of the API and web UI, or "" to disable it. Unless it is
        /// a loopback address, requests need a token from `peermon access token add`.
        #[serde(with = "Listener")]
        https: Option<SocketAddr> = None, Restart;

        /// PEM certificate chain for HTTPS, which is reloaded when it changes. With "", the
        /// daemon creates the self-signed https.crt in its state directory.
        #[serde(with = "Optional::<AnyPath>")]
        tls_cert_file: Option<PathBuf> = None, Restart;

        /// PEM private key for api.tls_cert_file.
        #[serde(with = "Optional::<AnyPath>")]
        tls_key_file: Option<PathBuf> = None, Restart;

        /// File (mode 0600) whose first line is a secret of at least 16 characters, or "" for
        /// none. A reverse proxy that sends it may name the user and role; see docs/guides/access.md.
        /// If set, other HTTP requests need a token even on a loopback address.
        #[serde(with = "Optional::<AnyPath>")]
        proxy_secret_file: Option<PathBuf> = None, Restart;
    }

    /// Limits of the in-memory history.
    "sparklines." => pub struct Sparklines {
        /// How long to keep the vitals of all nodes in memory for /api/v1/series (1m to 24h).
        /// One hour takes 10 to 25 kB per node.
        #[serde(with = "Time::<MINUTE, DAY>")]
        retention: Duration = Duration::from_hours(1), Restart;

        /// Memory limit for history (1MB to 16GB). At the limit, the oldest data is dropped
        /// and counted in `peermon status`. The daemon's memory ledger can set a
        /// lower limit, which `peermon status --all` shows for the pool `vitals`.
        #[serde(with = "Size::<1_000_000, 16_000_000_000>")]
        bytes_max: f64 = 64e6, Restart;
    }

    /// Options of the authoritative DNS server.
    "dns." => pub struct Dns {
        /// Up to 8 addresses to serve DNS on (UDP and TCP), such as ["10.0.0.8:53"]. An
        /// empty list disables DNS. Port 53 requires CAP_NET_BIND_SERVICE. Avoid 0.0.0.0 on
        /// hosts with several addresses, because replies may have the wrong source address.
        #[serde(with = "List::<Parsed<SocketAddr>, LISTEN_MAX>")]
        listen: Vec<SocketAddr> = Vec::new(), Restart;

        /// DNS zone to serve, such as "cluster.example.org". It contains best.ZONE,
        /// best-cpu.ZONE, best-mem.ZONE, NODE.ZONE and _peermon._udp.ZONE. Delegate the zone
        /// to the serving nodes, or configure your resolvers to forward it.
        #[serde(with = "Parsed::<String>")]
        zone: String = String::new(), Restart;

        /// TTL of DNS records, in whole seconds (0s to 5m). A longer TTL reduces queries, but
        /// keeps failed nodes in caches and sends more clients to the same node.
        #[serde(with = "WholeSeconds::<{ 5 * MINUTE }>")]
        ttl: Duration = Duration::from_secs(5), Restart;

        /// Number of nodes returned for a best-node query (1 to 16). More nodes give clients
        /// a fallback, but clients that pick one at random may get a busier node.
        #[serde(with = "Integer::<usize, 1, 16>")]
        answers: usize = 3, Restart;

        /// Host names of up to 8 name servers, as listed in the parent zone. The default is
        /// ns.ZONE, which resolves to this node.
        #[serde(with = "List::<Parsed<String>, 8>")]
        name_servers: Vec<String> = Vec::new(), Restart;

        /// Up to 256 networks that may send DNS queries. An empty list allows all. Other
        /// queries are dropped and counted. The zone reveals node names, addresses and load,
        /// so set this if untrusted hosts can reach the port.
        #[serde(with = "Networks")]
        allow: AllowList = AllowList::default(), Restart;

        /// DNS queries per second per client network (/24 or /56), with bursts of twice as
        /// many, or 0 for no limit. Excess queries are dropped or redirected to TCP. The
        /// limit protects against reflection attacks, but can delay busy resolvers.
        #[serde(with = "Integer::<u32, 0, 1_000_000>")]
        rate_max: u32 = 100, Restart;
    }

    /// Log options.
    #[derive(Copy)]
    "log." => pub struct Log {
        /// Minimum log level: error, warn, info, debug or trace. The last two log individual
        /// packets, which costs CPU time and disk space.
        #[serde(with = "OneOf::<LogLevel>")]
        level: LogLevel = LogLevel::Info, Cluster;

        /// Log format: text or json (one object per line). Logs go to standard error.
        #[serde(with = "OneOf::<LogFormat>")]
        format: LogFormat = LogFormat::Text, Restart;
    }

    /// Additions to the record that the node publishes.
    "" => pub struct Record {
        /// Up to 8 node labels, published as the facts `label.KEY`. Environment syntax:
        /// KEY=VALUE,KEY=VALUE.
        ///
        /// ```toml
        /// [labels]
        /// rack = "r1"
        /// owner = "physics"
        /// ```
        #[serde(with = "Labels")]
        labels: BTreeMap<String, String> = BTreeMap::new(), Cluster;

        /// Up to 4 notices shown on all nodes, each with a topic and up to 80 bytes of text.
        ///
        /// ```toml
        /// [[notice]]
        /// topic = "maintenance"
        /// text = "down on Friday from 9 to 11"
        /// ```
        #[serde(with = "List::<NoticeTable, { limits::NOTICES_MAX }>")]
        notice: Vec<Notice> = Vec::new(), Reload;

        /// Up to 8 additional metrics to publish as vitals, at one byte per period each.
        ///   metric  Name of the vital, and of the metric without labels that provides it.
        ///   unit    ratio, bytes, bytes/s, bits/s, seconds, 1/s, count, hertz, celsius,
        ///           watts or rpm.
        ///   floor   Smallest non-zero value; larger values use steps of 9%. Required except
        ///           for ratios, and for counts and temperatures below 255.
        ///   series  Selector for built-in series that provide the value instead. If several
        ///           match, the highest value counts.
        ///   file    File that starts with the value, if no collector provides it.
        ///   factor  Multiplier that converts the number in the file to the unit.
        ///
        /// ```toml
        /// [[vital]]
        /// metric = "sda.busy"
        /// series = 'peermon_disk_device_busy_ratio{device="sda"}'
        /// unit = "ratio"
        ///
        /// [[vital]]
        /// metric = "room.temperature"
        /// unit = "celsius"
        /// file = "/run/sensors/room"
        /// factor = 0.001
        /// ```
        #[serde(with = "List::<VitalTable, { limits::CUSTOM_VITALS_MAX }>")]
        vital: Vec<VitalConfig> = Vec::new(), Reload;
    }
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

impl Choice for LogLevel {
    const NAMES: &[(&str, Self)] = &[
        ("error", Self::Error),
        ("warn", Self::Warn),
        ("info", Self::Info),
        ("debug", Self::Debug),
        ("trace", Self::Trace),
    ];
}

/// Log output format.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LogFormat {
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
}

impl Choice for LogFormat {
    const NAMES: &[(&str, Self)] = &[("text", Self::Text), ("json", Self::Json)];
}
