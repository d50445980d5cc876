//! The health checks that the daemon runs. They connect only to the instance's own port.

use peermon_outbound::{describe, http};
use reqwest::{Client, redirect};
use std::net::SocketAddr;
use std::sync::OnceLock;
use std::time::Duration;
use tokio::net::TcpStream;

const TIMEOUT: Duration = Duration::from_secs(3);

/// Runs checks. The HTTP client is created on first use.
#[derive(Default)]
pub(crate) struct Checker(OnceLock<Client>);

impl Checker {
    /// Runs `check`, which is `tcp` or an HTTP path. The error says why it failed.
    pub(crate) async fn run(&self, check: &str, address: SocketAddr) -> Result<(), String> {
        let attempt = async {
            if check.starts_with('/') {
                return self.get(&format!("http://{address}{check}")).await;
            }
            let connection = TcpStream::connect(address).await;
            connection.map(drop).map_err(|error| error.to_string())
        };
        tokio::time::timeout(TIMEOUT, attempt)
            .await
            .unwrap_or_else(|_| Err(format!("no response within {TIMEOUT:?}")))
            .map_err(|reason| format!("the check of {address} failed: {reason}"))
    }

    async fn get(&self, url: &str) -> Result<(), String> {
        let client = self.0.get_or_init(|| {
            Client::builder()
                .tls_backend_preconfigured(http::tls_config())
                .no_proxy()
                .redirect(redirect::Policy::none())
                .pool_max_idle_per_host(0)
                .build()
                .expect("the client options are valid")
        });
        let response = client.get(url).send().await;
        let status = response.map_err(|e| describe(&e.without_url()))?.status();
        if status.is_success() || status.is_redirection() {
            Ok(())
        } else {
            Err(format!("HTTP status {status}"))
        }
    }
}
