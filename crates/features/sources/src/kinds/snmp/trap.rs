//! Receives SNMP traps and informs as events.

use super::credentials::{self, Credentials, Login};
use crate::definition::spec::{Mode, Spec};
use crate::error::{DefinitionError, RunError};
use crate::polling::buffer::one_line;
use crate::polling::env::Env;
use crate::polling::source::{Kind, Source};
use async_snmp::{
    AuthoritativeEngine, Notification, NotificationAcceptance, NotificationReceiver,
    NotificationReceiverBuilder, PersistedAuthoritativeEngine,
};
use async_trait::async_trait;
use serde_json::json;
use std::collections::BTreeMap;
use std::net::IpAddr;

pub(crate) const KIND: Kind = Kind {
    name: "snmptrap",
    mode: Mode::Listen { port: 162 },
    credentials: |spec| Credentials::secrets(spec, &spec.options().ok()?),
    metrics: &[],
    build,
};

/// The variables that an event keeps.
const VARIABLES_MAX: usize = 32;
const STANDARD_TRAPS: &[u32] = &[1, 3, 6, 1, 6, 3, 1, 1, 5];
const STANDARD_NAMES: [&str; 5] = [
    "coldStart",
    "warmStart",
    "linkDown",
    "linkUp",
    "authenticationFailure",
];

struct Traps(Credentials);

fn build(spec: &Spec) -> Result<Box<dyn Source>, DefinitionError> {
    Ok(Box::new(Traps(Credentials::new(spec, &spec.options()?)?)))
}

#[async_trait]
impl Source for Traps {
    async fn run(&mut self, env: &Env) -> Result<(), RunError> {
        let mut cache = None;
        let login = self.0.login(env, &mut cache).await?;
        let address = env.spec().address()?;
        let builder = self.builder(env, login).await?.bind(address.to_string());
        let receiver = Box::pin(builder.build()).await.map_err(|error| {
            RunError::context(format!("cannot listen on {address}"), error)
                .hint("ports below 1024 need a privilege")
        })?;

        loop {
            let received = Box::pin(receiver.recv()).await.map_err(RunError::other)?;
            record(env, received.source.ip(), &received.notification);
        }
    }
}

impl Traps {
    async fn builder(
        &self,
        env: &Env,
        login: &Login,
    ) -> Result<NotificationReceiverBuilder, RunError> {
        let mut builder = NotificationReceiver::builder();
        if let Some(user) = self.0.user.clone() {
            let keys = login.keys.clone();
            builder = builder
                .authoritative_engine(engine(env)?)
                .usm_user(user, |user| match keys {
                    Some(keys) => user.with_master_keys(keys),
                    None => Ok(user),
                })
                .map_err(RunError::other)?;
        }
        if let Some(salt) = &login.des_salt {
            builder = builder.des_salt_state(salt.clone());
        }

        let community = match &self.0.community {
            Some(secret) => Some(env.secret(secret).await?),
            None => self.0.user.is_none().then(|| "public".into()),
        };
        let env = env.clone();
        let level = self.0.level();
        // An inform that is rejected here is not acknowledged, so its sender tries again.
        Ok(builder.acceptance_policy(move |message| {
            let sender = message.source.ip().to_canonical();
            if !env.admit(sender) {
                return NotificationAcceptance::Reject;
            }
            let is_authentic = match message.community {
                Some(sent) => community.as_ref().is_some_and(|own| sent.matches(own)),
                None => message.security_level >= Some(level),
            };
            if !is_authentic {
                env.warn(format!(
                    "refused a trap from {sender}; check its community or security level"
                ));
                return NotificationAcceptance::Reject;
            }
            NotificationAcceptance::Accept
        }))
    }
}

/// Records the trap in `datagram`, if it has one. See [`crate::fuzzing`].
pub(crate) async fn fuzz(env: &Env, datagram: &[u8]) -> Result<(), RunError> {
    /// A valid trap from another socket shows that the first datagram was ignored.
    const LAST: &[u8] = b"\x30\x21\x02\x01\x00\x04\x06public\xa4\x14\x06\x01\x2b\
        \x40\x04\x7f\x00\x00\x01\x02\x01\x00\x02\x01\x00\x43\x01\x00\x30\x00";

    let traps = Traps(Credentials::new(env.spec(), &env.spec().options()?)?);
    let mut cache = None;
    let login = traps.0.login(env, &mut cache).await?;
    let builder = traps.builder(env, login).await?.bind("127.0.0.1:0");
    let receiver = Box::pin(builder.build()).await.expect("a socket");
    let sockets = [datagram, LAST].map(|bytes| {
        let socket = std::net::UdpSocket::bind("127.0.0.1:0").expect("a socket");
        socket.send_to(bytes, receiver.local_addr()).ok();
        socket
    });

    // A datagram from anyone must not stop the source.
    let received = Box::pin(receiver.recv()).await.expect("a trap");
    if sockets[1]
        .local_addr()
        .is_ok_and(|last| last == received.source)
    {
        return Err(RunError::Input("not a trap".into()));
    }
    record(env, received.source.ip(), &received.notification);
    Ok(())
}

/// Returns the engine that receives informs. Its ID is the node's name in RFC 3411's text format.
fn engine(env: &Env) -> Result<AuthoritativeEngine, RunError> {
    let name = env.context().map(|cx| cx.host.name());
    let name = name.as_deref().unwrap_or("peermon").bytes().take(27);
    let id: Vec<u8> = [0x80, 0, 0, 0, 4].into_iter().chain(name).collect();
    PersistedAuthoritativeEngine::new(id, credentials::boots())
        .and_then(|last| AuthoritativeEngine::restart(last, |_| Ok::<_, !>(())))
        .map_err(RunError::other)
}

fn record(env: &Env, sender: IpAddr, notification: &Notification) {
    let sender = sender.to_canonical().to_string();
    let Ok(oid) = notification.trap_oid() else {
        return env.warn(format!("a trap from {sender} has an invalid OID"));
    };
    let name = match oid.arcs().strip_prefix(STANDARD_TRAPS) {
        Some(&[number @ 1..=5]) => STANDARD_NAMES[number as usize - 1].into(),
        _ => oid.to_string(),
    };

    let bindings = notification.varbinds().iter().take(VARIABLES_MAX);
    let variables: BTreeMap<_, _> = bindings
        .map(|b| (b.oid.to_string(), env.redact(&b.value.to_string())))
        .map(|(oid, value)| (oid, one_line(&value)))
        .collect();
    let words = variables.iter().map(|(oid, text)| format!(" {oid}={text}"));
    let message = format!("{name}{}", words.collect::<String>());
    let data = json!({
        "oid": oid.to_string(),
        "inform": notification.is_confirmed(),
        "variables": variables,
    });
    env.event(Some(&sender), "snmp.trap", &message, data);
}
