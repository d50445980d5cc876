//! One real daemon, with this machine's collectors, in a cluster of thousands that a [`Stage`] plays on real sockets.

use crate::table;
use anyhow::{Context, Result, ensure};
use peermon_api::Service;
use peermon_bench::fleet::{Cost, costs};
use peermon_sim::Stage;
use peermon_testbed::{Daemon, Directory, Spec};
use rustix::event::{PollFd, PollFlags, Timespec, epoll, poll};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::path::Path;
use std::time::{Duration, Instant};

const KEY: [u8; 32] = [2; 32];
/// Until the link to the seed has ended, and what nobody asks for rests.
const SETTLE: Duration = Duration::from_secs(40);
/// How the daemon is configured: as it comes, and without self-probes and processes, and with the shortest memory.
const KINDS: [(&str, &str); 2] =
    [("as it comes", ""), ("frugal", "memory.keep = \"1min\"\nprocesses = \"off\"\nprobes.without = [\"all\"]\n")];

pub(crate) fn run(peermon: &Path, sizes: &[usize], length: Duration) -> Result<()> {
    let most = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: most, maximum: most }).context("allowing this process more files")?;
    let runs: Vec<_> = sizes.iter().flat_map(|nodes| KINDS.map(|kind| (*nodes, kind))).collect();
    let rows: Result<Vec<_>> = std::thread::scope(|scope| {
        let start = |&(nodes, (kind, config)): &(usize, (&'static str, &'static str))| {
            // so that their waves do not meet
            std::thread::sleep(Duration::from_secs(1) / runs.len() as u32);
            let began = Instant::now();
            scope.spawn(move || Ok(row(nodes, kind, &measure(peermon, nodes, config, began, length)?)))
        };
        let threads: Vec<_> = runs.iter().map(start).collect();
        threads.into_iter().map(|t| t.join().expect("it does not panic")).collect()
    });
    let heads = ["", "nodes", "% of a core", "resident, MB", "heap, MB", "wake-ups/s", "sent, kB/s", "datagrams/s", "rows / new"];
    table::print(&heads, &rows?);
    Ok(())
}

fn row(nodes: usize, kind: &str, c: &Cost) -> Vec<String> {
    let figures = [
        (nodes as f64, 0),
        (c.cpu * 100.0, 2),
        (c.resident / 1e6, 1),
        (c.anonymous / 1e6, 1),
        (c.wakeups, 0),
        (c.bytes / 1e3, 1),
        (c.datagrams, 0),
        (c.redundancy, 2),
    ];
    std::iter::once(kind.into()).chain(figures.map(|(value, digits)| format!("{value:.digits$}"))).collect()
}

fn measure(peermon: &Path, nodes: usize, config: &str, began: Instant, length: Duration) -> Result<Cost> {
    // an address each, or there would be too few ports
    let bind = |i| UdpSocket::bind((Ipv4Addr::from_bits(Ipv4Addr::LOCALHOST.to_bits() + i as u32), 0));
    let sockets: Vec<UdpSocket> =
        (1..nodes).map(bind).collect::<Result<_, _>>().context("opening a socket for each node: raise `ulimit -Hn`")?;
    let addresses: Vec<SocketAddr> = sockets.iter().map(UdpSocket::local_addr).collect::<Result<_, _>>()?;
    let guest = bind(0)?.local_addr()?;
    let mut stage = Stage::new(&addresses, guest, KEY, peermon_model::Instant::ZERO);
    let spec = Spec {
        name: "guest".into(),
        listen: guest,
        http: None,
        join: vec![addresses[0]],
        key: KEY,
        config: format!("discovery.enabled = false\nlog.level = \"warn\"\nbudget = \"0\"\n{config}"),
        flags: Vec::new(),
    };
    let directory = Directory::new()?;
    let daemon = Daemon::start(peermon, None, &directory, spec)?;
    std::thread::scope(|scope| {
        let watcher = scope.spawn(|| watch(&daemon, nodes, length).with_context(|| format!("its log:\n{}", daemon.log())));
        play(&mut stage, &sockets, guest, began, || watcher.is_finished())?;
        watcher.join().expect("it does not panic")
    })
}

fn watch(daemon: &Daemon, nodes: usize, length: Duration) -> Result<Cost> {
    std::thread::sleep(SETTLE);
    let cost = costs(std::slice::from_ref(daemon), length)?[0];
    let alive = daemon.ask().status()?.nodes.get("alive").copied().unwrap_or(0);
    let share = cost.rows / (nodes - 1) as f64;
    ensure!(
        alive == nodes && share > 0.95,
        "the daemon saw {alive} of {nodes} nodes and {:.0} % of their rows: this machine is too busy, try fewer",
        share * 100.0
    );
    Ok(cost)
}

/// Carries datagrams between a stage and its guest.
fn play(stage: &mut Stage, sockets: &[UdpSocket], guest: SocketAddr, began: Instant, is_over: impl Fn() -> bool) -> Result<()> {
    let now = || peermon_model::Instant::ZERO + began.elapsed();
    let all = epoll::create(epoll::CreateFlags::CLOEXEC)?;
    for (i, socket) in (0..).zip(sockets) {
        epoll::add(&all, socket, epoll::EventData::new_u64(i), epoll::EventFlags::IN)?;
    }
    let (mut ready, mut datagram) = (Vec::with_capacity(16), [0; 2_048]);
    while !is_over() {
        // epoll's own timeout is in whole milliseconds
        poll(&mut [PollFd::new(&all, PollFlags::IN)], Some(&Timespec::try_from(stage.deadline() - now())?))?;
        epoll::wait(&all, rustix::buffer::spare_capacity(&mut ready), Some(&Timespec::default()))?;
        for to in ready.drain(..).map(|event| event.data.u64() as usize) {
            let (length, from) = sockets[to].recv_from(&mut datagram)?;
            if from == guest {
                stage.handle_datagram(now(), to, &datagram[..length]);
            }
        }
        stage.handle_timeout(now());
        while let Some((from, payload)) = stage.poll_transmit() {
            sockets[from].send_to(&payload, guest)?;
        }
    }
    Ok(())
}
