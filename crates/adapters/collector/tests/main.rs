//! Tests of the collectors with recorded and constructed hosts.
#![allow(clippy::unwrap_used)]

mod hang;
mod machines;
mod processes;
mod select;
mod support;
mod unusual_hosts;
