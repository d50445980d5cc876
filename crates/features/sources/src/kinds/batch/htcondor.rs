//! HTCondor, through `condor_status`. Each schedd counts as a queue.

use super::{Commands, Node, Scheduler, State, Totals};
use crate::error::RunError;
use crate::polling::env::Env;
use crate::polling::source::Kind;
use async_trait::async_trait;
use serde_json::Value;
use std::collections::BTreeMap;

pub(crate) const KIND: Kind = super::kind::<HtCondor>("htcondor");

const SLOT_ATTRIBUTES: &str =
    "Machine,State,Cpus,TotalSlotCpus,SlotType,BackfillSlot,DrainReason,Absent,Offline";
const JOB_COUNTS: [&str; 3] = ["TotalIdleJobs", "TotalRunningJobs", "TotalHeldJobs"];

pub(super) struct HtCondor;

#[async_trait]
impl Scheduler for HtCondor {
    async fn nodes(commands: &Commands<'_>) -> Result<Vec<Node>, RunError> {
        // The collector leaves out absent slots unless the constraint mentions them.
        let constraint = "Absent =?= true || Absent =!= true";
        let arguments = [
            "-json",
            "-attributes",
            SLOT_ATTRIBUTES,
            "-constraint",
            constraint,
        ];
        let slots = commands.run("condor_status", &arguments, parse).await?;

        let mut machines = BTreeMap::<_, Vec<_>>::new();
        for slot in &slots {
            let name = slot["Machine"].as_str().unwrap_or_default();
            machines.entry(name).or_default().push(slot);
        }
        let machines = machines.into_iter();
        Ok(machines.map(|(name, slots)| machine(name, slots)).collect())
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

/// Combines the slots of one machine.
fn machine(name: &str, mut slots: Vec<&Value>) -> Node {
    // The slots of finished jobs stay in the collector as absent, beside those of a running machine.
    let is_present = |slot: &&Value| slot["Absent"] != true && slot["Offline"] != true;
    let is_up = slots.iter().any(is_present);
    slots.retain(|slot| is_present(slot) == is_up);

    let number = |slot: &Value, name: &str| slot[name].as_f64();
    let has_state = |state: &str| slots.iter().any(|slot| slot["State"] == state);
    let sum = |counts: &dyn Fn(&Value) -> Option<f64>| {
        let all = slots.iter().filter_map(|slot| counts(slot));
        all.fold(0.0, |sum, cpus| sum + cpus)
    };
    // A dynamic slot is part of a partitionable one, and a backfill slot lends the CPUs of others.
    let cpus = sum(&|slot| match slot["SlotType"].as_str() {
        _ if slot["BackfillSlot"] == true => None,
        Some("Dynamic") => None,
        Some("Partitionable") => number(slot, "TotalSlotCpus"),
        _ => number(slot, "Cpus"),
    });
    let claimed = sum(&|slot| match slot["State"].as_str() {
        Some("Claimed" | "Matched" | "Preempting") if is_up => number(slot, "Cpus"),
        _ => None,
    });

    let drain_reason = slots.iter().find_map(|slot| slot["DrainReason"].as_str());
    let (state, reason) = match () {
        () if !is_up && slots.iter().any(|slot| slot["Offline"] == true) => {
            (State::Down, "offline")
        }
        () if !is_up => (State::Down, "absent"),
        () if has_state("Drained") || drain_reason.is_some() => {
            (State::Drained, drain_reason.unwrap_or_default())
        }
        () if has_state("Owner") => (State::Reserved, ""),
        () => (State::Idle, ""),
    };
    Node {
        name: name.into(),
        state,
        cpus: Some(cpus),
        allocated: Some(claimed.min(cpus)),
        reason: reason.into(),
    }
}

/// Parses a list of ClassAds. An empty pool prints nothing.
fn parse(text: &str) -> Result<Vec<Value>, RunError> {
    match text.trim() {
        "" => Ok(Vec::new()),
        text => serde_json::from_str(text).map_err(RunError::Json),
    }
}
