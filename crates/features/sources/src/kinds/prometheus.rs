//! Scrapes a Prometheus exporter.

use crate::env::Env;
use crate::exposition;
use crate::option::Secret;
use crate::source::{Kind, Source};
use crate::spec::{Mode, Spec};
use crate::web::{SECRETS, Server};
use async_trait::async_trait;
use peermon_model::glob;
use peermon_outbound::http;
use serde::Deserialize;
use std::path::PathBuf;

pub(crate) const KIND: Kind = Kind {
    name: "prometheus",
    mode: Mode::Poll,
    secrets: SECRETS,
    build,
};

/// Enough for the highest `series_max`.
const RESPONSE_BYTES_MAX: usize = 16 << 20;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Options {
    /// Patterns for the names to keep. The default is all.
    metrics: Vec<String>,
    password: Option<Secret>,
    token: Option<Secret>,
    ca_file: Option<PathBuf>,
}

struct Prometheus {
    server: Server,
    metrics: Vec<String>,
}

fn build(spec: &Spec) -> Result<Box<dyn Source>, String> {
    let options: Options = spec.options()?;
    Ok(Box::new(Prometheus {
        server: Server::new(spec, options.password, options.token, options.ca_file)?,
        metrics: options.metrics,
    }))
}

#[async_trait]
impl Source for Prometheus {
    fn host(&self) -> Option<&str> {
        self.server.host()
    }

    async fn run(&mut self, env: &Env) -> Result<(), String> {
        let request = self.server.get(env).await?;
        let request = request.header("accept", "text/plain;version=0.0.4");
        let body = (http::fetch(request, RESPONSE_BYTES_MAX).await).map_err(|e| e.to_string())?;

        exposition::push_all(env, &String::from_utf8_lossy(&body), |name| {
            self.metrics.is_empty() || self.metrics.iter().any(|pattern| glob(pattern, name))
        })
    }
}
