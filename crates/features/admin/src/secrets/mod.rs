//! Passes data keys to the members that may have them, and reports who can read what.

pub(crate) mod audience;

pub(crate) use audience::Audiences;

use crate::api::{ListSecrets, SecretsView};
use crate::{Admin, random, sync};
use peermon_api::{Call, Caller, Error, Route};
use peermon_model::{Extension, NodeId, Snapshot};
use peermon_runtime::{Readers, Setting, blocking, live_peers, write_durably};
use peermon_settings::secrets::{Audience, SealedKey};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

/// The keys that peers have given to this node, in its state directory.
const FILE: &str = "data-keys.json";
/// The keys in one request. Each costs the peer a key exchange.
const REQUESTED_MAX: usize = 32;
/// The peers that are asked at once.
const ASKED_MAX: usize = 3;
/// Limits the work while the table keeps changing. It is also the first wait before asking again.
const PAUSE: Duration = Duration::from_millis(500);
/// The longest wait before asking again.
const RETRY_MAX: Duration = Duration::from_secs(30);

/// Data keys by fingerprint.
pub(crate) type SealedKeys = BTreeMap<String, SealedKey>;

/// Asks for data keys. The response has those that the peer has and the caller may have.
#[derive(Serialize, Deserialize)]
struct GetKeys {
    keys: BTreeSet<String>,
}

impl Call for GetKeys {
    type Response = SealedKeys;
    const ROUTE: Route = Route::peer("settings/data-keys").timeout(Duration::from_secs(3));
}

pub(crate) fn start(admin: &Admin) {
    // Other features must find the secrets when they start. A lost file is only fetched again.
    let saved = std::fs::read(admin.cx.host.state_dir().join(FILE)).unwrap_or_default();
    admin
        .store
        .add_keys(serde_json::from_slice(&saved).unwrap_or_default());
    advertise(admin);

    admin.cx.router.call(admin, list);
    admin.cx.router.peer_call(admin, give);
    admin.cx.supervise("data keys", admin, follow);
}

/// Tells an administrator to change the secrets of the settings that `was_readable` accepts.
pub(crate) fn to_change(
    admin: &Admin,
    name: &str,
    was_readable: impl Fn(&Setting, &Readers) -> bool,
) -> Option<String> {
    let settings = admin.cx.settings.watch();
    let settings = settings.borrow();
    let mut keys = Vec::from_iter(settings.envelopes().map(|(key, _)| key));
    keys.retain(|key| {
        let readers = settings.readers(key).expect("it has an envelope");
        was_readable(&settings.0[*key], &readers)
    });
    let keys = keys.join(", ");
    (!keys.is_empty()).then(|| {
        format!("{name} could read the secrets of these settings. Change them at their services, and then here: {keys}.")
    })
}

async fn follow(admin: Admin) {
    let mut changes = admin.store.changes();
    // Another thread publishes these after the state, which also has the roster.
    let mut settings = admin.cx.settings.watch();
    let mut tables = admin.cx.host.table_changes();
    let mut saved = admin.store.received_keys();
    let mut retry = PAUSE;
    loop {
        changes.mark_unchanged();
        settings.mark_unchanged();
        tables.mark_unchanged();
        while fetch(&admin).await {
            retry = PAUSE;
        }
        advertise(&admin);
        note_kept_secrets(&admin);
        let is_waiting = report(&admin);
        let is_saved = save(&admin, &mut saved).await;

        let has_secrets = !all_readers(&admin).is_empty();
        let earliest = Instant::now() + PAUSE;
        let table_change = async {
            sleep_until(earliest).await;
            tables.changed().await
        };
        tokio::select! {
            _ = changes.changed() => retry = PAUSE,
            _ = settings.changed() => retry = PAUSE,
            Ok(()) = table_change, if has_secrets => {}
            () = sleep(retry), if is_waiting || !is_saved => retry = (retry * 2).min(RETRY_MAX),
        }
    }
}

/// Returns the keys of the settings with secrets, by their data key.
fn all_readers(admin: &Admin) -> BTreeMap<Readers, Vec<String>> {
    let settings = admin.cx.settings.watch();
    let settings = settings.borrow();
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for (key, _) in settings.envelopes() {
        let readers = settings.readers(key).expect("it has an envelope");
        all.entry(readers).or_default().push(key.into());
    }
    all
}

/// Keeps the keys that `node` may have.
fn retain_entitled(keys: &mut Vec<Readers>, admin: &Admin, table: &Snapshot, node: NodeId) {
    if keys.is_empty() {
        return;
    }
    let state = admin.store.state();
    let audiences = Audiences::new(&state, table);
    // A node without an admission has the root secret and needs no key, or a member has invented it.
    let member = table
        .node(&node)
        .filter(|_| state.members.admitted.contains_key(&node));
    keys.retain(|readers| member.is_some_and(|member| audiences.includes(readers, member)));
}

/// Returns the keys that this node lacks and may have, and that a running peer has.
fn wanted(admin: &Admin, table: &Snapshot) -> Vec<Readers> {
    let mut keys = Vec::from_iter(
        all_readers(admin)
            .into_keys()
            .filter(|one| !one.includes_local),
    );
    retain_entitled(&mut keys, admin, table, table.me);
    keys.retain(|one| live_peers(table).any(|node| one.includes(node, table.me)));
    keys
}

/// Asks some peers for some of the missing keys, and returns whether it got any.
async fn fetch(admin: &Admin) -> bool {
    let table = admin.cx.host.table();
    let mut wanted = wanted(admin, &table);
    wanted.sort_by_cached_key(|_| random::<4>());
    let Some(first) = wanted.first() else {
        return false;
    };

    let digest = admin.store.state().replica.digest();
    let mut peers =
        Vec::from_iter(live_peers(&table).filter(|node| first.includes(node, table.me)));
    peers.sort_by_cached_key(|node| (sync::advertised_digest(node) != digest, random::<4>()));
    let peers = peers
        .iter()
        .take(ASKED_MAX)
        .map(|node| node.record.id)
        .collect();
    let keys = wanted
        .into_iter()
        .take(REQUESTED_MAX)
        .map(|one| one.lock.key);
    let request = GetKeys {
        keys: keys.collect(),
    };

    let mut has_new = false;
    for (peer, result) in admin.cx.fan_out(peers, &request).await {
        let result =
            result.inspect_err(|error| tracing::debug!(%peer, %error, "cannot get data keys"));
        let mut keys = result.unwrap_or_default();
        keys.retain(|key, _| request.keys.contains(key));
        if admin.store.add_keys(keys) {
            tracing::info!(%peer, "received keys for secrets");
            has_new = true;
        }
    }
    has_new
}

async fn give(admin: Admin, peer: NodeId, request: GetKeys) -> Result<SealedKeys, Error> {
    let asked = all_readers(&admin)
        .into_keys()
        .filter(|one| request.keys.contains(&one.lock.key));
    let mut asked = Vec::from_iter(asked.take(REQUESTED_MAX));
    blocking(move || {
        retain_entitled(&mut asked, &admin, &admin.cx.host.table(), peer);
        let keys = admin.store.data_keys();
        let seal = |one: Readers| {
            Some((
                one.lock.key.clone(),
                keys.seal(&one.lock.key, peer, random())?,
            ))
        };
        asked.into_iter().filter_map(seal).collect()
    })
    .await
}

fn advertise(admin: &Admin) {
    let all = Vec::from_iter(all_readers(admin).into_keys());
    admin
        .cx
        .host
        .advertise(Extension::MISSING_KEYS, Readers::advertisement(&all));
}

/// Says so if this node has become a workstation after it was given the secrets of the servers.
fn note_kept_secrets(admin: &Admin) {
    let table = admin.cx.host.table();
    let state = admin.store.state();
    // A node without an admission has the root secret, and reads everything by design.
    let me = table
        .node(&table.me)
        .filter(|me| me.record.is_ephemeral() && state.members.admitted.contains_key(&table.me));
    let note = me.and_then(|me| {
        to_change(
            admin,
            &format!("{} is ephemeral, but", me.record.name),
            |_, readers| readers.includes_local && readers.lock.audience == Audience::StayOn,
        )
    });
    admin.cx.set_note("secrets", note);
}

/// Returns whether this node is waiting for a key that a running peer has, and shows that as a problem.
fn report(admin: &Admin) -> bool {
    let table = admin.cx.host.table();
    let all = all_readers(admin);
    let waiting = wanted(admin, &table)
        .into_iter()
        .find_map(|one| all.get(&one)?.first());
    let problem = waiting
        .map(|key| format!("no peer has yet given this node the key for the secrets of {key}"));
    admin.cx.set_problem("data keys", problem);
    waiting.is_some()
}

/// Stores the received keys if they differ from `saved`, and returns whether they are stored.
async fn save(admin: &Admin, saved: &mut SealedKeys) -> bool {
    let keys = admin.store.received_keys();
    if keys == *saved {
        admin.cx.set_storage_problem(FILE, None);
        return true;
    }
    let path = admin.cx.host.state_dir().join(FILE);
    let json = serde_json::to_vec(&keys).expect("the keys are texts");
    let result = blocking(move || write_durably(&path, &json)).await;
    let result = result.unwrap_or_else(|error| Err(std::io::Error::other(error)));
    let problem = result
        .as_ref()
        .err()
        .map(|error| format!("cannot store the keys for secrets: {error}"));
    admin.cx.set_storage_problem(FILE, problem);
    result.map(|()| *saved = keys).is_ok()
}

async fn list(admin: Admin, _: Caller, _: ListSecrets) -> Result<Vec<SecretsView>, Error> {
    let state = admin.store.complete_state()?;
    let table = admin.cx.host.table();
    let audiences = Audiences::new(&state, &table);

    let mut groups = BTreeMap::<_, BTreeSet<String>>::new();
    for (readers, keys) in all_readers(&admin) {
        let holders = audiences.holders(&readers).into_iter();
        let names = BTreeSet::from_iter(holders.map(|node| node.record.name.to_string()));
        let group = (readers.lock.audience, names);
        groups.entry(group).or_default().extend(keys);
    }
    let views = groups
        .into_iter()
        .map(|((audience, readers), settings)| SecretsView {
            settings,
            audience,
            readers,
        });
    Ok(views.collect())
}
