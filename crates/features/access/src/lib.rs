//! Named API tokens.
//!
//! A token is the cluster setting `token/NAME`. Every member can read settings, so they hold only
//! the SHA-256 hash of the secret. A secret has 256 random bits and needs no salt.

pub mod api;
mod personal;

use api::{CallerView, CreateToken, CreatedToken, ListTokens, RevokeToken, TokenView, WhoAmI};
use data_encoding::HEXLOWER;
use parking_lot::Mutex;
use peermon_api::statement::{SettingKey, TOKEN_PREFIX};
use peermon_api::{Authenticate, Caller, Error, Role};
use peermon_model::Principal;
use peermon_model::{NodeId, Timestamp};
use peermon_runtime::{
    Authority, CLOCK_LEAD_MAX, Context, Draft, Edit, Feature, Settings, SettingsMap, now,
};
use ring::rand::{SecureRandom, SystemRandom};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use tokio::sync::watch;

/// Serves the endpoints in [`api`].
pub const FEATURE: Feature = Feature {
    name: "access",
    options: &[],
    start: |cx| {
        cx.router.call(&(), whoami);
        cx.router.call(cx, create);
        cx.router.call(cx, personal::create);
        cx.router.call(cx, list);
        cx.router.call(cx, revoke);
        cx.supervise("tokens", cx, check_stored);
    },
};

const KEY_PREFIX: SettingKey<Stored> = SettingKey::new(TOKEN_PREFIX);
/// Keeps tokens to a small part of the space for cluster settings.
const TOKENS_MAX: usize = 256;
const NAME_BYTES_MAX: usize = 64;
/// Ten years. A longer-lived token can omit the expiry.
const TTL_SECONDS_MAX: f64 = 3650.0 * 86_400.0;

/// Decodes the tokens after each change, so that `peermon status` shows those that are skipped.
async fn check_stored(cx: Context) {
    let mut settings = cx.settings.watch();
    settings.mark_changed();
    while settings.changed().await.is_ok() {
        settings.borrow().list(KEY_PREFIX);
    }
}

/// Checks tokens and administrator keys against the current cluster settings.
pub struct Credentials {
    settings: Arc<dyn Settings>,
    personal: watch::Receiver<personal::Tokens>,
    tokens: Mutex<Index>,
}

struct Index {
    settings: watch::Receiver<SettingsMap>,
    by_hash: HashMap<String, TokenView>,
}

impl Credentials {
    /// Follows the settings of `cx`.
    pub fn new(cx: &Context) -> Credentials {
        let mut settings = cx.settings.watch();
        settings.mark_changed();
        Credentials {
            settings: Arc::clone(&cx.settings),
            personal: cx.personal_tokens.subscribe(),
            tokens: Mutex::new(Index {
                settings,
                by_hash: HashMap::new(),
            }),
        }
    }
}

impl Authenticate for Credentials {
    fn authenticate(&self, token: &str) -> Option<Caller> {
        let sha256 = hash(token);
        if let Some(caller) = personal::holder(&self.personal.borrow(), &sha256, now()) {
            return Some(caller);
        }

        let mut index = self.tokens.lock();
        if index.settings.has_changed().ok()? {
            let stored = index.settings.borrow_and_update().list(KEY_PREFIX);
            index.by_hash = without_orphans(stored)
                .into_values()
                .map(|token| (token.sha256, token.view))
                .collect();
        }

        let view = index.by_hash.get(&sha256)?;
        is_current(view, now()).then(|| Caller {
            principal: Principal::Token(view.name.as_str().into()),
            role: view.role,
        })
    }

    fn administrator(&self, key: NodeId) -> Option<Caller> {
        let name = self.settings.administrator(key)?;
        Some(Caller {
            principal: Principal::Administrator(name.into()),
            role: Role::Admin,
        })
    }
}

#[derive(Serialize, Deserialize)]
struct Stored {
    sha256: String,
    /// The hash of the token that created it, with which it ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    parent: Option<String>,
    #[serde(flatten)]
    view: TokenView,
}

async fn whoami((): (), caller: Caller, _: WhoAmI) -> Result<CallerView, Error> {
    Ok(CallerView {
        identity: caller.principal.to_string(),
        role: caller.role,
        job_owner: Some(caller.job_owner()),
    })
}

async fn create(cx: Context, caller: Caller, request: CreateToken) -> Result<CreatedToken, Error> {
    let (token, sha256) = generate()?;
    let view = cx.edit(&caller, &request, &sha256).await?;
    let token = request.sha256.is_none().then_some(token);
    Ok(CreatedToken { token, view })
}

impl Edit for CreateToken {
    /// The hash for a request that has none.
    type Facts = String;
    type Outcome = TokenView;

    fn edit(&self, sha256: &String, draft: &mut Draft<'_>) -> Result<TokenView, Error> {
        let existing = without_orphans(draft.list(KEY_PREFIX));
        validate(self, &existing, draft.time())?;

        let parent = match draft.principal() {
            Principal::Token(name) => existing.get(&**name),
            _ => None,
        };
        if parent.is_none() {
            // Nothing would end the token when a proxy's user or a token file does.
            draft.require(Authority::Node, "create an API token")?;
        }
        let created = draft.time().as_seconds();
        let own_end = self.ttl_seconds.map(|ttl| created + ttl);
        let ends = own_end
            .into_iter()
            .chain(parent.and_then(|p| p.view.expires));
        let stored = Stored {
            sha256: self.sha256.as_ref().unwrap_or(sha256).clone(),
            parent: parent.map(|parent| parent.sha256.clone()),
            view: TokenView {
                name: self.name.clone(),
                role: self.role,
                created_by: draft.principal().to_string(),
                created,
                expires: ends.reduce(f64::min),
            },
        };
        let expires = stored.view.expires.map(Timestamp::from_seconds);
        draft.set_until(format!("{KEY_PREFIX}{}", self.name), &stored, expires)?;
        Ok(stored.view)
    }
}

/// Returns a new token, and its hash for [`CreateToken::sha256`].
///
/// # Errors
///
/// Returns [`Error::Unavailable`] if the system has no random numbers.
pub fn generate() -> Result<(String, String), Error> {
    let mut secret = [0; 32];
    SystemRandom::new()
        .fill(&mut secret)
        .map_err(|_| Error::Unavailable("cannot generate a random token; try again".into()))?;
    let token = format!("pmt_{}", HEXLOWER.encode(&secret));
    let sha256 = hash(&token);
    Ok((token, sha256))
}

async fn list(cx: Context, _: Caller, _: ListTokens) -> Result<Vec<TokenView>, Error> {
    Ok(stored(&cx).into_values().map(|token| token.view).collect())
}

async fn revoke(cx: Context, caller: Caller, request: RevokeToken) -> Result<TokenView, Error> {
    cx.edit(&caller, &request, &()).await
}

impl Edit for RevokeToken {
    type Facts = ();
    type Outcome = TokenView;

    fn edit(&self, (): &(), draft: &mut Draft<'_>) -> Result<TokenView, Error> {
        let name = &self.name;
        let mut tokens = draft.list(KEY_PREFIX);
        let token = tokens.remove(name).ok_or_else(|| {
            Error::NotFound(format!(
                "no token is named {name:?}; see `peermon access token list`"
            ))
        })?;

        // The tokens and invitations that it created end with it.
        let mut ended = BTreeSet::from_iter(tokens.keys().cloned());
        let remaining = without_orphans(tokens);
        ended.retain(|name| !remaining.contains_key(name));
        ended.insert(name.clone());
        for name in ended {
            draft.delete(format!("{KEY_PREFIX}{name}"))?;
            draft.end_invitations_of(&Principal::Token(name.into()));
        }
        Ok(token.view)
    }
}

/// Removes the tokens that were created by one that no longer exists.
fn without_orphans(mut tokens: BTreeMap<String, Stored>) -> BTreeMap<String, Stored> {
    let mut rooted = BTreeMap::new();
    let mut hashes = BTreeSet::new();
    loop {
        let has_parent =
            |_: &String, token: &mut Stored| token.parent.iter().all(|p| hashes.contains(p));
        let found = Vec::from_iter(tokens.extract_if(.., has_parent));
        if found.is_empty() {
            return rooted;
        }
        hashes.extend(found.iter().map(|(_, token)| token.sha256.clone()));
        rooted.extend(found);
    }
}

fn validate(
    request: &CreateToken,
    existing: &BTreeMap<String, Stored>,
    now: Timestamp,
) -> Result<(), Error> {
    let name = &request.name;
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || ".-_".contains(c);
    if !(1..=NAME_BYTES_MAX).contains(&name.len()) || !name.chars().all(is_allowed) {
        return Err(Error::BadRequest(format!(
            "a token's name must be 1 to {NAME_BYTES_MAX} letters, digits, dots, dashes or \
             underscores"
        )));
    }
    if request
        .ttl_seconds
        .is_some_and(|ttl| !(1.0..=TTL_SECONDS_MAX).contains(&ttl))
    {
        let message = "a token's lifetime must be 1 second to 10 years; omit it for no expiry";
        return Err(Error::BadRequest(message.into()));
    }
    let is_hash = |text: &String| text.len() == 64 && HEXLOWER.decode(text.as_bytes()).is_ok();
    if !request.sha256.as_ref().is_none_or(is_hash) {
        let message = "sha256 must be 64 lower-case hexadecimal digits";
        return Err(Error::BadRequest(message.into()));
    }

    match existing.get(name) {
        Some(token) if is_current(&token.view, now) => {
            return Err(Error::Conflict(format!(
                "the token {name} already exists; choose another name, or run \
                 `peermon access token remove {name}` first"
            )));
        }
        Some(_) => return Ok(()),
        None => {}
    }
    if existing.len() >= TOKENS_MAX {
        return Err(Error::TooMany(format!(
            "the cluster already has {TOKENS_MAX} tokens; revoke unused or expired ones"
        )));
    }
    Ok(())
}

/// A token with an expiry does not work long before its creation. One of the two clocks is then far
/// off, which must not revive the token or extend its life.
fn is_current(token: &TokenView, now: Timestamp) -> bool {
    let earliest = token.created - CLOCK_LEAD_MAX.as_secs_f64();
    token
        .expires
        .is_none_or(|end| (earliest..end).contains(&now.as_seconds()))
}

fn stored(cx: &Context) -> BTreeMap<String, Stored> {
    without_orphans(cx.settings.watch().borrow().list(KEY_PREFIX))
}

fn hash(token: &str) -> String {
    HEXLOWER.encode(ring::digest::digest(&ring::digest::SHA256, token.as_bytes()).as_ref())
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_runtime::testing::Cluster;
    use std::time::Duration;

    #[tokio::test]
    async fn wrong_clock_neither_extends_nor_revives_a_token() -> Result<(), Error> {
        let cluster = Cluster::new(1, &[FEATURE]);
        let cx = cluster.node(0);
        let request = serde_json::json!({"name": "hour", "role": "viewer", "ttl_seconds": 3600});
        let request: CreateToken = serde_json::from_value(request).expect("a request");
        let token = cx.call(&request).await?.view;

        assert!(is_current(&token, now()));
        assert!(!is_current(&token, now() + Duration::from_hours(2)));
        assert!(!is_current(&token, now() - Duration::from_hours(365 * 24)));
        Ok(())
    }
}
