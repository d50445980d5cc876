//! Two hosts joined by a router that limits and delays their traffic.

use super::{Family, Host, delay, ip, remove_namespace};
use crate::port::PORT;
use crate::wait::{TestDir, unique_name};
use anyhow::{Result, anyhow};
use std::sync::Arc;
use std::time::Duration;

/// Hosts `a` and `b` (sides 0 and 1) and a router. They are removed on drop.
///
/// Side N is `10.77.N.1` and `fd77:N::1`, behind the router's interface `toN`. Unlike a
/// [`Testbed`](super::Testbed), several can exist at once.
#[derive(Debug)]
pub struct RoutedPath {
    /// The two ends.
    pub hosts: [Host; 2],
    /// The router.
    pub router: Host,
    relays: Arc<()>,
    pub(crate) directory: TestDir,
}

impl RoutedPath {
    /// Creates a path with no rate limit or delay.
    ///
    /// # Errors
    ///
    /// This and all other methods fail if the namespaces cannot be configured.
    pub fn new() -> Result<RoutedPath> {
        let name = unique_name();
        let [a, b, router] = [0, 1, 2].map(|lan| Host {
            namespace: format!("{name}-path{lan}"),
            index: 1,
            lan,
            family: Family::Both,
        });
        let path = RoutedPath {
            hosts: [a, b],
            router,
            relays: Arc::default(),
            directory: TestDir::new()?,
        };

        for host in path.hosts.iter().chain([&path.router]) {
            ip(&["netns", "add", &host.namespace])?;
            host.set_nameservers(&[[127, 0, 0, 1].into()])?;
            host.shell(
                "sysctl -w net.ipv6.conf.default.accept_dad=0 net.ipv4.tcp_no_metrics_save=1 \
                     net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.default.rp_filter=0
                 ip link set lo up",
            )?;
        }
        path.router
            .shell("sysctl -w net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1")?;

        for (side, host) in path.hosts.iter().enumerate() {
            path.router.shell(&format!(
                "ip link add to{side} up type veth peer name eth0 netns {}
                 ip address add 10.77.{side}.254/24 dev to{side}
                 ip address add fd77:{side}::fe/64 dev to{side} nodad",
                host.namespace
            ))?;
            host.shell(&format!(
                "ip link set eth0 up
                 ip address add 10.77.{side}.1/24 dev eth0
                 ip address add fd77:{side}::1/64 dev eth0 nodad
                 ip route add default via 10.77.{side}.254
                 ip -6 route add default via fd77:{side}::fe"
            ))?;
        }
        Ok(path)
    }

    /// Joins the hosts directly by another link, on which each has the `device` and one of the `addresses`, such as
    /// `10.78.0.1/24`.
    pub fn add_link(&self, device: &str, addresses: [&str; 2]) -> Result<()> {
        let [a, b] = &self.hosts;
        a.shell(&format!(
            "ip link add {device} type veth peer name {device} netns {}",
            b.namespace
        ))?;
        for (host, address) in self.hosts.iter().zip(addresses) {
            host.shell(&format!(
                "ip address add {address} dev {device}; ip link set {device} up"
            ))?;
        }
        Ok(())
    }

    /// Sets `/etc/hosts` for the programs that start on the two hosts from now on.
    pub fn set_names(&self, lines: &str) -> Result<()> {
        for host in &self.hosts {
            std::fs::write(
                host.etc_dir().join("hosts"),
                format!("127.0.0.1 localhost\n{lines}\n"),
            )?;
        }
        Ok(())
    }

    /// Limits the traffic from side `from`, with a queue that holds `queue_ms` of it.
    pub fn shape(&self, from: usize, megabits: u32, queue_ms: u32) -> Result<()> {
        let to = 1 - from;
        let burst = (megabits * 250).max(10_000);
        self.router.shell(&format!(
            "tc qdisc replace dev to{to} root tbf rate {megabits}mbit burst {burst} \
             latency {queue_ms}ms"
        ))
    }

    /// Drops the packets from side `from` that match an nftables expression.
    pub fn drop_from(&self, from: usize, matching: &str) -> Result<()> {
        self.router.shell(&format!(
            "nft 'add table inet lab
                  add chain inet lab faults {{ type filter hook forward priority 0; }}
                  add rule inet lab faults iifname to{from} {matching} drop'"
        ))
    }

    /// Rewrites the source address of the connections that side `from` opens. Call this after
    /// [`RoutedPath::delay`]. The gossip port is exempt, so that open peer connections survive.
    pub fn masquerade(&self, from: usize) -> Result<()> {
        // A delayed packet is routed twice, but must be tracked only once.
        self.router.shell(&format!(
            "nft 'add table inet nat
                  add chain inet nat raw {{ type filter hook prerouting priority -300; }}
                  add chain inet nat source {{ type nat hook postrouting priority 100; }}
                  add rule inet nat source th sport {PORT} accept
                  add rule inet nat source th dport {PORT} accept
                  add rule inet nat source ip saddr 10.77.{from}.1 snat ip to 10.77.{from}.200
                  add rule inet nat source ip6 saddr fd77:{from}::1 snat ip6 to fd77:{from}::200'
             for side in 0 1; do
                 if ip link show delay$side; then
                     nft add rule inet nat raw iifname to$side notrack
                 fi
             done"
        ))
    }

    /// Sends the traffic from side `from` through one more hop, which delays it and can reorder
    /// it. Call this at most once for each side.
    pub fn delay(&self, from: usize, time: Duration, reorder_one_in: Option<u64>) -> Result<()> {
        let device = self
            .router
            .spawn_thread(move || delay::open(&format!("delay{from}")))?
            .join()
            .map_err(|_| anyhow!("cannot create a TUN device"))???;
        let owner = Arc::downgrade(&self.relays);
        std::thread::spawn(move || delay::relay(device, time, reorder_one_in, &owner));
        self.router.shell(&format!(
            "ip link set delay{from} up mtu 9000 txqueuelen 10000
             for family in -4 -6; do
                 ip $family route add default dev delay{from} table 1{from}
                 ip $family rule add iif to{from} table 1{from}
             done"
        ))
    }
}

impl Drop for RoutedPath {
    fn drop(&mut self) {
        for host in self.hosts.iter().chain([&self.router]) {
            std::fs::remove_dir_all(host.etc_dir()).ok();
            remove_namespace(&host.namespace);
        }
    }
}
