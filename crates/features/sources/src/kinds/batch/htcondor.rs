//! HTCondor, through `condor_status`. Each schedd counts as a queue.

use super::{Commands, Node, Scheduler, State, Totals};
use crate::env::Env;
use crate::error::RunError;
use crate::source::Kind;
use async_trait::async_trait;
use serde_json::Value;
use std::collections::BTreeMap;

pub(crate) const KIND: Kind = super::kind::<HtCondor>("htcondor");

const JOB_COUNTS: [&str; 3] = ["TotalIdleJobs", "TotalRunningJobs", "TotalHeldJobs"];

pub(super) struct HtCondor;

#[async_trait]
impl Scheduler for HtCondor {
    async fn nodes(commands: &Commands<'_>) -> Result<Vec<Node>, RunError> {
        let arguments = ["-json", "-attributes", "Machine,State,Cpus,DrainReason"];
        let slots = commands.run("condor_status", &arguments, parse).await?;

        // A partitionable slot lists only the CPUs that it has not given to dynamic slots.
        let mut nodes = BTreeMap::new();
        for slot in &slots {
            let name = slot["Machine"].as_str().unwrap_or_default();
            let node = nodes.entry(name).or_insert_with(|| Node {
                name: name.into(),
                state: State::Idle,
                cpus: Some(0.0),
                allocated: Some(0.0),
                reason: String::new(),
            });
            let cpus = slot["Cpus"].as_f64().unwrap_or_default();
            node.cpus = node.cpus.map(|sum| sum + cpus);
            match slot["State"].as_str() {
                Some("Claimed" | "Matched" | "Preempting") => {
                    node.allocated = node.allocated.map(|sum| sum + cpus);
                }
                Some("Drained") => node.state = State::Drained,
                Some("Owner") if node.state == State::Idle => node.state = State::Reserved,
                _ => {}
            }
            if let Some(reason) = slot["DrainReason"].as_str() {
                node.reason = reason.into();
            }
        }
        Ok(nodes.into_values().collect())
    }

    async fn report(commands: &Commands<'_>, env: &Env) -> Result<(), RunError> {
        let attributes = format!("Name,{}", JOB_COUNTS.join(","));
        let arguments = ["-schedd", "-json", "-attributes", &attributes];
        let mut jobs = Totals::default();
        for schedd in commands.run("condor_status", &arguments, parse).await? {
            let counts = JOB_COUNTS.map(|name| schedd[name].as_f64().unwrap_or(f64::NAN));
            *jobs.queue(schedd["Name"].as_str().unwrap_or_default()) = counts;
        }
        jobs.report_jobs(env)
    }
}

/// Parses a list of ClassAds. An empty pool prints nothing.
fn parse(text: &str) -> Result<Vec<Value>, RunError> {
    match text.trim() {
        "" => Ok(Vec::new()),
        text => serde_json::from_str(text).map_err(RunError::Json),
    }
}
