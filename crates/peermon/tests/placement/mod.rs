//! Tests placement with real job launchers, ssh and ClusterShell. Each host is a network namespace
//! with its own SSH server.

mod fallback;
mod gpus;
mod job_faults;
mod job_sweep;
mod jobs;
mod lab;
mod multi_node;
mod ssh_env;
mod surroundings;

use anyhow::{Context, Result, ensure};
use peermon_api::{BestNode, BestQuery, ConnectionExt, ListClaims};
use peermon_testbed::{
    Cluster, DaemonSpec, Family, Testbed, find_program, report, require_program, skip, wait_for,
    within,
};
use ssh_env::{BINARY, OpenSsh, SshEnv};
use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::time::Duration;

/// Generous enough for a heavily loaded machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns whether all (program, package) pairs are installed, and reports a skip otherwise.
fn installed(programs: &[(&str, &str)]) -> bool {
    programs
        .iter()
        .all(|(program, package)| require_program(program, package).is_some())
}

const SSH: &[(&str, &str)] = &[
    ("ssh", "openssh-client"),
    ("sshd", "openssh-server"),
    ("ssh-keygen", "openssh-client"),
];

/// Runs `body` on a three-node cluster with SSH servers. `node-3` has the label `role=train`.
fn with_cluster(programs: &[(&str, &str)], body: impl FnOnce(&SshEnv, &mut Cluster) -> Result<()>) {
    with_openssh(OpenSsh::Installed, programs, |env, cluster| {
        body(env, cluster)
    });
}

/// Like [`with_cluster`], with this version of ssh.
fn with_openssh(
    version: OpenSsh,
    programs: &[(&str, &str)],
    body: impl FnOnce(&mut SshEnv, &mut Cluster) -> Result<()>,
) {
    if !installed(SSH) || !installed(programs) || !version.is_available_or_skip() {
        return;
    }

    let setup = || {
        let mut cluster = Cluster::on(BINARY, Testbed::shared(3, Family::Both)?)?;
        for i in 0..3 {
            let mut spec = cluster.spec(i);
            if i == 2 {
                spec.flags = ["--label", "role=train"].map(Into::into).to_vec();
            }
            add_replaying_daemon(&mut cluster, spec, IDLE_ROW)?;
        }
        Ok(cluster)
    };

    Cluster::test(setup, |cluster| {
        wait_for("convergence", TIMEOUT, || cluster.check_converged())?;
        wait_until_eligible(cluster)?;
        let mut env = SshEnv::start_with(cluster, version, BINARY.as_ref())?;
        body(&mut env, cluster)
    });
}

fn wait_until_eligible(cluster: &Cluster) -> Result<()> {
    wait_for("all nodes to be eligible", TIMEOUT, || {
        match cluster.eligible_nodes(0)?.len() {
            3 => Ok(()),
            n => Err(format!("{n} are eligible")),
        }
    })
    .map(drop)
}

/// Returns the non-empty lines, trimmed and sorted.
fn sorted(text: &str) -> Vec<&str> {
    let mut lines: Vec<_> = text
        .lines()
        .map(str::trim)
        .filter(|l| !l.is_empty())
        .collect();
    lines.sort_unstable();
    lines
}

const ALL: [&str; 3] = ["node-1", "node-2", "node-3"];

/// Hydra passes the end of its input to rank 0, and can die of SIGPIPE if that has already exited.
const HYDRA_HOSTNAME: &str = r#"hostname; [ "$PMI_RANK" != 0 ] || cat"#;

#[test]
#[ignore = "system: needs OpenSSH and network namespaces"]
fn mpi_and_parallel_accept_hostfiles() {
    let launchers = [
        ("mpirun.openmpi", "openmpi-bin"),
        ("mpiexec.mpich", "mpich"),
        ("parallel", "parallel"),
    ];
    with_cluster(&launchers, |env, _| {
        let file = |format: &str| -> Result<String> {
            let path = env.path(format);
            env.run(&[
                "peermon", "hostfile", "-n", "3", "--slots", "1", "--format", format, &path,
            ])?;
            Ok(path)
        };

        let openmpi = file("openmpi")?;
        let mpirun = [
            "mpirun.openmpi",
            "--allow-run-as-root",
            "--mca",
            "plm_rsh_agent",
            "ssh",
            "--hostfile",
            &openmpi,
        ];
        let output = env.run(&[&mpirun[..], &["-n", "3", "hostname"]].concat())?;
        assert_eq!(sorted(&output), ALL, "mpirun (Open MPI): {output}");

        let mpich = file("mpich")?;
        let output = env.run(&[
            "mpiexec.mpich",
            "-launcher",
            "ssh",
            "-f",
            &mpich,
            "-n",
            "3",
            "sh",
            "-c",
            HYDRA_HOSTNAME,
        ])?;
        assert_eq!(sorted(&output), ALL, "mpiexec (MPICH): {output}");

        let parallel = file("parallel")?;
        let output = env.run(&[
            "parallel",
            "--will-cite",
            "--slf",
            &parallel,
            "--nonall",
            "hostname",
        ])?;
        assert_eq!(sorted(&output), ALL, "parallel: {output}");

        // The `autompigen` link, with one slot per CPU.
        let classic = env.path("classic");
        env.run(&["autompigen", "-n", "3", "-q", &classic])?;
        let text = std::fs::read_to_string(&classic)?;
        ensure!(
            text.lines().count() == 3
                && text
                    .lines()
                    .all(|l| l.starts_with("node-") && l.contains(" slots=")),
            "{text}"
        );
        let output = env.run(
            &[
                &mpirun[..6],
                &[&classic, "--map-by", "node", "-n", "3", "hostname"],
            ]
            .concat(),
        )?;
        assert_eq!(
            sorted(&output),
            ALL,
            "mpirun with autompigen's file: {output}"
        );
        Ok(())
    });
}

/// Writes a hostfile with one slot on each node and returns its path.
fn hostfile(env: &SshEnv, format: &str) -> Result<String> {
    let path = env.path(format);
    env.run(&[
        "peermon",
        "hostfile",
        "-n",
        "3",
        "--slots",
        "1",
        "--no-claim",
        "--format",
        format,
        &path,
    ])?;
    Ok(path)
}

/// Debian lacks Intel MPI, so its format is tested with MPICH, which uses the same Hydra launcher.
#[test]
#[ignore = "system: needs OpenSSH and network namespaces"]
fn hydra_slurm_and_pdsh_accept_hostfiles() {
    let programs = [
        ("mpiexec.hydra", "mpich"),
        ("scontrol", "slurm-client"),
        ("pdsh", "pdsh"),
        ("parallel", "parallel"),
    ];
    with_cluster(&programs, |env, _| {
        let intel = hostfile(env, "intel")?;
        let output = env.run(&[
            "mpiexec.hydra",
            "-launcher",
            "ssh",
            "-machinefile",
            &intel,
            "-n",
            "3",
            "sh",
            "-c",
            HYDRA_HOSTNAME,
        ])?;
        assert_eq!(sorted(&output), ALL, "mpiexec.hydra: {output}");

        // `scontrol` needs a configuration file but no running controller.
        let conf = env.path("slurm.conf");
        std::fs::write(
            &conf,
            "ClusterName=test\nSlurmctldHost=node-1\nNodeName=node-[1-3]\n",
        )?;
        let nodelist = std::fs::read_to_string(hostfile(env, "slurm-nodelist")?)?;
        assert_eq!(nodelist, "node-[1-3]\n");
        let scontrol = |entity: &str, list: &str| {
            env.run(&[
                "env",
                &format!("SLURM_CONF={conf}"),
                "scontrol",
                "show",
                entity,
                list,
            ])
        };
        assert_eq!(sorted(&scontrol("hostnames", nodelist.trim())?), ALL);
        assert_eq!(
            scontrol("hostlist", &ALL.join(","))?,
            nodelist,
            "Slurm folds the names differently"
        );

        let pdsh = hostfile(env, "pdsh")?;
        let expected = ["node-1: node-1", "node-2: node-2", "node-3: node-3"];
        let output = env.run(&["pdsh", "-R", "ssh", "-w", &format!("^{pdsh}"), "hostname"])?;
        assert_eq!(sorted(&output), expected, "pdsh -w ^FILE");
        let output = env.run(&[
            "env",
            &format!("WCOLL={pdsh}"),
            "pdsh",
            "-R",
            "ssh",
            "hostname",
        ])?;
        assert_eq!(sorted(&output), expected, "pdsh with WCOLL");
        Ok(())
    });
}

#[test]
#[ignore = "system: needs OpenSSH and network namespaces"]
fn ansible_accepts_the_inventory() {
    with_cluster(
        &[
            ("ansible-inventory", "ansible-core"),
            ("ansible", "ansible-core"),
        ],
        |env, _| {
            // Ansible reads this format from a dynamic inventory script.
            let json = hostfile(env, "ansible")?;
            let inventory = env.path("inventory");
            std::fs::write(&inventory, format!("#!/bin/sh\nexec cat {json}\n"))?;
            std::fs::set_permissions(&inventory, std::fs::Permissions::from_mode(0o755))?;

            let output = env.run(&["ansible-inventory", "-i", &inventory, "--list"])?;
            let list: serde_json::Value =
                serde_json::from_str(&output).with_context(|| output.clone())?;
            let mut hosts: Vec<&str> = list["best"]["hosts"]
                .as_array()
                .into_iter()
                .flatten()
                .filter_map(|h| h.as_str())
                .collect();
            hosts.sort_unstable();
            assert_eq!(hosts, ALL, "{output}");
            assert_eq!(
                list["_meta"]["hostvars"]["node-2"]["peermon"]["slots"], 1,
                "{output}"
            );

            let output = env.run(&[
                "ansible", "best", "-i", &inventory, "-m", "raw", "-a", "hostname",
            ])?;
            for name in ALL {
                ensure!(
                    output.contains(&format!("{name} | CHANGED | rc=0 >>\n{name}")),
                    "{output}"
                );
            }
            Ok(())
        },
    );
}

#[test]
#[ignore = "system: needs OpenSSH and network namespaces"]
fn dask_ssh_starts_a_scheduler_and_workers() {
    if !Command::new("/usr/bin/python3")
        .args(["-c", "import paramiko"])
        .output()
        .is_ok_and(|o| o.status.success())
    {
        return skip("paramiko not found: apt-get install python3-paramiko");
    }
    with_cluster(&[("dask-ssh", "python3-distributed")], |env, _| {
        let hosts = hostfile(env, "dask")?;
        let log = env.path("dask.log");
        let options = [
            "--ssh-username",
            "root",
            "--remote-python",
            "/usr/bin/python3",
            "--nthreads",
            "1",
        ];
        let key = env.path("login");
        let args = [
            &["dask-ssh", "--hostfile", &hosts, "--ssh-private-key", &key][..],
            &options,
        ]
        .concat();
        let out = std::fs::File::create(&log)?;
        let mut child = env
            .command(&args)
            // Python buffers output to a file, so the lines would not arrive until it exits.
            .env("PYTHONUNBUFFERED", "1")
            .stdout(out.try_clone()?)
            .stderr(out)
            .spawn()
            .context("running dask-ssh")?;

        let first = std::fs::read_to_string(&hosts)?
            .lines()
            .next()
            .unwrap_or_default()
            .to_string();
        let result = wait_for("a scheduler and its workers", TIMEOUT, || {
            let output = std::fs::read_to_string(&log).map_err(|e| e.to_string())?;
            let has = |role: &str, name: &str| {
                output.lines().any(|l| l.contains(role) && l.contains(name))
            };
            if has("scheduler", &first) && ALL.iter().all(|name| has("worker", name)) {
                Ok(())
            } else {
                Err(output)
            }
        });
        child.kill().context("killing dask-ssh")?;
        child.wait().context("waiting for dask-ssh")?;
        result.map(drop)
    });
}

/// Uses Ray's own validator. Ray is a 400 MB install outside Debian, so this test is optional.
#[test]
#[ignore = "system: needs OpenSSH and network namespaces"]
fn ray_accepts_the_cluster_file() {
    const VALIDATE: &str = "import sys, yaml
from ray.autoscaler._private.util import prepare_config, validate_config
config = prepare_config(yaml.safe_load(open(sys.argv[1])))
validate_config(config)
print(config['provider']['head_ip'], *config['provider']['worker_ips'])";
    let Ok(ray) = find_program("ray") else {
        return skip("ray not found: pip install 'ray[default]'");
    };
    let python = ray.with_file_name("python3").display().to_string();
    with_cluster(&[], |env, _| {
        let output = env.run(&[&python, "-c", VALIDATE, &hostfile(env, "ray")?])?;
        assert_eq!(sorted(&output.replace(' ', "\n")), ALL);
        Ok(())
    });
}

#[test]
#[ignore = "system: needs OpenSSH and network namespaces"]
fn watched_hostfile_drops_a_stopped_node() {
    with_cluster(&[], |env, cluster| {
        let path = env.path("watched");
        let mut command = env.command(&[
            "peermon", "hostfile", "-n", "3", "--format", "plain", "--watch", "1", &path,
        ]);
        let mut child = command.spawn().context("starting the watcher")?;
        let hosts = || std::fs::read_to_string(&path).map_err(|e| e.to_string());
        let check_hosts = |expected: &[&str]| match hosts()? {
            text if sorted(&text) == expected => Ok(()),
            text => Err(format!("{text:?}")),
        };

        let result = wait_for("three hosts", TIMEOUT, || check_hosts(&ALL)).and_then(|_| {
            cluster.daemons[1].stop()?;
            wait_for("the stopped node to be removed", TIMEOUT, || {
                check_hosts(&["node-1", "node-3"])
            })
        });
        child.kill().context("killing the watcher")?;
        child.wait().context("waiting for the watcher")?;
        result.map(drop)
    });
}

#[test]
#[ignore = "system: needs OpenSSH and network namespaces"]
fn ssh_logs_in_to_the_best_node() {
    with_cluster(&[], |env, _| {
        let names: BTreeSet<&str> = ALL.into_iter().collect();
        let is_node = |output: &str| names.contains(output.trim());
        let output = env.run(&["peermon", "ssh", "--", "hostname"])?;
        ensure!(is_node(&output), "peermon ssh: {output}");
        let output = env.run(&[
            "peermon",
            "ssh",
            "--label",
            "role=train",
            "-I",
            "--",
            "-q",
            "hostname",
        ])?;
        assert_eq!(output.trim(), "node-3");

        // These aliases come from the ssh_config example in docs/guides/placement.md.
        let output = env.run(&["ssh", "best", "hostname"])?;
        ensure!(is_node(&output), "ssh best: {output}");
        let output = env.run(&["ssh", "best-train", "hostname"])?;
        assert_eq!(output.trim(), "node-3");

        let output = env.run(&["smarterssh", "-m", "hostname"])?;
        let lines: Vec<_> = output.lines().collect();
        ensure!(
            matches!(lines[..], [first, name] if first == format!("sshing into {name}") && is_node(name)),
            "smarterssh: {output}"
        );
        let output = env.run(&["smarterssh", "-n", "3"])?;
        assert_eq!(sorted(&output), ALL);

        let out = env.output(&["peermon", "ssh", "--cpus", "4000000"])?;
        let output = String::from_utf8_lossy(&out.stderr);
        ensure!(
            !out.status.success() && output.contains("4000000 idle"),
            "{output}"
        );
        // The remote exit status is passed through.
        let out = env.output(&["peermon", "ssh", "--", "exit 7"])?;
        assert_eq!(out.status.code(), Some(7));
        Ok(())
    });
}

#[test]
#[ignore = "release/daemons: waits about 10 s for samples of real processes"]
fn run_starts_a_job_that_its_nodes_measure() {
    if !installed(SSH) {
        return;
    }
    let setup = || {
        let mut cluster = Cluster::without_daemons(BINARY, 3, Family::Both)?;
        for index in 0..3 {
            cluster.add(cluster.spec(index))?;
        }
        Ok(cluster)
    };
    Cluster::test(setup, |cluster| {
        wait_for("convergence", TIMEOUT, || cluster.check_converged())?;
        let env = SshEnv::start(cluster)?;
        let json = |args: &[&str]| -> Result<serde_json::Value> {
            let output = env.run(&[&["peermon", "job", "--json"], args].concat())?;
            Ok(serde_json::from_str(&output)?)
        };
        let await_job = |state: &str, is_ready: &dyn Fn(&serde_json::Value) -> bool| {
            wait_for(state, TIMEOUT, || {
                std::thread::sleep(Duration::from_millis(300));
                let job = json(&[]).and_then(|list| {
                    json(&[list["jobs"][0]["id"].as_str().context("no job is listed")?])
                });
                match job {
                    Ok(job) if job["state"] == state && is_ready(&job) => Ok(()),
                    other => Err(format!("{other:?}")),
                }
            })
        };

        // A child uses 1 s of CPU time and exits, so its time is found only in its parent.
        let file = env.path("job-ends");
        let command = format!(
            "sh -c 'ulimit -t 1; while :; do :; done'; until test -e {file}; do sleep 1; done"
        );
        let run = ["peermon", "run", "-w", "node-[1-2]", "--", &command];
        let mut child = env.command(&run).spawn()?;
        let is_measured = |job: &serde_json::Value| {
            let seconds = job["cpu_seconds"].as_f64().unwrap_or(0.0);
            (1.2..3.0).contains(&seconds) && job["nodes"].as_array().map(Vec::len) == Some(2)
        };
        let measured = await_job("running", &is_measured);
        std::fs::write(&file, "")?;
        ensure!(child.wait()?.success());
        measured?;
        await_job("finished", &|job| {
            is_measured(job) && job["user"] == "root" && job["launch"]["failed"] == 0
        })?;

        env.output(&["peermon", "run", "-w", "node-3", "--", "exit 3"])?;
        await_job("failed", &|job| job["launch"]["failed"] == 1).map(drop)
    });
}

#[test]
#[ignore = "system: needs OpenSSH and network namespaces"]
fn run_executes_on_several_nodes() {
    with_cluster(&[], |env, cluster| {
        let expected = ["node-1: node-1", "node-2: node-2", "node-3: node-3"];
        let output = env.run(&["peermon", "run", "-n", "3", "--", "hostname"])?;
        assert_eq!(sorted(&output), expected);
        let output = env.run(&[
            "peermon",
            "run",
            "-w",
            "node-[1-3]!node-2",
            "--parallel",
            "1",
            "--",
            "hostname; echo 'a  b'",
        ])?;
        assert_eq!(
            sorted(&output),
            [
                "node-1: a  b",
                "node-1: node-1",
                "node-3: a  b",
                "node-3: node-3"
            ]
        );
        let output = env.run(&[
            "peermon",
            "run",
            "--group",
            "role=train",
            "--",
            "printf",
            "%s\\n",
            "it's",
            "$HOME",
        ])?;
        assert_eq!(output, "node-3: it's\nnode-3: $HOME\n");

        let output = env.run(&["peermon", "run", "-w", "@up!@role=train", "--", "hostname"])?;
        assert_eq!(sorted(&output), expected[..2]);
        assert_eq!(
            env.run(&["peermon", "nodes", "--fold", "node-1,@role=train"])?,
            "node-[1,3]\n"
        );
        assert_eq!(
            env.run(&["peermon", "nodes", "--fold", "@*"])?,
            "node-[1-3]\n"
        );
        let out = env.output(&["peermon", "nodes", "@rolf"])?;
        let stderr = String::from_utf8_lossy(&out.stderr);
        ensure!(stderr.contains("unknown group \"rolf\""), "{stderr}");

        // The load above may have made a node briefly suspect.
        wait_until_eligible(cluster)?;
        let out = env.output(&[
            "peermon",
            "run",
            "-n",
            "3",
            "--keep-going",
            "--",
            "echo out; echo err >&2; test $(hostname) = node-2",
        ])?;
        let output = String::from_utf8_lossy(&out.stdout);
        let stderr = String::from_utf8_lossy(&out.stderr);
        assert_eq!(
            (out.status.code(), output.lines().count()),
            (Some(1), 3),
            "{output}{stderr}"
        );
        ensure!(
            stderr.lines().filter(|l| l.ends_with(": err")).count() == 3,
            "{stderr}"
        );
        ensure!(
            stderr
                .ends_with("peermon: command failed on 2 of 3 nodes:\n  node-[1,3]: exit code 1\n"),
            "{stderr}"
        );
        let out = env.output(&["peermon", "run", "-w", "node-1,node-9", "--", "true"])?;
        let stderr = String::from_utf8_lossy(&out.stderr);
        ensure!(stderr.contains("no node is named node-9"), "{stderr}");
        Ok(())
    });
}

#[test]
#[ignore = "system: needs OpenSSH and network namespaces"]
fn job_ends_with_its_client_or_when_cancelled() {
    with_cluster(&[], |env, cluster| {
        let line =
            "cd /dev && echo input | peermon run -w 'node-[2-3]' --mem 1M -- 'pwd; cat; exit 7'";
        let out = env.output(&["sh", "-c", line])?;
        assert_eq!(out.stdout, b"/dev\ninput\n", "{out:?}");
        assert_eq!(out.status.code(), Some(7));

        let file = env.path("child");
        let job = format!("setsid sleep 600 & echo $! >{file}.new; mv {file}.new {file}; wait");
        let started = format!("until test -e {file}; do sleep 0.1; done");
        let shared = format!(
            "--ssh-option=-oControlMaster=auto --ssh-option=-oControlPersist=5 --ssh-option=-S{}",
            env.path("master")
        );
        for script in [
            format!("peermon run --cpus 8 -- '{job}' & {started}; kill -KILL $!"),
            format!("peermon run --cpus 8 {shared} -- '{job}' & {started}; kill -TERM $!"),
            format!(
                "id=$(peermon run -w node-2 --cpus 8 --detach -o {file}.out -- '{job}') && {started} && \
                 peermon job cancel $id --nodes node-2 --json | grep node-2"
            ),
        ] {
            env.run(&["sh", "-c", &script])?;
            let stat = format!("/proc/{}/stat", std::fs::read_to_string(&file)?.trim());
            wait_for("the end of the job", TIMEOUT, || {
                let stat = std::fs::read_to_string(&stat).ok();
                stat.filter(|stat| !stat.contains(") Z "))
                    .map_or(Ok(()), Err)
            })?;
            jobs::await_room(cluster, 8, 3)?;
            std::fs::remove_file(&file)?;
        }
        Ok(())
    });
}

#[test]
#[ignore = "system: needs OpenSSH and network namespaces"]
fn selected_nodes_are_claimed_until_the_job_ends() {
    with_cluster(&[], |env, cluster| {
        let claims = |node: usize| {
            cluster.daemons[node]
                .client()
                .call(&ListClaims {})
                .map_err(|e| e.to_string())
        };
        let wait_for_claims = |description: &str, n: usize| {
            wait_for(description, TIMEOUT, || {
                match (0..3)
                    .map(claims)
                    .collect::<std::result::Result<Vec<_>, String>>()?
                {
                    all if all.iter().all(|c| c.len() == n) => Ok(()),
                    all => Err(format!("{all:?}")),
                }
            })
        };
        let cancel = || -> Result<()> {
            let numbers: Vec<String> = cluster.daemons[0]
                .client()
                .call(&ListClaims {})?
                .iter()
                .map(|c| c.number.to_string())
                .collect();
            let args: Vec<&str> = ["peermon", "claims", "remove"]
                .into_iter()
                .chain(numbers.iter().map(String::as_str))
                .collect();
            let output = env.run(&args)?;
            ensure!(
                output.lines().count() == numbers.len() && output.contains("released"),
                "{output}"
            );
            wait_for_claims("cancellation", 0).map(drop)
        };

        // The nodes report the same load, so only claims can spread these selections. Each claim
        // must exceed the tie threshold of 0.25 load per CPU.
        let mut chosen = Vec::new();
        for _ in 0..3 {
            chosen.push(
                env.run(&["peermon", "best", "--by=cpu", "--cpus=4", "--claim=5m"])?
                    .trim()
                    .to_string(),
            );
        }
        assert_eq!(sorted(&chosen.join("\n")), ALL);
        report(&format!(
            "three claims reached all nodes after {:?}",
            wait_for_claims("claims to propagate", 3)?
        ));
        let listed = env.run(&["peermon", "claims"])?;
        ensure!(ALL.iter().all(|n| listed.contains(n)), "{listed}");
        let output = env.run(&["peermon", "best", "--explain"])?;
        ensure!(output.contains("reserved by claims: "), "{output}");
        cancel()?;

        // Each remote command runs until its marker file appears.
        let check_claims_during = |args: &[&str], name: &str, n: usize| -> Result<()> {
            let file = env.path(name);
            let wait = format!("until test -e {file}; do sleep 0.1; done");
            let mut child = env
                .command(&[args, &[&wait]].concat())
                .spawn()
                .context("starting the job")?;
            let started = wait_for_claims("the job's claims", n);
            std::fs::write(&file, "").context("creating the marker file")?;
            let status = child.wait().context("waiting for the job")?;
            started?;
            ensure!(status.success(), "{args:?}: {status}");
            wait_for_claims("release after exit", 0).map(drop)
        };
        check_claims_during(&["ssh", "best"], "ssh-ends", 1)?;

        // After a signal or a closed pipe, `run` releases its grants and fails.
        let run = ["peermon", "run", "-n3", "--cpus=8", "--", "sleep", "50"];
        let mut child = env.command(&run).spawn().context("starting the job")?;
        jobs::await_room(cluster, 1, 0)?;
        rustix::process::kill_process(
            rustix::process::Pid::from_child(&child),
            rustix::process::Signal::TERM,
        )
        .context("signalling the job")?;
        ensure!(!child.wait().context("waiting for the job")?.success());
        jobs::await_room(cluster, 8, 3)?;
        let args = "set -o pipefail; peermon run -n 3 --parallel 1 --cpus 8 -- 'echo a; sleep \
                    1; echo b' | head -1";
        ensure!(
            !env.command(&["bash", "-c", args])
                .status()
                .context("running the pipeline")?
                .success()
        );
        jobs::await_room(cluster, 8, 3)?;

        let file = env.path("claimed");
        env.run(&["peermon", "hostfile", "-n", "2", "--slots", "claim", &file])?;
        let text = std::fs::read_to_string(&file)?;
        ensure!(
            text.lines().count() == 2 && text.lines().all(|l| l.ends_with(" slots=1")),
            "{text}"
        );
        wait_for_claims("two hosts claimed", 2)?;
        cancel()?;

        for args in [
            &["hostfile", "--no-claim"][..],
            &["ssh", "--no-claim", "--", "true"],
            &["best"],
            &["run", "-w", "node-1", "--", "true"],
        ] {
            env.run(&[&["peermon"], args].concat())?;
        }
        assert_eq!(cluster.daemons[0].client().call(&ListClaims {})?.len(), 0);

        // After exec, nothing can release this claim, so it must expire.
        env.run(&["peermon", "ssh", "--claim=2", "--", "true"])?;
        wait_for_claims("claimed", 1)?;
        wait_for_claims("expiry", 0).map(drop)
    });
}

#[test]
#[ignore = "system: needs OpenSSH and network namespaces"]
fn clustershell_resolves_groups() {
    with_cluster(
        &[("clush", "clustershell"), ("nodeset", "clustershell")],
        |env, cluster| {
            let output = env.run(&["clush", "-w", "@live:up", "hostname"])?;
            assert_eq!(
                sorted(&output),
                ["node-1: node-1", "node-2: node-2", "node-3: node-3"]
            );
            let output = env.run(&["clush", "-w", "@live:role=train", "hostname"])?;
            assert_eq!(output, "node-3: node-3\n");

            let nodeset = |args: &[&str]| env.run(&[&["nodeset"], args].concat());
            assert_eq!(nodeset(&["-f", "@live:up"])?, "node-[1-3]\n");
            assert_eq!(nodeset(&["-f", "@live:*"])?, "node-[1-3]\n");
            let groups = nodeset(&["-l", "-s", "live"])?;
            for group in [
                "@live:up",
                "@live:idle",
                "@live:gpufree",
                "@live:role",
                "@live:role=train",
            ] {
                ensure!(
                    groups.lines().any(|l| l == group),
                    "{group} is not in {groups}"
                );
            }
            ensure!(
                nodeset(&["-l", "-s", "live", "node-3"])?.contains("@live:role=train"),
                "reverse lookup failed"
            );

            cluster.daemons[1].stop()?;
            wait_for("the stopped node to leave the group", TIMEOUT, || match env
                .run(&["peermon", "nodes", "--fold", "--group", "up"])
                .map_err(|e| e.to_string())?
                .as_str()
            {
                "node-[1,3]\n" => Ok(()),
                other => Err(other.to_string()),
            })?;
            assert_eq!(nodeset(&["-f", "@live:up"])?, "node-[1,3]\n");
            Ok(())
        },
    );
}

/// Replaying an idle machine keeps rankings independent of the load on the test host.
const IDLE_ROW: &str = "12e9 0.2 0 1\n";

/// Starts a daemon that replays `rows` as an 8-CPU machine.
fn add_replaying_daemon(cluster: &mut Cluster, mut spec: DaemonSpec, rows: &str) -> Result<()> {
    let path = cluster
        .directory
        .path()
        .join(format!("{}.trace", spec.name));
    let header = "peermon-trace 1\nfact cpu.threads 8\nfact cpu.cores 4\nfact mem.total 32e9\n\
                  vitals mem.available load.1 cpu.busy procs.running\n";
    std::fs::write(&path, format!("{header}{rows}"))?;
    spec.flags
        .extend(["--replay".into(), path.display().to_string()]);
    cluster.add(spec)
}

fn check_best(cluster: &Cluster, expected: impl Fn(&BestNode) -> bool) -> Result<(), String> {
    let response = cluster.daemons[0].client().call(&BestQuery::default());
    match &response.map_err(|e| e.to_string())?.best[..] {
        [node] if expected(node) => Ok(()),
        other => Err(format!("{other:?}")),
    }
}

/// The load average in the trace never changes, so only current CPU usage reveals the job.
#[test]
#[ignore = "system: needs network namespaces"]
fn saturated_node_stops_being_recommended() {
    let setup = || Cluster::without_daemons(BINARY, 2, Family::Both);
    Cluster::test(setup, |cluster| {
        let [small, large] = [0, 1].map(|i| cluster.spec(i));
        add_replaying_daemon(cluster, small, IDLE_ROW)?;
        let idle = "30e9 0.2 0 1\n";
        let saturated = "30e9 0.2 1 16\n";
        add_replaying_daemon(cluster, large, &(idle.repeat(12) + &saturated.repeat(120)))?;
        wait_for("the larger node to be recommended", TIMEOUT, || {
            check_best(cluster, |n| n.name == "node-2" && !n.busy)
        })?;

        wait_for("the job to start", TIMEOUT, || {
            match cluster.view(1, 1)?.vitals.get("cpu.busy") {
                Some(usage) if *usage > 0.9 => Ok(()),
                other => Err(format!("CPU usage is {other:?}")),
            }
        })?;
        within(
            Duration::from_secs(5),
            "the idle node to be recommended",
            || {
                check_best(cluster, |n| {
                    n.name == "node-1" && n.reasons == ["8/8 CPUs idle, 11.2 GiB available"]
                })
            },
        )?;

        // With no alternative, the busy node is still returned, with a warning.
        for command in ["best", "hostfile"] {
            let output = Command::new(BINARY)
                .arg("--api")
                .arg(cluster.daemons[0].socket())
                .args([command, "--mem", "20G"])
                .output()?;
            let stderr = String::from_utf8_lossy(&output.stderr);
            ensure!(output.stdout.starts_with(b"node-2"), "{output:?}");
            ensure!(stderr.contains("All eligible nodes are busy"), "{stderr}");
        }
        Ok(())
    });
}

/// One-dimensional sets must fold to the same text. Others must expand to the same names.
#[test]
#[ignore = "system: needs ClusterShell"]
fn node_sets_match_clustershell() -> Result<()> {
    if !installed(&[("nodeset", "clustershell")]) {
        return Ok(());
    }

    let nodeset = |args: &[&str]| -> Result<String> {
        let out = Command::new("nodeset")
            .args(args)
            .output()
            .context("running nodeset")?;
        ensure!(
            out.status.success(),
            "nodeset {args:?}: {}",
            String::from_utf8_lossy(&out.stderr)
        );
        Ok(String::from_utf8(out.stdout)?.trim_end().to_string())
    };
    let fold =
        |names: &[String]| peermon_expr::nodeset::fold(names.iter().map(String::as_str)).text;

    // A fixed-seed LCG keeps the test deterministic.
    let mut state = 7u64;
    let mut random_below = |n: u64| {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) % n
    };

    for round in 0..18 {
        let multi_dimensional = round % 3 == 2;
        let names: BTreeSet<String> = (0..1 + random_below(40))
            .map(|_| {
                let index = |n: u64, width: u64| format!("{n:0w$}", w = width as usize);
                let first = index(random_below(120), 1 + random_below(3) * random_below(2));
                let prefix = ["node", "gpu-", "n"][random_below(3) as usize];
                let suffix = ["", "", ".lab"][random_below(3) as usize];
                if multi_dimensional {
                    format!("{prefix}{first}x{}{suffix}", random_below(6))
                } else {
                    format!("{prefix}{first}{suffix}")
                }
            })
            .collect();
        let names: Vec<String> = names.into_iter().collect();

        let ours = fold(&names);
        let theirs = nodeset(&["-f", &names.join(",")])?;
        if !multi_dimensional {
            assert_eq!(ours, theirs, "{names:?}");
        }
        let expected: BTreeSet<&str> = names.iter().map(String::as_str).collect();
        let unfolded = nodeset(&["-e", "-S", ",", &ours])?;
        assert_eq!(
            unfolded.split(',').collect::<BTreeSet<_>>(),
            expected,
            "ClusterShell expanding {ours}"
        );
        let unfolded =
            peermon_expr::nodeset::unfold(&theirs).map_err(|e| anyhow::anyhow!("{e}"))?;
        assert_eq!(
            unfolded.iter().map(String::as_str).collect::<BTreeSet<_>>(),
            expected,
            "peermon expanding {theirs}"
        );
    }

    for set in [
        "n[1-20/3]!n4",
        "a[01-12]&a[03-99]",
        "a[1-9]^a[5-12]",
        "x0[1-3]5",
        "r[1-3]n[1-2],r9n9",
        "n[1-3],n[5-9]&n[2-6]!n6",
    ] {
        let ours = peermon_expr::nodeset::unfold(set).map_err(|e| anyhow::anyhow!("{e}"))?;
        assert_eq!(
            ours,
            nodeset(&["-e", "-S", ",", set])?
                .split(',')
                .collect::<Vec<_>>(),
            "{set}"
        );
    }
    Ok(())
}
