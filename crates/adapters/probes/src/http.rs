//! HTTP probe of a peer. Like CoDeeN's test, it identifies the stage at which a request fails.

use dns_lookup::{AddrInfoHints, LookupErrorKind, SockType, getaddrinfo};
use peermon_model::PeerFault;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

/// Timeout for each connect, write and read.
const TIMEOUT: Duration = Duration::from_secs(3);
/// This path needs no token, so the peer does not count the probe as a failed login.
const PATH: &str = "/healthz";
/// Any HTTP response, even an error status, shows that the peer is serving.
const RESPONSE_PREFIX: &[u8] = b"HTTP/1.";

/// Requests `/healthz` from a peer and returns the response time.
///
/// Uses the first of `addresses` that accepts a connection, then checks that DNS responds for
/// `name`. Blocks for up to 3 s per network operation, plus the lookup.
///
/// # Errors
///
/// Returns the stage that failed: creating a socket, connecting, exchanging data or resolving.
pub fn probe_http(name: &str, addresses: &[SocketAddr]) -> Result<Duration, PeerFault> {
    let mut started = Instant::now();
    let mut connected = Err(PeerFault::Connect);
    for address in addresses {
        started = Instant::now();
        connected = TcpStream::connect_timeout(address, TIMEOUT)
            .map(|s| (s, address))
            .map_err(|e| match rustix::io::Errno::from_io_error(&e) {
                Some(
                    rustix::io::Errno::MFILE | rustix::io::Errno::NFILE | rustix::io::Errno::NOBUFS,
                ) => PeerFault::Socket,
                _ => PeerFault::Connect,
            });
        if !matches!(connected, Err(PeerFault::Connect)) {
            break;
        }
    }

    let (mut stream, address) = connected?;
    let data_fault = |_| PeerFault::Data;
    stream.set_read_timeout(Some(TIMEOUT)).map_err(data_fault)?;
    stream
        .set_write_timeout(Some(TIMEOUT))
        .map_err(data_fault)?;

    // A random query string defeats any cache on the path.
    let nonce = crate::resolver::random_id();
    let request = format!(
        "GET {PATH}?{nonce} HTTP/1.1\r\nHost: {address}\r\nCache-Control: no-store\r\nConnection: \
         close\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).map_err(data_fault)?;

    let mut prefix = [0; RESPONSE_PREFIX.len()];
    stream.read_exact(&mut prefix).map_err(data_fault)?;
    if prefix != RESPONSE_PREFIX {
        return Err(PeerFault::Data);
    }
    let elapsed = started.elapsed();

    // Resolve last because it can be slowest. Node names need not exist in DNS, so only a temporary
    // resolver failure counts as a fault.
    let hints = AddrInfoHints {
        socktype: SockType::Stream.into(),
        ..AddrInfoHints::default()
    };
    match getaddrinfo(Some(name), None, Some(hints)) {
        Err(e) if matches!(e.kind(), LookupErrorKind::Again) => Err(PeerFault::Resolve),
        _ => Ok(elapsed),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    /// Probes a server that sends `response`, or a closed port if that is `None`.
    fn check(response: Option<&'static [u8]>, expected: Result<(), PeerFault>) {
        let closed_port = TcpListener::bind("127.0.0.1:0")
            .and_then(|l| l.local_addr())
            .expect("free port");
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("an address");
        let server = response.map(|response| {
            std::thread::spawn(move || {
                let (mut stream, _) = listener.accept().expect("a connection");
                let mut request = [0; 13];
                stream.read_exact(&mut request).expect("a request");
                assert_eq!(&request, b"GET /healthz?");
                stream.write_all(response).expect("write response");
            })
        });

        assert_eq!(
            probe_http("localhost", &[closed_port, address]).map(drop),
            expected,
            "{response:?}"
        );
        server
            .into_iter()
            .for_each(|s| s.join().expect("server thread succeeds"));
    }

    #[test]
    fn failing_stage_is_reported() {
        check(Some(b"HTTP/1.1 401 Unauthorized\r\n\r\n"), Ok(()));
        check(Some(b""), Err(PeerFault::Data));
        check(Some(b"SSH-2.0-x\r\n"), Err(PeerFault::Data));
        check(None, Err(PeerFault::Connect));
    }
}
