//! Requests by a person whose administrator key stays in the client.
//!
//! The key signs twice. Each HTTP request carries a [`RequestProof`], which identifies the person.
//! A request that changes the cluster is wrapped in a [`SignedCall`]: the daemon validates it and
//! waits for signatures. The client builds the statements from its own request and the signed
//! settings, and signs only those. The daemon never holds a reusable credential.

use crate::{Call, Role, Route};
use peermon_model::NodeId;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;
use utoipa::ToSchema;

/// The path from which a client gets a [`Challenge`], without credentials.
pub const CHALLENGE_PATH: &str = "/api/v1/challenge";
/// Longer than the time limit of any wrapped request, which applies as well.
const TIMEOUT: Duration = Duration::from_mins(15);

/// A value that ties a signed request to one daemon and one minute.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Challenge {
    /// Hexadecimal digits.
    pub challenge: String,
}

/// The value of the `Authorization` header of a request by a person.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RequestProof {
    /// The person's public key.
    pub key: NodeId,
    /// From [`Challenge`].
    pub challenge: String,
    /// The SHA-256 hash of the request's body, in hexadecimal.
    pub body_hash: String,
    /// The Ed25519 signature of [`RequestProof::message`], in hexadecimal.
    pub signature: String,
}

impl RequestProof {
    /// The name of the authentication scheme.
    pub const SCHEME: &str = "Peermon-Key";

    /// Parses the part of the header after the scheme.
    pub fn parse(text: &str) -> Option<RequestProof> {
        let mut parts = text.splitn(4, '.');
        Some(RequestProof {
            key: parts.next()?.parse().ok()?,
            challenge: parts.next()?.into(),
            body_hash: parts.next()?.into(),
            signature: parts.next()?.into(),
        })
    }

    /// Returns the signed bytes for a request. `target` is its path and query.
    pub fn message(&self, method: &str, target: &str) -> Vec<u8> {
        let challenge = &self.challenge;
        let body_hash = &self.body_hash;
        format!("peermon request\0{challenge}\n{method} {target}\n{body_hash}").into_bytes()
    }
}

impl fmt::Display for RequestProof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} {}.{}.{}.{}",
            Self::SCHEME,
            self.key,
            self.challenge,
            self.body_hash,
            self.signature
        )
    }
}

/// Calls a POST endpoint, and returns any statements that the caller's key must sign.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SignedCall {
    /// The endpoint's path below `/api/v1/`, such as `drain`.
    pub path: String,
    /// The endpoint's request.
    pub request: serde_json::Value,
    /// The signer's public key, which tells two people with one name apart.
    #[serde(default)]
    #[schema(value_type = Option<String>)]
    pub key: Option<NodeId>,
    /// 64 random hexadecimal digits, from which the statements take their IDs and secrets. If it is
    /// given, the daemon sends the basis from which the client can build the statements itself.
    #[serde(default)]
    #[schema(value_type = Option<String>)]
    pub seed: Option<NodeId>,
}

impl Call for SignedCall {
    type Response = SigningStep;
    const ROUTE: Route = Route::control("signed/call", Role::Admin).timeout(TIMEOUT);
}

/// Supplies the signatures that a call is waiting for.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Signatures {
    /// The ID of the step.
    pub id: u32,
    /// One Ed25519 signature per body, in hexadecimal. Each covers `peermon setting`, a zero byte,
    /// the 32 bytes of the cluster ID and the body.
    pub signatures: Vec<String>,
}

impl Call for Signatures {
    type Response = SigningStep;
    const ROUTE: Route = Route::control("signed/signatures", Role::Admin).timeout(TIMEOUT);
}

/// The progress of a call by a person.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(tag = "step", rename_all = "snake_case")]
pub enum SigningStep {
    /// The call waits up to 10 s for signatures.
    Sign {
        /// The ID to send with the signatures.
        id: u32,
        /// The statements as JSON text. Sign them as they are only if you trust the node.
        bodies: Vec<String>,
        /// The signed settings and the facts from which they were built, if the call had a seed.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        basis: Option<serde_json::Value>,
    },
    /// The call has finished.
    Done {
        /// The endpoint's response.
        response: serde_json::Value,
    },
}

/// Asks a member who can administer its cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CountAdministrators {}

impl Call for CountAdministrators {
    type Response = AdministratorCount;
    const ROUTE: Route = Route::peer("administrators/count");
}

/// The ways to administer a cluster.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct AdministratorCount {
    /// The people whose keys are valid.
    pub people: usize,
    /// The live nodes with the role root or admin.
    pub nodes: usize,
}
