//! The jobs and background loads, which run in processes of their own.
//!
//! A job's working set is a file. A machine with too little memory for it evicts and reads its pages
//! as it would swap them, and the benchmark needs no swap space.

use super::machine::Machine;
use super::task::Task;
use super::{Kind, MIB, below};
use anyhow::{Context, Result, ensure};
use clap::Parser;
use rand_xoshiro::Xoshiro256PlusPlus;
use rand_xoshiro::rand_core::SeedableRng;
use rustix::fs::{Advice, fadvise};
use rustix::time::{ClockId, clock_gettime};
use std::fs::{self, File};
use std::hint::black_box;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::ScopedJoinHandle;
use std::time::{Duration, Instant};

/// The machines that run a job at the same time. With more, they would wait for the disk.
const CONCURRENT_JOBS: usize = 4;
const PAGE_BYTES: u64 = 4096;
/// The period in which a background thread works and then sleeps.
const DUTY_CYCLE: Duration = Duration::from_millis(100);
/// The accesses between two pieces of computation.
const ACCESSES_PER_STEP: u32 = 100;

/// What a job does on each of its machines. Its threads share the work.
pub(super) struct Job {
    pub(super) threads: u32,
    /// The time that it computes.
    pub(super) cpu_time: Duration,
    /// The bytes that it first reads in order.
    pub(super) working_set: u64,
    /// The accesses to random pages of those.
    pub(super) accesses: u32,
}

/// One working set for each of the concurrent jobs. They are deleted on drop.
pub(super) struct Files(Vec<PathBuf>);

/// Creates the files next to `binary`, because the temporary directory can be in memory.
pub(super) fn create_files(binary: &Path, kinds: &[Kind]) -> Result<Files> {
    let bytes = kinds.iter().map(|kind| kind.job.working_set).max();
    let paths = (0..CONCURRENT_JOBS).map(|n| binary.with_file_name(format!("speedup-{n}.data")));
    let files = Files(paths.collect());
    for path in &files.0 {
        let mut file = File::create(path).with_context(|| path.display().to_string())?;
        for _ in 0..bytes.unwrap_or(0) / MIB {
            file.write_all(&vec![1; MIB as usize])?;
        }
        file.sync_all()?;
        evict(path)?;
    }
    Ok(files)
}

impl Files {
    /// Runs each kind of job on each machine, and returns the seconds by machine and then by kind.
    pub(super) fn time_everywhere(
        &self,
        kinds: &[Kind],
        machines: &[Machine],
    ) -> Result<Vec<Vec<f64>>> {
        let next = AtomicUsize::new(0);
        let work = |file: &Path| -> Result<Vec<(usize, Vec<f64>)>> {
            let mut results = Vec::new();
            loop {
                let index = next.fetch_add(1, Ordering::Relaxed);
                let Some(machine) = machines.get(index) else {
                    return Ok(results);
                };
                let seconds = kinds.iter().map(|kind| time(&kind.job, machine, file));
                results.push((index, seconds.collect::<Result<_>>()?));
            }
        };

        std::thread::scope(|scope| {
            let workers = Vec::from_iter(self.0.iter().map(|file| scope.spawn(|| work(file))));
            let mut seconds = vec![Vec::new(); machines.len()];
            for worker in workers {
                for (index, times) in worker.join().expect("a worker does not panic")? {
                    seconds[index] = times;
                }
            }
            Ok(seconds)
        })
    }
}

/// Runs one process of a job, and returns the seconds that it took.
fn time(job: &Job, machine: &Machine, file: &Path) -> Result<f64> {
    let task = Task::Job {
        threads: job.threads,
        cpu_seconds: job.cpu_time.as_secs_f64(),
        working_set: job.working_set,
        accesses: job.accesses,
        file: file.into(),
    };
    let started = Instant::now();
    let status = machine.worker(&task)?.status()?;
    let seconds = started.elapsed().as_secs_f64();
    ensure!(status.success(), "a job failed: {status}");
    evict(file)?;
    Ok(seconds)
}

/// Removes a file from the page cache, where it would stay charged to the machine that read it.
fn evict(file: &Path) -> Result<()> {
    Ok(fadvise(File::open(file)?, 0, None, Advice::DontNeed)?)
}

impl Drop for Files {
    fn drop(&mut self) {
        for path in &self.0 {
            fs::remove_file(path).ok();
        }
    }
}

/// Runs the [`Task`] that `args` describe.
pub(crate) fn run(args: impl Iterator<Item = String>) -> Result<()> {
    match Task::parse_from(args) {
        Task::Load {
            threads,
            cpus,
            bytes,
        } => run_load(threads, cpus, bytes),
        Task::Job {
            threads,
            cpu_seconds,
            working_set,
            accesses,
            file,
        } => {
            let job = Job {
                threads,
                cpu_time: Duration::from_secs_f64(cpu_seconds),
                working_set,
                accesses,
            };
            run_job(&job, &File::open(file)?)
        }
    }
}

fn run_load(threads: u32, cpus: f64, bytes: u64) -> Result<()> {
    let memory = black_box(vec![1_u8; bytes as usize]);
    for _ in 0..threads {
        std::thread::spawn(move || {
            loop {
                let started = Instant::now();
                compute(DUTY_CYCLE.mul_f64(cpus));
                std::thread::sleep(DUTY_CYCLE.saturating_sub(started.elapsed()));
            }
        });
    }
    println!("ready");
    io::copy(&mut io::stdin(), &mut io::sink())?;
    black_box(memory);
    Ok(())
}

fn run_job(job: &Job, file: &File) -> Result<()> {
    let mut buffer = vec![0; MIB as usize];
    for offset in (0..job.working_set).step_by(buffer.len()) {
        file.read_exact_at(&mut buffer, offset)?;
    }
    fadvise(file, 0, None, Advice::Random)?;

    let work = |seed: u32| -> io::Result<()> {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed.into());
        let steps = job.accesses / job.threads / ACCESSES_PER_STEP;
        if steps == 0 {
            compute(job.cpu_time / job.threads);
        }
        for _ in 0..steps {
            for _ in 0..ACCESSES_PER_STEP {
                let page = below((job.working_set / PAGE_BYTES) as usize, &mut rng);
                file.read_exact_at(&mut [0; 8], page as u64 * PAGE_BYTES)?;
            }
            compute(job.cpu_time / job.threads / steps);
        }
        Ok(())
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..job.threads)
            .map(|seed| scope.spawn(move || work(seed)))
            .collect();
        let mut results = threads.into_iter().map(ScopedJoinHandle::join);
        Ok(results.try_for_each(|result| result.expect("a job does not panic"))?)
    })
}

/// Uses this much CPU time.
fn compute(time: Duration) {
    let used = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default();
    let end = used() + time;
    while used() < end {
        black_box((0..2000_u64).fold(0, |sum, n| black_box(sum ^ n)));
    }
}
