//! Reads the jobs of a `prometheus.yml`.

use super::config::{Period, ScrapeConfig, Size};
use super::yaml::{FileError, from_yaml, from_yaml_with};
use super::{Job, SCRAPE};
use crate::api::SourceDefinition;
use crate::option::Credential;
use crate::spec::Origin;
use peermon_model::Labels;
use peermon_model::names::NODE_JOB;
use peermon_relabel::{Rule, SiteLabels};
use serde::Deserialize;
use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::Value;
use serde_saphyr::Spanned;
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

/// Prometheus's defaults, which differ from those of `peermon source add`.
const DEFAULT_INTERVAL: Period = Period(Duration::from_mins(1));
const DEFAULT_TIMEOUT: Period = Period(Duration::from_secs(10));

/// The fields that hold a credential, at any level of a job.
const SECRET_FIELDS: [&str; 5] = [
    "bearer_token",
    "client_secret",
    "credentials",
    "key",
    "password",
];
/// The fields whose keys the author chooses.
const FREE_MAPS: [&str; 3] = ["endpoint_params", "labels", "params"];

/// The parts of a Prometheus configuration that are about scraping.
#[derive(Debug)]
pub struct PrometheusFile {
    /// One source for each `scrape_config`.
    pub sources: Vec<SourceDefinition>,
    /// The external labels, and the relabelling of alerts.
    pub site_labels: SiteLabels,
    /// The patterns of `rule_files`, each with its line.
    pub rule_files: Vec<(u64, String)>,
    /// The time between evaluations of the rules whose groups do not set one.
    pub evaluation_interval: Duration,
    /// Whether it names an Alertmanager.
    pub has_alertmanagers: bool,
    /// The jobs that are invalid or need what peermon lacks. They are not among `sources`.
    pub refused_jobs: Vec<FileError>,
    /// The sections that no cluster setting corresponds to.
    pub unkept: Vec<FileError>,
    /// What applies differently.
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
    /// The directory of text files for those jobs, unless one names its own.
    pub textfile_directory: Option<std::path::PathBuf>,
    /// Patterns for the discovered hosts that may get credentials, unless a job has its own.
    pub credential_hosts: Vec<String>,
    /// Which credentials are stored, so that other nodes can poll.
    pub stored_secrets: StoredSecrets,
}

/// Which credentials of a file go into the cluster settings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StoredSecrets {
    /// None. A job that has one written in it is refused.
    #[default]
    None,
    /// Those that are written in the jobs.
    Written,
    /// Also the contents of the files with credentials and certificates that the jobs name.
    All,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct File {
    global: Option<Global>,
    /// [`Jobs`] reads them.
    scrape_configs: IgnoredAny,
    scrape_config_files: Option<Vec<Spanned<IgnoredAny>>>,
    alerting: Option<Alerting>,
    rule_files: Option<Vec<Spanned<String>>>,
    remote_write: Option<Vec<Spanned<IgnoredAny>>>,
    remote_read: Option<Vec<Spanned<IgnoredAny>>>,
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
    evaluation_interval: Option<Period>,
    query_log_file: IgnoredAny,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Alerting {
    #[serde(deserialize_with = "super::config::or_default")]
    alert_relabel_configs: Vec<Rule>,
    #[serde(deserialize_with = "super::config::or_default")]
    alertmanagers: Vec<IgnoredAny>,
}

impl PrometheusFile {
    /// Parses and checks the text of a file. Relative paths in it start at the absolute `directory`.
    ///
    /// # Errors
    ///
    /// Returns the first field outside the jobs that is invalid, or that peermon does not have.
    pub fn parse(text: &str, directory: &Path, additions: &Additions) -> Result<Self, FileError> {
        let file = from_yaml::<Option<File>>(text)?.unwrap_or_default();
        let global = file.global.unwrap_or_default();
        let alerting = file.alerting.unwrap_or_default();
        let mut unkept = Vec::new();
        for (field, entries, message) in [
            (
                "remote_write",
                file.remote_write,
                "each node sends its own series; add an [[export]] table to the nodes' configuration",
            ),
            (
                "remote_read",
                file.remote_read,
                "peermon reads only the stores of its [[export]] tables",
            ),
            (
                "scrape_config_files",
                file.scrape_config_files,
                "move these jobs into scrape_configs",
            ),
        ] {
            unkept.extend(
                entries
                    .into_iter()
                    .flatten()
                    .enumerate()
                    .map(|(index, entry)| FileError {
                        line: entry.referenced.line(),
                        field: format!("{field}[{index}]"),
                        message: message.into(),
                    }),
            );
        }

        let (jobs, mut refused_jobs) = read_jobs(text)?;
        let mut notes = Vec::new();
        let mut sources = Vec::new();
        let mut names = BTreeSet::new();
        for (index, job) in jobs {
            let source = convert(job.value, &global, directory, additions, &mut notes);
            let source = source.and_then(|source| match names.insert(source.name.clone()) {
                true => Ok(source),
                false => Err("job_name: an earlier job has this name".into()),
            });
            match source {
                Ok(source) => sources.push(source),
                Err(message) => refused_jobs.push(FileError {
                    line: job.referenced.line(),
                    field: format!("scrape_configs[{index}]"),
                    message,
                }),
            }
        }
        refused_jobs.sort_by_key(|error| error.line);
        let rule_files = file.rule_files.into_iter().flatten();
        let site_labels = SiteLabels {
            external_labels: global.external_labels,
            alert_relabel_configs: alerting.alert_relabel_configs,
        };
        Ok(PrometheusFile {
            sources,
            site_labels,
            rule_files: rule_files
                .map(|name| (name.referenced.line(), name.value))
                .collect(),
            evaluation_interval: global.evaluation_interval.unwrap_or(DEFAULT_INTERVAL).0,
            has_alertmanagers: !alerting.alertmanagers.is_empty(),
            refused_jobs,
            unkept,
            notes,
        })
    }
}

type NumberedJobs = Vec<(usize, Spanned<ScrapeConfig>)>;

/// Returns the jobs that can be read, with their positions, and the first mistake in each other one.
/// The parser stops at a mistake, so it starts again without that job.
fn read_jobs(text: &str) -> Result<(NumberedJobs, Vec<FileError>), FileError> {
    let mut skipped = BTreeSet::new();
    let mut errors = Vec::new();
    loop {
        let error = match from_yaml_with(text, Jobs(&skipped)) {
            Ok(jobs) => return Ok((jobs, errors)),
            Err(error) => error,
        };
        match error.job_index() {
            Some(index) if skipped.insert(index) => errors.push(error.into()),
            _ => return Err(error.into()),
        }
    }
}

/// Reads the jobs of a file or of a list, except for those at some positions.
#[derive(Clone, Copy)]
struct Jobs<'a>(&'a BTreeSet<usize>);

impl<'de> DeserializeSeed<'de> for Jobs<'_> {
    type Value = NumberedJobs;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<NumberedJobs, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Jobs<'_> {
    type Value = NumberedJobs;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a list of jobs")
    }

    fn visit_unit<E>(self) -> Result<NumberedJobs, E> {
        Ok(Vec::new())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut file: A) -> Result<NumberedJobs, A::Error> {
        let mut jobs = Vec::new();
        while let Some(key) = file.next_key::<String>()? {
            match key.as_str() {
                "scrape_configs" => jobs = file.next_value_seed(self)?,
                "job_name" => return Err(serde::de::Error::custom("start each job with `- `")),
                _ => drop(file.next_value::<IgnoredAny>()?),
            }
        }
        Ok(jobs)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<NumberedJobs, A::Error> {
        let mut jobs = Vec::new();
        for index in 0.. {
            if self.0.contains(&index) {
                list.next_element::<IgnoredAny>()?;
            } else if let Some(job) = list.next_element()? {
                jobs.push((index, job));
            } else {
                break;
            }
        }
        Ok(jobs)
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
    if job.from_members == Some(true) && job.textfile_directory.is_none() {
        (job.textfile_directory).clone_from(&additions.textfile_directory);
    }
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
    store_secrets(&mut fields, directory, additions.stored_secrets)?;
    let reads_files = tidy(&mut fields, directory);
    if reads_files && job.nodes.is_none() {
        fields["nodes"] = additions.home.clone().into();
        notes.push(format!(
            "only {} polls {name}, which reads credentials or certificates from files; they must be \
             below its sources.directories, and other nodes take over if you give them the files \
             and set --nodes",
            additions.home
        ));
    }
    fields["kind"] = SCRAPE.into();
    fields["home"] = additions.home.clone().into();
    let mut source: SourceDefinition = serde_json::from_value(fields).map_err(|e| e.to_string())?;
    source.name = Some(Job::new(source.clone(), Origin::Settings)?.name().into());
    Ok(source)
}

/// Marks the credentials as stored, and replaces the fields that end with `_file` if `which` says so.
fn store_secrets(value: &mut Value, directory: &Path, which: StoredSecrets) -> Result<(), String> {
    let fields = match value {
        _ if which == StoredSecrets::None => return Ok(()),
        Value::Array(items) => {
            return items
                .iter_mut()
                .try_for_each(|item| store_secrets(item, directory, which));
        }
        Value::Object(fields) => fields,
        _ => return Ok(()),
    };
    for name in SECRET_FIELDS.into_iter().chain(["ca", "cert"]) {
        let field = format!("{name}_file");
        let is_wanted = which == StoredSecrets::All && fields.get(name).is_none_or(Value::is_null);
        if let Some(path) = fields
            .get(&field)
            .and_then(Value::as_str)
            .filter(|_| is_wanted)
        {
            let text = std::fs::read_to_string(directory.join(path));
            let text = text.map_err(|error| format!("{field}: cannot read {path}: {error}"))?;
            let mark = if name == "ca" { "" } else { Credential::STORED };
            fields.insert(name.into(), format!("{mark}{}", text.trim()).into());
            fields.remove(&field);
        } else if let Some(Value::String(text)) = fields.get_mut(name)
            && name != "ca"
            && !text.starts_with(Credential::NAMED)
        {
            text.insert_str(0, Credential::STORED);
        }
    }
    let mut inner = fields
        .iter_mut()
        .filter(|(name, _)| !FREE_MAPS.contains(&name.as_str()));
    inner.try_for_each(|(_, field)| store_secrets(field, directory, which))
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
            (name, _) if FREE_MAPS.contains(&name) => &mut [],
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
