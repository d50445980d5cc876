//! The measurements that show a slow node, and the conditions under which they are comparable.
//!
//! Usage alone says nothing, because nodes run different programs. A clock is comparable under the
//! same high load, and the work of a job at the same time.

use crate::period::{Period, STEPS};
use crate::question::Question;
use crate::statistics::{Condition, Measurement, Track};
use peermon_model::Unit;

/// A partly loaded processor lowers its clock to save power, in ways that depend on the program.
const LOAD_MIN: f32 = 0.7;
/// The ranks of a job run the same program, and often only on one thread of each core.
const JOB_LOAD_MIN: f32 = 0.4;
/// Loads are equal if they fall into the same of this many classes.
const LOAD_CLASSES: f32 = 20.0;

/// The value in each step, or NaN. Single precision halves the memory for 16,000 GPUs.
pub(crate) type Values = [f32; STEPS];

/// Something that is measured.
pub(crate) struct Signal {
    pub(crate) name: &'static str,
    pub(crate) part: Part,
    pub(crate) basis: Basis,
    /// The base unit. `None` takes that of the series.
    pub(crate) unit: Option<Unit>,
    /// Smaller usual values are noise.
    pub(crate) usual_min: f64,
    /// PromQL for the value, for the load or allocation, and for the power draw.
    pub(crate) value: String,
    pub(crate) class: Option<String>,
    pub(crate) power: Option<String>,
}

/// What one series of a signal describes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Part {
    Node,
    /// One GPU, which is compared with those of the same model.
    Gpu,
    /// A job on one node, which is compared with the same job on the others.
    Job,
}

/// Which values of a signal are comparable.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Basis {
    /// Those at the same load, if it is at least this. Only a low value is a problem.
    Load(f32),
    /// Those at the same time and with the same allocation.
    Time,
}

/// Returns the signals for a question.
pub(crate) fn all(question: &Question, period: Period) -> Vec<Signal> {
    let load_min = question.job.as_ref().map_or(LOAD_MIN, |_| JOB_LOAD_MIN);
    let mean = |labels: &str, metric: &str| {
        period.expand(&format!(
            "max by ({labels}) (avg_over_time({metric}{{$host}}[$step]))"
        ))
    };

    let mut signals = vec![
        Signal {
            name: "CPU clock",
            part: Part::Node,
            basis: Basis::Load(load_min),
            unit: Some(Unit::Hertz),
            usual_min: 0.0,
            value: mean("instance", "peermon_cpu_frequency_hertz"),
            class: Some(period.expand(STEADY_CPU_LOAD)),
            power: None,
        },
        Signal {
            name: "GPU clock",
            part: Part::Gpu,
            basis: Basis::Load(LOAD_MIN),
            unit: Some(Unit::Hertz),
            usual_min: 0.0,
            value: mean("instance, gpu", "peermon_gpu_clock_hertz"),
            class: Some(mean("instance, gpu", "peermon_gpu_device_busy_ratio")),
            power: Some(mean("instance, gpu", "peermon_gpu_power_watts")),
        },
        Signal {
            name: "CPU usage",
            part: Part::Job,
            basis: Basis::Time,
            unit: Some(Unit::Count),
            usual_min: 0.1,
            value: of_jobs(JOB_CPUS, question, period),
            class: Some(of_jobs(JOB_CPU_LIMIT, question, period)),
            power: None,
        },
    ];
    if question.job.is_some() {
        signals.push(Signal {
            name: "GPU usage",
            part: Part::Job,
            basis: Basis::Time,
            unit: Some(Unit::Ratio),
            usual_min: 0.1,
            value: of_jobs(JOB_GPU_USAGE, question, period),
            class: None,
            power: None,
        });
    }
    signals.extend(question.query.as_ref().map(|query| Signal {
        name: "the query's value",
        part: Part::Node,
        basis: Basis::Time,
        unit: None,
        usual_min: 0.0,
        value: format!("sum by (instance) ({query})"),
        class: None,
        power: None,
    }));
    signals
}

/// Returns a query that has a value in each step in which a node, or the job on it, was recorded.
pub(crate) fn presence(question: &Question, period: Period) -> String {
    match question.job {
        Some(_) => of_jobs(JOB_PRESENCE, question, period),
        None => period.expand(NODE_PRESENCE),
    }
}

/// A clock that was read between two bursts of work would be that of an idle CPU.
const STEADY_CPU_LOAD: &str = "max by (instance) (\
    avg_over_time(peermon_cpu_busy_ratio{$host}[$steady]) \
    and stddev_over_time(peermon_cpu_busy_ratio{$host}[$steady]) < 0.15)";
const JOB_CPUS: &str =
    "sum by (instance, id) (rate(peermon_workload_cpu_seconds_total{$host,$job}[$rate]))";
const JOB_CPU_LIMIT: &str = "max by (instance, id) (peermon_workload_cpu_limit{$host,$job})";
/// The mean of a node's GPUs, if the job has all of them.
const JOB_GPU_USAGE: &str = "(max by (instance, id) (peermon_workload_gpus{$host,$job}) \
    / on (instance) group_left () max by (instance) (peermon_gpus{$host}) == 1) \
    * on (instance) group_left () \
    avg by (instance) (avg_over_time(peermon_gpu_device_busy_ratio{$host}[$step]))";
const NODE_PRESENCE: &str =
    "max by (instance) (present_over_time(peermon_cpu_busy_ratio{$host}[$rate]))";
const JOB_PRESENCE: &str =
    "max by (instance) (present_over_time(peermon_workload_cpu_seconds_total{$host,$job}[$rate]))";
/// Keeps the jobs with a quarter of a node's CPUs, which bounds their number.
const LARGE_JOBS: &str =
    " >= on (instance) group_left () max by (instance) (peermon_cpu_threads{$host}) / 4";

/// Expands a query about the question's job, or else about all large jobs.
fn of_jobs(template: &str, question: &Question, period: Period) -> String {
    match &question.job {
        Some(id) => {
            let id = id.replace('\\', r"\\").replace('"', r#"\""#);
            let matchers = format!(r#"kind="job",id="{id}""#);
            period.expand(template).replace("$job", &matchers)
        }
        None => period
            .expand(&format!("{template}{LARGE_JOBS}"))
            .replace("$job", r#"kind="job""#),
    }
}

impl Part {
    /// Returns the label that tells the series of one node apart.
    pub(crate) fn label(self) -> Option<&'static str> {
        match self {
            Part::Node => None,
            Part::Gpu => Some("gpu"),
            Part::Job => Some("id"),
        }
    }
}

impl Basis {
    /// Returns the values that can be compared, given the load or allocation in each step.
    pub(crate) fn track(self, values: &Values, classes: Option<&Values>) -> Track {
        let measurement = |step: usize| {
            let class = classes.map_or(f32::NAN, |classes| classes[step]);
            let condition = match self {
                Basis::Load(min) if class >= min => Condition {
                    step: None,
                    class: (class * LOAD_CLASSES).min(LOAD_CLASSES - 1.0) as i32,
                },
                Basis::Load(_) => return None,
                // The conversion gives class 0 to ranks without an allocation.
                Basis::Time => Condition {
                    step: Some(step as u8),
                    class: class.ceil() as i32,
                },
            };
            values[step].is_finite().then_some(Measurement {
                step: step as u8,
                value: values[step],
                condition,
            })
        };
        (0..STEPS).filter_map(measurement).collect()
    }
}
