//! The client port of the original PeerMon: a byte count, then one record per node.

use crate::listener::Port;
use peermon_model::{Extension, MemberState, NodeEntry, Snapshot};
use peermon_placement::SharedFaults;
use peermon_runtime::NodeSelector;
use std::net::SocketAddr;

pub(crate) const PORT: Port = Port {
    option: "compat.peermon_listen",
    address: |config| config.peermon_listen,
    encode: |table, _, _| encode(table),
};

/// The time to live of a record that has just been received.
const TTL_FRESH: f64 = 10.0;

fn encode(table: &Snapshot) -> Vec<u8> {
    let nodes = NodeSelector::all().select(table).into_iter();
    let shared = SharedFaults::new(table);
    let records = nodes
        .filter(|node| accepts_jobs(node, &shared))
        .filter_map(record);
    let records: Vec<u8> = records.flatten().collect();
    [&(records.len() as i32).to_ne_bytes()[..], &records].concat()
}

/// Clients start jobs on any node in the list, which has no field for a state.
fn accepts_jobs(node: &NodeEntry, shared: &SharedFaults<'_>) -> bool {
    let has = |extension| node.record.extensions.contains_key(&extension);
    node.state == MemberState::Alive
        && node.avoided.is_none()
        && shared.own_fault(node).is_none()
        && !has(Extension::DRAINED)
        && !has(Extension::SCHEDULER)
}

/// Encodes the IPv4 address in network order, and the rest as native 32-bit integers.
fn record(node: &NodeEntry) -> Option<Vec<u8>> {
    let record = &node.record;
    let address = record.addresses.iter().find_map(|address| match address {
        SocketAddr::V4(address) => Some(address),
        SocketAddr::V6(_) => None,
    })?;
    let in_degree = 0.0;
    let fields = [
        f64::from(address.port()),
        TTL_FRESH,
        in_degree,
        record.facts.number("cpu.threads")?,
        record.vital(&node.vitals, "mem.available")? / 1024.0,
        record.vital(&node.vitals, "load.1")? * 1000.0,
    ];

    let fields = fields.map(|value| (value.round() as i32).to_ne_bytes());
    Some([&address.ip().octets()[..], fields.as_flattened()].concat())
}
