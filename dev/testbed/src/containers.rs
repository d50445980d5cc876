use crate::wait::unique_name;
use anyhow::{Context, Result};
use std::collections::VecDeque;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

const CGROUP_ROOT: &str = "/sys/fs/cgroup";
/// The files of both versions. Each cgroup has some of them.
const LIMITS: [(&str, &str); 4] = [
    ("cpu.max", "50000 100000"),
    ("cpu.cfs_quota_us", "50000"),
    ("memory.max", "64M"),
    ("memory.limit_in_bytes", "64M"),
];

/// Real cgroups with Docker's names, each with a process that wakes up every two seconds.
///
/// They are removed on drop.
#[derive(Debug, Default)]
pub struct Containers {
    /// Oldest first.
    running: VecDeque<Container>,
    /// A cgroup in each tree of the hierarchy, which holds the containers.
    parents: Vec<Cgroup>,
    started: usize,
}

#[derive(Debug)]
struct Container {
    process: Child,
    cgroups: Vec<Cgroup>,
}

#[derive(Debug)]
struct Cgroup(PathBuf);

impl Containers {
    /// Creates the parent cgroups, in version 1 or 2.
    ///
    /// # Errors
    ///
    /// Fails without root privileges.
    pub fn new() -> Result<Containers> {
        Ok(Containers {
            parents: create_parents().context("cannot create cgroups; run as root")?,
            ..Containers::default()
        })
    }

    /// Starts a container with a new ID.
    ///
    /// # Errors
    ///
    /// Fails if its process or its cgroups cannot be created.
    pub fn start(&mut self) -> Result<()> {
        let process = Command::new("bash")
            .args(["-c", "while read -t 2 || (($? > 128)); do :; done"])
            .stdin(Stdio::piped())
            .spawn()?;
        let mut container = Container {
            process,
            cgroups: Vec::new(),
        };

        self.started += 1;
        // Docker's short IDs are the first 12 digits.
        let name = format!("docker-{:012x}{:052x}.scope", self.started, 0);
        for parent in &self.parents {
            let path = parent.0.join(&name);
            container.cgroups.push(Cgroup::create(path.clone())?);
            for (file, value) in LIMITS.iter().filter(|(file, _)| path.join(file).exists()) {
                fs::write(path.join(file), value)?;
            }
            let pid = container.process.id().to_string();
            fs::write(path.join("cgroup.procs"), pid)?;
        }
        self.running.push_back(container);
        Ok(())
    }

    /// Removes the oldest containers, until at most `count` are left.
    pub fn keep_newest(&mut self, count: usize) {
        let excess = self.running.len().saturating_sub(count);
        self.running.drain(..excess);
    }

    /// Returns the number of containers that have been started.
    pub fn started(&self) -> usize {
        self.started
    }
}

fn create_parents() -> Result<Vec<Cgroup>> {
    let name = unique_name();
    let root = Path::new(CGROUP_ROOT);
    if root.join("cgroup.controllers").exists() {
        // In version 2, a cgroup that has processes cannot limit its children, except the root.
        let parent = Cgroup::create(root.join(name))?;
        let controllers = fs::read_to_string(parent.0.join("cgroup.controllers"))?;
        for controller in controllers.split_whitespace() {
            let file = parent.0.join("cgroup.subtree_control");
            fs::write(file, format!("+{controller}"))?;
        }
        return Ok(vec![parent]);
    }

    let mut parents = Vec::new();
    for line in fs::read_to_string("/proc/self/cgroup")?.lines() {
        let (head, own) = line.split_once(":/").unwrap_or_default();
        let (_, controllers) = head.split_once(':').unwrap_or_default();
        let is_read = |name| ["cpu", "cpuacct", "memory", "blkio"].contains(&name);
        if controllers.split(',').any(is_read) {
            parents.push(Cgroup::create(
                root.join(controllers).join(own).join(&name),
            )?);
        }
    }
    Ok(parents)
}

impl Drop for Container {
    fn drop(&mut self) {
        self.process.kill().ok();
        self.process.wait().ok();
    }
}

impl Cgroup {
    fn create(path: PathBuf) -> Result<Cgroup> {
        fs::create_dir(&path)?;
        Ok(Cgroup(path))
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        fs::remove_dir(&self.0).ok();
    }
}
