//! Says what a job's owner should change.

use crate::outcome::JobEnding;
use crate::report::{JobNode, JobReport};
use crate::summary::JobState;
use crate::text::format_cpus;
use peermon_model::units;

/// A shorter job is mostly its start-up, in seconds.
const SECONDS_MIN: f64 = 3.0;
/// A job that uses less than this share of its CPUs could do with fewer.
const CPU_LOW: f64 = 0.7;
/// A job that uses less than this share of its memory could do with less.
const MEMORY_LOW: f64 = 0.5;
/// Unused memory below this many bytes is not worth a change.
const MEMORY_UNUSED_MIN: f64 = (256 << 20) as f64;
/// A job that uses more than this multiple of its request takes it from others.
const EXCESS: f64 = 1.25;
/// Two nodes have this imbalance if one does 60% of the other's work.
const IMBALANCE_HIGH: f64 = 0.2;
/// Nodes whose jobs all use fewer CPUs than this are idle, however much they differ.
const IDLE_CPUS: f64 = 0.1;
/// A GPU that is busy for less than this share of the time is not in use.
const GPU_IDLE: f64 = 0.05;
/// A GPU that is busy for less than this share of the time mostly waits for its job.
const GPU_LOW: f64 = 0.6;
/// A busy GPU on which less than this share of the multiprocessors has work is barely used.
const SM_LOW: f64 = 0.15;

type Rule = fn(&JobReport) -> Option<String>;

/// Each returns a sentence if it applies. The most urgent comes first.
const RULES: [Rule; 10] = [
    lost,
    time_limit,
    oom_kills,
    gpu_share,
    idle_gpus,
    slow_gpus,
    underused_gpus,
    cpus,
    imbalance,
    memory,
];

pub(crate) fn advise(job: &JobReport) -> String {
    if job.state == JobState::Waiting {
        return "`peermon job list --state waiting` shows the other waiting jobs.".into();
    }
    if job.state == JobState::Unknown {
        return "The job may still wait or run, so do not start it again. Its state returns when \
                its node answers, or is removed."
            .into();
    }
    if let Some(launch) = job.launch.as_ref().filter(|_| job.nodes.is_empty()) {
        let was_placed = !launch.nodes.is_empty() || launch.has_ending(JobEnding::Exited);
        if !was_placed || launch.has_ending(JobEnding::NotStarted) {
            return "The job did not start.".into();
        }
        if job.state == JobState::Lost {
            return "The job may have done some or all of its work.".into();
        }
    }
    if job.nodes.is_empty() && job.state == JobState::Running {
        return "The job has not been sampled yet.".into();
    }
    if job.nodes.is_empty() && job.usage.oom_kills > Some(0.0) {
        return "The job ran out of memory; ask for more.".into();
    }
    if job.nodes.is_empty() && job.usage.read.is_some() {
        return "The job ended too soon for advice.".into();
    }
    if job.nodes.is_empty() {
        return "The job was never sampled, so its usage is unknown; it ended too soon, or its \
                nodes hide their processes."
            .into();
    }
    let sentences: Vec<_> = RULES.iter().filter_map(|rule| rule(job)).collect();
    if !sentences.is_empty() {
        return sentences.join(" ");
    }

    let usage = &job.usage;
    let sentence = if job.seconds() < SECONDS_MIN {
        "The job was sampled too briefly for advice."
    } else if usage.cpu_limit.is_none() && usage.memory_limit.is_none() && job.gpu_busy().is_none()
    {
        "The job requested no CPUs or memory, so there is nothing to compare its usage with."
    } else {
        "The job's request fits its usage."
    };
    sentence.into()
}

fn lost(job: &JobReport) -> Option<String> {
    let nodes = names(job, |node| node.state == JobState::Lost)?;
    Some(format!(
        "The job was still running when {nodes} stopped reporting it, so its totals are too low."
    ))
}

fn time_limit(job: &JobReport) -> Option<String> {
    let advice = "The job reached its time limit; unless it hung, ask for more time.";
    let launch = job.launch.as_ref()?;
    launch
        .has_ending(JobEnding::TimedOut)
        .then(|| advice.into())
}

fn gpu_share(job: &JobReport) -> Option<String> {
    let share = job.gpu_share()?;
    let peak = job.gpu_memory_peak()?;
    let is_oversized = peak < share * MEMORY_LOW && share - peak >= MEMORY_UNUSED_MIN;
    let advice = if peak > share {
        "ask for more, or the other jobs on the GPU can run out of memory"
    } else if is_oversized && job.state == JobState::Finished && job.seconds() >= SECONDS_MIN {
        "ask for less"
    } else {
        return None;
    };
    Some(format!(
        "The job used {} of GPU memory with a share of {}; {advice}.",
        units::bytes(peak),
        units::bytes(share)
    ))
}

fn underused_gpus(job: &JobReport) -> Option<String> {
    let busy = job.gpu_busy().filter(|busy| *busy >= GPU_LOW)?;
    let active = job.gpu_mean(|gpu| gpu.sm_active)?;
    let is_advised = active < SM_LOW && job.seconds() >= SECONDS_MIN && job.gpu_share().is_none();
    let subject = match job.gpu_usage.len() {
        1 => "its GPU",
        _ => "its GPUs",
    };
    is_advised.then(|| {
        format!(
            "The job kept {subject} busy {} of the time, but used only {} of the multiprocessors; try larger \
             batches, or share a GPU with `--gpu-share`.",
            units::percent(busy),
            units::percent(active)
        )
    })
}

fn oom_kills(job: &JobReport) -> Option<String> {
    let nodes = names(job, |node| node.usage.oom_kills > Some(0.0))?;
    let killed = match job.usage.oom_kills? {
        1.0 => "1 process was".into(),
        count => format!("{count:.0} processes were"),
    };
    Some(format!(
        "The job ran out of memory on {nodes}, and {killed} killed; ask for more."
    ))
}

fn idle_gpus(job: &JobReport) -> Option<String> {
    let mut idle = job
        .gpu_usage
        .iter()
        // On a shared GPU, a job that works can get less of the time.
        .filter(|gpu| {
            gpu.busy
                .is_some_and(|b| b < GPU_IDLE && (b == 0.0 || !gpu.shared))
        });
    let first = idle.next().filter(|_| job.seconds() >= SECONDS_MIN)?;
    let count = idle.count() + 1;
    Some(match job.gpu_usage.len() {
        1 => "The job did not use its GPU; check that the program finds it.".into(),
        all if all == count => {
            format!("The job used none of its {all} GPUs; check that the program finds them.")
        }
        all => format!(
            "The job left {count} of {all} GPUs idle, such as GPU {} of {}; ask for fewer.",
            first.index, first.node
        ),
    })
}

fn slow_gpus(job: &JobReport) -> Option<String> {
    let working = Vec::from_iter(job.gpu_usage.iter().filter(|g| g.busy >= Some(GPU_IDLE)));
    let busy = working.iter().filter_map(|gpu| gpu.busy).sum::<f64>() / working.len() as f64;
    let is_alone = job.gpu_share().is_none();
    if working.is_empty() || busy >= GPU_LOW || job.seconds() < SECONDS_MIN || !is_alone {
        return None;
    }
    let subject = if working.len() == 1 {
        "GPU was"
    } else {
        "GPUs were"
    };
    let mut advice = format!(
        "The job's {subject} busy {} of the time; check whether it waits for data or for its CPUs.",
        units::percent(busy)
    );

    let sizes = working.iter().map(|g| g.memory_peak.zip(g.memory_total));
    let fullest = sizes
        .flatten()
        .max_by(|a, b| (a.0 / a.1).total_cmp(&(b.0 / b.1)));
    if let Some((peak, total)) = fullest.filter(|(peak, total)| *peak < total * MEMORY_LOW) {
        advice += &format!(
            " It used at most {} of {} of GPU memory; try larger batches, or share a GPU.",
            units::bytes(peak),
            units::bytes(total)
        );
    }
    Some(advice)
}

fn cpus(job: &JobReport) -> Option<String> {
    let used = job.usage.cpus.filter(|_| job.seconds() >= SECONDS_MIN)?;
    let limit = job.usage.cpu_limit?;
    let peak = job.timeline.cpus.iter().flatten().copied();
    let peak = peak.fold(used, f64::max);
    let unit = if limit == 1.0 { "CPU" } else { "CPUs" };
    let fact = format!(
        "The job used {} of {} {unit}",
        format_cpus(used),
        format_cpus(limit)
    );

    if used > limit * EXCESS {
        Some(format!("{fact}; ask for more, or start fewer threads."))
    } else if used >= limit * CPU_LOW {
        None
    } else if limit <= job.nodes.len() as f64 {
        // It cannot ask for fewer, and a job with a GPU is meant to wait for that.
        let advice = format!("{fact}; check what it waits for.");
        job.gpu_usage.is_empty().then_some(advice)
    } else if peak >= limit * CPU_LOW {
        Some(format!(
            "{fact}, and {} at its peak; ask for fewer, or run its serial phases as a separate job.",
            format_cpus(peak)
        ))
    } else {
        Some(format!("{fact}; ask for fewer."))
    }
}

fn imbalance(job: &JobReport) -> Option<String> {
    if job.imbalance? < IMBALANCE_HIGH || job.seconds() < SECONDS_MIN {
        return None;
    }
    let is_relative = job.usage.cpu_limit.is_some();
    let by_load = |a: &&JobNode, b: &&JobNode| a.load(is_relative).total_cmp(&b.load(is_relative));
    let busiest = job.nodes.iter().max_by(by_load)?;
    let idlest = job.nodes.iter().min_by(by_load)?;
    let describe = |node: &JobNode| {
        let used = format_cpus(node.usage.cpus.unwrap_or(0.0));
        match node.usage.cpu_limit {
            Some(limit) => format!("{used} of {} on {}", format_cpus(limit), node.node),
            None => format!("{used} on {}", node.node),
        }
    };
    (busiest.usage.cpus? >= IDLE_CPUS).then(|| {
        format!(
            "Its CPU usage is uneven, {} and {}; spread the work, or use fewer nodes.",
            describe(busiest),
            describe(idlest)
        )
    })
}

fn memory(job: &JobReport) -> Option<String> {
    if job.usage.oom_kills > Some(0.0) || job.seconds() < SECONDS_MIN {
        return None;
    }
    // A request applies to each node, so it must fit the fullest.
    let nodes = job.nodes.iter().map(|node| node.usage);
    let (peak, limit) = nodes
        .filter_map(|usage| usage.memory_peak.zip(usage.memory_limit))
        .max_by(|a, b| (a.0 / a.1).total_cmp(&(b.0 / b.1)))?;
    let advice = if peak > limit * EXCESS {
        "ask for more"
    } else if matches!(
        job.state,
        JobState::Lost | JobState::Failed | JobState::Cancelled
    ) {
        // Its peak may not have come yet.
        return None;
    } else if peak < limit * MEMORY_LOW && limit - peak >= MEMORY_UNUSED_MIN {
        "ask for less"
    } else {
        return None;
    };
    let place = if job.nodes.len() > 1 { " per node" } else { "" };
    Some(format!(
        "It used at most {} of {} of memory{place}; {advice}.",
        units::bytes(peak),
        units::bytes(limit)
    ))
}

/// Names the first node that `is_affected` and counts the others, or returns `None` if there is none.
fn names(job: &JobReport, is_affected: impl Fn(&JobNode) -> bool) -> Option<String> {
    let mut nodes = job.nodes.iter().filter(|node| is_affected(node));
    let first = &nodes.next()?.node;
    Some(match nodes.count() {
        0 => first.clone(),
        1 => format!("{first} and 1 other node"),
        others => format!("{first} and {others} other nodes"),
    })
}
