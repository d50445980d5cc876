//! `peermon import --verify`, beside Prometheus and Alertmanager, in the order of the recipe.

use super::PROGRAM;
use anyhow::{Result, ensure};
use peermon_testbed::{
    Listen, LoopbackCluster, ReferenceServer, combined_output, contains, eventually, find_program,
    http_body, require_program, squeeze,
};
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

const PROMETHEUS: &str = "
global: {scrape_interval: 1s, evaluation_interval: 1s, external_labels: {site: east}}
rule_files: [rules.yml]
alerting:
  alertmanagers: [{static_configs: [{targets: ['ALERTMANAGER']}]}]
  alert_relabel_configs: [{regex: replica, action: labeldrop}, {target_label: dc, replacement: ''}]
scrape_configs:
- {job_name: web, static_configs: [{targets: ['EXPORTER']}], metric_relabel_configs: []}
- {job_name: node, static_configs: [{targets: ['EXPORTER']}], params: {module: [a], key: [k]}}
- {job_name: db, static_configs: [{targets: ['EXPORTER']}]}
- {job_name: gone, static_configs: [{targets: ['127.0.0.1:1']}]}
";

const RULES: &str = r#"
groups:
- name: site
  rules:
  - {record: 'job:requests:rate', expr: 'sum by (job) (rate(requests_total[6s]))'}
  - {record: 'job:queue:samples', expr: 'sum by (job) (count_over_time(queue[1h]) > bool 0)'}
  - {record: 'targets:up', expr: 'count(up)'}
  - {alert: Queue, expr: 'queue{name="a", job="web"} > 5', labels: {severity: page}}
  - {alert: Queue, expr: 'queue > 100', for: 1h}
  - {alert: Down, expr: 'up == 0'}
"#;

const ALERTMANAGER: &str = r#"
route:
  receiver: ops
  routes:
  - {matchers: [severity=page, 'name=~"a|b"'], match_re: {job: w.*}, receiver: pager, group_by: []}
  - {match: {team: db}, repeat_interval: 24h, mute_time_intervals: [weekend]}
inhibit_rules: [{source_matchers: [alertname=Down], target_matchers: [z=1, a=2], equal: [job]}]
time_intervals: [{name: weekend, time_intervals: [{weekdays: [saturday], months: [may]}]}]
receivers:
- {name: ops, slack_configs: [{api_url: 'http://RECEIVER/chat', channel: '#ops'}]}
- {name: pager, webhook_configs: [{url: 'http://RECEIVER/page'}]}
- {name: nobody}
"#;

const SERIES: &str = r#"queue{name="a",node="x"} 7
process_open_fds 9
other 1
# TYPE wait histogram
wait_bucket{le="1"} 1
wait_bucket{le="+Inf"} 1
wait_sum 1
wait_count 1
"#;

enum Break {
    /// Replaces a text in the files that are imported.
    Edit(&'static str, &'static str),
    /// Imports them for the other major version of Prometheus.
    OtherVersion,
    /// Adds a silence to Alertmanager after the import.
    LateSilence,
    /// Ends one there after the import.
    EndedSilence,
    /// The receivers stop answering.
    DeadReceiver,
}

/// Each break, with a part of the difference that must name it.
const BREAKS: [(Break, &str); 16] = [
    (
        Break::Edit("- {job_name: db", "#"),
        "job db: targets are missing in peermon",
    ),
    (
        Break::Edit("module: [a]", "module: [b]"),
        "job node: targets have another address",
    ),
    (
        Break::Edit(
            "configs: []",
            "configs: [{source_labels: [__name__], regex: queue, action: drop}]",
        ),
        "job web, metric queue: series are missing in peermon",
    ),
    (
        Break::OtherVersion,
        "job web, metric wait_bucket: series are missing in peermon",
    ),
    (
        Break::Edit("> 100", "> 1000"),
        "expr is `queue > 100` in Prometheus, and `queue > 1000` in peermon",
    ),
    (
        Break::Edit("- {alert: Down", "#"),
        "rule Down in group site: it is missing in peermon",
    ),
    (
        Break::Edit("site: east", "site: west"),
        "external_labels: they are",
    ),
    (
        Break::Edit("regex: replica", "regex: severity"),
        "alert_relabel_configs: they differ",
    ),
    (
        Break::Edit("receiver: pager", "receiver: nobody"),
        r#"receiver is "pager" in Alertmanager, and "nobody" in peermon"#,
    ),
    (
        Break::Edit("inhibit_rules", "#"),
        r#"with equal ["job"]: it is missing in peermon"#,
    ),
    (Break::Edit("saturday", "monday"), "time interval weekend"),
    (
        Break::Edit("pager, webhook_configs", "pager} #"),
        "receiver pager: webhook_configs[0] is missing in peermon",
    ),
    (
        Break::Edit("/chat", "/other"),
        "not from the file that it has loaded: ops.slack",
    ),
    (
        Break::LateSilence,
        r#"silence {team="late"}: it is missing in peermon"#,
    ),
    (
        Break::EndedSilence,
        r#"silence {job=~"a|b",team!="db"}: it is only in peermon"#,
    ),
    (Break::DeadReceiver, "cannot reach the receiver ops.slack"),
];

#[test]
#[ignore = "system: needs Prometheus and Alertmanager"]
fn verify_accepts_a_copy_and_names_all_that_is_broken() -> Result<()> {
    let Some(site) = Site::start(RULES, ALERTMANAGER)? else {
        return Ok(());
    };
    site.check_unbroken()?;
    let differences = site.check(&BREAKS)?;
    contains(
        &differences,
        "rule Queue in group site: results are missing in peermon",
    )?;
    ensure!(!differences.contains("metric other"), "{differences}");

    let copy = format!("import --silences {}", site.alertmanager.address);
    let changes = site.lab.run(0, &copy)?;
    contains(&changes, r#"Added silence {team="late"}"#)?;
    contains(&changes, "Removed silence {job")?;
    contains(&site.lab.run(0, &copy)?, "0 changes")
}

#[test]
#[ignore = "release/reference: migrates another site"]
fn verify_names_what_equal_files_do_not_keep() -> Result<()> {
    let rules = RULES.replace("queue > 100", r#"absent(up{job="node"})"#);
    let routes = ALERTMANAGER.replace("match: {team: db}", "match_re: {node: .+}");
    let Some(site) = Site::start(&rules, &routes)? else {
        return Ok(());
    };
    let url = format!("--alertmanager.url=http://{}", site.alertmanager.address);
    combined_output(Command::new(find_program("amtool")?).args([&url, "alert", "add", "Cron"]))?;

    let differences = site.check(&[])?;
    ensure!(!differences.contains("rule Queue"), "{differences}");
    contains(&differences, "alert Cron: another client")
}

#[test]
#[ignore = "release/reference: migrates a site for each break"]
fn verify_names_each_break_by_itself() -> Result<()> {
    for one in BREAKS.chunks(1) {
        let Some(site) = Site::start(RULES, ALERTMANAGER)? else {
            return Ok(());
        };
        site.check(one)?;
    }
    Site::start(RULES, ALERTMANAGER)?.map_or(Ok(()), |site| site.check_unbroken())
}

struct Site {
    prometheus: ReferenceServer,
    alertmanager: ReferenceServer,
    lab: LoopbackCluster,
    files: [(&'static str, String); 3],
    is_version_2: bool,
    is_receiver_dead: Arc<AtomicBool>,
    silence_id: String,
}

impl Site {
    fn start(rules: &str, routes: &str) -> Result<Option<Site>> {
        let programs = ["prometheus", "prometheus-alertmanager"];
        if programs
            .iter()
            .any(|name| require_program(name, name).is_none())
        {
            return Ok(None);
        }
        let start = Instant::now();
        let exporter = serve(move || {
            Some(format!(
                "requests_total {}\n{SERIES}",
                start.elapsed().as_millis()
            ))
        })?;
        let is_receiver_dead = Arc::new(AtomicBool::new(false));
        let is_dead = Arc::clone(&is_receiver_dead);
        let receiver = serve(move || (!is_dead.load(Ordering::SeqCst)).then(String::new))?;

        let mut lab = LoopbackCluster::new(PROGRAM)?;
        let old = lab.directory().join("old");
        let routes = routes.replace("RECEIVER", &receiver.to_string());
        let alertmanager = ReferenceServer::alertmanager(Listen::Loopback, &old, &routes)?;
        let jobs = PROMETHEUS
            .replace("EXPORTER", &exporter.to_string())
            .replace("ALERTMANAGER", &alertmanager.address.to_string());
        lab.write("old/rules.yml", rules)?;
        let prometheus = ReferenceServer::prometheus(Listen::Loopback, &old, &jobs, &[])?;
        lab.start("")?;

        let silence_id = silence(&alertmanager, "add -a ada -c move team!=db job=~a|b")?;
        silence(
            &alertmanager,
            "add -a ada -c later --start 2090-01-01T00:00:00Z --end 2290-01-01T00:00:00Z team=web",
        )?;
        let get = |path| http_body(prometheus.address, path);
        eventually("Prometheus's alerts", || {
            ensure!(get("/api/v1/alerts")?.matches("firing").count() == 2);
            Ok(())
        })?;
        Ok(Some(Site {
            is_version_2: get("/api/v1/status/buildinfo")?.contains(r#""version":"2."#),
            files: [
                ("prometheus.yml", jobs),
                ("rules.yml", rules.into()),
                ("alertmanager.yml", routes),
            ],
            prometheus,
            alertmanager,
            lab,
            is_receiver_dead,
            silence_id,
        }))
    }

    fn check_unbroken(&self) -> Result<()> {
        self.migrate(&[])?;
        let report = self
            .lab
            .json(0, &format!("import --verify {}", self.prometheus.address))?;
        for (part, count) in [
            ("targets", 4),
            ("rules", 6),
            ("alerts", 2),
            ("receivers", 2),
            ("senders", 2),
            ("silences", 2),
        ] {
            ensure!(report["compared"][part] == count, "{part}: {report}");
        }
        ensure!(
            report["safe"] == true && !report.to_string().contains("only in peermon"),
            "{report}"
        );
        contains(
            &report["not_checked"].to_string(),
            "targets are down on both sides",
        )
    }

    /// Checks that verification fails and names each break. Returns the differences.
    fn check(&self, breaks: &[(Break, &str)]) -> Result<String> {
        self.migrate(breaks)?;
        let verify = format!("import --verify {}", self.prometheus.address);
        let result = self.lab.command(0, &verify).output()?;
        let text = squeeze(&String::from_utf8(result.stdout)?);
        ensure!(
            !result.status.success() && !text.contains("is safe"),
            "{text}"
        );
        let differences = text.split("Differences:").nth(1).unwrap_or_default();
        for (_, expected) in breaks {
            ensure!(differences.contains(expected), "{expected}: {text}");
        }
        Ok(differences.into())
    }

    /// Imports the configuration, and then the history.
    fn migrate(&self, breaks: &[(Break, &str)]) -> Result<()> {
        for (name, text) in &self.files {
            let edited = breaks
                .iter()
                .fold(text.clone(), |text, (one, _)| match one {
                    Break::Edit(from, to) => text.replace(from, to),
                    _ => text,
                });
            self.lab.write(name, &edited)?;
        }
        let is_wrong = breaks
            .iter()
            .any(|(one, _)| matches!(one, Break::OtherVersion));
        let version = if self.is_version_2 == is_wrong { 3 } else { 2 };
        self.lab.shell(0, &format!("import prometheus.yml alertmanager.yml --record-only --prometheus-version {version}"))?;
        self.lab
            .run(0, &format!("import --history {}", self.prometheus.address))?;

        for (one, _) in breaks {
            match one {
                Break::LateSilence => {
                    drop(silence(&self.alertmanager, "add -a ada -c late team=late")?);
                }
                Break::EndedSilence => drop(silence(
                    &self.alertmanager,
                    &format!("expire {}", self.silence_id),
                )?),
                Break::DeadReceiver => self.is_receiver_dead.store(true, Ordering::SeqCst),
                Break::Edit(..) | Break::OtherVersion => {}
            }
        }
        Ok(())
    }
}

/// Answers each request with a text. Once there is none, it closes its port.
fn serve(text: impl Fn() -> Option<String> + Send + 'static) -> Result<SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            BufReader::new(&stream)
                .lines()
                .map_while(Result::ok)
                .find(String::is_empty);
            let Some(text) = text() else { break };
            write!(
                stream,
                "HTTP/1.0 200 OK\r\nContent-Type: text/plain\r\n\r\n{text}"
            )
            .ok();
        }
    });
    Ok(address)
}

/// Runs `amtool silence`, and returns the first line that it prints.
fn silence(alertmanager: &ReferenceServer, args: &str) -> Result<String> {
    let mut command = Command::new(find_program("amtool")?);
    command.arg(format!(
        "--alertmanager.url=http://{}",
        alertmanager.address
    ));
    let text = combined_output(command.arg("silence").args(args.split(' ')))?;
    Ok(text.lines().next().unwrap_or_default().into())
}
