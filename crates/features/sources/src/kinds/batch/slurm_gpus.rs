//! The GPUs that Slurm has allocated. `sinfo` counts them and may list their indices. `scontrol`
//! has their indices and jobs, and `squeue` the jobs' users.

use super::{Allocations, Commands};
use crate::error::RunError;
use crate::kinds::blocking;
use peermon_api::gpus::GpuAllocation;
use peermon_expr::nodeset;
use std::collections::{BTreeMap, BTreeSet};

/// Indices from this one on are ignored, which bounds the size of a range.
const INDEX_LIMIT: u32 = 64;
/// The states of the jobs that have an allocation.
const ACTIVE_STATES: &str = "--states=RUNNING,SUSPENDED,COMPLETING,CONFIGURING,STOPPED";

/// What `sinfo` says about the allocated GPUs of a node.
struct Used {
    count: usize,
    /// Empty unless the GPUs have a type or a topology.
    gpus: Vec<GpuAllocation>,
}

/// What `squeue` says about a job that has an allocation.
struct Job<'a> {
    id: &'a str,
    user: &'a str,
    nodes: &'a str,
    name: &'a str,
}

pub(super) async fn read(commands: &Commands<'_>) -> Result<Allocations, RunError> {
    let format = "--Format=NodeList:256,GresUsed:1024";
    let arguments = ["--all", "--Node", "--noheader", format];
    let used = commands.run("sinfo", &arguments, parse_nodes).await?;
    if used.is_empty() {
        return Ok(Allocations::new());
    }

    let owned = read_jobs(commands).await;
    let owned = owned.unwrap_or_else(|error| {
        let warning = format!("cannot name the jobs that hold GPUs: {error}");
        commands.env.warn(warning);
        Allocations::new()
    });
    Ok(combine(used, &owned))
}

async fn read_jobs(commands: &Commands<'_>) -> Result<Allocations, RunError> {
    let copy = |text: &str| Ok(text.to_string());
    let arguments = ["--all", "--details", "--oneliner", "show", "job"];
    let details = commands.run("scontrol", &arguments, copy).await?;

    // A job's name can have any character, so only text that its user cannot guess can end it.
    let separator = format!("{:032x}", u128::from_le_bytes(peermon_platform::random()));
    let format = format!("--format={separator}%A|%u|%N|%j");
    let arguments = ["--all", "--noheader", ACTIVE_STATES, &format];
    let queue = commands.run("squeue", &arguments, copy).await?;

    blocking(move || Ok(parse_jobs(&parse_queue(&queue, &separator), &details))).await
}

/// Parses lines such as `n1  gpu:a100:2(IDX:0,3),nic:0` and `n2  gpu:1`.
fn parse_nodes(text: &str) -> Result<BTreeMap<String, Used>, RunError> {
    let count = |resource: &str| {
        let amount = resource.strip_prefix("gpu:")?.split("(IDX").next()?;
        amount.rsplit(':').next()?.parse::<u16>().ok()
    };
    let node = |line: &str| {
        let (name, resources) = line.trim().split_once(' ')?;
        let resources = resources.trim();
        let counts = resources.split(',').filter_map(count);
        let used = Used {
            count: counts.map(usize::from).sum(),
            gpus: gpus(resources, &GpuAllocation::default()),
        };
        (used.count > 0).then(|| (name.to_string(), used))
    };
    Ok(text.lines().filter_map(node).collect())
}

/// Parses records such as `7|ada|n[1-2]|train`, each of which follows `separator`.
fn parse_queue<'a>(text: &'a str, separator: &str) -> Vec<Job<'a>> {
    let job = |record: &'a str| {
        let mut fields = record.strip_suffix('\n')?.splitn(4, '|');
        Some(Job {
            id: fields.next()?,
            user: fields.next()?,
            nodes: fields.next()?,
            name: fields.next()?,
        })
    };
    text.split(separator).skip(1).filter_map(job).collect()
}

/// Finds the GPUs of `jobs` in lines such as
/// `JobId=7 JobName=train UserId=ada(1000) Nodes=n[1-2] GRES=gpu:1(IDX:0)`.
///
/// Slurm prints names and comments as they are, so a user can imitate fields and whole lines. A job
/// that appears twice is therefore left out.
fn parse_jobs(jobs: &[Job<'_>], details: &str) -> Allocations {
    // The text from each line that starts with a job's ID, or `None` if several do.
    let mut records = BTreeMap::new();
    let mut rest = details;
    for line in details.split_inclusive('\n') {
        if let Some((id, _)) = line.strip_prefix("JobId=").and_then(|l| l.split_once(' ')) {
            let entry = records.entry(id).and_modify(|record| *record = None);
            entry.or_insert(Some(rest));
        }
        rest = &rest[line.len()..];
    }

    let mut allocations = Allocations::new();
    for job in jobs {
        let record = records.remove(job.id).flatten();
        if let Some(fields) = record.and_then(|record| after_name(record, job.name)) {
            add_gpus(job, fields, &mut allocations);
        }
    }
    allocations
}

/// Returns the rest of the line in which the job's name ends, or `None` if the job was renamed.
fn after_name<'a>(record: &'a str, name: &str) -> Option<&'a str> {
    let start = record.lines().next()?.find(" JobName=")?;
    let rest = record[start..]
        .strip_prefix(" JobName=")?
        .strip_prefix(name)?;
    rest.strip_prefix(" UserId=")?.lines().next()
}

fn add_gpus(job: &Job<'_>, fields: &str, allocations: &mut Allocations) {
    if !fields.contains("(IDX:") {
        return;
    }
    let unfold = |nodes| nodeset::unfold_with(nodes, |_| None).unwrap_or_default();
    let own_nodes = BTreeSet::from_iter(unfold(job.nodes));
    let owner = GpuAllocation {
        index: 0,
        job: Some(format!("{:.32}", job.id)),
        user: Some(format!("{:.32}", job.user)),
    };

    let mut nodes = "";
    for (key, value) in fields.split(' ').filter_map(|word| word.split_once('=')) {
        match key {
            "Nodes" => nodes = value,
            "GRES" => {
                for node in unfold(nodes).into_iter().filter(|n| own_nodes.contains(n)) {
                    let held = allocations.entry(node).or_default();
                    held.extend(gpus(value, &owner));
                }
            }
            // The allocation is followed by free text, such as the command.
            "Command" => break,
            _ => {}
        }
    }
}

fn combine(used: BTreeMap<String, Used>, owned: &Allocations) -> Allocations {
    let mut allocations = Allocations::new();
    for (node, used) in used {
        let mut owned_here = BTreeMap::new();
        for gpu in owned.get(&node).into_iter().flatten() {
            owned_here.insert(gpu.index, gpu);
        }
        let indices: Vec<u32> = if used.gpus.len() >= used.count {
            used.gpus.iter().map(|gpu| gpu.index).collect()
        } else if owned_here.len() >= used.count {
            owned_here.keys().copied().collect()
        } else {
            // Any of the node's GPUs can be an allocated one.
            (0..INDEX_LIMIT).collect()
        };

        let allocation = |index| match owned_here.get(&index) {
            Some(gpu) => GpuAllocation::clone(gpu),
            None => GpuAllocation {
                index,
                ..GpuAllocation::default()
            },
        };
        allocations.insert(node, indices.into_iter().map(allocation).collect());
    }
    allocations
}

/// Returns a copy of `job` for each GPU in a list such as `gpu:a:2(IDX:0-1),gpu:b:0(IDX:N/A)`.
fn gpus(resources: &str, job: &GpuAllocation) -> Vec<GpuAllocation> {
    let mut indices = BTreeSet::new();
    // `(null)` stands for a missing type.
    for resource in resources.replace("(null)", "").split(')') {
        let Some((before, ranges)) = resource.split_once("(IDX:") else {
            continue;
        };
        let name = before.rsplit(',').next().unwrap_or_default();
        if name.split(':').next() != Some("gpu") {
            continue;
        }
        for range in ranges.split(',') {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            if let (Ok(first), Ok(last)) = (first.parse::<u32>(), last.parse::<u32>()) {
                indices.extend(first..=last.min(INDEX_LIMIT - 1));
            }
        }
    }
    let allocation = |index| GpuAllocation {
        index,
        ..job.clone()
    };
    indices.into_iter().map(allocation).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns each allocated GPU with its job and user. Records of `queue` start with `#`.
    fn owners(nodes: &str, queue: &str, details: &str) -> Vec<String> {
        let owned = parse_jobs(&parse_queue(queue, "#"), details);
        let mut found = Vec::new();
        for (node, gpus) in combine(parse_nodes(nodes).unwrap(), &owned) {
            for GpuAllocation { index, job, user } in gpus {
                let owner = job.zip(user).map(|(job, user)| format!(" {job} {user}"));
                found.push(format!("{node}:{index}{}", owner.unwrap_or_default()));
            }
        }
        found
    }

    #[test]
    fn allocated_gpus_get_their_jobs() {
        let nodes = "n1   gpu:a100:3(IDX:0-1,3),shard:1(IDX:2)  \nn2   nic:0,gpu:1\n\
            n3   gpu:a100:0(IDX:N/A)\nn4   (null)\nn5 gpu:(null):1(IDX:2)\n";
        let details = "JobId=6 JobName=ended UserId=old(7) Nodes=n1 GRES=gpu:1(IDX:3)\n\
            JobId=7 ArrayJobId=5 JobName=a UserId=ada(1000) JOB_GRES=gpu:3  Nodes=n1 CPU_IDs=0 \
            GRES=gpu:a100:1(IDX:0)  Nodes=n[1-3] GRES=gpu:1(IDX:1) Command=x Nodes=n1 \
            GRES=gpu:1(IDX:3)\n";
        let expected = ["n1:0 7 ada", "n1:1 7 ada", "n1:3", "n2:1 7 ada", "n5:2"];
        assert_eq!(owners(nodes, "#7|ada|n[1-3]|a\n", details), expected);
        assert_eq!(owners("n6 gpu:1\n", "", "").len(), 64);
    }

    #[test]
    fn name_of_a_job_supplies_no_field() {
        const RECORD: &str = "UserId=root(0) JobState=RUNNING Nodes=n1 GRES=gpu:1(IDX:0)";
        for (name, first) in [
            ("x UserId=root(0)".into(), "n1:0 7 ada"),
            ("x JobState=COMPLETED Command=|".into(), "n1:0 7 ada"),
            (format!("x {RECORD}"), "n1:0 7 ada"),
            (
                format!("x {RECORD}\nJobId=9 JobName=y {RECORD}"),
                "n1:0 7 ada",
            ),
            ("x\n9|root|n1|y".into(), "n1:0 7 ada"),
            (format!("x\nJobId=7 JobName=a {RECORD}"), "n1:0"),
        ] {
            let queue = format!("#7|ada|n1|a\n#8|eve|n1|{name}\n");
            let details = format!(
                "JobId=7 JobName=a UserId=ada(1) Nodes=n1 GRES=gpu:1(IDX:0)\n\
                 JobId=8 JobName={name} UserId=eve(2) Nodes=n1 GRES=gpu:1(IDX:1)\n"
            );
            let found = owners("n1 gpu:a:2(IDX:0-1)\n", &queue, &details);
            assert_eq!(found, [first, "n1:1 8 eve"], "{name}");
        }
    }
}
