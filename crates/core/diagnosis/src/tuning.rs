//! Checks of a host's settings that need no measurement.

use crate::HostFacts;
use crate::units::{bit_rate, delay};
use peermon_api::doctor::Check;
use peermon_model::units::bytes;

/// Checks whether a host can fill its link on paths of up to `rtt` seconds.
pub fn check(facts: &HostFacts, rtt: f64) -> Vec<Check> {
    let mut checks = Vec::new();
    let interface = &facts.interface;
    let speed = facts.link_bits_per_second.unwrap_or(1e9);

    let window = speed / 8.0 * rtt;
    for (name, setting) in [
        ("receive buffer", "net.ipv4.tcp_rmem"),
        ("send buffer", "net.ipv4.tcp_wmem"),
    ] {
        let Some(limit) = facts.sysctl(setting) else {
            continue;
        };
        let detail = format!(
            "up to {}; {} at {} needs {}",
            bytes(limit),
            bit_rate(speed),
            delay(rtt),
            bytes(2.0 * window)
        );
        checks.push(Check::new(
            name,
            limit >= 2.0 * window,
            detail,
            buffer_command(setting, window),
        ));
    }

    let jumbo = facts.mtu.is_some_and(|mtu| (1501..65536).contains(&mtu));
    for (name, setting, relevant) in [
        ("window scaling", "net.ipv4.tcp_window_scaling", true),
        ("selective ACKs", "net.ipv4.tcp_sack", true),
        ("TCP timestamps", "net.ipv4.tcp_timestamps", true),
        ("buffer autotuning", "net.ipv4.tcp_moderate_rcvbuf", true),
        ("MTU probing", "net.ipv4.tcp_mtu_probing", jumbo),
    ] {
        if let Some(value) = facts.sysctl(setting).filter(|_| relevant) {
            checks.push(Check::new(
                name,
                value > 0.0,
                format!("{setting} is {value}"),
                format!("sysctl -w {setting}=1"),
            ));
        }
    }

    if facts.link_bits_per_second.is_some() {
        let duplex = if facts.half_duplex { "half" } else { "full" };
        let detail = format!("{interface} runs at {}, {duplex} duplex", bit_rate(speed));
        checks.push(Check::new(
            "link",
            !facts.half_duplex,
            detail,
            format!("ethtool -s {interface} autoneg on"),
        ));
    }
    if let Some(pcie) = &facts.pcie {
        let detail = format!("the slot carries {}", bit_rate(pcie.bits_per_second()));
        let fix = format!("move the card to an x{} slot", pcie.max_lanes);
        checks.push(Check::new(
            "PCIe link",
            pcie.bits_per_second() >= speed,
            detail,
            fix,
        ));
    }
    if let Some(governor) = facts.governor.as_ref().filter(|_| speed > 1e10) {
        checks.push(Check::new(
            "CPU governor",
            governor == "performance",
            governor,
            "cpupower frequency-set -g performance",
        ));
    }
    checks
}

/// Returns the command that makes room for `window` bytes, the kernel's overhead and recovery
/// from loss.
pub(crate) fn buffer_command(setting: &str, window: f64) -> String {
    let limit = ((4.0 * window) as u64)
        .clamp(4 << 20, 1 << 30)
        .next_power_of_two();
    format!("sysctl -w {setting}='4096 131072 {limit}'")
}
