//! The layout of the heat map, which has one cell per node.

use crate::list::Line;

/// Candidate cell widths, including the gap, widest first.
const CELL_WIDTHS: [usize; 6] = [16, 12, 8, 6, 2, 1];

/// A row of the map.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Row {
    /// A group heading.
    Title(usize),
    /// A half-open range of indices into the lines of the list.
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

    /// Returns the index of the first visible row, if the map is scrolled by `scroll` rows.
    pub(crate) fn top(&self, scroll: usize, height: u16) -> usize {
        scroll.min(self.rows.len().saturating_sub(height.into()))
    }

    /// Returns the row and column of a line's cell.
    pub(crate) fn locate(&self, line: usize) -> Option<(usize, usize)> {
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
