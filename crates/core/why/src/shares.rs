//! Divides the usage of a resource among programs, workloads and users, and decides who accounts for it.

use crate::api::ProgramUsage;
use crate::history::{Series, named};
use crate::scene::{Details, Scene};
use peermon_api::{ProcessView, ProcessesResponse, UserView};
use peermon_model::{Workload, WorkloadKind};

/// The usage has risen if it has grown by this part of itself.
const RISE_MIN: f64 = 0.1;
/// A suspect must have this part of the rise, or of the usage if that has not risen.
const MAJORITY: f64 = 0.5;
/// A suspect with this part of the usage accounts for it, even if it has not grown.
const DOMINANT: f64 = 0.75;

/// The usage of one resource during a saturation.
#[derive(Clone, Debug, Default)]
pub(crate) struct Shares {
    pub(crate) programs: Vec<ProgramUsage>,
    pub(crate) workloads: Vec<ProgramUsage>,
    pub(crate) users: Vec<ProgramUsage>,
    /// The whole usage, as the kernel has measured it. Without it, nobody can be shown to account for it.
    pub(crate) total: Option<f64>,
    /// The same before it rose.
    pub(crate) total_before: Option<f64>,
    /// The part of the total below which nobody is a culprit.
    pub(crate) share_min: f64,
    /// For a disk: the most bytes per second that the busy devices moved. Who has more mostly used others.
    ///
    /// A few small writes can keep a disk as busy as a large stream, so only growth counts as evidence then.
    pub(crate) device_max: Option<f64>,
}

impl Shares {
    /// Takes the programs and the users from process lists. `of_process` and `of_user` return their usage.
    pub(crate) fn from_lists(
        during: &[(i64, ProcessesResponse)],
        before: Option<&ProcessesResponse>,
        of_process: impl Fn(&ProcessView) -> f64,
        of_user: impl Fn(&UserView) -> f64,
    ) -> Shares {
        let programs = |list: &ProcessesResponse| {
            Vec::from_iter(
                list.processes
                    .iter()
                    .map(|one| program(one, of_process(one))),
            )
        };
        let workloads = |list: &ProcessesResponse| {
            let of_workload =
                |one: &ProcessView| Some(workload(one.workload.clone()?, of_process(one)));
            Vec::from_iter(list.processes.iter().filter_map(of_workload))
        };
        let users = |list: &ProcessesResponse| {
            let user = |one: &UserView| ProgramUsage {
                user: Some(one.user.clone()),
                usage: of_user(one),
                ..ProgramUsage::default()
            };
            Vec::from_iter(list.users.iter().map(user))
        };
        Shares {
            programs: over_lists(during, before, programs),
            workloads: over_lists(during, before, workloads),
            users: over_lists(during, before, users),
            ..Shares::default()
        }
    }

    /// Returns the most specific suspect whose usage accounts for the saturation.
    pub(crate) fn culprit(&self) -> Option<&ProgramUsage> {
        let levels = || [&self.programs, &self.workloads, &self.users].into_iter();
        let grown = levels().find_map(|level| self.find(level, Shares::has_caused_rise));
        grown.or_else(|| levels().find_map(|level| self.find(level, Shares::has_most)))
    }

    fn find<'a>(
        &self,
        level: &'a [ProgramUsage],
        accounts: fn(&Shares, &ProgramUsage, f64) -> bool,
    ) -> Option<&'a ProgramUsage> {
        let is_here =
            |one: &&ProgramUsage| self.device_max.is_none_or(|max| one.usage <= 2.0 * max);
        let listed: f64 = level.iter().filter(is_here).map(|one| one.usage).sum();
        // An array moves more than its busiest disk.
        let total = self.total?.max(self.device_max.map_or(0.0, |_| listed));
        let mut suspects = level.iter().filter(is_here);
        suspects.find(|one| one.usage >= self.share_min * total && accounts(self, one, total))
    }

    fn rise(&self, total: f64) -> Option<f64> {
        Some(total - self.total_before?).filter(|rise| *rise >= RISE_MIN * total)
    }

    fn has_caused_rise(&self, suspect: &ProgramUsage, total: f64) -> bool {
        self.rise(total)
            .is_some_and(|rise| growth(suspect) > MAJORITY * rise)
    }

    fn has_most(&self, suspect: &ProgramUsage, total: f64) -> bool {
        let is_steady = self.total_before.is_some() && growth(suspect) < MAJORITY * suspect.usage;
        match self.rise(total) {
            _ if self.device_max.is_some() && is_steady => false,
            Some(_) => suspect.usage >= DOMINANT * total,
            None => suspect.usage > MAJORITY * total,
        }
    }

    /// Removes the suspects that `is_own` selects, and returns their usage. The totals then cover only the others.
    pub(crate) fn take(&mut self, is_own: impl Fn(&ProgramUsage) -> bool) -> f64 {
        let mut take_from = |level: fn(&mut Shares) -> &mut Vec<ProgramUsage>| {
            let own = level(self).extract_if(.., |one| is_own(one));
            own.fold((0.0, 0.0), |(usage, before), one| {
                (usage + one.usage, before + one.before.unwrap_or(0.0))
            })
        };
        let programs = take_from(|shares| &mut shares.programs);
        let workloads = take_from(|shares| &mut shares.workloads);
        let (usage, before) = if workloads.0 > programs.0 {
            workloads
        } else {
            programs
        };

        if let Some(total) = self.total {
            let rest = (total - usage).max(f64::MIN_POSITIVE);
            self.share_min *= total / rest;
            self.total = Some(rest);
        }
        self.total_before = self.total_before.map(|total| (total - before).max(0.0));
        usage
    }
}

/// Returns the mean usage of each suspect in `during`, likeliest cause first. `suspects` returns those of one list.
pub(crate) fn over_lists(
    during: &[(i64, ProcessesResponse)],
    before: Option<&ProcessesResponse>,
    suspects: impl Fn(&ProcessesResponse) -> Vec<ProgramUsage>,
) -> Vec<ProgramUsage> {
    let mut current = add_up(during.iter().flat_map(|(_, list)| suspects(list)));
    for one in &mut current {
        one.usage /= during.len() as f64;
    }
    rank(current, &add_up(before.map(suspects).unwrap_or_default()))
}

/// Returns the workloads with the sum of their `metrics`, likeliest cause first.
pub(crate) fn over_series(
    scene: &Scene<'_>,
    details: &Details,
    metrics: &[&str],
) -> Vec<ProgramUsage> {
    let workloads = |all: &[Series], times, step| {
        let series = metrics.iter().flat_map(|metric| named(all, metric));
        add_up(series.filter_map(|one| Some(workload(one.workload()?, one.usage(times, step)?))))
    };
    let before = scene.before.as_ref();
    let before = before.map(|times| workloads(&details.before, times, crate::STEP));
    let during = workloads(&details.during, &scene.times, details.step);
    rank(during, &before.unwrap_or_default())
}

/// Growth counts twice, so that a new program outranks a slightly larger steady one.
pub(crate) fn rank(mut current: Vec<ProgramUsage>, earlier: &[ProgramUsage]) -> Vec<ProgramUsage> {
    for one in &mut current {
        let same = earlier.iter().find(|other| is_same(one, other));
        one.before = same.map(|other| other.usage);
    }
    let score = |one: &ProgramUsage| one.usage + growth(one).max(0.0);
    current.sort_by(|a, b| score(b).total_cmp(&score(a)));
    current
}

pub(crate) fn program(process: &ProcessView, usage: f64) -> ProgramUsage {
    // A user's session would only repeat the user.
    let workload = process.workload.clone();
    ProgramUsage {
        command: process.command.clone(),
        user: process.user.clone(),
        workload: workload.filter(|workload| workload.kind != WorkloadKind::User),
        pids: vec![process.pid],
        usage,
        before: None,
    }
}

fn workload(workload: Workload, usage: f64) -> ProgramUsage {
    ProgramUsage {
        user: workload.user.clone(),
        workload: Some(workload),
        usage,
        ..ProgramUsage::default()
    }
}

fn growth(suspect: &ProgramUsage) -> f64 {
    suspect.usage - suspect.before.unwrap_or(0.0)
}

/// Adds up the entries of each suspect, and leaves out those that used nothing.
pub(crate) fn add_up(entries: impl IntoIterator<Item = ProgramUsage>) -> Vec<ProgramUsage> {
    let mut sums = Vec::<ProgramUsage>::new();
    for entry in entries.into_iter().filter(|entry| entry.usage > 0.0) {
        match sums.iter_mut().find(|sum| is_same(&entry, sum)) {
            Some(sum) => {
                sum.usage += entry.usage;
                sum.pids.extend(entry.pids);
                sum.pids.sort_unstable();
                sum.pids.dedup();
            }
            None => sums.push(entry),
        }
    }
    sums
}

fn is_same(a: &ProgramUsage, b: &ProgramUsage) -> bool {
    (&a.command, &a.user, &a.workload) == (&b.command, &b.user, &b.workload)
        && (a.command.is_some() || a.pids == b.pids)
}
