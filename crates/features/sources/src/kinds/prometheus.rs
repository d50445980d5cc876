//! Scrapes a Prometheus exporter.

use crate::env::Env;
use crate::exposition::Reader;
use crate::option::Secret;
use crate::source::{Kind, Source};
use crate::spec::{Mode, Spec};
use crate::tls::Trust;
use crate::web::{SECRETS, Server};
use async_trait::async_trait;
use flate2::write::MultiGzDecoder;
use peermon_outbound::http;
use reqwest::Response;
use reqwest::header::{ACCEPT, ACCEPT_ENCODING, CONTENT_ENCODING, HeaderMap, HeaderValue};
use serde::Deserialize;
use std::io::{self, Write};
use std::path::PathBuf;

pub(crate) const KIND: Kind = Kind {
    name: "prometheus",
    mode: Mode::Poll,
    secrets: SECRETS,
    metrics: &["scrape_*"],
    build,
};

/// The size before and after decompression, which is enough for long lines at the highest
/// `series_max`. It bounds the work; the response is not kept in memory.
const RESPONSE_BYTES_MAX: usize = 64 << 20;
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
        read_body(env, response).await
    }
}

/// Pushes the samples of a response while it arrives.
async fn read_body(env: &Env, mut response: Response) -> Result<(), String> {
    if !response.status().is_success() {
        let status = response.status();
        return Err(http::Error::Status(status, String::new()).to_string());
    }
    let encoding = response.headers().get(CONTENT_ENCODING);
    let is_gzip = encoding.is_some_and(|name| name.as_bytes().eq_ignore_ascii_case(b"gzip"));
    let mut decoder = is_gzip.then(|| MultiGzDecoder::new(Vec::new()));
    let invalid = |error: io::Error| format!("invalid gzip: {error}");
    let failed = |error: reqwest::Error| http::Error::from(error).to_string();

    let mut reader = Reader::new(env);
    let mut received_bytes = 0;
    let mut text_bytes = 0;
    while let Some(chunk) = response.chunk().await.map_err(failed)? {
        count(&mut received_bytes, &chunk)?;
        let Some(decoder) = &mut decoder else {
            reader.push(&chunk)?;
            continue;
        };
        // Each write decompresses only as much as fits in the decoder's buffer.
        let mut rest = &chunk[..];
        while !rest.is_empty() {
            let written = decoder.write(rest).map_err(invalid)?;
            if written == 0 {
                return Err(invalid(io::ErrorKind::InvalidData.into()));
            }
            rest = &rest[written..];

            let text = decoder.get_mut();
            count(&mut text_bytes, text)?;
            reader.push(text)?;
            text.clear();
            tokio::task::coop::consume_budget().await;
        }
    }
    if let Some(decoder) = decoder {
        reader.push(&decoder.finish().map_err(invalid)?)?;
    }
    reader.finish()
}

/// Adds the size of a piece of the response to `total`, within the limit.
fn count(total: &mut usize, piece: &[u8]) -> Result<(), String> {
    *total += piece.len();
    if *total > RESPONSE_BYTES_MAX {
        return Err(http::Error::TooLarge(RESPONSE_BYTES_MAX).to_string());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::SourceTest;
    use crate::trial::testing::{lines, poll};
    use flate2::write::GzEncoder;
    use parking_lot::Mutex;
    use serde_json::json;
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
    async fn compressed_response_is_read_completely_or_fails() {
        let text: String = (0..5000).map(|i| format!("a{{i=\"{i}\"}} {i}\n")).collect();
        let (test, _) = scrape(|_, _| compressed(text.as_bytes(), 1)).await;
        assert_eq!((test.samples.len(), test.error), (5000, None));

        let (head, body) = compressed(text.as_bytes(), 1);
        let (test, _) = scrape(|_, _| (head.clone(), body[..body.len() / 2].to_vec())).await;
        assert!(test.error.unwrap().contains("invalid gzip"));
    }

    #[tokio::test]
    async fn redirects_and_decompression_are_bounded() {
        let (test, _) = scrape(|_, _| redirect("/")).await;
        assert!(test.error.unwrap().contains("more than 10 times"));

        let members = (RESPONSE_BYTES_MAX >> 20) + 1;
        let (test, _) = scrape(|_, _| compressed(&vec![b'#'; 1 << 20], members)).await;
        assert!(test.error.unwrap().contains("larger than"));
    }
}
