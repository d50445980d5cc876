//! A member that tries to stop the notifications about another node.

use crate::harness::{ADMIN, OWNER, PLAIN, RECEIVER, STANDBY, Sim, TAP, pass, run, wait_until};
use peermon_alert::{ClaimAlerts, SyncLog};
use peermon_api::Call;
use peermon_cluster::{EPOCH, elapsed};
use serde_json::{Value, json};
use std::time::Duration;

/// Like [`PLAIN`], it has never been a sender.
const VICTIM: usize = PLAIN + 1;

#[test]
#[ignore = "system: slow simulation"]
fn full_log_from_a_notifier_does_not_stop_other_alerts() {
    run(5, async |sim| {
        let episode = open_episode(&sim, VICTIM).await;
        let entries = Vec::from_iter((0..2_000).map(|number| {
            let mut forged = episode.clone();
            forged["id"] = json!({"origin": "09".repeat(32), "run": 1, "number": number});
            forged["alert"] = other_alert(&episode, &number.to_string());
            forged["alert"]["advice"] = "x".repeat(12_000).into();
            delivery_of(&forged)
        }));
        // A request can have 8 MiB, and only senders keep entries.
        for entries in entries.chunks(250) {
            let request = exchange(&json!({"entries": entries}));
            for host in [OWNER, ADMIN] {
                peer_call(&sim, STANDBY, host, request.clone()).await;
            }
        }
        assert_eq!(sim.messages().len(), 0);
        assert!(is_delivered_after(&sim, VICTIM, 13).await);
    });
}

#[test]
#[ignore = "system: slow simulation"]
fn plain_member_can_neither_claim_a_delivery_nor_take_the_lease() {
    run(5, async |sim| {
        let episode = open_episode(&sim, VICTIM).await;
        claim_delivery(&sim, PLAIN, &episode).await;
        claim_lease(&sim, PLAIN, &episode).await;
        let id = &episode["id"];
        let finished = json!({"origin": id["origin"], "run": id["run"], "numbers": [[0, 1_000]]});
        tell_all(&sim, PLAIN, exchange(&json!({"finished": [finished]}))).await;
        assert!(is_delivered_after(&sim, VICTIM, 15).await);
    });
}

#[test]
#[ignore = "system: slow simulation"]
fn false_delivery_ends_with_the_revocation_of_its_author() {
    run(5, async |sim| {
        let episode = open_episode(&sim, VICTIM).await;
        claim_delivery(&sim, STANDBY, &episode).await;
        assert!(!is_delivered_after(&sim, VICTIM, 20).await);

        sim.crash(OWNER);
        sim.crash(STANDBY);
        sim.revoke(STANDBY).await;
        sim.restart(OWNER).await;
        assert!(is_delivered_after(&sim, VICTIM, 40).await);
    });
}

#[test]
fn standby_cannot_keep_the_lease_from_the_owner() {
    run(5, async |sim| {
        let episode = open_episode(&sim, VICTIM).await;
        for _ in 0..50 {
            claim_lease(&sim, STANDBY, &episode).await;
            if is_delivered_after(&sim, VICTIM, 1).await {
                return;
            }
        }
        panic!("the alert was not sent");
    });
}

#[test]
#[ignore = "system: slow simulation"]
fn node_with_many_alerts_takes_turns_with_the_others() {
    run(5, async |sim| {
        sim.receiver().delay = Duration::from_secs(3);
        let episode = open_episode(&sim, VICTIM).await;
        let alerts = (0..250).map(|number| other_alert(&episode, &number.to_string()));
        forge_alerts(&sim, PLAIN, alerts);
        sim.host(VICTIM).is_faulty = false;
        assert!(!is_delivered_after(&sim, VICTIM, 10).await);

        sim.host(VICTIM).is_faulty = true;
        assert!(is_delivered_after(&sim, VICTIM, 25).await);
        assert!(sim.messages().len() > 10, "the forged alerts were ignored");
    });
}

#[test]
fn alerts_of_a_revoked_node_are_resolved() {
    run(4, async |sim| {
        sim.host(PLAIN).is_faulty = true;
        assert!(is_delivered_after(&sim, PLAIN, 15).await);
        sim.crash(PLAIN);
        sim.revoke(PLAIN).await;
        assert!(!is_delivered_after(&sim, PLAIN, 19).await);
    });
}

#[test]
fn false_alert_inhibits_until_its_author_is_revoked() {
    run(5, async |sim| {
        let inhibition = json!({
            "source_matchers": ["alertname=cause"], "target_matchers": ["alertname=fault"],
        });
        sim.apply(json!({"routing": {"inhibit_rules": [inhibition]}}))
            .await;
        let episode = open_episode(&sim, VICTIM).await;

        let cause = forged_episode(&sim, 0, "posted", &other_alert(&episode, "cause"));
        push_episodes(&sim, &[cause]).await;
        assert!(!is_delivered_after(&sim, VICTIM, 25).await);

        sim.crash(PLAIN);
        sim.revoke(PLAIN).await;
        assert!(is_delivered_after(&sim, VICTIM, 40).await);
    });
}

#[test]
fn revocation_ends_a_flood_of_alerts_with_few_messages() {
    run(5, async |sim| {
        let episode = open_episode(&sim, VICTIM).await;
        let forged = Vec::from_iter((0..150).map(|number| {
            let mut alert = other_alert(&episode, &number.to_string());
            alert["labels"] = json!({"alertname": "flood", "number": alert["id"]});
            forged_episode(&sim, number, "posted", &alert)
        }));
        push_episodes(&sim, &forged).await;
        wait_until("the flood", async || sim.notices().count() > 150).await;
        pass(2).await;

        sim.crash(PLAIN);
        sim.revoke(PLAIN).await;
        pass(30).await;
        assert_eq!(sim.list(OWNER).await.alerts.len(), 1);
        assert_eq!(
            sim.notices().filter(|notice| !notice.is_firing()).count(),
            100
        );
    });
}

/// Sends episodes in the name of [`PLAIN`].
async fn push_episodes(sim: &Sim, episodes: &[Value]) {
    tell_all(sim, PLAIN, exchange(&json!({"episodes": episodes}))).await;
}

/// Returns an episode of [`PLAIN`].
fn forged_episode(sim: &Sim, number: usize, kind: &str, alert: &Value) -> Value {
    json!({
        "id": {"origin": sim.id(PLAIN), "run": 1, "number": number}, "version": 1, "alert": alert,
        "kind": kind, "fired": alert["since"], "is_observed": true,
    })
}

async fn is_delivered_after(sim: &Sim, host: usize, seconds: u64) -> bool {
    pass(seconds).await;
    sim.told_firing().contains(&sim.key("fault", host))
}

/// Makes [`PLAIN`] or [`VICTIM`] faulty, and returns its episode as the other can fetch it.
async fn open_episode(sim: &Sim, host: usize) -> Value {
    let other = if host == PLAIN { VICTIM } else { PLAIN };
    let fetch = async || {
        let reply = peer_call(sim, other, host, exchange(&json!({}))).await;
        json!(reply)["page"]["changes"]["episodes"][0].clone()
    };
    sim.host(host).is_faulty = true;
    wait_until("the episode", async || !fetch().await.is_null()).await;
    fetch().await
}

/// Returns an alert of its own rule and group.
fn other_alert(episode: &Value, id: &str) -> Value {
    let mut alert = episode["alert"].clone();
    alert["id"] = id.into();
    alert["name"] = id.into();
    alert["labels"] = json!({"alertname": id});
    alert
}

/// Adds an episode for each alert to the responses of `liar`.
fn forge_alerts(sim: &Sim, liar: usize, alerts: impl IntoIterator<Item = Value>) {
    let origin = sim.id(liar);
    let episodes = alerts.into_iter().enumerate().map(|(number, alert)| {
        json!({
            "id": {"origin": origin, "run": 1, "number": number}, "version": 1, "alert": alert,
            "kind": "own", "fired": alert["since"], "is_observed": true,
        })
    });
    TAP.lock().forged.insert(origin, episodes.collect());
    // A real alert makes the senders ask.
    sim.host(liar).is_faulty = true;
}

/// Tells all other hosts that `liar` has sent `episode`.
async fn claim_delivery(sim: &Sim, liar: usize, episode: &Value) {
    tell_all(
        sim,
        liar,
        exchange(&json!({"entries": [delivery_of(episode)]})),
    )
    .await;
}

/// Tells all other hosts that `liar` is about to send `episode`.
async fn claim_lease(sim: &Sim, liar: usize, episode: &Value) {
    let claimed = json!({
        "alert": episode["alert"]["id"], "episode": episode["id"], "is_firing": true, "count": 0,
    });
    let claim = json!({
        "run": 1, "attempt": 0, "cursor": {"token": 0, "run": 0, "serial": 0}, "waited": u32::MAX,
        "intent": {"receiver": RECEIVER, "alerts": [claimed]},
    });
    let claim: ClaimAlerts = serde_json::from_value(claim).expect("a valid claim");
    tell_all(sim, liar, claim).await;
}

/// Returns a log entry that says that `episode` has just been delivered.
fn delivery_of(episode: &Value) -> Value {
    json!({
        "receiver": RECEIVER, "alert": episode["alert"]["id"], "version": {"count": 1, "writer": 1},
        "sequence": 1, "message": 1, "time": (EPOCH + elapsed()).as_secs_f64(),
        "is_time_confirmed": true, "firing": episode, "certainty": "confirmed",
    })
}

fn exchange(changes: &Value) -> SyncLog {
    let request = json!({
        "run": 1, "attempts": {"open": [], "next": 0},
        "want": {"cursor": {"token": 0, "run": 0, "serial": 0}, "episodes": true, "receivers": []},
        "page": {"token": 0, "after": 0, "upto": 0, "is_last": false, "changes": changes},
    });
    serde_json::from_value(request).expect("a valid request")
}

async fn tell_all(sim: &Sim, liar: usize, request: impl Call + Clone) {
    for host in sim.hosts().filter(|host| *host != liar) {
        peer_call(sim, liar, host, request.clone()).await;
    }
}

async fn peer_call<R: Call>(sim: &Sim, from: usize, to: usize, request: R) -> R::Response {
    let peer = sim.id(to);
    let client = sim.client(from);
    let response = client
        .run(move |cx| async move { cx.peer_call(peer, &request).await })
        .await;
    response.expect("it is running").expect("the peer answers")
}
