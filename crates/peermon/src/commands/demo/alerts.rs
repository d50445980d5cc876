//! Gives the demo cluster a rule that fires.

use super::cluster::Member;
use crate::Failure;
use peermon_alerts::api::{AlertRule, ApplyAlerts};
use peermon_api::ConnectionExt;

pub(super) fn seed(members: &[Member]) -> Result<(), Failure> {
    // Each node's example queue is ten jobs longer than that of the node before it.
    let rule = AlertRule {
        when: format!("app.queue >= {}", 10 * (members.len() - 1).max(1)),
        message: Some("The {{ labels.queue }} queue on {{ node }} has {{ value }} jobs".into()),
        advice: "This is an example. Kill a daemon to see the node-down rule fire too.".into(),
        ..AlertRule::default()
    };
    let rules = [("example-queue".into(), rule)].into();
    members[0].client()?.call(&ApplyAlerts {
        rules,
        ..ApplyAlerts::default()
    })?;
    Ok(())
}
