//! Checks that the possible senders can reach their receivers.

use crate::api::{CheckAlertReceivers, CheckOutcome, ReceiverCheck, ReceiverKind};
use crate::configuration::{senders, settings};
use crate::reporting::delivery;
use futures_util::{StreamExt, stream};
use peermon_alert::SendOutcome;
use peermon_api::{Call, Caller, Error, Route};
use peermon_model::NodeId;
use peermon_runtime::{Context, ReceiverReach, is_live};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// The attempts in the whole cluster at one time. Mail servers refuse many more connections.
const ATTEMPTS_MAX: usize = 16;
/// What has not been tried after this time is reported as unchecked, before the request times out.
const TIME_MAX: Duration = Duration::from_secs(100);

pub(crate) fn register(cx: &Context) {
    cx.router.call(cx, check);
    cx.router.peer_call(cx, reach);
    cx.serve_receiver_probe(|cx| Box::pin(async move { probe_remote_receivers(&cx).await }));
}

async fn probe_remote_receivers(cx: &Context) -> ReceiverReach {
    let mut receivers = settings::receivers(cx);
    receivers.retain(|name, receiver| {
        let hosts = receiver.hosts();
        // A probe of the others succeeds without a connection.
        !matches!(
            receiver.kind,
            ReceiverKind::Command | ReceiverKind::Heartbeat
        ) && !receiver.record_only
            && settings::usable_receiver(cx, name).is_ok()
            && receiver.home.is_none()
            && !hosts.is_empty()
            && !hosts.iter().any(|host| peermon_outbound::is_loopback(host))
    });
    if receivers.is_empty() {
        return ReceiverReach::Inconclusive;
    }
    let mut reach = ReceiverReach::Unanswered;
    for name in receivers.into_keys() {
        match Box::pin(delivery::probe(cx, &name)).await {
            SendOutcome::Accepted => return ReceiverReach::Answered,
            SendOutcome::Unreachable => {}
            _ => reach = ReceiverReach::Inconclusive,
        }
    }
    reach
}

async fn check(
    cx: Context,
    _: Caller,
    request: CheckAlertReceivers,
) -> Result<Vec<ReceiverCheck>, Error> {
    let mut receivers = settings::receivers(&cx);
    if let Some(wanted) = &request.name {
        settings::receiver_time(&cx, wanted)?;
        receivers.retain(|name, _| name == wanted);
    }

    let table = cx.host.table();
    let deadline = Instant::now() + TIME_MAX;
    let mut results = BTreeMap::<_, Vec<String>>::new();
    let mut attempts = Vec::new();
    for (name, receiver) in &receivers {
        let written = settings::receiver_time(&cx, name)?;
        let mut nodes = senders::eligible(&cx, name, receiver, &table);
        nodes.retain(|node| is_live(node) || !node.hidden);
        if nodes.is_empty() {
            let detail = "check its --nodes, and `peermon config list --secrets`";
            results.insert(
                (name.clone(), (CheckOutcome::Failed, detail.into())),
                Vec::new(),
            );
        }
        attempts.extend(nodes.iter().map(|node| {
            (
                node.record.id,
                Reach {
                    name: name.clone(),
                    written,
                },
            )
        }));
    }

    let (cx, table) = (&cx, &table);
    let attempts = stream::iter(attempts).map(|(id, request)| async move {
        let node = table.node(&id).expect("it is from this table");
        let result = if node.is_off() {
            (CheckOutcome::Off, "off".into())
        } else if is_live(node) {
            ask(cx, id, &request, deadline).await
        } else {
            (CheckOutcome::Unchecked, "not running".into())
        };
        ((request.name, result), node.record.name.to_string())
    });
    let mut attempts = attempts.buffer_unordered(ATTEMPTS_MAX);
    while let Some((key, node)) = attempts.next().await {
        results.entry(key).or_default().push(node);
    }

    let checks = results
        .into_iter()
        .map(|((receiver, (outcome, detail)), mut nodes)| {
            nodes.sort();
            ReceiverCheck {
                receiver,
                nodes,
                outcome,
                detail,
            }
        });
    Ok(checks.collect())
}

async fn ask(
    cx: &Context,
    node: NodeId,
    request: &Reach,
    deadline: Instant,
) -> (CheckOutcome, String) {
    if Instant::now() < deadline
        && let Ok(answer) = timeout_at(deadline, cx.peer_call(node, request)).await
    {
        return match answer {
            Ok(None) => (CheckOutcome::Reached, String::new()),
            Ok(Some(cause)) => (CheckOutcome::Failed, cause),
            Err(error) => (CheckOutcome::Unchecked, error.to_string()),
        };
    }
    (
        CheckOutcome::Unchecked,
        "the check ran out of time; limit the senders with --nodes".into(),
    )
}

/// Asks a node why it cannot reach a receiver. The address comes from its own signed settings.
#[derive(Serialize, Deserialize)]
struct Reach {
    name: String,
    /// See [`settings::receiver_time`].
    written: i64,
}

impl Call for Reach {
    type Response = Option<String>;
    const ROUTE: Route = Route::peer("alerts/peer/reach").timeout(Duration::from_secs(25));
}

async fn reach(cx: Context, _: NodeId, request: Reach) -> Result<Option<String>, Error> {
    settings::wait_for_receiver(&cx, &request.name, request.written).await?;
    let result = Box::pin(delivery::reach(&cx, &request.name)).await;
    Ok(result.err().map(|error| error.to_string()))
}
