//! The node's end of the members' test with a visitor that runs peermon. The node is A, and coordinates.
//!
//! The visitor is not trusted. It chooses options within the node's limits, but neither the steps nor any address:
//! the node sends only on the visitor's own connections, and to the IP address from which they come.

use super::admission::{Admission, Guest, clean, visitor_endpoint};
use super::request::Request;
use crate::api::{PathEvent, RunPathTest};
use crate::coordinator::{Driver, End, Test};
use crate::local::Local;
use crate::measure::tcp::{self, CONNECT_TIMEOUT, Options, STREAMS_MAX};
use crate::measure::{Destination, Reflector, Throttle, on_thread, share_udp};
use crate::protocol::{Action, STEP_MARGIN};
use crate::store::Store;
use crate::tester::{KnownPath, OtherEnd, RATE_MIN, Tester};
use crate::visit_protocol::{self, Inbox, ToNode, ToVisitor};
use crate::{permit, plan};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use peermon_api::Error;
use peermon_diagnosis::stamp::PACKET_SIZE;
use peermon_diagnosis::{Endpoint, HostFacts, Report};
use serde_json::{Value, json};
use std::collections::HashMap;
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::net::tcp::OwnedWriteHalf;
use tokio::sync::{OwnedMutexGuard, mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// What a visitor may report in one test, which also bounds the stored result.
const VISITOR_BYTES_MAX: u64 = 256 << 10;
/// Messages that may wait to be written: those of the parallel streams, and some more.
const OUTBOX_MAX: usize = 4 * STREAMS_MAX as usize;
/// How long to wait for the visitor's reflector before UDP counts as blocked.
const ANNOUNCEMENT_TIMEOUT: Duration = Duration::from_secs(2);
/// The time that a visitor can reserve the node beyond the length of all sub-tests.
const LIFETIME_MARGIN: Duration = Duration::from_secs(45);
/// The size of a reply to a probe, with the headers of IPv4 and UDP.
const REPLY_BYTES: usize = PACKET_SIZE + 28;
/// Replies may always take this many bits per second, because lost ones would look like a fault.
const REPLY_RATE_MIN: f64 = 5e5;
/// The bits per second of replies while the node itself sends. An honest visitor then needs 29,000.
const REPLY_RATE_BESIDE_LOAD: f64 = 1e5;

/// Returns the options in a request to start a test, if this node allows them.
pub(super) fn options(local: &Local, request: &Request) -> Result<RunPathTest, Error> {
    let options: RunPathTest = visit_protocol::decode(request.query.options.as_bytes())
        .map_err(|error| Error::BadRequest(format!("the options are invalid: {error}")))?;
    plan::validate(&options)?;
    plan::check_duration(&options, &local.cx.host.name(), local.limits().max_duration)?;
    if options.disk {
        return Err(Error::BadRequest(
            "a ticket does not allow measuring disks; leave out --disk".into(),
        ));
    }
    Ok(options)
}

/// Runs the test that `start` asks for, and stores its report unless the visitor leaves.
pub(super) async fn run(
    local: &Arc<Local>,
    store: &Store,
    admission: Admission,
    options: RunPathTest,
    mut start: Request,
) {
    let accepted = start.accept("application/jsonl").await;
    let (reader, writer) = start.stream.into_split();
    let mut inbox = Inbox::new(reader, VISITOR_BYTES_MAX);
    let hello = timeout(STEP_MARGIN, inbox.next()).await;
    let (Ok(()), Ok(Some(ToNode::Hello { name, facts }))) = (accepted, hello) else {
        return local.cx.count("path.abandoned", 1);
    };

    let (outbox, unsent) = mpsc::channel(OUTBOX_MAX);
    let visit = Arc::new(Visit {
        local: Arc::clone(local),
        own: start.own,
        peer: start.peer,
        secret: admission.secret,
        outbox,
        next_id: AtomicU32::new(1),
        answers: Mutex::default(),
        connections: Mutex::default(),
        reflector: watch::Sender::new(None),
        is_sending: Arc::default(),
    });
    let mut conversation = Box::pin(visit.converse(inbox, writer, unsent, admission.requests));
    let test = Box::pin(visit.test(store, admission.slot, options, name, facts, admission.guest));
    let last = tokio::select! {
        report = test => match report {
            Ok(report) => ToVisitor::Event(PathEvent::Report(Box::new(report))),
            Err(error) => ToVisitor::Failed(error),
        },
        () = &mut conversation => {
            tracing::info!("a visitor left its path test");
            return local.cx.count("path.abandoned", 1);
        }
    };

    // The visitor closes the connection once it has read this.
    visit.outbox.try_send(last).ok();
    timeout(STEP_MARGIN, conversation).await.ok();
}

/// The node's connections to one visitor.
struct Visit {
    local: Arc<Local>,
    /// The two ends of the connection for messages.
    own: SocketAddr,
    peer: SocketAddr,
    secret: String,
    outbox: mpsc::Sender<ToVisitor>,
    next_id: AtomicU32,
    /// Who waits for an answer, and who for connections, by the ID of the message that asked for them.
    answers: Mutex<HashMap<u32, oneshot::Sender<Result<Value, String>>>>,
    connections: Mutex<HashMap<u32, mpsc::Sender<Request>>>,
    /// Where the latest announcement of the visitor's reflector came from.
    reflector: watch::Sender<Option<SocketAddr>>,
    /// Whether a step of the node is using its rate, so that little is left for replies to probes.
    is_sending: Arc<AtomicBool>,
}

impl Visit {
    /// Passes messages and connections on, until the visitor leaves.
    async fn converse(
        &self,
        mut inbox: Inbox,
        mut writer: OwnedWriteHalf,
        mut unsent: mpsc::Receiver<ToVisitor>,
        mut requests: mpsc::Receiver<Request>,
    ) {
        let write = async {
            while let Some(message) = unsent.recv().await
                && visit_protocol::send(&mut writer, &message).await.is_ok()
            {}
        };
        let read = async {
            loop {
                tokio::select! {
                    message = inbox.next() => match message {
                        Some(ToNode::Answer { id, result }) => self.pass_answer(id, result),
                        Some(ToNode::Hello { .. }) => {}
                        None => return,
                    },
                    Some(request) = requests.recv() => self.pass_connection(request),
                }
            }
        };
        tokio::select! {
            () = write => {}
            () = read => {}
        }
    }

    fn pass_answer(&self, id: u32, result: Result<Value, String>) {
        if let Some(waiting) = self.answers.lock().remove(&id) {
            waiting.send(result).ok();
        }
    }

    /// Closes a connection that no running step has asked for.
    fn pass_connection(&self, request: Request) {
        let waiting = self.connections.lock().get(&request.query.stream).cloned();
        let waiting = waiting.filter(|_| request.route == "POST /data");
        if waiting.is_none_or(|waiting| waiting.try_send(request).is_err()) {
            self.local.cx.count("path.dropped.bad_request", 1);
        }
    }

    /// Runs, diagnoses and stores the test. The node is free again once this returns.
    async fn test(
        self: &Arc<Self>,
        store: &Store,
        _slot: OwnedMutexGuard<()>,
        options: RunPathTest,
        name: Option<String>,
        facts: Box<HostFacts>,
        guest: Option<Guest>,
    ) -> Result<Report, Error> {
        let local = &self.local;
        let node = Endpoint {
            address: Some(self.own),
            ..local.endpoint(self.peer.ip()).await?
        };
        let mut visitor = Endpoint {
            facts: clean_facts(*facts),
            ..visitor_endpoint(name.as_deref().unwrap_or("anonymous"), self.peer)
        };
        if let Some(guest) = &guest {
            visitor.name.clone_from(&guest.name);
        }
        tracing::info!(
            visitor = visitor.name,
            "starting a path test with a visitor"
        );

        let _reflector = self.reflect()?;
        let secret = self.secret.clone();
        self.tell(ToVisitor::Welcome { secret }).await;
        let mut announced = self.reflector.subscribe();
        if timeout(ANNOUNCEMENT_TIMEOUT, announced.wait_for(Option::is_some))
            .await
            .is_err()
        {
            tracing::debug!("no UDP datagram has arrived from the visitor");
        }

        let limits = local.limits();
        let tester = Arc::new(Tester::new(&node.facts));
        let node_end = NodeEnd {
            visit: Arc::clone(self),
            tester: Arc::clone(&tester),
            path: Default::default(),
        };
        let visitor_end = VisitorEnd {
            visit: Arc::clone(self),
            source_seen: tester.source_seen(),
            throttle: limits
                .max_rate
                .map(|rate| Arc::new(Throttle::new(rate.max(RATE_MIN)))),
        };
        let mut ends = [
            End::new(node, Some(Box::new(node_end))),
            End::new(visitor, Some(Box::new(visitor_end))),
        ];
        if guest.is_some_and(|guest| guest.is_first) {
            ends.reverse();
        }
        let subtests = plan::full_test(&options);
        let lifetime = subtests.iter().map(|(_, time)| *time).sum::<Duration>() + LIFETIME_MARGIN;
        let mut test = Test::new(options, ends, &[limits]);

        let lookup = async {
            tester.time_lookup(self.peer.ip()).await;
            std::future::pending().await
        };
        let report_progress = |event| drop(self.outbox.try_send(ToVisitor::Event(event)));
        let outcome = tokio::select! {
            outcome = timeout(lifetime, test.measure(&subtests, report_progress, |_| true)) => outcome,
            never = lookup => never,
        };
        let too_slow = |_| Err(Error::Unavailable("the visitor took too long".into()));
        let mut measurements = test.measurements(outcome.unwrap_or_else(too_slow).err());
        if name.is_none() {
            measurements.anonymize_visitor();
        }
        store.add(measurements, None)
    }

    /// Starts a reflector that answers only the visitor, and notes where the visitor's own is.
    fn reflect(&self) -> Result<Reflector, Error> {
        let visitor = self.peer.ip();
        let secret = self.secret.clone();
        let announced = self.reflector.clone();
        let max_rate = self.local.limits().max_rate;
        let throttle = max_rate.map(|rate| Throttle::new(rate.max(REPLY_RATE_MIN)));
        let beside_load = Throttle::new(REPLY_RATE_BESIDE_LOAD);
        let is_sending = Arc::clone(&self.is_sending);
        let admits = move |source: SocketAddr, data: &[u8]| {
            if source.ip() != visitor {
                return false;
            }
            if data == secret.as_bytes() {
                announced.send_replace(Some(source));
                return false;
            }
            if is_sending.load(Ordering::Relaxed) {
                return beside_load.try_charge(REPLY_BYTES);
            }
            throttle
                .as_ref()
                .is_none_or(|throttle| throttle.try_charge(REPLY_BYTES))
        };

        let cx = self.local.cx.clone();
        let on_overflow = move || cx.count("path.dropped.too_many_senders", 1);
        share_udp(self.own)
            .and_then(|socket| Reflector::filtered(socket, admits, on_overflow))
            .map_err(|error| {
                self.local
                    .failure("open path.public_listen for UDP", &error)
            })
    }

    /// Returns the ID for a message, and a queue for `count` connections that name it.
    fn expect_connections(&self, count: usize) -> (u32, mpsc::Receiver<Request>) {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let (sender, receiver) = mpsc::channel(count.max(1));
        let mut connections = self.connections.lock();
        connections.retain(|_, waiting| !waiting.is_closed());
        connections.extend((count > 0).then_some((id, sender)));
        (id, receiver)
    }

    async fn tell(&self, message: ToVisitor) {
        self.outbox.send(message).await.ok();
    }
}

impl OtherEnd for Visit {
    fn is_peermon(&self) -> bool {
        true
    }

    fn connect(&self, options: Options) -> BoxFuture<'_, io::Result<TcpStream>> {
        Box::pin(async move {
            let (id, mut connections) = self.expect_connections(1);
            self.tell(ToVisitor::Receive {
                id,
                mtu: options.mtu,
            })
            .await;
            let request = timeout(2 * CONNECT_TIMEOUT, connections.recv()).await?;
            let mut request = request.ok_or(io::ErrorKind::NotConnected)?;

            options.apply_to_sender(&request.stream);
            request.accept("application/octet-stream").await?;
            request.stream.into_std()
        })
    }

    fn reflector(&self) -> Option<Destination> {
        self.reflector.borrow().map(|address| Destination {
            address,
            source: Some(self.own),
        })
    }
}

/// Runs the node's steps, within the same limits as in a test with a member.
struct NodeEnd {
    visit: Arc<Visit>,
    tester: Arc<Tester>,
    path: tokio::sync::Mutex<KnownPath>,
}

impl Driver for NodeEnd {
    fn step(
        &self,
        action: Action,
        duration: Duration,
        rate: Option<f64>,
    ) -> BoxFuture<'_, Result<Value, Error>> {
        Box::pin(async move {
            let local = &self.visit.local;
            let failed = |error| local.failure("complete the measurement", &error);
            if let Some(result) = self.tester.recorded(action).await {
                return result.map_err(failed);
            }

            let load = local.limits().apply(duration, rate);
            let mut path = self.path.lock().await;
            permit::load(local, &path, action, load)?;

            // Both ends explore the route at once, with bursts that need all their replies.
            let is_sending = &self.visit.is_sending;
            is_sending.store(!matches!(action, Action::Reach), Ordering::Relaxed);
            let measure = self.tester.measure(&*self.visit, &mut path, action, load);
            let result = measure.await;
            is_sending.store(false, Ordering::Relaxed);
            result.map_err(failed)
        })
    }
}

/// Asks the visitor to run its steps, and receives their load.
struct VisitorEnd {
    visit: Arc<Visit>,
    source_seen: Arc<OnceLock<SocketAddr>>,
    /// Holds all uploads together to the node's rate, even if the visitor ignores that.
    throttle: Option<Arc<Throttle>>,
}

impl Driver for VisitorEnd {
    fn step(
        &self,
        action: Action,
        duration: Duration,
        rate: Option<f64>,
    ) -> BoxFuture<'_, Result<Value, Error>> {
        Box::pin(async move {
            let streams = match action {
                Action::Tcp { streams, .. } => streams as usize,
                Action::Reach | Action::SmallSegments | Action::Udp => 1,
                _ => 0,
            };
            // A sender tries each connection twice.
            let attempts = 2 * streams;
            let (id, connections) = self.visit.expect_connections(attempts);
            let (waiting, answer) = oneshot::channel();
            self.visit.answers.lock().insert(id, waiting);
            let action = json!(action);
            self.visit
                .tell(ToVisitor::Step {
                    id,
                    action,
                    duration,
                    rate,
                })
                .await;

            let result = tokio::select! {
                answer = answer => answer.unwrap_or_else(|error| Err(error.to_string())),
                never = self.receive(connections, attempts, duration) => match never {},
            };
            result.map_err(|reason| {
                let reason = clean(&reason);
                Error::Unavailable(format!(
                    "the visitor cannot complete the measurement: {reason}"
                ))
            })
        })
    }
}

impl VisitorEnd {
    /// Discards what arrives on the first `count` connections, until the future is dropped.
    async fn receive(
        &self,
        mut connections: mpsc::Receiver<Request>,
        count: usize,
        duration: Duration,
    ) -> ! {
        // The sender starts once its last connection is open.
        let duration = duration + 2 * CONNECT_TIMEOUT;
        let mut receivers = JoinSet::new();
        while receivers.len() < count
            && let Some(mut request) = connections.recv().await
        {
            self.source_seen.get_or_init(|| request.peer);
            let throttle = self.throttle.clone();
            receivers.spawn(async move {
                request.accept("text/plain").await?;
                let stream = request.stream.into_std()?;
                on_thread(move |cancel| {
                    tcp::receive(&stream, duration, throttle.as_deref(), u64::MAX, cancel)
                })
                .await
            });
        }
        drop(connections);
        std::future::pending().await
    }
}

/// Cleans the facts that findings quote.
fn clean_facts(mut facts: HostFacts) -> HostFacts {
    let qdiscs = facts.qdiscs.iter_mut();
    let texts = qdiscs
        .flat_map(|qdisc| qdisc.ingress_device.iter_mut().chain([&mut qdisc.kind]))
        .chain([&mut facts.system, &mut facts.interface])
        .chain(&mut facts.governor)
        .chain(&mut facts.driver)
        .chain(&mut facts.firmware)
        .chain(facts.sysctls.values_mut());
    for text in texts {
        *text = clean(text);
    }
    facts
}
