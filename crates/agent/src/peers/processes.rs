//! Finds processes across the cluster, and shows the arguments of local ones.

use super::fan_out::FanOut;
use crate::process::clock;
use crate::threads::shared::Shared;
use peermon_api::{
    Call, Caller, Error, FindProcesses, FoundProcesses, GetArguments, ProcessArguments,
    ProcessesResponse, Role, Route,
};
use peermon_collector::{Root, local_user_id, process_arguments, user_processes};
use peermon_model::Principal;
use peermon_model::{NodeId, Usage, WorkloadIndex};
use peermon_runtime::Context;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// Processes in one response, divided evenly among the nodes.
const PROCESSES_MAX: usize = 50_000;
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
    const ROUTE: Route = Route::peer("processes")
        .costly()
        .timeout(Duration::from_secs(8));
}

struct Lister {
    shared: Arc<Shared>,
    root: Root,
    scans: Arc<Semaphore>,
    /// Separate from `scans`, which take much longer.
    argument_reads: Arc<Semaphore>,
}

pub(super) fn register(cx: &Context, shared: &Arc<Shared>) {
    let lister = Arc::new(Lister {
        shared: Arc::clone(shared),
        root: Root::host_at(cx.host.host_root()),
        scans: Arc::new(Semaphore::new(SCANS_MAX)),
        argument_reads: Arc::new(Semaphore::new(SCANS_MAX)),
    });
    cx.router.peer_call(&lister, Lister::list);
    cx.router.call(&lister, Lister::arguments);
    cx.router.call(cx, search);
}

async fn search(cx: Context, _: Caller, request: FindProcesses) -> Result<FoundProcesses, Error> {
    let fan_out = FanOut::new(&cx, request.nodes.as_deref())?;
    let list = ListProcesses {
        user: request.user,
        limit: fan_out.share(PROCESSES_MAX),
    };

    let mut nodes = Vec::new();
    let add = |name, response| nodes.push(ProcessesResponse { name, ..response });
    let unanswered = fan_out.call(&list, add).await;
    nodes.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(FoundProcesses { nodes, unanswered })
}

impl Lister {
    async fn list(
        self: Arc<Self>,
        _: NodeId,
        request: ListProcesses,
    ) -> Result<ProcessesResponse, Error> {
        let no_data = || {
            Error::Unavailable(
                "no process data; the `processes` option is off, or its collector is late (see \
                 `peermon status`)"
                    .into(),
            )
        };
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
            Some(user) => {
                let usage = self.scan(user, Arc::clone(&top.workloads)).await?;
                (Arc::new(usage), 0.0)
            }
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

    async fn scan(&self, user: String, workloads: Arc<WorkloadIndex>) -> Result<Usage, Error> {
        let root = self.root.clone();
        run_blocking(&self.scans, move || {
            let uid = user_id(&root, &user)?;
            user_processes(&root, uid, workloads).map_err(|error| cannot_list(&error))
        })
        .await
    }

    /// Only API clients can call this. A peer could claim to ask for any user.
    async fn arguments(
        self: Arc<Self>,
        caller: Caller,
        request: GetArguments,
    ) -> Result<Vec<ProcessArguments>, Error> {
        if request.pid.len() > GetArguments::PIDS_MAX {
            return Err(Error::TooMany(format!(
                "ask for at most {} processes at once",
                GetArguments::PIDS_MAX
            )));
        }
        let user = match caller.principal {
            _ if caller.role == Role::Admin => None,
            Principal::User(name) => Some(name),
            _ => return Ok(Vec::new()),
        };

        let root = self.root.clone();
        run_blocking(&self.argument_reads, move || {
            // The caller was named by the user database of the daemon, not by that of `root`.
            let owner = user.map(|name| user_id(&Root::host(), &name)).transpose()?;
            let found = request.pid.into_iter().filter_map(|pid| {
                let arguments = process_arguments(&root, pid, owner)?;
                Some(ProcessArguments { pid, arguments })
            });
            Ok(found.collect())
        })
        .await
    }
}

async fn run_blocking<T: Send + 'static>(
    permits: &Arc<Semaphore>,
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    // The worker holds the permit, so that cancelled requests cannot accumulate work.
    let permit = Arc::clone(permits).acquire_owned().await;
    let task = peermon_platform::spawn_blocking(move || {
        let _permit = permit;
        work()
    });
    task.await.map_err(|error| cannot_list(&error))?
}

fn cannot_list(cause: &dyn std::error::Error) -> Error {
    Error::Unavailable(format!("cannot list processes: {cause}"))
}

/// Returns the ID of a user. It must run on one of the runtime's blocking threads.
fn user_id(root: &Root, user: &str) -> Result<u32, Error> {
    local_user_id(root, user)
        .or_else(|| peermon_platform::thread::block_on(directory_user_id(user)))
        .ok_or_else(|| {
            Error::NotFound(format!(
                "unknown user {user:?}; check the name or give a UID"
            ))
        })
}

/// Looks up a user with `id`, because a lookup inside the daemon could not be cancelled.
async fn directory_user_id(user: &str) -> Option<u32> {
    let mut command = tokio::process::Command::new("id");
    command.args(["-u", "--", user]).kill_on_drop(true);
    let output = timeout(LOOKUP_TIMEOUT, command.output()).await.ok()?.ok()?;
    str::from_utf8(&output.stdout).ok()?.trim().parse().ok()
}
