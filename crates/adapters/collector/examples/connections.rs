//! Measures the cost of the `networks` collector on a host with many TCP connections.
//!
//! ```sh
//! cargo run --release -p peermon-collector --example connections [SOCKETS]
//! ```
//!
//! Child processes hold loopback connections, each of which counts as two sockets. Simulated time
//! advances by one second per round.
#![allow(clippy::print_stdout)]

use peermon_collector::{COLLECTORS, Root, Round, Setup, limits};
use peermon_model::Instant;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::error::Error;
use std::io::{BufRead, BufReader, Read};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant as Clock};

/// Connections per listening address, which must fit in the ephemeral port range.
const PER_ADDRESS: usize = 20_000;
/// File descriptors reserved for uses other than the connections.
const RESERVED_FILES: u64 = 64;
/// Maximum number of child processes.
const PROCESSES_MAX: usize = 200;
/// Argument that makes this program run as a child.
const HOLD: &str = "hold";
/// Number of full scans to measure.
const SCANS: usize = 3;
/// Upper bound on the rounds in one scan.
const ROUNDS_MAX: u64 = 10_000;

fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    if let [hold, network, sockets] = args.as_slice()
        && hold == HOLD
    {
        return hold_sockets(network.parse()?, sockets.parse()?);
    }

    let requested: usize = args.first().map_or(Ok(100_000), |n| n.parse())?;
    let started = Clock::now();
    let holders = SocketHolders::open(requested)?;
    println!(
        "opened {} sockets from {} processes in {:.1} s",
        holders.sockets,
        holders.processes.len(),
        started.elapsed().as_secs_f64()
    );

    let setup = Setup::new(&Root::host(), []);
    let entry = COLLECTORS
        .iter()
        .find(|e| e.name == "networks")
        .ok_or("the networks collector is missing")?;
    let mut collector = (entry.make)(&setup);
    let mut second = 0;

    for scan in 1..=SCANS {
        let mut max = Duration::ZERO;
        let mut total = Duration::ZERO;
        let mut rounds = 0_u64;
        let mut reported = None;
        // A round that costs almost nothing means that the scan has finished.
        while rounds < ROUNDS_MAX {
            second += 1;
            let round = Round::new(Instant::from_millis(second * 1000), &setup)
                .with_interval(limits::NETWORKS_INTERVAL);
            let mut out = Vec::new();
            let before = cpu_time();
            collector.collect(&round, &mut out)?;
            let spent = cpu_time().saturating_sub(before);

            let connections: f64 = out
                .iter()
                .filter(|s| s.metric.name == "peermon_tcp_network_connections")
                .map(|s| s.value)
                .sum();
            if spent < Duration::from_micros(50) && reported == Some(connections) && rounds > 0 {
                break;
            }
            if spent >= Duration::from_micros(50) {
                rounds += 1;
                total += spent;
                max = max.max(spent);
            }
            reported = Some(connections);
        }

        let mean_micros = |d: Duration, n: u64| d.as_secs_f64() * 1e6 / n.max(1) as f64;
        println!(
            "scan {scan}: {} connections in {rounds} rounds (mean {:.0} µs, max {:.0} µs); {:.2} \
             µs per connection, {:.1} ms in total; next scan after {:.0} s",
            reported.unwrap_or_default(),
            mean_micros(total, rounds),
            max.as_secs_f64() * 1e6,
            mean_micros(total, holders.sockets as u64),
            total.as_secs_f64() * 1e3,
            (total * limits::NETWORKS_PAUSE_FACTOR)
                .max(limits::NETWORKS_INTERVAL)
                .as_secs_f64(),
        );

        // Skip the pause between scans.
        second +=
            (total * limits::NETWORKS_PAUSE_FACTOR).as_secs() + limits::NETWORKS_INTERVAL.as_secs();
    }
    Ok(())
}

/// Tries to raise `RLIMIT_NOFILE` and returns how many of the requested sockets can be opened.
fn raise_file_limit(requested: usize) -> usize {
    let limit = getrlimit(Resource::Nofile);
    let need = requested as u64 + RESERVED_FILES;
    let hard_limit = Rlimit {
        current: Some(need),
        maximum: limit.maximum.map(|m| m.max(need)),
    };
    let soft_limit = Rlimit {
        current: limit.maximum.or(Some(need)).map(|m| m.min(need)),
        maximum: limit.maximum,
    };
    if limit.current.is_some_and(|c| c < need) && setrlimit(Resource::Nofile, hard_limit).is_err() {
        setrlimit(Resource::Nofile, soft_limit).ok();
    }

    let current = getrlimit(Resource::Nofile).current.unwrap_or(need);
    requested.min(current.saturating_sub(RESERVED_FILES) as usize)
}

/// Child processes that hold connections open until their stdin is closed.
struct SocketHolders {
    sockets: usize,
    processes: Vec<Child>,
}

impl SocketHolders {
    /// Opens `requested` sockets, using as many children as the file descriptor limit requires.
    fn open(requested: usize) -> Result<SocketHolders, Box<dyn Error>> {
        let per_process = raise_file_limit(requested) / 2 * 2;
        let mut holders = SocketHolders {
            sockets: 0,
            processes: Vec::new(),
        };
        while holders.sockets < requested && holders.processes.len() < PROCESSES_MAX {
            let sockets = per_process.min(requested - holders.sockets);
            let network = holders.processes.len() + 1;
            let mut child = Command::new(std::env::current_exe()?);
            child
                .args([HOLD, &network.to_string(), &sockets.to_string()])
                .stdin(Stdio::piped())
                .stdout(Stdio::piped());
            let mut child = child.spawn()?;

            let mut line = String::new();
            BufReader::new(child.stdout.take().ok_or("child has no stdout")?)
                .read_line(&mut line)?;
            holders.processes.push(child);
            holders.sockets += line.trim().parse::<usize>()?;
        }
        Ok(holders)
    }
}

impl Drop for SocketHolders {
    fn drop(&mut self) {
        for child in &mut self.processes {
            drop(child.stdin.take());
            child.wait().ok();
        }
    }
}

/// Opens connections within `127.0.<network>.0/24`, prints the socket count and waits for EOF.
fn hold_sockets(network: u8, sockets: usize) -> Result<(), Box<dyn Error>> {
    raise_file_limit(sockets);
    let mut streams = Vec::with_capacity(sockets);
    let mut listener: Option<(TcpListener, SocketAddr)> = None;
    for i in 0..sockets / 2 {
        if i.is_multiple_of(PER_ADDRESS) {
            let address = Ipv4Addr::new(127, 0, network, 1 + (i / PER_ADDRESS) as u8);
            let new = TcpListener::bind((address, 0))?;
            let local_addr = new.local_addr()?;
            listener = Some((new, local_addr));
        }
        let Some((listener, local_addr)) = &listener else {
            continue;
        };
        streams.push(TcpStream::connect(local_addr)?);
        streams.push(listener.accept()?.0);
    }

    println!("{}", streams.len());
    std::io::stdin().read_to_end(&mut Vec::new())?;
    Ok(())
}

fn cpu_time() -> Duration {
    let t = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    Duration::new(t.tv_sec.cast_unsigned(), t.tv_nsec as u32)
}
