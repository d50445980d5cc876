//! Discovery of the host's IP addresses.
use std::net::{IpAddr, Ipv6Addr};

/// Returns the addresses at which peers may be able to reach this host.
///
/// Loopback, link-local and unspecified addresses are excluded, as are interfaces that are down.
/// IPv4 sorts before IPv6, and physical interfaces before container and VM bridges. The result is
/// empty if the interfaces cannot be listed.
pub fn interface_addresses() -> Vec<IpAddr> {
    let interfaces = if_addrs::get_if_addrs().unwrap_or_default();
    filter_and_sort(
        interfaces
            .iter()
            .filter(|i| i.is_oper_up() && !i.is_loopback())
            .map(|i| (i.name.as_str(), i.ip())),
    )
}

/// Name prefixes of container and VM interfaces, which are usually unreachable from other hosts.
const HOST_LOCAL_PREFIXES: &[&str] = &[
    "docker", "br-", "virbr", "cni", "flannel", "cali", "lxcbr", "lxdbr", "podman", "veth", "vnet",
    "tap",
];

fn filter_and_sort<'a>(candidates: impl Iterator<Item = (&'a str, IpAddr)>) -> Vec<IpAddr> {
    let mut list: Vec<_> = candidates
        .filter(|(_, ip)| is_routable(ip))
        .map(|(name, ip)| {
            (
                ip.is_ipv6(),
                HOST_LOCAL_PREFIXES.iter().any(|p| name.starts_with(p)),
                ip,
            )
        })
        .collect();

    // The stable sort preserves the kernel's order within each group.
    list.sort_by_key(|(v6, host_local, _)| (*v6, *host_local));

    let mut addresses: Vec<IpAddr> = Vec::with_capacity(list.len());
    for (.., ip) in list {
        if !addresses.contains(&ip) {
            addresses.push(ip);
        }
    }
    addresses
}

fn is_routable(ip: &IpAddr) -> bool {
    match ip {
        IpAddr::V4(a) => !(a.is_loopback() || a.is_link_local() || a.is_unspecified()),
        IpAddr::V6(a) => !(a.is_loopback() || is_link_local(a) || a.is_unspecified()),
    }
}

fn is_link_local(a: &Ipv6Addr) -> bool {
    a.segments()[0] & 0xffc0 == 0xfe80
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_filtered_and_sorted() {
        let interfaces = [
            ("lo", "127.0.0.1"),
            ("docker0", "172.17.0.1"),
            ("eth0", "fe80::1"),
            ("eth0", "2001:db8::5"),
            ("eth0", "10.1.2.3"),
            ("eth1", "169.254.3.4"),
            ("eth1", "192.0.2.7"),
            ("eth1", "10.1.2.3"),
        ];
        let addresses = filter_and_sort(
            interfaces
                .iter()
                .map(|(n, a)| (*n, a.parse().expect("valid address"))),
        );
        let addresses: Vec<_> = addresses.iter().map(ToString::to_string).collect();
        assert_eq!(
            addresses,
            ["10.1.2.3", "192.0.2.7", "172.17.0.1", "2001:db8::5"]
        );
    }

    #[test]
    fn host_addresses_are_routable() {
        assert!(interface_addresses().iter().all(is_routable));
    }
}
