//! Makes the command of `peermon run` a job.

use super::Args;
use super::job::Outcome;
use crate::Failure;
use crate::output::Output;
use peermon_api::gpus::AssignedGpu;
use peermon_api::{Api, BestNode, ConnectionExt, Error};
use peermon_collector::RunMarker;
use peermon_expr::nodeset;
use peermon_jobs::api::{FinishRun, StartRun};
use std::time::Instant;

/// A job that has started.
pub(super) struct Accounting {
    marker: RunMarker,
    nodes: String,
    started: Instant,
}

impl Accounting {
    /// Chooses the ID of a job.
    pub(super) fn new_id() -> Result<String, Failure> {
        let [a, b, c, d, ..] = crate::secret::random()?;
        Ok(format!("run-{:08x}", u32::from_be_bytes([a, b, c, d])))
    }

    /// Tells the nodes to expect a job.
    pub(super) fn start(id: String, args: &Args, api: &dyn Api, nodes: &[BestNode]) -> Self {
        let marker = RunMarker {
            id,
            node: String::new(),
            name: RunMarker::program_name(&args.command[0]),
            cpus: args.selection.cpus,
            memory: args.selection.mem.map(|bytes| bytes as u64),
            gpus: Vec::new(),
        };
        let nodes = nodeset::fold(nodes.iter().map(|node| node.name.as_str())).text;
        // Without this, the nodes only find the job later.
        let request = StartRun {
            nodes: nodes.clone(),
        };
        api.call(&request).ok();

        Accounting {
            marker,
            nodes,
            started: Instant::now(),
        }
    }

    pub(super) fn id(&self) -> &str {
        &self.marker.id
    }

    /// Returns the text before the command, by which `node` recognises the job and its GPUs.
    pub(super) fn prefix(&self, node: &str, gpus: &[AssignedGpu]) -> String {
        let marker = RunMarker {
            node: node.into(),
            gpus: gpus.iter().map(|gpu| gpu.visible_as.clone()).collect(),
            ..self.marker.clone()
        };
        marker.prefix()
    }

    /// Records the end, which is the only trace of a job that no node has sampled.
    pub(super) fn finish(
        &self,
        api: &dyn Api,
        outcomes: &[Option<Outcome>],
        output: &mut Output<'_>,
    ) {
        let failed = outcomes.iter().filter(|o| **o != Some(Outcome::Success));
        let recorded = api.call(&FinishRun {
            id: self.id().into(),
            name: self.marker.name.clone(),
            seconds: self.started.elapsed().as_secs_f64(),
            nodes: self.nodes.clone(),
            node_count: outcomes.len() as u32,
            failed: failed.count() as u32,
        });
        // A viewer may run commands, but not store records.
        if let Err(error) = recorded
            && !matches!(error, Error::Forbidden(_) | Error::Unauthorised(_))
        {
            let warning = format!("warning: cannot record the end of {}: {error}", self.id());
            output.hint(&warning).ok();
        }
    }
}
