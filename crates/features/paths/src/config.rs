//! The `[path]` section.

use serde::{Deserialize, Deserializer, de::Error};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

pub(crate) const KEY: &str = "path";
pub(crate) const SAMPLE: &str = r#"# Network path tests. See docs/paths.md.
# [path]
# enabled = true                     # take part in tests and in the mesh
# port = 19813                       # TCP and UDP, open only while in use
# max_rate = "1G"                    # bits per second; unlimited by default
# max_duration = "30s"               # of one transfer
# contact = "ops@example.org"        # shown for findings about this host
# network_contact = "noc@example.org"
# disk_dir = "/scratch"              # for --disk; the state directory by default
# reflector = false                  # always answer STAMP probes
# browser = false                    # serve the browser test without tickets
# public_listen = "0.0.0.0:19814"    # for hosts outside the cluster
"#;

#[derive(Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Config {
    pub(crate) enabled: bool,
    pub(crate) port: Option<u16>,
    #[serde(deserialize_with = "bit_rate")]
    pub(crate) max_rate: Option<f64>,
    #[serde(deserialize_with = "duration")]
    pub(crate) max_duration: Duration,
    pub(crate) contact: Option<String>,
    pub(crate) network_contact: Option<String>,
    pub(crate) disk_dir: Option<PathBuf>,
    pub(crate) reflector: bool,
    pub(crate) browser: bool,
    pub(crate) public_listen: Option<SocketAddr>,
}

impl Default for Config {
    fn default() -> Self {
        Config {
            enabled: true,
            port: None,
            max_rate: None,
            max_duration: Duration::from_secs(30),
            contact: None,
            network_contact: None,
            disk_dir: None,
            reflector: false,
            browser: false,
            public_listen: None,
        }
    }
}

fn bit_rate<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<f64>, D::Error> {
    peermon_diagnosis::units::parse_bit_rate(&String::deserialize(deserializer)?)
        .map(Some)
        .map_err(Error::custom)
}

fn duration<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
    let duration = peermon_runtime::config::duration(deserializer)?;
    if !crate::protocol::DURATIONS.contains(&duration.as_secs_f64()) {
        return Err(Error::custom("expected 1s to 60s"));
    }
    Ok(duration)
}
