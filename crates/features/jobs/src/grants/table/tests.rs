use super::*;
use peermon_api::BestQuery;
use peermon_api::gpus::GpuState;
use proptest::prelude::*;
use std::collections::BTreeSet;

const BOOT: &str = "first";
const CPUS: u32 = 4;
const GPUS: u32 = 2;

/// A node with its saved state. Jobs are named by a digit, and each asks for a CPU and a GPU.
struct Node {
    table: Table,
    seconds: u64,
    saved: BTreeMap<String, String>,
    /// The last stored record of each job.
    records: BTreeMap<String, Launch>,
    /// The IDs of the jobs whose other parts were told to end.
    aborts: Vec<String>,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Offer(u8),
    Take(u8),
    /// The client is about to start all parts of the job.
    Ready(u8),
    /// The supervisor asks to start, reports that the job runs, or reports its exit status.
    Ask(u8),
    Run(u8),
    Exit(u8, i32),
    Withdraw(u8),
    /// The client reports that it has left the node, or that the job is cancelled.
    Leave(u8),
    GiveUp(u8),
    Cancel(u8),
    /// The job has failed on another node.
    Abort(u8),
    /// Time passes, and each probe has this result.
    Wait(u64, Sighting),
    Restart,
    Reboot,
}
use Step::*;

fn ticket(job: u8) -> Ticket {
    Ticket {
        id: format!("run-{job:08x}"),
        user: "ada".into(),
        query: BestQuery {
            cpus: Some(1),
            gpus: Some(1),
            ..BestQuery::default()
        },
        ..Ticket::default()
    }
}

fn launch(job: u8) -> Launch {
    let mut launch = to_launch(&ticket(job), Timestamp(0));
    launch.terms.coupled = true;
    launch
}

fn report(job: u8) -> Report {
    Report {
        id: ticket(job).id,
        attempt: format!("secret {job}"),
        ..Report::default()
    }
}

impl Node {
    fn new() -> Node {
        let mut node = Node {
            table: Table::default(),
            seconds: 0,
            saved: BTreeMap::new(),
            records: BTreeMap::new(),
            aborts: Vec::new(),
        };
        node.restart(BOOT);
        node
    }

    fn at(&self) -> Moment {
        Moment {
            now: Instant::from_millis(self.seconds * 1000),
            time: Timestamp::from_seconds(self.seconds as f64),
            machine: Machine {
                cpus: CPUS.into(),
                ..Machine::default()
            },
        }
    }

    /// The readings call every GPU free, so only the table keeps jobs apart.
    fn gpus() -> Vec<GpuStatus> {
        let gpu = |index: u32| GpuStatus {
            index,
            visible_as: index.to_string(),
            state: GpuState::Free,
            mem_used: Some(0),
            mem_total: Some(1 << 30),
            ..GpuStatus::default()
        };
        (0..GPUS).map(gpu).collect()
    }

    fn restart(&mut self, boot: &str) {
        let saved = self
            .saved
            .values()
            .map(|line| serde_json::from_str(line).expect("a part"));
        self.table = Table::new(&self.at(), boot, saved.collect());
    }

    /// Returns the answer in a word.
    fn take(&mut self, step: Step) -> String {
        self.seconds += 1;
        let at = self.at();
        let table = &mut self.table;
        let word = |result: Result<(), Error>| result.map_or("refused", |()| "ok").to_string();
        let verdict = |verdict: Verdict| format!("{verdict:?}").to_lowercase();
        let running = |job, outcome| Report {
            group: Some(7),
            outcome,
            ..report(job)
        };

        let answer = match step {
            Offer(job) => word(table.offer(&at, &ticket(job), &Node::gpus()).map(drop)),
            Take(job) => word(table.take(&at, launch(job), Some(report(job).attempt))),
            Ready(job) => {
                table.set_ready(&key(&launch(job)));
                String::new()
            }
            Ask(job) => verdict(table.handle_report(&at, &report(job), 1000)),
            Run(job) => verdict(table.handle_report(&at, &running(job, None), 1000)),
            Exit(job, status) => {
                let report = running(job, Some(JobOutcome::exited(status)));
                verdict(table.handle_report(&at, &report, 1000))
            }
            Withdraw(job) => table.withdraw(&at, &key(&launch(job))).to_string(),
            Leave(job) => word(table.release(&at, &key(&launch(job)), JobOutcome::moved())),
            GiveUp(job) => word(table.release(&at, &key(&launch(job)), JobOutcome::cancelled())),
            Cancel(job) => table.cancel(&ticket(job).id, Some("ada")).to_string(),
            Abort(job) => table.abort(&key(&launch(job))).to_string(),
            Wait(seconds, sighting) => {
                self.seconds += seconds;
                let at = self.at();
                for (key, _) in self.table.handle_tick(&at, &BTreeMap::new()) {
                    self.table.handle_sighting(&at, &key, sighting);
                }
                String::new()
            }
            Restart | Reboot => {
                let boot = if matches!(step, Reboot) {
                    self.seconds.to_string()
                } else {
                    table.boot.clone()
                };
                self.restart(&boot);
                String::new()
            }
        };

        for effect in self.table.take_effects() {
            match effect {
                Effect::Save(part) => {
                    self.saved
                        .insert(part.key(), serde_json::to_string(&part).expect("JSON"));
                }
                Effect::Abort(launch) => self.aborts.push(launch.id),
                Effect::Forget(key) => drop(self.saved.remove(&key)),
                Effect::Record(launch) => drop(self.records.insert(launch.id.clone(), *launch)),
            }
        }
        answer
    }
}

/// Lets job 1 take its grant. Checks the answer to the last of `steps`, the job's stored state, and
/// the number of GPUs that are granted.
#[track_caller]
fn check(steps: &[Step], answer: &str, state: &str, gpus: usize) {
    let mut node = Node::new();
    let steps = [Offer(1), Take(1)].into_iter().chain(steps.iter().copied());
    let last = steps.map(|step| node.take(step)).last().unwrap_or_default();
    let stored = node.records.get(&ticket(1).id);
    let stored = stored.map_or("none", |launch| launch.state.name());
    assert_eq!(
        (
            &*last,
            stored,
            node.table.jobs().iter().flat_map(|job| &job.gpus).count()
        ),
        (answer, state, gpus)
    );
}

const LONG: u64 = 3600;

#[test]
fn grant_lasts_from_its_offer_to_the_supervisor_s_last_report() {
    check(&[Ask(1)], "proceed", "running", 1);
    check(&[Ask(1), Exit(1, 0)], "saved", "finished", 0);
    check(
        &[Ask(1), Exit(1, 3), Restart, Exit(1, 3)],
        "saved",
        "failed",
        0,
    );
    check(&[Offer(2), Offer(3)], "refused", "none", 2);
    check(
        &[Ask(1), Restart, Offer(2), Offer(3)],
        "refused",
        "running",
        2,
    );
    check(&[Ask(1), Leave(1)], "ok", "running", 1);
    check(
        &[Wait(LONG, Sighting::Absent), Ask(1)],
        "unknown",
        "none",
        0,
    );
}

#[test]
fn silent_job_keeps_its_grant_until_it_is_known_to_be_gone() {
    check(
        &[Run(1), Restart, Wait(LONG, Sighting::Running)],
        "",
        "running",
        1,
    );
    check(
        &[Run(1), Restart, Wait(0, Sighting::Absent)],
        "",
        "running",
        1,
    );
    check(
        &[Run(1), Restart, Wait(LONG, Sighting::Absent)],
        "",
        "lost",
        0,
    );
    check(&[Run(1), Reboot], "", "lost", 0);
    check(&[Reboot], "", "none", 0);
}

#[test]
fn supervisor_corrects_what_the_node_has_assumed() {
    check(
        &[Run(1), Wait(LONG, Sighting::Absent), Run(1)],
        "proceed",
        "running",
        1,
    );
    check(
        &[Run(1), Wait(LONG, Sighting::Absent), Exit(1, 0)],
        "saved",
        "finished",
        0,
    );
    check(
        &[Restart, Wait(LONG, Sighting::Absent), Exit(1, 0)],
        "saved",
        "finished",
        0,
    );
}

#[test]
fn job_goes_to_another_node_only_if_it_can_never_start_here() {
    check(&[Withdraw(1)], "true", "none", 0);
    check(&[Withdraw(1), Restart, Ask(1)], "unknown", "none", 0);
    check(&[Ask(1), Withdraw(1)], "false", "running", 1);
    check(&[Exit(1, 0), Restart, Withdraw(1)], "false", "finished", 0);
    check(&[Reboot, Withdraw(1)], "false", "none", 0);
    check(&[Exit(1, 0), Offer(1)], "refused", "finished", 0);
}

#[test]
fn cancellation_is_final() {
    check(&[GiveUp(1), Restart, Ask(1)], "cancel", "cancelled", 0);
    check(
        &[Wait(LONG, Sighting::Absent), GiveUp(1), Ask(1)],
        "cancel",
        "cancelled",
        0,
    );
    check(
        &[Run(1), Cancel(1), Restart, Run(1)],
        "cancel",
        "running",
        1,
    );
    check(&[Run(1), Cancel(1), Exit(1, 143)], "saved", "cancelled", 0);
    check(&[Run(1), Cancel(1), Exit(1, 0)], "saved", "finished", 0);
    check(&[Cancel(1)], "false", "none", 1);
}

#[test]
fn only_the_job_s_own_supervisor_and_user_count() {
    let mut node = Node::new();
    for step in [Offer(1), Take(1), Ask(1)] {
        node.take(step);
    }
    let mut second = report(1);
    second.supervisor.pid += 1;
    let mut guessed = report(1);
    guessed.attempt.clear();
    for report in [second, guessed] {
        assert_eq!(
            node.table.handle_report(&node.at(), &report, 1000),
            Verdict::Unknown
        );
    }
    assert!(!node.table.cancel(&ticket(1).id, Some("bob")));
}

#[test]
fn failure_ends_the_other_parts_also_across_restarts() {
    check(&[Ask(1), Abort(1), Restart, Run(1)], "abort", "running", 1);
    check(&[Abort(1), Ask(1), Run(1)], "abort", "running", 1);

    let aborts = |steps: &[Step]| {
        let mut node = Node::new();
        for step in [Offer(1), Take(1)].iter().chain(steps) {
            node.take(*step);
        }
        node.aborts.len()
    };
    assert_eq!(aborts(&[Ask(1), Exit(1, 0), Restart]), 0);
    assert_eq!(aborts(&[Leave(1), Restart]), 0);
    assert_eq!(aborts(&[Ask(1), Exit(1, 3)]), 1);
    assert_eq!(aborts(&[Ask(1), Exit(1, 3), Restart]), 2);
    assert_eq!(aborts(&[Ask(1), Reboot]), 1);

    // A client that stops while it starts the parts may have started some.
    let silence = Wait(LONG, Sighting::Absent);
    assert_eq!(aborts(&[silence]), 0);
    assert_eq!(aborts(&[Ready(1), silence]), 1);
    assert_eq!(aborts(&[Ready(1), silence, Restart]), 2);
}

#[test]
fn frozen_parts_keep_their_final_usage_and_their_desertion() {
    let file = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../peermon/tests/frozen/job-usage-1.1.jsonl"
    );
    let usage = peermon_job_report::FinalUsage {
        memory_peak: Some(200 << 20),
        oom_kills: Some(1),
        read: 5,
        written: 7,
    };
    if std::env::var_os("UPDATE_FROZEN").is_some() && !std::path::Path::new(file).exists() {
        let mut node = Node::new();
        let mut limited = launch(2);
        limited.terms.enforces_memory = true;
        let end = Report {
            outcome: Some(JobOutcome::exited(137).with_usage(usage)),
            ..report(2)
        };
        node.take(Offer(2));
        let at = node.at();
        node.table
            .take(&at, limited, Some(report(2).attempt))
            .expect("it is offered");
        node.take(Ask(2));
        node.table.handle_report(&at, &end, 1000);
        for step in [Offer(1), Take(1), Ready(1), Wait(120, Sighting::Absent)] {
            node.take(step);
        }
        let lines = node.saved.values().map(|line| format!("{line}\n"));
        std::fs::write(file, String::from_iter(lines)).expect("write");
    }

    let text = std::fs::read_to_string(file).expect("a frozen file");
    let parts = Vec::<Part>::from_iter(
        text.lines()
            .map(|line| serde_json::from_str(line).expect("a part")),
    );
    assert!(parts[0].is_deserted && parts[0].ends_others());
    assert!(parts[1].launch.terms.enforces_memory);
    assert_eq!(
        parts[1]
            .launch
            .outcome
            .as_ref()
            .and_then(|outcome| outcome.usage),
        Some(usage)
    );
}

fn step() -> impl Strategy<Value = Step> {
    let steps = |job| {
        let seen = [Wait(5, Sighting::Running), Wait(LONG, Sighting::Running)];
        let own = [
            Offer(job),
            Take(job),
            Ask(job),
            Exit(job, 0),
            Withdraw(job),
            Leave(job),
        ];
        [
            &own[..],
            &own[..3],
            &seen,
            &[GiveUp(job), Cancel(job), Abort(job), Restart],
        ]
        .concat()
    };
    (0..4u8).prop_flat_map(move |job| prop::sample::select(steps(job)))
}

proptest! {
    #[test]
    fn no_gpu_is_granted_more_memory_than_it_has(sizes in prop::collection::vec(prop::option::of(1..=1_u64 << 30), 0..12)) {
        let mut node = Node::new();
        let at = node.at();
        for (job, size) in (0..).zip(sizes) {
            let mut ticket = ticket(job);
            ticket.query.cpus = None;
            ticket.query.gpu_share = size.map(|bytes| bytes as f64);
            let granted = node.table.offer(&at, &ticket, &Node::gpus());
            prop_assert!(job > 1 || granted.is_ok());
        }
        let jobs = node.table.jobs();
        prop_assert!(!holdings::has_conflict(&jobs));
        for gpu in Node::gpus() {
            let granted: u64 = holdings::on(&jobs, &gpu.to_assigned()).map(|job| job.gpu_share).sum();
            prop_assert!(Some(granted) <= gpu.mem_total);
        }
    }

    #[test]
    fn running_jobs_keep_their_own_gpus_and_no_grant_leaks(steps in prop::collection::vec(step(), 0..200)) {
        let mut node = Node::new();
        let mut running = BTreeMap::new();
        let mut ended = BTreeSet::new();
        let gpus_of = |node: &Node, job| {
            let mut jobs = node.table.jobs().into_iter();
            jobs.find(|held| held.id == ticket(job).id).map(|held| held.gpus)
        };

        for step in steps {
            if matches!(step, Exit(job, _) if !running.contains_key(&job)) {
                continue;
            }
            match (step, &*node.take(step)) {
                (Ask(job), "proceed") => {
                    prop_assert!(!ended.contains(&job), "job {} runs twice", job);
                    running.insert(job, gpus_of(&node, job));
                }
                (Exit(job, _), _) => {
                    running.remove(&job);
                    ended.insert(job);
                }
                (Withdraw(job), "true") => prop_assert!(!running.contains_key(&job) && !ended.contains(&job)),
                _ => {}
            }
            prop_assert!(!holdings::has_conflict(&node.table.jobs()));
            for (job, gpus) in &running {
                prop_assert!(gpus.as_ref().is_some_and(|gpus| gpus.len() == 1));
                prop_assert_eq!(&gpus_of(&node, *job), gpus);
            }
        }

        node.take(Wait(LONG, Sighting::Absent));
        node.take(Wait(LONG, Sighting::Absent));
        prop_assert!(node.table.is_idle());
    }
}
