//! Tests with a member to which the other end cannot connect, as behind NAT.
//!
//! That member becomes a [`visitor`] of the other: it asks for a ticket, and opens every connection itself.

use crate::api::{PathEvent, RunPathTest};
use crate::local::Local;
use crate::public::Invite;
use crate::visitor::{self, TicketUrl};
use crate::{permit, plan};
use peermon_api::{Call, Error, Route, Stream, Subscribe, VerifyAddress};
use peermon_model::NodeId;
use peermon_runtime::Context;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

/// Asks a node whether it can connect to another.
#[derive(Serialize, Deserialize)]
struct Dial {
    node: NodeId,
}

impl Call for Dial {
    type Response = bool;
    const ROUTE: Route = Route::peer("paths/dial").timeout(Duration::from_secs(15));
}

/// Asks a node to run a test as the visitor of `host`.
#[derive(Serialize, Deserialize)]
struct Visit {
    host: NodeId,
    /// Whether the visitor is A.
    is_first: bool,
    options: RunPathTest,
}

impl Subscribe for Visit {
    type Item = PathEvent;
    const ROUTE: Route = Route::peer("paths/visit").timeout(Duration::from_secs(30));
}

pub(crate) fn start(local: &Arc<Local>) {
    local.cx.router.peer_call(&local.cx, dial);
    local.cx.router.peer_subscribe(local, visit);
}

/// Returns the index of the one of two members that can connect to the other, if the other cannot connect to it.
pub(crate) async fn hidden_end(cx: &Context, nodes: [NodeId; 2]) -> Option<usize> {
    let ask = async |from: usize| {
        cx.peer_call(
            nodes[from],
            &Dial {
                node: nodes[1 - from],
            },
        )
        .await
    };
    match tokio::join!(ask(0), ask(1)) {
        (Ok(true), Ok(false)) => Some(0),
        (Ok(false), Ok(true)) => Some(1),
        _ => None,
    }
}

/// Runs a test in which the member at index `hidden` visits the other.
pub(crate) async fn run(
    cx: &Context,
    nodes: [NodeId; 2],
    hidden: usize,
    options: &RunPathTest,
) -> Result<Stream<PathEvent>, Error> {
    let request = Visit {
        host: nodes[1 - hidden],
        is_first: hidden == 0,
        options: options.clone(),
    };
    cx.peer_subscribe(nodes[hidden], &request).await
}

async fn dial(cx: Context, _: NodeId, request: Dial) -> Result<bool, Error> {
    let request = VerifyAddress {
        node: request.node.to_string(),
        prefer: Vec::new(),
    };
    match cx.call(&request).await {
        Err(Error::Unavailable(_)) => Ok(false),
        result => result.map(|_| true),
    }
}

async fn visit(local: Arc<Local>, _: NodeId, request: Visit) -> Result<Stream<PathEvent>, Error> {
    let (mut options, limits) = (request.options, local.limits());
    plan::validate(&options)?;
    plan::check_duration(&options, &local.cx.host.name(), limits.max_duration)?;
    options.cap_bits_per_second = options
        .cap_bits_per_second
        .into_iter()
        .chain(limits.max_rate)
        .reduce(f64::min);
    let slot = local.reserve().await?;

    let invitation = Invite {
        is_first: request.is_first,
    };
    let url: TicketUrl = local
        .cx
        .peer_call(request.host, &invitation)
        .await?
        .url
        .parse()?;
    let table = local.cx.host.table();
    let address = url
        .address()
        .filter(|address| permit::is_member_at(&table, request.host, address.ip()));
    let address = address
        .ok_or_else(|| permit::refuse(&local, "does not know the other node by that address"))?;
    // It sends in about half of the sub-tests.
    let subtests = plan::full_test(&options);
    let planned = subtests.iter().filter(|(test, _)| !test.is_follow_up());
    local.charge_load(planned.map(|(_, time)| *time / 2).sum())?;
    let (address, control) = visitor::start(&[address], &url, &options).await?;

    let (events, receiver) = mpsc::channel(subtests.len() + 1);
    local.cx.spawn(async move {
        let on_progress = |done, total, step: &str| {
            let step = step.into();
            events.try_send(Ok(PathEvent::Progress { done, total, step })).ok();
        };
        let report = tokio::select! {
            report = Box::pin(visitor::visit(address, control, &options, false, on_progress)) => report,
            () = events.closed() => return,
        };
        drop(slot);
        events.send(report.map(|report| PathEvent::Report(Box::new(report)))).await.ok();
    });
    Ok(Box::pin(ReceiverStream::new(receiver)))
}
