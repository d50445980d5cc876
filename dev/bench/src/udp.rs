//! The kernel's UDP counters. Receive buffer overflows indicate that the machine was too busy for a
//! valid measurement.

use anyhow::{Context, Result};

/// Cumulative UDP counters of the current network namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UdpCounters {
    /// Datagrams sent.
    pub sent: u64,
    /// Datagrams dropped because a receive buffer was full.
    pub lost: u64,
}

impl UdpCounters {
    /// Reads the counters.
    ///
    /// # Errors
    ///
    /// Fails if `/proc/self/net/snmp` cannot be read or parsed.
    pub fn now() -> Result<UdpCounters> {
        let path = "/proc/self/net/snmp";
        let text = std::fs::read_to_string(path).with_context(|| format!("reading {path}"))?;
        parse(&text).with_context(|| format!("{path} has no UDP counters"))
    }

    /// Returns the fraction of the datagrams sent since `before` that were dropped.
    pub fn lost_since(&self, before: &UdpCounters) -> f64 {
        let sent = self.sent.saturating_sub(before.sent).max(1);
        self.lost.saturating_sub(before.lost) as f64 / sent as f64
    }
}

/// Parses the two `Udp:` lines: names, then values.
fn parse(text: &str) -> Option<UdpCounters> {
    let mut lines = text.lines().filter_map(|l| l.strip_prefix("Udp:"));
    let names = lines.next()?;
    let values = lines.next()?;
    let value = |name| {
        names
            .split_whitespace()
            .zip(values.split_whitespace())
            .find(|(n, _)| *n == name)?
            .1
            .parse()
            .ok()
    };
    Some(UdpCounters {
        sent: value("OutDatagrams")?,
        lost: value("RcvbufErrors")?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn udp_counters_are_parsed() {
        let text = "Tcp: A OutDatagrams\nTcp: 1 2\nUdp: InDatagrams OutDatagrams \
                    RcvbufErrors\nUdp: 7 40 3\nUdpLite: RcvbufErrors\n";
        let counts = UdpCounters { sent: 40, lost: 3 };
        assert_eq!(parse(text), Some(counts));
        assert!((counts.lost_since(&UdpCounters { sent: 20, lost: 2 }) - 0.05).abs() < 1e-9);
        assert_eq!(parse("Udp: OutDatagrams\nUdp: 7\n"), None);
        assert!(UdpCounters::now().is_ok());
    }
}
