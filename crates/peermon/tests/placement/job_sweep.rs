//! Two users' jobs through seeded faults: killed daemons and clients, partitions, stopped sshds and
//! cancellations. Some share a GPU, reach a time limit, or have two nodes. The jobs' own log is the oracle. `SEED` chooses other faults.

use super::ssh_env::{BINARY, OpenSsh, SshEnv, USERS};
use super::{SSH, TIMEOUT, installed, wait_until_eligible};
use anyhow::{Context, Result, bail, ensure};
use peermon_api::gpus::{GpuState, ListGpus};
use peermon_api::{BestQuery, ConnectionExt};
use peermon_jobs::api::{JobState, JobTotals, ListJobs};
use peermon_testbed::{Cluster, Family, report, wait_for};
use rand_xoshiro::Xoshiro256PlusPlus;
use rand_xoshiro::rand_core::{Rng, SeedableRng};
use rustix::process::{Pid, Signal, kill_process};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Permissions};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

const NODES: usize = 3;
const GPUS: usize = 2;
/// The jobs that are submitted before each fault, during it and after it.
const BATCH: usize = 4;
/// A node that has failed several logins is avoided for minutes.
const SWEEP_TIMEOUT: Duration = Duration::from_mins(10);
/// The memory of a GPU in bytes.
const GPU_BYTES: u64 = 8_000_000_000;
/// Its arguments are the log, its name, its seconds and its exit status. If that is a failure, a second part runs until
/// it is ended. A cancellation signals all its processes, so `log` starts none. A process that ignores SIGTERM gets SIGHUP.
const JOB: &str = r#"read -r node < /proc/sys/kernel/hostname
log() { echo "$3 $2 $PEERMON_JOB_RANK $node/$CUDA_VISIBLE_DEVICES" >> "$1"; }
trap 'log "$1" "$2" stop; exit 1' TERM
log "$1" "$2" start
seconds=$3
[ "$PEERMON_JOB_RANK" = 0 ] || [ "$4" = 0 ] || seconds=200
sleep "$seconds" & wait $!
trap '' TERM HUP
log "$1" "$2" end
exit "$4"
"#;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Whole,
    /// With this many bytes.
    Share(u64),
    /// It hangs, and has a time limit.
    Hung,
    /// It has two nodes.
    Pair,
}

struct Job {
    user: u32,
    kind: Kind,
    status: i32,
    /// `None` if its submission has failed.
    id: Option<String>,
    is_cancel_tried: bool,
    is_client_killed: bool,
}

/// A job's number, and a part's rank.
type Part = (usize, u32);

struct Sweep<'a> {
    env: SshEnv,
    cluster: &'a mut Cluster,
    random: Xoshiro256PlusPlus,
    /// The number of each is its name.
    jobs: Vec<Job>,
}

impl Sweep<'_> {
    fn below(&mut self, count: usize) -> usize {
        (self.random.next_u64() % count as u64) as usize
    }

    fn command(&self, user: u32, node: usize, arguments: &[&str]) -> Command {
        let id = user.to_string();
        let home = self.env.path(&id);
        let socket = self.cluster.daemons[node].socket().display().to_string();
        let account = ["setpriv", "--reuid", &id, "--regid", &id, "--clear-groups"];
        let peermon = ["env", "-C", &home, "peermon", "--api", &socket];
        let mut command = self
            .env
            .command_on(node, &[&account, &peermon, arguments].concat());
        command.stderr(Stdio::inherit());
        command
    }

    fn submit(&mut self) -> Result<()> {
        let user = USERS[self.below(USERS.len())];
        let node = self.below(NODES);
        let kind = match self.below(8) {
            0..=2 => Kind::Share(GPU_BYTES / 8 * (1 + self.below(5) as u64)),
            3 => Kind::Hung,
            4 => Kind::Pair,
            _ => Kind::Whole,
        };
        let one_in = if kind == Kind::Pair { 2 } else { 5 };
        let status = if self.below(one_in) == 0 { 3 } else { 0 };
        let name = self.jobs.len().to_string();
        let seconds = match kind {
            Kind::Hung => "200".into(),
            _ => format!("{:.1}", self.below(15) as f64 / 10.0),
        };
        let request = match kind {
            Kind::Whole => "--count=1".into(),
            Kind::Share(bytes) => format!("--gpu-share={bytes}B"),
            Kind::Hung => "--time=1s".into(),
            Kind::Pair => "--count=2".into(),
        };

        let options = [
            "run", "-q", "--wait", "-d", "--gpus=1", &request, "-ooutput", "--name", &name,
        ];
        let script = [self.env.path("job"), self.env.path("log")];
        let job = [
            "--",
            "sh",
            &script[0],
            &script[1],
            &name,
            &seconds,
            &status.to_string(),
        ];
        let output = self
            .command(user, node, &[&options[..], &job].concat())
            .output()?;
        let id = String::from_utf8(output.stdout)?.trim().to_string();
        self.jobs.push(Job {
            user,
            kind,
            status,
            id: output.status.success().then_some(id),
            is_cancel_tried: false,
            is_client_killed: false,
        });
        Ok(())
    }

    /// Returns the number of one of the last jobs.
    fn recent(&mut self) -> usize {
        self.jobs.len() - 1 - self.below(self.jobs.len().min(2 * BATCH))
    }

    fn cancel(&mut self) -> Result<()> {
        let number = self.recent();
        let node = self.below(NODES);
        let Some(id) = self.jobs[number].id.clone() else {
            return Ok(());
        };
        self.jobs[number].is_cancel_tried = true;
        let mut cancel = self.command(self.jobs[number].user, node, &["job", "cancel", &id]);
        if cancel.status()?.success() {
            let mut log = File::options().append(true).open(self.env.path("log"))?;
            log.write_all(format!("cancelled {number} 0 -\n").as_bytes())?;
        }
        Ok(())
    }

    fn kill_client(&mut self) -> Result<()> {
        let number = self.recent();
        let Some(id) = &self.jobs[number].id else {
            return Ok(());
        };
        let variable = format!("PEERMON_RUN_WAITING={id} ");
        for process in fs::read_dir("/proc")?.flatten() {
            let variables = fs::read(process.path().join("environ")).unwrap_or_default();
            if String::from_utf8_lossy(&variables).contains(&variable) {
                let pid = process.file_name().to_string_lossy().parse()?;
                kill_process(Pid::from_raw(pid).context("a process")?, Signal::KILL).ok();
                self.jobs[number].is_client_killed = true;
            }
        }
        Ok(())
    }

    /// Submits jobs around one fault.
    fn round(&mut self) -> Result<()> {
        (0..BATCH).try_for_each(|_| self.submit())?;
        let node = self.below(NODES);
        let fault = self.below(3);
        match fault {
            0 => self.cluster.daemons[node].kill()?,
            1 => self.cluster.testbed.partition(&[node])?,
            _ => self.env.stop_server(node),
        }

        (0..BATCH).try_for_each(|_| self.submit())?;
        self.kill_client()?;
        self.cancel()?;
        // The length of the fault is part of the scenario.
        std::thread::sleep(Duration::from_millis(self.below(4000) as u64));
        match fault {
            0 => {
                self.cluster.daemons[node].restart()?;
                self.cluster.daemons[node].wait_until_ready()?;
            }
            1 => self.cluster.testbed.heal()?,
            _ => self.env.restart_server(node)?,
        }
        (0..BATCH).try_for_each(|_| self.submit())?;
        self.cancel()
    }

    /// Waits until no job is active, and returns their records by name.
    fn await_records(&self) -> Result<BTreeMap<String, JobTotals>> {
        let request = ListJobs {
            limit: Some(5000),
            ..ListJobs::default()
        };
        let mut records = Vec::new();
        wait_for("the end of all jobs", SWEEP_TIMEOUT, || {
            std::thread::sleep(Duration::from_secs(1));
            let list = self.cluster.daemons[0]
                .client()
                .call(&request)
                .map_err(|e| e.to_string())?;
            records = list.jobs;
            match records.iter().find(|job| job.state.is_active()) {
                None if list.unanswered.is_empty() => Ok(()),
                active => Err(format!("{active:?} {:?}", list.unanswered)),
            }
        })?;
        Ok(records
            .into_iter()
            .map(|job| (job.name.clone(), job))
            .collect())
    }

    /// Checks that no job has run twice or after its cancellation, and that each GPU had one job, or shares within its
    /// memory. Returns the parts that have started, and those that have run to their end.
    fn check_log(&self) -> Result<[BTreeSet<Part>; 2]> {
        let [mut started, mut ended] = [(); 2].map(|()| BTreeSet::new());
        let mut cancelled = BTreeSet::new();
        let mut holders = BTreeMap::<_, BTreeMap<_, _>>::new();
        let log = self.env.read("log")?;
        for line in log.lines() {
            let [event, number, rank, gpu] = Vec::from_iter(line.split(' '))[..] else {
                bail!("the log has {line:?}");
            };
            let part: Part = (number.parse()?, rank.parse()?);
            ensure!(
                event == "cancelled" || !cancelled.contains(number),
                "after its cancellation: {line}"
            );
            let holders = holders.entry(gpu).or_default();
            match event {
                "start" => {
                    ensure!(started.insert(part), "job {number} has run twice");
                    let bytes = match self.jobs[part.0].kind {
                        Kind::Share(bytes) => bytes,
                        _ => GPU_BYTES,
                    };
                    holders.insert(part, bytes);
                    ensure!(
                        holders.values().sum::<u64>() <= GPU_BYTES,
                        "{gpu} was granted too much, to {holders:?}: {line}"
                    );
                }
                "cancelled" => drop(cancelled.insert(number)),
                _ => {
                    holders.remove(&part);
                    ended.extend((event == "end").then_some(part));
                }
            }
        }
        Ok([started, ended])
    }

    fn check_records(&self, records: &BTreeMap<String, JobTotals>) -> Result<()> {
        let [started, ended] = self.check_log()?;
        let mut counts = BTreeMap::<_, usize>::new();
        for (number, job) in self.jobs.iter().enumerate() {
            let name = number.to_string();
            let record = records.get(&name);
            let state = record.map(|record| record.state);
            *counts
                .entry(state.map_or("refused", JobState::name))
                .or_default() += 1;

            let [first, second] = [(number, 0), (number, 1)];
            let has_started = started.contains(&first) || started.contains(&second);
            let is_pair = job.kind == Kind::Pair;
            let detail = record.map_or("", |record| &record.detail);
            let is_true = match state {
                _ if job.id.is_none() => !has_started,
                Some(JobState::Finished) => {
                    ended.contains(&first) && ended.contains(&second) == is_pair && job.status == 0
                }
                // Once a part has been told to start, the other's node is not replaced.
                Some(JobState::Failed) if detail.starts_with("not started") => {
                    is_pair && !(started.contains(&first) && started.contains(&second))
                }
                Some(JobState::Failed) if job.kind == Kind::Hung => {
                    detail.starts_with("reached its time limit") && !ended.contains(&first)
                }
                Some(JobState::Failed) => {
                    ended.contains(&first)
                        && !ended.contains(&second)
                        && detail == format!("exit {}", job.status)
                }
                Some(JobState::Cancelled) => job.is_cancel_tried,
                Some(JobState::Lost) => job.is_client_killed && (is_pair || !has_started),
                _ => false,
            };
            ensure!(is_true, "job {name} has an untrue record: {record:?}");
        }
        report(&format!("{} jobs: {counts:?}", self.jobs.len()));
        Ok(())
    }

    fn await_free_nodes(&self) -> Result<()> {
        let client = self.cluster.daemons[0].client();
        let whole_nodes = BestQuery {
            n: NODES,
            cpus: Some(8),
            ..BestQuery::default()
        };
        wait_for("all grants to end", TIMEOUT, || {
            let gpus = client
                .call(&ListGpus::default())
                .map_err(|e| e.to_string())?
                .gpus;
            let nodes = client.call(&whole_nodes).map_err(|e| e.to_string())?.best;
            let free = gpus
                .iter()
                .filter(|gpu| gpu.state == GpuState::Free)
                .count();
            (free == NODES * GPUS && nodes.len() == NODES).ok_or(format!("{gpus:?} {nodes:?}"))
        })
        .map(drop)
    }
}

/// Starts nodes with eight idle CPUs and two idle GPUs.
fn start_cluster(binary: &Path) -> Result<Cluster> {
    let mut cluster = Cluster::without_daemons(&binary.display().to_string(), NODES, Family::Both)?;
    let mut trace = String::from("peermon-trace 1\nfact cpu.threads 8\nfact mem.total 32e9\n");
    for gpu in 0..GPUS {
        trace += &format!(
            "sample peermon_gpu_info{{gpu=\"{gpu}\",vendor=\"nvidia\",visible_as=\"{gpu}\"}} 1 0\n"
        );
        for (name, value) in [
            ("busy_ratio", 0.0),
            ("mem_used_bytes", 0.0),
            ("mem_total_bytes", GPU_BYTES as f64),
        ] {
            trace += &format!("sample peermon_gpu_device_{name}{{gpu=\"{gpu}\"}} {value} 0\n");
        }
    }
    let path = cluster.directory.path().join("idle.trace");
    fs::write(
        &path,
        trace + "vitals mem.available load.1 cpu.busy\n30e9 0 0\n",
    )?;
    for index in 0..NODES {
        let replay = ["--replay".into(), path.display().to_string()];
        cluster.add(cluster.spec(index).with_flags(replay))?;
    }
    Ok(cluster)
}

fn run_sweep(count: usize, version: OpenSsh) {
    if !installed(SSH) || !version.is_available_or_skip() {
        return;
    }
    // The users must be able to run the executable, wherever it was built.
    let directory = tempfile::tempdir().expect("a directory");
    fs::set_permissions(&directory, Permissions::from_mode(0o755)).expect("its mode");
    let built = std::env::var_os("PEERMON").map_or_else(|| BINARY.into(), PathBuf::from);
    let binary = directory.path().join("peermon");
    fs::copy(built, &binary).expect("a copy");
    let seed = std::env::var("SEED").map_or(1, |seed| seed.parse().expect("a number"));

    Cluster::test(
        || start_cluster(&binary),
        |cluster| {
            wait_until_eligible(cluster)?;
            let mut sweep = Sweep {
                env: SshEnv::start_with(cluster, version, &binary)?,
                cluster,
                random: Xoshiro256PlusPlus::seed_from_u64(seed),
                jobs: Vec::new(),
            };
            fs::write(sweep.env.path("job"), JOB)?;
            File::create(sweep.env.path("log"))?.set_permissions(Permissions::from_mode(0o666))?;
            sweep.await_free_nodes()?;

            while sweep.jobs.iter().filter(|job| job.id.is_some()).count() < count {
                sweep.round()?;
            }
            let records = sweep.await_records()?;
            sweep
                .check_records(&records)
                .with_context(|| format!("seed {seed}"))?;
            sweep.await_free_nodes()
        },
    );
}

#[test]
#[ignore = "system: needs OpenSSH and network namespaces"]
fn jobs_run_once_and_have_true_records_through_faults() {
    run_sweep(40, OpenSsh::Installed);
}

#[test]
#[ignore = "release/daemons: takes about eight minutes"]
fn five_hundred_jobs_run_once_and_have_true_records_through_faults() {
    run_sweep(500, OpenSsh::Current);
}
