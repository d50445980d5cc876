//! What a peer is to be told of members that are accused.
//!
//! Not the accusations wait for it but which ones: a bit for each that the table holds of a member. When a large cluster is cut in two
//! every node has to tell thousands over every link, and lists of them took more memory than all tables.

use super::members::{Handle, entry};
use std::collections::VecDeque;

/// Accusations of one member, as [`super::members::Member::accuse`] numbers them.
pub(crate) type Which = u8;

/// Accusations that a peer has still to be told.
#[derive(Debug, Default)]
pub(crate) struct Alarms {
    /// By handle.
    waiting: Vec<Which>,
    /// Whose they are, the first first. Of some there may be none left.
    order: VecDeque<Handle>,
}

impl Alarms {
    pub(crate) fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    /// Members of whom there may be something to tell.
    pub(crate) fn len(&self) -> usize {
        self.order.len()
    }

    /// Those members, the first first.
    pub(crate) fn members(&self) -> impl Iterator<Item = Handle> + Clone {
        self.order.iter().copied()
    }

    /// What waits of a member.
    pub(crate) fn of(&self, h: Handle) -> Which {
        self.waiting.get(usize::from(h)).copied().unwrap_or(0)
    }

    pub(crate) fn push(&mut self, h: Handle, which: Which) {
        if self.put(h, which) {
            self.order.push_back(h);
        }
    }

    /// What was taken but found no room: it comes first again.
    pub(crate) fn put_back(&mut self, h: Handle, which: Which) {
        if self.put(h, which) {
            self.order.push_front(h);
        }
    }

    /// True if nothing waited of this member.
    fn put(&mut self, h: Handle, which: Which) -> bool {
        let waiting = entry(&mut self.waiting, h, 0);
        let none = *waiting == 0;
        *waiting |= which;
        none && which != 0
    }

    /// The peer need not be told these.
    pub(crate) fn remove(&mut self, h: Handle, which: Which) {
        if let Some(waiting) = self.waiting.get_mut(usize::from(h)) {
            *waiting &= !which;
        }
    }

    /// The next member's. Once there are none the memory is let go.
    pub(crate) fn take(&mut self) -> Option<(Handle, Which)> {
        while let Some(h) = self.order.pop_front() {
            let which = std::mem::take(&mut self.waiting[usize::from(h)]);
            if which != 0 {
                return Some((h, which));
            }
        }
        *self = Alarms::default();
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_member_comes_once_with_all_that_is_left_to_tell() {
        let mut alarms = Alarms::default();
        for (h, which) in [(7, 1), (3, 1), (7, 2), (9, 4)] {
            alarms.push(h, which);
        }
        alarms.remove(3, 1);
        alarms.remove(8, 1);
        assert_eq!(alarms.take(), Some((7, 3)));
        alarms.put_back(7, 2);
        // it waits again after it was taken off, so it stands there twice
        alarms.push(3, 4);
        let rest: Vec<_> = std::iter::from_fn(|| alarms.take()).collect();
        assert_eq!(rest, [(7, 2), (3, 4), (9, 4)]);
        assert!(alarms.is_empty() && alarms.waiting.capacity() == 0);
    }
}
