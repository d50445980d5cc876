//! Compares the memory that the kernel charges to a member, to node_exporter and to Prometheus.
//!
//! Unlike resident size, the charge includes the page cache that a program fills without mapping it.

use crate::comparison::Comparison;
use crate::{parse_seconds, rig};
use anyhow::{Context, Result, ensure};
use peermon_model::units::bytes;
use peermon_testbed::{LoopbackCluster, MemoryCgroup, TestDir, find_program, http_body};
use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// The file system type whose pages stay charged to the process that wrote them.
const TMPFS_MAGIC: rustix::fs::FsWord = 0x0102_1994;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Seconds between reclaiming memory and reading the charge
    #[arg(long, default_value = "120", value_parser = parse_seconds)]
    seconds: Duration,
    /// Seconds before memory is reclaimed
    #[arg(long, default_value = "45", value_parser = parse_seconds)]
    warm_up: Duration,
}

pub(crate) fn run(peermon: &Path, options: &Options) -> Result<()> {
    let member = Confined::new(peermon)?;
    let exporter = Confined::new(&find_program(rig::NODE_EXPORTER)?)?;
    let prometheus = Confined::new(&find_program("prometheus")?)?;

    let mut cluster = LoopbackCluster::new(peermon)?;
    let mut spec = rig::member(&cluster)?;
    spec.wrapper = member.wrapper();
    let http = spec.http.context("no HTTP address")?;
    cluster.launch(&member.program, spec)?;
    let cluster = rig::complete(cluster, peermon)?;
    let (_exporter, address) = rig::serve(&mut exporter.command())?;
    cluster.write(
        "prometheus.yml",
        &rig::scrape_config(address, rig::INTERVAL),
    )?;
    let flags = ["--config.file=prometheus.yml", "--storage.tsdb.path=data"];
    let _prometheus = rig::serve(
        prometheus
            .command()
            .args(flags)
            .current_dir(cluster.directory()),
    )?;

    // What only the start needed does not return after it has been reclaimed.
    std::thread::sleep(options.warm_up);
    for program in [&member, &exporter, &prometheus] {
        program.reclaim()?;
    }
    for _ in 0..options.seconds.as_secs().div_ceil(rig::INTERVAL.as_secs()) {
        http_body(http, "/metrics")?;
        std::thread::sleep(rig::INTERVAL);
    }

    let own = member.charge()?;
    let alone = exporter.charge()?;
    let pair = alone.total + prometheus.charge()?.total;
    let mut table = Comparison::new("Memory charged to a member of three", "The other");
    table.add(
        "Against node_exporter with Prometheus",
        [own.total, pair],
        bytes,
        Some(0.5),
    );
    table.add(
        "Against node_exporter alone",
        [own.total, alone.total],
        bytes,
        None,
    );
    table.add(
        "Of that, heap and stacks",
        [own.heap, alone.heap],
        bytes,
        None,
    );
    table.print();
    Ok(())
}

/// A cgroup with an uncached copy of a program. A page is charged to the first cgroup that reads it.
struct Confined {
    cgroup: MemoryCgroup,
    program: PathBuf,
    _directory: TestDir,
}

/// Bytes of anonymous memory, and their sum with the page cache.
struct Charge {
    heap: f64,
    total: f64,
}

impl Confined {
    fn new(original: &Path) -> Result<Confined> {
        let directory = TestDir::new()?;
        ensure!(
            rustix::fs::statfs(directory.path())?.f_type != TMPFS_MAGIC,
            "the temporary directory is in memory; set TMPDIR=/var/tmp"
        );
        let program = directory.path().join("program");
        fs::copy(original, &program).with_context(|| format!("copying {}", original.display()))?;
        let file = File::open(&program)?;
        file.sync_all()?;
        rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)?;
        Ok(Confined {
            cgroup: MemoryCgroup::create()?,
            program,
            _directory: directory,
        })
    }

    /// Returns a command line that enters the cgroup and executes its further arguments.
    fn wrapper(&self) -> Vec<String> {
        let processes = self.cgroup.processes_file().display().to_string();
        ["sh", "-c", r#"echo 0 >"$0" && exec "$@""#, &processes]
            .map(String::from)
            .into()
    }

    fn command(&self) -> Command {
        let mut command = Command::new("env");
        command.args(self.wrapper()).arg(&self.program);
        command
    }

    fn file(&self, name: &str) -> PathBuf {
        self.cgroup.processes_file().with_file_name(name)
    }

    /// Makes the kernel free all that it can. Version 2 of cgroups needs Linux 5.19 for this.
    fn reclaim(&self) -> Result<()> {
        let files = ["memory.force_empty", "memory.reclaim"].map(|name| self.file(name));
        let file = files.iter().find(|file| file.exists());
        match fs::write(file.context("this kernel cannot reclaim on request")?, "1G") {
            // Version 2 reports that it has freed less than was asked.
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(()),
            result => Ok(result?),
        }
    }

    fn charge(&self) -> Result<Charge> {
        let processes = fs::read(self.cgroup.processes_file())?;
        ensure!(!processes.is_empty(), "a program has exited");
        let statistics = fs::read_to_string(self.file("memory.stat"))?;
        // Each counter has one name in version 1 of cgroups, and another in version 2.
        let counter = |names: [&str; 2]| -> Result<f64> {
            let mut lines = statistics.lines().filter_map(|line| line.split_once(' '));
            let line = lines.find(|(name, _)| names.contains(name));
            Ok(line.context("memory.stat lacks a counter")?.1.parse()?)
        };
        let heap = counter(["rss", "anon"])?;
        let total = heap + counter(["cache", "file"])?;
        Ok(Charge { heap, total })
    }
}
