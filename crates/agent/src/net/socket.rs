use super::DATAGRAM_BYTES_MAX;
use super::interfaces::Interface;
use super::multicast::Multicast;
use peermon_platform::Machine;
use rustix::fd::{AsFd, BorrowedFd};
use rustix::io::Errno;
use rustix::net::sockopt::{self, Ipv4PathMtuDiscovery, Ipv6PathMtuDiscovery};
use socket2::{Domain, Protocol, SockAddr, Socket, Type};
use std::collections::HashMap;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, UdpSocket};
use std::sync::Arc;

/// Requested `SO_RCVBUF`; the kernel may grant less.
///
/// This holds a wave from 2,200 nodes (about 30 kB) while the loop is descheduled, even though the
/// kernel charges up to 2 kB per small packet.
const RECEIVE_BUFFER_BYTES: usize = 1 << 20;
/// Maximum number of oversized datagrams or interruptions per `receive` call, so that a flood
/// cannot stall the loop.
const SKIPPED_MAX: usize = 32;
/// Attempts to find an ephemeral port that is free for both UDP and TCP. Most ports are.
const PORT_ATTEMPTS_MAX: usize = 16;
/// Consecutive errors after which a socket is reopened.
const ERRORS_MAX: u32 = 16;
/// Capacity of the route cache, which exceeds the number of peers that a node normally contacts.
const ROUTES_MAX: usize = 4096;

/// An error opening the gossip sockets.
#[derive(Debug, thiserror::Error)]
pub enum SocketError {
    /// An address cannot be bound.
    #[error("cannot listen on UDP {address}: {source}{}", hint(*address, source))]
    Bind {
        /// The requested address.
        address: SocketAddr,
        /// The underlying error.
        source: io::Error,
    },
    /// The host supports none of the configured address families.
    #[error(
        "no address in gossip.listen is usable on this host; set one with --listen ADDRESS:PORT"
    )]
    NoUsableAddress,
}

fn hint(address: SocketAddr, e: &io::Error) -> String {
    match e.kind() {
        ErrorKind::AddrInUse => format!(
            "; stop the program using port {} (possibly another peermon) or choose another port \
             with --listen ADDRESS:PORT",
            address.port()
        ),
        ErrorKind::AddrNotAvailable => {
            "; this host has no such address, so use one of its addresses or 0.0.0.0".to_string()
        }
        ErrorKind::PermissionDenied => {
            "; ports below 1024 require privileges, so choose a higher port".to_string()
        }
        _ => String::new(),
    }
}

/// Opens a gossip socket. For port 0, prefers a port that is also free for peer connections.
fn open_with_free_tcp_port(address: SocketAddr) -> io::Result<(UdpSocket, SocketAddr)> {
    for _ in 1..PORT_ATTEMPTS_MAX {
        let (socket, local) = open(address)?;
        if address.port() != 0 || std::net::TcpListener::bind(local).is_ok() {
            return Ok((socket, local));
        }
    }
    open(address)
}

/// A bound UDP socket for gossip.
#[derive(Debug)]
struct GossipSocket {
    socket: UdpSocket,
    local: SocketAddr,
    /// Consecutive errors.
    errors: u32,
}

/// The result of sending a datagram.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SendOutcome {
    Sent,
    /// The kernel is out of buffer space.
    NoBuffers,
    /// The datagram exceeds the path MTU.
    TooBig,
    /// There is no route, or no socket of the destination's address family.
    Unreachable,
}

/// The gossip and discovery sockets.
#[derive(Debug, Default)]
pub(crate) struct Sockets {
    list: Vec<GossipSocket>,
    /// Takes the place of all sockets on a simulated machine, which has this one address.
    simulated: Option<(Arc<dyn Machine>, SocketAddr)>,
    multicast: Option<Multicast>,
    /// Index of the socket to use for each peer. Only used if an address family has several
    /// sockets.
    routes: HashMap<SocketAddr, usize>,
    /// Number of times a socket was reopened.
    pub(crate) reopened: u64,
    /// Number of oversized datagrams dropped.
    pub(crate) oversized: u64,
    /// Number of receive errors other than `WouldBlock`.
    pub(crate) receive_errors: u64,
}

impl Sockets {
    /// Binds a socket to each address, skipping wildcards of unsupported address families.
    pub(crate) fn open(listen: &[SocketAddr]) -> Result<Self, SocketError> {
        let simulated = peermon_platform::simulated().zip(listen.first().copied());
        if simulated.is_some() {
            return Ok(Sockets {
                simulated,
                ..Sockets::default()
            });
        }

        let mut list = Vec::new();
        for address in listen {
            match open_with_free_tcp_port(*address) {
                Ok((socket, local)) => list.push(GossipSocket {
                    socket,
                    local,
                    errors: 0,
                }),
                Err(e) if address.ip().is_unspecified() && is_unsupported_family(&e) => {
                    tracing::warn!(%address, error = %e, "address family not supported; skipping");
                }
                Err(source) => {
                    return Err(SocketError::Bind {
                        address: *address,
                        source,
                    });
                }
            }
        }

        if list.is_empty() {
            return Err(SocketError::NoUsableAddress);
        }
        Ok(Sockets {
            list,
            ..Sockets::default()
        })
    }

    /// Returns the local addresses of the gossip sockets.
    pub(crate) fn bound(&self) -> Vec<SocketAddr> {
        let simulated = self.simulated.iter().map(|(_, address)| *address);
        self.list.iter().map(|g| g.local).chain(simulated).collect()
    }

    /// Returns whether there are IPv4 and IPv6 sockets, in that order.
    pub(crate) fn families(&self) -> (bool, bool) {
        let bound = self.bound();
        (
            bound.iter().any(SocketAddr::is_ipv4),
            bound.iter().any(SocketAddr::is_ipv6),
        )
    }

    /// Opens the discovery socket on `interfaces`. The previous one is closed even on failure.
    pub(crate) fn open_discovery(
        &mut self,
        group: SocketAddrV4,
        interfaces: &[Interface],
    ) -> io::Result<()> {
        self.multicast = None;
        let v4 = self
            .list
            .iter()
            .find(|g| g.local.is_ipv4())
            .ok_or_else(|| io::Error::other("no IPv4 socket"))?;
        let bound = v4.local.ip();

        // A socket bound to one address can only use that interface. A wildcard socket uses
        // loopback only as a last resort.
        let accepts = |i: &&Interface| {
            if bound.is_unspecified() {
                !i.ip.is_loopback()
            } else {
                i.ip == bound
            }
        };
        let mut usable: Vec<Interface> = interfaces.iter().filter(accepts).cloned().collect();
        if usable.iter().all(|i| i.ip.is_ipv6()) {
            usable = interfaces
                .iter()
                .filter(|i| i.ip.is_loopback())
                .cloned()
                .collect();
        }

        self.multicast = Some(Multicast::open(group, &usable)?);
        Ok(())
    }

    /// Returns whether the discovery socket is open.
    pub(crate) fn has_discovery(&self) -> bool {
        self.multicast.is_some()
    }

    /// Returns the descriptors to poll, in the index order of [`Sockets::receive`].
    pub(crate) fn fds(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.list
            .iter()
            .map(|g| g.socket.as_fd())
            .chain(self.multicast.iter().map(|m| m.socket.as_fd()))
    }

    /// Receives a datagram without blocking and returns its length and source.
    ///
    /// Also returns `None` after [`SKIPPED_MAX`] oversized datagrams, when more may be queued.
    pub(crate) fn receive(
        &mut self,
        index: usize,
        buffer: &mut [u8; DATAGRAM_BYTES_MAX],
    ) -> Option<(usize, SocketAddr)> {
        if let Some((machine, _)) = &self.simulated {
            return machine.receive_datagram(buffer);
        }
        for _ in 0..SKIPPED_MAX {
            let socket = match self.list.get(index) {
                Some(g) => &g.socket,
                None => &self.multicast.as_ref()?.socket,
            };
            match socket.recv_from(buffer) {
                Ok((DATAGRAM_BYTES_MAX, _)) => self.oversized += 1,
                Ok(received) => {
                    self.record_success(index);
                    if self.count_in_family(received.1) > 1 && index < self.list.len() {
                        // Reply from the same socket, as stateful firewalls require.
                        self.cache_route(received.1, index);
                    }
                    return Some(received);
                }
                Err(e) if e.kind() == ErrorKind::WouldBlock => return None,
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(e) => {
                    self.receive_errors += 1;
                    self.record_error(index, &e);
                    return None;
                }
            }
        }
        None
    }

    /// Sends a datagram to a peer without blocking.
    pub(crate) fn send(&mut self, to: SocketAddr, payload: &[u8]) -> SendOutcome {
        if let Some((machine, _)) = &self.simulated {
            machine.send_datagram(to, payload);
            return SendOutcome::Sent;
        }
        let Some(index) = self.route(to) else {
            return SendOutcome::Unreachable;
        };
        loop {
            let Err(e) = self.list[index].socket.send_to(payload, to) else {
                self.record_success(index);
                return SendOutcome::Sent;
            };

            let outcome = match Errno::from_io_error(&e) {
                Some(Errno::INTR) => continue,
                Some(Errno::AGAIN | Errno::NOBUFS | Errno::NOMEM) => SendOutcome::NoBuffers,
                Some(Errno::MSGSIZE) => SendOutcome::TooBig,
                // These errors concern the destination or route, not the socket.
                Some(
                    Errno::NETUNREACH
                    | Errno::HOSTUNREACH
                    | Errno::NETDOWN
                    | Errno::HOSTDOWN
                    | Errno::CONNREFUSED
                    | Errno::ACCESS
                    | Errno::PERM
                    | Errno::ADDRNOTAVAIL
                    | Errno::INVAL,
                ) => SendOutcome::Unreachable,
                _ => {
                    self.record_error(index, &e);
                    SendOutcome::Unreachable
                }
            };
            if outcome == SendOutcome::Unreachable {
                // Select a socket again next time, as another may work.
                self.routes.remove(&to);
            }
            return outcome;
        }
    }

    /// Returns the number of sockets in the address family of `to`.
    fn count_in_family(&self, to: SocketAddr) -> usize {
        self.list
            .iter()
            .filter(|g| g.local.is_ipv4() == to.is_ipv4())
            .count()
    }

    /// Selects the socket for a peer: the one that last received from it, or else the one with the
    /// kernel's preferred source address.
    fn route(&mut self, to: SocketAddr) -> Option<usize> {
        let find = |accepts: &dyn Fn(IpAddr) -> bool| {
            self.list
                .iter()
                .position(|g| g.local.is_ipv4() == to.is_ipv4() && accepts(g.local.ip()))
        };
        if self.count_in_family(to) <= 1 {
            return find(&|_| true);
        }
        if let Some(index) = self.routes.get(&to) {
            return Some(*index);
        }

        let source = source_address(to);
        let index = find(&|ip| Some(ip) == source)
            .or_else(|| find(&|ip| ip.is_unspecified()))
            // Packets from a loopback address cannot leave the host.
            .or_else(|| find(&|ip| ip.is_loopback() == to.ip().is_loopback()))?;
        self.cache_route(to, index);
        Some(index)
    }

    fn cache_route(&mut self, peer: SocketAddr, index: usize) {
        if self.routes.len() >= ROUTES_MAX {
            self.routes.clear();
        }
        self.routes.insert(peer, index);
    }

    /// Clears the route cache after an interface change.
    pub(crate) fn clear_routes(&mut self) {
        self.routes.clear();
    }

    /// Sends an announcement to the discovery group.
    pub(crate) fn announce(&self, payload: &[u8]) -> SendOutcome {
        let socket = self.list.iter().find(|g| g.local.is_ipv4());
        match (&self.multicast, socket) {
            (Some(m), Some(g)) if m.send(&g.socket, payload) => SendOutcome::Sent,
            _ => SendOutcome::Unreachable,
        }
    }

    fn record_success(&mut self, index: usize) {
        if let Some(g) = self.list.get_mut(index) {
            g.errors = 0;
        }
    }

    /// Counts an error and reopens the socket on the same port after every [`ERRORS_MAX`]
    /// consecutive errors.
    fn record_error(&mut self, index: usize, error: &io::Error) {
        let Some(g) = self.list.get_mut(index) else {
            // Discovery is optional. The next address check reopens its socket.
            self.multicast = None;
            return;
        };

        g.errors += 1;
        if !g.errors.is_multiple_of(ERRORS_MAX) {
            return;
        }

        tracing::warn!(address = %g.local, %error, "reopening socket after repeated errors");
        // Close the old socket first to free the port.
        if let Ok((placeholder, _)) = open(SocketAddr::from((Ipv4Addr::LOCALHOST, 0))) {
            g.socket = placeholder;
        }
        match open(g.local) {
            Ok((socket, _)) => {
                g.socket = socket;
                self.reopened += 1;
            }
            Err(e) => {
                tracing::warn!(address = %g.local, error = %e, "cannot reopen socket; will retry");
            }
        }
    }
}

fn open(address: SocketAddr) -> io::Result<(UdpSocket, SocketAddr)> {
    let domain = if address.is_ipv4() {
        Domain::IPV4
    } else {
        Domain::IPV6
    };
    let socket = Socket::new(domain, Type::DGRAM, Some(Protocol::UDP))?;
    socket.set_nonblocking(true)?;

    // Disable fragmentation. The node sends smaller datagrams after `EMSGSIZE`.
    if address.is_ipv4() {
        sockopt::set_ip_mtu_discover(&socket, Ipv4PathMtuDiscovery::DO)?;
    } else {
        socket.set_only_v6(true)?;
        sockopt::set_ipv6_mtu_discover(&socket, Ipv6PathMtuDiscovery::DO)?;
    }

    // A larger buffer is optional.
    if let Err(e) = socket.set_recv_buffer_size(RECEIVE_BUFFER_BYTES) {
        tracing::debug!(error = %e, "cannot enlarge the receive buffer");
    }

    socket.bind(&SockAddr::from(address))?;
    let socket = UdpSocket::from(socket);
    let local = socket.local_addr()?;
    Ok((socket, local))
}

/// Returns the source address that the kernel would use for `to`, without sending anything.
pub(crate) fn source_address(to: SocketAddr) -> Option<IpAddr> {
    let any = if to.is_ipv4() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED)
    } else {
        IpAddr::V6(Ipv6Addr::UNSPECIFIED)
    };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(to).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

fn is_unsupported_family(e: &io::Error) -> bool {
    matches!(
        Errno::from_io_error(e),
        Some(Errno::AFNOSUPPORT | Errno::ADDRNOTAVAIL | Errno::PROTONOSUPPORT)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn loopback() -> Sockets {
        Sockets::open(&["127.0.0.1:0".parse().expect("valid address")]).expect("bind socket")
    }

    fn wait_readable(s: &Sockets) {
        use rustix::event::{PollFd, PollFlags, Timespec, poll};
        let mut fds: Vec<_> = s
            .fds()
            .map(|f| PollFd::from_borrowed_fd(f, PollFlags::IN))
            .collect();
        assert!(
            poll(
                &mut fds,
                Some(&Timespec {
                    tv_sec: 10,
                    tv_nsec: 0
                })
            )
            .expect("poll")
                > 0,
            "timed out waiting for a datagram"
        );
    }

    #[test]
    fn oversized_datagrams_are_skipped_and_counted() {
        let mut a = loopback();
        let mut b = loopback();
        let mut buffer = [0; DATAGRAM_BYTES_MAX];
        assert_eq!(b.receive(0, &mut buffer), None);
        assert_eq!(a.send(b.bound()[0], &[1; 5000]), SendOutcome::Sent);
        assert_eq!(a.send(b.bound()[0], b"hello"), SendOutcome::Sent);
        wait_readable(&b);
        assert_eq!(b.receive(0, &mut buffer), Some((5, a.bound()[0])));
        assert_eq!((&buffer[..5], b.oversized), (&b"hello"[..], 1));
    }

    #[test]
    fn receive_returns_during_oversized_flood() {
        let mut a = loopback();
        let mut b = loopback();
        for _ in 0..SKIPPED_MAX + 5 {
            assert_eq!(
                a.send(b.bound()[0], &[1; DATAGRAM_BYTES_MAX]),
                SendOutcome::Sent
            );
        }
        wait_readable(&b);
        assert_eq!(
            (b.receive(0, &mut [0; DATAGRAM_BYTES_MAX]), b.oversized),
            (None, SKIPPED_MAX as u64)
        );
    }

    #[test]
    fn reply_uses_receiving_socket() {
        let list = |l: &[&str]| {
            l.iter()
                .map(|a| a.parse().expect(a))
                .collect::<Vec<SocketAddr>>()
        };
        let mut multihomed =
            Sockets::open(&list(&["127.0.0.2:0", "127.0.0.1:0"])).expect("sockets");
        let mut new_peer = loopback();
        let mut peer = loopback();
        let mut buffer = [0; DATAGRAM_BYTES_MAX];

        // The first contact uses the kernel's preferred source, 127.0.0.1.
        assert_eq!(
            multihomed.send(new_peer.bound()[0], b"first"),
            SendOutcome::Sent
        );
        wait_readable(&new_peer);
        assert_eq!(
            new_peer.receive(0, &mut buffer),
            Some((5, multihomed.bound()[1]))
        );

        assert_eq!(peer.send(multihomed.bound()[0], b"ping"), SendOutcome::Sent);
        wait_readable(&multihomed);
        assert_eq!(
            multihomed.receive(0, &mut buffer),
            Some((4, peer.bound()[0]))
        );
        assert_eq!(
            multihomed.send(peer.bound()[0], b"answer"),
            SendOutcome::Sent
        );
        wait_readable(&peer);
        assert_eq!(
            peer.receive(0, &mut buffer),
            Some((6, multihomed.bound()[0]))
        );
    }

    #[test]
    fn errors_are_classified() {
        let mut a = loopback();
        assert_eq!(
            a.send("[::1]:9".parse().expect("valid address"), b"x"),
            SendOutcome::Unreachable,
            "no IPv6 socket"
        );
        assert_eq!(
            a.send("127.0.0.1:9".parse().expect("valid address"), &[0; 65_508]),
            SendOutcome::TooBig
        );
        assert_eq!(a.announce(b"x"), SendOutcome::Unreachable, "no discovery");

        let in_use = a.bound();
        let e = Sockets::open(&in_use)
            .expect_err("port is in use")
            .to_string();
        assert!(
            e.contains(&in_use[0].to_string()) && e.contains("--listen"),
            "{e}"
        );
        let e = Sockets::open(&["192.0.2.1:0".parse().expect("valid address")])
            .expect_err("address is not local")
            .to_string();
        assert!(e.contains("no such address"), "{e}");
    }

    #[test]
    fn failing_socket_is_reopened_on_same_port() {
        let mut a = loopback();
        let mut b = loopback();
        let address = b.bound()[0];
        for _ in 0..ERRORS_MAX {
            b.record_error(0, &io::Error::other("injected error"));
        }
        assert_eq!((b.reopened, b.bound()[0]), (1, address));

        assert_eq!(a.send(address, b"again"), SendOutcome::Sent);
        wait_readable(&b);
        let mut buffer = [0; DATAGRAM_BYTES_MAX];
        assert_eq!(b.receive(0, &mut buffer), Some((5, a.bound()[0])));
    }
}
