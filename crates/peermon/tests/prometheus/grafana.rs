//! Runs the queries of the Grafana dashboards, in a member and in a real Prometheus.

use super::{TIMEOUT, get, start_daemon, with_program};
use anyhow::{Context, Result, ensure};
use peermon_testbed::{Listen, ReferenceServer, TestDir, wait_for};
use serde_json::Value;
use std::net::SocketAddr;

const DIRECT: &str = include_str!("../../../../packaging/grafana/peermon.json");
const SCRAPED: &str = include_str!("../../../../packaging/grafana/peermon-scraped.json");

/// Returns the result of an instant query, with each dashboard variable set to "All".
fn query(server: SocketAddr, prefix: &str, expression: &str) -> Result<Vec<Value>, String> {
    let expression = expression.replace("$job", ".+").replace("$node", ".+");
    let encoded: String = expression.bytes().map(|b| format!("%{b:02x}")).collect();
    let (_, text) = get(server, &format!("{prefix}/api/v1/query?query={encoded}"))?;
    let response: Value = serde_json::from_str(&text).map_err(|e| e.to_string())?;
    response["data"]["result"].as_array().cloned().ok_or(text)
}

/// Returns the queries of all panels, and one that counts the values of each variable.
fn expressions(dashboard: &str) -> Result<Vec<String>> {
    let dashboard: Value = serde_json::from_str(dashboard)?;
    let mut expressions = Vec::new();
    for panel in dashboard["panels"].as_array().context("no panels")? {
        for target in panel["targets"].as_array().context("no targets")? {
            expressions.push(target["expr"].as_str().context("no expr")?.to_string());
        }
    }

    let variables = dashboard["templating"]["list"].as_array();
    for variable in variables.context("no variables")? {
        if variable["type"] == "query" {
            let (selector, label) = variable["query"]
                .as_str()
                .and_then(|q| q.strip_prefix("label_values(")?.strip_suffix(')'))
                .and_then(|arguments| arguments.rsplit_once(", "))
                .context("not a label_values query")?;
            let values = format!("group by ({label}) ({selector})");
            expressions.push(format!("count({values} unless on ({label}) vector(1))"));
        }
    }
    Ok(expressions)
}

/// Checks that each query returns one finite value, as it must in a cluster of one node.
fn check_dashboard(dashboard: &str, server: SocketAddr, prefix: &str) -> Result<()> {
    let expressions = expressions(dashboard)?;
    ensure!(!expressions.is_empty());
    // The machine may have no GPU, and a chroot has no mounted file system.
    let mounts = std::fs::read_to_string("/proc/self/mounts")?;
    let has_root = mounts.lines().any(|m| m.split(' ').nth(1) == Some("/"));
    let applies = |e: &&String| !e.contains("_gpu_") && (has_root || !e.contains("_fs_"));
    for expression in expressions.iter().filter(applies) {
        wait_for(expression, TIMEOUT, || {
            let series = query(server, prefix, expression)?;
            let is_finite = |series: &Value| {
                let value = series["value"][1].as_str().and_then(|v| v.parse().ok());
                value.is_some_and(f64::is_finite)
            };
            (series.len() == 1 && series.iter().all(is_finite))
                .then_some(())
                .ok_or(format!("{series:?}"))
        })?;
    }
    Ok(())
}

#[test]
fn dashboard_works_with_a_member_as_its_data_source() -> Result<()> {
    let directory = TestDir::new()?;
    let (_daemon, http) = start_daemon(&directory, Vec::new())?;
    check_dashboard(DIRECT, http, "/prometheus")
}

#[test]
#[ignore = "system: needs Prometheus"]
fn every_dashboard_query_returns_data() {
    with_program("prometheus", "prometheus", |_, directory, http| {
        // Two jobs report the same node, as when several members are scraped for redundancy.
        let job = |name| {
            format!(
                "- {{job_name: {name}, metrics_path: /metrics/cluster, scrape_interval: 1s, \
                 static_configs: [targets: ['{http}']]}}\n"
            )
        };
        let config = format!("scrape_configs:\n{}{}", job("first"), job("second"));
        let server = ReferenceServer::prometheus(Listen::Loopback, directory.path(), &config, &[])?;
        let web = server.address;
        wait_for("both jobs to be scraped", TIMEOUT, || {
            let series = query(web, "", "peermon_node_up")?;
            (series.len() == 2)
                .then_some(())
                .ok_or(format!("{series:?}"))
        })?;

        check_dashboard(SCRAPED, web, "")
    });
}
