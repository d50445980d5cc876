//! Starts and stops the Debian builds of the monitors used for comparison.

use anyhow::{Context, Result, bail};
use peermon_bench::process::descendants;
use peermon_testbed::{find_program, wait_for};
use rustix::process::{Pid, Signal, kill_process};
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// Time between SIGTERM and SIGKILL.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
const NETDATA_PORT: u16 = 19999;

/// A running monitor. Dropping it stops the process and its children.
pub(super) struct Monitor {
    child: Child,
}

impl Monitor {
    pub(super) fn pid(&self) -> u32 {
        self.child.id()
    }
}

impl Drop for Monitor {
    fn drop(&mut self) {
        let tree = descendants(self.pid());
        let signal = |pid: u32, signal: Signal| {
            // The process may already have exited.
            Pid::from_raw(pid.cast_signed()).map(|pid| kill_process(pid, signal).ok());
        };

        signal(self.pid(), Signal::TERM);
        let exited = wait_for("the monitor to exit", STOP_TIMEOUT, || {
            match self.child.try_wait() {
                Ok(None) => Err("still running".into()),
                _ => Ok(()),
            }
        });
        if exited.is_err() {
            signal(self.pid(), Signal::KILL);
            self.child.wait().ok();
        }

        let is_running = |pid: &u32| std::fs::exists(format!("/proc/{pid}")).unwrap_or(false);
        tree.into_iter()
            .skip(1)
            .filter(is_running)
            .for_each(|pid| signal(pid, Signal::KILL));
    }
}

fn start(mut command: Command, name: &str) -> Result<Child> {
    command
        .process_group(0)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    command.spawn().with_context(|| format!("starting {name}"))
}

fn installed(program: &str, package: &str) -> Result<PathBuf> {
    find_program(program).with_context(|| {
        format!("{program} is not installed: apt-get install --no-install-recommends {package}")
    })
}

/// Starts gmond, collecting all default groups every second and sending them by unicast.
pub(super) fn gmond(directory: &Path, receiver: SocketAddr) -> Result<Monitor> {
    let program = installed("gmond", "ganglia-monitor")?;
    let default = Command::new(&program)
        .arg("-t")
        .output()
        .context("reading gmond's default configuration")?;
    let path = directory.join("gmond.conf");
    let text = gmond_at_1_hz(
        &String::from_utf8_lossy(&default.stdout),
        receiver,
        &gmond_modules()?,
    )?;
    std::fs::write(&path, text).context("writing gmond.conf")?;

    let mut command = Command::new(program);
    command.arg("-c").arg(&path);
    Ok(Monitor {
        child: start(command, "gmond")?,
    })
}

/// Finds gmond's module directory. Debian's default configuration has the wrong path, and without
/// modules gmond silently collects nothing.
fn gmond_modules() -> Result<PathBuf> {
    let entries = std::fs::read_dir("/usr/lib").context("looking for gmond's modules")?;
    let candidates = entries
        .flatten()
        .map(|e| e.path().join("ganglia"))
        .chain([PathBuf::from("/usr/lib/ganglia")]);
    candidates
        .into_iter()
        .find(|p| p.join("modcpu.so").exists())
        .context("cannot find gmond's modules under /usr/lib")
}

/// Rewrites gmond's default configuration to collect and send every second.
fn gmond_at_1_hz(default: &str, receiver: SocketAddr, modules: &Path) -> Result<String> {
    let mut out = String::new();
    let mut skipping = false;
    for line in default.lines() {
        let key = line.split_whitespace().next().unwrap_or_default();
        if line.starts_with("udp_send_channel")
            || line.starts_with("udp_recv_channel")
            || line.starts_with("tcp_accept_channel")
        {
            skipping = true;
        }
        let changed = match key {
            "daemonize" => "  daemonize = no",
            "setuid" => "  setuid = no",
            "collect_every" => "  collect_every = 1",
            "time_threshold" => "  time_threshold = 1",
            "path" => &line.replace("path = \"", &format!("path = \"{}/", modules.display())),
            _ => line,
        };
        if !skipping {
            out += changed;
            out.push('\n');
        }
        if skipping && line.starts_with('}') {
            skipping = false;
        }
    }

    if !out.contains("collect_every = 1\n") {
        bail!("unrecognised gmond configuration format");
    }
    out += &format!(
        "udp_send_channel {{\n  host = {}\n  port = {}\n}}\n",
        receiver.ip(),
        receiver.port()
    );
    Ok(out)
}

/// Starts Netdata with its default collectors and storage, and no dashboard open.
pub(super) fn netdata(directory: &Path) -> Result<Monitor> {
    let program = installed("netdata", "netdata-core")?;
    let root = directory.join("netdata");
    for name in ["etc", "cache", "lib", "log"] {
        std::fs::create_dir_all(root.join(name)).context("creating Netdata's directories")?;
    }
    std::fs::write(root.join("etc/.opt-out-from-anonymous-statistics"), "")
        .context("disabling Netdata's telemetry")?;

    let subdirectory = |name: &str| root.join(name).display().to_string();
    let text = format!(
        "[global]\nrun as user = {}\nupdate every = 1\n[directories]\nconfig = {}\ncache = \
         {}\nlib = {}\nlog = {}\nhome = {}\n[web]\nbind to = 127.0.0.1:{NETDATA_PORT}\n",
        if rustix::process::geteuid().is_root() {
            "root"
        } else {
            ""
        },
        subdirectory("etc"),
        subdirectory("cache"),
        subdirectory("lib"),
        subdirectory("log"),
        subdirectory("lib"),
    );
    let path = root.join("etc/netdata.conf");
    std::fs::write(&path, text).context("writing netdata.conf")?;

    let mut command = Command::new(program);
    command.arg("-D").arg("-c").arg(&path);
    Ok(Monitor {
        child: start(command, "netdata")?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gmond_config_is_rewritten_to_1_hz() {
        let default = "\
globals {
  daemonize = yes
  setuid = yes
}
modules {
  module {
    path = \"modcpu.so\"
  }
}
udp_send_channel {
  mcast_join = 1.2.3.4
}
collection_group {
  collect_every = 20
  time_threshold = 90
  metric {
    name = \"x\"
  }
}
";
        let receiver = SocketAddr::from(([10, 0, 0, 1], 8649));
        let text = gmond_at_1_hz(default, receiver, Path::new("/m")).expect("valid configuration");
        assert!(
            text.contains("daemonize = no")
                && text.contains("collect_every = 1\n")
                && !text.contains("mcast_join"),
            "{text}"
        );
        assert!(
            text.contains("host = 10.0.0.1\n")
                && text.contains("name = \"x\"")
                && text.contains("path = \"/m/modcpu.so\"\n"),
            "{text}"
        );
        assert!(gmond_at_1_hz("nothing", receiver, Path::new("/m")).is_err());
    }
}
