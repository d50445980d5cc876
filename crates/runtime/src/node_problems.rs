//! The endpoint that lists problems. It combines the cluster table with other endpoints' answers.

use crate::{Router, Slots, blocking};
use futures_util::StreamExt;
use peermon_api::hardware::{FaultList, ListFaults};
use peermon_api::problems::{self, ListProblems, ProblemList};
use peermon_api::{
    AlertList, Call, Caller, Dispatch, Error, ListAlerts, Local, NodesQuery, State, codec,
};
use std::sync::{Arc, Weak};

/// The nodes that a warning names.
const NAMES_MAX: usize = 5;
/// Worker threads that go through the whole table at once, in all and for one caller.
const WORKERS_MAX: usize = 8;
const WORKERS_PER_CALLER_MAX: usize = 2;

/// Registers [`ListProblems`]. If `router` cannot list alerts or faults, the answer has a warning.
pub fn serve_problems(router: &Arc<Router>, table: Arc<dyn Local>) {
    let sources = Sources {
        router: Arc::downgrade(router),
        table,
        workers: Slots::new(WORKERS_MAX, WORKERS_PER_CALLER_MAX),
    };
    router.call(&sources, Sources::list);
}

#[derive(Clone)]
struct Sources {
    /// Weak, because the router owns its handlers.
    router: Weak<Router>,
    table: Arc<dyn Local>,
    workers: Slots,
}

impl Sources {
    async fn list(self, caller: Caller, request: ListProblems) -> Result<ProblemList, Error> {
        match request.node {
            Some(node) => self.list_node(&caller, &node).await,
            None => self.list_cluster(&caller).await,
        }
    }

    async fn list_cluster(self, caller: &Caller) -> Result<ProblemList, Error> {
        let (list, warnings) = self.alerts(caller, None).await;

        // The table is read last, because the alerts can take seconds to arrive.
        let slot = self.workers.acquire(&caller.principal).await;
        let find = move || -> Result<ProblemList, Error> {
            let _slot = slot;
            let nodes = self.table.nodes(&NodesQuery::default())?;
            let zones = self.table.zones()?;
            let problems = problems::of_cluster(&nodes, &zones, &list.alerts, crate::now());
            Ok(ProblemList { problems, warnings })
        };
        blocking(find).await?
    }

    async fn list_node(self, caller: &Caller, node: &str) -> Result<ProblemList, Error> {
        let view = self.table.node(node)?;
        let faults = async {
            let nodes = Some(view.name.clone());
            match view.state {
                State::Alive => self.call(caller, &ListFaults { nodes }).await,
                _ => Ok(FaultList::default()),
            }
        };
        let ((list, mut warnings), faults) =
            tokio::join!(self.alerts(caller, Some(&view.name)), faults);

        let (faults, errors) = match faults {
            Ok(list) => (list.faults, Vec::from_iter(list.unanswered.into_values())),
            Err(error) => (Vec::new(), vec![error.to_string()]),
        };
        let describe = |error| format!("hardware faults may be missing: {error}");
        warnings.extend(errors.into_iter().map(describe));

        let view = self.table.node(&view.id)?;
        let problems = problems::of_node(&view, &list.alerts, &faults, crate::now());
        Ok(ProblemList { problems, warnings })
    }

    /// Returns the alerts, and why some of `node` or of the cluster may be missing.
    async fn alerts(&self, caller: &Caller, node: Option<&str>) -> (AlertList, Vec<String>) {
        let list = match self.call(caller, &ListAlerts::default()).await {
            Ok(list) => list,
            Err(error) => {
                let warning = format!("alerts are missing: {error}");
                return (AlertList::default(), vec![warning]);
            }
        };

        let silent = list.unreachable.iter().map(String::as_str);
        let silent = Vec::from_iter(silent.filter(|name| node.is_none_or(|node| node == *name)));
        let reason = match silent.len() {
            0 if list.is_starting => Some("the daemon has only just started".to_string()),
            0 => None,
            1..=NAMES_MAX => Some(format!("no answer from {}", silent.join(", "))),
            count => Some(format!("no answer from {count} nodes")),
        };
        let warning = reason.map(|reason| format!("alerts may be missing: {reason}"));
        (list, Vec::from_iter(warning))
    }

    async fn call<R: Call>(&self, caller: &Caller, request: &R) -> Result<R::Response, Error> {
        let stopping = || Error::Unavailable("the daemon is stopping".into());
        let request = codec::encode_request(request)?;
        let router = self.router.upgrade().ok_or_else(stopping)?;
        let reply = router.dispatch(caller.clone(), R::ROUTE.method, R::ROUTE.path, request);
        let mut items = reply.await?;
        let response = items.next().await.ok_or_else(stopping)??;
        blocking(move || codec::decode_response::<R>(&response)).await?
    }
}
