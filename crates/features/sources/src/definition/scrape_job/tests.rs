use super::file::{Additions, PrometheusFile};
use super::placement::{Access, Cluster, Hosts, Placement};
use super::*;
use crate::placement::discovery::Pins;
use peermon_model::{MemberState, NodeId, Snapshot};
use peermon_outbound::paths::Paths;
use peermon_runtime::testing;
use serde_json::json;
use std::collections::BTreeMap;

fn job(definition: Value) -> Result<Job, String> {
    Job::new(
        serde_json::from_value(definition).unwrap(),
        Origin::Settings,
    )
    .map_err(|error| error.to_string())
}

/// Returns a scrape job named `web` with further fields.
fn web(mut fields: Value) -> Job {
    fields["kind"] = "prometheus".into();
    fields["name"] = "web".into();
    job(fields).unwrap()
}

fn discovered(address: &str, labels: &[(&str, &str)]) -> Group {
    Group {
        targets: vec![address.into()],
        labels: labels.iter().copied().collect(),
        ..Group::default()
    }
}

/// Describes each target as `INSTANCE ADDRESS`, and each dropped one by its reason.
fn targets(job: &Job, found: &[Group]) -> Vec<String> {
    let Resolved { targets, dropped } = job.resolve(found.iter());
    let describe = |one: Target| format!("{} {}", one.instance().unwrap_or("-"), one.address);
    let reasons = dropped.into_iter().map(|one| one.reason.to_string());
    targets.into_iter().map(describe).chain(reasons).collect()
}

#[test]
fn urls_and_node_sets_give_one_target_each() {
    let job = web(json!({"target": "https://ann@db[1-2]/m?a=1", "targets": ["http://[::1]:9/"]}));
    let expected = [
        "db1:443 https://ann@db1/m?a=1",
        "db2:443 https://ann@db2/m?a=1",
        "[::1]:9 http://[::1]:9/",
    ];
    assert_eq!(targets(&job, &[]), expected);

    for (kind, address) in [
        ("tcp", "db[1-2]:22"),
        ("snmp", "db[1-2]"),
        ("http", "http://db[1-2]/a"),
    ] {
        let job = self::job(json!({"kind": kind, "name": "a", "target": address})).unwrap();
        let second = address.replace("[1-2]", "2");
        assert_eq!(targets(&job, &[])[1], format!("{second} {second}"));
    }
}

#[test]
fn only_version_2_adds_a_port_to_the_instance() {
    for (version, expected) in [(2, "db:80 http://db/metrics"), (3, "db http://db/metrics")] {
        let job =
            web(json!({"prometheus_version": version, "static_configs": [{"targets": ["db"]}]}));
        assert_eq!(targets(&job, &[]), [expected]);
    }
}

#[test]
fn port_alone_is_on_localhost() {
    let job = web(json!({"static_configs": [{"targets": [":81"]}]}));
    assert_eq!(targets(&job, &[]), [":81 http://localhost:81/metrics"]);
}

#[test]
fn relabelling_builds_the_url_and_says_why_it_drops() {
    let job = web(json!({
        "metrics_path": "/probe",
        "params": {"module": ["a", "b"]},
        "relabel_configs": [
            {"source_labels": ["env"], "regex": "test", "action": "drop"},
            {"source_labels": ["__address__"], "target_label": "__param_target"},
            {"source_labels": ["__param_target"], "target_label": "instance"},
            {"target_label": "__address__", "replacement": "mon:9115"},
        ],
        "static_configs": [],
    }));
    let found = [
        discovered("a/b", &[("__param_module", "c")]),
        discovered("a/b", &[]),
        discovered("c", &[("env", "test")]),
        discovered("d", &[("__scrape_interval__", "1ms")]),
    ];
    let expected = [
        "a/b http://mon:9115/probe?module=c&module=b&target=a%2Fb",
        "an earlier target has the same labels",
        r#"relabel_configs rule 1 (drop): env is "test", which matches "test""#,
        "__scrape_interval__: it must be from 1s to 7d",
    ];
    assert_eq!(targets(&job, &found), expected);
}

#[test]
fn discovery_cannot_choose_where_credentials_go() {
    let mut fields = json!({
        "kind": "prometheus",
        "name": "web",
        "scheme": "https",
        "authorization": {"credentials_file": "/etc/token"},
        "http_sd_configs": [{"url": "http://inventory/"}],
    });
    assert!(
        job(fields.clone())
            .err()
            .unwrap()
            .contains("credential_hosts")
    );
    fields["credential_hosts"] = json!(["*.example.org:9100"]);
    let job = job(fields).unwrap();

    for (address, label, is_sent) in [
        ("a.example.org:9100", ("rack", "a"), true),
        ("a.example.org:8000", ("rack", "a"), false),
        ("a.example.org:9100", ("__scheme__", "http"), false),
        ("evil:9100", ("instance", "a.example.org:9100"), false),
        ("evil#.example.org:9100", ("rack", "a"), false),
        ("a.example.org:9100@evil", ("rack", "a"), false),
    ] {
        let targets = job.resolve([discovered(address, &[label])].iter()).targets;
        let is_polled = |target: &Target| kinds::build(&job.spec_of(target)).is_ok();
        assert_eq!(
            targets.iter().any(is_polled),
            is_sent,
            "{address} {label:?}"
        );
    }
}

#[test]
fn viewers_see_no_label_or_address_that_can_be_secret() {
    let drop = json!({"source_labels": ["__param_q", "rack"], "regex": ".*;b", "action": "drop"});
    let rack = |rack| json!({"rack": rack});
    for fields in [
        json!({"target": "http://hunter2@db/hunter2?q=hunter2"}),
        json!({"target": "http://db/?q=hunter2", "labels": rack("b"), "relabel_configs": [drop]}),
        json!({"params": {"api_key": ["hunter2"]}, "static_configs": [{"targets": ["db"]}]}),
    ] {
        let Resolved { targets, dropped } = web(fields).resolve([].iter());
        let shown = targets
            .iter()
            .map(|one| (&one.labels, &one.discovered, &one.public_address));
        let shown = format!("{:?} {dropped:?}", Vec::from_iter(shown));
        assert!(
            shown.contains("db") && !shown.contains("hunter2"),
            "{shown}"
        );
    }
}

#[test]
fn mistake_in_a_file_has_its_line_and_field() {
    for (rest, expected) in [
        (
            "relabel_configs:\n      - action: remove",
            "5: scrape_configs[1].relabel_configs[0].action: unknown action",
        ),
        (
            "consul_sd_configs: [{}]",
            "4: scrape_configs[1].consul_sd_configs: peermon has no such discovery",
        ),
        (
            "scrape_interval: often",
            "4: scrape_configs[1].scrape_interval: ",
        ),
        (
            "scrape_interval: 1.5m",
            "4: scrape_configs[1].scrape_interval: ",
        ),
        (
            "scrape_timeout: 2m",
            "3: scrape_configs[1]: scrape_timeout is longer",
        ),
        (
            "basic_auth: hunter2",
            "4: scrape_configs[1].basic_auth: expected a map",
        ),
    ] {
        let text = format!("scrape_configs:\n  - job_name: a\n  - job_name: b\n    {rest}\n");
        let error = parse(&text).unwrap_err();
        assert!(
            error.starts_with(expected) && !error.contains("hunter2"),
            "{error}"
        );
    }
}

#[test]
fn file_keeps_the_text_of_scalars_and_finds_its_paths() {
    let text = "
        global: {scrape_interval: 5s, external_labels: {site: 1.10}}
        scrape_configs:
          - job_name: my job
            basic_auth: {username: ann, password_file: secrets/a}
            file_sd_configs: [{files: [targets/*.json]}]
            static_configs: [{targets: ['db:1'], labels: {port: 007, a_file: b}}]
            relabel_configs: [{target_label: a, replacement: ''}]";
    let file = parse(text).unwrap();
    assert_eq!(file.site_labels.external_labels["site"], "1.10");
    let source = serde_json::to_value(&file.sources[0]).unwrap();
    for (path, expected) in [
        ("/name", "my-job"),
        ("/job", "my job"),
        ("/timeout", "5s"),
        ("/nodes", "mon"),
        ("/basic_auth/password_file", "/etc/p/secrets/a"),
        ("/file_sd_configs/0/files/0", "/etc/p/targets/*.json"),
        ("/static_configs/0/labels/port", "007"),
        ("/static_configs/0/labels/a_file", "b"),
        ("/relabel_configs/0/replacement", ""),
    ] {
        assert_eq!(source.pointer(path), Some(&json!(expected)), "{path}");
    }
}

fn parse(text: &str) -> Result<PrometheusFile, String> {
    let additions = Additions {
        home: "mon".into(),
        ..Additions::default()
    };
    let file = PrometheusFile::parse(text, &Paths::new("/etc/p"), &additions);
    let file = file.and_then(|file| file.problems.first().cloned().map_or(Ok(file), Err));
    file.map_err(|error| format!("{}: {}", error.position.line, error.message))
}

#[test]
fn target_on_a_unix_socket_is_refused() {
    for field in [
        "static_configs: [{targets: ['db:1'], labels: {__unix_socket__: /run/a}}]",
        "relabel_configs: [{target_label: __unix_socket__, replacement: /run/a}]",
    ] {
        let error = parse(&format!("scrape_configs: [{{job_name: a, {field}}}]")).unwrap_err();
        assert!(error.contains("only over TCP"), "{error}");
    }

    let job = web(json!({"static_configs": []}));
    let found = [discovered("db:1", &[("__unix_socket__", "/run/a")])];
    let refusal = job.resolve(found.iter()).targets.remove(0).refusal;
    assert_eq!(refusal, Some(crate::error::TargetRefusal::UnixSocket));
}

#[test]
fn relabelling_can_keep_a_thousand_metrics() {
    let names = Vec::from_iter((0..1_000).map(|n| format!("app_queue{n}_wait{n}_seconds_total")));
    let rule = json!({"source_labels": ["__name__"], "action": "keep", "regex": names.join("|") + "|go_.*"});
    let file = json!({"scrape_configs": [{"job_name": "a", "static_configs": [], "metric_relabel_configs": [rule]}]});
    let source = parse(&file.to_string()).unwrap().sources.remove(0);
    assert!(crate::definition::edit::validate(&source).is_ok());
}

/// Returns a table of nodes named `n0`, `n1` and so on, at `10.0.0.0` and so on.
fn table(count: usize) -> Snapshot {
    let cluster = testing::Cluster::new(count, &[]);
    for index in 0..count {
        cluster.edit_record(index, |record| {
            record.name = format!("n{index}").parse().unwrap();
            record.addresses = vec![([10, 0, 0, index as u8], 1).into()];
        });
    }
    Snapshot::clone(&cluster.node(0).host.table())
}

fn kill(table: &mut Snapshot, name: &str) {
    let node = table
        .nodes
        .iter_mut()
        .find(|node| node.record.name.as_str() == name);
    node.unwrap().state = MemberState::Down;
}

/// Returns the poller of each target. Exactly one node must claim it.
fn pollers(job: &Job, table: &Snapshot) -> Vec<(String, Access)> {
    pinned_pollers(job, table, Pins::new())
}

fn pinned_pollers(job: &Job, table: &Snapshot, pins: Pins) -> Vec<(String, Access)> {
    let cluster = Cluster::new(table, [job].into_iter()).with_pins(pins.into());
    let hosts = Hosts::new(&cluster);
    let targets = job.resolve([].iter()).targets;
    let placement = Placement::new(job, &targets, &hosts);
    let name = |id: NodeId| table.node(&id).unwrap().record.name.to_string();
    let poller = |target| {
        let ids = table.nodes.iter().map(|node| node.record.id);
        let mut all =
            Vec::from_iter(ids.filter_map(|id| Some((name(id), placement.access(target, id)?))));
        assert_eq!(all.len(), 1, "{target:?}");
        all.remove(0)
    };
    targets.iter().map(poller).collect()
}

#[tokio::test]
async fn targets_are_spread_evenly_and_only_those_of_a_dead_node_move() {
    let job = web(json!({"static_configs": [{"targets": ["host[1-2000]:9100"]}]}));
    let mut table = table(5);
    let before = pollers(&job, &table);
    let mut counts = BTreeMap::<_, usize>::new();
    before
        .iter()
        .for_each(|(node, _)| *counts.entry(node).or_default() += 1);
    assert!(
        counts.len() == 5 && counts.values().all(|count| *count < 480),
        "{counts:?}"
    );

    kill(&mut table, "n2");
    for (old, new) in before.iter().zip(pollers(&job, &table)) {
        assert_eq!(old.0 == "n2", old.0 != new.0);
    }
}

#[tokio::test]
async fn pin_moves_a_target_while_its_node_may_poll_it() {
    let job = web(
        json!({"target": "http://db:9100/", "targets": ["http://db:9101/"], "nodes": "n[0-2]"}),
    );
    let mut table = table(4);
    let unpinned = pollers(&job, &table);
    let other = if unpinned[0].0 == "n0" { "n1" } else { "n0" };
    let pin = |table: &Snapshot, name: &str| {
        let id = peermon_api::find_node(table, name).unwrap().record.id;
        pinned_pollers(&job, table, [("db:9100".into(), id)].into())
    };

    assert_eq!(pin(&table, other)[0].0, other);
    assert_eq!(pin(&table, other)[1], unpinned[1]);
    assert_eq!(pin(&table, "n3"), unpinned);
    kill(&mut table, other);
    assert_eq!(pin(&table, other)[0], unpinned[0]);
}

#[tokio::test]
async fn exporter_is_polled_by_the_member_that_it_runs_on() {
    let addresses = [
        "n1:1",
        "N2.example.org:1",
        "10.0.0.3:1",
        "localhost:1",
        "n4.a:1",
        "n4.b:1",
    ];
    let job = web(
        json!({"static_configs": [{"targets": addresses}], "home": "n0", "from_members": true}),
    );
    let mut table = table(5);
    let own = |name: &str| (name.to_string(), Access::OwnHost);
    let found = pollers(&job, &table);
    assert_eq!(found[..4], ["n1", "n2", "n3", "n0"].map(own));
    // Only one of these can be the member.
    assert!(
        found[4..]
            .iter()
            .all(|(_, access)| *access == Access::Direct)
    );

    kill(&mut table, "n0");
    kill(&mut table, "n1");
    let found = pollers(&job, &table);
    assert_eq!(found[0].1, Access::Direct);
    assert_eq!(found[3].1, Access::Unreachable("n0".into()));
}

#[tokio::test]
async fn node_checks_itself_only_if_no_other_can() {
    let mut table = table(2);
    for (name, other) in [("n0", "n1"), ("n1", "n0")] {
        let job = job(json!({"kind": "tcp", "target": format!("{name}:22")})).unwrap();
        assert_eq!(pollers(&job, &table)[0].0, other);
    }
    kill(&mut table, "n1");
    let job = job(json!({"kind": "tcp", "target": "n0:22"})).unwrap();
    assert_eq!(pollers(&job, &table)[0].0, "n0");
}

#[test]
fn listed_target_that_would_not_be_polled_is_refused() {
    for (fields, expected) in [
        (
            json!({"kind": "http", "targets": ["http://a/?1", "http://a/?2"]}),
            "the same labels",
        ),
        (
            json!({"kind": "prometheus", "static_configs": [{"targets": ["http://a/"]}]}),
            "not HOST:PORT",
        ),
    ] {
        let mut fields: Value = fields;
        fields["name"] = "web".into();
        let error = job(fields).err().unwrap();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn no_credential_gets_into_the_settings_unless_it_will_be_encrypted() {
    let definitions = crate::fuzzing::with_each_credential("hunter2");
    assert!(definitions.len() >= 25, "{definitions:?}");
    for definition in definitions {
        let text = definition.to_string();
        let error = job(definition).err().unwrap_or_default();
        // A certificate is read like its key, but is public.
        assert!(
            error.contains("stored:VALUE") || text.contains(r#""cert""#),
            "{text}: {error}"
        );
    }
}
