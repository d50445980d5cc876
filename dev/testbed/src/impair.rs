use std::fmt::Write;

/// The network faults applied to one host. The default has none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Impairment {
    /// Percentage of incoming packets dropped at random.
    pub loss_percent: u8,
    /// Indices of the hosts whose packets this host drops.
    pub drop_from: Vec<usize>,
    /// Outgoing rate limit in bits per second, if any.
    pub rate_bits: Option<u64>,
    /// Size of the rate limiter's queue. Defaults to 50 ms of traffic, as in a small switch.
    pub queue_bytes: Option<u32>,
}

/// Returns an nftables script that atomically replaces a host's ruleset.
pub(crate) fn rules(impairment: &Impairment, blocked_macs: &[String]) -> String {
    // Declare the table first, so that deleting it cannot fail.
    let mut text = "table inet testbed\ndelete table inet testbed\n".to_string();

    let mut drops = String::new();
    // Match on MAC addresses to cover neighbour discovery, multicast and both address families.
    if !blocked_macs.is_empty() {
        let _ = writeln!(
            drops,
            "iifname \"eth0\" ether saddr {{ {} }} drop",
            blocked_macs.join(", ")
        );
    }
    if impairment.loss_percent > 0 {
        let _ = writeln!(
            drops,
            "iifname \"eth0\" numgen random mod 100 < {} drop",
            impairment.loss_percent
        );
    }

    if !drops.is_empty() {
        let _ = writeln!(
            text,
            "table inet testbed {{\nchain in {{\ntype filter hook input priority 0; policy \
             accept;\n{drops}}}\n}}"
        );
    }
    text
}
