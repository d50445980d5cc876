//! Pop-up menus for the sort column, the visible columns and the heat map metric.

use crate::column::{COLUMNS, ColumnIndex, Columns, NAME, has_level};
use ratatui::layout::Rect;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum MenuKind {
    Sort,
    Columns,
    Colour,
}

#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Menu {
    pub(crate) kind: MenuKind,
    /// The columns to choose from.
    pub(crate) items: Vec<ColumnIndex>,
    pub(crate) selected: usize,
}

impl Menu {
    /// Creates a menu in which `current` is selected, if it is listed.
    pub(crate) fn new(kind: MenuKind, columns: &Columns, current: ColumnIndex) -> Menu {
        let is_listed = |c: &ColumnIndex| match kind {
            MenuKind::Sort => columns.has_data(*c),
            MenuKind::Columns => *c != NAME,
            MenuKind::Colour => columns.has_data(*c) && has_level(*c),
        };
        let items: Vec<ColumnIndex> = (0..COLUMNS.len()).filter(is_listed).collect();
        Menu {
            kind,
            selected: items.iter().position(|c| *c == current).unwrap_or(0),
            items,
        }
    }

    /// Returns the menu's area, including its border.
    pub(crate) fn area(&self, screen: Rect) -> Rect {
        let width = 74.min(screen.width);
        let height = (self.items.len() as u16 + 2)
            .min(screen.height.saturating_sub(2))
            .max(3)
            .min(screen.height);
        Rect {
            x: (screen.width - width) / 2,
            y: (screen.height - height) / 2,
            width,
            height,
        }
    }

    /// Returns the index of the first visible item in a menu of height `rows`.
    pub(crate) fn top(&self, rows: usize) -> usize {
        (self.selected + 1).saturating_sub(rows)
    }
}
