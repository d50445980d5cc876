//! The node list.

use super::header::{node_symbol, state_counts};
use super::{Painter, spark, truncate_start};
use crate::app::App;
use crate::column::{COLUMNS, ColumnIndex, Content, NAME};
use crate::list::{GroupBy, GroupLine, Line};
use crate::table::{Node, Table};
use crate::theme::Role;
use crate::trace::Trace;
use crate::units;
use peermon_model::columns;
use ratatui::layout::Rect;
use ratatui::style::Style;

/// Width of the best-node and state markers before the name.
const MARKER_WIDTH: u16 = 3;
/// Minimum and maximum width of a sparkline.
const SPARK_MIN: u16 = 6;
const SPARK_MAX: u16 = 24;
/// Points averaged per sparkline cell. Scrolling only every few seconds reduces flicker and
/// terminal traffic.
const POINTS_PER_CELL: usize = 4;

/// Priority of each sparkline, on the same scale as column priorities.
const SPARK_PRIORITIES: &[(Trace, u8)] = &[
    (Trace::Cpu, 238),
    (Trace::Memory, 228),
    (Trace::Network, 220),
    (Trace::Gpu, 192),
    (Trace::Pressure, 176),
    (Trace::Load, 99),
    (Trace::Disk, 98),
];

/// The position and width of a visible column.
#[derive(Clone, Copy, Debug)]
pub(super) struct Slot {
    pub(super) index: ColumnIndex,
    x: u16,
    spark_width: u16,
    text_width: u16,
}

/// Lays out the columns that fit in `width`, from left to right.
pub(super) fn slots(app: &App, width: u16) -> Vec<Slot> {
    let longest = (app.columns.name_width() as u16).max(COLUMNS[NAME].width);
    let name = longest.min(match width {
        0..60 => 12,
        60..100 => 16,
        _ => 24,
    });
    let space = width.saturating_sub(MARKER_WIDTH + name);

    // Columns and sparklines compete for space in order of priority.
    let mut candidates: Vec<(u8, ColumnIndex, bool)> = Vec::new();
    for index in app.columns.shown().filter(|c| *c != NAME) {
        candidates.push((COLUMNS[index].priority, index, false));
        if let Some((_, priority)) = SPARK_PRIORITIES
            .iter()
            .find(|(t, _)| COLUMNS[index].trace == Some(*t))
            && app.history.has_data()
        {
            candidates.push((*priority, index, true));
        }
    }
    let candidate_width = |candidate: &usize| match candidates[*candidate] {
        (_, _, true) => 1 + SPARK_MIN,
        (_, index, false) => 1 + COLUMNS[index].width,
    };
    let needed = |chosen: &[usize]| chosen.iter().map(candidate_width).sum::<u16>();
    let priorities = candidates.iter().map(|candidate| candidate.0).enumerate();
    let chosen = columns::choose(priorities, |chosen| {
        // A sparkline needs its column, which is the candidate before it.
        let is_alone = |c: &usize| candidates[*c].2 && !chosen.contains(&(c - 1));
        needed(chosen) <= space && !chosen.iter().any(is_alone)
    });
    let mut remaining = space - needed(&chosen);

    let mut slots = vec![Slot {
        index: NAME,
        x: MARKER_WIDTH,
        spark_width: 0,
        text_width: name,
    }];
    for (_, index, is_spark) in chosen.into_iter().map(|c| candidates[c]) {
        match slots.last_mut() {
            Some(slot) if is_spark => slot.spark_width = SPARK_MIN,
            _ => slots.push(Slot {
                index,
                x: 0,
                spark_width: 0,
                text_width: COLUMNS[index].width,
            }),
        }
    }

    // Give leftover space to the name first, then to the sparklines.
    let grow = longest.saturating_sub(name).min(remaining);
    slots[0].text_width += grow;
    remaining -= grow;
    let sparks = slots.iter().filter(|s| s.spark_width > 0).count() as u16;
    let extra = remaining
        .checked_div(sparks)
        .unwrap_or(0)
        .min(SPARK_MAX - SPARK_MIN);
    slots
        .iter_mut()
        .filter(|s| s.spark_width > 0)
        .for_each(|s| s.spark_width += extra);

    slots.sort_by_key(|s| s.index);
    let mut x = MARKER_WIDTH;
    for s in &mut slots {
        s.x = x;
        x += s.width() + 1;
    }
    slots
}

impl Slot {
    fn width(&self) -> u16 {
        self.text_width
            + if self.spark_width > 0 {
                self.spark_width + 1
            } else {
                0
            }
    }
}

/// Returns the column at `x`.
pub(crate) fn column_at(app: &App, x: u16) -> Option<ColumnIndex> {
    slots(app, app.size.0)
        .into_iter()
        .find(|s| x <= s.x + s.width())
        .map(|s| s.index)
}

pub(super) fn draw(app: &App, table: &Table, painter: &mut Painter<'_>, titles: Rect, body: Rect) {
    let slots = slots(app, body.width);
    if titles.height > 0 {
        self::titles(app, &slots, painter, titles);
    }

    let cursor = app.cursor_line();
    let lines = app
        .list
        .lines()
        .iter()
        .enumerate()
        .skip(app.list.top)
        .take(body.height as usize);
    for (y, (i, line)) in (body.y..).zip(lines) {
        let row = Rect {
            y,
            height: 1,
            ..body
        };
        match line {
            Line::Group(g) => group(app, &app.list.groups()[*g], painter, row),
            Line::Node(n) => node(app, &table.nodes[*n], &slots, painter, row),
        }
        if cursor == Some(i) {
            let style = painter.style(Role::Cursor);
            painter.fill(row, style);
        }
    }

    if app.list.lines().is_empty() {
        let message = if table.nodes.is_empty() {
            "No nodes yet. Add machines with `peermon invite` and `peermon join`."
        } else {
            "No nodes match the filter. Press Esc to clear it or / to edit it."
        };
        draw_message(message, painter, body);
    }
}

/// Draws a text in place of the rows of a list.
pub(super) fn draw_message(text: &str, painter: &mut Painter<'_>, body: Rect) {
    let style = painter.style(Role::Dim);
    for (y, line) in (body.y..body.bottom()).zip(super::header::wrap(
        text,
        body.width.saturating_sub(2) as usize,
    )) {
        painter.text(1, y, body.width.saturating_sub(1), &line, style);
    }
}

fn titles(app: &App, slots: &[Slot], painter: &mut Painter<'_>, area: Rect) {
    let style = painter.style(Role::Heading);
    painter.fill(area, style);
    for s in slots {
        let column = &COLUMNS[s.index];
        if s.index != app.list.sort {
            if column.is_right_aligned() {
                painter.text_right(s.x, area.y, s.width(), column.title, style);
            } else {
                painter.text(s.x, area.y, s.text_width, column.title, style);
            }
            continue;
        }

        let style = style.patch(painter.style(Role::Accent));
        let arrow = if column.sorts_descending() != app.list.reversed {
            "▼"
        } else {
            "▲"
        };
        if column.is_right_aligned() {
            // The arrow uses the gap before the column.
            painter.text_right(
                s.x - 1,
                area.y,
                s.width() + 1,
                &format!("{arrow}{}", column.title),
                style,
            );
        } else {
            painter.text(
                s.x,
                area.y,
                s.text_width,
                &format!("{}{arrow}", column.title),
                style,
            );
        }
    }
}

fn node(app: &App, n: &Node, slots: &[Slot], painter: &mut Painter<'_>, row: Rect) {
    let y = row.y;
    let table_age = app.table_age();
    let fresh = n.is_fresh();
    let dim = painter.style(Role::Dim);
    if n.rank.is_some() {
        let style = painter.style(Role::Best);
        painter.text(0, y, 1, "★", style);
    }
    let (symbol, style) = node_symbol(app, n, painter);
    painter.text(1, y, 1, symbol, style);

    for s in slots {
        let column = &COLUMNS[s.index];
        let text_x = s.x + s.width() - s.text_width;
        if s.spark_width > 0
            && let Some(trace) = column.trace
        {
            let style = matches!(trace, Trace::Network).then(|| painter.style(Role::Accent));
            spark::line(
                painter,
                s.x,
                y,
                app.history
                    .cells(n.id, trace, s.spark_width as usize, POINTS_PER_CELL),
                style,
            );
        }

        let Some(text) = column.text(n, table_age) else {
            painter.text_right(text_x, y, s.text_width, "-", dim);
            continue;
        };
        let style = match &column.content {
            _ if s.index == NAME && n.view.this => painter.style(Role::Strong),
            _ if s.index == NAME => Style::new(),
            _ if column.name == "state" => painter.palette.state(n.view.state),
            Content::Clock(_) if column.name == "age" => age_style(n, table_age, painter),
            // Dim stale values.
            _ if !fresh => dim,
            Content::Level(_, _, level) => match (column.trouble(n), level(n)) {
                (Some(role), _) => painter.style(role),
                (None, Some(level)) => painter.palette.level(level),
                (None, None) => Style::new(),
            },
            Content::Text(_) => dim,
            _ => Style::new(),
        };

        if column.is_right_aligned() {
            painter.text_right(text_x, y, s.text_width, &text, style);
        } else if s.index == NAME {
            painter.text(
                text_x,
                y,
                s.text_width,
                &truncate_start(&text, s.text_width.into()),
                style,
            );
        } else {
            painter.text(text_x, y, s.text_width, &text, style);
        }
    }
}

/// Returns the style for a node's age: a warning after 3 periods, when an update has certainly been
/// missed, and an error after 10.
pub(super) fn age_style(n: &Node, table_age: f64, painter: &Painter<'_>) -> Style {
    match n
        .view
        .age_seconds
        .map(|a| (a + table_age) / n.view.period_seconds.max(1.0))
    {
        Some(periods) if periods > 10.0 => painter.style(Role::Bad),
        Some(periods) if periods > 3.0 => painter.style(Role::Warn),
        _ => painter.style(Role::Dim),
    }
}

/// Draws a group heading with its totals.
pub(super) fn group(app: &App, g: &GroupLine, painter: &mut Painter<'_>, row: Rect) {
    let t = &g.totals;
    let name = match (app.list.group_by(), g.name.as_str()) {
        (GroupBy::Label(key), "") => format!("no {key}"),
        (_, "") => "no zone".to_string(),
        (GroupBy::Label(key), value) => format!("{key} {value}"),
        (_, zone) => zone.to_string(),
    };

    let accent = painter.style(Role::Accent);
    let dim = painter.style(Role::Dim);
    let arrow = if g.collapsed { "▸" } else { "▾" };
    let mut spans = vec![(format!("{arrow} {name}"), accent)];
    spans.extend(state_counts(t, painter, false));
    spans.push(("  cpu".to_string(), dim));
    spans.push((
        format!(" {:>4}", units::short_percent(t.cpu())),
        painter.palette.level(t.cpu()),
    ));
    spans.push((format!(" of {}", units::short_count(t.threads)), dim));
    spans.push(("  mem".to_string(), dim));
    spans.push((
        format!(" {:>4}", units::short_percent(t.mem())),
        painter.palette.level(t.mem()),
    ));
    spans.push((format!(" of {}", units::bytes(t.mem_total)), dim));
    spans.push((format!("  load {}", units::short_number(t.load)), dim));
    spans.push((
        format!(
            "  ↓ {} ↑ {}",
            units::vital_rate(t.rx),
            units::vital_rate(t.tx)
        ),
        dim,
    ));
    if t.gpus > 0.0 {
        spans.push((format!("  GPUs {}", units::short_count(t.gpus)), dim));
    }

    let zone = app
        .table
        .iter()
        .flat_map(|t| &t.zones)
        .find(|z| *app.list.group_by() == GroupBy::Zone && z.name == g.name);
    if let Some(z) = zone.filter(|z| z.partial || z.stale) {
        let message = if z.stale {
            "  unreachable, last known values".to_string()
        } else {
            format!(
                "  {} of {} listed",
                t.nodes(),
                z.totals
                    .as_ref()
                    .map_or(t.nodes(), |t| (t.up + t.down) as usize)
            )
        };
        let role = if z.stale { Role::Warn } else { Role::Dim };
        spans.insert(1, (message, painter.style(role)));
    }
    painter.spans(row.x, row.y, row.width, &spans);
}
