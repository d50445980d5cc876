//! A netlink client that dumps TCP connections. See `sock_diag(7)`, `linux/inet_diag.h` and
//! `linux/tcp.h`.

use peermon_host::netlink::{self, HEADER_BYTES, RECEIVE_BYTES, u32_at, u64_at};
use rustix::io::Errno;
use rustix::net::netlink::SOCK_DIAG;
use rustix::net::{AddressFamily, RecvFlags, recv};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::OwnedFd;

/// Size of `struct inet_diag_req_v2`.
const REQUEST_BYTES: usize = 56;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
/// Range of valid `errno` values.
const ERRNOS: std::ops::Range<u32> = 1..4096;
const IPPROTO_TCP: u8 = 6;
/// `1 << (INET_DIAG_INFO - 1)`, which requests a `struct tcp_info` for each socket.
const EXT_TCP_INFO: u8 = 1 << 1;
const TCPF_ESTABLISHED: u32 = 1 << 1;
const AF_INET: u8 = 2;
/// Size of `struct inet_diag_msg`, which precedes the netlink attributes.
const MESSAGE_BYTES: usize = 72;
const INET_DIAG_INFO: u16 = 2;

/// One established connection.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct Connection {
    /// Socket identifier, unique until reboot.
    pub(super) cookie: u64,
    pub(super) local: IpAddr,
    pub(super) remote: IpAddr,
    pub(super) info: TcpInfo,
}

/// Selected fields of `struct tcp_info`. Fields that an older kernel lacks are zero.
#[derive(Clone, Copy, Default, PartialEq, Debug)]
pub(super) struct TcpInfo {
    pub(super) rtt_micros: u32,
    pub(super) min_rtt_micros: u32,
    /// Retransmitted segments, which are included in `segments`.
    pub(super) retransmits: u32,
    pub(super) segments: u32,
    /// Bytes sent that were acknowledged.
    pub(super) acked: u64,
    pub(super) received: u64,
    /// Latest delivery rate in bytes per second, or `None` if the sender was application-limited.
    pub(super) delivery: Option<u64>,
}

/// A dump in progress, which can be read incrementally over several rounds.
pub(super) struct Dump {
    socket: OwnedFd,
    buffer: Vec<u8>,
}

impl Dump {
    /// Requests all established connections of an address family.
    pub(super) fn start(family: AddressFamily) -> rustix::io::Result<Dump> {
        let socket = netlink::open(Some(SOCK_DIAG))?;
        let mut request = [0; REQUEST_BYTES];
        request[..3].copy_from_slice(&[family.as_raw() as u8, IPPROTO_TCP, EXT_TCP_INFO]);
        request[4..8].copy_from_slice(&TCPF_ESTABLISHED.to_ne_bytes());
        netlink::request(&socket, SOCK_DIAG_BY_FAMILY, true, &request)?;
        Ok(Dump {
            socket,
            buffer: vec![0; RECEIVE_BYTES],
        })
    }

    /// Reads one datagram without blocking. Returns `true` at the end of the dump.
    pub(super) fn read_batch(
        &mut self,
        on_connection: impl FnMut(Connection),
    ) -> rustix::io::Result<bool> {
        let (length, _) = recv(&self.socket, &mut self.buffer[..], RecvFlags::empty())?;
        parse_messages(&self.buffer[..length], on_connection)
    }
}

/// Parses the messages in one datagram. Returns `true` at the end of the dump.
pub(crate) fn parse_messages(
    mut bytes: &[u8],
    mut on_connection: impl FnMut(Connection),
) -> rustix::io::Result<bool> {
    while let Some((kind, body)) = netlink::take_message(&mut bytes) {
        match kind {
            netlink::DONE => return Ok(true),
            netlink::ERROR => {
                // The payload starts with a negated `errno`.
                let number = u32_at(body, 0).map_or(0, |n| (n as i32).unsigned_abs());
                return Err(if ERRNOS.contains(&number) {
                    Errno::from_raw_os_error(number as i32)
                } else {
                    Errno::PROTO
                });
            }
            SOCK_DIAG_BY_FAMILY => parse_connection(body)
                .into_iter()
                .for_each(&mut on_connection),
            _ => {}
        }
    }

    // A leftover header means that a message was malformed, so end the dump.
    Ok(bytes.len() >= HEADER_BYTES)
}

/// Parses a `struct inet_diag_msg`. Returns `None` if it is truncated or has no `tcp_info`.
fn parse_connection(bytes: &[u8]) -> Option<Connection> {
    let address = |offset: usize| -> Option<IpAddr> {
        let octets: [u8; 16] = bytes.get(offset..offset + 16)?.try_into().ok()?;
        Some(match *bytes.first()? {
            AF_INET => Ipv4Addr::new(octets[0], octets[1], octets[2], octets[3]).into(),
            _ => Ipv6Addr::from(octets).to_canonical(),
        })
    };
    let local = address(8)?;
    let remote = address(24)?;
    let cookie = u64::from(u32_at(bytes, 44)?) | u64::from(u32_at(bytes, 48)?) << 32;

    let info = netlink::attribute(bytes.get(MESSAGE_BYTES..)?, INET_DIAG_INFO)?;
    Some(Connection {
        cookie,
        local,
        remote,
        info: parse_tcp_info(info),
    })
}

/// Parses a `struct tcp_info`. Newer kernels only append fields, so the offsets are stable.
fn parse_tcp_info(bytes: &[u8]) -> TcpInfo {
    let field_u32 = |offset: usize| u32_at(bytes, offset).unwrap_or(0);
    let field_u64 = |offset: usize| u64_at(bytes, offset).unwrap_or(0);
    let application_limited = bytes.get(7).is_some_and(|b| b & 1 == 1);
    TcpInfo {
        rtt_micros: field_u32(68),
        retransmits: field_u32(100),
        acked: field_u64(120),
        received: field_u64(128),
        segments: field_u32(136),
        min_rtt_micros: field_u32(148),
        delivery: Some(field_u64(160)).filter(|d| *d > 0 && !application_limited),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::net::{TcpListener, TcpStream};

    /// Returns all established connections, or `None` if sock_diag is unavailable.
    fn dump_all(family: AddressFamily) -> Option<Vec<Connection>> {
        let mut found = Vec::new();
        let mut dump = Dump::start(family).ok()?;
        while !dump.read_batch(|c| found.push(c)).ok()? {}
        Some(found)
    }

    #[test]
    // Skipped cases are reported on stderr.
    #[allow(clippy::print_stderr)]
    fn dump_includes_loopback_connection() {
        for (listen, family) in [
            ("127.0.0.1:0", AddressFamily::INET),
            ("[::1]:0", AddressFamily::INET6),
        ] {
            let Ok(listener) = TcpListener::bind(listen) else {
                peermon_testbed::skip(format!("cannot bind {listen}"));
                continue;
            };
            let Some(before) = dump_all(family) else {
                peermon_testbed::skip("sock_diag is unavailable");
                return;
            };

            let _client =
                TcpStream::connect(listener.local_addr().expect("an address")).expect("connected");
            let _server = listener.accept().expect("accepted");

            let after = dump_all(family).expect("second dump succeeds");
            let new: Vec<_> = after
                .iter()
                .filter(|c| !before.iter().any(|b| b.cookie == c.cookie))
                .collect();
            assert!(
                new.iter()
                    .filter(|c| c.remote.is_loopback() && c.local == c.remote)
                    .count()
                    >= 2,
                "{new:?}"
            );
        }
    }

    fn message(kind: u16, body: &[u8]) -> Vec<u8> {
        let mut bytes = ((HEADER_BYTES + body.len()) as u32).to_ne_bytes().to_vec();
        bytes.extend_from_slice(&kind.to_ne_bytes());
        bytes.extend_from_slice(&[0; 10]);
        bytes.extend_from_slice(body);
        bytes
    }

    #[test]
    fn error_and_done_messages_are_recognised() {
        assert_eq!(
            parse_messages(&message(netlink::DONE, &[0; 4]), |_| ()),
            Ok(true)
        );
        assert_eq!(
            parse_messages(&message(netlink::ERROR, &(-2_i32).to_ne_bytes()), |_| ()),
            Err(Errno::NOENT)
        );
        assert_eq!(
            parse_messages(&message(SOCK_DIAG_BY_FAMILY, &[]), |_| panic!("too short")),
            Ok(false)
        );
    }

    proptest! {
        #[test]
        fn parsers_accept_any_input(bytes in prop::collection::vec(any::<u8>(), 0..400), kind in 0..30_u16) {
            let _: Result<bool, _> = parse_messages(&bytes, |_| ());
            let _: Result<bool, _> = parse_messages(&message(kind, &bytes), |_| ());
            let mut with_header = vec![AF_INET; MESSAGE_BYTES];
            with_header.extend_from_slice(&bytes);
            let _: Option<Connection> = parse_connection(&with_header);
        }
    }
}
