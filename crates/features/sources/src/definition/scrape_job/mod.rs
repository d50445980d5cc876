//! A job is a valid definition of a source. It has one target, or many.

mod conflicts;
pub(crate) mod file;
mod mistakes;
pub(crate) mod placement;
mod target;
#[cfg(test)]
mod tests;

pub(crate) use target::{Resolved, Target};

use crate::api::{SourceDefinition, SourceView};
use crate::definition::option::{Secrets, expand_short};
use crate::definition::scrape_config::{Lists, ScrapeConfig, TARGETS_MAX};
use crate::definition::spec::{Ignored, Origin, Spec, check_url};
use crate::error::{DefinitionError, DefinitionError::Invalid};
use crate::kinds;
use crate::placement::discovery::{Group, Groups, Mechanism, Method};
use crate::polling::source::{Kind, Source, identity};
use peermon_expr::nodeset;
use peermon_relabel::Rule;
use peermon_runtime::{NodeSelector, Readers};
use serde_json::Value;
use std::ops::Range;
use std::sync::Arc;
use target::{Reason, may_be_secret};

/// The length of a list of rules. Each new series passes all that apply to metrics.
const RULES_MAX: usize = 100;
/// The kinds whose definitions can have lists of targets, each with an example of an address.
const WITH_LISTS: [(&str, &str); 4] = [
    ("http", "http://example.org/"),
    (SCRAPE, "http://example.org/"),
    ("snmp", "example.org"),
    ("tcp", "example.org:22"),
];
/// The kind that scrapes exporters.
pub(crate) const SCRAPE: &str = "prometheus";

/// A source, and the ways in which it gets its targets.
pub(crate) struct Job {
    /// The definition as it was given.
    pub(crate) definition: SourceDefinition,
    /// What all targets have in common. It also is the target of a job that has only one.
    pub(crate) spec: Arc<Spec>,
    /// The nodes that have the job's files, and whose loopback addresses it means.
    pub(crate) home: Option<NodeSelector>,
    /// The hosts that every poll needs besides its target: the proxy, the token server, and the names of DNS discovery.
    pub(crate) common_hosts: Vec<String>,
    pub(crate) mechanisms: Vec<Mechanism>,
    /// The nodes that can read its secrets, if it has any in the settings.
    pub(crate) readers: Option<Readers>,
    /// The addresses in `target` and `targets`, with node sets expanded.
    written: Vec<String>,
    static_groups: Vec<Group>,
    lists: Lists,
    secrets: Secrets,
    pub(crate) scrape: Option<ScrapeConfig>,
    has_credentials: bool,
}

impl Job {
    /// Checks a definition, including the options of its kind, and fills in its defaults.
    pub(crate) fn new(
        definition: SourceDefinition,
        origin: Origin,
    ) -> Result<Job, DefinitionError> {
        let job = Job::validate(definition, origin, None)?;
        job.check_mistakes()?;
        if let Some(conflict) = job.conflict() {
            return Err(Invalid(conflict.into()));
        }
        for dropped in job.resolve(std::iter::empty()).dropped {
            let hint = match dropped.reason {
                Reason::Invalid(_)
                | Reason::Period(..)
                | Reason::Labels(_)
                | Reason::TooLarge(_) => "",
                // Prometheus takes a repetition in a list for one target.
                Reason::Repeated if job.static_groups.is_empty() => {
                    "; add a source for each, or give each its own labels in static_configs"
                }
                _ => continue,
            };
            return Err(Invalid(format!(
                "target {:.80}: {}{hint}",
                // What precedes `@` can be a password.
                dropped.address().rsplit('@').next().unwrap_or_default(),
                dropped.reason
            )));
        }
        Ok(job)
    }

    /// Like [`Job::new`] for a definition in the cluster settings, whose unknown options may be those
    /// of a newer version. They are collected in [`Spec::ignored`].
    pub(crate) fn stored(
        definition: SourceDefinition,
        readers: Option<Readers>,
    ) -> Result<Job, DefinitionError> {
        let job = Job::validate(definition, Origin::Settings, Some(Ignored::default()))?;
        Ok(Job { readers, ..job })
    }

    fn validate(
        definition: SourceDefinition,
        origin: Origin,
        ignored: Option<Ignored>,
    ) -> Result<Job, DefinitionError> {
        let kind = kinds::find(&definition.kind)?;
        let example = WITH_LISTS.iter().find(|(name, _)| *name == kind.name);
        let written = written_targets(&definition, example.is_some())?;

        let mut common = definition.clone();
        common.targets.clear();
        // Applying the same job from elsewhere must not restart its targets.
        common.home = None;
        common.node_ids = Default::default();
        common.local_hosts.clear();
        common.imported = false;
        let fields = Lists::FIELDS.iter().filter(|_| example.is_some());
        let lists = fields.filter_map(|field| common.options.remove_entry(*field));
        let lists = Value::Object(lists.collect());
        let has_lists = lists.as_object().is_some_and(|fields| {
            let mut names = fields.keys();
            names.any(|name| name.ends_with("sd_configs") || name == "static_configs")
        });
        let is_job = has_lists || (written.is_empty() && common.job.is_some());
        match (written.first(), example) {
            (Some(first), _) => common.target.clone_from(first),
            (None, Some((_, example))) if is_job => common.target = (*example).into(),
            (None, _) => {}
        }

        let is_single = written.len() <= 1 && !is_job;
        let (spec, source) = common_spec(common, origin, kind, ignored)?;
        let spec = Arc::new(spec.identify(&identity(&*source), is_single)?);
        let lists: Lists = spec.decode(&lists)?;
        check_rules("relabel_configs", &lists.relabel_configs)?;
        let home = definition
            .home
            .as_deref()
            .map(str::parse::<NodeSelector>)
            .transpose();
        let home = home.map_err(|error| DefinitionError::part("home", error))?;

        let secrets = (kind.credentials)(&spec).unwrap_or_default();
        let scrape: Option<ScrapeConfig> =
            spec.scrape.is_some().then(|| spec.options()).transpose()?;
        let mut parameters = scrape.iter().flat_map(|scrape| scrape.params.keys());
        let mechanisms = Mechanism::of(&spec, &lists, home.as_ref(), &definition.local_hosts)?;
        let mut common_hosts = scrape
            .as_ref()
            .map_or(Vec::new(), |scrape| scrape.http().hosts(None));
        let dns = mechanisms
            .iter()
            .filter(|one| matches!(one.method, Method::Dns(_)));
        common_hosts.extend(dns.flat_map(|one| one.method.hosts()));
        let job = Job {
            has_credentials: secrets.are_sent || parameters.any(|name| may_be_secret(name)),
            secrets,
            mechanisms,
            common_hosts,
            readers: None,
            static_groups: static_groups(&lists)?,
            scrape,
            definition,
            spec,
            home,
            written,
            lists,
        };
        job.check_targets()?;
        Ok(job)
    }

    pub(crate) fn name(&self) -> &str {
        &self.spec.name
    }

    /// Returns whether the targets that are members give their host metrics in place of a scrape.
    pub(crate) fn is_from_members(&self) -> bool {
        self.scrape
            .as_ref()
            .is_some_and(|scrape| scrape.from_members == Some(true))
    }

    /// Returns the HTTP client of a scrape job, or else the default one.
    pub(crate) fn http(&self) -> peermon_outbound::config::HttpConfig {
        self.scrape
            .as_ref()
            .map(ScrapeConfig::http)
            .unwrap_or_default()
    }

    /// Like [`Job::readers`], for the secrets that one of its discoveries can need.
    pub(crate) fn readers_for(&self, mechanism: &Mechanism) -> Option<&Readers> {
        self.readers
            .as_ref()
            .filter(|_| matches!(mechanism.method, Method::Http(_)))
    }

    /// Describes a job that has not run yet.
    pub(crate) fn view(&self, node: Option<String>) -> SourceView {
        let spec = &self.spec;
        let listed = self.static_groups.iter().map(|group| group.targets.len());
        let listed = self.written.len() + listed.sum::<usize>();
        let listed = (listed > 0).then(|| format!("{listed} listed"));
        let methods = self
            .mechanisms
            .iter()
            .map(|one| one.method.name().to_string());
        let mut parts = Vec::from_iter(listed.into_iter().chain(methods));
        parts.dedup();
        SourceView {
            name: spec.name.clone(),
            kind: spec.kind().into(),
            target: match spec.is_single {
                true => spec.public_target(),
                false => parts.join(", "),
            },
            node,
            in_settings: spec.origin == Origin::Settings,
            interval: (!spec.is_listener()).then_some(spec.interval.as_secs_f64()),
            ..SourceView::default()
        }
    }

    fn check_targets(&self) -> Result<(), DefinitionError> {
        let is_remote = |one: &Mechanism| !matches!(one.method, Method::File(_));
        if self.has_credentials
            && self.lists.credential_hosts.is_empty()
            && self.mechanisms.iter().any(is_remote)
        {
            return Err(Invalid(
                "whoever answers the discovery could choose where the job's credentials go; \
                 list the hosts that may get them, as in credential_hosts = [\"*.example.org\"]"
                    .into(),
            ));
        }
        if self.is_from_members() && (self.spec.origin == Origin::File || self.definition.each) {
            return Err(Invalid(
                "every node must know a job with from_members, and each target has one \
                        poller; use `peermon source add` or `import`, without --each"
                    .into(),
            ));
        }
        for address in &self.written {
            let mut spec = Spec::clone(&self.spec);
            spec.definition.target.clone_from(address);
            check_url(address)?;
            kinds::build(&spec)?;
        }
        Ok(())
    }
}

/// Returns the settings of the first target that a definition lists.
pub(crate) fn validate(
    definition: SourceDefinition,
    origin: Origin,
) -> Result<Spec, DefinitionError> {
    let job = Job::new(definition, origin)?;
    let targets = job.resolve(std::iter::empty()).targets;
    let first = targets.first();
    Ok(job.spec_of(first.ok_or_else(|| Invalid("it has no target".into()))?))
}

/// Checks the settings that all targets have.
fn common_spec(
    mut definition: SourceDefinition,
    origin: Origin,
    kind: &Kind,
    ignored: Option<Ignored>,
) -> Result<(Spec, Box<dyn Source>), DefinitionError> {
    check_url(&definition.target)?;
    let rules = definition.options.remove("metric_relabel_configs");
    if ["http", SCRAPE, "tcp"].contains(&kind.name) {
        expand_short(&mut definition.options)?;
    }

    let mut spec = Spec::new(definition, origin, kind.mode, &kinds::METRICS, ignored)?;
    if let Some(rules) = rules {
        let fields = serde_json::json!({ "metric_relabel_configs": rules });
        let rules = spec.decode::<ScrapeConfig>(&fields)?.metric_relabel_configs;
        check_rules("metric_relabel_configs", &rules)?;
        spec.metric_rules = rules.into();
    }
    if kind.name == SCRAPE {
        spec.scrape = Some((&spec.options::<ScrapeConfig>()?).into());
    }
    (kind.credentials)(&spec)
        .unwrap_or_default()
        .check(origin)?;
    let source = kinds::build(&spec)?;
    Ok((spec, source))
}

fn check_rules(field: &str, rules: &[Rule]) -> Result<(), DefinitionError> {
    if rules.len() > RULES_MAX {
        return Err(Invalid(format!(
            "{field} can have {RULES_MAX} rules; combine some with `|`"
        )));
    }
    Ok(())
}

fn written_targets(
    definition: &SourceDefinition,
    has_lists: bool,
) -> Result<Vec<String>, DefinitionError> {
    if !has_lists {
        if !definition.targets.is_empty() {
            let kinds = WITH_LISTS.map(|(kind, _)| kind).join(", ");
            return Err(Invalid(format!(
                "only these kinds take several targets: {kinds}; put a command in quotes, or add a \
                 source for each target"
            )));
        }
        return Ok(vec![definition.target.clone()]);
    }
    let first = Some(&definition.target).filter(|target| !target.is_empty());
    expand(first.into_iter().chain(&definition.targets))
}

fn static_groups(lists: &Lists) -> Result<Vec<Group>, DefinitionError> {
    let mut groups = Groups::default();
    for config in &lists.static_configs {
        let group = Group {
            targets: expand(config.targets.iter())?,
            labels: (&config.labels).into(),
            is_trusted: true,
            ..Group::default()
        };
        groups.extend([group]).map_err(DefinitionError::other)?;
    }
    Ok(groups.into_vec())
}

/// Replaces each address whose host is a node set, such as `gpu[01-36]:9100`, with its members.
fn expand<'a>(addresses: impl Iterator<Item = &'a String>) -> Result<Vec<String>, DefinitionError> {
    let mut all = Vec::new();
    for address in addresses {
        match node_set(address) {
            Some(Range { start, end }) => {
                let hosts = nodeset::unfold(&address[start..end])
                    .map_err(|error| DefinitionError::part("invalid set of hosts", error))?;
                let with_host = |host| format!("{}{host}{}", &address[..start], &address[end..]);
                all.extend(hosts.iter().map(with_host));
            }
            None => all.push(address.clone()),
        }
        if all.len() > TARGETS_MAX {
            return Err(Invalid(format!(
                "a scrape job can have {TARGETS_MAX} targets; divide it"
            )));
        }
    }
    Ok(all)
}

/// Returns where the host of a URL or address is, if it has a range. An IPv6 address has none.
fn node_set(address: &str) -> Option<Range<usize>> {
    let start = address.find("://").map_or(0, |scheme| scheme + 3);
    let authority = address[start..].split(['/', '?']).next()?;
    let user = authority.rfind('@').map_or(0, |at| at + 1);
    let host = authority[user..].split(':').next()?;
    (host.contains('[') && host.contains(']')).then(|| start + user..start + user + host.len())
}
