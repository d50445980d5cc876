//! Tells the senders of OTLP apart.

use peermon_model::{Labels, Timestamp};
use serde::Serialize;
use std::collections::{HashMap, HashSet, VecDeque};
use std::time::Duration;

/// The label that tells apart resources with the same job and instance.
const RESOURCE_ID: &str = "otel_resource_id";
/// The size of each table. One that is full is emptied, and active senders then return to it.
const ENTRIES_MAX: usize = 20_000;
/// The earlier resources that are remembered for one `service.instance.id`.
const PREDECESSORS_MAX: usize = 8;
/// Points that are this far apart belong to different exports, not to parts of one.
const EXPORTS_APART_MIN: Duration = Duration::from_secs(1);

/// A hash that is the same on every node and in every version.
pub(super) type Digest = u64;

/// The labels that a resource gives to its series.
pub(super) struct Sender {
    pub(super) job: Option<String>,
    pub(super) instance: Option<String>,
    /// The other labels of all its series.
    pub(super) labels: Labels,
    /// The further labels of `target_info`.
    pub(super) info: Labels,
    /// The digest of all attributes.
    pub(super) resource: Digest,
}

/// What the listener remembers about senders.
#[derive(Default)]
pub(super) struct Senders {
    /// By job and `service.instance.id`.
    instances: HashMap<Digest, Instance>,
    /// The time of the first point of each resource and scope, on the sender's clock.
    scopes: HashMap<Digest, Timestamp>,
    /// The latest requests with deltas, oldest first, and the same as a set.
    requests: (VecDeque<Digest>, HashSet<Digest>),
}

#[derive(Default)]
struct Instance {
    /// The resources that have used the ID, latest last. It changes when a process restarts.
    resources: Vec<Digest>,
    /// The `host.name` of the first resource.
    host: Option<Digest>,
    /// Whether several use the ID: they are on different hosts, or one has returned after another.
    is_shared: bool,
}

impl Senders {
    /// Follows OpenTelemetry's rules, and adds [`RESOURCE_ID`] where they would merge senders.
    pub(super) fn identify(&mut self, mut attributes: Labels) -> Sender {
        let resource = digest(&attributes);
        let name = attributes.remove("service.name");
        let job = name.map(|name| match attributes.remove("service.namespace") {
            Some(namespace) => format!("{namespace}/{name}"),
            None => name,
        });
        let id = attributes.remove("service.instance.id");

        let is_ambiguous = match &id {
            Some(id) => {
                let host = digest(&attributes.get("host.name"));
                self.is_shared(digest(&(&job, id)), host, resource)
            }
            None => !attributes.is_empty(),
        };
        let label = is_ambiguous.then(|| (RESOURCE_ID.into(), format!("{resource:016x}")));
        Sender {
            job,
            instance: id.or_else(|| attributes.get("host.name").cloned()),
            labels: label.into_iter().collect(),
            info: attributes,
            resource,
        }
    }

    /// Returns whether an export of this scope came before the one with a point at `time`.
    pub(super) fn has_exported(&mut self, scope: Digest, time: Timestamp) -> bool {
        make_room(&mut self.scopes);
        time.since(*self.scopes.entry(scope).or_insert(time)) >= EXPORTS_APART_MIN
    }

    /// Forgets a scope whose series were not all recorded, so that they do not seem new later.
    pub(super) fn forget(&mut self, scope: Digest) {
        self.scopes.remove(&scope);
    }

    /// Returns whether a request with deltas has already been received. A sender that has missed the answer sends the
    /// same bytes again, possibly after later requests.
    pub(super) fn is_repetition(&mut self, body: &[u8]) -> bool {
        let (order, known) = &mut self.requests;
        let request = digest_bytes(body);
        if !known.insert(request) {
            return true;
        }
        order.push_back(request);
        if order.len() > ENTRIES_MAX {
            known.remove(&order.pop_front().expect("it is not empty"));
        }
        false
    }

    fn is_shared(&mut self, id: Digest, host: Digest, resource: Digest) -> bool {
        make_room(&mut self.instances);
        let instance = self.instances.entry(id).or_default();
        instance.is_shared |= *instance.host.get_or_insert(host) != host;
        if !instance.is_shared && instance.resources.last() != Some(&resource) {
            instance.is_shared = instance.resources.contains(&resource);
            if instance.resources.len() > PREDECESSORS_MAX {
                instance.resources.remove(0);
            }
            instance.resources.push(resource);
        }
        instance.is_shared
    }
}

pub(super) fn digest(value: &impl Serialize) -> Digest {
    digest_bytes(&serde_json::to_vec(value).expect("text and numbers"))
}

fn digest_bytes(bytes: &[u8]) -> Digest {
    let hash = ring::digest::digest(&ring::digest::SHA256, bytes);
    Digest::from_be_bytes(*hash.as_ref().first_chunk().expect("32 bytes"))
}

fn make_room<T>(table: &mut HashMap<Digest, T>) {
    if table.len() >= ENTRIES_MAX {
        table.clear();
    }
}
