//! Passes data keys to the members that may have them, and reports who can read what.

mod entitlement;

pub(crate) use entitlement::Entitlement;

use crate::api::{ListSecrets, SecretsView};
use crate::{Admin, random, sync};
use entitlement::selected;
use peermon_api::{Call, Caller, Error, Route};
use peermon_model::{Extension, NodeEntry, NodeId, Snapshot};
use peermon_runtime::{Readers, Setting, blocking, is_live, live_peers, write_durably};
use peermon_settings::secrets::{Envelope, SealedKey};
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
    was_readable: impl Fn(&Setting, &Envelope) -> bool,
) -> Option<String> {
    let settings = admin.cx.settings.watch();
    let settings = settings.borrow();
    let exposed = settings
        .envelopes()
        .filter(|(key, envelope)| was_readable(&settings.0[*key], envelope));
    let keys = Vec::from_iter(exposed.map(|(key, _)| key)).join(", ");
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
    let entitlement = Entitlement::new(&admin.store.state(), table);
    let mut sets = BTreeSet::from_iter(keys.iter().map(|one| one.lock.nodes.clone()));
    sets.retain(|nodes| entitlement.readers(nodes.as_deref()).contains(&node));
    keys.retain(|one| sets.contains(&one.lock.nodes));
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
    let table = admin.cx.host.table();
    let mut all = Vec::from_iter(all_readers(admin).into_keys());
    let missing = all.iter().filter(|one| !one.includes_local);
    let mut own_sets = BTreeSet::from_iter(missing.map(|one| one.lock.nodes.clone()));
    own_sets.retain(|nodes| {
        selected(nodes.as_deref(), &table)
            .iter()
            .any(|node| node.record.id == table.me)
    });
    all.sort_by_key(|one| !own_sets.contains(&one.lock.nodes));
    admin
        .cx
        .host
        .advertise(Extension::MISSING_KEYS, Readers::advertisement(&all));
}

/// Sets the problems with secrets, and returns whether this node is waiting for a key.
fn report(admin: &Admin) -> bool {
    let table = admin.cx.host.table();
    let all = all_readers(admin);
    let mut running = BTreeMap::new();
    let mut unreadable = Vec::new();
    for (readers, keys) in all.iter().filter(|_| !table.is_away()) {
        let nodes = running.entry(&readers.lock.nodes).or_insert_with(|| {
            let nodes = selected(readers.lock.nodes.as_deref(), &table).into_iter();
            Vec::from_iter(nodes.filter(|node| is_live(node) || node.awaited))
        });
        // Sources and receivers report it themselves if none of their nodes is running.
        if !nodes.is_empty() && !nodes.iter().any(|node| readers.includes(node, table.me)) {
            unreadable.extend_from_slice(keys);
        }
    }
    let problem = (!unreadable.is_empty()).then(|| {
        format!(
            "no running node can read the secrets of {:.300}, so they poll and send nothing; start a node \
             that can, restore the root secret, or import them again; see `peermon config list --secrets`",
            unreadable.join(", ")
        )
    });
    admin.cx.set_cluster_problem("secrets", problem);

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
        admin.cx.set_problem(FILE, None);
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
    admin.cx.set_problem(FILE, problem);
    result.map(|()| *saved = keys).is_ok()
}

async fn list(admin: Admin, _: Caller, _: ListSecrets) -> Result<Vec<SecretsView>, Error> {
    let state = admin.store.complete_state()?;
    let table = admin.cx.host.table();
    let entitlement = Entitlement::new(&state, &table);
    let settings = admin.cx.settings.watch().borrow().clone();

    let mut entitled = BTreeMap::new();
    let mut groups = BTreeMap::<_, Vec<String>>::new();
    for (readers, keys) in all_readers(&admin) {
        let nodes = readers.lock.nodes.as_deref();
        let entitled = entitled
            .entry(readers.lock.nodes.clone())
            .or_insert_with(|| entitlement.readers(nodes));
        let first = settings
            .envelope(&keys[0])
            .map(|envelope| &envelope.recipients);
        let may_read = |node: &&NodeEntry| {
            let id = node.record.id;
            entitled.contains(&id)
                || first.is_some_and(|first| first.contains_key(&id))
                || !state.replica.trust().is_admitted(id)
        };
        let name = |node: &NodeEntry| node.record.name.to_string();
        let included = BTreeSet::from_iter(table.nodes.iter().filter(may_read).map(name));
        let excluded =
            &BTreeSet::from_iter(selected(nodes, &table).into_iter().map(name)) - &included;
        groups.entry((included, excluded)).or_default().extend(keys);
    }
    let views = groups
        .into_iter()
        .map(|((readers, excluded), keys)| SecretsView {
            settings: keys.into_iter().collect(),
            readers,
            excluded,
        });
    Ok(views.collect())
}
