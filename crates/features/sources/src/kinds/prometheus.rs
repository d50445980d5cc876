//! Scrapes a Prometheus exporter.

use crate::env::Env;
use crate::exposition;
use crate::option::Secret;
use crate::source::{Kind, Source};
use crate::spec::{Mode, Spec};
use crate::tls::Trust;
use crate::web::{SECRETS, Server, gunzip};
use async_trait::async_trait;
use peermon_outbound::http;
use reqwest::Response;
use reqwest::header::{ACCEPT, ACCEPT_ENCODING, CONTENT_ENCODING, HeaderMap, HeaderValue};
use serde::Deserialize;
use std::path::PathBuf;

pub(crate) const KIND: Kind = Kind {
    name: "prometheus",
    mode: Mode::Poll,
    secrets: SECRETS,
    metrics: &["scrape_*"],
    build,
};

/// The size before and after decompression, which is enough for the highest `series_max`.
const RESPONSE_BYTES_MAX: usize = 32 << 20;
/// Without the parameter `escaping`, exporters replace the dots in their names.
const FORMATS: &str = "text/plain;version=1.0.0;escaping=allow-utf-8,\
                       text/plain;version=0.0.4;escaping=allow-utf-8;q=0.5,*/*;q=0.1";

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Options {
    /// Patterns for the other hosts to which the exporter may redirect.
    redirect_hosts: Vec<String>,
    password: Option<Secret>,
    token: Option<Secret>,
    ca_file: Option<PathBuf>,
    insecure_skip_verify: bool,
}

struct Prometheus {
    server: Server,
    redirect_hosts: Vec<String>,
}

fn build(spec: &Spec) -> Result<Box<dyn Source>, String> {
    let options: Options = spec.options()?;
    let trust = Trust {
        ca_file: options.ca_file,
        insecure_skip_verify: options.insecure_skip_verify,
    };
    Ok(Box::new(Prometheus {
        server: Server::new(spec, options.password, options.token, trust)?,
        redirect_hosts: options.redirect_hosts,
    }))
}

#[async_trait]
impl Source for Prometheus {
    fn host(&self) -> Option<&str> {
        self.server.host()
    }

    fn scraped_address(&self) -> Option<String> {
        self.server.address()
    }

    async fn run(&mut self, env: &Env) -> Result<(), String> {
        let mut headers = HeaderMap::new();
        headers.insert(ACCEPT, HeaderValue::from_static(FORMATS));
        headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("gzip"));
        let timeout = env.spec().timeout.as_secs();
        headers.insert("x-prometheus-scrape-timeout-seconds", timeout.into());

        let response = (self.server.follow(env, &headers, &self.redirect_hosts)).await?;
        exposition::push_all(env, &read_body(response).await?)
    }
}

async fn read_body(response: Response) -> Result<Vec<u8>, String> {
    let encoding = response.headers().get(CONTENT_ENCODING);
    let is_gzip = encoding.is_some_and(|name| name.as_bytes().eq_ignore_ascii_case(b"gzip"));
    let body = (http::read(response, RESPONSE_BYTES_MAX).await).map_err(|e| e.to_string())?;
    if !is_gzip {
        return Ok(body);
    }

    let body = gunzip(&body, RESPONSE_BYTES_MAX)?;
    if body.len() > RESPONSE_BYTES_MAX {
        return Err(http::Error::TooLarge(RESPONSE_BYTES_MAX).to_string());
    }
    Ok(body)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::SourceTest;
    use crate::trial::testing::{lines, poll};
    use flate2::write::GzEncoder;
    use parking_lot::Mutex;
    use serde_json::json;
    use std::io::Write;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    /// A status with header lines, and a body.
    type Reply = (String, Vec<u8>);

    /// Scrapes one of two servers that answer with `reply(path, port of the other server)`. Returns
    /// the result and the requests.
    async fn scrape(reply: impl Fn(&str, u16) -> Reply) -> (SourceTest, Vec<String>) {
        let first = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let other = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let other_port = other.local_addr().unwrap().port();
        let requests = Mutex::new(Vec::new());
        let serve = async |listener: &TcpListener| {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut request = Vec::with_capacity(4096);
                stream.read_buf(&mut request).await.unwrap();
                let request = String::from_utf8(request).unwrap();
                let (head, body) = reply(request.split(' ').nth(1).unwrap(), other_port);
                requests.lock().push(request);
                let head = format!("HTTP/1.1 {head}\r\nContent-Length: {}\r\n\r\n", body.len());
                stream.write_all(head.as_bytes()).await.unwrap();
                stream.write_all(&body).await.ok();
            }
        };

        let target = format!("http://localhost:{}/", first.local_addr().unwrap().port());
        let definition =
            json!({"kind": "prometheus", "target": target, "token": "key1", "timeout": "60s"});
        let test = tokio::select! {
            test = poll(definition) => test,
            _ = async { tokio::join!(serve(&first), serve(&other)) } => panic!("a server stopped"),
        };
        (test, requests.into_inner())
    }

    fn redirect(location: &str) -> Reply {
        (format!("302 X\r\nLocation: {location}"), Vec::new())
    }

    /// Returns `text` as a gzip stream with `count` members.
    fn compressed(text: &[u8], count: usize) -> Reply {
        let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(text).unwrap();
        let body = encoder.finish().unwrap().repeat(count);
        ("200 X\r\nContent-Encoding: gzip".into(), body)
    }

    #[tokio::test]
    async fn errors_do_not_quote_the_response() {
        for status in [200, 403] {
            let (test, _) = scrape(|_, _| (format!("{status} X"), b"hunter2".into())).await;
            assert!(test.error.is_some() && !format!("{test:?}").contains("hunter2"));
        }
    }

    #[tokio::test]
    async fn redirects_are_followed_with_credentials_only_for_the_same_origin() {
        let (test, requests) = scrape(|path, other_port| match path {
            "/" => redirect("a"),
            "/a" => redirect(&format!("http://localhost:{other_port}/b")),
            _ => compressed(b"jobs 3", 1),
        })
        .await;
        assert_eq!(lines(&test), ["here jobs 3"]);
        let has_token = Vec::from_iter(requests.iter().map(|text| text.contains("key1")));
        assert_eq!(has_token, [true, true, false]);
    }

    #[tokio::test]
    async fn redirects_and_decompression_are_bounded() {
        let (test, _) = scrape(|_, _| redirect("/")).await;
        assert!(test.error.unwrap().contains("more than 10 times"));

        let members = (RESPONSE_BYTES_MAX >> 20) + 1;
        let (test, _) = scrape(|_, _| compressed(&vec![b'\n'; 1 << 20], members)).await;
        assert!(test.error.unwrap().contains("larger than"));
    }
}
