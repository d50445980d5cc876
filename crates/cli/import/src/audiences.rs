//! Says which members can read the secrets of settings.

use peermon_admin::api::ListSecrets;
use peermon_api::{Connection, ConnectionExt};
use peermon_settings::secrets::Audience;
use peermon_terminal::Failure;
use peermon_terminal::output::sanitise;
use std::collections::{BTreeMap, BTreeSet};

/// Says whom the secrets are for, of the settings whose keys `is_wanted` accepts. It says nothing if they are
/// for the members that stay on, and all members do.
pub fn describe_audiences(
    daemon: &dyn Connection,
    is_wanted: impl Fn(&str) -> bool,
) -> Result<Vec<String>, Failure> {
    let mut settings = BTreeMap::<_, BTreeSet<String>>::new();
    for view in daemon.call(&ListSecrets {})? {
        for key in view.settings.into_iter().filter(|key| is_wanted(key)) {
            settings.entry(view.audience).or_default().insert(key);
        }
    }
    if settings.contains_key(&Audience::StayOn) && !has_ephemeral_member(daemon)? {
        settings.remove(&Audience::StayOn);
    }
    let texts = settings.iter();
    Ok(texts
        .map(|(audience, keys)| sanitise(&describe_audience(*audience, keys)))
        .collect())
}

fn has_ephemeral_member(daemon: &dyn Connection) -> Result<bool, Failure> {
    let nodes = daemon.call(&peermon_api::NodesQuery::default())?;
    let is_true = |value: &peermon_api::FactValue| matches!(value, peermon_api::FactValue::Text(text) if text == "true");
    Ok(nodes
        .iter()
        .any(|node| node.facts.get("label.ephemeral").is_some_and(is_true)))
}

/// Returns a sentence which says that the secrets of `settings` are for `audience`.
pub fn describe_audience(audience: Audience, settings: &BTreeSet<String>) -> String {
    let settings = Vec::from_iter(settings.iter().map(String::as_str)).join(", ");
    let members = match audience {
        Audience::StayOn => "the members that stay on",
        Audience::All => "all members, including ephemeral ones",
    };
    format!("The secrets of {settings} are for {members}.")
}
