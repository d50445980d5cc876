//! The private parsers that `dev/fuzz` has targets for. Each returns whether it understood its input.

use crate::measure::{iperf3, qdisc};
use crate::visit_protocol::{ToNode, ToVisitor, decode};

/// Parses the output of `iperf3 --json`, which repeats what the server reported.
pub fn iperf3(output: &[u8]) -> bool {
    serde_json::from_slice(output).is_ok_and(|result| iperf3::transfer(&result).is_some())
}

/// Parses a message between a node and a visitor, in either direction.
pub fn visit_message(line: &[u8]) -> bool {
    decode::<ToNode>(line).is_ok() || decode::<ToVisitor>(line).is_ok()
}

/// Parses the body of a netlink message that describes a queueing discipline.
pub fn qdisc(message: &[u8]) -> bool {
    qdisc::parse(message).is_some()
}
