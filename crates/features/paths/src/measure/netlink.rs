//! Requests over rtnetlink, which needs no privileges.
//!
//! Unlike sysfs, it always describes the caller's own network namespace.

use super::sys::field;
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netdevice, recv, send,
    socket_with,
};
use std::os::fd::OwnedFd;

const NLM_F_REQUEST: u16 = 0x1;
const NLM_F_DUMP: u16 = 0x300;
/// Lower message types end a dump.
const NLMSG_MIN_TYPE: u16 = 16;
const HEADER_BYTES: usize = 16;
/// The largest datagram of a dump.
const RECEIVE_BYTES: usize = 32 << 10;

/// A kind of request.
#[derive(Clone, Copy)]
pub(super) struct Request {
    /// The message type, such as `RTM_GETLINK`.
    pub(super) kind: u16,
    /// The size of the structure before the attributes, which has an interface's index at offset 4.
    pub(super) fixed_bytes: usize,
    /// Whether it asks for a list.
    pub(super) is_dump: bool,
}

pub(super) struct Netlink(OwnedFd);

impl Netlink {
    pub(super) fn open() -> Option<Netlink> {
        // The kernel queues each part of a dump before the call returns, so nothing has to wait.
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let socket = socket_with(AddressFamily::NETLINK, SocketType::DGRAM, flags, None);
        socket.ok().map(Netlink)
    }

    pub(super) fn index_of(&self, interface: &str) -> Option<u32> {
        netdevice::name_to_index(&self.0, interface).ok()
    }

    pub(super) fn name_of(&self, index: u32) -> Option<String> {
        netdevice::index_to_name(&self.0, index).ok()
    }

    /// Returns the answers that could be read and parsed.
    pub(super) fn ask<T>(
        &self,
        request: Request,
        interface: u32,
        parse: fn(&[u8]) -> Option<T>,
    ) -> Vec<T> {
        let length = HEADER_BYTES + request.fixed_bytes;
        let flags = NLM_F_REQUEST | if request.is_dump { NLM_F_DUMP } else { 0 };
        let mut message = vec![0; length];
        message[..4].copy_from_slice(&(length as u32).to_ne_bytes());
        message[4..6].copy_from_slice(&request.kind.to_ne_bytes());
        message[6..8].copy_from_slice(&flags.to_ne_bytes());
        message[HEADER_BYTES + 4..][..4].copy_from_slice(&interface.to_ne_bytes());
        send(&self.0, &message, SendFlags::empty()).ok();

        let mut entries = Vec::new();
        let mut buffer = vec![0; RECEIVE_BYTES];
        while let Ok((length @ 1.., _)) = recv(&self.0, &mut buffer[..], RecvFlags::empty()) {
            let mut rest = &buffer[..length];
            while let Some(length) = u32_at(rest, 0).map(|length| length as usize)
                && let Some(body) = rest.get(HEADER_BYTES..length)
            {
                if field(rest, 4).map(u16::from_ne_bytes) < Some(NLMSG_MIN_TYPE) {
                    return entries;
                }
                entries.extend(parse(body));
                rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
            }
        }
        entries
    }
}

/// Returns the value of the first attribute of a type.
pub(super) fn attribute(mut attributes: &[u8], name: u16) -> Option<&[u8]> {
    loop {
        let length = usize::from(u16::from_ne_bytes(field(attributes, 0)?));
        let value = attributes.get(4..length)?;
        // The two highest bits are flags.
        if u16::from_ne_bytes(field(attributes, 2)?) & 0x3fff == name {
            return Some(value);
        }
        attributes = attributes.get(length.next_multiple_of(4)..)?;
    }
}

pub(super) fn u32_at(bytes: &[u8], offset: usize) -> Option<u32> {
    field(bytes, offset).map(u32::from_ne_bytes)
}
