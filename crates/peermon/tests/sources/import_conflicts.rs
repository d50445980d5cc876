//! An import loses nothing without being asked to.

use super::{PROGRAM, expect_error};
use anyhow::Result;
use peermon_testbed::{LoopbackCluster, contains, free_address};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};

fn started() -> Result<LoopbackCluster> {
    let mut lab = LoopbackCluster::new(PROGRAM)?;
    lab.start("")?;
    Ok(lab)
}

#[test]
fn other_file_replaces_jobs_only_if_asked() -> Result<()> {
    let lab = started()?;
    let write = |file, job: &str, port: u16| {
        let job =
            format!("{{job_name: {job}, static_configs: [{{targets: ['127.0.0.1:{port}']}}]}}");
        lab.write(file, &format!("scrape_configs: [{job}]"))
    };
    write("first.yml", "web", 1)?;
    lab.shell(0, "import first.yml")?;

    write("second.yml", "db", 1)?;
    expect_error(
        &lab,
        "import second.yml --partial",
        "would remove its scrape job web",
    )?;
    write("second.yml", "web", 2)?;
    expect_error(&lab, "import second.yml", "would change its scrape job web")?;

    // An edit of the same file needs no option, and neither does a move.
    write("first.yml", "mail", 1)?;
    contains(
        &lab.shell(0, "import ./first.yml")?,
        "Removed scrape job web",
    )?;
    write("moved.yml", "mail", 1)?;
    contains(&lab.shell(0, "import moved.yml")?, "0 changes")?;

    contains(
        &lab.shell(0, "import second.yml --replace")?,
        "Removed scrape job mail",
    )
}

/// Writes an `alertmanager.yml` that sends everything to one receiver.
fn write_routes(lab: &LoopbackCluster, file: &str, receiver: &str) -> Result<String> {
    let hook = format!("{{url: 'http://{}/'}}", free_address()?);
    let receivers = format!("[{{name: {receiver}, webhook_configs: [{hook}]}}]");
    lab.write(
        file,
        &format!("route: {{receiver: {receiver}}}\nreceivers: {receivers}"),
    )
}

#[test]
fn other_file_replaces_routes_and_receivers_only_if_asked() -> Result<()> {
    let lab = started()?;
    let first = write_routes(&lab, "first.yml", "ops")?;
    lab.shell(0, "import first.yml")?;

    let text = std::fs::read_to_string(first)?;
    let slower = text.replace("receiver: ops", "receiver: ops, group_wait: 5m");
    lab.write("second.yml", &slower)?;
    expect_error(
        &lab,
        "import second.yml",
        "would change its setting routing",
    )?;
    write_routes(&lab, "second.yml", "ops")?;
    let changed = "would change its receiver ops.webhook";
    expect_error(&lab, "import second.yml --partial", changed)?;
    contains(&lab.shell(0, "import first.yml")?, "0 changes")?;

    // An edit of the same file needs no option, and neither does a move.
    lab.write("first.yml", &slower)?;
    contains(&lab.shell(0, "import ./first.yml")?, "1 change")?;
    lab.write("moved.yml", &slower)?;
    contains(&lab.shell(0, "import moved.yml")?, "0 changes")?;

    write_routes(&lab, "second.yml", "db")?;
    let replaced = lab.shell(0, "import second.yml --replace")?;
    contains(&replaced, "Removed receiver ops.webhook")
}

#[test]
fn silences_that_cannot_be_read_are_left_out_only_if_asked() -> Result<()> {
    let lab = started()?;
    write_routes(&lab, "alertmanager.yml", "ops")?;
    lab.write(
        "rules.yml",
        "groups: [{name: a, rules: [{alert: A, expr: up == 7}]}]",
    )?;
    let write = |discovery: &str| {
        let alerting = format!("alerting: {{alertmanagers: [{{{discovery}}}]}}");
        lab.write(
            "prometheus.yml",
            &format!("rule_files: [rules.yml]\n{alerting}"),
        )
    };
    let import = "import prometheus.yml alertmanager.yml --prometheus-version 3";

    write("file_sd_configs: [{files: [found.json]}]")?;
    expect_error(&lab, import, "silences: only a discovery names")?;
    write(&format!(
        "static_configs: [{{targets: ['{}']}}]",
        free_address()?
    ))?;
    expect_error(&lab, import, "silences: cannot read the Alertmanager")?;
    assert_eq!(lab.shell(0, "alert receiver list --json")?.trim(), "[]");

    lab.shell(0, &format!("{import} --partial --record-only"))?;
    expect_error(&lab, import, "silences: cannot read the Alertmanager")?;
    lab.shell(0, &format!("{import} --partial"))?;
    // After the switch, Alertmanager is gone.
    contains(&lab.shell(0, import)?, "0 changes")
}

/// Imitates a Prometheus whose only series is a native histogram.
fn serve_native_histogram() -> Result<SocketAddr> {
    let field = |tag: u8, bytes: &[u8]| [&[tag << 3 | 2, bytes.len() as u8], bytes].concat();
    let label = [field(1, b"__name__"), field(2, b"latency")].concat();
    // The chunk has only its encoding. The checksum is not verified.
    let message = field(1, &[field(1, &label), field(2, &[3 << 3, 2])].concat());
    let frame = [&[message.len() as u8, 0, 0, 0, 0], &message[..]].concat();

    let now = peermon_runtime::now().as_seconds().floor() - 60.0;
    let time = format!(r#"{{"data": {{"result": [{now}, "1"]}}}}"#);

    let answer = move |mut stream: &TcpStream| -> Result<()> {
        let mut reader = BufReader::new(stream);
        let mut head = String::new();
        while reader.read_line(&mut head)? > "\r\n".len() {}
        let mut lines = head.lines();
        let length = lines.find_map(|line| line.strip_prefix("content-length: "));
        reader.read_exact(&mut vec![0; length.map_or(Ok(0), str::parse)?])?;

        let body: &[u8] = match head.split([' ', '?']).nth(1) {
            Some("/api/v1/status/config") => br#"{"data": {"yaml": "global: {}"}}"#,
            Some("/api/v1/query") => time.as_bytes(),
            Some("/api/v1/labels") => br#"{"data": ["__name__"]}"#,
            _ => &frame,
        };
        let head = "HTTP/1.0 200 OK\r\nContent-Type: application/x-streamed-protobuf\r\n\r\n";
        Ok(stream.write_all(&[head.as_bytes(), body].concat())?)
    };
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            answer(&stream).ok();
        }
    });
    Ok(address)
}

#[test]
fn native_histograms_are_left_out_only_if_asked() -> Result<()> {
    let lab = started()?;
    let server = serve_native_histogram()?;
    let import = format!("import --history {server} --last 10m");
    for options in ["", "--dry-run"] {
        let refusal = "cannot store the native histograms of latency";
        expect_error(&lab, &format!("{import} {options}"), refusal)?;
    }

    let report = lab.json(0, &format!("{import} --skip-native-histograms"))?;
    assert_eq!(report["imported"]["skipped_histograms"][0], "latency");
    assert!(report["missing_seconds"].as_u64() >= Some(600), "{report}");
    Ok(())
}

#[test]
fn query_offset_is_dropped_only_with_partial() -> Result<()> {
    let lab = started()?;
    lab.write(
        "rules.yml",
        "groups: [{name: a, query_offset: 1m, rules: [{alert: A, expr: up == 7}]}]",
    )?;
    expect_error(&lab, "import rules.yml", "lacks `query_offset`")?;
    contains(&lab.shell(0, "import rules.yml --partial")?, "Added rule A")
}

#[test]
fn other_dashboard_with_the_same_name_is_replaced_only_if_asked() -> Result<()> {
    let lab = started()?;
    lab.write("main.json", r#"{"title": "Web", "rows": []}"#)?;
    lab.shell(0, "dashboard import main.json")?;
    contains(&lab.shell(0, "dashboard import main.json")?, "Replaced")?;

    lab.write("main.json", r#"{"title": "Mail", "rows": []}"#)?;
    expect_error(&lab, "dashboard import main.json", "add --replace")?;
    contains(
        &lab.shell(0, "dashboard import main.json --replace")?,
        "Replaced",
    )?;

    for (file, name) in [("сеть 1", "set-1:"), ("сервер 1", "server-1:")] {
        lab.write(&format!("{file}.json"), r#"{"title": "Web", "rows": []}"#)?;
        let saved = lab.shell(0, &format!("dashboard import '{file}.json'"))?;
        contains(&saved, &format!("Saved the dashboard {name}"))?;
    }
    Ok(())
}
