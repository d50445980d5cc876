//! The private parsers that `dev/fuzz` has targets for. Each returns whether it understood its input.

use crate::collect::networks::diag;
use crate::collect::workloads;

/// Recognises the workload of a cgroup, such as `/system.slice/nginx.service`.
pub fn cgroup_path(path: &str) -> bool {
    workloads::is_recognised(path)
}

/// Parses a netlink datagram that lists TCP connections.
pub fn socket_list(datagram: &[u8]) -> bool {
    let mut has_connection = false;
    diag::parse_messages(datagram, |_| has_connection = true).is_ok() && has_connection
}
