//! Sleep and the console, with the real logind.

use super::{Container, PACKAGING};
use anyhow::Result;
use peermon_testbed::{TestDir, Testbed, require_program};
use std::path::Path;

/// Starts logind, and a second daemon as the observer. Only the kernel's part of a suspend is
/// replaced: the machine sleeps until something is written to `/run/wake`.
const SET_UP: &str = r#"
chmod 755 /sys/fs/cgroup
mount -t tmpfs tmpfs /sys/power
echo mem > /sys/power/state
mkfifo /run/wake /run/disconnected
mkdir /etc/systemd/system/systemd-suspend.service.d
printf '[Service]\nExecStart=\nExecStart=cat /run/wake\n' \
    > /etc/systemd/system/systemd-suspend.service.d/test.conf
printf '[Login]\nInhibitDelayMaxSec=60\n' > /etc/systemd/logind.conf
# The container cannot reach the host's name server.
mkdir -p /etc/peermon
echo 'probes.without = ["resolver"]' > /etc/peermon/peermon.toml
systemctl enable peermon
systemctl start dbus systemd-logind
systemctl restart peermon

systemd-run -p Type=notify peermon daemon --name observer --listen 127.0.0.1:20000 --http off \
    --state-dir /tmp/observer --socket /run/observer.sock --replay idle-desktop
peermon invite | peermon --api /run/observer.sock join -
"#;

/// Logs in at the console as a display manager does. Without virtual terminals, that needs no number.
const LOG_IN: &str = r#"
printf '%s\n' 'account required pam_permit.so' 'auth required pam_permit.so' \
    'session required pam_systemd.so' > /etc/pam.d/desk
systemctl mask user@.service
systemd-run --unit desk -p User=root -p PAMName=desk -E XDG_SEAT=seat0 -E XDG_SESSION_TYPE=wayland \
    -E XDG_SESSION_CLASS=user sleep 600
"#;
const SET_IDLE: &str = r"
session=$(busctl tree --list org.freedesktop.login1 | grep '/session/.*[0-9]')
busctl call org.freedesktop.login1 $session org.freedesktop.login1.Session SetIdleHint b true
";

#[test]
#[ignore = "system: needs root and systemd"]
fn cluster_learns_of_sleep_and_of_a_user_at_the_console() -> Result<()> {
    if !Testbed::available_or_skip()
        || require_program("systemd-sysusers", "systemd").is_none()
        || require_program("dbus-daemon", "dbus").is_none()
    {
        return Ok(());
    }
    let directory = TestDir::new()?;
    let container = Container::new(&directory)?;
    let wait =
        |script: &str, expected| container.wait_for_output(&["bash", "-c", script], expected);
    let state = "peermon --api /run/observer.sock nodes --all node";
    container.upload(
        &Path::new(PACKAGING).join("network-manager-pre-down"),
        "hook",
    )?;
    container.shell(SET_UP)?;
    wait(state, " alive")?;

    container.shell("systemctl suspend")?;
    wait(state, " stopped")?;
    container.shell("echo > /run/wake")?;
    wait(state, " alive")?;

    // NetworkManager runs the hook for any disconnection. Before sleep, it holds a delay lock.
    container.shell("sh /tmp/hook; systemctl is-active peermon")?;
    container
        .shell("systemd-run systemd-inhibit --what=sleep --mode=delay cat /run/disconnected")?;
    wait("systemd-inhibit --list", "disconnected")?;
    container.shell("systemctl suspend; sh /tmp/hook; ! systemctl is-active peermon")?;
    wait(state, " stopped")?;
    container.shell("echo > /run/disconnected; echo > /run/wake")?;
    wait(state, " alive")?;

    let best = "peermon --api /run/observer.sock best --where '!me' --json";
    container.shell(LOG_IN)?;
    wait(best, "console in use")?;
    container.shell(SET_IDLE)?;
    wait(&format!("best=$({best}) && [[ $best != *console* ]]"), "")?;

    // Waking does not start a daemon that was stopped.
    container.shell("systemctl stop peermon; systemctl suspend; echo > /run/wake")?;
    wait("systemctl show -P ActiveState peermon-sleep", "inactive")?;
    container.shell("! systemctl is-active peermon")?;
    Ok(())
}
