//! Scrapes a Prometheus exporter.

use super::textfile;
use crate::definition::option::Secrets;
use crate::definition::scrape_config::ScrapeConfig;
use crate::definition::spec::{Mode, Spec};
use crate::error::{DefinitionError, DefinitionError::Invalid, RunError};
use crate::polling::env::Env;
use crate::polling::exposition::Reader;
use crate::polling::protocol::{FormatError, PrometheusVersion, Protocol};
use crate::polling::response::{Meter, TURN_BYTES};
use crate::polling::sample::Sample;
use crate::polling::source::{Kind, Source};
use crate::polling::web::{Client, Server};
use async_trait::async_trait;
use flate2::write::MultiGzDecoder;
use peermon_model::{Escaping, NODE_EXPORTER_PREFIX, Point, Selector};
use peermon_outbound::http;
use peermon_runtime::Demand;
use reqwest::header::{
    ACCEPT, ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_TYPE, HeaderMap, HeaderValue,
};
use reqwest::{Response, StatusCode};
use std::io::{self, Write};
use std::net::{IpAddr, UdpSocket};
use std::time::Duration;

pub(crate) const KIND: Kind = Kind {
    name: "prometheus",
    mode: Mode::Poll,
    credentials: |spec| {
        Some(Secrets::of_http(
            spec.options::<ScrapeConfig>().ok()?.http(),
        ))
    },
    metrics: &["scrape_*"],
    build,
};

/// The size before and after decompression, which is enough for long lines at the highest
/// `series_max`. It bounds the work; the response is not kept in memory.
const RESPONSE_BYTES_MAX: usize = 64 << 20;
/// The memory of the decompressor and of an unfinished line.
const READER_BYTES: usize = 128 << 10;

struct Prometheus {
    server: Server,
    /// The connection of the previous scrape, if that succeeded.
    client: Option<Box<Client>>,
    redirect_hosts: Vec<String>,
    accept: HeaderValue,
    /// The format of a response without a known `Content-Type`.
    fallback: Option<Protocol>,
    accepts_gzip: bool,
    bytes_max: usize,
    /// Whether the target's name has led to this host.
    is_host_confirmed: bool,
    text_files: Option<textfile::Reader>,
}

fn build(spec: &Spec) -> Result<Box<dyn Source>, DefinitionError> {
    let options: ScrapeConfig = spec.options()?;
    let escaping = match (
        options.needs_legacy_names(),
        options.metric_name_escaping_scheme,
    ) {
        (true, Some(Escaping::AllowUtf8)) => {
            return Err(Invalid(
                "allow-utf-8 needs the metric_name_validation_scheme utf8".into(),
            ));
        }
        (true, escaping) => escaping.unwrap_or(Escaping::Underscores),
        (false, escaping) => escaping.unwrap_or(Escaping::AllowUtf8),
    };
    let protocols = options.scrape_protocols.as_deref().unwrap_or_default();
    let is_strict = options.prometheus_version == Some(PrometheusVersion::Three);
    let fallback = options
        .fallback_scrape_protocol
        .or((!is_strict).then_some(Protocol::Text));
    if protocols == [Protocol::Protobuf] || fallback == Some(Protocol::Protobuf) {
        return Err(DefinitionError::other(FormatError::Protobuf));
    }
    let accept = Protocol::accept(protocols, escaping)
        .parse()
        .expect("it is ASCII");

    if let Some(directory) = &options.textfile_directory
        && (options.from_members != Some(true) || directory.is_relative())
    {
        return Err(Invalid(
            "textfile_directory must be an absolute path, in a job with from_members".into(),
        ));
    }
    let limit = options
        .body_size_limit
        .map(|size| size.0)
        .filter(|bytes| *bytes > 0);
    Ok(Box::new(Prometheus {
        server: Server::new(spec.target(), options.http(), spec.timeout)?,
        client: None,
        redirect_hosts: options.redirect_hosts,
        is_host_confirmed: false,
        text_files: options.textfile_directory.map(textfile::Reader::new),
        accept,
        fallback,
        accepts_gzip: options.enable_compression.unwrap_or(true),
        bytes_max: limit.unwrap_or(RESPONSE_BYTES_MAX).min(RESPONSE_BYTES_MAX),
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

    async fn run(&mut self, env: &Env) -> Result<(), RunError> {
        let scrape = env.spec().scrape.expect("the job has decoded the options");
        if scrape.reads_host && self.is_this_host(env).await {
            read_host(env).await?;
            if let Some(files) = &mut self.text_files {
                files.push_as_exporter(env).await?;
            }
        } else {
            self.request(env).await?;
        }
        let kept = env.buffer().samples_kept();
        if (1..kept).contains(&scrape.sample_limit) {
            let limit = scrape.sample_limit;
            return Err(RunError::Limit(format!(
                "{kept} samples exceed the job's sample_limit of {limit}"
            )));
        }
        Ok(())
    }
}

impl Prometheus {
    /// Returns false if the target's domain name only starts like this node's, and leads elsewhere.
    async fn is_this_host(&mut self, env: &Env) -> bool {
        let host = self.server.host().unwrap_or_default();
        let is_certain = !host.contains('.')
            || host.parse::<IpAddr>().is_ok()
            || env
                .context()
                .is_some_and(|cx| cx.host.name().eq_ignore_ascii_case(host));
        if !is_certain && !self.is_host_confirmed {
            let lookup =
                tokio::time::timeout(env.spec().timeout / 2, peermon_platform::resolve(host));
            let found = lookup.await.unwrap_or_default();
            // Only an address of this host can be bound.
            self.is_host_confirmed = found
                .iter()
                .any(|address| UdpSocket::bind((*address, 0)).is_ok());
            if !self.is_host_confirmed && !found.is_empty() {
                env.warn(format!(
                    "{host} is not an address of this node, so it is scraped"
                ));
                return false;
            }
        }
        true
    }

    async fn request(&mut self, env: &Env) -> Result<(), RunError> {
        let mut headers = HeaderMap::new();
        headers.insert(ACCEPT, self.accept.clone());
        if self.accepts_gzip {
            headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("gzip"));
        }
        let timeout = env.spec().timeout.as_secs();
        headers.insert("x-prometheus-scrape-timeout-seconds", timeout.into());

        let sent = self
            .server
            .follow(env, &headers, &self.redirect_hosts, self.client.take());
        let (response, client) = sent.await?;
        let head = response.headers().iter();
        let head_bytes: usize = head
            .map(|(name, value)| name.as_str().len() + value.len())
            .sum();
        let body_bytes = read_body(env, response, self.fallback, self.bytes_max).await?;
        self.client = client.and_then(|client| client.keep(env, head_bytes + body_bytes));
        Ok(())
    }
}

/// Pushes the host metrics that node_exporter would have returned.
async fn read_host(env: &Env) -> Result<(), RunError> {
    let no_daemon = RunError::Stopped("only a daemon has host metrics");
    let bus = &env.context().ok_or(no_daemon)?.bus;
    let selector: Selector = format!("{NODE_EXPORTER_PREFIX}*")
        .parse()
        .expect("a valid selector");
    let selectors = vec![selector];
    let start = peermon_runtime::now();
    let mut batches = bus.subscribe();
    let _demand = bus.demand(Demand {
        selectors: selectors.clone(),
        interval: Duration::from_secs(1),
    });

    // Older values would make a counter step back when the daemon takes over from an exporter.
    let is_fresh =
        |point: &&Point| point.series.is_from_host() && point.time > start && !point.is_end();
    let time = loop {
        let batch = batches.recv().await.unwrap_or_default();
        if let Some(point) = batch.iter().find(is_fresh) {
            break point.time;
        }
    };
    env.buffer().begin_poll(time);
    env.fact(None, "description", peermon_targets::FROM_DAEMON);
    let points = bus.select(&selectors);
    for Point { series, value, .. } in points.iter().filter(|point| point.series.is_from_host()) {
        // The ID stands for the name and labels.
        let line = series.id.0.to_be_bytes();
        if env.buffer().record_known_line(&line, *value, None) {
            continue;
        }
        let sample = Sample {
            kind: series.kind,
            help: bus.help(series.id).unwrap_or_default(),
            ..Sample::gauge(&series.key.metric, series.unit, *value)
        };
        env.push_line(&line, sample.labels(series.key.labels.to_map()))?;
    }
    Ok(())
}

/// Pushes the samples of a response while it arrives, and returns the bytes that were received.
async fn read_body(
    env: &Env,
    mut response: Response,
    fallback: Option<Protocol>,
    bytes_max: usize,
) -> Result<usize, RunError> {
    if response.status() != StatusCode::OK {
        let status = response.status();
        return Err(http::Error::Status(status, String::new()).into());
    }
    let encoding = response.headers().get(CONTENT_ENCODING);
    let is_gzip = encoding.is_some_and(|name| name.as_bytes().eq_ignore_ascii_case(b"gzip"));
    let mut decoder = is_gzip.then(|| MultiGzDecoder::new(Vec::new()));

    let mut reader = Reader::new(env);
    let format = response.headers().get(CONTENT_TYPE);
    let format = format
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default();
    if Protocol::of(format, fallback).map_err(RunError::other)? == Protocol::OpenMetrics {
        reader.expect_open_metrics();
    }
    let mut meter = Meter::new(env);
    let mut received_bytes = 0;
    let mut text_bytes = 0;
    while let Some(chunk) = response.chunk().await.map_err(http::Error::from)? {
        count(&mut received_bytes, &chunk, bytes_max)?;
        let mut rest = &chunk[..];
        while !rest.is_empty() {
            let piece = &rest[..rest.len().min(TURN_BYTES)];
            let (used, text) = match &mut decoder {
                // Each write decompresses only as much as fits in the decoder's buffer.
                Some(decoder) => {
                    decoder.get_mut().clear();
                    (
                        decoder.write(piece).map_err(RunError::Gzip)?,
                        &decoder.get_ref()[..],
                    )
                }
                None => (piece.len(), piece),
            };
            if used == 0 {
                return Err(RunError::Gzip(io::ErrorKind::InvalidData.into()));
            }
            rest = &rest[used..];

            count(&mut text_bytes, text, bytes_max)?;
            // The connection reads one chunk ahead.
            meter.hold(received_bytes.min(2 * chunk.len()) + text_bytes.min(READER_BYTES))?;
            reader.push(text)?;
            meter.pass(used.max(text.len())).await;
        }
    }
    if let Some(mut decoder) = decoder {
        decoder.get_mut().clear();
        reader.push(&decoder.finish().map_err(RunError::Gzip)?)?;
    }
    reader.finish().map(|()| received_bytes)
}

/// Adds the size of a piece of the response to `total`, within the limit.
fn count(total: &mut usize, piece: &[u8], bytes_max: usize) -> Result<(), RunError> {
    *total += piece.len();
    if *total > bytes_max {
        return Err(http::Error::TooLarge(bytes_max).into());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::SourceTest;
    use crate::polling::buffer::Jobs;
    use crate::polling::trial::testing::{lines, poll};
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
    async fn open_metrics_is_preferred_and_must_be_complete() {
        for (body, is_complete) in [("a 1\n# EOF\n", true), ("a 1\n", false)] {
            let head = "200 X\r\nContent-Type: application/openmetrics-text";
            let (test, requests) = scrape(|_, _| (head.into(), body.into())).await;
            assert!(requests[0].contains("accept: application/openmetrics-text"));
            assert_eq!(test.error.is_none(), is_complete);
        }
    }

    #[tokio::test]
    async fn connection_lasts_until_it_breaks_its_credential_changes_or_memory_is_short() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let requests_by_connection = Mutex::new(Vec::new());
        let serve = async {
            while let Ok((mut stream, _)) = listener.accept().await {
                requests_by_connection.lock().push(0);
                // The fourth request finds the connection broken.
                let mut count = 0;
                while stream.read(&mut [0; 4096]).await.unwrap() > 0 && count < 3 {
                    count += 1;
                    *requests_by_connection.lock().last_mut().unwrap() = count;
                    let response = b"HTTP/1.1 200 X\r\nContent-Length: 0\r\n\r\n";
                    stream.write_all(response).await.unwrap();
                }
            }
        };

        let token = tempfile::NamedTempFile::new().unwrap();
        let target = format!("http://{}/", listener.local_addr().unwrap());
        let definition =
            json!({"kind": "prometheus", "target": target, "bearer_token_file": token.path()});
        let (mut source, env) = crate::polling::trial::testing::source(definition);
        let cluster = peermon_runtime::testing::Cluster::new(0, &[]);
        let env = Env::new(
            env.spec().clone().into(),
            "here",
            Some(cluster.add("")),
            Jobs::default(),
        );
        let mut series = env.reservation(peermon_model::memory::Pool::Series);
        let scrape = async {
            for text in ["a", "a", "a", "a", "b", "b", "full", "full"] {
                std::fs::write(&token, text).unwrap();
                series.set(if text == "full" { series.limit() } else { 0 });
                source.run(&env).await.unwrap();
            }
        };
        tokio::select! {
            () = scrape => assert_eq!(*requests_by_connection.lock(), [3, 1, 2, 1, 1]),
            () = serve => panic!("the server stopped"),
        }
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
