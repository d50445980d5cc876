//! Random runs with renames, reinstallations, power cuts and a wrong clock, besides crashes,
//! partitions and a failing receiver.
//!
//! `ALERT_SEEDS=3,7` limits the ignored test to those runs.

#![expect(clippy::print_stdout, reason = "it reports what no protocol can avoid")]

use super::policy;
use super::sim::{EPOCH, Sim};
use peermon_alert::{Policy, Silence};
use peermon_model::Instant;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const STEPS: usize = 16;
const CLOCK_ERRORS: [Duration; 3] = [
    Duration::from_mins(5),
    Duration::from_hours(2),
    Duration::from_hours(24 * 365),
];
/// A message that is on its way when a silence begins may still arrive.
const IN_FLIGHT: Duration = Duration::from_secs(4);
/// How long the receiver's state must be right, with no further message, to count as final.
const QUIET_SECONDS: u64 = 45;
/// Longer than it takes to close the alerts of a node that is no longer listed.
const SETTLE_SECONDS_MAX: u64 = 900;

#[test]
fn alerts_survive_upheaval_in_4_runs() {
    // In runs 33, 216 and 238, two notifiers know a dead node by different names. In run 392, a
    // machine with a wrong clock is reinstalled.
    for seed in [33, 216, 238, 392] {
        run(seed);
    }
}

#[test]
#[ignore = "slow; run by make test-long"]
fn alerts_survive_upheaval_in_500_runs() {
    let seeds: Vec<u64> = match std::env::var("ALERT_SEEDS") {
        Ok(list) => list
            .split(',')
            .map(|s| s.parse().expect("a seed"))
            .collect(),
        Err(_) => (0..500).collect(),
    };
    let mut total = Tally::default();
    let mut failed = Vec::new();
    for seed in seeds {
        match std::panic::catch_unwind(|| run(seed)) {
            Ok(tally) => total.add(&tally),
            Err(_) => failed.push(seed),
        }
    }
    println!("{total:?}");
    assert!(failed.is_empty(), "failed seeds: {failed:?}");
}

/// What was sent, and the cases that no protocol can avoid.
#[derive(Debug, Default)]
struct Tally {
    alerts_sent: usize,
    /// Alerts that were not closed, because the disks of all nodes that knew of them were lost.
    lost_with_all_disks: usize,
}

impl Tally {
    fn add(&mut self, other: &Tally) {
        self.alerts_sent += other.alerts_sent;
        self.lost_with_all_disks += other.lost_with_all_disks;
    }
}

struct Run {
    seed: u64,
    sim: Sim,
    /// What was done to the cluster, to explain a failure.
    story: String,
    /// The deliveries that have been checked against the silences.
    checked: usize,
    tally: Tally,
}

fn run(seed: u64) -> Tally {
    let mut run = Run {
        seed,
        sim: Sim::new(seed, 4 + seed as usize % 4, quick_policy()),
        story: String::new(),
        checked: 0,
        tally: Tally::default(),
    };
    for _ in 0..STEPS {
        run.disturb();
        let seconds = 1 + run.sim.world.rng.below(25);
        run.wait(seconds as u64);
    }

    run.calm_down();
    run.settle("never arrived", Run::undelivered);
    run.repair();
    run.settle("were never closed", Run::unclosed);

    let lost = run.sim.told_firing();
    if !lost.is_empty() {
        println!(
            "{}",
            run.explain(&format!("{lost:?} were lost with all disks"))
        );
    }
    run.tally.lost_with_all_disks = lost.len();
    run.tally.alerts_sent = run.sim.messages().filter(|(_, firing, _)| *firing).count();
    run.tally
}

fn quick_policy() -> Policy {
    let mut policy = policy();
    let stopped = policy.rules.get_mut("node-stopped").expect("a default");
    stopped.hold = Duration::from_secs(30).into();
    policy
}

impl Run {
    fn disturb(&mut self) {
        let members = self.members();
        let host = members[self.sim.world.rng.below(members.len())];
        // The notifiers matter most.
        let has_owner = (self.sim.world.running()).any(|host| self.sim.has_started(host));
        let owner = has_owner.then(|| self.sim.notifiers().first().copied());
        let owner = owner.flatten().filter(|owner| members.contains(owner));
        let host = match owner {
            Some(owner) if self.sim.world.rng.random_bool(0.25) => owner,
            _ => host,
        };

        let choice = self.sim.world.rng.below(20);
        let sim = &mut self.sim;
        let deed = match choice {
            0 => {
                sim.crash(host);
                "crash"
            }
            1 => {
                sim.stop(host);
                "stop"
            }
            2 | 3 => {
                sim.restart(host);
                "restart"
            }
            4 => {
                sim.crash_next_sender = true;
                sim.cut_power_after_next_send = sim.world.rng.random_bool(0.3);
                "crash the next sender"
            }
            5 => {
                sim.set_receiver_up(!sim.hosts[0].reaches_receiver);
                "toggle the receiver"
            }
            6 => {
                let is_whole = sim.side.is_empty();
                let hosts = 0..sim.hosts.len();
                let side = hosts.filter(|_| is_whole && sim.world.rng.random_bool(0.4));
                let side: Vec<_> = side.collect();
                sim.partition(&side);
                "toggle the partition"
            }
            7 | 8 => {
                let name = format!("renamed-{host}-{}", sim.hosts[host].former_names.len());
                sim.rename(host, &name);
                "rename"
            }
            9 => {
                sim.reinstall(host);
                "reinstall"
            }
            10 => {
                self.note("cut the power", host);
                return self.cut_power();
            }
            11..=13 => return self.change_clock(host),
            14 | 15 => {
                let seconds = [60, 3_600][sim.world.rng.below(2)];
                sim.silence(host, Duration::from_secs(seconds));
                sim.hosts[host].is_faulty = true;
                "silence a fault"
            }
            _ => {
                sim.hosts[host].is_faulty ^= true;
                "toggle the fault"
            }
        };
        self.note(deed, host);
    }

    /// Most machines boot again, one after another.
    fn cut_power(&mut self) {
        self.sim.cut_power();
        for host in self.members() {
            let seconds = self.sim.world.rng.below(12);
            self.wait(seconds as u64);
            if self.sim.world.rng.random_bool(0.8) {
                self.sim.restart(host);
                self.note("boot", host);
            }
        }
    }

    /// Corrects the wrong clock if there is one, and otherwise makes that of `host` jump.
    fn change_clock(&mut self, host: usize) {
        if let Some(wrong) = self.members().into_iter().find(|h| self.is_wrong(*h)) {
            self.sim.hosts[wrong].clock = EPOCH;
            return self.note("correct the clock", wrong);
        }
        let error = CLOCK_ERRORS[self.sim.world.rng.below(CLOCK_ERRORS.len())];
        if self.sim.world.rng.random_bool(0.5) {
            self.sim.hosts[host].clock = EPOCH + error;
            self.note(&format!("advance by {error:?} the clock"), host);
        } else {
            self.sim.hosts[host].clock = EPOCH - error;
            self.note(&format!("set back by {error:?} the clock"), host);
        }
    }

    /// Lets messages through again. Faults, dead nodes and the wrong clock remain.
    fn calm_down(&mut self) {
        self.sim.crash_next_sender = false;
        self.sim.cut_power_after_next_send = false;
        self.sim.partition(&[]);
        self.sim.set_receiver_up(true);
        self.note("calm down", 0);
        for host in self.members() {
            if self.sim.world.running().count() < 3 && !self.sim.is_running(host) {
                self.sim.restart(host);
                self.note("boot", host);
            }
        }
    }

    /// Ends all faults, and starts or removes the nodes that are not running.
    fn repair(&mut self) {
        for host in 0..self.sim.hosts.len() {
            self.sim.hosts[host].is_faulty = false;
            if self.sim.is_running(host) {
                continue;
            }
            let name = &self.sim.hosts[host].name;
            let has_successor = (self.sim.world.running()).any(|h| self.sim.hosts[h].name == *name);
            let is_retired = self.sim.hosts[host].is_retired;
            let deed = match self.sim.world.rng.below(4) {
                _ if has_successor && self.sim.hosts[host].former_names.is_empty() => continue,
                0 | 1 if !is_retired => {
                    self.sim.restart(host);
                    "boot"
                }
                0 | 2 => {
                    self.sim.forget(host);
                    "forget"
                }
                _ => {
                    self.sim.revoke(host);
                    "revoke"
                }
            };
            self.note(deed, host);
        }
    }

    /// Waits until `wrong` stays empty and nothing more is sent.
    fn settle(&mut self, complaint: &str, wrong: fn(&mut Run) -> BTreeSet<String>) {
        let mut quiet = 0;
        for _ in 0..SETTLE_SECONDS_MAX / 5 {
            let sent = self.sim.deliveries.len();
            self.wait(5);
            let is_quiet = wrong(self).is_empty() && self.sim.deliveries.len() == sent;
            quiet = if is_quiet { quiet + 5 } else { 0 };
            if quiet >= QUIET_SECONDS {
                return;
            }
        }
        let alerts = wrong(self);
        self.fail(&format!("{alerts:?} {complaint}, or messages do not end"));
    }

    /// Returns the lasting faults that are neither silenced nor known to the receiver.
    fn undelivered(&mut self) -> BTreeSet<String> {
        let told = self.sim.told_firing();
        let mut missing = BTreeSet::new();
        for index in self.members() {
            let is_known = self.is_known(index);
            let host = &self.sim.hosts[index];
            let mut names = host.former_names.iter().chain([&host.name]);
            let is_silenced = names.clone().any(|name| {
                let mut silences = self.sim.policy.silences.values();
                silences.any(|s| self.covers(s, name, self.sim.world.now))
            });
            let is_reported = if self.sim.is_running(index) {
                !host.is_faulty || told.contains(&self.sim.key("fault", index))
            } else {
                // It may have died before the others heard of its new name, or of its leaving.
                let is_told = |name: &String| {
                    let rules = ["node-down", "node-stopped"].into_iter();
                    (rules.map(|rule| format!("{rule} {name}"))).any(|key| told.contains(&key))
                };
                !is_known || names.any(is_told)
            };
            if !is_reported && !is_silenced {
                missing.insert(host.name.clone());
            }
        }
        missing
    }

    /// Returns the alerts that the receiver counts as firing, and that a remaining node knew of.
    fn unclosed(&mut self) -> BTreeSet<String> {
        let last: BTreeMap<_, _> = (self.sim.messages())
            .map(|(key, _, delivery)| (key, delivery))
            .collect();
        let mut open = self.sim.told_firing();
        open.retain(|key| last[key].witnesses.iter().any(|h| self.sim.is_running(*h)));
        open
    }

    fn wait(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.sim.run_for(1);
            self.check_silences();
        }
    }

    fn check_silences(&mut self) {
        for delivery in &self.sim.deliveries[self.checked..] {
            for (alert, _) in &delivery.notification.alerts {
                let mut silences = self.sim.policy.silences.values();
                let is_silenced = silences.any(|s| self.covers(s, &alert.node, delivery.time));
                if alert.state.is_firing() && is_silenced {
                    self.fail(&format!("{} {} was silenced", alert.name, alert.node));
                }
            }
        }
        self.checked = self.sim.deliveries.len();
    }

    /// Returns whether the silence applied to the node called `name` at `time`.
    fn covers(&self, silence: &Silence, name: &String, time: Instant) -> bool {
        let time = EPOCH + (time - Instant::ZERO);
        // The name of a reinstalled machine can stand for either of its IDs.
        let mut holders = (0..self.sim.hosts.len()).filter(|index| {
            let host = &self.sim.hosts[*index];
            host.name == *name || host.former_names.contains(name)
        });
        let is_covered = silence.nodes.contains(name)
            || holders.all(|index| silence.node_ids.contains(&self.sim.world.hosts[index].id));
        is_covered && (silence.created + IN_FLIGHT..silence.until).contains(&time)
    }

    /// Returns whether any running node lists the host.
    fn is_known(&mut self, host: usize) -> bool {
        let id = self.sim.world.hosts[host].id;
        (0..self.sim.hosts.len()).any(|observer| {
            let is_listed = (self.sim).with(observer, |_, moment| moment.table.node(&id).is_some());
            is_listed == Some(true)
        })
    }

    fn is_wrong(&self, host: usize) -> bool {
        !(EPOCH..EPOCH + Duration::from_secs(1)).contains(&self.sim.hosts[host].clock)
    }

    fn members(&self) -> Vec<usize> {
        let hosts = 0..self.sim.hosts.len();
        hosts.filter(|h| !self.sim.hosts[*h].is_retired).collect()
    }

    fn note(&mut self, deed: &str, host: usize) {
        let now = self.sim.world.now;
        let side = &self.sim.side;
        self.story += &format!("{now:?}: {deed}, host {host}, cut off {side:?}\n");
    }

    fn explain(&self, finding: &str) -> String {
        let transcript = self.sim.transcript();
        format!("seed {}: {finding}\n{}{transcript}", self.seed, self.story)
    }

    fn fail(&self, complaint: &str) -> ! {
        panic!("{}", self.explain(complaint));
    }
}
