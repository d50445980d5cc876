//! Browser login: exchanges the token for a session cookie. The form needs no JavaScript.

use crate::access::{Access, Transport};
use crate::error::{ApiError, ErrorCode};
use crate::sessions::{cookie_name, session_id};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use std::time::Instant;

/// Path of the login form.
pub(crate) const PATH: &str = "/login";
/// Path of the form's stylesheet.
pub(crate) const STYLE_PATH: &str = "/login.css";

const FORM: &str = include_str!("login.html");
const STYLE: &str = include_str!("login.css");

/// The submitted login form.
#[derive(serde::Deserialize, utoipa::ToSchema)]
pub(crate) struct LoginForm {
    /// An API token with any role.
    token: String,
}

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
pub(crate) fn log_in(
    access: &Access,
    transport: Transport,
    body: &[u8],
) -> Result<Response, ApiError> {
    // No session is needed where no token is required.
    let (true, Transport::Tcp { local, tls, .. }) = (access.needs_token(transport), transport)
    else {
        return Ok(redirect("/"));
    };
    let Ok(LoginForm { token }) = serde_urlencoded::from_bytes(body) else {
        let message = "missing token; send a form body with token=TOKEN";
        return Err(ApiError::new(
            StatusCode::BAD_REQUEST,
            "bad_request",
            message,
        ));
    };

    let token = token.trim();
    if access.token_holder(token).is_none() {
        let mut response = form(StatusCode::UNAUTHORIZED, "Incorrect token.");
        response.extensions_mut().insert(ErrorCode("unauthorised"));
        return Ok(response);
    }

    let Some(id) = access.sessions.open(token, Instant::now()) else {
        let message = "cannot generate a random session ID; try again";
        return Err(ApiError::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "unavailable",
            message,
        ));
    };
    let name = cookie_name(local.port());
    let secure = if tls { "; Secure" } else { "" };
    let cookie = format!("{name}={id}; Path=/; HttpOnly; SameSite=Strict{secure}");
    Ok(with_cookie(redirect("/"), &cookie))
}

/// Ends the client's session and clears its cookie.
pub(crate) fn log_out(access: &Access, transport: Transport, headers: &HeaderMap) -> Response {
    let Transport::Tcp { local, .. } = transport else {
        return redirect("/");
    };
    if let Some(id) = session_id(headers, local.port()) {
        access.sessions.close(id);
    }
    let cleared = format!(
        "{}=; Path=/; HttpOnly; SameSite=Strict; Max-Age=0",
        cookie_name(local.port())
    );
    with_cookie(
        redirect(if access.needs_token(transport) {
            PATH
        } else {
            "/"
        }),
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
