//! Navigation in the heat map.

use crate::app::App;
use crate::draw;
use crate::list::{Line, Selection};
use crate::map::Row;
use ratatui::layout::Position;

impl App {
    pub(super) fn map_selection_at(&self, position: Position) -> Option<Selection> {
        let grid = draw::map_grid(self);
        let body = draw::areas(self).body;
        let row = grid
            .rows
            .get(grid.top(self.list.top, body.height) + (position.y - body.y) as usize)?;
        let Row::Cells(from, to) = row else {
            return None;
        };
        let line = from + (position.x - body.x) as usize / grid.cell_width;
        if line < *to {
            self.selection_at(line)
        } else {
            None
        }
    }

    /// Moves the cursor by `delta` cells.
    pub(super) fn move_map_cells(&mut self, delta: isize) {
        let nodes: Vec<usize> = (0..self.list.lines().len())
            .filter(|i| matches!(self.list.lines()[*i], Line::Node(_)))
            .collect();
        let index = self
            .cursor_line()
            .and_then(|l| nodes.iter().position(|n| *n == l));
        let target = index
            .map_or(0, |index| index.saturating_add_signed(delta))
            .min(nodes.len().saturating_sub(1));
        if let Some(line) = nodes.get(target) {
            self.list.cursor = self.selection_at(*line);
            self.scroll_to_cursor();
        }
    }

    /// Moves the cursor by `delta` rows, skipping group headings.
    pub(super) fn move_map_rows(&mut self, delta: isize) {
        let grid = draw::map_grid(self);
        let Some((row, cell)) = self.cursor_line().and_then(|l| grid.locate(l)) else {
            return self.move_map_cells(0);
        };
        let cells: Vec<usize> = (0..grid.rows.len())
            .filter(|r| matches!(grid.rows[*r], Row::Cells(..)))
            .collect();
        let index = cells.iter().position(|r| *r == row).unwrap_or(0);
        let target = index
            .saturating_add_signed(delta)
            .min(cells.len().saturating_sub(1));
        if let Some(Row::Cells(from, end)) = cells.get(target).map(|r| &grid.rows[*r]) {
            self.list.cursor = self.selection_at((from + cell).min(end - 1));
            self.scroll_to_cursor();
        }
    }
}
