//! Measures the overhead of the eBPF programs. Run it as root:
//!
//! ```text
//! cargo run --release -p peermon-ebpf --example overhead [SECONDS [busy]]
//! ```
//!
//! With `busy`, it also generates CPU, disk and TCP load.
#![allow(clippy::print_stdout)]

use peermon_ebpf::{Capture, OBJECT_ORIGIN, enable_stats};
use peermon_model::Instant;
use std::error::Error;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::num::NonZero;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant as Clock};
use std::{fs, io, thread};

/// The daemon's default period.
const PERIOD: Duration = Duration::from_secs(1);
/// Measurements with and without the programs. The median filters out background noise.
const REPEATS: usize = 7;

fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let seconds: u32 = arguments.next().map_or(Ok(10), |n| n.parse())?;
    if arguments.next().is_none() {
        return measure(seconds);
    }

    let stop = AtomicBool::new(false);
    let trips = AtomicU64::new(0);
    thread::scope(|s| {
        s.spawn(|| ping_pong(&stop, &trips));
        let comparison = compare(&trips);
        for _ in 0..2 * thread::available_parallelism().map_or(1, NonZero::get) {
            s.spawn(|| cpu_load(&stop));
        }
        s.spawn(|| disk_load(&stop));
        let result = comparison.and_then(|()| measure(seconds));
        stop.store(true, Ordering::Relaxed);
        result
    })
}

/// Loads the programs and prints the cost of running and reading them.
fn measure(seconds: u32) -> Result<(), Box<dyn Error>> {
    let started = Clock::now();
    let cpu_before = thread_cpu_seconds();
    let mut capture = Capture::load()?;
    let wall = started.elapsed().as_secs_f64() * 1e3;
    let cpu = (thread_cpu_seconds() - cpu_before) * 1e3;
    println!("eBPF object: {OBJECT_ORIGIN}; loaded in {wall:.1} ms ({cpu:.1} ms of CPU time)");
    for (probe, error) in capture.rejected() {
        println!("{probe} unavailable: {error}");
    }

    let stats_guard = enable_stats()?;
    let start = Clock::now();
    let mut reads = Vec::new();
    let mut samples = Vec::new();
    for n in 1..=seconds {
        thread::sleep((PERIOD * n).saturating_sub(start.elapsed()));
        samples.clear();
        let before = thread_cpu_seconds();
        capture.read(
            Instant::from_nanos(start.elapsed().as_nanos() as u64),
            &mut samples,
        )?;
        reads.push(thread_cpu_seconds() - before);
    }

    let elapsed = start.elapsed().as_secs_f64();
    println!(
        "{:<22} {:>12} {:>10} {:>16}",
        "tracepoint", "events/s", "ns/event", "% of one core"
    );
    let mut total = Duration::ZERO;
    for stats in capture.program_stats()? {
        let ns_per_event = stats.time.as_nanos() as f64 / stats.events.max(1) as f64;
        let percent = stats.time.as_secs_f64() / elapsed * 100.0;
        println!(
            "{:<22} {:>12.0} {ns_per_event:>10.0} {percent:>15.3}%",
            stats.tracepoint,
            stats.events as f64 / elapsed
        );
        total += stats.time;
    }
    drop(stats_guard);
    println!(
        "{:<22} {:>12} {:>10} {:>15.3}%",
        "total",
        "",
        "",
        total.as_secs_f64() / elapsed * 100.0
    );

    reads.sort_by(f64::total_cmp);
    let median = reads[reads.len() / 2] * 1e6;
    println!(
        "read: median {median:.0} µs of CPU time per period, {} samples",
        samples.len()
    );
    for s in samples.iter().filter(|s| s.metric.labels.is_empty()) {
        println!("{:<44} {:.9}", s.metric.name, s.value);
    }
    Ok(())
}

/// Compares the loopback TCP round-trip rate with and without the programs.
///
/// This is the worst case: a round trip consists of little more than two context switches, two
/// wake-ups and about four segments.
fn compare(trips: &AtomicU64) -> Result<(), Box<dyn Error>> {
    let rate = || {
        let started = Clock::now();
        let before = trips.load(Ordering::Relaxed);
        thread::sleep(PERIOD);
        (trips.load(Ordering::Relaxed) - before) as f64 / started.elapsed().as_secs_f64()
    };

    let mut without = Vec::new();
    let mut with = Vec::new();
    for _ in 0..REPEATS {
        without.push(rate());
        let capture = Capture::load()?;
        with.push(rate());
        drop(capture);
    }

    for list in [&mut without, &mut with] {
        list.sort_by(f64::total_cmp);
    }
    let a = without[REPEATS / 2];
    let b = with[REPEATS / 2];
    println!(
        "round trips/s: {a:.0} without eBPF, {b:.0} with; overhead {:.0} ns each",
        (1.0 / b - 1.0 / a) * 1e9
    );
    Ok(())
}

fn ping_pong(stop: &AtomicBool, trips: &AtomicU64) {
    let exchange = || -> io::Result<()> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let mut client = TcpStream::connect(listener.local_addr()?)?;
        let (mut server, _) = listener.accept()?;
        for stream in [&client, &server] {
            stream.set_nodelay(true)?;
        }

        thread::spawn(move || {
            let mut byte = [0];
            while server
                .read_exact(&mut byte)
                .and_then(|()| server.write_all(&byte))
                .is_ok()
            {}
        });

        let mut byte = [7];
        while !stop.load(Ordering::Relaxed) {
            client.write_all(&byte)?;
            client.read_exact(&mut byte)?;
            trips.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    };
    if let Err(e) = exchange() {
        println!("cannot generate TCP load: {e}");
    }
}

/// Alternates between spinning and sleeping.
fn cpu_load(stop: &AtomicBool) {
    while !stop.load(Ordering::Relaxed) {
        let until = Clock::now() + Duration::from_micros(500);
        while Clock::now() < until {}
        thread::sleep(Duration::from_micros(50));
    }
}

fn disk_load(stop: &AtomicBool) {
    let path = std::env::temp_dir().join(format!("peermon-ebpf-cost-{}", std::process::id()));
    let write = || -> io::Result<()> {
        let mut file = fs::File::create(&path)?;
        while !stop.load(Ordering::Relaxed) {
            file.write_all(&[0; 4096])?;
            file.sync_data()?;
        }
        Ok(())
    };
    if let Err(e) = write() {
        println!("cannot generate disk load: {e}");
    }
    fs::remove_file(&path).ok();
}

fn thread_cpu_seconds() -> f64 {
    let t = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    t.tv_sec as f64 + t.tv_nsec as f64 / 1e9
}
