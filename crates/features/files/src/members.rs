//! Streams the names and states of all nodes.

use futures_util::{StreamExt, stream};
use peermon_api::files::{MemberStates, WatchMembers};
use peermon_api::{Caller, Error, State, Stream};
use peermon_model::Snapshot;
use peermon_runtime::Context;
use std::collections::BTreeMap;

pub(crate) async fn watch(
    cx: Context,
    _: Caller,
    _: WatchMembers,
) -> Result<Stream<MemberStates>, Error> {
    let mut changes = cx.host.table_changes();
    changes.mark_changed();

    let updates = stream::unfold(
        (cx, changes, None),
        |(cx, mut changes, mut sent)| async move {
            let mut nodes = None;
            if let Ok(changed) =
                tokio::time::timeout(WatchMembers::HEARTBEAT, changes.changed()).await
            {
                changed.ok()?;
                let current = Some(states(&cx.host.table()));
                if current != sent {
                    nodes = current.clone();
                    sent = current;
                }
            }
            Some((Ok(MemberStates { nodes }), (cx, changes, sent)))
        },
    );
    Ok(updates.boxed())
}

fn states(table: &Snapshot) -> BTreeMap<String, State> {
    let mut states = BTreeMap::new();
    for node in table
        .nodes
        .iter()
        .filter(|node| !node.hidden && !node.record.listen_only)
    {
        // A reinstalled machine shares its name with its old entry.
        let state = State::from(node.state);
        let best = states.entry(node.record.name.to_string()).or_insert(state);
        *best = state.min(*best);
    }
    states
}
