mod delay;
mod routed;

pub use routed::RoutedPath;

use crate::disk;
use crate::impair::{self, Impairment};
use crate::skip::{find_program, require_program};
use crate::wait::{PREFIX, owner_is_gone, report, unique_name};
use anyhow::{Context, Result, bail, ensure};
use rustix::fs::FlockOperation;
use std::fs::File;
use std::io::Write;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The address families configured on hosts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Family {
    /// IPv4 and IPv6.
    Both,
    /// IPv6 only.
    V6Only,
}

/// A virtual network of hosts, on one switch or on several routed LANs. It is removed on drop.
///
/// Only one testbed can exist per machine at a time, because competing for CPU would distort timing
/// measurements. Those from [`Testbed::shared`] are the exception.
#[derive(Debug)]
pub struct Testbed {
    name: String,
    hosts: Vec<Host>,
    /// The switches' namespaces. With several LANs, the core comes first and each of the others
    /// also acts as its LAN's router.
    switches: Vec<String>,
    impairments: Vec<Impairment>,
    /// The machine-wide lock, which the kernel releases even if the process is killed.
    _lock: File,
}

/// A network namespace connected to a switch through `eth0`.
#[derive(Clone, Debug)]
pub struct Host {
    namespace: String,
    index: u8,
    /// The LAN index, which is also the third octet of the IPv4 address.
    lan: u8,
    family: Family,
}

/// Rules that test for the kernel features needed by [`Testbed::impair`]. They do not come from
/// [`impair::rules`], so that a bug there fails tests instead of skipping them.
const TRIAL_RULES: &str = "add table inet t; add chain inet t i { type filter hook input priority \
                           0; };\nadd rule inet t i numgen random mod 100 < 20 drop";

/// Host numbers must fit in the last octet of an address.
const HOSTS_MAX: usize = 250;
/// The interface that connects a router to the core switch.
const UPLINK: &str = "up0";

impl Host {
    /// Returns the primary address: `10.77.LAN.N`, or `fd77::N` on an IPv6-only host.
    pub fn address(&self) -> IpAddr {
        match self.family {
            Family::Both => Ipv4Addr::new(10, 77, self.lan, self.index).into(),
            Family::V6Only => self.address_v6().into(),
        }
    }

    /// Returns the IPv6 address.
    pub fn address_v6(&self) -> Ipv6Addr {
        Ipv6Addr::new(0xfd77, 0, 0, 0, 0, 0, 0, self.index.into())
    }

    /// Returns the MAC address.
    pub(crate) fn mac(&self) -> String {
        format!("02:77:00:00:00:{:02x}", self.index)
    }

    /// Returns a command that runs `program` on this host. No wrapper process remains, so signals
    /// reach the program directly.
    pub fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut cmd = command("ip");
        cmd.args(["netns", "exec", &self.namespace]).arg(program);
        cmd
    }

    /// Runs a program on this host, waits for it and returns its standard output.
    ///
    /// # Errors
    ///
    /// Fails if the program is missing or exits unsuccessfully. The error includes its standard
    /// error.
    pub fn run(&self, argv: &[&str]) -> Result<String> {
        let (program, arguments) = argv.split_first().context("an empty command")?;
        let mut cmd = self.command(find_program(program)?);
        cmd.args(arguments);
        output(cmd, "")
    }

    /// Runs a shell script on this host.
    ///
    /// # Errors
    ///
    /// Fails at the first command that fails.
    pub fn shell(&self, script: &str) -> Result<()> {
        let script = format!("PATH=$PATH:/usr/sbin:/sbin\n{script}");
        self.run(&["sh", "-ec", &script]).map(drop)
    }

    /// Sets the DNS servers for programs subsequently started on this host.
    ///
    /// # Errors
    ///
    /// Fails if the host's `resolv.conf` cannot be written.
    pub fn set_nameservers(&self, servers: &[IpAddr]) -> Result<()> {
        let text: String = servers
            .iter()
            .map(|ip| format!("nameserver {ip}\n"))
            .collect();
        let directory = self.etc_dir();
        std::fs::create_dir_all(&directory)
            .with_context(|| format!("creating {}", directory.display()))?;
        // `ip netns exec` bind-mounts this file over /etc/resolv.conf.
        std::fs::write(directory.join("resolv.conf"), text)
            .with_context(|| format!("writing into {}", directory.display()))
    }

    fn etc_dir(&self) -> PathBuf {
        Path::new("/etc/netns").join(&self.namespace)
    }

    /// Runs `work` on a new thread in this host's network namespace.
    ///
    /// # Errors
    ///
    /// Fails if the namespace cannot be opened or the thread cannot be spawned.
    pub fn spawn_thread<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<std::thread::JoinHandle<Result<T>>> {
        let path = Path::new("/run/netns").join(&self.namespace);
        let network =
            std::fs::File::open(&path).with_context(|| format!("opening {}", path.display()))?;
        let run = move || {
            use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
            move_into_link_name_space(network.as_fd(), Some(LinkNameSpaceType::Network))
                .context("entering the network namespace")?;
            Ok(work())
        };
        std::thread::Builder::new()
            .spawn(run)
            .context("starting a thread")
    }

    /// Loads an nftables ruleset on this host.
    pub(crate) fn load_rules(&self, rules: &str) -> Result<()> {
        let mut cmd = self.command(find_program("nft")?);
        cmd.args(["-f", "-"]);
        output(cmd, rules).map(drop)
    }
}

impl Testbed {
    /// The programs that a testbed runs, and their Debian packages.
    const PROGRAMS: [(&str, &str); 3] =
        [("ip", "iproute2"), ("nft", "nftables"), ("tc", "iproute2")];

    /// Returns whether a testbed can be created, and records the current test as skipped if not.
    pub fn available_or_skip() -> bool {
        Self::PROGRAMS
            .iter()
            .all(|(program, package)| require_program(program, package).is_some())
            && Self::available().map_err(crate::skip).is_ok()
    }

    /// Checks that this machine can create testbeds.
    ///
    /// # Errors
    ///
    /// Describes the missing privilege, program or kernel feature.
    pub fn available() -> Result<(), String> {
        if !rustix::process::geteuid().is_root() {
            return Err("network namespaces need root".into());
        }
        for (program, package) in Self::PROGRAMS {
            find_program(program)
                .map_err(|_| format!("{program} not found; run apt-get install {package}"))?;
        }

        let trial_host = Host {
            namespace: format!("{}-try", unique_name()),
            index: 1,
            lan: 0,
            family: Family::Both,
        };
        let result = ip(&["netns", "add", &trial_host.namespace])
            .and_then(|()| trial_host.run(&["ip", "link", "add", "br0", "type", "bridge"]))
            .and_then(|_| trial_host.load_rules(TRIAL_RULES));
        let removed = ip(&["netns", "delete", &trial_host.namespace]);
        result.and(removed).map_err(|e| format!("{e:#}"))
    }

    /// Creates `count` hosts on one switch. Blocks while another testbed exists.
    ///
    /// # Errors
    ///
    /// Fails if `count` exceeds 250 or the namespaces cannot be set up.
    pub fn new(count: usize, family: Family) -> Result<Testbed> {
        Testbed::one_lan(count, family, FlockOperation::LockExclusive)
    }

    /// Like [`Testbed::new`], but can exist beside other testbeds from this function. It is for
    /// tests that mostly wait and measure no speed.
    ///
    /// # Errors
    ///
    /// See [`Testbed::new`].
    pub fn shared(count: usize, family: Family) -> Result<Testbed> {
        Testbed::one_lan(count, family, FlockOperation::LockShared)
    }

    fn one_lan(count: usize, family: Family, lock: FlockOperation) -> Result<Testbed> {
        ensure!(
            count <= HOSTS_MAX,
            "{count} hosts exceed the limit of {HOSTS_MAX}"
        );
        let mut testbed = Testbed::empty(lock)?;
        testbed.add_lan(count, family)?;
        Ok(testbed)
    }

    /// Creates LANs of the given sizes, connected by one IPv4 router each.
    ///
    /// # Errors
    ///
    /// See [`Testbed::new`].
    pub fn lans(sizes: &[usize]) -> Result<Testbed> {
        let count: usize = sizes.iter().sum();
        ensure!(
            count <= HOSTS_MAX,
            "{count} hosts exceed the limit of {HOSTS_MAX}"
        );

        let mut testbed = Testbed::empty(FlockOperation::LockExclusive)?;
        let core = testbed.add_switch("core")?;
        for (lan, size) in sizes.iter().enumerate() {
            testbed.add_lan(*size, Family::Both)?;
            let router = testbed.switches[lan + 1].clone();
            in_namespace(
                &router,
                &[
                    "address",
                    "add",
                    &format!("10.77.{lan}.254/24"),
                    "dev",
                    "br0",
                ],
            )?;

            let port = format!("lan{lan}");
            in_namespace(
                &core,
                &[
                    "link", "add", &port, "type", "veth", "peer", "name", UPLINK, "netns", &router,
                ],
            )?;
            in_namespace(&core, &["link", "set", &port, "master", "br0", "up"])?;
            in_namespace(
                &router,
                &[
                    "address",
                    "add",
                    &format!("10.78.0.{}/24", lan + 1),
                    "dev",
                    UPLINK,
                ],
            )?;

            let router_host = Host {
                namespace: router,
                index: 0,
                lan: lan as u8,
                family: Family::Both,
            };
            router_host.run(&["sysctl", "-q", "-w", "net.ipv4.ip_forward=1"])?;
            for host in testbed.hosts.iter().filter(|h| usize::from(h.lan) == lan) {
                let gateway = format!("10.77.{lan}.254");
                in_namespace(
                    &host.namespace,
                    &["route", "replace", "default", "via", &gateway],
                )?;
            }
        }

        // Bring up the uplinks and add the routes between the LANs.
        for lan in 0..sizes.len() {
            testbed.rejoin(lan)?;
        }
        Ok(testbed)
    }

    /// Puts a LAN behind NAT: its router rewrites source addresses and admits only replies.
    ///
    /// # Errors
    ///
    /// Fails if `nft` fails.
    pub fn masquerade(&self, lan: usize) -> Result<()> {
        let rules = format!(
            "add table ip nat; \
             add chain ip nat source {{ type nat hook postrouting priority 100; }}; \
             add rule ip nat source oifname {UPLINK} masquerade; \
             add chain ip nat inbound {{ type filter hook prerouting priority 0; }}; \
             add rule ip nat inbound iifname {UPLINK} ct state new drop"
        );
        let router = Host {
            namespace: self.switches[lan + 1].clone(),
            ..self.hosts[0].clone()
        };
        router.run(&["nft", &rules]).map(drop)
    }

    /// Disconnects a LAN by taking its router's uplink down.
    ///
    /// # Errors
    ///
    /// Fails if `ip` fails.
    pub fn isolate(&mut self, lan: usize) -> Result<()> {
        in_namespace(&self.switches[lan + 1], &["link", "set", UPLINK, "down"])
    }

    /// Reconnects a LAN after [`Testbed::isolate`].
    ///
    /// # Errors
    ///
    /// Fails if `ip` fails.
    pub fn rejoin(&mut self, lan: usize) -> Result<()> {
        let router = &self.switches[lan + 1];
        in_namespace(router, &["link", "set", UPLINK, "up"])?;
        for other in (0..self.switches.len() - 1).filter(|other| *other != lan) {
            let to = format!("10.77.{other}.0/24");
            let via = format!("10.78.0.{}", other + 1);
            in_namespace(router, &["route", "replace", &to, "via", &via])?;
        }
        Ok(())
    }

    fn empty(lock: FlockOperation) -> Result<Testbed> {
        let lock = acquire_lock(lock)?;
        remove_leftovers();
        let name = unique_name();
        let hosts = Vec::new();
        let switches = Vec::new();
        let impairments = Vec::new();
        Ok(Testbed {
            name,
            hosts,
            switches,
            impairments,
            _lock: lock,
        })
    }

    fn add_switch(&mut self, suffix: &str) -> Result<String> {
        let switch = format!("{}-{suffix}", self.name);
        ip(&["netns", "add", &switch])?;
        self.switches.push(switch.clone());
        // Disable multicast snooping: without an IGMP querier, group memberships would expire.
        in_namespace(
            &switch,
            &[
                "link",
                "add",
                "br0",
                "type",
                "bridge",
                "mcast_snooping",
                "0",
            ],
        )?;
        in_namespace(&switch, &["link", "set", "br0", "up"])?;
        Ok(switch)
    }

    fn add_lan(&mut self, count: usize, family: Family) -> Result<()> {
        let lan = self.switches.len().saturating_sub(1) as u8;
        let switch = self.add_switch(&format!("sw{lan}"))?;
        let first = self.hosts.len() + 1;
        for index in (first..first + count).map(|i| i as u8) {
            let host = Host {
                namespace: format!("{}-{index}", self.name),
                index,
                lan,
                family,
            };
            ip(&["netns", "add", &host.namespace])?;
            self.hosts.push(host.clone());
            self.impairments.push(Impairment::default());
            connect(&switch, &host)?;
        }
        Ok(())
    }

    /// Returns the hosts in index order.
    pub fn hosts(&self) -> &[Host] {
        &self.hosts
    }

    /// Replaces the impairment of host `to`.
    ///
    /// # Errors
    ///
    /// Fails if `nft` or `tc` fails.
    pub fn impair(&mut self, to: usize, impairment: Impairment) -> Result<()> {
        let host = &self.hosts[to];
        let blocked_macs: Vec<String> = impairment
            .drop_from
            .iter()
            .map(|h| self.hosts[*h].mac())
            .collect();
        host.load_rules(&impair::rules(&impairment, &blocked_macs))?;

        let before = &self.impairments[to];
        if (impairment.rate_bits, impairment.queue_bytes) != (before.rate_bits, before.queue_bytes)
        {
            limit_rate(host, &impairment)?;
        }
        self.impairments[to] = impairment;
        Ok(())
    }

    /// Replaces the impairment of every host.
    ///
    /// # Errors
    ///
    /// See [`Testbed::impair`].
    pub fn impair_all(&mut self, impairment: &Impairment) -> Result<()> {
        (0..self.hosts.len()).try_for_each(|h| self.impair(h, impairment.clone()))
    }

    /// Blocks all traffic between the hosts in `side` and the remaining hosts.
    ///
    /// # Errors
    ///
    /// See [`Testbed::impair`].
    pub fn partition(&mut self, side: &[usize]) -> Result<()> {
        for to in 0..self.hosts.len() {
            let drop_from = (0..self.hosts.len())
                .filter(|from| side.contains(from) != side.contains(&to))
                .collect();
            self.impair(
                to,
                Impairment {
                    drop_from,
                    ..self.impairments[to].clone()
                },
            )?;
        }
        Ok(())
    }

    /// Removes all impairments.
    ///
    /// # Errors
    ///
    /// See [`Testbed::impair`].
    pub fn heal(&mut self) -> Result<()> {
        self.impair_all(&Impairment::default())
    }

    /// Gives a host permanent neighbour entries for all others. Without them, a host whose link is
    /// congested loses its entries, and its packets then never reach the interface's queue.
    ///
    /// # Errors
    ///
    /// Fails if `ip` fails.
    pub fn pin_neighbours(&self, host: usize) -> Result<()> {
        let host = &self.hosts[host];
        for other in self.hosts.iter().filter(|other| other.index != host.index) {
            for address in [other.address(), other.address_v6().into()] {
                let mac = other.mac();
                let entry = format!("{address} lladdr {mac} dev eth0 nud permanent");
                host.shell(&format!("ip neighbour replace {entry}"))?;
            }
        }
        Ok(())
    }

    /// Takes a host's interface down.
    ///
    /// # Errors
    ///
    /// Fails if `ip` fails.
    pub fn link_down(&mut self, host: usize) -> Result<()> {
        in_namespace(
            &self.hosts[host].namespace,
            &["link", "set", "eth0", "down"],
        )
    }

    /// Brings a host's interface up, and restores its IPv6 address and default route.
    ///
    /// # Errors
    ///
    /// Fails if `ip` fails.
    pub fn link_up(&mut self, host: usize) -> Result<()> {
        bring_up(&self.hosts[host])
    }

    /// Changes a host's IPv4 address to `10.77.0.<last_octet>`, or removes it.
    ///
    /// # Errors
    ///
    /// Fails if `ip` fails.
    pub fn set_address(&mut self, host: usize, last_octet: Option<u8>) -> Result<()> {
        let name = &self.hosts[host].namespace;
        in_namespace(name, &["-4", "address", "flush", "dev", "eth0"])?;
        match last_octet {
            None => Ok(()),
            Some(last_octet) => {
                in_namespace(
                    name,
                    &[
                        "address",
                        "add",
                        &format!("10.77.0.{last_octet}/24"),
                        "dev",
                        "eth0",
                    ],
                )?;
                in_namespace(name, &["route", "replace", "default", "dev", "eth0"])
            }
        }
    }
}

impl Drop for Testbed {
    fn drop(&mut self) {
        for etc in self
            .hosts
            .iter()
            .map(Host::etc_dir)
            .filter(|etc| etc.exists())
        {
            if let Err(e) = std::fs::remove_dir_all(&etc) {
                report(&format!("cannot remove {}: {e}", etc.display()));
            }
        }
        for namespace in self
            .hosts
            .iter()
            .map(|h| h.namespace.clone())
            .chain(self.switches.clone())
        {
            remove_namespace(&namespace);
        }
    }
}

fn connect(switch: &str, host: &Host) -> Result<()> {
    let port = format!("port{}", host.index);
    let name = &host.namespace;
    let mac = host.mac();
    // Create both ends inside their namespaces, so that the real network is never touched.
    in_namespace(
        switch,
        &[
            "link", "add", &port, "type", "veth", "peer", "name", "eth0", "address", &mac, "netns",
            name,
        ],
    )?;
    in_namespace(switch, &["link", "set", &port, "master", "br0", "up"])?;
    in_namespace(name, &["link", "set", "lo", "up"])?;
    if host.family == Family::Both {
        in_namespace(
            name,
            &[
                "address",
                "add",
                &format!("10.77.{}.{}/24", host.lan, host.index),
                "dev",
                "eth0",
            ],
        )?;
    }
    bring_up(host)
}

fn bring_up(host: &Host) -> Result<()> {
    let name = &host.namespace;
    in_namespace(name, &["link", "set", "eth0", "up"])?;
    // Skip duplicate address detection, so that the address is usable immediately.
    in_namespace(
        name,
        &[
            "address",
            "replace",
            &format!("{}/64", host.address_v6()),
            "dev",
            "eth0",
            "nodad",
        ],
    )?;
    // Multicast needs a default route.
    if host.family == Family::Both {
        in_namespace(name, &["route", "replace", "default", "dev", "eth0"])?;
    }
    Ok(())
}

/// Takes the machine-wide testbed lock, blocking until it is free.
fn acquire_lock(operation: FlockOperation) -> Result<File> {
    let path = std::env::temp_dir().join(format!("{PREFIX}.lock"));
    let file = File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .open(&path);
    let file = file.with_context(|| format!("opening {}", path.display()))?;
    rustix::fs::flock(&file, operation).context("acquiring the testbed lock")?;
    Ok(file)
}

/// Removes the namespaces, processes and mounts left behind by killed test runs.
fn remove_leftovers() {
    for entry in std::fs::read_dir("/run/netns")
        .into_iter()
        .flatten()
        .flatten()
    {
        let name = entry.file_name().to_string_lossy().into_owned();
        if owner_is_gone(&name) {
            remove_namespace(&name);
        }
    }
    disk::remove_leftovers();
}

fn remove_namespace(name: &str) {
    // Any process in a testbed namespace was started by a test, so it is safe to kill.
    let mut list = command("ip");
    list.args(["netns", "pids", name]);
    let pids = output(list, "").unwrap_or_default();
    for pid in pids
        .split_whitespace()
        .filter_map(|p| p.parse().ok())
        .filter_map(rustix::process::Pid::from_raw)
    {
        // Ignore errors: the process may already have exited.
        let _ = rustix::process::kill_process(pid, rustix::process::Signal::KILL);
    }

    if let Err(e) = ip(&["netns", "delete", name]) {
        report(&format!("cannot remove network namespace {name}: {e:#}"));
    }
}

fn ip(arguments: &[&str]) -> Result<()> {
    let mut cmd = command("ip");
    cmd.args(arguments);
    output(cmd, "").map(drop)
}

fn in_namespace(name: &str, arguments: &[&str]) -> Result<()> {
    ip(&[&["-n", name], arguments].concat())
}

fn command(program: &str) -> Command {
    Command::new(find_program(program).unwrap_or_else(|_| program.into()))
}

/// Runs a command with `input` on its standard input, and returns its standard output.
fn output(mut cmd: Command, input: &str) -> Result<String> {
    let command_line = format!("{cmd:?}");
    let mut child = cmd
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .with_context(|| format!("running {command_line}"))?;
    if let Some(mut stdin) = child.stdin.take() {
        stdin
            .write_all(input.as_bytes())
            .with_context(|| format!("writing to {command_line}"))?;
    }

    let out = child
        .wait_with_output()
        .with_context(|| format!("running {command_line}"))?;
    if !out.status.success() {
        bail!(
            "{command_line} failed ({}): {}",
            out.status,
            String::from_utf8_lossy(&out.stderr).trim()
        );
    }
    Ok(String::from_utf8_lossy(&out.stdout).into_owned())
}

/// Sets or removes a host's outgoing rate limit.
fn limit_rate(host: &Host, impairment: &Impairment) -> Result<()> {
    let Some(bits) = impairment.rate_bits else {
        return host
            .run(&["tc", "qdisc", "delete", "dev", "eth0", "root"])
            .map(drop);
    };

    let rate = format!("{bits}bit");
    let (bound, amount) = impairment
        .queue_bytes
        .map_or(("latency", "50ms".into()), |bytes| {
            ("limit", bytes.to_string())
        });
    // Allow bursts of about ten full-size packets.
    let limit = [
        "tc", "qdisc", "replace", "dev", "eth0", "root", "tbf", "rate", &rate, "burst", "16kb",
        bound, &amount,
    ];
    host.run(&limit).map(drop)
}
