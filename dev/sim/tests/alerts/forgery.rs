//! Messages of a member that lies.

use super::receiver::RECEIVER;
use super::sim::Sim;
use peermon_alert::{ClaimAlerts, SyncLog};
use peermon_model::NodeId;
use serde_json::{Value, json};

/// Returns a message as its recipient decodes it.
pub(crate) fn through_json(message: &SyncLog) -> SyncLog {
    let bytes = serde_json::to_vec(message).expect("it is serialisable");
    serde_json::from_slice(&bytes).expect("it is valid")
}

/// Returns a response of `origin` that also has an episode for each of these alerts.
pub(crate) fn add_episodes(reply: &SyncLog, origin: NodeId, alerts: &[Value]) -> SyncLog {
    if alerts.is_empty() {
        return through_json(reply);
    }
    let forged = alerts.iter().zip(0..).map(|(alert, number)| {
        json!({
            "id": {"origin": origin, "run": 1, "number": number}, "version": 1, "alert": alert,
            "kind": "own", "fired": alert["since"], "is_observed": true,
        })
    });
    let mut reply = json!(reply);
    let episodes = &mut reply["page"]["changes"]["episodes"];
    let real = episodes.as_array().cloned().unwrap_or_default();
    *episodes = forged.chain(real).collect();
    serde_json::from_value(reply).expect("a valid response")
}

/// Returns the first episode that a host gives to whoever asks.
pub(crate) fn first_episode(sim: &mut Sim, host: usize) -> Value {
    let request = exchange(&json!({}));
    let stranger = NodeId([9; 32]);
    let reply = sim.with(host, |alerter, moment| {
        alerter.handle_sync(moment, stranger, &request)
    });
    json!(reply)["page"]["changes"]["episodes"][0].take()
}

/// Returns a log entry that says that `episode` has just been delivered.
pub(crate) fn entry(sim: &mut Sim, episode: &Value) -> Value {
    json!({
        "receiver": RECEIVER, "alert": episode["alert"]["id"], "version": {"count": 1, "writer": 1},
        "sequence": 1, "message": 1, "time": sim.with(0, |_, moment| moment.wall),
        "is_time_confirmed": true, "firing": episode, "certainty": "confirmed",
    })
}

/// Sends all other hosts changes to the log.
pub(crate) fn send_changes(sim: &mut Sim, sender: usize, changes: &Value) {
    let request = exchange(changes);
    let id = begin_to_lie(sim, sender);
    for host in (0..sim.hosts.len()).filter(|host| *host != sender) {
        sim.with(host, |alerter, moment| {
            alerter.handle_sync(moment, id, &request)
        });
    }
}

/// Tells all other hosts that `sender` is about to send `episode`.
pub(crate) fn claim(sim: &mut Sim, sender: usize, episode: &Value) {
    let claimed = json!({
        "alert": episode["alert"]["id"], "episode": episode["id"], "is_firing": true, "count": 0,
    });
    let claim = json!({
        "run": 1, "attempt": 0, "cursor": {"token": 0, "run": 0, "serial": 0}, "waited": u32::MAX,
        "intent": {"receiver": RECEIVER, "alerts": [claimed]},
    });
    let claim: ClaimAlerts = serde_json::from_value(claim).expect("a valid claim");
    let id = begin_to_lie(sim, sender);
    for host in (0..sim.hosts.len()).filter(|host| *host != sender) {
        sim.with(host, |alerter, moment| {
            alerter.handle_claim(moment, id, &claim)
        });
    }
}

fn begin_to_lie(sim: &mut Sim, sender: usize) -> NodeId {
    sim.hosts[sender].has_lied = true;
    sim.world.hosts[sender].id
}

fn exchange(changes: &Value) -> SyncLog {
    let request = json!({
        "run": 1, "attempts": {"open": [], "next": 0},
        "want": {"cursor": {"token": 0, "run": 0, "serial": 0}, "episodes": true, "receivers": []},
        "page": {"token": 0, "after": 0, "upto": 0, "is_last": false, "changes": changes},
    });
    serde_json::from_value(request).expect("a valid request")
}
