//! Deploys WebAssembly and eBPF modules to real daemons.

use anyhow::{Context, Result, ensure};
use peermon_testbed::{Daemon, DaemonSpec, TestDir, eventually, require_program, skip};
use std::path::Path;
use std::process::{Command, Output};

const BINARY: &str = env!("CARGO_BIN_EXE_peermon");
const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
const TEMPLATE: &str = include_str!("../../../testdata/modules/template.wat");
const HTTP_PORT: u16 = 19862;

#[test]
fn module_on_five_nodes_feeds_watch_history_and_an_alert() -> Result<()> {
    let dir = TestDir::new()?;
    let mut nodes = vec![start(&dir, "n1", None)?];
    for number in 2..=5 {
        nodes.push(start(&dir, &format!("n{number}"), Some(&nodes[0]))?);
    }
    for node in &nodes {
        run(node, "push job.progress 7")?;
    }

    run(
        &nodes[0],
        "module add examples/modules/stall.wasm --timeout 0",
    )?;
    nodes[1].shows("module list", "stall wasm n[1-5] running")?;
    run(
        &nodes[1],
        "alert rule add stalled --when module.stall.stalled>0",
    )?;
    for node in &nodes {
        let watch = format!(
            "watch module.stall.age --count 1 --for 30s --nodes {}",
            node.name()
        );
        nodes[2].shows(&watch, "job.progress")?;
    }

    run(&nodes[3], "module set stall limit=1s")?;
    for node in &nodes {
        let name = node.name();
        let history = format!("history module.stall.stalled --raw --csv --nodes {name}");
        nodes[4].shows(&history, &format!("{name},module.stall.stalled,{{}},1"))?;
        nodes[4].shows(
            "events --since 1h --kind module",
            &format!("{name} module.event {name} stall: job.progress has"),
        )?;
    }
    eventually("the alerts", || {
        let alerts: Vec<serde_json::Value> =
            serde_json::from_str(&run(&nodes[4], "alert list --json")?)?;
        let firing = alerts
            .iter()
            .filter(|a| a["name"] == "stalled" && a["state"] == "firing");
        ensure!(firing.count() == 5, "{alerts:?}");
        Ok(())
    })?;

    // An invited node gets the module without the node that deployed it, but cannot change it.
    nodes[0].stop()?;
    let late = start(&dir, "n6", None)?;
    run(&late, &format!("join {}", run(&nodes[1], "invite")?))?;
    nodes[2].shows("module list", "stall wasm n[2-6] running")?;
    late.shows("metrics module.*", "module.stall.stalled")?;
    for args in [
        "add examples/modules/anomaly.wasm",
        "set stall limit=5",
        "remove stall",
    ] {
        fails(&late, &format!("module {args}"), "administrator")?;
    }
    assert_eq!(
        std::fs::read_dir(late.state_dir().join("modules"))?.count(),
        1
    );

    run(&nodes[1], "module remove stall")?;
    omits(&late, "metrics module.*", "module.stall")
}

#[test]
#[ignore = "system: needs wat2wasm"]
fn misbehaving_modules_are_disabled_and_the_daemon_continues() -> Result<()> {
    if require_program("wat2wasm", "wabt").is_none() {
        return Ok(());
    }
    let dir = TestDir::new()?;
    let mut node = start(&dir, "n1", None)?;
    run(&node, "push job.progress 7")?;
    run(&node, "module add examples/modules/stall.wasm")?;

    let emit = "(call $emit (i32.const 0) (i32.const 0) (f64.const 1))";
    for (name, body, reason) in [
        ("spin", "(loop (br 0))", "ran out of fuel"),
        (
            "grow",
            "(loop (drop (memory.grow (i32.const 16))) (br 0))",
            "memory limit",
        ),
        ("trap", "unreachable", "trapped"),
        (
            "flood",
            &format!("(loop {emit} (br 0))"),
            "more than 4096 samples",
        ),
    ] {
        let file = assemble(dir.path(), name, body)?;
        fails(&node, &format!("module test {file} --for 1m"), reason)?;
        run(&node, &format!("module add {file} --timeout 0"))?;
        node.shows("module list", &format!("{name} wasm n1 disabled"))?;
        for args in [
            "module list",
            "status",
            "events --since 1h --kind module.disabled",
        ] {
            node.shows(args, reason)?;
        }
    }
    run(&node, "watch module.stall.age --count 3 --for 30s")?;

    // A new version replaces a disabled one.
    run(
        &node,
        &format!("module add {}", assemble(dir.path(), "trap", emit)?),
    )?;
    node.shows("metrics module.trap.*", "module.trap.value")?;
    omits(&node, "status", "module trap")?;

    // An altered file does not run after a restart, and an unsigned one is deleted.
    let module: serde_json::Value = serde_json::from_str(&run(&node, "module list stall --json")?)?;
    let stored = node.state_dir().join("modules");
    node.stop()?;
    let sha256 = module[0]["sha256"].as_str().context("no hash")?;
    for name in [sha256, "unsigned"] {
        std::fs::copy(dir.path().join("trap.wasm"), stored.join(name))?;
    }
    node.restart()?;
    node.shows(
        "module list stall",
        "cannot get a file with the signed hash",
    )?;
    node.shows("metrics module.*", "module.trap.value")?;
    omits(&node, "metrics module.*", "module.stall")?;
    eventually("the removal", || {
        ensure!(!stored.join("unsigned").exists());
        Ok(())
    })
}

#[test]
fn recorded_samples_can_be_tested_without_a_daemon() -> Result<()> {
    let dir = TestDir::new()?;
    let lines = (0..10).map(|time| {
        let value = if time < 9 { 0.1 } else { 0.9 };
        let sample = serde_json::json!({
            "node": "n1", "metric": "cpu.busy", "labels": {}, "unit": "ratio",
            "time": time, "value": value,
        });
        format!("{sample}\n")
    });
    let samples = dir.path().join("samples.jsonl");
    std::fs::write(&samples, String::from_iter(lines))?;

    let output = Command::new(BINARY)
        .args(["--api", "absent/socket", "module", "test"])
        .args(["examples/modules/anomaly.wasm", "--samples"])
        .arg(samples)
        .current_dir(REPOSITORY)
        .output()?;
    let last = "9.0s  n1  event: anomaly: cpu.busy is unusually high\n";
    ensure!(
        output.status.success() && output.stdout.ends_with(last.as_bytes()),
        "{output:?}"
    );
    Ok(())
}

#[cfg(feature = "ebpf")]
#[test]
#[ignore = "system: needs root and eBPF"]
fn ebpf_example_counts_system_calls_and_leaves_nothing_loaded() -> Result<()> {
    let (Some(bpftool), Some(_)) = (
        require_program("bpftool", "bpftool"),
        require_program("setpriv", "util-linux"),
    ) else {
        return Ok(());
    };
    let loaded = |kind: &str| Command::new(&bpftool).args([kind, "show"]).output();
    if !loaded("prog")?.status.success() || !Path::new("/sys/kernel/btf/vmlinux").exists() {
        peermon_testbed::skip("eBPF needs root and a kernel with BTF");
        return Ok(());
    }
    let write_as = |uid: u32, count: u32| -> Result<()> {
        let status = Command::new("setpriv")
            .arg(format!("--reuid={uid}"))
            .args(["dd", "if=/dev/zero", "of=/dev/null", "bs=1", "status=none"])
            .arg(format!("count={count}"))
            .status()?;
        ensure!(status.success());
        Ok(())
    };

    let dir = TestDir::new()?;
    let mut node = start(&dir, "n1", None)?;
    let deploy = "module add examples/modules/syscalls.o --param uid=60101";
    fails(&node, deploy, "not running on any node")?;
    node.shows("module list", "set modules.ebpf = true")?;
    fails(
        &node,
        "config set modules.ebpf true",
        "cannot be set at run time",
    )?;
    assert!(bpf_ids(&node)?.is_empty());

    node.configure(&format!("{}modules.ebpf = true", node.spec().config))?;
    node.signal(peermon_testbed::Signal::HUP)?;
    node.shows("module list", "syscalls ebpf n1 running")?;
    let ids = bpf_ids(&node)?;
    assert_eq!(
        ids.iter().filter(|(kind, _)| kind == "prog").count(),
        2,
        "{ids:?}"
    );

    // The only system call that dd makes exactly `count` times is write.
    write_as(60101, 500)?;
    node.shows("metrics module.syscalls.calls --json", "\"value\": 500.0")?;
    run(&node, "module set syscalls uid=60102")?;
    write_as(60101, 1000)?;
    write_as(60102, 234)?;
    node.shows("metrics module.syscalls.calls --json", "\"value\": 734.0")?;
    node.shows("metrics module.syscalls.duration.bucket", "+Inf")?;
    node.shows("metrics module.syscalls.*", "duration.p99")?;
    assert_eq!(bpf_ids(&node)?, ids);

    run(&node, "module add testdata/modules/damaged.o --timeout 0")?;
    node.shows("module list", "the eBPF loader crashed")?;

    run(&node, "module remove syscalls")?;
    eventually("the programs to unload", || {
        ensure!(bpf_ids(&node)?.is_empty());
        for (kind, id) in &ids {
            let listing = String::from_utf8(loaded(kind)?.stdout)?;
            ensure!(
                !listing
                    .lines()
                    .any(|line| line.starts_with(&format!("{id}:"))),
                "{listing}"
            );
        }
        Ok(())
    })?;
    omits(&node, "metrics module.*", "module.syscalls")
}

/// Returns the programs, maps and links that a daemon holds, such as `("prog", "17")`.
#[cfg(feature = "ebpf")]
fn bpf_ids(node: &Daemon) -> Result<std::collections::BTreeSet<(String, String)>> {
    let pid = node.pid().context("not running")?;
    let mut ids = std::collections::BTreeSet::new();
    for entry in std::fs::read_dir(format!("/proc/{pid}/fdinfo"))? {
        let info = std::fs::read_to_string(entry?.path()).unwrap_or_default();
        let fields = info.lines().filter_map(|line| line.split_once("_id:\t"));
        let fields = fields.filter(|(kind, _)| ["prog", "map", "link"].contains(kind));
        ids.extend(fields.map(|(kind, id)| (kind.into(), id.into())));
    }
    Ok(ids)
}

#[test]
#[ignore = "system: needs a browser"]
fn web_ui_deploys_changes_and_removes_a_module() -> Result<()> {
    if !peermon_http::has_web_ui() {
        skip("the web UI is not embedded: run `make web` and rebuild");
        return Ok(());
    }
    let (Some(program), Some(_)) = (
        require_program("node", "nodejs"),
        require_program("chromium", "chromium"),
    ) else {
        return Ok(());
    };

    let dir = TestDir::new()?;
    let node = start(&dir, "n1", None)?;
    let token = run(&node, "access token add browser --role admin")?;
    let output = Command::new(program)
        .arg("web/e2e/modules.mjs")
        .arg(format!("http://{}:{HTTP_PORT}", node.spec().listen.ip()))
        .arg(token.trim())
        .current_dir(REPOSITORY)
        .output()?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    node.shows("events --audit", "delete module/anomaly")
}

/// Starts a daemon with the root secret of `seed`, or else with one of its own.
fn start(dir: &TestDir, name: &str, seed: Option<&Daemon>) -> Result<Daemon> {
    let mut spec = DaemonSpec::standalone(name)?.joining(seed).without_probes();
    spec.http = Some((spec.listen.ip(), HTTP_PORT).into());
    let daemon = Daemon::start(BINARY.as_ref(), None, dir, spec)?;
    daemon.shows("nodes", name)?;
    Ok(daemon)
}

/// Builds a module whose `on_sample` is `body`, and returns its path.
pub(crate) fn assemble(directory: &Path, name: &str, body: &str) -> Result<String> {
    let source = directory.join(format!("{name}.wat"));
    std::fs::write(&source, TEMPLATE.replace("BODY", body))?;
    let file = source.with_extension("wasm");
    let output = Command::new("wat2wasm")
        .arg(source)
        .arg("-o")
        .arg(&file)
        .output()?;
    ensure!(output.status.success(), "{output:?}");
    Ok(file.display().to_string())
}

/// Runs a command whose arguments are separated by whitespace.
fn output(node: &Daemon, args: &str) -> Result<Output> {
    Ok(node.command(args).current_dir(REPOSITORY).output()?)
}

fn run(node: &Daemon, args: &str) -> Result<String> {
    let output = output(node, args)?;
    ensure!(output.status.success(), "{args}: {output:?}");
    Ok(String::from_utf8(output.stdout)?)
}

fn fails(node: &Daemon, args: &str, message: &str) -> Result<()> {
    let output = output(node, args)?;
    let has_message = String::from_utf8_lossy(&output.stderr).contains(message);
    ensure!(
        output.status.code() == Some(1) && has_message,
        "{args}: {output:?}"
    );
    Ok(())
}

/// Waits until the output does not contain `text`.
fn omits(node: &Daemon, args: &str, text: &str) -> Result<()> {
    eventually("the output", || {
        let output = String::from_utf8(output(node, args)?.stdout)?;
        ensure!(!output.contains(text), "{args}: {text:?} in\n{output}");
        Ok(())
    })
}
