//! Cross-site request forgery (CSRF) protection, based on the `Sec-Fetch-*` and `Origin` headers
//! that browsers send.

use crate::error::ApiError;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};

/// Says whether a request is same-origin. Browsers send it only to HTTPS and loopback URLs.
const SITE: &str = "sec-fetch-site";
const MODE: &str = "sec-fetch-mode";
const DESTINATION: &str = "sec-fetch-dest";
/// Path of the login page.
pub(crate) const LOGIN_PATH: &str = "/login";
/// The pages that another site may link to. They do no work on behalf of the request.
const LINKABLE_PATHS: [&str; 2] = ["/", LOGIN_PATH];

/// Rejects requests that the browser marks as cross-origin, except links to the web UI.
pub(crate) fn check_fetch_metadata(
    method: &Method,
    path: &str,
    headers: &HeaderMap,
) -> Result<(), ApiError> {
    let header_is = |name: &str, expected: &str| {
        headers
            .get(name)
            .is_some_and(|v| v.as_bytes() == expected.as_bytes())
    };
    let is_link = is_safe(method)
        && LINKABLE_PATHS.contains(&path)
        && header_is(MODE, "navigate")
        && header_is(DESTINATION, "document");
    if is_link { Ok(()) } else { check_site(headers) }
}

fn check_site(headers: &HeaderMap) -> Result<(), ApiError> {
    match headers.get(SITE).map(HeaderValue::as_bytes) {
        None | Some(b"same-origin" | b"none") => Ok(()),
        _ => Err(forbidden("cross-origin requests are not allowed")),
    }
}

/// Requires a cookie-authenticated write to prove that it is same-origin.
pub(crate) fn check_cookie_request(method: &Method, headers: &HeaderMap) -> Result<(), ApiError> {
    match is_safe(method) || headers.contains_key(SITE) || headers.contains_key(header::ORIGIN) {
        true => check_write_origin(method, headers),
        false => Err(forbidden(
            "cookie-authenticated writes require an Origin header",
        )),
    }
}

/// Rejects cross-origin writes. Requests without origin headers come from non-browser clients and
/// are allowed.
pub(crate) fn check_write_origin(method: &Method, headers: &HeaderMap) -> Result<(), ApiError> {
    if is_safe(method) {
        return Ok(());
    }

    check_site(headers)?;
    // The browser has already compared the origins, which also works if a proxy rewrites `Host`.
    if headers.contains_key(SITE) {
        return Ok(());
    }

    let Some(origin) = headers.get(header::ORIGIN) else {
        return Ok(());
    };
    // The scheme is `https` behind a TLS-terminating proxy.
    let origin = origin.to_str().unwrap_or_default();
    let authority = origin
        .strip_prefix("http://")
        .or_else(|| origin.strip_prefix("https://"));
    let host = headers.get(header::HOST).and_then(|h| h.to_str().ok());
    match authority.zip(host) {
        Some((a, h)) if a.eq_ignore_ascii_case(h) => Ok(()),
        _ => Err(forbidden("cross-origin requests are not allowed")),
    }
}

fn is_safe(method: &Method) -> bool {
    [Method::GET, Method::HEAD, Method::OPTIONS].contains(method)
}

fn forbidden(reason: &str) -> ApiError {
    let message = format!("{reason}; use this daemon's web UI or a client with its token");
    ApiError::new(StatusCode::FORBIDDEN, "forbidden", message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::http::HeaderName;

    fn headers(text: &'static str) -> HeaderMap {
        let pairs = text.split(';').filter_map(|h| h.trim().split_once(": "));
        pairs
            .map(|(n, v)| (HeaderName::from_static(n), HeaderValue::from_static(v)))
            .collect()
    }

    #[test]
    fn only_navigation_is_allowed_across_origins() {
        let link = "sec-fetch-site: cross-site; sec-fetch-mode: navigate; sec-fetch-dest: document";
        let frame = "sec-fetch-site: cross-site; sec-fetch-mode: navigate; sec-fetch-dest: iframe";
        for (method, input, allowed) in [
            (Method::GET, "", true),
            (Method::POST, "", true),
            (Method::GET, "sec-fetch-site: same-origin", true),
            (Method::GET, "sec-fetch-site: none", true),
            (
                Method::GET,
                "sec-fetch-site: same-site; sec-fetch-mode: no-cors",
                false,
            ),
            (
                Method::GET,
                "sec-fetch-site: cross-site; sec-fetch-mode: cors",
                false,
            ),
            (Method::GET, "sec-fetch-site: nonsense", false),
            (Method::GET, link, true),
            (Method::HEAD, link, true),
            (Method::POST, link, false),
            (Method::GET, frame, false),
        ] {
            assert_eq!(
                check_fetch_metadata(&method, "/", &headers(input)).is_ok(),
                allowed,
                "{method} {input}"
            );
        }
    }

    #[test]
    fn cookie_writes_must_be_same_origin() {
        for (method, input, allowed) in [
            (Method::GET, "", true),
            (Method::POST, "", false),
            (Method::DELETE, "", false),
            (Method::POST, "sec-fetch-site: same-origin", true),
            (Method::POST, "sec-fetch-site: same-site", false),
            (
                Method::POST,
                "host: node7:19811; origin: http://node7:19811",
                true,
            ),
            (
                Method::POST,
                "host: node7:19811; origin: https://NODE7:19811",
                true,
            ),
            (
                Method::DELETE,
                "host: node7:19811; origin: http://node7:19812",
                false,
            ),
            (
                Method::POST,
                "host: node7:19811; origin: http://evil.example.org",
                false,
            ),
            (Method::POST, "host: node7:19811; origin: null", false),
            (
                Method::POST,
                "host: node7:19811; origin: node7:19811",
                false,
            ),
            (Method::POST, "origin: http://node7:19811", false),
            (
                Method::POST,
                "sec-fetch-site: same-origin; host: a; origin: https://b",
                true,
            ),
        ] {
            assert_eq!(
                check_cookie_request(&method, &headers(input)).is_ok(),
                allowed,
                "{method} {input}"
            );
        }
        assert!(
            check_write_origin(&Method::POST, &headers("")).is_ok(),
            "non-browser clients should be allowed"
        );
        assert!(check_write_origin(&Method::POST, &headers("host: a; origin: null")).is_err());
    }
}
