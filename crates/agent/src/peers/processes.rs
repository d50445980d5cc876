//! Finds processes across the cluster.

use crate::clock;
use crate::shared::Shared;
use futures_util::StreamExt;
use peermon_api::{Call, Caller, Error, FindProcesses, FoundProcesses, ProcessesResponse, Route};
use peermon_collector::{Root, local_user_id, user_processes};
use peermon_model::{MemberState, NodeId, Usage};
use peermon_runtime::{Context, NodeSelector};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout, timeout_at};

/// Processes in one response, divided evenly among the nodes.
const PROCESSES_MAX: usize = 50_000;
/// Concurrent requests of one search.
const REQUESTS_MAX: usize = 64;
/// Time after which a search returns what it has, within the limit of its route.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(25);
/// Concurrent scans of `/proc`. Each occupies a thread.
const SCANS_MAX: usize = 2;
/// Time allowed for a directory service, such as LDAP, to look up a user.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Requests up to `limit` of a node's top processes, or of one user's.
#[derive(Serialize, Deserialize)]
struct ListProcesses {
    user: Option<String>,
    limit: usize,
}

impl Call for ListProcesses {
    type Response = ProcessesResponse;
    const ROUTE: Route = Route::peer("processes").timeout(Duration::from_secs(8));
}

struct Lister {
    shared: Arc<Shared>,
    root: Root,
    scans: Arc<Semaphore>,
}

pub(super) fn register(cx: &Context, shared: &Arc<Shared>) {
    let lister = Arc::new(Lister {
        shared: Arc::clone(shared),
        root: Root::host_at(cx.host.host_root()),
        scans: Arc::new(Semaphore::new(SCANS_MAX)),
    });
    cx.router.peer_call(&lister, Lister::list);
    cx.router.call(cx, search);
}

async fn search(cx: Context, _: Caller, request: FindProcesses) -> Result<FoundProcesses, Error> {
    let selector = request
        .nodes
        .as_deref()
        .map_or(Ok(NodeSelector::all()), str::parse)?;
    let table = cx.host.table();
    let mut pending: BTreeMap<NodeId, String> = selector
        .require(&table)?
        .into_iter()
        .filter(|node| request.nodes.is_some() || node.state != MemberState::Left)
        .map(|node| (node.record.id, node.record.name.to_string()))
        .collect();

    let deadline = Instant::now() + SEARCH_TIMEOUT;
    let (cx, list) = (
        &cx,
        &ListProcesses {
            user: request.user,
            limit: PROCESSES_MAX / pending.len().max(1),
        },
    );
    let peers: Vec<NodeId> = pending.keys().copied().collect();
    let mut responses = futures_util::stream::iter(peers)
        .map(|peer| async move { (peer, cx.peer_call(peer, list).await) })
        .buffer_unordered(REQUESTS_MAX);

    let mut found = FoundProcesses::default();
    let mut absent = selector.names(&table);
    for node in &table.nodes {
        absent.remove(node.record.name.as_str());
    }
    for name in absent {
        found
            .unanswered
            .insert(name, "no such node; see `peermon nodes`".into());
    }
    while let Ok(Some((peer, response))) = timeout_at(deadline, responses.next()).await {
        let name = pending.remove(&peer).unwrap_or_default();
        match response {
            Ok(response) => found.nodes.push(ProcessesResponse { name, ..response }),
            Err(error) => drop(found.unanswered.insert(name, error.to_string())),
        }
    }
    found.nodes.sort_by(|a, b| a.name.cmp(&b.name));

    for name in pending.into_values() {
        found
            .unanswered
            .insert(name, "the search timed out; select fewer nodes".into());
    }
    for zone in &table.zones {
        if zone.partial && !zone.is_local && request.nodes.is_none() {
            let reason = "the zone is summarised here; repeat the search on one of its nodes";
            found
                .unanswered
                .insert(format!("the rest of zone {}", zone.name), reason.into());
        }
    }
    Ok(found)
}

impl Lister {
    async fn list(
        self: Arc<Self>,
        _: NodeId,
        request: ListProcesses,
    ) -> Result<ProcessesResponse, Error> {
        let no_data = || Error::Unavailable("no process data; check the `processes` option".into());
        let latest = self.shared.samples.load_full().ok_or_else(no_data)?;
        let (samples, collected) = &*latest;
        let top = samples.usage.clone().ok_or_else(no_data)?;

        let (usage, age) = match request.user {
            None => (top, (clock::now() - *collected).as_secs_f64()),
            // The collector applies the privacy setting, so reveal users only if it does.
            Some(_) if top.users.is_empty() => {
                return Err(Error::Forbidden(
                    "hidepid or the `processes` option hides user names".into(),
                ));
            }
            Some(user) => (Arc::new(self.scan(user).await?), 0.0),
        };

        let name = self.shared.status.load().name.clone();
        let mut response =
            ProcessesResponse::new(name, Some(&usage), samples.gpu_usage.as_deref(), age);
        response.processes.truncate(request.limit);
        response.gpus.retain(|gpu| {
            response
                .processes
                .iter()
                .any(|process| process.pid == gpu.pid)
        });
        Ok(response)
    }

    async fn scan(&self, user: String) -> Result<Usage, Error> {
        let failed = |cause: String| Error::Unavailable(format!("cannot list processes: {cause}"));
        let (root, runtime) = (self.root.clone(), tokio::runtime::Handle::current());

        // The worker holds the permit, so that cancelled requests cannot accumulate work.
        let permit = Arc::clone(&self.scans).acquire_owned().await;
        let scan = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            let uid = local_user_id(&root, &user)
                .or_else(|| runtime.block_on(directory_user_id(&user)))
                .ok_or_else(|| {
                    Error::NotFound(format!(
                        "unknown user {user:?}; check the name or give a UID"
                    ))
                })?;
            user_processes(&root, uid).map_err(|error| failed(error.to_string()))
        });
        scan.await.map_err(|error| failed(error.to_string()))?
    }
}

/// Looks up a user with `id`, because a lookup inside the daemon could not be cancelled.
async fn directory_user_id(user: &str) -> Option<u32> {
    let mut command = tokio::process::Command::new("id");
    command.args(["-u", "--", user]).kill_on_drop(true);
    let output = timeout(LOOKUP_TIMEOUT, command.output()).await.ok()?.ok()?;
    str::from_utf8(&output.stdout).ok()?.trim().parse().ok()
}
