//! Signed, replicated cluster settings and membership.
//!
//! Every member holds a [`Replica`]: a set of [`SignedEntry`] values, each containing one
//! [`Statement`]. Merging is idempotent and needs no quorum. Statements about membership are never
//! overwritten, and together define the [`Trust`] state, which decides whose signatures count.
//!
//! This crate performs no I/O. `SECURITY.md` describes the threat model.

mod entry;
mod replica;
mod root;
#[cfg(test)]
mod tests;
mod token;
mod trust;

pub use entry::{Body, Invitation, Revocation, SignedEntry, Statement};
pub use replica::{Error, Replica, Summary};
pub use root::{RootSecret, is_root_proof};
pub use token::{ParseTokenError, Token};
pub use trust::{InvitationState, Trust};
