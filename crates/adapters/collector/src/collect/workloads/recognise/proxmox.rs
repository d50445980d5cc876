//! Proxmox guests: `lxc/VMID` and `qemu.slice/VMID.scope`. Their names are in `/etc/pve`.

use super::{Identity, Inspection, Recogniser, clean_name, is_number};
use crate::limits::FILE_BYTES_MAX;
use peermon_host::file::read_bounded;
use peermon_host::text::lossy_str;
use peermon_model::WorkloadKind;

pub(super) const RECOGNISER: Recogniser = Recogniser {
    inspect,
    ..Recogniser::new(recognise)
};

fn recognise(path: &[&str]) -> Option<Identity> {
    let (kind, id) = match path {
        [.., "lxc" | "lxc.payload", id] => (WorkloadKind::Container, *id),
        [.., "qemu.slice", scope] => (WorkloadKind::Vm, scope.strip_suffix(".scope")?),
        _ => return None,
    };
    is_number(id).then(|| Identity::new(kind, id))
}

fn inspect(place: &Inspection<'_>, identity: &mut Identity) {
    if identity.name.is_some() {
        return;
    }
    let (directory, key) = match identity.kind {
        WorkloadKind::Vm => ("qemu-server", "name:"),
        _ => ("lxc", "hostname:"),
    };
    let file = format!("etc/pve/{directory}/{}.conf", identity.id);
    if let Ok(Some(bytes)) = read_bounded(&place.root.path(&file), FILE_BYTES_MAX) {
        // Snapshots follow the current configuration.
        let text = lossy_str(&bytes);
        identity.name = text
            .lines()
            .find_map(|line| clean_name(line.strip_prefix(key)?));
    }
}
