//! Simulates jobs on a shared cluster to compare placement policies.
//!
//! Machines have 4 to 64 cores, 8 to 512 GB of memory and a random background load. A [`Policy`]
//! places jobs on them. [`Policy::Ranked`] runs [`peermon_placement`] on a
//! [`Snapshot`](peermon_model::Snapshot) whose rows are quantised, filtered and delayed as in a real
//! cluster.
//!
//! Runs are deterministic, and a given seed produces the same machines, background load and jobs
//! for every policy. Networks, disks, caches and user behaviour are not modelled, and jobs do not
//! delay background work.

mod job;
mod machine;
mod original;
mod outcome;
mod policy;
mod publisher;

pub use job::{Kind, PARALLEL_WIDTH};
pub use outcome::{CompletedJob, Outcome};
pub use policy::{CLAIM_SECONDS, Decay, Policy};

use crate::Rng;
use crate::queue::Queue;
use job::Job;
use machine::{LOAD_SECONDS, Machine, Resource};
use original::Reports;
use peermon_model::Instant;
use peermon_node::Bidder;
use policy::{Claim, View};
use publisher::{PERIOD, Publisher, id};
use std::time::Duration;

/// The arrival pattern of jobs.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Arrivals {
    /// Independent jobs arrive as a Poisson process.
    Stream,
    /// A burst of identical jobs arrives every 10 minutes.
    Bursts {
        /// Number of jobs per burst, each submitted from a different machine.
        size: usize,
        /// Duration of a burst in seconds.
        window: f64,
    },
}

/// The parameters of a job simulation.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Scenario {
    /// Number of machines.
    pub nodes: usize,
    /// The arrival pattern.
    pub arrivals: Arrivals,
    /// Ratio of all cores that a stream of jobs would use without contention. Defaults to 0.1.
    pub offered_load: f64,
    /// Seconds for the background load to reach a steady state before jobs are measured. Defaults
    /// to 1,200.
    pub warm_up: f64,
    /// Length of the measurement in seconds. Defaults to 3,600.
    pub seconds: f64,
    /// Upper bound of the uniformly distributed row delay, in seconds. The default of 0.06 matches
    /// the 500-node results in `docs/internals/gossip-figures.md`.
    pub row_delay: f64,
    /// Seconds for a claim to reach other nodes. Defaults to 0.06.
    pub claim_delay: f64,
    /// The random seed.
    pub seed: u64,
}

impl Scenario {
    /// Creates a scenario with Poisson arrivals on `nodes` machines.
    pub fn stream(nodes: usize, seed: u64) -> Scenario {
        Scenario {
            nodes,
            arrivals: Arrivals::Stream,
            offered_load: 0.1,
            warm_up: 1200.0,
            seconds: 3600.0,
            row_delay: 0.06,
            claim_delay: 0.06,
            seed,
        }
    }

    /// Creates a scenario with bursts of `size` jobs, each spread over `window` seconds.
    pub fn bursts(nodes: usize, size: usize, window: f64, seed: u64) -> Scenario {
        Scenario {
            arrivals: Arrivals::Bursts { size, window },
            ..Scenario::stream(nodes, seed)
        }
    }

    /// Simulates the scenario with `policy` until all jobs have finished or timed out.
    pub fn run(&self, policy: Policy) -> Outcome {
        Simulation::new(self, policy).run()
    }
}

/// Time after the last arrival at which unfinished jobs are recorded as ended.
const DRAIN_TIMEOUT_SECONDS: f64 = 4.0 * 3600.0;
/// Core counts, each with the percentage of machines that have it.
const CORES: [(f64, usize); 5] = [(4.0, 25), (8.0, 30), (16.0, 25), (32.0, 12), (64.0, 8)];
/// Equally likely amounts of memory per core, in bytes. The total is clamped to `MEMORY`.
const MEMORY_PER_CORE: [f64; 3] = [2e9, 4e9, 8e9];
const MEMORY: (f64, f64) = (8e9, 512e9);

#[derive(Clone, Copy)]
enum Step {
    Place(usize),
    Grow(usize, usize),
    End(usize, u32),
    Background(usize, Resource),
    UpdateLoad(usize),
    Publish(usize),
}

struct Simulation<'a> {
    scenario: &'a Scenario,
    policy: Policy,
    machines: Vec<Machine>,
    publishers: Vec<Publisher>,
    reports: Vec<Reports>,
    jobs: Vec<Job>,
    /// Per job, the number of processes still running.
    running: Vec<usize>,
    /// Per job, the state of its placement.
    bidders: Vec<Bidder>,
    claims: Vec<Claim>,
    last_claim_number: u16,
    queue: Queue<Step>,
    outcome: Outcome,
    unfinished: usize,
}

impl<'a> Simulation<'a> {
    fn new(scenario: &'a Scenario, policy: Policy) -> Self {
        let mut rng = Rng::new(scenario.seed);
        let mut queue = Queue::new();
        let mut machines = Vec::new();
        let mut publishers = Vec::new();
        for i in 0..scenario.nodes {
            // Core counts are not random, so that clusters of equal size have equal capacity.
            let percentile = i * 100 / scenario.nodes;
            let mut sum = 0;
            let cores = CORES.iter().find(|c| {
                sum += c.1;
                percentile < sum
            });
            let cores = cores.map_or(CORES[0].0, |c| c.0);
            let memory = (cores * MEMORY_PER_CORE[rng.below(MEMORY_PER_CORE.len())])
                .clamp(MEMORY.0, MEMORY.1);
            let mut machine = Machine::new(cores, memory, Rng::new(rng.next_u64()));

            for resource in [Resource::Cpu, Resource::Memory] {
                queue.push(
                    instant(machine.next_background_event(0.0, resource)),
                    Step::Background(i, resource),
                );
            }
            queue.push(instant(rng.next_f64() * LOAD_SECONDS), Step::UpdateLoad(i));
            queue.push(
                instant(rng.next_f64() * PERIOD.as_secs_f64()),
                Step::Publish(i),
            );
            machines.push(machine);
            publishers.push(Publisher::new(i, cores, memory));
        }

        let cores = machines.iter().map(|m| m.cores).sum();
        let jobs = match scenario.arrivals {
            Arrivals::Stream => job::stream(scenario, cores, &mut rng),
            Arrivals::Bursts { size, window } => job::bursts(scenario, size, window, &mut rng),
        };
        jobs.iter()
            .enumerate()
            .for_each(|(i, j)| queue.push(instant(j.at), Step::Place(i)));

        let running = vec![0; jobs.len()];
        let unfinished = jobs.len();
        Simulation {
            scenario,
            policy,
            machines,
            publishers,
            reports: vec![Reports::default(); scenario.nodes],
            bidders: vec![Bidder::default(); jobs.len()],
            jobs,
            running,
            claims: Vec::new(),
            last_claim_number: 0,
            queue,
            outcome: Outcome::default(),
            unfinished,
        }
    }

    fn run(mut self) -> Outcome {
        let end = self.jobs.last().map_or(0.0, |j| j.at) + DRAIN_TIMEOUT_SECONDS;
        while self.unfinished > 0
            && let Some((at, step)) = self.queue.pop_until(instant(end))
        {
            self.step(at.as_secs_f64(), step);
        }

        for (job, _) in self
            .jobs
            .iter()
            .zip(&self.running)
            .filter(|(_, running)| **running > 0)
        {
            self.outcome.record_completion(self.scenario, job, end);
            self.outcome.timed_out += 1;
        }
        self.outcome
    }

    fn step(&mut self, now: f64, step: Step) {
        match step {
            Step::Place(job) => self.place(now, job),
            Step::Grow(i, job) => {
                if let Some(next) = self.machines[i].grow(now, job) {
                    self.queue.push(instant(next), Step::Grow(i, job));
                }
                self.schedule_end(i);
            }
            Step::End(i, generation) if generation == self.machines[i].generation => {
                for job in self.machines[i].end(now) {
                    self.running[job] -= 1;
                    if self.running[job] == 0 {
                        self.unfinished -= 1;
                        self.outcome
                            .record_completion(self.scenario, &self.jobs[job], now);
                    }
                }
                self.schedule_end(i);
            }
            Step::End(..) => {}
            Step::Background(i, resource) => {
                let next = self.machines[i].background_event(now, resource);
                self.queue
                    .push(instant(next), Step::Background(i, resource));
                self.schedule_end(i);
            }
            Step::UpdateLoad(i) => {
                self.machines[i].update_load(now);
                self.queue
                    .push(instant(now + LOAD_SECONDS), Step::UpdateLoad(i));
            }
            Step::Publish(i) => {
                let measured = self.machines[i].measure(now);
                self.publishers[i].publish(now, &measured);
                self.reports[i].push(now, &measured);
                self.queue
                    .push(instant(now + PERIOD.as_secs_f64()), Step::Publish(i));
            }
        }
    }

    /// Runs one round of a placement, and starts the job if its claims are final.
    fn place(&mut self, now: f64, number: usize) {
        let job = self.jobs[number];
        self.claims
            .retain(|c| now - c.at < c.ttl && now - c.cancelled_at < self.scenario.claim_delay);
        let view = View {
            now,
            machines: &self.machines,
            publishers: &self.publishers,
            reports: &self.reports,
            claims: &self.claims,
            row_delay: self.scenario.row_delay,
            claim_delay: self.scenario.claim_delay,
        };
        let bidder = &mut self.bidders[number];
        let chosen = self.policy.choose(&view, bidder.bid(), &job);
        let demand = bidder.demand(
            chosen.iter().copied().map(id).collect(),
            self.policy.claims(&job),
            Duration::from_secs_f64(CLAIM_SECONDS),
            self.policy.bids(),
        );

        self.claims
            .iter_mut()
            .filter(|c| demand.replaces.contains(&c.number))
            .for_each(|c| c.cancelled_at = now);
        let mut numbers = Vec::new();
        for target in &chosen {
            self.last_claim_number = self.last_claim_number.wrapping_add(1);
            numbers.push(self.last_claim_number);
            self.claims.push(Claim {
                at: now,
                ttl: demand.duration.as_secs_f64(),
                cancelled_at: f64::INFINITY,
                number: self.last_claim_number,
                from: job.from,
                target: *target,
                resources: demand.resources,
            });
        }
        if let Some(wait) = bidder.handle_claims(numbers) {
            let next_round = instant(now + wait.as_secs_f64());
            return self.queue.push(next_round, Step::Place(number));
        }

        self.running[number] = chosen.len();
        for target in chosen {
            self.machines[target].start(now, number, &job);
            self.queue
                .push(instant(now + 0.1), Step::Grow(target, number));
            self.schedule_end(target);
        }
    }

    fn schedule_end(&mut self, i: usize) {
        let at = self.machines[i].next_end();
        if at.is_finite() {
            self.queue
                .push(instant(at), Step::End(i, self.machines[i].generation));
        }
    }
}

/// Converts seconds to an `Instant`, rounding up so that no event fires early.
fn instant(seconds: f64) -> Instant {
    Instant::from_nanos((seconds * 1e9) as u64 + 1)
}
