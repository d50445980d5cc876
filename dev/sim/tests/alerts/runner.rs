//! Carries out a [`Scenario`] in the simulator.

use super::history::History;
use super::policy;
use super::receiver::RECEIVER;
use super::scenario::{Ending, Fault, Scenario, Step, Target};
use super::sensors::{self, METRICS, Sensor};
use super::sim::{BYTES_PER_SECOND, EPOCH, Sim};
use peermon_alert::{AlertRule, Policy};
use peermon_model::Timestamp;
use std::time::Duration;

/// The seconds for which a run goes on after the last fault. It is enough for a deadline to pass.
const SETTLE_MIN: u64 = 90;
/// The same while the receiver counts an alert as firing. It is longer than it takes to close the
/// alerts of a node that is no longer listed.
const SETTLE_MAX: u64 = 900;

/// Runs a scenario, and returns its history and a description of all that happened.
pub(crate) fn run(scenario: &Scenario) -> (History, String) {
    let mut sim = Sim::before_start(scenario.seed, scenario.machines, policy_of(scenario));
    sim.settings_delay = Duration::from_secs(scenario.settings_delay);
    for (index, host) in sim.hosts.iter_mut().enumerate() {
        host.may_send = index < scenario.senders;
    }
    let mut runner = Runner {
        scenario,
        sim,
        hosts: (0..scenario.machines).collect(),
        victims: vec![None; scenario.steps.len()],
        story: scenario.to_string(),
        now: 0,
    };

    while runner.now <= scenario.end {
        runner.advance();
    }
    while runner.now < scenario.end + SETTLE_MAX && !runner.has_settled() {
        runner.advance();
    }

    let story = runner.story + &runner.sim.transcript();
    (runner.sim.into_history(), story)
}

struct Runner<'a> {
    scenario: &'a Scenario,
    sim: Sim,
    /// The present installation on each machine.
    hosts: Vec<usize>,
    /// The machine that each step in progress applies to.
    victims: Vec<Option<usize>>,
    story: String,
    now: u64,
}

impl Runner<'_> {
    /// Applies the steps of one second, and simulates it.
    fn advance(&mut self) {
        for (index, step) in self.scenario.steps.iter().enumerate() {
            if step.during.start == self.now {
                self.victims[index] = self.choose_victim(&step.fault);
            }
            if step.during.contains(&self.now) || step.during.end == self.now {
                match self.victims[index] {
                    Some(machine) => self.apply_to_machine(step, self.hosts[machine]),
                    None => self.apply_to_cluster(step),
                }
            }
        }
        self.sim.run_for(1);
        self.now += 1;
    }

    fn choose_victim(&mut self, fault: &Fault) -> Option<usize> {
        match fault.target()? {
            Target::Machine(machine) => Some(machine),
            Target::FirstSender => {
                let first = self.sim.notifiers().first().copied();
                let machine = self.hosts.iter().position(|host| Some(*host) == first);
                let machine = machine.unwrap_or(0);
                self.story += &format!("{} s: the first sender is machine {machine}\n", self.now);
                Some(machine)
            }
        }
    }

    /// Is called in each second of a step, and in the one after it.
    fn apply_to_machine(&mut self, step: &Step, host: usize) {
        let begins = self.now == step.during.start;
        let ends = self.now == step.during.end;
        let sim = &mut self.sim;
        if sim.is_retired(host) {
            return;
        }
        match step.fault {
            Fault::Crash(..) if begins => sim.crash(host),
            Fault::Stop(..) if begins => sim.stop(host),
            Fault::Crash(_, ending) | Fault::Stop(_, ending) if ends => self.recover(host, ending),
            Fault::RestartLoop { period, .. } => {
                let is_due = (self.now - step.during.start).is_multiple_of(period);
                if is_due && sim.is_running(host) {
                    sim.restart(host);
                }
            }
            Fault::Rename(_) if begins => {
                let name = format!("renamed-{host}-{}", sim.hosts[host].former_names.len());
                sim.rename(host, &name);
            }
            Fault::Reinstall(_) if begins => {
                sim.reinstall(host);
                sim.record_replacement(host);
                let new = sim.hosts.len() - 1;
                self.story += &format!("{} s: host {new} replaces host {host}\n", self.now);
                let machine = self.hosts.iter().position(|other| *other == host);
                self.hosts[machine.expect("it is installed")] = new;
            }
            Fault::NoRoute(_) => sim.hosts[host].reaches_receiver = ends,
            Fault::WrongClock { seconds_ahead, .. } if begins => {
                let clock = EPOCH.as_seconds() + seconds_ahead as f64;
                sim.hosts[host].clock = Timestamp::from_seconds(clock);
            }
            Fault::WrongClock { .. } if ends => sim.hosts[host].clock = EPOCH,
            Fault::Silence(_) if begins => {
                sim.silence(host, Duration::from_secs(step.during.end - self.now));
            }
            _ => {}
        }
    }

    /// Is called in each second of a step, and in the one after it.
    fn apply_to_cluster(&mut self, step: &Step) {
        let begins = self.now == step.during.start;
        let ends = self.now == step.during.end;
        let sim = &mut self.sim;
        match step.fault {
            Fault::Failing {
                ref machines,
                metric,
                ref units,
            } if begins || ends => {
                for host in &self.hosts[machines.clone()] {
                    for unit in units.clone() {
                        sim.hosts[*host]
                            .sensors
                            .set(Sensor { unit, metric }, begins);
                    }
                }
            }
            Fault::CrashAfterSend { all } if begins || ends => {
                sim.crash_next_sender = begins;
                sim.cut_power_after_next_send = begins && all;
                self.boot_machines();
            }
            Fault::Shutdown { days } if begins => {
                sim.shut_down_for(Duration::from_hours(24 * days));
            }
            Fault::Shutdown { .. } => self.boot_machines(),
            Fault::Partition {
                ref side,
                has_receiver,
            } if begins => {
                sim.partition(&Vec::from_iter(side.iter().map(|index| self.hosts[*index])));
                sim.side_has_receiver = has_receiver;
            }
            Fault::Partition { .. } if ends => sim.partition(&[]),
            Fault::SlowNetwork { .. } if ends => sim.bytes_per_second = BYTES_PER_SECOND,
            Fault::SlowNetwork { bytes_per_second } => sim.bytes_per_second = bytes_per_second,
            Fault::ReceiverDown => sim.receiver.is_down = !ends,
            Fault::ReceiverSlow { .. } if ends => sim.receiver.delay = Duration::ZERO,
            Fault::ReceiverSlow { seconds } => sim.receiver.delay = Duration::from_secs(seconds),
            Fault::BodyLimit { bytes } => sim.receiver.body_bytes_max = (!ends).then_some(bytes),
            Fault::RemoveRule(name) if begins => sim.change_policy(|policy| {
                policy.rules.remove(name);
            }),
            Fault::RemoveRule(name) if ends => {
                let rule = policy_of(self.scenario).rules.remove_entry(name);
                sim.change_policy(|policy| policy.rules.extend(rule));
            }
            _ => {}
        }
    }

    /// Boots a machine that is off, or removes it if two senders and three members remain.
    fn recover(&mut self, host: usize, ending: Ending) {
        let sim = &mut self.sim;
        let others =
            (self.hosts.iter()).filter(|other| **other != host && !sim.is_retired(**other));
        let senders = others.clone().filter(|other| sim.hosts[**other].may_send);
        let is_spare = others.count() >= 3 && senders.count() >= 2;
        match ending {
            _ if sim.is_running(host) => {}
            Ending::Forget if is_spare => sim.forget(host),
            Ending::Revoke if is_spare => sim.revoke(host),
            _ => sim.restart(host),
        }
    }

    /// Boots the machines that are off, unless a step keeps them off.
    fn boot_machines(&mut self) {
        for (machine, host) in self.hosts.iter().copied().enumerate() {
            let mut steps = self.scenario.steps.iter().zip(&self.victims);
            let is_kept_off = steps.any(|(step, victim)| {
                matches!(step.fault, Fault::Crash(..) | Fault::Stop(..))
                    && *victim == Some(machine)
                    && step.during.contains(&self.now)
            });
            if !is_kept_off && !self.sim.is_running(host) && !self.sim.is_retired(host) {
                self.sim.restart(host);
            }
        }
    }

    fn has_settled(&self) -> bool {
        self.now >= self.scenario.end + SETTLE_MIN && !self.sim.has_open_alerts()
    }
}

fn policy_of(scenario: &Scenario) -> Policy {
    let mut policy = policy();
    for (metric, hold) in METRICS.into_iter().zip(scenario.holds) {
        let rule = AlertRule {
            when: sensors::query(metric),
            hold: Duration::from_secs(hold).into(),
            ..AlertRule::default()
        };
        policy.rules.insert(metric.into(), rule);
    }
    // The ground truth does not model flapping, which holds an alert for five minutes.
    for rule in policy.rules.values_mut() {
        rule.flap_limit = 0;
    }

    let stopped = policy.rules.get_mut("node-stopped").expect("a default");
    stopped.hold = Duration::from_secs(30).into();
    let routing = policy.receivers.get_mut(RECEIVER).expect("it exists");
    routing.group_wait = Duration::from_secs(scenario.group_wait).into();
    policy
}
