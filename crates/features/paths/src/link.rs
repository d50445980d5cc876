//! Finds the two addresses between which a test runs.
//!
//! A chooses B's address as it does for ssh. A's own is then the source of its route there, so that both directions
//! use one link. An end that the user gives as an address is taken as it is.

use crate::measure::host;
use peermon_api::{Call, ChooseAddress, ChosenAddress, Error, Route, find_node};
use peermon_model::{NodeEntry, Record, Snapshot};
use peermon_runtime::{Context, is_live};
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, SocketAddr};

pub(crate) fn start(cx: &Context) {
    cx.router
        .peer_call(&(), |(), _, request: FindSource| async move {
            Ok(host::source_towards(request.towards))
        });
}

/// Asks a node for the source address of its route to an address. There is none without a route.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct FindSource {
    towards: IpAddr,
}

impl Call for FindSource {
    type Response = Option<IpAddr>;
    const ROUTE: Route = Route::peer("paths/source");
}

/// A member at one end of a test.
#[derive(Clone, Copy)]
pub(crate) struct Member<'a> {
    pub(crate) record: &'a Record,
    /// The address by which the user has named it.
    given: Option<IpAddr>,
}

impl<'a> Member<'a> {
    /// Finds the live member with a name, an ID or an address.
    pub(crate) fn find(table: &'a Snapshot, text: &str) -> Result<Member<'a>, Error> {
        let (node, given) = match (
            find_node(table, text),
            text.trim_matches(['[', ']']).parse(),
        ) {
            (Err(_), Ok(address)) => (owner(table, address)?, Some(address)),
            (found, _) => (found?, None),
        };
        if !is_live(node) {
            return Err(Error::Unavailable(format!(
                "{} is not up (its state is {}); check its daemon",
                node.record.name,
                node.state.name()
            )));
        }
        Ok(Member {
            record: &node.record,
            given,
        })
    }

    async fn source_towards(self, cx: &Context, towards: IpAddr) -> Result<Option<IpAddr>, Error> {
        let source = cx
            .peer_call(self.record.id, &FindSource { towards })
            .await?;
        Ok(source.filter(|source| self.record.has_address(*source)))
    }

    /// Returns this member's end of its route to `other`.
    async fn end_towards(self, cx: &Context, other: IpAddr) -> Result<IpAddr, Error> {
        let source = cx
            .peer_call(self.record.id, &FindSource { towards: other })
            .await?;
        let name = &self.record.name;
        let source = source.ok_or_else(|| {
            Error::BadRequest(format!(
                "{name} has no route to {other}; give an address on a network that it is on"
            ))
        })?;
        let end = if self.record.has_address(source) {
            Some(source)
        } else {
            // Daemons that share a machine have loopback addresses, which are no route's source.
            self.record
                .addresses
                .iter()
                .map(SocketAddr::ip)
                .find(|own| version(*own) == version(other))
        };
        match self.given {
            Some(given) if end != Some(given) => Err(Error::BadRequest(format!(
                "{name} sends to {other} from {source}, not from {given}; give an address for only one end"
            ))),
            _ => end.ok_or_else(|| {
                Error::BadRequest(format!("{name} has no address of a suitable IP version; see `peermon status {name} --info`"))
            }),
        }
    }
}

/// Returns the addresses of A and B.
pub(crate) async fn between(
    cx: &Context,
    a: Member<'_>,
    b: Member<'_>,
    ip_version: Option<u8>,
) -> Result<[ChosenAddress; 2], Error> {
    for given in [a.given, b.given].into_iter().flatten() {
        if let Some(wanted) = ip_version.filter(|wanted| *wanted != version(given)) {
            return Err(Error::BadRequest(format!(
                "{given} is not an IPv{wanted} address; leave out -{wanted}"
            )));
        }
    }
    if let Some(given) = b.given {
        return towards_given(cx, a, b, given).await;
    }
    if let Some(given) = a.given {
        let [of_b, of_a] = towards_given(cx, b, a, given).await?;
        return Ok([of_a, of_b]);
    }

    let request = ChooseAddress {
        node: b.record.id,
        prefer: None,
        ip_version: ip_version.or(only_version(a.record)),
    };
    let forward = cx.peer_call(a.record.id, &request).await?;
    // B cannot reach the source if A is behind NAT, and then needs another of A's addresses.
    let request = ChooseAddress {
        node: a.record.id,
        prefer: a.source_towards(cx, forward.address).await?,
        ip_version: Some(version(forward.address)),
    };
    Ok([cx.peer_call(b.record.id, &request).await?, forward])
}

/// Returns the address of A, and the first address of a server to which A has a route.
pub(crate) async fn to_server(
    cx: &Context,
    a: Member<'_>,
    server: Vec<SocketAddr>,
    ip_version: Option<u8>,
) -> Result<(IpAddr, SocketAddr), Error> {
    let mut result = Err(Error::BadRequest(
        "the server has no address of a suitable IP version; leave out -4 or -6".into(),
    ));
    for address in server {
        if result.is_err() && ip_version.is_none_or(|wanted| wanted == version(address.ip())) {
            result = a
                .end_towards(cx, address.ip())
                .await
                .map(|own| (own, address));
        }
    }
    result
}

/// Returns the member that has `address`. One that is down may have passed it on.
fn owner(table: &Snapshot, address: IpAddr) -> Result<&NodeEntry, Error> {
    let mut owners = Vec::from_iter(
        table
            .nodes
            .iter()
            .filter(|node| node.record.has_address(address)),
    );
    if owners.iter().any(|node| is_live(node)) {
        owners.retain(|node| is_live(node));
    }
    match owners[..] {
        [node] => Ok(node),
        [] => Err(Error::NotFound(format!(
            "no node has the address {address}, or its link is down; `peermon status NODE --info` lists a node's addresses"
        ))),
        [first, second, ..] => Err(Error::Ambiguous(format!(
            "both {} and {} have the address {address}; give a name or another address",
            first.record.name, second.record.name
        ))),
    }
}

/// Returns the addresses of `from` and `to`, where the user has given the latter.
async fn towards_given(
    cx: &Context,
    from: Member<'_>,
    to: Member<'_>,
    given: IpAddr,
) -> Result<[ChosenAddress; 2], Error> {
    let source = from.end_towards(cx, given).await?;
    let request = ChooseAddress {
        node: to.record.id,
        prefer: Some(given),
        ip_version: None,
    };
    // The test runs anyway, because a storage network may be open for nothing but the test port.
    let unanswered = cx.peer_call(from.record.id, &request).await?.unanswered;
    Ok([
        ChosenAddress {
            address: source,
            unanswered: None,
        },
        ChosenAddress {
            address: given,
            unanswered,
        },
    ])
}

/// Returns the name under which the tests of a host are stored, and the address if `text` is that of a member.
pub(crate) fn name_and_address(table: &Snapshot, text: &str) -> (String, Option<IpAddr>) {
    match Member::find(table, text) {
        Ok(Member {
            record,
            given: given @ Some(_),
        }) => (record.name.to_string(), given),
        _ => (text.into(), None),
    }
}

/// Returns the IP version of a node's addresses, unless it has both.
fn only_version(record: &Record) -> Option<u8> {
    let first = version(record.address()?.ip());
    record
        .addresses
        .iter()
        .all(|address| version(address.ip()) == first)
        .then_some(first)
}

fn version(address: IpAddr) -> u8 {
    if address.is_ipv4() { 4 } else { 6 }
}
