//! Updates with releases that `minisign` has signed.
//!
//! Most releases are shell scripts that execute the binary under test, which is slow to hash.

use crate::admin::fixture::BINARY;
use anyhow::{Context, Result, ensure};
use peermon_api::{ConnectionExt, GetStatus, NodesQuery};
use peermon_testbed::{
    Daemon, DaemonSpec, Signal, TestDir, WITHOUT_PROBES, eventually, require_program, stdout,
};
use peermon_updates::api::{GetUpdateStatus, UpdatePhase};
use std::env::consts::ARCH;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const OLD: &str = env!("CARGO_PKG_VERSION");

struct Lab {
    nodes: Vec<Daemon>,
    dir: TestDir,
    /// Holds links to the binary under test, which updates may replace.
    bin: tempfile::TempDir,
}

impl Lab {
    /// Runs `test` with `count` nodes. A package owns the executable of `n1`.
    fn test(count: usize, test: impl FnOnce(&mut Lab) -> Result<()>) -> Result<()> {
        if require_program("minisign", "minisign").is_none() {
            return Ok(());
        }
        let mut lab = Lab {
            nodes: Vec::new(),
            dir: TestDir::new()?,
            bin: tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?,
        };
        lab.minisign(&["-G", "-W", "-p", "key.pub", "-s", "key"])?;
        fs::hard_link(BINARY, lab.installed("payload"))?;
        (0..count).try_for_each(|_| lab.add())?;

        for node in &lab.nodes {
            eventually("idle nodes", || {
                let nodes = node.client().call(&GetUpdateStatus {})?.nodes;
                let idle = nodes.iter().filter(|n| n.state == UpdatePhase::Idle);
                ensure!(idle.count() == count, "{nodes:?}");
                Ok(())
            })?;
        }
        let result = test(&mut lab);
        result.with_context(|| lab.nodes.iter().map(Daemon::log).collect::<String>())
    }

    fn add(&mut self) -> Result<()> {
        let name = format!("n{}", self.nodes.len());
        let mut binary = self.installed(&name);
        fs::hard_link(BINARY, &binary)?;
        if name == "n1" {
            binary = self.package(&binary)?;
        }

        let mut spec = DaemonSpec::standalone(name)?.joining(&self.nodes);
        spec.config = self.config("update.probation = '1s'")?;
        let mut daemon = Daemon::start(&binary, None, &self.dir, spec)?;
        daemon.set_cli(BINARY.as_ref());
        self.nodes.push(daemon);
        Ok(())
    }

    /// Lists `executable` in a dpkg database, and returns a script that runs it with that database.
    fn package(&self, executable: &Path) -> Result<PathBuf> {
        let database = self.path("dpkg");
        let script = self.installed("packaged");
        let executable = executable.canonicalize()?.display().to_string();
        fs::create_dir_all(database.join("info"))?;
        let status = "Package: peermon\nStatus: install ok installed\nArchitecture: all\n\
                      Version: 1\nMaintainer: none\nDescription: none\n\n";
        fs::write(database.join("status"), status)?;
        fs::write(
            database.join("info/peermon.list"),
            format!("{executable}\n"),
        )?;

        let database = database.display();
        let text = format!("#!/bin/sh\nDPKG_ADMINDIR='{database}' exec '{executable}' \"$@\"\n");
        // A file that this process had open for writing can be "busy" in another test's child.
        let source = self.path("packaged.sh");
        fs::write(&source, text)?;
        stdout(Command::new("install").args([&source, &script]))?;
        Ok(script)
    }

    fn config(&self, extra: &str) -> Result<String> {
        let public = fs::read_to_string(self.path("key.pub"))?;
        let key = public.lines().last().context("no key")?;
        Ok(format!(
            "discovery.enabled = false\nperiod = '500ms'\n{WITHOUT_PROBES}\
             update.keys = ['{key}']\n{extra}\n"
        ))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn installed(&self, name: &str) -> PathBuf {
        self.bin.path().join(name)
    }

    fn minisign(&self, args: &[&str]) -> Result<()> {
        let mut command = Command::new("minisign");
        let output = command.args(args).current_dir(self.dir.path()).output()?;
        ensure!(output.status.success(), "{output:?}");
        Ok(())
    }

    /// Writes and signs a release, and returns the command that applies it.
    fn sign(&self, contents: &[u8], version: &str, architecture: &str) -> Result<String> {
        fs::write(self.path("release"), contents)?;
        let comment = format!("peermon {version} {architecture}");
        self.minisign(&["-S", "-s", "key", "-m", "release", "-t", &comment])?;
        Ok(format!("update apply {}", self.path("release").display()))
    }

    /// Signs a release that works, and that takes several requests to upload and to fetch.
    fn working(&self, version: &str) -> Result<String> {
        // Once it is installed, the script rather than the payload is the launcher.
        let script = format!(
            "#!/bin/sh\nexport _PEERMON_LAUNCHER=\"${{_PEERMON_LAUNCHER:-$0}}\"\n\
             exec '{}' \"$@\"\n{}",
            self.installed("payload").display(),
            "#\n".repeat(600_000)
        );
        self.sign(script.as_bytes(), version, ARCH)
    }

    /// Waits until every node reports this version for itself and is not on trial.
    fn all_run(&self, version: &str) -> Result<()> {
        self.nodes.iter().try_for_each(|node| {
            eventually("the version", || {
                let nodes = node.client().call(&GetUpdateStatus {})?.nodes;
                let is_settled = |n: &peermon_updates::api::NodeUpdate| {
                    n.up && n.version.as_deref() == Some(version)
                        && !matches!(n.state, UpdatePhase::Installing | UpdatePhase::Testing)
                };
                ensure!(nodes.len() == self.nodes.len(), "{nodes:?}");
                ensure!(nodes.iter().all(is_settled), "{nodes:?}");
                Ok(())
            })
        })
    }

    /// Serves the test directory over HTTP, and returns the URL of the release.
    fn serve(&self) -> Result<String> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let root = self.path("");
        let url = format!("http://{}/release", listener.local_addr()?);
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let lines = BufReader::new(&stream).lines().map_while(Result::ok);
                let head: String = lines.take_while(|line| !line.is_empty()).collect();
                let name = head.split([' ', '/']).nth(2).unwrap_or_default();
                let body = fs::read(root.join(name)).unwrap_or_default();
                let response = [b"HTTP/1.0 200 OK\r\n\r\n".as_slice(), &body].concat();
                stream.write_all(&response).ok();
            }
        });
        Ok(url)
    }
}

#[test]
#[ignore = "system: needs minisign"]
fn five_nodes_update_while_answering_and_keep_their_history() -> Result<()> {
    Lab::test(5, |lab| {
        let history = |node: &Daemon| format!("history app.marker --nodes {} --json", node.name());
        for node in &lab.nodes {
            node.run("push app.marker 4242")?;
        }
        for node in &lab.nodes {
            node.shows(&history(node), "4242")?;
        }

        let apply = format!("{} --batch 2", lab.working("9.0.0")?);
        let progress = std::thread::scope(|scope| {
            let rollout = scope.spawn(|| lab.nodes[0].run(&apply));
            while !rollout.is_finished() {
                let answers = |n: &&Daemon| n.client().call(&NodesQuery::default()).is_ok();
                let answering = lab.nodes.iter().filter(answers).count();
                // A batch of two is down, and one round of queries can overlap two batches.
                ensure!(answering >= 1, "no node answers");
                std::thread::sleep(Duration::from_millis(100));
            }
            rollout.join().expect("the command does not panic")
        })?;
        assert!(progress.starts_with("n1 (canary): "), "{progress}");
        assert!(progress.contains("5 of 5 nodes run 9.0.0"), "{progress}");

        lab.all_run("9.0.0")?;
        for node in &mut lab.nodes {
            ensure!(node.try_wait()?.is_none(), "the process ID changed");
            node.shows(&history(node), "4242")?;
        }

        let release = fs::read(lab.path("release"))?;
        eventually("the installation", || {
            let size = fs::metadata(lab.installed("n2"))?.len();
            ensure!(size == release.len() as u64, "n2 is not replaced");
            ensure!(lab.nodes[1].log().contains("a package owns it"));
            Ok(())
        })?;
        assert!(fs::read(lab.installed("n2"))? == release);
        let inode = |path: &Path| fs::metadata(path).map(|metadata| metadata.ino());
        assert_eq!(
            inode(&lab.installed("n1"))?,
            inode(&lab.installed("payload"))?
        );

        // The new version starts again whether or not the installed file was replaced.
        for node in &mut lab.nodes[1..3] {
            node.kill()?;
            node.restart()?;
        }
        lab.all_run("9.0.0")
    })
}

#[test]
#[ignore = "system: needs minisign"]
fn altered_older_foreign_and_untrusted_releases_are_refused() -> Result<()> {
    Lab::test(1, |lab| {
        let node = &lab.nodes[0];
        let script = b"#!/bin/sh\n";
        let apply = lab.sign(script, "9.0.0", ARCH)?;
        fs::write(lab.path("release"), "#!/bin/bash\n")?;
        node.fails(&apply, "altered")?;

        lab.sign(script, "0.0.1", ARCH)?;
        node.fails(&apply, "not newer")?;
        let signature = fs::read_to_string(lab.path("release.minisig"))?;
        fs::write(
            lab.path("release.minisig"),
            signature.replace("0.0.1", "9.0.0"),
        )?;
        node.fails(&apply, "altered")?;
        node.fails(&lab.sign(script, OLD, ARCH)?, "not newer")?;

        node.fails(&lab.sign(script, "9.0.0", "m68k")?, "architecture m68k")?;
        let m68k = b"\x7fELF\x01\x02\x01\0\0\0\0\0\0\0\0\0\0\x02\0\x04";
        node.fails(&lab.sign(m68k, "9.0.0", ARCH)?, "another architecture")?;

        lab.minisign(&["-G", "-W", "-f", "-p", "key.pub", "-s", "key"])?;
        node.fails(&lab.sign(script, "9.0.0", ARCH)?, "not in update.keys")?;
        assert!(node.json("update status")?["rollout"].is_null());

        lab.nodes[0].configure("")?;
        lab.nodes[0].signal(Signal::HUP)?;
        lab.nodes[0].shows("update status", "disabled")?;
        lab.nodes[0].fails(&apply, "updates are disabled")
    })
}

#[test]
#[ignore = "system: needs minisign"]
fn canary_rolls_back_after_a_crash_a_hang_and_kill_9() -> Result<()> {
    Lab::test(2, |lab| {
        let crash = lab.sign(b"#!/bin/sh\nkill -SEGV $$\n", "9.0.0", ARCH)?;
        lab.nodes[0].fails(&crash, "n1: rolled back from 9.0.0: it exited (signal: 11")?;
        lab.all_run(OLD)?;

        // The launcher reads the file when the node restarts.
        let impatient = lab.config("update.probation = '1s'\nupdate.timeout = '1s'")?;
        lab.nodes[1].configure(&impatient)?;
        let hang = lab.sign(b"#!/bin/sh\nexec sleep 600\n", "9.0.0", ARCH)?;
        lab.nodes[0].fails(&hang, "not healthy within 2s")?;

        let slow = lab.config("update.probation = '1h'")?;
        lab.nodes[1].configure(&slow)?;
        lab.nodes[0].run(&format!("{} --no-wait", lab.working("9.0.0")?))?;
        lab.nodes[0].shows("update status", "n1 9.0.0 canary testing")?;
        lab.nodes[1].kill()?;
        let canary = &mut lab.nodes[1];
        eventually("the trial to end", || {
            ensure!(
                canary.client().call(&GetStatus {}).is_err(),
                "the trial still runs"
            );
            Ok(())
        })?;
        canary.restart()?;
        lab.nodes[0].shows("update status", "the trial was interrupted")?;

        lab.all_run(OLD)?;
        assert_eq!(
            lab.nodes[0].json("update status")?["rollout"]["state"],
            "stopped"
        );
        assert!(!lab.nodes[0].log().contains("restarting to try"));
        Ok(())
    })
}

#[test]
#[ignore = "release/daemons: slow"]
fn releases_are_applied_from_a_url_and_by_the_periodic_check() -> Result<()> {
    Lab::test(1, |lab| {
        let url = lab.serve()?;
        lab.working("9.0.0")?;
        lab.nodes[0].run(&format!("update apply {url}"))?;

        lab.working("9.1.0")?;
        let config = lab.config(&format!(
            "update.probation = '1s'\nupdate.url = '{url}'\nupdate.check_interval = '1s'\n\
             update.automatic = true"
        ))?;
        lab.nodes[0].configure(&config)?;
        lab.nodes[0].signal(Signal::HUP)?;
        lab.all_run("9.1.0")
    })
}

#[test]
#[ignore = "release/daemons: slow"]
fn kill_9_at_any_time_leaves_a_working_daemon() -> Result<()> {
    Lab::test(1, |lab| {
        for round in 0..30 {
            let apply = lab.working(&format!("9.{round}.0"))?;
            lab.nodes[0].run(&format!("{apply} --no-wait"))?;
            std::thread::sleep(Duration::from_millis(round * round * 4));
            let node = &mut lab.nodes[0];
            node.kill()?;
            eventually("the trial to end", || {
                ensure!(
                    node.client().call(&GetStatus {}).is_err(),
                    "the trial still runs"
                );
                Ok(())
            })?;

            node.restart()?;
            eventually("the rollout to end", || {
                let state = node.json("update status")?["rollout"]["state"].take();
                ensure!(state == "complete" || state == "stopped", "{state}");
                Ok(())
            })?;
        }
        Ok(())
    })
}

#[test]
#[ignore = "release/daemons: slow"]
fn the_real_binary_is_a_valid_release() -> Result<()> {
    Lab::test(2, |lab| {
        lab.nodes[0].run(&lab.sign(&fs::read(BINARY)?, "9.0.0", ARCH)?)?;
        lab.all_run("9.0.0")
    })
}
