//! The worst problems, below the header.

use super::Painter;
use crate::app::{App, Page};
use crate::table::Id;
use crate::text::sanitise;
use crate::theme::Role;
use crate::units;
use peermon_api::problems::Problem;
use ratatui::layout::Rect;

const LINES_MAX: u16 = 3;
/// Terminal rows per line of problems, so that a small terminal keeps its list of nodes.
const ROWS_PER_LINE: u16 = 8;

pub(super) fn height(app: &App) -> u16 {
    let lines_max = (app.size.1 / ROWS_PER_LINE).min(LINES_MAX);
    let lines = shown(app).take(lines_max.into()).count() + warnings(app).len();
    lines.min(lines_max.into()) as u16
}

pub(super) fn draw(app: &App, painter: &mut Painter<'_>, area: Rect) {
    let total = shown(app).count() + warnings(app).len();
    let hidden = total.saturating_sub(area.height.into());
    let warning = |text: &String| vec![(format!(" ? {text}"), Role::Dim)];
    let lines = shown(app)
        .map(spans)
        .chain(warnings(app).iter().map(warning));

    for (line, y) in lines.zip(area.y..area.bottom()) {
        let more = if hidden > 0 && y + 1 == area.bottom() {
            format!(" +{hidden} more ")
        } else {
            String::new()
        };
        painter.text_right(0, y, area.width, &more, painter.style(Role::Strong));

        let room = area.width.saturating_sub(more.len() as u16);
        let mut x = 0;
        for (mut text, role) in line {
            sanitise(&mut text);
            x += painter.text(x, y, room.saturating_sub(x), &text, painter.style(role));
        }
    }
}

fn spans(problem: &Problem) -> Vec<(String, Role)> {
    let place = match &problem.zone {
        Some(zone) => format!("zone {zone}"),
        None => problem.node.clone(),
    };
    let title = match &problem.alert {
        Some(alert) if place.is_empty() => alert.name.clone(),
        Some(alert) => format!("{} on {place}", alert.name),
        None => place,
    };
    let duration = problem.seconds.map(|s| format!(" for {}", units::age(s)));
    vec![
        (format!(" ▲ {title}  "), Role::from(problem.severity)),
        (problem.message.clone(), Role::Text),
        (duration.unwrap_or_default(), Role::Dim),
    ]
}

/// Returns the problems of the whole cluster or, on a node's page, of that node.
fn shown(app: &App) -> impl Iterator<Item = &Problem> {
    let is_relevant = |problem: &&Problem| match app.page {
        Page::List | Page::Map => true,
        Page::Node(..) => problem.node_id.as_deref().map(Id::new) == app.page.node(),
        _ => false,
    };
    app.problems.list.iter().filter(is_relevant)
}

fn warnings(app: &App) -> &[String] {
    match app.page {
        Page::List | Page::Map | Page::Node(..) => &app.problems.warnings,
        _ => &[],
    }
}
