//! One line about the jobs that wait for their turn, below the problems.

use super::Painter;
use crate::app::{App, Page};
use crate::theme::Role;
use ratatui::layout::Rect;

/// A smaller terminal keeps its rows for the nodes.
const ROWS_MIN: u16 = 12;

pub(super) fn height(app: &App) -> u16 {
    let is_overview = matches!(app.page, Page::List | Page::Map);
    u16::from(is_overview && !app.waiting_jobs.jobs.is_empty() && app.size.1 >= ROWS_MIN)
}

pub(super) fn draw(app: &App, painter: &mut Painter<'_>, area: Rect) {
    if let Some(line) = app.waiting_jobs.summary().filter(|_| area.height > 0) {
        painter.text(0, area.y, area.width, &line, painter.style(Role::Text));
    }
}
