//! Makes the cluster follow a `prometheus.yml`, an `alertmanager.yml` and rule files.

use super::sizing::{Estimate, describe_long_windows};
use super::{Args, alertmanager, home, other_file, overlap, remote_write, version};
use crate::audiences::describe_audiences;
use crate::rule_files::{Diagnostic, Format, Source, locate};
use crate::wording::{count, describe_difference, print_notes};
use peermon_alert::prometheus::{FileRule, assign_keys};
use peermon_alerts::alertmanager::{AlertmanagerFile, ListedSilence};
use peermon_alerts::api::{
    AlertDifference, AlertEffect, AlertRuleView, ApplyAlerts, ListAlertReceivers, ListAlertRules,
};
use peermon_api::{Connection, ConnectionExt, Error};
use peermon_export::ApplyRemoteWrites;
use peermon_outbound::config::Files;
use peermon_outbound::paths::Paths;
use peermon_sources::api::{AppliedSources, ApplySources};
use peermon_sources::{Additions, PrometheusFile, PrometheusVersion};
use peermon_terminal::Failure;
use peermon_terminal::output::{Output, sanitise};
use peermon_yaml::{Document, Position};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

#[derive(clap::Args, Debug)]
#[command(next_help_heading = "Configuration")]
#[group(id = "configuration", conflicts_with_all = ["history", "silences", "verify"])]
pub(super) struct Options {
    /// Import the rest if something cannot be kept, or if a file is empty
    #[arg(long)]
    partial: bool,
    /// Record notifications in history instead of sending them, while Alertmanager still runs
    #[arg(long)]
    record_only: bool,
    /// Version of the Prometheus whose labels to keep: 2 or 3 [default: that of the previous import, or
    /// of the server on localhost:9090]
    #[arg(long, value_name = "N", value_parser = version::parse)]
    prometheus_version: Option<PrometheusVersion>,
    /// Scrape job whose targets that are members give their own host metrics, in place of node_exporter
    #[arg(long, value_name = "JOB")]
    from_members: Vec<String>,
    /// Directory of node_exporter's textfile collector, whose files those members then read
    #[arg(long, value_name = "DIR", requires = "from_members")]
    textfile_directory: Option<PathBuf>,
    /// Node name, node set or group that may poll the scrape jobs, send messages and read their secrets
    /// [default: all, but ephemeral nodes get no secrets]
    #[arg(long, short = 'w', value_name = "SET")]
    nodes: Option<String>,
    /// Pattern for the discovered hosts that may get a scrape job's credentials, such as '*.example.org'
    #[arg(long, value_name = "PATTERN")]
    credential_hosts: Vec<String>,
    /// Read the files that the configuration has below FROM, as in a container, from TO (repeatable)
    #[arg(long, value_name = "FROM=TO", value_parser = parse_mapping)]
    map_path: Vec<(PathBuf, PathBuf)>,
    /// Let scrape jobs read their secret files at each scrape [default: store the secrets, encrypted]
    #[arg(long)]
    keep_secret_files: bool,
    /// Also replace what another prometheus.yml, alertmanager.yml or command has added, or drop an earlier option
    #[arg(long)]
    replace: bool,
    /// Remove all rules that the files do not have, and restore the default rules
    #[arg(long, conflicts_with = "partial")]
    prune: bool,
    /// Let --prune remove rules although a file is empty
    #[arg(long, requires = "prune")]
    allow_empty: bool,
}

/// What the files ask for.
#[derive(Default)]
struct Site {
    sources: Option<ApplySources>,
    exports: ApplyRemoteWrites,
    alerts: ApplyAlerts,
    /// The rules of Prometheus's files, each with its file, until their names have been chosen.
    rules: Vec<(String, FileRule)>,
    /// The file and position of each rule in `alerts`.
    origins: BTreeMap<String, (String, FileRule)>,
    /// A rule file that defines nothing.
    empty_file: Option<String>,
    /// The URLs of the Alertmanagers that Prometheus sends to.
    alertmanagers: Vec<String>,
    /// Whether only a discovery names them.
    has_unlisted_alertmanager: bool,
    /// Whether the files may replace what others have added.
    replaces: bool,
    /// What cannot be kept.
    problems: Vec<Diagnostic>,
    notes: Vec<String>,
}

/// The result, as `--json` prints it.
#[derive(Default, Serialize)]
struct Report {
    is_applied: bool,
    differences: Vec<AlertDifference>,
    problems: Vec<Diagnostic>,
    overlaps: Vec<overlap::Overlap>,
    sizing: Option<Estimate>,
    notes: Vec<String>,
}

pub(super) fn run(
    args: &Args,
    client: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let options = &args.configuration;
    for (_, to) in &options.map_path {
        std::fs::metadata(to)
            .map_err(|error| fatal(&format!("--map-path: {}: {error}", to.display())))?;
    }
    let home = peermon_api::report::<peermon_api::Status>(client, None)?
        .name
        .to_string();
    let mut site = Site::read(client, &args.files, options, &home)?;
    if let Some(path) = options
        .textfile_directory
        .as_ref()
        .filter(|path| !path.is_dir())
    {
        site.notes.push(format!(
            "{} is not a directory on this machine; check --textfile-directory",
            path.display()
        ));
    }
    let sources = site
        .sources
        .as_mut()
        .map_or(&mut [][..], |all| &mut all.sources);
    let destinations = home::Destinations {
        receivers: &mut site.alerts.receivers,
        exports: &mut site.exports.destinations,
        senders: options.nodes.clone(),
    };
    let checked = home::bind_local_names(client, &home, sources, destinations);
    let checked = checked.map_err(|error| fatal(&error))?;
    site.notes
        .extend([checked.warnings, checked.notes].concat());
    let sizing = (!checked.sizes.is_empty()).then(|| Estimate::new(client, &checked.sizes));
    let sizing = sizing.transpose().unwrap_or_else(|error| {
        site.notes
            .push(format!("disk and memory were not estimated: {error}"));
        None
    });
    site.problems.extend(
        checked
            .problems
            .into_iter()
            .map(|text| Diagnostic::without_position("scrape_configs", text)),
    );
    let stored = client.call(&ListAlertRules {})?;
    site.name_rules(&stored);
    if site.alerts.prune
        && !options.allow_empty
        && (site.empty_file.is_some() || site.origins.is_empty())
    {
        let file = site
            .empty_file
            .unwrap_or(args.files[0].display().to_string());
        return Err(fatal(&format!(
            "{file} has no rules, so --prune would remove the existing ones; check the file, or add --allow-empty"
        )));
    }
    if !options.replace {
        site.check_names(&stored, client)?;
    }

    let silences = site.find_silences(args, client)?;
    let is_refused = !site.problems.is_empty() && !options.partial;
    let dry_run = is_refused || args.dry_run || site.alerts.dry_run;
    if (site.sources.is_some() || site.alerts.file.is_some() || !silences.is_empty()) && !dry_run {
        // All parts are checked before any is saved.
        site.apply(client, true)?;
    }
    // Silences come first, so that nothing which they mute is sent.
    let copied = alertmanager::copy_silences(&silences, client, dry_run)?;
    let mut report = site.apply(client, dry_run)?;
    report.differences.extend(copied);
    if !dry_run && (site.sources.is_some() || !site.alerts.receivers.is_empty()) {
        report.notes.extend(describe_audiences(client, |_| true)?);
    }
    if site.sources.is_some() {
        report.overlaps = overlap::find(&stored, &site.alerts.rules);
    }
    report.notes.extend(describe_long_windows(
        client,
        sizing.as_ref(),
        &site.alerts.rules,
    ));
    report.sizing = sizing;
    report.problems = std::mem::take(&mut site.problems);

    match args.json {
        true => output.json(&report)?,
        // A note can have the cause of a problem, such as a template file that is missing.
        false if is_refused && !args.dry_run => print_notes(&site.notes, output)?,
        false => print(&report, &site, !is_refused, output)?,
    }
    if !is_refused {
        return Ok(());
    }
    let problems = Vec::from_iter(
        report
            .problems
            .iter()
            .map(|problem| sanitise(&problem.to_string())),
    );
    Err(Failure::new(format!(
        "{} cannot be kept:\n{}\nNothing was changed. Edit the files, or add --partial to import the rest.",
        count(problems.len(), "part"),
        problems.join("\n"),
    )))
}

/// Refuses the command of a trial, when it is repeated after the switch.
fn would_stop(sender: &str) -> Failure {
    fatal(&format!(
        "{sender} is already sending; remove --record-only, or add --replace to stop it"
    ))
}

impl Site {
    fn read(
        client: &dyn Connection,
        files: &[PathBuf],
        options: &Options,
        home: &str,
    ) -> Result<Site, Failure> {
        let mut site = Site {
            replaces: options.replace,
            ..Site::default()
        };
        site.alerts.prune = options.prune;
        let mut needs_alertmanager = false;
        let mut errors = Vec::new();
        for path in files {
            let source = Source::read(path).map_err(|error| fatal(&error))?;
            let paths = &paths_in(path, options);
            match source.format {
                Format::Routes if site.alerts.routing.is_none() => {
                    site.add_alertmanager(&source, paths, options)?;
                    site.alerts.file = Some(other_file::identify(home, source.name.as_ref()));
                }
                Format::Jobs if site.sources.is_none() => {
                    site.alertmanagers = alertmanager::listed_in(&source.text);
                    needs_alertmanager =
                        site.add_prometheus(client, &source, paths, options, home.into())?;
                }
                Format::Routes | Format::Jobs => {
                    let message = "give at most one prometheus.yml and one alertmanager.yml";
                    errors.push(Diagnostic::without_position(&source.name, message));
                }
                _ => errors.extend(site.add_own_file(&source)),
            }
        }
        if !errors.is_empty() {
            return Err(fatal(
                &Vec::from_iter(errors.iter().map(Diagnostic::to_string)).join("\n"),
            ));
        }

        let has_routes = site.alerts.prune_imported_receivers;
        let is_for_jobs = !options.from_members.is_empty()
            || !options.credential_hosts.is_empty()
            || options.keep_secret_files
            || options.prometheus_version.is_some()
            || (options.nodes.is_some() && !has_routes);
        let holds_exports = options.record_only && !site.exports.destinations.is_empty();
        if holds_exports {
            site.exports.destinations.clear();
            site.exports.dry_run = true;
            if !options.replace && !client.call(&site.exports)?.removed.is_empty() {
                return Err(would_stop("remote_write"));
            }
            site.notes
                .push("remote_write starts when you import without --record-only".into());
        }
        if site.sources.is_none() && is_for_jobs {
            return Err(Failure::new(
                "an option applies to scrape jobs; remove it, or also give prometheus.yml",
            ));
        } else if site.sources.is_some() && site.rules.iter().any(|(_, one)| !one.rule.imported) {
            return Err(Failure::new(
                "list the rule files under rule_files in prometheus.yml, or import them separately",
            ));
        } else if !has_routes && options.record_only && !holds_exports {
            return Err(Failure::new(
                "--record-only applies to the receivers; also give alertmanager.yml",
            ));
        } else if site.alerts.routing.is_none() && needs_alertmanager {
            site.notes.push(
                "routes and receivers stay as they are; to import them, also give alertmanager.yml"
                    .into(),
            );
            site.alertmanagers.clear();
        }
        site.has_unlisted_alertmanager =
            has_routes && needs_alertmanager && site.alertmanagers.is_empty();
        Ok(site)
    }

    /// Adds a rule file that the command line names, and returns its mistakes. Its contents do not count
    /// as imported, so they stay when other files are imported later.
    fn add_own_file(&mut self, source: &Source) -> Vec<Diagnostic> {
        let mut contents = source.rules();
        self.problems.append(&mut contents.unsupported);
        self.notes
            .extend(contents.warnings.iter().map(Diagnostic::to_string));
        let (all, own) = (&mut self.alerts, contents.settings);
        if contents.rules.is_empty() && own.receivers.is_empty() && own.drain_limit.is_none() {
            self.empty_file = Some(source.name.clone());
        }

        let mut repeated = Vec::new();
        for rule in contents.rules {
            let name = rule.name.clone();
            let origin = (source.name.clone(), rule);
            if source.format == Format::Prometheus {
                self.rules.push(origin);
            } else if self.origins.insert(name.clone(), origin).is_some() {
                repeated.push(format!("rule {name}"));
            }
        }
        for (name, receiver) in own.receivers {
            let earlier = all.receivers.insert(name.clone(), receiver);
            repeated.extend(earlier.map(|_| format!("receiver {name}")));
        }
        let limit = own.drain_limit.and_then(|one| all.drain_limit.replace(one));
        repeated.extend(limit.map(|_| "`drain_limit`".into()));
        let routing = own.routing.and_then(|one| all.routing.replace(one));
        repeated.extend(routing.map(|_| "`routing`".into()));
        all.prune |= own.prune;
        all.dry_run |= own.dry_run;

        contents.errors.extend(repeated.iter().map(|what| {
            let message = format!("{what} is also in an earlier file; remove one of them");
            Diagnostic::without_position(&source.name, message)
        }));
        contents.errors
    }

    /// Returns whether the file names an Alertmanager.
    fn add_prometheus(
        &mut self,
        client: &dyn Connection,
        source: &Source,
        paths: &Paths,
        options: &Options,
        home: String,
    ) -> Result<bool, Failure> {
        let located = |problem| Diagnostic::new(&source.name, problem);
        let additions = Additions {
            home,
            version: match options.prometheus_version {
                None => version::find(client, &source.text, &mut self.notes)?,
                given => given,
            },
            nodes: options.nodes.clone(),
            from_members: options.from_members.clone(),
            textfile_directory: options.textfile_directory.clone(),
            credential_hosts: options.credential_hosts.clone(),
            secret_files: match options.keep_secret_files {
                true => Files::Keep,
                false => Files::Read,
            },
        };
        let file = PrometheusFile::parse(&source.text, paths, &additions);
        let mut file = file.map_err(|error| fatal(&located(error)))?;
        for included in self.read_files(
            &source.name,
            "scrape_config_files",
            &file.scrape_config_files,
            paths,
        ) {
            let problems = file.include(
                &included.text,
                &paths_in(included.name.as_ref(), options),
                &additions,
            );
            self.problems.extend(
                problems
                    .into_iter()
                    .map(|problem| Diagnostic::new(&included.name, problem)),
            );
        }
        if additions.version != Some(PrometheusVersion::Two) {
            for (name, value) in &mut file.site_labels.external_labels {
                let expanded = version::expand(value, |name| std::env::var(name).ok());
                *value = expanded.unwrap_or_else(|error| {
                    let message = format!("global.external_labels.{name}: {error}");
                    self.problems
                        .push(Diagnostic::without_position(&source.name, message));
                    String::new()
                });
            }
        }

        let document = Document::parse(&source.text)
            .expect("it has been parsed")
            .of("prometheus");
        self.exports.destinations = remote_write::read(&document, paths, &additions);
        file.problems.extend(document.problems());
        file.notes
            .extend(document.notes().into_iter().map(|note| note.message));

        let jobs =
            BTreeSet::from_iter(file.sources.iter().filter_map(|source| source.job.as_ref()));
        if let Some(name) = options
            .from_members
            .iter()
            .find(|name| !jobs.contains(name))
        {
            return Err(Failure::new(format!(
                "{} has no scrape job {name}; correct --from-members",
                source.name
            )));
        }

        self.problems.extend(file.problems.drain(..).map(located));
        self.notes.append(&mut file.notes);
        for mut rules in self.read_files(&source.name, "rule_files", &file.rule_files, paths) {
            rules.format = Format::Prometheus;
            self.add_rules(&rules, &file);
        }
        if file.sources.is_empty() && self.rules.is_empty() && self.problems.is_empty() {
            let message =
                "it has no scrape job and no rule, so all that were imported would be removed";
            self.problems
                .push(Diagnostic::without_position(&source.name, message));
        }

        self.alerts.prune_imported_rules = true;
        self.sources = Some(ApplySources {
            sources: file.sources,
            site_labels: Some(file.site_labels),
            file: Some(other_file::identify(&additions.home, source.name.as_ref())),
            prune: true,
            replace: options.replace,
            dry_run: true,
        });
        Ok(file.has_alertmanagers)
    }

    /// Reads the files that match the `patterns` in a `field` of the file `name`.
    fn read_files(
        &mut self,
        name: &str,
        field: &str,
        patterns: &[(Position, String)],
        paths: &Paths,
    ) -> Vec<Source> {
        let current = std::env::current_dir().unwrap_or_default();
        let mut files = BTreeSet::new();
        for (position, pattern) in patterns {
            // Prometheus accepts a pattern without files, but here that mostly means a wrong path.
            match paths.find(pattern) {
                Ok(found) => files.extend(found),
                Err(error) => {
                    let message = format!("{field}: {error}");
                    self.problems.push(Diagnostic::at(name, *position, message));
                }
            }
        }

        let files = files
            .iter()
            .map(|path| Source::read(path.strip_prefix(&current).unwrap_or(path)));
        files
            .filter_map(|file| file.map_err(|error| self.problems.push(error)).ok())
            .collect()
    }

    fn add_rules(&mut self, source: &Source, file: &PrometheusFile) {
        let contents = source.rules();
        self.problems
            .extend([contents.errors, contents.unsupported, contents.warnings].concat());
        for mut written in contents.rules.into_iter().filter(Source::accepts) {
            written.rule.imported = true;
            written.rule.ignores_daemons = !file.sources.is_empty();
            written
                .rule
                .interval
                .get_or_insert(file.evaluation_interval.into());
            // Prometheus does not hold an alert that comes and goes.
            written.rule.flap_limit = 0;
            self.rules.push((source.name.clone(), written));
        }
    }

    fn add_alertmanager(
        &mut self,
        source: &Source,
        paths: &Paths,
        options: &Options,
    ) -> Result<(), Failure> {
        let located = |problem| Diagnostic::new(&source.name, problem);
        let file = AlertmanagerFile::read(&source.text, paths);
        let mut file = file.map_err(|remark| fatal(&located(remark)))?;
        let problems = Vec::from_iter(file.problems.into_iter().map(located));
        if file.routing.route.is_none() {
            let all = Vec::from_iter(problems.iter().map(ToString::to_string));
            return Err(fatal(&all.join("\n")));
        }

        self.problems.extend(problems);
        self.notes.extend(
            file.notes
                .into_iter()
                .map(|remark| located(remark).to_string()),
        );
        for receiver in file.receivers.values_mut() {
            receiver.record_only = options.record_only;
            receiver.nodes.clone_from(&options.nodes);
        }
        if options.record_only {
            self.notes.push(
                "messages are recorded and not sent; `peermon events --kind notification.recorded` \
                 lists them, and importing without --record-only ends this".into(),
            );
        }
        self.alerts.routing = Some(file.routing);
        self.alerts.file_hash = Some(AlertmanagerFile::hash(&source.text));
        self.alerts.receivers.extend(file.receivers);
        self.alerts.prune_imported_receivers = true;
        Ok(())
    }

    /// Returns Alertmanager's silences. Those that cannot be read are a problem until peermon has taken over.
    fn find_silences(
        &mut self,
        args: &Args,
        client: &dyn Connection,
    ) -> Result<Vec<ListedSilence>, Failure> {
        let mut failures = Vec::new();
        if self.has_unlisted_alertmanager && args.alertmanager.is_none() {
            failures.push("only a discovery names the Alertmanager; add --alertmanager URL".into());
        }
        let silences = alertmanager::find_silences(args, &self.alertmanagers, &mut failures)?;
        if failures.is_empty() {
            return Ok(silences);
        }

        let stored = client.call(&ListAlertReceivers {})?;
        let mut receivers = stored.iter().map(|view| &view.receiver);
        let has_taken_over = receivers.any(|one| one.imported && !one.record_only);
        for failure in failures {
            match has_taken_over {
                true => self
                    .notes
                    .push(format!("silences are not copied: {failure}")),
                false => self
                    .problems
                    .push(Diagnostic::without_position("silences", failure)),
            }
        }
        Ok(silences)
    }

    /// Chooses the names under which the rules are stored, so that each keeps its alerts.
    fn name_rules(&mut self, stored: &[AlertRuleView]) {
        let stored = stored
            .iter()
            .map(|view| (view.name.clone(), view.rule.clone()));
        let (files, mut rules): (Vec<_>, Vec<_>) = self.rules.drain(..).unzip();
        let taken = self.origins.keys().cloned().collect();
        let keys = assign_keys(&mut rules, &stored.collect(), taken, self.alerts.prune);
        self.origins
            .extend(keys.into_iter().zip(files.into_iter().zip(rules)));
        for (key, (_, written)) in &self.origins {
            self.alerts.rules.insert(key.clone(), written.rule.clone());
        }
    }

    /// Fails if an imported rule or receiver would replace one that somebody added in another way.
    fn check_names(
        &self,
        stored: &[AlertRuleView],
        client: &dyn Connection,
    ) -> Result<(), Failure> {
        let rules = stored.iter().filter(|view| {
            view.rule.group.is_none()
                && self
                    .alerts
                    .rules
                    .get(&view.name)
                    .is_some_and(|new| new.imported)
        });
        let mut taken = Vec::from_iter(rules.map(|view| format!("the rule {} exists", view.name)));
        for view in client.call(&ListAlertReceivers {})? {
            match self
                .alerts
                .receivers
                .get(&view.name)
                .filter(|new| new.imported)
            {
                Some(_) if !view.receiver.imported => {
                    taken.push(format!("the receiver {} exists", view.name));
                }
                Some(new) if new.record_only && !view.receiver.record_only => {
                    return Err(would_stop(&format!("the receiver {}", view.name)));
                }
                Some(new)
                    if new.nodes.is_none()
                        && view.receiver.nodes.is_some()
                        && view.receiver.nodes != view.receiver.home =>
                {
                    taken.push(format!(
                        "the receiver {} was imported with --nodes",
                        view.name
                    ));
                }
                _ => {}
            }
        }
        match taken.first() {
            Some(first) => Err(fatal(&format!("{first}; add --replace to replace it"))),
            None => Ok(()),
        }
    }

    fn apply(&mut self, client: &dyn Connection, dry_run: bool) -> Result<Report, Failure> {
        let mut report = Report {
            is_applied: !dry_run,
            notes: self.notes.clone(),
            ..Report::default()
        };
        let mut previous_file = None;
        if let Some(request) = &mut self.sources {
            // Exports come first, so that they get the first scrapes.
            self.exports.dry_run = dry_run;
            let exports = client.call(&self.exports)?;

            request.dry_run = dry_run;
            let mut applied = client.call(request).map_err(|error| fatal(&error))?;
            previous_file = applied.previous_file.take();
            report.notes.append(&mut applied.warnings);
            report.differences = job_differences(applied);
            report
                .differences
                .extend(remote_write::differences(exports));
        }

        // The series of a new job do not exist yet. `alert rule list` shows a rule that stays without.
        let is_new = |difference: &AlertDifference| difference.kind == "scrape job";
        self.alerts.expects_new_series = report.differences.iter().any(is_new);
        self.alerts.dry_run = dry_run;
        let change = client.call(&self.alerts).map_err(|error| match error {
            _ if !dry_run && self.sources.is_some() => Failure::new(format!(
                "{error}\nOnly the scrape jobs were imported. Run the command again."
            )),
            Error::BadRequest(message) => fatal(&self.locate(message)),
            error => fatal(&error),
        })?;
        if dry_run && !self.replaces {
            let (rules, of_routes): (Vec<_>, Vec<_>) = change
                .differences
                .iter()
                .filter(|one| one.kind != "setting" || one.name == "routing")
                .partition(|one| one.kind == "rule");
            let of_jobs = report.differences.iter().chain(rules);
            let merge = "merge the files, for example with scrape_config_files";
            let conflict = other_file::conflict(previous_file.as_deref(), of_jobs, merge).or(
                other_file::conflict(
                    change.previous_file.as_deref(),
                    of_routes,
                    "merge the files",
                ),
            );
            if let Some(conflict) = conflict {
                return Err(fatal(&conflict));
            }
        }
        report.differences.extend(change.differences);
        report.notes.extend(change.warnings);
        Ok(report)
    }

    /// Adds the file and position to the daemon's message, if that is about a rule.
    fn locate(&self, message: String) -> String {
        let mut rules = self.origins.iter();
        let located = rules.find_map(|(key, (file, rule))| {
            Some(Diagnostic::new(file, locate(rule, key, &message)?))
        });
        located.map_or(message, |diagnostic| diagnostic.to_string())
    }
}

fn parse_mapping(text: &str) -> std::io::Result<(PathBuf, PathBuf)> {
    let (from, to) = peermon_model::input::split_pair(text).map_err(std::io::Error::other)?;
    Ok((from.into(), std::path::absolute(to)?))
}

/// Returns the meaning of the paths in the configuration file `file`.
fn paths_in(file: &Path, options: &Options) -> Paths {
    let mut directory = std::path::absolute(file).unwrap_or(file.into());
    directory.pop();
    Paths {
        directory,
        mappings: options.map_path.clone(),
    }
}

fn fatal(problem: &impl std::fmt::Display) -> Failure {
    let lines = Vec::from_iter(problem.to_string().lines().map(sanitise));
    Failure::new(format!("{}\nNothing was changed.", lines.join("\n")))
}

fn job_differences(applied: AppliedSources) -> Vec<AlertDifference> {
    let difference = |effect, kind: &str, name, fields| AlertDifference {
        effect,
        kind: kind.into(),
        name,
        fields,
    };
    let added = applied
        .added
        .into_iter()
        .map(|name| (AlertEffect::Added, name, Vec::new()));
    let changed = applied
        .changed
        .into_iter()
        .map(|(name, fields)| (AlertEffect::Changed, name, fields));
    let removed = applied
        .removed
        .into_iter()
        .map(|name| (AlertEffect::Removed, name, Vec::new()));
    let jobs = added
        .chain(changed)
        .chain(removed)
        .map(|(effect, name, fields)| difference(effect, "scrape job", name, fields));
    let labels = || {
        difference(
            AlertEffect::Changed,
            "setting",
            "external labels and alert relabelling".into(),
            Vec::new(),
        )
    };
    jobs.chain(applied.site_labels_changed.then(labels))
        .collect()
}

fn print(
    report: &Report,
    site: &Site,
    lists_problems: bool,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    // Those that share a verb and need no details share a line.
    let is_alike = |a: &AlertDifference, b: &AlertDifference| {
        (a.effect, &a.kind, &a.fields) == (b.effect, &b.kind, &b.fields) && a.kind != "setting"
    };
    for alike in report.differences.chunk_by(is_alike) {
        let mut all = alike[0].clone();
        if alike.len() > 1 {
            all.kind = format!("{}:", count(alike.len(), &all.kind));
            all.name = Vec::from_iter(alike.iter().map(|one| one.name.as_str())).join(", ");
        }
        output.paragraph(&describe_difference(&all, !report.is_applied))?;
    }

    let jobs = site.sources.as_ref().map(|request| request.sources.len());
    let mut parts = Vec::from_iter(jobs.map(|jobs| count(jobs, "scrape job")));
    let (rules, receivers) = (site.alerts.rules.len(), site.alerts.receivers.len());
    let has_routes = site.alerts.routing.is_some();
    parts.extend((jobs.is_some() || rules > 0 || !has_routes).then(|| count(rules, "rule")));
    parts.extend((has_routes || receivers > 0).then(|| count(receivers, "receiver")));
    let changes = count(report.differences.len(), "change");
    output.line(&match report.is_applied {
        true => format!("Imported {}: {changes}.", parts.join(", ")),
        false => format!("Checked {}: {changes} to apply.", parts.join(", ")),
    })?;
    if let Some(sizing) = &report.sizing {
        output.paragraph(&sizing.describe())?;
    }

    for problem in report.problems.iter().filter(|_| lists_problems) {
        output.hint(&sanitise(&format!("warning: not kept: {problem}")))?;
    }
    let mut notes = report.notes.clone();
    notes.extend(report.overlaps.iter().map(ToString::to_string));
    print_notes(&notes, output)
}
