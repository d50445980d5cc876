//! ClusterShell-compatible node sets, such as `node[1-3,10]`.
//!
//! Every run of digits in a name is an index, so `rack[1-2]n[1-2]` contains four nodes. Leading
//! zeros are significant, so `node[2,01,001]` contains three.
//!
//! [`unfold`] also accepts steps (`node[0-6/2]`), digits next to brackets (`n0[1-3]0`) and the
//! left-associative operators `,` (union), `!` (difference), `&` (intersection) and `^` (symmetric
//! difference). Use [`unfold_with`] to resolve groups such as `@up`.
//!
//! ```
//! use peermon_expr::nodeset::{fold, unfold};
//!
//! assert_eq!(fold(["node10", "node1", "node3", "node2"]).text, "node[1-3,10]");
//! assert_eq!(unfold("node[08-10]!node09")?, ["node08", "node10"]);
//! # Ok::<(), peermon_expr::Error>(())
//! ```

mod fold;
mod parse;

pub use fold::{Folded, fold};
pub use parse::{NAMES_MAX, unfold, unfold_with};

/// Maximum number of digits in an index, so that it fits in a `u64`. Longer runs are plain text.
const DIGITS_MAX: usize = 18;
/// Characters that are part of the syntax and cannot appear in names.
const RESERVED_CHARS: &[char] = &['[', ']', ',', '!', '&', '^', '@', '%'];

/// A possibly zero-padded number. Sorts by width and then by value, as in ClusterShell.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Index {
    width: usize,
    value: u64,
}

impl Index {
    /// Parses 1 to [`DIGITS_MAX`] ASCII digits.
    fn parse(digits: &str) -> Option<Index> {
        let is_valid =
            (1..=DIGITS_MAX).contains(&digits.len()) && digits.bytes().all(|b| b.is_ascii_digit());
        is_valid
            .then(|| digits.parse().ok())
            .flatten()
            .map(|value| Index {
                width: digits.len(),
                value,
            })
    }

    fn is_padded(self) -> bool {
        self.width > 1 && self.value < 10u64.pow(self.width as u32 - 1)
    }

    /// Returns the successor in a range that starts at `first`, or `None` if the range cannot
    /// continue. A zero-padded range has a fixed width.
    fn next(self, first: Index) -> Option<Index> {
        let value = self.value + 1;
        let width = if value >= 10u64.pow(self.width as u32) {
            self.width + 1
        } else {
            self.width
        };
        let width_allowed = width == self.width || !first.is_padded();
        (width_allowed && width <= DIGITS_MAX).then_some(Index { width, value })
    }
}

impl std::fmt::Display for Index {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:0w$}", self.value, w = self.width)
    }
}

#[cfg(test)]
mod tests;
