//! Reads the jobs of a `prometheus.yml`.

use super::config::{Period, ScrapeConfig, Size};
use super::{Job, SCRAPE};
use crate::api::SourceDefinition;
use crate::spec::Origin;
use peermon_model::Labels;
use peermon_model::names::NODE_JOB;
use peermon_outbound::config::{Files, HttpConfig};
use peermon_relabel::{Rule, SiteLabels};
use peermon_yaml::{Document, Node, Position, Problem};
use serde::Deserialize;
use serde::de::IgnoredAny;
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
    /// The patterns of `rule_files`, each with its position.
    pub rule_files: Vec<(Position, String)>,
    /// The time between evaluations of the rules whose groups do not set one.
    pub evaluation_interval: Duration,
    /// Whether it names an Alertmanager.
    pub has_alertmanagers: bool,
    /// What is invalid or cannot be kept. A job with a problem is not among `sources`.
    pub problems: Vec<Problem>,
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
    /// Whether the files with credentials and certificates are stored, so that other nodes can poll.
    pub secret_files: Files,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Global {
    scrape_interval: Option<Period>,
    scrape_timeout: Option<Period>,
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
    alert_relabel_configs: Vec<Rule>,
    alertmanagers: Vec<IgnoredAny>,
}

impl PrometheusFile {
    /// Parses and checks the text of a file. Relative paths in it start at the absolute `directory`.
    ///
    /// # Errors
    ///
    /// Fails if the text is not YAML, or if a value that applies to all jobs or alerts is invalid.
    pub fn parse(text: &str, directory: &Path, additions: &Additions) -> Result<Self, Problem> {
        let document = Document::parse(text)?;
        let mut fields = document.root().fields();
        let failed = || {
            document
                .last_problem()
                .expect("decoding reports its failure")
        };
        let global: Global = fields.section("global").ok_or_else(failed)?;
        let alerting: Alerting = fields.section("alerting").ok_or_else(failed)?;
        for (field, message) in [
            (
                "remote_write",
                "each node sends its own series; add an [[export]] table to the nodes' configuration",
            ),
            (
                "remote_read",
                "peermon reads only the stores of its [[export]] tables",
            ),
            ("scrape_config_files", "move these jobs into scrape_configs"),
        ] {
            for node in fields.items(field) {
                node.fail::<()>(message);
            }
        }
        // These are about the Prometheus process.
        for field in ["storage", "tracing", "runtime", "otlp"] {
            fields.take(field);
        }

        let mut notes = Vec::new();
        let mut sources = Vec::new();
        let mut names = BTreeSet::new();
        for node in fields.items("scrape_configs") {
            let job = node.flawless(|| node.decode());
            match job
                .and_then(|job| node.check(convert(job, &global, directory, additions, &mut notes)))
            {
                Some(source) if !names.insert(source.name.clone()) => {
                    node.fail::<()>("job_name: an earlier job has this name");
                }
                source => sources.extend(source),
            }
        }
        let pattern = |node: &Node<'_>| Some((node.position(), node.text()?));
        let rule_files = fields
            .items("rule_files")
            .iter()
            .filter_map(pattern)
            .collect();
        fields.finish();

        notes.extend(document.notes().into_iter().map(|note| note.message));
        Ok(PrometheusFile {
            sources,
            site_labels: SiteLabels {
                external_labels: global.external_labels,
                alert_relabel_configs: alerting.alert_relabel_configs,
            },
            rule_files,
            evaluation_interval: global.evaluation_interval.unwrap_or(DEFAULT_INTERVAL).0,
            has_alertmanagers: !alerting.alertmanagers.is_empty(),
            problems: document.problems(),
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

    let reads_files =
        import_files(&mut job, directory, additions.secret_files).map_err(|e| e.to_string())?;
    let mut fields = serde_json::to_value(&job).map_err(|error| error.to_string())?;
    if reads_files && job.nodes.is_none() {
        fields["nodes"] = additions.home.clone().into();
        notes.push(format!(
            "only {} polls {name}, which reads credentials or certificates from files; they must be \
             below its sources.directories, and other nodes take over if you give them the files \
             and set --nodes",
            additions.home
        ));
    }
    fields["imported"] = true.into();
    fields["kind"] = SCRAPE.into();
    fields["home"] = additions.home.clone().into();
    let mut source: SourceDefinition = serde_json::from_value(fields).map_err(|e| e.to_string())?;
    source.name = Some(Job::new(source.clone(), Origin::Settings)?.name().into());
    Ok(source)
}

/// Makes the paths of a job absolute and stores its credentials. Returns whether a poller must still
/// read credentials or certificates from files.
fn import_files(
    job: &mut ScrapeConfig,
    directory: &Path,
    files: Files,
) -> Result<bool, peermon_outbound::config::Error> {
    for path in job
        .file_sd_configs
        .iter_mut()
        .flat_map(|one| &mut one.files)
    {
        *path = directory.join(&*path);
    }

    let mut reads_files = false;
    let mut import = |mut http: HttpConfig| {
        let result = http.import(&|path| directory.join(path), files);
        reads_files |= !http.files().is_empty();
        result.map(|()| http)
    };
    job.set_http(import(job.http())?);
    for discovery in &mut job.http_sd_configs {
        discovery.set_http(import(discovery.http())?);
    }
    Ok(reads_files)
}
