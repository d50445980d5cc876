//! Lets a running source report results, read secrets, run commands and receive messages.

use crate::definition::permissions::{self, Permissions};
use crate::definition::spec::{Origin, Spec};
use crate::error::{DefinitionError::Invalid, Refusal, RunError};
use crate::polling::buffer::{Buffer, Jobs, Update};
use crate::polling::sample::Sample;
use parking_lot::{Mutex, MutexGuard};
use peermon_api::JournalEvent;
use peermon_localfile::Access;
use peermon_model::memory::{Pool, Reservation};
use peermon_model::{Instant, Registry, TokenBucket};
use peermon_outbound::config::Credential;
use peermon_outbound::{command, secret};
use peermon_platform::clock::instant;
use peermon_runtime::{Alias, Context};
use rustix::net::sockopt;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::path::{Component, Path, PathBuf};
use std::process::Output;
use std::sync::{Arc, LazyLock};
use tokio::net::UdpSocket;

/// The size of a buffer that holds any UDP datagram.
pub(crate) const DATAGRAM_BYTES_MAX: usize = 1 << 16;
/// Holds a burst while the thread is not scheduled. Without privileges, `rmem_max` limits it.
const RECEIVE_BUFFER_BYTES: usize = 8 << 20;
/// Events per second, and in one burst, so that a flood of traps cannot fill the history.
const EVENT_RATE_MAX: f64 = 20.0;
const EVENT_BURST_MAX: f64 = 500.0;
/// The credentials that are remembered in order to remove them from messages.
const SECRETS_MAX: usize = 16;

/// The environment of one source. Clones refer to the same source.
#[derive(Clone)]
pub(crate) struct Env(Arc<Inner>);

struct Inner {
    spec: Arc<Spec>,
    cx: Option<Context>,
    buffer: Mutex<Buffer>,
    started: std::time::Instant,
    messages: Mutex<TokenBucket>,
    events: Mutex<TokenBucket>,
    secrets: Mutex<BTreeSet<String>>,
}

impl Env {
    /// Drops the poll in progress, and ends the series on this node only, as if the target had moved away.
    pub(crate) fn withhold(&self, cx: &Context, jobs: Jobs) {
        let spec = Arc::clone(&self.0.spec);
        let empty = Buffer::new(spec, &cx.host.name(), jobs, Some(&cx.bus));
        let mut old = std::mem::replace(&mut *self.buffer(), empty);
        old.hand_over();
        old.withdraw(&cx.bus);
    }

    /// Creates the environment of a source on the node named `node`.
    pub(crate) fn new(spec: Arc<Spec>, node: &str, cx: Option<Context>, jobs: Jobs) -> Env {
        let bucket = |rate, burst| Mutex::new(TokenBucket::new(rate, burst, Instant::ZERO));
        let bus = cx.as_ref().map(|cx| &cx.bus);
        Env(Arc::new(Inner {
            buffer: Mutex::new(Buffer::new(Arc::clone(&spec), node, jobs, bus)),
            started: instant(),
            messages: bucket(spec.rate_max, spec.rate_max),
            events: bucket(EVENT_RATE_MAX, EVENT_BURST_MAX),
            secrets: Mutex::default(),
            spec,
            cx,
        }))
    }

    /// Returns the source's name, interval, timeout and other settings.
    pub(crate) fn spec(&self) -> &Spec {
        &self.0.spec
    }

    /// Returns the daemon, or `None` in `peermon source test`.
    pub(crate) fn context(&self) -> Option<&Context> {
        self.0.cx.as_ref()
    }

    /// Returns an empty reservation in the name of the source.
    pub(crate) fn reservation(&self, pool: Pool) -> Reservation {
        let ledger = self.context().map(|cx| cx.memory.clone());
        ledger
            .unwrap_or_default()
            .reservation(pool, self.spec().producer())
    }

    /// Records a sample. It is published when the poll ends, or within a second for a listener.
    /// An invalid sample is skipped with a warning.
    ///
    /// Fails if the sample would exceed the limit on series or targets. A poll should return that
    /// error, and a listener should pass it to [`Env::warn`].
    pub(crate) fn push(&self, sample: Sample) -> Result<(), RunError> {
        self.warn_if_invalid(self.record(sample, Update::Set))
    }

    /// Like [`Env::push`], for [`Buffer::record_line`].
    pub(crate) fn push_line(&self, series_text: &[u8], sample: Sample) -> Result<(), RunError> {
        let result = self
            .buffer()
            .record_line(series_text, sample, self.builtin());
        self.warn_if_invalid(result)
    }

    fn warn_if_invalid(&self, result: Result<(), Refusal>) -> Result<(), RunError> {
        match result {
            Ok(()) => {}
            Err(refusal) if refusal.stops_poll() => return Err(refusal.into()),
            Err(refusal) => self.warn(refusal),
        }
        Ok(())
    }

    /// Like [`Env::push`], for a value that depends on earlier ones. Also fails if it is invalid.
    pub(crate) fn update(&self, sample: Sample, update: Update) -> Result<(), RunError> {
        Ok(self.record(sample, update)?)
    }

    /// Records descriptive text, such as a model or location, about a target. `None` is the
    /// source's own target.
    pub(crate) fn fact(&self, target: Option<&str>, name: &str, value: &str) {
        self.buffer().set_fact(target, name, value);
    }

    /// Marks a target as down for this poll, without failing the source. Targets are otherwise up.
    pub(crate) fn down(&self, target: Option<&str>, reason: &str) {
        let reason = self.redact(reason);
        self.buffer().set_down(target, &reason);
    }

    /// Reports a problem that affects only part of the input. `peermon source list` shows it.
    pub(crate) fn warn(&self, message: impl std::fmt::Display) {
        let message = self.redact(&message.to_string());
        self.buffer().warn(&message);
    }

    /// Records an event, such as `snmp.trap`, about a target.
    pub(crate) fn event(
        &self,
        target: Option<&str>,
        kind: &str,
        message: &str,
        data: serde_json::Value,
    ) {
        if !self.0.events.lock().try_take(1.0, self.now()) {
            self.count("source.dropped.events");
            return self.warn(format!(
                "dropped events above {EVENT_RATE_MAX} per second; check the sender"
            ));
        }
        let event = JournalEvent {
            time: peermon_runtime::now(),
            kind: kind.into(),
            node: self.buffer().target_name(target),
            message: crate::polling::buffer::one_line(&self.redact(message)),
            data,
        };
        match self.context() {
            Some(cx) => cx.emit(event),
            None => self.buffer().events.push(event),
        }
    }

    /// Returns the value of a credential. A file is read on each call, so it can be replaced.
    pub(crate) async fn secret(&self, secret: &Credential) -> Result<String, RunError> {
        let path = match secret.name() {
            Some(name) => {
                let path = self.permissions().secrets.remove(name);
                Some(path.ok_or_else(|| self.not_allowed(name, "secrets"))?)
            }
            None => secret.path().map(PathBuf::from),
        };
        // A file that all users can read is no less secret for a server outside the site.
        if let Some(path) = &path
            && self.access(path) == Access::Public
            && !self
                .permissions()
                .secrets
                .values()
                .any(|named| named == path)
        {
            return Err(RunError::NotAllowed(format!(
                "this node does not allow {} as a credential; add its directory to \
                 sources.directories in the node's configuration",
                path.display()
            )));
        }
        let value = match path {
            Some(path) => secret::read(&path)
                .await
                .map_err(RunError::other)?
                .expose()
                .to_string(),
            None => secret.expose().into(),
        };

        self.hide(&value);
        Ok(value)
    }

    /// Makes [`Env::redact`] remove a credential.
    pub(crate) fn hide(&self, value: &str) {
        let mut secrets = self.0.secrets.lock();
        if secrets.len() >= SECRETS_MAX {
            secrets.clear();
        }
        secrets.insert(value.into());
    }

    /// Returns the privileges with which the source may read `path`. Every path in a definition
    /// must be read through [`peermon_localfile`] with this result.
    pub(crate) fn access(&self, path: &Path) -> Access {
        let directories = self.permissions().directories;
        let is_allowed = directories.iter().any(|allowed| path.starts_with(allowed))
            && !path.components().any(|part| part == Component::ParentDir);
        if self.spec().origin == Origin::File || is_allowed {
            Access::Configured
        } else {
            Access::Public
        }
    }

    /// Checks that the source may write bytes of its own choice to a connected `server`.
    ///
    /// A service on a loopback address often obeys whoever can connect to it.
    pub(crate) fn permit_sending(&self, server: SocketAddr) -> Result<(), RunError> {
        if self.spec().origin == Origin::File
            || !server.ip().to_canonical().is_loopback()
            || self.permissions().loopback_ports.contains(&server.port())
        {
            return Ok(());
        }
        Err(RunError::NotAllowed(
            "this node does not allow `send` to a loopback address; add the port to \
             sources.loopback_ports in its configuration"
                .into(),
        ))
    }

    /// Returns the command line to run for `argv`.
    ///
    /// A source from the cluster settings may run only entries of `[sources.commands]`: the entry
    /// named `argv[0]` replaces it. The caller must not let a definition choose other arguments.
    pub(crate) fn permit(&self, argv: &[String]) -> Result<Vec<String>, RunError> {
        let (name, arguments) = argv
            .split_first()
            .ok_or_else(|| Invalid("the command is empty".into()))?;
        match self.permissions().commands.remove(name) {
            Some(allowed) if !allowed.is_empty() => Ok([&allowed[..], arguments].concat()),
            _ if self.spec().origin == Origin::File => Ok(argv.to_vec()),
            _ => Err(self.not_allowed(name, "commands")),
        }
    }

    /// Runs a permitted command and returns its standard output, if it succeeds.
    pub(crate) async fn run(&self, argv: &[String], input: &[u8]) -> Result<Vec<u8>, RunError> {
        Ok(command::run(&self.permit(argv)?, &[], input, self.spec().timeout).await?)
    }

    /// Like [`Env::run`], without input and for any exit status.
    pub(crate) async fn output(&self, argv: &[String]) -> Result<Output, RunError> {
        Ok(command::output(&self.permit(argv)?, &[], &[], self.spec().timeout).await?)
    }

    /// Binds a listener's UDP socket.
    pub(crate) fn bind_udp(&self) -> Result<UdpSocket, RunError> {
        let address = self.spec().address()?;
        let bind = || {
            let socket = std::net::UdpSocket::bind(address)?;
            socket.set_nonblocking(true)?;
            sockopt::set_socket_recv_buffer_size_force(&socket, RECEIVE_BUFFER_BYTES)
                .or_else(|_| sockopt::set_socket_recv_buffer_size(&socket, RECEIVE_BUFFER_BYTES))?;
            UdpSocket::from_std(socket)
        };
        bind().map_err(|error| RunError::Listen(address, error))
    }

    /// Returns the next datagram that [`Env::admit`] accepts, and its sender. It is cancel-safe.
    pub(crate) async fn receive<'a>(
        &self,
        socket: &UdpSocket,
        buffer: &'a mut [u8],
    ) -> Result<(&'a [u8], SocketAddr), RunError> {
        loop {
            let (length, sender) = socket
                .recv_from(buffer)
                .await
                .map_err(|error| RunError::context("cannot receive", error))?;
            if self.admit(sender.ip()) {
                return Ok((&buffer[..length], sender));
            }
        }
    }

    /// Applies a listener's allow-list and rate limit to one message, and counts it.
    pub(crate) fn admit(&self, sender: IpAddr) -> bool {
        let spec = self.spec();
        let (counter, message) = if !spec.allow.allows(sender) {
            let message = format!("refused a message from {sender}, which is not in `allow`");
            ("source.dropped.not_allowed", message)
        } else if !self.0.messages.lock().try_take(1.0, self.now()) {
            let rate = spec.rate_max;
            let message = format!("dropped messages above {rate} per second; raise `rate_max`");
            ("source.dropped.rate_limit", message)
        } else {
            self.buffer().received += 1;
            return true;
        };
        self.count(counter);
        self.buffer().dropped += 1;
        self.warn(message);
        false
    }

    /// Removes credentials from a message, in case a server or library has repeated one.
    pub(crate) fn redact(&self, message: &str) -> String {
        let secrets = self.0.secrets.lock();
        // Replacing a very short value would garble the message and reveal the value.
        let secrets = secrets.iter().filter(|secret| secret.len() > 3);
        secrets.fold(message.into(), |text, secret| {
            text.replace(secret.as_str(), "[secret]")
        })
    }

    pub(crate) fn buffer(&self) -> MutexGuard<'_, Buffer> {
        self.0.buffer.lock()
    }

    /// Like [`Env::update`], for a caller that tells invalid samples from limits.
    pub(crate) fn record(&self, sample: Sample, update: Update) -> Result<(), Refusal> {
        self.buffer().record(sample, update, self.builtin())
    }

    /// See [`Buffer::record_as`].
    pub(crate) fn record_as(
        &self,
        alias: Alias,
        sample: Sample,
        update: Update,
    ) -> Result<(), Refusal> {
        self.buffer()
            .record_as(alias, sample, update, self.builtin())
    }

    /// See [`Buffer::record_known`].
    pub(crate) fn record_known(
        &self,
        alias: Alias,
        job: Option<&str>,
        reading: &Sample,
        update: Update,
    ) -> Option<Result<(), Refusal>> {
        self.buffer()
            .record_known(alias, job, reading, update, self.builtin())
    }

    fn builtin(&self) -> &Registry {
        static WITHOUT_HOST: LazyLock<Registry> = LazyLock::new(|| Registry::new([]));
        self.context()
            .map_or_else(|| &*WITHOUT_HOST, |cx| cx.bus.builtin())
    }

    fn count(&self, counter: &'static str) {
        if let Some(cx) = self.context() {
            cx.count(counter, 1);
        }
    }

    fn now(&self) -> Instant {
        Instant::ZERO + (instant() - self.0.started)
    }

    fn permissions(&self) -> Permissions {
        let read = |cx: &Context| cx.config(permissions::KEY);
        self.context().map(read).unwrap_or_default()
    }

    fn not_allowed(&self, name: &str, table: &str) -> RunError {
        RunError::NotAllowed(match self.context() {
            Some(cx) => format!(
                "{} does not allow {name:?}; add it under [sources.{table}] in its configuration",
                cx.host.name()
            ),
            None => format!("only the daemon reads [sources.{table}]; use file:PATH in a test"),
        })
    }
}
