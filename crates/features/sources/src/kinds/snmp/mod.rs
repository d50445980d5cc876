//! Polls a device with SNMP v1, v2c or v3.

mod agent;
mod bulk;
mod counters;
mod credentials;
mod custom;
pub(crate) mod fuzzing;
mod host;
mod ports;
#[cfg(test)]
mod quirks;
mod scripted;
#[cfg(test)]
mod tests;
pub(crate) mod trap;

use crate::definition::spec::{Mode, Spec};
use crate::error::{DefinitionError, RunError};
use crate::polling::env::Env;
use crate::polling::sample::Sample;
use crate::polling::source::{Kind, Source};
use agent::Device;
use async_trait::async_trait;
use counters::Counters;
use credentials::{Credentials, Login};
use custom::CustomOid;
use peermon_model::Unit;
use peermon_platform::clock::instant;
use serde::Deserialize;

pub(crate) const KIND: Kind = Kind {
    name: "snmp",
    mode: Mode::Poll,
    credentials: |spec| Credentials::secrets(spec, &spec.options::<Options>().ok()?.credentials),
    metrics: &[
        "host.cpu.busy",
        "host.fs.size",
        "host.fs.used",
        "host.load.*",
        "host.mem.available",
        "host.mem.total",
        "host.procs",
        "host.users",
        "port.rx.*",
        "port.speed",
        "port.tx.*",
        "port.up",
        "snmp.uptime",
    ],
    build,
};

const FACTS: &[(&str, &[u32])] = &[
    ("description", &[1, 3, 6, 1, 2, 1, 1, 1, 0]),
    ("name", &[1, 3, 6, 1, 2, 1, 1, 5, 0]),
    ("location", &[1, 3, 6, 1, 2, 1, 1, 6, 0]),
];

#[derive(Deserialize)]
struct Options {
    profile: Option<Profile>,
    #[serde(default)]
    oids: Vec<CustomOid>,
    /// Whether to accept the rows of a table in any order.
    #[serde(default)]
    allow_nonincreasing_oids: bool,
    /// The other options. Serde cannot deny unknown fields in a flattened structure.
    #[serde(flatten)]
    credentials: serde_json::Value,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Profile {
    Interfaces,
    Host,
    All,
    None,
}

struct Snmp {
    device: Device,
    profile: Profile,
    oids: Vec<CustomOid>,
    credentials: Credentials,
    login: Option<Login>,
    counters: Counters,
}

fn build(spec: &Spec) -> Result<Box<dyn Source>, DefinitionError> {
    let options: Options = spec.options()?;
    let (host, port) = spec.host_and_port(Some(161))?;
    Ok(Box::new(Snmp {
        device: Device::new(host, port, options.allow_nonincreasing_oids),
        profile: options.profile.unwrap_or(Profile::Interfaces),
        oids: options.oids,
        credentials: Credentials::new(spec, &options.credentials)?,
        login: None,
        counters: Counters::default(),
    }))
}

#[async_trait]
impl Source for Snmp {
    fn host(&self) -> Option<&str> {
        Some(self.device.host())
    }

    /// It may be a proxy or a simulator, and only a target has a port table.
    fn is_device(&self) -> bool {
        true
    }

    async fn run(&mut self, env: &Env) -> Result<(), RunError> {
        let login = self.credentials.login(env, &mut self.login).await?;
        let timeout = env.spec().timeout;
        let (agent, ticks) = self.device.connect(login, timeout).await?;

        self.counters.begin(ticks, instant());
        if let Some(ticks) = ticks {
            let uptime = Sample::gauge("snmp.uptime", Unit::Seconds, f64::from(ticks) / 100.0);
            env.push(uptime.help("Time since the SNMP agent started. Wraps after 497 days."))?;
        }
        for (name, oid) in FACTS {
            if let Some(text) = agent.get(oid).await?.as_ref().and_then(agent::text) {
                env.fact(None, name, &text);
            }
        }

        if matches!(self.profile, Profile::Interfaces | Profile::All) {
            ports::poll(&agent, &mut self.counters, env).await?;
        }
        if matches!(self.profile, Profile::Host | Profile::All) {
            host::poll(&agent, env).await?;
        }
        for oid in &self.oids {
            oid.poll(&agent, &mut self.counters, env).await?;
        }
        Ok(())
    }
}
