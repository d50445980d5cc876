use crate::api::{AddSource, CheckHosts, ListSources};
use peermon_runtime::Context;
use peermon_runtime::testing::{Cluster, eventually};
use peermon_targets::ListTargets;
use serde_json::json;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// Starts nodes with a job whose targets are in the JSON files of `directory`, on the first node.
async fn start(count: usize, directory: &Path, mut fields: serde_json::Value) -> Cluster {
    let cluster = Cluster::new(0, &[crate::FEATURE]);
    for _ in 0..count {
        cluster.add(&format!("sources.directories = [{directory:?}]"));
    }
    fields["kind"] = "prometheus".into();
    fields["name"] = "web".into();
    fields["home"] = cluster.node(0).host.name().into();
    fields["file_sd_configs"] = json!([{"files": [directory.join("*.json")]}]);
    let source = serde_json::from_value(fields).unwrap();
    let request = AddSource {
        source,
        replace: false,
    };
    cluster.node(0).call(&request).await.unwrap();
    cluster
}

fn write_targets(path: &Path, ports: &[u16]) {
    let targets = Vec::from_iter(ports.iter().map(|port| format!("127.0.0.1:{port}")));
    std::fs::write(path, json!([{"targets": targets}]).to_string()).unwrap();
}

/// Waits until exactly the targets with these ports are polled. Returns their errors.
async fn expect_targets(cx: &Context, ports: &[u16]) -> Vec<String> {
    let expected = Vec::from_iter(ports.iter().map(|port| format!("127.0.0.1:{port}")));
    eventually("the targets", async || {
        let list = cx.call(&ListTargets::default()).await.ok()?;
        let is_complete =
            list.pending.is_empty() && list.targets.iter().map(|one| &one.name).eq(&expected);
        is_complete.then(|| {
            list.targets
                .into_iter()
                .filter_map(|one| one.error)
                .collect()
        })
    })
    .await
}

async fn expect_error(cx: &Context, expected: &str) {
    eventually(expected, async || {
        let sources = cx.call(&ListSources {}).await.ok()?.sources;
        let mut errors = sources.iter().filter_map(|view| view.error.as_ref());
        errors.any(|error| error.contains(expected)).then_some(())
    })
    .await;
}

#[tokio::test]
async fn file_that_cannot_be_read_keeps_its_targets_and_is_reported() {
    let directory = tempfile::tempdir().unwrap();
    let [first, second] = ["a.json", "b.json"].map(|name| directory.path().join(name));
    write_targets(&first, &[1]);
    write_targets(&second, &[2]);
    let cluster = start(2, directory.path(), json!({})).await;
    let other = cluster.node(1);
    expect_targets(&other, &[1, 2]).await;

    std::fs::write(&first, "[{\"hunter2").unwrap();
    write_targets(&second, &[3]);
    expect_error(&other, "a.json: line 1 is invalid").await;
    expect_targets(&other, &[1, 3]).await;
    let has_problem = async || cluster.node(0).problems().remove("discovery");
    assert!(eventually("the problem", has_problem).await.contains("web"));

    std::fs::remove_file(&first).unwrap();
    expect_targets(&other, &[3]).await;
}

#[tokio::test]
async fn targets_outlive_the_node_with_the_file_until_it_is_revoked() {
    let directory = tempfile::tempdir().unwrap();
    write_targets(&directory.path().join("a.json"), &[1, 2, 3]);
    let cluster = start(2, directory.path(), json!({})).await;
    let has_list = async || {
        let saved = cluster.node(1).host.state_dir().join("discovery.json");
        std::fs::read_to_string(saved)
            .ok()
            .filter(|text| text.contains("127.0.0.1:3"))
    };
    eventually("the saved list", has_list).await;

    cluster.crash(0);
    cluster.crash(1);
    cluster.restart(1);
    let joined = cluster.add("");
    expect_targets(&joined, &[1, 2, 3]).await;
    expect_error(&joined, "its last 3 targets stay").await;

    cluster.revoke(0);
    expect_targets(&joined, &[]).await;
}

#[tokio::test]
async fn import_warns_about_a_file_that_others_can_write() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("a.json");
    write_targets(&path, &[1]);
    let cluster = start(1, directory.path(), json!({})).await;
    let cx = cluster.node(0);
    let home = cx.host.name();

    for (mode, hosts, is_warned) in [
        (0o644, vec![], false),
        (0o666, vec![], true),
        (0o666, vec!["127.0.0.1"], false),
    ] {
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).unwrap();
        let source = json!({
            "kind": "prometheus", "name": "web", "home": home, "token": "secret:web",
            "file_sd_configs": [{"files": [path]}], "credential_hosts": hosts,
        });
        let request = CheckHosts {
            sources: Some(vec![serde_json::from_value(source).unwrap()]),
            ..CheckHosts::default()
        };
        let warnings = cx.call(&request).await.unwrap().warnings.concat();
        assert_eq!(warnings.contains("--credential-hosts"), is_warned);
    }
}

#[tokio::test]
async fn file_that_others_can_write_gets_no_credentials() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("a.json");
    write_targets(&path, &[1]);
    let cluster = start(1, directory.path(), json!({"token": "secret:web"})).await;
    expect_error(&cluster.node(0), "does not allow \"web\"").await;

    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o666)).unwrap();
    expect_error(&cluster.node(0), "add it to credential_hosts").await;
}
