//! Makes history follow a node's ID when its name changes.
//!
//! A log does not name its author, so its series have the author's present name. Events and external stores keep the name that a node had at the time. For those,
//! the node advertises its former names, and queries translate them with [`Renames`].
//!
//! A member can claim any former name, so a claim ends where the name's present holder began.

use crate::recording::recorder::HEARTBEAT;
use crate::store::worker::Worker;
use crate::{host_selector, timestamp};
use peermon_api::Error;
use peermon_model::{Extension, NodeId, Record, Snapshot, Timestamp};
use peermon_runtime::{Context, blocking, now, write_durably};
use peermon_storage::{self as storage, RangeQuery, SeriesFilter, Store};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::sleep;

/// The file in the state directory that has the value of [`Extension::FORMER_NAMES`]: words such as
/// `n1=1700000000000`, newest first, with the Unix millisecond at which each name was given up.
const FILE: &str = "former-names";
/// Starts the word with the Unix millisecond since which a node has had its first name. A node adds
/// it only when another member claims that name.
const SINCE: &str = "since:";
/// The size of that value, which must fit in the node's record. Older names are dropped.
const FORMER_NAMES_BYTES_MAX: usize = 160;
/// The pause after the store or the file could not be written.
const RETRY: Duration = Duration::from_secs(10);

/// The former names of the members.
#[derive(Default)]
pub(crate) struct Renames {
    /// For each former name, when a member gave it up and that member's name now, oldest first.
    by_former: BTreeMap<String, BTreeSet<(Timestamp, String)>>,
}

impl Renames {
    pub(crate) fn new(table: &Snapshot) -> Renames {
        let mut by_name = BTreeMap::<_, Vec<&Record>>::new();
        for node in &table.nodes {
            let named = by_name.entry(node.record.name.as_str()).or_default();
            named.push(&node.record);
        }

        let mut renames = Renames::default();
        for record in table.nodes.iter().map(|node| &node.record) {
            for (former, until) in claims(record) {
                let holders = by_name.get(former).into_iter().flatten().copied();
                let others = holders.filter(|holder| holder.id != record.id);
                let until = others.map(named_since).fold(until, Timestamp::min);
                let claimants = renames.by_former.entry(former.into()).or_default();
                claimants.insert((until, record.name.to_string()));
            }
        }
        renames
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_former.is_empty()
    }

    /// Returns the present name of the node that was called `name` at `time`.
    pub(crate) fn present_name<'a>(&'a self, name: &'a str, time: Timestamp) -> &'a str {
        let mut holders = self.by_former.get(name).into_iter().flatten();
        let holder = holders.find(|(until, _)| time < *until);
        holder.map_or(name, |(_, present)| present)
    }

    /// Lists the former names of the members whose present names `is_wanted` accepts.
    pub(crate) fn former_names(&self, is_wanted: impl Fn(&String) -> bool) -> Vec<String> {
        let all = self.by_former.iter();
        let wanted = all.filter(|(_, holders)| holders.iter().any(|(_, name)| is_wanted(name)));
        wanted.map(|(former, _)| former.clone()).collect()
    }
}

fn words(record: &Record) -> impl Iterator<Item = &str> {
    let value = record.extensions.get(&Extension::FORMER_NAMES);
    let text = value.and_then(|value| str::from_utf8(value).ok());
    text.unwrap_or_default().split(' ')
}

/// Lists the names that a node says it had, and until when.
fn claims(record: &Record) -> impl Iterator<Item = (&str, Timestamp)> {
    words(record).filter_map(|word| {
        let (former, until) = word.split_once('=')?;
        Some((former, Timestamp::from_millis(until.parse().ok()?)))
    })
}

/// Returns a time since which a node has had its present name.
fn named_since(record: &Record) -> Timestamp {
    let renamed = claims(record).map(|(_, until)| until).max();
    let stated = words(record).find_map(|word| word.strip_prefix(SINCE)?.parse().ok());
    // An incarnation is no earlier than the start of the daemon, in Unix seconds.
    let started = timestamp(record.incarnation.0.into());
    renamed
        .or(stated.map(Timestamp::from_millis))
        .unwrap_or(started)
}

/// Advertises this node's former names.
pub(crate) fn start(cx: &Context, worker: &Worker) {
    let own = OwnName {
        cx: cx.clone(),
        worker: worker.clone(),
        id: cx.host.id(),
        name: None,
        unsaved: Vec::new(),
        former: None,
    };
    cx.supervise("history renames", &own, OwnName::run);
}

#[derive(Clone)]
struct OwnName {
    cx: Context,
    worker: Worker,
    id: NodeId,
    /// The present name, once it has been compared with that in the store.
    name: Option<String>,
    /// The words that are not yet in [`FILE`].
    unsaved: Vec<String>,
    /// The contents of [`FILE`], once they are known.
    former: Option<String>,
}

impl OwnName {
    async fn run(mut self) {
        let mut changes = self.cx.host.table_changes();
        loop {
            if let Err(error) = self.update().await {
                tracing::warn!(%error, "cannot advertise the node's former names");
                sleep(RETRY).await;
            } else if changes.changed().await.is_err() {
                return;
            }
        }
    }

    async fn update(&mut self) -> Result<(), Error> {
        // The table has a new name slightly earlier than the host.
        let host = &self.cx.host;
        let id = host.id();
        let listed = host.table().node(&id).map(|me| me.record.name.to_string());
        let name = listed.unwrap_or_else(|| host.name());

        if self.name.as_ref() != Some(&name) {
            self.rename(&name).await?;
        }
        if self.id != id {
            self.disown().await?;
            self.id = id;
        }
        if self.former.is_none() || !self.unsaved.is_empty() {
            self.advertise().await?;
        }
        if self.former.as_deref() == Some("") && self.is_claimed(&name) {
            let since = self.worker.run(first_heartbeat).await?.unwrap_or_else(now);
            self.unsaved.push(format!("{SINCE}{}", since.as_millis()));
            self.advertise().await?;
        }
        Ok(())
    }

    /// Returns whether another member says that it had this name.
    fn is_claimed(&self, name: &str) -> bool {
        let table = self.cx.host.table();
        let mut others = table.nodes.iter().filter(|node| node.record.id != self.id);
        others.any(|node| claims(&node.record).any(|(former, _)| former == name))
    }

    async fn rename(&mut self, name: &str) -> Result<(), Error> {
        let stored = |store: &mut Store| Ok(store.previous_name().map(String::from));
        let former = match self.name.clone() {
            Some(former) => Some(former),
            None => self.worker.run(stored).await?,
        };
        self.name = Some(name.into());
        if let Some(former) = former.filter(|former| former != name) {
            tracing::info!(former, name, "the history follows the node's new name");
            self.unsaved
                .insert(0, format!("{former}={}", now().as_millis()));
        }
        Ok(())
    }

    /// Gives up the names that came with a cloned state directory, now that the node has its own ID.
    async fn disown(&mut self) -> Result<(), Error> {
        self.unsaved.clear();
        self.publish(String::new()).await
    }

    async fn advertise(&mut self) -> Result<(), Error> {
        let path = self.cx.host.state_dir().join(FILE);
        let stored = blocking(move || std::fs::read_to_string(path).unwrap_or_default()).await?;

        let mut text = String::new();
        let unsaved = self.unsaved.iter().map(String::as_str);
        for word in unsaved.chain(stored.split_whitespace()) {
            if text.len() + word.len() > FORMER_NAMES_BYTES_MAX {
                break;
            }
            text += word;
            text.push(' ');
        }
        self.former = Some(stored);
        self.publish(text).await?;
        self.unsaved.clear();
        Ok(())
    }

    /// Advertises the former names, and stores them if they have changed.
    async fn publish(&mut self, text: String) -> Result<(), Error> {
        let value = (!text.is_empty()).then(|| text.clone().into_bytes());
        self.cx.host.advertise(Extension::FORMER_NAMES, value);
        if self.former.as_ref() != Some(&text) {
            let path = self.cx.host.state_dir().join(FILE);
            let contents = text.clone();
            let written = blocking(move || write_durably(&path, contents.as_bytes())).await?;
            written.map_err(|error| Error::Unavailable(format!("cannot write {FILE}: {error}")))?;
            self.former = Some(text);
        }
        Ok(())
    }
}

/// Returns the time from which the store has what this node recorded.
pub(crate) fn first_heartbeat(store: &mut Store) -> Result<Option<Timestamp>, storage::Error> {
    let query = RangeQuery {
        filter: SeriesFilter {
            selectors: vec![host_selector(&HEARTBEAT.name)],
            ..SeriesFilter::default()
        },
        range: Timestamp(0)..now(),
        step: Duration::from_hours(1 << 20),
        totals: true,
    };
    let found = store.read(&query, usize::MAX)?;
    // The value of a heartbeat is its time.
    let buckets = found.iter().flat_map(|data| &data.buckets);
    Ok(buckets.map(|b| Timestamp::from_seconds(b.min)).min())
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_runtime::testing::Cluster;

    #[tokio::test]
    async fn name_belongs_to_the_node_that_had_it_at_the_time() {
        // Two nodes swapped their names, and one of them had another before.
        let cluster = Cluster::new(2, &[]);
        for (index, value) in [(0, "n1=20 old=10 "), (1, "n0=20 invalid x=y")] {
            let host = cluster.node(index).host;
            host.advertise(Extension::FORMER_NAMES, Some(value.into()));
        }
        let renames = Renames::new(&cluster.node(0).host.table());

        for (name, time, expected) in [
            ("old", 5, "n0"),
            ("old", 15, "old"),
            ("n0", 15, "n1"),
            ("n1", 15, "n0"),
            ("n1", 25, "n1"),
        ] {
            let present = renames.present_name(name, Timestamp::from_millis(time));
            assert_eq!(present, expected, "{name} at {time}");
        }
        assert_eq!(renames.former_names(|name| name == "n0"), ["n1", "old"]);
    }

    #[tokio::test]
    async fn claim_ends_where_the_holder_of_the_name_began() {
        let cluster = Cluster::new(2, &[]);
        let claimant = cluster.node(0).host;
        claimant.advertise(Extension::FORMER_NAMES, Some("n1=9000 ".into()));
        cluster.edit_record(1, |record| record.incarnation.0 = 5);
        let names_at = |times: [i64; 2]| {
            let renames = Renames::new(&claimant.table());
            times.map(|time| String::from(renames.present_name("n1", Timestamp::from_millis(time))))
        };
        assert_eq!(names_at([4_999, 5_000]), ["n0", "n1"]);

        let holder = cluster.node(1).host;
        holder.advertise(Extension::FORMER_NAMES, Some("since:100 ".into()));
        assert_eq!(names_at([99, 100]), ["n0", "n1"]);
    }
}
