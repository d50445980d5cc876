//! libvirt guests: `machine-qemu\x2dN\x2dNAME.scope`, or `qemu-N-NAME.libvirt-qemu` without systemd.
//! Older versions have `NAME.libvirt-qemu` or `libvirt/qemu/NAME`.

use super::{Identity, Recogniser, between, is_number, unescape};
use peermon_model::WorkloadKind;

pub(super) const RECOGNISER: Recogniser = Recogniser::new(recognise);

fn recognise(path: &[&str]) -> Option<Identity> {
    let (driver, machine) = match path {
        [.., "libvirt", "qemu", name] => ("qemu".to_string(), name.to_string()),
        [.., cgroup] => match cgroup.rsplit_once(".libvirt-") {
            Some((name, driver)) => (driver.to_string(), unescape(name)),
            None => {
                let machine = unescape(between(cgroup, "machine-", ".scope")?);
                (machine.split_once('-')?.0.to_string(), machine)
            }
        },
        [] => return None,
    };
    let kind = match driver.as_str() {
        "qemu" | "ch" => WorkloadKind::Vm,
        "lxc" => WorkloadKind::Container,
        _ => return None,
    };

    let numbered = machine.strip_prefix(&format!("{driver}-"));
    let name = match numbered.and_then(|rest| rest.split_once('-')) {
        Some((number, name)) if is_number(number) => name,
        _ => numbered.unwrap_or(&machine),
    };
    Some(Identity::new(kind, &machine).with_name(name))
}
