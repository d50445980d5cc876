use rustix::fd::{AsFd, BorrowedFd, OwnedFd};
use rustix::net::netlink::SocketAddrNetlink;
use rustix::net::{
    AddressFamily, Protocol, RecvFlags, SocketFlags, SocketType, bind, recv, socket_with,
};

/// `NETLINK_ROUTE`, which is protocol 0.
const ROUTE: Option<Protocol> = None;
/// RTMGRP_LINK, RTMGRP_IPV4_IFADDR and RTMGRP_IPV6_IFADDR (rtnetlink(7)).
const GROUPS: u32 = 0x1 | 0x10 | 0x100;
/// Maximum number of messages discarded per call. Any others wake the loop again.
const DRAIN_MAX: usize = 64;

/// A netlink socket that becomes readable when an interface or address changes.
///
/// The messages are not parsed; the caller rereads all addresses instead.
#[derive(Debug)]
pub(crate) struct AddressWatch(OwnedFd);

impl AddressWatch {
    /// Opens the socket. Returns `None` if netlink is unavailable, which leaves only periodic
    /// polling.
    pub(crate) fn open() -> Option<Self> {
        let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
        let fd = socket_with(AddressFamily::NETLINK, SocketType::RAW, flags, ROUTE).ok()?;
        bind(&fd, &SocketAddrNetlink::new(0, GROUPS)).ok()?;
        Some(AddressWatch(fd))
    }

    pub(crate) fn fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }

    /// Discards pending messages. Errors are ignored, since an overflow (`ENOBUFS`) also just
    /// signals a change.
    pub(crate) fn drain(&self) {
        let mut buffer = [0u8; 4096];
        for _ in 0..DRAIN_MAX {
            if recv(&self.0, &mut buffer[..], RecvFlags::empty()).is_err() {
                return;
            }
        }
    }
}
