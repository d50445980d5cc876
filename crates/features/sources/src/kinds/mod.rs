//! The kinds of source.

mod tcp;

use crate::source::Kind;

/// All kinds, sorted by name.
#[rustfmt::skip]
pub(crate) const KINDS: &[Kind] = &[
    tcp::KIND,
];
