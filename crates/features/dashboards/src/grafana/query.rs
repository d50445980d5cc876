//! The queries of a panel, and their data sources.

use super::support::{self, Findings, is_set};
use super::{File, first, list, text};
use crate::model::{QUERIES_MAX, is_interval};
use crate::{PanelQuery, QueryFormat};
use serde_json::Value;
use std::collections::BTreeSet;

/// What surrounds the name of a variable.
const REFERENCE_MARKS: [char; 5] = ['$', '{', '}', '[', ']'];

/// Returns the PromQL queries that are not hidden, and refuses all others.
pub(super) fn convert_all(panel: &Value, file: &File, findings: &mut Findings) -> Vec<PanelQuery> {
    let shared = &panel["datasource"];
    let is_mixed = identity(shared) == "-- Mixed --";
    let mut servers = BTreeSet::new();
    let mut queries = Vec::new();
    for target in list(&panel["targets"]) {
        if target["hide"] == true {
            continue;
        }
        let own = &target["datasource"];
        if identity(own) == "__expr__" || own["type"] == "__expr__" {
            findings.refuse("an expression over other queries");
            continue;
        }

        let sources = if is_mixed { [own, own] } else { [own, shared] };
        let mut plugins = sources
            .into_iter()
            .filter_map(|source| plugin(source, file));
        if let Some(other) = plugins.find(|plugin| !speaks_promql(plugin)) {
            findings.refuse(&format!("the data source {other:?}"));
        } else if !text(&target["expr"]).trim().is_empty() {
            servers.insert(identity(own).trim_matches(REFERENCE_MARKS));
            queries.push(convert(target, findings));
        } else if target.get("expr").is_none() && has_other_query(target) {
            findings.refuse("a query that is not PromQL");
        }
    }

    servers.remove("");
    if is_mixed && servers.len() > 1 {
        findings.refuse("a panel with several data sources");
    }
    if queries.len() > QUERIES_MAX {
        findings.refuse(&format!("a panel with more than {QUERIES_MAX} queries"));
        queries.truncate(QUERIES_MAX);
    }
    queries
}

fn convert(target: &Value, findings: &mut Findings) -> PanelQuery {
    findings.sift(target, &support::QUERY);
    let format = &target["format"];
    findings.require(
        "query format",
        format,
        "time_series timeseries table heatmap",
    );
    PanelQuery {
        expr: text(&target["expr"]).trim().into(),
        legend: text(&target["legendFormat"]).into(),
        instant: target["instant"] == true && target["range"] != true,
        min_interval: min_interval(&target["interval"], findings),
        id: text(&target["refId"]).into(),
        format: match text(format) {
            "table" => QueryFormat::Table,
            "heatmap" => QueryFormat::Heatmap,
            _ => QueryFormat::Series,
        },
    }
}

/// Older versions write a minimum as `>10m`.
pub(super) fn min_interval(json: &Value, findings: &mut Findings) -> String {
    let written = json
        .as_number()
        .map_or(text(json).into(), ToString::to_string);
    let interval = written.trim().trim_start_matches('>').trim_start();
    if is_interval(interval) {
        return interval.into();
    }
    findings.refuse(&format!("the minimum interval {interval:?}"));
    String::new()
}

/// Before version 33 of the model, a data source is only a name.
fn identity(source: &Value) -> &str {
    text(first(&[&source["uid"], source]))
}

/// Returns the type of a data source, if the file tells it.
fn plugin<'a>(source: &'a Value, file: &'a File) -> Option<&'a str> {
    let name = identity(source);
    if name.starts_with("-- ") {
        return Some(name).filter(|name| *name != "-- Mixed --");
    }
    let variable = name.trim_matches(REFERENCE_MARKS);
    let declared = file.data_sources.get(variable).map(String::as_str);
    let plugin = declared.or(source["type"].as_str());
    plugin.filter(|plugin| !plugin.is_empty() && !plugin.starts_with('$'))
}

fn speaks_promql(plugin: &str) -> bool {
    plugin.contains("prometheus")
        || (plugin.contains("victoriametrics") && !plugin.contains("logs"))
}

/// Returns whether a target without PromQL is more than the empty query of a new panel.
fn has_other_query(target: &Value) -> bool {
    let mut options = target.as_object().into_iter().flatten();
    let is_query = |name: &str| !support::has(support::QUERY.applied, name);
    options.any(|(name, value)| is_set(value) && is_query(name) && name != "intervalFactor")
        || target["datasource"].is_string()
}
