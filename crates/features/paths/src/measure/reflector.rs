//! A stateful STAMP reflector.

use super::sys;
use peermon_diagnosis::stamp;
use peermon_host::adjtimex;
use std::collections::HashMap;
use std::io;
use std::net::{Shutdown, SocketAddr, UdpSocket};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;

/// Senders whose packets are counted at once.
const SESSIONS_MAX: usize = 4096;
/// A sender that is silent for this long starts again from zero.
const SESSION_TIMEOUT: Duration = Duration::from_secs(30);

/// Answers STAMP requests on a thread until dropped. No reply is larger than its request.
#[derive(Debug)]
pub(crate) struct Reflector {
    socket: UdpSocket,
    port: u16,
    stop: CancellationToken,
    thread: Option<JoinHandle<()>>,
}

impl Reflector {
    /// Starts a reflector. `on_overflow` is called for each request from a sender over the limit.
    ///
    /// # Errors
    ///
    /// Fails if the address cannot be bound or the thread cannot be started.
    pub(crate) fn start(
        address: SocketAddr,
        on_overflow: impl Fn() + Send + 'static,
    ) -> io::Result<Reflector> {
        Reflector::filtered(sys::bind_udp(address)?, |_, _| true, on_overflow)
    }

    /// Starts a reflector on `socket` that answers only what `admits` accepts, given the source
    /// and the start of a datagram.
    ///
    /// # Errors
    ///
    /// Fails if the thread cannot be started.
    pub(crate) fn filtered(
        socket: UdpSocket,
        admits: impl Fn(SocketAddr, &[u8]) -> bool + Send + 'static,
        on_overflow: impl Fn() + Send + 'static,
    ) -> io::Result<Reflector> {
        let port = socket.local_addr()?.port();
        let stop = CancellationToken::new();
        let receiver = socket.try_clone()?;
        let stopped = stop.clone();
        let thread = std::thread::Builder::new()
            .name("path-reflector".into())
            .spawn(move || serve(&receiver, &stopped, &admits, &on_overflow))?;
        Ok(Reflector {
            socket,
            port,
            stop,
            thread: Some(thread),
        })
    }

    /// Returns the UDP port.
    pub(crate) fn port(&self) -> u16 {
        self.port
    }
}

impl Drop for Reflector {
    fn drop(&mut self) {
        self.stop.cancel();
        // This wakes the thread, although it reports that the socket is not connected.
        socket2::SockRef::from(&self.socket)
            .shutdown(Shutdown::Both)
            .ok();
        if let Some(thread) = self.thread.take() {
            thread.join().ok();
        }
    }
}

fn serve(
    socket: &UdpSocket,
    stop: &CancellationToken,
    admits: &dyn Fn(SocketAddr, &[u8]) -> bool,
    on_overflow: &dyn Fn(),
) {
    let mut sessions: HashMap<(SocketAddr, [u8; 2]), (u32, Instant)> = HashMap::new();
    let mut refreshed = Instant::now();
    let mut clock_error = adjtimex::max_error_seconds();

    while !stop.is_cancelled() {
        let Some(request) = sys::receive(socket, SESSION_TIMEOUT) else {
            continue;
        };
        let source = request
            .source
            .filter(|source| admits(*source, request.data()));
        let Some(key) = source.zip(sys::field(request.data(), 14)) else {
            continue;
        };

        let now = Instant::now();
        if now - refreshed > Duration::from_secs(1) {
            sessions.retain(|_, (_, seen)| now - *seen < SESSION_TIMEOUT);
            refreshed = now;
            clock_error = adjtimex::max_error_seconds();
        }
        if sessions.len() >= SESSIONS_MAX && !sessions.contains_key(&key) {
            on_overflow();
            continue;
        }

        let count = sessions.get(&key).map_or(0, |session| session.0);
        let header = stamp::request(count, sys::now(), clock_error);
        if let Some(reply) = stamp::reflect(request.data(), request.arrival, request.ttl, header) {
            sessions.insert(key, (count.wrapping_add(1), now));
            socket.send_to(&reply, key.0).ok();
        }
    }
}
