//! The problems that the daemon has listed.

use crate::table::{Id, Node};
use crate::text::sanitise;
use peermon_api::problems::{ListProblems, Problem, ProblemList};
use peermon_api::{AlertSeverity, Connection, ConnectionExt};
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(crate) struct Problems {
    /// Most severe first, without suppressed alerts.
    pub(crate) list: Vec<Problem>,
    /// Why problems may be missing.
    pub(crate) warnings: Vec<String>,
    /// The severity of each node's worst problem.
    worst: BTreeMap<Id, AlertSeverity>,
    is_loaded: bool,
}

/// Fetches the problems. A failure becomes a warning.
pub(crate) fn fetch(service: &dyn Connection) -> ProblemList {
    let list = service.call(&ListProblems::default());
    list.unwrap_or_else(|error| ProblemList {
        problems: Vec::new(),
        warnings: vec![format!("cannot list the problems: {error}")],
    })
}

impl Problems {
    pub(crate) fn new(mut answer: ProblemList) -> Problems {
        answer.problems.retain(|problem| !problem.is_suppressed());
        answer.warnings.iter_mut().for_each(sanitise);

        let mut worst = BTreeMap::new();
        for problem in &answer.problems {
            if let Some(id) = &problem.node_id {
                worst.entry(Id::new(id)).or_insert(problem.severity);
            }
        }
        Problems {
            list: answer.problems,
            warnings: answer.warnings,
            worst,
            is_loaded: true,
        }
    }

    /// Returns the severity of a node's worst problem, unless it needs no attention.
    pub(crate) fn trouble(&self, node: &Node) -> Option<AlertSeverity> {
        let worst = self.worst.get(&node.id).copied();
        worst.filter(|severity| *severity > AlertSeverity::Info)
    }

    /// Returns whether a node without a listed problem is known to have none.
    pub(crate) fn is_complete(&self) -> bool {
        self.is_loaded && self.warnings.is_empty()
    }
}
