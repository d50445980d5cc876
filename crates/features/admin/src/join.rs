//! Joins a cluster with an invitation.
//!
//! The new node signs a request with the token's key. Any member checks it against the replicated
//! invitation and countersigns it. No administrator has to be online, and the token is never sent.

use crate::api::{Join, Joined};
use crate::refusals::Refusals;
use crate::{Admin, refusals, sync};
use peermon_api::statement::{RECEIVER_PREFIX, SOURCE_PREFIX, TOKEN_PREFIX};
use peermon_api::{Call, Caller, Error, JournalEvent, Route};
use peermon_model::Principal;
use peermon_model::{Backoff, NodeId};
use peermon_runtime::on_runtime;
use peermon_settings::InvitationState;
use peermon_settings::{
    Admission, Body, Replica, SignedEntry, Spent, Statement, Token, admission_request,
    is_admission_request,
};
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::time::Duration;

/// Explicit addresses in a request.
const ADDRESSES_MAX: usize = 32;
/// The delays between attempts to use a saved token.
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));

/// Where a token comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    /// `peermon join` has passed it to the running daemon.
    Command,
    /// It was in the state directory when the daemon started.
    Saved,
}

/// Asks for the key with which a member countersigns admissions.
#[derive(Serialize, Deserialize)]
struct GetAdmitter {}

impl Call for GetAdmitter {
    type Response = NodeId;
    const ROUTE: Route = Route::peer_binary("guest/admitter");
}

/// Asks for admission. The new member then pulls the entries.
#[derive(Serialize, Deserialize)]
struct Enrol {
    name: String,
    admission: Admission,
    /// Whether the token was saved, as in a disk image, so that no person sees a refusal.
    #[serde(default)]
    is_unattended: bool,
}

/// The response to [`Enrol`]. The new node cannot trust its sender yet, so it contains no text.
#[derive(Serialize, Deserialize)]
enum Enrolment {
    Admitted,
    UnknownInvitation,
    Spent(Spent),
    /// The node's key is revoked, as these entries should prove.
    NodeRevoked(Vec<SignedEntry>),
    /// This member may not admit the node, or has no space for it.
    Unable,
}

impl Call for Enrol {
    type Response = Enrolment;
    const ROUTE: Route = Route::peer_binary("guest/enrol");
}

pub(crate) fn start(admin: &Admin, token: Option<Token>) {
    admin.cx.router.call(admin, join);
    admin.cx.router.peer_call(admin, admitter);
    let refusals = refusals::start(admin);
    admin.cx.router.peer_call(&(admin.clone(), refusals), admit);
    if let Some(token) = token {
        admin.cx.spawn(use_saved_token(admin.clone(), token));
    }
}

async fn join(admin: Admin, caller: Caller, request: Join) -> Result<Joined, Error> {
    if !matches!(caller.principal, Principal::User(_) | Principal::Daemon) {
        return Err(Error::Forbidden(
            "an administrator key or token cannot move a node; run `peermon join` as root on it"
                .into(),
        ));
    }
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
    if new_cluster && !request.force && is_in_use(&admin) {
        return Err(Error::Conflict(
            "the token is for a different cluster, and this node's cluster has other nodes or \
             settings; run `peermon invite` here and join the other node instead, or add --force to \
             switch clusters and lose this one's rules, receivers, sources and dashboards"
                .into(),
        ));
    }

    let contacting = addresses.iter().map(ToString::to_string).collect();
    match token {
        Some(token) => {
            let token = Token { addresses, ..token };
            on_runtime(async move { use_token(&admin, &token, Origin::Command).await }).await??;
        }
        None => admin.agent.contact(addresses).await?,
    }
    Ok(Joined {
        contacting,
        new_cluster,
    })
}

/// Returns whether the cluster is more than a new installation. Members that are off count, because
/// this node may have the last copy of their settings.
fn is_in_use(admin: &Admin) -> bool {
    let (table, state) = (admin.cx.host.table(), admin.store.state());
    let mut members = table.nodes.iter().filter(|node| !node.hidden);
    let mut settings = ["alert/rule/", RECEIVER_PREFIX, SOURCE_PREFIX, "dashboard/"].into_iter();
    members.any(|node| node.record.id != table.me)
        || settings.any(|prefix| state.replica.values(prefix).next().is_some())
}

async fn use_saved_token(admin: Admin, token: Token) {
    let cluster = admin.store.state().replica.cluster();
    let mut backoff = RETRY;

    // A later `peermon join` takes precedence.
    while admin.store.state().replica.cluster() == cluster {
        let Err(error) = use_token(&admin, &token, Origin::Saved).await else {
            break;
        };
        admin
            .cx
            .set_problem("join", Some(error.to_string().replace("\n ", "")));
        // A refusal is final, but each attempt tells the cluster that this machine is still left out.
        let delay = match error {
            Error::Forbidden(_) => refusals::REMINDER_INTERVAL,
            _ => backoff.next_delay(),
        };
        tokio::time::sleep(delay).await;
    }
}

async fn use_token(admin: &Admin, token: &Token, origin: Origin) -> Result<(), Error> {
    let state = admin.store.state();
    let new_cluster = token.cluster != state.replica.cluster();
    if new_cluster || state.lost.is_some() {
        let replica = enrol(admin, token, origin).await?;
        admin.store.replace(replica).await?;
    } else if state.root().is_none() {
        let replica = enrol(admin, token, origin).await?;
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
async fn enrol(admin: &Admin, token: &Token, origin: Origin) -> Result<Replica, Error> {
    let local = admin.agent.node_key().id();
    let mut lines = vec!["cannot join the cluster:".to_string()];
    for &address in &token.addresses {
        let reason = match request_admission(admin, token, origin, address).await {
            Ok(Enrolment::Admitted) => {
                let entries = sync::fetch_all(admin, token.cluster, address).await;
                match entries.map(|all| Replica::invited(token.cluster, token.key().id(), all)) {
                    Ok(Some(replica)) if replica.trust().is_admitted(local) => return Ok(replica),
                    Ok(_) => "the response is not signed by the cluster's administrators".into(),
                    Err(error) => error.to_string(),
                }
            }
            Ok(Enrolment::Spent(spent)) => {
                return Err(Error::Forbidden(format!(
                    "the invitation is already {}, according to {address}; get a new one from \
                     `peermon invite`, with the same labels (and --reusable for several nodes)",
                    spent.name()
                )));
            }
            Ok(Enrolment::NodeRevoked(notice)) => {
                let state = admin.store.state();
                let empty = Replica::new(token.cluster, state.replica.initial_key().clone());
                let is_same_cluster = state.replica.cluster() == token.cluster;
                let known = if is_same_cluster {
                    &state.replica
                } else {
                    &empty
                };
                if known.is_revocation_notice(&notice, local) {
                    return Err(sync::revoked());
                }
                "it refuses this node's key; see `peermon nodes --members` on a member".into()
            }
            Ok(Enrolment::UnknownInvitation) => {
                "the invitation is unknown there; get a new one from `peermon invite`".into()
            }
            Ok(Enrolment::Unable) => "it cannot admit this node; only the node that created an \
                                      --admin invitation accepts it, and a cluster has room for \
                                      about 4,000 admissions"
                .into(),
            Err(error) => error.to_string(),
        };
        lines.push(format!("  {address}: {reason}"));
    }
    Err(Error::Unavailable(lines.join("\n")))
}

async fn request_admission(
    admin: &Admin,
    token: &Token,
    origin: Origin,
    address: SocketAddr,
) -> Result<Enrolment, Error> {
    let (_, admitter) = admin.agent.call(address, &GetAdmitter {}).await?;
    let local = admin.agent.node_key().id();
    // A former installation may still hold the name, so that this node is listed under another.
    let table = admin.cx.host.table();
    let claimed = table.node(&table.me).and_then(|me| me.claimed.as_ref());
    let name = claimed.map_or_else(|| admin.agent.name(), ToString::to_string);
    let admission = admission_request(token.cluster, &token.key(), local, &name, admitter);
    let request = Enrol {
        name,
        admission,
        is_unattended: origin == Origin::Saved,
    };
    let (_, enrolment) = admin.agent.call(address, &request).await?;
    Ok(enrolment)
}

async fn admitter(admin: Admin, _: NodeId, _: GetAdmitter) -> Result<NodeId, Error> {
    let state = admin.store.state();
    Ok(state.admitting_key(admin.agent.node_key()).id())
}

async fn admit(
    (admin, refusals): (Admin, Refusals),
    peer: NodeId,
    request: Enrol,
) -> Result<Enrolment, Error> {
    let Enrol {
        name,
        admission,
        is_unattended,
    } = request;
    let state = admin.store.state();
    let cluster = state.replica.cluster();
    let trust = state.replica.trust();
    let key = state.admitting_key(admin.agent.node_key());

    let invitation = trust.invitation(admission.invitation).filter(|_| {
        admission.node == peer && is_admission_request(cluster, &admission, &name, key.id())
    });
    let Some(invitation) = invitation else {
        return Ok(Enrolment::UnknownInvitation);
    };
    if trust.revoked().contains_key(&peer) {
        return Ok(Enrolment::NodeRevoked(
            state.replica.revocation_notice(peer),
        ));
    }

    // A node may repeat its request, for example if the response was lost.
    if !invitation.members.contains_key(&peer) {
        let time = peermon_runtime::now();
        let orphaned = is_orphaned(&state.replica, invitation).then_some(Spent::Revoked);
        if let Some(spent) = invitation.spent(time).or(orphaned) {
            admin.cx.count("settings.refused.invitation", 1);
            tracing::info!(name, invitation = spent.name(), "refused a node");
            // A revoked member still has its single-use invitation, and must not be able to page.
            if is_unattended && invitation.terms.reusable {
                refusals.add(peer, &name, invitation, spent);
            }
            return Ok(Enrolment::Spent(spent));
        }
        let body = Body {
            position: state
                .replica
                .next_position(key.id(), admin.store.run, time)?,
            ..Body::new(name, time, Statement::Admit(admission))
        };
        let entry = SignedEntry::new(cluster, &key, &body);
        if admin.store.merge(vec![entry], Duration::ZERO) > 0 {
            admin.cx.count("settings.refused.admission", 1);
            return Ok(Enrolment::Unable);
        }

        admin.cx.emit(JournalEvent {
            time,
            kind: "admin.join".into(),
            node: body.author,
            message: format!("joined with invitation {}", invitation.terms.id.short()),
            data: serde_json::json!({ "id": peer }),
        });
    }
    Ok(Enrolment::Admitted)
}

/// Returns whether an API token that no longer exists created the invitation.
fn is_orphaned(replica: &Replica, invitation: &InvitationState) -> bool {
    let author = invitation.author.split('@').next().unwrap_or_default();
    // The token in a file has a name in parentheses, and is not in the settings.
    let Principal::Token(name) = Principal::from(author) else {
        return false;
    };
    let token = replica.value(&format!("{TOKEN_PREFIX}{name}"));
    let token = token.and_then(|text| text.parse::<serde_json::Value>().ok());
    let created = token.and_then(|token| token["created"].as_f64());
    // A later token can have the same name.
    !name.starts_with('(')
        && created.is_none_or(|created| created > invitation.created.as_seconds())
}
