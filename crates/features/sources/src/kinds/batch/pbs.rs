//! PBS Professional, OpenPBS and Torque, through `pbsnodes` and `qstat`.

use super::{Commands, JobState, Node, Scheduler, State, Totals, report_queue};
use crate::error::RunError;
use crate::polling::env::Env;
use crate::polling::source::Kind;
use async_trait::async_trait;
use serde_json::Value;
use std::collections::BTreeMap;

pub(crate) const KIND: Kind = super::kind::<Pbs>("pbs");

/// The states of a node, with the one that takes precedence first.
const STATES: &[(State, &[&str])] = &[
    (State::Drained, &["offline", "maintenance"]),
    (State::Down, &["down", "stale", "unresolvable"]),
    (
        State::Allocated,
        &["job-exclusive", "job-busy", "job-sharing"],
    ),
    (
        State::Reserved,
        &["resv-exclusive", "reserve", "busy", "provisioning"],
    ),
    (State::Idle, &["free", "time-shared"]),
];

/// A node, queue or job. Nested attributes have names such as `resources_available.ncpus`.
struct Object {
    name: String,
    attributes: BTreeMap<String, String>,
}

impl Object {
    fn text(&self, name: &str) -> &str {
        self.attributes.get(name).map_or("", String::as_str)
    }

    fn number(&self, name: &str) -> Option<f64> {
        self.text(name).parse().ok()
    }
}

pub(super) struct Pbs;

#[async_trait]
impl Scheduler for Pbs {
    async fn nodes(commands: &Commands<'_>) -> Result<Vec<Node>, RunError> {
        let objects = list(commands, "pbsnodes", &["-a"]).await?;
        Ok(objects.iter().map(node).collect())
    }

    async fn report(commands: &Commands<'_>, env: &Env) -> Result<(), RunError> {
        // These counts include the jobs that this user may not list.
        let mut jobs = Totals::default();
        let mut cpus = Totals::default();
        for queue in list(commands, "qstat", &["-Q", "-f"]).await? {
            let is_set = |name| queue.text(name) == "True";
            report_queue(env, &queue.name, is_set("enabled") && is_set("started"))?;
            cpus.queue(&queue.name);
            let counts = queue.text("state_count").split_whitespace();
            for (state, count) in counts.filter_map(|pair| pair.split_once(':')) {
                // Begun counts job arrays, whose running parts are counted too.
                if let (Some(state), Ok(count)) = (job_state(state), count.parse()) {
                    jobs.add(&queue.name, state, count);
                }
            }
        }
        jobs.report_jobs(env)?;

        let objects = list(commands, "qstat", &["-f"]).await?;
        for job in &objects {
            if let Some(state) = job_state(job.text("job_state")) {
                // Torque describes the request only as nodes and their properties.
                let Some(count) = job.number("Resource_List.ncpus") else {
                    return Ok(());
                };
                cpus.add(job.text("queue"), state, count);
            }
        }
        cpus.report_cpus(env)
    }
}

/// Prefers JSON. Torque does not offer it, and one job's variables can make it invalid.
async fn list(
    commands: &Commands<'_>,
    program: &str,
    arguments: &[&str],
) -> Result<Vec<Object>, RunError> {
    let json = [arguments, &["-F", "json"]].concat();
    match commands.run(program, &json, parse_json).await {
        Ok(objects) => Ok(objects),
        Err(_) => commands.run(program, arguments, parse_text).await,
    }
}

fn parse_json(text: &str) -> Result<Vec<Object>, RunError> {
    let root: BTreeMap<String, Value> = serde_json::from_str(text)?;
    let string = |value: &Value| value.as_str().map_or_else(|| value.to_string(), Into::into);
    let objects = root.values().filter_map(Value::as_object).flatten();
    let objects = objects.map(|(name, object)| {
        let mut attributes = BTreeMap::new();
        for (key, value) in object.as_object().into_iter().flatten() {
            match value.get("ncpus") {
                Some(cpus) => attributes.insert(format!("{key}.ncpus"), string(cpus)),
                None => attributes.insert(key.clone(), string(value)),
            };
        }
        Object {
            name: name.clone(),
            attributes,
        }
    });
    Ok(objects.collect())
}

/// Parses blocks of a heading and indented `name = value` lines, which continue after a tab.
fn parse_text(text: &str) -> Result<Vec<Object>, RunError> {
    let mut objects: Vec<Object> = Vec::new();
    for line in text.replace("\n\t", "").lines() {
        if line.starts_with(' ') {
            if let (Some(object), Some((name, value))) =
                (objects.last_mut(), line.split_once(" = "))
            {
                let name = name.trim().into();
                object
                    .attributes
                    .entry(name)
                    .or_insert_with(|| value.trim().into());
            }
        } else if let Some(name) = line.split_whitespace().next_back() {
            objects.push(Object {
                name: name.into(),
                attributes: BTreeMap::new(),
            });
        }
    }

    let has_headings = !objects.is_empty();
    objects.retain(|object| !object.attributes.is_empty());
    if has_headings && objects.is_empty() {
        return Err(RunError::Input(format!("unexpected output \"{text:.80}\"")));
    }
    Ok(objects)
}

fn node(object: &Object) -> Node {
    let words = object.text("state").to_ascii_lowercase();
    let has = |state: &&str| words.split(',').any(|word| word.trim() == *state);
    let state = STATES.iter().find(|(_, states)| states.iter().any(has));
    let (cpus, allocated) = match object.number("np") {
        Some(cpus) => (Some(cpus), torque_slots(object.text("jobs"))),
        None => (
            object.number("resources_available.ncpus"),
            object.number("resources_assigned.ncpus").unwrap_or(0.0),
        ),
    };
    Node {
        name: object.name.clone(),
        state: state.map_or(State::Unknown, |(state, _)| *state),
        cpus,
        allocated: Some(allocated),
        reason: [object.text("comment"), object.text("note")].concat(),
    }
}

/// Counts the slots in a list such as `0/11.server, 1-3,5/12.server`.
fn torque_slots(jobs: &str) -> f64 {
    let count = |item: &str| {
        let slots = item.split('/').next()?.trim();
        let (first, last) = slots.split_once('-').unwrap_or((slots, slots));
        let (first, last): (u32, u32) = (first.parse().ok()?, last.parse().ok()?);
        Some(f64::from(last.checked_sub(first)?) + 1.0)
    };
    jobs.split(',').filter_map(count).fold(0.0, |a, b| a + b)
}

/// Interprets a state's name or its initial.
fn job_state(state: &str) -> Option<JobState> {
    match state.chars().next()? {
        'Q' | 'W' | 'T' => Some(JobState::Pending),
        'R' | 'E' => Some(JobState::Running),
        'H' | 'S' | 'U' => Some(JobState::Held),
        _ => None,
    }
}
