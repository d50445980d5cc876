//! Connects the event loop to the other threads.
//!
//! They send it a [`message`] through its [`mailbox`], and read what it has published in [`shared`], which includes
//! the members in [`located`]. The [`runtime`] runs the features. They see the daemon as a [`host`], and
//! [`administration`] connects the one that manages the cluster settings.

pub(crate) mod administration;
pub(crate) mod host;
pub(crate) mod located;
pub(crate) mod mailbox;
pub(crate) mod message;
pub(crate) mod runtime;
pub(crate) mod shared;
