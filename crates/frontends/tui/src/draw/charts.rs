//! The history screen.

use super::Painter;
use crate::charts::{ChartData, Charts, PERIODS, TABS};
use crate::plot::{Ink, Plot, format_time};
use crate::text::sanitise;
use crate::theme::Role;
use peermon_api::chart::ChartSeries;
use peermon_model::units;
use ratatui::layout::Rect;

const CHART_WIDTH_MIN: u16 = 40;
/// The height of a chart with its title and time axis.
const CHART_HEIGHT_MIN: u16 = 6;
const CHART_HEIGHT_MAX: u16 = 14;
/// Rows for the title, the tabs and a warning.
const HEADER_ROWS: u16 = 3;
/// Rows for the newest events.
const EVENT_ROWS: u16 = 2;
const KEYS: &str = "Esc back  1-6 period  ←→ earlier/later  Tab devices  ↑↓ scroll  ░ min to max";

/// The arrangement of the charts.
pub(crate) struct Grid {
    columns: u16,
    rows: u16,
    height: u16,
    /// The number of rows of charts that do not fit.
    pub(crate) overflow: usize,
}

impl Grid {
    pub(crate) fn new(charts: &Charts, (width, height): (u16, u16)) -> Grid {
        let history = charts
            .data
            .as_ref()
            .and_then(|data| data.history.as_ref().ok());
        let count = history.map_or(0, |history| history.series.len()).max(1);
        let columns = if count > 2 && width >= 2 * CHART_WIDTH_MIN {
            2
        } else {
            1
        };
        let needed = count.div_ceil(columns.into());

        let body = height.saturating_sub(HEADER_ROWS + EVENT_ROWS + 1);
        let height =
            ((usize::from(body) / needed) as u16).clamp(CHART_HEIGHT_MIN, CHART_HEIGHT_MAX);
        let rows = (body / height).max(1);
        Grid {
            columns,
            rows,
            height,
            overflow: needed.saturating_sub(rows.into()),
        }
    }
}

pub(super) fn draw(charts: &Charts, painter: &mut Painter<'_>, screen: Rect) {
    painter.clear(screen);
    let request = &charts.request;
    let until = request.to.map_or("now".into(), format_time);
    let x = line(
        painter,
        0,
        format!("History of {} until {until}", request.node),
        Role::Strong,
    );
    choices(
        painter,
        (x + 3, 0),
        &PERIODS.map(|period| period.0),
        request.period,
    );
    choices(painter, (0, 1), &TABS.map(|tab| tab.name), request.tab);

    let (message, role) = message(charts.data.as_ref());
    line(painter, 2, message, role);
    if let Some(ChartData {
        history: Ok(history),
        events,
        ..
    }) = &charts.data
    {
        let grid = Grid::new(charts, (screen.width, screen.height));
        let width = screen.width / grid.columns;
        let times: Vec<_> = events.iter().map(|event| event.time).collect();
        let hidden = charts.scroll.min(grid.overflow) * usize::from(grid.columns);
        for (index, series) in (0..grid.rows * grid.columns).zip(history.series.iter().skip(hidden))
        {
            let y = HEADER_ROWS + index / grid.columns * grid.height;
            let area = Rect::new(
                index % grid.columns * width,
                y,
                width.saturating_sub(1),
                grid.height,
            );
            let plot = Plot {
                series: &[series],
                range: history.from..history.to,
                events: &times,
            };
            let title = TABS[request.tab].title(series);
            chart(painter, area, &title, series, &plot);
        }

        for (offset, event) in (0..EVENT_ROWS).zip(events.iter().rev()) {
            let text = format!("▲ {} {}", format_time(event.time), event.message);
            line(
                painter,
                screen.height.saturating_sub(2 + offset),
                text,
                Role::Warn,
            );
        }
    }
    line(
        painter,
        screen.height.saturating_sub(1),
        KEYS.into(),
        Role::Dim,
    );
}

fn message(data: Option<&ChartData>) -> (String, Role) {
    let history = match data.map(|data| &data.history) {
        None => return ("Loading…".into(), Role::Dim),
        Some(Err(error)) => return (error.clone(), Role::Bad),
        Some(Ok(history)) => history,
    };
    match history.unanswered.first() {
        Some(node) if node.covered_by.is_empty() => (
            format!("No answer from {} ({}).", node.node, node.error),
            Role::Warn,
        ),
        Some(node) => (
            format!("Showing the copy on {}.", node.covered_by.join(", ")),
            Role::Warn,
        ),
        None if !history.warnings.is_empty() => {
            (format!("Warning: {}.", history.warnings[0]), Role::Warn)
        }
        None if history.series.is_empty() => ("No samples in this period.".into(), Role::Dim),
        None => (String::new(), Role::Dim),
    }
}

fn chart(
    painter: &mut Painter<'_>,
    area: Rect,
    title: &str,
    series: &ChartSeries,
    plot: &Plot<'_>,
) {
    let mut title = format!(" {title} ");
    sanitise(&mut title);
    let last = series
        .points
        .last()
        .map(|point| units::format(series.unit, point.1));
    let spans = [
        (title, painter.style(Role::Strong)),
        (
            format!(" last {}", last.unwrap_or_default()),
            painter.style(Role::Dim),
        ),
    ];
    painter.spans(area.x, area.y, area.width, &spans);

    let rows = plot.render(area.width.into(), area.height.saturating_sub(1).into());
    for (y, row) in (area.y + 1..).zip(rows) {
        let role = |ink| match ink {
            Ink::Faint => Role::Dim,
            Ink::Series(_) => Role::Accent,
            Ink::Event => Role::Warn,
        };
        let spans: Vec<_> = row
            .into_iter()
            .map(|(text, ink)| (text, painter.style(role(ink))))
            .collect();
        painter.spans(area.x, y, area.width, &spans);
    }
}

fn choices(painter: &mut Painter<'_>, (mut x, y): (u16, u16), names: &[&str], selected: usize) {
    for (index, name) in names.iter().enumerate() {
        let (text, role) = if index == selected {
            (format!("[{name}]"), Role::Accent)
        } else {
            (format!(" {name} "), Role::Dim)
        };
        x += painter.text(x, y, u16::MAX, &text, painter.style(role));
    }
}

fn line(painter: &mut Painter<'_>, y: u16, mut text: String, role: Role) -> u16 {
    sanitise(&mut text);
    painter.text(1, y, u16::MAX, &text, painter.style(role))
}
