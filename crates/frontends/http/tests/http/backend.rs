//! A runtime and one endpoint of each kind, for a server under test.

use crate::fake::FakeService;
use futures_util::{StreamExt, stream};
use peermon_api::*;
use peermon_http::Backend;
use peermon_runtime::Router;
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
    router.call(&(), |(), _, Reverse(bytes)| async {
        Ok(bytes.into_iter().rev().collect())
    });
    router.call(&fake, report);
    router.subscribe(&fake, count);
    Backend {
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
struct Reverse(Vec<u8>);

impl Call for Reverse {
    type Response = Vec<u8>;
    const ROUTE: Route = Route::raw("reverse", "application/x-protobuf", Some("snappy"));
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

async fn report(
    fake: Arc<FakeService>,
    _: Caller,
    request: ReportRequest,
) -> Result<ReportJson, Error> {
    use serde_json::value::to_raw_value;
    request.node.map(|node| fake.node(&node)).transpose()?;
    let json = match request.kind {
        ReportKind::Processes => to_raw_value(&fake.processes()?),
        ReportKind::Devices => to_raw_value(&fake.devices()?),
        ReportKind::Health => to_raw_value(&fake.health()?),
        ReportKind::Status => to_raw_value(&fake.status()?),
    };
    Ok(ReportJson(json.unwrap()))
}
