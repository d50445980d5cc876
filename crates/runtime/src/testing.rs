//! An in-memory cluster for testing features.

use crate::{Context, EditFn, Feature, Host, Setting, Settings, SettingsMap};
use async_trait::async_trait;
use futures_util::StreamExt;
use peermon_api::gpus::{GpuAllocation, GpuStatus};
use peermon_api::hardware::FaultView;
use peermon_api::workloads::LocalJob;
use peermon_api::{Caller, Dispatch, Error, Reply, Role, Route};
use peermon_model::Principal;
use peermon_model::{
    Extension, Incarnation, Instant, MemberState, NodeEntry, NodeId, Record, Samples, Snapshot,
};
use peermon_settings::secrets::{DataKeys, Envelope};
use peermon_settings::{Authority, Draft, Replica, RootSecret, SignedEntry, Statement, Terms};
use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Nodes named `n0`, `n1` and so on, which run on the caller's tokio runtime.
///
/// Failures are detected at once, and all nodes share one map of settings, even when partitioned.
pub struct Cluster {
    features: Vec<Feature>,
    network: Arc<Network>,
    settings: Arc<MemorySettings>,
}

struct Network {
    members: watch::Sender<Vec<Member>>,
    changes: watch::Sender<()>,
    revoked: watch::Sender<BTreeSet<NodeId>>,
    started: tokio::time::Instant,
    directory: tempfile::TempDir,
}

struct Member {
    record: Arc<Record>,
    context: Option<Context>,
    config: watch::Sender<toml::Table>,
    isolated: bool,
    changed: tokio::time::Instant,
}

impl Cluster {
    /// Starts `count` nodes with the default configuration.
    pub fn new(count: usize, features: &[Feature]) -> Cluster {
        let network = Network {
            members: watch::Sender::default(),
            changes: watch::Sender::default(),
            revoked: watch::Sender::default(),
            started: tokio::time::Instant::now(),
            directory: tempfile::tempdir().expect("a temporary directory"),
        };
        let cluster = Cluster {
            features: features.to_vec(),
            network: Arc::new(network),
            settings: Arc::default(),
        };
        for _ in 0..count {
            cluster.add("");
        }
        cluster
    }

    /// Starts another node with this TOML configuration.
    pub fn add(&self, config: &str) -> Context {
        let index = self.network.members.borrow().len();
        let member = Member {
            record: Arc::new(record(index)),
            context: None,
            config: watch::Sender::new(config.parse().expect("valid TOML")),
            isolated: false,
            changed: tokio::time::Instant::now(),
        };
        self.network
            .members
            .send_modify(|members| members.push(member));
        self.restart(index)
    }

    /// Returns the context of a running node.
    pub fn node(&self, index: usize) -> Context {
        self.network.members.borrow()[index]
            .context
            .clone()
            .expect("the node is running")
    }

    /// Stops a node without running its cleanups.
    pub fn crash(&self, index: usize) {
        let mut context = None;
        self.network.edit(index, |member| {
            context = member.context.take();
            member.changed = tokio::time::Instant::now();
        });
        context.inspect(Context::abort);
    }

    /// Stops a node cleanly.
    pub async fn stop(&self, index: usize) {
        self.node(index).finish_work().await;
        self.node(index).shutdown().await;
        self.edit_record(index, |record| record.left = true);
        self.crash(index);
    }

    /// Starts a node again with the same state directory, crashing it first if it is running.
    pub fn restart(&self, index: usize) -> Context {
        self.crash(index);
        self.edit_record(index, |record| {
            record.incarnation.0 += 1;
            record.left = false;
            record.extensions.clear();
        });

        let host = MemoryHost {
            index,
            network: Arc::clone(&self.network),
        };
        std::fs::create_dir_all(host.state_dir()).expect("a state directory");
        let context = Context::new(Arc::new(host), self.settings.clone(), Arc::default());
        self.network
            .edit(index, |member| member.context = Some(context.clone()));
        crate::serve_local_names(&context);
        for feature in &self.features {
            (feature.start)(&context);
        }
        context
    }

    /// Revokes a node, which stops it and removes it from all tables.
    pub fn revoke(&self, index: usize) {
        let id = self.network.members.borrow()[index].record.id;
        self.network.revoked.send_modify(|revoked| {
            revoked.insert(id);
        });
        self.crash(index);
    }

    /// Separates the nodes in `side` from the others. An empty list heals the partition.
    pub fn partition(&self, side: &[usize]) {
        let count = self.network.members.borrow().len();
        for index in 0..count {
            self.network.edit(index, |member| {
                member.isolated = side.contains(&index);
                member.changed = tokio::time::Instant::now();
            });
        }
    }

    /// Reloads a node's configuration.
    pub fn configure(&self, index: usize, config: &str) {
        self.network.members.borrow()[index]
            .config
            .send_replace(config.parse().expect("valid TOML"));
    }

    /// Changes a node's record.
    pub fn edit_record(&self, index: usize, edit: impl FnOnce(&mut Record)) {
        self.network
            .edit(index, |member| edit(Arc::make_mut(&mut member.record)));
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let count = self.network.members.borrow().len();
        (0..count).for_each(|index| self.crash(index));
    }
}

/// Polls `check` until it returns a value.
///
/// # Panics
///
/// Panics after a minute.
pub async fn eventually<T>(what: &str, mut check: impl AsyncFnMut() -> Option<T>) -> T {
    let started = tokio::time::Instant::now();
    loop {
        if let Some(value) = check().await {
            return value;
        }
        assert!(
            started.elapsed() < Duration::from_mins(1),
            "timed out waiting for {what}"
        );
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Settings that are neither stored nor replicated. Every change has the authority of the root key.
#[derive(Debug)]
pub struct MemorySettings {
    map: watch::Sender<SettingsMap>,
    root: RootSecret,
    keys: parking_lot::Mutex<DataKeys>,
    /// The first node's, which dates the changes.
    replica: parking_lot::Mutex<Replica>,
}

impl Default for MemorySettings {
    fn default() -> Self {
        let root = RootSecret::new(&[0; 32]);
        MemorySettings {
            map: watch::Sender::default(),
            keys: Default::default(),
            replica: Replica::new(root.cluster(), root.initial_key()).into(),
            root,
        }
    }
}

#[async_trait]
impl Settings for MemorySettings {
    fn watch(&self) -> watch::Receiver<SettingsMap> {
        self.map.subscribe()
    }

    async fn commit(&self, caller: &Caller, _: String, edit: EditFn<'_>) -> Result<(), Error> {
        caller.require(Role::Admin)?;
        let mut replica = self.replica.lock();
        let cluster = replica.cluster();
        let mut seed = [0; 32];
        seed[..8].copy_from_slice(&replica.digest().unwrap_or_default().to_le_bytes());
        let terms = Terms {
            principal: caller.principal.clone(),
            authority: Authority::Root,
            signer: cluster,
            node: cluster,
            run: cluster,
            node_name: "n0".parse().expect("a valid name"),
            time: crate::now(),
            seed,
        };
        let mut keys = self.keys.lock();
        let mut draft = Draft::new(&replica, &terms).with_keys(keys.clone());
        edit(&mut draft)?;
        let bodies = draft.finish()?;

        let sign = |body| SignedEntry::new(cluster, self.root.key(), body);
        assert_eq!(replica.merge(bodies.iter().map(sign).collect()), 0);
        for body in bodies {
            if let Statement::Set { key, value, .. } = body.statement {
                let setting = value.map(|value| Setting {
                    value: value.parse().expect("a setting is JSON"),
                    author: caller.principal.to_string(),
                    time: body.time,
                });
                if let Some(envelope) = setting.as_ref().and_then(|one| Envelope::of(&one.value)) {
                    keys.learn(&envelope, self.root.key());
                }
                self.map.send_modify(|map| match setting {
                    Some(setting) => map.insert(key, setting, &keys),
                    None => map.remove(&key),
                });
            }
        }
        Ok(())
    }

    fn administrator(&self, _: NodeId) -> Option<String> {
        None
    }

    fn only_reader(&self) -> Option<String> {
        None
    }

    fn root_proof(&self) -> Option<Vec<u8>> {
        None
    }

    fn is_administrator_node(&self, _: NodeId, _: Option<&[u8]>) -> bool {
        false
    }
}

impl Network {
    fn edit(&self, index: usize, edit: impl FnOnce(&mut Member)) {
        self.members
            .send_modify(|members| edit(&mut members[index]));
        self.changes.send_replace(());
    }
}

impl Member {
    fn reaches(&self, other: &Member) -> bool {
        self.context.is_some() && other.context.is_some() && self.isolated == other.isolated
    }
}

struct MemoryHost {
    index: usize,
    network: Arc<Network>,
}

/// Stands in for a signature, because the IDs of these nodes are not public keys.
fn signature(id: NodeId, message: &[u8]) -> [u8; 64] {
    let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one((id, message));
    let mut signature = [0; 64];
    signature[..8].copy_from_slice(&hash.to_le_bytes());
    signature
}

impl Host for MemoryHost {
    fn id(&self) -> NodeId {
        NodeId([self.index as u8; 32])
    }

    fn sign(&self, message: &[u8]) -> [u8; 64] {
        signature(self.id(), message)
    }

    fn verify(&self, id: NodeId, message: &[u8], given: &[u8]) -> bool {
        given == signature(id, message)
    }

    fn name(&self) -> String {
        self.network.members.borrow()[self.index]
            .record
            .name
            .to_string()
    }

    fn now(&self) -> Instant {
        Instant::ZERO + self.network.started.elapsed()
    }

    fn table(&self) -> Arc<Snapshot> {
        let members = self.network.members.borrow();
        let entry = |member: &Member| NodeEntry {
            state: match members[self.index].reaches(member) {
                true => MemberState::Alive,
                false if member.record.left => MemberState::Left,
                false => MemberState::Down,
            }
            .listed_for(&member.record),
            in_state: member.changed.elapsed(),
            ..NodeEntry::new(Arc::clone(&member.record), Default::default())
        };
        let revoked = self.network.revoked.borrow();
        let listed = members.iter().filter(|m| !revoked.contains(&m.record.id));
        Arc::new(Snapshot {
            taken: self.now(),
            nodes: listed.map(entry).collect(),
            ..Snapshot::empty(self.id())
        })
    }

    fn table_changes(&self) -> watch::Receiver<()> {
        self.network.changes.subscribe()
    }

    fn revoked(&self) -> watch::Receiver<BTreeSet<NodeId>> {
        self.network.revoked.subscribe()
    }

    /// These nodes have no GPUs.
    fn allocate_gpus(&self, _: NodeId, _: &[GpuAllocation], _: std::time::Duration) {}

    fn update_jobs(&self, jobs: &mut dyn FnMut(&[GpuStatus]) -> Vec<LocalJob>) {
        jobs(&[]);
    }

    fn advertise(&self, extension: Extension, value: Option<Vec<u8>>) {
        if self.network.members.borrow()[self.index]
            .record
            .extensions
            .get(&extension)
            == value.as_ref()
        {
            return;
        }
        self.network.edit(self.index, |member| {
            let record = Arc::make_mut(&mut member.record);
            record.sequence.0 += 1;
            record.extensions.remove(&extension);
            record
                .extensions
                .extend(value.map(|value| (extension, value)));
        });
    }

    fn hardware_faults(&self) -> Vec<FaultView> {
        Vec::new()
    }

    fn samples(&self) -> Option<Arc<Samples>> {
        None
    }

    fn slowdown(&self, _: f64) -> u32 {
        1
    }

    fn state_dir(&self) -> PathBuf {
        self.network.directory.path().join(self.index.to_string())
    }

    fn process_privacy(&self) -> peermon_model::ProcessPrivacy {
        peermon_model::ProcessPrivacy::Names
    }

    fn host_root(&self) -> PathBuf {
        "/".into()
    }

    fn config(&self) -> watch::Receiver<toml::Table> {
        self.network.members.borrow()[self.index].config.subscribe()
    }

    fn send(
        &self,
        peer: NodeId,
        client: Option<Principal>,
        route: &Route,
        request: Vec<u8>,
    ) -> Reply {
        let (from, to) = (self.index, usize::from(peer.0[0]));
        let caller = Caller::peer(self.id(), client);
        let Route { method, path, .. } = *route;
        let mut members = self.network.members.subscribe();
        Box::pin(async move {
            let (context, incarnation) = {
                let members = members.borrow();
                let context = members[to]
                    .context
                    .clone()
                    .filter(|_| members[from].reaches(&members[to]));
                (context, members[to].record.incarnation)
            };
            let context =
                context.ok_or_else(|| Error::Unavailable(format!("cannot connect to n{to}")))?;
            let disconnected = async move {
                members
                    .wait_for(|m| {
                        !m[from].reaches(&m[to]) || m[to].record.incarnation != incarnation
                    })
                    .await
                    .ok();
            };
            let responses = context
                .router
                .dispatch(caller, method, path, request)
                .await?;
            Ok(responses.take_until(disconnected).boxed())
        })
    }
}

fn record(index: usize) -> Record {
    Record {
        incarnation: Incarnation(0),
        addresses: vec![([127, 0, 0, 1], 0).into()],
        ..Record::new(
            NodeId([index as u8; 32]),
            format!("n{index}").parse().expect("a valid name"),
        )
    }
}
