//! Reads a dashboard file, and lists what cannot be shown.

use crate::report::Report;
use crate::{Dashboard, Invalid, Panel, Variable, grafana};
use peermon_model::Pattern;
use peermon_promql::Query;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::sync::LazyLock;
use utoipa::ToSchema;

/// The variables that the web UI derives from the time range.
const TIME_VARIABLES: [&str; 9] = [
    "__interval",
    "__interval_ms",
    "__rate_interval",
    "__rate_interval_ms",
    "__range",
    "__range_s",
    "__range_ms",
    "__from",
    "__to",
];

/// The formats that the web UI can give to a variable.
const FORMATS: [&str; 7] = [
    "raw",
    "csv",
    "pipe",
    "regex",
    "text",
    "value",
    "date:seconds",
];

/// `$name`, `${name}`, `${name:format}` or `[[name:format]]`. `$1` belongs to `label_replace`.
static REFERENCE: LazyLock<Pattern> = LazyLock::new(|| {
    Pattern::new(
        r"\$([A-Za-z_]\w*)|\$\{([A-Za-z_][\w.]*)(?::([^}]+))?\}|\[\[([A-Za-z_]\w*)(?::(\w+))?\]\]",
    )
    .expect("the pattern is valid")
});

/// The result of reading a file.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = ImportedDashboard)]
pub struct Imported {
    /// What can be shown.
    pub dashboard: Dashboard,
    /// What was left out or changed, and the queries that cannot run.
    pub unsupported: Vec<Unsupported>,
}

/// Something in a file that peermon does not show as its author intended.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = UnsupportedFeature)]
pub struct Unsupported {
    /// What it is, and what happens instead.
    pub problem: String,
    /// The titles of the panels and rows, or the variables, that have it.
    pub places: Vec<String>,
    /// Whether those panels show the problem in place of their numbers.
    #[serde(default)]
    pub hides_numbers: bool,
}

/// Reads the JSON of a Grafana dashboard, or of a [`Dashboard`].
///
/// # Errors
///
/// Fails if the text is in neither format, or the dashboard exceeds a limit.
pub fn import(text: &str) -> Result<Imported, Invalid> {
    let json: Value = serde_json::from_str(text)?;
    // Both Grafana's API and ours wrap the dashboard.
    let json = json.get("dashboard").unwrap_or(&json);
    let resource = grafana::resource_spec(json);
    let json = resource.unwrap_or(json);

    let mut report = Report::default();
    let mut dashboard = if grafana::v2::is_v2(json) {
        grafana::v2::convert(json, &mut report)
    } else if grafana::is_classic(json) || (resource.is_some() && json["rows"].is_array()) {
        grafana::convert(json, &mut report)
    } else if json["rows"].is_array() {
        serde_path_to_error::deserialize(json)?
    } else {
        return Err(Invalid::NotADashboard);
    };
    dashboard.validate()?;
    dashboard.notes.extend(report.lines());

    let mut reasons = Report::default();
    let Dashboard {
        rows, variables, ..
    } = &mut dashboard;
    for panel in rows.iter_mut().flat_map(|row| &mut row.panels) {
        let unknown = unknown_reference(panel, variables).filter(|_| panel.unsupported.is_empty());
        // In a file of our own, the author sees the failing query and corrects it.
        if panel.grafana.is_some() {
            panel.unsupported.extend(unknown);
        } else if let Some(problem) = unknown {
            report.add(&panel.title, problem);
        }

        for reason in &panel.unsupported {
            reasons.add(&panel.title, reason);
        }
        for note in &panel.notes {
            report.add(&panel.title, note);
        }
        if panel.unsupported.is_empty() {
            for problem in panel
                .queries
                .iter()
                .filter_map(|query| syntax_problem(&query.expr, variables))
            {
                report.add(&panel.title, problem);
            }
        }
    }

    let entries = |report: Report, hides_numbers| {
        report
            .into_problems()
            .map(move |(problem, places)| Unsupported {
                problem,
                places,
                hides_numbers,
            })
    };
    Ok(Imported {
        dashboard,
        unsupported: entries(reasons, true)
            .chain(entries(report, false))
            .collect(),
    })
}

/// Describes a reference to a variable that the web UI cannot replace.
fn unknown_reference(panel: &Panel, variables: &[Variable]) -> Option<String> {
    let queries = panel.queries.iter();
    let mut texts = Vec::from_iter(queries.flat_map(|query| [&query.expr, &query.min_interval]));
    texts.push(&panel.min_interval);
    texts.extend(
        panel
            .grafana
            .iter()
            .flat_map(|view| [&view.time_from, &view.time_shift]),
    );

    texts.into_iter().find_map(|text| {
        REFERENCE.captures_iter(text).find_map(|reference| {
            let name = [1, 2, 4]
                .into_iter()
                .find_map(|group| reference.get(group))?;
            let format = reference.get(3).or(reference.get(5));
            let is_defined =
                TIME_VARIABLES.contains(&name) || variables.iter().any(|v| v.name == name);
            // `label_replace` can refer to a named group in the same way.
            if !is_defined && !text.contains(&format!("<{name}>")) {
                return Some(format!("it uses the undefined variable ${name}"));
            }
            let format = format.filter(|format| !FORMATS.contains(format))?;
            Some(format!(
                "the format {format:?} of a variable is not supported"
            ))
        })
    })
}

/// Parses a query with an example in the place of each variable.
fn syntax_problem(expr: &str, variables: &[Variable]) -> Option<String> {
    let expanded = REFERENCE.replace_all(expr, |reference| {
        let name = [1, 2, 4].into_iter().find_map(|group| reference.get(group));
        let name = name.unwrap_or_default();
        let variable = variables.iter().find(|v| v.name == name);
        let known_value = variable.and_then(|variable| {
            let mut values = variable.selected.iter().chain(&variable.values);
            values.find(|value| !value.starts_with('$') && !value.contains(['"', '\\']))
        });
        match known_value {
            Some(value) => value.clone(),
            // A number is also a valid duration.
            None if name.starts_with("__") => "60".into(),
            None => "x".into(),
        }
    });
    let error = Query::parse(&expanded).err()?.to_string();
    let first_line = error.lines().next().unwrap_or_default();
    Some(format!("a query cannot run: {first_line}"))
}
