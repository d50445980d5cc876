use super::files::{Diagnostic, Format, Source, locate};
use super::shared::{count, describe_difference, print_notes};
use crate::Failure;
use crate::cli::AllowEmptyArg;
use crate::output::Output;
use peermon_alert::prometheus::{FileRule, assign_keys};
use peermon_alerts::api::{AlertChange, ApplyAlerts, ListAlertRules};
use peermon_api::{Api, ConnectionExt, Error};
use std::collections::BTreeMap;
use std::path::PathBuf;

/// The daemon's notes that are printed. A large file can have one for each rule.
const NOTES_MAX: usize = 10;

/// Add or replace the rules in Prometheus rule files, or the rules and receivers in TOML files
///
/// Prints what was added, changed and removed. If anything is invalid, nothing changes. See
/// docs/rules.md.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon alert apply rules/*.yml --prune --dry-run
  peermon alert rule list --toml > alerts.toml
  peermon alert apply alerts.toml --prune
  echo 'drain_limit = 5' | peermon alert apply -")]
pub(super) struct Args {
    /// The files, or - for standard input
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Remove other rules, and restore the default rules that the files do not mention
    #[arg(long)]
    prune: bool,
    #[command(flatten)]
    allow_empty: AllowEmptyArg,
    /// Print what would be added, changed and removed, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Print the result as JSON: differences and warnings
    #[arg(long)]
    json: bool,
}

pub(super) fn run(args: &Args, client: &dyn Api, output: &mut Output<'_>) -> Result<(), Failure> {
    let mut files = Files::default();
    files.request.prune = args.prune;
    files.request.dry_run = args.dry_run;
    for path in &args.files {
        match Source::read(path) {
            Ok(source) => files.add(&source),
            Err(error) => files.errors.push(error),
        }
    }
    if !files.errors.is_empty() {
        let errors: Vec<_> = files.errors.iter().map(Diagnostic::to_string).collect();
        return Err(nothing_changed(&errors.join("\n")));
    }
    files.name_imported_rules(client)?;
    if files.request.prune {
        let first = args.files[0].display().to_string();
        let without_rules = files.request.rules.is_empty().then_some(&first);
        if let Some(file) = files.empty.first().or(without_rules) {
            args.allow_empty.permit(file, "rules")?;
        }
    }

    let mut change = client.call(&files.request).map_err(|error| match error {
        Error::BadRequest(message) | Error::TooMany(message) => {
            nothing_changed(&files.locate(message))
        }
        error => error.into(),
    })?;
    let mut notes = Vec::from_iter(files.warnings.iter().map(Diagnostic::to_string));
    let shown = notes.len() + NOTES_MAX;
    notes.append(&mut change.warnings);
    if args.json {
        change.warnings = notes;
        return output.json(&change);
    }

    print_differences(&change, &files.request, output)?;
    if notes.len() > shown + 1 {
        let hidden = notes.split_off(shown).len();
        notes.push(format!("{hidden} more notes; --json prints them all"));
    }
    print_notes(&notes, output)
}

/// The contents of all files, as one request.
#[derive(Default)]
struct Files {
    request: ApplyAlerts,
    /// The file and position of each rule of the request.
    origins: BTreeMap<String, (String, FileRule)>,
    /// The rules of Prometheus files that are not in the request yet, and their files.
    imported: Vec<(String, FileRule)>,
    /// The files that define nothing.
    empty: Vec<String>,
    errors: Vec<Diagnostic>,
    warnings: Vec<Diagnostic>,
}

impl Files {
    fn add(&mut self, source: &Source) {
        let contents = source.rules();
        self.errors.extend(contents.errors);
        self.warnings.extend(contents.warnings);
        let settings = &contents.settings;
        if contents.rules.is_empty()
            && settings.receivers.is_empty()
            && settings.drain_limit.is_none()
        {
            self.empty.push(source.name.clone());
        }

        let mut repeated = Vec::new();
        for rule in contents.rules {
            if source.format == Format::Prometheus {
                self.imported.push((source.name.clone(), rule));
            } else if self.origins.contains_key(&rule.name) {
                repeated.push(format!("rule {}", rule.name));
            } else {
                self.insert(rule.name.clone(), source.name.clone(), rule);
            }
        }

        let settings = contents.settings;
        for (name, receiver) in settings.receivers {
            if self
                .request
                .receivers
                .insert(name.clone(), receiver)
                .is_some()
            {
                repeated.push(format!("receiver {name}"));
            }
        }
        if let Some(limit) = settings.drain_limit
            && self.request.drain_limit.replace(limit).is_some()
        {
            repeated.push("`drain_limit`".into());
        }
        if let Some(routing) = settings.routing
            && self.request.routing.replace(routing).is_some()
        {
            repeated.push("`routing`".into());
        }
        self.request.prune |= settings.prune;
        self.request.dry_run |= settings.dry_run;

        self.errors.extend(repeated.iter().map(|what| {
            let message = format!("{what} is also in an earlier file; remove one of them");
            Diagnostic::without_position(&source.name, message)
        }));
    }

    fn insert(&mut self, key: String, file: String, rule: FileRule) {
        self.request.rules.insert(key.clone(), rule.rule.clone());
        self.origins.insert(key, (file, rule));
    }

    /// Adds the rules of Prometheus files, whose names depend on the rules that exist.
    fn name_imported_rules(&mut self, client: &dyn Api) -> Result<(), Failure> {
        if self.imported.is_empty() {
            return Ok(());
        }
        let stored = client.call(&ListAlertRules {})?.into_iter();
        let stored = stored.map(|view| (view.name, view.rule)).collect();
        let taken = self.request.rules.keys().cloned().collect();

        let (files, mut rules): (Vec<_>, Vec<_>) = self.imported.drain(..).unzip();
        let keys = assign_keys(&mut rules, &stored, taken, self.request.prune);
        for (key, (file, rule)) in keys.into_iter().zip(files.into_iter().zip(rules)) {
            self.insert(key, file, rule);
        }
        Ok(())
    }

    /// Adds the file and position to the daemon's message, if that is about a rule.
    fn locate(&self, message: String) -> String {
        let located = self.origins.iter().find_map(|(key, (file, rule))| {
            Some(Diagnostic::new(file, locate(rule, key, &message)?))
        });
        located.map_or(message, |diagnostic| diagnostic.to_string())
    }
}

fn nothing_changed(problem: &str) -> Failure {
    Failure::new(format!("{problem}\nNothing was changed."))
}

fn print_differences(
    change: &AlertChange,
    request: &ApplyAlerts,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    for difference in &change.differences {
        output.line(&describe_difference(difference, request.dry_run))?;
    }

    let rules = count(request.rules.len(), "rule");
    let receivers = count(request.receivers.len(), "receiver");
    let changes = count(change.differences.len(), "change");
    output.line(&if request.dry_run {
        format!("Checked {rules} and {receivers}: {changes} to apply.")
    } else {
        format!("Applied {rules} and {receivers}: {changes}.")
    })
}
