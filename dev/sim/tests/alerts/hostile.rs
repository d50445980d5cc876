//! A member that tries to stop the notifications about another node.

use super::sim::Sim;
use super::{forgery, policy};
use serde_json::{Value, json};

struct Scene {
    sim: Sim,
    standby: usize,
    /// Two nodes that have never been notifiers.
    plain: usize,
    victim: usize,
    /// The episode that the victim has just opened.
    episode: Value,
}

impl Scene {
    fn new() -> Scene {
        let mut sim = Sim::new(13, 5, policy());
        let notifiers = sim.notifiers();
        let others: Vec<_> = (0..5).filter(|host| !notifiers.contains(host)).collect();
        let victim = others[1];
        sim.hosts[victim].is_faulty = true;
        sim.tick();
        Scene {
            episode: forgery::first_episode(&mut sim, victim),
            standby: notifiers[1],
            plain: others[0],
            victim,
            sim,
        }
    }

    fn claim_delivery(&mut self, sender: usize) {
        let entry = forgery::entry(&mut self.sim, &self.episode);
        forgery::send_changes(&mut self.sim, sender, &json!({"entries": [entry]}));
    }

    /// Returns an alert of its own rule and group.
    fn other_alert(&self, id: &str) -> Value {
        let mut alert = self.episode["alert"].clone();
        alert["id"] = id.into();
        alert["name"] = id.into();
        alert["labels"] = json!({"alertname": id});
        alert
    }

    fn is_delivered_after(&mut self, seconds: u64) -> bool {
        self.sim.run_for(seconds);
        let key = self.sim.key("fault", self.victim);
        self.sim.told_firing().contains(&key)
    }
}

#[test]
fn full_log_from_a_notifier_does_not_stop_other_alerts() {
    let mut scene = Scene::new();
    let mut entries = Vec::new();
    for number in 0..2_000 {
        let mut episode = scene.episode.clone();
        episode["id"] = json!({"origin": "09".repeat(32), "run": 1, "number": number});
        episode["alert"] = scene.other_alert(&number.to_string());
        episode["alert"]["advice"] = "x".repeat(12_000).into();
        entries.push(forgery::entry(&mut scene.sim, &episode));
    }
    forgery::send_changes(&mut scene.sim, scene.standby, &json!({"entries": entries}));
    assert!(scene.is_delivered_after(15));
}

#[test]
fn plain_member_can_neither_claim_a_delivery_nor_take_the_lease() {
    let mut scene = Scene::new();
    scene.claim_delivery(scene.plain);
    forgery::claim(&mut scene.sim, scene.plain, &scene.episode);
    let id = &scene.episode["id"];
    let finished = json!({"origin": id["origin"], "run": id["run"], "numbers": [[0, 1_000]]});
    forgery::send_changes(
        &mut scene.sim,
        scene.plain,
        &json!({"finished": [finished]}),
    );
    assert!(scene.is_delivered_after(15));
}

#[test]
fn false_delivery_ends_with_the_revocation_of_its_author() {
    let mut scene = Scene::new();
    scene.claim_delivery(scene.standby);
    assert!(!scene.is_delivered_after(20));

    let owner = scene.sim.owner();
    scene.sim.crash(owner);
    scene.sim.revoke(scene.standby);
    scene.sim.restart(owner);
    assert!(scene.is_delivered_after(40));
}

#[test]
fn standby_cannot_keep_the_lease_from_the_owner() {
    let mut scene = Scene::new();
    let is_delivered = (0..50).any(|_| {
        forgery::claim(&mut scene.sim, scene.standby, &scene.episode);
        scene.is_delivered_after(1)
    });
    assert!(is_delivered);
}

#[test]
fn report_cannot_hide_the_alert_of_another_node() {
    // The order of the nodes must not matter.
    for is_swapped in [false, true] {
        let mut scene = Scene::new();
        if is_swapped {
            scene.sim.hosts[scene.plain].is_faulty = true;
            scene.sim.tick();
            scene.episode = forgery::first_episode(&mut scene.sim, scene.plain);
            std::mem::swap(&mut scene.plain, &mut scene.victim);
        }

        let mut suppressed = scene.episode["alert"].clone();
        suppressed["suppressed"] = "forged".into();
        let same_id = scene.other_alert(suppressed["id"].as_str().expect("an ID"));
        let host = &mut scene.sim.hosts[scene.plain];
        host.is_faulty = true;
        host.forged_alerts = vec![suppressed, same_id];
        assert!(scene.is_delivered_after(30), "{is_swapped}");
    }
}

#[test]
fn node_with_many_alerts_takes_turns_with_the_others() {
    let mut scene = Scene::new();
    let alerts = (0..250).map(|number| scene.other_alert(&number.to_string()));
    scene.sim.hosts[scene.plain].forged_alerts = alerts.collect();
    scene.sim.hosts[scene.plain].is_faulty = true;
    scene.sim.hosts[scene.victim].is_faulty = false;
    scene.sim.run_for(10);

    scene.sim.hosts[scene.victim].is_faulty = true;
    assert!(scene.is_delivered_after(25));
}

#[test]
fn alerts_of_a_revoked_node_are_resolved() {
    let mut scene = Scene::new();
    assert!(scene.is_delivered_after(15));
    scene.sim.revoke(scene.victim);
    assert!(!scene.is_delivered_after(20));
}
