//! Emits `member.*` and `health.*` events when the cluster table changes.
//!
//! A node that is cut off sees all others as down. It therefore records a failure only while it
//! still hears from another member, which would pass on the rows of the failed one if it had any.

use peermon_api::JournalEvent;
use peermon_model::{Instant, MemberState, NodeEntry, NodeId, Record, Snapshot};
use peermon_runtime::{Context, is_live, live_peers};
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// How long a member must stay down, and another be heard from, before the failure is recorded.
const CONFIRMATION: Duration = Duration::from_secs(2);
/// The time between checks while a failure waits for that.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

const RESTARTED: &str = "member.restarted";

/// Compares each table with the previous one until the daemon stops.
pub(crate) async fn run(cx: Context) {
    let mut changes = cx.host.table_changes();
    let mut previous = Snapshot::empty(cx.host.id());
    let mut failures = Failures::default();
    loop {
        let table = cx.host.table();
        let started = table.node(&table.me).map(|node| node.record.incarnation);
        for node in table.nodes.iter().filter(|node| !node.awaited) {
            match previous.node(&node.record.id).filter(|node| !node.awaited) {
                Some(before) => {
                    let change = failures.handle_change(table.taken, before, node);
                    // This node starts a new session when it joins a cluster, without restarting.
                    let change =
                        change.filter(|(kind, _)| *kind != RESTARTED || node.record.id != table.me);
                    if let Some((kind, text)) = change {
                        emit(&cx, &node.record, kind, text);
                    }
                    emit_health(&cx, &before.record, &node.record);
                }
                // Incarnations follow start times. Older members are new only to this node.
                None if is_live(node)
                    && started.is_some_and(|started| node.record.incarnation >= started) =>
                {
                    emit(&cx, &node.record, "member.joined", "joined the cluster");
                }
                None => {}
            }
        }
        failures.confirm(&cx, &table);

        let is_waiting = failures.is_waiting(&table);
        previous = Arc::unwrap_or_clone(table);
        let changed = if is_waiting {
            let changed = timeout(CHECK_INTERVAL, changes.changed()).await;
            changed.unwrap_or(Ok(()))
        } else {
            changes.changed().await
        };
        if changed.is_err() {
            return;
        }
    }
}

/// The members that are down in the table, but not yet in history.
#[derive(Default)]
struct Failures {
    /// When each was first seen as down.
    pending: BTreeMap<NodeId, Instant>,
    /// Whether `member.isolated` has been recorded, and no member has been heard from since.
    is_isolated: bool,
}

impl Failures {
    /// Returns the kind and text of the event for a change, if it has one now.
    fn handle_change(
        &mut self,
        now: Instant,
        before: &NodeEntry,
        after: &NodeEntry,
    ) -> Option<(&'static str, &'static str)> {
        use MemberState::{Alive, Down, Left, Off, Stale, Suspect};

        let id = after.record.id;
        let was_unconfirmed = !is_silent(after) && self.pending.remove(&id).is_some();
        let recorded = if was_unconfirmed { Alive } else { before.state };
        let restarted = before.record.salt != after.record.salt;
        match (recorded, after.state) {
            (Alive | Suspect, Alive | Suspect) => restarted.then_some((RESTARTED, "restarted")),
            (Down, Down) | (Left, Left) | (Stale, Stale) | (Off, Off) => None,
            (_, Alive | Suspect) => Some(("member.alive", "is alive again")),
            (_, Off) if after.record.left => {
                Some(("member.off", "is off: it was shut down or suspended"))
            }
            (_, Down | Off) => {
                self.pending.insert(id, now);
                None
            }
            (_, Left) => Some(("member.left", "stopped")),
            (_, Stale) => Some(("member.stale", "is in an unreachable zone")),
        }
    }

    /// Records the failures that are now certain, or that this node is isolated.
    fn confirm(&mut self, cx: &Context, table: &Snapshot) {
        let is_down = |node: &NodeEntry| is_silent(node) && !node.awaited;
        self.pending
            .retain(|id, _| table.node(id).is_some_and(is_down));
        let is_alone = live_peers(table).next().is_none();
        self.is_isolated &= is_alone;

        let has_settled = |since: &Instant| table.taken - *since >= CONFIRMATION;
        let has_failure = self
            .pending
            .keys()
            .filter_map(|id| table.node(id))
            .any(|node| !node.is_off());
        if is_alone && has_failure && (self.pending.len() > 1 || table.is_away()) {
            if !self.is_isolated && self.pending.values().all(has_settled) {
                self.is_isolated = true;
                if let Some(me) = table.node(&table.me) {
                    let text = "lost contact with all other members";
                    emit(cx, &me.record, "member.isolated", text);
                }
            }
            return;
        }

        // The loss of the only peer has no witness.
        let confirmed = self.pending.extract_if(.., |_, since| {
            has_settled(since) && (is_alone || has_witness(table, *since))
        });
        for node in confirmed.filter_map(|(id, _)| table.node(&id)) {
            if node.is_off() {
                emit(
                    cx,
                    &node.record,
                    "member.off",
                    "is off: it no longer responds",
                );
                continue;
            }
            let text = if is_alone {
                format!("is down, or cut off from {}", cx.host.name())
            } else {
                "is down".into()
            };
            emit(cx, &node.record, "member.down", &text);
        }
    }

    /// Returns whether time alone can lead to an event.
    fn is_waiting(&self, table: &Snapshot) -> bool {
        !self.pending.is_empty() && (!self.is_isolated || live_peers(table).next().is_some())
    }
}

/// Returns whether a member has gone without announcing it.
fn is_silent(node: &NodeEntry) -> bool {
    node.state == MemberState::Down || (node.is_off() && !node.record.left)
}

/// Returns whether another member has sent a row well after `since`. One that has only just come
/// back does not count, because the rows of the others may still be on their way.
fn has_witness(table: &Snapshot, since: Instant) -> bool {
    live_peers(table).any(|node| {
        node.in_state >= CONFIRMATION.max(node.period * 2)
            && node
                .age
                .is_some_and(|age| age + CONFIRMATION / 2 <= table.taken - since)
    })
}

fn emit_health(cx: &Context, before: &Record, after: &Record) {
    for (probe, text) in findings_only_in(after, before) {
        emit(
            cx,
            after,
            "health.failing",
            &format!("fails the {probe} probe: {text}"),
        );
    }
    // A daemon that has just started has no results yet.
    if before.salt != after.salt {
        return;
    }
    for (probe, _) in findings_only_in(before, after) {
        emit(
            cx,
            after,
            "health.recovered",
            &format!("passes the {probe} probe again"),
        );
    }
}

/// Returns the name and first message of each probe that fails in `record` but not in `other`.
fn findings_only_in<'a>(record: &'a Record, other: &Record) -> BTreeMap<&'a str, &'a str> {
    let mut probes = BTreeMap::new();
    for finding in record.findings() {
        if other.findings().all(|known| known.probe != finding.probe) {
            probes.entry(finding.probe).or_insert(finding.text);
        }
    }
    probes
}

fn emit(cx: &Context, record: &Record, kind: &str, text: &str) {
    cx.emit(JournalEvent {
        time: peermon_runtime::now(),
        kind: kind.into(),
        node: record.name.to_string(),
        message: format!("{} {text}", record.name),
        data: json!({ "id": record.id, "incarnation": record.incarnation.0 }),
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_model::Notice;
    use peermon_runtime::testing::Cluster;

    /// Returns the events of n0 in the next ten seconds.
    async fn events_of(cx: &Context) -> Vec<String> {
        let mut events = cx.events();
        let mut found = Vec::new();
        while let Ok(event) = timeout(Duration::from_secs(10), events.recv()).await {
            let event = event.expect("no lag");
            found.push(format!("{} {}", event.kind, event.node));
        }
        found
    }

    async fn start(nodes: usize) -> (Cluster, Context) {
        let cluster = Cluster::new(nodes, &[]);
        let cx = cluster.node(0);
        cx.spawn(run(cx.clone()));
        events_of(&cx).await;
        (cluster, cx)
    }

    #[tokio::test(start_paused = true)]
    async fn table_changes_become_events() {
        for nodes in [2, 3] {
            let (cluster, cx) = start(nodes).await;
            cluster.edit_record(1, |record| {
                record.notices.push(Notice::new("health.disk", "full"));
            });
            assert_eq!(events_of(&cx).await, ["health.failing n1"]);
            cluster.edit_record(1, |record| record.notices.clear());
            assert_eq!(events_of(&cx).await, ["health.recovered n1"]);
            cluster.crash(1);
            assert_eq!(events_of(&cx).await, ["member.down n1"]);
            cluster.restart(1);
            assert_eq!(events_of(&cx).await, ["member.alive n1"]);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn own_new_session_is_not_a_restart() {
        let (cluster, cx) = start(2).await;
        cluster.edit_record(0, |record| record.salt[0] ^= 1);
        cluster.edit_record(1, |record| record.salt[0] ^= 1);
        assert_eq!(events_of(&cx).await, ["member.restarted n1"]);
    }

    #[tokio::test(start_paused = true)]
    async fn isolated_node_records_only_the_failures_that_others_confirm() {
        let (cluster, cx) = start(4).await;
        cluster.partition(&[0]);
        assert_eq!(events_of(&cx).await, ["member.isolated n0"]);

        cluster.crash(3);
        cluster.partition(&[]);
        assert_eq!(events_of(&cx).await, ["member.down n3"]);
    }

    #[tokio::test(start_paused = true)]
    async fn probe_fails_and_recovers_once_and_not_by_restarting() {
        let (cluster, cx) = start(2).await;
        let steps: [(&[&str], u8, &[&str]); 5] = [
            (&["health.mount.slow"; 2], 0, &["health.failing n1"]),
            (&["health.mount"; 3], 0, &[]),
            (&[], 0, &["health.recovered n1"]),
            (&["health.mount"], 0, &["health.failing n1"]),
            (&[], 1, &["member.restarted n1"]),
        ];
        for (topics, restarts, expected) in steps {
            cluster.edit_record(1, |record| {
                record.notices = topics
                    .iter()
                    .map(|topic| Notice::new(*topic, "hangs"))
                    .collect();
                record.salt[0] ^= restarts;
            });
            assert_eq!(events_of(&cx).await, expected);
        }
    }
}
