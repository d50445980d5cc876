//! Jobs with many targets, beside Prometheus and its exporters.

use super::{PROGRAM, wait_for_source};
use anyhow::{Context, Result, ensure};
use peermon_testbed::{
    Listen, LoopbackCluster, ReferenceServer, combined_output, contains, eventually, find_program,
    free_address, require_program, squeeze,
};
use serde_json::json;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::sync::mpsc;

/// Serves HTTP until the test ends. `respond` gets each whole request, and returns the body.
pub(super) fn serve(respond: impl Fn(String) -> String + Send + 'static) -> Result<SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    let answer = move |mut stream: std::net::TcpStream| -> Result<()> {
        let mut reader = BufReader::new(&stream);
        let mut request = String::new();
        while reader.read_line(&mut request)? > "\r\n".len() {}
        let length = request
            .lines()
            .find_map(|line| line.strip_prefix("content-length: "));
        let length = length.map_or(Ok(0), str::parse)?;
        reader.take(length).read_to_string(&mut request)?;
        // Prometheus 3 refuses a page of metrics that has no content type.
        Ok(write!(
            stream,
            "HTTP/1.0 200 OK\r\nContent-Type: text/plain\r\n\r\n{}",
            respond(request)
        )?)
    };
    std::thread::spawn(move || {
        listener
            .incoming()
            .flatten()
            .for_each(|stream| drop(answer(stream)));
    });
    Ok(address)
}

fn apply(lab: &LoopbackCluster, mut config: serde_json::Value, options: &str) -> Result<String> {
    config["global"]["scrape_interval"] = "2s".into();
    let path = lab.write("prometheus.yml", &config.to_string())?;
    lab.run(0, format!("import {path} {options}").trim_end())
}

/// Starts Prometheus with `config`, and returns its address.
pub(super) fn start_prometheus(
    lab: &mut LoopbackCluster,
    config: &serde_json::Value,
) -> Result<SocketAddr> {
    let directory = lab.directory().join("prometheus");
    let server = ReferenceServer::prometheus(
        Listen::Loopback,
        &directory,
        &config.to_string(),
        &["--web.enable-remote-write-receiver"],
    )?;
    lab.servers.push(server.process);
    Ok(server.address)
}

fn expect_in_prometheus(address: SocketAddr, query: &str, expected: &str) -> Result<()> {
    eventually(expected, || {
        let url = format!("http://{address}");
        let text = combined_output(
            Command::new(find_program("promtool")?).args(["query", "instant", &url, query]),
        )?;
        ensure!(text.contains(expected), "{text}");
        Ok(())
    })
}

/// Waits until a query without spaces has exactly one result, with this value.
fn expect_value(lab: &LoopbackCluster, daemon: usize, query: &str, expected: &str) -> Result<()> {
    eventually(query, || {
        let answer = lab.run(
            daemon,
            &format!("query 77*((count({query})==1)and(sum({query})=={expected}))"),
        )?;
        ensure!(
            squeeze(&answer).split(' ').any(|word| word == "77"),
            "{answer}"
        );
        Ok(())
    })
}

#[test]
#[ignore = "system: needs Prometheus"]
fn prometheus_federates_from_peermon_and_exchanges_remote_writes() -> Result<()> {
    if require_program("prometheus", "prometheus").is_none() {
        return Ok(());
    }
    let exporter = serve(|_| "jobs{queue=\"a\\\"b\"} 7\nsecret_jobs 1\n".into())?;
    let mut lab = LoopbackCluster::new(PROGRAM)?;
    lab.has_http = true;
    lab.start("remote_write.senders = { lab = 100 }")?;
    let http = lab.daemons[0].spec().http.context("no HTTP address")?;
    let job = |name| json!({"job_name": name, "static_configs": [{"targets": [exporter]}]});
    apply(
        &lab,
        json!({"global": {"external_labels": {"site": "a"}}, "scrape_configs": [job("ours")]}),
        "",
    )?;

    let mut writers = Vec::new();
    for name in ["lab", "guest"] {
        let token = lab.run(0, &format!("access token add {name} --role user"))?;
        writers.push(json!({
            "name": name,
            "url": format!("http://{http}/prometheus/api/v1/write"),
            "authorization": {"credentials": token.lines().next()},
            "queue_config": {"batch_send_deadline": "1s"},
            "write_relabel_configs": [{"source_labels": ["job"], "regex": "theirs", "action": "keep"}],
        }));
    }
    let federate = json!({
        "job_name": "federate",
        "honor_labels": true,
        "metrics_path": "/federate",
        "params": {"match[]": ["{job=\"ours\"}", "node_load1"]},
        "static_configs": [{"targets": [http]}],
    });
    let config = json!({
        "global": {"scrape_interval": "2s"},
        "scrape_configs": [federate, job("theirs")],
        "remote_write": writers,
    });
    let prometheus = start_prometheus(&mut lab, &config)?;
    let series =
        format!(r#"jobs{{instance="{exporter}", job="ours", queue="a\"b", site="a"}} => 7"#);
    expect_in_prometheus(prometheus, "jobs", &series)?;
    expect_in_prometheus(prometheus, "node_load1", r#"instance="n0", job="node""#)?;
    expect_value(
        &lab,
        0,
        &format!("jobs{{job='theirs',instance='{exporter}',pushed_by=''}}"),
        "7",
    )?;
    expect_value(&lab, 0, "jobs{job='theirs',pushed_by='token:guest'}", "7")?;

    // The other directions: peermon federates from Prometheus, and writes to it.
    lab.start(&format!(
        r#"[[export]]
           remote_write = "http://{prometheus}/api/v1/write"
           interval = "1s"
           metrics = ['{{copy="yes"}}']
           write_relabel_configs = [
             {{ source_labels = ["__name__"], regex = "secret_.*", action = "drop" }},
             {{ target_label = "job", replacement = "written" }},
           ]
           [[source]]
           kind = "prometheus"
           target = 'http://{prometheus}/federate?match[]={{job="theirs"}}'
           interval = "2s"
           honor_labels = true
           labels = {{ copy = "yes" }}"#
    ))?;
    expect_value(&lab, 0, "jobs{job='theirs',copy='yes'}", "7")?;
    expect_in_prometheus(prometheus, "jobs{job='written', site='a'}", "=> 7")?;
    expect_in_prometheus(prometheus, "absent(secret_jobs{job='written'})", "=> 1")
}

#[test]
#[ignore = "system: needs Prometheus"]
fn imported_remote_write_sends_what_any_node_has_scraped() -> Result<()> {
    if require_program("prometheus", "prometheus").is_none() {
        return Ok(());
    }
    let mut lab = LoopbackCluster::new(PROGRAM)?;
    let prometheus = start_prometheus(&mut lab, &json!({}))?;
    let exporter = serve(|_| "jobs 7\nsecret 1\n".into())?;
    lab.start("")?;
    lab.start(&format!(
        "[[source]]\nkind = 'prometheus'\ninterval = '1s'\ntarget = 'http://{exporter}/'"
    ))?;
    expect_value(&lab, 0, "jobs", "7")?;

    let rule = json!({"source_labels": ["__name__"], "regex": "secret", "action": "drop"});
    let url = format!("http://{prometheus}/api/v1/write");
    let config = json!({
        "global": {"external_labels": {"site": "a"}},
        "scrape_configs": [{"job_name": "none"}],
        "remote_write": [{"url": url, "write_relabel_configs": [rule]}],
    });
    ensure!(!apply(&lab, config.clone(), "--record-only")?.contains("Added export"));
    contains(&apply(&lab, config.clone(), "")?, "Added export")?;
    ensure!(apply(&lab, config.clone(), "--record-only").is_err());
    contains(&apply(&lab, config, "")?, "0 changes")?;
    expect_in_prometheus(prometheus, "jobs{site='a'}", "=> 7")?;
    expect_in_prometheus(
        prometheus,
        "absent({__name__=~'secret|source.up|(node|peermon)_.*'})",
        "=> 1",
    )
}

#[test]
fn included_jobs_keep_the_version_and_a_group_keeps_its_limit() -> Result<()> {
    let exporter =
        serve(|_| "# TYPE a histogram\na_bucket{le=\"1\"} 1\na_bucket{le=\"2\"} 2\n".into())?;
    let mut lab = LoopbackCluster::new(PROGRAM)?;
    lab.start("")?;
    let job = json!({"job_name": "web", "static_configs": [{"targets": [exporter]}]});
    lab.write("web.jobs", &json!({"scrape_configs": [job]}).to_string())?;
    let rules = "[{alert: Many, expr: a_bucket}, {alert: Few, expr: a_bucket > 1}]";
    lab.write(
        "rules.yml",
        &format!("groups: [{{name: g, interval: 1s, limit: 1, rules: {rules}}}]"),
    )?;
    let config = json!({"scrape_config_files": ["*.jobs"], "rule_files": ["rules.yml"]});

    apply(&lab, config.clone(), "--prometheus-version 2")?;
    contains(&apply(&lab, config, "")?, "0 changes")?;
    expect_value(&lab, 0, "ALERTS{alertname='Few',le='2'}", "1")?;
    lab.shows(
        0,
        "alert rule list --json",
        "2 results exceed the limit of 1",
    )?;
    expect_value(&lab, 0, "absent(ALERTS{alertname='Many'})", "1")
}

#[test]
#[ignore = "system: needs blackbox_exporter"]
fn blackbox_exporter_is_scraped_through_relabelling() -> Result<()> {
    let Some(program) = require_program(
        "prometheus-blackbox-exporter",
        "prometheus-blackbox-exporter",
    ) else {
        return Ok(());
    };
    let mut lab = LoopbackCluster::new(PROGRAM)?;
    let blackbox = free_address()?;
    let modules = lab.write("blackbox.yml", "modules: {web: {prober: http}}")?;
    let mut command = Command::new(program);
    command.args([
        format!("--config.file={modules}"),
        format!("--web.listen-address={blackbox}"),
    ]);
    lab.serve(&mut command, blackbox)?;
    lab.start("")?;

    let working = format!("http://{}/health", serve(|_| "ok".into())?);
    let job = json!({
        "job_name": "probes",
        "metrics_path": "/probe",
        "params": {"module": ["web"]},
        "static_configs": [{"targets": [&working, "http://127.0.0.1:1/", "http://retired/"]}],
        "relabel_configs": [
            {"source_labels": ["__address__"], "regex": ".*retired.*", "action": "drop"},
            {"source_labels": ["__address__"], "target_label": "__param_target"},
            {"source_labels": ["__param_target"], "target_label": "instance"},
            {"target_label": "__address__", "replacement": blackbox},
        ],
    });
    let applied = apply(&lab, json!({"scrape_configs": [job]}), "")?;
    ensure!(applied.starts_with("Added scrape job probes"), "{applied}");
    expect_value(
        &lab,
        0,
        &format!("probe_success{{instance='{working}'}}"),
        "1",
    )?;
    expect_value(
        &lab,
        0,
        "probe_success{instance='http://127.0.0.1:1/'}",
        "0",
    )?;
    lab.shows(
        0,
        "source targets --dropped",
        "http://retired/ dropped probes",
    )?;
    lab.shows(
        0,
        &format!("source targets {working}"),
        "__param_module web",
    )
}

#[test]
fn daemon_takes_the_place_of_node_exporter_without_a_break_or_a_double_count() -> Result<()> {
    let exporter = serve(|_| "node_load1 1\ngo_goroutines 9\n".into())?;
    let mut lab = LoopbackCluster::new(PROGRAM)?;
    lab.start("")?;
    lab.start("")?;
    let group = json!({"targets": [exporter], "labels": {"instance": "gpu01:9100", "rack": "a"}});
    let config = json!({"scrape_configs": [{"job_name": "hosts", "static_configs": [group]}]});
    let copy = "node_load1{job='hosts',instance='gpu01:9100',rack='a'}";
    apply(&lab, config.clone(), "")?;
    expect_value(&lab, 1, copy, "1")?;
    lab.run(0, "alert rule add loaded --when node_load1>=0")?;

    let files = tempfile::tempdir()?;
    std::fs::write(files.path().join("backup.prom"), "backup_ok 1\n")?;
    std::fs::set_permissions(files.path(), PermissionsExt::from_mode(0o755))?;
    let directory = files.path().display();
    let options = format!("--from-members hosts --textfile-directory {directory}");
    apply(&lab, config.clone(), &options)?;
    let forgotten = apply(&lab, config, "")
        .err()
        .context("the option was dropped")?;
    ensure!(
        forgotten.to_string().contains("repeat --from-members"),
        "{forgotten}"
    );
    expect_value(&lab, 1, "count(node_boot_time_seconds{job='hosts'})", "1")?;
    expect_value(&lab, 1, "absent(go_goroutines{job='hosts'})", "1")?;
    for (query, expected) in [
        ("count(node_load1)", "2"),
        ("count(up)", "2"),
        ("backup_ok{job='hosts',instance='gpu01:9100'}", "1"),
        ("node_textfile_scrape_error{job='hosts'}", "0"),
        ("count(node_textfile_mtime_seconds{job='hosts'})", "1"),
        ("count(node_load1{job='node'})", "2"),
    ] {
        expect_value(&lab, 1, query, expected)?;
    }
    lab.shows(1, "query node_load1 --nodes n0", "n0")?;
    let samples = lab.json(1, &format!("query {copy}[5m]"))?.to_string();
    ensure!(!samples.contains("stale"), "{samples}");
    eventually("one alert for each host", || {
        let list = lab.json(1, "alert list")?;
        let alerts = list
            .as_array()
            .or(list["alerts"].as_array())
            .into_iter()
            .flatten();
        let mut nodes = Vec::from_iter(
            alerts
                .filter(|one| one["name"] == "loaded")
                .map(|one| &one["node"]),
        );
        nodes.sort_by_key(|node| node.as_str());
        ensure!(nodes == ["gpu01:9100", "n1"], "{list}");
        Ok(())
    })
}

#[test]
#[ignore = "system: needs BIND"]
fn targets_come_from_a_real_dns_server_and_stay_when_it_fails() -> Result<()> {
    let Some(program) = require_program("named", "bind9") else {
        return Ok(());
    };
    let exporter = serve(|_| "jobs 7\n".into())?;
    let (server, port) = (free_address()?, exporter.port());
    let mut dns = LoopbackCluster::new(PROGRAM)?;
    let zone = format!(
        "$TTL 1\n@ SOA ns root 1 1 1 1 1\n@ NS ns\nns A 127.0.0.1\nmy_web A 127.0.0.1\n_web._tcp SRV 0 0 {port} localhost.\n"
    );
    let config = format!(
        r#"controls {{}};
           options {{ directory "{}"; pid-file none; session-keyfile none; recursion no;
                      dnssec-validation no; listen-on port {} {{ 127.0.0.1; }}; listen-on-v6 {{ none; }}; }};
           zone "example.org" {{ type primary; check-names ignore; file "{}"; }};"#,
        dns.path(""),
        server.port(),
        dns.write("zone", &zone)?,
    );
    let mut command = Command::new(program);
    dns.serve(
        command.args(["-f", "-c", &dns.write("named.conf", &config)?]),
        server,
    )?;

    let mut lab = LoopbackCluster::new(PROGRAM)?;
    lab.start("")?;
    let ask = |names: &[&str], kind| json!({"names": names, "type": kind, "port": port, "nameserver": server, "refresh_interval": "1s"});
    let job = json!({
        "job_name": "web",
        "dns_sd_configs": [ask(&["_web._tcp.example.org"], "SRV"), ask(&["my_web.example.org", "none.example.org"], "A")],
        "relabel_configs": [{"action": "labelmap", "regex": "__meta_dns_(.+)"}],
    });
    apply(&lab, json!({"scrape_configs": [job]}), "")?;
    expect_value(
        &lab,
        0,
        &format!("jobs{{instance='localhost:{port}',srv_record_target='localhost.'}}"),
        "7",
    )?;
    expect_value(
        &lab,
        0,
        &format!("jobs{{instance='{exporter}',name='my_web.example.org'}}"),
        "7",
    )?;
    ensure!(!lab.run(0, "source list")?.contains("discovery"));

    drop(dns);
    lab.shows(0, "status", "cannot update the targets of: web")?;
    expect_value(&lab, 0, "sum(up{job='web'})", "2")
}

#[test]
fn prometheus_api_describes_jobs_and_their_metrics() -> Result<()> {
    let exporter = serve(|_| "# HELP jobs Waiting.\njobs 7\n".into())?;
    let mut lab = LoopbackCluster::new(PROGRAM)?;
    lab.has_http = true;
    lab.start("")?;
    let http = lab.daemons[0].spec().http.context("no HTTP address")?;
    let job = json!({"job_name": "web", "static_configs": [{"targets": [exporter]}]});
    apply(
        &lab,
        json!({"scrape_configs": [job, {"job_name": "empty"}]}),
        "",
    )?;

    for (path, expected) in [
        ("", "ok"),
        ("api/v1/scrape_pools", r#"["empty","web"]"#),
        ("api/v1/status/config", r#"scrape_interval\": \"2s"#),
        ("api/v1/status/flags", "success"),
        (
            "api/v1/targets/metadata",
            r#""web"},"metric":"jobs","type":"gauge","help":"Waiting.","unit":""}]"#,
        ),
        (
            "api/v1/targets/metadata?match_target=%7Bjob=%22a%22%7D",
            r#""data":[]"#,
        ),
    ] {
        eventually(path, || {
            contains(
                &peermon_testbed::http_body(http, &format!("/prometheus/{path}"))?,
                expected,
            )
        })?;
    }
    Ok(())
}

#[test]
fn oauth2_token_is_fetched_and_secrets_stay_hidden() -> Result<()> {
    let server = serve(|request| match request.split(' ').nth(1) {
        // This is `ann:hunter2`.
        Some("/token")
            if request.contains("Basic YW5uOmh1bnRlcjI=") && request.contains("scope=read") =>
        {
            r#"{"access_token": "granted"}"#.into()
        }
        _ if request.contains("Bearer granted") => "jobs 7\n".into(),
        _ => "denied".into(),
    })?;
    let mut lab = LoopbackCluster::new(PROGRAM)?;
    let secret = lab.write("secret", "hunter2\n")?;
    lab.start(&format!("sources.secrets = {{ web = '{secret}' }}"))?;
    let job = |name, file| {
        let url = format!("http://{server}/token");
        let oauth2 = json!({"client_id": "ann", "client_secret_file": file, "scopes": ["read"], "token_url": url});
        json!({"job_name": name, "oauth2": oauth2, "static_configs": [{"targets": [server]}]})
    };
    apply(
        &lab,
        json!({"scrape_configs": [job("web", "secret"), job("thief", "/etc/passwd")]}),
        "--keep-secret-files",
    )?;
    expect_value(&lab, 0, "jobs", "7")?;
    let refusal = wait_for_source(&lab, 0, "thief", "failed")?.to_string();
    ensure!(refusal.contains("does not allow /etc/passwd"), "{refusal}");
    let shown = lab.run(0, "source targets --json")? + &lab.daemons[0].log();
    ensure!(
        !shown.contains("hunter2") && !shown.contains("granted"),
        "{shown}"
    );
    Ok(())
}

#[test]
fn alerts_leave_with_external_labels_and_relabelled() -> Result<()> {
    let exporter = serve(|_| "jobs{queue=\"a\"} 7\njobs{queue=\"test\"} 7\n".into())?;
    let (sender, messages) = mpsc::channel();
    let receiver = serve(move |request| {
        sender
            .send(request)
            .map(|()| "ok")
            .unwrap_or_default()
            .into()
    })?;
    let mut lab = LoopbackCluster::new(PROGRAM)?;
    lab.start("")?;
    let config = json!({
        "global": {"external_labels": {"site": "lab", "queue": "none"}},
        "alerting": {"alert_relabel_configs": [
            {"source_labels": ["queue"], "regex": "test", "action": "drop"},
            {"source_labels": ["site", "queue"], "target_label": "team"},
        ]},
        "scrape_configs": [{"job_name": "web", "static_configs": [{"targets": [exporter]}]}],
    });
    apply(&lab, config, "")?;
    lab.run(0, &format!("alert receiver add pager --webhook http://{receiver}/ --match site=lab --match alertname=busy --group-wait 1s"))?;
    lab.run(0, "alert rule add busy --when jobs>1")?;

    let message = eventually("a message", || Ok(messages.try_recv()?))?;
    ensure!(
        message.contains(r#""team":"lab;a""#) && !message.contains(r#""queue":"test""#),
        "{message}"
    );
    lab.shows(
        0,
        "alert list --json",
        "dropped by rule 1 of alert_relabel_configs",
    )
}

#[test]
fn target_with_the_job_and_name_of_a_member_ends_like_any_other() -> Result<()> {
    let exporter = serve(|_| "jobs 7\n".into())?;
    let mut lab = LoopbackCluster::new(PROGRAM)?;
    lab.start("")?;
    for rack in ["a", "b"] {
        let group = json!({"targets": [exporter], "labels": {"instance": "n0", "rack": rack}});
        apply(
            &lab,
            json!({"scrape_configs": [{"job_name": "node", "static_configs": [group]}]}),
            "",
        )?;
        expect_value(&lab, 0, &format!("up{{rack='{rack}'}}"), "1")?;
    }
    expect_value(&lab, 0, "up{rack=~'.+'}", "1")
}
