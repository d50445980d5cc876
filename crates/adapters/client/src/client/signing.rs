//! Signs requests and statements with an administrator key. See [`peermon_api::signing`].

use super::Client;
use data_encoding::HEXLOWER;
use peermon_api::signing::{RequestProof, Signatures, SignedCall, SigningStep};
use peermon_api::{Call, Error, Route, codec};
use peermon_model::{NodeId, Timestamp};
use peermon_settings::{AdminKey, Editor};
use ring::digest::{SHA256, digest};
use ring::rand::{SecureRandom, SystemRandom};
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

/// Sends an encoded control request, builds and signs its statements, and returns the encoded
/// response.
///
/// It signs once, so that a node cannot collect several versions of one change.
pub(crate) fn call(
    daemon: &Client,
    key: &AdminKey,
    editors: &[Editor],
    route: &Route,
    request: &[u8],
) -> Result<Vec<u8>, Error> {
    let mut seed = [0; 32];
    SystemRandom::new()
        .fill(&mut seed)
        .expect("getrandom(2) is available since Linux 3.17");
    let call = SignedCall {
        path: route.path.into(),
        request: codec::from_json(request)?,
        key: Some(key.key().id()),
        seed: Some(NodeId(seed)),
    };
    let mut step = send(daemon, route, &call)?;
    if let SigningStep::Sign { id, bodies, basis } = step {
        let editor = editors.iter().find(|editor| editor.path == route.path);
        let basis = basis.and_then(|basis| serde_json::from_value(basis).ok());
        let (editor, basis) = editor.zip(basis).ok_or_else(|| unexpected_change(route))?;
        let now = Timestamp(0) + UNIX_EPOCH.elapsed().unwrap_or_default();
        let signatures = key.sign((editor, request), basis, seed, now, &bodies)?;
        step = send(daemon, route, &Signatures { id, signatures })?;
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
fn send<R: Call>(daemon: &Client, wrapped: &Route, request: &R) -> Result<R::Response, Error> {
    let route = R::ROUTE.timeout(wrapped.timeout);
    let response = daemon.send_as_is(&route, codec::encode_request(request)?)?;
    codec::decode_response::<R>(&response)
}

fn unexpected_change(route: &Route) -> Error {
    Error::Conflict(format!(
        "nothing was signed, because the node asks for a change that this client cannot build for \
         {}; it runs another version or is compromised, so use another node",
        route.path
    ))
}
