//! One chart and table of statistics per unit.

use crate::Failure;
use crate::clock::format_time;
use crate::output::{Cell, Column, Output, Table, brief_series_name, sanitise};
use owo_colors::{AnsiColors, Style};
use peermon_api::chart::{Chart, ChartSeries};
use peermon_model::names::NO_INSTANCE;
use peermon_model::{Timestamp, Unit, units};
use peermon_promql::Query;
use peermon_tui::plot::{Ink, Plot};
use std::collections::BTreeMap;
use std::ops::Range;

/// About the number of dots across a chart.
pub(crate) const POINTS: u32 = 300;
const HEIGHT: usize = 13;
const PIPE_WIDTH: usize = 80;
/// A chart draws one series per colour.
const COLOURS: [AnsiColors; 6] = {
    use AnsiColors::{Blue, Cyan, Green, Magenta, Red, Yellow};
    [Cyan, Yellow, Magenta, Green, Blue, Red]
};
/// A trend that explains less of the variance than this is marked as uncertain.
const GOOD_FIT: f64 = 0.5;

/// Prints the result of `queries`.
pub(crate) fn print(
    response: &Chart,
    queries: &[Query],
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for series in &response.series {
        groups.entry(series.unit.name()).or_default().push(series);
    }
    if !groups.is_empty() {
        let step = match response.step {
            0.0 => "as stored".into(),
            step => format!("step {}", units::seconds(step)),
        };
        let from = format_time(response.from);
        let to = format_time(response.to);
        output.paragraph(&format!("{from} to {to}, {step}"))?;
    }

    for mut group in groups.into_values() {
        if group.len() > COLOURS.len() {
            let rank = |series| mean(series).unwrap_or(f64::MIN);
            group.sort_by(|a, b| rank(b).total_cmp(&rank(a)));
        }
        print_plot(response, &group[..group.len().min(COLOURS.len())], output)?;
        print_statistics(&group, queries, output)?;
        if group.len() > COLOURS.len() {
            output
                .hint("The chart shows the six highest series; sum() or avg() combines series.")?;
        }

        let forecasts = group
            .iter()
            .filter_map(|series| describe_forecast(series, queries, response.to));
        for (index, text) in forecasts.enumerate() {
            if index == 0 {
                output.line("")?;
            }
            output.paragraph(&sanitise(&text))?;
        }
    }
    Ok(())
}

/// Returns the name and labels of a series in the result of `queries`.
pub(crate) fn name(series: &ChartSeries, queries: &[Query]) -> String {
    let is_nameless = queries
        .iter()
        .any(|query| query.as_selector().is_none() && query.to_string() == series.metric);
    if !is_nameless {
        return brief_series_name(&series.metric, &series.labels);
    }

    let labels = brief_series_name("", &series.labels);
    match queries {
        _ if labels.is_empty() => series.metric.clone(),
        [_] => labels,
        _ => format!("{} {labels}", series.metric),
    }
}

/// Formats a value in its unit. A small number keeps three digits, so that it does not look like 0.
pub(crate) fn format_value(unit: Unit, value: f64) -> String {
    let suffix = match unit {
        Unit::None | Unit::Count => "",
        Unit::PerSecond => "/s",
        _ => return units::format(unit, value),
    };
    match value.abs() {
        size if size > 0.0 && size < 1e-4 => format!("{value:.2e}{suffix}"),
        size if size > 0.0 && size < 0.01 => {
            let decimals = (2.0 - size.log10().floor()) as usize;
            format!("{value:.decimals$}{suffix}")
        }
        _ => units::format(unit, value),
    }
}

/// Returns the time of the first point if more than half of the chart would be empty before it.
pub(crate) fn late_start<'a>(
    range: &Range<Timestamp>,
    series: impl Iterator<Item = &'a [(Timestamp, f64)]>,
) -> Option<Timestamp> {
    let first = series.filter_map(|points| Some(points.first()?.0)).min()?;
    (first.since(range.start) > range.end.since(first)).then_some(first)
}

fn print_plot(
    response: &Chart,
    series: &[&ChartSeries],
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let forecast = series.iter().find_map(|series| series.forecast);
    let range = response.from..forecast.map_or(response.to, |forecast| forecast.time);
    let plot = Plot {
        series,
        range,
        events: &[],
    };

    output.line("")?;
    for row in plot.render(output.screen.width.unwrap_or(PIPE_WIDTH), HEIGHT) {
        let painted = row.iter().map(|(text, ink)| match ink {
            _ if text == " " => text.clone(),
            Ink::Series(index) => output.screen.paint(text, style(*index)),
            Ink::Faint | Ink::Event => output.screen.paint(text, Style::new().dimmed()),
        });
        let line: String = painted.collect();
        output.line(line.trim_end())?;
    }
    output.line("")
}

fn print_statistics(
    group: &[&ChartSeries],
    queries: &[Query],
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let mut table = Table::new(&[
        Column::text("NODE", 255).shrinks_to(8),
        Column::text("SERIES", 250).folds_to(24),
        Column::number("MIN", 100),
        Column::number("MEAN", 240),
        Column::number("MAX", 230),
        Column::number("LAST", 110),
    ]);
    for (index, series) in group.iter().enumerate() {
        let values = series.points.iter().map(|point| point.1);
        let extremes = values
            .chain(series.bands.iter().flat_map(|band| [band.0, band.1]))
            .filter(|value| !value.is_nan());
        let cell = |value| Cell::optional(value, |value| format_value(series.unit, value));
        table.row(vec![
            Cell::new(&series.node).styled(style(index)),
            Cell::new(name(series, queries)).styled(style(index)),
            cell(extremes.clone().reduce(f64::min)),
            cell(mean(series)),
            cell(extremes.reduce(f64::max)),
            cell(series.points.last().map(|point| point.1)),
        ]);
    }
    output.prose_table(table)
}

fn describe_forecast(series: &ChartSeries, queries: &[Query], now: Timestamp) -> Option<String> {
    let forecast = series.forecast?;
    let until = |time: Timestamp| units::seconds(time.since(now).as_secs_f64());
    let name = name(series, queries);
    let format = |value| format_value(series.unit, value);
    let is_space = |limit| match limit {
        1.0 => series.metric == "peermon_filesystem_used_ratio",
        _ => series.metric == "node_filesystem_avail_bytes",
    };

    let text = match forecast.limit.zip(forecast.limit_time) {
        _ if forecast.slope == 0.0 => format!("{name} is steady"),
        Some((limit, time)) if is_space(limit) => {
            let mount = series.labels.get("mountpoint").unwrap_or(&name);
            format!("{mount} is full in {}", until(time))
        }
        Some((limit, time)) if time <= forecast.time => {
            format!("{name} reaches {} in {}", format(limit), until(time))
        }
        _ => format!(
            "{name} reaches {} in {}",
            format(forecast.value),
            until(forecast.time)
        ),
    };
    let caveat = if forecast.r_squared < GOOD_FIT {
        " (uncertain: no clear trend)"
    } else {
        ""
    };
    Some(match series.node.as_str() {
        NO_INSTANCE => format!("{text}{caveat}"),
        node => format!("{node}: {text}{caveat}"),
    })
}

/// Returns the mean of the finite values.
fn mean(series: &ChartSeries) -> Option<f64> {
    let values = series.points.iter().map(|point| point.1);
    let finite = values.filter(|value| value.is_finite());
    let count = finite.clone().count();
    (count > 0).then(|| finite.sum::<f64>() / count as f64)
}

fn style(index: usize) -> Style {
    COLOURS
        .get(index)
        .map_or_else(Style::new, |colour| Style::new().color(*colour))
}
