//! Loopback traffic from the kernel's counters, which include IP headers and count each fragment as
//! a packet.

use anyhow::{Context, Result};
use peermon_bench::figures::Figures;
use std::time::{Duration, Instant};

/// Loopback traffic during an interval.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Loopback {
    bytes: u64,
    packets: u64,
    seconds: f64,
}

impl Loopback {
    /// Sleeps for `duration` and returns the traffic in that time.
    pub(crate) fn measure(duration: Duration) -> Result<Loopback> {
        Loopback::during(|| std::thread::sleep(duration))
    }

    fn during(work: impl FnOnce()) -> Result<Loopback> {
        let start = Instant::now();
        let before = now()?;
        work();
        let after = now()?;
        let bytes = after.0.saturating_sub(before.0);
        let packets = after.1.saturating_sub(before.1);
        Ok(Loopback {
            bytes,
            packets,
            seconds: start.elapsed().as_secs_f64(),
        })
    }

    /// Records the rates per node.
    pub(crate) fn put(&self, figures: &mut Figures, nodes: usize) {
        let per_node = |n: u64| n as f64 / self.seconds / nodes as f64;
        figures.put("sent.bytes", per_node(self.bytes));
        figures.put("sent.packets", per_node(self.packets));
    }
}

/// Returns the total bytes and packets sent over loopback.
fn now() -> Result<(u64, u64)> {
    let path = "/proc/self/net/dev";
    let text = std::fs::read_to_string(path).with_context(|| format!("reading {path}"))?;
    parse(&text).with_context(|| format!("{path} has no entry for lo"))
}

/// Parses the transmit counters, which are in columns 9 and 10.
fn parse(text: &str) -> Option<(u64, u64)> {
    let mut columns = text
        .lines()
        .find_map(|l| l.trim_start().strip_prefix("lo:"))?
        .split_whitespace()
        .skip(8);
    Some((columns.next()?.parse().ok()?, columns.next()?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_counters_are_parsed() {
        let text = "Inter-|   Receive |  Transmit\n face |bytes packets errs drop fifo frame \
                    compressed multicast|bytes packets\neth0: 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 \
                    16\n    lo: 100 2 0 0 0 0 0 0 300 4 0 0 0 0 0 0\n";
        assert_eq!(parse(text), Some((300, 4)));
        assert_eq!(parse("eth0: 1 2 3"), None);
        assert!(now().is_ok());
    }

    #[test]
    fn byte_count_includes_headers() {
        let socket = std::net::UdpSocket::bind("127.0.0.1:0").expect("a port");
        let to = socket.local_addr().expect("its address");
        let sent = Loopback::during(|| drop(socket.send_to(&[0; 100], to))).expect("counters");
        // Other programs also use loopback, so check only a lower bound.
        assert!(sent.bytes >= 128 && sent.packets >= 1, "{sent:?}");
    }
}
