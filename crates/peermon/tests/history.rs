//! History on real daemons: crashes, failing disks, dead nodes and the commands.

use anyhow::{Context, Result, ensure};
use peermon_api::query::{ChartValues, Evaluate};
use peermon_api::{ConnectionExt, GetNode, GetStatus, State};
use peermon_model::{Kind, Point, Series, SeriesId, SeriesKey, Timestamp, Unit};
use peermon_runtime::now;
use peermon_storage::{Limits, Store};
use peermon_testbed::{
    Daemon, DaemonSpec, SmallDisk, TestDir, combined_output, eventually, report, skip,
};
use serde_json::Value;
use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

const PROGRAM: &str = env!("CARGO_BIN_EXE_peermon");

/// Starts a daemon whose store is the directory `NAME-store`.
fn start(directory: &TestDir, name: &str, seed: Option<&Daemon>) -> Result<Daemon> {
    let store = directory.path().join(format!("{name}-store"));
    let spec = DaemonSpec::loopback(name)?
        .joining(seed)
        .without_probes()
        .with_config(&format!("history.directory = {store:?}\n"));
    Daemon::start(Path::new(PROGRAM), None, directory, spec)
}

fn command(daemon: &Daemon, line: &str) -> Command {
    let mut command = daemon.command("");
    match line.strip_prefix("sql ") {
        Some(statement) => command.args(["sql", "--csv", statement]),
        None => command.args(line.split(' ')),
    };
    command
}

/// Returns the standard output of a command, followed by its standard error.
fn run(daemon: &Daemon, line: &str) -> Result<String> {
    combined_output(&mut command(daemon, line))
}

fn json(daemon: &Daemon, line: &str) -> Result<Value> {
    let text = run(daemon, &format!("{line} --json"))?;
    Ok(serde_json::Deserializer::from_str(&text)
        .into_iter()
        .next()
        .context("no output")??)
}

fn wait_for_output(daemon: &Daemon, line: &str, expected: &str) -> Result<()> {
    eventually(expected, || {
        let text = run(daemon, line)?;
        ensure!(text.contains(expected), "{text}");
        Ok(())
    })
}

/// Waits until the daemon has a sample from `seconds` after now, and returns all its samples.
fn record(daemon: &Daemon, seconds: f64) -> Result<Vec<(Timestamp, f64)>> {
    let until = now() + Duration::from_secs_f64(seconds);
    let nodes = Some(daemon.name().into());
    let query = Evaluate {
        query: "mem.available".into(),
        nodes,
        chart: Some(ChartValues::Raw),
        ..Evaluate::default()
    };
    eventually("new samples", || {
        let mut response = daemon.client().call(&query)?;
        ensure!(response.unanswered.is_empty(), "{:?}", response.unanswered);
        let points = response.series.pop().context("no series")?.points;
        ensure!(
            points.last().is_some_and(|point| point.0 >= until),
            "no new sample"
        );
        Ok(points)
    })
}

/// Kills a daemon after each of `lifetimes`, in seconds, and finally stops it cleanly.
fn check_crashes(lifetimes: impl IntoIterator<Item = f64>) -> Result<()> {
    let directory = TestDir::new()?;
    let mut daemon = start(&directory, "n1", None)?;
    let mut worst = Duration::ZERO;
    for lifetime in lifetimes {
        let before = record(&daemon, lifetime)?;
        let killed = now();
        daemon.kill()?;
        // The fifth death in a row would start safe mode, which has no history.
        fs::remove_file(daemon.state_dir().join("running"))?;
        daemon.restart()?;

        let after = record(&daemon, 0.0)?;
        let lost = before.iter().find(|sample| !after.contains(sample));
        worst = worst.max(lost.map_or(Duration::ZERO, |sample| killed.since(sample.0)));
        ensure!(worst <= Duration::from_secs(15), "lost {worst:?}");
        ensure!(!daemon.log().contains("corrupt"), "{}", daemon.log());
    }
    report(&format!("a crash lost at most {worst:.1?}"));

    let before = record(&daemon, 0.0)?;
    daemon.stop()?;
    daemon.restart()?;
    ensure!(
        record(&daemon, 0.0)?.starts_with(&before),
        "a clean stop lost samples"
    );
    Ok(())
}

#[test]
fn crash_loses_at_most_15_seconds_and_a_clean_stop_nothing() -> Result<()> {
    check_crashes([17.0])
}

#[test]
#[ignore = "release/daemons: slow"]
fn store_survives_20_crashes() -> Result<()> {
    check_crashes((0..20).map(f64::from))
}

#[test]
#[ignore = "system: needs root to mount a file system"]
fn full_disk_is_reported_and_loses_nothing() -> Result<()> {
    let directory = TestDir::new()?;
    // Mounts under /dev are not monitored, so the daemons of other tests stay healthy.
    let mount_point = tempfile::tempdir_in("/dev/shm")?;
    std::os::unix::fs::symlink(mount_point.path(), directory.path().join("n1-store"))?;
    let Ok(disk) = SmallDisk::mount(mount_point.path(), 8 << 20) else {
        skip("mounting a small file system needs root");
        return Ok(());
    };
    let mut daemon = start(&directory, "n1", None)?;
    record(&daemon, 0.0)?;

    disk.fill()?;
    wait_for_output(&daemon, "status", "No space left on device")?;
    let before = record(&daemon, 0.0)?;
    eventually("a push to be refused", || {
        let refusal = run(&daemon, "push app.queue 1").err().context("accepted")?;
        ensure!(refusal.to_string().contains("cannot write"), "{refusal}");
        Ok(())
    })?;

    disk.free_space()?;
    eventually("recovery", || {
        ensure!(
            !daemon
                .client()
                .call(&GetStatus {})?
                .problems
                .contains_key("state-directory")
        );
        Ok(())
    })?;
    daemon.kill()?;
    daemon.restart()?;
    ensure!(record(&daemon, 0.0)?.starts_with(&before));

    // Only a stop before there is space again loses samples.
    let loss = "since the last successful save are lost";
    disk.fill()?;
    wait_for_output(&daemon, "status", "No space left on device")?;
    ensure!(!daemon.log().contains(loss));
    daemon.stop()?;
    ensure!(daemon.log().contains(loss), "{}", daemon.log());
    Ok(())
}

#[test]
fn damaged_page_is_reported_and_repaired_from_a_holder() -> Result<()> {
    let directory = TestDir::new()?;
    write_day(&directory, now())?;
    let holder = start(&directory, "n2", None)?;
    let mut daemon = start(&directory, "n1", Some(&holder))?;
    wait_for_output(&daemon, "status", "of 15 d, minute")?;
    ensure!(json(&daemon, "status")?["retention"][0]["configured_seconds"] == 1_296_000.0);
    wait_for_output(&daemon, "status", "1 of 1, on n2")?;
    daemon.stop()?;
    wait_for_output(&holder, "status --all", "not running): from ")?;

    // The day shows its label, unless the hour has ended and it is in a larger page. A shared file also has
    // replaced pages, whose damage does not count.
    let rank = |path: &std::path::PathBuf| {
        let content = fs::read(path).unwrap_or_default();
        let has_label = content.windows(6).any(|bytes| bytes == b"/data\xff");
        let is_shared = path.to_string_lossy().ends_with(".shared.pages");
        (has_label, !is_shared, content.len())
    };
    let files = fs::read_dir(directory.path().join("n1-store"))?.flatten();
    let day = files.map(|file| file.path()).max_by_key(rank);
    let day = day.context("no file of the day")?;
    let mut content = fs::read(&day)?;
    content[30] ^= 1;
    fs::write(&day, &content)?;

    daemon.restart()?;
    wait_for_output(&daemon, "status", "damaged, and repaired from another node")?;
    drop(holder);
    wait_for_output(
        &daemon,
        "sql SELECT count(*) FROM samples WHERE labels ->> 'mountpoint' = '/data' AND labels ->> 'device' IS NULL",
        "1440",
    )
}

/// Creates a store with the day before `end`, in which `/data` fills from 60% to 70%.
fn write_day(directory: &TestDir, end: Timestamp) -> Result<()> {
    let labels = [("mountpoint", "/data")].into();
    let key = SeriesKey {
        target: "n1".into(),
        metric: "peermon_filesystem_used_ratio".into(),
        labels,
    };
    let series = Arc::new(Series {
        id: SeriesId(0),
        key,
        unit: Unit::Ratio,
        kind: Kind::Gauge,
        has_own_time: false,
        producer: None,
    });
    let points = (0..1440).rev().map(|minutes| Point {
        series: Arc::clone(&series),
        time: end - Duration::from_mins(minutes),
        value: 0.7 - minutes as f64 / 14_400.0,
    });

    let mut store = Store::open(&directory.path().join("n1-store"), Limits::default())?;
    store.append(&points.collect::<Vec<_>>());
    Ok(store.save(end.as_seconds() as i64)?)
}

#[test]
fn clock_behind_the_store_is_reported_and_recording_continues() -> Result<()> {
    let directory = TestDir::new()?;
    write_day(&directory, now() + Duration::from_hours(5))?;
    let daemon = start(&directory, "n1", None)?;

    record(&daemon, 0.0)?;
    wait_for_output(&daemon, "status", "the clock stepped back")?;
    wait_for_output(
        &daemon,
        "sql SELECT count(*) FROM samples WHERE labels ->> 'mountpoint' = '/data' AND labels ->> 'device' IS NULL",
        "1440",
    )
}

#[test]
fn dead_node_is_readable_until_5_seconds_before_its_death() -> Result<()> {
    let directory = TestDir::new()?;
    let survivor = start(&directory, "n1", None)?;
    let _other = start(&directory, "n2", Some(&survivor))?;
    let mut victim = start(&directory, "n3", Some(&survivor))?;
    eventually("joining", || {
        ensure!(survivor.client().call(&GetNode::new("n3"))?.state == State::Alive);
        Ok(victim.client().call(&GetNode::new("n2"))?)
    })?;

    let before = record(&victim, 8.0)?;
    let deadline = now() - Duration::from_secs(5);
    victim.kill()?;
    wait_for_output(&survivor, "events --since 1h --nodes n3", "n3 is down")?;

    let history = json(
        &survivor,
        "history mem.available --nodes n3 --last 5m --raw",
    )?;
    let copy: Vec<(Timestamp, f64)> = serde_json::from_value(history[0]["points"].clone())?;
    ensure!(
        copy.last().is_some_and(|point| point.0 >= deadline),
        "{copy:?}"
    );
    ensure!(
        copy.iter().zip(&before).all(|(a, b)| a == b),
        "{copy:?} {before:?}"
    );
    wait_for_output(
        &survivor,
        "history",
        "n3 did not answer (state: down), so its data was read from the copy on n1",
    )?;

    for line in [
        "history no.such.metric",
        "query no.such.metric",
        "sql SELECT * FROM samples WHERE metric = 'no.such.metric'",
    ] {
        let error = run(&survivor, line).err().context(line)?.to_string();
        ensure!(error.contains("nothing, but n3 did not answer"), "{error}");
    }

    let processes = json(&survivor, "ps n3 --at now")?;
    ensure!(
        processes["time"].as_f64() >= Some(deadline.as_seconds()),
        "{processes}"
    );
    ensure!(
        processes["name"] == "n3" && processes["processes"][0]["pid"].is_u64(),
        "{processes}"
    );
    Ok(())
}

#[test]
fn commands_print_stored_data_and_follow_new_samples() -> Result<()> {
    let directory = TestDir::new()?;
    write_day(&directory, now())?;
    let daemon = start(&directory, "n1", None)?;
    let past = record(&daemon, 1.0)?.len();

    for (line, expected) in [
        (
            "history *_used_ratio{mountpoint=/data} --last 1d --forecast",
            "n1: /data is full in 3",
        ),
        (
            "history *_used_ratio{mountpoint=/data} --csv",
            r#",n1,peermon_filesystem_used_ratio,"{""mountpoint"":""/data""}",0.7"#,
        ),
        ("history --list", "\npeermon_cpu_busy_ratio\n"),
        ("history count(cpu.busy) --csv", ",*,count(cpu.busy),{},1\n"),
        (
            "history load.1>=0 load.1 --last 1m --csv",
            ",n1,load.1>=0,{},",
        ),
        ("history mem.avialable", "did you mean `mem.available`?"),
        ("query mem.avialable", "did you mean `mem.available`?"),
        ("query -count(cpu.busy) --nodes n1", "VALUE\n   -1\n"),
        ("query max(peermon_filesystem_used_ratio) --at 12h", "65%"),
        ("query count(cpu.busy) --last 1h", "count(cpu.busy)  "),
        (
            "query 1KiB --time 1700000000 --json",
            r#"[1700000000,"1024"]"#,
        ),
        (
            "query avg(cpu.busy) --explain",
            "sum(peermon_cpu_busy_ratio)",
        ),
        ("history no.such.metric", "No samples match"),
        (
            "sql SELECT name, state FROM nodes",
            "name,state\nn1,alive\n",
        ),
        ("report --last 30d", "100.00%"),
    ] {
        wait_for_output(&daemon, line, expected)?;
    }

    let mut follow = command(&daemon, "history mem.available --follow --raw --csv");
    let mut child = follow.stdout(Stdio::piped()).spawn()?;
    let lines = BufReader::new(child.stdout.take().context("no output")?).lines();
    let followed: Vec<String> = lines.skip(1).take(past + 4).collect::<Result<_, _>>()?;
    child.wait()?;

    let stored = record(&daemon, 0.0)?.into_iter().take(past + 4);
    let stored = stored.map(|(time, value)| {
        format!(
            "{},n1,peermon_mem_available_bytes,{{}},{value}",
            time.as_seconds()
        )
    });
    ensure!(followed == stored.collect::<Vec<_>>(), "{followed:?}");
    Ok(())
}

#[test]
fn follow_continues_after_a_restart_of_its_daemon() -> Result<()> {
    let directory = TestDir::new()?;
    let mut daemon = start(&directory, "n1", None)?;
    wait_for_output(&daemon, "history mem.available --raw --csv", ",n1,")?;
    let mut follow = command(&daemon, "history mem.available --follow --raw --csv");
    let mut child = follow
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    let mut rows = BufReader::new(child.stdout.take().context("no output")?).lines();
    let mut hints = BufReader::new(child.stderr.take().context("no hints")?).lines();
    rows.next().context("no header")??;

    daemon.stop()?;
    let hint = hints.find(|line| {
        line.as_ref()
            .is_ok_and(|line| line.contains("trying again"))
    });
    ensure!(hint.is_some(), "it did not wait for the daemon");
    let restarted = now().as_seconds();
    daemon.restart()?;

    let mut previous = 0.0;
    while previous < restarted {
        let row = rows.next().context("it ended")??;
        let time: f64 = row.split(',').next().context("no time")?.parse()?;
        ensure!(time > previous, "repeated: {row}");
        previous = time;
    }
    drop(rows);
    child.wait()?;
    Ok(())
}

#[test]
#[ignore = "system: needs a browser"]
fn explorer_works_in_a_browser() -> Result<()> {
    let web = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../web");
    if !peermon_http::has_web_ui() || !web.join("node_modules/playwright-core").is_dir() {
        peermon_testbed::skip("the web UI is missing: run `make web` and rebuild");
        return Ok(());
    }
    if peermon_testbed::require_program("chromium", "chromium").is_none() {
        return Ok(());
    }

    let output = Command::new("node")
        .args(["e2e/history.mjs", PROGRAM])
        .current_dir(web)
        .output()?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(())
}

/// Waits until every log that a running daemon has is on two other daemons.
fn wait_for_full_copies(daemons: &[Daemon]) -> Result<()> {
    eventually("full copies", || {
        for daemon in daemons {
            let status = daemon.client().call(&GetStatus {})?;
            ensure!(
                status.nodes.get("alive") == Some(&daemons.len()),
                "{:?}",
                status.nodes
            );
            ensure!(!status.copies.is_empty());
            for log in &status.copies {
                let is_judge = log.id == status.id || !log.is_running;
                ensure!(
                    log.incomplete.is_empty() && (!is_judge || log.holders.len() >= 2),
                    "{log:?}"
                );
            }
        }
        Ok(())
    })
}

#[test]
#[ignore = "release/daemons: slow"]
fn history_outlives_the_replacement_of_every_node() -> Result<()> {
    const SAMPLES: &str = "sql SELECT node, count(*), count(DISTINCT metric) FROM samples";
    let directories = [TestDir::new()?, TestDir::new()?];
    let mut daemons: Vec<Daemon> = Vec::new();
    for number in 1..=5 {
        daemons.push(start(
            &directories[0],
            &format!("n{number}"),
            daemons.first(),
        )?);
    }
    wait_for_full_copies(&daemons)?;
    let until = now().as_seconds();
    record(&daemons[0], 16.0)?;
    let query = format!("{SAMPLES} WHERE time < {until} GROUP BY 1");
    let before = run(&daemons[0], &query)?;

    for _ in 0..5 {
        let mut old = daemons.remove(0);
        old.kill()?;
        daemons.push(start(&directories[1], old.name(), daemons.first())?);
        wait_for_full_copies(&daemons)?;
    }
    daemons
        .iter()
        .try_for_each(|daemon| wait_for_output(daemon, &query, &before))
}
