//! Typed endpoints.
//!
//! A request type declares its route once, by implementing [`Call`] or [`Subscribe`]. The HTTP
//! route, the role check, the OpenAPI entry and the client all follow from that declaration.

use crate::{Caller, Error, Role, codec};
use futures_core::future::BoxFuture;
use futures_core::stream::BoxStream;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::marker::PhantomData;
use std::time::Duration;
use utoipa::openapi::{RefOr, Schema};

/// A request or response.
pub trait Message: Serialize + DeserializeOwned + Send + Sync + 'static {}

impl<T: Serialize + DeserializeOwned + Send + Sync + 'static> Message for T {}

/// A request with one response: a query or a control request.
pub trait Call: Message {
    /// The response.
    type Response: Message;
    /// Where the request is served, and to whom.
    const ROUTE: Route;
}

/// A request with a stream of responses. Dropping the stream cancels the work behind it.
pub trait Subscribe: Message {
    /// One response. Over HTTP, each is a server-sent event.
    type Item: Message;
    /// Where the request is served, and to whom.
    const ROUTE: Route;
    /// Whether a client skips the items that it cannot decode, because a newer daemon may send new
    /// kinds.
    const SKIPS_UNKNOWN_ITEMS: bool = false;

    /// Returns the name of the server-sent event for an encoded item, unless it is the default one.
    fn event_name(_item: &[u8]) -> Option<&'static str> {
        None
    }
}

/// The path, encoding and access rule of an endpoint.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Route {
    /// The path below `/api/v1/`, such as `alerts/rules`. A query and a control request may share
    /// one. In a query, a segment such as `{node}` holds the request's field of that name.
    pub path: &'static str,
    /// How requests are sent.
    pub method: Method,
    /// The lowest role that may call the endpoint.
    pub role: Role,
    /// The time limit for the response, or for opening the stream.
    pub timeout: Duration,
    /// The query parameter that defaults to the request's `Host` header.
    pub host_parameter: Option<&'static str>,
    /// Whether the stream follows the whole cluster table. A client may open fewer of these.
    pub is_table_stream: bool,
    /// Whether the caller chooses what the request costs, for example by a pattern. Its handler then
    /// runs on worker threads. This holds for every request by which a client reads.
    pub is_costly: bool,
    /// Whether the stream opens only once its first item is ready, so that a short answer wakes the caller once.
    pub opens_with_item: bool,
}

/// How a request is sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Method {
    /// HTTP GET with a query string. The request's fields must be scalars or lists of scalars.
    Query,
    /// Like [`Method::Query`], but the response is a `String`, which is the body of the response.
    Text {
        /// The media type of the response.
        content_type: &'static str,
    },
    /// HTTP POST with a JSON body.
    Control,
    /// HTTP POST in another system's format. The request wraps a [`RawRequest`], and the response
    /// is a `Vec<u8>`.
    Raw {
        /// The media type of both bodies.
        content_type: &'static str,
        /// The compression of both bodies, which is up to the handler.
        content_encoding: Option<&'static str>,
    },
    /// Over a peer connection, as JSON.
    Peer,
    /// Over a peer connection, as MessagePack with named fields.
    PeerBinary,
}

/// What an endpoint with [`Method::Raw`] receives of an HTTP request.
#[derive(Clone, Debug, Default, Serialize, serde::Deserialize, utoipa::ToSchema)]
pub struct RawRequest {
    /// The body, still compressed.
    #[serde(with = "serde_bytes")]
    pub body: Vec<u8>,
    /// The URL's query string, without `?`.
    pub query: String,
    /// The `User-Agent` header, or empty.
    pub user_agent: String,
}

impl Method {
    /// Returns whether requests are HTTP GET with a query string.
    pub const fn is_get(self) -> bool {
        matches!(self, Method::Query | Method::Text { .. })
    }

    /// Returns whether bodies are MessagePack instead of JSON.
    pub const fn is_binary(self) -> bool {
        matches!(self, Method::PeerBinary | Method::Raw { .. })
    }

    /// Returns whether requests come from members instead of API clients.
    pub const fn is_peer(self) -> bool {
        matches!(self, Method::Peer | Method::PeerBinary)
    }
}

impl Route {
    /// Declares a read-only endpoint that viewers may call.
    pub const fn query(path: &'static str) -> Route {
        Route {
            path,
            method: Method::Query,
            role: Role::Viewer,
            timeout: Duration::from_secs(10),
            host_parameter: None,
            is_table_stream: false,
            opens_with_item: false,
            is_costly: true,
        }
    }

    /// Declares a read-only endpoint that returns text. See [`Method::Text`].
    pub const fn text(path: &'static str, content_type: &'static str) -> Route {
        Route {
            method: Method::Text { content_type },
            ..Route::query(path)
        }
    }

    /// Declares an endpoint that changes state.
    pub const fn control(path: &'static str, role: Role) -> Route {
        Route {
            method: Method::Control,
            role,
            is_costly: false,
            ..Route::query(path)
        }
    }

    /// Declares a read-only endpoint that exchanges bytes. See [`Method::Raw`].
    pub const fn raw(
        path: &'static str,
        content_type: &'static str,
        content_encoding: Option<&'static str>,
    ) -> Route {
        Route {
            method: Method::Raw {
                content_type,
                content_encoding,
            },
            ..Route::query(path)
        }
    }

    /// Declares an endpoint for other members.
    pub const fn peer(path: &'static str) -> Route {
        Route {
            method: Method::Peer,
            timeout: Duration::from_secs(4),
            is_costly: false,
            ..Route::query(path)
        }
    }

    /// Like [`Route::peer`], with a compact encoding.
    pub const fn peer_binary(path: &'static str) -> Route {
        Route {
            method: Method::PeerBinary,
            ..Route::peer(path)
        }
    }

    /// Sets the required role.
    pub const fn role(self, role: Role) -> Route {
        Route { role, ..self }
    }

    /// Sets [`Route::is_costly`].
    pub const fn costly(self) -> Route {
        Route {
            is_costly: true,
            ..self
        }
    }

    /// Sets [`Route::opens_with_item`].
    pub const fn open_with_item(self) -> Route {
        Route {
            opens_with_item: true,
            ..self
        }
    }

    /// Sets the time limit.
    pub const fn timeout(self, timeout: Duration) -> Route {
        Route { timeout, ..self }
    }

    /// Makes the query parameter `name` default to the request's `Host` header.
    pub const fn host_parameter(self, name: &'static str) -> Route {
        Route {
            host_parameter: Some(name),
            ..self
        }
    }

    /// Marks a stream that follows the whole cluster table.
    pub const fn table_stream(self) -> Route {
        Route {
            is_table_stream: true,
            ..self
        }
    }

    /// Returns the names of the fields that are sent in the path.
    pub fn path_parameters(&self) -> impl Iterator<Item = &'static str> + use<> {
        let segments = self.path.split('/');
        segments.filter_map(|segment| segment.strip_prefix('{')?.strip_suffix('}'))
    }

    /// Returns whether the endpoint is served to members instead of API clients.
    pub const fn is_peer(&self) -> bool {
        self.method.is_peer()
    }
}

/// A stream of responses, which ends after the first error.
pub type Stream<T> = BoxStream<'static, Result<T, Error>>;

/// A pending stream of encoded responses. A [`Call`] yields exactly one.
pub type Reply = BoxFuture<'static, Result<Stream<Vec<u8>>, Error>>;

/// Named OpenAPI schemas.
pub type Schemas = Vec<(String, RefOr<Schema>)>;

/// The description of an endpoint for API clients.
#[derive(Clone, Copy, Debug)]
pub struct EndpointInfo {
    /// The route.
    pub route: Route,
    /// Whether the request implements [`Subscribe`].
    pub streaming: bool,
    /// See [`Subscribe::event_name`].
    pub event_name: fn(&[u8]) -> Option<&'static str>,
    /// Returns the schemas of the request and response, and adds those they refer to.
    pub schemas: fn(&mut Schemas) -> [RefOr<Schema>; 2],
}

/// The daemon's endpoints, as seen by a server in the same process.
pub trait Dispatch: Send + Sync {
    /// Lists the endpoints for API clients.
    fn endpoints(&self) -> Vec<EndpointInfo>;

    /// Checks the caller's role and serves an encoded request within the route's time limit.
    ///
    /// `method` chooses between a query and a control request with the same path. Only the caller's
    /// principal chooses between the endpoints for members and those for API clients.
    fn dispatch(&self, caller: Caller, method: Method, path: &str, request: Vec<u8>) -> Reply;
}

/// A blocking connection to the daemon's endpoints. [`ConnectionExt`] has the typed methods.
pub trait Connection: Send + Sync {
    /// Sends an encoded [`Call`] and returns the encoded response.
    fn send(&self, route: &Route, request: Vec<u8>) -> Result<Vec<u8>, Error>;

    /// Sends an encoded [`Subscribe`] request.
    fn open(&self, route: &Route, request: Vec<u8>) -> Result<Receive, Error>;

    /// Returns the error for a response that cannot be decoded.
    fn invalid_response(&self, _route: &Route, cause: &str) -> Error {
        codec::invalid_response(cause)
    }
}

/// Waits up to the given time for the next encoded response. Dropping it ends the subscription.
pub type Receive = Box<dyn FnMut(Duration) -> Result<Next<Vec<u8>>, Error> + Send>;

/// Typed requests on a [`Connection`].
pub trait ConnectionExt: Connection {
    /// Sends a request and waits for its response.
    fn call<R: Call>(&self, request: &R) -> Result<R::Response, Error> {
        let encoded = codec::encode_request(request)?;
        let response = self.send(&R::ROUTE, encoded)?;
        codec::decode_response_with::<R>(&response, &|cause| {
            self.invalid_response(&R::ROUTE, cause)
        })
    }

    /// Opens a stream.
    fn subscribe<R: Subscribe>(&self, request: &R) -> Result<Subscription<R>, Error> {
        let receive = self.open(&R::ROUTE, codec::encode_subscription(request)?)?;
        Ok(Subscription(receive, PhantomData))
    }
}

impl<C: Connection + ?Sized> ConnectionExt for C {}

/// The responses to the request `R`, as a blocking iterator.
pub struct Subscription<R>(Receive, PhantomData<R>);

/// The result of waiting on a [`Subscription`] or an [`EventStream`](crate::EventStream).
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Next<T> {
    /// A response arrived.
    Item(T),
    /// Nothing arrived in time.
    Timeout,
    /// The stream ended.
    Closed,
}

impl<R: Subscribe> Subscription<R> {
    /// Waits up to `timeout` for the next response. A skipped item ends the wait early.
    pub fn next_timeout(&mut self, mut timeout: Duration) -> Result<Next<R::Item>, Error> {
        loop {
            match (self.0)(timeout)? {
                Next::Item(bytes) => match codec::decode_item::<R>(&bytes) {
                    Err(_) if R::SKIPS_UNKNOWN_ITEMS => timeout = Duration::ZERO,
                    item => return item.map(Next::Item),
                },
                Next::Timeout => return Ok(Next::Timeout),
                Next::Closed => return Ok(Next::Closed),
            }
        }
    }
}

impl<R: Subscribe> Iterator for Subscription<R> {
    type Item = Result<R::Item, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            match self.next_timeout(Duration::from_hours(1)) {
                Ok(Next::Item(item)) => return Some(Ok(item)),
                Ok(Next::Timeout) => {}
                Ok(Next::Closed) => return None,
                Err(error) => return Some(Err(error)),
            }
        }
    }
}
