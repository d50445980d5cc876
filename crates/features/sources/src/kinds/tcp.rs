//! Checks that a TCP port accepts connections and gives the expected answer.

use crate::env::Env;
use crate::source::{Kind, Source};
use crate::spec::{Mode, Spec};
use crate::web::{push_duration, push_expiry, tls_config};
use async_trait::async_trait;
use rustls::pki_types::ServerName;
use serde::Deserialize;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

pub(crate) const KIND: Kind = Kind {
    name: "tcp",
    mode: Mode::Poll,
    secrets: &[],
    build,
};

/// The part of the answer that is searched.
const ANSWER_BYTES_MAX: usize = 16 << 10;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Options {
    #[serde(deserialize_with = "crate::option::text")]
    send: String,
    /// Text that the answer must contain.
    #[serde(deserialize_with = "crate::option::text")]
    contains: String,
    tls: bool,
    ca_file: Option<PathBuf>,
}

struct Tcp {
    host: String,
    port: u16,
    options: Options,
}

fn build(spec: &Spec) -> Result<Box<dyn Source>, String> {
    let (host, port) = spec.host_and_port(None)?;
    let options: Options = spec.options()?;
    if options.ca_file.is_some() && !options.tls {
        return Err("ca_file needs tls = true".into());
    }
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

    async fn run(&mut self, env: &Env) -> Result<(), String> {
        let mut tls = None;
        if self.options.tls {
            let config = tls_config(self.options.ca_file.as_deref()).await?;
            tls = Some(TlsConnector::from(Arc::new(config)));
        }

        let (start, timeout) = (Instant::now(), env.spec().timeout);
        let problem = match tokio::time::timeout(timeout, self.check(env, tls)).await {
            Ok(Ok(())) => return push_duration(env, start),
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("timed out after {timeout:?}"),
        };
        env.down(None, &format!("port {}: {problem}", self.port));
        Ok(())
    }
}

impl Tcp {
    async fn check(&self, env: &Env, tls: Option<TlsConnector>) -> io::Result<()> {
        let stream = TcpStream::connect((&*self.host, self.port)).await?;
        let Some(tls) = tls else {
            return self.exchange(stream).await;
        };

        let name = ServerName::try_from(self.host.clone()).map_err(io::Error::other)?;
        let stream = Box::new(Box::pin(tls.connect(name, stream)).await?);
        if let Some([certificate, ..]) = stream.get_ref().1.peer_certificates() {
            push_expiry(env, certificate).map_err(io::Error::other)?;
        }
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
    use crate::trial::testing::poll;
    use serde_json::json;
    use tokio::io::AsyncWriteExt;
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
}
