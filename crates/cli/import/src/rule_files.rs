//! Reads and checks rule files, in TOML and in Prometheus's format.

use peermon_alert::RuleError;
use peermon_alert::prometheus::{FileRule, Position, Problem, RuleFile};
use peermon_alerts::api::ApplyAlerts;
use peermon_model::{Registry, text};
use serde::Serialize;
use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::sync::LazyLock;

/// The size of a file. It is several times what the cluster settings hold.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// The sections by which YAML files are recognised. The first match applies.
const SECTIONS: [(Format, &str); 4] = [
    (Format::Prometheus, "groups"),
    (Format::Routes, "route receivers inhibit_rules"),
    (Format::Tests, "tests group_eval_order"),
    (
        Format::Jobs,
        "alerting global remote_read remote_write rule_files scrape_config_files scrape_configs",
    ),
];

/// The metrics that every daemon has.
static BUILTIN: LazyLock<Registry> = LazyLock::new(|| Registry::new(peermon_agent::metric_lists()));

/// An error or a warning about a file.
#[derive(Clone, Debug, Serialize)]
pub struct Diagnostic {
    file: String,
    #[serde(flatten)]
    position: Option<Position>,
    message: String,
}

impl Diagnostic {
    /// Creates a diagnostic about a problem in `file`.
    pub fn new(file: &str, problem: Problem) -> Diagnostic {
        Diagnostic {
            file: file.into(),
            position: Some(problem.position),
            message: problem.message,
        }
    }

    /// Creates a diagnostic about a position in `file`.
    pub fn at(file: &str, position: Position, message: String) -> Diagnostic {
        Diagnostic::new(file, Problem { position, message })
    }

    /// Creates a diagnostic about `file` as a whole.
    pub fn without_position(file: &str, message: impl Into<String>) -> Diagnostic {
        Diagnostic {
            file: file.into(),
            position: None,
            message: message.into(),
        }
    }
}

impl fmt::Display for Diagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.position {
            Some(position) => write!(f, "{}:{position}: {}", self.file, self.message),
            None => write!(f, "{}: {}", self.file, self.message),
        }
    }
}

/// The text of a file.
pub struct Source {
    /// The path, for messages.
    pub name: String,
    /// The contents.
    pub text: String,
    /// The kind of file, judged by its name and contents.
    pub format: Format,
}

/// The kind of a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Format {
    /// Rules and other alert settings in peermon's own format.
    Toml,
    /// A rule file of Prometheus.
    Prometheus,
    /// Unit tests of rules, as for `promtool test rules`.
    Tests,
    /// A `prometheus.yml`.
    Jobs,
    /// An `alertmanager.yml`.
    Routes,
}

/// The rules of a file.
#[derive(Default)]
pub struct Contents {
    /// The rules that could be parsed.
    pub rules: Vec<FileRule>,
    /// What a TOML file has besides rules.
    pub settings: ApplyAlerts,
    /// The problems that make the file invalid.
    pub errors: Vec<Diagnostic>,
    /// The problems that do not.
    pub warnings: Vec<Diagnostic>,
    /// The valid fields that the rules lack, although they would change a result.
    pub unsupported: Vec<Diagnostic>,
}

impl Source {
    /// Reads a file, or standard input for `-`.
    pub fn read(path: &Path) -> Result<Source, Diagnostic> {
        let name = path.display().to_string();
        let text = match name.as_str() {
            "-" => text::read(std::io::stdin(), FILE_BYTES_MAX),
            _ => std::fs::File::open(path).and_then(|file| text::read(file, FILE_BYTES_MAX)),
        };
        let text = text.map_err(|error| {
            Diagnostic::without_position(&name, format!("cannot read the file: {error}"))
        })?;

        let is_toml = match path.extension().and_then(|extension| extension.to_str()) {
            Some("toml") => true,
            Some("yml" | "yaml") => false,
            _ => looks_like_toml(&text),
        };
        let format = match is_toml {
            true => Format::Toml,
            false => yaml_format(path, &text),
        };
        Ok(Source { name, text, format })
    }

    /// Returns whether [`Source::rules`] has no error about this rule of a Prometheus file.
    pub fn accepts(rule: &FileRule) -> bool {
        check(rule, Format::Prometheus).is_none()
    }

    /// Parses the rules, and makes the checks that need no daemon.
    pub fn rules(&self) -> Contents {
        let mut settings = ApplyAlerts::default();
        let mut file = RuleFile::default();
        match self.format {
            Format::Prometheus => file = RuleFile::parse(&self.text),
            Format::Toml => match parse_toml(&self.text) {
                Ok(parsed) => (file.rules, settings) = parsed,
                Err(problem) => file.errors.push(problem),
            },
            Format::Jobs | Format::Routes => file.errors.push(Problem {
                position: Position::START,
                message: "this is a configuration file, not a rule file; use `peermon import`"
                    .into(),
            }),
            Format::Tests => file.errors.push(Problem {
                position: Position::START,
                message: "this file has tests, not rules; run it with `peermon alert check`".into(),
            }),
        }

        file.errors.extend(
            file.rules
                .iter()
                .filter_map(|rule| check(rule, self.format)),
        );
        file.errors.sort_by_key(|error| error.position.line);
        let locate = |problem| Diagnostic::new(&self.name, problem);
        let mut errors = Vec::from_iter(file.errors.into_iter().map(locate));
        for message in check_settings(&file.rules, &settings) {
            errors.push(Diagnostic::without_position(&self.name, message));
        }
        Contents {
            rules: file.rules,
            settings,
            errors,
            warnings: file.warnings.into_iter().map(locate).collect(),
            unsupported: file.unsupported.into_iter().map(locate).collect(),
        }
    }
}

/// Places the daemon's message about the rule that is stored as `key`. Returns `None` if the message
/// is about something else.
pub fn locate(rule: &FileRule, key: &str, message: &str) -> Option<Problem> {
    let rest = message.strip_prefix(&format!("rule {key}"))?;
    let detail = rest.strip_prefix(", ").or(rest.strip_prefix(": "))?;
    let mut fields = rule.fields.iter();
    let field = fields.find(|(field, _)| detail.starts_with(&format!("`{field}`")));
    Some(Problem {
        position: field.map_or(rule.position, |(_, position)| *position),
        message: format!("rule {}{rest}", rule.name),
    })
}

fn check(rule: &FileRule, format: Format) -> Option<Problem> {
    // A rule from a Prometheus file gets a valid name when it is applied.
    let key = if format == Format::Toml {
        &rule.name
    } else {
        "imported"
    };
    let error = peermon_alerts::check_rule(key, &rule.rule, &BUILTIN).err()?;
    Some(problem(rule, error))
}

/// Finds a metric that looks like a misspelt built-in one. Only a daemon can know that it exists.
pub fn misspelling(rule: &FileRule) -> Option<Problem> {
    let error = peermon_alerts::find_misspelling(&rule.name, &rule.rule, &BUILTIN, &|_| false)?;
    Some(problem(rule, error))
}

fn problem(rule: &FileRule, mut error: RuleError) -> Problem {
    error.rule.clone_from(&rule.name);
    let field = error.field.and_then(|field| rule.fields.get(field));
    Problem {
        position: *field.unwrap_or(&rule.position),
        message: error.to_string(),
    }
}

/// Returns the mistakes that are not in one rule: invalid receivers, and more than a cluster stores.
fn check_settings(rules: &[FileRule], settings: &ApplyAlerts) -> Vec<String> {
    let mut mistakes = Vec::new();
    for (name, receiver) in &settings.receivers {
        if let Err(error) = peermon_alerts::check_receiver(name, receiver) {
            mistakes.push(format!("receiver {name}: {error}"));
        }
    }

    // An unchanged default rule is not stored.
    let defaults = peermon_alert::default_rules();
    let stored = rules
        .iter()
        .filter(|one| defaults.get(&one.name) != Some(&one.rule));
    let sizes = Vec::from_iter(stored.map(|one| serde_json::json!(one.rule).to_string().len()));
    let size =
        peermon_alerts::check_size(sizes.len(), sizes.iter().sum(), settings.receivers.len());
    mistakes.extend(size.err().map(|error| error.to_string()));
    mistakes
}

/// A file without any known section has rules, unless it has the usual name of a configuration.
fn yaml_format(path: &Path, text: &str) -> Format {
    let sections = peermon_yaml::sections(text);
    let is_present = |name| sections.iter().any(|section| section == name);
    let known = SECTIONS
        .iter()
        .find(|(_, names)| names.split(' ').any(is_present));
    match (known, path.file_stem().and_then(|stem| stem.to_str())) {
        (Some((format, _)), _) => *format,
        (None, Some("prometheus")) => Format::Jobs,
        (None, Some("alertmanager")) => Format::Routes,
        _ => Format::Prometheus,
    }
}

/// Returns whether the first line that is no comment is a table header or an assignment.
fn looks_like_toml(text: &str) -> bool {
    let mut lines = text.lines().map(str::trim);
    let first = lines.find(|line| !line.is_empty() && !line.starts_with('#'));
    first.is_none_or(|line| {
        line.starts_with('[') || line.split(':').next().is_some_and(|key| key.contains('='))
    })
}

/// Returns the rules, and the rest of the file.
fn parse_toml(text: &str) -> Result<(Vec<FileRule>, ApplyAlerts), Problem> {
    type Fields = BTreeMap<toml::Spanned<String>, serde::de::IgnoredAny>;
    #[derive(serde::Deserialize, Default)]
    struct Spans {
        rules: BTreeMap<toml::Spanned<String>, Fields>,
    }

    let mut settings: ApplyAlerts = toml::from_str(text).map_err(|error| Problem {
        position: position(text, error.span().map_or(0, |span| span.start)),
        message: error.message().into(),
    })?;
    let spans: Spans = toml::from_str(text).unwrap_or_default();
    let start = |key: &toml::Spanned<String>| position(text, key.span().start);

    let mut rules = Vec::new();
    for (name, rule) in std::mem::take(&mut settings.rules) {
        let written = spans.rules.get_key_value(name.as_str());
        let fields = written.into_iter().flat_map(|(_, fields)| fields.keys());
        rules.push(FileRule {
            position: written.map_or(Position::START, |(name, _)| start(name)),
            fields: fields
                .map(|field| (field.get_ref().clone(), start(field)))
                .collect(),
            name,
            rule,
        });
    }
    rules.sort_by_key(|rule| rule.position.line);
    Ok((rules, settings))
}

fn position(text: &str, offset: usize) -> Position {
    let before = text.get(..offset).unwrap_or_default();
    let line = before.rsplit('\n').next().unwrap_or_default();
    Position {
        line: before.matches('\n').count() as u64 + 1,
        column: line.chars().count() as u64 + 1,
    }
}
