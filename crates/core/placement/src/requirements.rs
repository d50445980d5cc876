//! Requirements that a node must meet to be selected.

use crate::{Claimed, GpuRequirement, GpuSharing, GpuSummary, GrantTotals, Headroom};
use peermon_expr::{Condition, Error, Expression, NodeKey, NodeSchema, Row};
use peermon_model::{NodeId, Record, Snapshot, ZoneName, units};
use std::fmt;
use std::str::FromStr;

/// Background activity that is ignored when counting idle CPUs: half a CPU, or on large nodes the
/// deadband of `cpu.busy`.
const CPU_TOLERANCE: f64 = 0.5;
const CPU_TOLERANCE_RATIO: f64 = 0.02;

/// Returns the number of busy CPUs that a node with `cpus` CPUs may still count as idle.
pub fn cpu_tolerance(cpus: f64) -> f64 {
    CPU_TOLERANCE.max(CPU_TOLERANCE_RATIO * cpus)
}

/// A required label: `gpu` matches any value, and `rack=7` matches only that value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Label {
    key: Box<str>,
    value: Option<Box<str>>,
}

/// The error returned when parsing a [`Label`] fails.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ParseLabelError(String);

impl fmt::Display for ParseLabelError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "invalid label {:?}: expected KEY or KEY=VALUE without control characters",
            self.0
        )
    }
}
impl std::error::Error for ParseLabelError {}

impl FromStr for Label {
    type Err = ParseLabelError;
    fn from_str(s: &str) -> Result<Self, ParseLabelError> {
        let (key, value) = s.split_once('=').map_or((s, None), |(k, v)| (k, Some(v)));
        if key.is_empty() || s.contains(char::is_control) {
            return Err(ParseLabelError(s.into()));
        }
        Ok(Label {
            key: key.into(),
            value: value.map(Into::into),
        })
    }
}

/// The resources and properties that a job needs. The default matches every node.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Requirements {
    /// Minimum number of idle CPUs, discounted by the time a job would stall; see [`Headroom`].
    pub cpus: Option<u32>,
    /// Minimum available memory in bytes.
    pub mem: Option<f64>,
    /// Minimum number of free GPUs.
    pub gpus: Option<u32>,
    /// Minimum free memory of each of those GPUs, in bytes.
    pub gpu_mem: Option<f64>,
    /// Text in the vendor and model name of each of those GPUs.
    pub gpu_model: Option<String>,
    /// Whether the job shares its GPU.
    pub gpu_sharing: GpuSharing,
    /// Nodes that have just refused the job, or have not answered.
    pub refused_by: Vec<NodeId>,
    /// Labels that must all be present.
    pub labels: Vec<Label>,
    /// The zone that the node must be in.
    pub zone: Option<ZoneName>,
    /// Further [`peermon_expr`] conditions that must all be true.
    pub conditions: Vec<Expression>,
}

impl Requirements {
    /// Compiles the requirements into a filter for the nodes in `snapshot`.
    ///
    /// # Errors
    ///
    /// Returns an error if one of `conditions` is ill-typed or refers to an unknown metric.
    pub fn compile(&self, snapshot: &Snapshot) -> Result<NodeFilter, Error> {
        let schema = NodeSchema::from_snapshot(snapshot);
        let mut filter = NodeFilter::default();
        let mut add = |description: String, text: String| -> Result<(), Error> {
            filter
                .conditions
                .push((description, text.parse::<Expression>()?.condition(&schema)?));
            Ok(())
        };

        // Skip zero amounts, so that they also match nodes that do not report the metric.
        filter.cpus = self.cpus.filter(|n| *n > 0);
        if let Some(b) = self.mem.filter(|b| *b > 0.0) {
            add(
                format!("{} of memory available", units::bytes(b)),
                format!("mem.available >= {}B", clamp_bytes(b)),
            )?;
        }

        for Label { key, value } in &self.labels {
            let key = quoted(key);
            match value {
                None => add(format!("label {key}"), format!("tag({key})"))?,
                Some(v) => add(
                    format!("label {key} with value {}", quoted(v)),
                    format!("label.{key} == {}", quoted(v)),
                )?,
            }
        }
        if let Some(zone) = &self.zone {
            add(
                format!("zone {zone}"),
                format!("zone == {}", quoted(zone.as_str())),
            )?;
        }
        for e in &self.conditions {
            filter
                .conditions
                .push((e.to_string(), e.condition(&schema)?));
        }

        filter.gpus = self.gpus.filter(|n| *n > 0).map(|count| GpuRequirement {
            count,
            memory: self.gpu_mem.filter(|bytes| *bytes > 0.0),
            model: self.gpu_model.clone(),
            sharing: self.gpu_sharing,
        });
        filter.refused_by.clone_from(&self.refused_by);
        Ok(filter)
    }
}

/// Clamps `bytes` to a finite, non-negative value that is valid as an expression literal.
fn clamp_bytes(bytes: f64) -> f64 {
    if bytes.is_nan() {
        0.0
    } else {
        bytes.clamp(0.0, 1e300)
    }
}

fn quoted(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
}

/// Compiled [`Requirements`]. The default matches every node.
#[derive(Clone, Debug, Default)]
pub struct NodeFilter {
    cpus: Option<u32>,
    gpus: Option<GpuRequirement>,
    refused_by: Vec<NodeId>,
    conditions: Vec<(String, Condition<NodeKey>)>,
}

impl NodeFilter {
    /// Accepts only the nodes that have room on a GPU which jobs already share.
    pub fn require_shared_gpu(&mut self) {
        if let Some(gpus) = &mut self.gpus {
            gpus.sharing = GpuSharing::Required;
        }
    }

    /// Checks that the node has not just refused the job.
    pub(crate) fn check_refusal(&self, record: &Record) -> Result<(), UnmetRequirement> {
        if !self.refused_by.contains(&record.id) {
            return Ok(());
        }
        let description = "a grant (it has just refused one, or its TCP port does not answer)";
        Err(UnmetRequirement::new(
            description.into(),
            Claimed::default(),
        ))
    }

    /// Checks the required GPUs, if any.
    pub(crate) fn check_gpus(
        &self,
        summary: impl FnOnce() -> Option<GpuSummary>,
        mut claimed: Claimed,
    ) -> Result<(), UnmetRequirement> {
        let Some(required) = &self.gpus else {
            return Ok(());
        };
        let found = match summary() {
            Some(summary) if summary.satisfies(required, claimed.gpus) => return Ok(()),
            Some(summary) => {
                // Each waiting job reserves its request, so their sum can exceed what the node has.
                if summary.is_reserved {
                    claimed = Claimed::default();
                }
                summary.describe()
            }
            None => "it reports no GPUs".into(),
        };
        let description = format!("{required} ({found})");
        Err(UnmetRequirement::new(description, claimed))
    }

    /// Checks the required number of idle CPUs, if any.
    pub(crate) fn check_cpus(
        &self,
        headroom: impl FnOnce() -> Headroom,
        claimed: Claimed,
    ) -> Result<(), UnmetRequirement> {
        let Some(required) = self.cpus else {
            return Ok(());
        };
        let headroom = headroom();
        let usable = headroom.idle_cpus().map(|idle| idle * headroom.speed());
        let tolerance = cpu_tolerance(headroom.cpus);
        let ungranted = headroom.cpus - f64::from(headroom.granted.cpus);
        if usable.is_some_and(|n| (n + tolerance).min(ungranted) >= f64::from(required)) {
            return Ok(());
        }

        let plural = if required == 1 { "" } else { "s" };
        let spare = usable.map(|n| format!("{n:.1} of {}", headroom.cpus));
        Err(UnmetRequirement {
            description: format!("{required} idle CPU{plural}"),
            known: spare.is_some(),
            values: vec![("spare capacity".into(), spare)],
            claimed,
            granted: GrantTotals::default(),
        })
    }

    /// Checks the remaining requirements and returns the first that fails.
    pub(crate) fn check(
        &self,
        row: &impl Row<NodeKey>,
        claimed: Claimed,
    ) -> Result<(), UnmetRequirement> {
        for (description, condition) in &self.conditions {
            let result = condition.evaluate(row);
            if result != Some(true) {
                let values = condition.values(row);
                let values = values.into_iter().map(|(n, v)| (n.into(), v)).collect();
                return Err(UnmetRequirement {
                    description: description.clone(),
                    known: result.is_some(),
                    values,
                    claimed,
                    granted: GrantTotals::default(),
                });
            }
        }
        Ok(())
    }
}

/// A requirement that a node failed, with the values that explain why.
#[derive(Clone, Debug, PartialEq)]
pub struct UnmetRequirement {
    /// The requirement in human-readable form.
    description: String,
    /// `false` if the requirement could not be evaluated because a value is missing.
    known: bool,
    /// The name and formatted value, if known, of each metric in the requirement.
    values: Vec<(String, Option<String>)>,
    /// Resources claimed on the node.
    claimed: Claimed,
    /// Resources that the node has granted to jobs.
    pub(crate) granted: GrantTotals,
}

impl UnmetRequirement {
    fn new(description: String, claimed: Claimed) -> Self {
        UnmetRequirement {
            description,
            known: true,
            values: Vec::new(),
            claimed,
            granted: GrantTotals::default(),
        }
    }
}

impl fmt::Display for UnmetRequirement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verdict = if self.known {
            "does not meet"
        } else {
            "cannot check"
        };
        write!(f, "{verdict} requirement: {}", self.description)?;

        for (i, (name, value)) in self.values.iter().enumerate() {
            let separator = if i == 0 { " (" } else { ", " };
            match value {
                Some(v) => write!(f, "{separator}{name} is {v}")?,
                None => write!(f, "{separator}{name} is unknown")?,
            }
        }
        if !self.values.is_empty() {
            f.write_str(")")?;
        }

        if !self.granted.is_empty() {
            write!(f, "; {}", self.granted)?;
        }
        if self.claimed.is_negligible() {
            Ok(())
        } else {
            write!(f, "; reserved for other jobs: {}", self.claimed)
        }
    }
}
