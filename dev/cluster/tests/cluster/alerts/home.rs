//! Addresses that only some nodes can use.

use super::send_fault;
use crate::harness::{
    ADMIN, LOCAL_WEBHOOK, OWNER, PLAIN, Path, RECEIVER, STANDBY, pass, run, wait_until,
};
use peermon_alerts::api::{CheckAlertReceivers, CheckOutcome, ListAlertReceivers};
use serde_json::json;

#[test]
fn only_its_home_sends_to_a_receiver_on_loopback() {
    run(4, async |sim| {
        let mut receiver = json!({"kind": "webhook", "target": LOCAL_WEBHOOK});
        sim.apply(json!({"receivers": {RECEIVER: receiver}})).await;
        let view = sim.call(OWNER, ListAlertReceivers {}).await.remove(0);
        assert_eq!((view.owner, view.standbys), (Some(sim.name(ADMIN)), vec![]));

        receiver["home"] = sim.name(PLAIN).into();
        sim.apply(json!({"receivers": {RECEIVER: receiver}})).await;
        send_fault(&sim, OWNER).await;

        // What fires while the home is down is sent when it returns, under any name.
        sim.crash(PLAIN);
        sim.host(STANDBY).is_faulty = true;
        pass(30).await;
        assert!(
            sim.problems(OWNER)
                .await
                .contains_key("alerts.receiver.hook")
        );
        sim.rename(PLAIN, "renamed").await;
        let key = sim.key("fault", STANDBY);
        wait_until("the message", async || sim.told_firing().contains(&key)).await;
        assert!(sim.messages().iter().all(|message| message.sender == PLAIN));
    });
}

#[test]
fn check_covers_every_possible_sender_and_sends_nothing() {
    run(4, async |sim| {
        sim.remove_all_rules().await;
        sim.host(PLAIN).path_to_receiver = Path::Dropped;
        sim.crash(STANDBY);

        let checks = sim.call(ADMIN, CheckAlertReceivers::default()).await;
        for (host, outcome) in [
            (OWNER, CheckOutcome::Reached),
            (STANDBY, CheckOutcome::Unchecked),
            (ADMIN, CheckOutcome::Reached),
            (PLAIN, CheckOutcome::Failed),
        ] {
            let check = checks
                .iter()
                .find(|check| check.nodes.contains(&sim.name(host)));
            assert_eq!(
                check.map(|check| check.outcome),
                Some(outcome),
                "{checks:?}"
            );
        }
        assert!(sim.receiver().attempted_ids.is_empty());
    });
}
