//! The endpoints for tokens.

use peermon_api::{Call, Role, Route};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Returns the identity and role of the caller.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct WhoAmI {}

impl Call for WhoAmI {
    type Response = CallerView;
    const ROUTE: Route = Route::query("whoami");
}

/// A caller, as the daemon sees it.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct CallerView {
    /// A user name, `token:NAME`, `admin:NAME` or `(anonymous)`.
    pub identity: String,
    /// What the caller may do.
    pub role: Role,
    /// The `user` of the caller's jobs. It differs from `identity` only for a personal token.
    #[serde(default)]
    pub job_owner: Option<String>,
}

/// Creates a token with the user role, whose holder owns the caller's jobs. It ends the caller's
/// previous one.
///
/// Only a local user on the Unix socket can ask. Only this daemon accepts the token, for 12 hours or
/// until it restarts.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CreatePersonalToken {}

impl Call for CreatePersonalToken {
    type Response = PersonalToken;
    const ROUTE: Route = Route::control("tokens/personal", Role::User);
}

/// The result of [`CreatePersonalToken`].
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct PersonalToken {
    /// The secret, which cannot be retrieved again.
    pub token: String,
    /// The name of the node that accepts it.
    pub node: String,
    /// When it expires, in Unix seconds.
    pub expires: f64,
}

/// Creates an API token that every node accepts.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateToken {
    /// A unique name of up to 64 letters, digits, dots, dashes and underscores.
    pub name: String,
    /// What the holder may do.
    pub role: Role,
    /// Seconds until the token expires. By default it is valid until it is revoked.
    pub ttl_seconds: Option<f64>,
    /// The SHA-256 hash, in hexadecimal, of a token with 256 random bits that the client generated,
    /// so that the daemon never sees it. By default, the daemon generates the token.
    pub sha256: Option<String>,
}

impl Call for CreateToken {
    type Response = CreatedToken;
    const ROUTE: Route = Route::control("tokens/create", Role::Admin);
}

/// A new token.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct CreatedToken {
    /// The secret, which cannot be retrieved again, unless the client generated it.
    pub token: Option<String>,
    /// The token's properties.
    #[serde(flatten)]
    pub view: TokenView,
}

/// Lists the API tokens, without their secrets.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ListTokens {}

impl Call for ListTokens {
    type Response = Vec<TokenView>;
    const ROUTE: Route = Route::query("tokens").role(Role::Admin);
}

/// Revokes an API token on every node, and ends its streams and sessions, and the tokens and
/// invitations that it created.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RevokeToken {
    /// The token's name.
    pub name: String,
}

impl Call for RevokeToken {
    type Response = TokenView;
    const ROUTE: Route = Route::control("tokens/revoke", Role::Admin);
}

/// The properties of an API token.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct TokenView {
    /// The token's name.
    pub name: String,
    /// What the holder may do.
    pub role: Role,
    /// Who created the token.
    pub created_by: String,
    /// When it was created, in Unix seconds.
    pub created: f64,
    /// When it expires, in Unix seconds, or null if it does not.
    pub expires: Option<f64>,
}
