//! Large worlds on several processors.
//!
//! A datagram takes as long as the shortest way, at least. What is sent in so short a stretch of time arrives after it, so hosts can take
//! their turns of that stretch side by side, each in its own order. Then the world takes up what they did, turn by turn, in the order in
//! which one processor would have come to it. So the same happens on any number of processors.

use super::turn::{Deed, Input};
use super::{CHECKED_EACH_STEP, Host, Step, World};
use crate::queue::Queue;
use peermon_model::Instant;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

/// Fewer turns are taken sooner than threads are started for them.
const WORTH_IT: usize = 32;

/// Hosts that take their turns together. So few that what a burst of datagrams touches stays in the processor's cache, and that no thread
/// waits long for another.
const GROUP: usize = 16;

/// What some hosts did, turn after turn.
#[derive(Default)]
struct Done {
    deeds: Vec<Deed>,
    /// How many of them belong to each turn.
    turns: Vec<usize>,
}

impl World {
    /// Runs on several processors until `end`, if they may be used and nothing going on wants the steps one by one; if so, true.
    pub(super) fn run_side_by_side(&mut self, end: Instant) -> bool {
        if self.threads < 2 || self.hosts.len() <= CHECKED_EACH_STEP || self.attacker.is_some() {
            return false;
        }
        let Some(shortest) = self.network.shortest() else { return false };
        while let Some(first) = self.queue.next_at().filter(|at| *at <= end) {
            // the last moment before anything sent from now on can arrive
            self.run_stretch(end.min(first + (shortest - Duration::from_nanos(1))));
        }
        true
    }

    fn run_stretch(&mut self, end: Instant) {
        let mut queues: BTreeMap<usize, Queue<(usize, Input)>> = BTreeMap::new();
        let mut planned = Vec::new();
        while let Some((at, step)) = self.queue.pop_until(end) {
            let (host, input) = match step {
                Step::Reach { to, from, payload } | Step::Arrive { to, from, payload } => (to, Input::Datagram { from, payload }),
                Step::Wake { host } => (host, Input::Wake),
                Step::Attack => continue,
            };
            planned.push((at, host));
            queues.entry(host / GROUP).or_insert_with(Queue::new).push(at, (host, input));
        }
        let busy = self.hosts.chunks_mut(GROUP).enumerate().filter_map(|(n, hosts)| Some((n, hosts, queues.remove(&n)?)));
        let busy = Mutex::new(busy);
        let work = || -> Vec<(usize, Done)> {
            let groups = std::iter::from_fn(|| busy.lock().expect("nothing panics under this lock").next());
            groups.map(|(n, hosts, queue)| (n, take_turns(hosts, n * GROUP, queue, end))).collect()
        };
        let threads = if planned.len() < WORTH_IT { 1 } else { self.threads };
        let done = std::thread::scope(|scope| {
            let others: Vec<_> = (1..threads).map(|_| scope.spawn(work)).collect();
            let mut done = work();
            done.extend(others.into_iter().flat_map(|t| t.join().unwrap_or_else(|why| std::panic::resume_unwind(why))));
            done
        });
        let mut done: BTreeMap<_, _> = done.into_iter().map(|(n, d)| (n, (d.turns.into_iter(), d.deeds.into_iter()))).collect();
        // of one moment, what was planned before this stretch comes first
        let (mut planned, mut soon) = (planned.into_iter().peekable(), Queue::new());
        let mut look_due = None;
        while let Some((at, host)) = match soon.next_at() {
            Some(at) => planned.next_if(|p| p.0 <= at).or_else(|| soon.pop_until(end)),
            None => planned.next(),
        } {
            self.now = at;
            let (turns, deeds) = done.get_mut(&(host / GROUP)).expect("each group took its turns");
            let turn = turns.next().expect("each turn was taken");
            for deed in deeds.take(turn) {
                match deed {
                    Deed::Waits(until) if until <= end => soon.push(until, host),
                    deed => self.carry_out(host, deed),
                }
            }
            look_due = look_due.or(self.is_look_due(at).then_some(at));
        }
        // tables are those of the end of this stretch, so they are looked at now
        if let Some(due) = look_due {
            self.look_around(due);
        }
    }
}

/// Lets some hosts take the turns that they have until `end`.
fn take_turns(hosts: &mut [Host], first: usize, mut queue: Queue<(usize, Input)>, end: Instant) -> Done {
    let mut done = Done::default();
    while let Some((at, (host, input))) = queue.pop_until(end) {
        let before = done.deeds.len();
        hosts[host - first].take(at, input, &mut done.deeds);
        for deed in &done.deeds[before..] {
            if let Deed::Waits(until) = deed
                && *until <= end
            {
                queue.push(*until, (host, Input::Wake));
            }
        }
        done.turns.push(done.deeds.len() - before);
    }
    done
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_happens_on_any_number_of_processors() {
        let story = |threads| {
            let mut world = World::new(5);
            world.threads = threads;
            world.start_acquainted(2 * CHECKED_EACH_STEP);
            world.network.loss = 0.05;
            world.run_for(Duration::from_millis(2_500));
            world.crash(7);
            world.stop_for(9, Duration::from_millis(700));
            world.run_for(Duration::from_secs(3));
            // who is looked at is drawn from the same source as who is checked now and then
            let ages = world.measure_ages(2, 5).mean();
            let hosts =
                world.hosts.iter().map(|h| (h.tx_bytes, h.rx_datagrams, h.told().collect::<Vec<_>>())).collect::<Vec<_>>();
            (hosts, world.rng.bits(), world.network.drops.total(), ages)
        };
        let alone = story(1);
        assert!(alone.0.iter().any(|h| !h.2.is_empty()), "somebody told of the one that crashed");
        assert!(alone == story(2) && alone == story(5));
    }
}
