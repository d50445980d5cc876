//! A daemon under the packaged memory limit, attacked from all sides at once.
//!
//! To test a release build, as root:
//!
//! ```text
//! ATTACK_PEERMON=$PWD/target/release/peermon cargo test -p peermon --test integration -- --ignored under_attack
//! ```

use super::fixture::{BINARY, Lab};
use crate::expansion::sources::{exporter, serve};
use crate::expansion::{escape, inputs};
use anyhow::{Context, Result, ensure};
use futures_util::future::{FutureExt, LocalBoxFuture, join_all};
use peermon_testbed::{MemoryCgroup, eventually, report, skip};
use peermon_transport::testing::{HostilePeer, Session, error_frame, item_frame, provoke_dial};
use serde_json::json;
use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{sleep, timeout};

/// One round of an attack holds what it has taken for this long.
const ROUND: Duration = Duration::from_secs(10);
/// The alerts that fire and end in five minutes, with a round for each change.
const FAULTS: usize = 15;
/// The attacks must have run into each of these limits before the alert fires.
const COUNTERS: [&str; 4] = [
    "peer.dropped.guest_memory",
    "peer.dropped.member_memory",
    "peer.dropped.oversized",
    "peer.dropped.limit",
];

/// The pools that others can fill, each of which must have been full. The host's series, the vitals
/// and the samples on their way to the disk grow only with the machine and the cluster.
const POOLS: [&str; 6] = [
    "series",
    "alerts",
    "modules",
    "requests",
    "responses",
    "connections",
];

#[test]
#[ignore = "release/daemons: slow; needs root for a memory cgroup"]
fn daemon_delivers_an_alert_within_its_memory_limit() -> Result<()> {
    attack(fill_with_series_rules_and_modules, observe)
}

#[test]
#[ignore = "release/daemons: takes five minutes; needs root for a memory cgroup"]
fn scrapes_and_alerts_go_on_beside_hostile_exporters_discovery_and_requests() -> Result<()> {
    attack(add_hostile_servers, follow_honest_target)
}

/// Starts two daemons, each in a cgroup of its own, and attacks the first until `observe` returns.
fn attack(prepare: fn(&Lab) -> Result<()>, observe: fn(&Lab) -> Result<()>) -> Result<()> {
    let cgroups: Vec<_> = match (0..2).map(|_| MemoryCgroup::create()).collect() {
        Ok(cgroups) => cgroups,
        Err(error) => {
            skip(format!("cannot create a memory cgroup: {error:#}"));
            return Ok(());
        }
    };
    let binary = std::env::var("ATTACK_PEERMON").unwrap_or_else(|_| BINARY.into());
    let mut lab = Lab::start(0)?;
    for processes in cgroups.iter().map(MemoryCgroup::processes_file) {
        lab.add_wrapped(
            &format!("shift; echo $$ >{processes:?} && exec {binary:?} \"$@\""),
            "",
        )?;
    }
    lab.add_webhook("--group-wait 0 --group-interval 1s --nodes n0")?;
    lab.shell(0, "alert rule add queue --when 'app.queue > 5'")?;
    lab.shell(0, "push app.queue 0 --ttl 1h")?;
    prepare(&lab)?;

    let victim = lab.daemons[0].spec();
    let attacker = Attacker {
        gossip: victim.listen,
        http: victim.http.context("no HTTP address")?,
        member: HostilePeer::member(&lab.daemons[1].state_dir())?,
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let delivered = std::thread::scope(|scope| {
        let observer = scope.spawn(|| observe(&lab));
        runtime.block_on(attacker.run_until(|| observer.is_finished()));
        observer.join().expect("the observer does not panic")
    });

    for (daemon, cgroup) in lab.daemons.iter_mut().zip(&cgroups) {
        report(&format!(
            "peak memory of the cgroup: {} MiB",
            cgroup.peak()? >> 20
        ));
        let exit = daemon.try_wait()?;
        ensure!(exit.is_none(), "{} ended with {exit:?}", daemon.name());
    }
    delivered
}

/// Has the first daemon poll an honest target, hostile ones that a rule selects, and a hostile discovery.
fn add_hostile_servers(lab: &Lab) -> Result<()> {
    let [long, help] = [15_000, 250].map(|length| "x".repeat(length));
    let labels = String::from_iter((0..110).map(|n| format!(",l{n}=\"v\"")));
    let hostile = [
        exporter(500_000, |n| format!("m{{a=\"{n}\"}} 1\n"))?,
        exporter(4000, |n| format!("m{{a=\"{n}{long}\"}} 1\n"))?,
        exporter(50_000, |n| format!("m{{a=\"{n}\"{labels}}} 1\n"))?,
        exporter(99_000, |n| format!("# HELP m{n} {n}{help}\nm{n} 1\n"))?,
    ];
    let honest = exporter(1, |_| "honest 1\n".into())?;
    let targets = Vec::from_iter((0..3000).map(|n| format!("127.1.{}.{}:9", n / 250, n % 250)));
    let list = json!([{"targets": targets, "labels": {"note": "x".repeat(100_000)}}]);
    let discovery =
        serve(format!("HTTP/1.0 200 OK\r\nContent-Type: application/json\r\n\r\n{list}").into())?;

    let jobs = json!({"scrape_configs": [
        {"job_name": "honest", "scrape_interval": "2s", "static_configs": [{"targets": [honest]}]},
        {"job_name": "hostile", "scrape_interval": "10s", "static_configs": [{"targets": hostile}]},
        {"job_name": "found", "http_sd_configs": [
            {"url": format!("http://{discovery}/"), "refresh_interval": "2s"}
        ]},
    ]});
    lab.shell(
        0,
        &format!(
            "import {} --nodes n0",
            lab.write("jobs.yml", &jobs.to_string())?
        ),
    )?;
    lab.shell(0, "alert rule add m --when 'm > 0'").map(drop)
}

/// For five minutes, checks in each round that the honest target is scraped, and that an alert fires or ends within the round.
fn follow_honest_target(lab: &Lab) -> Result<()> {
    let mut longest = Duration::ZERO;
    let mut next_round = Instant::now();
    // One alert that changed so often would count as flapping.
    for name in (0..FAULTS).map(|number| format!("fault{number}")) {
        lab.shell(0, &format!("alert rule add {name} --when 'app.{name} > 5'"))?;
        let mut expected = Vec::new();
        let mut titles = Vec::new();
        for (value, status) in [(9, "FIRING"), (0, "RESOLVED")] {
            next_round += ROUND;
            std::thread::sleep(next_round.saturating_duration_since(Instant::now()));
            let started = Instant::now();
            lab.shell(0, &format!("push app.{name} {value} --ttl 1h"))?;
            let pushed = started.elapsed();
            expected.push(format!("[{status}] {name}: n0"));

            // The hostile alerts cause large messages, and the time that this test takes to read them is not a delay.
            let mut arrival = started;
            eventually("the message", || {
                for request in lab
                    .webhook
                    .take_requests()
                    .iter()
                    .filter(|request| request.body.contains(&name))
                {
                    let payload: serde_json::Value = serde_json::from_str(&request.body)?;
                    if payload["commonLabels"]["alertname"] == name {
                        titles.push(payload["title"].clone());
                        arrival = request.time;
                    }
                }
                ensure!(titles == expected, "got {titles:?} instead of {expected:?}");
                Ok(())
            })?;
            report(&format!(
                "{name} {status} after {:.1?}; the push took {pushed:.1?}",
                arrival - started
            ));
            longest = longest.max(arrival - started);
        }
    }
    let scrapes = lab.json(0, "query count_over_time(honest[5m])")?;
    report(&format!(
        "the slowest notification took {longest:.1?}; scrapes of 150: {scrapes}"
    ));
    ensure!(longest < ROUND, "a notification was late");
    let query =
        "max_over_time((time() - timestamp(honest))[290s:1s]) < 8 and min_over_time(up[290s]) == 1";
    lab.expect(0, &format!("query '{query}' --json"), r#""honest""#)
}

/// Asks for more live series, samples in rules and memory of modules than there is room for.
fn fill_with_series_rules_and_modules(lab: &Lab) -> Result<()> {
    // Each grows to 7 MiB, which is within the limit of one module.
    let grow = "(if (i32.eq (memory.size) (i32.const 1)) (then (drop (memory.grow (i32.const 110)))
        (memory.fill (i32.const 65536) (i32.const 1) (i32.const 7000000))))";
    for number in 0..6 {
        let file = crate::modules::assemble(lab.directory(), &format!("m{number}"), grow)?;
        lab.shell(0, &format!("module add {file} --timeout 0 --nodes n0"))?;
    }

    let padding = "p".repeat(200);
    for source in 0..3 {
        let directory = lab.directory().join(format!("source{source}"));
        std::fs::create_dir(&directory)?;
        let line = |id| format!("flood{{id=\"{source}-{id}{padding}\"}} {id}\n");
        std::fs::write(
            directory.join("a.prom"),
            String::from_iter((0..40_000).map(line)),
        )?;
        let options = format!("--name s{source} --nodes n0 --interval 5s --set series_max=150000");
        lab.shell(
            0,
            &format!("source add textfile {} {options}", directory.display()),
        )?;
    }
    for hours in 1..=8 {
        lab.shell(
            0,
            &format!("alert rule add r{hours} --when 'avg_over_time(flood[{hours}h]) < 0'"),
        )?;
    }
    Ok(())
}

/// Waits for the attacks to take effect, and then for an alert to be delivered.
fn observe(lab: &Lab) -> Result<()> {
    eventually("the counters", || {
        let status: serde_json::Value = serde_json::from_str(&lab.shell(0, "status --json")?)?;
        for name in COUNTERS {
            ensure!(status["counters"][name].as_u64() > Some(0), "no {name}");
        }
        let pools = &status["memory"]["pools"];
        for pool in pools.as_array().context("no pools")? {
            let is_fillable = POOLS.iter().any(|name| pool["name"] == *name);
            ensure!(
                !is_fillable || pool["refused"] != 0,
                "{pool} has room: {pools:#}"
            );
        }
        report(&format!("{pools:#}"));
        Ok(())
    })?;
    // This is the length of the load, in which the attacks overlap in different phases.
    std::thread::sleep(2 * ROUND);

    let recent =
        "select 'recorded' from samples where metric = 'cpu.busy' and time > unixepoch() - 10";
    lab.expect(
        0,
        &format!("sql \"{recent}\" -w n0 --csv | tail -n +2"),
        "recorded",
    )?;
    lab.shell(0, "push app.queue 9")?;
    lab.expect_messages("queue", &[("FIRING", "n0")])
}

struct Attacker {
    gossip: SocketAddr,
    http: SocketAddr,
    member: HostilePeer,
}

impl Attacker {
    async fn run_until(&self, is_done: impl Fn() -> bool) {
        let attacks = [
            repeat(|| self.outsider_huge_replies()),
            repeat(|| self.outsider_unread_refusals()),
            repeat(|| self.outsider_idle_connections()),
            repeat(|| self.member_unfinished_requests()),
            repeat(|| self.member_unread_responses()),
            repeat(|| self.member_expanding_requests()),
            repeat(|| self.member_slow_listings()),
            repeat(|| self.anonymous_queries()),
            repeat(|| self.anonymous_sql()),
            repeat(|| self.anonymous_regex()),
            repeat(|| self.anonymous_unread_responses()),
        ];
        let done = async {
            while !is_done() {
                sleep(Duration::from_millis(100)).await;
            }
        };
        tokio::select! {
            _ = join_all(attacks) => {}
            () = done => {}
        }
    }

    /// Makes the daemon dial several strangers, which send a huge error or most of a large item.
    async fn outsider_huge_replies(&self) -> io::Result<()> {
        let tree = error_frame(format!("[{}0]", r#"{"":0},"#.repeat(2_000_000)).as_bytes());
        let item = item_frame(&vec![0; 8 << 20]);
        let unfinished = &item[..item.len() - 1];
        let reply = async |body: &[u8]| {
            let listener = provoke_dial(self.gossip).await?;
            let mut session = HostilePeer::outsider().accept(&listener).await?;
            let stream = session.begin_response().await?;
            session.send(stream, body).await?;
            session.wait_until_closed().await;
            io::Result::Ok(())
        };
        join_all([&tree[..], unfinished, unfinished, unfinished].map(reply)).await;
        Ok(())
    }

    async fn outsider_unread_refusals(&self) -> io::Result<()> {
        let guests = (0..120).map(|_| self.unread(HostilePeer::outsider(), "x", "{}"));
        hold(join_all(guests).await).await
    }

    async fn outsider_idle_connections(&self) -> io::Result<()> {
        let mut streams = Vec::new();
        for host in 0..400 {
            let socket = TcpSocket::new_v4()?;
            socket.bind(([127, 0, 2, host as u8], 0).into())?;
            let mut stream = socket.connect(self.gossip).await?;
            stream.write_all(b"\x16\x03\x01\x10").await?;
            streams.push(stream);
        }
        hold(streams).await
    }

    async fn member_unfinished_requests(&self) -> io::Result<()> {
        let body = vec![0; 7 << 20];
        let upload = async || {
            let mut session = self.member.connect(self.gossip).await?;
            for _ in 0..6 {
                let stream = session.open("history/ping").await?;
                session.send(stream, &body).await?;
            }
            io::Result::Ok(session)
        };
        hold(join_all((0..8).map(|_| upload())).await).await
    }

    async fn member_unread_responses(&self) -> io::Result<()> {
        // Let the unfinished requests grow first, because new connections replace old ones.
        sleep(ROUND / 2).await;
        let request = json!({
            "run": 1, "attempts": {"open": [], "next": 0},
            "want": {"cursor": {"token": 0, "run": 0, "serial": 0}, "episodes": true, "receivers": []},
        });
        let body = request.to_string();
        let sessions =
            (0..100).map(|_| self.unread(self.member.clone(), "alerts/peer/sync", &body));
        hold(join_all(sessions).await).await
    }

    /// Sends a list of short strings, which take many times their size once decoded.
    async fn member_expanding_requests(&self) -> io::Result<()> {
        let body = format!(
            r#"{{"from":0,"selectors":[{}"*"]}}"#,
            r#""*","#.repeat(2_000_000)
        );
        let mut session = self.member.connect(self.gossip).await?;
        session.request("archive/targets", body.as_bytes()).await?;
        hold(session).await
    }

    async fn member_slow_listings(&self) -> io::Result<()> {
        let body =
            json!({"pattern": "{__name__=~'(.*.*.*.*){100}',x='y'}", "pushed": false}).to_string();
        let mut session = self.member.connect(self.gossip).await?;
        for user in 0..60 {
            let stream = session
                .open_for("channels/metrics", Some(&format!("user{user}")))
                .await?;
            session.send(stream, body.as_bytes()).await?;
            session.finish(stream).await?;
        }
        hold(session).await
    }

    /// Replays a rule whose alerts have long labels, and subscribes to a query that takes minutes.
    async fn anonymous_queries(&self) -> io::Result<()> {
        let targets = [
            format!(
                "alerts/preview?last=130000&when={}",
                escape(&inputs::changing_labels())
            ),
            format!("watch?selector={}", escape(&inputs::slow_patterns())),
        ];
        join_all(
            targets
                .map(|target| self.http(format!("GET /api/v1/{target} HTTP/1.0\r\n"), Vec::new())),
        )
        .await;
        Ok(())
    }

    /// Opens as many requests as a member may, and lets no response through.
    async fn unread(&self, peer: HostilePeer, path: &str, body: &str) -> io::Result<Session> {
        let mut session = peer.connect(self.gossip).await?;
        session.set_window(0).await?;
        for _ in 0..2_048 {
            session.request(path, body.as_bytes()).await?;
        }
        Ok(session)
    }

    /// Sends short statements that need hundreds of megabytes to compile, evaluate or sort.
    async fn anonymous_sql(&self) -> io::Result<()> {
        let mut doubling = format!("with v0 as (select 0 in ({}0) as x)", "0,".repeat(200));
        for level in 0..14 {
            let next = level + 1;
            doubling +=
                &format!(", v{next} as (select x from v{level} union all select x from v{level})");
        }
        doubling += " select count(*) from v14";
        let column = |column: u32| {
            let values =
                (0..100).map(|index| format!("zeroblob({})||''", 990_000 + 100 * column + index));
            format!("min({}) is null", values.collect::<Vec<_>>().join(","))
        };
        let wide = format!("select {}", [0, 1, 2, 3].map(column).join(","));
        let sorted = "with recursive n(i) as (select 0 union all select i + 1 from n limit 600) \
            select length(b) from (select i, randomblob(900000) as b from n order by b) \
            limit 1 offset 599";

        let requests = [doubling.as_str(), &wide, sorted].map(|sql| {
            let escape = |byte: u8| match byte {
                b' ' => "+".to_string(),
                b'+' | b'|' | b'\'' => format!("%{byte:02X}"),
                _ => char::from(byte).to_string(),
            };
            let sql: String = sql.bytes().map(escape).collect();
            self.http(
                format!("GET /api/v1/sql?timeout=10&sql={sql} HTTP/1.0\r\n"),
                Vec::new(),
            )
        });
        join_all(requests).await;
        Ok(())
    }

    /// Sends a Prometheus remote read whose regular expression has thousands of groups.
    async fn anonymous_regex(&self) -> io::Result<()> {
        let pattern = "()".repeat(2_500) + "x";
        let is_regex = vec![0x08, 2];
        let matcher = [
            is_regex,
            field(2, b"__name__"),
            field(3, pattern.as_bytes()),
        ]
        .concat();
        let now = std::time::UNIX_EPOCH
            .elapsed()
            .map_err(io::Error::other)?
            .as_millis() as usize;
        let range = [vec![0x08], varint(now - 60_000), vec![0x10], varint(now)].concat();
        let request = field(1, &[range, field(3, &matcher)].concat());
        let body = snap::raw::Encoder::new().compress_vec(&request)?;

        let head = "POST /api/v1/read HTTP/1.0\r\nContent-Type: application/x-protobuf\r\n\
            Content-Encoding: snappy\r\n";
        self.http(head.into(), body).await
    }

    /// Asks for all series from many addresses, and reads nothing.
    async fn anonymous_unread_responses(&self) -> io::Result<()> {
        let mut streams = Vec::new();
        for host in 1..=24 {
            let socket = TcpSocket::new_v4()?;
            socket.set_recv_buffer_size(4096)?;
            socket.bind(([127, 0, 3, host], 0).into())?;
            let mut stream = socket.connect(self.http).await?;
            let path = match host % 3 {
                0 => "/metrics",
                1 => "/prometheus/api/v1/query?query=flood",
                _ => {
                    "/prometheus/api/v1/query?query=count_values(%22v%22,timestamp(vector(1)))%5B2h:1s%5D"
                }
            };
            let head = format!("GET {path} HTTP/1.0\r\nHost: {}\r\n\r\n", self.http);
            stream.write_all(head.as_bytes()).await?;
            streams.push(stream);
        }
        hold(streams).await
    }

    async fn http(&self, head: String, body: Vec<u8>) -> io::Result<()> {
        let head = format!(
            "{head}Host: {}\r\nContent-Length: {}\r\n\r\n",
            self.http,
            body.len()
        );
        let mut stream = TcpStream::connect(self.http).await?;
        stream.write_all(&[head.as_bytes(), &body].concat()).await?;
        tokio::io::copy(&mut stream, &mut tokio::io::sink())
            .await
            .map(drop)
    }
}

/// Runs rounds of an attack forever. Errors are expected, because the daemon closes connections.
fn repeat<'a, F: Future + 'a>(round: impl Fn() -> F + 'a) -> LocalBoxFuture<'a, ()> {
    Box::pin(async move {
        loop {
            timeout(2 * ROUND, round().boxed_local()).await.ok();
            sleep(Duration::from_secs(1)).await;
        }
    })
}

async fn hold(_connections: impl Sized) -> io::Result<()> {
    sleep(ROUND).await;
    Ok(())
}

/// Encodes a length-delimited field of a protobuf message.
fn field(number: u8, value: &[u8]) -> Vec<u8> {
    [&[number << 3 | 2][..], &varint(value.len()), value].concat()
}

fn varint(mut number: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    while number >= 128 {
        bytes.push(number as u8 | 128);
        number >>= 7;
    }
    bytes.push(number as u8);
    bytes
}
