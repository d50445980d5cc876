//! Maps the peer credentials of the Unix socket to callers.

use crate::limits;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use nix::unistd::{Group, User, geteuid};
use parking_lot::Mutex;
use peermon_api::{Caller, Role};
use peermon_model::Principal;
use std::collections::HashMap;
use std::time::Instant;

/// A cache of the user database, which may be on a slow or unreachable directory server.
pub(crate) struct Users {
    admin_group: Option<String>,
    cache: Mutex<HashMap<(u32, u32), (Instant, Lookup)>>,
}

type Lookup = Shared<BoxFuture<'static, Option<Caller>>>;

impl Users {
    pub(crate) fn new(admin_group: Option<String>) -> Users {
        Users {
            admin_group,
            cache: Mutex::default(),
        }
    }

    /// Returns the caller for a process. If the database does not answer, the user is known by
    /// number and is not in the admin group.
    pub(crate) async fn caller(&self, uid: u32, gid: u32) -> Caller {
        if uid == 0 {
            return caller(uid, Some("root".into()), true);
        }

        if let Some((started, lookup)) = self.lookup(uid, gid) {
            let deadline = started + limits::USER_LOOKUP_TIMEOUT;
            if let Ok(Some(caller)) = tokio::time::timeout_at(deadline.into(), lookup).await {
                return caller;
            }
        }
        caller(uid, None, false)
    }

    fn lookup(&self, uid: u32, gid: u32) -> Option<(Instant, Lookup)> {
        let is_pending = |lookup: &Lookup| lookup.clone().now_or_never().is_none();
        let mut cache = self.cache.lock();
        cache.retain(|_, (at, lookup)| at.elapsed() < limits::USER_CACHE_TTL || is_pending(lookup));
        if let Some(entry) = cache.get(&(uid, gid)) {
            return Some(entry.clone());
        }

        if cache.len() >= limits::CACHED_USERS_MAX {
            cache.retain(|_, (_, lookup)| is_pending(lookup));
        }
        let pending = cache.values().filter(|(_, lookup)| is_pending(lookup));
        if pending.count() >= limits::USER_LOOKUPS_MAX {
            return None;
        }

        let group = self.admin_group.clone();
        let task = tokio::task::spawn_blocking(move || resolve(uid, gid, group.as_deref()));
        let entry = (Instant::now(), task.map(Result::ok).boxed().shared());
        cache.insert((uid, gid), entry.clone());
        Some(entry)
    }
}

fn resolve(uid: u32, gid: u32, admin_group: Option<&str>) -> Caller {
    let name = User::from_uid(uid.into())
        .ok()
        .flatten()
        .map(|user| user.name);
    let in_group = admin_group.is_some_and(|group| {
        let Ok(Some(group)) = Group::from_name(group) else {
            tracing::warn!(group, "cannot find the group; check api.admin_group");
            return false;
        };
        group.gid.as_raw() == gid || name.as_ref().is_some_and(|name| group.mem.contains(name))
    });
    caller(uid, name, in_group)
}

fn caller(uid: u32, name: Option<String>, in_admin_group: bool) -> Caller {
    let is_admin = in_admin_group || uid == geteuid().as_raw();
    Caller {
        principal: Principal::User(name.unwrap_or_else(|| uid.to_string()).into()),
        role: if is_admin { Role::Admin } else { Role::User },
    }
}
