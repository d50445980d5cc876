//! The heat map.

use super::header::state_symbol;
use super::{Painter, areas, truncate_start};
use crate::app::App;
use crate::column::COLUMNS;
use crate::list::{Line, Selection};
use crate::map::{Grid, Row};
use crate::table::{Node, Table};
use crate::theme::Role;
use peermon_api::State;
use ratatui::layout::Rect;
use ratatui::style::{Modifier, Style};

/// Symbols that show levels when colours are off.
const SHADES: [&str; 9] = ["▁", "▁", "▂", "▃", "▄", "▅", "▆", "▇", "█"];
/// Width of the colour scale in the legend.
const LEGEND_WIDTH: usize = 20;

/// Lays out the cells for the current screen.
pub(crate) fn grid(app: &App) -> Grid {
    let body = areas(app).body;
    Grid::new(app.list.lines(), body.width.into(), body.height.into())
}

pub(super) fn draw(app: &App, table: &Table, painter: &mut Painter<'_>, legend: Rect, body: Rect) {
    if legend.height > 0 {
        self::legend(app, table, painter, legend);
    }

    let grid = grid(app);
    let cursor = app.cursor_line();
    let rows = grid
        .rows
        .iter()
        .skip(grid.top(app.list.top, body.height))
        .take(body.height as usize);
    for (y, row) in (body.y..).zip(rows) {
        match row {
            Row::Title(g) => super::list::group(
                app,
                &app.list.groups()[*g],
                painter,
                Rect {
                    y,
                    height: 1,
                    ..body
                },
            ),
            Row::Cells(from, to) => {
                for (i, line) in app.list.lines()[*from..*to].iter().enumerate() {
                    let Line::Node(n) = line else { continue };
                    let x = body.x + (i * grid.cell_width) as u16;
                    cell(
                        app,
                        &table.nodes[*n],
                        painter,
                        (x, y),
                        grid.cell_width as u16,
                        cursor == Some(from + i),
                    );
                }
            }
        }
    }
}

fn cell(
    app: &App,
    n: &Node,
    painter: &mut Painter<'_>,
    (x, y): (u16, u16),
    width: u16,
    selected: bool,
) {
    let column = &COLUMNS[app.colour];
    let level = column.level(n).filter(|_| n.is_fresh());
    let is_down = n.view.state == State::Down;
    let problem = app.problems.trouble(n);
    let problem = problem.filter(|_| n.view.state == State::Alive);
    let trouble = problem.map(Role::from).or(column.trouble(n));
    let style = match (level, trouble) {
        (Some(_), Some(role)) => painter.palette.trouble_cell(role),
        (Some(level), None) => painter.palette.cell(level),
        (None, _) if is_down => painter.style(Role::DownCell),
        (None, _) => painter.style(Role::Dim),
    };

    // Leave a gap between cells that are wide enough.
    let inner = if width >= 5 { width - 1 } else { width };
    let shade = level.map_or(" ", |l| {
        if painter.palette.is_plain() {
            SHADES[(l.clamp(0.0, 1.0) * 8.0).ceil() as usize]
        } else {
            " "
        }
    });
    let symbol = match (n.rank, n.view.state) {
        _ if problem.is_some() => "▲",
        (Some(_), _) => "★",
        (_, State::Alive) if level.is_some() => shade,
        (_, state) => state_symbol(state),
    };
    let best = if n.rank.is_some() {
        style.add_modifier(Modifier::BOLD)
    } else {
        style
    };
    let style = if selected {
        style.add_modifier(Modifier::REVERSED | Modifier::UNDERLINED)
    } else {
        style
    };

    painter.fill(
        Rect {
            x,
            y,
            width: inner,
            height: 1,
        },
        style,
    );
    if inner < 4 {
        painter.text(x, y, inner, symbol, style.patch(best));
        if inner == 2 && painter.palette.is_plain() {
            painter.text(x + 1, y, 1, shade, style);
        }
        return;
    }

    painter.text(x, y, 1, symbol, style.patch(best));
    let value = level
        .and_then(|_| column.text(n, app.table_age()))
        .unwrap_or(if is_down { "down" } else { "" }.into());
    if inner >= 10 {
        painter.text(
            x + 1,
            y,
            inner - 6,
            &truncate_start(&n.view.name, usize::from(inner) - 6),
            style,
        );
        painter.text_right(x + inner - 5, y, 5, &value, style);
    } else if inner >= 7 {
        painter.text(
            x + 1,
            y,
            inner - 1,
            &truncate_start(&n.view.name, usize::from(inner) - 1),
            style,
        );
    } else {
        painter.text_right(x, y, inner, &value, style);
    }
}

fn legend(app: &App, table: &Table, painter: &mut Painter<'_>, area: Rect) {
    let head = painter.style(Role::Heading);
    painter.fill(area, head);
    let column = &COLUMNS[app.colour];
    let mut x = painter.text(
        1,
        area.y,
        area.width.saturating_sub(1),
        column.title,
        head.patch(painter.style(Role::Accent)),
    ) + 2;
    if area.width as usize > LEGEND_WIDTH + 30 {
        for i in 0..LEGEND_WIDTH {
            let level = i as f64 / (LEGEND_WIDTH - 1) as f64;
            let style = painter.palette.cell(level);
            let shade = if painter.palette.is_plain() {
                SHADES[(level * 8.0).ceil() as usize]
            } else {
                " "
            };
            painter.text(x, area.y, 1, shade, head.patch(style));
            x += 1;
        }
        x += 1 + painter.text(x + 1, area.y, 30, "★ best nodes", head);
    }

    // Describe the selected node.
    if let Some(Selection::Node(id)) = &app.list.cursor
        && let Some(n) = table.find(*id)
    {
        let value = column.text(n, app.table_age()).unwrap_or("unknown".into());
        let description = format!(
            "{}: {} {value}, {} ",
            n.view.name,
            column.title,
            n.view.state.name()
        );
        painter.text_right(
            x + 2,
            area.y,
            area.width.saturating_sub(x + 2),
            &description,
            head.patch(Style::new().add_modifier(Modifier::BOLD)),
        );
    }
}
