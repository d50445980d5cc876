//! Checks that a TCP port accepts connections and gives the expected answer.

use crate::definition::option::Secrets;
use crate::definition::spec::{Mode, Spec};
use crate::error::{DefinitionError, DefinitionError::Invalid, RunError};
use crate::polling::env::Env;
use crate::polling::source::{Kind, Source};
use crate::polling::web::{push_duration, push_expiry, read_secrets};
use async_trait::async_trait;
use peermon_outbound::config::{HttpConfig, TlsConfig};
use peermon_outbound::tls::{self, Handshake};
use peermon_platform::clock::instant;
use rustls::pki_types::ServerName;
use serde::Deserialize;
use std::io;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

pub(crate) const KIND: Kind = Kind {
    name: "tcp",
    mode: Mode::Poll,
    credentials: |spec| {
        Some(Secrets::of_http(
            spec.options::<Options>().ok()?.tls_config.into(),
        ))
    },
    metrics: &["check.certificate.remaining", "check.duration"],
    build,
};

/// The part of the answer that is searched.
const ANSWER_BYTES_MAX: usize = 16 << 10;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Options {
    #[serde(deserialize_with = "crate::definition::option::text")]
    send: String,
    /// Text that the answer must contain.
    #[serde(deserialize_with = "crate::definition::option::text")]
    contains: String,
    tls: bool,
    tls_config: TlsConfig,
}

struct Tcp {
    host: String,
    port: u16,
    options: Options,
}

fn build(spec: &Spec) -> Result<Box<dyn Source>, DefinitionError> {
    let (host, port) = spec.host_and_port(None)?;
    let options: Options = spec.options()?;
    if options.tls_config != TlsConfig::default() && !options.tls {
        return Err(Invalid(
            "tls_config, ca_file and insecure_skip_verify need tls = true".into(),
        ));
    }
    HttpConfig::from(options.tls_config.clone()).check()?;
    Ok(Box::new(Tcp {
        host,
        port,
        options,
    }))
}

#[async_trait]
impl Source for Tcp {
    fn host(&self) -> Option<&str> {
        Some(&self.host)
    }

    async fn run(&mut self, env: &Env) -> Result<(), RunError> {
        let mut tls = None;
        if self.options.tls {
            let config = read_secrets(env, self.options.tls_config.clone().into()).await?;
            tls = Some(config.tls_config.handshake()?);
        }

        let start = instant();
        let timeout = env.spec().timeout;
        let result = tokio::time::timeout(timeout, self.check(env, tls.as_ref())).await;
        if let Some(handshake) = tls {
            push_expiry(env, &handshake)?;
        }
        let problem = match result {
            Ok(Ok(())) => return push_duration(env, start),
            Ok(Err(error)) if tls::is_unsupported(&error) => format!("{error}{}", tls::UNSUPPORTED),
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("timed out after {timeout:?}"),
        };
        env.down(None, &format!("port {}: {problem}", self.port));
        Ok(())
    }
}

impl Tcp {
    async fn check(&self, env: &Env, tls: Option<&Handshake>) -> io::Result<()> {
        let stream = TcpStream::connect((&*self.host, self.port)).await?;
        if !self.options.send.is_empty() {
            env.permit_sending(stream.peer_addr()?)
                .map_err(io::Error::other)?;
        }
        let Some(handshake) = tls else {
            return self.exchange(stream).await;
        };

        let name = Some(&self.options.tls_config.server_name).filter(|name| !name.is_empty());
        let name =
            ServerName::try_from(name.unwrap_or(&self.host).clone()).map_err(io::Error::other)?;
        let connector = TlsConnector::from(Arc::new(handshake.config()));
        let stream = Box::new(Box::pin(connector.connect(name, stream)).await?);
        self.exchange(stream).await
    }

    async fn exchange(&self, mut stream: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<()> {
        let Options { send, contains, .. } = &self.options;
        stream.write_all(send.as_bytes()).await?;
        stream.flush().await?;

        let mut answer = Vec::new();
        while !String::from_utf8_lossy(&answer).contains(contains) {
            if answer.len() >= ANSWER_BYTES_MAX || stream.read_buf(&mut answer).await? == 0 {
                let message = format!("the answer does not contain {contains:?}");
                return Err(io::Error::other(message));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use crate::polling::trial::testing::{poll, poll_setting};
    use serde_json::json;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    #[tokio::test]
    async fn expected_text_may_look_like_a_number() -> std::io::Result<()> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let target = listener.local_addr()?.to_string();
        for (contains, warnings) in [(220, 0), (554, 1)] {
            let check = poll(json!({"kind": "tcp", "target": target, "contains": contains}));
            let greet = async { listener.accept().await?.0.write_all(b"220 ready").await };
            let (test, greeted) = tokio::join!(check, greet);
            greeted?;
            assert_eq!((test.error, test.warnings.len()), (None, warnings));
        }
        Ok(())
    }

    #[tokio::test]
    async fn setting_writes_to_a_loopback_port_only_if_the_node_allows_it() -> std::io::Result<()> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let port = listener.local_addr()?.port();
        for (host, allowed, expected) in [
            ("localhost", 1, ""),
            ("0.0.0.0", 1, ""),
            ("localhost", port, "stop"),
        ] {
            let target = format!("{host}:{port}");
            let definition = json!({"kind": "tcp", "target": target, "send": "stop"});
            let config = format!("sources.loopback_ports = [{allowed}]");
            let test = poll_setting(definition, &config).await;

            let mut received = String::new();
            let (mut stream, _) = listener.accept().await?;
            stream.read_to_string(&mut received).await?;
            assert_eq!(received, expected);
            assert_eq!(test.warnings.is_empty(), allowed == port, "{test:?}");
        }
        Ok(())
    }
}
