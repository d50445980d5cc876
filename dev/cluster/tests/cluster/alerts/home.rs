//! Addresses that only some nodes can use.

use super::send_fault;
use crate::harness::{
    ADMIN, LOCAL_WEBHOOK, OWNER, PLAIN, Path, RECEIVER, STANDBY, pass, run, wait_until,
};
use peermon_alerts::api::{CheckAlertReceivers, CheckOutcome, ListAlertReceivers};
use peermon_sources::api::{CheckHosts, ListSources};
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
        let cx = sim.context(OWNER).await;
        assert!(cx.notes()["waiting.receivers.hook"].contains(RECEIVER));
        assert_eq!(cx.problems(), Default::default());
        sim.rename(PLAIN, "renamed").await;
        let key = sim.key("fault", STANDBY);
        wait_until("the message", async || sim.told_firing().contains(&key)).await;
        assert!(sim.messages().iter().all(|message| message.sender == PLAIN));
    });
}

#[test]
fn source_follows_the_rename_of_its_node_and_is_reported_once_that_is_removed() {
    run(4, async |sim| {
        let source = json!({
            "name": "switch", "kind": "prometheus", "target": "http://switch:9100/", "nodes": sim.name(PLAIN),
        });
        let source = serde_json::from_value(source).expect("a source");
        let replace = false;
        sim.administer(peermon_sources::api::AddSource { source, replace })
            .await;
        pass(5).await;

        let former_name = sim.name(PLAIN);
        sim.rename(PLAIN, "renamed").await;
        wait_until("a poll under the new name", async || {
            let sources = sim.call(OWNER, ListSources {}).await.sources;
            json!(sources)[0]["node"] == "renamed"
        })
        .await;

        sim.crash(PLAIN);
        pass(120).await;
        assert_eq!(sim.problems(OWNER).await, Default::default());

        sim.forget(PLAIN).await;
        wait_until("the problem", async || {
            let component = format!("unassigned.sources.{former_name}");
            let problem = sim.problems(OWNER).await.remove(&component);
            problem.is_some_and(|text| text.contains("no node runs the source switch"))
        })
        .await;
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

#[test]
fn names_are_resolved_on_the_nodes_that_would_use_them() {
    run(3, async |sim| {
        let member = sim.name(OWNER);
        for (name, address, hosts) in [
            ("public", [10, 0, 1, 1], vec![OWNER, STANDBY, ADMIN]),
            ("partial", [10, 0, 1, 1], vec![OWNER, ADMIN]),
            ("service", [10, 89, 0, 2], vec![ADMIN]),
            ("alias", [127, 0, 0, 1], vec![OWNER, STANDBY, ADMIN]),
            (member.as_str(), [127, 0, 1, 1], vec![OWNER]),
        ] {
            for host in hosts {
                sim.set_conditions(host, |conditions| {
                    conditions.hosts.insert(name.into(), address.into());
                });
            }
        }
        let names = [
            "public",
            "partial",
            "service",
            "alias",
            "absent",
            member.as_str(),
        ];
        let job = json!({
            "kind": "prometheus", "job": "app", "home": sim.name(ADMIN),
            "static_configs": [{"targets": names.map(|name| format!("{name}:80"))}],
        });
        let request =
            json!({"sources": [job], "destinations": {"chat": ["service"], "mail": ["public"]}});
        let request: CheckHosts = serde_json::from_value(request).expect("a valid request");

        let mut elsewhere = request.clone();
        elsewhere.sources.as_mut().expect("a job")[0].nodes = Some(member.clone());
        let checked = sim.call(ADMIN, elsewhere).await;
        assert!(
            checked.warnings[0].contains("can reach alias, service; add it to --nodes"),
            "{checked:?}"
        );

        let checked = sim.call(ADMIN, request).await;
        assert_eq!(checked.local_hosts["app"], ["alias", "service"]);
        assert_eq!(checked.local_destinations, ["chat"]);
        assert!(checked.notes[0].contains("no standby"));
        assert_eq!(checked.warnings.len(), 2, "{checked:?}");
        let partial = format!(
            "scrape job app: {} cannot resolve partial;",
            sim.name(STANDBY)
        );
        for text in [partial.as_str(), "cannot resolve absent;"] {
            assert!(checked.warnings.concat().contains(text), "{checked:?}");
        }
    });
}

#[test]
fn only_the_home_polls_a_local_name_or_through_a_local_proxy() {
    run(3, async |sim| {
        let groups =
            json!([{"targets": Vec::from_iter((1..9).map(|port| format!("service:{port}")))}]);
        for (job, field, value) in [
            ("named", "local_hosts", json!(["service"])),
            ("proxied", "proxy_url", json!("http://localhost:3128")),
        ] {
            sim.add_job(
                job,
                STANDBY,
                json!({"static_configs": groups, field: value}),
            )
            .await;
        }
        sim.rename(STANDBY, "renamed").await;
        pass(10).await;

        let sources = sim.call(ADMIN, ListSources {}).await.sources;
        let pollers = Vec::from_iter(
            sources
                .into_iter()
                .map(|source| (source.node, source.targets)),
        );
        assert_eq!(pollers, vec![(Some(sim.name(STANDBY)), 8); 2]);
    });
}
