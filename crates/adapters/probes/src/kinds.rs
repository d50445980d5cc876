//! The list of probes.

use crate::probe::Kind;
use crate::{cpu, fork, kmsg, limits, mounts, resolver, sockets, space, ssh, time, write};

/// All probe types.
pub static KINDS: &[Kind] = &[
    sockets::KIND,
    limits::KIND,
    fork::KIND,
    resolver::KIND,
    write::KIND,
    mounts::KIND,
    time::KIND,
    ssh::KIND,
    kmsg::KIND,
    cpu::KIND,
    space::KIND,
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probe_names_are_unique() {
        for kind in KINDS {
            assert_eq!(KINDS.iter().filter(|k| k.name == kind.name).count(), 1);
        }
    }
}
