//! Signs requests and statements with an administrator key. See [`peermon_api::signing`].

use data_encoding::HEXLOWER;
use peermon_api::signing::{RequestProof, Signatures, SignedCall, SigningStep};
use peermon_api::statement::Body;
use peermon_api::{Call, Connection, Error, Route, codec};
use peermon_model::Timestamp;
use peermon_settings::AdminKey;
use ring::digest::{SHA256, digest};
use std::time::UNIX_EPOCH;

/// Returns the `Authorization` header of a request.
pub(crate) fn authorization(
    key: &AdminKey,
    challenge: String,
    method: &str,
    target: &str,
    body: &[u8],
) -> String {
    let mut proof = RequestProof {
        key: key.key().id(),
        challenge,
        body_hash: HEXLOWER.encode(digest(&SHA256, body).as_ref()),
        signature: String::new(),
    };
    proof.signature = HEXLOWER.encode(&key.key().sign(&proof.message(method, target)));
    proof.to_string()
}

/// Sends an encoded control request, signs its statements, and returns the encoded response.
///
/// It signs once, so that a node cannot collect several versions of one change.
pub(crate) fn call(
    daemon: &dyn Connection,
    key: &AdminKey,
    route: &Route,
    request: &[u8],
    approve: &dyn Fn(&Body) -> bool,
) -> Result<Vec<u8>, Error> {
    let call = SignedCall {
        path: route.path.into(),
        request: codec::from_json(request)?,
    };
    let mut step = send(daemon, route, &call)?;
    if let SigningStep::Sign { id, bodies } = &step {
        let now = Timestamp(0) + UNIX_EPOCH.elapsed().unwrap_or_default();
        let signatures = Signatures {
            id: *id,
            signatures: key.sign(bodies, now, approve)?,
        };
        step = send(daemon, route, &signatures)?;
    }

    match step {
        SigningStep::Done { response } => codec::to_json(&response),
        SigningStep::Sign { .. } => Err(Error::Conflict(
            "the node asked for a second set of signatures; check the result with \
             `peermon events --audit` on another node"
                .into(),
        )),
    }
}

/// Sends one step with the time limit of the wrapped request.
fn send<R: Call>(
    daemon: &dyn Connection,
    wrapped: &Route,
    request: &R,
) -> Result<R::Response, Error> {
    let route = R::ROUTE.timeout(wrapped.timeout);
    let response = daemon.send(&route, codec::encode_request(request)?)?;
    codec::decode_response::<R>(&response)
}
