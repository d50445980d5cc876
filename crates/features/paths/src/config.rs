//! The `[path]` section.

use peermon_model::AllowList;
use peermon_options::syntax::{
    AnyPath, Boolean, Integer, MINUTE, Networks, Optional, Parsed, SECOND, Syntax, Time, text,
};
use peermon_options::{Value, options};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

pub(crate) const KEY: &str = "path";

options! {
    "path." => pub(crate) struct Config {
        /// Take part in network path tests and in the mesh. See docs/guides/paths.md.
        #[serde(with = "Boolean")]
        enabled: bool = true, Reload;

        /// TCP and UDP port for tests, open only while in use. With "", the port is 19813, or
        /// any free port if that one is taken.
        #[serde(with = "Optional::<Integer<u16, 0, 65_535>>")]
        port: Option<u16> = None, Reload;

        /// Rate limit of a transfer in bits per second, such as "1G", or "" for no limit.
        #[serde(with = "Optional::<BitRate>")]
        max_rate: Option<f64> = None, Reload;

        /// Time limit of one transfer (1s to 1m).
        #[serde(with = "Time::<SECOND, MINUTE>")]
        max_duration: Duration = Duration::from_secs(30), Reload;

        /// Time per hour for which this node sends test load, whoever asks for it (1s to 1h).
        #[serde(with = "Time::<SECOND, { 60 * MINUTE }>")]
        load_per_hour: Duration = Duration::from_mins(10), Reload;

        /// Time per hour of the tests that one user who is not an administrator may start through
        /// this node (0s to 1h).
        #[serde(with = "Time::<0, { 60 * MINUTE }>")]
        user_time_per_hour: Duration = Duration::from_mins(5), Reload;

        /// Up to 256 networks with iperf3 or STAMP servers against which any member may make this
        /// node run a test. Other servers can be tested only by an administrator on this node.
        #[serde(with = "Networks")]
        servers: AllowList = AllowList::default(), Reload;

        /// Contact shown with findings about this host, such as "ops@example.org".
        #[serde(with = "Optional::<Parsed<String>>")]
        contact: Option<String> = None, Reload;

        /// Contact shown with findings about the network, such as "noc@example.org".
        #[serde(with = "Optional::<Parsed<String>>")]
        network_contact: Option<String> = None, Reload;

        /// Directory that `peermon path --disk` measures, or "" for the state directory.
        #[serde(with = "Optional::<AnyPath>")]
        disk_dir: Option<PathBuf> = None, Reload;

        /// Always answer STAMP probes, not only during tests.
        #[serde(with = "Boolean")]
        reflector: bool = false, Reload;

        /// Let visitors who have no ticket run tests, in a browser or with `peermon path URL`.
        #[serde(with = "Boolean")]
        browser: bool = false, Reload;

        /// TCP and UDP address for tests with hosts outside the cluster, such as "0.0.0.0:19814".
        /// With "", the node's advertised address is used. Open only while in use.
        #[serde(with = "Optional::<Parsed<SocketAddr>>")]
        public_listen: Option<SocketAddr> = None, Reload;
    }
}

/// Bits per second, such as `2.5G`.
struct BitRate;

impl Syntax for BitRate {
    type Output = f64;

    fn parse(value: &Value) -> Result<f64, String> {
        peermon_diagnosis::units::parse_bit_rate(text(value)?)
    }

    fn format(rate: &f64) -> Value {
        rate.to_string().into()
    }
}
