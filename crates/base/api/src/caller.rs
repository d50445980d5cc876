//! The principal and role of whoever made a request.

use crate::Error;
use peermon_model::{NodeId, Principal};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The name of any other token cannot have a colon.
const PERSONAL_TOKEN_PREFIX: &str = "user:";

/// An authenticated caller.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Caller {
    /// The key for ownership, quotas and the audit log.
    pub principal: Principal,
    /// What the caller may do.
    pub role: Role,
}

impl Caller {
    /// The daemon itself.
    pub const DAEMON: Caller = Caller {
        principal: Principal::Daemon,
        role: Role::Admin,
    };

    /// Returns the caller for a request from another member, which may name the client that it acts for.
    pub fn peer(id: NodeId, client: Option<Principal>) -> Caller {
        Caller {
            principal: Principal::through(id, client),
            role: Role::Viewer,
        }
    }

    /// Returns the holder of a local user's personal token.
    ///
    /// It is a token and not [`Principal::User`], to which the Unix socket entitles more.
    pub fn personal_token(user: &str) -> Caller {
        Caller {
            principal: Principal::Token(format!("{PERSONAL_TOKEN_PREFIX}{user}").into()),
            role: Role::User,
        }
    }

    /// Returns the name under which the caller's jobs are recorded. For a personal token, it is the user's.
    pub fn job_owner(&self) -> String {
        let user = match &self.principal {
            Principal::Token(name) => name.strip_prefix(PERSONAL_TOKEN_PREFIX),
            _ => None,
        };
        user.map_or_else(|| self.principal.to_string(), String::from)
    }

    /// Checks that the caller has at least this role.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Forbidden`] otherwise.
    pub fn require(&self, role: Role) -> Result<(), Error> {
        if self.role >= role {
            return Ok(());
        }
        Err(Error::Forbidden(format!(
            "this needs the {role} role, but {} has the {} role; run the command as root, or \
             pass --admin-key or a token with that role",
            self.principal, self.role
        )))
    }
}

/// The API tokens and administrator keys that a server accepts. No method blocks.
pub trait Authenticate: Send + Sync {
    /// Returns the holder of `token`, or `None` if it is unknown, expired or revoked.
    fn authenticate(&self, token: &str) -> Option<Caller>;

    /// Returns the person with this public key, or `None` if it is unknown or revoked.
    fn administrator(&self, key: NodeId) -> Option<Caller>;
}

/// A level of access. Each role includes the ones before it.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize, utoipa::ToSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// May read and subscribe.
    Viewer,
    /// May also claim nodes, push metrics and run tests, within quotas.
    User,
    /// May also change membership and settings.
    Admin,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Role::Viewer => "viewer",
            Role::User => "user",
            Role::Admin => "admin",
        })
    }
}
