//! Issues the challenges that administrator keys sign, and checks the signed requests.

use crate::limits::CHALLENGE_LIFETIME;
use axum::http::request::Parts;
use data_encoding::HEXLOWER;
use peermon_api::Error;
use peermon_api::signing::RequestProof;
use ring::rand::SystemRandom;
use ring::{digest, hmac};
use std::time::{Duration, Instant};

/// A challenge is the server's uptime and an HMAC of it, so issuing one stores nothing and no wall
/// clock is involved.
pub(crate) struct Challenges {
    key: hmac::Key,
    started: Instant,
}

impl Challenges {
    pub(crate) fn new() -> Challenges {
        let key = hmac::Key::generate(hmac::HMAC_SHA256, &SystemRandom::new());
        Challenges {
            key: key.expect("getrandom(2) is available since Linux 3.17"),
            started: Instant::now(),
        }
    }

    pub(crate) fn issue(&self, now: Instant) -> String {
        let uptime = (now - self.started).as_secs().to_be_bytes();
        HEXLOWER.encode(&[&uptime, hmac::sign(&self.key, &uptime).as_ref()].concat())
    }

    /// Checks that `proof` signs this request and a recent challenge. See also [`check_body`].
    pub(crate) fn check(&self, proof: &RequestProof, request: &Parts) -> Result<(), Error> {
        if !self.is_current(&proof.challenge, Instant::now()) {
            return Err(Error::Unauthorised(
                "the request's challenge has expired or is from another daemon; try again".into(),
            ));
        }

        let query = crate::long_query::query_of(request).map(|query| format!("?{query}"));
        let target = format!("{}{}", request.uri.path(), query.unwrap_or_default());
        let message = proof.message(request.method.as_str(), &target);
        let signature = HEXLOWER.decode(proof.signature.as_bytes());
        if !signature.is_ok_and(|signature| peermon_trust::verify(&proof.key, &message, &signature))
        {
            return Err(altered());
        }
        Ok(())
    }

    fn is_current(&self, challenge: &str, now: Instant) -> bool {
        let bytes = HEXLOWER.decode(challenge.as_bytes()).unwrap_or_default();
        bytes.split_first_chunk::<8>().is_some_and(|(uptime, tag)| {
            let issued = Duration::from_secs(u64::from_be_bytes(*uptime));
            hmac::verify(&self.key, uptime, tag).is_ok()
                && (now - self.started).saturating_sub(issued) <= CHALLENGE_LIFETIME
        })
    }
}

/// Checks that `proof` covers this request body.
pub(crate) fn check_body(proof: &RequestProof, body: &[u8]) -> Result<(), Error> {
    let hash = digest::digest(&digest::SHA256, body);
    if HEXLOWER.encode(hash.as_ref()) != proof.body_hash {
        return Err(altered());
    }
    Ok(())
}

fn altered() -> Error {
    Error::Unauthorised(
        "the signature does not match the request; check that no proxy rewrites it".into(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn challenge_is_valid_on_one_server_for_a_minute() {
        let server = Challenges::new();
        let now = Instant::now() + Duration::from_hours(1);
        let challenge = server.issue(now);

        assert!(server.is_current(&challenge, now + CHALLENGE_LIFETIME / 2));
        assert!(!server.is_current(&challenge, now + CHALLENGE_LIFETIME * 2));
        assert!(!Challenges::new().is_current(&challenge, now));
        assert!(!server.is_current("", now));
    }
}
