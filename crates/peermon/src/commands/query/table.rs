//! The table of an instant query.

use crate::Failure;
use crate::commands::history::chart;
use crate::output::{Cell, Column, Output, Table, brief_series_name};
use peermon_api::chart::ChartSeries;
use peermon_model::names::NO_INSTANCE;
use peermon_promql::Query;

/// Prints one row per series in the order of the result, without columns that add nothing.
pub(super) fn print(
    query: &Query,
    series: &[ChartSeries],
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let shows_node = series.iter().any(|one| one.node != NO_INSTANCE);
    let shows_name = !is_name_obvious(query, series);
    let shows_series = shows_name || series.iter().any(|one| !one.labels.is_empty());

    let mut columns = Vec::new();
    columns.extend(shows_node.then_some(Column::text("NODE", 255).shrinks_to(8)));
    columns.extend(shows_series.then_some(Column::text("SERIES", 255).folds_to(24)));
    columns.push(Column::number("VALUE", 255));

    let mut table = Table::new(&columns);
    for one in series {
        let name = if shows_name {
            chart::name(one, std::slice::from_ref(query))
        } else {
            brief_series_name("", &one.labels)
        };
        let mut cells = Vec::new();
        cells.extend(shows_node.then(|| Cell::new(&one.node)));
        cells.extend(shows_series.then(|| Cell::new(name)));
        cells.push(Cell::new(last_value(one)));
        table.row(cells);
    }
    table.print(output.out, output.screen)
}

/// Formats the last value of a series in its unit.
pub(super) fn last_value(series: &ChartSeries) -> String {
    let value = series.points.last().map_or(f64::NAN, |(_, value)| *value);
    chart::format_value(series.unit, value)
}

/// Returns whether no series has a name, or all have the one that the query selects.
fn is_name_obvious(query: &Query, series: &[ChartSeries]) -> bool {
    let all_have = |name: &str| series.iter().all(|one| one.metric == name);
    let selectors = query.selectors();
    let is_selected = selectors.iter().all(|one| one.name().is_some_and(all_have));
    all_have(&query.to_string()) || (is_selected && !selectors.is_empty())
}
