//! A node's end of a test that a member coordinates.

use crate::local::{Local, TEST_PORT, listen, random_id};
use crate::measure::tcp::{self, Options};
use crate::measure::{Destination, disk, iperf3, on_thread, random};
use crate::permit;
use crate::protocol::{Action, Open, Opened, ReadTarget, STEP_MARGIN, Step, Target};
use crate::tester::{KnownPath, OtherEnd, Tester};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use peermon_api::{Error, Stream};
use peermon_model::NodeId;
use serde_json::{Value, json};
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{Notify, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;

/// The longest that the disk is written and read.
const DISK_TIME: Duration = Duration::from_secs(3);
/// A session ends after this long even if its coordinator keeps it busy.
const LIFETIME: Duration = Duration::from_secs(300);

pub(crate) fn start(local: &Arc<Local>) {
    let sessions = Arc::new(Sessions {
        local: Arc::clone(local),
        current: Mutex::default(),
    });
    local.cx.router.peer_subscribe(&sessions, Sessions::open);
    local.cx.router.peer_call(&sessions, Sessions::step);
    local.cx.router.peer_call(&sessions, Sessions::read_target);
}

struct Sessions {
    local: Arc<Local>,
    current: Mutex<Weak<Session>>,
}

struct Session {
    id: String,
    coordinator: NodeId,
    open: Open,
    /// How to reach this end.
    target: Target,
    /// Held during a measurement, so that parallel ones cannot multiply the limits.
    path: tokio::sync::Mutex<CheckedPath>,
    tester: Tester,
    renewed: Notify,
    closed: CancellationToken,
}

/// The target that this node has allowed, and what it has found out about the path there.
#[derive(Default)]
struct CheckedPath {
    target: Option<Target>,
    known: KnownPath,
}

impl Sessions {
    async fn open(
        self: Arc<Self>,
        coordinator: NodeId,
        open: Open,
    ) -> Result<Stream<Opened>, Error> {
        let local = &self.local;
        permit::session(local, coordinator, &open)?;
        let slot = local.reserve().await?;
        let config = local.config();
        let failed = |error| local.failure("open its test port (path.port)", &error);
        let reflector = local.reflector(open.own).map_err(failed)?;
        let listener = listen(open.own, config.port, TEST_PORT).map_err(failed)?;
        let token = [random().map_err(failed)?, random().map_err(failed)?];
        let target = Target {
            udp: SocketAddr::new(open.own, reflector.port()),
            tcp: SocketAddr::new(open.own, listener.local_addr().map_err(failed)?.port()),
            token: Some(token),
        };

        let mut endpoint = local.endpoint(open.other).await?;
        endpoint.address = Some(target.tcp);
        let session = Arc::new(Session {
            id: random_id::<8>()?,
            coordinator,
            open: open.clone(),
            target,
            path: Default::default(),
            tester: Tester::new(&endpoint.facts),
            renewed: Notify::new(),
            closed: CancellationToken::new(),
        });
        *self.current.lock() = Arc::downgrade(&session);

        let (sender, receiver) = mpsc::channel(1);
        sender
            .try_send(Ok(Opened {
                session: session.id.clone(),
                endpoint,
                target,
                max_rate: config.max_rate,
                max_duration: config.max_duration,
                has_follow_ups: true,
            }))
            .ok();

        let lease = config.max_duration + STEP_MARGIN;
        tracing::debug!(other = %open.other, "path test started");
        local.cx.spawn(async move {
            let _held = (session.closed.clone().drop_guard(), reflector, slot);
            let expired = async {
                tokio::join!(
                    session.tester.time_lookup(open.other),
                    session.expire(lease)
                )
            };
            tokio::select! {
                () = sender.closed() => tracing::debug!("path test ended"),
                _ = tokio::time::timeout(LIFETIME, expired) => tracing::warn!("path test expired"),
                () = tcp::serve(listener, token, lease, session.tester.source_seen()) => {}
            }
        });
        Ok(Box::pin(ReceiverStream::new(receiver)))
    }

    async fn step(self: Arc<Self>, coordinator: NodeId, step: Step) -> Result<Value, Error> {
        let ended = || {
            Error::NotFound(format!(
                "{} has ended its part of the test",
                self.local.cx.host.name()
            ))
        };
        let session = self
            .current
            .lock()
            .upgrade()
            .filter(|session| session.id == step.session && session.coordinator == coordinator)
            .ok_or_else(ended)?;
        session.renewed.notify_one();

        session
            .closed
            .run_until_cancelled(session.perform(&self.local, &step))
            .await
            .ok_or_else(ended)?
    }

    async fn read_target(
        self: Arc<Self>,
        caller: NodeId,
        _: ReadTarget,
    ) -> Result<Option<Target>, Error> {
        let session = self.current.lock().upgrade();
        let session = session.filter(|session| session.open.member == Some(caller));
        Ok(session.map(|session| session.target))
    }
}

impl Session {
    /// Returns once the coordinator has been silent for `lease`.
    async fn expire(&self, lease: Duration) {
        while tokio::time::timeout(lease, self.renewed.notified())
            .await
            .is_ok()
        {}
    }

    /// Checks a step against this node's own rules and limits, and runs it.
    async fn perform(&self, local: &Local, step: &Step) -> Result<Value, Error> {
        let failed = |error| local.failure("complete the measurement", &error);
        let target = step.target;
        let load = local.limits().apply(step.duration, step.rate);
        // These send nothing, and must also work while a cancelled measurement ends.
        if let Some(result) = self.tester.recorded(step.action).await {
            return result.map_err(failed);
        }

        permit::action(local, &self.open, step.action)?;
        let mut checked = self
            .path
            .try_lock()
            .map_err(|_| Error::Conflict(format!("{} is still measuring", local.cx.host.name())))?;
        if checked.target != Some(target) {
            permit::target(local, self.coordinator, &self.open, target).await?;
            *checked = CheckedPath {
                target: Some(target),
                known: KnownPath::default(),
            };
        }
        permit::load(local, &checked.known, step.action, load)?;

        let result = match step.action {
            Action::Iperf3 { reverse } => iperf3::run(target.tcp, load, reverse)
                .await
                .map(|transfer| json!(transfer))
                .map_err(io::Error::other),
            Action::Handshake => Ok(json!(iperf3::idle_rtt(target.tcp).await)),
            Action::Disk => {
                local.charge_load(DISK_TIME)?;
                let configured = local.config().disk_dir;
                let directory = configured.unwrap_or_else(|| local.cx.host.state_dir());
                on_thread(move |cancel| Ok(json!(disk::measure(&directory, cancel)?))).await
            }
            action => {
                let known = &mut checked.known;
                self.tester.measure(&target, known, action, load).await
            }
        };
        result.map_err(failed)
    }
}

/// A member or server, which listens on ports of its own.
impl OtherEnd for Target {
    fn is_peermon(&self) -> bool {
        self.token.is_some()
    }

    fn connect(&self, options: Options) -> BoxFuture<'_, io::Result<TcpStream>> {
        Box::pin(async move {
            let token = self
                .token
                .ok_or_else(|| io::Error::other("the target is not a member"))?;
            tcp::connect(self.tcp, token, options).await
        })
    }

    fn reflector(&self) -> Option<Destination> {
        Some(self.udp.into())
    }
}
