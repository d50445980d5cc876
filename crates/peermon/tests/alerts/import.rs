//! `peermon import` with configuration files.

use super::fixture::Lab;
use anyhow::{Result, ensure};
use peermon_testbed::{contains, eventually};

const RULES: &str = "\
groups:
  - name: lab
    rules:
      - {alert: Down, expr: up == 0, labels: {team: ops}}
";

#[test]
fn cluster_follows_the_files_and_keeps_what_was_added_by_hand() -> Result<()> {
    let lab = Lab::start(1)?;
    let prometheus = |jobs: &str| {
        let global =
            "global: {scrape_interval: 1s, evaluation_interval: 1s, external_labels: {site: lab}}";
        lab.write(
            "prometheus.yml",
            &format!("{global}\nrule_files: [rules/*.yml]\nscrape_configs:\n{jobs}"),
        )
    };
    let job = "  - {job_name: app, static_configs: [{targets: ['127.0.0.1:1']}]}\n";
    let alertmanager = |more: &str| {
        let route = "route: {receiver: none, group_wait: 0s, group_interval: 1s, routes: [{matchers: [team=ops], receiver: ops}]}";
        let ops = format!(
            "{{name: ops, webhook_configs: [{{url: '{}'}}]{more}}}",
            lab.webhook.url("key")
        );
        lab.write(
            "alertmanager.yml",
            &format!("{route}\nreceivers:\n  - {{name: none}}\n  - {ops}\n"),
        )
    };
    let import = |options: &str| {
        lab.shell(
            0,
            &format!("import alertmanager.yml prometheus.yml {options} 2>&1"),
        )
    };
    lab.shell(0, "alert rule add own --when 'app.queue > 5'")?;
    lab.write("rules/lab.yml", RULES)?;

    // Each part that cannot be kept is named, and nothing changes.
    prometheus(&format!(
        "  - {{job_name: a, consul_sd_configs: [{{}}]}}\n{job}  - {{job_name: b, typo: 1}}\n"
    ))?;
    alertmanager(", sns_configs: [{}]")?;
    for place in [
        "prometheus.yml:4:",
        "prometheus.yml:6:",
        "alertmanager.yml:4:",
    ] {
        lab.expect_error("import prometheus.yml alertmanager.yml", place)?;
    }
    contains(&import("--partial --dry-run")?, "Would add scrape job app")?;
    ensure!(
        lab.list(0, "alert receiver list")?.is_empty() && lab.list(0, "source list")?.is_empty()
    );

    let printed = import("--partial --record-only")?;
    for text in [
        "Added receiver ops.webhook",
        "not kept: prometheus.yml:4:",
        "node-down overlaps Down",
        "Estimate for each poller, with 1 known target",
    ] {
        contains(&printed, text)?;
    }
    lab.expect(0, "alert why Down", "would have sent a firing alert")?;
    lab.expect(0, "status --all", "of 15 days of samples fit")?;
    let status = lab.shell(0, "status")?;
    ensure!(status.contains("samples fit") == status.contains("has less room"));
    lab.expect(0, "alert route team=ops", "ops.webhook")?;
    ensure!(lab.webhook.requests().is_empty());
    ensure!(!lab.shell(0, "alert receiver list --json")?.contains("/key"));

    prometheus(job)?;
    alertmanager("")?;
    contains(&import("")?, "Changed receiver ops.webhook (record_only)")?;
    lab.expect_error("import alertmanager.yml --record-only", "already sending")?;
    contains(&import("")?, "0 changes")?;

    lab.write("rules/lab.yml", &RULES.replace("Down", "Gone"))?;
    let printed = import("")?;
    contains(&printed, "Added rule Gone\nRemoved rule Down\n")?;
    eventually("the message", || {
        let requests = lab.webhook.requests();
        let sent = String::from_iter(requests.into_iter().map(|request| request.body));
        // As in Prometheus, a rule without a severity gives its alerts none.
        ensure!(
            sent.contains(r#""alertname":"Gone""#)
                && sent.contains(r#""site":"lab""#)
                && !sent.contains("severity")
        );
        Ok(())
    })?;

    lab.shell(0, "alert rule add Gone --severity critical")?;
    lab.expect(0, "alert list --match severity=critical", "Gone")?;

    lab.write("prometheus.yml", "")?;
    lab.expect_error("import prometheus.yml", "would be removed")?;
    contains(
        &lab.shell(0, "import prometheus.yml --partial")?,
        "Removed scrape job app",
    )?;
    contains(&lab.shell(0, "alert rule list")?, "app.queue")
}

#[test]
fn paths_of_a_container_are_mapped_and_local_addresses_are_named() -> Result<()> {
    let lab = Lab::start(1)?;
    lab.write("site/rules/lab.yml", RULES)?;
    lab.write("site/token", "secret")?;
    lab.write("site/url", &lab.webhook.url("key"))?;
    lab.write(
        "prometheus.yml",
        "rule_files: [/deployed/rules/*.yml]
scrape_configs:
  - {job_name: app, bearer_token_file: /deployed/token, static_configs: [{targets: ['localhost:1']}]}
  - {job_name: found, file_sd_configs: [{files: [/deployed/*.json]}]}",
    )?;
    lab.write(
        "alertmanager.yml",
        "route: {receiver: ops}\nreceivers: [{name: ops, webhook_configs: [{url_file: /deployed/url}]}]",
    )?;

    let import = "import prometheus.yml alertmanager.yml --record-only";
    lab.expect_error(import, "no file has the name /deployed/rules/*.yml")?;
    lab.expect_error(
        &format!("{import} --map-path /deployed=typo"),
        "No such file",
    )?;
    let printed = lab.shell(0, &format!("{import} --map-path /deployed=site 2>&1"))?;
    for text in [
        "2 scrape jobs, 1 rule, 1 receiver",
        "scrape job app has no standby",
        "receiver ops.webhook has no standby",
        "site/*.json",
    ] {
        contains(&printed, text)?;
    }
    lab.expect(
        0,
        "alert receiver test ops --dry-run",
        "reached the receiver ops.webhook",
    )?;
    ensure!(
        lab.webhook
            .requests()
            .iter()
            .all(|request| request.body.is_empty())
    );
    Ok(())
}
