//! Draws a path and its faults from a seed.

use anyhow::{Result, ensure};
use clap::ValueEnum;
use peermon_diagnosis::{Direction, Domain};
use peermon_sim::Rng;
use serde::{Deserialize, Serialize};
use std::fmt;

/// One in this many consecutive seeds is tested as a visitor.
const VISITOR_ONE_IN: u64 = 3;

/// The kinds of fault.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(super) enum Kind {
    Loss,
    LargePacketLoss,
    Reordering,
    BlackHole,
    Policer,
    HostShaper,
    Bottleneck,
    Bufferbloat,
    CompetingTraffic,
    ReceiveBuffer,
    SendBuffer,
    WindowScaling,
    Nat,
}

/// A fault with its parameters.
#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    Loss { per_10000: u32 },
    LargePacketLoss { per_10000: u32 },
    Reordering { one_in: u32 },
    BlackHole { bytes: u32 },
    Policer { kbit: u32, burst_kb: u32 },
    HostShaper { kbit: u32, htb: bool },
    Bottleneck { megabits: u32 },
    Bufferbloat { queue_ms: u32 },
    UdpFromSender { kbit: u32 },
    UdpInNetwork { kbit: u32 },
    TcpFromSender { streams: u32 },
    ReceiveBuffer { bytes: u32 },
    SendBuffer { bytes: u32 },
    WindowScaling,
    Nat,
}

/// The finding that a fault should produce.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Cause {
    pub(super) rule: String,
    pub(super) domain: Domain,
    pub(super) direction: Option<Direction>,
}

pub(super) struct Scenario {
    seed: u64,
    pub(super) megabits: u32,
    pub(super) rtt_ms: u32,
    pub(super) queue_ms: u32,
    pub(super) is_ipv6: bool,
    /// Whether B runs the test with a ticket, instead of as a member.
    pub(super) is_visitor: bool,
    pub(super) congestion_control: &'static str,
    /// Each fault, and the side that sends the affected traffic.
    pub(super) faults: Vec<(Fault, usize)>,
}

impl Scenario {
    /// Draws a scenario, with the faults in `chosen` if there are any.
    pub(super) fn draw(seed: u64, chosen: &[Kind]) -> Result<Scenario> {
        let rng = &mut Rng::new(seed);
        let kinds = match chosen {
            [] => draw_kinds(rng),
            _ => chosen.to_vec(),
        };
        ensure!(
            kinds.len() < 2 || matches!(kinds[..], [a, b] if can_coexist(a, b)),
            "--faults takes one fault, or two that do not cancel each other"
        );

        let mut scenario = Scenario {
            seed,
            megabits: spread(rng, 10.0, 100.0),
            rtt_ms: pick(rng, &[2, 6, 10, 20, 30, 40, 60, 80]),
            queue_ms: spread(rng, 20.0, 60.0),
            is_ipv6: rng.random_bool(0.2),
            is_visitor: seed.is_multiple_of(VISITOR_ONE_IN),
            congestion_control: pick(rng, &["cubic", "cubic", "bbr", "reno"]),
            faults: Vec::new(),
        };
        if kinds.iter().any(|kind| kind.limits_window()) {
            // A small window is a fault only if the path needs a large one.
            scenario.rtt_ms = scenario.rtt_ms.max(1200 / scenario.megabits).min(80);
        }

        let mut side = rng.below(2);
        for (index, kind) in kinds.iter().enumerate() {
            if index == 1 && (!can_share_direction(kinds[0], *kind) || rng.random_bool(0.2)) {
                side = 1 - side;
            }
            let fault = scenario.draw_fault(rng, *kind, &kinds);
            // NAT shows in the connections that a host opens, and a visitor opens all of them.
            let is_before_visitor = scenario.is_visitor && *kind == Kind::Nat;
            scenario
                .faults
                .push((fault, if is_before_visitor { 1 } else { side }));
        }
        Ok(scenario)
    }

    pub(super) fn causes(&self) -> Vec<Cause> {
        let cause = |&(fault, side): &(Fault, usize)| {
            let hosts = [Domain::HostA, Domain::HostB];
            let sender = hosts[side];
            let receiver = hosts[1 - side];
            let (rule, domain) = match fault {
                Fault::Loss { .. } | Fault::LargePacketLoss { .. } => ("loss", Domain::Network),
                Fault::Reordering { .. } => ("reordering", Domain::Network),
                Fault::BlackHole { .. } => ("mtu_black_hole", Domain::Network),
                Fault::Policer { .. } => ("policer", Domain::Network),
                Fault::HostShaper { .. } => ("host_shaper", sender),
                Fault::Bottleneck { .. } => ("bottleneck", Domain::Network),
                Fault::Bufferbloat { .. } => ("bufferbloat", Domain::Network),
                Fault::UdpInNetwork { .. } => ("competing_traffic", Domain::Network),
                Fault::UdpFromSender { .. } | Fault::TcpFromSender { .. } => {
                    ("competing_traffic", sender)
                }
                Fault::ReceiveBuffer { .. } => ("receive_buffer", receiver),
                Fault::SendBuffer { .. } => ("send_buffer", sender),
                Fault::WindowScaling => ("window_scaling", receiver),
                Fault::Nat => ("nat", Domain::Network),
            };
            let direction = [Direction::Forward, Direction::Reverse][side];
            Cause {
                rule: rule.into(),
                domain,
                direction: (!matches!(fault, Fault::WindowScaling)).then_some(direction),
            }
        };
        self.faults.iter().map(cause).collect()
    }

    fn draw_fault(&self, rng: &mut Rng, kind: Kind, all: &[Kind]) -> Fault {
        let kbit = f64::from(self.megabits) * 1e3;
        let window = kbit / 8.0 * f64::from(self.rtt_ms);
        match kind {
            Kind::Loss => Fault::Loss {
                per_10000: pick(rng, &[10, 10, 30, 100, 300]),
            },
            Kind::LargePacketLoss => Fault::LargePacketLoss {
                per_10000: spread(rng, 100.0, 500.0),
            },
            Kind::Reordering => Fault::Reordering {
                one_in: spread(rng, 5.0, 40.0),
            },
            Kind::BlackHole => Fault::BlackHole {
                bytes: pick(rng, &[600, 1000, 1200, 1400]),
            },
            Kind::Policer => Fault::Policer {
                kbit: spread(rng, 0.2 * kbit, 0.55 * kbit),
                burst_kb: pick(rng, &[16, 256, 2048]),
            },
            Kind::HostShaper => Fault::HostShaper {
                kbit: spread(rng, 0.2 * kbit, 0.6 * kbit),
                htb: rng.random_bool(0.5),
            },
            Kind::Bottleneck => Fault::Bottleneck {
                megabits: (self.megabits / spread(rng, 4.0, 8.0)).max(2),
            },
            Kind::Bufferbloat => Fault::Bufferbloat {
                queue_ms: spread(rng, 300.0, 900.0),
            },
            Kind::CompetingTraffic => {
                let kbit = spread(rng, 0.4 * kbit, 0.7 * kbit);
                // Under loss, a TCP transfer is too slow to compete.
                let has_loss = all.contains(&Kind::Loss) || all.contains(&Kind::LargePacketLoss);
                match rng.below(if has_loss { 2 } else { 3 }) {
                    0 => Fault::UdpFromSender { kbit },
                    1 => Fault::UdpInNetwork { kbit },
                    _ => Fault::TcpFromSender {
                        streams: spread(rng, 2.0, 4.0),
                    },
                }
            }
            Kind::ReceiveBuffer => Fault::ReceiveBuffer {
                bytes: spread(rng, 0.2 * window, 0.55 * window),
            },
            Kind::SendBuffer => Fault::SendBuffer {
                bytes: spread(rng, 0.2 * window, 0.55 * window),
            },
            Kind::WindowScaling => Fault::WindowScaling,
            Kind::Nat => Fault::Nat,
        }
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let family = if self.is_ipv6 { "IPv6" } else { "IPv4" };
        write!(
            f,
            "seed {}: {} Mbit/s, {} ms, {} ms queue, {}, {family}",
            self.seed, self.megabits, self.rtt_ms, self.queue_ms, self.congestion_control
        )?;
        if self.is_visitor {
            write!(f, ", visitor")?;
        }
        for (fault, side) in &self.faults {
            write!(f, "; {fault:?} {}", ["forward", "reverse"][*side])?;
        }
        Ok(())
    }
}

impl Kind {
    fn limits_window(self) -> bool {
        matches!(
            self,
            Kind::ReceiveBuffer | Kind::SendBuffer | Kind::WindowScaling
        )
    }

    fn limits_rate(self) -> bool {
        use Kind::{Bottleneck, CompetingTraffic, HostShaper, Policer};
        matches!(self, Policer | HostShaper | Bottleneck | CompetingTraffic)
    }
}

fn draw_kinds(rng: &mut Rng) -> Vec<Kind> {
    let count = pick(rng, &[0, 1, 1, 2, 2]);
    let mut kinds: Vec<Kind> = Vec::new();
    while kinds.len() < count {
        let kind = pick(rng, Kind::value_variants());
        if kinds.iter().all(|first| can_coexist(*first, kind)) {
            kinds.push(kind);
        }
    }
    kinds
}

/// Returns whether two faults remain two faults on one path.
fn can_coexist(first: Kind, second: Kind) -> bool {
    let cancels = |a: Kind, b: Kind| match a {
        Kind::Loss => b == Kind::LargePacketLoss,
        Kind::WindowScaling => b.limits_window(),
        // A slow link is a fault only because the other direction is much faster.
        Kind::Bottleneck => b.limits_rate(),
        _ => false,
    };
    first != second && !cancels(first, second) && !cancels(second, first)
}

/// Returns whether both faults have an effect if they are in the same direction.
fn can_share_direction(first: Kind, second: Kind) -> bool {
    let hides = |a: Kind, b: Kind| match a {
        // Only the lowest limit has an effect.
        _ if a.limits_window() => b.limits_window() || b.limits_rate(),
        _ if a.limits_rate() => b.limits_rate(),
        // The queue behind a rate limit never fills.
        Kind::Bufferbloat => matches!(b, Kind::Policer | Kind::HostShaper),
        Kind::BlackHole => matches!(b, Kind::LargePacketLoss | Kind::CompetingTraffic),
        _ => false,
    };
    !hides(first, second) && !hides(second, first)
}

fn pick<T: Copy>(rng: &mut Rng, items: &[T]) -> T {
    items[rng.below(items.len())]
}

/// Draws a whole number whose logarithm is uniform.
fn spread(rng: &mut Rng, low: f64, high: f64) -> u32 {
    (low * (high / low).powf(rng.next_f64())).round() as u32
}
