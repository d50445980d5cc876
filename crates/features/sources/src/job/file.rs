//! Reads the jobs of a `prometheus.yml`.

use super::config::{Period, ScrapeConfig, Size, refuse_discovery};
use super::{Job, SCRAPE};
use crate::api::SourceDefinition;
use crate::spec::Origin;
use peermon_model::Labels;
use peermon_model::names::NODE_JOB;
use peermon_relabel::{Rule, SiteLabels};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Value;
use serde_saphyr::Spanned;
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

/// Prometheus's defaults, which differ from those of `peermon source add`.
const DEFAULT_INTERVAL: Period = Period(Duration::from_mins(1));
const DEFAULT_TIMEOUT: Period = Period(Duration::from_secs(10));

/// The parts of a Prometheus configuration that are about scraping.
#[derive(Debug)]
pub struct PrometheusFile {
    /// One source for each `scrape_config`.
    pub sources: Vec<SourceDefinition>,
    /// The external labels, and the relabelling of alerts.
    pub site_labels: SiteLabels,
    /// What the file has that is not applied, and what applies differently.
    pub notes: Vec<String>,
}

/// What to add to the jobs of a file, which has no place for it if Prometheus must read it too.
#[derive(Clone, Debug, Default)]
pub struct Additions {
    /// The node that has the file.
    pub home: String,
    /// The nodes that may poll, unless a job names its own.
    pub nodes: Option<String>,
    /// The jobs that take the host metrics of members from their daemons.
    pub from_members: Vec<String>,
    /// Patterns for the discovered hosts that may get credentials, unless a job has its own.
    pub credential_hosts: Vec<String>,
}

/// A mistake in a file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{line}: {field}: {message}")]
pub struct FileError {
    /// The line, from 1.
    pub line: u64,
    /// The path of the field, such as `scrape_configs[2].relabel_configs[0]`.
    pub field: String,
    /// What is wrong.
    pub message: String,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct File {
    global: Option<Global>,
    scrape_configs: Vec<Spanned<ScrapeConfig>>,
    alerting: Option<Alerting>,
    rule_files: Vec<IgnoredAny>,
    remote_write: Vec<IgnoredAny>,
    remote_read: Vec<IgnoredAny>,
    // These are about the Prometheus process.
    storage: IgnoredAny,
    tracing: IgnoredAny,
    runtime: IgnoredAny,
    otlp: IgnoredAny,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Global {
    scrape_interval: Option<Period>,
    scrape_timeout: Option<Period>,
    #[serde(deserialize_with = "super::config::labels")]
    external_labels: Labels,
    body_size_limit: Option<Size>,
    sample_limit: Option<usize>,
    target_limit: Option<usize>,
    label_limit: Option<usize>,
    label_name_length_limit: Option<usize>,
    label_value_length_limit: Option<usize>,
    evaluation_interval: IgnoredAny,
    query_log_file: IgnoredAny,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Alerting {
    alert_relabel_configs: Vec<Rule>,
    alertmanagers: Vec<IgnoredAny>,
}

impl PrometheusFile {
    /// Parses and checks the text of a file. Relative paths in it start at the absolute `directory`.
    ///
    /// # Errors
    ///
    /// Returns the first field that is invalid, or that peermon does not have.
    pub fn parse(text: &str, directory: &Path, additions: &Additions) -> Result<Self, FileError> {
        let file = from_yaml::<Option<File>>(text)?.unwrap_or_default();
        let global = file.global.unwrap_or_default();
        let alerting = file.alerting.unwrap_or_default();
        let mut notes = Vec::from_iter(
            [
                (
                    &file.rule_files,
                    "rule_files is not applied; use `peermon alert apply`",
                ),
                (
                    &alerting.alertmanagers,
                    "alertmanagers is not applied; see `peermon alert receiver`",
                ),
                (
                    &file.remote_write,
                    "remote_write is not applied; use an [[export]] table",
                ),
                (&file.remote_read, "remote_read is not applied"),
            ]
            .into_iter()
            .filter(|(entries, _)| !entries.is_empty())
            .map(|(_, note)| note.to_string()),
        );

        let mut sources = Vec::new();
        let mut names = BTreeSet::new();
        for (index, job) in file.scrape_configs.into_iter().enumerate() {
            let line = job.referenced.line();
            let invalid = |message| FileError {
                line,
                field: format!("scrape_configs[{index}]"),
                message,
            };
            let source =
                convert(job.value, &global, directory, additions, &mut notes).map_err(invalid)?;
            if !names.insert(source.name.clone()) {
                return Err(invalid("job_name: an earlier job has this name".into()));
            }
            sources.push(source);
        }
        let site_labels = SiteLabels {
            external_labels: global.external_labels,
            alert_relabel_configs: alerting.alert_relabel_configs,
        };
        Ok(PrometheusFile {
            sources,
            site_labels,
            notes,
        })
    }
}

fn convert(
    mut job: ScrapeConfig,
    global: &Global,
    directory: &Path,
    additions: &Additions,
    notes: &mut Vec<String>,
) -> Result<SourceDefinition, String> {
    let name = job.job_name.clone().ok_or("job_name is missing")?;
    let interval = job
        .scrape_interval
        .or(global.scrape_interval)
        .unwrap_or(DEFAULT_INTERVAL);
    let usual_timeout = global
        .scrape_timeout
        .unwrap_or(DEFAULT_TIMEOUT)
        .min(interval);
    if *job.scrape_timeout.get_or_insert(usual_timeout) > interval {
        return Err("scrape_timeout is longer than scrape_interval".into());
    }
    job.scrape_interval = Some(interval);
    job.body_size_limit = job.body_size_limit.or(global.body_size_limit);
    for (own, usual) in [
        (&mut job.sample_limit, global.sample_limit),
        (&mut job.target_limit, global.target_limit),
        (&mut job.label_limit, global.label_limit),
        (
            &mut job.label_name_length_limit,
            global.label_name_length_limit,
        ),
        (
            &mut job.label_value_length_limit,
            global.label_value_length_limit,
        ),
    ] {
        *own = own.or(usual);
    }

    job.nodes = job.nodes.or(additions.nodes.clone());
    job.from_members = additions
        .from_members
        .contains(&name)
        .then_some(true)
        .or(job.from_members);
    if job.credential_hosts.is_empty() {
        job.credential_hosts.clone_from(&additions.credential_hosts);
    }

    if name == NODE_JOB && job.from_members != Some(true) {
        notes.push(format!(
            "the daemons' own series also have the job {NODE_JOB}, and take precedence over a target's \
             with the same labels; to count each host once, add --from-members {NODE_JOB}"
        ));
    }

    let mut fields = serde_json::to_value(&job).map_err(|error| error.to_string())?;
    let reads_files = tidy(&mut fields, directory);
    if reads_files && job.nodes.is_none() {
        fields["nodes"] = additions.home.clone().into();
        notes.push(format!(
            "only {} polls {name}, which reads credentials or certificates from files; to let others \
             take over, give them the files and set `nodes`",
            additions.home
        ));
    }
    fields["kind"] = SCRAPE.into();
    fields["home"] = additions.home.clone().into();
    let mut source: SourceDefinition = serde_json::from_value(fields).map_err(|e| e.to_string())?;
    source.name = Some(Job::new(source.clone(), Origin::Settings)?.name().into());
    Ok(source)
}

/// Removes the fields that are not set, and makes paths absolute. Returns whether a field ends with
/// `_file`.
fn tidy(value: &mut Value, directory: &Path) -> bool {
    let mut reads_files = false;
    if let Value::Array(items) = value {
        items
            .iter_mut()
            .for_each(|item| reads_files |= tidy(item, directory));
    }
    let Value::Object(fields) = value else {
        return reads_files;
    };
    for (name, field) in fields.iter_mut() {
        let paths = match (name.as_str(), &mut *field) {
            ("labels" | "params" | "endpoint_params", _) => &mut [],
            ("files", Value::Array(paths)) => paths.as_mut_slice(),
            (name, path @ Value::String(_)) if name.ends_with("_file") => {
                reads_files = true;
                std::slice::from_mut(path)
            }
            (_, other) => {
                reads_files |= tidy(other, directory);
                &mut []
            }
        };
        for path in paths {
            let absolute = directory.join(path.as_str().unwrap_or_default());
            *path = absolute.to_string_lossy().into();
        }
    }
    fields.retain(|_, field| match field {
        Value::Null => false,
        Value::Array(items) => !items.is_empty(),
        Value::Object(fields) => !fields.is_empty(),
        _ => true,
    });
    reads_files
}

/// Parses YAML. The error can quote the text.
pub(crate) fn from_yaml<T: DeserializeOwned>(text: &str) -> Result<T, FileError> {
    let mut track = serde_path_to_error::Track::new();
    let result = serde_saphyr::with_deserializer_from_str(text, |yaml| {
        T::deserialize(serde_path_to_error::Deserializer::new(yaml, &mut track))
    });
    result.map_err(|error| {
        // A spanned value is a structure with this field.
        let field = track.path().to_string().replace("].value", "]");
        let message = error.without_snippet().to_string();
        let message = message.split(" at line ").next().unwrap_or_default();
        // The rest is advice for programmers.
        let message = message.split(", set DuplicateKeyPolicy").next().unwrap_or_default();
        let message = message.replace("cannot deserialize null into string; use Option<String>", "it has no value");
        let unknown = message.strip_prefix("unknown field `").and_then(|rest| rest.split('`').next());
        let explain = |name| {
            refuse_discovery(name).unwrap_or_else(|| {
                format!("peermon has no field `{name}` here; correct or remove it, and see docs/scraping.md")
            })
        };
        FileError {
            line: error.location().map_or(1, |location| location.line().max(1)),
            message: unknown.map_or(message.clone(), explain),
            field,
        }
    })
}
