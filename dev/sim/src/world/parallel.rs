//! Conservative parallel simulation for large worlds.
//!
//! Time is divided into windows shorter than the minimum network latency. A datagram cannot arrive
//! in the window in which it was sent, so hosts can run a window in parallel. Their effects are
//! then applied in sequential order, which makes the result independent of the number of threads.

use super::driver::{Effect, Input};
use super::{FULL_CHECK_HOSTS_MAX, Host, Step, World};
use crate::queue::Queue;
use peermon_model::Instant;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

/// Windows with fewer steps run on one thread, because spawning threads would take longer.
const PARALLEL_STEPS_MIN: usize = 32;

/// Hosts per unit of work: few enough to fit in the CPU cache and to balance the threads.
const GROUP_SIZE: usize = 16;

/// The effects produced by a group of hosts in one window.
#[derive(Default)]
struct GroupOutput {
    effects: Vec<Effect>,
    /// Number of effects produced by each step.
    effect_counts: Vec<usize>,
}

impl World {
    /// Runs in parallel until `end`. Returns `false` without running if the world must be stepped
    /// sequentially.
    pub(super) fn try_run_parallel(&mut self, end: Instant) -> bool {
        if self.threads < 2 || self.hosts.len() <= FULL_CHECK_HOSTS_MAX || self.attacker.is_some() {
            return false;
        }

        let Some(lookahead) = self.network.min_latency() else {
            return false;
        };
        while let Some(first) = self.queue.next_at().filter(|at| *at <= end) {
            // End the window just before the earliest possible arrival of a new datagram.
            self.run_window(end.min(first + (lookahead - Duration::from_nanos(1))));
        }
        true
    }

    fn run_window(&mut self, end: Instant) {
        let mut queues: BTreeMap<usize, Queue<(usize, Input)>> = BTreeMap::new();
        let mut scheduled = Vec::new();
        while let Some((at, step)) = self.queue.pop_until(end) {
            let (host, input) = match step {
                Step::Ingress { to, from, payload } | Step::Deliver { to, from, payload } => {
                    (to, Input::Datagram { from, payload })
                }
                Step::Wake { host } => (host, Input::Wake),
                Step::Attack => continue,
            };
            scheduled.push((at, host));
            queues
                .entry(host / GROUP_SIZE)
                .or_insert_with(Queue::new)
                .push(at, (host, input));
        }

        let pending = self
            .hosts
            .chunks_mut(GROUP_SIZE)
            .enumerate()
            .filter_map(|(n, hosts)| Some((n, hosts, queues.remove(&n)?)));
        let pending = Mutex::new(pending);
        let work = || -> Vec<(usize, GroupOutput)> {
            let groups = std::iter::from_fn(|| {
                pending
                    .lock()
                    .expect("nothing panics under this lock")
                    .next()
            });
            groups
                .map(|(n, hosts, queue)| (n, run_group(hosts, n * GROUP_SIZE, queue, end)))
                .collect()
        };

        let threads = if scheduled.len() < PARALLEL_STEPS_MIN {
            1
        } else {
            self.threads
        };
        let outputs = std::thread::scope(|scope| {
            let workers: Vec<_> = (1..threads).map(|_| scope.spawn(work)).collect();
            let mut outputs = work();
            outputs.extend(workers.into_iter().flat_map(|t| {
                t.join()
                    .unwrap_or_else(|payload| std::panic::resume_unwind(payload))
            }));
            outputs
        });
        let mut outputs: BTreeMap<_, _> = outputs
            .into_iter()
            .map(|(n, d)| (n, (d.effect_counts.into_iter(), d.effects.into_iter())))
            .collect();

        // Apply the effects in order. At equal times, steps scheduled before this window come
        // first.
        let mut scheduled = scheduled.into_iter().peekable();
        let mut new_timers = Queue::new();
        let mut check_due = None;
        while let Some((at, host)) = match new_timers.next_at() {
            Some(at) => scheduled
                .next_if(|p| p.0 <= at)
                .or_else(|| new_timers.pop_until(end)),
            None => scheduled.next(),
        } {
            self.now = at;
            let (effect_counts, effects) = outputs
                .get_mut(&(host / GROUP_SIZE))
                .expect("every group has run");
            let count = effect_counts.next().expect("every step has run");
            for effect in effects.take(count) {
                match effect {
                    Effect::WakeAt(until) if until <= end => new_timers.push(until, host),
                    effect => self.apply_effect(host, effect),
                }
            }
            check_due = check_due.or(self.is_check_due(at).then_some(at));
        }

        // Tables already reflect the end of the window, so they cannot be checked any earlier.
        if let Some(due) = check_due {
            self.run_periodic_checks(due);
        }
    }
}

/// Runs the steps of one group until `end`. `first` is the index of the group's first host.
fn run_group(
    hosts: &mut [Host],
    first: usize,
    mut queue: Queue<(usize, Input)>,
    end: Instant,
) -> GroupOutput {
    let mut output = GroupOutput::default();
    while let Some((at, (host, input))) = queue.pop_until(end) {
        let before = output.effects.len();
        hosts[host - first].handle_input(at, input, &mut output.effects);
        for effect in &output.effects[before..] {
            if let Effect::WakeAt(until) = effect
                && *until <= end
            {
                queue.push(*until, (host, Input::Wake));
            }
        }
        output.effect_counts.push(output.effects.len() - before);
    }
    output
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_are_independent_of_thread_count() {
        let run = |threads| {
            let mut world = World::new(5);
            world.threads = threads;
            world.start_prejoined(2 * FULL_CHECK_HOSTS_MAX);
            world.network.loss = 0.05;
            world.run_for(Duration::from_millis(2_500));
            world.crash(7);
            world.pause_for(9, Duration::from_millis(700));
            world.run_for(Duration::from_secs(3));

            // This also covers the periodic checks, which share a generator with age sampling.
            let ages = world.measure_ages(2, 5).mean();
            let hosts = world
                .hosts
                .iter()
                .map(|h| {
                    (
                        h.tx_bytes,
                        h.rx_datagrams,
                        h.transitions().collect::<Vec<_>>(),
                    )
                })
                .collect::<Vec<_>>();
            (
                hosts,
                world.rng.next_u64(),
                world.network.drops.total(),
                ages,
            )
        };

        let sequential = run(1);
        assert!(
            sequential.0.iter().any(|h| !h.2.is_empty()),
            "the crash should be detected"
        );
        assert!(sequential == run(2) && sequential == run(5));
    }
}
