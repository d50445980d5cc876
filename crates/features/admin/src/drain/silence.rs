//! The silence that a request creates together with a drain.
//!
//! It is an ordinary silence with its own end. One covers all nodes of the request, and a node is
//! taken out of it when its drain is removed or replaced.

use peermon_alert::Silence;
use peermon_api::Error;
use peermon_api::statement::{SILENCE_PREFIX, SettingKey};
use peermon_model::{NodeId, Timestamp};
use peermon_runtime::{Context, Selection};
use peermon_settings::{Draft, NodeSetting, SilencePlace};
use std::collections::BTreeMap;
use std::time::Duration;

const SILENCES: SettingKey<Silence> = SettingKey::new(SILENCE_PREFIX);
const OWN_SILENCES: SettingKey<Silence> = SettingKey::new(NodeSetting::SILENCE_PREFIX);

/// When the silences of drains that are in force end.
#[derive(Default)]
pub(super) struct Ends {
    /// Those by administrators, by the name that they gave.
    pub(super) by_name: BTreeMap<String, Timestamp>,
    /// Those that members wrote for themselves.
    pub(super) own: BTreeMap<NodeId, Timestamp>,
}

impl Ends {
    pub(super) fn new(cx: &Context) -> Ends {
        let now = peermon_runtime::now();
        let settings = cx.settings.watch();
        let settings = settings.borrow();
        let applies = |silence: &Silence| silence.with_drain && silence.is_active(now);

        let mut ends = Ends::default();
        for Silence { nodes, until, .. } in settings.list(SILENCES).into_values().filter(applies) {
            ends.by_name
                .extend(nodes.into_iter().map(|name| (name, until)));
        }
        for (rest, silence) in settings.list(OWN_SILENCES) {
            if let Some(member) = writer(&rest).filter(|_| applies(&silence)) {
                ends.own.insert(member, silence.until);
            }
        }
        ends
    }
}

/// Silences all alerts about the `nodes`.
pub(super) fn add(
    nodes: &Selection,
    duration: Duration,
    reason: &str,
    draft: &mut Draft<'_>,
) -> Result<(), Error> {
    // A silence without nodes would cover all.
    if nodes.names.is_empty() {
        return Ok(());
    }
    let SilencePlace { key, id, member } = SilencePlace::find(&nodes.names, draft)?;
    let silence = Silence {
        id,
        nodes: nodes.names.clone(),
        node_ids: nodes.refs.clone(),
        created: draft.time(),
        until: draft.time() + duration,
        author: draft.principal().clone(),
        comment: format!("drained: {reason}"),
        member,
        with_drain: true,
        ..Silence::default()
    };
    draft.set_until(key, &silence, Some(silence.until))
}

/// Takes the `nodes` out of the silences of their drains. A member can change only its own.
pub(super) fn end(nodes: &Selection, draft: &mut Draft<'_>) -> Result<(), Error> {
    let now = draft.time();
    let applies = |(_, silence): &(String, Silence)| silence.with_drain && silence.until >= now;

    for (rest, _) in draft.list(OWN_SILENCES).into_iter().filter(applies) {
        let is_selected = writer(&rest).is_some_and(|member| match draft.is_administrator() {
            true => nodes.refs.contains(member),
            false => member == draft.terms().node,
        });
        if is_selected {
            draft.delete(format!("{OWN_SILENCES}{rest}"))?;
        }
    }
    if !draft.is_administrator() {
        return Ok(());
    }

    for (id, mut silence) in draft.list(SILENCES).into_iter().filter(applies) {
        if remove_nodes(&mut silence, nodes) {
            let key = format!("{SILENCES}{id}");
            match silence.nodes.is_empty() {
                true => draft.delete(key)?,
                false => draft.set_until(key, &silence, Some(silence.until))?,
            }
        }
    }
    Ok(())
}

/// Removes the `nodes`, also under their former names. Returns whether the silence had any.
fn remove_nodes(silence: &mut Silence, nodes: &Selection) -> bool {
    let count = silence.nodes.len();
    silence.nodes.retain(|name| {
        let id = silence.node_ids.id(name);
        !nodes.names.contains(name) && !id.is_some_and(|id| nodes.refs.contains(id))
    });
    silence.node_ids.retain(|name| silence.nodes.contains(name));
    silence.nodes.len() < count
}

/// Returns the member that may write the key which ends with `rest`.
fn writer(rest: &str) -> Option<NodeId> {
    Some(NodeSetting::parse(&format!("{OWN_SILENCES}{rest}"))?.1)
}
