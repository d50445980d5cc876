//! Removes identifying details from measurements.

use crate::Measurements;
use std::net::Ipv4Addr;

impl Measurements {
    /// Removes what identifies B, which is a visitor: its address, its interface and the routers on the way.
    pub fn anonymize_visitor(&mut self) {
        let node = self.a.clone();
        let name = self.b.name.clone();
        // The node writes this, and refers to the visitor only by that name.
        let interrupted = self.interrupted.take();
        apply(self);

        self.a = node;
        self.b.name = name;
        self.b.address = None;
        self.interrupted = interrupted;
    }
}

/// Replaces names with placeholders, and addresses with ones reserved for documentation.
pub(crate) fn apply(measurements: &mut Measurements) {
    for (host, name, number) in [
        (&mut measurements.a, "host-a", 1),
        (&mut measurements.b, "host-b", 2),
    ] {
        host.name = name.into();
        host.id = None;
        host.contact = None;
        host.network_contact = None;
        // Interface names can contain a MAC address.
        host.facts.interface = "INTERFACE".into();
        for qdisc in &mut host.facts.qdiscs {
            if let Some(device) = &mut qdisc.ingress_device {
                *device = "IFB".into();
            }
        }
        if let Some(address) = &mut host.unanswered_address {
            *address = Ipv4Addr::new(192, 0, 2, 100 + number).into();
        }
        if let Some(address) = &mut host.address {
            address.set_ip(Ipv4Addr::new(192, 0, 2, number).into());
        }
    }

    let mut numbers = 1..=u8::MAX;
    for leg in [&mut measurements.forward, &mut measurements.reverse] {
        redact(&mut leg.connect_error);
        let translated = leg.source.map(|own| own.ip()) != leg.source_seen.map(|seen| seen.ip());
        for (address, number) in [
            (&mut leg.source, 1),
            (&mut leg.source_seen, 1 + u8::from(translated)),
        ] {
            if let Some(address) = address {
                address.set_ip(Ipv4Addr::new(203, 0, 113, number).into());
            }
        }
        for hop in leg
            .route
            .iter_mut()
            .flat_map(|route| &mut route.hops)
            .flatten()
        {
            hop.address = Ipv4Addr::new(198, 51, 100, numbers.next().unwrap_or(0)).into();
        }
    }
    redact(&mut measurements.interrupted);
}

fn redact(error: &mut Option<String>) {
    if let Some(text) = error {
        *text = "details removed".into();
    }
}
