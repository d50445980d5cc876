//! Each kind against its counterpart.

use super::{PROGRAM, wait_for_source};
use anyhow::{Context, Result, ensure};
use peermon_testbed::{
    LoopbackCluster, combined_output, eventually, free_address, python_environment,
    require_program, skip, squeeze,
};
use std::io::Write;
use std::net::{SocketAddr, UdpSocket};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

const GUIDE: &str = include_str!("../../../../docs/guides/sources.md");
const PLUGINS: &str = "/usr/lib/nagios/plugins";
const NOBODY: u32 = 65_534;

/// Runs `peermon source test`, and checks that its output or error has each expected part.
fn check(arguments: &[&str], expected: &[&str]) -> Result<()> {
    let command = Command::new(PROGRAM)
        .args(["source", "test"])
        .args(arguments)
        .output()?;
    let text = String::from_utf8([command.stdout, command.stderr].concat())?;
    for part in expected {
        ensure!(
            squeeze(&text).contains(part),
            "{arguments:?}: no {part:?} in {text}"
        );
    }
    Ok(())
}

/// Returns the configuration in the guide that polls `origin`, changed to poll `address`.
fn recipe(origin: &str, address: SocketAddr) -> Result<String> {
    let mut blocks = GUIDE
        .split("```")
        .filter_map(|block| block.strip_prefix("toml"));
    let block = blocks.find(|block| block.contains(origin));
    Ok(block
        .context("no recipe")?
        .replace(origin, &format!("http://{address}")))
}

#[test]
#[ignore = "system: needs root, OpenSSH and Nagios plugins"]
fn plugins_and_scripts_run_locally_and_over_ssh() -> Result<()> {
    let Some(sshd) = require_program("sshd", "openssh-server") else {
        return Ok(());
    };
    if !Path::new(PLUGINS).join("check_disk").exists() {
        skip("no plugins: apt-get install monitoring-plugins-basic");
        return Ok(());
    }
    let disk = format!("{PLUGINS}/check_disk -w 0% -c 0% -p /");
    check(
        &["nagios", &disk],
        &[
            r#"nagios.bytes{check="check_disk",item="/",job="check_disk"}"#,
            "DISK OK",
        ],
    )?;
    let dummy = format!("{PLUGINS}/check_dummy 2 'it broke'");
    check(
        &["nagios", &dummy],
        &[
            r#"{check="check_dummy",job="check_dummy"} 2"#,
            "CRITICAL: it broke",
        ],
    )?;
    check(
        &["exec", "echo app.jobs 3"],
        &[r#"localhost app.jobs{job="echo"} 3 gauge"#],
    )?;
    check(
        &["exec", "ls /absent"],
        &["the command failed (exit status: 2)"],
    )?;

    if !rustix::process::getuid().is_root() {
        skip("sshd needs root");
        return Ok(());
    }
    let mut lab = LoopbackCluster::new(PROGRAM)?;
    let address = free_address()?;
    let key = lab.path("key");
    combined_output(Command::new("ssh-keygen").args(["-t", "ed25519", "-N", "", "-f", &key]))?;
    // With SHLVL set, Bash skips root's ~/.bashrc, which can be slow.
    let config = format!(
        "ListenAddress {address}\nHostKey {key}\nAuthorizedKeysFile {key}.pub\nStrictModes no\n\
         PidFile none\nUsePAM yes\nSetEnv SHLVL=1\n"
    );
    std::fs::create_dir_all("/run/sshd")?;
    let config = lab.write("sshd_config", &config)?;
    lab.serve(Command::new(sshd).args(["-D", "-f", &config]), address)?;

    let options = |port: u16| {
        format!(
            "--set=ssh_options=['-p{port}', '-i{key}', '-oStrictHostKeyChecking=no', \
             '-oUserKnownHostsFile=/dev/null']"
        )
    };
    let ssh = "--set=ssh=root@127.0.0.1";
    let instance = "--set=instance=far";
    let open = options(address.port());
    let script = r#"sh -c "echo remote ${#SSH_CONNECTION}; echo 'quoted  1'""#;
    check(
        &["exec", script, ssh, instance, &open],
        &[r#"far quoted{job="sh"} 1"#, r#"far remote{job="sh"} 3"#],
    )?;
    let load = format!("{PLUGINS}/check_load -w 900 -c 999");
    check(
        &["nagios", &load, ssh, instance, &open],
        &[r#"far nagios.value{check="check_load",item="load1",job="check_load"}"#],
    )?;
    check(
        &["exec", "true", ssh, &options(1)],
        &["ssh to root@127.0.0.1 failed"],
    )
}

#[test]
#[ignore = "system: needs node_exporter"]
fn every_series_of_node_exporter_is_scraped() -> Result<()> {
    let Some(exporter) = require_program("prometheus-node-exporter", "prometheus-node-exporter")
    else {
        return Ok(());
    };
    let mut lab = LoopbackCluster::new(PROGRAM)?;
    let address = free_address()?;
    let listen = format!("--web.listen-address={address}");
    lab.serve(
        Command::new(exporter).args([&listen, "--log.level=error"]),
        address,
    )?;
    lab.start("")?;
    lab.run(
        0,
        &format!("source add prometheus http://{address}/metrics --set instance=box:9100"),
    )?;

    let series = wait_for_source(&lab, 0, "prometheus", "ok")?["series"].as_u64();
    assert!(series > Some(200), "{series:?}");
    // The target becomes known when the node's record is next published.
    lab.shows(
        0,
        "metrics node_cpu_seconds_total --nodes box:9100 --json",
        "idle",
    )?;
    let list = lab.json(
        0,
        "metrics node_cpu_seconds_total{cpu=0,mode=idle} --nodes box:9100",
    )?;
    assert_eq!(
        (&list[0]["kind"], &list[0]["unit"]),
        (&"counter".into(), &"seconds".into())
    );

    let url = format!("http://{address}/metrics");
    let filter = "--set=keep=['node_load1']";
    check(
        &["prometheus", &url, filter],
        &["KIND localhost node_load1{"],
    )?;
    check(
        &["prometheus", &format!("http://{address}/")],
        &["not in the Prometheus text format"],
    )?;

    lab.run(0, "source remove prometheus")?;
    lab.shows(0, "source list", "No sources")?;
    lab.shows(0, "metrics *{job=prometheus}", "No metrics match")
}

#[test]
#[ignore = "system: needs nginx"]
fn nginx_is_checked_over_http_and_tls() -> Result<()> {
    let Some(nginx) = require_program("nginx", "nginx-light") else {
        return Ok(());
    };
    let mut lab = LoopbackCluster::new(PROGRAM)?;
    let plain = free_address()?;
    let tls = free_address()?;
    let root = lab.path("");
    let key = lab.path("key");
    let certificate = lab.path("certificate");
    let request = "req -x509 -newkey ed25519 -nodes -days 30 -subj /CN=test \
                   -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE";
    let files = ["-keyout", &key, "-out", &certificate];
    combined_output(Command::new("openssl").args(request.split(' ')).args(files))?;
    let users = lab.write("users", "ann:{PLAIN}hunter2")?;
    let result = lab.write(
        "rtt.json",
        r#"{"result": {"succeeded": true, "loss": 0.25, "mean": "PT0.0125S"}}"#,
    )?;
    let archive = lab.write(
        "archive.json",
        r#"[{"ts": 1, "val": 1e9}, {"ts": 2, "val": 9.4e9}]"#,
    )?;
    let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
    let temporary = temporary
        .map(|name| format!("{name}_temp_path {root};"))
        .concat();
    let config = format!(
        "daemon off; master_process off; pid {root}pid; events {{}}
         http {{ access_log off; {temporary} server {{
           listen {plain}; listen {tls} ssl; ssl_protocols TLSv1.3;
           ssl_certificate {certificate}; ssl_certificate_key {key};
           location = / {{ return 200 Welcome; }}
           location /pscheduler {{ root /; try_files {result} =404; }}
           location /esmond {{ root /; try_files {archive} =404; }}
           location /private {{ auth_basic on; auth_basic_user_file {users}; alias {result}; }}
           location / {{ return 503; }}
         }} }}"
    );
    let config = lab.write("nginx.conf", &config)?;
    lab.serve(
        Command::new(nginx).args(["-e", "/dev/null", "-c", &config]),
        tls,
    )?;

    let url = format!("https://{tls}/");
    let trust = format!("--set=ca_file={certificate}");
    let remaining = r#"check.certificate.remaining{job="http"}"#;
    check(
        &["http", &url, &trust, "--set=contains=Welcome"],
        &[remaining, "} 200 gauge"],
    )?;
    check(
        &["http", &url, &trust, "--set=contains=Bye"],
        &["does not contain \"Bye\""],
    )?;
    check(&["http", &url], &["invalid peer certificate"])?;
    check(
        &["http", &format!("http://{plain}/down")],
        &["returned 503"],
    )?;
    let private = format!("http://ann@{plain}/private");
    check(
        &["http", &private, "--set=password=hunter2"],
        &["} 200 gauge"],
    )?;
    check(
        &["http", &private, "--set=password=other"],
        &["returned 401"],
    )?;

    let plain_text = plain.to_string();
    let send = r#"--set=send="GET / HTTP/1.0\r\n\r\n""#;
    check(
        &["tcp", &plain_text, send, "--set=contains=Welcome"],
        &["check.duration"],
    )?;
    check(
        &["tcp", &plain_text, send, "--set=contains=Bye"],
        &["does not contain"],
    )?;
    check(&["tcp", "127.0.0.1:1"], &["port 1: Connection refused"])?;

    lab.start(&recipe("https://ps1.example.org", plain)?)?;
    lab.shows(0, "metrics perfsonar.rtt --json", "0.0125")?;
    lab.shows(0, "metrics perfsonar.throughput", "9.4Gbit/s")?;
    lab.shows(0, "metrics perfsonar.loss", "25")?;
    lab.run(
        0,
        &format!("source add tcp {tls} --name site --set=tls=true {trust}"),
    )?;
    wait_for_source(&lab, 0, "site", "ok")?;
    lab.shows(0, "metrics remaining --nodes site", "certificate.remaining")?;
    let seconds = lab.json(0, "metrics remaining --nodes site")?[0]["value"].as_f64();
    assert_eq!(
        seconds.map(|seconds| (seconds / 86_400.0).round()),
        Some(30.0)
    );
    Ok(())
}

#[test]
#[ignore = "system: needs Icecast"]
fn recipe_reads_the_listeners_of_icecast() -> Result<()> {
    let Some(icecast) = require_program("icecast2", "icecast2") else {
        return Ok(());
    };
    let mut lab = LoopbackCluster::new(PROGRAM)?;
    let address = free_address()?;
    let config = format!(
        "<icecast><authentication><source-password>pw</source-password></authentication>
         <listen-socket><port>{}</port><bind-address>127.0.0.1</bind-address></listen-socket>
         <paths><webroot>/usr/share/icecast2/web</webroot></paths>
         <logging><accesslog>-</accesslog><errorlog>-</errorlog><loglevel>1</loglevel></logging>
         <limits><source-timeout>600</source-timeout></limits></icecast>",
        address.port()
    );
    // The test's directory is private, and Icecast refuses to run as root.
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, config)?;
    let mut command = Command::new(icecast);
    if rustix::process::getuid().is_root() {
        std::os::unix::fs::chown(&file, Some(NOBODY), None)?;
        command.uid(NOBODY);
    }
    lab.serve(command.arg("-c").arg(file.path()), address)?;
    lab.start(&recipe("http://radio.example.org:8000", address)?.replace("1m", "1s"))?;

    // Icecast lists one stream as an object, and several as an array.
    let mut streams = Vec::new();
    for name in ["talk", "music"] {
        let mut stream = std::net::TcpStream::connect(address)?;
        write!(
            stream,
            "PUT /{name} HTTP/1.1\r\nAuthorization: Basic c291cmNlOnB3\r\n\
             Content-Type: audio/mpeg\r\nIce-Name: {name}\r\n\r\n"
        )?;
        streams.push(stream);
        let expected = format!("icecast.listeners{{job=\"radio\",stream=\"{name}\"}} 0");
        lab.shows(0, "metrics icecast", &expected)?;
    }
    Ok(())
}

#[test]
#[ignore = "system: needs packages from PyPI"]
fn applications_push_with_statsd_opentelemetry_and_apmon() -> Result<()> {
    let packages = [
        "statsd",
        "opentelemetry-sdk",
        "opentelemetry-exporter-otlp-proto-http",
    ];
    let Some(bin) = python_environment(&packages) else {
        return Ok(());
    };
    let mut lab = LoopbackCluster::new(PROGRAM)?;
    lab.start("")?;
    let [statsd, otlp, apmon] = [free_address()?, free_address()?, free_address()?];
    for (kind, address) in [("statsd", statsd), ("otlp", otlp), ("apmon", apmon)] {
        lab.run(
            0,
            &format!("source add {kind} {} --interval 1s", address.port()),
        )?;
        assert_eq!(
            wait_for_source(&lab, 0, kind, "ok")?["target"],
            address.to_string()
        );
    }

    let script = format!(
        "import statsd
from opentelemetry.exporter.otlp.proto.http import Compression
from opentelemetry.exporter.otlp.proto.http.metric_exporter import OTLPMetricExporter
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import PeriodicExportingMetricReader
from opentelemetry.sdk.resources import Resource

client = statsd.StatsClient('127.0.0.1', {}, prefix='shop')
client.incr('orders', 2); client.incr('orders'); client.gauge('stock', -4)
client.timing('checkout', 2500)

for service, compression in ('plain', Compression.NoCompression), ('gzip', Compression.Gzip):
    exporter = OTLPMetricExporter('http://{otlp}/v1/metrics', compression=compression)
    reader = PeriodicExportingMetricReader(exporter)
    provider = MeterProvider([reader], Resource({{'service.name': service}}))
    meter = provider.get_meter('test')
    meter.create_counter('jobs').add(3, {{'job.queue': 'gpu'}})
    meter.create_gauge('depth', 'By').set(2048.0)
    meter.create_histogram('wait', 'ms').record(1500, {{'ok': True}})
    provider.shutdown()",
        statsd.port()
    );
    combined_output(Command::new(bin.join("python")).args(["-c", &script]))?;
    let datagram = include_bytes!("../../../../testdata/sources/apmon.bin");
    UdpSocket::bind("127.0.0.1:0")?.send_to(datagram, apmon)?;

    for expected in [
        r#"shop.orders{job="statsd"} 3 none counter"#,
        r#"shop.stock{job="statsd"} -4"#,
        r#"shop.checkout.p95{job="statsd"} 2.5s"#,
        r#"jobs{job="gzip",job.queue="gpu",otel_scope_name="test"} 3 none counter"#,
        r#"depth{job="plain",otel_scope_name="test"} 2"#,
        r#"wait_sum{job="plain",ok="true",otel_scope_name="test"} 1500"#,
        r#"wait_bucket{job="plain",le="1000",ok="true",otel_scope_name="test"} 0"#,
        r#"wait_bucket{job="plain",le="2500",ok="true",otel_scope_name="test"} 1"#,
        r#"n1 apmon.load{cluster="farm",job="apmon"} 1.5"#,
    ] {
        lab.shows(0, "metrics --pushed", expected)?;
    }
    lab.shows(0, "source targets n1", "state: ok")?;

    let url = format!("http://{otlp}/v1/metrics");
    let post = [
        "-s",
        "-H",
        "content-type: application/x-protobuf",
        "-d",
        "garbage",
        &url,
    ];
    Command::new("curl").args(post).output()?;
    eventually("the warning", || {
        let error = wait_for_source(&lab, 0, "otlp", "warning")?["error"].to_string();
        ensure!(error.contains("invalid OTLP"), "{error}");
        Ok(())
    })
}
