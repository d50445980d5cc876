//! Reads the jobs of a `prometheus.yml`.

use super::target::UNIX_SOCKET;
use super::{Job, SCRAPE};
use crate::api::SourceDefinition;
use crate::definition::scrape_config::{Period, ScrapeConfig, Size};
use crate::definition::spec::Origin;
use crate::error::{DefinitionError, DefinitionError::Invalid};
use crate::polling::protocol::{NameValidation, PrometheusVersion, Protocol};
use peermon_model::names::NODE_JOB;
use peermon_model::{Escaping, Labels};
use peermon_outbound::config::{Files, HttpConfig};
use peermon_outbound::paths::Paths;
use peermon_relabel::{Rule, RuleConfig, SiteLabels};
use peermon_yaml::{Document, Fields, Node, Position, Problem};
use serde::Deserialize;
use serde::de::IgnoredAny;
use std::time::Duration;

/// Prometheus's defaults, which differ from those of `peermon source add`.
const DEFAULT_INTERVAL: Period = Period(Duration::from_mins(1));
const DEFAULT_TIMEOUT: Period = Period(Duration::from_secs(10));
/// The labels that ask for something that peermon lacks, unless they are empty or false, and the next step.
const UNSUPPORTED_LABELS: [(&str, &str); 3] = [
    (
        UNIX_SOCKET,
        "peermon scrapes only over TCP; let the exporter listen on a port",
    ),
    ("__scrape_native_histograms__", NO_NATIVE_HISTOGRAMS),
    (
        "__convert_classic_histograms_to_nhcb__",
        NO_NATIVE_HISTOGRAMS,
    ),
];
const NO_NATIVE_HISTOGRAMS: &str = "peermon has no native histograms; query the _bucket series";

/// The parts of a Prometheus configuration that are about scraping.
#[derive(Debug)]
pub struct PrometheusFile {
    /// One source for each `scrape_config`.
    pub sources: Vec<SourceDefinition>,
    /// The external labels, and the relabelling of alerts.
    pub site_labels: SiteLabels,
    /// The patterns of `rule_files`, each with its position.
    pub rule_files: Vec<(Position, String)>,
    /// Likewise, those of the files to [include](PrometheusFile::include).
    pub scrape_config_files: Vec<(Position, String)>,
    /// The time between evaluations of the rules whose groups do not set one.
    pub evaluation_interval: Duration,
    /// Whether it names an Alertmanager.
    pub has_alertmanagers: bool,
    /// What is invalid or cannot be kept. A job with a problem is not among `sources`.
    pub problems: Vec<Problem>,
    /// What applies differently.
    pub notes: Vec<String>,
    global: Global,
}

/// What to add to the jobs of a file, which has no place for it if Prometheus must read it too.
#[derive(Clone, Debug, Default)]
pub struct Additions {
    /// The node that has the file.
    pub home: String,
    /// The version of the Prometheus that ran it, if that is known.
    pub version: Option<PrometheusVersion>,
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

#[derive(Debug, Default, Deserialize)]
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
    scrape_protocols: Option<Vec<Protocol>>,
    metric_name_validation_scheme: Option<NameValidation>,
    metric_name_escaping_scheme: Option<Escaping>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Alerting {
    alert_relabel_configs: Vec<Rule>,
    alertmanagers: Vec<IgnoredAny>,
}

impl PrometheusFile {
    /// Parses and checks the text of a file.
    ///
    /// # Errors
    ///
    /// Fails if the text is not YAML, or if a value that applies to all jobs or alerts is invalid.
    pub fn parse(text: &str, paths: &Paths, additions: &Additions) -> Result<Self, Problem> {
        let document = Document::parse(text)?.of("prometheus");
        let mut fields = document.root().fields();
        let failed = || {
            document
                .last_problem()
                .expect("decoding reports its failure")
        };
        let global: Global = fields.section("global").ok_or_else(failed)?;
        document
            .root()
            .fields()
            .take("global")
            .inspect(check_durations);
        let alerting_node = document.root().fields().take("alerting");
        let alerting: Alerting = fields.section("alerting").ok_or_else(failed)?;
        for server in alerting_node
            .iter()
            .flat_map(|node| node.fields().items("alertmanagers"))
        {
            server
                .fields()
                .take("alert_relabel_configs")
                .inspect(Node::unknown);
        }
        // It becomes exports, which are not this crate's.
        fields.take("remote_write");

        let pattern = |node: &Node<'_>| Some((node.position(), node.text()?));
        let mut patterns = |name| fields.items(name).iter().filter_map(pattern).collect();
        let mut file = PrometheusFile {
            sources: Vec::new(),
            site_labels: SiteLabels {
                external_labels: global.external_labels.clone(),
                alert_relabel_configs: alerting.alert_relabel_configs,
            },
            rule_files: patterns("rule_files"),
            scrape_config_files: patterns("scrape_config_files"),
            evaluation_interval: global.evaluation_interval.unwrap_or(DEFAULT_INTERVAL).0,
            has_alertmanagers: !alerting.alertmanagers.is_empty(),
            problems: Vec::new(),
            notes: Vec::new(),
            global,
        };
        file.problems = file.add_jobs(&document, fields, paths, additions);
        Ok(file)
    }

    /// Adds the jobs of one of `scrape_config_files`, and returns its problems.
    pub fn include(&mut self, text: &str, paths: &Paths, additions: &Additions) -> Vec<Problem> {
        match Document::parse(text).map(|document| document.of("prometheus")) {
            Ok(document) => self.add_jobs(&document, document.root().fields(), paths, additions),
            Err(problem) => vec![problem],
        }
    }

    /// Reads `scrape_configs` as the last of the `fields` of a document, and returns all its problems.
    fn add_jobs(
        &mut self,
        document: &Document<'_>,
        mut fields: Fields<'_>,
        paths: &Paths,
        additions: &Additions,
    ) -> Vec<Problem> {
        for node in fields.items("scrape_configs") {
            let job = node.flawless(|| node.decode().inspect(|_| check_durations(&node)));
            let source =
                job.map(|job| convert(job, &self.global, paths, additions, &mut self.notes));
            match source.and_then(|source| node.check(source)) {
                Some(source) if self.sources.iter().any(|other| other.name == source.name) => {
                    node.fail::<()>("job_name: an earlier job has this name");
                }
                source => self.sources.extend(source),
            }
        }
        fields.finish();
        self.notes
            .extend(document.notes().into_iter().map(|note| note.message));
        document.problems()
    }
}

fn convert(
    mut job: ScrapeConfig,
    global: &Global,
    paths: &Paths,
    additions: &Additions,
    notes: &mut Vec<String>,
) -> Result<SourceDefinition, DefinitionError> {
    let name = job
        .job_name
        .clone()
        .ok_or_else(|| Invalid("job_name is missing".into()))?;
    check_target_labels(&job)?;
    let interval = job
        .scrape_interval
        .or(global.scrape_interval)
        .unwrap_or(DEFAULT_INTERVAL);
    let usual_timeout = global
        .scrape_timeout
        .unwrap_or(DEFAULT_TIMEOUT)
        .min(interval);
    if *job.scrape_timeout.get_or_insert(usual_timeout) > interval {
        return Err(Invalid(
            "scrape_timeout is longer than scrape_interval".into(),
        ));
    }
    job.scrape_interval = Some(interval);
    job.prometheus_version = job.prometheus_version.or(additions.version);
    job.scrape_protocols = job.scrape_protocols.or(global.scrape_protocols.clone());
    // A job that chooses its validation also has the default escaping of that.
    if job.metric_name_validation_scheme.is_none() {
        job.metric_name_validation_scheme = global.metric_name_validation_scheme;
        job.metric_name_escaping_scheme = job
            .metric_name_escaping_scheme
            .or(global.metric_name_escaping_scheme);
    }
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
        job.textfile_directory
            .clone_from(&additions.textfile_directory);
    }
    if job.credential_hosts.is_empty() {
        job.credential_hosts.clone_from(&additions.credential_hosts);
    }

    if name == NODE_JOB && job.from_members != Some(true) {
        notes.push(format!(
            "the daemons' own series also have the job {NODE_JOB}, so dashboards show them, although \
             the imported rules do not see them; to count each host once, add --from-members {NODE_JOB}"
        ));
    }

    let reads_files = import_files(&mut job, paths, additions.secret_files)?;
    let mut fields = serde_json::to_value(&job).map_err(DefinitionError::other)?;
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
    let mut source: SourceDefinition =
        serde_json::from_value(fields).map_err(DefinitionError::other)?;
    source.name = Some(Job::new(source.clone(), Origin::Settings)?.name().into());
    Ok(source)
}

/// Fails if the job lists a target with one of [`UNSUPPORTED_LABELS`], or has a rule that sets one.
fn check_target_labels(job: &ScrapeConfig) -> Result<(), DefinitionError> {
    let listed = job
        .static_configs
        .iter()
        .flat_map(|group| group.labels.clone());
    let rules = job.relabel_configs.iter().cloned().map(RuleConfig::from);
    let assigned = rules.map(|rule| (rule.target_label, rule.replacement.unwrap_or("$1".into())));
    for (name, value) in listed.chain(assigned) {
        let unsupported = UNSUPPORTED_LABELS.iter().find(|(label, _)| *label == name);
        if let Some((_, step)) = unsupported.filter(|_| !["", "false"].contains(&value.as_str())) {
            return Err(Invalid(format!("{name}: {step}, and remove the label")));
        }
    }
    Ok(())
}

/// Makes the paths of a job absolute and stores its credentials. Returns whether a poller must still
/// read credentials or certificates from files.
fn import_files(
    job: &mut ScrapeConfig,
    paths: &Paths,
    files: Files,
) -> Result<bool, peermon_outbound::config::Error> {
    for path in job
        .file_sd_configs
        .iter_mut()
        .flat_map(|one| &mut one.files)
    {
        *path = paths.join(&*path);
    }

    let mut reads_files = false;
    let mut import = |mut http: HttpConfig| {
        let result = http.import(&|path| paths.join(path), files);
        reads_files |= !http.files().is_empty();
        result.map(|()| http)
    };
    job.set_http(import(job.http())?);
    for discovery in &mut job.http_sd_configs {
        discovery.set_http(import(discovery.http())?);
    }
    Ok(reads_files)
}

/// Refuses what a [`Period`] accepts, but Prometheus does not, such as `1.5m`.
fn check_durations(section: &Node<'_>) {
    for name in ["scrape_interval", "scrape_timeout", "evaluation_interval"] {
        let node = section.fields().take(name);
        if let Some((text, node)) = node.and_then(|node| Some((node.text()?, node))) {
            node.check(peermon_promql::notation::duration(&text));
        }
    }
}
