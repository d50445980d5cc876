use super::interfaces::Interface;
use socket2::{Domain, InterfaceIndexOrAddress, Protocol, SockAddr, Socket, Type};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4, UdpSocket};

/// Keeps announcements within the LAN.
const TTL: u32 = 1;

/// The socket that receives discovery announcements.
///
/// Announcements are sent from the gossip socket, so that peers can reply to their source address.
#[derive(Debug)]
pub(super) struct Multicast {
    pub(super) socket: UdpSocket,
    group: SocketAddrV4,
    /// Addresses of the interfaces that joined the group.
    interfaces: Vec<Ipv4Addr>,
}

impl Multicast {
    /// Joins the group on every IPv4 interface that is up. Fails only if none can join.
    pub(super) fn open(group: SocketAddrV4, interfaces: &[Interface]) -> io::Result<Self> {
        let socket = Socket::new(Domain::IPV4, Type::DGRAM, Some(Protocol::UDP))?;
        // Allow several daemons on one host to share the port.
        socket.set_reuse_address(true)?;
        socket.set_nonblocking(true)?;
        // Binding to the group address filters out unicast traffic and other groups.
        socket.bind(&SockAddr::from(group))?;

        let mut joined = Vec::new();
        let mut last_error = io::Error::other("no interface has an IPv4 address");
        for ip in interfaces
            .iter()
            .filter(|i| i.up)
            .filter_map(|i| match i.ip {
                IpAddr::V4(ip) => Some(ip),
                IpAddr::V6(_) => None,
            })
        {
            match socket.join_multicast_v4_n(group.ip(), &InterfaceIndexOrAddress::Address(ip)) {
                Ok(()) => joined.push(ip),
                // This interface already joined through another address.
                Err(e) if e.raw_os_error() == Some(rustix::io::Errno::ADDRINUSE.raw_os_error()) => {
                }
                Err(e) => last_error = e,
            }
        }

        if joined.is_empty() {
            return Err(last_error);
        }
        Ok(Multicast {
            socket: socket.into(),
            group,
            interfaces: joined,
        })
    }

    /// Sends an announcement on every interface. Returns `true` if at least one send succeeded.
    pub(super) fn send(&self, gossip: &UdpSocket, payload: &[u8]) -> bool {
        let options = socket2::SockRef::from(gossip);
        let mut sent = false;
        for ip in &self.interfaces {
            let configured = options
                .set_multicast_if_v4(ip)
                .and_then(|()| options.set_multicast_ttl_v4(TTL));
            sent |= configured
                .and_then(|()| gossip.send_to(payload, self.group))
                .is_ok();
        }
        sent
    }
}
