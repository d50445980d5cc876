//! Runs requests whose statements are signed by the client. See [`peermon_api::signing`].
//!
//! The wrapped request runs until its handler commits a change. It is then suspended, and
//! resumes when the client sends the signatures.

use crate::{Admin, random};
use data_encoding::HEXLOWER;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use peermon_api::signing::{Signatures, SignedCall, SigningStep};
use peermon_api::{Caller, Dispatch, Error, Method};
use peermon_model::NodeId;
use peermon_model::Principal;
use peermon_runtime::Context;
use peermon_settings::Basis;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// Time that a client has to sign. A suspended handler may hold its feature's locks.
const SIGNING_TIMEOUT: Duration = Duration::from_secs(10);
/// Suspended requests. Each can hold a request body of several megabytes.
const SUSPENDED_MAX: usize = 16;

tokio::task_local! {
    /// The client of the request that is running.
    static CLIENT: ClientSigner;
}

/// A change's connection to the client that signs it.
#[derive(Clone)]
pub(crate) struct ClientSigner {
    proposals: mpsc::Sender<Proposal>,
    /// See [`SignedCall::key`].
    pub(crate) key: Option<NodeId>,
    /// See [`SignedCall::seed`].
    pub(crate) seed: Option<[u8; 32]>,
}

impl ClientSigner {
    /// Returns the client of the current [`SignedCall`].
    pub(crate) fn current() -> Result<ClientSigner, Error> {
        CLIENT.try_with(Clone::clone).map_err(|_| {
            Error::BadRequest(
                "an administrator key signs in the client; send this request through \
                 /api/v1/signed/call"
                    .into(),
            )
        })
    }

    /// Returns one unverified signature for each body.
    pub(crate) async fn sign(
        &self,
        bodies: Vec<String>,
        basis: Option<Basis>,
    ) -> Result<Vec<Vec<u8>>, Error> {
        let count = bodies.len();
        let (reply, signatures) = oneshot::channel();
        self.proposals
            .send(Proposal {
                bodies,
                basis,
                reply,
            })
            .await
            .ok();

        let signatures = signatures.await.unwrap_or_default();
        let decode = |text: &String| HEXLOWER.decode(text.as_bytes()).ok();
        let decoded: Vec<_> = signatures.iter().map_while(decode).collect();
        if decoded.len() != count {
            return Err(Error::BadRequest(format!(
                "nothing was changed: expected {count} signatures in hexadecimal"
            )));
        }
        Ok(decoded)
    }
}

struct Proposal {
    basis: Option<Basis>,
    bodies: Vec<String>,
    reply: oneshot::Sender<Vec<String>>,
}

/// A wrapped request. It makes progress only while it is polled.
struct Request {
    principal: Principal,
    response: BoxFuture<'static, Result<Vec<u8>, Error>>,
    proposals: mpsc::Receiver<Proposal>,
}

struct Suspended {
    request: Request,
    reply: oneshot::Sender<Vec<String>>,
}

struct Requests {
    cx: Context,
    suspended: Mutex<BTreeMap<u32, Suspended>>,
}

pub(crate) fn start(admin: &Admin) {
    let requests = Arc::new(Requests {
        cx: admin.cx.clone(),
        suspended: Mutex::default(),
    });
    admin.cx.router.call(&requests, Requests::begin);
    admin.cx.router.call(&requests, Requests::resume);
}

impl Requests {
    async fn begin(
        self: Arc<Self>,
        caller: Caller,
        call: SignedCall,
    ) -> Result<SigningStep, Error> {
        let endpoints = self.cx.router.endpoints();
        let is_control = endpoints.iter().any(|endpoint| {
            let route = endpoint.route;
            route.path == call.path && route.method == Method::Control && !endpoint.streaming
        });
        if !is_control || call.path.starts_with("signed/") {
            return Err(Error::NotFound(format!(
                "\"{:.80}\" is not the path of a POST endpoint; check the daemon's version",
                call.path
            )));
        }

        // The change would appear to succeed, and reach no other node.
        if let Some(problem) = self.cx.problems().remove(crate::sync::PROBLEM) {
            return Err(Error::Conflict(format!(
                "use another node, because {problem}"
            )));
        }

        let principal = caller.principal.clone();
        let body = call.request.to_string().into_bytes();
        let reply = self
            .cx
            .router
            .dispatch(caller, Method::Control, &call.path, body);
        let response = async {
            let stopping = || Error::Unavailable("the daemon is stopping".into());
            reply.await?.next().await.ok_or_else(stopping)?
        };

        let (client, proposals) = mpsc::channel(1);
        let client = ClientSigner {
            proposals: client,
            key: call.key,
            seed: call.seed.map(|seed| seed.0),
        };
        let request = Request {
            principal,
            response: Box::pin(CLIENT.scope(client, response)),
            proposals,
        };
        self.run(request).await
    }

    async fn resume(
        self: Arc<Self>,
        caller: Caller,
        Signatures { id, signatures }: Signatures,
    ) -> Result<SigningStep, Error> {
        let Some(Suspended { request, reply }) = self.take(id, &caller.principal) else {
            return Err(Error::NotFound(
                "nothing was changed, because the signatures came too late; try again".into(),
            ));
        };
        reply.send(signatures).ok();
        self.run(request).await
    }

    async fn run(self: Arc<Self>, mut request: Request) -> Result<SigningStep, Error> {
        let Proposal {
            bodies,
            basis,
            reply,
        } = tokio::select! {
            response = &mut request.response => {
                let response = serde_json::from_slice(&response?).expect("responses are JSON");
                return Ok(SigningStep::Done { response });
            }
            Some(proposal) = request.proposals.recv() => proposal,
        };

        let id = u32::from_le_bytes(random());
        let principal = request.principal.clone();
        {
            let mut suspended = self.suspended.lock();
            if suspended.len() >= SUSPENDED_MAX {
                return Err(Error::TooMany(format!(
                    "{SUSPENDED_MAX} changes are waiting for signatures on this node; try again"
                )));
            }
            suspended.insert(id, Suspended { request, reply });
        }

        let this = Arc::clone(&self);
        self.cx.spawn(async move {
            tokio::time::sleep(SIGNING_TIMEOUT).await;
            this.take(id, &principal);
        });
        let basis = basis.map(|basis| serde_json::json!(basis));
        Ok(SigningStep::Sign { id, bodies, basis })
    }

    fn take(&self, id: u32, principal: &Principal) -> Option<Suspended> {
        let mut suspended = self.suspended.lock();
        if suspended.get(&id)?.request.principal != *principal {
            return None;
        }
        suspended.remove(&id)
    }
}
