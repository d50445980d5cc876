//! The firing alerts, below the header.

use super::Painter;
use crate::app::{App, Page};
use crate::text::width;
use crate::theme::Role;
use peermon_api::{Alert, AlertSeverity};
use ratatui::layout::Rect;

const LINES_MAX: u16 = 3;
/// Terminal rows per line of alerts, so that a small terminal keeps its list of nodes.
const ROWS_PER_LINE: u16 = 8;

pub(super) fn height(app: &App) -> u16 {
    shown(app)
        .take((app.size.1 / ROWS_PER_LINE).min(LINES_MAX).into())
        .count() as u16
}

pub(super) fn draw(app: &App, painter: &mut Painter<'_>, area: Rect) {
    let hidden = shown(app).count().saturating_sub(area.height.into());
    for (alert, y) in shown(app).zip(area.y..area.bottom()) {
        let more = if hidden > 0 && y + 1 == area.bottom() {
            format!(" +{hidden} more ")
        } else {
            String::new()
        };
        painter.text_right(0, y, area.width, &more, painter.style(Role::Strong));

        let role = match alert.severity {
            AlertSeverity::Critical => Role::Bad,
            AlertSeverity::Warning => Role::Warn,
            AlertSeverity::Info => Role::Dim,
        };
        let room = area.width.saturating_sub(more.len() as u16);
        let mut x = 0;
        for (text, role) in [
            (title(alert, room), role),
            (alert.message.clone(), Role::Text),
        ] {
            let text = text.replace(char::is_control, " ");
            x += painter.text(x, y, room.saturating_sub(x), &text, painter.style(role));
        }
    }
}

/// Returns the text before an alert's message. It names the node, unless a line of `room` columns shows that in the message.
fn title(alert: &Alert, room: u16) -> String {
    let short = format!(" ▲ {}  ", alert.name);
    if alert.node.is_empty() {
        return short;
    }

    let is_node_visible = alert.message.find(&alert.node).is_some_and(|start| {
        let up_to_node = &alert.message[..start + alert.node.len()];
        width(&short) + width(up_to_node) < usize::from(room)
    });
    if is_node_visible {
        short
    } else {
        format!(" ▲ {} on {}  ", alert.name, alert.node)
    }
}

/// Returns the alerts of the whole cluster or, on a node's page, of that node.
fn shown(app: &App) -> impl Iterator<Item = &Alert> {
    let node = app.page.node().and_then(|id| app.table.as_ref()?.find(id));
    let is_relevant = move |alert: &Alert| match app.page {
        Page::List | Page::Map => true,
        Page::Node(..) => node.is_some_and(|node| node.view.name == alert.node),
        _ => false,
    };
    app.alerts.iter().filter(move |alert| is_relevant(alert))
}
