//! Tests the DNS frontend with `dig`, and `peermon dns` with BIND 9.

use anyhow::{Context, Result, bail, ensure};
use peermon_api::{ConnectionExt, GetStatus};
use peermon_testbed::{
    Daemon, DaemonSpec, Process, TestDir, free_address, require_program, wait_for, within_since,
};
use std::collections::BTreeSet;
use std::fs::File;
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

/// Generous enough for a heavily loaded machine.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Time within which clients must stop resolving to a failed node, including caching.
const WITHDRAWAL_BOUND: Duration = Duration::from_secs(10);
/// The default of `dns.ttl` and `--ttl`.
const TTL: Duration = Duration::from_secs(5);
const BINARY: &str = env!("CARGO_BIN_EXE_peermon");

/// Starts `n` daemons on distinct loopback addresses. The first gets the `dns` configuration.
fn cluster(directory: &TestDir, n: u8, dns: &str) -> Result<Vec<Daemon>> {
    let gossip = |i: u8, port| SocketAddr::from(([127, 19, 81, i], port));
    let port = free_address()?.port();
    let mut daemons = Vec::new();
    for i in 1..=n {
        let mut spec = DaemonSpec::new(format!("node-{i}"), gossip(i, port))
            .joining(daemons.first())
            .with_config(if i == 1 { dns } else { "" });
        // With the metrics of this host, some nodes would be left out while they seem busy.
        spec.flags
            .extend(["--replay", "idle-desktop"].map(Into::into));
        daemons.push(Daemon::start(Path::new(BINARY), None, directory, spec)?);
    }

    wait_for("all nodes to be eligible", TIMEOUT, || {
        daemons.iter().try_for_each(|d| {
            let query = peermon_api::BestQuery {
                n: 100,
                ..Default::default()
            };
            let eligible = d
                .client()
                .call(&query)
                .map_err(|e| e.to_string())?
                .best
                .len();
            if eligible == usize::from(n) {
                Ok(())
            } else {
                Err(format!("{} has {eligible} eligible nodes", d.name()))
            }
        })
    })?;
    Ok(daemons)
}

fn text(out: &Output) -> String {
    format!(
        "{}{}",
        String::from_utf8_lossy(&out.stdout),
        String::from_utf8_lossy(&out.stderr)
    )
}

/// Runs `dig` against a loopback port.
fn dig(port: u16, args: &str) -> Result<String, String> {
    let common =
        ["@127.0.0.1", "-p", &port.to_string(), "+tries=1", "+time=3"].map(ToString::to_string);
    let out = Command::new("dig")
        .args(common)
        .args(args.split(' '))
        .output()
        .map_err(|e| e.to_string())?;
    if out.status.success() {
        Ok(text(&out))
    } else {
        Err(format!("dig {args}: {}", text(&out)))
    }
}

fn addresses(port: u16, name: &str) -> Result<Vec<String>, String> {
    Ok(dig(port, &format!("+short {name} A"))?
        .lines()
        .map(ToString::to_string)
        .collect())
}

/// Runs `test` in a temporary directory, or skips it if a program is missing.
fn with_programs(programs: &[&str], test: fn(&TestDir) -> Result<()>) {
    for program in programs {
        if require_program(program, "bind9 bind9-utils bind9-dnsutils").is_none() {
            return;
        }
    }
    let directory = TestDir::new().expect("a directory");
    if let Err(e) = test(&directory) {
        panic!("{e:#}");
    }
}

/// Checks that `address` disappears from all `names` within [`WITHDRAWAL_BOUND`] minus the TTL.
fn wait_until_withdrawn(since: Instant, port: u16, names: &[&str], address: &str) -> Result<()> {
    let description = format!("{address} is gone from {}", names.join(" and "));
    within_since(since, WITHDRAWAL_BOUND - TTL, &description, || {
        names.iter().try_for_each(|name| {
            match addresses(port, name)?.iter().any(|a| a == address) {
                true => Err(format!("{name} still resolves to the address")),
                false => Ok(()),
            }
        })
    })
}

#[test]
#[ignore = "system: needs BIND"]
fn dig_parses_every_response_type() {
    with_programs(&["dig"], |directory| {
        let zone =
            "dns.listen = [\"127.0.0.1:0\"]\ndns.zone = \"c.example.org\"\ndns.rate_max = 0\n";
        let mut daemons = cluster(directory, 3, zone)?;
        let api = daemons[0].client().call(&GetStatus {})?.api;
        let port = api
            .iter()
            .find_map(|a| a.strip_prefix("dns://127.0.0.1:"))
            .context("no DNS address in the status")?;
        let port: u16 = port.parse()?;

        let check = |args: &str, parts: &[&str]| -> Result<()> {
            let answer = dig(port, args).map_err(anyhow::Error::msg)?;
            let normalised = answer.split_whitespace().collect::<Vec<_>>().join(" ");
            for part in parts {
                ensure!(
                    normalised.contains(part),
                    "dig {args} lacks {part:?}:\n{answer}"
                );
            }
            let warnings = [";; Warning", "malformed", "Truncated", "extra bytes"];
            ensure!(
                warnings.iter().all(|command| !answer.contains(command)),
                "dig {args} printed a warning:\n{answer}"
            );
            Ok(())
        };

        let ok = "status: NOERROR";
        check(
            "best.c.example.org A",
            &[
                ok,
                "flags: qr aa rd;",
                "ANSWER: 3",
                "udp: 1232",
                "best.c.example.org. 5 IN A 127.19.81.",
            ],
        )?;
        check(
            "BEST.c.Example.org A +tcp",
            &[ok, "ANSWER: 3", "BEST.c.Example.org. 5 IN A"],
        )?;
        check("best-mem.c.example.org A +noedns", &[ok, "ANSWER: 3"])?;
        check(
            "best-cpu.c.example.org A +bufsize=512 +dnssec",
            &[ok, "ANSWER: 3"],
        )?;
        check(
            "best.c.example.org A +edns=1 +noednsnegotiation",
            &["status: BADVERS"],
        )?;
        check(
            "best.c.example.org TXT",
            &[ok, "\"node=node-", "\"age=", "\"load="],
        )?;
        check(
            "best.c.example.org AAAA",
            &[ok, "ANSWER: 0", "AUTHORITY: 1", "SOA ns.c.example.org."],
        )?;
        check(
            "node-2.c.example.org A",
            &[ok, "node-2.c.example.org. 5 IN A 127.19.81.2"],
        )?;
        check("node-2.c.example.org TXT", &[ok, "\"state=alive\""])?;
        check(
            "node-2.c.example.org TYPE65280",
            &[ok, "ANSWER: 0", "AUTHORITY: 1"],
        )?;
        check("node-2.c.example.org ANY", &[ok, "HINFO \"RFC8482\" \"\""])?;
        check(
            "_peermon._tcp.c.example.org SRV",
            &[ok, "ANSWER: 3", "node-2.c.example.org. 5 IN A 127.19.81.2"],
        )?;
        check("_tcp.c.example.org A", &[ok, "ANSWER: 0"])?;
        check("c.example.org SOA", &[ok, "hostmaster.c.example.org."])?;
        check(
            "c.example.org NS",
            &[
                ok,
                "IN NS ns.c.example.org.",
                "ns.c.example.org. 5 IN A 127.0.0.1",
            ],
        )?;
        check(
            "missing.c.example.org A",
            &["status: NXDOMAIN", "AUTHORITY: 1"],
        )?;
        check("www.example.com A", &["status: REFUSED"])?;
        check("version.bind CH TXT", &["status: REFUSED"])?;
        check("c.example.org A +opcode=NOTIFY", &["status: NOTIMP"])?;
        check("c.example.org AXFR", &["Transfer failed"])?;
        check(
            "best.c.example.org A +keepopen +tcp node-1.c.example.org A",
            &["127.19.81.1", "ANSWER: 3"],
        )?;

        let mut firsts = BTreeSet::new();
        wait_for("every node to come first", TIMEOUT, || {
            firsts.extend(addresses(port, "best.c.example.org")?.into_iter().next());
            if firsts.len() == 3 {
                Ok(())
            } else {
                Err(format!("{firsts:?}"))
            }
        })?;

        let killed = Instant::now();
        daemons[2].kill()?;
        wait_until_withdrawn(
            killed,
            port,
            &["best.c.example.org", "node-3.c.example.org"],
            "127.19.81.3",
        )?;
        check("node-3.c.example.org TXT", &[ok, "\"state=down\""])?;
        check("best.c.example.org A", &[ok, "ANSWER: 2"])?;

        let counters = daemons[0].client().call(&GetStatus {})?.counters;
        for (name, min) in [
            ("dns.answers", 10),
            ("dns.nxdomain", 1),
            ("dns.refused", 2),
            ("dns.queries.tcp", 2),
            ("dns.unsupported", 2),
        ] {
            let count = counters.get(name).copied().unwrap_or(0);
            ensure!(count >= min, "{name} is {count}");
        }
        Ok(())
    });
}

/// A private BIND 9 server with one key that may update best.example.org and one that may not.
struct Bind {
    port: u16,
    directory: PathBuf,
    _running: Process,
}

const ZONE: &str = "$TTL 60\n@ IN SOA ns hostmaster 1 3600 600 86400 60\n@ IN NS ns\nns IN A \
                    127.0.0.1\nbest IN TXT \"kept by others\"\ntaken IN A 10.9.9.9\nalias IN \
                    CNAME ns\n*.wild IN A 10.9.9.9\n";

impl Bind {
    fn start(directory: &Path) -> Result<Bind> {
        let port = free_address()?.port();
        let dir = directory.join("bind");
        std::fs::create_dir_all(&dir)?;

        let mut keys = String::new();
        for name in ["good", "powerless"] {
            let out = Command::new("tsig-keygen")
                .arg(name)
                .output()
                .context("running tsig-keygen")?;
            ensure!(out.status.success(), "tsig-keygen: {}", text(&out));
            write_secret(&dir.join(name), &String::from_utf8_lossy(&out.stdout))?;
            keys += &String::from_utf8_lossy(&out.stdout);
        }
        let other = Command::new("tsig-keygen")
            .arg("good")
            .output()
            .context("running tsig-keygen")?;
        write_secret(&dir.join("forged"), &String::from_utf8_lossy(&other.stdout))?;
        write_secret(
            &dir.join("unknown"),
            &String::from_utf8_lossy(&other.stdout).replace("\"good\"", "\"stranger\""),
        )?;

        std::fs::write(dir.join("zone"), ZONE)?;
        let path = dir.display();
        let config = format!(
            "{keys}controls {{}};\noptions {{ directory \"{path}\"; pid-file none; \
             session-keyfile none; lock-file none;\nlisten-on port {port} {{ 127.0.0.1; }}; \
             listen-on-v6 {{ none; }}; recursion no; dnssec-validation no;\nallow-transfer {{ \
             any; }}; rrset-order {{ order cyclic; }}; notify no; }};\nzone \"example.org\" {{ \
             type primary; file \"zone\"; update-policy {{\ngrant good name best.example.org A \
             AAAA TXT; grant good name taken.example.org A AAAA TXT;\ngrant good name \
             alias.example.org A AAAA TXT; grant good name new.wild.example.org A AAAA TXT; }}; \
             }};\n"
        );
        std::fs::write(dir.join("named.conf"), config)?;

        let log = File::create(dir.join("log"))?;
        let mut named = Command::new("named");
        named
            .arg("-g")
            .arg("-c")
            .arg(dir.join("named.conf"))
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);
        let running = Process::from(named.spawn().context("starting named")?);
        let bind = Bind {
            port,
            directory: dir,
            _running: running,
        };

        let ready = wait_for("named to answer", TIMEOUT, || {
            match dig(port, "+short ns.example.org A")?.trim() {
                "127.0.0.1" => Ok(()),
                other => Err(other.to_string()),
            }
        });
        ready.with_context(|| bind.log())?;
        Ok(bind)
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.directory.join("log")).unwrap_or_default()
    }

    /// Builds a `peermon dns` command that queries `daemon`.
    fn command(&self, daemon: &Daemon, name: &str, key: &str, flags: &[&str]) -> Command {
        self.command_via(self.port, daemon, name, key, flags)
    }

    fn command_via(
        &self,
        port: u16,
        daemon: &Daemon,
        name: &str,
        key: &str,
        flags: &[&str],
    ) -> Command {
        let mut command = Command::new(BINARY);
        command.arg("--api").arg(daemon.socket()).args([
            "dns",
            name,
            "--server",
            &format!("127.0.0.1:{port}"),
            "--key-file",
        ]);
        command
            .arg(self.directory.join(key))
            .args(flags)
            .stdin(Stdio::null());
        command
    }

    /// Starts a long-running `peermon dns` with its output in a log file.
    fn start_updater(&self, daemon: &Daemon) -> Result<Process> {
        self.start_updater_via(self.port, daemon)
    }

    fn start_updater_via(&self, port: u16, daemon: &Daemon) -> Result<Process> {
        let log = File::create(self.directory.join(format!("updater-{}", daemon.name())))?;
        let mut command = self.command_via(port, daemon, "best.example.org", "good", &["-n", "4"]);
        Ok(Process::from(
            command
                .stdout(log.try_clone()?)
                .stderr(log)
                .spawn()
                .context("starting peermon dns")?,
        ))
    }

    fn updater_log(&self, daemon: &Daemon) -> String {
        std::fs::read_to_string(self.directory.join(format!("updater-{}", daemon.name())))
            .unwrap_or_default()
    }

    /// Returns the ID of the node that last updated the name.
    fn last_writer(&self) -> Result<String, String> {
        let txt_records = dig(self.port, "+short best.example.org TXT")?;
        let writer = txt_records
            .lines()
            .find_map(|l| l.strip_prefix("\"peermon\" \"keeper="))
            .map(|l| l.trim_end_matches('"').to_string());
        writer.ok_or_else(|| format!("no writer record: {txt_records}"))
    }

    /// Returns the successive writers from BIND's log, without consecutive duplicates.
    fn writer_history(&self) -> Vec<String> {
        let mut history: Vec<String> = Vec::new();
        for line in self
            .log()
            .lines()
            .filter(|l| l.contains("adding an RR at 'best.example.org' TXT"))
        {
            let id = line
                .split("keeper=")
                .nth(1)
                .and_then(|l| l.split('"').next())
                .unwrap_or_default()
                .to_string();
            if history.last() != Some(&id) {
                history.push(id);
            }
        }
        history
    }
}

fn write_secret(path: &Path, text: &str) -> Result<()> {
    use std::os::unix::fs::PermissionsExt as _;
    std::fs::write(path, text)?;
    Ok(std::fs::set_permissions(
        path,
        std::fs::Permissions::from_mode(0o600),
    )?)
}

#[test]
#[ignore = "system: needs BIND"]
fn updaters_fail_over_and_withdraw_dead_nodes() {
    with_programs(
        &["dig", "named", "tsig-keygen", "named-checkzone"],
        |directory| {
            let bind = Bind::start(directory.path())?;
            let mut daemons = cluster(directory, 4, "")?;
            let mut updaters = daemons[..3]
                .iter()
                .map(|d| bind.start_updater(d).map(Some))
                .collect::<Result<Vec<_>>>()?;
            let name = "best.example.org";
            wait_for("all four addresses", TIMEOUT, || {
                match addresses(bind.port, name)?.len() {
                    4 => Ok(()),
                    n => Err(format!(
                        "{n} addresses; updater logs:\n{}",
                        daemons[..3]
                            .iter()
                            .map(|d| bind.updater_log(d))
                            .collect::<String>()
                    )),
                }
            })?;

            let mut firsts = BTreeSet::new();
            wait_for("BIND to rotate the addresses", TIMEOUT, || {
                firsts.extend(addresses(bind.port, name)?.into_iter().next());
                if firsts.len() == 4 {
                    Ok(())
                } else {
                    Err(format!("{firsts:?}"))
                }
            })?;
            wait_for("two standby updaters", TIMEOUT, || {
                let standbys = daemons[..3]
                    .iter()
                    .filter(|d| bind.updater_log(d).contains("standing by"))
                    .count();
                if standbys == 2 {
                    Ok(())
                } else {
                    Err(format!("{standbys} standbys"))
                }
            })?;

            // The leader's machine dies: another updater takes over and removes its address.
            let ids: Vec<String> = daemons
                .iter()
                .map(|d| Ok(d.client().call(&GetStatus {})?.id))
                .collect::<Result<_>>()?;
            let first = bind.last_writer().map_err(anyhow::Error::msg)?;
            let dead = ids
                .iter()
                .position(|id| *id == first)
                .context("unknown writer")?;
            let killed = Instant::now();
            daemons[dead].kill()?;
            drop(updaters[dead].take());
            wait_until_withdrawn(
                killed,
                bind.port,
                &[name],
                &format!("127.19.81.{}", dead + 1),
            )?;
            wait_for("a new leader", TIMEOUT, || match bind.last_writer()? {
                id if id != first => Ok(()),
                _ => Err("the writer has not changed".into()),
            })?;
            // Healthy nodes keep their records.
            wait_for("three remaining addresses", TIMEOUT, || {
                match addresses(bind.port, name)?.len() {
                    3 => Ok(()),
                    n => Err(format!("{n} addresses")),
                }
            })?;

            // A node without an updater dies.
            let killed = Instant::now();
            daemons[3].kill()?;
            wait_until_withdrawn(killed, bind.port, &[name], "127.19.81.4")?;

            // The leading updater dies but its daemon survives, so failover waits for the lease.
            let second = bind.last_writer().map_err(anyhow::Error::msg)?;
            let stopped = ids
                .iter()
                .position(|id| *id == second)
                .context("unknown writer")?;
            drop(updaters[stopped].take());
            within_since(
                Instant::now(),
                WITHDRAWAL_BOUND,
                "the last updater takes over",
                || match bind.last_writer()? {
                    id if id != second => Ok(()),
                    _ => Err("the writer has not changed".into()),
                },
            )?;
            let history = bind.writer_history();
            ensure!(
                history.len() == 3 && history.iter().collect::<BTreeSet<_>>().len() == 3,
                "leadership flapped: {history:?}"
            );

            // Unrelated records are preserved and the zone is still valid.
            let txt_records =
                dig(bind.port, "+short best.example.org TXT").map_err(anyhow::Error::msg)?;
            ensure!(txt_records.contains("kept by others"), "{txt_records}");
            let zone_dump =
                dig(bind.port, "example.org AXFR +onesoa").map_err(anyhow::Error::msg)?;
            let file = bind.directory.join("dump");
            std::fs::write(&file, zone_dump)?;
            let check = Command::new("named-checkzone")
                .arg("example.org")
                .arg(&file)
                .output()
                .context("running named-checkzone")?;
            ensure!(check.status.success(), "{}", text(&check));
            Ok(())
        },
    );
}

/// A TCP proxy to a loopback port that drops new connections while `open` is false.
struct Proxy {
    port: u16,
    open: Arc<AtomicBool>,
}

impl Proxy {
    fn to(port: u16) -> Result<Proxy> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).context("binding the proxy")?;
        let proxy = Proxy {
            port: listener.local_addr()?.port(),
            open: Arc::new(AtomicBool::new(true)),
        };
        let open = proxy.open.clone();
        thread::spawn(move || {
            for client in listener
                .incoming()
                .flatten()
                .filter(|_| open.load(Ordering::Relaxed))
            {
                thread::spawn(move || {
                    relay(&client, &TcpStream::connect((Ipv4Addr::LOCALHOST, port))?)
                });
            }
        });
        Ok(proxy)
    }
}

fn relay(client: &TcpStream, server: &TcpStream) -> std::io::Result<()> {
    let copy = |mut from: &TcpStream, mut to: &TcpStream| {
        std::io::copy(&mut from, &mut to)?;
        to.shutdown(Shutdown::Write)
    };
    thread::scope(|s| {
        s.spawn(|| copy(client, server));
        copy(server, client)
    })
}

#[test]
#[ignore = "system: needs BIND"]
fn leader_steps_down_when_bind_is_unreachable() {
    with_programs(&["dig", "named", "tsig-keygen"], |directory| {
        let bind = Bind::start(directory.path())?;
        let daemons = cluster(directory, 2, "")?;
        let proxies = [Proxy::to(bind.port)?, Proxy::to(bind.port)?];
        let _updaters = [
            bind.start_updater_via(proxies[0].port, &daemons[0])?,
            bind.start_updater_via(proxies[1].port, &daemons[1])?,
        ];
        let ids: Vec<String> = daemons
            .iter()
            .map(|d| Ok(d.client().call(&GetStatus {})?.id))
            .collect::<Result<_>>()?;
        let logs = || {
            daemons
                .iter()
                .map(|d| bind.updater_log(d))
                .collect::<String>()
        };
        let written_by = |id: &String| match bind.last_writer()? {
            other if other == *id => Ok(()),
            other => Err(format!("the writer is {other}; updater logs:\n{}", logs())),
        };

        wait_for("a standby updater", TIMEOUT, || {
            if logs().contains("standing by") {
                Ok(())
            } else {
                Err(logs())
            }
        })?;
        wait_for("a leader", TIMEOUT, || bind.last_writer().map(drop))?;
        let first = bind.last_writer().map_err(anyhow::Error::msg)?;
        let blocked = ids
            .iter()
            .position(|id| *id == first)
            .context("unknown writer")?;

        proxies[blocked].open.store(false, Ordering::Relaxed);
        wait_for("failover", TIMEOUT, || written_by(&ids[1 - blocked]))?;
        ensure!(
            bind.updater_log(&daemons[blocked])
                .contains("handing over to another updater"),
            "{}",
            logs()
        );

        proxies[blocked].open.store(true, Ordering::Relaxed);
        wait_for("failback", TIMEOUT, || written_by(&first))?;
        Ok(())
    });
}

#[test]
#[ignore = "system: needs BIND"]
fn bind_errors_are_explained() {
    with_programs(&["dig", "named", "tsig-keygen"], |directory| {
        let bind = Bind::start(directory.path())?;
        let daemons = cluster(directory, 1, "")?;
        let run = |name: &str, key: &str, flags: &[&str]| -> Result<(bool, String)> {
            let out = bind
                .command(&daemons[0], name, key, flags)
                .output()
                .context("running peermon dns")?;
            Ok((out.status.success(), text(&out)))
        };
        let fails = |name: &str, key: &str, flags: &[&str], expected: &str| -> Result<()> {
            let (success, output) = run(name, key, flags)?;
            ensure!(
                !success && output.contains(expected),
                "{name} with {key} {flags:?}: lacks {expected:?}: {output}"
            );
            Ok(())
        };

        // A long-running updater must also report these errors at startup.
        for flags in [&["--once"][..], &[]] {
            fails(
                "best.example.org",
                "unknown",
                flags,
                "has no key stranger. with hmac-sha256 (BADKEY)",
            )?;
            fails("best.example.org", "forged", flags, "(BADSIG)")?;
        }
        fails("best.example.org", "powerless", &["--once"], "(REFUSED)")?;
        fails(
            "best.example.com",
            "good",
            &["--once"],
            "not authoritative for best.example.com.",
        )?;
        fails(
            "best.example.org",
            "good",
            &["--once", "--dns-zone", "best.example.org"],
            "not authoritative for the zone best.example.org.",
        )?;
        fails(
            "best.example.org",
            "good",
            &["--dry-run", "--where", "cpu.bussy < 50%"],
            "cpu.busy",
        )?;
        let (success, output) = run(
            "best.example.org",
            "good",
            &["--dry-run", "--where", "cpu.threads >= 1"],
        )?;
        ensure!(
            success && output.contains("update add"),
            "dry run with --where: {output}"
        );
        fails("taken.example.org", "good", &[], "10.9.9.9")?;
        fails(
            "alias.example.org",
            "good",
            &["--once"],
            "CNAME to ns.example.org.",
        )?;
        let before = addresses(bind.port, "best.example.org").map_err(anyhow::Error::msg)?;
        ensure!(before.is_empty(), "{before:?}");

        let (success, output) = run("best.example.org", "good", &["--once"])?;
        ensure!(success && output.contains("127.19.81.1"), "{output}");
        let (success, output) = run(
            "taken.example.org",
            "good",
            &["--once", "--adopt", "--ttl", "2"],
        )?;
        ensure!(success, "{output}");
        ensure!(
            addresses(bind.port, "taken.example.org").map_err(anyhow::Error::msg)?
                == ["127.19.81.1"]
        );

        // A wildcard match must not be mistaken for existing records.
        let (success, output) = run("new.wild.example.org", "good", &["--once"])?;
        ensure!(success && output.contains("127.19.81.1"), "{output}");

        // The output of --dry-run is valid nsupdate input.
        let (success, script) = run("best.example.org", "good", &["--dry-run", "--ttl", "9"])?;
        ensure!(success, "{script}");
        let file = bind.directory.join("script");
        std::fs::write(&file, &script)?;
        let out = Command::new("nsupdate")
            .arg("-k")
            .arg(bind.directory.join("good"))
            .arg(&file)
            .output()
            .context("running nsupdate")?;
        ensure!(out.status.success(), "nsupdate: {}\n{script}", text(&out));
        let answer = dig(bind.port, "best.example.org A").map_err(anyhow::Error::msg)?;
        if !answer
            .split_whitespace()
            .collect::<Vec<_>>()
            .join(" ")
            .contains("best.example.org. 9 IN A 127.19.81.1")
        {
            bail!("{answer}");
        }
        Ok(())
    });
}
