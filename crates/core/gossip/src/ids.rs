//! Indices into the engine's tables, and helpers for vectors that they index.

use crate::config::consts;

/// An index into the local member table. Each node assigns its own handles, so a peer's handle
/// stays a plain `u16` until the link's dictionary has translated it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Handle(pub(crate) u16);

/// The handle of the local node.
pub(crate) const LOCAL: Handle = Handle(0);
/// Number of usable handles. Links reserve the top two values as sentinels.
pub(crate) const HANDLES_MAX: usize = u16::MAX as usize - 1;

/// An index into the table of open links. It is reused after the link closes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LinkId(pub(crate) u8);

/// An id that no link has. Unlike `None`, it fits in one byte per member.
pub(crate) const NO_LINK: LinkId = LinkId(u8::MAX);
const _: () = assert!(consts::LINKS_MAX < NO_LINK.0 as usize);

/// An index into the local list of zones.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ZoneIndex(pub(crate) u16);

/// The index of the local node's zone.
pub(crate) const LOCAL_ZONE: ZoneIndex = ZoneIndex(0);

/// The claimant's session tag and the claim number.
pub(crate) type ClaimKey = (u32, u16);

/// A set of suspicions against one member, whose table entry assigns the bits.
pub(crate) type SuspicionMask = u8;

impl From<Handle> for usize {
    fn from(handle: Handle) -> usize {
        handle.0.into()
    }
}

impl From<LinkId> for usize {
    fn from(link_id: LinkId) -> usize {
        link_id.0.into()
    }
}

impl From<ZoneIndex> for usize {
    fn from(zone: ZoneIndex) -> usize {
        zone.0.into()
    }
}

/// Returns a session's tag: the first four bytes of its salt.
pub(crate) fn tag(salt: &[u8; 16]) -> u32 {
    u32::from_le_bytes([salt[0], salt[1], salt[2], salt[3]])
}

/// Reserves capacity, growing by a sixteenth instead of doubling. Per-member vectors account for
/// most of the engine's memory.
pub(crate) fn reserve_gradually<T>(list: &mut Vec<T>, additional: usize) {
    if list.capacity() - list.len() < additional {
        list.reserve_exact(additional.max(list.len() / 16 + 16));
    }
}

/// Returns the entry at `index`, extending the vector with `fill` if necessary.
pub(crate) fn entry<T: Clone>(list: &mut Vec<T>, index: impl Into<usize>, fill: T) -> &mut T {
    let i = index.into();
    if i >= list.len() {
        reserve_gradually(list, i + 1 - list.len());
        list.resize(i + 1, fill);
    }
    &mut list[i]
}
