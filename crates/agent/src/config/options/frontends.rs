//! Options for the API, history and DNS server.

use super::OptionSpec;
use super::common::{ALLOW_MAX, LISTEN_MAX, addresses, path_or_empty, quoted, quoted_list};
use crate::config::input::{Input, format_duration, format_size};
use peermon_model::AllowList;
use std::ops::RangeInclusive;
use std::time::Duration;

/// Valid DNS TTLs.
const TTLS: RangeInclusive<Duration> = Duration::ZERO..=Duration::from_mins(5);
/// Addresses per DNS response. The maximum is more than clients try and fits in one datagram.
const DNS_ANSWERS: RangeInclusive<i64> = 1..=16;
/// Maximum number of name servers for the zone.
const NAME_SERVERS_MAX: usize = 8;
/// Valid DNS rate limits, in requests per second per client network.
const DNS_RATES: RangeInclusive<i64> = 0..=1_000_000;

pub(super) const LIST: &[OptionSpec] = &[
    OptionSpec {
        key: "api.http",
        help: "Listen address of the HTTP API and web UI, or \"\" to disable them. A loopback\n\
               address is open to all local users; any other address requires api.token_file.\n\
               With 0.0.0.0 or [::], peers poll /healthz and avoid this node if it stops\n\
               responding.",
        reloadable: false,
        example: None,
        format: |c| quoted(&c.api.http.map_or(String::new(), |a| a.to_string())),
        apply: |c, i| {
            c.api.http = match i.text()? {
                "" | "off" => None,
                _ => Some(i.parsed("ADDRESS:PORT, or empty to disable it")?),
            };
            Ok(())
        },
    },
    OptionSpec {
        key: "api.socket",
        help: "Unix socket of the API, or \"\" to disable it. Commands try the socket before\n\
               HTTP. The default for non-root users is $XDG_RUNTIME_DIR/peermon/peermon.sock.",
        reloadable: false,
        example: None,
        format: |c| path_or_empty(c.api.socket.as_ref()),
        apply: |c, i| {
            c.api.socket = i.path()?;
            Ok(())
        },
    },
    OptionSpec {
        key: "api.token_file",
        help: "File (mode 0600) whose first line is an admin token of at least 16 characters, or\n\
               \"\" for none. If set, HTTP requests need a token even on a loopback address. See\n\
               also `peermon token`.",
        reloadable: false,
        example: None,
        format: |c| path_or_empty(c.api.token_file.as_ref()),
        apply: |c, i| {
            c.api.token_file = i.path()?;
            Ok(())
        },
    },
    OptionSpec {
        key: "api.admin_group",
        help: "Group whose members have the admin role on the Unix socket, like root and the\n\
               daemon's own user. All other local users have the user role.",
        reloadable: false,
        example: None,
        format: |c| quoted(c.api.admin_group.as_deref().unwrap_or_default()),
        apply: |c, i| {
            c.api.admin_group = Some(i.text()?.to_string()).filter(|name| !name.is_empty());
            Ok(())
        },
    },
    OptionSpec {
        key: "api.https",
        help: "HTTPS address of the API and web UI, or \"\" to disable it. Unless it is\n\
               a loopback address, requests need a token from `peermon token create`.",
        reloadable: false,
        example: None,
        format: |c| quoted(&c.api.https.map_or(String::new(), |a| a.to_string())),
        apply: |c, i| {
            c.api.https = match i.text()? {
                "" | "off" => None,
                _ => Some(i.parsed("ADDRESS:PORT, or empty to disable it")?),
            };
            Ok(())
        },
    },
    OptionSpec {
        key: "api.tls_cert_file",
        help: "PEM certificate chain for HTTPS, which is reloaded when it changes. With \"\", the\n\
               daemon creates the self-signed https.crt in its state directory.",
        reloadable: false,
        example: None,
        format: |c| path_or_empty(c.api.tls_cert_file.as_ref()),
        apply: |c, i| {
            c.api.tls_cert_file = i.path()?;
            Ok(())
        },
    },
    OptionSpec {
        key: "api.tls_key_file",
        help: "PEM private key for api.tls_cert_file.",
        reloadable: false,
        example: None,
        format: |c| path_or_empty(c.api.tls_key_file.as_ref()),
        apply: |c, i| {
            c.api.tls_key_file = i.path()?;
            Ok(())
        },
    },
    OptionSpec {
        key: "sparklines.retention",
        help: "How long to keep the vitals of all nodes in memory for /api/v1/series (1m to 24h).\n\
               One hour takes 10 to 25 kB per node.",
        reloadable: false,
        example: None,
        format: |c| quoted(&format_duration(c.history.retention)),
        apply: |c, i| {
            c.history.retention =
                i.duration(&(Duration::from_mins(1)..=Duration::from_hours(24)))?;
            Ok(())
        },
    },
    OptionSpec {
        key: "sparklines.bytes_max",
        help: "Memory limit for history (1MB to 16GB). At the limit, the oldest data is dropped\n\
               and counted in `peermon status`. The packaged systemd unit limits the daemon to\n\
               256 MB, so raise MemoryMax= if you set more than 150MB.",
        reloadable: false,
        example: None,
        format: |c| quoted(&format_size(c.history.bytes_max as f64)),
        apply: |c, i| {
            c.history.bytes_max = i.size(&(1e6..=16e9))? as usize;
            Ok(())
        },
    },
    OptionSpec {
        key: "dns.listen",
        help: "Up to 8 addresses to serve DNS on (UDP and TCP), such as [\"10.0.0.8:53\"]. An\n\
               empty list disables DNS. Port 53 requires CAP_NET_BIND_SERVICE. Avoid 0.0.0.0 on\n\
               hosts with several addresses, because replies may have the wrong source address.",
        reloadable: false,
        example: None,
        format: |c| quoted_list(&c.dns.listen),
        apply: |c, i| {
            c.dns.listen = addresses(i, LISTEN_MAX)?;
            Ok(())
        },
    },
    OptionSpec {
        key: "dns.zone",
        help: "DNS zone to serve, such as \"cluster.example.org\". It contains best.ZONE,\n\
               best-cpu.ZONE, best-mem.ZONE, NODE.ZONE and _peermon._udp.ZONE. Delegate the zone\n\
               to the serving nodes, or configure your resolvers to forward it.",
        reloadable: false,
        example: None,
        format: |c| quoted(&c.dns.zone),
        apply: |c, i| {
            c.dns.zone = i.text()?.to_string();
            Ok(())
        },
    },
    OptionSpec {
        key: "dns.ttl",
        help: "TTL of DNS records, in whole seconds (0s to 5m). A longer TTL reduces queries, but\n\
               keeps failed nodes in caches and sends more clients to the same node.",
        reloadable: false,
        example: None,
        format: |c| quoted(&format_duration(c.dns.ttl)),
        apply: |c, i| {
            let ttl = i.duration(&TTLS)?;
            if ttl.subsec_nanos() > 0 {
                return Err(format!("must be whole seconds, not {}", i.describe()));
            }
            c.dns.ttl = ttl;
            Ok(())
        },
    },
    OptionSpec {
        key: "dns.answers",
        help: "Number of nodes returned for a best-node query (1 to 16). More nodes give clients\n\
               a fallback, but clients that pick one at random may get a busier node.",
        reloadable: false,
        example: None,
        format: |c| c.dns.answers.to_string(),
        apply: |c, i| {
            c.dns.answers = i.integer(&DNS_ANSWERS)? as usize;
            Ok(())
        },
    },
    OptionSpec {
        key: "dns.name_servers",
        help: "Host names of up to 8 name servers, as listed in the parent zone. The default is\n\
               ns.ZONE, which resolves to this node.",
        reloadable: false,
        example: None,
        format: |c| quoted_list(&c.dns.name_servers),
        apply: |c, i| {
            let name = |i: &Input| i.text().map(str::to_string);
            c.dns.name_servers = i
                .list(NAME_SERVERS_MAX)?
                .iter()
                .map(name)
                .collect::<Result<_, _>>()?;
            Ok(())
        },
    },
    OptionSpec {
        key: "dns.allow",
        help: "Up to 256 networks that may send DNS queries. An empty list allows all. Other\n\
               queries are dropped and counted. The zone reveals node names, addresses and load,\n\
               so set this if untrusted hosts can reach the port.",
        reloadable: false,
        example: None,
        format: |c| quoted_list(&c.dns.allow.0),
        apply: |c, i| {
            let prefix = |i: &Input| i.parsed("an address prefix such as 10.0.0.0/8");
            c.dns.allow = AllowList(
                i.list(ALLOW_MAX)?
                    .iter()
                    .map(prefix)
                    .collect::<Result<_, _>>()?,
            );
            Ok(())
        },
    },
    OptionSpec {
        key: "dns.rate_max",
        help: "DNS queries per second per client network (/24 or /56), with bursts of twice as\n\
               many, or 0 for no limit. Excess queries are dropped or redirected to TCP. The\n\
               limit protects against reflection attacks, but can delay busy resolvers.",
        reloadable: false,
        example: None,
        format: |c| c.dns.rate_max.to_string(),
        apply: |c, i| {
            c.dns.rate_max = i.integer(&DNS_RATES)? as u32;
            Ok(())
        },
    },
];
