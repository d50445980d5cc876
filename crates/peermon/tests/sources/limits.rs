//! Misbehaving sources, permissions and credentials.

use super::{PROGRAM, wait_for_source};
use anyhow::{Context, Result, ensure};
use peermon_testbed::{
    LoopbackCluster, Signal, combined_output, contains, eventually, free_address,
};
use std::io::{Read, Write};
use std::net::{TcpListener, UdpSocket};
use std::process::Command;

/// Far less than a million series would take.
const MEMORY_GROWTH_MAX_KIB: u64 = 150 << 10;

fn peak_memory_kib(lab: &LoopbackCluster) -> Result<u64> {
    let pid = lab.daemons[0].pid().context("no daemon")?;
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let mut words = status
        .split_whitespace()
        .skip_while(|word| *word != "VmHWM:");
    Ok(words.nth(1).context("no VmHWM")?.parse()?)
}

/// Waits until none of the processes whose IDs are in a file is running.
fn wait_for_exit(file: &str) -> Result<()> {
    let pids = std::fs::read_to_string(file)?;
    ensure!(!pids.is_empty(), "{file} is empty");
    eventually("the processes to be killed", || {
        for pid in pids.split_whitespace() {
            let command = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            ensure!(command.is_empty(), "{pid} is running");
        }
        Ok(())
    })
}

#[test]
#[ignore = "system: parses megabytes of labels"]
fn rule_about_series_with_many_labels_takes_bounded_memory() -> Result<()> {
    let labels = Vec::from_iter((0..110).map(|index| format!("l{index}=\"v\""))).join(",");
    let lines = (0..7000).map(|index| format!("wide{{a=\"{index}\",{labels}}} 1"));
    let body = Vec::from_iter(lines).join("\n");
    let exporter = TcpListener::bind("127.0.0.1:0")?;
    let address = exporter.local_addr()?;
    std::thread::spawn(move || {
        for mut stream in exporter.incoming().flatten() {
            let head = format!("HTTP/1.0 200 OK\r\nContent-Length: {}\r\n\r\n", body.len());
            let request = stream.read(&mut [0; 4096]);
            request.and_then(|_| write!(stream, "{head}{body}")).ok();
        }
    });

    let mut lab = LoopbackCluster::new(PROGRAM)?;
    lab.start("")?;
    lab.run(0, "alert rule add wide --when wide>0 --for 1h")?;
    let before = peak_memory_kib(&lab)?;
    let options = "--name wide --interval 20s --timeout 20s";
    lab.run(
        0,
        &format!("source add prometheus http://{address}/metrics {options}"),
    )?;
    // The rule evaluates a new target by queries at first, which is when it needs most.
    for polls in 1..=3 {
        let query = format!("query count_over_time(up{{job=\"wide\"}}[10m])>={polls} --json");
        eventually("a poll", || contains(&lab.run(0, &query)?, "instance"))?;
    }
    let growth = peak_memory_kib(&lab)? - before;
    ensure!(growth < MEMORY_GROWTH_MAX_KIB, "{growth} KiB");
    Ok(())
}

#[test]
fn misbehaving_scripts_fail_alone_in_bounded_memory() -> Result<()> {
    let mut lab = LoopbackCluster::new(PROGRAM)?;
    lab.start("")?;
    let before = peak_memory_kib(&lab)?;
    let hung = lab.path("hung");
    let forked = lab.path("forked");
    let last = lab.path("last");
    let hang = format!("echo $$ >>{hung}; exec sleep 600");
    let fork = format!("for i in $(seq 50); do sleep 600 & echo $! >>{forked}; done; wait");
    let labels = "seq -f 'a{i=\"%.0f\"} 1' 1000000";
    let cases = [
        ("hang", &*hang, "2s", "timeout of 2s"),
        ("fork", &*fork, "2s", "timeout of 2s"),
        ("flood", "yes", "50s", "more than 16 MiB"),
        (
            "garbage",
            "echo '<html>'",
            "50s",
            "line 1: expected a metric name",
        ),
        ("labels", labels, "50s", "more than 10000 series, at a"),
    ];

    let mut config = lab.daemons[0].spec().config.clone();
    let mut add = |name: &str, script: &str, interval: &str, timeout: &str| -> Result<()> {
        let path = lab.write(&format!("{name}.sh"), script)?;
        config += &format!(
            "[[source]]\nkind = 'exec'\nname = '{name}'\ntarget = 'sh {path}'\n\
             interval = '{interval}'\ntimeout = '{timeout}'\n"
        );
        Ok(())
    };
    for (name, script, timeout, _) in cases {
        add(name, script, "1h", timeout)?;
    }
    add("good", "echo good.time $(date +%s)", "1s", "50s")?;
    add(
        "slow",
        &format!("echo $$ >{last}; exec sleep 600"),
        "1h",
        "1h",
    )?;
    lab.daemons[0].configure(&config)?;
    lab.daemons[0].signal(Signal::HUP)?;

    for (name, _, _, expected) in cases {
        let error = wait_for_source(&lab, 0, name, "failed")?["error"].to_string();
        ensure!(error.contains(expected), "{name}: {error}");
    }
    assert_eq!(wait_for_source(&lab, 0, "labels", "failed")?["series"], 0);
    wait_for_exit(&hung)?;
    wait_for_exit(&forked)?;
    wait_for_source(&lab, 0, "good", "ok")?;
    let now = peermon_runtime::now().as_seconds();
    lab.run(0, &format!("wait good.time>{now:.0} --timeout 60s"))?;
    let growth = peak_memory_kib(&lab)? - before;
    assert!(growth < MEMORY_GROWTH_MAX_KIB, "{growth} KiB");

    lab.daemons[0].stop()?;
    wait_for_exit(&last)
}

#[test]
fn listeners_apply_their_allow_list_and_limits() -> Result<()> {
    let mut lab = LoopbackCluster::new(PROGRAM)?;
    lab.start("")?;
    let socket = UdpSocket::bind("127.0.0.1:0")?;
    for (name, option, expected) in [
        ("closed", "allow=['10.0.0.0/8']", "not in `allow`"),
        ("slow", "rate_max=1", "above 1 per second"),
        ("small", "series_max=5", "more than 5 series"),
    ] {
        let address = free_address()?;
        lab.run(
            0,
            &format!("source add statsd {address} --name {name} --set {option}"),
        )?;
        wait_for_source(&lab, 0, name, "ok")?;
        for id in 0..50 {
            socket.send_to(format!("{name}:1|c|#id:{id}").as_bytes(), address)?;
        }
        lab.shows(0, "source list", expected)?;
    }
    assert_eq!(wait_for_source(&lab, 0, "closed", "warning")?["series"], 0);
    assert_eq!(wait_for_source(&lab, 0, "small", "warning")?["series"], 5);

    lab.run(0, &format!("source add statsd {}", socket.local_addr()?))?;
    lab.shows(0, "source list", "failed cannot listen on")?;
    drop(socket);
    wait_for_source(&lab, 0, "statsd", "ok").map(drop)
}

#[test]
fn cluster_settings_run_only_allowed_commands_and_hold_no_credentials() -> Result<()> {
    // A server that repeats the request, with its credentials, in an error.
    let server = TcpListener::bind("127.0.0.1:0")?;
    let url = format!("http://{}/", server.local_addr()?);
    std::thread::spawn(move || {
        for mut stream in server.incoming().flatten() {
            let mut request = [0; 1024];
            let length = stream.read(&mut request).unwrap_or_default();
            let reply = [b"HTTP/1.0 403 No\r\n\r\n", &request[..length]].concat();
            stream.write_all(&reply).ok();
        }
    });

    let mut lab = LoopbackCluster::new(PROGRAM)?;
    let secret = lab.write("token", "hunter2\n")?;
    lab.start(&format!(
        "[sources]\ncommands.jobs = ['echo', 'app.jobs 3']\nsecrets.api = '{secret}'\n\
         [[source]]\nkind = 'prometheus'\nname = 'inline'\ntarget = '{url}'\ntoken = 'hunter2'"
    ))?;
    lab.run(0, "source add exec jobs")?;
    lab.shows(0, "metrics --nodes jobs", r#"app.jobs{job="jobs"} 3"#)?;
    lab.run(0, "source add exec id")?;
    lab.shows(0, "source list", "n0 does not allow \"id\"")?;
    lab.run(
        0,
        &format!("source add prometheus {url} --name named --set token=secret:api"),
    )?;
    for name in ["inline", "named"] {
        let error = wait_for_source(&lab, 0, name, "failed")?["error"].to_string();
        assert_eq!(error, "\"the server returned 403 Forbidden\"");
    }

    let mut seen = lab.daemons[0].log();
    for (line, expected) in [
        ("exec /bin/id", "cannot choose a command line"),
        (
            "exec jobs --name far --set ssh=-oProxyCommand",
            "ssh must be HOST",
        ),
        ("http http://a/ --set token=hunter2", "must be secret:NAME"),
        (
            "http http://a/ --set token=file:/etc/shadow",
            "must be secret:NAME",
        ),
        ("http http://u:hunter2@a/", "contains a password"),
        ("http http://a/ --set colour=red", "unknown field `colour`"),
        ("exec jobs", "a source named jobs exists"),
    ] {
        let failed = lab.command(0, &format!("source add {line}")).output()?;
        let error = String::from_utf8(failed.stderr)?;
        ensure!(error.contains(expected), "{line}: {error}");
        seen += &error;
    }
    for line in [
        "source list",
        "source targets",
        "config list --raw",
        "events --audit",
        "status",
        "config",
    ] {
        seen += &lab.run(0, &format!("{line} --json"))?;
    }
    let state = lab.daemons[0].state_dir();
    ensure!(combined_output(Command::new("grep").args(["-r", "hunter2"]).arg(state)).is_err());
    ensure!(!seen.contains("hunter2"), "{seen}");
    Ok(())
}
