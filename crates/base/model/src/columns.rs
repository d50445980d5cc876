//! Chooses the columns of a table that fit a terminal.

use std::cmp::Reverse;

/// Returns the indices of the columns to show, in ascending order.
///
/// Columns are tried from the highest priority down, and from left to right among equals. `fits`
/// gets the columns chosen so far, followed by the next one. A column that it rejects is left out.
pub fn choose(
    priorities: impl IntoIterator<Item = (usize, u8)>,
    fits: impl Fn(&[usize]) -> bool,
) -> Vec<usize> {
    let mut candidates = Vec::from_iter(priorities);
    candidates.sort_by_key(|(_, priority)| Reverse(*priority));

    let mut chosen = Vec::new();
    for (index, _) in candidates {
        chosen.push(index);
        if !fits(&chosen) {
            chosen.pop();
        }
    }
    chosen.sort_unstable();
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn narrow_column_takes_the_space_that_a_wide_one_cannot() {
        let widths = [2, 5, 9, 2];
        let fits = |chosen: &[usize]| chosen.iter().map(|index| widths[*index]).sum::<u32>() <= 8;
        assert_eq!(choose([1, 3, 2, 1].into_iter().enumerate(), fits), [0, 1]);
    }
}
