//! Which samples each selector of an expression needs.

use crate::ast::{Edges, Expr, Selection};
use crate::{Detail, Error, Grid, LOOKBACK, Millis, Read};

/// Returns the read of an instant selector.
pub(crate) fn instant(selection: &Selection, grid: Grid) -> Read {
    match selection.timing.edges {
        Some(Edges::Smoothed) => range(selection, 0, grid),
        _ => read(selection, grid, LOOKBACK, Detail::Latest),
    }
}

/// Returns the read of a range selector.
pub(crate) fn range(selection: &Selection, range: Millis, grid: Grid) -> Read {
    let (before, after) = match selection.timing.edges {
        None => (0, 0),
        Some(Edges::Anchored) => (LOOKBACK, 0),
        Some(Edges::Smoothed) => (LOOKBACK, LOOKBACK),
    };
    let mut read = read(selection, grid, before + range, Detail::Window);
    read.end += after;
    read.window += after;
    read
}

/// Returns the read of a range selector within `min_over_time` or `max_over_time`.
pub(crate) fn extremes(selection: &Selection, length: Millis, grid: Grid) -> Read {
    let last_start = selection.timing.apply(grid.end()) - length + 1;
    let first_end = selection.timing.apply(grid.start());
    Read {
        extremes_within: (last_start < first_end).then_some((last_start, first_end)),
        ..range(selection, length, grid)
    }
}

fn read(selection: &Selection, grid: Grid, range: Millis, detail: Detail) -> Read {
    Read {
        index: selection.index,
        selector: selection.selector.clone(),
        start: selection.timing.apply(grid.start()) - range + 1,
        end: selection.timing.apply(grid.end()),
        step: grid.step(),
        window: range,
        detail,
        extremes_within: None,
    }
}

/// Lists the reads of an evaluation, in the order of their selectors.
pub(crate) fn all(expr: &Expr, grid: Grid) -> Result<Vec<Read>, Error> {
    let mut reads = Vec::new();
    collect(expr, grid, &mut reads)?;
    Ok(reads)
}

fn collect(expr: &Expr, grid: Grid, all: &mut Vec<Read>) -> Result<(), Error> {
    match expr {
        Expr::Instant(selection) => all.push(instant(selection, grid)),
        Expr::Range(selection, length) => all.push(range(selection, *length, grid)),
        Expr::Subquery(subquery) => collect(&subquery.expr, subquery.grid(grid)?, all)?,
        _ => {
            for child in expr.children() {
                collect(child, grid, all)?;
            }
        }
    }
    Ok(())
}
