//! Generates the schedule of faults.

use super::{Scale, some_of};
use crate::random::Random;
use crate::{Fault, FaultKind, NodeFault, Scenario};

/// Faults that do not fit into the schedule are drawn again, up to this number of times.
const DRAWS_MAX: usize = 20;

pub(super) fn add(scenario: &mut Scenario, scale: &Scale, random: &mut Random) {
    // More would seldom leave a long outage at a weak spot within the failure budget.
    let has_outage = (scenario.faults.iter()).any(|fault| fault.kind.moves_work());
    let of_cluster = random.integer(if has_outage { 0..=1 } else { 1..=4 });
    let of_site = random.integer(0..=3);
    for index in 0..of_cluster + of_site {
        for _ in 0..DRAWS_MAX {
            let mut draw = Draw::new(scenario, scale, random);
            let faults = if index < of_cluster {
                draw.cluster_faults()
            } else {
                vec![draw.site_fault()]
            };
            if try_to_add(scenario, scale, faults) {
                break;
            }
        }
    }
    scenario.faults.sort_by_key(|fault| fault.at);
}

/// Adds faults that chance would seldom put where a page depends on one node, or on one alert.
pub(super) fn add_at_weak_spots(scenario: &mut Scenario, scale: &Scale, random: &mut Random) {
    let [_, usual_max, long_max] = scale.faults;
    let first = scale.duration / 12;
    let last = scale.duration - scale.quiet_end - long_max - 1;
    let outage = |random: &mut Random| {
        let seconds = random.integer(usual_max..=long_max);
        (random.integer(first..=last), seconds)
    };

    if let Some(host) = scenario.receiver_host.filter(|_| random.chance(0.7)) {
        let (at, seconds) = outage(random);
        let fault = *random.pick(&[NodeFault::Crash, NodeFault::Crash, NodeFault::Suspend]);
        try_to_add(scenario, scale, vec![of_node(host, fault, at, seconds)]);
    }

    let lone = scenario.jobs.iter().find(|job| job.pollers.len() == 1);
    if let Some(job) = lone.filter(|_| random.chance(0.7)) {
        // An office loses its uplink, and one of its services fails meanwhile.
        let (at, seconds) = outage(random);
        let cut = FaultKind::Partition {
            nodes: job.pollers.clone(),
            cuts_receivers: true,
            cuts_targets: false,
            keeps_targets: Vec::new(),
        };
        let failure = FaultKind::TargetDown {
            job: job.name.clone(),
            target: 1,
        };
        let faults = [(at, seconds, cut), (at + 20, seconds - 40, failure)];
        let faults = faults.map(|(at, seconds, kind)| Fault { at, seconds, kind });
        try_to_add(scenario, scale, faults.into());
    }

    if random.chance(0.2) {
        let kind = FaultKind::ReceiverFailsOn {
            receiver: scenario.receivers[0].name.clone(),
            rule: random.pick(&scenario.alerts).name.clone(),
            status: *random.pick(&[Some(400), Some(429), Some(500), Some(502), None]),
        };
        let (at, seconds) = (first, last + long_max - first);
        try_to_add(scenario, scale, vec![Fault { at, seconds, kind }]);
    }
}

fn try_to_add(scenario: &mut Scenario, scale: &Scale, faults: Vec<Fault>) -> bool {
    let quiet = scale.duration - scale.quiet_end..scale.duration;
    let is_in_time = faults
        .iter()
        .all(|fault| fault.at < quiet.start && !quiet.contains(&fault.end()));
    let count = scenario.faults.len();
    scenario.faults.extend(faults);

    // Little can be judged while no node may poll a job, or the receivers are off, so that stays brief.
    let seconds = |holds: &dyn Fn(u32) -> bool| {
        let spans = scenario.when(holds).spans();
        spans.iter().map(|span| span.end - span.start).sum::<u32>()
    };
    let fits = is_in_time
        && seconds(&|time| !scenario.has_pollers(time)) <= scale.faults[1]
        && seconds(&|time| !scenario.do_receivers_run(time)) <= scale.faults[2]
        && scenario.check_schedule().is_ok();
    if !fits {
        scenario.faults.truncate(count);
    }
    fits
}

/// One draw, with the choices that most kinds of fault need.
struct Draw<'a> {
    scenario: &'a Scenario,
    random: &'a mut Random,
    node: usize,
    at: u32,
    brief: u32,
    usual: u32,
    /// A brief, usual or long duration.
    any: u32,
}

impl<'a> Draw<'a> {
    fn new(scenario: &'a Scenario, scale: &Scale, random: &'a mut Random) -> Draw<'a> {
        let [brief_max, usual_max, long_max] = scale.faults;
        let brief = random.integer(2..=brief_max);
        let usual = random.integer(usual_max / 4..=usual_max);
        let long = random.integer(usual_max..=long_max);

        // Half of all faults begin soon after another one, because most bugs need two conditions.
        let first = scale.duration / 12;
        let at = if !scenario.faults.is_empty() && random.chance(0.5) {
            random.pick(&scenario.faults).at.max(first) + random.integer(0..=usual_max)
        } else {
            random.integer(first..=scale.duration - scale.quiet_end)
        };
        Draw {
            scenario,
            node: random.integer(1..=scenario.nodes as u32) as usize,
            at,
            brief,
            usual,
            any: *random.pick(&[brief, usual, usual, usual, long]),
            random,
        }
    }

    fn cluster_faults(&mut self) -> Vec<Fault> {
        use NodeFault::{
            Crash, DiskFull, DiskHang, HangingCalls, Join, Kill, Reboot, Reinstall, Remove,
            SlowCalls, Starve, Suspend,
        };
        let Draw {
            node,
            at,
            brief,
            usual,
            any,
            ..
        } = *self;
        let nodes = self.scenario.nodes;
        let for_good = self.scenario.duration;
        let (fault, seconds) = match self.random.integer(0..=36) {
            0..=2 => (Crash, any),
            3..=5 => (Crash, for_good),
            6 => (Kill, any),
            7 => (Suspend, any),
            8 => (Reinstall, any),
            9 => (Remove, usual),
            10 => (Starve, usual),
            11 => (SlowCalls, usual),
            12 => (HangingCalls, usual),
            13 => (DiskFull, any),
            14 => (DiskHang, usual),
            15 => return vec![of_node(nodes, Join, 0, at)],
            16 => return vec![self.clock_error()],
            17..=20 if nodes > 1 => return vec![self.partition()],
            // A rolling restart.
            21 | 22 => {
                return (0..nodes)
                    .map(|turn| of_node(turn + 1, Reboot, at + turn as u32 * (brief + 15), brief))
                    .collect();
            }
            // A restart loop.
            23 => {
                return (0..5)
                    .map(|turn| of_node(node, Kill, at + turn * (brief + 8), 1))
                    .collect();
            }
            // One of two racks, or the whole site, loses power.
            24..=26 => {
                let (count, seconds) =
                    *self
                        .random
                        .pick(&[(nodes / 2, for_good), (nodes / 2, any), (nodes, usual)]);
                let failed = some_of(nodes, count.max(1), self.random).into_iter();
                return failed
                    .map(|node| of_node(node, Crash, at, seconds))
                    .collect();
            }
            27..=29 if nodes > 1 => return vec![self.unplugged()],
            // A node boots without a network.
            30 if nodes > 1 => {
                let stop = of_node(node, *self.random.pick(&[Reboot, Crash]), at, brief + 10);
                let mut unplugged = self.unplugged();
                unplugged.at += 10;
                unplugged.seconds += brief;
                return vec![stop, unplugged];
            }
            // Faults that nobody repairs.
            31 | 32 if nodes > 1 => (
                *self.random.pick(&[HangingCalls, HangingCalls, DiskFull]),
                for_good,
            ),
            33 if nodes > 1 => {
                let mut fault = if self.random.chance(0.5) {
                    self.unplugged()
                } else {
                    self.partition()
                };
                fault.seconds = for_good;
                return vec![fault];
            }
            // A head node loses only its internal network.
            34 if nodes > 1 => return vec![self.cut_off(false)],
            _ => (Reboot, any),
        };
        vec![of_node(node, fault, at, seconds)]
    }

    fn clock_error(&mut self) -> Fault {
        let ahead: i32 = *self.random.pick(&[-2, -2, 2, 2, -90, 172_800]);
        // Like one Prometheus, a single node has only its own clock to tell the time by.
        let ahead = if self.scenario.nodes == 1 {
            ahead.clamp(-2, 2)
        } else {
            ahead
        };
        let (at, seconds) = *self
            .random
            .pick(&[(0, 2 * self.scenario.duration), (self.at, self.any)]);
        Fault {
            at,
            seconds,
            kind: FaultKind::ClockError {
                node: self.node,
                ahead,
            },
        }
    }

    fn unplugged(&self) -> Fault {
        self.cut_off(true)
    }

    fn cut_off(&self, cuts_receivers: bool) -> Fault {
        Fault {
            at: self.at,
            seconds: self.any,
            kind: FaultKind::Partition {
                nodes: vec![self.node],
                cuts_receivers,
                cuts_targets: true,
                keeps_targets: Vec::new(),
            },
        }
    }

    fn partition(&mut self) -> Fault {
        let size = *self.random.pick(&[1, self.scenario.nodes / 2]);
        let nodes = some_of(self.scenario.nodes, size, self.random);
        let (kind, seconds) = if self.random.chance(0.25) {
            (FaultKind::OneWayPartition { nodes }, self.usual)
        } else {
            let cuts_receivers = self.random.chance(0.6);
            let is_rack = cuts_receivers && self.random.chance(0.5);
            let kind = FaultKind::Partition {
                nodes,
                cuts_receivers,
                cuts_targets: is_rack,
                keeps_targets: Vec::from_iter(is_rack.then_some(2)),
            };
            (kind, self.any)
        };
        Fault {
            at: self.at,
            seconds,
            kind,
        }
    }

    fn site_fault(&mut self) -> Fault {
        let scenario = self.scenario;
        let random = &mut *self.random;
        let job = *random.pick(&Vec::from_iter(scenario.scraped_jobs()));
        let target = random.integer(1..=job.targets as u32) as usize;
        let job = job.name.clone();
        let rule = random.pick(&scenario.alerts).name.clone();
        let receiver = random.pick(&scenario.receivers).name.clone();

        let kind = match random.integer(0..=10) {
            0 | 1 => FaultKind::TargetDown { job, target },
            2 => FaultKind::TargetUpgrade { job, target },
            3 => FaultKind::TargetRemoved { job, target },
            4 => FaultKind::JobMoved {
                job,
                pollers: vec![self.node],
            },
            5 => FaultKind::RuleRemoved { rule },
            6 => FaultKind::RuleEdited { rule },
            7 => FaultKind::Silence { rule },
            8 => FaultKind::ReceiverSlow {
                receiver,
                delay: random.integer(2..=8),
            },
            _ => FaultKind::ReceiverDown {
                receiver,
                status: *random.pick(&[429, 500, 503]),
            },
        };
        let seconds = match kind {
            FaultKind::TargetUpgrade { .. } => 0,
            _ => self.any + 4 * scenario.interval,
        };
        Fault {
            at: self.at,
            seconds,
            kind,
        }
    }
}

pub(super) fn of_node(node: usize, fault: NodeFault, at: u32, seconds: u32) -> Fault {
    Fault {
        at,
        seconds,
        kind: FaultKind::Node { node, fault },
    }
}
