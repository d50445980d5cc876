//! Injects real faults into hosts and checks that a peer reports the right reason, excludes the
//! node from placement, and sees it recover.

use anyhow::{Context, Result, ensure};
use peermon_api::{BestQuery, ConnectionExt};
use peermon_testbed::{
    Cluster, DaemonSpec, Family, Host, Impairment, Process, SmallDisk, WITHOUT_PROBES, report,
    wait_for, within, within_since,
};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::mount::{MountFlags, UnmountFlags, mount, mount_remount, unmount};
use rustix::process::{Pid, Resource, Rlimit, Signal, prlimit, setpriority_process};
use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::time::{Duration, Instant};

const BINARY: &str = env!("CARGO_BIN_EXE_peermon");
const JOIN_BOUND: Duration = Duration::from_secs(3);
/// Time for a fault to become visible on another node.
const DETECTION_BOUND: Duration = Duration::from_secs(5);
/// Twelve successful probes at one per second, plus propagation.
const RECOVERY_BOUND: Duration = Duration::from_secs(16);

/// Index of the observing node. The following constants assign one fault to each other node.
const OBSERVER: usize = 0;
const FD_LIMITED: usize = 1;
const BROKEN_DNS: usize = 2;
const HUNG_MOUNT: usize = 3;
const FULL_DISK: usize = 4;
const READ_ONLY: usize = 5;
const LOSSY: usize = 6;
const FIREWALLED: usize = 7;

/// Too low for the socket probe's 50 sockets, but enough for the daemon to keep running.
const LOW_FD_LIMIT: u64 = 40;

/// Returns the problems that [`OBSERVER`] knows of for `node`: its notices and failed peer probes.
fn problems(cluster: &Cluster, node: usize) -> Result<Vec<String>, String> {
    let view = cluster.view(OBSERVER, node)?;
    let notices = view
        .notices
        .into_iter()
        .filter(|n| n.topic.starts_with("health."))
        .map(|n| n.text);
    Ok(notices.chain(view.avoided).collect())
}

/// Checks that `node` reports the `expected` problem and is excluded from placement.
fn check_fault(cluster: &Cluster, node: usize, expected: &str) -> Result<(), String> {
    let found = problems(cluster, node)?;
    if !found.iter().any(|f| f.contains(expected)) {
        return Err(format!(
            "{} reports {found:?}, expected {expected:?}",
            cluster.daemons[node].name()
        ));
    }
    check_eligible(cluster, node, false)
}

fn check_eligible(cluster: &Cluster, node: usize, expected: bool) -> Result<(), String> {
    let name = cluster.daemons[node].name();
    let eligible = cluster.eligible_nodes(OBSERVER)?.iter().any(|o| o == name);
    if eligible == expected {
        Ok(())
    } else {
        Err(format!(
            "{name} is {}eligible",
            if eligible { "" } else { "not " }
        ))
    }
}

fn check_healthy(cluster: &Cluster, node: usize) -> Result<(), String> {
    match problems(cluster, node)? {
        found if found.is_empty() => check_eligible(cluster, node, true),
        found => Err(format!(
            "{} reports {found:?}",
            cluster.daemons[node].name()
        )),
    }
}

#[test]
#[ignore = "system/alone: checks deadlines in network namespaces"]
fn faults_are_detected_explained_and_cleared() {
    let setup = || Cluster::without_daemons(BINARY, 8, Family::Both);
    Cluster::test(setup, |cluster| {
        let dirs: Vec<PathBuf> = (0..8)
            .map(|i| cluster.directory.path().join(format!("place-{i}")))
            .collect();
        dirs.iter()
            .try_for_each(std::fs::create_dir)
            .context("creating probe directories")?;
        let disks = [FULL_DISK, READ_ONLY].map(|i| SmallDisk::mount(&dirs[i], 1 << 20));
        let [full, read_only] = disks;
        let full = full?;
        let _read_only = read_only?;
        let token = cluster.directory.path().join("token");
        std::fs::write(&token, "0123456789abcdef0123456789abcdef\n").context("writing a token")?;
        std::fs::set_permissions(&token, std::fs::Permissions::from_mode(0o600))
            .context("setting token permissions")?;
        let fuse = Fuse::mount(&dirs[HUNG_MOUNT])?;
        let dns = NameServer::start(&cluster.testbed.hosts()[BROKEN_DNS], cluster)?;

        for (i, dir) in dirs.iter().enumerate() {
            // The hosts share a file system, so each probes only its own directory.
            let mut config = format!("probes.write = [\"{}\"]\n", dir.display());
            if i == HUNG_MOUNT {
                config = "probes.write = []\nprobes.without = [\"resolver\"]\n".into();
            } else {
                config += "probes.without = [\"mount\"]\n";
            }
            if i != BROKEN_DNS {
                config = config.replace("[\"mount\"]", "[\"mount\", \"resolver\"]");
            }
            let spec = cluster.spec(i);
            let mut http = spec.http;
            if i == FIREWALLED {
                http = Some((Ipv4Addr::UNSPECIFIED, 19811).into());
                config += &format!("api.token_file = \"{}\"\n", token.display());
            }
            cluster.add(DaemonSpec {
                http,
                config: spec.config.replace(WITHOUT_PROBES, "") + &config,
                ..spec
            })?;
        }

        within(JOIN_BOUND, "initial convergence", || {
            cluster.check_converged()
        })?;
        wait_for("the resolver probe", DETECTION_BOUND * 8, || {
            check_probe_passes(cluster, BROKEN_DNS, "resolver")
        })?;
        wait_for("the write probe", DETECTION_BOUND * 4, || {
            check_probe_passes(cluster, FULL_DISK, "write")
                .and_then(|()| check_probe_passes(cluster, READ_ONLY, "write"))
        })?;
        wait_for("the mount probe", DETECTION_BOUND * 4, || {
            check_probe_passes(cluster, HUNG_MOUNT, "mount")
        })?;
        wait_for("all nodes to be healthy", DETECTION_BOUND * 4, || {
            (0..8).try_for_each(|i| check_healthy(cluster, i))
        })?;

        report("injecting all faults");
        let start = Instant::now();
        limit_files(cluster, FD_LIMITED, Some(LOW_FD_LIMIT))?;
        dns.set_mode(Mode::Silent);
        fuse.hangs.store(true, Ordering::Relaxed);
        full.fill()?;
        let no_flags = c"";
        mount_remount(&dirs[READ_ONLY], MountFlags::RDONLY, no_flags)
            .context("making a file system read-only")?;
        // The loss affects inbound packets only.
        cluster.testbed.impair(
            LOSSY,
            Impairment {
                loss_percent: 80,
                ..Impairment::default()
            },
        )?;

        let detected = |node: usize, expected: &str| {
            within_since(
                start,
                DETECTION_BOUND,
                &format!("detected: {expected}"),
                || check_fault(cluster, node, expected),
            )
        };
        detected(FD_LIMITED, "cannot open sockets")?;
        detected(FULL_DISK, "is on a full file system")?;
        detected(READ_ONLY, "is on a read-only file system")?;
        detected(HUNG_MOUNT, "is not responding")?;
        detected(BROKEN_DNS, "is not responding")?;
        // The reason depends on whether the observer is a ring neighbour of the node.
        let reasons = [
            "packet loss",
            "no response",
            "missed probes",
            "unreachable from most",
        ];
        let loss_detected = || {
            reasons
                .iter()
                .map(|r| check_fault(cluster, LOSSY, r))
                .find(Result::is_ok)
                .unwrap_or_else(|| check_fault(cluster, LOSSY, "loss"))
        };
        within_since(start, DETECTION_BOUND, "detected: loss", loss_detected)?;

        let notices = cluster
            .view(OBSERVER, FULL_DISK)
            .map_err(anyhow::Error::msg)?
            .notices;
        let since = notices
            .iter()
            .find(|n| n.topic == "health.write")
            .and_then(|n| n.seconds)
            .context("the notice has no start time")?;
        ensure!(
            since <= start.elapsed().as_secs_f64() + 2.0,
            "the fault started {since} s ago"
        );

        report("injecting wrong, then slow, DNS responses");
        dns.set_mode(Mode::WrongAddress);
        within(DETECTION_BOUND, "detected: wrong addresses", || {
            check_fault(cluster, BROKEN_DNS, "wrong addresses")
        })?;
        dns.set_mode(Mode::Slow);
        within(DETECTION_BOUND, "detected: slow DNS", || {
            check_fault(cluster, BROKEN_DNS, "slow")
        })?;

        report("blocking an API port");
        let firewall = [
            "nft",
            "add table inet shut; add chain inet shut in { type filter hook input priority 0; }; \
             add rule inet shut in iifname eth0 tcp dport 19811 reject",
        ];
        cluster.testbed.hosts()[FIREWALLED].run(&firewall)?;
        within(DETECTION_BOUND * 2, "detected: blocked port", || {
            check_fault(cluster, FIREWALLED, "cannot connect")
        })?;

        report("removing all faults");
        cluster.testbed.hosts()[FIREWALLED].run(&["nft", "delete table inet shut"])?;
        limit_files(cluster, FD_LIMITED, None)?;
        dns.set_mode(Mode::Correct);
        fuse.hangs.store(false, Ordering::Relaxed);
        full.free_space()?;
        mount_remount(&dirs[READ_ONLY], MountFlags::empty(), no_flags)
            .context("remounting read-write")?;
        cluster.testbed.impair(LOSSY, Impairment::default())?;
        within(RECOVERY_BOUND, "recovery", || {
            (0..8).try_for_each(|i| check_healthy(cluster, i))
        })
    });
}

/// Indices of the faulty nodes in the four-node test.
const STOPPED: usize = 1;
const INBOUND_BLOCKED: usize = 2;
/// The minimum `probes.cpu_window`; the default of three minutes is too slow for a test.
const CPU_WINDOW: Duration = Duration::from_secs(10);
/// Granularity with which the window expires.
const CPU_STEP: Duration = Duration::from_secs(5);

/// Returns why [`OBSERVER`] excludes `node` from placement, or an error if it is eligible.
fn exclusion_reason(cluster: &Cluster, node: usize) -> Result<String, String> {
    let name = cluster.daemons[node].name();
    let query = BestQuery {
        n: 9,
        explain: true,
        ..BestQuery::default()
    };
    let response = cluster.daemons[OBSERVER]
        .client()
        .call(&query)
        .map_err(|e| e.to_string())?;
    let found = response
        .left_out
        .into_iter()
        .find(|l| l.name == name)
        .map(|l| l.reason);
    found.ok_or_else(|| format!("{name} is eligible"))
}

fn check_excluded(cluster: &Cluster, node: usize, reasons: &[&str]) -> Result<(), String> {
    let reason = exclusion_reason(cluster, node)?;
    if reasons.iter().any(|r| reason.contains(r)) {
        Ok(())
    } else {
        Err(format!(
            "{} is excluded: {reason}",
            cluster.daemons[node].name()
        ))
    }
}

#[test]
#[ignore = "release/daemons: needs a quiet machine"]
fn stopped_unreachable_and_overloaded_nodes_are_excluded() {
    let setup = || Cluster::without_daemons(BINARY, 4, Family::Both);
    Cluster::test(setup, |cluster| {
        for i in 0..4 {
            let spec = cluster.spec(i);
            // Keep only the CPU probe. Real-time priority keeps the daemons running under load.
            let config = spec.config.replace(WITHOUT_PROBES, "")
                + "realtime = \"auto\"\nprobes.cpu_window = \"10s\"\nprobes.without = \
                   [\"sockets\", \"resolver\", \"mount\", \"write\", \"fork\", \"limits\", \
                   \"ssh\", \"time\", \"kmsg\", \"space\"]\n";
            cluster.add(DaemonSpec { config, ..spec })?;
        }

        within(JOIN_BOUND, "initial convergence", || {
            cluster.check_converged()
        })?;
        let all_healthy = |cluster: &Cluster| (0..4).try_for_each(|i| check_healthy(cluster, i));
        wait_for("all nodes to be healthy", CPU_WINDOW * 4, || {
            all_healthy(cluster)
        })?;

        report("stopping one daemon");
        cluster.daemons[STOPPED].signal(Signal::STOP)?;
        within(DETECTION_BOUND, "detected: stopped daemon", || {
            check_excluded(cluster, STOPPED, &["down"])
        })?;
        cluster.daemons[STOPPED].signal(Signal::CONT)?;
        within(RECOVERY_BOUND, "recovery after SIGCONT", || {
            all_healthy(cluster)
        })?;

        report("dropping one node's inbound packets");
        let others = (0..4).filter(|i| *i != INBOUND_BLOCKED).collect();
        cluster.testbed.impair(
            INBOUND_BLOCKED,
            Impairment {
                drop_from: others,
                ..Impairment::default()
            },
        )?;
        let reasons = [
            "no response",
            "missed probes",
            "unreachable from most",
            "packet loss",
            "down",
        ];
        within(DETECTION_BOUND, "detected: inbound loss", || {
            check_excluded(cluster, INBOUND_BLOCKED, &reasons)
        })?;
        cluster
            .testbed
            .impair(INBOUND_BLOCKED, Impairment::default())?;
        within(RECOVERY_BOUND, "recovery from inbound loss", || {
            all_healthy(cluster)
        })?;

        // The hosts share one kernel, so all of them become unhealthy.
        report("saturating the CPUs with system time");
        let load = SystemCpuLoad::start()?;
        let all_report_it =
            || (0..4).try_for_each(|i| check_fault(cluster, i, "system CPU usage exceeded 95%"));
        // The load leaves four unoptimised daemons about 2% of the CPU time.
        within(6 * DETECTION_BOUND, "detected: system CPU", all_report_it)?;
        let eligible = cluster
            .eligible_nodes(OBSERVER)
            .map_err(anyhow::Error::msg)?;
        ensure!(eligible.is_empty(), "{eligible:?} are still eligible");
        drop(load);
        within(
            CPU_WINDOW + CPU_STEP + RECOVERY_BOUND,
            "recovery from system CPU load",
            || all_healthy(cluster),
        )
    });
}

/// About 30 times the default weight: over 95% of a contended CPU, without starving the test.
const LOAD_NICENESS: i32 = -15;

/// One high-priority `dd` per CPU, spending its time in the kernel.
struct SystemCpuLoad(Vec<Process>);

impl SystemCpuLoad {
    fn start() -> Result<Self> {
        let mut load = SystemCpuLoad(Vec::new());
        for _ in 0..std::thread::available_parallelism()
            .context("counting CPUs")?
            .get()
        {
            let mut dd = Command::new("setsid");
            dd.args(["dd", "if=/dev/zero", "of=/dev/null", "bs=16M"])
                .stderr(Stdio::null());
            load.0.push(Process::spawn(&mut dd)?);
        }

        for child in &load.0 {
            let pid = Pid::from_child(child);
            setpriority_process(Some(pid), LOAD_NICENESS).context("giving dd priority")?;
            // With autogroup scheduling, the session needs the priority too. The new session exists
            // once `setsid` has executed `dd`.
            let process = PathBuf::from(format!("/proc/{}", child.id()));
            wait_for(
                "setsid to execute dd",
                DETECTION_BOUND,
                || match std::fs::read_to_string(process.join("comm")) {
                    Ok(name) if name.trim_end() == "dd" => Ok(()),
                    other => Err(format!("not yet: {other:?}")),
                },
            )?;
            let group = process.join("autogroup");
            if group.exists() {
                std::fs::write(&group, LOAD_NICENESS.to_string())
                    .context("giving dd's session priority")?;
            }
        }
        Ok(load)
    }
}

/// Checks that every instance of `probe` last succeeded. The resolver must have tried each name.
fn check_probe_passes(cluster: &Cluster, i: usize, probe: &str) -> Result<(), String> {
    let client = cluster.daemons[i].client();
    let health = peermon_api::report::<peermon_api::HealthResponse>(&client, None)
        .map_err(|e| e.to_string())?;
    let probes = health.probes.iter().filter(|p| p.probe == probe);
    if probes.clone().count() > 0
        && probes
            .clone()
            .all(|p| p.history.ends_with('.') && (probe != "resolver" || p.attempts > 6))
    {
        return Ok(());
    }
    Err(format!(
        "{probe} of {}: {:?}",
        cluster.daemons[i].name(),
        probes.collect::<Vec<_>>()
    ))
}

/// Sets a daemon's open file limit, or restores it with `None`.
fn limit_files(cluster: &Cluster, i: usize, max: Option<u64>) -> Result<()> {
    let pid = cluster.daemons[i]
        .pid()
        .and_then(|p| Pid::from_raw(p.try_into().ok()?))
        .context("the daemon is not running")?;
    let before = rustix::process::getrlimit(Resource::Nofile);
    let limit = Rlimit {
        current: max.or(before.current),
        maximum: before.maximum,
    };
    prlimit(Some(pid), Resource::Nofile, limit)
        .context("limiting the open files of a daemon")
        .map(drop)
}

/// An empty FUSE file system that can be made to hang.
struct Fuse {
    path: PathBuf,
    hangs: Arc<AtomicBool>,
    stopped: Arc<AtomicBool>,
}

impl Fuse {
    fn mount(path: &Path) -> Result<Self> {
        let mut device = std::fs::File::options()
            .read(true)
            .write(true)
            .open("/dev/fuse")
            .context("opening /dev/fuse")?;
        let options = format!(
            "fd={},rootmode=40000,user_id=0,group_id=0",
            device.as_raw_fd()
        );
        let options = std::ffi::CString::new(options).context("mount options")?;
        mount(
            "test",
            path,
            "fuse",
            MountFlags::empty(),
            options.as_c_str(),
        )
        .context("mounting a FUSE file system")?;

        let fuse = Fuse {
            path: path.into(),
            hangs: Arc::default(),
            stopped: Arc::default(),
        };
        let hangs = Arc::clone(&fuse.hangs);
        let stopped = Arc::clone(&fuse.stopped);
        std::thread::spawn(move || {
            let mut request = vec![0; 64 << 10];
            while !stopped.load(Ordering::Relaxed) {
                let wait = rustix::time::Timespec {
                    tv_sec: 0,
                    tv_nsec: 20_000_000,
                };
                let mut fds = [PollFd::new(&device, PollFlags::IN)];
                if hangs.load(Ordering::Relaxed) {
                    std::thread::sleep(Duration::from_millis(20));
                } else if poll(&mut fds, Some(&wait)).is_ok_and(|n| n > 0) {
                    let Ok(n) = device.read(&mut request) else {
                        return;
                    };
                    if let Some(reply) = fuse_reply(&request[..n]) {
                        // The request may have been interrupted.
                        device.write_all(&reply).ok();
                    }
                }
            }
        });
        Ok(fuse)
    }
}

impl Drop for Fuse {
    fn drop(&mut self) {
        self.stopped.store(true, Ordering::Relaxed);
        if let Err(e) = unmount(&self.path, UnmountFlags::DETACH) {
            report(&format!("cannot unmount {}: {e}", self.path.display()));
        }
    }
}

/// Builds the reply to a FUSE request (see `include/uapi/linux/fuse.h`).
fn fuse_reply(request: &[u8]) -> Option<Vec<u8>> {
    const ENOSYS_REPLY: i32 = -38;
    let read_u32 = |offset: usize| {
        Some(u32::from_le_bytes(
            request.get(offset..offset + 4)?.try_into().ok()?,
        ))
    };
    let opcode = read_u32(4)?;
    let unique = request.get(8..16)?;
    let (error, body) = match opcode {
        // INIT: version 7.31
        26 => {
            let mut body = vec![0; 64];
            body[..8].copy_from_slice(&[7, 0, 0, 0, 31, 0, 0, 0]);
            body[20..24].copy_from_slice(&4096_u32.to_le_bytes());
            (0, body)
        }
        // GETATTR: a directory
        3 => {
            let mut body = vec![0; 16 + 88];
            body[16] = 1;
            body[16 + 60..16 + 64].copy_from_slice(&0o40_755_u32.to_le_bytes());
            body[16 + 64] = 2;
            (0, body)
        }
        // STATFS
        17 => (0, vec![0; 80]),
        // FORGET, INTERRUPT and BATCH_FORGET have no reply.
        2 | 36 | 42 => return None,
        _ => (ENOSYS_REPLY, Vec::new()),
    };

    let mut reply = ((16 + body.len()) as u32).to_le_bytes().to_vec();
    reply.extend(error.to_le_bytes());
    reply.extend(unique);
    reply.extend(body);
    Some(reply)
}

/// Behaviour of the fake name server.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Correct,
    Silent,
    WrongAddress,
    Slow,
}

const MODES: [Mode; 4] = [Mode::Correct, Mode::Silent, Mode::WrongAddress, Mode::Slow];

/// A fake name server on a host's loopback address that resolves the node names.
struct NameServer {
    mode: Arc<AtomicU8>,
    stopped: Arc<AtomicBool>,
}

/// Above the probe's slow threshold but below its timeout.
const SLOW_DELAY: Duration = Duration::from_millis(1_200);

impl NameServer {
    fn start(host: &Host, cluster: &Cluster) -> Result<Self> {
        let records: Vec<(String, IpAddr)> = cluster
            .testbed
            .hosts()
            .iter()
            .enumerate()
            .map(|(i, h)| (format!("node-{}", i + 1), h.address()))
            .collect();
        let server = NameServer {
            mode: Arc::default(),
            stopped: Arc::default(),
        };
        let mode = Arc::clone(&server.mode);
        let stopped = Arc::clone(&server.stopped);
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 53));
        host.set_nameservers(&[address.ip()])?;

        host.spawn_thread(move || -> std::io::Result<()> {
            let socket = UdpSocket::bind(address)?;
            socket.set_read_timeout(Some(Duration::from_millis(50)))?;
            let mut delayed: Vec<(Instant, Vec<u8>, SocketAddr)> = Vec::new();
            let mut query = [0; 512];
            while !stopped.load(Ordering::Relaxed) {
                let mode = MODES[usize::from(mode.load(Ordering::Relaxed))];
                if let Ok((n, from)) = socket.recv_from(&mut query)
                    && let Some(response) =
                        dns_response(&query[..n], &records, mode == Mode::WrongAddress)
                {
                    match mode {
                        Mode::Silent => {}
                        Mode::Slow => delayed.push((Instant::now() + SLOW_DELAY, response, from)),
                        Mode::Correct | Mode::WrongAddress => {
                            socket.send_to(&response, from)?;
                        }
                    }
                }
                for (_, response, to) in delayed.extract_if(.., |(at, ..)| *at <= Instant::now()) {
                    // The client may have timed out.
                    socket.send_to(&response, to).ok();
                }
            }
            Ok(())
        })?;
        Ok(server)
    }

    fn set_mode(&self, mode: Mode) {
        let number = MODES.iter().position(|m| *m == mode).unwrap_or_default();
        self.mode.store(number as u8, Ordering::Relaxed);
    }
}

impl Drop for NameServer {
    fn drop(&mut self) {
        self.stopped.store(true, Ordering::Relaxed);
    }
}

/// Builds a response (RFC 1035, section 4.1): the node's address, a false one, or NXDOMAIN.
fn dns_response(query: &[u8], records: &[(String, IpAddr)], falsify: bool) -> Option<Vec<u8>> {
    let label_len = usize::from(*query.get(12)?);
    let name = String::from_utf8_lossy(query.get(13..13 + label_len)?).to_lowercase();
    let mut end = 12;
    while *query.get(end)? != 0 {
        end += 1 + usize::from(query[end]);
    }
    end += 5;
    let is_type_a = query.get(end - 4..end - 2)? == [0, 1];

    let address = records.iter().find(|(n, _)| *n == name).map(|(_, a)| *a);
    let mut out = query[..end].to_vec();
    out[2..12].copy_from_slice(&[
        0x81,
        if address.is_some() { 0x80 } else { 0x83 },
        0,
        1,
        0,
        0,
        0,
        0,
        0,
        0,
    ]);
    if let (Some(IpAddr::V4(ip)), true) = (address, is_type_a) {
        out[7] = 1;
        out.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4]);
        out.extend(if falsify { [10, 9, 9, 9] } else { ip.octets() });
    }
    Some(out)
}
