//! Asks systemd for the states of its units.

use super::dbus::{Connection, Method};
use peermon_host::Root;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use zbus::{ObjectPath, Type, as_variant};

/// Units of these types come and go with devices and sessions, and fail with a user's processes.
const IGNORED_TYPES: [&str; 3] = [".device", ".scope", ".slice"];
/// systemd replaces a link in this directory whenever a unit starts, and removes it when it stops.
pub(super) const INVOCATIONS: &str = "run/systemd/units";

/// The states that node_exporter reports.
pub(super) const STATES: [&str; 5] = ["activating", "active", "deactivating", "failed", "inactive"];

/// A service that has run, or another unit that has failed.
#[derive(Clone, Default, PartialEq, Debug)]
pub(super) struct Unit {
    /// One of [`STATES`].
    pub(super) state: &'static str,
    pub(super) sub_state: String,
    /// The type of a service, such as `simple`.
    pub(super) service_type: String,
    /// Number of automatic restarts of a service. systemd before version 235 does not count them.
    pub(super) restarts: Option<u32>,
    /// Identifies the current run.
    pub(super) invocation: Option<PathBuf>,
}

/// The answer to one query.
#[derive(Clone, Default)]
pub(super) struct Units {
    pub(super) by_name: BTreeMap<String, Unit>,
    /// Number of all loaded units in each of [`STATES`].
    pub(super) counts: [u64; STATES.len()],
}

/// An item of the reply to `ListUnits`.
#[derive(Deserialize, Type)]
struct Listed<'a> {
    name: &'a str,
    _description: &'a str,
    _load_state: &'a str,
    active_state: &'a str,
    sub_state: &'a str,
    _following: &'a str,
    path: ObjectPath<'a>,
    _job_id: u32,
    _job_type: &'a str,
    _job_path: ObjectPath<'a>,
}

pub(super) struct Manager {
    root: Root,
    connection: Option<Connection>,
    /// The last answer.
    units: Units,
}

impl Manager {
    pub(super) fn new(root: &Root) -> Self {
        Manager {
            root: root.clone(),
            connection: None,
            units: Units::default(),
        }
    }

    /// Returns the current units. Blocks until systemd answers or times out.
    pub(super) fn units(&mut self) -> io::Result<Units> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.connect()?,
        };
        self.units = self.list(&mut connection)?;
        self.connection = Some(connection);
        Ok(self.units.clone())
    }

    fn connect(&self) -> io::Result<Connection> {
        match Connection::open(&self.root.path("run/dbus/system_bus_socket")) {
            Ok(mut connection) => connection.hello().map(|()| connection),
            // A host need not have a message bus. Only root may open systemd's own socket.
            Err(_) => Connection::open(&self.root.path("run/systemd/private")),
        }
    }

    fn list(&self, connection: &mut Connection) -> io::Result<Units> {
        let list_units = method(
            "/org/freedesktop/systemd1",
            "org.freedesktop.systemd1.Manager",
            "ListUnits",
        );
        let body = connection.call(&list_units, &[])?;
        let body = body.ok_or(io::ErrorKind::ConnectionRefused)?;
        let (all, _): (Vec<Listed<'_>>, _) = body.deserialize().map_err(io::Error::other)?;

        let mut units = Units::default();
        for listed in all {
            // The other states, such as `reloading`, are those of a running unit.
            let state = STATES.iter().position(|name| *name == listed.active_state);
            let state = state.unwrap_or(1);
            units.counts[state] += 1;

            let previous = self.units.by_name.get(listed.name);
            let is_service = listed.name.ends_with(".service");
            let is_relevant = match STATES[state] {
                _ if IGNORED_TYPES.iter().any(|end| listed.name.ends_with(end)) => false,
                "failed" => true,
                "inactive" => previous.is_some(),
                _ => is_service || previous.is_some(),
            };
            if !is_relevant {
                continue;
            }

            let mut unit = Unit {
                state: STATES[state],
                sub_state: listed.sub_state.into(),
                ..previous.cloned().unwrap_or_default()
            };
            if is_service {
                self.add_service_properties(connection, &listed, previous, &mut unit)?;
            }
            units.by_name.insert(listed.name.into(), unit);
        }
        Ok(units)
    }

    /// Asks for the properties that can have changed, because each takes a call.
    fn add_service_properties(
        &self,
        connection: &mut Connection,
        listed: &Listed<'_>,
        previous: Option<&Unit>,
        unit: &mut Unit,
    ) -> io::Result<()> {
        let link = format!("{INVOCATIONS}/invocation:{}", listed.name);
        unit.invocation = self.root.path(&link).read_link().ok();
        let is_settled = unit.invocation.is_some() || unit.state == "inactive";
        if is_settled && previous == Some(&*unit) {
            return Ok(());
        }

        if previous.is_none() {
            unit.service_type = property(connection, listed, "Type")?.unwrap_or_default();
        }
        unit.restarts = property(connection, listed, "NRestarts")?;
        Ok(())
    }
}

/// Returns a property of a service, or `None` if it has no such property of type `T`.
fn property<T>(connection: &mut Connection, unit: &Listed<'_>, name: &str) -> io::Result<Option<T>>
where
    T: Type + for<'de> Deserialize<'de> + 'static,
{
    let get = method(unit.path.as_str(), "org.freedesktop.DBus.Properties", "Get");
    let Some(body) = connection.call(&get, &["org.freedesktop.systemd1.Service", name])? else {
        return Ok(None);
    };
    let value = body.deserialize::<as_variant::Deserialize<'_, T>>().ok();
    Ok(value.map(|(variant, _)| variant.0))
}

fn method<'a>(path: &'a str, interface: &'a str, name: &'a str) -> Method<'a> {
    Method {
        destination: "org.freedesktop.systemd1",
        path,
        interface,
        name,
    }
}
