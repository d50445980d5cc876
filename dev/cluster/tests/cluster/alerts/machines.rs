//! The alerts of the targets that name a member.

use crate::harness::{ADMIN, OWNER, PLAIN, STANDBY, Sim, pass, run};
use peermon_admin::api::Drain;
use peermon_alerts::api::CreateSilence;
use peermon_model::Matchers;
use serde_json::json;
use std::collections::BTreeSet;
use std::time::Duration;

fn drain(sim: &Sim, host: usize) -> Drain {
    Drain {
        nodes: sim.name(host),
        reason: "repair".into(),
        silence_seconds: Some(3600.0),
        ..Drain::default()
    }
}

/// Raises an alert for every target, and returns the instances of those that are sent.
async fn paged_instances(sim: &Sim) -> BTreeSet<String> {
    sim.set_rule("target", r#"up{job!="node"} >= 0"#).await;
    pass(30).await;
    let keys = sim.notices().map(|notice| notice.key);
    keys.filter_map(|key| Some(key.strip_prefix("target ")?.into()))
        .collect()
}

#[test]
fn silence_of_a_drain_covers_the_targets_that_name_the_member() {
    run(4, async |sim| {
        let name = sim.name(PLAIN);
        let other = format!("{}:9100", sim.name(STANDBY));
        let similar = format!("{name}.other.com:9100");
        for (domain, address) in [
            ("example.org", sim.address(PLAIN)),
            ("other.com", "10.0.1.1".into()),
        ] {
            sim.set_conditions(PLAIN, |conditions| {
                conditions.hosts.insert(
                    format!("{name}.{domain}"),
                    address.parse().expect("an address"),
                );
            });
        }
        sim.add_job(
            "other",
            PLAIN,
            json!({"static_configs": [{"targets": [similar]}]}),
        )
        .await;
        let own = [
            format!("{name}:9100"),
            format!("{name}.example.org:9400"),
            format!("{}:9100", sim.address(PLAIN)),
            "localhost:9100".into(),
        ];
        let renamed =
            json!({"targets": [format!("{name}:9187")], "labels": {"instance": "database"}});
        let remote = json!({"targets": ["localhost:9187"], "labels": {"instance": "db:5432"}});
        let groups = json!([{"targets": own}, renamed, remote, {"targets": [other]}]);
        sim.add_job("hosts", PLAIN, json!({"static_configs": groups}))
            .await;
        let foreign = format!("https://{name}.example.com/");
        // What counts for a probe is not where its exporter runs.
        for (job, exporter, probed) in [
            ("out", PLAIN, foreign.clone()),
            ("in", STANDBY, format!("https://{name}/")),
        ] {
            let fields = json!({
                "static_configs": [{"targets": [probed]}],
                "relabel_configs": [
                    {"source_labels": ["__address__"], "target_label": "__param_target"},
                    {"source_labels": ["__address__"], "target_label": "instance"},
                    {"target_label": "__address__", "replacement": format!("{}:9115", sim.name(exporter))},
                ],
            });
            sim.add_job(job, ADMIN, fields).await;
        }

        sim.administer(drain(&sim, PLAIN)).await;
        let expected = BTreeSet::from([other, similar, foreign, "db:5432".into()]);
        assert_eq!(paged_instances(&sim).await, expected);
        sim.crash(PLAIN);
        assert_eq!(paged_instances(&sim).await, expected);
        sim.restart(OWNER).await;
        assert_eq!(paged_instances(&sim).await, expected);
    });
}

#[test]
fn member_silences_only_those_of_its_targets_that_it_may_poll() {
    run(3, async |sim| {
        let target = |port: u16| format!("{}:{port}", sim.name(STANDBY));
        for (job, port, nodes) in [("open", 1, None), ("closed", 2, Some(sim.name(OWNER)))] {
            let fields = json!({"static_configs": [{"targets": [target(port)]}], "nodes": nodes});
            sim.add_job(job, ADMIN, fields).await;
        }
        sim.call(STANDBY, drain(&sim, STANDBY)).await;
        // A matcher compares only the label, as in Alertmanager.
        let by_label = CreateSilence {
            matchers: Matchers::equal("instance", &sim.name(STANDBY)),
            duration: Duration::from_hours(1).into(),
            ..CreateSilence::default()
        };
        sim.administer(by_label).await;

        sim.stop(STANDBY).await;
        assert_eq!(paged_instances(&sim).await, [target(2)].into());
    });
}
