//! Requests that change the cluster settings.

use crate::secrets::FirstReaders;
use crate::{Draft, SignedEntry};
use peermon_api::channels::{Channel, CreateChannel, DeleteChannel, SETTINGS_PREFIX, SetChannel};
use peermon_api::hardware::{AcknowledgeFaults, Acknowledgement};
use peermon_api::{Call, Error, Message, codec};
use peermon_model::{NodeId, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// A request whose effect on the settings is a function of the request itself.
///
/// The daemon calls [`Edit::edit`] to make the change. A client with an administrator key calls it
/// too, on settings whose signatures it has verified, and signs only its own result. No endpoint
/// therefore has to check what a node proposes.
pub trait Edit: Call {
    /// What only the node knows, such as the members of a group. A compromised node can choose it,
    /// so it must hold nothing that the request or the settings can tell.
    type Facts: Message;
    /// What the handler needs for its response.
    type Outcome: Send;

    /// Adds the statements to `draft`. The result must depend only on the arguments.
    ///
    /// # Errors
    ///
    /// Fails if the settings or the signer's authority rule the request out.
    fn edit(&self, facts: &Self::Facts, draft: &mut Draft<'_>) -> Result<Self::Outcome, Error>;
}

/// An [`Edit`] for a client that has the request as JSON.
#[derive(Clone, Copy, Debug)]
pub struct Editor {
    /// The path of the endpoint.
    pub path: &'static str,
    edit: fn(&[u8], &str, &mut Draft<'_>) -> Result<(), Error>,
}

impl Editor {
    /// Returns the editor for `R`.
    pub const fn of<R: Edit>() -> Editor {
        Editor {
            path: R::ROUTE.path,
            edit: |request, facts, draft| {
                let facts = codec::from_json(facts.as_bytes())?;
                let request = codec::decode_request::<R>(request)?;
                request.edit(&facts, draft).map(drop)
            },
        }
    }

    pub(crate) fn edit(
        &self,
        request: &[u8],
        facts: &str,
        draft: &mut Draft<'_>,
    ) -> Result<(), Error> {
        (self.edit)(request, facts, draft)
    }
}

/// What a node sends so that a client can build the statements of its request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Basis {
    /// All entries. The node can withhold some, but cannot forge any.
    pub entries: Vec<SignedEntry>,
    /// The [`Edit::Facts`], as JSON.
    pub facts: String,
    /// The first readers of each setting with secrets that changes. Only the node can tell whether
    /// one does. It has seen those secrets in the request, so it gains nothing by choosing readers.
    #[serde(default)]
    pub readers: BTreeMap<String, FirstReaders>,
    /// The node's ID.
    pub node: NodeId,
    /// See [`crate::Terms::run`].
    pub run: NodeId,
    /// The node's name.
    pub node_name: String,
    /// The time of the change.
    pub time: Timestamp,
}

// Frontends use the requests below, so they are declared in a lower layer than their features.

impl Edit for CreateChannel {
    type Facts = ();
    type Outcome = ();

    fn edit(&self, (): &(), draft: &mut Draft<'_>) -> Result<(), Error> {
        let channel = Channel {
            owner: draft.principal().to_string(),
            watch: self.watch.clone(),
            is_local: false,
        };
        draft.set(format!("{SETTINGS_PREFIX}{}", self.name), &channel)
    }
}

impl Edit for SetChannel {
    type Facts = ();
    type Outcome = ();

    fn edit(&self, (): &(), draft: &mut Draft<'_>) -> Result<(), Error> {
        let stored = draft.get(SETTINGS_PREFIX, &self.name);
        let is_expected = |stored: &Channel| self.expected.iter().all(|e| *e == stored.watch);
        let Some(mut channel) = stored.filter(is_expected) else {
            return Err(Error::Conflict(format!(
                "the channel {} has changed since it was read; try again",
                self.name
            )));
        };
        channel.watch = self.watch.clone();
        draft.set(format!("{SETTINGS_PREFIX}{}", self.name), &channel)
    }
}

impl Edit for DeleteChannel {
    type Facts = ();
    type Outcome = ();

    fn edit(&self, (): &(), draft: &mut Draft<'_>) -> Result<(), Error> {
        draft.delete(format!("{SETTINGS_PREFIX}{}", self.name))
    }
}

impl Edit for AcknowledgeFaults {
    /// The IDs of the faults.
    type Facts = Vec<u64>;
    type Outcome = ();

    fn edit(&self, ids: &Vec<u64>, draft: &mut Draft<'_>) -> Result<(), Error> {
        /// The node is up, and saves the acknowledgement when it arrives.
        const LIFETIME: Duration = Duration::from_hours(7 * 24);
        let acknowledgement = Acknowledgement {
            device: self.device.clone(),
            ids: ids.clone(),
        };
        let key = format!("{}{}", Acknowledgement::PREFIX, self.node);
        draft.set_until(key, &acknowledgement, Some(draft.time() + LIFETIME))
    }
}
