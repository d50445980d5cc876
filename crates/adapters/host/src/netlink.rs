//! The framing of netlink messages. See `netlink(7)`.

use rustix::io::Result;
use rustix::net::{AddressFamily, Protocol, SendFlags, SocketFlags, SocketType, send, socket_with};
use std::os::fd::OwnedFd;

/// The largest datagram of a dump.
pub const RECEIVE_BYTES: usize = 32 << 10;
/// The size of a message's header.
pub const HEADER_BYTES: usize = 16;
/// The type of the message that ends a request which has failed. Its body starts with a negated `errno`.
pub const ERROR: u16 = 2;
/// The type of the message that ends a dump.
pub const DONE: u16 = 3;

const NLM_F_REQUEST: u16 = 0x1;
const NLM_F_DUMP: u16 = 0x300;

/// Opens a socket that never blocks, because the kernel queues each part of a dump before a call returns.
///
/// # Errors
///
/// Fails if the kernel lacks the protocol, of which `None` is rtnetlink.
pub fn open(protocol: Option<Protocol>) -> Result<OwnedFd> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    socket_with(AddressFamily::NETLINK, SocketType::DGRAM, flags, protocol)
}

/// Sends a request of the type `kind`, for a list if it `is_dump`.
///
/// # Errors
///
/// Fails if the kernel does not take it.
pub fn request(socket: &OwnedFd, kind: u16, is_dump: bool, body: &[u8]) -> Result<()> {
    let flags = NLM_F_REQUEST | if is_dump { NLM_F_DUMP } else { 0 };
    let mut message = vec![0; HEADER_BYTES];
    message[..4].copy_from_slice(&((HEADER_BYTES + body.len()) as u32).to_ne_bytes());
    message[4..6].copy_from_slice(&kind.to_ne_bytes());
    message[6..8].copy_from_slice(&flags.to_ne_bytes());
    message.extend(body);
    send(socket, &message, SendFlags::empty()).map(drop)
}

/// Removes the first message from a datagram, and returns its type and body. A malformed one stays.
pub fn take_message<'a>(datagram: &mut &'a [u8]) -> Option<(u16, &'a [u8])> {
    let length = u32_at(datagram, 0)? as usize;
    let message = (u16_at(datagram, 4)?, datagram.get(HEADER_BYTES..length)?);
    *datagram = datagram
        .get(length.next_multiple_of(4)..)
        .unwrap_or_default();
    Some(message)
}

/// Returns the value of the first attribute of a type.
pub fn attribute(mut attributes: &[u8], name: u16) -> Option<&[u8]> {
    loop {
        let length = usize::from(u16_at(attributes, 0)?);
        let value = attributes.get(4..length)?;
        // The two highest bits are flags.
        if u16_at(attributes, 2)? & 0x3fff == name {
            return Some(value);
        }
        attributes = attributes.get(length.next_multiple_of(4)..)?;
    }
}

fn u16_at(bytes: &[u8], offset: usize) -> Option<u16> {
    Some(u16::from_ne_bytes(*bytes.get(offset..)?.first_chunk()?))
}

/// Reads a field in the host's byte order.
pub fn u32_at(bytes: &[u8], offset: usize) -> Option<u32> {
    Some(u32::from_ne_bytes(*bytes.get(offset..)?.first_chunk()?))
}

/// Reads a field in the host's byte order.
pub fn u64_at(bytes: &[u8], offset: usize) -> Option<u64> {
    Some(u64::from_ne_bytes(*bytes.get(offset..)?.first_chunk()?))
}
