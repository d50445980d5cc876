//! Browser login: exchanges the token for a session cookie. The form needs no JavaScript.

use crate::access::{self, Transport};
use crate::error::{ApiError, ErrorCode};
use crate::routes::App;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use std::time::Instant;

/// Path of the login form.
pub(crate) const PATH: &str = "/login";
/// Path of the form's stylesheet.
pub(crate) const STYLE_PATH: &str = "/login.css";
/// Path of the logout endpoint.
pub(crate) const LOGOUT_PATH: &str = "/logout";

const FORM: &str = include_str!("login.html");
const STYLE: &str = include_str!("login.css");

/// Renders the login form. `error` is not escaped, so it must never contain user input.
pub(crate) fn form(status: StatusCode, error: &'static str) -> Response {
    let html = [(
        header::CONTENT_TYPE,
        HeaderValue::from_static("text/html; charset=utf-8"),
    )];
    let mut response = (status, html, FORM.replace("%ERROR%", error)).into_response();
    if status == StatusCode::UNAUTHORIZED {
        response
            .headers_mut()
            .insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    }
    response
}

/// Returns the form's stylesheet.
pub(crate) fn style() -> Response {
    let headers = [
        (header::CONTENT_TYPE, "text/css; charset=utf-8"),
        (header::CACHE_CONTROL, "no-cache"),
    ];
    (headers, STYLE).into_response()
}

/// Handles a submitted form, creating a session if the token is correct.
pub(crate) fn log_in(app: &App, transport: Transport, body: &[u8]) -> Result<Response, ApiError> {
    // No session is needed where no token is required.
    let (Some(token), Transport::Tcp { local, peer }) = (&app.token, transport) else {
        return Ok(redirect("/"));
    };
    let fields: Vec<(String, String)> = serde_urlencoded::from_bytes(body).unwrap_or_default();
    let Some((_, submitted)) = fields.iter().find(|(name, _)| name == "token") else {
        let message = "missing token; send a form body with token=TOKEN";
        return Err(ApiError::new(
            StatusCode::BAD_REQUEST,
            "bad_request",
            message,
        ));
    };

    let now = Instant::now();
    if app.auth_throttle.check(peer.ip(), now).is_err() {
        let mut response = form(
            StatusCode::TOO_MANY_REQUESTS,
            "Too many failed attempts. Try again in a minute.",
        );
        response
            .extensions_mut()
            .insert(ErrorCode("auth_throttled"));
        return Ok(response);
    }
    if !access::constant_time_eq(submitted.trim().as_bytes(), token.as_bytes()) {
        app.auth_throttle.record_failure(peer.ip(), now);
        let mut response = form(StatusCode::UNAUTHORIZED, "Incorrect token.");
        response.extensions_mut().insert(ErrorCode("unauthorised"));
        return Ok(response);
    }

    let Some(id) = app.sessions.open(now) else {
        let message = "cannot generate a random session ID; try again";
        return Err(ApiError::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "unavailable",
            message,
        ));
    };
    Ok(with_cookie(
        redirect("/"),
        &format!(
            "{}={id}; Path=/; HttpOnly; SameSite=Strict",
            cookie_name(local.port())
        ),
    ))
}

/// Ends the client's session and clears its cookie.
pub(crate) fn log_out(app: &App, transport: Transport, headers: &HeaderMap) -> Response {
    let Transport::Tcp { local, .. } = transport else {
        return redirect("/");
    };
    if let Some(id) = session_id(headers, local.port()) {
        app.sessions.close(id);
    }
    let cleared = format!(
        "{}=; Path=/; HttpOnly; SameSite=Strict; Max-Age=0",
        cookie_name(local.port())
    );
    with_cookie(
        redirect(if app.token.is_some() { PATH } else { "/" }),
        &cleared,
    )
}

/// Returns a 303 redirect, which browsers follow with GET.
pub(crate) fn redirect(path: &'static str) -> Response {
    (StatusCode::SEE_OTHER, [(header::LOCATION, path)]).into_response()
}

fn with_cookie(mut response: Response, cookie: &str) -> Response {
    let value = HeaderValue::from_str(cookie).expect("the cookie is printable ASCII");
    response.headers_mut().insert(header::SET_COOKIE, value);
    response
}

/// Returns the session cookie's name. It includes the port because all daemons on a host share the
/// browser's cookies.
fn cookie_name(port: u16) -> String {
    format!("peermon-{port}")
}

/// Extracts the session ID from a request's cookies.
pub(crate) fn session_id(headers: &HeaderMap, port: u16) -> Option<&str> {
    let expected = cookie_name(port);
    let cookies = headers
        .get_all(header::COOKIE)
        .iter()
        .filter_map(|v| v.to_str().ok())
        .flat_map(|v| v.split(';'));
    cookies
        .filter_map(|c| c.trim().split_once('='))
        .find(|(name, _)| *name == expected)
        .map(|(_, id)| id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn session_cookie_is_found_among_other_cookies() {
        for (cookies, id) in [
            ("peermon-19811=ab", Some("ab")),
            ("a=b; peermon-19811=ab; c=d", Some("ab")),
            ("peermon-19812=no;peermon-19811=ab", Some("ab")),
            ("peermon-19811=", Some("")),
            ("peermon-19811", None),
            ("xpeermon-19811=ab", None),
            ("", None),
            (";;;=;", None),
        ] {
            let headers =
                HeaderMap::from_iter([(header::COOKIE, HeaderValue::from_static(cookies))]);
            assert_eq!(session_id(&headers, 19811), id, "{cookies}");
        }
    }

    #[test]
    fn form_has_no_scripts_inline_styles_or_external_urls() {
        for forbidden in [
            "<script",
            "style=",
            "<style",
            "javascript:",
            "http:",
            "https:",
            "//",
        ] {
            assert!(!FORM.contains(forbidden), "{forbidden}");
        }
        assert!(!STYLE.contains("url(") && !STYLE.contains("@import"));
    }
}
