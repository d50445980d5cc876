//! Values that the daemon derives from its options.

use super::options::{Config, Sparklines};
use peermon_model::{Facts, NodeName, Value, limits};
use std::net::SocketAddr;

impl Config {
    /// Returns the root that collectors and probes read.
    pub(crate) fn root(&self) -> peermon_collector::Root {
        peermon_collector::Root::host_at(&self.collect.host_root)
    }

    /// Returns the configured node name, or one derived from the host name.
    pub fn node_name(&self) -> NodeName {
        self.node.name.clone().unwrap_or_else(|| {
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
        if self.node.name.is_some() || self.collect.host_root.parent().is_none() {
            return Some(self.node_name());
        }
        Some(node_name_from_host(&facts.value("host.name")?.to_string()))
    }

    /// Returns the facts that come from the configuration: labels, API address and version.
    pub fn facts(&self) -> Facts {
        let mut facts = Facts::default();
        for (key, value) in &self.record.labels {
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
        if let Some(url) = self.open_url() {
            facts.put("api.url", None, Value::text(&url));
        }
        facts.put(
            "peermon.version",
            None,
            Value::text(env!("CARGO_PKG_VERSION")),
        );
        facts
    }

    /// Returns the address of the web UI for links, if other machines can reach it.
    fn open_url(&self) -> Option<String> {
        let is_open = |address: &SocketAddr| !address.ip().is_loopback() && address.port() > 0;
        let Some(https) = self.api.https.filter(is_open) else {
            return Some(format!("http://{}", self.api.http.filter(is_open)?));
        };
        if self.api.tls_cert_file.is_none() {
            return Some(format!("https://{https}"));
        }
        // A site's own certificate is rarely valid for an IP address.
        let uname = rustix::system::uname();
        let host = uname.nodename().to_string_lossy();
        Some(format!("https://{host}:{}", https.port()))
    }
}

impl Sparklines {
    /// Returns the limits of the in-memory history.
    pub(crate) fn limits(&self) -> peermon_vitals_cache::Limits {
        peermon_vitals_cache::Limits {
            retention: self.retention,
            bytes_max: self.bytes_max as usize,
        }
    }
}

/// Converts a host name to a valid node name, replacing invalid characters with `-`.
pub(super) fn node_name_from_host(host: &str) -> NodeName {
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
