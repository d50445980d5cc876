//! Accepts the user and role that a trusted reverse proxy has authenticated.
//!
//! The proxy proves itself with a secret and not by its address, because every local user can
//! connect from the address of a proxy on the same host.

use axum::http::HeaderMap;
use peermon_api::{Caller, Error, Role};
use peermon_model::Principal;
use subtle::ConstantTimeEq;

const SECRET_HEADER: &str = "X-Peermon-Proxy-Secret";
const USER_HEADER: &str = "X-Peermon-User";
const ROLE_HEADER: &str = "X-Peermon-Role";
/// Leaves room for a mail address. The name is stored with every change.
const USER_BYTES_MAX: usize = 128;

/// Returns the caller that the proxy names, or `None` if the request does not claim to be from it.
///
/// # Errors
///
/// Returns [`Error::Forbidden`] if the secret is wrong, or the user or role is invalid. Logging in
/// would not help in these cases.
pub(crate) fn caller(secret: Option<&str>, headers: &HeaderMap) -> Result<Option<Caller>, Error> {
    let Some(presented) = header(headers, SECRET_HEADER)? else {
        return Ok(None);
    };
    if !secret.is_some_and(|secret| secret.as_bytes().ct_eq(presented.as_bytes()).into()) {
        return Err(Error::Forbidden(format!(
            "incorrect {SECRET_HEADER}; it must match the daemon's api.proxy_secret_file"
        )));
    }

    let user = header(headers, USER_HEADER)?.unwrap_or_default();
    if !(1..=USER_BYTES_MAX).contains(&user.len()) || user.contains(char::is_control) {
        return Err(Error::Forbidden(format!(
            "the proxy must name the user in {USER_HEADER}, in up to {USER_BYTES_MAX} bytes"
        )));
    }
    let role = match header(headers, ROLE_HEADER)? {
        None | Some("" | "viewer") => Role::Viewer,
        Some("user") => Role::User,
        Some("admin") => Role::Admin,
        Some(_) => {
            return Err(Error::Forbidden(format!(
                "the proxy must set {ROLE_HEADER} to viewer, user or admin"
            )));
        }
    };
    Ok(Some(Caller {
        principal: Principal::ProxyUser(user.into()),
        role,
    }))
}

/// Refuses a repeated header, which means that the proxy has kept the one that its client sent.
fn header<'a>(headers: &'a HeaderMap, name: &str) -> Result<Option<&'a str>, Error> {
    let mut values = headers.get_all(name).iter();
    let first = values.next().map(|value| str::from_utf8(value.as_bytes()));
    match (first.transpose(), values.next()) {
        (Ok(text), None) => Ok(text),
        _ => Err(Error::Forbidden(format!(
            "the proxy must replace {name} with one value in UTF-8"
        ))),
    }
}
