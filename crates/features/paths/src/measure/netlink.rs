//! Requests over rtnetlink, which needs no privileges.
//!
//! Unlike sysfs, it always describes the caller's own network namespace.

use peermon_host::netlink;
use rustix::net::{RecvFlags, netdevice, recv};
use std::os::fd::OwnedFd;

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
        netlink::open(None).ok().map(Netlink)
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
        let mut body = vec![0; request.fixed_bytes];
        body[4..8].copy_from_slice(&interface.to_ne_bytes());
        netlink::request(&self.0, request.kind, request.is_dump, &body).ok();

        let mut entries = Vec::new();
        let mut buffer = vec![0; netlink::RECEIVE_BYTES];
        while let Ok((length @ 1.., _)) = recv(&self.0, &mut buffer[..], RecvFlags::empty()) {
            let mut rest = &buffer[..length];
            while let Some((kind, body)) = netlink::take_message(&mut rest) {
                if matches!(kind, netlink::DONE | netlink::ERROR) {
                    return entries;
                }
                entries.extend(parse(body));
            }
        }
        entries
    }
}
