//! Builds a scenario in network namespaces, and runs one test on it.

use super::scenario::{Fault, Scenario};
use anyhow::{Result, anyhow};
use peermon_diagnosis::{Endpoint, Measurements, Report};
use peermon_testbed::{Family, Host, RoutedPath};
use std::io::{self, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

/// Lets competing traffic reach its steady state.
const WARM_UP: Duration = Duration::from_secs(2);
/// The discard port, to which competing traffic goes.
const DISCARD: u16 = 9;
/// The payload of a competing UDP packet.
const DATAGRAM_BYTES: usize = 1200;

struct Lab<'a> {
    scenario: &'a Scenario,
    path: RoutedPath,
    /// Competing traffic ends when this is dropped.
    traffic: Arc<()>,
}

/// Returns the measurements and the time that they took. A test that gives no report is returned
/// as an interrupted one, so that it counts as wrong.
pub(super) fn run(
    peermon: &Path,
    scenario: &Scenario,
    quick: bool,
) -> Result<(Measurements, Duration)> {
    let lab = Lab {
        scenario,
        path: RoutedPath::new()?,
        traffic: Arc::default(),
    };
    lab.build(0)?;
    lab.build(1)?;
    let family = if scenario.is_ipv6 {
        Family::V6Only
    } else {
        Family::Both
    };
    let mut daemons = Vec::from(lab.path.start_daemons(peermon, family, "")?);
    let mut command;
    if scenario.is_visitor {
        daemons.truncate(1);
        command = lab.path.hosts[1].command(peermon);
        command.args(["path", daemons[0].run("path ticket")?.trim()]);
    } else {
        command = std::process::Command::new(peermon);
        command.arg("--api").arg(daemons[0].socket());
        command.args(["path", "a", "b"]);
    }
    for (fault, side) in &scenario.faults {
        lab.inject(*fault, *side)?;
    }
    if Arc::weak_count(&lab.traffic) > 0 {
        std::thread::sleep(WARM_UP);
    }

    let start = Instant::now();
    let output = command
        .arg("--json")
        .args(quick.then_some("--quick"))
        .output()?;
    let measurements = match serde_json::from_slice::<Report>(&output.stdout) {
        Ok(report) => report.measurements,
        Err(_) => Measurements {
            b: Endpoint {
                visitor: scenario.is_visitor,
                ..Endpoint::default()
            },
            interrupted: Some(String::from_utf8_lossy(&output.stderr).into()),
            ..Measurements::default()
        },
    };
    Ok((measurements, start.elapsed()))
}

impl Lab<'_> {
    /// Sets up the direction in which `side` sends, with the faults that are part of its link.
    fn build(&self, side: usize) -> Result<()> {
        let scenario = self.scenario;
        let mut rate = scenario.megabits;
        let mut queue = scenario.queue_ms;
        let mut reorder = None;
        let mut is_shared = false;
        for (fault, _) in scenario.faults.iter().filter(|(_, from)| *from == side) {
            match *fault {
                Fault::Bottleneck { megabits } => rate = megabits,
                Fault::Bufferbloat { queue_ms } => queue = queue_ms,
                Fault::Reordering { one_in } => reorder = Some(one_in.into()),
                Fault::UdpInNetwork { .. } => is_shared = true,
                _ => {}
            }
        }

        self.path.shape(side, rate, queue)?;
        let delay = Duration::from_millis(scenario.rtt_ms.into()) / 2;
        self.path.delay(side, delay, reorder)?;
        if is_shared {
            // Traffic that shares this link ends in the router, where no host can count it.
            self.path.router.shell(&format!(
                "tc qdisc add dev delay{side} root tbf rate {rate}mbit burst 10k latency {queue}ms
                 ip route add 10.99.0.{side} dev delay{side}"
            ))?;
        }

        // A route can select any algorithm, but a namespace's default must be an allowed one.
        let algorithm = scenario.congestion_control;
        self.path.hosts[side].shell(&format!(
            "ip link set eth0 gso_max_segs 1
             ip route change default via 10.77.{side}.254 congctl {algorithm}
             ip -6 route change default via fd77:{side}::fe congctl {algorithm}"
        ))
    }

    fn inject(&self, fault: Fault, side: usize) -> Result<()> {
        let sender = &self.path.hosts[side];
        let receiver = &self.path.hosts[1 - side];
        let drop = |matching: String| self.path.drop_from(side, &matching);
        match fault {
            Fault::Loss { per_10000 } => drop(format!("numgen random mod 10000 < {per_10000}")),
            Fault::LargePacketLoss { per_10000 } => drop(format!(
                "meta length > 1000 numgen random mod 10000 < {per_10000}"
            )),
            Fault::BlackHole { bytes } => drop(format!("meta length > {bytes}")),
            Fault::Policer { kbit, burst_kb } => drop(format!(
                "limit rate over {} bytes/second burst {burst_kb} kbytes",
                kbit * 125
            )),
            Fault::HostShaper { kbit, htb: false } => sender.shell(&format!(
                "tc qdisc add dev eth0 root tbf rate {kbit}kbit burst 16k latency 30ms"
            )),
            Fault::HostShaper { kbit, htb: true } => sender.shell(&format!(
                "tc qdisc add dev eth0 root handle 1: htb default 1
                 tc class add dev eth0 parent 1: classid 1:1 htb rate {kbit}kbit burst 16k cburst 16k
                 tc qdisc add dev eth0 parent 1:1 bfifo limit {}",
                kbit * 5
            )),
            Fault::ReceiveBuffer { bytes } => receiver.shell(&format!(
                "sysctl -w net.ipv4.tcp_rmem='4096 {} {bytes}'",
                bytes.min(131_072)
            )),
            Fault::SendBuffer { bytes } => {
                sender.shell(&format!("sysctl -w net.ipv4.tcp_wmem='4096 16384 {bytes}'"))
            }
            Fault::WindowScaling => receiver.shell("sysctl -w net.ipv4.tcp_window_scaling=0"),
            Fault::Nat => self.path.masquerade(side),
            Fault::UdpFromSender { kbit } => self.send_udp(sender, self.address(1 - side)?, kbit),
            Fault::UdpInNetwork { kbit } => {
                self.send_udp(&self.path.router, [10, 99, 0, side as u8].into(), kbit)
            }
            Fault::TcpFromSender { streams } => self.send_tcp(side, streams),
            Fault::Bottleneck { .. } | Fault::Bufferbloat { .. } | Fault::Reordering { .. } => Ok(()),
        }
    }

    fn address(&self, side: usize) -> Result<IpAddr> {
        if self.scenario.is_ipv6 {
            return Ok(format!("fd77:{side}::1").parse()?);
        }
        Ok(self.path.hosts[side].address())
    }

    fn send_udp(&self, host: &Host, to: IpAddr, kbit: u32) -> Result<()> {
        let any = if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
        let socket = on_host(host, move || UdpSocket::bind(any))?;
        let interval = Duration::from_secs_f64(DATAGRAM_BYTES as f64 * 8e-3 / f64::from(kbit));
        let owner = Arc::downgrade(&self.traffic);
        std::thread::spawn(move || {
            let mut due = Instant::now();
            while owner.strong_count() > 0 {
                due = due.max(Instant::now() - Duration::from_millis(10));
                while due < Instant::now() {
                    socket.send_to(&[0; DATAGRAM_BYTES], (to, DISCARD)).ok();
                    due += interval;
                }
                std::thread::sleep(Duration::from_millis(1));
            }
        });
        Ok(())
    }

    fn send_tcp(&self, side: usize, streams: u32) -> Result<()> {
        let address = SocketAddr::new(self.address(1 - side)?, DISCARD);
        let listener = on_host(&self.path.hosts[1 - side], move || {
            TcpListener::bind(address)
        })?;
        for _ in 0..streams {
            let sending = on_host(&self.path.hosts[side], move || TcpStream::connect(address))?;
            let (mut receiving, _) = listener.accept()?;
            // The connection does not close if its namespace is removed first.
            receiving.set_read_timeout(Some(Duration::from_secs(20)))?;
            sending.set_write_timeout(Some(Duration::from_secs(1)))?;

            let owner = Arc::downgrade(&self.traffic);
            std::thread::spawn(move || fill(sending, &owner));
            std::thread::spawn(move || io::copy(&mut receiving, &mut io::sink()));
        }
        Ok(())
    }
}

fn fill(mut stream: TcpStream, owner: &Weak<()>) {
    let block = vec![0; 64 << 10];
    while owner.strong_count() > 0 {
        let error = stream.write(&block).err();
        if error.is_some_and(|error| error.kind() != io::ErrorKind::WouldBlock) {
            return;
        }
    }
}

/// Opens a socket in the namespace of `host`.
fn on_host<T: Send + 'static>(
    host: &Host,
    open: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T> {
    let opened = host.spawn_thread(open)?.join();
    Ok(opened.map_err(|_| anyhow!("a thread panicked"))???)
}
