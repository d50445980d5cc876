//! Maps paths to the handlers of typed endpoints.

use crate::offload::Offload;
use crate::panic::{self, Panicked};
use crate::requester::{is_serving, scope};
#[cfg(feature = "samples")]
use crate::samples::PeerMessage;
use futures_util::{FutureExt, StreamExt, future, stream};
use parking_lot::Mutex;
use peermon_api::{
    Call, Caller, Dispatch, EndpointInfo, Error, Message, Method, Reply, Route, Schemas, Stream,
    Subscribe, codec,
};
use peermon_model::NodeId;
use peermon_model::Principal;
use peermon_model::memory::{Ledger, Reservation};
use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tracing::Instrument;
use utoipa::ToSchema;
use utoipa::openapi::{RefOr, Schema};

/// The size of a request without parameters, which is at most `{}`.
const EMPTY_BYTES_MAX: usize = 2;
/// A larger request is decoded on a worker thread, even if its handler is not costly.
const INLINE_BYTES_MAX: usize = 64 << 10;

/// The endpoints of one daemon.
///
/// A handler is an async function of its state, the caller and the request, such as
/// `async fn list(self: Arc<Self>, caller: Caller, request: List) -> Result<_, Error>`.
/// The handler of a [costly](Route::is_costly) route runs on worker threads.
/// Registering a route twice panics. If a handler or its stream panics, the caller gets an error.
#[derive(Default)]
pub struct Router {
    entries: Mutex<BTreeMap<Key, Arc<Entry>>>,
    is_stopped: AtomicBool,
    memory: Ledger,
    offload: Offload,
    /// Apart from `offload`, so that a member's slow queries do not hold up its alerts.
    decoders: Offload,
    #[cfg(feature = "samples")]
    peer_messages: Mutex<Vec<PeerMessage>>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    is_peer: bool,
    path: String,
    is_get: bool,
}

type Handler = Box<dyn Fn(Caller, &[u8]) -> Result<Reply, Error> + Send + Sync>;

struct Entry {
    route: Route,
    info: Option<EndpointInfo>,
    handler: Handler,
}

impl Router {
    /// Creates a router without endpoints, which charges responses to `memory`.
    pub fn new(memory: Ledger) -> Router {
        Router {
            memory,
            ..Router::default()
        }
    }

    /// Serves a query or control request to API clients.
    pub fn call<S, R, F>(&self, state: &S, handler: fn(S, Caller, R) -> F)
    where
        S: Clone + Send + Sync + 'static,
        R: Call<Response: ToSchema> + ToSchema,
        F: Future<Output = Result<R::Response, Error>> + Send + 'static,
    {
        let ledger = self.memory.clone();
        let reply = move |state, caller: Caller, request| {
            let memory = ledger.for_request(&caller.principal);
            reply_once::<R>(handler(state, caller, request), Some(memory))
        };
        self.serve(
            R::ROUTE,
            Some(call_info::<R>()),
            codec::decode_request,
            state,
            reply,
        );
    }

    /// Like [`Router::call`], but the handler returns the response already encoded. Use it to encode
    /// a large response on a worker thread, or to pass on the response of another node.
    pub fn call_encoded<S, R, F, E>(&self, state: &S, handler: fn(S, Caller, R) -> F)
    where
        S: Clone + Send + Sync + 'static,
        R: Call<Response: ToSchema> + ToSchema,
        F: Future<Output = Result<E, Error>> + Send + 'static,
        E: Into<Encoded>,
    {
        let reply = move |state, caller, request| -> Reply {
            let response = handler(state, caller, request);
            Box::pin(async move { Ok(response.await?.into().into_stream()) })
        };
        self.serve(
            R::ROUTE,
            Some(call_info::<R>()),
            codec::decode_request,
            state,
            reply,
        );
    }

    /// Serves a subscription to API clients.
    pub fn subscribe<S, R, F>(&self, state: &S, handler: fn(S, Caller, R) -> F)
    where
        S: Clone + Send + Sync + 'static,
        R: Subscribe<Item: ToSchema> + ToSchema,
        F: Future<Output = Result<Stream<R::Item>, Error>> + Send + 'static,
    {
        let reply =
            move |state, caller, request| reply_stream::<R>(handler(state, caller, request));
        self.serve(
            R::ROUTE,
            Some(subscribe_info::<R>()),
            codec::decode_subscription,
            state,
            reply,
        );
    }

    /// Like [`Router::subscribe`], but the handler's items are already encoded.
    pub fn subscribe_encoded<S, R, F>(&self, state: &S, handler: fn(S, Caller, R) -> F)
    where
        S: Clone + Send + Sync + 'static,
        R: Subscribe<Item: ToSchema> + ToSchema,
        F: Future<Output = Result<Stream<Vec<u8>>, Error>> + Send + 'static,
    {
        let reply = move |state, caller, request| handler(state, caller, request).boxed();
        self.serve(
            R::ROUTE,
            Some(subscribe_info::<R>()),
            codec::decode_subscription,
            state,
            reply,
        );
    }

    /// Serves a request to members, including this node.
    pub fn peer_call<S, R, F>(&self, state: &S, handler: fn(S, NodeId, R) -> F)
    where
        S: Clone + Send + Sync + 'static,
        R: Call,
        F: Future<Output = Result<R::Response, Error>> + Send + 'static,
    {
        #[cfg(feature = "samples")]
        self.peer_messages.lock().extend([
            PeerMessage::of::<R>(R::ROUTE, "request"),
            PeerMessage::of::<R::Response>(R::ROUTE, "response"),
        ]);
        let ledger = self.memory.clone();
        self.serve(
            R::ROUTE,
            None,
            codec::decode_request,
            state,
            move |state, caller, request| {
                // The others, such as those about alerts, must work while the pool is full.
                let memory = R::ROUTE
                    .is_costly
                    .then(|| ledger.for_request(&caller.principal));
                reply_once::<R>(handler(state, peer_id(&caller), request), memory)
            },
        );
    }

    /// Serves a subscription to members, including this node.
    pub fn peer_subscribe<S, R, F>(&self, state: &S, handler: fn(S, NodeId, R) -> F)
    where
        S: Clone + Send + Sync + 'static,
        R: Subscribe,
        F: Future<Output = Result<Stream<R::Item>, Error>> + Send + 'static,
    {
        #[cfg(feature = "samples")]
        self.peer_messages.lock().extend([
            PeerMessage::of::<R>(R::ROUTE, "request"),
            PeerMessage::of::<R::Item>(R::ROUTE, "item"),
        ]);
        self.serve(
            R::ROUTE,
            None,
            codec::decode_subscription,
            state,
            move |state, caller, request| {
                reply_stream::<R>(handler(state, peer_id(&caller), request))
            },
        );
    }

    /// Lists the messages of the endpoints for members.
    #[cfg(feature = "samples")]
    pub fn peer_messages(&self) -> Vec<PeerMessage> {
        self.peer_messages.lock().clone()
    }

    /// Drops all handlers, whose state usually refers back to the router.
    pub(crate) fn clear(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
        let entries = std::mem::take(&mut *self.entries.lock());
        drop(entries);
    }

    fn serve<S: Clone + Send + Sync + 'static, R: Message>(
        &self,
        route: Route,
        info: Option<EndpointInfo>,
        decode: fn(&[u8]) -> Result<R, Error>,
        state: &S,
        reply: impl Fn(S, Caller, R) -> Reply + Send + Sync + 'static,
    ) {
        let state = state.clone();
        let handler = move |caller, bytes: &[u8]| {
            let request = decode(bytes)?;
            Ok(reply(state.clone(), caller, request))
        };
        self.insert(route, info, Box::new(handler));
    }

    fn insert(&self, route: Route, info: Option<EndpointInfo>, handler: Handler) {
        let path = route.path;
        assert_eq!(
            route.is_peer(),
            info.is_none(),
            "{path} has the wrong method"
        );
        let entry = Arc::new(Entry {
            route,
            info,
            handler,
        });
        let key = Key {
            is_peer: route.is_peer(),
            path: path.into(),
            is_get: route.method.is_get(),
        };
        let previous = self.entries.lock().insert(key, entry);
        assert!(previous.is_none(), "{path} is registered twice");
    }
}

impl Dispatch for Router {
    fn endpoints(&self) -> Vec<EndpointInfo> {
        self.entries
            .lock()
            .values()
            .filter_map(|entry| entry.info)
            .collect()
    }

    fn dispatch(&self, caller: Caller, method: Method, path: &str, request: Vec<u8>) -> Reply {
        let key = Key {
            is_peer: caller.principal.peer().is_some(),
            path: path.into(),
            is_get: method.is_get(),
        };
        let Some(entry) = self.entries.lock().get(&key).cloned() else {
            let error = if self.is_stopped.load(Ordering::Relaxed) {
                Error::Unavailable("the daemon is stopping".into())
            } else {
                Error::NotFound(format!(
                    "the daemon does not support {path:?}; check its version"
                ))
            };
            return future::err(error).boxed();
        };

        let path = entry.route.path;
        let span = tracing::debug_span!("request", path);
        let Route {
            role,
            timeout,
            is_costly,
            opens_with_item,
            ..
        } = entry.route;
        if let Err(error) = caller.require(role) {
            return future::err(error).boxed();
        }

        let principal = caller.principal.clone();
        // A request without parameters has no cost to choose, and must work when no worker is free.
        let is_costly =
            is_costly && principal != Principal::Daemon && request.len() > EMPTY_BYTES_MAX;
        let decoders =
            (!is_costly && request.len() > INLINE_BYTES_MAX).then(|| self.decoders.clone());
        let handle = async move {
            let principal = caller.principal.clone();
            let decode = move || (entry.handler)(caller, &request);
            match decoders {
                Some(offload) => offload.call(&principal, decode).await??.await,
                None => decode()?.await,
            }
        };
        let mut reply = scope(principal.clone(), handle.instrument(span)).boxed();
        if opens_with_item {
            reply = Box::pin(async move {
                let (first, rest) = reply.await?.fuse().into_future().await;
                Ok(stream::iter(first).chain(rest).boxed())
            });
        }
        if principal.is_client() && !method.is_get() {
            // The client's next request need not pass through the runtime's thread. So that it sees all effects of this
            // one, the tasks that those have woken run first.
            reply = Box::pin(async move {
                let items = reply.await?;
                crate::on_runtime(tokio::task::yield_now()).await.ok();
                Ok(items)
            });
        }
        if is_costly {
            let offload = self.offload.clone();
            let ledger = self.memory.clone();
            reply = async move { offload.run(&principal, &ledger, reply).await }.boxed();
            // A costly handler is polled only while it has a thread. If a request that it makes
            // waited for a thread within it, that could be given the thread which the handler needs.
            if is_serving() {
                reply = async move { crate::on_runtime(reply).await? }.boxed();
            }
        }
        let reply = async move {
            tokio::time::timeout(timeout, reply).await.map_err(|_| {
                Error::Unavailable(format!(
                    "the {path} request timed out after {timeout:?}; check `peermon status`"
                ))
            })?
        };

        let failure = move || Error::Unavailable(format!("the {path} request {Panicked}"));
        Box::pin(async move {
            let items = panic::catch_async(reply).await.map_err(|_| failure())??;
            let items = AssertUnwindSafe(items).catch_unwind();
            Ok(items.map(move |item| item.map_err(|_| failure())?).boxed())
        })
    }
}

fn reply_once<R: Call>(
    response: impl Future<Output = Result<R::Response, Error>> + Send + 'static,
    mut memory: Option<Reservation>,
) -> Reply {
    Box::pin(async move {
        let bytes = codec::encode_response_within::<R>(&response.await?, memory.as_mut())?;
        Ok(Encoded { bytes, memory }.into_stream())
    })
}

/// An encoded response.
#[derive(Debug)]
pub struct Encoded {
    /// The body.
    pub bytes: Vec<u8>,
    /// Its charge, which lasts until the server drops the reply.
    pub memory: Option<Reservation>,
}

impl From<Vec<u8>> for Encoded {
    fn from(bytes: Vec<u8>) -> Encoded {
        Encoded {
            bytes,
            memory: None,
        }
    }
}

impl Encoded {
    fn into_stream(self) -> Stream<Vec<u8>> {
        let Encoded { bytes, memory } = self;
        stream::iter([Ok(bytes)])
            .inspect(move |_| {
                let _memory = &memory;
            })
            .boxed()
    }
}

fn reply_stream<R: Subscribe>(
    items: impl Future<Output = Result<Stream<R::Item>, Error>> + Send + 'static,
) -> Reply {
    Box::pin(async move {
        let items = items.await?;
        Ok(items.map(|item| codec::encode_item::<R>(&item?)).boxed())
    })
}

fn peer_id(caller: &Caller) -> NodeId {
    caller
        .principal
        .peer()
        .expect("only peers are routed to peer endpoints")
}

fn call_info<R: Call<Response: ToSchema> + ToSchema>() -> EndpointInfo {
    EndpointInfo {
        route: R::ROUTE,
        streaming: false,
        event_name: |_| None,
        schemas: schemas::<R, R::Response>,
    }
}

fn subscribe_info<R: Subscribe<Item: ToSchema> + ToSchema>() -> EndpointInfo {
    EndpointInfo {
        route: R::ROUTE,
        streaming: true,
        event_name: R::event_name,
        schemas: schemas::<R, R::Item>,
    }
}

fn schemas<A: ToSchema, B: ToSchema>(referenced: &mut Schemas) -> [RefOr<Schema>; 2] {
    A::schemas(referenced);
    B::schemas(referenced);
    [A::schema(), B::schema()]
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_api::Role;
    use serde::{Deserialize, Serialize};

    /// Makes this many requests at once.
    #[derive(Serialize, Deserialize, ToSchema)]
    struct Nest {
        count: usize,
    }

    impl Call for Nest {
        type Response = usize;
        const ROUTE: Route = Route::query("nest");
    }

    async fn call(router: Arc<Router>, caller: Caller, request: Nest) -> Result<(), Error> {
        let request = codec::encode_request(&request)?;
        let reply = router.dispatch(caller, Nest::ROUTE.method, Nest::ROUTE.path, request);
        reply.await.map(drop)
    }

    #[tokio::test]
    async fn costly_handler_can_make_more_requests_than_its_caller_has_threads() {
        let router = Arc::new(Router::default());
        router.call(&router, |router, caller, Nest { count }| async move {
            let inner = |_| call(Arc::clone(&router), caller.clone(), Nest { count: 0 });
            Ok(future::try_join_all((0..count).map(inner)).await?.len())
        });

        let caller = Caller {
            principal: Principal::ANONYMOUS,
            role: Role::Viewer,
        };
        assert_eq!(call(router, caller, Nest { count: 8 }).await, Ok(()));
    }
}
