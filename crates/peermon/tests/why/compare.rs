//! `peermon compare` on daemons that replay traces.

use super::{PROGRAM, run};
use anyhow::{Result, ensure};
use peermon_api::compare::Comparison;
use peermon_testbed::{Daemon, DaemonSpec, TestDir, report, wait_for};
use std::path::Path;
use std::time::Duration;

/// What one node replays.
struct Machine {
    model: &'static str,
    driver: &'static str,
    gigahertz: f64,
    /// The share of its 32 CPUs that are busy, and the job that uses them.
    load: f64,
    job: usize,
}

impl Machine {
    fn trace(&self, index: usize) -> String {
        let Machine {
            model, driver, job, ..
        } = self;
        // Idle cores lower the mean clock, and healthy nodes differ by up to 2%.
        let hertz = (self.gigahertz * self.load + 0.8 * (1.0 - self.load)) * 1e9;
        let hertz = hertz * (0.99 + 0.005 * (index % 5) as f64);
        let labels = format!(r#"{{kind="job",id="{job}",name="solver",user="ada"}}"#);
        let started = peermon_runtime::now().as_seconds() - 600.0;
        let cpus = 32.0 * self.load;
        format!(
            "peermon-trace 1
fact cpu.model {model}
fact cpu.threads 32
fact mem.total 68719476736
fact nic.eth0.driver {driver}
sample peermon_cpu_frequency_hertz {hertz} 0
sample peermon_workload_cpu_seconds_total{labels} {} {cpus}
sample peermon_workload_start_time_seconds{labels} {started} 0
vitals cpu.busy mem.available
{} 34359738368
",
            600.0 * cpus,
            self.load
        )
    }
}

fn start_all(directory: &TestDir, machines: impl Iterator<Item = Machine>) -> Result<Vec<Daemon>> {
    let mut daemons: Vec<Daemon> = Vec::new();
    for (index, machine) in machines.enumerate() {
        let trace = directory.path().join(format!("{index}.trace"));
        std::fs::write(&trace, machine.trace(index))?;
        let spec = DaemonSpec::loopback(format!("n{index:02}"))?
            .joining(daemons.first())
            .without_probes()
            .with_flags(["--replay".into(), trace.display().to_string()]);
        daemons.push(Daemon::start(Path::new(PROGRAM), None, directory, spec)?);
    }
    Ok(daemons)
}

/// Waits until a command prints all of `expected`.
fn wait_for_output(daemon: &Daemon, line: &str, expected: &[&str]) -> Result<()> {
    let args: Vec<_> = line.split(' ').collect();
    wait_for(line, Duration::from_mins(5), || match run(daemon, &args) {
        Ok(text) if expected.iter().all(|part| text.contains(part)) => {
            report(&format!("$ peermon {line}\n{text}"));
            Ok(())
        }
        other => {
            std::thread::sleep(Duration::from_secs(2));
            Err(format!("{other:?}"))
        }
    })?;
    Ok(())
}

fn findings(daemon: &Daemon) -> Result<Vec<String>> {
    let found: Comparison = serde_json::from_str(&run(daemon, &["compare", "--json"])?)?;
    let findings = found.findings.iter();
    Ok(findings
        .map(|finding| format!("{} {}", finding.nodes.join(","), finding.subject))
        .collect())
}

#[test]
#[ignore = "release/daemons: starts 20 daemons"]
fn slow_node_and_other_driver_are_named_among_twenty() -> Result<()> {
    let machines = (0..20).map(|index| Machine {
        model: "EPYC 7543",
        driver: if index == 12 {
            "mlx5_core 23.10"
        } else {
            "mlx5_core 24.07"
        },
        gigahertz: if index == 7 { 0.85 * 3.4 } else { 3.4 },
        load: 1.0,
        job: 4711,
    });
    let directory = TestDir::new()?;
    let daemons = start_all(&directory, machines)?;

    let expected = ["n07: CPU clock was 15% lower", "n12: network driver"];
    wait_for_output(&daemons[0], "compare", &[expected[0], "clock on 20 nodes"])?;
    let found = findings(&daemons[0])?;
    ensure!(
        found == ["n07 CPU clock", "n12 network driver"],
        "{found:?}"
    );

    wait_for_output(&daemons[1], "compare --job 4711", &expected)?;
    wait_for_output(&daemons[1], "job 4711", &expected)?;
    wait_for_output(&daemons[2], "why n07", &expected[..1])?;
    ensure!(run(&daemons[0], &["compare", "--job", "1"]).is_err());
    Ok(())
}

#[test]
#[ignore = "release/daemons: starts 18 daemons"]
fn three_hardware_types_under_uneven_load_are_healthy() -> Result<()> {
    let types = [("EPYC 7543", 3.4), ("Xeon 6148", 2.9), ("Xeon 2680", 2.4)];
    let machines = (0..18).map(|index| Machine {
        model: types[index % 3].0,
        driver: ["mlx5_core", "i40e", "ixgbe"][index % 3],
        gigahertz: types[index % 3].1,
        load: [1.0, 0.03, 0.97, 0.75, 0.99, 0.4][index / 3],
        job: index + 1,
    });
    let directory = TestDir::new()?;
    let daemons = start_all(&directory, machines)?;

    let measured = types.map(|(model, _)| {
        format!("{model}, 32 threads, 64.0 GiB. Measured: CPU clock on 3 nodes.")
    });
    let [a, b, c] = &measured;
    wait_for_output(&daemons[0], "compare", &[a, b, c, "Checked 18 nodes"])?;
    let found = findings(&daemons[0])?;
    ensure!(found.is_empty(), "{found:?}");
    Ok(())
}
