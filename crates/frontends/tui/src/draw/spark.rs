//! Sparklines, charts and gauges made of block characters.

use super::Painter;
use crate::theme::Role;
use ratatui::layout::Rect;
use ratatui::style::Style;

const EIGHTHS: [&str; 9] = [" ", "▁", "▂", "▃", "▄", "▅", "▆", "▇", "█"];
/// Levels below this are dimmed, to distinguish idle from low activity.
const IDLE_LEVEL: f64 = 0.004;
const LEFT_EIGHTHS: [&str; 8] = ["", "▏", "▎", "▍", "▌", "▋", "▊", "▉"];

/// Draws a sparkline, coloured by level unless `style` is given. Missing values leave gaps.
pub(super) fn line(
    painter: &mut Painter<'_>,
    x: u16,
    y: u16,
    levels: impl Iterator<Item = Option<f64>>,
    style: Option<Style>,
) {
    for (i, level) in levels.enumerate() {
        let Some(level) = level else { continue };
        let style = if level < IDLE_LEVEL {
            painter.style(Role::Dim)
        } else {
            style.unwrap_or_else(|| painter.palette.level(level))
        };
        let symbol = EIGHTHS[((level * 8.0).ceil() as usize).clamp(1, 8)];
        painter.text(x + i as u16, y, 1, symbol, style);
    }
}

/// Draws a bar chart that fills `area`.
pub(super) fn chart(
    painter: &mut Painter<'_>,
    area: Rect,
    levels: impl Iterator<Item = Option<f64>>,
    style: Option<Style>,
) {
    let rows = usize::from(area.height);
    for (i, level) in levels.take(usize::from(area.width)).enumerate() {
        let Some(level) = level else { continue };
        let eighths = ((level * 8.0 * rows as f64).round() as usize).max(1);
        for row in 0..rows {
            let part = eighths.saturating_sub(row * 8).min(8);
            if part > 0 {
                let style = style
                    .unwrap_or_else(|| painter.palette.level((row as f64 + 0.5) / rows as f64));
                painter.text(
                    area.x + i as u16,
                    area.bottom() - 1 - row as u16,
                    1,
                    EIGHTHS[part],
                    style,
                );
            }
        }
    }
}

/// Draws probe results, oldest first. In `history`, `.` is a success, `l` is late and `x` is a
/// failure.
pub(super) fn probe_history(painter: &mut Painter<'_>, x: u16, y: u16, history: &str) {
    for (x, result) in (x..).zip(history.chars()) {
        let (symbol, role) = match result {
            '.' => ("▪", Role::Good),
            'l' => ("◦", Role::Warn),
            'x' => ("✖", Role::Bad),
            _ => (" ", Role::Dim),
        };
        let style = painter.style(role);
        painter.text(x, y, 1, symbol, style);
    }
}

/// Draws a horizontal gauge with a dotted background, coloured by level unless there is `trouble`.
pub(super) fn gauge(
    painter: &mut Painter<'_>,
    x: u16,
    y: u16,
    width: u16,
    level: f64,
    trouble: Option<Role>,
) {
    let eighths = (level.clamp(0.0, 1.0) * 8.0 * f64::from(width)).round() as u16;
    let full = eighths / 8;
    let part = usize::from(eighths % 8);
    let style = trouble.map_or(painter.palette.level(level), |role| painter.style(role));
    painter.text(x, y, width, &"█".repeat(usize::from(full)), style);
    let rest = x + full;
    let dim = painter.style(Role::Dim);
    painter.text(
        rest,
        y,
        width - full,
        &"·".repeat(usize::from(width - full)),
        dim,
    );
    if part > 0 {
        painter.text(rest, y, 1, LEFT_EIGHTHS[part], style);
    }
}
