//! Measures the latency, throughput and cost of subscriptions between two daemons on loopback.

use anyhow::{Context, Result, bail};
use peermon_api::channels::{Push, PushSample, Watch};
use peermon_api::{ConnectionExt, Next, Subscription};
use peermon_bench::process::ProcessMonitor;
use peermon_bench::table;
use peermon_testbed::{Daemon, DaemonSpec, TestDir, wait_for};
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

const PORT: u16 = 21_900;
const TIMEOUT: Duration = Duration::from_secs(30);
/// Time before each latency measurement, so that all threads involved are asleep.
const PAUSE: Duration = Duration::from_millis(2);
const BUSY_LOOPS_PER_CORE: usize = 8;
/// Samples per push, and pushes in flight, when measuring throughput.
const BATCH: usize = 2000;
const BATCHES_IN_FLIGHT: usize = 16;
const HOST_METRICS: [&str; 10] = [
    "cpu.busy",
    "peermon_cpu_user_ratio",
    "peermon_cpu_system_ratio",
    "cpu.iowait",
    "cpu.steal",
    "load.1",
    "node_load5",
    "mem.available",
    "node_network_receive_bytes_total{device=lo}",
    "node_network_transmit_bytes_total{device=lo}",
];

pub(crate) fn run(peermon: &Path, duration: Duration) -> Result<()> {
    let directory = TestDir::new()?;
    let source = start(peermon, &directory, "source", PORT)?;
    let subscriber = start(peermon, &directory, "subscriber", PORT + 1)?;
    let mut stream = subscriber.client().subscribe(&watch(&["bench.*"], None))?;
    receive(&mut stream, 1)?;
    let phase = duration / 5;

    let idle = latency(&source, &mut stream, phase)?;
    let loaded = thread::scope(|scope| {
        let end = Instant::now() + phase;
        for _ in 0..BUSY_LOOPS_PER_CORE * thread::available_parallelism()?.get() {
            scope.spawn(move || while Instant::now() < end {});
        }
        latency(&source, &mut stream, phase)
    })?;
    table::print(
        &[
            "latency, µs",
            "TCP median",
            "TCP p99",
            "push median",
            "push p99",
            "ratio",
        ],
        &[
            latency_row("idle", idle),
            latency_row("8 busy loops per core", loaded),
        ],
    );
    println!("target: push to remote subscriber within 10 times the median TCP round trip\n");

    perturbation(&source, &subscriber, phase)?;
    throughput(&source, &subscriber, &mut stream, phase)
}

fn start(peermon: &Path, directory: &TestDir, name: &str, port: u16) -> Result<Daemon> {
    let address = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let spec = DaemonSpec::new(name, address(port))
        .with_seeds([address(PORT)])
        .without_probes()
        .with_config("cpu_budget = \"100%\"\n");
    let daemon = Daemon::start(peermon, None, directory, spec)?;
    wait_for("the API", TIMEOUT, || {
        daemon
            .client()
            .call(&samples(1))
            .map(drop)
            .map_err(|error| error.to_string())
    })?;
    Ok(daemon)
}

fn watch(selectors: &[&str], interval: Option<f64>) -> Watch {
    Watch {
        selector: selectors.iter().map(ToString::to_string).collect(),
        nodes: Some("source".into()),
        interval,
        ..Watch::default()
    }
}

/// Returns samples of up to 100 series.
fn samples(count: usize) -> Push {
    let sample = |index: usize| PushSample {
        metric: format!("bench.s{}", index % 100),
        value: index as f64 / 8.0,
        ..PushSample::default()
    };
    Push {
        samples: (0..count).map(sample).collect(),
        ttl: None,
    }
}

/// Reads at least `count` samples, and returns how many it read.
fn receive(stream: &mut Subscription<Watch>, count: usize) -> Result<usize> {
    let mut received = 0;
    while received < count {
        match stream.next_timeout(TIMEOUT)? {
            Next::Item(update) => received += update.samples.len(),
            Next::Timeout | Next::Closed => bail!("received {received} of {count} samples"),
        }
    }
    Ok(received)
}

/// Alternates between a TCP round trip and a push that a remote client reads. Returns their times.
fn latency(
    source: &Daemon,
    stream: &mut Subscription<Watch>,
    duration: Duration,
) -> Result<[Vec<Duration>; 2]> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let mut socket = TcpStream::connect(listener.local_addr()?)?;
    let (mut echo, _) = listener.accept()?;
    socket.set_nodelay(true)?;
    echo.set_nodelay(true)?;
    let mut message = [0; 32];
    thread::spawn(move || {
        while echo
            .read_exact(&mut message)
            .and_then(|()| echo.write_all(&message))
            .is_ok()
        {}
    });

    let client = source.client();
    let request = samples(1);
    let mut tcp = Vec::new();
    let mut push = Vec::new();
    let end = Instant::now() + duration;
    while push.is_empty() || Instant::now() < end {
        thread::sleep(PAUSE);
        let started = Instant::now();
        socket.write_all(&message)?;
        socket.read_exact(&mut message)?;
        tcp.push(started.elapsed());

        thread::sleep(PAUSE);
        let started = Instant::now();
        client.call(&request)?;
        receive(stream, 1)?;
        push.push(started.elapsed());
    }
    Ok([tcp, push])
}

fn latency_row(name: &str, times: [Vec<Duration>; 2]) -> Vec<String> {
    let [tcp, push] = times.map(|mut times| {
        times.sort();
        [50, 99].map(|percent| times[times.len() * percent / 100].as_secs_f64() * 1e6)
    });
    let mut row = vec![name.to_string()];
    row.extend(tcp.iter().chain(&push).map(|micros| format!("{micros:.0}")));
    row.push(format!("{:.1}", push[0] / tcp[0]));
    row
}

/// Reads for `duration`, calling `on_progress` with the total. Returns the samples per second, and
/// the fraction of a core that `daemon` used.
fn measure(
    daemon: &Daemon,
    stream: &mut Subscription<Watch>,
    duration: Duration,
    mut on_progress: impl FnMut(usize),
) -> Result<(f64, f64)> {
    let mut monitor = ProcessMonitor::new(daemon.pid().context("the daemon has stopped")?);
    let before = monitor.sample()?;
    let started = Instant::now();
    let mut total = 0;
    while let Some(remaining) = duration.checked_sub(started.elapsed()) {
        if let Next::Item(update) = stream.next_timeout(remaining)? {
            total += update.samples.len();
            on_progress(total);
        }
    }
    Ok((
        total as f64 / started.elapsed().as_secs_f64(),
        before.rates_until(&monitor.sample()?).cpu,
    ))
}

fn perturbation(source: &Daemon, subscriber: &Daemon, duration: Duration) -> Result<()> {
    let mut monitor = ProcessMonitor::new(source.pid().context("the daemon has stopped")?);
    let before = monitor.sample()?;
    thread::sleep(duration);
    let idle = before.rates_until(&monitor.sample()?).cpu * 100.0;

    let mut stream = subscriber
        .client()
        .subscribe(&watch(&HOST_METRICS, Some(0.1)))?;
    receive(&mut stream, HOST_METRICS.len())?;
    let (rate, cpu) = measure(source, &mut stream, duration, drop)?;
    println!(
        "ten metrics at 10 Hz ({rate:.0} samples/s) add {:.2}% of a core to the source's \
         {idle:.2}%\ntarget: under 1%\n",
        cpu * 100.0 - idle
    );
    Ok(())
}

fn throughput(
    source: &Daemon,
    subscriber: &Daemon,
    stream: &mut Subscription<Watch>,
    duration: Duration,
) -> Result<()> {
    let (in_flight, delivered) = std::sync::mpsc::sync_channel(BATCHES_IN_FLIGHT);
    let client = source.client();
    let request = samples(BATCH);
    let pusher = thread::spawn(move || {
        while in_flight.send(()).is_ok() {
            client.call(&request)?;
        }
        anyhow::Ok(())
    });

    let mut batches = 0;
    let (rate, cpu) = measure(subscriber, stream, duration, move |total| {
        batches += delivered.try_iter().take(total / BATCH - batches).count();
    })?;
    pusher.join().expect("the pushing thread does not panic")?;
    println!(
        "{rate:.0} samples/s reached one client, with the subscriber's daemon at {:.0}% of a \
         core\ntarget: 500000 samples/s on one core",
        cpu * 100.0
    );
    Ok(())
}
