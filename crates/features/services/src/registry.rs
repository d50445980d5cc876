//! The leases of the instances on this node.

use crate::api::{DeregisterService, RegisterService, ServiceHealth, ServiceRecord};
use crate::catalogue::{Catalogue, FetchReservations, FetchServices, NO_INSTANCES, address_of};
use crate::check::Checker;
use crate::ownership::{Claim, Owners, Published};
use crate::release::EndReservation;
use crate::reservations::Reservations;
use crate::validate::{self, INSTANCES_MAX, TEXT_BYTES_MAX, USER_INSTANCES_MAX};
use parking_lot::Mutex;
use peermon_api::{Caller, Error, JournalEvent, Role};
use peermon_model::{Extension, NodeId, Timestamp};
use peermon_runtime::{Context, now};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until};

const DEFAULT_TTL_SECONDS: f64 = 30.0;
const DEFAULT_CHECK_INTERVAL_SECONDS: f64 = 5.0;
/// The least time between changes to the node's record, each of which is gossiped to all nodes.
const ADVERTISE_PAUSE: Duration = Duration::from_millis(500);
/// The interval of the first checks, until one passes, so that a new instance is used promptly.
const STARTUP_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const STARTUP_CHECKS_MAX: u32 = 30;
/// Holds the leases between a clean stop and the next start.
const FILE: &str = "services.json";

pub(crate) fn start(cx: &Context, catalogue: &Catalogue) {
    let registry = Arc::new(Registry {
        cx: cx.clone(),
        catalogue: catalogue.clone(),
        leases: Mutex::default(),
        reservations: Reservations::open(&cx.host.state_dir()),
        changed: Notify::new(),
        checker: Checker::default(),
    });
    if let Err(error) = registry.restore() {
        tracing::warn!(%error, "cannot read {FILE}; register the services again");
    }

    cx.router.call(&registry, Registry::register);
    cx.router.call(&registry, Registry::deregister);
    cx.router.peer_call(&registry, Registry::fetch);
    cx.router
        .peer_call(&registry, |registry, _, _: FetchReservations| async move {
            Ok(registry.reservations.list())
        });
    cx.router.peer_call(&registry, Registry::end_reservation);
    if !registry.reservations.list().is_empty() {
        registry.changed.notify_one();
    }
    cx.supervise("service registry", &registry, Registry::advertise);
    cx.on_shutdown(async move {
        if let Err(error) = registry.save().await {
            tracing::warn!(%error, "cannot write {FILE}; the services will not be restored");
        }
    });
}

struct Registry {
    cx: Context,
    catalogue: Catalogue,
    leases: Mutex<BTreeMap<Key, Lease>>,
    reservations: Reservations,
    /// Notified when the published records change.
    changed: Notify,
    checker: Checker,
}

/// A service's name and port.
type Key = (String, u16);

struct Lease {
    request: RegisterService,
    owner: Owner,
    expires: Instant,
    /// The result of the daemon's latest check.
    checked: Option<Result<(), String>>,
    expiry: Option<Task>,
    checks: Option<Task>,
}

/// See the fields of [`ServiceRecord`].
struct Owner {
    name: String,
    is_admin: bool,
    since: Option<Timestamp>,
}

/// A task that is cancelled on drop.
struct Task(JoinHandle<()>);

#[derive(Serialize, Deserialize)]
struct SavedLease {
    request: RegisterService,
    owner: String,
    #[serde(default)]
    by_admin: bool,
    owned_since: Option<Timestamp>,
    expires: Timestamp,
}

impl Registry {
    async fn register(
        self: Arc<Self>,
        caller: Caller,
        request: RegisterService,
    ) -> Result<ServiceRecord, Error> {
        let table = self.cx.host.table();
        if table.node(&table.me).is_none_or(|me| me.record.listen_only) {
            return Err(Error::Conflict(
                "this node is listen-only or still starting, so it cannot publish services".into(),
            ));
        }
        drop(table);

        // An admin may have any name, and a renewal must not wait for other nodes.
        let key = (request.name.clone(), request.port);
        let is_new = !self.leases.lock().contains_key(&key);
        if is_new && caller.role < Role::Admin {
            self.catalogue.load().await;
        }

        let owner = caller.principal.to_string();
        let owned = {
            let leases = self.leases.lock();
            if let Some(lease) = leases.get(&key) {
                lease.authorise(&caller)?;
            }
            let others = leases.iter().filter(|(other, _)| **other != key);
            others
                .filter(|(_, lease)| lease.owner.name == owner)
                .count()
        };
        if caller.role < Role::Admin && owned >= USER_INSTANCES_MAX {
            return Err(Error::TooMany(format!(
                "{owner} already has {USER_INSTANCES_MAX} services on this node; deregister one"
            )));
        }

        let ttl = validate::duration("TTL", request.ttl_seconds.unwrap_or(DEFAULT_TTL_SECONDS))?;
        let owner = self.claim(&caller, &request.name)?;
        let record = self.insert(request, owner, ttl)?;
        if self.reservations.hold(Claim::of(&record)) {
            self.changed.notify_one();
            // A full disk must not take a service out of use.
            if let Err(error) = self.reservations.save().await {
                tracing::warn!(%error, name = record.name, "the name is reserved only until a restart");
            }
        }
        Ok(record)
    }

    /// Returns the caller as the owner of a service's name, unless that belongs to another.
    fn claim(&self, caller: &Caller, service: &str) -> Result<Owner, Error> {
        let name = caller.principal.to_string();
        let is_admin = caller.role == Role::Admin;
        let mut published = match is_admin {
            true => Published::default(),
            false => self.catalogue.named(service, |id| id != self.cx.host.id()),
        };
        published.reservations.extend(self.reservations.list());
        let leases = self.leases.lock();
        let local = leases.values().filter(|l| l.request.name == service);
        published.instances.extend(local.map(Lease::record));

        let claims = published.claims(now()).filter(|one| one.name == service);
        let since = match Owners::new(claims).get(service) {
            Some(first) if first.owner == name || (is_admin && first.by_admin) => first.since,
            Some(first) if !is_admin => {
                return Err(Error::Conflict(format!(
                    "the service {service} belongs to {}; choose another name, or ask that user or an \
                     administrator to run `peermon service release {service}`",
                    first.owner
                )));
            }
            _ => None,
        };
        Ok(Owner {
            name,
            is_admin,
            since: Some(since.unwrap_or_else(now)),
        })
    }

    async fn deregister(
        self: Arc<Self>,
        caller: Caller,
        DeregisterService { name, port }: DeregisterService,
    ) -> Result<ServiceRecord, Error> {
        let missing = Error::NotFound(format!(
            "{name:?} is not registered on port {port} of this node; see `peermon service list`"
        ));
        let key = (name, port);
        let mut leases = self.leases.lock();
        let lease = leases.get(&key).ok_or(missing)?;
        lease.authorise(&caller)?;

        let record = lease.record();
        leases.remove(&key);
        self.changed.notify_one();
        Ok(record)
    }

    async fn fetch(
        self: Arc<Self>,
        _: NodeId,
        _: FetchServices,
    ) -> Result<Vec<ServiceRecord>, Error> {
        Ok(self.leases.lock().values().map(Lease::record).collect())
    }

    async fn end_reservation(
        self: Arc<Self>,
        _: NodeId,
        EndReservation { name, owner }: EndReservation,
    ) -> Result<(), Error> {
        self.reservations.release(&name, owner.as_deref());
        self.changed.notify_one();
        self.reservations.save().await
    }

    /// Adds or renews a lease. A renewal with the same check keeps the check's result.
    fn insert(
        self: &Arc<Self>,
        request: RegisterService,
        owner: Owner,
        ttl: Duration,
    ) -> Result<ServiceRecord, Error> {
        let key = (request.name.clone(), request.port);
        let interval = request.check_interval_seconds;
        let interval = interval.unwrap_or(DEFAULT_CHECK_INTERVAL_SECONDS);
        let interval = validate::duration("check interval", interval)?;
        request.check.as_deref().map(validate::check).transpose()?;
        let mut lease = Lease {
            request,
            owner,
            expires: Instant::now() + ttl,
            checked: None,
            expiry: None,
            checks: None,
        };
        validate::record(&lease.record())?;

        let mut leases = self.leases.lock();
        let previous = leases.remove(&key);
        if leases.len() >= INSTANCES_MAX {
            return Err(Error::TooMany(format!(
                "this node already has {INSTANCES_MAX} services; deregister one"
            )));
        }
        let published = previous.as_ref().map(Lease::record);
        if let Some(previous) = previous.filter(|p| p.request.check == lease.request.check) {
            lease.checked = previous.checked;
            if previous.request.check_interval_seconds == lease.request.check_interval_seconds {
                lease.checks = previous.checks;
            }
        }

        let expiry = Arc::clone(self).expire(key.clone(), lease.expires);
        lease.expiry = Some(Task(self.cx.spawn(expiry)));
        if let (Some(check), None) = (&lease.request.check, &lease.checks) {
            let state = (Arc::clone(self), key.clone(), check.clone());
            let task = self
                .cx
                .supervise("service check", &state, move |(registry, key, check)| {
                    registry.run_checks(key, check, interval)
                });
            lease.checks = Some(Task(task));
        }

        let record = lease.record();
        if published.as_ref() != Some(&record) {
            self.changed.notify_one();
        }
        leases.insert(key, lease);
        Ok(record)
    }

    async fn expire(self: Arc<Self>, key: Key, expires: Instant) {
        sleep_until(expires).await;
        self.emit("service.expired", &key, "the lease expired");
        self.leases.lock().remove(&key);
        self.changed.notify_one();
    }

    async fn run_checks(self: Arc<Self>, key: Key, check: String, interval: Duration) {
        let mut startup_checks = STARTUP_CHECKS_MAX;
        loop {
            let table = self.cx.host.table();
            let result = match table.node(&table.me).and_then(address_of) {
                Some(ip) => self.checker.run(&check, SocketAddr::new(ip, key.1)).await,
                None => Err("this node has no address".into()),
            };
            drop(table);

            startup_checks = match result {
                Ok(()) => 0,
                Err(_) => startup_checks.saturating_sub(1),
            };
            self.store_result(&key, result);
            sleep(match startup_checks {
                0 => interval,
                _ => STARTUP_CHECK_INTERVAL,
            })
            .await;
        }
    }

    fn store_result(&self, key: &Key, mut result: Result<(), String>) {
        if let Err(reason) = &mut result {
            reason.truncate(reason.floor_char_boundary(TEXT_BYTES_MAX));
        }
        let mut leases = self.leases.lock();
        let Some(lease) = leases.get_mut(key) else {
            return;
        };

        match (&lease.checked, &result) {
            (Some(previous), _) if *previous == result => return,
            (Some(Ok(())), Err(reason)) => self.emit("service.failing", key, reason),
            (Some(Err(_)), Ok(())) => self.emit("service.healthy", key, "the check passed"),
            _ => {}
        }
        lease.checked = Some(result);
        self.changed.notify_one();
    }

    /// Puts a new version number in the node's record after each change.
    async fn advertise(self: Arc<Self>) {
        // Starting from the time avoids reusing a number after a restart.
        let mut version = now().0;
        loop {
            self.changed.notified().await;
            version += 1;
            let has_instances = !self.leases.lock().is_empty();
            let mut bytes = version.to_le_bytes().to_vec();
            bytes.extend((!has_instances).then_some(NO_INSTANCES));
            let value = (has_instances || !self.reservations.list().is_empty()).then_some(bytes);
            self.cx.host.advertise(Extension::SERVICES, value);
            sleep(ADVERTISE_PAUSE).await;
        }
    }

    async fn save(&self) -> io::Result<()> {
        let saved: Vec<_> = self.leases.lock().values().map(Lease::to_saved).collect();
        if saved.is_empty() {
            return Ok(());
        }
        let path = self.cx.host.state_dir().join(FILE);
        tokio::fs::write(path, serde_json::to_vec(&saved)?).await
    }

    fn restore(self: &Arc<Self>) -> io::Result<()> {
        let path = self.cx.host.state_dir().join(FILE);
        let bytes = match std::fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            result => result?,
        };
        // The file would be out of date after a crash.
        std::fs::remove_file(path)?;

        for saved in peermon_api::codec::from_stored_json::<Vec<SavedLease>>(&bytes)? {
            let ttl = saved.request.ttl_seconds.unwrap_or(DEFAULT_TTL_SECONDS);
            let ttl = validate::duration("TTL", ttl).map_err(io::Error::other)?;
            let remaining = saved.expires.since(now()).min(ttl);
            if !remaining.is_zero() {
                let owner = Owner {
                    name: saved.owner,
                    is_admin: saved.by_admin,
                    since: saved.owned_since,
                };
                self.insert(saved.request, owner, remaining)
                    .map_err(io::Error::other)?;
            }
        }
        Ok(())
    }

    fn emit(&self, kind: &str, (name, port): &Key, detail: &str) {
        self.cx.emit(JournalEvent {
            time: now(),
            kind: kind.into(),
            node: self.cx.host.name(),
            message: format!("service {name} on port {port}: {detail}"),
            data: serde_json::json!({ "name": name, "port": port }),
        });
    }
}

impl Lease {
    fn record(&self) -> ServiceRecord {
        let failure = self.checked.clone().and_then(Result::err);
        let problem = self.request.problem.clone().or(failure);
        let health = if problem.is_some() {
            ServiceHealth::Failing
        } else if self.request.check.is_some() && self.checked.is_none() {
            ServiceHealth::Starting
        } else {
            ServiceHealth::Healthy
        };
        ServiceRecord {
            name: self.request.name.clone(),
            port: self.request.port,
            labels: self.request.labels.clone(),
            api_url: self.request.api_url.clone(),
            owner: self.owner.name.clone(),
            by_admin: self.owner.is_admin,
            owned_since: self.owner.since,
            health,
            problem,
        }
    }

    fn authorise(&self, caller: &Caller) -> Result<(), Error> {
        if caller.role == Role::Admin || caller.principal.to_string() == self.owner.name {
            return Ok(());
        }
        Err(Error::Conflict(format!(
            "{} on port {} belongs to {}; ask that user or an administrator to deregister it",
            self.request.name, self.request.port, self.owner.name
        )))
    }

    fn to_saved(&self) -> SavedLease {
        SavedLease {
            request: self.request.clone(),
            owner: self.owner.name.clone(),
            by_admin: self.owner.is_admin,
            owned_since: self.owner.since,
            expires: now() + self.expires.duration_since(Instant::now()),
        }
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}
