//! Tests with browsers and standalone clients.
//!
//! They use a port of their own, which exposes no cluster data and is open only while the browser
//! test is enabled or a ticket is valid. A client posts to `/start`, `/ping`, `/download`,
//! `/upload` and `/finish` in turn, with a new connection each time.

mod request;
mod visit;

use crate::api::{CreatePathTicket, PathTicket};
use crate::local::{Local, listen, random_id};
use crate::store::Store;
use parking_lot::Mutex;
use peermon_api::{Caller, Error};
use peermon_diagnosis::export;
use request::Request;
use std::collections::HashMap;
use std::net::SocketAddr;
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
const QUEUE_MAX: usize = 4;
/// How often an open port checks whether it is still needed.
const RECHECK: Duration = Duration::from_secs(5);

pub(crate) fn start(local: &Arc<Local>, store: &Arc<Store>) {
    let server = Arc::new(Server {
        local: Arc::clone(local),
        store: Arc::clone(store),
        state: Mutex::default(),
        opened: tokio::sync::Notify::new(),
    });
    local.cx.router.call(&server, Server::create_ticket);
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
    /// The expiry of each unused ticket.
    tickets: HashMap<String, Instant>,
    /// The secret and the request queue of the latest test.
    test: Option<(String, mpsc::Sender<Request>)>,
}

impl Server {
    async fn create_ticket(
        self: Arc<Self>,
        _: Caller,
        request: CreatePathTicket,
    ) -> Result<PathTicket, Error> {
        self.local.require_enabled()?;
        if !(1..=TTL_MAX_SECONDS).contains(&request.ttl_seconds) {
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
        let ttl = Duration::from_secs(request.ttl_seconds.into());
        let url = format!("http://{address}/?ticket={ticket}");
        self.state
            .lock()
            .tickets
            .insert(ticket, Instant::now() + ttl);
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
        state.tickets.retain(|_, expires| *expires > Instant::now());
        state.test.take_if(|(_, queue)| queue.is_closed());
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
            let Ok((stream, _)) = listener.accept().await else {
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            };
            let Ok(permit) = Arc::clone(&permits).try_acquire_owned() else {
                self.local.cx.count("path.dropped.too_many_connections", 1);
                continue;
            };
            let server = Arc::clone(&self);
            self.local.cx.spawn(async move {
                server.serve(stream).await;
                drop(permit);
            });
        }
    }

    async fn serve(&self, stream: TcpStream) {
        let Some(request) = Request::read(stream).await else {
            return self.local.cx.count("path.dropped.bad_request", 1);
        };
        match request.route.as_str() {
            "GET /" => {
                request
                    .respond(
                        "text/html",
                        &include_str!("page.html").replace("/* style */", export::STYLE),
                    )
                    .await;
            }
            "POST /start" => match self.admit(&request.query.ticket).await {
                Ok(admission) => {
                    Box::pin(visit::run(&self.local, &self.store, admission, request)).await;
                }
                Err(error) => request.refuse(&error).await,
            },
            _ => {
                let test = self
                    .state
                    .lock()
                    .test
                    .clone()
                    .filter(|(secret, _)| *secret == request.query.test);
                match test.and_then(|(_, queue)| queue.try_reserve_owned().ok()) {
                    Some(place) => drop(place.send(request)),
                    None => {
                        request
                            .refuse(&Error::NotFound(
                                "no such test is running; start again".into(),
                            ))
                            .await;
                    }
                }
            }
        }
    }

    /// Reserves the node, and only then spends the ticket.
    async fn admit(&self, ticket: &str) -> Result<visit::Admission, Error> {
        let open_to_all = self.local.config().browser;
        let check = |expires: Option<Instant>| {
            if open_to_all || expires > Some(Instant::now()) {
                return Ok(());
            }
            Err(Error::Forbidden(
                "the ticket is invalid, used or expired; ask for a new one".into(),
            ))
        };
        check(self.state.lock().tickets.get(ticket).copied())?;
        let slot = self.local.reserve().await?;

        let mut state = self.state.lock();
        check(state.tickets.remove(ticket))?;
        let secret = random_id::<16>()?;
        let (queue, requests) = mpsc::channel(QUEUE_MAX);
        state.test = Some((secret.clone(), queue));
        Ok(visit::Admission {
            secret,
            requests,
            _slot: slot,
        })
    }
}
