//! Scrapes a Prometheus exporter.

use crate::env::Env;
use crate::exposition;
use crate::option::Secret;
use crate::source::{Kind, Source};
use crate::spec::{Mode, Spec};
use crate::tls::Trust;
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
    insecure_skip_verify: bool,
}

struct Prometheus {
    server: Server,
    metrics: Vec<String>,
}

fn build(spec: &Spec) -> Result<Box<dyn Source>, String> {
    let options: Options = spec.options()?;
    let trust = Trust {
        ca_file: options.ca_file,
        insecure_skip_verify: options.insecure_skip_verify,
    };
    Ok(Box::new(Prometheus {
        server: Server::new(spec, options.password, options.token, trust)?,
        metrics: options.metrics,
    }))
}

#[async_trait]
impl Source for Prometheus {
    fn host(&self) -> Option<&str> {
        self.server.host()
    }

    async fn run(&mut self, env: &Env) -> Result<(), String> {
        let (request, _) = self.server.get(env).await?;
        let request = request.header("accept", "text/plain;version=0.0.4");
        let body = (http::fetch(request, RESPONSE_BYTES_MAX).await).map_err(|e| e.to_string())?;

        exposition::push_all(env, &String::from_utf8_lossy(&body), |name| {
            self.metrics.is_empty() || self.metrics.iter().any(|pattern| glob(pattern, name))
        })
    }
}

#[cfg(test)]
mod tests {
    use crate::trial::testing::poll;
    use serde_json::json;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    #[tokio::test]
    async fn errors_do_not_quote_the_response() -> std::io::Result<()> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let target = format!("http://{}/", listener.local_addr()?);
        for status in [200, 403] {
            let scrape = poll(json!({"kind": "prometheus", "target": target}));
            let respond = async {
                let (mut stream, _) = listener.accept().await?;
                stream.read_buf(&mut Vec::with_capacity(4096)).await?;
                let response = format!("HTTP/1.1 {status} X\r\nContent-Length: 7\r\n\r\nhunter2");
                stream.write_all(response.as_bytes()).await
            };
            let (test, responded) = tokio::join!(scrape, respond);
            responded?;
            assert!(test.error.is_some() && !format!("{test:?}").contains("hunter2"));
        }
        Ok(())
    }
}
