//! What reading, writing and listing each entry does. Methods that can wait for the daemon say so.

use crate::cache::{Cache, Slot};
use crate::conditions::Conditions;
use crate::control::Control;
use crate::failure::{Failure, Result};
use crate::layout::{Directory, Entry, Item};
use crate::members::Members;
use crate::{Options, reports, source};
use fuser::Errno;
use parking_lot::Mutex;
use peermon_api::channels::{
    ChannelScope, CreateChannel, DeleteChannel, ListChannels, ListMetrics, SetChannel, Watch,
};
use peermon_api::{Connection, ConnectionExt, GetNode};
use peermon_model::{Selector, Timestamp};
use peermon_targets::ListTargets;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

/// Files with changed controls: several on each node of a large cluster.
const CONTROLLED_MAX: usize = 16_384;
/// Directories whose last failure is kept.
const ERRORS_MAX: usize = 256;
/// A channel needs a selector from the start.
const NEW_CHANNEL_SELECTOR: &str = "cpu.busy";

pub(crate) struct Tree {
    pub(crate) conditions: Conditions,
    daemon: Arc<dyn Connection>,
    options: Options,
    members: Arc<Members>,
    cache: Arc<Cache>,
    /// Held for the whole of a write, so that concurrent writes do not undo each other.
    editing: Mutex<()>,
    controls: Mutex<HashMap<Item, Watch>>,
    /// Newest first.
    errors: Mutex<VecDeque<(Directory, String)>>,
}

impl Tree {
    pub(crate) fn new(daemon: Arc<dyn Connection>, options: Options) -> Result<Tree> {
        Ok(Tree {
            conditions: Conditions::default(),
            members: Members::start(Arc::clone(&daemon))?,
            daemon,
            options,
            cache: Cache::new(options.idle_timeout),
            editing: Mutex::default(),
            controls: Mutex::default(),
            errors: Mutex::default(),
        })
    }

    /// Looks up a name. Waits for the daemon only in the directories of channels and targets.
    pub(crate) fn lookup(&self, parent: &Directory, name: &str) -> Result<Option<Entry>> {
        let entry = parent
            .fixed_child(name)
            .or_else(|| parent.named_child(name));
        let exists = match &entry {
            Some(Entry::Directory(Directory::Node(node, _))) => self.members.contains(node),
            Some(Entry::Condition(node, name)) => self.conditions.get(node, name).is_ok(),
            _ if *parent == Directory::Targets => self.has_target(name)?,
            _ => *parent != Directory::Channels || self.channels()?.contains_key(name),
        };
        Ok(entry.filter(|_| exists))
    }

    /// Lists a directory. Waits for the daemon, which contacts other nodes only for targets.
    pub(crate) fn list(&self, directory: &Directory) -> Result<Vec<(String, Entry)>> {
        let mut names = match directory {
            Directory::Root => self.members.names(),
            Directory::Channels => self.channels()?.into_keys().collect(),
            Directory::Targets => {
                let targets = self.daemon()?.call(&ListTargets::default())?.targets;
                // A sender can choose the name, and a slash would fail the whole listing.
                let names = targets.into_iter().map(|target| target.name);
                names.filter(|name| !name.contains('/')).collect()
            }
            Directory::Conditions(node) => self.conditions.names(node),
            Directory::Metrics(node, _) => self.metric_names(node)?,
            _ => Vec::new(),
        };
        names.sort();
        names.dedup();

        let fixed = directory.fixed_children();
        let mut children = Vec::new();
        for mut name in names {
            if fixed.iter().any(|(taken, _)| *taken == name) {
                name.insert(0, '@');
            }
            children.extend(directory.named_child(&name).map(|entry| (name, entry)));
        }
        children.extend(fixed.into_iter().map(|(name, entry)| (name.into(), entry)));
        Ok(children)
    }

    /// Returns the sample time of a subscribed file, and the Unix epoch for one without a sample.
    pub(crate) fn modified(&self, entry: &Entry) -> SystemTime {
        let Entry::Data(item) = entry else {
            return SystemTime::now();
        };
        UNIX_EPOCH
            + self
                .cache
                .sample_time(item)
                .unwrap_or_default()
                .since(Timestamp(0))
    }

    /// Returns the result of [`Tree::read`] if it is known without waiting.
    pub(crate) fn read_cached(&self, entry: &Entry) -> Option<Result<Arc<str>>> {
        match entry {
            Entry::Data(item) => match self.members.check(self.member(item)) {
                Ok(()) => self.cache.read(item).map(Ok),
                Err(failure) => {
                    self.cache.unsubscribe(item);
                    Some(Err(failure))
                }
            },
            Entry::Error(_) => Some(self.read(entry)),
            _ => None,
        }
    }

    /// Returns a file's contents. Waits for the daemon.
    pub(crate) fn read(&self, entry: &Entry) -> Result<Arc<str>> {
        let text = match entry {
            Entry::Data(item) => return self.subscribe(item)?.wait(),
            Entry::Report(report) => reports::generate(self.daemon()?, report)?,
            Entry::Control(Item::Channel(name), control) => control.format(&self.channel(name)?),
            Entry::Control(item, control) => control.format(&self.controls(item)),
            Entry::Error(directory) => {
                let errors = self.errors.lock();
                let is_root = *directory == Directory::Root;
                let last = errors
                    .iter()
                    .find(|(failed, _)| is_root || failed == directory);
                last.map(|(_, message)| format!("{message}\n"))
                    .unwrap_or_default()
            }
            Entry::Directory(_) | Entry::Condition(..) => String::new(),
        };
        Ok(text.into())
    }

    /// Sets a control file or condition. Waits for the daemon.
    pub(crate) fn write(&self, entry: &Entry, text: &str) -> Result<()> {
        match entry {
            Entry::Control(item, control) => self.set_control(item, *control, text)?,
            Entry::Condition(node, name) => {
                let condition = self.conditions.get(node, name)?;
                condition.set(text, Arc::clone(&self.daemon), Arc::clone(&self.members))?;
            }
            _ => return Err(Failure::new(Errno::EACCES, "the file is read-only")),
        }

        let directory = error_directory(entry);
        self.errors
            .lock()
            .retain(|(failed, _)| *failed != directory);
        Ok(())
    }

    /// Waits for the daemon.
    pub(crate) fn create_channel(&self, name: &str) -> Result<()> {
        let watch = Watch {
            selector: vec![NEW_CHANNEL_SELECTOR.into()],
            ..Watch::default()
        };
        self.daemon()?.call(&CreateChannel {
            name: name.into(),
            watch,
        })?;
        Ok(())
    }

    /// Waits for the daemon.
    pub(crate) fn delete_channel(&self, name: &str) -> Result<()> {
        self.daemon()?.call(&DeleteChannel { name: name.into() })?;
        self.cache.unsubscribe(&Item::Channel(name.into()));
        Ok(())
    }

    /// Stores the reason for a failure in the `error` files, and returns its number.
    pub(crate) fn record(&self, entry: &Entry, failure: Failure) -> Errno {
        let directory = error_directory(entry);
        let mut errors = self.errors.lock();
        errors.retain(|(failed, _)| *failed != directory);
        errors.push_front((directory, failure.message));
        errors.truncate(ERRORS_MAX);
        failure.errno
    }

    fn set_control(&self, item: &Item, control: Control, text: &str) -> Result<()> {
        let _editing = self.editing.lock();
        if let Item::Channel(name) = item {
            let mut watch = self.channel(name)?;
            control.apply(&mut watch, text)?;
            self.daemon()?.call(&SetChannel {
                expected: None,
                name: name.to_string(),
                watch,
            })?;
            self.cache.unsubscribe(item);
            return Ok(());
        }

        let mut watch = self.controls(item);
        control.apply(&mut watch, text)?;
        source::validate(self.daemon()?, item, &watch)?;

        let mut controls = self.controls.lock();
        controls.remove(item);
        if controls.len() >= CONTROLLED_MAX {
            let message = format!("{CONTROLLED_MAX} files have controls; reset some to `default`");
            return Err(Failure::new(Errno::ENOSPC, message));
        }
        if watch != Watch::default() {
            controls.insert(item.clone(), watch);
        }
        // Under the lock, so that no reader can subscribe with the old values afterwards.
        self.cache.unsubscribe(item);
        drop(controls);
        self.subscribe(item).map(drop)
    }

    fn subscribe(&self, item: &Item) -> Result<Arc<Slot>> {
        let controls = self.controls.lock();
        let watch = self.with_defaults(item, controls.get(item));
        let has_controls = controls.contains_key(item) || matches!(item, Item::Channel(_));
        let daemon = Arc::clone(&self.daemon);
        let own_item = item.clone();
        self.cache.subscribe(item, has_controls, move || {
            source::open(&*daemon, &own_item, &watch)
        })
    }

    fn controls(&self, item: &Item) -> Watch {
        self.with_defaults(item, self.controls.lock().get(item))
    }

    fn with_defaults(&self, item: &Item, controls: Option<&Watch>) -> Watch {
        let interval = matches!(item, Item::Proc(..)).then(|| self.options.interval.as_secs_f64());
        controls.cloned().unwrap_or(Watch {
            interval,
            ..Watch::default()
        })
    }

    /// Returns the node that an item depends on. A metric may belong to a polled target instead.
    fn member<'a>(&self, item: &'a Item) -> Option<&'a str> {
        let is_metric = matches!(item, Item::Metric(..));
        item.node()
            .filter(|node| !is_metric || self.members.contains(node))
    }

    fn has_target(&self, name: &str) -> Result<bool> {
        let name = Some(name.into());
        match self.daemon()?.call(&ListTargets::named(name)) {
            Err(peermon_api::Error::NotFound(_)) => Ok(false),
            result => Ok(!result?.targets.is_empty()),
        }
    }

    /// Returns the metrics of a polled target. For a node, returns those that are known locally:
    /// its vitals and those in use.
    fn metric_names(&self, node: &str) -> Result<Vec<String>> {
        if !self.members.contains(node) {
            let request = ListMetrics {
                node: Some(node.into()),
                ..ListMetrics::default()
            };
            let series = self.daemon()?.call(&request)?.series;
            let selectors = series.iter().map(|s| Selector::named(&s.sample.metric));
            return Ok(selectors.map(|s| file_name(&s.to_string())).collect());
        }

        let in_use = self
            .cache
            .items()
            .into_iter()
            .filter_map(|item| match item {
                Item::Metric(source, name) if *source == *node => Some(name.to_string()),
                _ => None,
            });
        Ok(self
            .daemon()?
            .call(&GetNode::new(node))?
            .vitals
            .into_keys()
            .chain(in_use)
            .map(|name| file_name(&name))
            .collect())
    }

    fn channel(&self, name: &str) -> Result<Watch> {
        let deleted = || Failure::new(Errno::ENOENT, format!("channel {name} was deleted"));
        self.channels()?.remove(name).ok_or_else(deleted)
    }

    fn channels(&self) -> Result<BTreeMap<String, Watch>> {
        let mut channels = self.daemon()?.call(&ListChannels {})?;
        channels.retain(|view| matches!(view.scope, ChannelScope::Cluster | ChannelScope::Node));
        Ok(channels
            .into_iter()
            .map(|view| (view.name, view.watch))
            .collect())
    }

    /// Returns the daemon unless it is known to be unavailable.
    fn daemon(&self) -> Result<&dyn Connection> {
        self.members.check(None)?;
        Ok(&*self.daemon)
    }
}

/// Returns the name of the file that shows a selector.
fn file_name(selector: &str) -> String {
    selector.replace('/', "%2F")
}

/// Returns the directory whose `error` file explains failures of `entry`.
fn error_directory(entry: &Entry) -> Directory {
    match entry {
        Entry::Control(item, _) => Directory::Controls(item.clone()),
        Entry::Condition(node, _) => Directory::Conditions(node.clone()),
        _ => Directory::Root,
    }
}
