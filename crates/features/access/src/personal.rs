//! Personal tokens, with which a local user's browser owns that user's jobs.
//!
//! The Unix socket proves who the user is, and TCP cannot. A token is only in this daemon's memory, so
//! creating one needs no administrator, and gives nobody access to another node.

use crate::api::{CreatePersonalToken, PersonalToken};
use peermon_api::{Caller, Error};
use peermon_model::{Principal, Timestamp};
use peermon_runtime::{Context, now};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A working day. The token must not outlive its user's account for long.
const LIFETIME: Duration = Duration::from_hours(12);
/// Each user has one, but a user with subordinate IDs can appear as many.
const TOKENS_MAX: usize = 4096;

/// See [`Context::personal_tokens`].
pub(crate) type Tokens = BTreeMap<String, (Arc<str>, Timestamp)>;

pub(crate) async fn create(
    cx: Context,
    caller: Caller,
    _: CreatePersonalToken,
) -> Result<PersonalToken, Error> {
    let Principal::User(user) = caller.principal else {
        return Err(Error::Forbidden(format!(
            "{} is not a local user; run the command on a node, without a token or key",
            caller.principal
        )));
    };
    let (token, sha256) = crate::generate()?;
    let now = now();
    let expires = now + LIFETIME;
    let is_added = cx.personal_tokens.send_if_modified(|tokens| {
        tokens.retain(|_, (other, end)| *other != user && now < *end);
        let has_room = tokens.len() < TOKENS_MAX;
        tokens.extend(has_room.then_some((sha256, (user, expires))));
        has_room
    });
    if !is_added {
        let message = format!("{TOKENS_MAX} users have a personal token on this node; use another");
        return Err(Error::TooMany(message));
    }
    Ok(PersonalToken {
        token,
        node: cx.host.name(),
        expires: expires.as_seconds(),
    })
}

/// Returns the holder of the token with this hash, unless it is unknown or has expired.
pub(crate) fn holder(tokens: &Tokens, sha256: &str, now: Timestamp) -> Option<Caller> {
    let (user, expires) = tokens.get(sha256)?;
    (now < *expires).then(|| Caller::personal_token(user))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Credentials, FEATURE, hash};
    use peermon_api::{Authenticate, Role};
    use peermon_runtime::testing::Cluster;

    #[tokio::test]
    async fn token_owns_its_user_s_jobs_and_gives_nothing_else() -> Result<(), Error> {
        let cluster = Cluster::new(2, &[FEATURE]);
        let cx = &cluster.node(0);
        let credentials = Credentials::new(cx);
        let admin = |principal| Caller {
            principal,
            role: Role::Admin,
        };
        let create = |caller| cx.call_as(caller, &CreatePersonalToken {});
        let root = admin(Principal::User("root".into()));
        let token = create(root.clone()).await?.token;

        let caller = credentials.authenticate(&token).expect("a holder");
        assert_eq!((&*caller.job_owner(), caller.role), ("root", Role::User));
        assert_ne!(caller.principal, root.principal);
        assert_eq!(
            Credentials::new(&cluster.node(1)).authenticate(&token),
            None
        );
        let later = now() + LIFETIME;
        assert_eq!(
            holder(&cx.personal_tokens.borrow(), &hash(&token), later),
            None
        );

        // Neither a name nor a token is proof of an account.
        assert!(matches!(create(caller).await, Err(Error::Forbidden(_))));
        for principal in [
            Principal::Token("root".into()),
            Principal::ProxyUser("root".into()),
        ] {
            let other = admin(principal);
            assert_ne!(other.job_owner(), "root");
            assert!(matches!(create(other).await, Err(Error::Forbidden(_))));
        }

        create(root).await?;
        assert_eq!(credentials.authenticate(&token), None);
        Ok(())
    }
}
