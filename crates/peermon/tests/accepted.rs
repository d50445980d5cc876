//! What a daemon has acknowledged is stored, by every route on which samples can be sent.

use crate::export::fixture::block_on;
use anyhow::{Context, Result, ensure};
use peermon_api::ConnectionExt;
use peermon_api::archive::{LogPage, RawSeries};
use peermon_api::channels::{Push, PushSample};
use peermon_api::query::Evaluate;
use peermon_backends::prometheus::RemoteWrite;
use peermon_backends::{Endpoint, Otlp, Writer};
use peermon_model::{Escaping, Kind, SeriesKey, Timestamp, Unit};
use peermon_runtime::now;
use peermon_testbed::{Daemon, LoopbackCluster, eventually, free_address};
use rand_xoshiro::Xoshiro256PlusPlus;
use rand_xoshiro::rand_core::{Rng, SeedableRng};
use std::collections::BTreeSet;
use std::io::Write;
use std::net::SocketAddr;
use std::ops::Range;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

const PROGRAM: &str = env!("CARGO_BIN_EXE_peermon");
const ROUTES: [Route; 4] = [Route::Api, Route::Lines, Route::RemoteWrite, Route::Otlp];

#[derive(Clone, Copy, Debug)]
enum Route {
    Api,
    Lines,
    RemoteWrite,
    Otlp,
}

/// The ways into one daemon.
struct Inputs {
    socket: PathBuf,
    client: Box<dyn Fn(&Push) -> bool + Sync>,
    http: SocketAddr,
    token: PathBuf,
    otlp: SocketAddr,
}

impl Inputs {
    fn start(lab: &mut LoopbackCluster) -> Result<Inputs> {
        lab.has_http = true;
        lab.start("")?;
        let otlp = free_address()?;
        lab.run(0, &format!("source add otlp {}", otlp.port()))?;
        let token = lab.run(0, "access token add writer --role admin")?;
        let token = lab.write("token", token.lines().next().context("no token")?)?;
        let daemon = &lab.daemons[0];
        let client = daemon.client();
        Ok(Inputs {
            socket: daemon.socket(),
            client: Box::new(move |push| client.call(push).is_ok()),
            http: daemon.spec().http.context("no address")?,
            token: token.into(),
            otlp,
        })
    }

    /// Sends `values` in one request, and returns whether all were acknowledged.
    fn send(&self, route: Route, values: Range<u32>) -> Result<bool> {
        let metric = format!("sent_by_{route:?}");
        match route {
            Route::Api => {
                let samples = values.map(|value| PushSample {
                    metric: metric.clone(),
                    value: value.into(),
                    ..PushSample::default()
                });
                let samples = samples.collect();
                Ok((self.client)(&Push { samples, ttl: None }))
            }
            Route::Lines => {
                let mut command = Command::new(PROGRAM);
                command
                    .arg("--api")
                    .arg(&self.socket)
                    .args(["push", &metric]);
                let mut child = command
                    .stdin(Stdio::piped())
                    .stderr(Stdio::null())
                    .spawn()?;
                let lines = String::from_iter(values.map(|value| format!("{value}\n")));
                let mut input = child.stdin.take().context("no input")?;
                input.write_all(lines.as_bytes()).ok();
                drop(input);
                Ok(child.wait()?.success())
            }
            Route::RemoteWrite => {
                let url = format!("http://{}/api/v1/write", self.http).parse()?;
                let endpoint = Endpoint::new(url, Some(self.token.clone()));
                write(
                    &RemoteWrite::new(endpoint, Escaping::default()),
                    &metric,
                    values,
                )
            }
            Route::Otlp => {
                let url = format!("http://{}/v1/metrics", self.otlp).parse()?;
                write(&Otlp(Endpoint::new(url, None)), &metric, values)
            }
        }
    }
}

/// Measures a value every two milliseconds, and then sends them with their times.
fn write(writer: &dyn Writer, metric: &str, values: Range<u32>) -> Result<bool> {
    let measure = |value: u32| {
        std::thread::sleep(Duration::from_millis(2));
        (now().whole_millis(), f64::from(value))
    };
    let page = LogPage {
        series: vec![RawSeries {
            key: SeriesKey::new("app", metric).with_label("job", "app"),
            unit: Unit::None,
            kind: Kind::Gauge,
            recorder: Default::default(),
            points: values.map(measure).collect(),
        }],
        ..LogPage::default()
    };
    let report = block_on(async { Ok(writer.write(&page).await) })?;
    Ok(report.is_ok_and(|report| report.rejection.is_none()))
}

fn points(daemon: &Daemon, query: &str) -> Result<Vec<(Timestamp, f64)>> {
    let answer = daemon.client().call(&Evaluate {
        query: query.into(),
        ..Evaluate::default()
    })?;
    Ok(answer
        .series
        .into_iter()
        .flat_map(|one| one.points)
        .collect())
}

/// Sends bursts of all sizes until `is_done`, and returns the values that were acknowledged.
fn send_until(
    inputs: &Inputs,
    route: Route,
    seed: u64,
    (requests, is_done): (&AtomicU32, &AtomicBool),
) -> Result<Vec<u32>> {
    let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
    let mut acknowledged = Vec::new();
    let mut next = 0;
    while !is_done.load(Ordering::Relaxed) {
        let values = next..next + (1 << (random.next_u32() % 10));
        next = values.end;
        if inputs.send(route, values.clone())? {
            acknowledged.extend(values);
            requests.fetch_add(1, Ordering::Relaxed);
        }
        std::thread::sleep(Duration::from_millis(random.next_u64() % 4 * 20));
    }
    Ok(acknowledged)
}

#[test]
fn each_acknowledged_sample_is_in_the_answer_once() -> Result<()> {
    const SEED: u64 = 64;
    let mut lab = LoopbackCluster::new(PROGRAM)?;
    let inputs = Inputs::start(&mut lab)?;
    let requests = ROUTES.map(|_| AtomicU32::new(0));
    let is_done = AtomicBool::new(false);

    let acknowledged = std::thread::scope(|scope| {
        let senders = ROUTES.map(|route| {
            let progress = (&requests[route as usize], &is_done);
            let inputs = &inputs;
            scope.spawn(move || send_until(inputs, route, SEED + route as u64, progress))
        });
        let restarts = (0..3).try_for_each(|_| {
            requests
                .iter()
                .for_each(|count| count.store(0, Ordering::Relaxed));
            eventually("requests on each route", || {
                let counts = requests.iter().map(|count| count.load(Ordering::Relaxed));
                ensure!(counts.min() >= Some(6), "{requests:?}");
                Ok(())
            })?;
            lab.daemons[0].stop()?;
            lab.daemons[0].restart()
        });
        is_done.store(true, Ordering::Relaxed);
        let sent = senders.map(|sender| sender.join().expect("the sender does not panic"));
        restarts.and(sent.into_iter().collect::<Result<Vec<_>>>())
    })?;

    for (route, acknowledged) in ROUTES.iter().zip(acknowledged) {
        eventually(&format!("the samples of {route:?}"), || {
            let stored = points(&lab.daemons[0], &format!("sent_by_{route:?}[1h]"))?;
            let values = BTreeSet::from_iter(stored.iter().map(|(_, value)| *value as u32));
            ensure!(values.len() == stored.len(), "a sample is there twice");
            let lost = Vec::from_iter(acknowledged.iter().filter(|one| !values.contains(one)));
            ensure!(
                lost.is_empty(),
                "of {}, these are lost: {lost:?}",
                acknowledged.len()
            );
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn burst_beyond_the_limit_fails_and_equal_values_all_count() -> Result<()> {
    let mut lab = LoopbackCluster::new(PROGRAM)?;
    lab.start("")?;
    let sample = PushSample {
        metric: "app.hits".into(),
        value: 1.0,
        ..PushSample::default()
    };
    let push = |count| {
        let samples = vec![sample.clone(); count];
        lab.daemons[0].client().call(&Push { samples, ttl: None })
    };
    assert_eq!(push(300)?.accepted, 300);
    let sum = points(&lab.daemons[0], "sum_over_time(app.hits[1h])")?;
    assert_eq!(sum[0].1, 300.0);

    let error = push(6000).expect_err("too many at once").to_string();
    ensure!(
        error.contains("999 of 6000 samples were refused"),
        "{error}"
    );
    Ok(())
}

#[test]
fn pushed_series_lasts_through_a_restart_and_a_crash() -> Result<()> {
    let mut lab = LoopbackCluster::new(PROGRAM)?;
    lab.start("")?;
    lab.run(0, "push app.queue 49 --ttl 1h")?;
    lab.run(0, "push app.queue 50 --ttl 1h")?;
    lab.daemons[0].stop()?;
    lab.daemons[0].restart()?;
    lab.shows(0, "metrics --pushed", "app.queue 50")?;
    let count = points(&lab.daemons[0], "count_over_time(app.queue[1h])")?;
    assert_eq!(count[0].1, 2.0);

    lab.run(0, "push app.done 1 --ttl 8d")?;
    let file = lab.daemons[0].state_dir().join("pushed.json");
    eventually("the file", || {
        ensure!(std::fs::read_to_string(&file)?.contains("app.done"));
        Ok(())
    })?;
    lab.daemons[0].kill()?;
    lab.daemons[0].restart()?;
    lab.daemons[0].wait_until_ready()?;
    assert_eq!(points(&lab.daemons[0], "app.queue")?[0].1, 50.0);
    lab.shows(0, "metrics --pushed", "app.done 1")?;
    lab.shows(0, "metrics --pushed", "app.queue 50")
}

#[test]
fn remote_write_2_is_an_unsupported_media_type() -> Result<()> {
    let mut lab = LoopbackCluster::new(PROGRAM)?;
    let inputs = Inputs::start(&mut lab)?;
    let request = peermon_outbound::http::client()
        .post(format!("http://{}/api/v1/write", inputs.http))
        .bearer_auth(std::fs::read_to_string(&inputs.token)?)
        .header("content-encoding", "snappy")
        .header(
            "content-type",
            "application/x-protobuf;proto=io.prometheus.write.v2.Request",
        );
    let response = block_on(async { Ok(request.body(vec![0]).send().await?) })?;
    assert_eq!(response.status(), 415);
    Ok(())
}
