//! Link state of the members of bonded network interfaces.

use super::{Collector, Round, Setup};
use crate::metrics::{metrics, push_labelled};
use peermon_host::CollectError;
use peermon_host::file::read_trimmed;
use peermon_model::Unit::Count;
use peermon_model::{Metric, Sample};
use std::path::{Path, PathBuf};

metrics! {
    MEMBERS = &Metric::gauge("node_bonding_slaves", Count, "Number of interfaces in the bond.")
        .with_labels(&["master"]);
    ACTIVE = &Metric::gauge("node_bonding_active", Count,
        "Number of interfaces in the bond whose link is up.")
        .with_labels(&["master"]);
}

struct Bonding(PathBuf);

pub(super) fn make(setup: &Setup) -> Box<dyn Collector> {
    Box::new(Bonding(setup.root.path("sys/class/net")))
}

impl Collector for Bonding {
    fn collect(&mut self, _: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        let bonds = read_trimmed(&self.0.join("bonding_masters")).unwrap_or_default();
        for name in bonds.split_whitespace() {
            let bond = self.0.join(name);
            let members = read_trimmed(&bond.join("bonding/slaves")).unwrap_or_default();
            let members = members.split_whitespace();
            let active = members.clone().filter(|member| is_up(&bond, member));

            let labels = [name].into();
            push_labelled(out, MEMBERS, &labels, members.count() as u64);
            push_labelled(out, ACTIVE, &labels, active.count() as u64);
        }
        Ok(())
    }
}

fn is_up(bond: &Path, member: &str) -> bool {
    // Older kernels name the link `slave_*`.
    ["lower", "slave"].iter().any(|prefix| {
        let status = bond.join(format!("{prefix}_{member}/bonding_slave/mii_status"));
        read_trimmed(&status).as_deref() == Some("up")
    })
}
