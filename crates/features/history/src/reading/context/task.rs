//! The state of a query that each node needs to carry out an assignment.

use super::evaluator::Evaluator;
use super::probes::Probes;
use super::scope::Scope;
use crate::reading::types::assignment::Work;
use crate::reading::types::budget::QueryBudget;
use crate::reading::types::downtime::Absences;
use crate::reading::types::outcome::Combination;
use peermon_api::Error;
use peermon_api::history::HistorySource;
use peermon_model::Principal;
use peermon_storage::TieredSeries;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio::time::Instant;

/// The work of one query, with its caller and options.
#[derive(Clone)]
pub(crate) struct Task {
    pub(crate) evaluator: Evaluator,
    pub(crate) caller: Principal,
    pub(crate) work: Arc<Work>,
    pub(crate) source: HistorySource,
    /// Whether the request has a `nodes` parameter. If so, a member's built-in series are shown even if a scraped
    /// target on the same machine supplies them too. Copied from [`Scope::has_nodes`].
    pub(crate) has_nodes: bool,
    /// If set, a peer that is slow to answer a request is pinged, so that an unreachable peer delays the query only
    /// briefly.
    pub(crate) probes: Option<Probes>,
    /// The absences of the members that the query needs and that are not running. This is empty except on the asking
    /// node, which evaluates those members itself from copies of their logs.
    pub(crate) absences: Arc<Absences>,
    /// The channel through which [`Task::emit`] passes samples on to whoever requested them. Only [`Work::Samples`]
    /// and [`Work::Inputs`] use it.
    pub(crate) output: Option<mpsc::Sender<Vec<TieredSeries>>>,
}

impl Task {
    pub(crate) fn new(scope: &Scope, work: Work) -> Task {
        Task {
            evaluator: scope.evaluator.clone(),
            caller: scope.owner.clone(),
            work: Arc::new(work),
            source: scope.source,
            has_nodes: scope.has_nodes,
            probes: scope.probes.clone(),
            absences: Arc::default(),
            output: None,
        }
    }

    /// Sends samples of some series to the `output` channel, waiting while the channel is full.
    pub(crate) async fn emit(&self, data: Vec<TieredSeries>) -> Result<(), Error> {
        if data.is_empty() {
            return Ok(());
        }
        let output = self.output.as_ref();
        let output = output.ok_or_else(|| invalid("it has samples that were not asked for"))?;
        let ended = |_| Error::Unavailable("the query has ended".into());
        output.send(data).await.map_err(ended)
    }

    pub(crate) fn combination(&self, deadline: Instant) -> Combination {
        Combination::new(self.work.parts(), self.budget(deadline))
    }

    pub(crate) fn budget(&self, deadline: Instant) -> QueryBudget {
        QueryBudget::new(&self.evaluator.cx, &self.caller, deadline)
    }
}

/// Returns the error for a peer's answer that breaks the protocol.
pub(crate) fn invalid(problem: &str) -> Error {
    Error::Unavailable(format!("invalid answer: {problem}"))
}
