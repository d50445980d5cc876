//! A module's description of its inputs, parameters and metrics.

use crate::api::ModuleKind;
use crate::sandbox::Sandbox;
use peermon_model::{Selector, Unit};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The size of a module's file. Every node stores every module.
pub const FILE_BYTES_MAX: usize = 1 << 20;
#[cfg(not(feature = "ebpf"))]
pub(crate) const NO_EBPF: &str = "this build has no eBPF support; build it with default features";

/// The version of the ABI in `docs/guides/modules.md`.
const ABI: u32 = 1;
/// Keeps `module.NAME.METRIC.bucket` within the limit for metric names.
const NAME_BYTES_MAX: usize = 24;
/// Inputs, parameters and metrics, each. This keeps a deployment within the size of a setting.
const ITEMS_MAX: usize = 32;
/// Descriptions and help texts are one sentence.
const TEXT_BYTES_MAX: usize = 256;
/// Larger integers are not exact in an `f64`.
const INTEGER_MAX: f64 = (1_u64 << 53) as f64;

/// Parameter values by name.
pub(crate) type Params = BTreeMap<String, f64>;

/// The JSON document that each module contains.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Manifest {
    /// The version of the ABI.
    pub abi: u32,
    /// A one-sentence description.
    #[serde(default)]
    pub description: String,
    /// The samples that a WebAssembly module reads by default.
    #[serde(default)]
    pub inputs: Vec<Selector>,
    /// The parameters. The module refers to them by position.
    #[serde(default)]
    pub params: Vec<Param>,
    /// The metrics. A WebAssembly module refers to them by position; an eBPF module has a map for
    /// each.
    #[serde(default)]
    pub metrics: Vec<MetricDefinition>,
}

/// A number that can change while the module runs.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Param {
    /// The name.
    pub name: String,
    /// The value if none is given.
    pub default: f64,
    /// A one-sentence description.
    #[serde(default)]
    pub help: String,
}

/// A metric that a module publishes.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MetricDefinition {
    /// The last part of the name.
    pub name: String,
    /// The type.
    #[serde(default)]
    pub kind: MetricType,
    /// The base unit, if any.
    pub unit: Option<Unit>,
    /// A one-sentence description.
    #[serde(default)]
    pub help: String,
    /// For eBPF, the label that holds the map's key. Without one, the entries are summed.
    pub label: Option<String>,
    /// For eBPF, the factor that converts integers to the base unit.
    pub scale: Option<f64>,
}

/// The type of a module's metric.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MetricType {
    /// A value that can increase and decrease.
    #[default]
    Gauge,
    /// A running total.
    Counter,
    /// For eBPF, counts by powers of two.
    Histogram,
}

impl Manifest {
    /// Identifies a module's file and returns its manifest. This runs a WebAssembly module in the
    /// sandbox, so it blocks.
    ///
    /// # Errors
    ///
    /// Describes the problem if the file is not a valid module.
    pub fn from_file(file: &[u8]) -> Result<(ModuleKind, Manifest), String> {
        if file.len() > FILE_BYTES_MAX {
            return Err(format!(
                "the module is larger than {} MiB; strip its debug information",
                FILE_BYTES_MAX >> 20
            ));
        }

        let (kind, text) = match file {
            [0, b'a', b's', b'm', ..] => {
                let sandbox =
                    Sandbox::new(file, &Default::default(), peermon_model::Principal::Daemon)
                        .map_err(|fault| fault.to_string())?;
                (ModuleKind::Wasm, sandbox.manifest().to_string())
            }
            #[cfg(feature = "ebpf")]
            [0x7f, b'E', b'L', b'F', ..] => {
                let text = peermon_ebpf::Module::manifest(file).map_err(|e| e.to_string())?;
                (ModuleKind::Ebpf, text)
            }
            #[cfg(not(feature = "ebpf"))]
            [0x7f, b'E', b'L', b'F', ..] => return Err(NO_EBPF.into()),
            _ => {
                return Err(
                    "the file is neither a WebAssembly module nor an eBPF object; \
                            see docs/guides/modules.md for how to compile one"
                        .into(),
                );
            }
        };

        serde_json::from_str::<Manifest>(&text)
            .map_err(|error| error.to_string())
            .and_then(|manifest| manifest.check(kind).map(|()| (kind, manifest)))
            .map_err(|problem| {
                format!("invalid manifest: {problem:.300}; see docs/guides/modules.md")
            })
    }

    /// Returns the selectors in `requested`, or the default ones if there are none.
    pub(crate) fn resolve_inputs(
        &self,
        kind: ModuleKind,
        requested: &[String],
    ) -> Result<Vec<Selector>, String> {
        if kind == ModuleKind::Ebpf && !requested.is_empty() {
            return Err("an eBPF module does not read samples; omit the inputs".into());
        }
        if requested.len() > ITEMS_MAX {
            return Err(format!("the limit is {ITEMS_MAX} inputs; use wildcards"));
        }
        if requested.is_empty() {
            return Ok(self.inputs.clone());
        }
        let parse = |text: &String| text.parse::<Selector>().map_err(|error| error.to_string());
        requested.iter().map(parse).collect()
    }

    /// Returns the default parameters with `changes` applied.
    pub(crate) fn resolve_params(
        &self,
        kind: ModuleKind,
        changes: &Params,
    ) -> Result<Params, String> {
        let defaults = self.params.iter().map(|p| (p.name.clone(), p.default));
        let mut params = defaults.collect();
        change_params(kind, &mut params, changes)?;
        Ok(params)
    }

    fn check(&self, kind: ModuleKind) -> Result<(), String> {
        if self.abi != ABI {
            return Err(format!("it is for ABI {} instead of {ABI}", self.abi));
        }
        let counts = [self.inputs.len(), self.params.len(), self.metrics.len()];
        if counts.iter().any(|count| *count > ITEMS_MAX) {
            return Err(format!(
                "the limit is {ITEMS_MAX} each of inputs, params and metrics"
            ));
        }
        if kind == ModuleKind::Ebpf && !self.inputs.is_empty() {
            return Err("an eBPF module cannot have inputs".into());
        }

        check_text(&self.description)?;
        check_items(self.params.iter().map(|p| (&p.name, &p.help)))?;
        check_items(self.metrics.iter().map(|m| (&m.name, &m.help)))?;
        for param in &self.params {
            check_value(kind, &param.name, param.default)?;
        }
        self.metrics.iter().try_for_each(|m| m.check(kind))
    }
}

impl MetricDefinition {
    fn check(&self, kind: ModuleKind) -> Result<(), String> {
        let is_histogram = self.kind == MetricType::Histogram;
        let problem = if kind == ModuleKind::Wasm
            && (is_histogram || self.label.is_some() || self.scale.is_some())
        {
            "only eBPF modules have histograms, label and scale"
        } else if is_histogram && self.label.is_some() {
            "a histogram cannot have a label"
        } else if self.scale.is_some_and(|scale| scale <= 0.0) {
            "scale must be positive"
        } else {
            return self.label.as_deref().map_or(Ok(()), check_name);
        };
        Err(format!("{}: {problem}", self.name))
    }
}

/// Applies `changes`, which may only name parameters that exist.
pub(crate) fn change_params(
    kind: ModuleKind,
    params: &mut Params,
    changes: &Params,
) -> Result<(), String> {
    for (name, value) in changes {
        if !params.contains_key(name) {
            let known = Vec::from_iter(params.keys().map(String::as_str)).join(", ");
            let known = if known.is_empty() { "none" } else { &known };
            return Err(format!(
                "the module has no parameter \"{name:.64}\"; it has {known}"
            ));
        }
        check_value(kind, name, *value)?;
        params.insert(name.clone(), *value);
    }
    Ok(())
}

/// Checks that a name can be part of a metric name in an expression.
pub(crate) fn check_name(name: &str) -> Result<(), String> {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
    if name.len() > NAME_BYTES_MAX
        || !name.starts_with(|c: char| c.is_ascii_lowercase())
        || !name.chars().all(is_allowed)
    {
        return Err(format!(
            "invalid name \"{name:.64}\"; use up to {NAME_BYTES_MAX} lower-case letters, digits \
             and underscores, starting with a letter"
        ));
    }
    Ok(())
}

fn check_value(kind: ModuleKind, name: &str, value: f64) -> Result<(), String> {
    match kind {
        _ if !value.is_finite() => Err(format!("{name} must be a finite number")),
        ModuleKind::Ebpf if value.fract() != 0.0 || value.abs() > INTEGER_MAX => Err(format!(
            "{name} must be an integer of at most 53 bits in an eBPF module"
        )),
        _ => Ok(()),
    }
}

fn check_items<'a>(items: impl Iterator<Item = (&'a String, &'a String)>) -> Result<(), String> {
    let mut seen = BTreeSet::new();
    for (name, help) in items {
        check_name(name)?;
        check_text(help)?;
        if !seen.insert(name) {
            return Err(format!("{name} is defined twice"));
        }
    }
    Ok(())
}

fn check_text(text: &str) -> Result<(), String> {
    if text.len() > TEXT_BYTES_MAX || text.contains(char::is_control) {
        return Err(format!(
            "descriptions and help texts are limited to one line of {TEXT_BYTES_MAX} bytes"
        ));
    }
    Ok(())
}
