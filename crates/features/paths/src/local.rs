//! What all kinds of test share on this node: the test slot, the ports and the host's facts.

use crate::budget::HourlyBudget;
use crate::config::{self, Config};
use crate::measure::{Reflector, host, on_thread, random, unspecified};
use crate::tester::Limits;
use parking_lot::Mutex;
use peermon_api::{Caller, Error, Role};
use peermon_diagnosis::Endpoint;
use peermon_model::Principal;
use peermon_model::facts::Value;
use peermon_runtime::Context;
use std::collections::HashMap;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::OwnedMutexGuard;

/// The TCP and UDP port for tests between members.
pub(crate) const TEST_PORT: u16 = 19813;
/// Lets a test that has just ended release the node.
const SLOT_WAIT: Duration = Duration::from_secs(1);

/// An address and the configured port.
type Binding = (IpAddr, Option<u16>);

/// The reflectors on a node's addresses, which run until this is dropped.
pub(crate) struct Reflectors(Vec<Arc<Reflector>>);

impl Reflectors {
    pub(crate) fn port(&self) -> u16 {
        self.0[0].port()
    }
}

pub(crate) struct Local {
    pub(crate) cx: Context,
    slot: Arc<tokio::sync::Mutex<()>>,
    reflectors: Mutex<HashMap<Binding, Weak<Reflector>>>,
    load: Mutex<HourlyBudget>,
    /// One entry for each local account or token that has started a test.
    users: Mutex<HashMap<Principal, HourlyBudget>>,
}

impl Local {
    pub(crate) fn new(cx: &Context) -> Arc<Local> {
        Arc::new(Local {
            cx: cx.clone(),
            slot: Arc::default(),
            reflectors: Mutex::default(),
            load: Mutex::default(),
            users: Mutex::default(),
        })
    }

    pub(crate) fn config(&self) -> Config {
        self.cx.config(config::KEY)
    }

    pub(crate) fn limits(&self) -> Limits {
        let config = self.config();
        Limits {
            max_rate: config.max_rate,
            max_duration: config.max_duration,
        }
    }

    /// Returns the node's preferred address.
    pub(crate) fn address(&self) -> IpAddr {
        let table = self.cx.host.table();
        table
            .node(&table.me)
            .and_then(|me| me.record.address())
            .map_or(Ipv4Addr::LOCALHOST.into(), |address| address.ip())
    }

    /// Returns the other addresses that the node advertises.
    pub(crate) fn other_addresses(&self) -> Vec<IpAddr> {
        let table = self.cx.host.table();
        let all = table
            .node(&table.me)
            .into_iter()
            .flat_map(|me| &me.record.addresses);
        all.skip(1).map(SocketAddr::ip).collect()
    }

    pub(crate) fn require_enabled(&self) -> Result<(), Error> {
        if self.config().enabled {
            return Ok(());
        }
        Err(Error::Conflict(format!(
            "path tests are disabled on {}; set path.enabled in its configuration",
            self.cx.host.name()
        )))
    }

    /// Takes the node's only test slot.
    pub(crate) async fn reserve(&self) -> Result<OwnedMutexGuard<()>, Error> {
        self.require_enabled()?;
        tokio::time::timeout(SLOT_WAIT, Arc::clone(&self.slot).lock_owned())
            .await
            .map_err(|_| {
                self.cx.count("path.refused.busy", 1);
                Error::Conflict(format!(
                    "{} is busy with another path test; try again in half a minute",
                    self.cx.host.name()
                ))
            })
    }

    /// Accounts for load that this node is about to send.
    pub(crate) fn charge_load(&self, time: Duration) -> Result<(), Error> {
        let limit = self.config().load_per_hour;
        if self.load.lock().try_spend(time, limit, self.cx.host.now()) {
            return Ok(());
        }
        self.cx.count("path.refused.load_limit", 1);
        Err(Error::TooMany(format!(
            "{} sends test load for at most {limit:?} per hour; try again later or raise its \
             path.load_per_hour",
            self.cx.host.name()
        )))
    }

    /// Accounts for a test that `caller` starts, so that one user cannot use up a node's load.
    pub(crate) fn charge_user(&self, caller: &Caller, time: Duration) -> Result<(), Error> {
        if caller.role == Role::Admin {
            return Ok(());
        }
        let limit = self.config().user_time_per_hour;
        let mut users = self.users.lock();
        let budget = users.entry(caller.principal.clone()).or_default();
        if budget.try_spend(time, limit, self.cx.host.now()) {
            return Ok(());
        }
        self.cx.count("path.refused.user_limit", 1);
        Err(Error::TooMany(format!(
            "{} may run tests for {limit:?} per hour (path.user_time_per_hour); try a shorter \
             test, or again later",
            caller.principal
        )))
    }

    /// Returns whether a test is running.
    pub(crate) fn is_testing(&self) -> bool {
        self.slot.try_lock().is_err()
    }

    /// Returns the reflector on `address`, which runs for as long as anything holds it.
    pub(crate) fn reflector(&self, address: IpAddr) -> io::Result<Arc<Reflector>> {
        self.reflector_on(address, TEST_PORT)
    }

    /// Returns reflectors on all advertised addresses, because each peer chooses its own among those.
    ///
    /// Fails if the preferred address cannot be bound.
    pub(crate) fn reflectors(&self) -> io::Result<Reflectors> {
        let mut running = vec![self.reflector(self.address())?];
        let port = running[0].port();
        for address in self.other_addresses() {
            match self.reflector_on(address, port) {
                Ok(reflector) => running.push(reflector),
                Err(error) => tracing::debug!(%address, %error, "cannot open another reflector"),
            }
        }
        Ok(Reflectors(running))
    }

    fn reflector_on(&self, address: IpAddr, default_port: u16) -> io::Result<Arc<Reflector>> {
        let port = self.config().port;
        let mut reflectors = self.reflectors.lock();
        reflectors.retain(|_, reflector| reflector.strong_count() > 0);
        if let Some(running) = reflectors.get(&(address, port)).and_then(Weak::upgrade) {
            return Ok(running);
        }

        let reflector = Arc::new(bind(address, port, default_port, |address| {
            let cx = self.cx.clone();
            Reflector::start(address, move || {
                cx.count("path.dropped.too_many_senders", 1);
            })
        })?);
        reflectors.insert((address, port), Arc::downgrade(&reflector));
        Ok(reflector)
    }

    /// Describes this node as one end of a path to `other`.
    pub(crate) async fn endpoint(&self, other: IpAddr) -> Result<Endpoint, Error> {
        let read = on_thread(move |_| Ok(host::facts_towards(other)));
        let mut facts = read
            .await
            .map_err(|error| self.failure("read its settings", &error))?;

        let table = self.cx.host.table();
        [facts.driver, facts.firmware] = ["driver", "firmware"].map(|name| {
            match table
                .node(&table.me)?
                .record
                .facts
                .value(&format!("nic.{}.{name}", facts.interface))?
            {
                Value::Text(text) => Some(text.to_string()),
                Value::Number(_) => None,
            }
        });
        let config = self.config();
        Ok(Endpoint {
            name: self.cx.host.name(),
            id: Some(table.me.short()),
            contact: config.contact,
            network_contact: config.network_contact,
            facts,
            ..Endpoint::default()
        })
    }

    pub(crate) fn failure(&self, action: &str, error: &io::Error) -> Error {
        Error::Unavailable(format!("{} cannot {action}: {error}", self.cx.host.name()))
    }
}

/// Listens on the configured port, or preferably on the default one.
pub(crate) fn listen(
    address: IpAddr,
    configured: Option<u16>,
    default: u16,
) -> io::Result<TcpListener> {
    let listener = bind(address, configured, default, std::net::TcpListener::bind)?;
    listener.set_nonblocking(true)?;
    TcpListener::from_std(listener)
}

fn bind<T>(
    address: IpAddr,
    configured: Option<u16>,
    default: u16,
    open: impl Fn(SocketAddr) -> io::Result<T>,
) -> io::Result<T> {
    let on_port = |port| match open((address, port).into()) {
        // The advertised address belongs to a NAT router.
        Err(error) if error.kind() == ErrorKind::AddrNotAvailable => {
            open((unspecified(address), port).into())
        }
        result => result,
    };
    match configured {
        Some(port) => on_port(port),
        // Several daemons can share a host.
        None if address.is_loopback() => on_port(0),
        None => on_port(default).or_else(|_| on_port(0)),
    }
}

/// Returns `N` random bytes in hexadecimal.
pub(crate) fn random_id<const N: usize>() -> Result<String, Error> {
    let bytes = random::<N>()
        .map_err(|error| Error::Unavailable(format!("cannot generate an ID: {error}")))?;
    Ok(data_encoding::HEXLOWER.encode(&bytes))
}
