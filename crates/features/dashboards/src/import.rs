//! Reads a dashboard file, and lists what cannot be shown.

use crate::report::Report;
use crate::{Dashboard, Invalid, grafana};
use peermon_model::Pattern;
use peermon_promql::Query;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::sync::LazyLock;
use utoipa::ToSchema;

/// The variables that the web UI derives from the time range.
const TIME_VARIABLES: [&str; 8] = [
    "__interval",
    "__interval_ms",
    "__rate_interval",
    "__range",
    "__range_s",
    "__range_ms",
    "__from",
    "__to",
];

/// `$name`, `${name}`, `${name:format}` or `[[name]]`. `$1` belongs to `label_replace`.
static REFERENCE: LazyLock<Pattern> = LazyLock::new(|| {
    Pattern::new(r"\$([A-Za-z_]\w*)|\$\{([A-Za-z_]\w*)(?::\w+)?\}|\[\[([A-Za-z_]\w*)\]\]")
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
    let dashboard = if grafana::v2::is_v2(json) {
        grafana::v2::convert(json, &mut report)
    } else if grafana::is_classic(json) || (resource.is_some() && json["rows"].is_array()) {
        grafana::convert(json, &mut report)
    } else if json["rows"].is_array() {
        serde_path_to_error::deserialize(json)?
    } else {
        return Err(Invalid::NotADashboard);
    };
    dashboard.validate()?;

    for panel in dashboard.panels() {
        let intervals = panel.queries.iter().map(|query| &query.min_interval);
        for interval in intervals.chain([&panel.min_interval]) {
            if let (_, Some(name)) = expand(interval, &dashboard) {
                let problem = format!("a minimum interval uses the undefined variable ${name}");
                report.add(&panel.title, problem);
            }
        }
        for query in &panel.queries {
            if let Some(problem) = query_problem(&query.expr, &dashboard) {
                report.add(&panel.title, problem);
            }
        }
    }
    let unsupported = report
        .into_problems()
        .map(|(problem, places)| Unsupported { problem, places })
        .collect();
    Ok(Imported {
        dashboard,
        unsupported,
    })
}

/// Parses a query with an example in the place of each variable.
fn query_problem(expr: &str, dashboard: &Dashboard) -> Option<String> {
    let (expanded, unknown) = expand(expr, dashboard);
    // `label_replace` can refer to a named group in the same way.
    if let Some(name) = unknown.filter(|name| !expr.contains(&format!("<{name}>"))) {
        return Some(format!("a query uses the undefined variable ${name}"));
    }
    let error = Query::parse(&expanded).err()?.to_string();
    let first_line = error.lines().next().unwrap_or_default();
    Some(format!("a query cannot run: {first_line}"))
}

/// Replaces each variable with an example. Also returns the name of one that is undefined.
fn expand(text: &str, dashboard: &Dashboard) -> (String, Option<String>) {
    let mut unknown = None;
    let expanded = REFERENCE.replace_all(text, |reference| {
        let name = (1..=3).find_map(|group| reference.get(group));
        let name = name.unwrap_or_default();
        let variable = dashboard.variables.iter().find(|v| v.name == name);
        if variable.is_none() && !TIME_VARIABLES.contains(&name) {
            unknown = Some(name.to_string());
        }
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
    (expanded.to_string(), unknown)
}
