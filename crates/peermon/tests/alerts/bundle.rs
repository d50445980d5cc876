//! `peermon status --bundle` on nodes whose receivers, sources and exports have secrets.

use super::fixture::{BINARY, Lab};
use anyhow::{Context, Result, ensure};
use peermon_testbed::{contains, eventually};
use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::PermissionsExt;

/// Every secret has this text.
const MARK: &str = "PLANTED";
/// The commands print their secrets, which end up in problems, events and the log.
const CONFIG: &str = r#"
alerts.commands.leak = ['sh', '-c', 'echo "$0" $(cat FILE) >&2; exit 1', 'PLANTED-action']
alerts.secrets.chat = 'FILE'
export = [
  { name = 'cmd', command = ['sh', '-c', 'echo "$0" >&2; exit 1', 'PLANTED-export'], interval = '1s' },
  { name = 'db', store = 'postgres://ann:PLANTED-db@127.0.0.1:9/metrics' },
]
source = [
  { kind = 'snmp', target = '127.0.0.1:9', community = 'PLANTED-community' },
  { kind = 'prometheus', name = 'web', target = 'http://127.0.0.1:9/m?k=PLANTED-query', token = 'PLANTED-token' },
]
"#;

/// Returns the files of the archive by path.
fn unpack(file: File) -> Result<BTreeMap<String, String>> {
    let mut files = BTreeMap::new();
    for entry in tar::Archive::new(flate2::read::GzDecoder::new(file)).entries()? {
        let entry = entry?;
        let path = entry
            .path()?
            .strip_prefix("peermon-bundle")?
            .display()
            .to_string();
        files.insert(path, std::io::read_to_string(entry)?);
    }
    Ok(files)
}

#[test]
fn bundle_has_no_secrets_and_names_the_nodes_that_did_not_answer() -> Result<()> {
    let mut lab = Lab::start(1)?;
    let secret = lab.write("chat.url", "https://chat.example.org/PLANTED-file")?;
    lab.add(BINARY.as_ref(), &CONFIG.replace("FILE", &secret))?;
    lab.add(BINARY.as_ref(), "")?;
    lab.daemons[2].stop()?;

    lab.shell(
        0,
        "alert receiver add hook --webhook http://ann:PLANTED-hook@127.0.0.1:9/PLANTED-path",
    )?;
    // No alert matches, so nothing is sent to PagerDuty.
    lab.shell(
        0,
        "alert receiver add pager --pagerduty PLANTED-key --match team=nobody",
    )?;
    lab.shell(0, "alert rule add leak --when 'app.x > 0' --run leak")?;
    let credentials = [
        lab.shell(0, "access token add ci")?,
        lab.shell(0, "invite")?,
        lab.shell(0, "access admin add ada")?,
    ];
    for credential in &credentials {
        let reason = credential.trim();
        lab.shell(
            0,
            &format!("alert silence --nodes n2 --reason 'pasted {reason}'"),
        )?;
    }
    lab.shell(1, "push app.x 1")?;
    lab.expect(1, "alert history leak --json", "PLANTED-action")?;
    eventually("the log entry", || {
        contains(&lab.daemons[1].log(), "PLANTED-export")
    })?;

    lab.expect(0, "alert list --json", "PLANTED-export")?;

    let summary = lab.shell(0, "status --bundle b.tar.gz --nodes all --json")?;
    let summary: serde_json::Value = serde_json::from_str(&summary)?;
    ensure!(
        summary["nodes"]["n1"] == env!("CARGO_PKG_VERSION"),
        "{summary}"
    );
    ensure!(summary["unanswered"]["n2"].is_string(), "{summary}");
    ensure!(summary["missing"] == serde_json::json!({}), "{summary}");

    let file = File::open(lab.path("b.tar.gz"))?;
    ensure!(file.metadata()?.permissions().mode() & 0o777 == 0o600);
    let files = unpack(file)?;
    for (path, text) in &files {
        let mut secrets = credentials.iter().map(|text| text.trim()).chain([MARK]);
        ensure!(
            !secrets.any(|secret| text.contains(secret)),
            "{path} has a secret:\n{text}"
        );
    }
    for (path, text) in [
        ("summary.json", "n2"),
        ("cluster/nodes.json", "\"stopped\""),
        ("cluster/rules.json", "app.x > 0"),
        ("cluster/settings.json", "http://127.0.0.1:9/..."),
        ("nodes/n1/alerts.json", "export.cmd"),
        ("nodes/n1/config.txt", "postgres://127.0.0.1:9/..."),
        ("nodes/n1/events.json", "(hidden)"),
        ("nodes/n1/log.txt", "export.cmd"),
        ("nodes/n1/status.json", "export.cmd"),
        ("nodes/n1/table.txt", "n0 alive"),
    ] {
        contains(files.get(path).context(path)?, text)?;
    }

    lab.expect_error("status --bundle b.tar.gz --nodes n7", "n7")?;
    lab.expect_error("status --bundle .", "not a regular file")
}
