//! Describes a job's report in words, for the command line and for messages.

use crate::amount::add;
use crate::outcome::JobEnding;
use crate::report::JobReport;
use crate::summary::JobState;
use peermon_model::units::{bytes, percent, seconds};

const JOULES_PER_KWH: f64 = 3.6e6;

impl JobReport {
    /// Returns a sentence such as `Job 7 (train) of ada finished after 2 h.`
    pub fn title(&self) -> String {
        let mut title = format!("Job {}", self.id);
        if !self.name.is_empty() {
            title += &format!(" ({})", self.name);
        }
        if !self.user.is_empty() {
            title += &format!(" of {}", self.user);
        }
        let duration = seconds(self.seconds());
        let launch = self.launch.as_ref();
        let is_timed_out = launch.is_some_and(|launch| launch.has_ending(JobEnding::TimedOut));
        match self.state {
            JobState::Waiting => format!("{title} has been waiting for {duration}."),
            JobState::Cancelled => format!("{title} was cancelled after {duration}."),
            JobState::Running => format!("{title} has been running for {duration}."),
            JobState::Finished => format!("{title} finished after {duration}."),
            JobState::Failed if is_timed_out => {
                format!("{title} was ended at its time limit after {duration}.")
            }
            JobState::Failed => format!("{title} failed after {duration}."),
            JobState::Unknown => format!("{title} is in an unknown state."),
            JobState::Lost if self.launch.is_some() => format!("{title} is lost."),
            JobState::Lost => format!("{title} was last seen after {duration}."),
        }
    }

    /// Returns a label and a text for each resource that was measured.
    pub fn usage_entries(&self) -> Vec<(&'static str, String)> {
        let usage = &self.usage;
        let cpus = usage.cpus.map(|used| {
            let amount = against(used, usage.cpu_limit, format_cpus);
            let time = seconds(usage.cpu_seconds.unwrap_or(0.0));
            format!("{amount} on average; {time} of CPU time")
        });
        let at_peak = |peak, limit| format!("{} at the peak", against(peak, limit, bytes));
        let disk = usage.read.zip(usage.written);
        let disk =
            disk.map(|(read, written)| format!("{} read, {} written", bytes(read), bytes(written)));
        let count = |count: f64| format!("{count:.0}");
        let gpus = usage.gpus.map(|gpus| match self.gpu_busy() {
            Some(busy) => format!("{}, {} busy on average", count(gpus), percent(busy)),
            None => count(gpus),
        });
        let gpu_memory = self.gpu_memory_peak();
        let energy = self.gpu_usage.iter().map(|gpu| gpu.energy).fold(None, add);

        let entries = [
            ("CPUs", cpus),
            (
                "Memory",
                usage
                    .memory_peak
                    .map(|peak| at_peak(peak, usage.memory_limit)),
            ),
            ("GPUs", gpus),
            ("GPU use", self.describe_activity()),
            (
                "GPU memory",
                gpu_memory.map(|peak| at_peak(peak, self.gpu_share())),
            ),
            (
                "GPU energy",
                energy.map(|joules| format_kwh(joules) + " kWh"),
            ),
            ("Disk", disk),
            ("OOM kills", usage.oom_kills.map(count)),
            ("Imbalance", self.imbalance.map(percent)),
        ];
        let known = |(label, text): (_, Option<_>)| Some((label, text?));
        entries.into_iter().filter_map(known).collect()
    }

    fn describe_activity(&self) -> Option<String> {
        let means = [
            ("multiprocessors", self.gpu_mean(|gpu| gpu.sm_active)),
            ("tensor cores", self.gpu_mean(|gpu| gpu.tensor_active)),
            ("bandwidth", self.gpu_mean(|gpu| gpu.memory_active)),
        ];
        let known = means.into_iter();
        let known = known.filter_map(|(name, mean)| Some(format!("{name} {}", percent(mean?))));
        known.reduce(|list, next| format!("{list}, {next}"))
    }
}

/// Formats a number of CPUs: `0.04`, `1`, `2.5` or `31`.
pub fn format_cpus(cpus: f64) -> String {
    let scale = match cpus {
        ..0.1 => 100.0,
        ..10.0 => 10.0,
        _ => 1.0,
    };
    ((cpus * scale).round() / scale).to_string()
}

/// Formats an energy in joules as kilowatt-hours, without the unit: `0.004` or `12.50`.
pub fn format_kwh(joules: f64) -> String {
    match joules / JOULES_PER_KWH {
        small @ ..0.1 => format!("{small:.3}"),
        large => format!("{large:.2}"),
    }
}

/// Formats usage against its request: `1 of 32 (3.1 %)`.
fn against(used: f64, limit: Option<f64>, format: fn(f64) -> String) -> String {
    match limit.filter(|limit| *limit > 0.0) {
        Some(limit) => format!(
            "{} of {} ({})",
            format(used),
            format(limit),
            percent(used / limit)
        ),
        None => format(used),
    }
}
