//! Tests of server startup and shutdown.
use crate::backend::backend;
use crate::harness::{Endpoint, TIMEOUT, TempDir, setup, wait_until};
use peermon_http::{Config, ListenerState, Server, StartError};
use peermon_testbed::fake::FakeService;
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;

fn start(tcp: &[&str], unix: Option<&Path>, token: Option<&str>) -> Result<Server, StartError> {
    let tcp = tcp.iter().map(|a| a.parse().unwrap()).collect();
    Server::start(
        Config {
            tcp,
            unix: unix.map(Into::into),
            token: token.map(Into::into),
            ..Config::default()
        },
        backend(FakeService::echoing()),
    )
}

#[test]
fn non_loopback_addresses_require_a_token() {
    let server = start(&["0.0.0.0:0", "127.0.0.1:0"], None, None).unwrap();
    for (url, status) in server.urls().iter().zip([401, 200]) {
        let port: u16 = url.rsplit(':').next().unwrap().parse().unwrap();
        let endpoint = Endpoint::Tcp(([127, 0, 0, 1], port).into());
        assert_eq!(endpoint.get("/metrics").status, status, "{url}");
    }
}

#[test]
fn short_or_malformed_token_is_refused() {
    for bad in ["", "guessable", "more than two words", "éééééééééééééééé"] {
        assert!(
            matches!(start(&[], None, Some(bad)), Err(StartError::InvalidToken)),
            "{bad:?}"
        );
    }
}

#[test]
fn address_that_cannot_be_bound_is_reported_and_the_others_are_served() {
    // This address is reserved for documentation, so no host has it.
    let address = "192.0.2.1:19811".to_string();
    let dir = TempDir::new();
    let socket = dir.0.join("s");
    let server = start(&["127.0.0.1:0", &address], Some(&socket), None).unwrap();
    let state = server.listeners().borrow()[1].clone();
    assert!(
        matches!(&state, ListenerState::Waiting(e) if e.contains(&address) && e.contains("--http")),
        "{state:?}"
    );
    assert_eq!(Endpoint::Unix(socket).get("/healthz").status, 200);
}

#[test]
fn socket_file_is_exclusive_and_removed_on_stop() {
    let dir = TempDir::new();
    let path = dir.0.join("new/deep/s");
    let server = start(&[], Some(&path), None).unwrap();
    assert_eq!(server.urls(), [path.display().to_string()]);
    assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o666);
    let e = start(&[], Some(&path), None).err().unwrap();
    assert!(matches!(e, StartError::SocketInUse { .. }), "{e}");
    assert!(
        e.to_string().contains("another daemon is running on")
            && e.to_string().contains("--socket"),
        "{e}"
    );
    assert_eq!(
        Endpoint::Unix(path.clone()).get("/healthz").status,
        200,
        "the first server should be unaffected"
    );
    server.stop();
    assert!(!path.exists());

    // A stale socket from a killed daemon is replaced.
    drop(UnixListener::bind(&path).unwrap());
    assert!(path.exists());
    let server = start(&[], Some(&path), None).unwrap();
    assert_eq!(Endpoint::Unix(path.clone()).get("/healthz").status, 200);

    // A socket that another process has replaced is not removed.
    std::fs::remove_file(&path).unwrap();
    let other = UnixListener::bind(&path).unwrap();
    server.stop();
    assert!(path.exists());
    drop(other);
}

#[test]
fn socket_errors_name_the_path() {
    let dir = TempDir::new();
    let file = dir.0.join("file");
    std::fs::write(&file, "x").unwrap();
    let long = dir.0.join("x".repeat(200));
    for (path, expected) in [
        (file.clone(), "exists and is not a socket"),
        (dir.0.clone(), "exists and is not a socket"),
        (file.join("s"), "cannot create the directory for"),
        (long, "cannot listen on"),
    ] {
        let e = start(&[], Some(&path), None).err().unwrap().to_string();
        assert!(
            e.contains(expected)
                && e.contains(&path.display().to_string())
                && e.contains("--socket"),
            "{e}"
        );
    }
    assert_eq!(std::fs::read(&file).unwrap(), b"x");
}

#[test]
fn stop_closes_idle_connections_and_streams() {
    let mut env = setup();
    let mut idle = env.tcp.connect();
    let mut events = env.tcp.connect();
    events
        .write_all(b"GET /api/v1/events HTTP/1.1\r\nHost: localhost\r\n\r\n")
        .unwrap();
    wait_until("the subscription starts", || env.fake.subscribers() == 1);

    env.server.take().unwrap().stop();
    let mut rest = Vec::new();
    idle.read_to_end(&mut rest).unwrap();
    assert!(rest.is_empty());
    events.read_to_end(&mut rest).unwrap();
    assert!(
        rest.ends_with(b"0\r\n\r\n"),
        "missing final chunk: {:?}",
        String::from_utf8_lossy(&rest)
    );
    let Endpoint::Unix(path) = &env.unix else {
        unreachable!("expected a Unix endpoint")
    };
    assert!(UnixStream::connect(path).is_err() && !path.exists());
    assert!(env.dir.0.exists());
}

#[test]
fn stop_does_not_wait_for_a_hung_call() {
    let mut env = setup();
    env.fake.hold(true);
    let mut held = env.unix.connect();
    held.write_all(b"GET /api/v1/nodes/held HTTP/1.1\r\nHost: localhost\r\n\r\n")
        .unwrap();
    wait_until("the request was read", || {
        env.server().counters().get("requests") == Some(&1)
    });

    let (done, wait) = std::sync::mpsc::channel();
    let server = env.server.take().unwrap();
    std::thread::spawn(move || {
        server.stop();
        done.send(()).unwrap();
    });
    wait.recv_timeout(TIMEOUT).expect("stop returns");
    env.fake.hold(false);
}
