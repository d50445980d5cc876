//! Measures one real daemon in a cluster of thousands of simulated peers, connected over real
//! sockets.

use super::estimate::Estimate;
use super::{Options, Part};
use anyhow::{Context, Result, ensure};
use peermon_api::{ConnectionExt, GetStatus};
use peermon_bench::fleet::{Cost, costs};
use peermon_bench::table::Table;
use peermon_sim::ClusterEmulator;
use peermon_testbed::{Daemon, DaemonSpec, TestDir};
use rustix::event::{PollFd, PollFlags, Timespec, epoll, poll};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::path::Path;
use std::time::{Duration, Instant};

pub(super) const PART: Part = Part {
    name: "sizes",
    title: "PeerMon: CPU, memory and traffic by cluster size",
    published: "constant CPU and memory from 2 to 2,200 nodes, and up to 0.16 Mbit/s per node.",
    needs_root: false,
    run,
};

/// The clusters run at the same time.
const SIZES: [usize; 4] = [2, 50, 500, 2200];
const WINDOWS: usize = 6;
const WINDOW: Duration = Duration::from_secs(12);
const MIB: f64 = 1024.0 * 1024.0;
const KEY: [u8; 32] = [2; 32];
/// Time for the link to the seed to close, for on-demand collectors to go idle, and for the work
/// that is put off during a daemon's first minute.
const SETTLE: Duration = Duration::from_secs(80);

fn run(options: &Options) -> Result<Table> {
    let peermon = &options.peermon;
    let windows = options.repetitions(WINDOWS);
    let hard_limit = getrlimit(Resource::Nofile).maximum;
    setrlimit(
        Resource::Nofile,
        Rlimit {
            current: hard_limit,
            maximum: hard_limit,
        },
    )
    .context("raising the open file limit")?;

    let rows: Result<Vec<_>> = std::thread::scope(|scope| {
        let start = |&nodes: &usize| {
            // Stagger the clusters so that their waves do not coincide.
            std::thread::sleep(Duration::from_secs(1) / SIZES.len() as u32);
            let epoch = Instant::now();
            scope.spawn(move || Ok(row(nodes, &measure(peermon, nodes, epoch, windows)?)))
        };
        let threads: Vec<_> = SIZES.iter().map(start).collect();
        threads
            .into_iter()
            .map(|t| t.join().expect("measurement thread panicked"))
            .collect()
    });

    let headers = [
        "Nodes",
        "CPU, % of a core",
        "Resident, MiB",
        "Of that, heap and stacks, MiB",
        "Sent, Mbit/s",
    ];
    let note = format!("Windows of {} s: {windows}.", WINDOW.as_secs());
    let mut table = Table::new(&note, &headers);
    table.rows = rows?;
    Ok(table)
}

fn row(nodes: usize, costs: &[Cost]) -> Vec<String> {
    let mean = |field: fn(&Cost) -> f64| Estimate::mean(costs.iter().map(field));
    // Memory in one window depends on the window before, so it gets no interval.
    let peak = |field: fn(&Cost) -> f64| costs.iter().map(field).fold(0.0, f64::max) / MIB;
    vec![
        nodes.to_string(),
        mean(|cost| cost.cpu).times(100.0).to_string(),
        format!("{:.1}", peak(|cost| cost.resident)),
        format!("{:.1}", peak(|cost| cost.anonymous)),
        mean(|cost| cost.bytes).times(8e-6).to_string(),
    ]
}

fn measure(peermon: &Path, nodes: usize, epoch: Instant, windows: usize) -> Result<Vec<Cost>> {
    // Each peer gets its own loopback address to avoid running out of ports.
    let bind = |i| {
        UdpSocket::bind((
            Ipv4Addr::from_bits(Ipv4Addr::LOCALHOST.to_bits() + i as u32),
            0,
        ))
    };
    let sockets: Vec<UdpSocket> = (1..nodes)
        .map(bind)
        .collect::<Result<_, _>>()
        .context("opening a socket for each node: raise `ulimit -Hn`")?;
    let addresses: Vec<SocketAddr> = sockets
        .iter()
        .map(UdpSocket::local_addr)
        .collect::<Result<_, _>>()?;
    let daemon_address = bind(0)?.local_addr()?;
    let mut peers = ClusterEmulator::new(
        &addresses,
        daemon_address,
        KEY,
        peermon_model::Instant::ZERO,
    );

    let spec = DaemonSpec::new("guest", daemon_address)
        .with_seeds([addresses[0]])
        .with_key(KEY)
        .with_config("log.level = 'warn'\nbudget = '0'");
    let directory = TestDir::new()?;
    let daemon = Daemon::start(peermon, None, &directory, spec)?;

    std::thread::scope(|scope| {
        let observer = scope.spawn(|| {
            observe(&daemon, nodes, windows)
                .with_context(|| format!("daemon log:\n{}", daemon.log()))
        });
        forward(&mut peers, &sockets, daemon_address, epoch, || {
            observer.is_finished()
        })?;
        observer.join().expect("observer thread panicked")
    })
}

fn observe(daemon: &Daemon, nodes: usize, windows: usize) -> Result<Vec<Cost>> {
    std::thread::sleep(SETTLE);
    let mut measured = Vec::new();
    for _ in 0..windows {
        measured.extend(costs(std::slice::from_ref(daemon), WINDOW)?);
    }

    let alive = daemon
        .client()
        .call(&GetStatus {})?
        .nodes
        .get("alive")
        .copied()
        .unwrap_or(0);
    let rows = Estimate::mean(measured.iter().map(|cost| cost.rows)).value;
    let received_ratio = rows / (nodes - 1) as f64;
    ensure!(
        alive == nodes && received_ratio > 0.9,
        "the daemon saw {alive} of {nodes} nodes and {:.0}% of their rows: this machine is \
         overloaded",
        received_ratio * 100.0
    );
    Ok(measured)
}

/// Forwards datagrams between the simulated peers and the daemon.
fn forward(
    peers: &mut ClusterEmulator,
    sockets: &[UdpSocket],
    daemon_address: SocketAddr,
    epoch: Instant,
    is_done: impl Fn() -> bool,
) -> Result<()> {
    let now = || peermon_model::Instant::ZERO + epoch.elapsed();
    let poller = epoll::create(epoll::CreateFlags::CLOEXEC)?;
    for (i, socket) in (0..).zip(sockets) {
        epoll::add(
            &poller,
            socket,
            epoll::EventData::new_u64(i),
            epoll::EventFlags::IN,
        )?;
    }

    let mut ready = Vec::with_capacity(16);
    let mut datagram = [0; 2_048];
    while !is_done() {
        // Wait with `poll`, because epoll timeouts have only millisecond resolution.
        poll(
            &mut [PollFd::new(&poller, PollFlags::IN)],
            Some(&Timespec::try_from(peers.deadline() - now())?),
        )?;
        epoll::wait(
            &poller,
            rustix::buffer::spare_capacity(&mut ready),
            Some(&Timespec::default()),
        )?;
        for to in ready.drain(..).map(|event| event.data.u64() as usize) {
            let (len, from) = sockets[to].recv_from(&mut datagram)?;
            if from == daemon_address {
                peers.handle_datagram(now(), to, &datagram[..len]);
            }
        }

        peers.handle_timeout(now());
        while let Some((from, payload)) = peers.poll_transmit() {
            sockets[from].send_to(&payload, daemon_address)?;
        }
    }
    Ok(())
}
