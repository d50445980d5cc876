//! Decides whether the host is meant to have a service, so that one that is broken from boot is a fault.

use crate::probe::ProbeContext;
use peermon_host::Root;
use std::path::PathBuf;

/// The targets that want the units of an ordinary boot.
const BOOT_TARGETS: [&str; 3] = ["sysinit", "sockets", "multi-user"];

/// Returns whether systemd starts one of `units` at boot, or `None` if the host does not run systemd.
pub(crate) fn is_enabled(root: &Root, units: &[&str]) -> Option<bool> {
    let is_enabled = |unit: &&str| {
        let own = root.path("etc/systemd/system").join(unit).read_link();
        let is_masked = own.is_ok_and(|target| target.as_os_str() == "/dev/null");
        // The link of a removed package leads nowhere.
        let is_wanted = |target: &&str| {
            root.path(&format!("etc/systemd/system/{target}.target.wants/{unit}"))
                .exists()
        };
        !is_masked && BOOT_TARGETS.iter().any(is_wanted)
    };
    root.path("run/systemd/system")
        .exists()
        .then(|| units.iter().any(is_enabled))
}

/// Returns whether `probe` has found its service, in this run of the daemon or an earlier one.
pub(crate) fn was_found(context: &ProbeContext, probe: &str) -> bool {
    marker(context, probe).is_some_and(|path| path.exists())
}

/// Records that `probe` has found its service. This blocks on the state directory.
pub(crate) fn set_found(context: &ProbeContext, probe: &str) {
    if let Some(path) = marker(context, probe).filter(|path| !path.exists()) {
        // The probe's next run tries again.
        std::fs::write(path, "").ok();
    }
}

fn marker(context: &ProbeContext, probe: &str) -> Option<PathBuf> {
    Some(context.state_dir.as_ref()?.join(format!("found-{probe}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_host::testing::Fixture;

    type File = (&'static str, &'static str);

    const SYSTEMD: File = ("run/systemd/system/unit", "");
    const CONTAINER: File = ("run/systemd/container", "lxc");
    const SSHD: File = ("etc/systemd/system/multi-user.target.wants/ssh.service", "");
    const SSHD_CONFIG: File = ("etc/ssh/sshd_config", "Port 22");
    const SSHD_ELSEWHERE: File = ("etc/ssh/sshd_config", "ListenAddress gateway:2222");
    const SSHD_FOUND: File = ("found-ssh", "");
    const TIMESYNCD: File = (
        "etc/systemd/system/sysinit.target.wants/systemd-timesyncd.service",
        "",
    );
    const CHRONY: File = (
        "etc/systemd/system/multi-user.target.wants/chronyd.service",
        "",
    );

    #[test]
    fn only_a_configured_service_must_work_from_boot() {
        let cases: &[(&str, &[File], bool)] = &[
            ("ssh", &[], false),
            ("ssh", &[SSHD, SSHD_CONFIG], false),
            ("ssh", &[SSHD_FOUND], true),
            ("ssh", &[SYSTEMD, SSHD, SSHD_CONFIG], true),
            ("ssh", &[SYSTEMD, SSHD_CONFIG, SSHD_FOUND], false),
            ("ssh", &[SYSTEMD, SSHD], false),
            ("ssh", &[SYSTEMD, SSHD, SSHD_ELSEWHERE], false),
            ("ssh", &[SYSTEMD, SSHD, SSHD_FOUND], true),
            ("time", &[SYSTEMD], false),
            ("time", &[TIMESYNCD], false),
            ("time", &[("found-time", "")], true),
            ("time", &[SYSTEMD, TIMESYNCD], true),
            ("time", &[SYSTEMD, TIMESYNCD, CONTAINER], false),
            ("time", &[SYSTEMD, CHRONY], false),
            (
                "time",
                &[SYSTEMD, CHRONY, ("etc/chrony.conf", "rtcsync")],
                true,
            ),
            (
                "mount",
                &[
                    ("proc/mounts", "/dev/a / ext4 rw"),
                    ("etc/fstab", "s:/h /home nfs"),
                ],
                true,
            ),
            ("mount", &[("etc/fstab", "s:/h /home nfs")], false),
        ];
        for (probe, files, expected) in cases {
            let host = Fixture::empty();
            files.iter().for_each(|(path, text)| host.write(path, text));
            let context = ProbeContext {
                root: host.root.clone(),
                state_dir: Some(host.root.path("")),
                ..ProbeContext::default()
            };

            let kind = crate::KINDS
                .iter()
                .find(|kind| kind.name == *probe)
                .expect("a probe");
            let is_required = (kind.discover)(&context)
                .iter()
                .any(|target| !target.optional);
            assert_eq!(is_required, *expected, "{probe} with {files:?}");
        }
    }
}
