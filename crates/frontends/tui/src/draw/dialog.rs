//! The dialog that silences alerts, drains a node or cancels a waiting job.

use super::header::wrap;
use super::overlay::frame;
use super::{Painter, width};
use crate::action::{Dialog, Field, Progress, Subject};
use crate::theme::Role;
use ratatui::layout::Rect;

const WIDTH_MAX: u16 = 74;
const LABEL_WIDTH: u16 = 8;

/// Draws the dialog and returns the position of the cursor, if a field has the focus.
pub(super) fn draw(dialog: &Dialog, painter: &mut Painter<'_>, screen: Rect) -> Option<(u16, u16)> {
    let outer_width = WIDTH_MAX.min(screen.width);
    let text_width = outer_width.saturating_sub(4);
    let (message, role) = message(dialog);
    let message = wrap(&message, text_width.max(1).into());

    // The choices get the rows that the border, the fields and the message leave.
    let fixed_rows = 3 + dialog.fields.len() + message.len();
    let free_rows = usize::from(screen.height).saturating_sub(fixed_rows);
    let choice_rows = dialog.subjects.len().min(free_rows.max(1));
    let height = (fixed_rows + choice_rows).min(screen.height.into()) as u16;
    let area = Rect {
        x: (screen.width - outer_width) / 2,
        y: (screen.height - height) / 2,
        width: outer_width,
        height,
    };
    let inner = frame(painter, area, dialog.title);
    let mut rows = (inner.y..inner.bottom()).map(|y| Rect::new(inner.x + 1, y, text_width, 1));

    let top = (dialog.selected + 1).saturating_sub(choice_rows);
    let choices = dialog.subjects.iter().enumerate().skip(top);
    for ((index, (_, description)), row) in choices.take(choice_rows).zip(&mut rows) {
        let marker = match (dialog.subjects.len(), index == dialog.selected) {
            (1, _) => "",
            (_, true) => "● ",
            (_, false) => "○ ",
        };
        let text = format!("{marker}{}", description.replace(char::is_control, " "));
        painter.text(row.x, row.y, row.width, &text, painter.style(Role::Text));
    }

    let mut cursor = None;
    for ((index, field), row) in dialog.fields.iter().enumerate().zip(&mut rows) {
        let position = draw_field(field, painter, row);
        if index == dialog.focus {
            cursor = Some(position);
        }
    }
    for (line, row) in message.iter().zip(rows.skip(1)) {
        painter.text(row.x, row.y, row.width, line, painter.style(role));
    }
    cursor.filter(|_| matches!(dialog.progress, Progress::Editing | Progress::Failed(_)))
}

fn message(dialog: &Dialog) -> (String, Role) {
    match &dialog.progress {
        Progress::Editing => {
            let mut keys = match dialog.subjects[dialog.selected].0 {
                Subject::WaitingJob(_) => vec!["Enter to cancel the job", "Esc to close"],
                _ => vec!["Enter to confirm", "Esc to cancel"],
            };
            keys.extend((dialog.fields.len() > 1).then_some("Tab for the next field"));
            keys.extend((dialog.subjects.len() > 1).then_some("↑↓ to choose"));
            (keys.join(", "), Role::Dim)
        }
        Progress::Failed(error) => (error.replace(char::is_control, " "), Role::Bad),
        Progress::Waiting => ("Waiting for the daemon…".into(), Role::Dim),
        Progress::Done(text) => {
            let text = text.replace(char::is_control, " ");
            (format!("{text} Press any key."), Role::Good)
        }
    }
}

/// Draws a field, scrolled so that its cursor is visible, and returns the cursor's position.
fn draw_field(field: &Field, painter: &mut Painter<'_>, row: Rect) -> (u16, u16) {
    let label_width = LABEL_WIDTH.min(row.width);
    let accent = painter.style(Role::Accent);
    painter.text(row.x, row.y, label_width, field.label, accent);

    let x = row.x + label_width;
    let available = row.width - label_width;
    let input = &field.input;
    let columns_from = |from: usize| width(&String::from_iter(&input.text[from..input.cursor]));
    let from = (0..input.cursor)
        .find(|from| columns_from(*from) < available.into())
        .unwrap_or(input.cursor);

    let (text, role) = match String::from_iter(&input.text[from..]) {
        _ if input.text.is_empty() => (format!("({})", field.placeholder), Role::Dim),
        text => (text, Role::Text),
    };
    painter.text(x, row.y, available, &text, painter.style(role));
    (x + columns_from(from) as u16, row.y)
}
