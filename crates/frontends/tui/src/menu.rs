//! Pop-up menus for the sort column, the visible columns and the heat map metric.

use crate::app::{App, Overlay, has_level};
use crate::column::{COLUMNS, ColumnIndex, NAME};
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
    pub(crate) fn open(app: &App, kind: MenuKind) -> Menu {
        let is_listed = |c: &ColumnIndex| match kind {
            MenuKind::Sort => app.has_data[*c],
            MenuKind::Columns => *c != NAME,
            MenuKind::Colour => app.has_data[*c] && has_level(*c),
        };
        let items: Vec<ColumnIndex> = (0..COLUMNS.len()).filter(is_listed).collect();
        let current = match kind {
            MenuKind::Sort => app.sort,
            MenuKind::Columns => NAME,
            MenuKind::Colour => app.colour,
        };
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

impl App {
    /// Applies the selected item. The column menu stays open so that several columns can be
    /// toggled.
    pub(crate) fn apply_menu_choice(&mut self, menu: Menu) {
        let Some(column) = menu.items.get(menu.selected).copied() else {
            return self.overlay = Overlay::None;
        };
        match menu.kind {
            MenuKind::Columns => {
                self.enabled[column] = !self.enabled[column];
                self.overlay = Overlay::Menu(menu);
            }
            MenuKind::Sort => {
                self.overlay = Overlay::None;
                self.sort_by(column);
            }
            MenuKind::Colour => {
                self.colour = column;
                self.overlay = Overlay::None;
            }
        }
    }

    /// Sorts by `column`, or reverses the order if it is already the sort column.
    pub(crate) fn sort_by(&mut self, column: ColumnIndex) {
        self.reversed = self.sort == column && !self.reversed;
        self.sort = column;
        self.rebuild_lines();
    }
}
