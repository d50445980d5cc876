//! `peermon deploy` to containers with systemd, sshd and one home directory.

use super::Container;
use super::packages::output;
use anyhow::{Result, ensure};
use peermon_testbed::{Family, TestDir, Testbed, contains, report, require_program};
use std::fs;
use std::process::Command;

/// The first is where the users work, and the last is off.
const NAMES: [&str; 5] = ["login", "gpu1", "gpu2", "gpu3", "gpu4"];
/// Forbids users to keep their services running after logout.
const FORBID_LINGERING: &str = r#"
echo 'polkit.addRule(function (action) { if (action.id.indexOf("linger") >= 0) return polkit.Result.NO; });' \
    > /etc/polkit-1/rules.d/00-test.rules
"#;

struct Lab {
    machines: Vec<Container>,
    _testbed: Testbed,
    _directory: TestDir,
}

impl Lab {
    /// Starts the first `count` machines. `/people/old` and `/people/new` have two builds.
    fn start(count: usize) -> Result<Option<Lab>> {
        let programs = [
            ("systemd-sysusers", "systemd"),
            ("sshd", "openssh-server"),
            ("dbus-daemon", "dbus"),
            ("pkcheck", "polkitd"),
            ("crontab", "cron"),
            ("sudo", "sudo"),
        ];
        let is_missing = |(program, package)| require_program(program, package).is_none();
        if !Testbed::available_or_skip() || programs.into_iter().any(is_missing) {
            return Ok(None);
        }
        let directory = TestDir::new()?;
        let testbed = Testbed::new(NAMES.len(), Family::Both)?;
        let home = directory.path().join("people");
        fs::create_dir(&home)?;
        let hosts = NAMES.iter().zip(testbed.hosts());
        let lines = hosts
            .clone()
            .map(|(name, host)| format!("{} {name}\n", host.address()));
        fs::write(home.join("hosts"), String::from_iter(lines))?;
        fs::write(home.join("prepare"), include_str!("deploy.sh"))?;
        let script = r#"umask 022; chmod 755 .; mkdir old new; ssh-keygen -q -t ed25519 -N '' -f key
            strip -o old/peermon "$0"; cp old/peermon new; echo >> new/peermon"#;
        output(
            Command::new("sh")
                .args(["-ec", script, env!("CARGO_BIN_EXE_peermon")])
                .current_dir(home),
        )?;

        let mut machines = Vec::new();
        for (name, host) in hosts.take(count) {
            let machine = machines.push_mut(Container::boot(
                host.command("unshare"),
                &directory,
                name,
                "",
            )?);
            machine.shell("bash /people/prepare")?;
        }
        Ok(Some(Lab {
            machines,
            _testbed: testbed,
            _directory: directory,
        }))
    }

    /// Runs a command of `user` on the first machine. Returns its output, with a last line for its status.
    fn run(&self, user: &str, command: &str) -> Result<String> {
        let script = format!("cd; PATH=/people/old:$PATH; {command} 2>&1; echo status $?");
        let text = self.machines[0].run(&["runuser", "--user", user, "--", "sh", "-c", &script]);
        text.inspect(|text| report(&format!("$ {command}\n{text}")))
            .map_err(anyhow::Error::msg)
    }

    fn check(&self, user: &str, command: &str, expected: &[&str]) -> Result<String> {
        let text = self.run(user, command)?;
        expected.iter().try_for_each(|part| contains(&text, part))?;
        Ok(text)
    }

    /// Waits until the output of one of ada's commands contains `expected`.
    fn expect(&self, command: &str, expected: &str) -> Result<()> {
        peermon_testbed::eventually(command, || {
            self.check("ada", command, &[expected]).map(drop)
        })
    }
}

#[test]
#[ignore = "release/packages: slow"]
fn user_deploys_shares_upgrades_and_removes_with_one_home_directory() -> Result<()> {
    let Some(lab) = Lab::start(4)? else {
        return Ok(());
    };
    let [_, gpu1, gpu2, gpu3] = &lab.machines[..] else {
        unreachable!("there are four");
    };
    gpu2.shell(FORBID_LINGERING)?;
    gpu3.shell("nft 'add table inet t; add chain inet t i { type filter hook input priority 0; }; add rule inet t i tcp dport 19810 drop'")?;

    lab.check(
        "ada",
        "peermon deploy gpu1",
        &["The new cluster has 1 live node: gpu1", "status 0"],
    )?;
    lab.check(
        "ada",
        "peermon deploy gpu2",
        &["The cluster has 2 live nodes: gpu[1-2]", "status 0"],
    )?;
    let expected = [
        "gpu3: installed",
        "gpu4: cannot log in",
        "gpu3: other machines cannot connect",
        "status 1",
    ];
    lab.check("ada", "peermon deploy 'gpu[1-4]'", &expected)?;
    gpu3.shell("nft delete table inet t")?;
    lab.check(
        "ada",
        "peermon deploy 'gpu[1-3]'",
        &["gpu[1-3]: unchanged", "status 0"],
    )?;
    lab.expect("peermon nodes --json | jq -r '[.[] | select(.state == \"alive\") | .name] | sort | join(\" \")'", "gpu1 gpu2 gpu3\n")?;

    // A colleague's commands use the daemons only on request.
    lab.check(
        "bob",
        "peermon nodes",
        &["peermon deploy trust ada", "status 1"],
    )?;
    lab.check("bob", "peermon deploy trust ada", &["status 0"])?;
    lab.check(
        "bob",
        "peermon run -q -w gpu2 -- 'hostname; id -un'",
        &["gpu2\nbob\n", "status 0"],
    )?;
    lab.check("bob", "peermon invite", &["status 1"])?;
    lab.expect("peermon job list", "bob")?;

    // What starts at boot brings the daemons back.
    gpu1.shell("systemctl restart user@7001")?;
    gpu2.shell("pkill -u ada -x peermon; while pgrep -u ada -x peermon; do sleep 0.2; done; rm /run/crond.reboot; systemctl restart cron")?;
    for host in ["gpu1", "gpu2"] {
        lab.expect(&format!("ssh {host} .local/bin/peermon status"), "status 0")?;
    }

    lab.check(
        "ada",
        "ssh gpu3 .local/bin/peermon push app.kept 42",
        &["status 0"],
    )?;
    let identities = "peermon nodes --json | jq -r '.[].id' | sort";
    let before = lab.run("ada", identities)?;
    lab.check(
        "ada",
        "/people/new/peermon deploy 'gpu[1-3]'",
        &["gpu[1-3],login: upgraded", "status 0"],
    )?;
    ensure!(lab.run("ada", identities)? == before);
    lab.expect("peermon query 'max_over_time(app.kept[1h])'", "42")?;

    lab.check(
        "ada",
        "peermon deploy remove 'gpu[1-3]'",
        &["the history in /var/tmp/", "nothing was deleted"],
    )?;
    lab.check("ada", "peermon nodes", &["status 0"])?;
    lab.check(
        "ada",
        "peermon deploy remove --yes 'gpu[1-3]'",
        &["gpu[1-3],login: removed", "status 0"],
    )?;
    for machine in &lab.machines {
        let left = machine.shell(
            "find /people/ada /var/tmp /var/spool/cron /var/lib/systemd/linger -mindepth 1 '(' -user ada -o -name ada ')' 2>/dev/null || true
            pgrep -a -u ada -x peermon || true",
        )?;
        ensure!(left.is_empty(), "{left}");
    }
    Ok(())
}

#[test]
#[ignore = "release/packages: slow"]
fn daemon_that_would_end_at_logout_or_cannot_start_is_reported() -> Result<()> {
    let Some(lab) = Lab::start(4)? else {
        return Ok(());
    };
    let [_, gpu1, gpu2, gpu3] = &lab.machines[..] else {
        unreachable!("there are four");
    };
    gpu1.shell(FORBID_LINGERING)?;
    gpu1.shell("printf '[Login]\\nKillUserProcesses=yes\\n' > /etc/systemd/logind.conf; systemctl restart systemd-logind")?;
    gpu2.shell("systemd-run -p User=bob /people/old/peermon daemon")?;
    gpu2.wait_for_output(&["ss", "-ltn"], ":19810")?;
    gpu3.shell("printf '#!/bin/sh\\necho Linux riscv64\\n' > /usr/bin/uname")?;

    let expected = [
        "gpu1: the daemon will end when you log out",
        "gpu2: the daemon does not start",
        "19810",
        "gpu3: it runs Linux riscv64",
        "problems with gpu[1-3]",
    ];
    lab.check("ada", "peermon deploy --not-here 'gpu[1-3]'", &expected)?;
    ensure!(gpu2.shell("ls /people/ada/.local/lib/peermon/hosts")? == "gpu1\n");
    Ok(())
}

#[test]
#[ignore = "release/packages: slow"]
fn sudo_installs_upgrades_and_removes_the_system_service() -> Result<()> {
    let Some(lab) = Lab::start(3)? else {
        return Ok(());
    };
    lab.machines[1].shell("echo 'ada ALL=(ALL) NOPASSWD: ALL' > /etc/sudoers.d/ada")?;
    lab.machines[2]
        .shell("echo 'ada ALL=(ALL) ALL' > /etc/sudoers.d/ada; echo ada:secret-word | chpasswd")?;
    // The terminal gets the password once it is asked for.
    let with_password = |command: &str| {
        format!(
            "rm -f /tmp/typed; {{ for _ in $(seq 600); do grep -qs 'for sudo' /tmp/typed && break; sleep 0.2; done; sleep 1; echo secret-word; }} | \
             script -qef -c '{command}' /tmp/typed"
        )
    };

    let expected = ["gpu1: installed", "gpu2: sudo needs a password", "status 1"];
    lab.check(
        "ada",
        "setsid -w peermon deploy --sudo gpu1 gpu2",
        &expected,
    )?;
    let text = lab.check(
        "ada",
        &with_password("peermon deploy --sudo gpu1 gpu2"),
        &["gpu2: installed", "status 0"],
    )?;
    ensure!(!text.contains("secret-word"), "{text}");
    lab.check("bob", "ssh gpu2 peermon nodes", &["gpu1", "gpu2"])?;
    let owner = lab.machines[2].shell(
        "systemctl is-enabled peermon; ps -o user= -p $(systemctl show --value -p MainPID peermon)",
    )?;
    ensure!(owner == "enabled\npeermon\n", "{owner}");

    lab.check(
        "ada",
        "peermon deploy remove --yes gpu1",
        &["add --sudo", "status 1"],
    )?;
    lab.machines[2].shell("peermon push app.kept 42")?;
    lab.check(
        "ada",
        &with_password("/people/new/peermon deploy --sudo gpu1 gpu2"),
        &["gpu[1-2]: upgraded", "status 0"],
    )?;
    lab.expect(
        "ssh gpu1 \"peermon query 'max_over_time(app.kept[1h])'\"",
        "42",
    )?;

    lab.check(
        "ada",
        &with_password("peermon deploy remove --yes --sudo gpu1 gpu2"),
        &["gpu[1-2]: removed", "status 0"],
    )?;
    for machine in &lab.machines[1..] {
        let left = machine.shell(
            "find /usr/local/bin /usr/local/share /usr/local/lib /etc /var/lib /people/ada -maxdepth 4 -name 'peermon*'
            getent passwd peermon || true; pgrep -a -x peermon || true",
        )?;
        ensure!(left.is_empty(), "{left}");
    }
    Ok(())
}
