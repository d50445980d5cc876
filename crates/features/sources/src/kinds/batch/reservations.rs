//! Tells placement which nodes a scheduler has allocated or drained.
//!
//! The polling node sends each affected node a lease. That node advertises the reason in its own
//! record, so placement sees it everywhere.

use super::Allocations;
use crate::polling::env::Env;
use futures_util::{StreamExt, stream};
use peermon_api::gpus::GpuAllocation;
use peermon_api::{Call, Route};
use peermon_model::{Extension, MemberState, NodeEntry, NodeId};
use peermon_runtime::Context;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio_util::task::AbortOnDropHandle;

/// The length of a lease and the time between renewals, in polls.
pub(crate) const LEASE_POLLS: u32 = 10;
const RENEWAL_POLLS: u64 = 3;
/// Concurrent requests, which bounds the connections that one poll opens at once.
const REQUESTS_MAX: usize = 64;

/// Sets or ends a source's lease on the receiving node.
#[derive(Serialize, Deserialize)]
pub(crate) struct Reserve {
    pub(crate) source: String,
    pub(crate) text: Option<String>,
    /// The GPUs that the scheduler has allocated.
    #[serde(default)]
    pub(crate) gpus: Vec<GpuAllocation>,
    pub(crate) lease: Duration,
}

impl Call for Reserve {
    type Response = ();
    const ROUTE: Route = Route::peer("sources/reserve");
}

/// The polling node's side. It compares with the cluster table, so it can take over from another.
#[derive(Default)]
pub(crate) struct Notifier {
    polls: u64,
    gpus: Allocations,
    /// The allocations at the previous notification.
    sent_gpus: Allocations,
    sending: Option<AbortOnDropHandle<()>>,
}

/// The reasons to avoid nodes, by the scheduler's names for them.
pub(crate) type Objections<'a> = BTreeMap<&'a str, Option<String>>;

impl Notifier {
    /// Sets the allocated GPUs, which the next notification sends.
    pub(super) fn set_gpus(&mut self, gpus: Allocations) {
        self.gpus = gpus;
    }

    /// Sends new, changed, ended and ageing leases in the background.
    pub(crate) fn notify(&mut self, env: &Env, objections: &Objections<'_>) {
        let Some(cx) = env.context() else { return };
        let source = &env.spec().name;
        let table = cx.host.table();
        let is_renewal = self.polls.is_multiple_of(RENEWAL_POLLS);
        self.polls += 1;
        let sent_gpus = std::mem::replace(&mut self.sent_gpus, self.gpus.clone());

        let prefix = format!("{source}: ");
        let request = |node: &NodeEntry| {
            let name = node.record.name.as_str();
            let text = find(objections, name).map(|reason| format!("{prefix}{reason}"));
            let current = node.record.extensions.get(&Extension::SCHEDULER);
            let current = current.filter(|text| text.starts_with(prefix.as_bytes()));
            let differs = current.map(Vec::as_slice) != text.as_deref().map(str::as_bytes);
            let gpus = lookup(&self.gpus, name);
            let differs = differs || gpus != lookup(&sent_gpus, name);
            (differs || (is_renewal && (text.is_some() || gpus.is_some()))).then(|| {
                let request = Reserve {
                    source: source.clone(),
                    text,
                    gpus: gpus.cloned().unwrap_or_default(),
                    lease: env.spec().interval * LEASE_POLLS,
                };
                (node.record.id, name.to_string(), request)
            })
        };
        let alive = table.nodes.iter().filter(|n| n.state == MemberState::Alive);
        let requests: Vec<_> = alive.filter_map(request).collect();
        let task = cx.spawn(send(cx.clone(), env.clone(), requests));
        self.sending = Some(AbortOnDropHandle::new(task));
    }
}

async fn send(cx: Context, env: Env, requests: Vec<(NodeId, String, Reserve)>) {
    let cx = &cx;
    let env = &env;
    let requests = stream::iter(requests);
    let all = requests.for_each_concurrent(REQUESTS_MAX, |(id, name, request)| async move {
        if let Err(error) = cx.peer_call(id, &request).await {
            env.warn(format!("cannot update the placement of {name}: {error}"));
        }
    });
    all.await;
}

fn find<'a>(objections: &'a Objections<'_>, name: &str) -> Option<&'a str> {
    lookup(objections, name)?.as_deref()
}

/// Looks up a node by name. One of the two names may omit the domain.
fn lookup<'a, K: std::borrow::Borrow<str> + Ord, V>(
    by_name: &'a BTreeMap<K, V>,
    name: &str,
) -> Option<&'a V> {
    by_name.get(name).or_else(|| match name.split_once('.') {
        Some((short, _)) => by_name.get(short),
        None => {
            let prefix = format!("{name}.");
            let mut all = by_name.iter();
            let qualified = all.find(|(other, _)| K::borrow(other).starts_with(&prefix));
            qualified.map(|(_, value)| value)
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn either_name_may_omit_the_domain() {
        let objections = ["a", "b.x.org", "c1"].map(|name| (name, Some(name.into())));
        let objections = Objections::from(objections);
        let found = ["a.x.org", "b", "b.y.org", "c"].map(|name| find(&objections, name));
        assert_eq!(found, [Some("a"), Some("b.x.org"), None, None]);
    }
}
