//! Whether somebody is working at the machine's own screen and keyboard.

use super::systemd::dbus::{Connection, Method};
use super::users::{logind_logins, utmp_logins};
use super::{Collector, Round, Setup};
use crate::background::Background;
use crate::metrics::{metrics, push};
use peermon_host::{CollectError, Root};
use peermon_model::{Metric, Sample, Unit::Count};
use zbus::{ObjectPath, as_variant};

/// The name of the metric by which placement avoids a node.
pub const CONSOLE_IN_USE: &str = "peermon_console_in_use";

metrics! {
    IN_USE = &Metric::gauge(
        CONSOLE_IN_USE,
        Count,
        "1 if a user is logged in at the console, unless logind reports the session as idle.",
    );
}

struct Console {
    root: Root,
    query: Background<IdleQuery>,
    /// The sessions that were idle in logind's last answer.
    idle: Vec<String>,
}

struct IdleQuery {
    root: Root,
    /// The sessions to ask about. The query keeps the idle ones.
    sessions: Vec<String>,
}

pub(super) fn make(setup: &Setup) -> Box<dyn Collector> {
    let query = IdleQuery {
        root: setup.root.clone(),
        sessions: Vec::new(),
    };
    let work = |query: &mut IdleQuery, (): &()| {
        query
            .sessions
            .retain(|id| is_idle(&query.root, id) == Some(true));
    };
    Box::new(Console {
        root: setup.root.clone(),
        query: Background::new("peermon-logind", &setup.root, query, work),
        idle: Vec::new(),
    })
}

impl Collector for Console {
    fn collect(&mut self, _: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        // The `users` collector reports an invalid utmp.
        let logins = logind_logins(&self.root).or_else(|| utmp_logins(&self.root).ok()?);
        let Some(mut logins) = logins else {
            return Ok(());
        };
        logins.retain(|login| login.is_at_console);

        if let Some(query) = self.query.finished() {
            let sessions = logins.iter().filter_map(|login| login.session.clone());
            self.idle = std::mem::replace(&mut query.sessions, sessions.collect());
            if !query.sessions.is_empty() {
                self.query.start();
            }
        }

        logins.retain(|login| {
            login
                .session
                .as_ref()
                .is_none_or(|id| !self.idle.contains(id))
        });
        push(out, IN_USE, !logins.is_empty());
        Ok(())
    }
}

/// Returns a session's `IdleHint`, which is not in logind's files. Blocks until logind answers.
fn is_idle(root: &Root, session: &str) -> Option<bool> {
    let mut bus = Connection::open(&root.path("run/dbus/system_bus_socket")).ok()?;
    bus.hello().ok()?;

    let get_session = Method {
        destination: "org.freedesktop.login1",
        path: "/org/freedesktop/login1",
        interface: "org.freedesktop.login1.Manager",
        name: "GetSession",
    };
    let body = bus.call(&get_session, &[session]).ok()??;
    let (path, _) = body.deserialize::<ObjectPath<'_>>().ok()?;

    let get = Method {
        path: path.as_str(),
        interface: "org.freedesktop.DBus.Properties",
        name: "Get",
        ..get_session
    };
    let body = bus
        .call(&get, &["org.freedesktop.login1.Session", "IdleHint"])
        .ok()??;
    let (hint, _) = body
        .deserialize::<as_variant::Deserialize<'_, bool>>()
        .ok()?;
    Some(hint.0)
}
