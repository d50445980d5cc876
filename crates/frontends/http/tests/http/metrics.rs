//! Tests of the Prometheus endpoints.
use crate::harness::{Endpoint, TestEnv, setup, setup_with, wait_until};
use peermon_api::{NodeView, State};
use peermon_http::limits::Timeouts;
use peermon_testbed::fake::{FakeService, node};
use peermon_testbed::{Listen, ReferenceServer, require_program};
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::process::{Command, Stdio};

const PLAIN: &str = "text/plain; version=0.0.4; charset=utf-8";
const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

fn scrape(env: &TestEnv, path: &str) -> String {
    let response = env.tcp.get(path);
    assert_eq!(
        (response.status, response.header("content-type")),
        (200, PLAIN)
    );
    response.body
}

fn assert_has_lines(text: &str, lines: &[&str]) {
    for expected in lines {
        assert!(
            text.lines().any(|line| line == *expected),
            "{expected}\nin\n{text}"
        );
    }
}

#[test]
fn node_metrics_show_the_latest_series() {
    let env = setup();
    let body = scrape(&env, "/metrics");
    assert_has_lines(
        &body,
        &[
            "# HELP node_cpu_seconds_total A description.",
            "# TYPE node_cpu_seconds_total counter",
            r#"node_cpu_seconds_total{cpu="0",mode="idle"} 100.5"#,
            r#"node_filesystem_avail_bytes{mountpoint="/a \"b\"\\c"} 50000000000"#,
            "peermon_cpu_busy_ratio 0.25",
            r#"up{instance="db",job="app"} 1"#,
            r#"U__queue_2e_size{instance="db",job="app",queue_name="é"} 7"#,
            r#"queue_size{instance="db",job="app"} 8"#,
        ],
    );
    assert_well_formed(&body);

    let utf8 = "text/plain; version=1.0.0; charset=utf-8; escaping=allow-utf-8";
    let response = env.tcp.request("GET", "/metrics", &[("Accept", utf8)], "");
    assert_eq!(response.header("content-type"), utf8);
    assert_has_lines(
        &response.body,
        &[r#"{"queue.size",instance="db",job="app","queue.name"="é"} 7"#],
    );

    let collisions = env.fake.collisions.lock().unwrap();
    assert_eq!(collisions.len(), 1);
    assert!(collisions[0].starts_with("1: \"queue.size\""));
}

#[test]
fn time_is_read_during_the_scrape() {
    let env = setup();
    let now = || std::time::UNIX_EPOCH.elapsed().unwrap().as_secs_f64();
    let before = now();
    let body = scrape(&env, "/metrics");
    let after = now();

    let time = body
        .lines()
        .find_map(|line| line.strip_prefix("node_time_seconds "));
    let time: f64 = time.unwrap().parse().unwrap();
    assert!((before..=after).contains(&time), "{time}");
}

#[test]
fn cluster_metrics_include_state_and_age_of_each_node() {
    let env = setup();
    let body = scrape(&env, "/metrics/cluster");
    assert_has_lines(
        &body,
        &[
            "peermon_node_up{node=\"alpha\",id=\"aaaaaaaa\"} 1",
            "peermon_node_up{node=\"beta\",id=\"bbbbbbbb\"} 1",
            "peermon_node_up{node=\"gone\",id=\"cccccccc\"} 0",
            "peermon_node_state{node=\"gone\",id=\"cccccccc\",state=\"down\"} 1",
            "peermon_node_state{node=\"gone\",id=\"cccccccc\",state=\"alive\"} 0",
            "peermon_node_age_seconds{node=\"gone\",id=\"cccccccc\"} 0.75",
            "peermon_mem_available_bytes{node=\"beta\",id=\"bbbbbbbb\"} 32000000000",
            "peermon_net_rx_bytes_per_second{node=\"alpha\",id=\"aaaaaaaa\"} 1000000",
            "disk_sda_busy{node=\"alpha\",id=\"aaaaaaaa\"} 0.5",
            "queue_length{node=\"alpha\",id=\"aaaaaaaa\"} 3",
            "peermon_mem_total_bytes{node=\"gone\",id=\"cccccccc\"} 64000000000",
        ],
    );
    for absent in [
        "peermon_mem_available_bytes{node=\"gone\"",
        "peermon_node_age_seconds{node=\"twin\"",
        "id=\"eeeeeeee\"",
    ] {
        assert!(!body.contains(absent), "{absent}");
    }
    assert_well_formed(&body);
}

/// Checks the rules of the exposition format that promtool does not.
fn assert_well_formed(text: &str) {
    assert!(text.ends_with('\n'));
    let mut seen = BTreeSet::new();
    let mut types = BTreeMap::new();
    let mut current = "";
    let mut samples = BTreeSet::new();
    for line in text.lines() {
        if let Some(rest) = line.strip_prefix("# HELP ") {
            current = rest.split(' ').next().unwrap();
            assert!(
                seen.insert(current),
                "samples of {current} are not contiguous"
            );
        } else if let Some(rest) = line.strip_prefix("# TYPE ") {
            let (name, kind) = rest.split_once(' ').unwrap();
            assert_eq!(name, current);
            types.insert(name, kind);
        } else {
            let (series, value) = line.rsplit_once(' ').unwrap();
            assert_eq!(series.split('{').next().unwrap(), current, "{line}");
            assert!(types.contains_key(current), "{line}");
            assert!(samples.insert(series), "duplicate series: {series}");
            value.parse::<f64>().unwrap();
        }
    }
}

#[test]
fn openmetrics_is_served_when_accepted() {
    let env = setup();
    for path in ["/metrics", "/metrics/cluster"] {
        let response = env.tcp.request(
            "GET",
            path,
            &[(
                "Accept",
                "application/openmetrics-text;version=1.0.0,text/plain;q=0.5",
            )],
            "",
        );
        assert_eq!(
            (response.status, response.header("content-type")),
            (200, OPENMETRICS)
        );
        assert!(
            response.body.ends_with("\n# EOF\n") && response.body.matches("# EOF").count() == 1
        );
    }
    let response = env
        .tcp
        .request("GET", "/metrics", &[("Accept", OPENMETRICS)], "");
    assert_has_lines(
        &response.body,
        &[
            "# TYPE node_cpu_seconds counter",
            "# TYPE peermon_cpu_busy_ratio gauge",
        ],
    );
}

#[test]
#[ignore = "system: needs Prometheus"]
fn promtool_reports_no_warnings() {
    let env = setup();
    for path in ["/metrics", "/metrics/cluster"] {
        let Some(warnings) = promtool(&scrape(&env, path)) else {
            return;
        };
        assert_eq!(warnings, "", "{path}");
    }
    assert!(
        !promtool("a_kilobytes 1\n").unwrap().is_empty(),
        "promtool should reject a non-base unit"
    );
}

/// Returns the warnings from `promtool check metrics`, or `None` if promtool is not installed.
fn promtool(page: &str) -> Option<String> {
    let mut tool = Command::new(require_program("promtool", "prometheus")?);
    tool.args(["check", "metrics"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = tool.spawn().unwrap();

    child
        .stdin
        .take()
        .unwrap()
        .write_all(page.as_bytes())
        .unwrap();
    let out = child.wait_with_output().unwrap();
    let warnings = [out.stdout, out.stderr].concat();
    let warnings = String::from_utf8(warnings).unwrap();
    assert_eq!(out.status.success(), warnings.is_empty(), "{warnings}");

    // Some node_exporter names use camel case. Dashboards depend on them, so ignore that warning.
    let is_node_exporter_warning = |l: &&str| {
        l.starts_with("node_") && l.ends_with("should be written in 'snake_case' not 'camelCase'")
    };
    Some(
        warnings
            .lines()
            .filter(|l| !is_node_exporter_warning(l))
            .map(|l| format!("{l}\n"))
            .collect(),
    )
}

fn scrape_special_characters() -> String {
    let mut odd = node("we\"ird\\\n{}", 'a', State::Alive);
    odd.vitals.insert("one\"two{three}\nfour é".into(), 1.0);
    odd.vitals.insert("peermon.node.up".into(), 9.0);
    odd.id = "short".into();
    let env = setup_with(
        FakeService::with_nodes(vec![odd]),
        None,
        Timeouts::default(),
    );
    scrape(&env, "/metrics/cluster")
}

#[test]
fn special_characters_are_escaped() {
    let body = scrape_special_characters();
    assert_has_lines(
        &body,
        &["peermon_node_up{node=\"we\\\"ird\\\\\\n{}\",id=\"short\"} 1"],
    );
    assert!(
        body.contains("\nexported_peermon_node_up{") && body.contains("\none_two_three__four__{"),
        "{body}"
    );
}

#[test]
#[ignore = "system: needs Prometheus"]
fn promtool_accepts_escaped_characters() {
    if let Some(warnings) = promtool(&scrape_special_characters()) {
        assert_eq!(warnings, "");
    }
}

/// A real Prometheus server negotiates OpenMetrics and scrapes without warnings.
#[test]
#[ignore = "system: needs Prometheus"]
fn prometheus_scrapes_both_endpoints() {
    if require_program("prometheus", "prometheus").is_none() {
        return;
    }
    let env = setup();
    let Endpoint::Tcp(target) = env.tcp else {
        unreachable!("expected a TCP endpoint")
    };

    let dir = &env.dir.0;
    let job = |name: &str, path: &str| {
        format!(
            "- job_name: {name}\n  honor_labels: true\n  metrics_path: {path}\n  static_configs: [{{targets: \
             ['{target}']}}]\n"
        )
    };
    let config = format!(
        "global: {{scrape_interval: 1s, scrape_timeout: 1s}}\nscrape_configs:\n{}{}",
        job("here", "/metrics"),
        job("cluster", "/metrics/cluster")
    );
    let mut server = ReferenceServer::prometheus(Listen::Loopback, dir, &config, &[]).unwrap();

    let endpoint = Endpoint::Tcp(server.address);
    let value = |query: &str| -> Option<String> {
        let query = query
            .replace('{', "%7B")
            .replace('}', "%7D")
            .replace('"', "%22");
        let response = endpoint.get(&format!("/api/v1/query?query={query}"));

        Some(
            response.json()["data"]["result"][0]["value"][1]
                .as_str()?
                .to_string(),
        )
    };
    wait_until("both endpoints are scraped", || {
        // The third is the scraped target's.
        value("count(up==1)").as_deref() == Some("3")
    });
    assert_eq!(
        value("peermon_node_up{node=\"gone\"}").as_deref(),
        Some("0")
    );
    assert_eq!(
        value("node_cpu_seconds_total{mode=\"idle\",cpu=\"0\"}").as_deref(),
        Some("100.5")
    );
    assert_eq!(value("node_cpu_seconds").as_deref(), Some("NaN"));

    server.process.stop();
    let warnings = server.scrape_warnings().unwrap();
    assert!(warnings.is_empty(), "{warnings:#?}");
}

#[test]
fn long_dead_nodes_are_still_exported() {
    let dead = NodeView {
        state_seconds: 3600.0,
        ..node("dead", 'f', State::Down)
    };
    let env = setup_with(
        FakeService::with_nodes(vec![node("alpha", 'a', State::Alive), dead]),
        None,
        Timeouts::default(),
    );
    assert_has_lines(
        &scrape(&env, "/metrics/cluster"),
        &["peermon_node_up{node=\"dead\",id=\"ffffffff\"} 0"],
    );
}
