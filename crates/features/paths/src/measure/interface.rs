//! Reads the MTU and counters of a network interface.

use super::netlink::{Netlink, Request};
use super::sys::field;
use peermon_host::netlink::{attribute, u32_at};

/// `RTM_GETLINK`, with a `struct ifinfomsg`.
const GET_LINK: Request = Request {
    kind: 18,
    fixed_bytes: 16,
    is_dump: false,
};
const IFLA_ADDRESS: u16 = 1;
const IFLA_MTU: u16 = 4;
const IFLA_STATS64: u16 = 23;

/// Counters, and their positions in `struct rtnl_link_stats64`.
const COUNTERS: &[(&str, usize)] = &[
    ("rx_packets", 0),
    ("tx_packets", 1),
    ("rx_bytes", 2),
    ("tx_bytes", 3),
    ("rx_errors", 4),
    ("tx_errors", 5),
    ("rx_dropped", 6),
    ("tx_dropped", 7),
    ("collisions", 9),
    ("rx_crc_errors", 12),
    ("rx_frame_errors", 13),
    ("rx_fifo_errors", 14),
    ("rx_missed_errors", 15),
    ("tx_fifo_errors", 18),
    ("tx_window_errors", 20),
];

/// A network interface. The default describes one that could not be read.
#[derive(Default)]
pub(super) struct Interface {
    pub(super) mtu: Option<u32>,
    /// The hardware address as sysfs prints it, or nothing if there is none.
    pub(super) address: String,
    pub(super) counters: Vec<(&'static str, u64)>,
}

impl Interface {
    pub(super) fn read(name: &str) -> Interface {
        let ask = |netlink: Netlink| netlink.ask(GET_LINK, netlink.index_of(name)?, parse).pop();
        Netlink::open().and_then(ask).unwrap_or_default()
    }
}

fn parse(message: &[u8]) -> Option<Interface> {
    let attributes = message.get(GET_LINK.fixed_bytes..)?;
    let statistics = attribute(attributes, IFLA_STATS64).unwrap_or_default();
    let counter = |&(name, position): &(&'static str, usize)| {
        Some((name, u64::from_ne_bytes(field(statistics, 8 * position)?)))
    };
    let address = attribute(attributes, IFLA_ADDRESS).unwrap_or_default();
    let address: Vec<String> = address.iter().map(|byte| format!("{byte:02x}")).collect();
    Some(Interface {
        mtu: attribute(attributes, IFLA_MTU).and_then(|value| u32_at(value, 0)),
        address: address.join(":"),
        counters: COUNTERS.iter().filter_map(counter).collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_is_read_and_a_missing_interface_is_not() {
        let loopback = Interface::read("lo");
        assert!(loopback.mtu >= Some(1280));
        assert_eq!(loopback.address, "00:00:00:00:00:00");
        assert_eq!(loopback.counters.len(), COUNTERS.len());

        assert_eq!(Interface::read("no-such-card").mtu, None);
    }
}
