//! A test server and a minimal HTTP client that can send arbitrary bytes.

use crate::backend::backend;
use peermon_http::limits::Timeouts;
use peermon_http::{Config, Server};
use peermon_testbed::fake::FakeService;
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// Upper bound on any wait. Only a failing test reaches it.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Debug)]
pub(crate) enum Endpoint {
    Unix(PathBuf),
    Tcp(SocketAddr),
}

pub(crate) trait Stream: Read + Write + Send {
    fn shutdown_write(&self);
}
impl Stream for TcpStream {
    fn shutdown_write(&self) {
        // This fails harmlessly if the server has already closed the connection.
        let _result = self.shutdown(Shutdown::Write);
    }
}
impl Stream for UnixStream {
    fn shutdown_write(&self) {
        // This fails harmlessly if the server has already closed the connection.
        let _result = self.shutdown(Shutdown::Write);
    }
}

impl Endpoint {
    pub(crate) fn connect(&self) -> Box<dyn Stream> {
        match self {
            Endpoint::Unix(path) => {
                let stream = UnixStream::connect(path).unwrap();
                stream.set_read_timeout(Some(TIMEOUT)).unwrap();
                stream.set_write_timeout(Some(TIMEOUT)).unwrap();
                Box::new(stream)
            }
            Endpoint::Tcp(address) => {
                let stream = TcpStream::connect(address).unwrap();
                stream.set_read_timeout(Some(TIMEOUT)).unwrap();
                stream.set_write_timeout(Some(TIMEOUT)).unwrap();
                Box::new(stream)
            }
        }
    }

    /// Sends `bytes` and reads until the server closes the connection.
    pub(crate) fn send_raw(&self, bytes: &[u8]) -> Vec<u8> {
        let mut stream = self.connect();
        // The server may close the connection before reading the entire request.
        let _sent = stream.write_all(bytes);
        let mut response = Vec::new();
        let _read = stream.read_to_end(&mut response);
        response
    }

    pub(crate) fn request(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> Response {
        let mut head = format!("{method} {path} HTTP/1.1\r\nConnection: close\r\n");
        if !headers.iter().any(|(n, _)| n.eq_ignore_ascii_case("host")) {
            head += "Host: localhost\r\n";
        }
        for (n, v) in headers {
            head += &format!("{n}: {v}\r\n");
        }
        if method == "POST" {
            head += &format!("Content-Length: {}\r\n", body.len());
        }
        Response::parse(&self.send_raw(format!("{head}\r\n{body}").as_bytes()))
    }

    pub(crate) fn get(&self, path: &str) -> Response {
        self.request("GET", path, &[], "")
    }
}

#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) status: u16,
    pub(crate) headers: Vec<(String, String)>,
    pub(crate) body: String,
}

impl Response {
    pub(crate) fn parse(bytes: &[u8]) -> Response {
        let text = String::from_utf8(bytes.to_vec()).unwrap();
        let (head, body) = text
            .split_once("\r\n\r\n")
            .unwrap_or_else(|| panic!("incomplete response: {text:?}"));
        let mut lines = head.split("\r\n");
        let status = lines
            .next()
            .unwrap()
            .split(' ')
            .nth(1)
            .unwrap()
            .parse()
            .unwrap();
        let headers: Vec<_> = lines
            .map(|l| l.split_once(": ").unwrap())
            .map(|(n, v)| (n.to_lowercase(), v.to_string()))
            .collect();
        Response {
            status,
            headers,
            body: body.to_string(),
        }
    }

    pub(crate) fn header(&self, name: &str) -> &str {
        self.headers
            .iter()
            .find(|(n, _)| n == name)
            .map_or("", |(_, v)| v)
    }

    pub(crate) fn json(&self) -> serde_json::Value {
        serde_json::from_str(&self.body).unwrap_or_else(|e| panic!("{e}: {self:?}"))
    }

    /// Asserts that this is a JSON error with the given status and code, and returns its message.
    pub(crate) fn expect_error(&self, status: u16, code: &str) -> String {
        assert_eq!(self.status, status, "{self:?}");
        assert_eq!(self.header("content-type"), "application/json", "{self:?}");
        let json = self.json();
        assert_eq!(json["error"]["code"], code, "{self:?}");
        let message = json["error"]["message"].as_str().unwrap();
        assert!(
            message.len() > 5 && !message.contains('\n'),
            "expected a one-line message: {message}"
        );
        message.to_string()
    }
}

pub(crate) struct TestEnv {
    pub(crate) server: Option<Server>,
    pub(crate) unix: Endpoint,
    pub(crate) tcp: Endpoint,
    pub(crate) fake: Arc<FakeService>,
    pub(crate) dir: TempDir,
}

pub(crate) fn setup() -> TestEnv {
    setup_with(FakeService::echoing(), None, Timeouts::default())
}

pub(crate) fn setup_with(
    fake: Arc<FakeService>,
    token: Option<&str>,
    timeouts: Timeouts,
) -> TestEnv {
    let dir = TempDir::new();
    let path = dir.0.join("s");
    let tcp = vec![([127, 0, 0, 1], 0).into()];
    let config = Config {
        tcp,
        unix: Some(path.clone()),
        token: token.map(Into::into),
        timeouts,
        ..Config::default()
    };
    let server = Server::start(config, backend(fake.clone())).unwrap();
    let address = server.urls()[0]
        .strip_prefix("http://")
        .unwrap()
        .parse()
        .unwrap();
    TestEnv {
        server: Some(server),
        unix: Endpoint::Unix(path),
        tcp: Endpoint::Tcp(address),
        fake,
        dir,
    }
}

impl TestEnv {
    pub(crate) fn endpoints(&self) -> [&Endpoint; 2] {
        [&self.unix, &self.tcp]
    }

    pub(crate) fn server(&self) -> &Server {
        self.server.as_ref().unwrap()
    }
}

/// A temporary directory that is removed on drop.
pub(crate) struct TempDir(pub(crate) PathBuf);

impl TempDir {
    pub(crate) fn new() -> TempDir {
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        let name = format!(
            "peermon-http-{}-{}",
            std::process::id(),
            NEXT.fetch_add(1, Ordering::Relaxed)
        );
        let dir = std::env::temp_dir().join(name);
        std::fs::create_dir_all(&dir).unwrap();
        TempDir(dir)
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        let _result = std::fs::remove_dir_all(&self.0);
    }
}

/// Polls until `condition` is true. Panics after [`TIMEOUT`].
pub(crate) fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(
            start.elapsed() < TIMEOUT,
            "timed out waiting until {description}"
        );
        std::thread::sleep(Duration::from_millis(2));
    }
}
