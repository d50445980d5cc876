//! Options for gossip and LAN discovery.

use super::OptionSpec;
use super::common::{ALLOW_MAX, LISTEN_MAX, LONG_DURATIONS, addresses, quoted, quoted_list};
use crate::config::input::{Input, format_duration, format_size};
use peermon_model::{AllowList, limits};
use std::ops::RangeInclusive;

const RATES: RangeInclusive<f64> = 1e3..=1e9;

pub(super) const LIST: &[OptionSpec] = &[
    OptionSpec {
        key: "gossip.listen",
        help: "Up to 8 addresses for gossip (UDP) and peer connections (TCP). Allow both between\n\
               all nodes. Port 0 selects a free port. On hosts without IPv6, [::] is skipped with\n\
               a warning.",
        reloadable: false,
        example: None,
        format: |c| quoted_list(&c.gossip.listen),
        apply: |c, i| {
            c.gossip.listen = addresses(i, LISTEN_MAX)?;
            Ok(())
        },
    },
    OptionSpec {
        key: "gossip.advertise",
        help: "Up to 4 addresses that peers use to reach this node, in order of preference. An\n\
               empty list follows the interface addresses. Set this behind NAT or to select a\n\
               network.",
        reloadable: true,
        example: None,
        format: |c| quoted_list(&c.gossip.advertise),
        apply: |c, i| {
            c.gossip.advertise = addresses(i, limits::ADDRESSES_MAX)?;
            Ok(())
        },
    },
    OptionSpec {
        key: "gossip.allow",
        help: "Up to 256 networks to exchange gossip with, such as [\"10.0.0.0/8\",\n\
               \"fd00::/8\"]. An empty list allows all. Other packets are dropped before\n\
               decryption, so the list must cover every member. The cluster key is required in\n\
               any case.",
        reloadable: true,
        example: None,
        format: |c| quoted_list(&c.gossip.allow.0),
        apply: |c, i| {
            let prefix = |i: &Input| i.parsed("an address prefix such as 10.0.0.0/8");
            c.gossip.allow = AllowList(
                i.list(ALLOW_MAX)?
                    .iter()
                    .map(prefix)
                    .collect::<Result<_, _>>()?,
            );
            Ok(())
        },
    },
    OptionSpec {
        key: "gossip.rate_max",
        help: "Hard limit on vitals traffic in bytes per second (1kB to 1GB), as a safeguard\n\
               against message storms. Excess updates wait for the next period. Suspicions and\n\
               acknowledgements are exempt. 1,000 nodes with a 1s period need about 8kB.",
        reloadable: false,
        example: None,
        format: |c| quoted(&format_size(c.gossip.rate_max)),
        apply: |c, i| {
            c.gossip.rate_max = i.size(&RATES)?;
            Ok(())
        },
    },
    OptionSpec {
        key: "gossip.members_full",
        help: "Largest cluster in which zones exchange all their nodes (2 to 100000). In larger\n\
               clusters, each zone exports only its relays, best nodes and totals. Use the same\n\
               value on all nodes. Has no effect with a single zone.",
        reloadable: false,
        example: None,
        format: |c| c.gossip.members_full.to_string(),
        apply: |c, i| {
            c.gossip.members_full = i.integer(&(2..=100_000))? as usize;
            Ok(())
        },
    },
    OptionSpec {
        key: "gossip.members_max",
        help: "Maximum number of members (2 to 65534). Further members are rejected and counted.\n\
               This bounds memory use, which is about 2 kB per member.",
        reloadable: false,
        example: None,
        format: |c| c.gossip.members_max.to_string(),
        apply: |c, i| {
            c.gossip.members_max = i.integer(&(2..=65_534))? as usize;
            Ok(())
        },
    },
    OptionSpec {
        key: "gossip.hide_after",
        help: "Time after which a node that is down or has left is hidden from default listings\n\
               (10s to 366d).",
        reloadable: false,
        example: None,
        format: |c| quoted(&format_duration(c.gossip.hide_after)),
        apply: |c, i| {
            c.gossip.hide_after = i.duration(&LONG_DURATIONS)?;
            Ok(())
        },
    },
    OptionSpec {
        key: "gossip.remove_after",
        help: "Time after which a node that is down or has left is removed (10s to 366d). Must be\n\
               longer than hide_after. Until then the node is pinged occasionally, which lets the\n\
               cluster recover from a partition.",
        reloadable: false,
        example: None,
        format: |c| quoted(&format_duration(c.gossip.remove_after)),
        apply: |c, i| {
            c.gossip.remove_after = i.duration(&LONG_DURATIONS)?;
            Ok(())
        },
    },
    OptionSpec {
        key: "discovery.enabled",
        help: "Discover members on the LAN by multicast. Optional if seeds are configured.\n\
               Announcements are small, infrequent and encrypted with the cluster key.",
        reloadable: false,
        example: None,
        format: |c| c.discovery.enabled.to_string(),
        apply: |c, i| {
            c.discovery.enabled = i.boolean()?;
            Ok(())
        },
    },
    OptionSpec {
        key: "discovery.group",
        help: "IPv4 multicast group (in 224.0.0.0/4) and port for discovery. Use the same value\n\
               on all nodes. Groups in 239.255.0.0/16 are site-local.",
        reloadable: false,
        example: None,
        format: |c| quoted(&c.discovery.group.to_string()),
        apply: |c, i| {
            let expected = "an IPv4 multicast address and port such as 239.255.19.81:19812";
            let group: std::net::SocketAddrV4 = i.parsed(expected)?;
            if !group.ip().is_multicast() || group.port() == 0 {
                return Err(format!("must be {expected}, not {}", i.describe()));
            }
            c.discovery.group = group;
            Ok(())
        },
    },
];
