//! Checks dependencies against the layers in ARCHITECTURE.md. A crate's directory names its layer.

use crate::metadata::{self, Dependency};
use anyhow::{Context, Result};
use std::path::Path;

/// The layers, lowest first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Layer {
    Model,
    Base,
    /// PromQL, which reports errors like the placement expressions.
    Query,
    /// Endpoints that frontends and several features share.
    Endpoints,
    /// The three parts of alerting, which `core/alert` joins.
    AlertTemplates,
    AlertRules,
    AlertDelivery,
    Core,
    Node,
    /// Clocks, randomness and threads.
    Platform,
    LocalFile,
    /// The sockets of accepted connections.
    Socket,
    Outbound,
    /// The readers of `/proc` and `/sys`.
    Host,
    /// Hardware faults, which collectors and self-probes both use.
    Faults,
    Adapter,
    Runtime,
    Feature,
    Agent,
    Frontend,
    /// The output and the flags that commands share.
    Terminal,
    /// Commands that are large enough for a crate.
    Command,
    Binary,
    Dev,
}

/// Directory prefixes and their layers. The first match applies.
const DIRECTORIES: &[(&str, Layer)] = &[
    ("crates/base/model", Layer::Model),
    ("crates/base/promql", Layer::Query),
    ("crates/base/relabel", Layer::Endpoints),
    ("crates/base/targets", Layer::Endpoints),
    ("crates/base", Layer::Base),
    ("crates/core/alert-template", Layer::AlertTemplates),
    ("crates/core/alert-rules", Layer::AlertRules),
    ("crates/core/alert-delivery", Layer::AlertDelivery),
    ("crates/core", Layer::Core),
    ("crates/node", Layer::Node),
    ("crates/adapters/platform", Layer::Platform),
    ("crates/adapters/localfile", Layer::LocalFile),
    ("crates/adapters/socket", Layer::Socket),
    ("crates/adapters/outbound", Layer::Outbound),
    ("crates/adapters/host", Layer::Host),
    ("crates/adapters/faults", Layer::Faults),
    ("crates/adapters", Layer::Adapter),
    ("crates/runtime", Layer::Runtime),
    ("crates/features", Layer::Feature),
    ("crates/agent", Layer::Agent),
    ("crates/frontends", Layer::Frontend),
    ("crates/cli/terminal", Layer::Terminal),
    ("crates/cli", Layer::Command),
    ("crates/peermon", Layer::Binary),
    ("clients/path", Layer::Binary),
    ("dev", Layer::Dev),
];

/// Libraries that sans-IO crates may use. Any library that needs no I/O, clock or ambient
/// randomness can be added.
const SANS_IO_LIBRARIES: &[&str] = &[
    "crypto_box",
    "curve25519-dalek",
    "data-encoding",
    "encoding_rs",
    "fnv",
    "foldhash",
    "futures-core",
    "futures-util",
    "gotmpl",
    "ipnet",
    "itoa",
    "jiff",
    "md-5",
    "miniz_oxide",
    "pco",
    "postcard",
    "prost",
    "rand_xoshiro",
    "rangemap",
    "regex-automata",
    "regex-syntax",
    "ring",
    "rmp-serde",
    "secrecy",
    "serde",
    "serde-saphyr",
    "serde_bytes",
    "serde_html_form",
    "serde_json",
    "serde_path_to_error",
    "strsim",
    "subtle",
    "thiserror",
    "toml",
    "tracing",
    "utoipa",
    "zmij",
];

/// The clippy configuration that every sans-IO crate links to.
const SANS_IO_LINTS: &str = "dev/xtask/sans-io.clippy.toml";

/// The clippy configuration that each user of `peermon-platform` links to.
const SIMULATED_LINTS: &str = "dev/xtask/simulated.clippy.toml";

pub(crate) fn check() -> Result<Vec<String>> {
    let mut violations = Vec::new();
    for package in metadata::packages()? {
        let name = &package.name;
        let layer = Layer::from_path(&package.manifest_path)
            .with_context(|| format!("{name} is in no layer's directory; see ARCHITECTURE.md"))?;

        for dependency in &package.dependencies {
            if let Err(reason) = layer.check_dependency(dependency) {
                violations.push(format!(
                    "{name} must not depend on {}: {reason}",
                    dependency.name
                ));
            }
        }

        let mut dependencies = package.dependencies.iter();
        let path = if layer.is_sans_io() {
            SANS_IO_LINTS
        } else if layer != Layer::Dev && dependencies.any(|d| d.name == "peermon-platform") {
            SIMULATED_LINTS
        } else {
            continue;
        };
        let lints = std::fs::read(metadata::root().join(path))
            .with_context(|| format!("cannot read {path}"))?;
        let config = package.manifest_path.with_file_name("clippy.toml");
        if !std::fs::read(&config).is_ok_and(|content| content == lints) {
            violations.push(format!(
                "{name} lacks its lints; run: ln -sfr {path} {}",
                config.display()
            ));
        }
    }
    Ok(violations)
}

impl Layer {
    fn from_path(path: &Path) -> Option<Layer> {
        let path = path.strip_prefix(metadata::root()).unwrap_or(path);
        DIRECTORIES
            .iter()
            .find(|(directory, _)| path.starts_with(directory))
            .map(|(_, layer)| *layer)
    }

    fn is_sans_io(self) -> bool {
        self <= Layer::Node
    }

    /// Checks that a crate in this layer may use `dependency`.
    fn check_dependency(self, dependency: &Dependency) -> Result<(), &'static str> {
        let Some(path) = &dependency.path else {
            if self.is_sans_io()
                && !dependency.is_dev()
                && !SANS_IO_LIBRARIES.contains(&dependency.name.as_str())
            {
                return Err(
                    "if it does no I/O, add it to SANS_IO_LIBRARIES in dev/xtask/src/layers.rs",
                );
            }
            return Ok(());
        };
        let target = Layer::from_path(path).ok_or("it is in no layer's directory")?;

        // Integration tests may combine any crates, but tests of sans-IO crates stay deterministic.
        if self == Layer::Dev || (dependency.is_dev() && !self.is_sans_io()) {
            Ok(())
        } else if target >= self {
            Err("dependencies must point to a lower layer")
        } else if self == Layer::Frontend
            && target > Layer::Endpoints
            && !matches!(target, Layer::LocalFile | Layer::Socket)
        {
            Err("frontends may only use crates/base, adapters/localfile and adapters/socket")
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dependencies_follow_the_layers() {
        /// The crate, its dependency, whether that is a dev-dependency, and part of the error.
        const CASES: &[(&str, &str, bool, &str)] = &[
            ("crates/base/trust", "crates/base/model", false, ""),
            ("crates/base/model", "crates/base/trust", false, "lower"),
            ("crates/base/api", "crates/base/trust", false, "lower"),
            ("crates/core/gossip", "crates/base/trust", false, ""),
            ("crates/core/gossip", "crates/core/health", false, "lower"),
            ("crates/core/gossip", "dev/testbed", true, "lower"),
            ("crates/core/gossip", "rand", false, "no I/O"),
            ("crates/core/gossip", "thiserror", false, ""),
            ("crates/core/gossip", "proptest", true, ""),
            ("crates/node", "crates/core/gossip", false, ""),
            ("crates/node", "crates/adapters/client", false, "lower"),
            ("crates/agent", "crates/adapters/client", false, ""),
            ("crates/agent", "dev/sim", false, "lower"),
            ("crates/frontends/http", "crates/base/api", false, ""),
            ("crates/frontends/http", "crates/node", false, "only use"),
            ("crates/frontends/http", "crates/agent", true, ""),
            ("crates/peermon", "crates/frontends/http", false, ""),
            ("crates/peermon", "dev/testbed", true, ""),
            ("crates/peermon", "crates/unknown", false, "no layer"),
            ("dev/bench", "dev/testbed", false, ""),
        ];
        for &(from, to, dev, expected) in CASES {
            let dependency = Dependency {
                name: to.into(),
                kind: dev.then(|| "dev".into()),
                optional: false,
                path: to.contains('/').then(|| to.into()),
            };
            let layer = Layer::from_path(Path::new(from)).expect("known directory");

            let error = layer
                .check_dependency(&dependency)
                .err()
                .unwrap_or_default();
            assert_eq!(
                error.is_empty(),
                expected.is_empty(),
                "{from} -> {to}: {error}"
            );
            assert!(error.contains(expected), "{from} -> {to}: {error}");
        }
    }
}
