//! Line charts made of Braille characters, shared by `peermon top` and `peermon history`.

use jiff::tz::TimeZone;
use peermon_api::chart::ChartSeries;
use peermon_model::{Timestamp, Unit, units};
use std::ops::Range;

/// Columns for the labels of the value axis.
const LABEL_WIDTH: usize = 10;
/// The bit of each dot in a Braille character, by row and column.
const DOTS: [[u8; 2]; 4] = [[0x01, 0x08], [0x02, 0x10], [0x04, 0x20], [0x40, 0x80]];

/// What a piece of a chart shows, which decides its colour.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ink {
    /// Axes, their labels, and the band between minimum and maximum.
    Faint,
    /// The series with this index.
    Series(usize),
    /// An event marker.
    Event,
}

/// A chart of series that share a unit. Values that are not finite leave gaps.
#[derive(Debug)]
pub struct Plot<'a> {
    /// The lines. A single series is drawn with its band.
    pub series: &'a [&'a ChartSeries],
    /// The time axis.
    pub range: Range<Timestamp>,
    /// Times to mark on the axis.
    pub events: &'a [Timestamp],
}

impl Plot<'_> {
    /// Returns the rows of the chart, including two for the time axis.
    pub fn render(&self, width: usize, height: usize) -> Vec<Vec<(String, Ink)>> {
        let columns = width.saturating_sub(LABEL_WIDTH + 2).max(2);
        let rows = height.saturating_sub(2).max(2);
        let mut canvas = Canvas {
            cells: vec![vec![Cell::Empty; columns]; rows],
            times: self.range.clone(),
            values: self.value_range(),
        };
        for (time, (min, max)) in self.band() {
            canvas.shade(time, min, max);
        }
        for (index, series) in self.series.iter().enumerate().rev() {
            canvas.trace(index, series);
        }

        let unit = self.series.first().map_or(Unit::None, |series| series.unit);
        let Range {
            start: low,
            end: high,
        } = canvas.values;
        let mut lines = Vec::new();
        for (row, cells) in canvas.cells.iter().enumerate() {
            let label = if row == 0 || row * 2 == rows - 1 || row == rows - 1 {
                let value = high - (high - low) * (row as f64 / (rows - 1) as f64);
                format!("{:>LABEL_WIDTH$} ┤", axis_label(unit, value))
            } else {
                format!("{:LABEL_WIDTH$} │", "")
            };
            let cells = cells.iter().map(|cell| cell.render());
            lines.push(std::iter::once((label, Ink::Faint)).chain(cells).collect());
        }

        let mut axis = vec![(format!("{:LABEL_WIDTH$} └", ""), Ink::Faint)];
        axis.resize(columns + 1, ("─".into(), Ink::Faint));
        for time in self.events.iter().filter(|time| self.range.contains(time)) {
            axis[1 + canvas.x(*time) / 2] = ("▲".into(), Ink::Event);
        }
        let labels = format!("{:LABEL_WIDTH$}  {}", "", self.time_labels(columns));
        lines.extend([axis, vec![(labels, Ink::Faint)]]);
        lines
    }

    fn band(&self) -> impl Iterator<Item = (Timestamp, (f64, f64))> {
        let only = self.series.iter().filter(|_| self.series.len() == 1);
        only.flat_map(|series| {
            series
                .points
                .iter()
                .map(|p| p.0)
                .zip(series.bands.iter().copied())
                .filter(|(_, (min, max))| min.is_finite() && max.is_finite())
        })
    }

    fn value_range(&self) -> Range<f64> {
        let points = self
            .series
            .iter()
            .flat_map(|series| &series.points)
            .map(|point| point.1);
        let forecasts = self
            .series
            .iter()
            .filter_map(|series| Some(series.forecast?.value));
        let values = points
            .chain(forecasts)
            .chain(self.band().map(|(_, band)| band.1))
            .filter(|value| value.is_finite());
        let (low, high) = values.fold((0.0, 0.0), |(low, high), v: f64| (v.min(low), v.max(high)));
        low..if high > low { high } else { low + 1.0 }
    }

    fn time_labels(&self, columns: usize) -> String {
        let span = self.range.end.since(self.range.start);
        // The part of `YYYY-MM-DD hh:mm:ss` that varies.
        let part = match span.as_secs() / 3600 {
            0..12 => 11..19,
            12..720 => 5..16,
            _ => 0..10,
        };
        let label = |time| format_time(time)[part.clone()].to_string();
        let room = columns.saturating_sub(2 * part.len()).max(1);
        let middle = (room > part.len() + 2).then(|| label(self.range.start + span / 2));
        let middle = middle.unwrap_or_default();
        format!(
            "{}{middle:^room$}{}",
            label(self.range.start),
            label(self.range.end)
        )
    }
}

/// Formats a time as `2026-01-31 03:00:00` in the local time zone.
pub(crate) fn format_time(time: Timestamp) -> String {
    time.format_in(&TimeZone::system())
}

fn axis_label(unit: Unit, value: f64) -> String {
    let label = units::format(unit, value);
    if label.chars().count() > LABEL_WIDTH {
        format!("{value:.2e}")
    } else {
        label
    }
}

#[derive(Clone, Copy)]
enum Cell {
    Empty,
    Band,
    Line { dots: u8, series: usize },
}

impl Cell {
    fn render(self) -> (String, Ink) {
        match self {
            Cell::Empty => (" ".into(), Ink::Faint),
            Cell::Band => ("░".into(), Ink::Faint),
            Cell::Line { dots, series } => {
                let symbol = char::from_u32(0x2800 + u32::from(dots)).unwrap_or(' ');
                (symbol.into(), Ink::Series(series))
            }
        }
    }
}

/// Rows of cells, each of which has 2 by 4 dots.
struct Canvas {
    cells: Vec<Vec<Cell>>,
    times: Range<Timestamp>,
    values: Range<f64>,
}

impl Canvas {
    fn x(&self, time: Timestamp) -> usize {
        let span = self.times.end.since(self.times.start);
        scale(
            time.since(self.times.start).div_duration_f64(span),
            self.cells[0].len() * 2,
        )
    }

    fn y(&self, value: f64) -> usize {
        let Range { start, end } = self.values;
        scale((end - value) / (end - start), self.cells.len() * 4)
    }

    fn shade(&mut self, time: Timestamp, min: f64, max: f64) {
        let column = self.x(time) / 2;
        for row in self.y(max) / 4..=self.y(min) / 4 {
            self.cells[row][column] = Cell::Band;
        }
    }

    fn trace(&mut self, index: usize, series: &ChartSeries) {
        // Points that are much further apart than usual have a gap between them.
        let mut intervals: Vec<_> = series
            .points
            .windows(2)
            .map(|p| p[1].0.since(p[0].0))
            .collect();
        intervals.sort();
        let gap = intervals
            .get(intervals.len() / 2)
            .copied()
            .unwrap_or_default()
            * 3;

        let mut previous: Option<(Timestamp, f64)> = None;
        for &point in &series.points {
            if !point.1.is_finite() {
                previous = None;
                continue;
            }
            let from = previous
                .replace(point)
                .filter(|from| point.0.since(from.0) <= gap);
            self.line(index, from.unwrap_or(point), point, 1);
        }
        if let Some((last, forecast)) = previous.zip(series.forecast) {
            self.line(index, last, (forecast.time, forecast.value), 4);
        }
    }

    /// Draws a line, with `spacing` dots from each dot to the next.
    fn line(
        &mut self,
        series: usize,
        from: (Timestamp, f64),
        to: (Timestamp, f64),
        spacing: usize,
    ) {
        let [(x0, y0), (x1, y1)] = [from, to].map(|(time, value)| (self.x(time), self.y(value)));
        let length = x0.abs_diff(x1).max(y0.abs_diff(y1)).max(1);
        for done in (0..=length).step_by(spacing) {
            let between =
                |a: usize, b: usize| (a * (length - done) + b * done + length / 2) / length;
            let x = between(x0, x1);
            let y = between(y0, y1);
            let cell = &mut self.cells[y / 4][x / 2];
            let dots = if let Cell::Line { dots, .. } = *cell {
                dots
            } else {
                0
            };
            *cell = Cell::Line {
                dots: dots | DOTS[y % 4][x % 2],
                series,
            };
        }
    }
}

fn scale(fraction: f64, dots: usize) -> usize {
    ((fraction * dots as f64) as usize).min(dots - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chart_shows_the_line_its_band_a_gap_and_an_event() {
        let times = [0, 1, 2, 3, 4, 5, 14, 15];
        let mut series = ChartSeries {
            node: "n1".into(),
            metric: "node_load1".into(),
            labels: [].into(),
            unit: Unit::Count,
            kind: peermon_model::Kind::Gauge,
            points: times.map(|time| (Timestamp(time * 1_000_000), 0.0)).into(),
            bands: times
                .map(|time| (0.0, if time == 2 { 8.0 } else { 0.0 }))
                .into(),
            forecast: None,
        };
        for (time, value) in [(8, f64::INFINITY), (9, f64::NAN), (10, f64::NEG_INFINITY)] {
            series
                .points
                .insert(time - 2, (Timestamp::from_seconds(time as f64), value));
            series.bands.insert(time - 2, (value, value));
        }
        let range = Timestamp(0)..Timestamp(16_000_000);
        let plot = Plot {
            series: &[&series],
            range,
            events: &[Timestamp(6_000_000)],
        };

        let rows = plot.render(20, 4).into_iter();
        let rows: Vec<String> = rows
            .map(|row| row.into_iter().map(|cell| cell.0).collect())
            .collect();
        assert_eq!(rows[0], "         8 ┤ ░      ");
        assert_eq!(rows[1], "         0 ┤⣀⣀⣀    ⣀");
        assert_eq!(rows[2], "           └───▲────");
    }
}
