//! Path tests between real daemons in routed network namespaces.
//!
//! Set `PATH_REPORTS` to a directory to keep the reports for `peermon path analyze`.

mod faults;
mod fixture;
mod networks;
mod outside;
mod visitors;
mod workflow;
