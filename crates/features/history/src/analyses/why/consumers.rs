//! Ranks the programs and users that used a resource.

use crate::api::{ProgramUsage, Resource, ResourceReport, UserShare};
use crate::seconds;
use peermon_api::ProcessesResponse;
use peermon_model::{Unit, Workload, WorkloadKind};

/// Programs, and users, per resource.
const LISTED_MAX: usize = 3;

/// Returns the unit in which processes use a resource. For a GPU, only memory is recorded.
pub(super) fn unit(resource: Resource) -> Unit {
    match resource {
        Resource::Cpu => Unit::Count,
        Resource::Memory | Resource::Gpu => Unit::Bytes,
        Resource::Disk => Unit::BytesPerSecond,
        Resource::Space | Resource::Network | Resource::Hypervisor => Unit::None,
    }
}

/// Returns the times of the process lists that [`attribute`] needs, as `during` and `before`.
pub(crate) fn list_times(report: &ResourceReport, time: i64) -> [Option<i64>; 2] {
    if report.unit == Unit::None {
        return [None, None];
    }
    let Some(period) = report.saturated else {
        return [Some(time), None];
    };

    let since = seconds(period.since);
    let middle = period.until.map(|until| since.midpoint(seconds(until)));
    // Memory usage grows for a while before it reaches the threshold.
    let lead = match report.resource {
        Resource::Memory => 1800,
        _ => 120,
    };
    [middle.or(Some(time)), Some(since - lead)]
}

/// Fills in the programs and users of a report.
///
/// Growth since `before` counts twice, so that a new program outranks a slightly larger steady one.
pub(crate) fn attribute(
    report: &mut ResourceReport,
    during: &ProcessesResponse,
    before: Option<&ProcessesResponse>,
) {
    let resource = report.resource;
    let earlier = before.map_or_else(Vec::new, |list| programs(resource, list));
    let mut current = programs(resource, during);
    for program in &mut current {
        let same = earlier.iter().find(|other| is_same(program, other));
        program.before = same.map(|other| other.usage);
    }
    let score = |p: &ProgramUsage| p.usage + (p.usage - p.before.unwrap_or(0.0)).max(0.0);
    current.sort_by(|a, b| score(b).total_cmp(&score(a)));
    current.truncate(LISTED_MAX);
    report.processes = current;

    let users = during.users.iter().map(|user| UserShare {
        user: user.user.clone(),
        usage: match resource {
            Resource::Cpu => user.cpus,
            Resource::Memory => user.mem as f64,
            Resource::Disk => user.disk_rate(),
            _ => 0.0,
        },
    });
    report.users = users.filter(|user| user.usage > 0.0).collect();
    report.users.sort_by(|a, b| b.usage.total_cmp(&a.usage));
    report.users.truncate(LISTED_MAX);
}

/// Adds up the processes of each program that used the resource.
fn programs(resource: Resource, list: &ProcessesResponse) -> Vec<ProgramUsage> {
    let processes = list.processes.iter().map(|p| {
        let usage = match resource {
            Resource::Cpu => p.cpus.unwrap_or(0.0),
            Resource::Memory => p.mem as f64,
            Resource::Disk => p.read.unwrap_or(0.0) + p.written.unwrap_or(0.0),
            _ => 0.0,
        };
        (&p.command, &p.user, p.pid, usage)
    });
    let gpus = list.gpus.iter().filter(|_| resource == Resource::Gpu);
    let gpus = gpus.map(|p| (&p.command, &p.user, p.pid, p.mem.unwrap_or(0) as f64));

    let mut programs: Vec<ProgramUsage> = Vec::new();
    for (command, user, pid, usage) in processes.chain(gpus).filter(|entry| entry.3 > 0.0) {
        let new = ProgramUsage {
            command: command.clone(),
            user: user.clone(),
            workload: workload(list, pid),
            pids: vec![pid],
            usage,
            before: None,
        };
        match programs.iter_mut().find(|other| is_same(&new, other)) {
            Some(program) => {
                program.usage += usage;
                program.pids.push(pid);
                program.pids.dedup();
            }
            None => programs.push(new),
        }
    }
    programs
}

/// Returns the workload of a process, unless that would only repeat its user.
fn workload(list: &ProcessesResponse, pid: u32) -> Option<Workload> {
    let process = list.processes.iter().find(|process| process.pid == pid)?;
    process
        .workload
        .clone()
        .filter(|workload| workload.kind != WorkloadKind::User)
}

fn is_same(a: &ProgramUsage, b: &ProgramUsage) -> bool {
    (&a.command, &a.user, &a.workload) == (&b.command, &b.user, &b.workload)
        && (a.command.is_some() || a.pids == b.pids)
}
