//! Joins a cluster with an invitation.
//!
//! The new node signs its own admission with the token's key, and any member checks it against the
//! replicated invitation. No administrator has to be online, and the token is never sent.

use crate::api::{Join, Joined};
use crate::{Admin, sync};
use peermon_api::{Call, Caller, Error, JournalEvent, Route};
use peermon_model::NodeId;
use peermon_runtime::{Backoff, live_peers, now};
use peermon_settings::{Body, Replica, SignedEntry, Statement, Summary, Token};
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::time::Duration;

/// Explicit addresses in a request.
const ADDRESSES_MAX: usize = 32;
/// The delays between attempts to use a saved token.
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));

/// Presents an admission in exchange for all entries.
#[derive(Serialize, Deserialize)]
struct Enrol(SignedEntry);

impl Call for Enrol {
    type Response = Vec<SignedEntry>;
    const ROUTE: Route = Route::peer_binary("guest/enrol");
}

pub(crate) fn start(admin: &Admin, token: Option<Token>) {
    admin.cx.router.call(admin, join);
    admin.cx.router.peer_call(admin, admit);
    if let Some(token) = token {
        admin.cx.spawn(use_saved_token(admin.clone(), token));
    }
}

async fn join(admin: Admin, _: Caller, request: Join) -> Result<Joined, Error> {
    let token = request
        .token
        .as_deref()
        .map(str::parse::<Token>)
        .transpose();
    let token = token.map_err(|error| Error::BadRequest(error.to_string()))?;
    if request.addresses.len() > ADDRESSES_MAX || (token.is_none() && request.addresses.is_empty())
    {
        return Err(Error::BadRequest(format!(
            "give a token from `peermon invite`, or 1 to {ADDRESSES_MAX} addresses"
        )));
    }

    let mut addresses: Vec<SocketAddr> = Vec::new();
    for text in &request.addresses {
        let invalid = |_| Error::BadRequest(format!("{text:?} is not ADDRESS:PORT"));
        addresses.push(text.parse().map_err(invalid)?);
    }
    addresses.extend(token.iter().flat_map(|token| &token.addresses));

    let cluster = admin.store.state().replica.cluster();
    let new_cluster = token.as_ref().is_some_and(|token| token.cluster != cluster);
    let table = admin.cx.host.table();
    let peers = live_peers(&table).count();
    if new_cluster && peers > 0 && !request.force {
        return Err(Error::Conflict(format!(
            "the token is for a different cluster, and this node's cluster has {peers} other \
             node(s); use --force to switch clusters"
        )));
    }

    let contacting = addresses.iter().map(ToString::to_string).collect();
    match token {
        Some(token) => use_token(&admin, &Token { addresses, ..token }).await?,
        None => admin.agent.contact(addresses).await?,
    }
    Ok(Joined {
        contacting,
        new_cluster,
    })
}

async fn use_saved_token(admin: Admin, token: Token) {
    let cluster = admin.store.state().replica.cluster();
    let mut backoff = RETRY;

    // A later `peermon join` takes precedence.
    while admin.store.state().replica.cluster() == cluster {
        let Err(error) = use_token(&admin, &token).await else {
            break;
        };
        admin
            .cx
            .set_problem("join", Some(error.to_string().replace("\n ", "")));
        if matches!(error, Error::Forbidden(_)) {
            return;
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

async fn use_token(admin: &Admin, token: &Token) -> Result<(), Error> {
    let state = admin.store.state();
    let new_cluster = token.cluster != state.replica.cluster();
    if new_cluster {
        admin.store.replace(enrol(admin, token).await?).await?;
    } else if state.root().is_none() {
        let replica = enrol(admin, token).await?;
        admin.store.merge(
            replica.missing_from(state.replica.summary()),
            Duration::ZERO,
        );
    } else if let Some(problem) = admin.cx.problems().remove(sync::PROBLEM) {
        // A holder of the root secret needs no admission, but its node key may have been revoked.
        return Err(Error::Forbidden(problem));
    }

    admin.cx.set_problem("join", None);
    admin.agent.contact(token.addresses.clone()).await?;
    admin.agent.finish_join(new_cluster).await
}

/// Tries the addresses in order, so that one member sees competing uses of a single-use token.
async fn enrol(admin: &Admin, token: &Token) -> Result<Replica, Error> {
    let (key, local) = (token.key(), admin.agent.node_key().id());
    let body = Body {
        author: admin.agent.name(),
        time: now(),
        statement: Statement::Admit(local),
    };
    let request = Enrol(SignedEntry::new(token.cluster, &key, &body));

    let mut lines = vec!["cannot join the cluster:".to_string()];
    for &address in &token.addresses {
        let reason = match admin.agent.call(address, &request).await {
            Ok((_, entries)) => match Replica::invited(token.cluster, key.id(), entries) {
                Some(replica) if replica.trust().is_admitted(local) => return Ok(replica),
                _ => "the response is not signed by the cluster's administrators".into(),
            },
            Err(error @ Error::Forbidden(_)) => return Err(error),
            Err(error) => error.to_string(),
        };
        lines.push(format!("  {address}: {reason}"));
    }
    Err(Error::Unavailable(lines.join("\n")))
}

async fn admit(admin: Admin, peer: NodeId, request: Enrol) -> Result<Vec<SignedEntry>, Error> {
    let state = admin.store.state();
    let trust = state.replica.trust();
    let unknown = || {
        Error::NotFound(
            "the invitation is unknown there; get a new one from `peermon invite`".into(),
        )
    };
    let (signer, body) = request
        .0
        .open(state.replica.cluster())
        .ok_or_else(unknown)?;
    let invitation = trust.invitation(signer).ok_or_else(unknown)?;
    if body.statement != Statement::Admit(peer) {
        return Err(Error::Forbidden("the admission is for another node".into()));
    }
    if trust.revoked().contains_key(&peer) {
        return Err(sync::revoked());
    }

    // A node may repeat its request, for example if the response was lost.
    if !invitation.members.contains_key(&peer) {
        if let Some(reason) = invitation.refusal(now()) {
            admin.cx.count("settings.refused.invitation", 1);
            return Err(Error::Forbidden(format!(
                "the invitation is already {reason}; get a new one from `peermon invite` (with \
                 --reusable for several nodes)"
            )));
        }
        if admin.store.merge(vec![request.0], Duration::ZERO) > 0 {
            return Err(Error::TooMany(
                "the cluster settings are full; see `peermon settings` on a member".into(),
            ));
        }

        admin.cx.emit(JournalEvent {
            time: now(),
            kind: "admin.join".into(),
            node: body.author,
            message: format!("joined with invitation {}", signer.short()),
            data: serde_json::json!({ "id": peer }),
        });
    }
    Ok(admin
        .store
        .state()
        .replica
        .missing_from(&Summary::default()))
}
