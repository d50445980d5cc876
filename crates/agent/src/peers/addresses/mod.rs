//! Chooses among the addresses of a member: the address of its name if it answers there, and otherwise one that answers.
//!
//! [`Chooser::choose`] makes that choice. Path tests and ssh ask for it when they start. Everything else, such as
//! DNS and peer connections, reads it from the cluster table, in which [`order`] keeps it first.

mod order;

use super::{PeerDirectory, locate};
use crate::threads::shared::Shared;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use peermon_api::{Caller, ChooseAddress, ChosenAddress, Error, VerifiedAddress, VerifyAddress};
use peermon_model::NodeId;
use peermon_runtime::Context;
use peermon_transport::Directory;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

/// The head start of each address over the next, so that the order is kept among those that work.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// Names that are looked up at once. Each takes a thread for as long as a name server hangs.
const LOOKUPS_MAX: usize = 4;
/// The most addresses of a name that are tried.
const RESOLVED_MAX: usize = 4;

#[derive(Clone)]
struct Chooser {
    cx: Context,
    shared: Arc<Shared>,
    directory: Arc<PeerDirectory>,
    lookups: Arc<Semaphore>,
}

/// The addresses at which a member may answer.
struct Candidates {
    preferred: Vec<SocketAddr>,
    others: Vec<SocketAddr>,
}

pub(super) fn start(cx: &Context, shared: &Arc<Shared>, directory: &Arc<PeerDirectory>) {
    let chooser = Chooser {
        cx: cx.clone(),
        shared: Arc::clone(shared),
        directory: Arc::clone(directory),
        lookups: Arc::new(Semaphore::new(LOOKUPS_MAX)),
    };
    cx.router.call(&chooser, Chooser::verify);
    cx.router.peer_call(&chooser, Chooser::choose_for_peer);
    cx.supervise("address order", &chooser, order::maintain);
}

impl Chooser {
    /// Returns an address at which `node` proves its identity, if there is one.
    ///
    /// The preferred addresses get their whole timeout, because a slow link must not lose to a fast one.
    async fn choose(&self, node: NodeId, candidates: &Candidates) -> Option<SocketAddr> {
        for addresses in [&candidates.preferred, &candidates.others] {
            let attempts = (0..)
                .zip(addresses)
                .map(|(index, address)| self.attempt(node, index, *address));
            let mut attempts = FuturesUnordered::from_iter(attempts);
            while let Some(result) = attempts.next().await {
                match result {
                    Ok(address) => return Some(address),
                    Err(error) => {
                        tracing::debug!(?node, %error, "a member does not answer at an address");
                    }
                }
            }
        }
        None
    }

    async fn attempt(
        &self,
        node: NodeId,
        index: u32,
        address: SocketAddr,
    ) -> Result<SocketAddr, Error> {
        sleep(ATTEMPT_DELAY * index).await;
        peermon_transport::authenticate(&self.directory.key(), node, address).await?;
        Ok(address)
    }

    /// Returns the addresses of a name, or none if they cannot be looked up in time.
    async fn look_up(&self, name: &str) -> Vec<IpAddr> {
        let name = name.to_string();
        let lookup = async {
            let permit = Arc::clone(&self.lookups).acquire_owned().await.ok()?;
            let lookup = peermon_runtime::blocking(move || {
                let _held = permit;
                (name, 0).to_socket_addrs()
            });
            lookup.await.ok()?.ok()
        };
        let found = timeout(LOOKUP_TIMEOUT, lookup).await.ok().flatten();
        found
            .into_iter()
            .flatten()
            .map(|address| address.ip())
            .take(RESOLVED_MAX)
            .collect()
    }

    async fn verify(self, _: Caller, request: VerifyAddress) -> Result<VerifiedAddress, Error> {
        let id = locate::resolve(&self.cx, &self.shared.features.located, &request.node).await?;
        let target = self.directory.target(id)?;
        let advertised = Vec::from_iter(target.addresses.iter().map(SocketAddr::ip));
        let mut preferred = request.prefer;

        let address = if id == self.cx.host.id() {
            // Whoever asks this node trusts it.
            preferred.first().or(advertised.first()).copied()
        } else {
            if preferred.iter().any(|ip| advertised.contains(ip)) {
                preferred.retain(|ip| advertised.contains(ip));
            } else if !preferred.is_empty() {
                // A machine's name may belong to an interface that it does not advertise.
                let named = self.look_up(&target.name).await;
                preferred.retain(|ip| named.contains(ip));
            }
            let candidates = Candidates::new(&target.addresses, &preferred);
            self.choose(id, &candidates)
                .await
                .map(|address| address.ip())
        };
        address.map(|address| VerifiedAddress { address }).ok_or_else(|| {
            Error::Unavailable(format!(
                "{0} does not answer at any of its addresses, so they may belong to another machine; see \
                 `peermon status --doctor`, or leave the node out with `peermon drain {0}`",
                target.name
            ))
        })
    }

    async fn choose_for_peer(
        self,
        _: NodeId,
        request: ChooseAddress,
    ) -> Result<ChosenAddress, Error> {
        let target = self.directory.target(request.node)?;
        let mut preferred = match request.prefer {
            Some(ip) => vec![ip],
            None => self.look_up(&target.name).await,
        };
        let table = self.cx.host.table();
        let node = table.node(&request.node);
        let is_unlisted = |ip: &mut IpAddr| !node.is_some_and(|node| node.record.has_address(*ip));
        let unlisted = Vec::from_iter(preferred.extract_if(.., is_unlisted));
        // A member stops listing an address when its cable is unplugged, but its name still leads there.
        let mut lost = None;
        if preferred.is_empty() && request.prefer.is_none() {
            lost = self
                .find_silent(request.node, &target.addresses, unlisted)
                .await;
        }

        let mut candidates = Candidates::new(&target.addresses, &preferred);
        if let Some(version) = request.ip_version {
            for addresses in [&mut candidates.preferred, &mut candidates.others] {
                addresses.retain(|address| address.is_ipv4() == (version == 4));
            }
        }
        let all = [&candidates.preferred[..], &candidates.others[..]].concat();
        let answering = match all.len() {
            0 | 1 => None,
            _ => self.choose(request.node, &candidates).await,
        };
        let address = answering.or(all.first().copied()).ok_or_else(|| {
            Error::BadRequest(format!(
                "{0} has no address of a suitable IP version; see `peermon status {0} --info`",
                target.name
            ))
        })?;
        let is_preferred = candidates.preferred.contains(&address);
        Ok(ChosenAddress {
            address: address.ip(),
            unanswered: candidates
                .preferred
                .first()
                .filter(|_| !is_preferred)
                .map(SocketAddr::ip)
                .or(lost),
        })
    }

    /// Returns one of the addresses of a member's name, if the member answers at none of them.
    async fn find_silent(
        &self,
        node: NodeId,
        advertised: &[SocketAddr],
        mut named: Vec<IpAddr>,
    ) -> Option<IpAddr> {
        named.retain(|ip| !ip.is_loopback());
        let mut candidates = Candidates::new(advertised, &named);
        candidates.others.clear();
        match self.choose(node, &candidates).await {
            Some(_) => None,
            None => named.first().copied(),
        }
    }
}

impl Candidates {
    /// A `preferred` address that is not advertised gets the port of the first one that is.
    fn new(advertised: &[SocketAddr], preferred: &[IpAddr]) -> Candidates {
        let mut candidates = Candidates {
            preferred: Vec::new(),
            others: advertised.to_vec(),
        };
        for ip in preferred {
            let same = advertised.iter().find(|address| address.ip() == *ip);
            let address = same
                .or(advertised.first())
                .map(|address| SocketAddr::new(*ip, address.port()));
            let new = address.filter(|address| !candidates.preferred.contains(address));
            candidates.preferred.extend(new);
        }
        candidates
            .others
            .retain(|address| !candidates.preferred.contains(address));
        candidates
    }
}
