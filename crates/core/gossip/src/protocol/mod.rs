//! The protocol components. Each owns its state, works on the shared [`crate::context::Context`],
//! and returns to the engine whatever concerns another component.

pub(crate) mod anti_entropy;
pub(crate) mod claims;
pub(crate) mod detector;
pub(crate) mod join;
pub(crate) mod packets;
pub(crate) mod probes;
pub(crate) mod publisher;
pub(crate) mod records;
mod repair;
pub(crate) mod trees;

use crate::{ids::LinkId, wire::Reader};
use peermon_model::Instant;

/// A received section: its time of arrival, its link and its body.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Section<'a>(pub(crate) Instant, pub(crate) LinkId, pub(crate) Reader<'a>);
