//! Machines with several networks. The one to use is never that of a machine's first card.

use super::fixture::{A, B, BINARY, Lab, assert_fails};
use anyhow::{Context, Result, ensure};
use peermon_api::doctor::DoctorReport;
use peermon_diagnosis::Report;
use peermon_paths::api::MeshView;
use peermon_testbed::{
    Daemon, DaemonSpec, PORT, RoutedPath, TestDir, Testbed, WITHOUT_PROBES, eventually,
};
use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::PermissionsExt;

const DNS: &str = "dns.listen = ['127.0.0.1:5353']\ndns.zone = 'c.example.org'\n";
const SHORT_TEST: &str = "--quick --rate 20M --duration 1s";

#[test]
#[ignore = "system: needs network namespaces and dig"]
fn site_with_two_networks_uses_the_one_that_names_lead_to() -> Result<()> {
    if !Testbed::available_or_skip() {
        return Ok(());
    }
    let path = RoutedPath::new()?;
    path.add_link("admin0", ["10.78.0.1/24", "10.78.0.2/24"])?;
    path.add_link("data0", ["10.79.0.1/24", "10.79.0.2/24"])?;
    path.set_names("10.79.0.1 a\n10.79.0.2 b")?;
    let site = Site::start(path, "10.78.0.1")?;
    site.check_uses("data0", ["10.79.0.1", "10.79.0.2"])?;
    assert_eq!(site.ssh_destination()?, "b");

    let report = site.lab.test(&format!("10.78.0.1 b {SHORT_TEST}"))?;
    check_link(&report, "admin0", ["10.78.0.1", "10.78.0.2"])?;
    assert_eq!(
        report.baseline, None,
        "the earlier test was on another network"
    );
    assert_fails(site.lab.test("a 10.78.0.3"), "no node has the address");
    assert_fails(site.lab.test("10.78.0.1 10.79.0.2"), "only one end");
    site.lab.cli(A, "path estimate a 10.78.0.2 --size 1G")?;

    site.lab.path.hosts[B].shell("ip address flush dev data0; ip link set data0 down")?;
    eventually("the doctor to report the lost address", || {
        let info = site.lab.cli(A, "status b --info")?;
        ensure!(!info.contains("10.79.0.2:"), "{info}");
        let report = site.run("peermon status --doctor --json || true")?;
        ensure!(report.contains("does not answer at 10.79.0.2"), "{report}");
        Ok(())
    })?;
    Ok(())
}

#[test]
#[ignore = "system: needs network namespaces and dig"]
fn site_joined_by_a_vpn_uses_the_addresses_that_answer() -> Result<()> {
    if !Testbed::available_or_skip() {
        return Ok(());
    }
    let path = RoutedPath::new()?;
    path.router.shell("sysctl -w net.ipv4.ip_forward=0")?;
    path.add_link("wg0", ["100.64.0.1/32", "100.64.0.2/32"])?;
    for host in &path.hosts {
        host.shell("ip link set wg0 mtu 1280; ip route add 100.64.0.0/10 dev wg0")?;
    }
    // A has no name, and B's leads to its own LAN.
    path.set_names("10.77.1.1 b")?;
    let site = Site::start(path, "100.64.0.1")?;
    let report = site.check_uses("wg0", ["100.64.0.1", "100.64.0.2"])?;
    assert!(
        report
            .findings
            .iter()
            .any(|finding| finding.rule == "other_network")
    );
    assert_eq!(site.ssh_destination()?, "100.64.0.2");
    Ok(())
}

struct Site {
    lab: Lab,
    directory: TestDir,
}

impl Site {
    /// Starts daemons that listen on all addresses. B joins A at `seed`.
    fn start(path: RoutedPath, seed: &str) -> Result<Site> {
        let directory = TestDir::new()?;
        let seed = SocketAddr::new(seed.parse()?, PORT);
        let [a, b] = [(A, "a"), (B, "b")].map(|(side, name)| {
            let spec = DaemonSpec::new(name, (Ipv4Addr::UNSPECIFIED, PORT).into());
            let spec = spec
                .with_seeds([seed])
                .with_config(WITHOUT_PROBES)
                .with_config(DNS);
            Daemon::start(BINARY.as_ref(), Some(&path.hosts[side]), &directory, spec)
        });
        let daemons = [a?, b?];
        let site = Site {
            lab: Lab { daemons, path },
            directory,
        };
        eventually("the daemons to meet", || {
            for (side, other) in [(A, "b"), (B, "a")] {
                site.lab.cli(side, &format!("status {other} --info"))?;
            }
            Ok(())
        })?;
        Ok(site)
    }

    /// Runs a shell command on A, where `ssh` only prints its arguments.
    fn run(&self, command: &str) -> Result<String> {
        let directory = self.directory.path();
        let ssh = directory.join("ssh");
        std::fs::write(&ssh, "#!/bin/sh\necho \"$@\"\n")?;
        std::fs::set_permissions(&ssh, PermissionsExt::from_mode(0o755))?;
        let script = format!(
            "export PATH='{}':$PATH PEERMON_API='{}'; peermon() {{ '{BINARY}' \"$@\"; }}; {command}",
            directory.display(),
            self.lab.daemons[A].socket().display()
        );
        self.lab.path.hosts[A].run(&["sh", "-c", &script])
    }

    fn ssh_destination(&self) -> Result<String> {
        let arguments = self.run("peermon ssh --where 'not me'")?;
        Ok(arguments
            .split_whitespace()
            .find(|word| !word.starts_with('-'))
            .context("no destination")?
            .into())
    }

    /// Checks that every command uses these addresses of A and B. Returns the report of the path test.
    fn check_uses(&self, interface: &str, addresses: [&str; 2]) -> Result<Report> {
        let dig = "dig +short -p 5353 @127.0.0.1";
        for (command, expected) in [
            (format!("{dig} best.c.example.org"), &addresses[..]),
            (format!("{dig} b.c.example.org"), &addresses[B..]),
            ("peermon hostfile -I -n 2".into(), &addresses[..]),
        ] {
            eventually(&command, || {
                let output = self.run(&command)?;
                let lines = output.lines().filter(|line| !line.starts_with('#'));
                let found =
                    BTreeSet::from_iter(lines.filter_map(|line| line.split_whitespace().next()));
                ensure!(found.iter().eq(expected), "{output}");
                Ok(())
            })?;
        }

        for side in [A, B] {
            let output = self.lab.daemons[side]
                .command("status --doctor --json")
                .output()?;
            let checks = serde_json::from_slice::<DoctorReport>(&output.stdout)?.checks;
            let check = |name: &str| {
                checks
                    .iter()
                    .find(|check| check.name.starts_with(name))
                    .context(name.to_string())
            };
            for name in ["peer port", "path test TCP", "path test UDP"] {
                ensure!(check(name)?.detail.ends_with("is reachable"), "{checks:#?}");
            }
            ensure!(check("path MTU")?.ok, "{checks:#?}");
            ensure!(
                check("address of")?.detail.starts_with(addresses[1 - side]),
                "{checks:#?}"
            );
        }

        self.lab
            .cli(A, "path mesh add all --nodes @all --interval 1s")?;
        eventually("a mesh without loss", || {
            let links = self.lab.json::<MeshView>(A, "path mesh")?.links;
            let sound = links.iter().filter(|link| link.loss == 0.0);
            let probed = Vec::from_iter(sound.filter_map(|link| Some(link.address?.to_string())));
            ensure!(probed == [addresses[B], addresses[A]], "{links:?}");
            Ok(())
        })?;

        let report = self.lab.test(&format!("a b {SHORT_TEST}"))?;
        check_link(&report, interface, addresses)?;
        Ok(report)
    }
}

/// Checks that both transfers of a test have passed through `interface`.
fn check_link(report: &Report, interface: &str, addresses: [&str; 2]) -> Result<()> {
    let path = &report.measurements;
    for (end, address, incoming) in [
        (&path.a, addresses[A], "tcp_reverse"),
        (&path.b, addresses[B], "tcp_forward"),
    ] {
        assert_eq!(end.address.context("no address")?.ip().to_string(), address);
        assert_eq!(end.facts.interface, interface);
        assert!(end.usage[incoming].count("rx_bytes") > 1e5, "{report:#?}");
    }
    Ok(())
}
