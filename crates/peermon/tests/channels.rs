//! Subscriptions between real daemons in network namespaces.

use anyhow::{Context, Result, ensure};
use peermon_api::channels::*;
use peermon_api::{ConnectionExt, Error, GetNode, GetStatus, Next, Subscription};
use peermon_testbed::{Cluster, Daemon, Family, Signal, report, until, wait_for};
use std::io::{Read, Seek, Write};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const BINARY: &str = env!("CARGO_BIN_EXE_peermon");
const TIMEOUT: Duration = Duration::from_secs(60);
const NO_BUDGET: &str = "cpu_budget = \"100%\"\n";

fn start(count: usize, config: &str) -> Result<Cluster> {
    let mut cluster = Cluster::without_daemons(BINARY, count, Family::Both)?;
    for index in 0..count {
        let mut spec = cluster.spec(index);
        spec.config.push_str(config);
        cluster.add(spec)?;
    }
    wait_for("convergence", TIMEOUT, || cluster.check_converged())?;
    Ok(cluster)
}

/// Runs a command with space-separated arguments. Returns its output, or fails with its errors.
fn run(daemon: &Daemon, arguments: &str, input: &str) -> Result<String> {
    let mut stdin = tempfile::tempfile()?;
    stdin.write_all(input.as_bytes())?;
    stdin.rewind()?;
    let output = daemon.command(arguments).stdin(stdin).output()?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(String::from_utf8(output.stdout)?)
}

fn push(daemon: &Daemon, values: impl IntoIterator<Item = u32>) -> Result<String> {
    let lines: Vec<_> = values.into_iter().map(|value| value.to_string()).collect();
    run(daemon, "push app.x", &lines.join("\n"))
}

fn watch(selector: &str, nodes: &str) -> Watch {
    Watch {
        selector: vec![selector.into()],
        nodes: Some(nodes.into()),
        ..Watch::default()
    }
}

/// Returns the updates up to the first that satisfies `is_last`, merged into one.
fn read_until(
    stream: &mut Subscription<Watch>,
    is_last: impl Fn(&WatchUpdate) -> bool,
) -> Result<WatchUpdate> {
    let started = Instant::now();
    let mut all = WatchUpdate::default();
    while !is_last(&all) {
        ensure!(
            started.elapsed() < TIMEOUT,
            "timed out; notices: {:?}",
            all.notices
        );
        if let Next::Item(update) = stream.next_timeout(TIMEOUT)? {
            all.samples.extend(update.samples);
            all.notices.extend(update.notices);
        }
    }
    Ok(all)
}

fn ends_with(value: u32) -> impl Fn(&WatchUpdate) -> bool {
    move |all| {
        all.samples
            .last()
            .is_some_and(|sample| sample.value == f64::from(value))
    }
}

fn has_event(event: WatchEvent) -> impl Fn(&WatchUpdate) -> bool {
    move |all| all.notices.iter().any(|notice| notice.event == event)
}

fn served(daemon: &Daemon) -> Result<usize> {
    let views = daemon.client().call(&ListChannels {})?;
    Ok(views
        .iter()
        .filter(|view| view.scope == ChannelScope::Served)
        .count())
}

fn proc_path(daemon: &Daemon, name: &str) -> Result<String> {
    Ok(format!(
        "/proc/{}/{name}",
        daemon.pid().context("not running")?
    ))
}

fn sampler_threads(daemon: &Daemon) -> Result<usize> {
    let tasks = std::fs::read_dir(proc_path(daemon, "task")?)?.flatten();
    let names = tasks.flat_map(|task| std::fs::read_to_string(task.path().join("comm")));
    Ok(names.filter(|name| name.trim() == "sampler").count())
}

/// Returns the bytes that the daemon's host has received, except for gossip, which grows with the
/// time that a test takes.
fn received_bytes(daemon: &Daemon) -> Result<u64> {
    let counters = daemon.client().call(&GetStatus {})?.counters;
    let gossip = counters.get("gossip.rx.bytes").context("no counter")?;
    let text = std::fs::read_to_string(proc_path(daemon, "net/dev")?)?;
    let counts = text
        .lines()
        .filter_map(|line| line.split_once(':')?.1.split_whitespace().next());
    Ok(counts.flat_map(str::parse::<u64>).sum::<u64>() - gossip)
}

fn resident_bytes(daemon: &Daemon) -> Result<usize> {
    let text = std::fs::read_to_string(proc_path(daemon, "statm")?)?;
    let pages: usize = text
        .split(' ')
        .nth(1)
        .context("no resident size")?
        .parse()?;
    Ok(pages * rustix::param::page_size())
}

#[test]
#[ignore = "system: needs network namespaces"]
fn filter_at_the_source_cuts_the_bytes_on_the_wire() {
    // History replicates over the same link.
    Cluster::test(
        || start(2, "history.enabled = false\n"),
        |cluster| {
            let here = &cluster.daemons[0];
            let source = &cluster.daemons[1];
            push(source, [1000])?;
            let mut bytes = Vec::new();
            for (query, expected) in [("app.x", 20_001), ("app.x >= 99", 201)] {
                let mut stream = here.client().subscribe(&watch(query, "node-2"))?;
                read_until(&mut stream, ends_with(1000))?;

                let before = received_bytes(here)?;
                let values = (0..20_000).map(|index| index % 100).chain([1000]);
                // A series takes 1,000 samples a second, so the client must read during the push.
                let received = std::thread::scope(|scope| {
                    let pusher = scope.spawn(|| push(source, values));
                    let received = read_until(&mut stream, ends_with(1000));
                    pusher.join().expect("no panic").and(received)
                })?;
                ensure!(received.samples.len() == expected);
                bytes.push(received_bytes(here)?.saturating_sub(before));

                drop(stream);
                until("the subscription to end", || Ok(served(source)? == 0))?;
            }
            report(&format!("bytes without and with a 1% filter: {bytes:?}"));
            ensure!(bytes[1] * 10 <= bytes[0]);
            Ok(())
        },
    );
}

#[test]
#[ignore = "system: needs network namespaces"]
fn failed_subscribers_and_sources_affect_no_other_client() {
    Cluster::test(
        || start(3, NO_BUDGET),
        |cluster| {
            let [here, source, victim] = &mut cluster.daemons[..] else {
                unreachable!()
            };
            let fast = Watch {
                interval: Some(0.1),
                ..watch("load.1", "node-2")
            };
            let _stalled = [
                here.client().subscribe(&watch("app.x", "all"))?,
                victim.client().subscribe(&watch("app.x", "all"))?,
                victim.client().subscribe(&fast)?,
            ];
            let mut healthy = here.client().subscribe(&watch("app.x", "all"))?;
            until("all streams", || {
                Ok(served(source)? == 3 && sampler_threads(source)? == 1)
            })?;

            // A stopped daemon keeps its connections open, so requests hang and leases must expire.
            victim.signal(Signal::STOP)?;
            let stopped = Instant::now();
            let requests = [(); 50].map(|()| {
                let client = here.client();
                std::thread::spawn(move || {
                    client.call(&ListMetrics {
                        node: Some("node-3".into()),
                        ..ListMetrics::default()
                    })
                })
            });
            push(source, [0])?;
            read_until(&mut healthy, ends_with(0))?;
            ensure!(
                requests.iter().any(|request| !request.is_finished()),
                "waited for the requests"
            );
            // A client that read nothing until the end of a slow push would be a stalled one too.
            for last in (5_000..=20_000).step_by(5_000) {
                push(source, last - 4_999..=last)?;
                let WatchUpdate {
                    samples, notices, ..
                } = read_until(&mut healthy, ends_with(last))?;
                ensure!(
                    samples.len() == 5_000,
                    "{} up to {last}: {notices:?}",
                    samples.len()
                );
            }

            until("the work to end", || {
                Ok(served(source)? == 1 && sampler_threads(source)? == 0)
            })?;
            report(&format!(
                "work for a stopped subscriber ended after {:.1?}",
                stopped.elapsed()
            ));
            ensure!(
                requests
                    .into_iter()
                    .all(|request| matches!(request.join(), Ok(Err(_))))
            );

            victim.kill()?;
            push(source, [7])?;
            read_until(&mut healthy, ends_with(7))?;
            victim.restart()?;
            read_until(&mut healthy, has_event(WatchEvent::Gap))?;
            until("the API", || Ok(push(victim, [8]).is_ok()))?;
            read_until(&mut healthy, ends_with(8))?;

            let _stream = victim.client().subscribe(&fast)?;
            until("the sampler", || Ok(sampler_threads(source)? == 1))?;
            victim.kill()?;
            until("the sampler to end", || Ok(sampler_threads(source)? == 0))
        },
    );
}

#[test]
#[ignore = "system: needs network namespaces"]
fn watch_wait_and_push_survive_bad_lines_and_a_restart_of_their_daemon() {
    Cluster::test(
        || start(1, ""),
        |cluster| {
            let daemon = &mut cluster.daemons[0];
            let socket = daemon.socket();
            let log = tempfile::NamedTempFile::new()?;
            let spawn = |arguments: &str| {
                let file = std::fs::File::options().append(true).open(log.path())?;
                Command::new(BINARY)
                    .env("PEERMON_API", &socket)
                    .args(arguments.split(' '))
                    .stdin(Stdio::piped())
                    .stdout(file.try_clone()?)
                    .stderr(file)
                    .spawn()
            };
            let logged = |text: &str| Ok(std::fs::read_to_string(log.path())?.contains(text));
            let mut watcher = spawn("watch app.x>=1 --count 3 --timeout 3m --json")?;
            let mut waiter = spawn("wait app.x==2 --allow-unknown --timeout 3m")?;
            let mut pusher = spawn("push app.x")?;
            let mut input = pusher.stdin.take().context("no pipe")?;

            writeln!(input, "starting\n{}\n1", "9".repeat(5000))?;
            until("the first sample", || logged("\"value\":1.0"))?;
            ensure!(logged("line 1: expected a number")? && logged("line 2: lines are")?);

            until("both subscriptions", || {
                Ok(run(daemon, "watch channel list", "")?
                    .matches("app.x")
                    .count()
                    == 2)
            })
            .with_context(|| std::fs::read_to_string(log.path()).unwrap_or_default())?;
            // The restarted daemon restores the series, whose value the watcher then gets again.
            let saved = daemon.state_dir().join("pushed.json");
            until("the series to be saved", || Ok(saved.exists()))?;
            daemon.kill()?;
            writeln!(input, "0")?;
            until("the failed push", || logged("line 4: "))?;
            daemon.restart()?;
            until("the gap", || logged("\"event\":\"gap\""))?;
            until("the restored value", || {
                let text = std::fs::read_to_string(log.path())?;
                Ok(text.matches("\"value\":1.0").count() == 2)
            })?;
            writeln!(input, "2")?;
            ensure!(watcher.wait()?.success() && logged("\"value\":2.0")?);
            ensure!(waiter.wait()?.success());

            drop(input);
            ensure!(!pusher.wait()?.success() && logged("errors: 3")?);
            Ok(())
        },
    );
}

#[test]
#[ignore = "system: needs network namespaces"]
fn bad_input_and_a_flood_of_series_get_clear_errors() {
    Cluster::test(
        || start(1, ""),
        |cluster| {
            let daemon = &cluster.daemons[0];
            for (arguments, input, expected) in [
                ("watch cpu{ --timeout 5s", "", "invalid query"),
                ("watch cpu.bsy --timeout 5s", "", "did you mean `cpu.busy`"),
                ("wait mem.avialable>1GiB --timeout 5s", "", "mem.available"),
                ("wait app.never>1 --timeout 200ms", "", "timed out"),
                ("watch cpu.busy[1m] --timeout 5s", "", "apply a function"),
                ("push node_network_up 1", "", "built-in"),
                ("push", "app.x 1\napp.x many", "line 2"),
            ] {
                let error = run(daemon, arguments, input).err().context(arguments)?;
                ensure!(error.to_string().contains(expected), "{arguments}: {error}");
            }

            let before = resident_bytes(daemon)?;
            for batch in 0..20 {
                let sample = |index| PushSample {
                    metric: "app.flood".into(),
                    labels: [("id".into(), format!("{batch}-{index}"))].into(),
                    ..PushSample::default()
                };
                let result = daemon.client().call(&Push {
                    samples: (0..6000).map(sample).collect(),
                    ttl: None,
                });
                ensure!(
                    matches!(&result, Err(Error::TooMany(text)) if text.contains("5000 series")),
                    "{result:?}"
                );
            }
            let growth = resident_bytes(daemon)?.saturating_sub(before);
            ensure!(growth < 64 << 20, "grew by {growth} bytes");
            push(daemon, [2]).map(drop)
        },
    );
}

#[test]
#[ignore = "system: needs network namespaces"]
fn collectors_follow_subscriptions_and_the_cpu_budget() {
    Cluster::test(
        || start(2, "cpu_budget = \"0.1%\"\n"),
        |cluster| {
            let here = &cluster.daemons[0];
            let source = &cluster.daemons[1];
            // Regular rounds could produce only 30 samples in this time.
            let arguments =
                "watch cpu.busy --nodes node-2 --interval 10ms --count 60 --timeout 30s";
            ensure!(run(here, arguments, "")?.lines().count() == 60);
            until("the sampler to end", || Ok(sampler_threads(source)? == 0))?;

            let request = Watch {
                interval: Some(0.02),
                ..watch("cpu.busy", "node-2")
            };
            read_until(
                &mut here.client().subscribe(&request)?,
                has_event(WatchEvent::Throttled),
            )
            .map(drop)
        },
    );
}

#[test]
#[ignore = "system: needs network namespaces"]
fn pushed_metrics_work_like_built_in_ones_and_expire() {
    Cluster::test(
        || start(2, "[[vital]]\nmetric = \"app.x\"\nunit = \"count\"\n"),
        |cluster| {
            let here = &cluster.daemons[0];
            let source = &cluster.daemons[1];
            run(
                source,
                "push --label site=a",
                "app.queue{name=\"b,c\"} 2.5\n",
            )?;
            push(source, [7])?;

            run(here, "watch channel add queues app.queue>=5", "")?;
            run(here, "watch channel set queues app.queue>=1", "")?;
            until("the channel to replicate", || {
                Ok(run(source, "watch channel list", "")?.contains("app.queue>=1"))
            })?;
            let line = run(
                here,
                "watch --channel queues --count 1 --timeout 30s --json",
                "",
            )?;
            let sample: WatchSample = serde_json::from_str(&line)?;
            ensure!(
                (&*sample.node, &*sample.labels["name"], sample.value) == ("node-2", "b,c", 2.5)
            );

            let mut wait = here.command("wait --nodes all --for 100ms --timeout 30s");
            let output = wait.arg("(app.x>5) and on(instance) (health>0)").output()?;
            ensure!(output.status.success(), "{output:?}");
            ensure!(output.stdout == b"node-2\n", "{output:?}");
            let sum = run(here, "watch sum(app.x*2) --count 1 --timeout 30s", "")?;
            ensure!(
                sum.split_whitespace()
                    .skip(1)
                    .eq(["*", "sum(app.x*2)", "14"]),
                "{sum}"
            );
            ensure!(run(here, "status node-2 --info", "")?.contains("app.queue{"));
            until("the vital", || {
                Ok(here
                    .client()
                    .call(&GetNode::new("node-2"))?
                    .vitals
                    .get("app.x")
                    == Some(&7.0))
            })?;

            let mut socket = std::os::unix::net::UnixStream::connect(source.socket())?;
            let mut page = String::new();
            socket.write_all(b"GET /metrics HTTP/1.0\r\nHost: localhost\r\n\r\n")?;
            socket.read_to_string(&mut page)?;
            ensure!(page.contains("app_queue{name=\"b,c\",site=\"a\"} 2.5"));

            run(source, "push app.x 7 --ttl 100ms", "")?;
            until("expiry", || {
                Ok(!here
                    .client()
                    .call(&GetNode::new("node-2"))?
                    .vitals
                    .contains_key("app.x"))
            })?;
            ensure!(!run(here, "metrics app --nodes node-2", "")?.contains("app.x"));
            Ok(())
        },
    );
}
