//! The options of panels and queries that peermon does not apply.

use super::{first, list, number, text};
use crate::{Panel, PanelKind};
use serde_json::Value;

pub(super) const NUMBER_FOR_MISSING: &str = "missing values are shown as missing, not as a number";
pub(super) const PERCENT_STACKS: &str = "stacks show the values, and are not scaled to 100 %";

/// Describes the ignored options of a panel. `defaults` are those of its fields.
pub(super) fn options(json: &Value, defaults: &Value, panel: &Panel) -> Vec<&'static str> {
    let mut checks = time_options(json);
    checks.extend(field_options(json, defaults));
    checks.extend(match panel.kind {
        PanelKind::Timeseries => chart_options(json, defaults, panel),
        PanelKind::Heatmap => heat_map_options(json),
        PanelKind::Table => table_options(json),
        PanelKind::Stat | PanelKind::Gauge | PanelKind::Bars => value_options(json),
    });
    checks.extend([
        (
            is_set(&json["links"]) || is_set(&defaults["links"]),
            "links are left out",
        ),
        (
            json["alert"].is_object(),
            "alerts are left out; add them with `peermon alert rule add`",
        ),
    ]);
    problems(checks)
}

/// Describes the ignored options of a query.
pub(super) fn query_options(json: &Value, kind: PanelKind) -> Vec<&'static str> {
    problems(vec![
        (
            number(&json["intervalFactor"]).is_some_and(|factor| factor > 1.0),
            "a query's resolution is ignored, so its step can be shorter",
        ),
        (
            json["format"] == "heatmap" && kind != PanelKind::Heatmap,
            "buckets stay cumulative, except in heat maps",
        ),
        (
            is_set(&json["adhocFilters"]) || is_set(&json["scopes"]),
            "ad hoc filters are not applied; add them to the queries",
        ),
        (
            is_set(&json["groupByKeys"]),
            "group by variables are not applied; add `by` to the queries",
        ),
    ])
}

/// Whether a panel has an option, and what happens instead.
type Check = (bool, &'static str);

fn problems(checks: Vec<Check>) -> Vec<&'static str> {
    let found = checks.into_iter().filter(|(is_found, _)| *is_found);
    found.map(|(_, problem)| problem).collect()
}

fn time_options(json: &Value) -> Vec<Check> {
    vec![
        (
            is_set(&json["timeFrom"]) || is_set(&json["timeTo"]),
            "a panel's own time range is replaced by the dashboard's",
        ),
        (
            is_set(&json["timeShift"]),
            "a time shift is ignored; use `offset` in the queries",
        ),
        (
            is_set(first(&[&json["timeCompare"], &json["compareWith"]])),
            "a comparison with an earlier time is left out",
        ),
        (
            is_set(&json["maxDataPoints"]),
            "max data points is ignored, so the step and $__interval can differ",
        ),
    ]
}

fn field_options(json: &Value, defaults: &Value) -> Vec<Check> {
    vec![
        (
            is_set(&defaults["displayName"]),
            "a display name for all series is replaced by the query's legend",
        ),
        (
            number(&defaults["noValue"]).is_some()
                || json["nullPointMode"] == "null as zero"
                || defaults["nullValueMode"] == "null as zero",
            NUMBER_FOR_MISSING,
        ),
        (
            json["mappingType"] == 2 && is_set(&json["rangeMaps"]),
            "mappings of ranges and patterns to text are left out",
        ),
        (
            defaults["fieldMinMax"] == true,
            "all series share one minimum and maximum",
        ),
    ]
}

fn chart_options(json: &Value, defaults: &Value, panel: &Panel) -> Vec<Check> {
    let custom = &defaults["custom"];
    vec![
        (
            custom["stacking"]["mode"] == "percent"
                || (panel.stacked && json["percentage"] == true),
            PERCENT_STACKS,
        ),
        (
            is_set(&custom["transform"]),
            "a transform of all series, such as negative Y, is not applied",
        ),
        (
            matches!(text(&json["xaxis"]["mode"]), "series" | "histogram"),
            "series and histograms on the X axis are drawn over time instead",
        ),
    ]
}

fn heat_map_options(json: &Value) -> Vec<Check> {
    let options = &json["options"];
    vec![
        (
            options["calculate"] == true || json["dataFormat"] == "timeseries",
            "buckets are not calculated from the values; each series is a row",
        ),
        (
            // The default hides only zeros.
            number(&options["filterValues"]["le"]).is_some_and(|limit| limit > 1e-9)
                || number(&options["filterValues"]["ge"]).is_some(),
            "cells are not hidden by their values",
        ),
    ]
}

fn table_options(json: &Value) -> Vec<Check> {
    let footer = &json["fieldConfig"]["defaults"]["custom"]["footer"];
    let shows_history = |query: &Value| query["instant"] != true && query["hide"] != true;
    vec![
        (
            json["options"]["footer"]["show"] == true || is_set(&footer["reducers"]),
            "the totals below a table are left out",
        ),
        (
            list(&json["targets"]).iter().any(shows_history),
            "a table shows the last value of each series, not its values over time",
        ),
        (
            json["transform"] == "timeseries_aggregations",
            "the calculated columns of a table are replaced by the last value",
        ),
    ]
}

fn value_options(json: &Value) -> Vec<Check> {
    let options = &json["options"];
    let reduce = first(&[&options["reduceOptions"], &options["fieldOptions"]]);
    let percentages = [&options["displayLabels"], &options["legend"]["values"]];
    vec![
        (
            reduce["values"] == true,
            "each series is reduced to one value, instead of showing all values up to a limit",
        ),
        (
            list(&reduce["calcs"]).len() > 1,
            "only the first of several calculations is shown",
        ),
        (
            is_set(&reduce["fields"]) || is_set(&json["tableColumn"]),
            "a choice of fields is ignored, and the value is shown",
        ),
        (
            options["showPercentChange"] == true,
            "the change in percent is left out",
        ),
        (options["stacking"] == "percent", PERCENT_STACKS),
        (
            percentages
                .iter()
                .any(|shown| list(shown).contains(&"percent".into())),
            "bars show the values, not their shares in percent",
        ),
    ]
}

/// Returns whether an option is neither absent nor empty.
fn is_set(json: &Value) -> bool {
    json.is_number() || !text(json).is_empty() || !list(json).is_empty()
}
