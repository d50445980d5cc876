//! Decides to which addresses this node sends test traffic.
//!
//! Any member can coordinate a test, so the node that sends makes these checks itself.

use crate::local::{Local, TEST_PORT};
use crate::measure::tcp::Load;
use crate::protocol::{Action, Open, ReadTarget, Target};
use crate::tester::KnownPath;
use peermon_api::Error;
use peermon_model::{NodeId, Snapshot};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

/// The least that a transfer counts as, because even an empty one sends a burst.
const LOAD_TIME_MIN: Duration = Duration::from_millis(500);

/// Checks the two addresses of a new session.
pub(crate) fn session(local: &Local, coordinator: NodeId, open: &Open) -> Result<(), Error> {
    let table = local.cx.host.table();
    if !has_address(&table, table.me, open.own) {
        return Err(refuse(local, "listens only on its own addresses"));
    }

    if let Some(member) = open.member {
        if !is_member_at(&table, member, open.other) {
            return Err(refuse(
                local,
                "does not know the other node by that address",
            ));
        }
        return Ok(());
    }

    // This node has checked the role of its own caller, but cannot check that of another node's.
    let servers = local.config().servers.0;
    if coordinator == table.me || servers.iter().any(|prefix| prefix.contains(open.other)) {
        return Ok(());
    }
    Err(refuse(
        local,
        "does not let other nodes direct it to a server outside the cluster; run the command on \
         that node, or add the server to its path.servers",
    ))
}

/// Checks that `target` is the other end of the session.
pub(crate) async fn target(
    local: &Local,
    coordinator: NodeId,
    open: &Open,
    target: Target,
) -> Result<(), Error> {
    let wrong = || refuse(local, "sends only to the other end of the test");
    if target.tcp.ip() != open.other
        || target.udp.ip() != open.other
        || target.token.is_some() != open.member.is_some()
    {
        return Err(wrong());
    }

    // A member speaks for its own ports. The usual ones need no confirmation, so that a test
    // also works between nodes that cannot open a peer connection.
    let Some(member) = open.member.filter(|member| *member != coordinator) else {
        return Ok(());
    };
    let usual = [Some(TEST_PORT), local.config().port];
    let ports = [target.tcp.port(), target.udp.port()];
    if ports.iter().all(|port| usual.contains(&Some(*port)))
        || local.cx.peer_call(member, &ReadTarget {}).await? == Some(target)
    {
        return Ok(());
    }
    Err(wrong())
}

/// Checks that `action` suits the kind of host at the other end.
pub(crate) fn action(local: &Local, open: &Open, action: Action) -> Result<(), Error> {
    match action {
        Action::Iperf3 { .. } | Action::Handshake if open.member.is_some() => {
            Err(refuse(local, "does not use iperf3 with a member"))
        }
        _ => Ok(()),
    }
}

/// Checks that the other end is ready for `action`, and accounts for the load that it sends.
pub(crate) fn load(
    local: &Local,
    path: &KnownPath,
    action: Action,
    load: Load,
) -> Result<(), Error> {
    if let Some(objection) = path.objection(action) {
        return Err(refuse(local, objection));
    }
    match action {
        Action::Tcp { .. }
        | Action::Udp
        | Action::Iperf3 { .. }
        | Action::SmallSegments
        | Action::Overload { .. }
        | Action::Paced { .. } => local.charge_load(load.duration.max(LOAD_TIME_MIN)),
        _ => Ok(()),
    }
}

/// Returns whether an address that another node advertises can be that node's.
///
/// A loopback address can be only in a cluster that runs on one machine.
pub(crate) fn can_be_peer(table: &Snapshot, address: IpAddr) -> bool {
    let address = address.to_canonical();
    if address.is_loopback() {
        let own = table.node(&table.me).map(|node| &node.record.addresses);
        return own.is_some_and(|own| own.iter().any(|own| own.ip().is_loopback()));
    }
    !address.is_unspecified() && !address.is_multicast() && address != Ipv4Addr::BROADCAST
}

/// Returns whether `member` is another node, and has this address.
pub(crate) fn is_member_at(table: &Snapshot, member: NodeId, address: IpAddr) -> bool {
    member != table.me && has_address(table, member, address) && can_be_peer(table, address)
}

/// Counts a refusal, and returns an error that says what this node `does`.
pub(crate) fn refuse(local: &Local, does: &str) -> Error {
    local.cx.count("path.refused.not_allowed", 1);
    Error::Forbidden(format!("{} {does}", local.cx.host.name()))
}

fn has_address(table: &Snapshot, node: NodeId, address: IpAddr) -> bool {
    table
        .node(&node)
        .is_some_and(|node| node.record.has_address(address))
}
