use ring::hmac;
use std::fmt;
use subtle::ConstantTimeEq;

/// Length of a cookie in bytes.
pub const COOKIE_BYTES: usize = 16;

/// Creates and verifies stateless address-validation cookies, as in DTLS (RFC 6347, section 4.2.1).
///
/// A cookie is valid in the time slot in which it was created and in the next one.
pub struct CookieKey(hmac::Key);

impl CookieKey {
    /// Creates a key from a secret known only to the local node.
    pub fn new(secret: &[u8; 32]) -> Self {
        CookieKey(hmac::Key::new(hmac::HMAC_SHA256, secret))
    }

    /// Returns the cookie for a time slot. `peer` is the data to bind it to, such as the source
    /// address.
    pub fn cookie(&self, slot: u64, peer: &[u8]) -> [u8; COOKIE_BYTES] {
        let mut context = hmac::Context::with_key(&self.0);
        context.update(&slot.to_le_bytes());
        context.update(peer);
        let mut cookie = [0; COOKIE_BYTES];
        cookie.copy_from_slice(&context.sign().as_ref()[..COOKIE_BYTES]);
        cookie
    }

    /// Returns whether the cookie was created for `peer` in this slot or the previous one.
    pub fn is_valid(&self, slot: u64, peer: &[u8], cookie: &[u8; COOKIE_BYTES]) -> bool {
        [slot, slot.wrapping_sub(1)]
            .iter()
            .any(|slot| self.cookie(*slot, peer).ct_eq(cookie).into())
    }
}

impl fmt::Debug for CookieKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CookieKey")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cookie_is_bound_to_peer_key_and_two_slots() {
        let key = CookieKey::new(&[1; 32]);
        let cookie = key.cookie(7, b"a");
        assert!(key.is_valid(7, b"a", &cookie) && key.is_valid(8, b"a", &cookie));
        assert!(
            !key.is_valid(9, b"a", &cookie)
                && !key.is_valid(7, b"b", &cookie)
                && !CookieKey::new(&[2; 32]).is_valid(7, b"a", &cookie)
        );
    }
}
