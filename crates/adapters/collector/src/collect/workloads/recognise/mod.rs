//! Recognises workloads by the paths of their cgroups, with one module for each manager.

use crate::limits::FILE_BYTES_MAX;
use peermon_host::Root;
use peermon_host::file::read_bounded;
use peermon_model::WorkloadKind;
use serde::Deserialize;
use std::path::{Path, PathBuf};

/// Maximum length of a name or image, in characters.
const NAME_CHARS_MAX: usize = 128;

/// Declares each recogniser's module, which defines `RECOGNISER`, and lists it.
macro_rules! recognisers {
    ($($name:ident),*) => {
        $(mod $name;)*
        static RECOGNISERS: &[Recogniser] = &[$($name::RECOGNISER),*];
    };
}

recognisers!(
    slurm, docker, podman, kubernetes, lxc, proxmox, libvirt, machined, systemd
);

/// Knows the cgroups of one manager.
pub(super) struct Recogniser {
    /// Returns the workload whose cgroup has a path with these components.
    recognise: fn(&[&str]) -> Option<Identity>,
    /// Adds what the path does not say. It is called again from time to time, and should return at
    /// once if it has nothing to add.
    pub(super) inspect: fn(&Inspection<'_>, &mut Identity),
    /// Whether unprivileged users run such workloads in cgroups that they create.
    is_rootless: bool,
    /// Whether Docker's API describes the workloads.
    pub(super) has_engine: bool,
}

impl Recogniser {
    const fn new(recognise: fn(&[&str]) -> Option<Identity>) -> Self {
        Recogniser {
            recognise,
            inspect: |_, _| {},
            is_rootless: false,
            has_engine: false,
        }
    }
}

/// The place of a workload on the host.
pub(super) struct Inspection<'a> {
    pub(super) root: &'a Root,
    /// The directory of its cgroup.
    pub(super) dir: &'a Path,
    /// The absolute path of its cgroup within the hierarchy.
    pub(super) path: &'a str,
}

/// What is known about a workload, apart from its usage.
pub(super) struct Identity {
    pub(super) kind: WorkloadKind,
    pub(super) id: String,
    pub(super) name: Option<String>,
    /// The owner. That of a container is whoever created its cgroup.
    pub(super) uid: Option<u32>,
    pub(super) image: Option<String>,
    /// Whether this is a Kubernetes pod, whose name is `NAMESPACE/NAME`.
    pub(super) is_pod: bool,
    /// The container's health according to its engine.
    pub(super) healthy: Option<bool>,
    /// The file in which Podman logs the container's health checks.
    health_log: Option<PathBuf>,
}

impl Identity {
    fn new(kind: WorkloadKind, id: impl Into<String>) -> Self {
        Identity {
            kind,
            id: id.into(),
            name: None,
            uid: None,
            image: None,
            is_pod: false,
            healthy: None,
            health_log: None,
        }
    }

    fn with_name(self, name: &str) -> Self {
        Identity {
            name: clean_name(name),
            ..self
        }
    }

    /// Returns whether the container passes its health check, or `None` if that is unknown.
    pub(super) fn read_health(&self) -> Option<bool> {
        #[derive(Deserialize)]
        #[serde(rename_all = "PascalCase")]
        struct Log {
            status: String,
        }

        self.healthy.or_else(|| {
            let bytes = read_bounded(self.health_log.as_ref()?, FILE_BYTES_MAX).ok()??;
            match &*serde_json::from_slice::<Log>(&bytes).ok()?.status {
                "healthy" => Some(true),
                "unhealthy" => Some(false),
                _ => None,
            }
        })
    }
}

/// Returns the workload whose cgroup has a path with these components. If the cgroup
/// `is_delegated`, others than the system's managers could have chosen its name.
pub(super) fn recognise(
    path: &[&str],
    is_delegated: bool,
) -> Option<(&'static Recogniser, Identity)> {
    let mut allowed = RECOGNISERS
        .iter()
        .filter(|r| r.is_rootless || !is_delegated);
    allowed.find_map(|recogniser| Some((recogniser, (recogniser.recognise)(path)?)))
}

/// Returns the start of `name` without control characters, or `None` if nothing is left.
pub(super) fn clean_name(name: &str) -> Option<String> {
    let printable = name.trim().chars().filter(|c| !c.is_control());
    Some(String::from_iter(printable.take(NAME_CHARS_MAX))).filter(|name| !name.is_empty())
}

/// Returns the text between `prefix` and `suffix`.
fn between<'a>(text: &'a str, prefix: &str, suffix: &str) -> Option<&'a str> {
    text.strip_prefix(prefix)?.strip_suffix(suffix)
}

/// Undoes systemd's escapes, such as `\x2d` for a hyphen.
fn unescape(unit: &str) -> String {
    let mut parts = unit.split(r"\x");
    let mut name = parts.next().unwrap_or_default().to_string();
    for part in parts {
        let byte = part
            .get(..2)
            .and_then(|hex| u8::from_str_radix(hex, 16).ok());
        match byte.filter(u8::is_ascii_graphic) {
            Some(byte) => name.extend([char::from(byte)].into_iter().chain(part[2..].chars())),
            None => name.extend([r"\x", part]),
        }
    }
    name
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Returns the container with this ID, if it is one.
fn container(id: &str) -> Option<Identity> {
    let is_id = (12..=64).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_id.then(|| Identity::new(WorkloadKind::Container, id))
}
