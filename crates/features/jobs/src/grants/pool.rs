//! The CPUs and memory that the local node has granted to jobs.
//!
//! Only the node itself grants them, so two jobs never get the same share, whatever their submitters
//! knew. A job counts for its request or its usage, whichever is more, until it is released.

use peermon_model::{Instant, Resources, units};
use peermon_placement::{GrantSummary, GrantTotals, Machine, UserGrants, cpu_tolerance};
use std::collections::BTreeMap;
use std::time::Duration;

/// The node's vitals can still show a job for this long after its end.
const VITALS_LAG: Duration = Duration::from_secs(5);
/// A job that asked for no CPUs counts as one for this long, so that a burst of them is spread.
const START_TIME: Duration = Duration::from_secs(5);
/// Jobs and the whole node are measured at different times, so their difference is the load of other
/// programs only when no job has started or ended for this long.
const SETTLE_TIME: Duration = Duration::from_secs(30);
/// The advertised load rises only by more than this many CPUs, so that noise is not gossiped.
const LOAD_DEADBAND: f64 = 0.75;
/// The same for the load and the memory of a large node, as a fraction of its size.
const DEADBAND_RATIO: f64 = 0.02;

/// Why a node cannot grant a request.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub(super) enum Shortage {
    /// Only this many CPUs are free.
    #[error("only {0} CPUs are free")]
    Cpus(f64),
    /// Only this many bytes are free.
    #[error("only {} of memory is free", units::bytes(*.0))]
    Memory(f64),
}

/// The grants of the local node, by job ID.
#[derive(Debug, Default)]
pub(super) struct GrantPool {
    grants: BTreeMap<String, Grant>,
    /// The jobs that have ended within [`VITALS_LAG`].
    ended: Vec<Ended>,
    /// The estimated number of CPUs that other programs use.
    other_load: f64,
    last_change: Instant,
    totals: GrantTotals,
}

#[derive(Debug)]
struct Grant {
    user: String,
    request: Resources,
    /// `None` until the job is measured.
    usage: Option<Resources>,
    since: Instant,
}

#[derive(Debug)]
struct Ended {
    at: Instant,
    user: String,
    /// The CPUs that it counted for.
    cpus: f64,
}

impl Grant {
    fn cpus(&self, now: Instant) -> f64 {
        let assumed = f64::from(now.since(self.since) < START_TIME);
        let used = self.usage.map_or(0.0, |usage| usage.cpus);
        self.request.cpus.max(used).max(assumed)
    }

    fn used_memory(&self) -> f64 {
        self.usage.map_or(0.0, |usage| usage.mem)
    }
}

impl GrantPool {
    /// Grants the CPUs and memory of `request` to a job, in place of any that it has. Its GPUs are
    /// only counted.
    ///
    /// # Errors
    ///
    /// Fails if they are not free.
    pub(super) fn grant(
        &mut self,
        now: Instant,
        job: &str,
        user: &str,
        request: Resources,
        machine: &Machine,
    ) -> Result<(), Shortage> {
        self.grants.remove(job);
        self.handle_tick(now, machine);
        let totals = self.totals;

        let idle = machine.cpus - f64::from(totals.load) + cpu_tolerance(machine.cpus);
        let cpus = idle.min(machine.cpus - f64::from(totals.cpus)).floor();
        if request.cpus > cpus.max(0.0) {
            return Err(Shortage::Cpus(cpus.max(0.0)));
        }
        let available = machine.available - totals.unused_memory as f64;
        let memory = available.min(machine.memory - totals.memory as f64);
        if request.mem > memory.max(0.0) {
            return Err(Shortage::Memory(memory.max(0.0)));
        }

        self.restore(now, job, user, request, machine);
        Ok(())
    }

    /// Adds a grant that was made before the daemon restarted, whether or not it fits.
    pub(super) fn restore(
        &mut self,
        now: Instant,
        job: &str,
        user: &str,
        request: Resources,
        machine: &Machine,
    ) {
        let grant = Grant {
            user: user.into(),
            request,
            usage: None,
            since: now,
        };
        self.grants.insert(job.into(), grant);
        self.totals.serial = self.totals.serial.wrapping_add(1);
        self.last_change = now;
        self.totals = self.add_up(now, machine);
    }

    /// Ends a job's grant, if it has one. Its share is free at once.
    pub(super) fn release(&mut self, now: Instant, job: &str, machine: &Machine) {
        if let Some(grant) = self.grants.remove(job) {
            self.ended.push(Ended {
                at: now,
                cpus: grant.cpus(now),
                user: grant.user,
            });
            self.last_change = now;
            self.totals = self.add_up(now, machine);
        }
    }

    /// Sets the CPUs and memory that a job uses now, or `None` if they are not measured.
    pub(super) fn handle_usage(&mut self, job: &str, usage: Option<Resources>) {
        if let Some(grant) = self.grants.get_mut(job) {
            grant.usage = usage;
        }
    }

    /// Takes the node's latest measurements. Call it about every second until [`Self::is_idle`].
    pub(super) fn handle_tick(&mut self, now: Instant, machine: &Machine) {
        self.ended.retain(|ended| now.since(ended.at) < VITALS_LAG);
        self.other_load = self.estimate_other_load(now, machine);

        let exact = self.add_up(now, machine);
        let old = self.totals;
        let deadband = LOAD_DEADBAND.max(DEADBAND_RATIO * machine.cpus);
        let rise = self.load(now) - f64::from(old.load);
        let has_moved = |a: u64, b: u64| a.abs_diff(b) as f64 > DEADBAND_RATIO * machine.memory;
        let other_change = (self.other_load - f64::from(old.other_load)).abs();
        if self.is_idle()
            || rise > deadband
            || -rise > cpu_tolerance(machine.cpus)
            || other_change > deadband
            || (exact.cpus, exact.memory) != (old.cpus, old.memory)
            || has_moved(exact.unused_memory, old.unused_memory)
            || has_moved(exact.used_memory, old.used_memory)
        {
            self.totals = exact;
        }
    }

    /// Returns whether the node's vitals alone describe it, because it has had no job for a while.
    pub(super) fn is_idle(&self) -> bool {
        self.grants.is_empty() && self.ended.is_empty()
    }

    /// Returns the number of the latest grant; see [`GrantTotals::serial`].
    pub(super) fn serial(&self) -> u32 {
        self.totals.serial
    }

    /// Returns what the node's record should say, or `None` if it is idle.
    pub(super) fn summary(&self) -> Option<GrantSummary> {
        let mut users = BTreeMap::<&str, UserGrants>::new();
        for grant in self.grants.values() {
            let sum = users.entry(&grant.user).or_default();
            sum.user.clone_from(&grant.user);
            // Usage would change the record all the time, so a share counts the requests.
            sum.cpus += grant.request.cpus.max(1.0) as u32;
            sum.memory += grant.request.mem as u64;
            sum.gpus += grant.request.gpus as u32;
        }
        for Ended { user, .. } in &self.ended {
            users.entry(user).or_default().user.clone_from(user);
        }
        let mut users = Vec::from_iter(users.into_values());
        users.sort_by_key(|sum| std::cmp::Reverse((sum.gpus, sum.cpus)));
        let totals = self.totals;
        (!self.is_idle()).then_some(GrantSummary {
            totals,
            users,
            endings: Vec::new(),
        })
    }

    /// While jobs start and end, the estimate changes only as far as the measurements prove it wrong.
    fn estimate_other_load(&self, now: Instant, machine: &Machine) -> f64 {
        if self.is_idle() {
            return machine.busy_low;
        }
        let counted = self.sum(|grant| grant.cpus(now));
        let ended: f64 = self.ended.iter().map(|ended| ended.cpus).sum();
        if now.since(self.last_change) >= SETTLE_TIME {
            let used = self.sum(|grant| grant.usage.unwrap_or(grant.request).cpus);
            return (machine.busy_low - used).max(0.0);
        }
        let used = self.sum(|grant| grant.usage.map_or(0.0, |usage| usage.cpus));
        let at_least = machine.busy_low - counted - ended;
        let at_most = machine.busy_high - used;
        self.other_load.min(at_most).max(at_least).max(0.0)
    }

    fn load(&self, now: Instant) -> f64 {
        self.other_load + self.sum(|grant| grant.cpus(now))
    }

    fn add_up(&self, now: Instant, machine: &Machine) -> GrantTotals {
        let unused = |grant: &Grant| (grant.request.mem - grant.used_memory()).max(0.0);
        GrantTotals {
            serial: self.totals.serial,
            cpus: self.sum(|grant| grant.request.cpus) as u32,
            memory: self.sum(|grant| grant.request.mem) as u64,
            load: self.load(now).round() as u32,
            other_load: self.other_load.min(machine.cpus).round() as u32,
            unused_memory: self.sum(unused) as u64,
            used_memory: self.sum(Grant::used_memory) as u64,
        }
    }

    fn sum(&self, amount: impl Fn(&Grant) -> f64) -> f64 {
        self.grants.values().map(amount).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: f64 = (1u64 << 30) as f64;

    fn at(seconds: u64) -> Instant {
        Instant::from_millis(seconds * 1000)
    }

    /// Returns a node with 8 CPUs and 32 GiB.
    fn machine(busy: f64, available_gib: f64) -> Machine {
        Machine {
            cpus: 8.0,
            memory: 32.0 * GIB,
            gpus: 0.0,
            available: available_gib * GIB,
            busy_low: busy,
            busy_high: busy,
        }
    }

    fn amounts(cpus: f64, gib: f64) -> Resources {
        Resources {
            cpus,
            mem: gib * GIB,
            gpus: 0.0,
        }
    }

    /// Returns a pool in which the job `a` has got 4 CPUs and 20 GiB, while others used `busy` CPUs.
    fn pool_with_job(busy: f64) -> GrantPool {
        let mut pool = GrantPool::default();
        let granted = pool.grant(at(0), "a", "ada", amounts(4.0, 20.0), &machine(busy, 30.0));
        assert_eq!(granted, Ok(()));
        pool
    }

    #[test]
    fn idle_job_keeps_its_request_however_old_it_is() {
        let mut pool = pool_with_job(0.0);
        pool.handle_usage("a", Some(amounts(0.0, 0.0)));
        let idle = machine(0.0, 30.0);
        let mut ask = |request| pool.grant(at(86_400), "b", "bob", request, &idle);

        assert_eq!(ask(amounts(5.0, 0.0)), Err(Shortage::Cpus(4.0)));
        assert_eq!(ask(amounts(1.0, 11.0)), Err(Shortage::Memory(10.0 * GIB)));
        assert_eq!(ask(amounts(4.0, 10.0)), Ok(()));
    }

    #[test]
    fn job_counts_for_its_request_or_its_usage_but_not_both() {
        for (used, free) in [
            (amounts(4.0, 20.0), amounts(4.0, 10.0)),
            (amounts(6.0, 25.0), amounts(2.0, 5.0)),
        ] {
            let mut pool = pool_with_job(0.0);
            pool.handle_usage("a", Some(used));
            let node = machine(used.cpus, 30.0 - used.mem / GIB);
            let mut ask = |request| pool.grant(at(60), "b", "bob", request, &node);

            assert_eq!(ask(amounts(8.0, 0.0)), Err(Shortage::Cpus(free.cpus)));
            assert_eq!(ask(amounts(0.0, 30.0)), Err(Shortage::Memory(free.mem)));
        }
    }

    #[test]
    fn other_programs_count_beside_an_idle_job() {
        // They start before the job, or after it.
        for (before, seconds) in [(3.0, 2), (0.0, 40)] {
            let mut pool = pool_with_job(before);
            pool.handle_usage("a", Some(amounts(0.0, 0.0)));
            let node = machine(3.0, 30.0);
            let refused = pool.grant(at(seconds), "b", "bob", amounts(2.0, 0.0), &node);
            assert_eq!(refused, Err(Shortage::Cpus(1.0)));
        }
    }

    #[test]
    fn share_is_free_while_the_vitals_still_show_the_job() {
        let mut pool = pool_with_job(0.0);
        let stale = machine(4.0, 30.0);
        pool.handle_tick(at(2), &stale);
        pool.release(at(20), "a", &stale);
        let granted = pool.grant(at(21), "b", "bob", amounts(8.0, 30.0), &stale);
        assert_eq!(granted, Ok(()));

        pool.release(at(22), "b", &stale);
        pool.handle_tick(at(30), &stale);
        assert_eq!(pool.summary(), None);
    }
}
