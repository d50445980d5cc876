use crate::message::Message;
use crate::signals::Signal;
use std::net::SocketAddr;

/// An input to the event loop. Handling one event takes a bounded amount of work.
#[derive(Debug)]
pub(crate) enum Event<'a> {
    /// A unicast or multicast datagram arrived.
    Datagram {
        /// Source address.
        from: SocketAddr,
        /// Payload, which is decrypted in place.
        bytes: &'a mut [u8],
    },
    /// The node's deadline has passed.
    Timeout,
    /// The collectors missed their deadline.
    SamplesLate,
    /// Another thread sent a message.
    Message(Message),
    /// The process received a signal.
    Signal(Signal),
    /// An interface or address changed, or the periodic address check is due.
    AddressesChanged,
    /// Housekeeping is due (about once a second).
    Tick,
}
