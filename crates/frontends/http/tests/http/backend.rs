//! A runtime, the table's endpoints and one of each other kind, for a server under test.

use futures_util::{StreamExt, stream};
use peermon_api::*;
use peermon_http::Backend;
use peermon_runtime::{Router, serve_table};
use peermon_testbed::fake::FakeService;
use serde::{Deserialize, Serialize};
use std::sync::{Arc, LazyLock};
use tokio::runtime::{Builder, Handle};
use utoipa::ToSchema;

pub(crate) const TOKEN: &str = "s3cret-0123456789";

static RUNTIME: LazyLock<Handle> = LazyLock::new(|| {
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    let handle = runtime.handle().clone();
    std::thread::spawn(move || runtime.block_on(std::future::pending::<()>()));
    handle
});

pub(crate) fn backend(fake: Arc<FakeService>) -> Backend {
    let router = Router::default();
    router.call(&(), |(), _, echo: Echo| async { Ok(echo) });
    router.call(&(), |(), _, Reverse(request)| async {
        Ok(request.body.into_iter().rev().collect())
    });
    router.call(&(), |(), _, Greet { name }| async move {
        Ok(format!("hello {name}\n"))
    });
    serve_table(&router, fake.clone());
    serve_report(&router, &fake, FakeService::processes);
    serve_report(&router, &fake, FakeService::devices);
    serve_report(&router, &fake, FakeService::health);
    router.call(&fake, |fake, _, request: GetNodeStatus| async move {
        fake.node(&request.node).and_then(|_| fake.status())
    });
    router.subscribe(&fake, count);
    Backend {
        memory: Default::default(),
        service: fake,
        endpoints: Arc::new(router),
        tokens: None,
        runtime: RUNTIME.clone(),
    }
}

/// Returns the request.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Echo {
    pub(crate) value: String,
}

impl Call for Echo {
    type Response = Echo;
    const ROUTE: Route = Route::control("echo", Role::User);
}

#[derive(Serialize, Deserialize, ToSchema)]
struct Reverse(RawRequest);

impl Call for Reverse {
    type Response = Vec<u8>;
    const ROUTE: Route = Route::raw("reverse", "application/x-protobuf", Some("snappy"));
}

#[derive(Serialize, Deserialize, ToSchema)]
struct Greet {
    name: String,
}

impl Call for Greet {
    type Response = String;
    const ROUTE: Route = Route::text("greet/{name}", "text/plain; version=1");
}

/// Streams the numbers below `to`.
#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct Count {
    pub(crate) to: u32,
    /// Whether the stream then fails or ends. By default it stays open.
    pub(crate) fail: Option<bool>,
}

impl Subscribe for Count {
    type Item = u32;
    const ROUTE: Route = Route::query("count");
}

async fn count(fake: Arc<FakeService>, _: Caller, request: Count) -> Result<Stream<u32>, Error> {
    // Makes the stream visible in `FakeService::subscribers`.
    let subscription = fake.events()?;
    let end = async move {
        let _subscription = subscription;
        match request.fail {
            Some(fail) => stream::iter(fail.then(|| Err(Error::Conflict("failed".into())))),
            None => std::future::pending().await,
        }
    };
    Ok(stream::iter(0..request.to)
        .map(Ok)
        .chain(stream::once(end).flatten())
        .boxed())
}

fn serve_report<T: Report>(
    router: &Router,
    fake: &Arc<FakeService>,
    report: fn(&FakeService) -> Result<T, Error>,
) {
    let state = (fake.clone(), report);
    router.call(&state, |(fake, report), _, _: T::Local| async move {
        report(&fake)
    });
    router.call(&state, |(fake, report), _, request: T::Remote| async move {
        fake.node(T::node(&request))?;
        report(&fake)
    });
}
