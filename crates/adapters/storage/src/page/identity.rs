//! Recognises a page again without keeping it.

use super::{Page, Shared};
use std::sync::{Arc, Weak};

/// Stands for one page, from its arrival in a store to its removal. A page that returns later has another.
#[derive(Clone, Debug)]
pub(crate) struct Identity(Weak<Shared>);

impl Identity {
    /// The memory that an identity keeps once its page is gone.
    pub(crate) const BYTES: usize = size_of::<Shared>();

    pub(crate) fn of(page: &Page) -> Identity {
        Identity(Arc::downgrade(&page.0))
    }

    /// Returns a number that no other page has while this identity exists.
    pub(crate) fn number(&self) -> usize {
        self.0.as_ptr().addr()
    }
}
