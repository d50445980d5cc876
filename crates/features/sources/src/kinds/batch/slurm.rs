//! Slurm, through `sinfo` and `squeue`.

use super::{Commands, JobState, Node, Scheduler, State, Totals, report_queue};
use crate::error::RunError;
use crate::polling::env::Env;
use crate::polling::source::Kind;
use async_trait::async_trait;
use serde_json::Value;

pub(crate) const KIND: Kind = super::kind::<Slurm>("slurm");

/// Slurm's states and flags, with the one that takes precedence first.
const STATES: &[(State, &[&str])] = &[
    (State::Down, &["down", "error", "not_responding", "inval"]),
    (State::Drained, &["drain", "fail", "maint", "reboot"]),
    (State::Allocated, &["alloc", "completing"]),
    (State::Mixed, &["mix"]),
    (State::Reserved, &["reserved"]),
    (State::Idle, &["idle", "planned"]),
];

pub(super) struct Slurm;

#[async_trait]
impl Scheduler for Slurm {
    async fn nodes(commands: &Commands<'_>) -> Result<Vec<Node>, RunError> {
        let text = ["--all", "--Node", "--noheader", "--format=%N,%T,%C,%E"];
        match commands
            .run("sinfo", &["--all", "--Node", "--json"], parse_json)
            .await
        {
            Ok(nodes) => Ok(nodes),
            // JSON needs Slurm 21.08 and an optional plugin.
            Err(_) => commands.run("sinfo", &text, parse_text).await,
        }
    }

    async fn report(commands: &Commands<'_>, env: &Env) -> Result<(), RunError> {
        let arguments = ["--all", "--noheader", "--format=%R,%a"];
        let queues = commands.run("sinfo", &arguments, |t| Ok(t.to_string()));
        let queues = queues.await?;
        let arguments = ["--all", "--array", "--noheader", "--format=%T,%C,%P|%r"];
        let (mut jobs, mut cpus) = commands.run("squeue", &arguments, parse_jobs).await?;

        for (queue, state) in queues.lines().filter_map(|line| line.split_once(',')) {
            report_queue(env, queue, state.trim() == "up")?;
            jobs.queue(queue);
            cpus.queue(queue);
        }
        jobs.report_jobs(env)?;
        cpus.report_cpus(env)
    }
}

/// Accepts a list of nodes, as before Slurm 23.02, or a list of groups of similar nodes.
fn parse_json(text: &str) -> Result<Vec<Node>, RunError> {
    let root: Value = serde_json::from_str(text)?;
    // Slurm exits with status 0 and an empty list if it cannot reach the controller.
    if let Some(error) = root["errors"].get(0) {
        return Err(RunError::Input(error.to_string()));
    }
    let string = |value: &Value| value.as_str().unwrap_or_default().to_string();

    if let Some(nodes) = root["nodes"].as_array() {
        let nodes = nodes.iter().map(|node| Node {
            name: string(&node["name"]),
            state: state(words(&node["state"]).chain(words(&node["state_flags"]))),
            cpus: node["cpus"].as_f64(),
            allocated: node["alloc_cpus"].as_f64(),
            reason: string(&node["reason"]),
        });
        return Ok(nodes.collect());
    }

    let groups = root["sinfo"]
        .as_array()
        .ok_or_else(|| RunError::Input("no list of nodes".into()))?;
    let nodes = groups.iter().flat_map(|group| {
        let count = words(&group["nodes"]["nodes"]).count() as f64;
        let per_node = move |key| group["cpus"][key].as_f64().map(|cpus| cpus / count);
        let state = state(words(&group["node"]["state"]));
        words(&group["nodes"]["nodes"]).map(move |name| Node {
            name: name.into(),
            state,
            cpus: per_node("total"),
            allocated: per_node("allocated"),
            reason: string(&group["reason"]["description"])
                .chars()
                .take(80)
                .collect(),
        })
    });
    Ok(nodes.collect())
}

/// Parses lines such as `n1,drained*,0/0/8/8,bad disk`.
fn parse_text(text: &str) -> Result<Vec<Node>, RunError> {
    let node = |line: &str| {
        let [name, word, cpus, reason] = line.splitn(4, ',').collect::<Vec<_>>()[..] else {
            return Err(RunError::Input(format!("unexpected line \"{line:.80}\"")));
        };
        let flag = word.ends_with('*').then_some("not_responding");
        let mut cpus = cpus.split('/').map(|count| count.parse().ok());
        Ok(Node {
            name: name.into(),
            state: state(flag.into_iter().chain([word])),
            allocated: cpus.next().flatten(),
            cpus: cpus.next_back().flatten(),
            reason: if reason == "none" { "" } else { reason }.into(),
        })
    };
    text.lines().map(node).collect()
}

/// Parses lines such as `PENDING,8,short,long|Resources`. A job counts towards its first partition.
fn parse_jobs(text: &str) -> Result<(Totals, Totals), RunError> {
    let mut jobs = Totals::default();
    let mut cpus = Totals::default();
    for line in text.lines() {
        let (job, reason) = line.split_once('|').unwrap_or((line, ""));
        let [state, count, queue, ..] = job.split(',').collect::<Vec<_>>()[..] else {
            return Err(RunError::Input(format!("unexpected line \"{line:.80}\"")));
        };
        let state = match state {
            "PENDING" | "REQUEUED" if is_hold(reason) => JobState::Held,
            "PENDING" | "REQUEUED" => JobState::Pending,
            "RUNNING" | "COMPLETING" | "CONFIGURING" => JobState::Running,
            "SUSPENDED" | "STOPPED" | "REQUEUE_HOLD" | "RESV_DEL_HOLD" | "SPECIAL_EXIT" => {
                JobState::Held
            }
            _ => continue,
        };
        jobs.add(queue, state, 1.0);
        cpus.add(queue, state, count.parse().unwrap_or_default());
    }
    Ok((jobs, cpus))
}

/// Recognises reasons such as `JobHeldUser`, `JobHoldMaxRequeue` and `launch failed requeued held`.
fn is_hold(reason: &str) -> bool {
    reason.starts_with("JobHeld")
        || reason.starts_with("JobHold")
        || reason.split([' ', '_']).any(|word| word == "held")
}

/// Returns a string, or the strings in a list.
fn words(value: &Value) -> impl Iterator<Item = &str> {
    let values = value
        .as_array()
        .map_or(std::slice::from_ref(value), |list| list);
    values.iter().filter_map(Value::as_str)
}

fn state<'a>(words: impl Iterator<Item = &'a str>) -> State {
    let words: Vec<_> = words.map(str::to_ascii_lowercase).collect();
    let has = |start: &&str| words.iter().any(|word| word.starts_with(start));
    let found = STATES.iter().find(|(_, starts)| starts.iter().any(has));
    found.map_or(State::Unknown, |(state, _)| *state)
}
