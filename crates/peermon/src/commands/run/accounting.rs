//! Makes the command of `peermon run` a job.

use super::Args;
use super::session::Outcome;
use crate::Failure;
use crate::output::Output;
use peermon_api::gpus::AssignedGpu;
use peermon_api::{BestNode, Connection, ConnectionExt, Error};
use peermon_collector::RunMarker;
use peermon_expr::nodeset;
use peermon_jobs::api::{FinishRun, StartRun};
use std::time::{Duration, Instant};

/// A job that has started.
pub(super) struct Accounting {
    marker: RunMarker,
    /// The record of its end, without the duration and the failures.
    record: FinishRun,
    started: Instant,
}

impl Accounting {
    /// Chooses the ID of a job.
    pub(super) fn new_id() -> Result<String, Failure> {
        let [a, b, c, d, ..] = crate::secret::random()?;
        Ok(format!("run-{:08x}", u32::from_be_bytes([a, b, c, d])))
    }

    /// Tells the nodes to expect a job.
    pub(super) fn start(id: String, args: &Args, api: &dyn Connection, nodes: &[BestNode]) -> Self {
        let marker = RunMarker {
            id,
            node: String::new(),
            name: RunMarker::program_name(&args.command[0]),
            cpus: args.selection.cpus,
            memory: args.selection.mem.map(|bytes| bytes as u64),
            gpus: Vec::new(),
        };
        let record = FinishRun {
            id: marker.id.clone(),
            name: marker.name.clone(),
            node_count: nodes.len() as u32,
            ..FinishRun::default()
        };
        let mut job = Accounting {
            marker,
            record,
            started: Instant::now(),
        };
        job.set_nodes(api, nodes);
        job
    }

    /// Records the job's nodes, and tells them. Without that, they only find the job later.
    pub(super) fn set_nodes(&mut self, api: &dyn Connection, nodes: &[BestNode]) {
        let nodes = nodeset::fold(nodes.iter().map(|node| node.name.as_str())).text;
        self.record.nodes.clone_from(&nodes);
        api.call(&StartRun { nodes }).ok();
    }

    pub(super) fn id(&self) -> &str {
        &self.marker.id
    }

    pub(super) fn record(&self) -> &FinishRun {
        &self.record
    }

    /// Returns the marker by which `node` recognises the job and its GPUs.
    pub(super) fn marker(&self, node: &str, gpus: &[AssignedGpu]) -> RunMarker {
        RunMarker {
            node: node.into(),
            gpus: gpus.iter().map(|gpu| gpu.visible_as.clone()).collect(),
            ..self.marker.clone()
        }
    }

    /// Records the end, which is the only trace of a job that no node has sampled.
    pub(super) fn finish(
        &self,
        api: &dyn Connection,
        outcomes: &[Option<Outcome>],
        output: &mut Output<'_>,
    ) {
        let failed = outcomes.iter().filter(|o| **o != Some(Outcome::Success));
        let recorded = api.call(&FinishRun {
            seconds: self.started.elapsed().as_secs_f64(),
            failed: failed.count() as u32,
            ..self.record.clone()
        });
        // A viewer may run commands, but not store records.
        if let Err(error) = recorded
            && !matches!(error, Error::Forbidden(_) | Error::Unauthorised(_))
        {
            let warning = format!("warning: cannot record the end of {}: {error}", self.id());
            output.hint(&warning).ok();
        }
    }

    /// Records the end of a job whose `peermon run` was killed after `duration`.
    pub(super) fn record_killed(api: &dyn Connection, record: &FinishRun, duration: Duration) {
        let record = FinishRun {
            seconds: duration.as_secs_f64(),
            failed: record.node_count,
            ..record.clone()
        };
        api.call(&record).ok();
    }
}
