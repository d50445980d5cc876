//! Identifies the caller of a request.

use crate::challenge::Challenges;
use crate::config::Config;
use crate::error::ApiError;
use crate::sessions::{Login, Sessions, session_id};
use crate::users::Users;
use crate::{assets, origin, proxy};
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode, Version, header};
use peermon_api::signing::{CHALLENGE_PATH, RequestProof};
use peermon_api::{Authenticate, Caller, Error, Role};
use peermon_model::{IpPrefix, Principal};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::SystemTime;
use subtle::ConstantTimeEq;

/// Paths that need no authentication.
pub(crate) const PUBLIC_PATHS: &[&str] = &["/healthz", "/login", "/logout", CHALLENGE_PATH];

const ANONYMOUS: Caller = Caller {
    principal: Principal::ANONYMOUS,
    role: Role::Viewer,
};

/// The connection on which a request arrived.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Transport {
    /// The Unix socket, with the credentials of the connecting process.
    Unix { uid: u32, gid: u32 },
    /// TCP, with the addresses of the listener and the client.
    Tcp {
        local: SocketAddr,
        peer: SocketAddr,
        tls: bool,
    },
}

impl Transport {
    /// Returns the principal whose quota applies to a caller on this connection. A local user is
    /// known by number before the user database has answered.
    pub(crate) fn client(self, caller: &Principal) -> Principal {
        match (self, caller) {
            (Transport::Unix { uid, .. }, _) => Principal::User(uid.to_string().into()),
            (Transport::Tcp { peer, .. }, Principal::Guest(_)) => {
                Principal::Guest(Some(peer.ip().to_canonical()))
            }
            (Transport::Tcp { .. }, _) => caller.clone(),
        }
    }
}

/// The secret that a request presented.
#[derive(Clone)]
pub(crate) enum Credential {
    None,
    Token(String),
    Session(String),
    Key(RequestProof),
    /// The secret of a reverse proxy, which has authenticated the user.
    Proxy,
}

/// The tokens, sessions and local users that the server accepts.
pub(crate) struct Access {
    file_token: Option<String>,
    proxy_secret: Option<String>,
    anonymous_viewers: Vec<IpPrefix>,
    tokens: Option<Arc<dyn Authenticate>>,
    users: Users,
    pub(crate) sessions: Sessions,
    pub(crate) challenges: Challenges,
}

impl Access {
    pub(crate) fn new(config: &Config, tokens: Option<Arc<dyn Authenticate>>) -> Access {
        for network in &config.anonymous_viewers {
            tracing::info!(
                %network,
                "clients may read metrics, alerts, settings and the names of users and processes \
                 without a login"
            );
        }
        Access {
            file_token: config.token.clone(),
            proxy_secret: config.proxy_secret.clone(),
            anonymous_viewers: config.anonymous_viewers.clone(),
            tokens,
            users: Users::new(config.admin_group.clone()),
            sessions: Sessions::load(config.sessions_file.clone()),
            challenges: Challenges::new(),
        }
    }

    /// Checks a request's origin and credentials.
    pub(crate) async fn authenticate(
        &self,
        request: &Parts,
        transport: Transport,
    ) -> Result<(Caller, Credential), ApiError> {
        origin::check_fetch_metadata(&request.method, request.uri.path(), &request.headers)?;
        let (caller, credential) = self.identify(request, transport).await?;

        // A page cannot send a token or key of its own, but a proxy may pass on a browser's `Origin`.
        // The browser itself supplies every other credential, including its address.
        let is_explicit = matches!(credential, Credential::Token(_) | Credential::Key(_));
        let path = request.uri.path();
        let is_page = origin::is_safe(&request.method) && (path == "/" || is_public(path));
        if !is_explicit && !is_page {
            origin::check_origin(&request.headers)?;
        }
        Ok((caller, credential))
    }

    async fn identify(
        &self,
        request: &Parts,
        transport: Transport,
    ) -> Result<(Caller, Credential), ApiError> {
        let path = request.uri.path();
        let proof = authorization(&request.headers, RequestProof::SCHEME);
        let is_key_login = path == origin::LOGIN_PATH && proof.is_some();
        if self.needs_token(transport) && is_public(path) && !is_key_login {
            return Ok((ANONYMOUS, Credential::None));
        }

        if let Some(proof) = proof {
            return Ok(self.authenticate_key(proof, request)?);
        }
        if let Some(token) = authorization(&request.headers, "bearer") {
            let message = "incorrect token; it may have expired or been revoked, so check \
                           `peermon access token list` or the daemon's api.token_file";
            let caller = self
                .token_holder(token)
                .ok_or_else(|| Error::Unauthorised(message.into()))?;
            return Ok((caller, Credential::Token(token.into())));
        }
        // The HTTP discovery of Prometheus 2.42 omits the scheme, unless its job names one.
        if let Some(token) = without_scheme(&request.headers)
            && let Some(caller) = self.token_holder(token)
        {
            return Ok((caller, Credential::Token(token.into())));
        }

        if let Some(caller) = proxy::caller(self.proxy_secret.as_deref(), &request.headers)? {
            return Ok((caller, Credential::Proxy));
        }

        let (local, peer, tls) = match transport {
            Transport::Tcp { local, peer, tls } => (local, peer, tls),
            Transport::Unix { uid, gid } => {
                return Ok((self.users.caller(uid, gid).await, Credential::None));
            }
        };
        if !self.needs_token(transport) {
            check_host(request, local)?;
            return Ok((ANONYMOUS, Credential::None));
        }

        if let Some(id) = session_id(&request.headers, local.port())
            && let Some(caller) = self.session_holder(id)
        {
            // Browsers attach cookies automatically, so cookie authentication needs a CSRF check.
            origin::check_cookie_request(&request.method, &request.headers)?;
            return Ok((caller, Credential::Session(id.into())));
        }

        // Over HTTPS, the certificate prevents DNS rebinding.
        if self
            .anonymous_viewers
            .iter()
            .any(|network| network.contains(peer.ip()))
            && (tls || check_host(request, local).is_ok())
        {
            return Ok((ANONYMOUS, Credential::None));
        }

        let message = "authentication required; pass --token-file, send `Authorization: Bearer \
                       TOKEN`, log in at /login, or use the daemon's Unix socket";
        Err(Error::Unauthorised(message.into()).into())
    }

    fn authenticate_key(
        &self,
        proof: &str,
        request: &Parts,
    ) -> Result<(Caller, Credential), Error> {
        let unknown = || {
            Error::Unauthorised(
                "this node does not accept the administrator key; it may be revoked or belong to \
                 another cluster, so check `peermon access admin list` without it"
                    .into(),
            )
        };
        let proof = RequestProof::parse(proof).ok_or_else(unknown)?;
        let caller = self.key_holder(&proof).ok_or_else(unknown)?;
        self.challenges.check(&proof, request)?;
        Ok((caller, Credential::Key(proof)))
    }

    fn key_holder(&self, proof: &RequestProof) -> Option<Caller> {
        self.tokens.as_ref()?.administrator(proof.key)
    }

    /// Returns whether even reading requires a token.
    pub(crate) fn needs_token(&self, transport: Transport) -> bool {
        match transport {
            Transport::Unix { .. } => false,
            Transport::Tcp { local, .. } => {
                self.file_token.is_some()
                    || self.proxy_secret.is_some()
                    || !local.ip().to_canonical().is_loopback()
            }
        }
    }

    /// Returns whether a credential is still accepted, and keeps its session from expiring.
    pub(crate) fn is_valid(&self, credential: &Credential) -> bool {
        match credential {
            Credential::None | Credential::Proxy => true,
            Credential::Token(token) => self.token_holder(token).is_some(),
            Credential::Session(id) => self.session_holder(id).is_some(),
            Credential::Key(proof) => self.key_holder(proof).is_some(),
        }
    }

    pub(crate) fn token_holder(&self, token: &str) -> Option<Caller> {
        match &self.file_token {
            Some(expected) if bool::from(expected.as_bytes().ct_eq(token.as_bytes())) => {
                Some(Caller {
                    principal: Principal::Token("(file)".into()),
                    role: Role::Admin,
                })
            }
            _ => self.tokens.as_ref()?.authenticate(token),
        }
    }

    /// A session is read-only, because browsers also send its cookie to other services on the host.
    fn session_holder(&self, id: &str) -> Option<Caller> {
        let holder = match self.sessions.refresh(id, SystemTime::now())? {
            Login::Token(token) => self.token_holder(&token)?,
            Login::Key(key) => self.tokens.as_ref()?.administrator(key)?,
        };
        Some(Caller {
            role: Role::Viewer,
            ..holder
        })
    }
}

/// The login page is part of the web UI, whose files say nothing about the cluster.
fn is_public(path: &str) -> bool {
    PUBLIC_PATHS.contains(&path) || (path != "/" && assets::exists(path))
}

/// Returns the credentials for one scheme. Others, such as Basic, are meant for a reverse proxy.
fn authorization<'a>(headers: &'a HeaderMap, wanted: &str) -> Option<&'a str> {
    let value = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    let (scheme, token) = value.split_once(' ').unwrap_or((value, ""));
    scheme.eq_ignore_ascii_case(wanted).then(|| token.trim())
}

/// Returns the `Authorization` header if it is a single word.
fn without_scheme(headers: &HeaderMap) -> Option<&str> {
    let value = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    Some(value).filter(|value| !value.is_empty() && !value.contains(char::is_whitespace))
}

/// Prevents DNS rebinding by accepting only local names and addresses in the `Host` header.
fn check_host(request: &Parts, local: SocketAddr) -> Result<(), ApiError> {
    let in_url = request.uri.host();
    let in_header = match request.headers.get(header::HOST) {
        Some(h) => Some(h.to_str().map_err(|_| bad_host("<non-ASCII>"))?),
        // `Host` is optional in HTTP/1.0, which browsers do not use.
        None if request.version < Version::HTTP_11 || in_url.is_some() => None,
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
        // Rebinding needs a name, so a listener on all addresses accepts any address.
        Ok(ip) => {
            ip.is_loopback() || local.ip().is_unspecified() || ip == local.ip().to_canonical()
        }
        Err(_) => name.eq_ignore_ascii_case("localhost") || name.eq_ignore_ascii_case("localhost."),
    }
}

fn is_port(s: &str) -> bool {
    s.is_empty() || s.parse::<u16>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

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
        let any = "0.0.0.0:1".parse().expect("an address");
        assert!(is_local_host("10.0.0.1:1", any) && !is_local_host("example.org:1", any));
        assert!(is_local_host(
            "[fd00::7]:1",
            "[fd00::7]:1".parse().expect("an address")
        ));
    }
}
