//! Cross-site request forgery (CSRF) protection.
//!
//! Browsers omit `Sec-Fetch-*` over plain HTTP, and a page can make them omit `Origin` and `Referer`.
//! So a browser's request is refused unless something shows that it is from this origin.

use crate::error::ApiError;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};

/// Says whether a request is same-origin. Browsers send it only to HTTPS and loopback URLs.
const SITE: &str = "sec-fetch-site";
const MODE: &str = "sec-fetch-mode";
const DESTINATION: &str = "sec-fetch-dest";
/// The web UI sends it. Another origin would need a CORS preflight, which the server never grants.
const REQUESTED_WITH: &str = "x-requested-with";
/// Starts the `User-Agent` of every browser. A page cannot change that without a preflight either.
const BROWSER: &[u8] = b"Mozilla/";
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
    match headers.get(SITE).map(HeaderValue::as_bytes) {
        None | Some(b"same-origin" | b"none") => Ok(()),
        _ if is_link => Ok(()),
        _ => Err(forbidden("cross-origin requests are not allowed")),
    }
}

/// Requires a write with a cookie to say where it is from, whatever its client is.
pub(crate) fn check_cookie_request(method: &Method, headers: &HeaderMap) -> Result<(), ApiError> {
    match is_safe(method) || headers.contains_key(SITE) || headers.contains_key(header::ORIGIN) {
        true => Ok(()),
        false => Err(forbidden(
            "cookie-authenticated writes require an Origin header",
        )),
    }
}

/// Rejects a request without a token or key that another site may have caused. It must have passed
/// [`check_fetch_metadata`].
pub(crate) fn check_origin(headers: &HeaderMap) -> Result<(), ApiError> {
    let is_own = |url: &HeaderValue| {
        // The scheme is `https` behind a TLS-terminating proxy.
        let authority = url.as_bytes().split(|byte| *byte == b'/').nth(2);
        let both = authority.zip(headers.get(header::HOST));
        both.is_some_and(|(authority, host)| authority.eq_ignore_ascii_case(host.as_bytes()))
    };
    let agent = headers.get(header::USER_AGENT);
    let is_allowed = match (headers.get(header::ORIGIN), headers.get(header::REFERER)) {
        // The browser has compared the origins, which also works if a proxy rewrites `Host`.
        _ if headers.contains_key(SITE) => true,
        (Some(origin), _) => is_own(origin),
        // Android's WebView adds this header to all requests, with the name of the app.
        _ if headers
            .get(REQUESTED_WITH)
            .is_some_and(|value| value == "peermon") =>
        {
            true
        }
        (None, Some(page)) => is_own(page),
        (None, None) => !agent.is_some_and(|agent| agent.as_bytes().starts_with(BROWSER)),
    };
    match is_allowed {
        true => Ok(()),
        false => Err(forbidden("another web site may have caused this request")),
    }
}

pub(crate) fn is_safe(method: &Method) -> bool {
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
                check_fetch_metadata(&method, "/api", &headers(input))
                    .and(check_origin(&headers(input)))
                    .and(check_cookie_request(&method, &headers(input)))
                    .is_ok(),
                allowed,
                "{method} {input}"
            );
        }
    }

    #[test]
    fn browser_must_show_that_a_request_is_from_this_origin() {
        for (input, allowed) in [
            ("", true),
            ("user-agent: Grafana/12.0", true),
            ("host: a; origin: null", false),
            ("host: a; referer: http://b/", false),
            ("user-agent: Mozilla/5.0", false),
            ("user-agent: Mozilla/5.0; sec-fetch-site: none", true),
            ("user-agent: Mozilla/5.0; x-requested-with: peermon", true),
            (
                "user-agent: Mozilla/5.0; x-requested-with: org.example",
                false,
            ),
            (
                "user-agent: Mozilla/5.0; host: a; referer: http://a/b",
                true,
            ),
            (
                "user-agent: Mozilla/5.0; host: a; referer: http://a:81/",
                false,
            ),
            (
                "user-agent: Mozilla/5.0; host: a; referer: http://b/a",
                false,
            ),
        ] {
            assert_eq!(check_origin(&headers(input)).is_ok(), allowed, "{input}");
        }
    }
}
