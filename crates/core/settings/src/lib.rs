//! Signed, replicated cluster settings and membership.
//!
//! Every member holds a [`Replica`]: a set of [`SignedEntry`] values, each containing one
//! [`Statement`]. Merging is idempotent and needs no quorum. Statements about membership are never
//! overwritten, and together define the [`Trust`] state, which decides whose signatures count.
//!
//! This crate performs no I/O. `SECURITY.md` describes the threat model.

mod admin_key;
mod entry;
mod people;
mod replica;
mod root;
#[cfg(test)]
mod tests;
mod token;
mod trust;

pub use admin_key::{AdminKey, ParseAdminKeyError};
pub use entry::{SignedEntry, admission_request, is_admission_request};
pub use peermon_api::statement::{
    Admission, Appointment, Body, EntryId, Invitation, NodeSetting, Revocation, Statement,
};
pub use people::{Person, is_person_name};
pub use replica::{Error, Replica, Summary};
pub use root::{RootSecret, is_root_proof};
pub use token::{ParseTokenError, Token};
pub use trust::{InvitationState, Spent, Trust};
