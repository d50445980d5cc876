//! Guests of systemd-nspawn and systemd-vmspawn, and others that are registered with systemd-machined:
//! `machine-NAME.scope`, `machine.slice/NAME.scope`, or a service such as `systemd-nspawn@NAME.service`.

use super::{Identity, Inspection, Recogniser, between, unescape};
use peermon_host::file::read_trimmed;
use peermon_model::WorkloadKind;

pub(super) const RECOGNISER: Recogniser = Recogniser {
    inspect,
    ..Recogniser::new(recognise)
};

/// The starts of the scopes that container engines put in `machine.slice` for their own processes.
const ENGINE_SCOPES: [&str; 2] = ["libpod-", "crio-"];

fn recognise(path: &[&str]) -> Option<Identity> {
    let (unit, parents) = path.split_last()?;
    if let Some(name) = between(unit, "systemd-vmspawn@", ".service") {
        return guest(WorkloadKind::Vm, name);
    }

    let is_machine = parents.last() == Some(&"machine.slice")
        && !ENGINE_SCOPES.iter().any(|start| unit.starts_with(start));
    let name = between(unit, "systemd-nspawn@", ".service")
        .or(between(unit, "machine-", ".scope"))
        // NixOS runs its containers under this name.
        .or(between(unit, "container@", ".service").filter(|_| is_machine))
        .or(unit.strip_suffix(".scope").filter(|_| is_machine))?;
    guest(WorkloadKind::Container, name)
}

fn guest(kind: WorkloadKind, escaped_name: &str) -> Option<Identity> {
    let name = unescape(escaped_name);
    let is_valid = !name.is_empty() && !name.contains('/');
    is_valid.then(|| Identity::new(kind, &name).with_name(&name))
}

/// A scope's name does not say whether it holds a virtual machine, but machined's record does.
fn inspect(place: &Inspection<'_>, identity: &mut Identity) {
    let file = format!("run/systemd/machines/{}", identity.id);
    let record = read_trimmed(&place.root.path(&file)).unwrap_or_default();
    if record.lines().any(|line| line == "CLASS=vm") {
        identity.kind = WorkloadKind::Vm;
        identity.uid = None;
    }
}
