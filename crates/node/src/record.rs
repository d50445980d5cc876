//! The local record.

use peermon_gossip::Engine;
use peermon_model::{CustomVital, Extension, Facts, Instant, NodeName, Notice, Record};
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// The desired contents of the local record.
///
/// The published record may omit facts to meet its size limit. This copy allows them to be restored
/// when space becomes available.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct RecordSpec {
    pub(crate) name: NodeName,
    pub(crate) facts: Facts,
    pub(crate) addresses: Vec<SocketAddr>,
    pub(crate) custom: Vec<CustomVital>,
    pub(crate) notices: Vec<Notice>,
    pub(crate) extensions: BTreeMap<Extension, Vec<u8>>,
}

impl RecordSpec {
    /// Applies `change` and publishes a new record if the contents differ.
    pub(crate) fn update(
        &mut self,
        engine: &mut Engine,
        now: Instant,
        change: impl FnOnce(&mut RecordSpec),
    ) {
        let previous = self.clone();
        change(self);
        if *self != previous {
            let RecordSpec {
                name,
                facts,
                addresses,
                custom,
                notices,
                extensions,
            } = self.clone();
            let record = Record {
                name,
                facts,
                addresses,
                custom,
                notices,
                extensions,
                ..engine.record().clone()
            };
            engine.publish_record(now, record);
        }
    }
}
