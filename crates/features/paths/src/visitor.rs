//! The visitor's end of a test with a ticket. It needs no daemon and no privileges.
//!
//! The node coordinates, but cannot choose where this host sends: all traffic goes to the ticket's address and port.

use crate::api::{PathEvent, RunPathTest};
use crate::measure::tcp::{self, CONNECT_TIMEOUT, Options, STREAMS_MAX};
use crate::measure::{Destination, Reflector, bind_udp, host, on_thread, unspecified};
use crate::protocol::{Action, STEP_MARGIN};
use crate::tester::{KnownPath, Limits, OtherEnd, Tester};
use crate::visit_protocol::{self, Inbox, ToNode, ToVisitor};
use futures_util::future::BoxFuture;
use peermon_api::Error;
use peermon_diagnosis::Report;
use peermon_diagnosis::follow_up::MTU_MIN;
use serde_json::Value;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedWriteHalf;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// The time between the datagrams that tell the node where the reflector is.
const ANNOUNCE_INTERVAL: Duration = Duration::from_millis(200);
/// What a node may send in one test, of which the report is the most.
const NODE_BYTES_MAX: u64 = 4 << 20;
const HEAD_BYTES_MAX: usize = 4 << 10;
const REFUSAL_BYTES_MAX: u64 = 1 << 10;
/// Connections that the node may send on at once. Each takes a thread.
const DOWNLOADS_MAX: usize = 2 * STREAMS_MAX as usize;
/// The longest sub-test with default options.
const USUAL_DURATION_MAX: Duration = Duration::from_secs(6);
/// Longer than any test that a node allows.
const LIFETIME: Duration = Duration::from_secs(300);

/// The URL that `peermon path ticket` prints.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TicketUrl {
    /// The node's host and port.
    authority: String,
    /// Empty for a node that needs none.
    ticket: String,
}

impl TicketUrl {
    /// Returns the node's address, unless the URL has a name.
    pub(crate) fn address(&self) -> Option<SocketAddr> {
        self.authority.parse().ok()
    }
}

impl FromStr for TicketUrl {
    type Err = Error;

    fn from_str(text: &str) -> Result<TicketUrl, Error> {
        let invalid = || {
            Error::BadRequest(
                "a ticket looks like http://HOST:PORT/?ticket=...; give the URL exactly as \
                 `peermon path ticket` printed it"
                    .into(),
            )
        };
        let rest = text.trim().strip_prefix("http://").ok_or_else(invalid)?;
        let (address, query) = rest.split_once('?').unwrap_or((rest, ""));
        let authority = address.trim_end_matches('/');
        let (_, port) = authority.rsplit_once(':').ok_or_else(invalid)?;
        port.parse::<u16>().map_err(|_| invalid())?;

        let mut parameters = query.split('&');
        let ticket = parameters.find_map(|parameter| parameter.strip_prefix("ticket="));
        Ok(TicketUrl {
            authority: authority.into(),
            ticket: ticket.unwrap_or_default().trim_end_matches('/').into(),
        })
    }
}

/// Tests the path between the ticket's node, which is A, and this host. Blocks until the test ends.
///
/// The hosts in `options` are ignored. With `anonymize`, the node is not told this host's name, and stores
/// no addresses of this host or of the route. `on_progress` gets the finished sub-tests, all sub-tests, and what is being measured.
///
/// # Errors
///
/// Returns [`Error::Forbidden`] if the ticket is invalid, used or expired, [`Error::BadRequest`] if the node does
/// not allow the options, [`Error::Conflict`] if it is busy, and [`Error::Unavailable`] if it cannot be reached.
pub fn run(
    url: &TicketUrl,
    options: &RunPathTest,
    anonymize: bool,
    on_progress: &mut dyn FnMut(usize, usize, &str),
) -> Result<Report, Error> {
    crate::plan::validate(options)?;
    let addresses = resolve(url, options.ip_version)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| local_failure(&error))?;

    runtime.block_on(Box::pin(async {
        let (address, control) = start(&addresses, url, options).await?;
        let visit = Box::pin(visit(address, control, options, anonymize, on_progress));
        timeout(LIFETIME, visit).await.map_err(|_| lost(address))?
    }))
}

fn resolve(url: &TicketUrl, ip_version: Option<u8>) -> Result<Vec<SocketAddr>, Error> {
    let authority = &url.authority;
    let addresses = authority.to_socket_addrs().map_err(|error| {
        Error::BadRequest(format!(
            "cannot resolve {authority}: {error}; check the URL"
        ))
    })?;
    let is_wanted =
        |address: &SocketAddr| ip_version.is_none_or(|it| address.is_ipv4() == (it == 4));
    Ok(addresses.filter(is_wanted).collect())
}

/// Spends the ticket, and returns the node's address and the connection for messages.
pub(crate) async fn start(
    addresses: &[SocketAddr],
    url: &TicketUrl,
    options: &RunPathTest,
) -> Result<(SocketAddr, TcpStream), Error> {
    let (address, mut stream) = connect(addresses).await?;
    let options = serde_json::json!(options).to_string();
    let query = serde_urlencoded::to_string([("ticket", &url.ticket), ("options", &options)])
        .expect("pairs of strings can be encoded");

    let exchange = async {
        stream.set_nodelay(true)?;
        post(&mut stream, &format!("test?{query}")).await?;
        let status = read_status(&mut stream).await?;
        let mut refusal = String::new();
        if status != 200 {
            let mut body = (&mut stream).take(REFUSAL_BYTES_MAX);
            body.read_to_string(&mut refusal).await?;
        }
        io::Result::Ok((status, refusal))
    };
    match timeout(STEP_MARGIN, exchange).await {
        Ok(Ok((200, _))) => Ok((address, stream)),
        Ok(Ok((400, refusal))) => Err(Error::BadRequest(refusal)),
        Ok(Ok((403, refusal))) => Err(Error::Forbidden(refusal)),
        Ok(Ok((409, refusal))) => Err(Error::Conflict(refusal)),
        Ok(Ok((429 | 503, refusal))) => Err(Error::Unavailable(refusal)),
        _ => Err(Error::Unavailable(format!(
            "{address} did not start a path test; check the URL, and that no proxy is in between"
        ))),
    }
}

/// Connects to the first address that answers, with packets that pass any MTU black hole.
async fn connect(addresses: &[SocketAddr]) -> Result<(SocketAddr, TcpStream), Error> {
    let small_packets = Options {
        mtu: Some(MTU_MIN),
        ..Options::default()
    };
    let mut failure =
        Error::BadRequest("the URL has no address of that IP version; leave out -4 or -6".into());

    // The second round is for a path that loses many packets.
    for &address in addresses.iter().chain(addresses) {
        let error = match tcp::dial(address, small_packets).await {
            Ok(stream) => return Ok((address, stream)),
            Err(error) => error,
        };
        let advice = if error.kind() == io::ErrorKind::ConnectionRefused {
            "check the address and the port, or ask for a new ticket if this one is used or expired"
                .into()
        } else {
            format!("check that firewalls allow TCP port {}", address.port())
        };
        failure = Error::Unavailable(format!("cannot connect to {address}: {error}; {advice}"));
    }
    Err(failure)
}

/// Introduces this host, and then serves the node until it sends the report.
pub(crate) async fn visit(
    address: SocketAddr,
    control: TcpStream,
    options: &RunPathTest,
    anonymize: bool,
    on_progress: impl FnMut(usize, usize, &str),
) -> Result<Report, Error> {
    let (reader, mut writer) = control.into_split();
    let mut inbox = Inbox::new(reader, NODE_BYTES_MAX);
    let facts = host::facts_towards(address.ip());
    let tester = Tester::new(&facts);
    let hello = ToNode::Hello {
        name: (!anonymize).then(|| rustix::system::uname().nodename().to_string_lossy().into()),
        facts: Box::new(facts),
    };
    send(&mut writer, address, &hello).await?;
    let secret = match timeout(STEP_MARGIN, inbox.next()).await {
        Ok(Some(ToVisitor::Welcome { secret })) => secret,
        Ok(Some(ToVisitor::Failed(error))) => return Err(error),
        _ => return Err(lost(address)),
    };

    let chosen = Duration::from_secs_f64(options.duration_seconds.unwrap_or(0.0));
    let end = Arc::new(End {
        node: address,
        secret,
        limits: Limits {
            max_rate: options.cap_bits_per_second,
            max_duration: chosen.max(USUAL_DURATION_MAX),
        },
        tester,
        path: Default::default(),
    });
    let reflect = end.reflect().map_err(|error| local_failure(&error))?;
    let background = async { tokio::join!(reflect, end.tester.time_lookup(address.ip())) };
    tokio::select! {
        report = end.serve(inbox, writer, on_progress) => report,
        (never, ()) = background => match never {},
    }
}

/// This host's end of a test.
struct End {
    node: SocketAddr,
    secret: String,
    limits: Limits,
    tester: Tester,
    path: tokio::sync::Mutex<KnownPath>,
}

impl End {
    async fn serve(
        self: &Arc<Self>,
        mut inbox: Inbox,
        mut writer: OwnedWriteHalf,
        mut on_progress: impl FnMut(usize, usize, &str),
    ) -> Result<Report, Error> {
        let silence_max = self.limits.max_duration + 2 * STEP_MARGIN;
        let mut steps = JoinSet::new();
        let mut downloads = JoinSet::new();
        loop {
            let message = tokio::select! {
                message = timeout(silence_max, inbox.next()) => message,
                Some(Ok(answer)) = steps.join_next() => {
                    send(&mut writer, self.node, &answer).await?;
                    continue;
                }
            };

            let end = Arc::clone(self);
            match message.ok().flatten().ok_or_else(|| lost(self.node))? {
                ToVisitor::Step {
                    id,
                    action,
                    duration,
                    rate,
                } => {
                    steps.shutdown().await;
                    steps.spawn(async move {
                        let result = end.perform(id, action, duration, rate).await;
                        let result = result.map_err(|error| error.to_string());
                        ToNode::Answer { id, result }
                    });
                }
                ToVisitor::Receive { id, mtu } => {
                    while downloads.try_join_next().is_some() {}
                    if downloads.len() < DOWNLOADS_MAX {
                        downloads.spawn(async move { end.download(id, mtu).await });
                    }
                }
                ToVisitor::Event(PathEvent::Progress { done, total, step }) => {
                    on_progress(done, total, &step);
                }
                ToVisitor::Event(PathEvent::Report(report)) => return Ok(*report),
                ToVisitor::Failed(error) => return Err(error),
                ToVisitor::Welcome { .. } => {}
            }
        }
    }

    async fn perform(
        &self,
        id: u32,
        action: Value,
        duration: Duration,
        rate: Option<f64>,
    ) -> io::Result<Value> {
        let action: Action = serde_json::from_value(action)
            .map_err(|_| io::Error::other("its version of peermon is too old"))?;
        if let Some(result) = self.tester.recorded(action).await {
            return result;
        }

        let mut path = self.path.lock().await;
        if let Some(objection) = path.objection(action) {
            return Err(io::Error::other(format!("it {objection}")));
        }
        let node = Node {
            end: self,
            stream: id,
        };
        let load = self.limits.apply(duration, rate);
        self.tester.measure(&node, &mut path, action, load).await
    }

    /// Opens a connection for the node to send on, and discards what arrives.
    async fn download(&self, id: u32, mtu: Option<u32>) -> io::Result<()> {
        let options = Options {
            mtu,
            ..Options::default()
        };
        let stream = self.open_data(id, options).await?.into_std()?;
        let duration = self.limits.max_duration + STEP_MARGIN;
        on_thread(move |cancel| tcp::receive(&stream, duration, None, u64::MAX, cancel).map(drop))
            .await
    }

    async fn open_data(&self, id: u32, options: Options) -> io::Result<TcpStream> {
        let mut stream = tcp::dial(self.node, options).await?;
        let query =
            serde_urlencoded::to_string([("test", &self.secret), ("stream", &id.to_string())]);
        post(
            &mut stream,
            &format!("data?{}", query.map_err(io::Error::other)?),
        )
        .await?;
        Ok(stream)
    }

    /// Starts to answer the node's probes. The returned future keeps the way open for them.
    fn reflect(&self) -> io::Result<impl Future<Output = !>> {
        let node = self.node;
        let socket = bind_udp((unspecified(node.ip()), 0).into())?;
        let is_node = move |source: SocketAddr, _: &[u8]| {
            (source.ip(), source.port()) == (node.ip(), node.port())
        };
        let reflector = Reflector::filtered(socket.try_clone()?, is_node, || {})?;

        let socket = socket2::Socket::from(socket);
        Ok(async move {
            let _held = reflector;
            loop {
                // A full queue must not hold up the runtime.
                socket
                    .send_to_with_flags(self.secret.as_bytes(), &node.into(), libc::MSG_DONTWAIT)
                    .ok();
                tokio::time::sleep(ANNOUNCE_INTERVAL).await;
            }
        })
    }
}

/// The node, as the other end of one step.
struct Node<'a> {
    end: &'a End,
    stream: u32,
}

impl OtherEnd for Node<'_> {
    fn is_peermon(&self) -> bool {
        true
    }

    fn connect(&self, options: Options) -> BoxFuture<'_, io::Result<std::net::TcpStream>> {
        Box::pin(async move {
            let mut stream = self.end.open_data(self.stream, options).await?;
            match timeout(CONNECT_TIMEOUT, read_status(&mut stream)).await?? {
                200 => stream.into_std(),
                _ => Err(io::Error::other(
                    "the node refused the connection, perhaps because it came from another address than the first",
                )),
            }
        })
    }

    fn reflector(&self) -> Option<Destination> {
        Some(self.end.node.into())
    }
}

async fn post(stream: &mut TcpStream, target: &str) -> io::Result<()> {
    let host = stream.peer_addr()?;
    let head = format!("POST /{target} HTTP/1.1\r\nHost: {host}\r\n\r\n");
    stream.write_all(head.as_bytes()).await
}

/// Reads the head of a response and nothing beyond it, and returns its status code.
async fn read_status(stream: &mut TcpStream) -> io::Result<u16> {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") && head.len() < HEAD_BYTES_MAX {
        head.push(stream.read_u8().await?);
    }
    let head = String::from_utf8_lossy(&head);
    let status = head.split(' ').nth(1).and_then(|code| code.parse().ok());
    status.ok_or_else(|| io::ErrorKind::InvalidData.into())
}

async fn send(
    writer: &mut OwnedWriteHalf,
    node: SocketAddr,
    message: &ToNode,
) -> Result<(), Error> {
    visit_protocol::send(writer, message)
        .await
        .map_err(|_| lost(node))
}

fn lost(node: SocketAddr) -> Error {
    Error::Unavailable(format!(
        "the node at {node} stopped responding during the test; ask for a new ticket and try again"
    ))
}

fn local_failure(error: &io::Error) -> Error {
    Error::Unavailable(format!("cannot run a test on this host: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_has_a_host_a_port_and_perhaps_a_ticket() {
        for (text, expected) in [
            (
                "http://10.0.0.2:19814/?ticket=ab",
                Some(("10.0.0.2:19814", "ab")),
            ),
            (
                "http://[fd00::1]:80?x=1&ticket=ab\n",
                Some(("[fd00::1]:80", "ab")),
            ),
            ("http://node1:80/?ticket=ab/", Some(("node1:80", "ab"))),
            ("http://node1:19814/", Some(("node1:19814", ""))),
            ("http://[fd00::1]/?ticket=ab", None),
            ("http://node1/?ticket=ab", None),
            ("https://node1:19814/?ticket=ab", None),
        ] {
            let url = text.parse::<TicketUrl>().ok();
            let parts = url
                .as_ref()
                .map(|url| (url.authority.as_str(), url.ticket.as_str()));
            assert_eq!(parts, expected, "{text}");
        }
    }
}
