//! Tests with visitors, which are hosts outside the cluster.
//!
//! They use a port of their own, which exposes no cluster data and is open only while `path.browser`
//! is set or a ticket is valid. A visitor that runs peermon gets the [`full`] test. A browser or the
//! small client cannot measure anything itself, and gets the [`basic`] one.

mod admission;
mod basic;
mod full;
mod request;
#[cfg(test)]
mod tests;

use crate::api::{CreatePathTicket, PathTicket};
use crate::local::{Local, listen, random_id};
use crate::measure::tcp::STREAMS_MAX;
use crate::permit;
use crate::store::Store;
use admission::{Admission, Guest};
use parking_lot::Mutex;
use peermon_api::{Call, Caller, Error, Route};
use peermon_diagnosis::export;
use peermon_model::NodeId;
use request::Request;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc};
use tokio_util::task::AbortOnDropHandle;

const PORT: u16 = 19814;
const TICKETS_MAX: usize = 256;
const TTL_MAX_SECONDS: u32 = 86_400;
/// Connections at once. Further ones are closed.
const CONNECTIONS_MAX: usize = 64;
/// Requests of the running test that may wait for their turn.
const QUEUE_MAX: usize = 2 * STREAMS_MAX as usize;
/// How often an open port checks whether it is still needed.
const RECHECK: Duration = Duration::from_secs(5);
const BUSY: &str = "the node is busy with another path test; try again in half a minute";

/// The lifetime of a member's ticket, which it uses at once.
const INVITATION_SECONDS: u32 = 20;

/// Asks for a ticket for the calling member.
#[derive(Serialize, Deserialize)]
pub(crate) struct Invite {
    /// Whether the member is A.
    pub(crate) is_first: bool,
}

impl Call for Invite {
    type Response = PathTicket;
    const ROUTE: Route = Route::peer("paths/invite");
}

pub(crate) fn start(local: &Arc<Local>, store: &Arc<Store>) {
    let server = Arc::new(Server {
        local: Arc::clone(local),
        store: Arc::clone(store),
        state: Mutex::default(),
        opened: tokio::sync::Notify::new(),
    });
    local.cx.router.call(&server, Server::create_ticket);
    local.cx.router.peer_call(&server, Server::invite);
    local
        .cx
        .supervise("public path tests", &server, Server::maintain);
}

struct Server {
    local: Arc<Local>,
    store: Arc<Store>,
    state: Mutex<State>,
    opened: tokio::sync::Notify,
}

#[derive(Default)]
struct State {
    listening: Option<(SocketAddr, AbortOnDropHandle<()>)>,
    /// The expiry of each unused ticket, and the member that it is for.
    tickets: HashMap<String, (Instant, Option<Guest>)>,
    test: Option<RunningTest>,
}

/// How requests reach the latest test.
struct RunningTest {
    secret: String,
    visitor: IpAddr,
    queue: mpsc::Sender<Request>,
}

impl Server {
    async fn create_ticket(
        self: Arc<Self>,
        _: Caller,
        request: CreatePathTicket,
    ) -> Result<PathTicket, Error> {
        self.issue(request.ttl_seconds, None)
    }

    async fn invite(self: Arc<Self>, member: NodeId, request: Invite) -> Result<PathTicket, Error> {
        let name = self
            .local
            .cx
            .host
            .table()
            .node(&member)
            .map(|node| node.record.name.to_string());
        let guest = Guest {
            name: name
                .ok_or_else(|| permit::refuse(&self.local, "does not know the other node"))?,
            is_first: request.is_first,
        };
        self.issue(INVITATION_SECONDS, Some(guest))
    }

    fn issue(
        self: &Arc<Self>,
        ttl_seconds: u32,
        guest: Option<Guest>,
    ) -> Result<PathTicket, Error> {
        self.local.require_enabled()?;
        if !(1..=TTL_MAX_SECONDS).contains(&ttl_seconds) {
            return Err(Error::BadRequest(
                "a ticket's lifetime must be from 1s to 24h".into(),
            ));
        }
        if self.state.lock().tickets.len() >= TICKETS_MAX {
            return Err(Error::TooMany(format!(
                "there are {TICKETS_MAX} unused tickets; wait until some expire"
            )));
        }

        let mut address = self.open()?;
        if address.ip().is_unspecified() {
            address.set_ip(self.local.address());
        }
        let ticket = random_id::<16>()?;
        let ttl = Duration::from_secs(ttl_seconds.into());
        let url = format!("http://{address}/?ticket={ticket}");
        self.state
            .lock()
            .tickets
            .insert(ticket, (Instant::now() + ttl, guest));
        self.opened.notify_one();
        Ok(PathTicket {
            url,
            expires: peermon_runtime::now() + ttl,
        })
    }

    /// Keeps the port open for exactly as long as it is needed.
    async fn maintain(self: Arc<Self>) {
        let mut configs = self.local.cx.host.config();
        loop {
            let needed = self.is_needed();
            let problem = if needed {
                self.open().err()
            } else {
                self.state.lock().listening = None;
                None
            };
            self.local
                .cx
                .set_problem("browser test", problem.map(|error| error.to_string()));
            tokio::select! {
                () = tokio::time::sleep(RECHECK), if needed => {}
                () = self.opened.notified() => {}
                Ok(()) = configs.changed() => {}
            }
        }
    }

    fn is_needed(&self) -> bool {
        let config = self.local.config();
        let mut state = self.state.lock();
        state
            .tickets
            .retain(|_, (expires, _)| *expires > Instant::now());
        state.test.take_if(|test| test.queue.is_closed());
        config.enabled && (config.browser || !state.tickets.is_empty() || state.test.is_some())
    }

    fn open(self: &Arc<Self>) -> Result<SocketAddr, Error> {
        let mut state = self.state.lock();
        if let Some((address, _)) = &state.listening {
            return Ok(*address);
        }

        let configured = self.local.config().public_listen;
        let ip = configured.map_or_else(|| self.local.address(), |address| address.ip());
        let failed = |error| self.local.failure("open path.public_listen", &error);
        let listener =
            listen(ip, configured.map(|address| address.port()), PORT).map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        tracing::info!("serving path tests at http://{address}/");

        let task = self.local.cx.spawn(Arc::clone(self).accept(listener));
        state.listening = Some((address, AbortOnDropHandle::new(task)));
        Ok(address)
    }

    async fn accept(self: Arc<Self>, listener: TcpListener) {
        let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        loop {
            let Ok((stream, peer)) = listener.accept().await else {
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            };
            let Ok(permit) = Arc::clone(&permits).try_acquire_owned() else {
                self.local.cx.count("path.dropped.too_many_connections", 1);
                continue;
            };
            let server = Arc::clone(&self);
            self.local.cx.spawn(async move {
                server.serve(stream, peer).await;
                drop(permit);
            });
        }
    }

    async fn serve(&self, stream: TcpStream, peer: SocketAddr) {
        let Ok(own) = stream.local_addr() else {
            return;
        };
        let Some(request) = Request::read(stream, own, peer).await else {
            return self.local.cx.count("path.dropped.bad_request", 1);
        };
        let (local, store) = (&self.local, &self.store);
        match request.route.as_str() {
            "GET /" => {
                let page = include_str!("page.html").replace("/* style */", export::STYLE);
                request.respond("text/html", &page).await;
            }
            "POST /start" => match self.admit(&request, || Ok(())).await {
                Ok((admission, ())) => Box::pin(basic::run(local, store, admission, request)).await,
                Err(error) => request.refuse(&error).await,
            },
            "POST /test" => match self
                .admit(&request, || full::options(local, &request))
                .await
            {
                Ok((admission, options)) => {
                    Box::pin(full::run(local, store, admission, options, request)).await;
                }
                Err(error) => request.refuse(&error).await,
            },
            _ => match self.place_in_test(&request) {
                Ok(place) => drop(place.send(request)),
                Err(error) => request.refuse(&error).await,
            },
        }
    }

    /// Checks the ticket and the test's options, reserves the node, and only then spends the ticket.
    async fn admit<T>(
        &self,
        request: &Request,
        read_options: impl FnOnce() -> Result<T, Error>,
    ) -> Result<(Admission, T), Error> {
        let ticket = &request.query.ticket;
        let open_to_all = self.local.config().browser;
        let check = |expires: Option<Instant>| {
            if open_to_all || expires > Some(Instant::now()) {
                return Ok(());
            }
            tracing::debug!(visitor = %request.peer, "refusing a ticket for a path test");
            self.local.cx.count("path.refused.not_allowed", 1);
            Err(Error::Forbidden(
                "the ticket is invalid, used or expired; check that the URL is complete, or ask for a new one".into(),
            ))
        };
        check(
            self.state
                .lock()
                .tickets
                .get(ticket)
                .map(|(expires, _)| *expires),
        )?;
        let options = read_options()?;
        // A visitor may have asked that its output does not name the node.
        let slot = self.local.reserve().await.map_err(|error| match error {
            Error::Conflict(_) => Error::Conflict(BUSY.into()),
            other => other,
        })?;

        let mut state = self.state.lock();
        let (expires, guest) = state.tickets.remove(ticket).unzip();
        check(expires)?;
        let secret = random_id::<16>()?;
        let (queue, requests) = mpsc::channel(QUEUE_MAX);
        state.test = Some(RunningTest {
            secret: secret.clone(),
            visitor: request.peer.ip(),
            queue,
        });
        let admission = Admission {
            secret,
            requests,
            slot,
            guest: guest.flatten(),
        };
        Ok((admission, options))
    }

    /// Returns a place in the queue of the running test, if `request` belongs to that.
    fn place_in_test(&self, request: &Request) -> Result<mpsc::OwnedPermit<Request>, Error> {
        let ended = || Error::NotFound("no such test is running; start again".into());
        let state = self.state.lock();
        let test = state.test.as_ref();
        let test = test
            .filter(|test| test.secret == request.query.test)
            .ok_or_else(ended)?;
        if test.visitor != request.peer.ip() {
            return Err(permit::refuse(
                &self.local,
                "tests only with the IP address that presented the ticket, and yours has changed",
            ));
        }
        test.queue.clone().try_reserve_owned().map_err(|_| ended())
    }
}
