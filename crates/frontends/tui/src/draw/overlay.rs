//! Overlays: menus, the key reference and the filter prompt.

use super::Painter;
use super::header::wrap;
use crate::app::App;
use crate::column::COLUMNS;
use crate::menu::{Menu, MenuKind};
use crate::prompt::Prompt;
use crate::theme::Role;
use ratatui::layout::Rect;
use ratatui::style::Style;

/// The key reference, as (keys, description).
const HELP: &[(&str, &str)] = &[
    (
        "up down  k j",
        "Move one line; on the map also left and right (h l)",
    ),
    (
        "PgUp PgDn",
        "Move one page (Ctrl-B Ctrl-F); Home and End (G) jump to the first and last line",
    ),
    (
        "Enter",
        "Open a node, its process list or a process; collapse or expand a group",
    ),
    ("Esc", "Go back; in the list, clear the filter or selection"),
    (
        "s  S  < >",
        "Sort: choose a column, reverse, previous or next column",
    ),
    (
        "/",
        "Filter by name or by an expression such as cpu.busy > 90%",
    ),
    ("g", "Cycle grouping: by zone, by each label, none"),
    ("m", "Toggle the heat map; c chooses the metric"),
    ("a", "Silence an alert, or all alerts of the selected node"),
    ("d", "Drain or undrain the selected node"),
    ("w", "List the waiting jobs, and cancel one"),
    ("H", "Show the history of the selected node"),
    ("T", "Show polled devices and their ports"),
    ("c", "Choose columns"),
    ("t", "Cycle themes: dark, light, plain"),
    ("space", "Pause or resume"),
    ("+ -", "Refresh faster or slower"),
    ("left right", "Show the previous or next node or process"),
    ("Ctrl-L  Ctrl-Z", "Redraw; suspend"),
    ("q", "Quit"),
    (
        "mouse",
        "Scroll with the wheel; click a heading to sort, click a row to select it, double-click \
         to open it",
    ),
];

/// Width of the key column in the key reference.
const KEY_WIDTH: u16 = 18;

/// Draws a titled border and returns the area inside it.
pub(super) fn frame(painter: &mut Painter<'_>, area: Rect, title: &str) -> Rect {
    painter.clear(area);
    let dim = painter.style(Role::Dim);
    let border = "─".repeat(area.width.saturating_sub(2) as usize);
    painter.text(area.x, area.y, area.width, &format!("┌{border}┐"), dim);
    for y in area.y + 1..area.bottom().saturating_sub(1) {
        painter.text(area.x, y, 1, "│", dim);
        painter.text(area.right().saturating_sub(1), y, 1, "│", dim);
    }
    painter.text(
        area.x,
        area.bottom().saturating_sub(1),
        area.width,
        &format!("└{border}┘"),
        dim,
    );
    let accent = painter.style(Role::Accent);
    painter.text(
        area.x + 2,
        area.y,
        area.width.saturating_sub(4),
        &format!(" {title} "),
        accent,
    );
    Rect {
        x: area.x + 1,
        y: area.y + 1,
        width: area.width.saturating_sub(2),
        height: area.height.saturating_sub(2),
    }
}

pub(super) fn menu(app: &App, menu: &Menu, painter: &mut Painter<'_>, screen: Rect) {
    let title = match menu.kind {
        MenuKind::Sort => "Sort by",
        MenuKind::Columns => "Columns (space to toggle)",
        MenuKind::Colour => "Colour the map by",
    };
    let inner = frame(painter, menu.area(screen), title);
    let rows = inner.height as usize;
    let top = menu.top(rows);

    for (y, (i, index)) in (inner.y..).zip(menu.items.iter().enumerate().skip(top).take(rows)) {
        let column = &COLUMNS[*index];
        let active = match menu.kind {
            MenuKind::Sort => app.list.sort == *index,
            MenuKind::Columns => app.columns.is_enabled(*index),
            MenuKind::Colour => app.colour == *index,
        };
        let symbol = match (menu.kind, active) {
            (MenuKind::Sort, true) if column.sorts_descending() != app.list.reversed => "▼",
            (MenuKind::Sort, true) => "▲",
            (_, true) => "●",
            (MenuKind::Columns, false) => "○",
            (_, false) => " ",
        };

        let dim = if app.columns.has_data(*index) {
            Style::new()
        } else {
            painter.style(Role::Dim)
        };
        painter.text(inner.x + 1, y, 1, symbol, dim);
        painter.text(inner.x + 3, y, 9, column.title, dim);
        let help = painter.style(Role::Dim);
        painter.text(
            inner.x + 13,
            y,
            inner.width.saturating_sub(14),
            column.help,
            help,
        );
        if i == menu.selected {
            let style = painter.style(Role::Cursor);
            painter.fill(
                Rect {
                    x: inner.x,
                    y,
                    width: inner.width,
                    height: 1,
                },
                style,
            );
        }
    }
}

/// Wraps the key reference to `width`. Continuation lines have an empty key.
fn help_lines(width: u16) -> Vec<(&'static str, String)> {
    let text_width = width.saturating_sub(KEY_WIDTH + 1).max(10) as usize;
    let lines = HELP.iter().flat_map(|(key, text)| {
        let wrapped = wrap(text, text_width).into_iter().enumerate();
        wrapped.map(|(i, line)| (if i == 0 { *key } else { "" }, line))
    });
    lines.collect()
}

fn help_area(screen: Rect) -> Rect {
    let width = 78.min(screen.width);
    let height = (help_lines(width.saturating_sub(2)).len() as u16 + 4).min(screen.height);
    Rect {
        x: (screen.width - width) / 2,
        y: (screen.height - height) / 2,
        width,
        height,
    }
}

/// Returns the number of help lines that do not fit on the screen.
pub(crate) fn help_overflow(app: &App) -> usize {
    let area = help_area(Rect::new(0, 0, app.size.0, app.size.1));
    (help_lines(area.width.saturating_sub(2)).len() + 2)
        .saturating_sub(area.height.saturating_sub(2) as usize)
}

pub(super) fn help(scroll: usize, painter: &mut Painter<'_>, screen: Rect) {
    let inner = frame(painter, help_area(screen), "Keys");
    let accent = painter.style(Role::Accent);
    let dim = painter.style(Role::Dim);
    let mut lines: Vec<(&str, String, Style)> = help_lines(inner.width)
        .into_iter()
        .map(|(key, text)| (key, text, Style::new()))
        .collect();
    lines.push(("", String::new(), dim));
    let symbols = "● up ▲ problem ◐ suspect ◌ stale ✖ down ○ stopped ★ best".to_string();
    lines.push(("symbols", symbols, dim));

    for (y, (key, text, style)) in (inner.y..inner.bottom()).zip(lines.iter().skip(scroll)) {
        painter.text(inner.x + 1, y, KEY_WIDTH - 2, key, accent);
        painter.text(
            inner.x + KEY_WIDTH,
            y,
            inner.width.saturating_sub(KEY_WIDTH),
            text,
            *style,
        );
    }
}

/// Draws the filter prompt with its error or a usage hint, and returns the cursor position.
pub(super) fn prompt(prompt: &Prompt, painter: &mut Painter<'_>, area: Rect) -> Option<(u16, u16)> {
    if area.height == 0 {
        return None;
    }

    painter.clear(area);
    let label = if area.width >= 40 { "filter: " } else { "/" };
    let label_width = super::width(label) as u16;
    let accent = painter.style(Role::Accent);
    painter.text(0, area.y, area.width, label, accent);

    // Scroll horizontally to keep the cursor visible.
    let text_width = area.width.saturating_sub(label_width + 1) as usize;
    let columns =
        |from: usize, to: usize| super::width(&prompt.text[from..to].iter().collect::<String>());
    let mut from = 0;
    while columns(from, prompt.cursor) > text_width && from < prompt.cursor {
        from += 1;
    }
    let visible: String = prompt.text[from..].iter().collect();
    painter
        .buffer
        .set_stringn(label_width, area.y, &visible, text_width + 1, Style::new());
    let cursor = label_width + columns(from, prompt.cursor) as u16;

    match &prompt.error {
        Some(e) if !prompt.text.is_empty() && area.height >= 2 => {
            let text: String = prompt.text.iter().collect();
            // Error ranges refer to the trimmed text.
            let skipped = text.len() - text.trim_start().len();
            let char_index = |byte: usize| {
                text[..text.floor_char_boundary((byte + skipped).min(text.len()))]
                    .chars()
                    .count()
            };
            let start = char_index(e.range().start).max(from);
            let end = char_index(e.range().end).max(from);
            let bad = painter.style(Role::Bad);
            let caret = label_width + columns(from, start) as u16;
            let error_width = columns(start, end.max(start)).max(1);
            painter.text(
                caret,
                area.y + 1,
                area.width.saturating_sub(caret),
                &"^".repeat(error_width),
                bad,
            );
            painter.text(
                1,
                area.y + 2,
                area.width.saturating_sub(1),
                e.message(),
                bad,
            );
            if let Some(hint) = e.hint() {
                let dim = painter.style(Role::Dim);
                painter.text(1, area.y + 3, area.width.saturating_sub(1), hint, dim);
            }
        }
        _ if area.height >= 2 => {
            let dim = painter.style(Role::Dim);
            let example = "Node name or expression, e.g. cpu.busy < 20% && label.room == \"b12\"";
            painter.text(1, area.y + 2, area.width.saturating_sub(1), example, dim);
            painter.text(
                1,
                area.y + 3,
                area.width.saturating_sub(1),
                "Enter to apply, Esc to cancel",
                dim,
            );
        }
        _ => {}
    }
    Some((cursor.min(area.right().saturating_sub(1)), area.y))
}
