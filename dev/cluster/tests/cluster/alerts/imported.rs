//! What peermon adds must not change the alerts of a site that comes from Prometheus.

use crate::harness::{ADMIN, PLAIN, STANDBY, Sim, pass, run, wait_until};
use serde_json::{Value, json};
use std::collections::BTreeSet;

async fn import_rule(sim: &Sim, name: &str, when: &str) {
    let rule = json!({"when": when, "group": "site", "ignores_daemons": true, "interval": "5s"});
    sim.apply(json!({"rules": {name: rule}})).await;
}

fn sent_labels(sim: &Sim) -> BTreeSet<String> {
    sim.notices()
        .map(|notice| notice.labels.to_string())
        .collect()
}

#[test]
fn rules_see_neither_the_series_nor_the_labels_of_members() {
    run(3, async |sim| {
        sim.host(STANDBY).is_ephemeral = true;
        sim.restart(STANDBY).await;
        let name = sim.name(STANDBY);
        let group =
            json!({"targets": [format!("{name}:9100")], "labels": {"instance": name, "rack": "a"}});
        sim.add_job("node", ADMIN, json!({"static_configs": [group]}))
            .await;
        pass(10).await;
        for (rule, when) in [
            ("Gone", r#"absent(up{job="node"} == 1)"#),
            ("Few", "sum without (instance) (up) < 1"),
            ("Down", r#"up{ephemeral=""} == 0"#),
            ("Extra", "up unless up{rack='a'}"),
        ] {
            import_rule(&sim, rule, when).await;
        }
        sim.restart(ADMIN).await;
        pass(20).await;
        assert_eq!(sent_labels(&sim), [].into());

        sim.host(STANDBY).reaches_targets = false;
        pass(30).await;
        let expected = [
            json!({"alertname": "Gone"}),
            json!({"alertname": "Few", "job": "node", "rack": "a"}),
            json!({"alertname": "Down", "instance": name, "job": "node", "rack": "a"}),
        ];
        assert_eq!(
            sent_labels(&sim),
            expected.iter().map(Value::to_string).collect()
        );
    });
}

#[test]
fn default_rule_inhibits_a_rule_of_the_site_only_if_it_is_named() {
    run(4, async |sim| {
        let rules = json!([
            {"source_matchers": ["severity=critical"], "target_matchers": ["severity!=critical"]},
            {"source_matchers": ["alertname=node-down"], "target_matchers": ["alertname=Muted"]},
        ]);
        sim.apply(json!({"routing": {"inhibit_rules": rules}}))
            .await;
        sim.crash(PLAIN);
        let down = sim.key("node-down", PLAIN);
        wait_until("the message", async || sim.told_firing().contains(&down)).await;

        sim.host(ADMIN).is_faulty = true;
        for name in ["Muted", "Sent"] {
            import_rule(&sim, name, "vector(1)").await;
        }
        pass(20).await;
        assert_eq!(sim.told_firing(), [down, "Sent".into()].into());
    });
}
