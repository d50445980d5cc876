//! Browser login: exchanges a token, or a request that a key has signed, for a session cookie.

use crate::access::{Access, Credential, Transport};
use crate::error::ApiError;
use crate::origin::LOGIN_PATH;
use crate::sessions::{Login, cookie_name, session_id};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use peermon_api::Error;
use std::time::SystemTime;

/// The submitted login form. A request that an administrator key has signed needs none.
#[derive(serde::Deserialize, utoipa::ToSchema)]
pub(crate) struct LoginForm {
    /// An API token with any role.
    token: String,
}

/// Creates a session if the request has a correct token or signature.
pub(crate) fn log_in(
    access: &Access,
    transport: Transport,
    credential: &Credential,
    body: &[u8],
) -> Result<Response, ApiError> {
    // No session is needed where no token is required.
    let (true, Transport::Tcp { local, tls, .. }) = (access.needs_token(transport), transport)
    else {
        return Ok(redirect("/"));
    };
    let login = match credential {
        Credential::Key(proof) => Login::Key(proof.key),
        _ => Login::Token(read_token(access, body)?),
    };

    let id = access.sessions.open(&login, SystemTime::now());
    let id = id.ok_or_else(|| {
        Error::Unavailable("cannot generate a random session ID; try again".into())
    })?;
    let name = cookie_name(local.port());
    let secure = if tls { "; Secure" } else { "" };
    let cookie = format!("{name}={id}; Path=/; HttpOnly; SameSite=Strict{secure}");
    Ok(with_cookie(redirect("/"), &cookie))
}

fn read_token(access: &Access, body: &[u8]) -> Result<String, Error> {
    let Ok(LoginForm { token }) = serde_urlencoded::from_bytes(body) else {
        let message = "missing token; send a form body with token=TOKEN";
        return Err(Error::BadRequest(message.into()));
    };
    match access.token_holder(token.trim()) {
        Some(_) => Ok(token.trim().into()),
        None => Err(Error::Unauthorised(
            "incorrect token; it may have expired or been revoked".into(),
        )),
    }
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
            LOGIN_PATH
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
}
