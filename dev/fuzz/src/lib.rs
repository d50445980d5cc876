//! Fuzz targets for the parsers of external input. See `README.md`.

mod dns;
mod files;
mod gossip;
mod host;
mod included;
mod languages;
mod modules;
mod paths;
mod prometheus;
mod requests;
mod samples;
mod settings;
mod sources;
mod storage;

// The included files refer to these by their paths in their own crates.
use included::{backend, budget, failure, limits};

/// A parser, with the code that uses its result.
#[derive(Debug)]
pub struct Target {
    /// The name for `make fuzz TARGETS=NAME`.
    pub name: &'static str,
    /// Processes one input, and returns `None` if it is rejected. A panic is a bug.
    pub run: fn(&[u8]) -> Option<()>,
    /// Returns valid inputs to start from.
    pub seeds: fn() -> Vec<Vec<u8>>,
}

/// All targets.
pub const TARGETS: &[Target] = &[
    dns::QUERY,
    dns::TSIG_KEY,
    files::CONFIGURATION,
    files::DASHBOARD,
    files::RULE_FILE,
    files::RULE_TEST,
    files::TEMPLATE,
    files::TRACE,
    gossip::HELLO,
    gossip::LINK,
    gossip::RAW,
    host::CGROUP_PATH,
    host::KERNEL_FILE,
    host::KERNEL_LOG,
    host::NETLINK_QDISC,
    host::NETLINK_SOCKETS,
    host::SMARTCTL,
    languages::ALERT_RULE,
    languages::EXPRESSION,
    languages::NODE_SET,
    languages::PROMQL,
    languages::SELECTOR,
    languages::SERIES_NAMES,
    languages::VALUES,
    modules::WASM,
    paths::IPERF3,
    paths::MEASUREMENTS,
    paths::PUBLIC_REQUEST,
    paths::VISIT_MESSAGE,
    paths::STAMP,
    prometheus::ALERTMANAGER_FILE,
    prometheus::MATCHERS,
    prometheus::NOTIFICATION_TEMPLATE,
    prometheus::PROMETHEUS_FILE,
    prometheus::RELABEL_RULES,
    prometheus::REMOTE_CHUNKS,
    prometheus::REMOTE_WRITE,
    prometheus::TARGET_LIST,
    requests::API_QUERY,
    requests::CHANNEL_FRAME,
    requests::CONTROL_FILE,
    requests::PEER_FRAME,
    requests::PEER_MESSAGE,
    requests::REMOTE_READ,
    requests::WATCH,
    settings::ENTRY,
    settings::TOKEN,
    sources::APMON,
    sources::BATCH_HTCONDOR,
    sources::BATCH_LSF,
    sources::BATCH_PBS,
    sources::BATCH_SLURM,
    sources::EXPOSITION,
    sources::GANGLIA,
    sources::GMETRIC,
    sources::JSON_CHECK,
    sources::LDIF,
    sources::NAGIOS,
    sources::OTLP,
    sources::PUSH_LINE,
    sources::SNMP,
    sources::SNMP_TRAP,
    sources::STATSD,
    storage::CHUNK,
    storage::ROSTER,
    storage::PAGE,
];

fn text(input: &[u8]) -> Option<&str> {
    std::str::from_utf8(input).ok()
}

fn texts(seeds: &[&str]) -> Vec<Vec<u8>> {
    seeds.iter().map(|seed| seed.as_bytes().into()).collect()
}

/// Formats the error, because messages quote parts of the input.
fn describe<T>(result: Result<T, impl ToString>) -> Option<T> {
    result.map_err(|error| error.to_string()).ok()
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    runtime.expect("a runtime").block_on(future)
}
