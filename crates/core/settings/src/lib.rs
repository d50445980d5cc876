//! Signed, replicated cluster settings and membership.
//!
//! Every member holds a [`Replica`]: a set of [`SignedEntry`] values, each containing one
//! [`Statement`]. Merging is idempotent and needs no quorum. Statements about membership are never
//! overwritten, and together define the [`Trust`] state, which decides whose signatures count.
//!
//! A request that changes them is an [`Edit`]. Entries that are no longer needed are dropped by a
//! [`Compaction`].
//!
//! This crate performs no I/O. `SECURITY.md` describes the threat model.

mod admin_key;
mod compaction;
mod draft;
mod edit;
mod entry;
mod people;
mod replica;
mod root;
pub mod secrets;
mod silences;
mod statement;
#[cfg(test)]
mod tests;
mod token;
mod trust;

pub use admin_key::{AdminKey, ParseAdminKeyError};
pub use compaction::{DEPARTURE_GRACE, Garbage};
pub use draft::{Authority, Draft, Terms};
pub use edit::{Basis, Edit, Editor};
pub use entry::{SignedEntry, admission_request, is_admission_request};
pub use peermon_api::statement::NodeSetting;
pub use people::{Person, is_person_name};
pub use replica::{Error, Replica, Summary};
pub use root::{RootSecret, is_root_proof};
pub use silences::SilencePlace;
pub use statement::{
    Admission, Appointment, Body, Compaction, EntryId, Horizon, Invitation, Position, Revocation,
    Statement,
};
pub use token::{ParseTokenError, Token};
pub use trust::{InvitationState, Spent, Trust};
