//! Reports the machines that cannot join, because the invitation in their disk image is closed.
//!
//! Nobody sees the error on such a machine, and the cluster would list its former installation as off.

use crate::Admin;
use crate::unassigned::list;
use peermon_model::{NodeId, NodeName};
use peermon_runtime::is_live;
use peermon_settings::{InvitationState, Spent};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// The time between the attempts of a machine that has been refused.
pub(crate) const REMINDER_INTERVAL: Duration = Duration::from_mins(5);
/// A machine that has not tried for this long is off or gone.
const REMEMBERED_FOR: Duration = Duration::from_hours(1);
/// Whoever has a closed token can invent machines.
const MACHINES_MAX: usize = 256;
const COMPONENT: &str = "refused-nodes";

/// The machines that this node has recently refused, by the IDs of their installations.
#[derive(Clone, Default)]
pub(crate) struct Refusals(watch::Sender<BTreeMap<NodeId, Refusal>>);

struct Refusal {
    name: NodeName,
    spent: Spent,
    /// The options of `peermon invite` for an invitation like the closed one.
    options: String,
    time: Instant,
}

pub(crate) fn start(admin: &Admin) -> Refusals {
    let refusals = Refusals::default();
    let state = (admin.clone(), refusals.clone());
    admin.cx.supervise("refused nodes", &state, report);
    refusals
}

impl Refusals {
    /// Notes that a machine has presented a genuine invitation that admits no more nodes.
    pub(crate) fn add(&self, node: NodeId, name: &str, invitation: &InvitationState, spent: Spent) {
        let Ok(name) = name.parse() else {
            return;
        };
        let refusal = Refusal {
            name,
            spent,
            options: options(invitation),
            time: Instant::now(),
        };
        self.0.send_modify(|all| {
            if all.len() < MACHINES_MAX || all.contains_key(&node) {
                all.insert(node, refusal);
            }
        });
    }
}

async fn report((admin, refusals): (Admin, Refusals)) {
    let mut additions = refusals.0.subscribe();
    let mut tables = admin.cx.host.table_changes();
    loop {
        let table = admin.cx.host.table();
        let has_joined = |id: &NodeId, refusal: &Refusal| {
            table.nodes.iter().filter(|node| is_live(node)).any(|node| {
                let is_newer = node.in_state < refusal.time.elapsed();
                node.record.id == *id || (node.record.name == refusal.name && is_newer)
            })
        };
        refusals.0.send_modify(|all| {
            all.retain(|id, one| one.time.elapsed() < REMEMBERED_FOR && !has_joined(id, one));
        });

        let problem = describe(&additions.borrow_and_update());
        let has_problem = problem.is_some();
        admin.cx.set_problem(COMPONENT, problem);
        tokio::select! {
            _ = additions.changed() => {}
            Ok(()) = tables.changed(), if has_problem => {}
            () = sleep(REMINDER_INTERVAL), if has_problem => {}
        }
    }
}

fn describe(refusals: &BTreeMap<NodeId, Refusal>) -> Option<String> {
    let latest = refusals.values().max_by_key(|refusal| refusal.time)?;
    let mut names = Vec::from_iter(refusals.values().map(|refusal| refusal.name.as_str()));
    names.sort_unstable();
    names.dedup();
    Some(format!(
        "{} cannot join, because the saved invitation is {}; create one with `peermon invite \
         {}`, give it to `peermon join` there, and put it in the disk image",
        list(&names),
        latest.spent.name(),
        latest.options
    ))
}

/// Without the label `ephemeral=true`, a workstation would join as a server and get the secrets.
fn options(invitation: &InvitationState) -> String {
    const DAY_SECONDS: u64 = 24 * 60 * 60;
    let lifetime = invitation.terms.expires.since(invitation.created);
    let days = lifetime.as_secs().div_ceil(DAY_SECONDS).max(1);
    let mut options = format!("--reusable --ttl {days}d");
    for (name, value) in &invitation.terms.labels {
        options += &format!(" --label {name}={value}");
    }
    options
}
