//! Authentication and authorisation of requests.

use crate::error::ApiError;
use crate::routes::App;
use crate::{limits, login, origin};
use axum::extract::{FromRequestParts, Request};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Version, header};
use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;
use subtle::ConstantTimeEq;

/// The transport on which a request arrived. Stored in the request's extensions.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Transport {
    /// The Unix socket, where file permissions control access.
    Unix,
    /// A TCP connection.
    Tcp {
        /// The listener's address.
        local: SocketAddr,
        /// The client's address.
        peer: SocketAddr,
    },
}

/// Validates a request's URL length, origin and credentials before routing.
pub(crate) fn check<B>(
    request: &Request<B>,
    transport: Transport,
    app: &App,
) -> Result<(), ApiError> {
    let uri = request.uri();
    let length = uri.path_and_query().map_or(0, |p| p.as_str().len());
    if length > limits::URL_BYTES_MAX {
        return Err(ApiError::new(
            StatusCode::URI_TOO_LONG,
            "uri_too_long",
            format!(
                "the URL is {length} bytes long; the limit is {}",
                limits::URL_BYTES_MAX
            ),
        ));
    }

    let Transport::Tcp { local, peer } = transport else {
        return Ok(());
    };
    origin::check_fetch_metadata(request.method(), request.headers())?;
    match &app.token {
        Some(_) if PUBLIC_PATHS.contains(&uri.path()) => Ok(()),
        Some(token) => authenticate(
            request.method(),
            request.headers(),
            token,
            (local, peer),
            app,
        ),
        None => check_host(request, local),
    }
}

/// Paths that need no authentication.
const PUBLIC_PATHS: &[&str] = &[
    "/healthz",
    login::PATH,
    login::STYLE_PATH,
    login::LOGOUT_PATH,
];

/// Accepts a request that has a valid bearer token or session cookie.
fn authenticate(
    method: &Method,
    headers: &HeaderMap,
    token: &str,
    addresses: (SocketAddr, SocketAddr),
    app: &App,
) -> Result<(), ApiError> {
    let (local, peer) = addresses;
    let now = Instant::now();

    if let Some(authorization) = headers.get(header::AUTHORIZATION).filter(|v| !is_basic(v)) {
        app.auth_throttle
            .check(peer.ip(), now)
            .map_err(|retry_after| {
                let message = format!(
                    "too many incorrect tokens from {}; try again in {} s",
                    peer.ip(),
                    retry_after.as_secs() + 1
                );
                ApiError::new(StatusCode::TOO_MANY_REQUESTS, "auth_throttled", message)
            })?;
        return check_bearer(authorization, token)
            .inspect_err(|_| app.auth_throttle.record_failure(peer.ip(), now));
    }

    if login::session_id(headers, local.port()).is_some_and(|id| app.sessions.refresh(id, now)) {
        // Browsers attach cookies automatically, so cookie authentication needs a CSRF check.
        return origin::check_cookie_request(method, headers);
    }

    Err(ApiError::new(
        StatusCode::UNAUTHORIZED,
        "unauthorised",
        "authentication required; pass --token-file, send `Authorization: Bearer TOKEN`, log in \
         at /login, or use the daemon's Unix socket",
    ))
}

/// Returns whether the header uses Basic authentication. Such credentials are meant for a reverse
/// proxy and do not count as a failed login.
pub(crate) fn is_basic(authorization: &HeaderValue) -> bool {
    authorization
        .as_bytes()
        .get(..6)
        .is_some_and(|scheme| scheme.eq_ignore_ascii_case(b"basic "))
}

fn check_bearer(authorization: &HeaderValue, token: &str) -> Result<(), ApiError> {
    let scheme_end = authorization
        .as_bytes()
        .iter()
        .position(|&b| b == b' ')
        .unwrap_or(authorization.len());
    let (scheme, rest) = authorization.as_bytes().split_at(scheme_end);
    if !scheme.eq_ignore_ascii_case(b"bearer")
        || !constant_time_eq(rest.trim_ascii(), token.as_bytes())
    {
        let message = "incorrect token; send the contents of the daemon's api.token_file as \
                       `Authorization: Bearer TOKEN`";
        return Err(ApiError::new(
            StatusCode::UNAUTHORIZED,
            "unauthorised",
            message,
        ));
    }
    Ok(())
}

/// Compares two byte strings in a time that depends only on their lengths, to prevent timing
/// attacks.
pub(crate) fn constant_time_eq(a: &[u8], b: &[u8]) -> bool {
    a.ct_eq(b).into()
}

/// Prevents DNS rebinding by accepting only local names and addresses in the `Host` header.
fn check_host<B>(request: &Request<B>, local: SocketAddr) -> Result<(), ApiError> {
    let in_url = request.uri().host();
    let in_header = match request.headers().get(header::HOST) {
        Some(h) => Some(h.to_str().map_err(|_| bad_host("<non-ASCII>"))?),
        // `Host` is optional in HTTP/1.0, which browsers do not use.
        None if request.version() < Version::HTTP_11 || in_url.is_some() => None,
        None => {
            return Err(ApiError::new(
                StatusCode::BAD_REQUEST,
                "bad_request",
                "the Host header is missing",
            ));
        }
    };
    match in_url
        .into_iter()
        .chain(in_header)
        .find(|name| !is_local_host(name, local))
    {
        Some(other) => Err(bad_host(other)),
        None => Ok(()),
    }
}

fn bad_host(host: &str) -> ApiError {
    let host: String = host.chars().take(80).collect();
    let message = format!(
        "host {host:?} is not allowed; use localhost or the daemon's IP address, or configure a \
         token"
    );
    ApiError::new(StatusCode::FORBIDDEN, "forbidden", message)
}

fn is_local_host(authority: &str, local: SocketAddr) -> bool {
    let without_port = |s: &str| -> Option<String> {
        match s.strip_prefix('[') {
            Some(rest) => {
                let (ip, port) = rest.split_once(']')?;
                (port.is_empty() || is_port(port.strip_prefix(':')?)).then(|| ip.to_string())
            }
            // More than one colon without brackets can only be a bare IPv6 address.
            None => match s.rsplit_once(':') {
                Some((name, port)) if !name.contains(':') => {
                    is_port(port).then(|| name.to_string())
                }
                _ => Some(s.to_string()),
            },
        }
    };

    let Some(name) = without_port(authority) else {
        return false;
    };
    match name.parse::<IpAddr>() {
        Ok(ip) => ip.to_canonical().is_loopback() || ip.to_canonical() == local.ip().to_canonical(),
        Err(_) => name.eq_ignore_ascii_case("localhost") || name.eq_ignore_ascii_case("localhost."),
    }
}

fn is_port(s: &str) -> bool {
    s.is_empty() || s.parse::<u16>().is_ok()
}

impl FromRequestParts<Arc<App>> for Transport {
    type Rejection = Infallible;
    async fn from_request_parts(parts: &mut Parts, _: &Arc<App>) -> Result<Self, Infallible> {
        Ok(*parts
            .extensions
            .get()
            .expect("the transport is set on every request"))
    }
}

/// An extractor for handlers that change state or reveal secrets. Requires the Unix socket or a
/// bearer token.
///
/// A session cookie is not enough, because browsers also send it to other services on the same
/// host.
pub(crate) struct Privileged;

impl FromRequestParts<Arc<App>> for Privileged {
    type Rejection = ApiError;
    async fn from_request_parts(parts: &mut Parts, app: &Arc<App>) -> Result<Self, ApiError> {
        match parts.extensions.get::<Transport>() {
            Some(Transport::Unix) => Ok(Privileged),
            // `check` has already verified the token.
            Some(Transport::Tcp { .. })
                if app.token.is_some()
                    && parts
                        .headers
                        .get(header::AUTHORIZATION)
                        .is_some_and(|v| !is_basic(v)) =>
            {
                Ok(Privileged)
            }
            _ => Err(ApiError::new(
                StatusCode::UNAUTHORIZED,
                "unauthorised",
                "this request needs write access; use the Unix socket as root or a member of its \
                 group, or configure api.token_file and send `Authorization: Bearer TOKEN`",
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn constant_time_eq_compares_content_and_length() {
        for (a, b, equal) in [
            ("", "", true),
            ("a", "a", true),
            ("a", "b", false),
            ("ab", "a", false),
            ("a", "ab", false),
        ] {
            assert_eq!(
                constant_time_eq(a.as_bytes(), b.as_bytes()),
                equal,
                "{a} {b}"
            );
        }
    }

    #[test]
    fn only_local_hosts_are_accepted() {
        let local = "127.0.0.1:19811".parse().expect("an address");
        for (host, expected) in [
            ("localhost", true),
            ("LocalHost:19811", true),
            ("127.0.0.1:19811", true),
            ("127.8.8.8", true),
            ("[::1]:19811", true),
            ("[::1]", true),
            ("::1", true),
            ("localhost:", true),
            ("example.org", false),
            ("example.org:19811", false),
            ("localhost.example.org", false),
            ("127.0.0.1.example.org", false),
            ("10.0.0.1", false),
            ("", false),
            ("[::1", false),
            ("[::1]x", false),
            ("localhost:x", false),
            ("user@localhost", false),
        ] {
            assert_eq!(is_local_host(host, local), expected, "{host}");
        }
        assert!(is_local_host(
            "[fd00::7]:1",
            "[fd00::7]:1".parse().expect("an address")
        ));
    }
}
