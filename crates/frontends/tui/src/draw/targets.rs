//! The targets screen.

use super::{Painter, width};
use crate::targets::Targets;
use crate::text::sanitise;
use crate::theme::Role;
use peermon_model::units;
use peermon_targets::{TargetPort, TargetView};
use ratatui::layout::Rect;

/// Rows for the title, a line of detail, the headings and the keys.
const FIXED_ROWS: u16 = 4;
const COLUMN_WIDTH_MAX: usize = 28;

/// The cells of a row, and their role.
type Row = (Vec<String>, Role);

pub(super) fn draw(targets: &Targets, painter: &mut Painter<'_>, screen: Rect) {
    painter.clear(screen);
    let views = targets.views();
    let (detail, role) = match (&targets.data, &targets.open, views.first()) {
        (None, ..) => ("Loading…".into(), Role::Dim),
        (Some(Err(error)), ..) => (error.clone(), Role::Bad),
        (Some(Ok(list)), ..) if !list.unanswered.is_empty() => {
            let nodes: Vec<_> = list.unanswered.keys().cloned().collect();
            (format!("No answer from {}", nodes.join(", ")), Role::Warn)
        }
        (_, _, None) => (
            "Nothing is polled. See `peermon source add --help`.".into(),
            Role::Dim,
        ),
        (_, Some(_), Some(view)) => (view.detail().into(), state(Some(view.up)).1),
        (_, None, _) => {
            let up = views.iter().filter(|view| view.up).count();
            (format!("{up} up, {} down", views.len() - up), Role::Dim)
        }
    };

    let (title, keys) = match &targets.open {
        Some(name) => {
            let ports = views.iter().flat_map(|view| &view.ports);
            let headings = "PORT STATE SPEED RECEIVED SENT USE ERRORS DROPS ALIAS";
            table(
                painter,
                screen,
                headings,
                ports.map(port_row).collect(),
                targets.port,
            );
            (format!("Ports of {name}"), "Esc back  ↑↓ move  q quit")
        }
        None => {
            let headings = "TARGET STATE KIND NODE PORTS SERIES DETAIL";
            let rows = views.iter().map(target_row).collect();
            table(painter, screen, headings, rows, targets.cursor);
            ("Targets".into(), "Esc back  ⏎ ports  ↑↓ move  q quit")
        }
    };
    for (y, mut text, role) in [
        (0, title, Role::Strong),
        (1, detail, role),
        (screen.height.saturating_sub(1), keys.into(), Role::Dim),
    ] {
        sanitise(&mut text);
        painter.text(1, y, screen.width, &text, painter.style(role));
    }
}

fn table(
    painter: &mut Painter<'_>,
    screen: Rect,
    headings: &str,
    mut rows: Vec<Row>,
    cursor: usize,
) {
    let cursor = cursor.min(rows.len().saturating_sub(1));
    let height = usize::from(screen.height.saturating_sub(FIXED_ROWS));
    if let Some((_, role)) = rows.get_mut(cursor) {
        *role = Role::Cursor;
    }
    let headings: Vec<_> = headings.split(' ').map(String::from).collect();
    let widths: Vec<_> = headings
        .iter()
        .enumerate()
        .map(|(index, heading)| {
            let cells = rows.iter().map(|(cells, _)| width(&cells[index]));
            cells.fold(heading.len(), usize::max).min(COLUMN_WIDTH_MAX) as u16
        })
        .collect();

    let visible = rows.into_iter().skip((cursor + 1).saturating_sub(height));
    let lines = std::iter::once((headings, Role::Heading)).chain(visible.take(height));
    for ((cells, role), y) in lines.zip(2..) {
        let style = painter.style(role);
        painter.fill(Rect::new(0, y, screen.width, 1), style);
        let mut x = 1;
        for (index, mut cell) in cells.into_iter().enumerate() {
            let is_last = index + 1 == widths.len();
            sanitise(&mut cell);
            painter.text(
                x,
                y,
                if is_last { screen.width } else { widths[index] },
                &cell,
                style,
            );
            x += widths[index] + 2;
        }
    }
}

fn target_row(view: &TargetView) -> Row {
    let (state, role) = state(Some(view.up));
    let ports = match view.ports_total {
        0 => "-".into(),
        total => format!("{}/{total}", view.ports_up),
    };
    let series = view.series.to_string();
    let cells = [
        &*view.name,
        state,
        &*view.kind,
        &*view.node,
        &*ports,
        &*series,
        view.detail(),
    ];
    (cells.map(String::from).into(), role)
}

fn port_row(port: &TargetPort) -> Row {
    let optional = |value: Option<f64>, format: fn(f64) -> String| value.map_or("-".into(), format);
    let per_second = |value| format!("{}/s", units::number(value));
    let cells = vec![
        port.port.clone(),
        state(port.up).0.into(),
        optional(port.speed, |speed| {
            units::format(peermon_model::Unit::BitsPerSecond, speed * 8.0)
        }),
        optional(port.rx_bytes, units::rate),
        optional(port.tx_bytes, units::rate),
        optional(port.utilisation(), units::percent),
        optional(port.errors, per_second),
        optional(port.drops, per_second),
        port.alias.clone().unwrap_or_default(),
    ];
    let role = match (port.up, port.errors) {
        (Some(false), _) => Role::Dim,
        (_, Some(errors)) if errors > 0.0 => Role::Warn,
        _ => Role::Text,
    };
    (cells, role)
}

fn state(up: Option<bool>) -> (&'static str, Role) {
    match up {
        Some(true) => ("up", Role::Text),
        Some(false) => ("down", Role::Bad),
        None => ("-", Role::Dim),
    }
}
