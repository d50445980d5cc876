//! Layout and navigation of the heat map, which has one cell per node.

use crate::app::{App, Line, Selection};
use crate::draw;
use ratatui::layout::Position;

/// Candidate cell widths, including the gap, widest first.
const CELL_WIDTHS: [usize; 6] = [16, 12, 8, 6, 2, 1];

/// A row of the map.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Row {
    /// A group heading.
    Title(usize),
    /// A half-open range of indices into `App::lines`.
    Cells(usize, usize),
}

/// The layout of the heat map.
#[derive(Clone, Debug)]
pub(crate) struct Grid {
    pub(crate) cell_width: usize,
    pub(crate) rows: Vec<Row>,
}

impl Grid {
    /// Lays out `lines` with the widest cells that fit the given area.
    pub(crate) fn new(lines: &[Line], columns: usize, height: usize) -> Grid {
        // With many groups the map scrolls at any cell width, so stop shrinking cells once that
        // saves no rows.
        let min_rows = rows(lines, columns.max(1)).len();
        let mut best = Grid {
            cell_width: 1,
            rows: Vec::new(),
        };
        for cell in CELL_WIDTHS {
            let per_row = (columns / cell).max(1);
            best = Grid {
                cell_width: cell,
                rows: rows(lines, per_row),
            };
            if best.rows.len() <= height.max(min_rows) {
                break;
            }
        }
        best
    }

    /// Returns the row and column of a line's cell.
    fn locate(&self, line: usize) -> Option<(usize, usize)> {
        self.rows.iter().enumerate().find_map(|(i, r)| match r {
            Row::Cells(from, to) if (*from..*to).contains(&line) => Some((i, line - from)),
            _ => None,
        })
    }
}

fn rows(lines: &[Line], per_row: usize) -> Vec<Row> {
    let mut rows = Vec::new();
    for (i, line) in lines.iter().enumerate() {
        match (line, rows.last_mut()) {
            (Line::Group(g), _) => rows.push(Row::Title(*g)),
            (Line::Node(_), Some(Row::Cells(from, to))) if i - *from < per_row => *to = i + 1,
            (Line::Node(_), _) => rows.push(Row::Cells(i, i + 1)),
        }
    }
    rows
}

impl App {
    pub(crate) fn grid(&self) -> Grid {
        let body = draw::areas(self).body;
        Grid::new(&self.lines, body.width as usize, body.height as usize)
    }

    /// Returns the index of the first visible row.
    pub(crate) fn map_top(&self, grid: &Grid) -> usize {
        self.top.min(
            grid.rows
                .len()
                .saturating_sub(draw::areas(self).body.height as usize),
        )
    }

    pub(crate) fn map_selection_at(&self, position: Position) -> Option<Selection> {
        let (grid, body) = (self.grid(), draw::areas(self).body);
        let row = grid
            .rows
            .get(self.map_top(&grid) + (position.y - body.y) as usize)?;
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
    pub(crate) fn move_map_cells(&mut self, delta: isize) {
        let nodes: Vec<usize> = (0..self.lines.len())
            .filter(|i| matches!(self.lines[*i], Line::Node(_)))
            .collect();
        let index = self
            .cursor_line()
            .and_then(|l| nodes.iter().position(|n| *n == l));
        let target = index
            .map_or(0, |index| index.saturating_add_signed(delta))
            .min(nodes.len().saturating_sub(1));
        if let Some(line) = nodes.get(target) {
            self.cursor = self.selection_at(*line);
            self.scroll_to_cursor();
        }
    }

    /// Moves the cursor by `delta` rows, skipping group headings.
    pub(crate) fn move_map_rows(&mut self, delta: isize) {
        let grid = self.grid();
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
            self.cursor = self.selection_at((from + cell).min(end - 1));
            self.scroll_to_cursor();
        }
    }

    pub(crate) fn scroll_map_to_cursor(&mut self) {
        let (grid, rows) = (self.grid(), draw::areas(self).body.height as usize);
        if let Some((row, _)) = self.cursor_line().and_then(|l| grid.locate(l)) {
            if row < self.top {
                self.top = row;
            } else if row >= self.top + rows {
                self.top = row + 1 - rows.max(1);
            }
        }
        self.top = self.map_top(&grid);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grid_uses_widest_cells_that_fit() {
        for (nodes, columns, height, cell, rows) in [
            (5, 80, 20, 16, 1),
            (100, 80, 20, 16, 20),
            (101, 80, 20, 12, 17),
            (2200, 120, 40, 2, 37),
            (2200, 80, 20, 1, 28),
            (3, 0, 0, 16, 3),
        ] {
            let lines: Vec<Line> = (0..nodes).map(Line::Node).collect();
            let grid = Grid::new(&lines, columns, height);
            assert_eq!(
                (grid.cell_width, grid.rows.len()),
                (cell, rows),
                "{nodes} in {columns} x {height}"
            );
        }

        let lines = [
            Line::Group(0),
            Line::Node(0),
            Line::Node(1),
            Line::Group(1),
            Line::Node(2),
        ];
        let grid = Grid::new(&lines, 16, 9);
        assert_eq!(
            grid.rows,
            [
                Row::Title(0),
                Row::Cells(1, 2),
                Row::Cells(2, 3),
                Row::Title(1),
                Row::Cells(4, 5)
            ]
        );
        assert_eq!((grid.locate(2), grid.locate(0)), (Some((2, 0)), None));

        let groups: Vec<Line> = (0..10)
            .flat_map(|g| std::iter::once(Line::Group(g)).chain((0..5).map(Line::Node)))
            .collect();
        assert_eq!(
            Grid::new(&groups, 80, 19).cell_width,
            16,
            "ten groups of five need 20 rows at any cell width"
        );
    }
}
