//! The Linux system calls that rustix and socket2 do not wrap.
#![allow(unsafe_code)]

use libc::c_int;
use peermon_diagnosis::stamp::{NtpTime, PACKET_SIZE};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use socket2::{Domain, Socket, Type};
use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::AsRawFd;
use std::time::{Duration, UNIX_EPOCH};

/// The start of a received datagram, or an error about a sent one.
pub(crate) struct Datagram {
    data: [u8; PACKET_SIZE],
    length: usize,
    pub(crate) source: Option<SocketAddr>,
    /// Taken by the kernel, so that it excludes scheduling delays.
    pub(crate) arrival: NtpTime,
    pub(crate) ttl: u8,
    pub(crate) error: Option<PathError>,
}

impl Datagram {
    pub(crate) fn data(&self) -> &[u8] {
        &self.data[..self.length]
    }
}

/// An ICMP error.
pub(crate) enum PathError {
    TooBig { mtu: u32 },
    Expired { router: IpAddr },
}

/// An IP-level option, by its IPv4 and IPv6 names.
pub(crate) type IpOption = (c_int, c_int);
pub(crate) const TTL: IpOption = (libc::IP_TTL, libc::IPV6_UNICAST_HOPS);

pub(crate) fn now() -> NtpTime {
    NtpTime::from_unix(UNIX_EPOCH.elapsed().unwrap_or_default())
}

/// Binds a socket that reports arrival times and TTLs.
pub(crate) fn bind_udp(address: SocketAddr) -> io::Result<UdpSocket> {
    configure(UdpSocket::bind(address)?)
}

/// Like [`bind_udp`], but lets other sockets of this user bind the same port. One that is
/// connected receives the datagrams of its peer.
pub(crate) fn share_udp(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, None)?;
    socket.set_reuse_port(true)?;
    socket.bind(&address.into())?;
    configure(socket.into())
}

fn configure(socket: UdpSocket) -> io::Result<UdpSocket> {
    socket.set_write_timeout(Some(Duration::from_millis(200)))?;
    set_option(&socket, libc::SOL_SOCKET, libc::SO_TIMESTAMPNS, 1)?;
    set_option(&socket, libc::SOL_SOCKET, libc::SO_RCVBUF, 4 << 20)?;
    set_ip_option(&socket, (libc::IP_RECVTTL, libc::IPV6_RECVHOPLIMIT), 1)?;
    set_ip_option(&socket, TTL, 255)?;
    Ok(socket)
}

/// Returns a socket like [`bind_udp`] that is connected to `target`.
pub(crate) fn connect_udp(target: SocketAddr) -> io::Result<UdpSocket> {
    let socket = bind_udp((crate::measure::unspecified(target.ip()), 0).into())?;
    socket.connect(target)?;
    Ok(socket)
}

pub(crate) fn set_ip_option(socket: &UdpSocket, option: IpOption, value: c_int) -> io::Result<()> {
    if socket.local_addr()?.is_ipv4() {
        set_option(socket, libc::IPPROTO_IP, option.0, value)
    } else {
        set_option(socket, libc::IPPROTO_IPV6, option.1, value)
    }
}

pub(crate) fn set_option<T: Copy>(
    socket: &impl AsRawFd,
    level: c_int,
    name: c_int,
    value: T,
) -> io::Result<()> {
    let pointer = (&raw const value).cast();
    let length = size_of::<T>() as libc::socklen_t;
    // SAFETY: the kernel reads at most `length` bytes from `value`.
    check(unsafe { libc::setsockopt(socket.as_raw_fd(), level, name, pointer, length) } as isize)
        .map(drop)
}

/// Returns the bytes of `struct tcp_info`, which is shorter on older kernels.
pub(crate) fn tcp_info(stream: &impl AsRawFd) -> io::Result<Vec<u8>> {
    let mut info = vec![0u8; 256];
    let mut length = info.len() as libc::socklen_t;
    // SAFETY: the kernel writes at most `length` bytes to `info`.
    let result = unsafe {
        libc::getsockopt(
            stream.as_raw_fd(),
            libc::IPPROTO_TCP,
            libc::TCP_INFO,
            info.as_mut_ptr().cast(),
            &raw mut length,
        )
    };
    check(result as isize)?;
    info.truncate(length as usize);
    Ok(info)
}

/// Waits up to `timeout` for a datagram or a queued error. May return `None` early.
pub(crate) fn receive(socket: &UdpSocket, timeout: Duration) -> Option<Datagram> {
    let mut polled = [PollFd::new(socket, PollFlags::IN)];
    if poll(&mut polled, Timespec::try_from(timeout).ok().as_ref()).ok()? == 0 {
        return None;
    }
    if polled[0].revents().contains(PollFlags::ERR)
        && let Ok(error) = receive_message(socket, libc::MSG_ERRQUEUE)
    {
        return Some(Datagram { length: 0, ..error });
    }
    receive_message(socket, 0).ok()
}

fn receive_message(socket: &UdpSocket, flags: c_int) -> io::Result<Datagram> {
    let mut data = [0; PACKET_SIZE];
    let mut source = [0u8; size_of::<libc::sockaddr_in6>()];
    let mut control = [0u64; 32];
    let mut buffer = libc::iovec {
        iov_base: data.as_mut_ptr().cast(),
        iov_len: data.len(),
    };
    // SAFETY: all-zero is a valid `msghdr`.
    let mut message: libc::msghdr = unsafe { std::mem::zeroed() };
    message.msg_name = source.as_mut_ptr().cast();
    message.msg_namelen = source.len() as _;
    message.msg_iov = &raw mut buffer;
    message.msg_iovlen = 1;
    message.msg_controllen = size_of_val(&control) as _;
    message.msg_control = control.as_mut_ptr().cast();

    // SAFETY: every pointer in `message` refers to a live buffer of the stated length.
    let length = check(unsafe {
        libc::recvmsg(
            socket.as_raw_fd(),
            &raw mut message,
            flags | libc::MSG_DONTWAIT,
        )
    })?;
    let mut datagram = Datagram {
        data,
        length: length.min(PACKET_SIZE),
        source: parse_address(&source),
        arrival: now(),
        ttl: 0,
        error: None,
    };

    // SAFETY: the kernel wrote well-formed control messages into the aligned `control` buffer,
    // and the macros stay within `msg_controllen`.
    unsafe {
        let mut next = libc::CMSG_FIRSTHDR(&raw const message);
        while let Some(header) = next.as_ref() {
            let length: usize = header.cmsg_len as _;
            let body = std::slice::from_raw_parts(
                libc::CMSG_DATA(next),
                length.saturating_sub(libc::CMSG_LEN(0) as usize),
            );
            apply_control(&mut datagram, (header.cmsg_level, header.cmsg_type), body);
            next = libc::CMSG_NXTHDR(&raw const message, next);
        }
    }
    Ok(datagram)
}

fn apply_control(datagram: &mut Datagram, kind: (c_int, c_int), body: &[u8]) -> Option<()> {
    match kind {
        (libc::SOL_SOCKET, libc::SCM_TIMESTAMPNS) => {
            let seconds = usize::from_ne_bytes(field(body, 0)?);
            let nanos = usize::from_ne_bytes(field(body, body.len() / 2)?);
            datagram.arrival = NtpTime::from_unix(Duration::new(seconds as u64, nanos as u32));
        }
        (libc::IPPROTO_IP, libc::IP_TTL) | (libc::IPPROTO_IPV6, libc::IPV6_HOPLIMIT) => {
            datagram.ttl = c_int::from_ne_bytes(field(body, 0)?) as u8;
        }
        // A `sock_extended_err`, followed by the address of the router.
        (libc::IPPROTO_IP, libc::IP_RECVERR) | (libc::IPPROTO_IPV6, libc::IPV6_RECVERR) => {
            datagram.error = match (c_int::from_ne_bytes(field(body, 0)?), field(body, 4)?) {
                (libc::EMSGSIZE, _) => Some(PathError::TooBig {
                    mtu: u32::from_ne_bytes(field(body, 8)?),
                }),
                (_, [libc::SO_EE_ORIGIN_ICMP, 11] | [libc::SO_EE_ORIGIN_ICMP6, 3]) => {
                    Some(PathError::Expired {
                        router: parse_address(body.get(16..)?)?.ip(),
                    })
                }
                _ => None,
            };
        }
        _ => {}
    }
    Some(())
}

fn parse_address(raw: &[u8]) -> Option<SocketAddr> {
    let port = u16::from_be_bytes(field(raw, 2)?);
    match c_int::from(u16::from_ne_bytes(field(raw, 0)?)) {
        libc::AF_INET => Some((field::<4>(raw, 4)?, port).into()),
        libc::AF_INET6 => Some((field::<16>(raw, 8)?, port).into()),
        _ => None,
    }
}

/// Returns `N` bytes of a kernel structure.
pub(crate) fn field<const N: usize>(raw: &[u8], offset: usize) -> Option<[u8; N]> {
    raw.get(offset..)?.first_chunk().copied()
}

fn check(result: isize) -> io::Result<usize> {
    usize::try_from(result).map_err(|_| io::Error::last_os_error())
}
