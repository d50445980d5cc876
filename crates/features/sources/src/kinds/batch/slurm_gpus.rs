//! The GPUs that Slurm has allocated. `sinfo` counts them and may list their indices. `scontrol`
//! has their indices and jobs.

use super::{Allocations, Commands};
use crate::error::RunError;
use peermon_api::gpus::GpuAllocation;
use peermon_expr::nodeset;
use std::collections::{BTreeMap, BTreeSet};

/// Indices from this one on are ignored, which bounds the size of a range.
const INDEX_LIMIT: u32 = 64;
/// The states of the jobs that have an allocation.
const ACTIVE_STATES: [&str; 5] = [
    "RUNNING",
    "SUSPENDED",
    "COMPLETING",
    "CONFIGURING",
    "STOPPED",
];

/// What `sinfo` says about the allocated GPUs of a node.
struct Used {
    count: usize,
    /// Empty unless the GPUs have a type or a topology.
    gpus: Vec<GpuAllocation>,
}

pub(super) async fn read(commands: &Commands<'_>) -> Result<Allocations, RunError> {
    let format = "--Format=NodeList:256,GresUsed:1024";
    let arguments = ["--all", "--Node", "--noheader", format];
    let used = commands.run("sinfo", &arguments, parse_nodes).await?;
    if used.is_empty() {
        return Ok(Allocations::new());
    }

    let arguments = ["--all", "--details", "--oneliner", "show", "job"];
    let owned = commands.run("scontrol", &arguments, parse_jobs).await;
    let owned = owned.unwrap_or_else(|error| {
        let warning = format!("cannot name the jobs that hold GPUs: {error}");
        commands.env.warn(warning);
        Allocations::new()
    });
    Ok(combine(used, &owned))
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

/// Parses lines such as `JobId=7 UserId=ada(1000) JobState=RUNNING Nodes=n[1-2] GRES=gpu:1(IDX:0)`.
///
/// Users choose some of the fields, such as the job's name. So this applies only to nodes on which
/// `sinfo` counts allocated GPUs.
fn parse_jobs(text: &str) -> Result<Allocations, RunError> {
    let mut allocations = Allocations::new();
    for line in text.lines().filter(|line| line.contains("(IDX:")) {
        let fields = || line.split(' ').filter_map(|word| word.split_once('='));
        let field = |name| Some(fields().find(|(key, _)| *key == name)?.1);
        if !field("JobState").is_some_and(|state| ACTIVE_STATES.contains(&state)) {
            continue;
        }
        let user = field("UserId").and_then(|user| user.split('(').next());
        let job = GpuAllocation {
            index: 0,
            job: field("JobId").map(|id| format!("{id:.32}")),
            user: user.map(|user| format!("{user:.32}")),
        };

        let mut nodes = "";
        for (key, value) in fields() {
            match key {
                "Nodes" => nodes = value,
                "GRES" => {
                    for node in nodeset::unfold_with(nodes, |_| None).unwrap_or_default() {
                        let held = allocations.entry(node).or_default();
                        held.extend(gpus(value, &job));
                    }
                }
                // The allocation is followed by free text, such as the command.
                "Command" => break,
                _ => {}
            }
        }
    }
    Ok(allocations)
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

    #[test]
    fn allocated_gpus_get_their_jobs() {
        let nodes = "n1   gpu:a100:3(IDX:0-1,3),shard:1(IDX:2)  \nn2   nic:0,gpu:1\n\
            n3   gpu:a100:0(IDX:N/A)\nn4   (null)\nn5 gpu:(null):1(IDX:2)\nn6 gpu:1\n";
        let jobs = "JobId=6 UserId=old(7) JobState=COMPLETED Nodes=n1 GRES=gpu:1(IDX:3)\n\
            JobId=7 UserId=ada(1000) JobState=RUNNING JOB_GRES=gpu:3  Nodes=n1 CPU_IDs=0 \
            GRES=gpu:a100:1(IDX:0)  Nodes=n[1-3] GRES=gpu:1(IDX:1) Command=x Nodes=n1 \
            GRES=gpu:1(IDX:3)\n";
        let mut allocations = combine(parse_nodes(nodes).unwrap(), &parse_jobs(jobs).unwrap());
        assert_eq!(allocations.remove("n6").unwrap().len(), 64);

        let mut found = Vec::new();
        for (node, gpus) in allocations {
            for GpuAllocation { index, job, user } in gpus {
                let owner = job.zip(user).map(|(job, user)| format!(" {job} {user}"));
                found.push(format!("{node}:{index}{}", owner.unwrap_or_default()));
            }
        }
        let expected = ["n1:0 7 ada", "n1:1 7 ada", "n1:3", "n2:1 7 ada", "n5:2"];
        assert_eq!(found, expected);
    }
}
