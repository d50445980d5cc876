//! Connects the engine of `peermon why`, which is [`peermon_why`], to the history.

pub(super) mod job;
pub(super) mod node;
mod reader;
