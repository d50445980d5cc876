//! Checks DNS by resolving peer names through the system resolver and at each name server.
//!
//! Nodes need not have DNS names, so NXDOMAIN is normally a success. A response counts as a
//! mismatch only if the name previously resolved to an address that the peer still has.
//!
//! One name says nothing about the resolver, because its record may have expired or changed. After a
//! mismatch or an error, the probe therefore tries the names of other peers before it fails.

use crate::expected;
use crate::probe::{Kind, Probe, ProbeContext, TargetSpec, scaled_interval};
use dns_lookup::{AddrInfoHints, LookupErrorKind, SockType, getaddrinfo};
use hickory_proto::op::{Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::{Name, RData, RecordType};
use peermon_health::ProbeOutcome;
use peermon_model::{Outcome, Severity};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_secs(2);
/// Lookup timeout, from CoDeeN.
const TIMEOUT: Duration = Duration::from_secs(5);
const LATE_AFTER: Duration = Duration::from_millis(1_500);
/// Times at which a query is sent and retransmitted, relative to its start.
const SEND_TIMES: [Duration; 3] = [
    Duration::ZERO,
    Duration::from_millis(400),
    Duration::from_millis(800),
];
const QUERY_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Response time above which a name server is reported as late.
const SERVER_LATE_AFTER: Duration = Duration::from_millis(1_000);
/// The system resolver uses at most this many name servers (`MAXNS`).
const SERVERS_MAX: usize = 3;
/// Time after which a mismatch of all names is accepted as a deliberate change to the zone.
const MISMATCH_EXPIRY: Duration = Duration::from_mins(10);
/// Maximum number of names whose correct addresses are stored.
const VERIFIED_NAMES_MAX: usize = 64;
const PORT: u16 = 53;
/// Address of the systemd-resolved stub, which does not forward single-label names.
const SYSTEMD_RESOLVED: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 53));

pub(crate) const KIND: Kind = Kind {
    name: "resolver",
    discover,
};

fn discover(context: &ProbeContext) -> Vec<TargetSpec> {
    let interval = scaled_interval(INTERVAL, context);
    let config =
        ResolvConf::parse(&std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default());
    let mut specs = vec![TargetSpec {
        instance: Some("system".into()),
        server: None,
        interval,
        late_after: LATE_AFTER,
        timeout: TIMEOUT,
        timeout_message: with_domain("DNS lookups are slow or time out", config.domain.as_deref()),
        severity: Severity::Avoid,
        // Without a name server for the peers' names, a correct system also returns errors.
        optional: !expected::was_found(context, KIND.name),
        make: Box::new(|| Box::new(DnsProbe::new(System))),
    }];

    let uses_dns = uses_dns(&std::fs::read_to_string("/etc/nsswitch.conf").unwrap_or_default());
    // With several servers, the failure of one only delays lookups.
    let severity = if config.servers.len() == 1 {
        Severity::Avoid
    } else {
        Severity::Degraded
    };
    specs.extend(config.servers.iter().map(|ip| {
        let ip = *ip;
        let domain = config.domain.clone();
        TargetSpec {
            instance: Some(ip.to_string().into()),
            server: None,
            interval,
            late_after: SERVER_LATE_AFTER,
            timeout: TIMEOUT,
            timeout_message: with_domain(&format!("name server {ip} is slow"), domain.as_deref()),
            severity,
            optional: !uses_dns,
            make: Box::new(move || {
                Box::new(DnsProbe::new(Server {
                    ip,
                    domain: domain.clone(),
                    severity,
                }))
            }),
        }
    }));
    specs
}

/// Returns whether an `nsswitch.conf` looks up hosts in DNS, which is the default.
fn uses_dns(nsswitch: &str) -> bool {
    let mut lines = nsswitch.lines().filter_map(|line| line.split('#').next());
    let sources = lines.find_map(|line| line.trim_start().strip_prefix("hosts:"));
    sources.is_none_or(|sources| {
        sources
            .split_whitespace()
            .any(|source| matches!(source, "dns" | "resolve"))
    })
}

/// Appends the search domain to a timeout message, so that a new domain creates a new target.
fn with_domain(message: &str, domain: Option<&str>) -> String {
    domain.map_or(message.to_string(), |d| {
        format!("{message} for names in {d}")
    })
}

/// The relevant settings from `/etc/resolv.conf`.
#[derive(Debug, PartialEq)]
struct ResolvConf {
    servers: Vec<IpAddr>,
    /// The first search domain, which is appended to single-label names.
    domain: Option<String>,
}

impl ResolvConf {
    fn parse(text: &str) -> Self {
        let mut config = ResolvConf {
            servers: Vec::new(),
            domain: None,
        };
        for line in text.lines() {
            let mut fields = line.split_whitespace();
            match (fields.next(), fields.next()) {
                (Some("nameserver"), Some(ip)) => {
                    // Scoped addresses such as fe80::1%eth0 do not parse and are skipped.
                    if let Ok(ip) = ip.parse()
                        && config.servers.len() < SERVERS_MAX
                        && !config.servers.contains(&ip)
                    {
                        config.servers.push(ip);
                    }
                }
                (Some("search" | "domain"), Some(domain)) => {
                    // `search .` means that there is no search domain.
                    config.domain =
                        Some(domain.trim_matches('.').to_string()).filter(|d| !d.is_empty());
                }
                _ => {}
            }
        }
        config
    }
}

/// The result of resolving one name.
#[derive(Clone)]
enum LookupResult {
    /// The resolved addresses. Empty if the name does not exist.
    Addresses(Vec<IpAddr>),
    Failure(String),
    /// This resolver cannot handle the name, so no query was sent.
    Skipped,
}

trait Resolver: Send {
    /// Whether it asks one name server, and never answers from `/etc/hosts`.
    const IS_SERVER: bool = false;

    fn resolve(&self, name: &str, ipv4: bool) -> LookupResult;
    fn severity(&self) -> Severity;
    /// Returns the message to report when this resolver returns incorrect addresses.
    fn mismatch_message(&self) -> String;
}

/// The name of a peer and its addresses.
type Peer = (String, Vec<IpAddr>);

/// Resolves peer names in rotation and compares the results with the peers' addresses.
struct DnsProbe<L> {
    resolver: L,
    next_peer: usize,
    /// Names that have resolved correctly, with the matching addresses.
    verified: BTreeMap<String, Vec<IpAddr>>,
    /// Since when all verified names have mismatched.
    wrong_since: Option<Instant>,
    /// Whether the results for peers count towards the health of the node.
    is_reported: bool,
}

impl<L: Resolver> DnsProbe<L> {
    fn new(resolver: L) -> Self {
        DnsProbe {
            resolver,
            next_peer: 0,
            verified: BTreeMap::new(),
            wrong_since: None,
            is_reported: false,
        }
    }
}

impl<L: Resolver> Probe for DnsProbe<L> {
    fn run(&mut self, context: &ProbeContext) -> Option<ProbeOutcome> {
        if context.peers.is_empty() && L::IS_SERVER {
            // An outage does not end when the last peer is switched off.
            return match self.resolver.resolve(&context.root.host_name()?, true) {
                LookupResult::Addresses(_) => ProbeOutcome::good(),
                LookupResult::Failure(message) => {
                    ProbeOutcome::failed(self.resolver.severity(), message)
                }
                LookupResult::Skipped => self.is_reported.then(ProbeOutcome::good)?,
            };
        }
        if context.peers.is_empty() {
            // Without peers an earlier failure could never clear, so report success.
            return self.is_reported.then(ProbeOutcome::good)?;
        }

        let result = self.check_next_peer(context);
        let is_good = result.as_ref().is_some_and(|t| t.outcome == Outcome::Good);
        if is_good && !L::IS_SERVER {
            expected::set_found(context, KIND.name);
        }
        self.is_reported |= is_good || L::IS_SERVER || expected::was_found(context, KIND.name);
        result
    }
}

impl<L: Resolver> DnsProbe<L> {
    fn check_next_peer(&mut self, context: &ProbeContext) -> Option<ProbeOutcome> {
        let peer = context.peers.get(self.next_peer % context.peers.len())?;
        self.next_peer += 1;
        let (name, addresses) = peer;
        let others = self.other_verified_peers(context, name);

        let started = Instant::now();
        match self.resolve(peer) {
            LookupResult::Skipped => None,
            // Some servers refuse a name that they no longer have. A slow failure is the server's own.
            LookupResult::Failure(error)
                if started.elapsed() < SERVER_LATE_AFTER && self.resolves_any(&others) =>
            {
                tracing::debug!(peer = %name, %error, "only one peer's name fails to resolve");
                ProbeOutcome::good()
            }
            LookupResult::Failure(message) => {
                ProbeOutcome::failed(self.resolver.severity(), message)
            }
            LookupResult::Addresses(mut found) if overlap(&found, addresses) => {
                if self.verified.len() < VERIFIED_NAMES_MAX || self.verified.contains_key(name) {
                    found.retain(|address| addresses.contains(address));
                    self.verified.insert(name.clone(), found);
                }
                self.wrong_since = None;
                ProbeOutcome::good()
            }
            LookupResult::Addresses(_) if self.is_verified(peer) => {
                self.judge_mismatch(name, &others)
            }
            LookupResult::Addresses(_) => ProbeOutcome::good(),
        }
    }

    /// Blames the resolver for a mismatch of `name` only if there are `others`, and it gets them all wrong too.
    fn judge_mismatch(&mut self, name: &str, others: &[&Peer]) -> Option<ProbeOutcome> {
        if !others.is_empty() && !self.resolves_any(others) {
            let since = self.wrong_since.get_or_insert_with(Instant::now);
            if since.elapsed() < MISMATCH_EXPIRY {
                let message = self.resolver.mismatch_message();
                return ProbeOutcome::failed(self.resolver.severity(), message);
            }
        }
        tracing::debug!(peer = name, "a peer's DNS record has changed");
        self.verified.remove(name);
        ProbeOutcome::good()
    }

    fn other_verified_peers<'a>(&self, context: &'a ProbeContext, name: &str) -> Vec<&'a Peer> {
        let others = context.peers.iter().filter(|peer| peer.0 != name);
        others.filter(|peer| self.is_verified(peer)).collect()
    }

    /// Returns whether a peer's name has resolved to an address that it still has. DNS may lag behind a peer that has moved.
    fn is_verified(&self, (name, addresses): &Peer) -> bool {
        let known = self.verified.get(name);
        known.is_some_and(|known| overlap(known, addresses))
    }

    /// Returns whether the name of any of `peers` resolves to one of its addresses.
    fn resolves_any(&self, peers: &[&Peer]) -> bool {
        peers.iter().any(|peer| match self.resolve(peer) {
            LookupResult::Addresses(found) => overlap(&found, &peer.1),
            LookupResult::Failure(_) | LookupResult::Skipped => false,
        })
    }

    fn resolve(&self, (name, addresses): &Peer) -> LookupResult {
        let ipv4 = addresses.iter().any(IpAddr::is_ipv4) || addresses.is_empty();
        self.resolver.resolve(name, ipv4)
    }
}

fn overlap(left: &[IpAddr], right: &[IpAddr]) -> bool {
    left.iter().any(|address| right.contains(address))
}

/// The system resolver (`getaddrinfo`).
struct System;

impl Resolver for System {
    fn resolve(&self, name: &str, _: bool) -> LookupResult {
        let hints = AddrInfoHints {
            socktype: SockType::Stream.into(),
            ..AddrInfoHints::default()
        };
        match getaddrinfo(Some(name), None, Some(hints)) {
            Ok(found) => {
                LookupResult::Addresses(found.filter_map(|a| Some(a.ok()?.sockaddr.ip())).collect())
            }
            Err(e) => match e.kind() {
                LookupErrorKind::NoName | LookupErrorKind::NoData => {
                    LookupResult::Addresses(Vec::new())
                }
                LookupErrorKind::Again => {
                    LookupResult::Failure("DNS lookup failed: no name server is responding".into())
                }
                _ => LookupResult::Failure("DNS lookup failed".into()),
            },
        }
    }

    fn severity(&self) -> Severity {
        Severity::Avoid
    }

    fn mismatch_message(&self) -> String {
        "names resolve to wrong addresses".into()
    }
}

/// A name server that is queried directly over UDP.
struct Server {
    ip: IpAddr,
    domain: Option<String>,
    severity: Severity,
}

impl Resolver for Server {
    const IS_SERVER: bool = true;

    fn resolve(&self, name: &str, ipv4: bool) -> LookupResult {
        let fqdn = match &self.domain {
            Some(domain) if !name.contains('.') => format!("{name}.{domain}."),
            None if !name.contains('.') && self.ip == SYSTEMD_RESOLVED => {
                return LookupResult::Skipped;
            }
            _ => format!("{name}."),
        };
        // The name of a node need not be valid in DNS.
        let Ok(fqdn) = Name::from_ascii(fqdn) else {
            return LookupResult::Skipped;
        };
        let kind = if ipv4 {
            RecordType::A
        } else {
            RecordType::AAAA
        };
        let is_single_label = self.domain.is_none() && !name.contains('.');
        let found = self
            .query(fqdn, kind)
            .and_then(|response| match parse_addresses(&response) {
                // Some working servers reject the single-label names that they do not know.
                Err(_) if is_single_label => {
                    parse_addresses(&self.query(Name::root(), RecordType::NS)?)
                }
                found => found,
            });
        match found {
            Ok(found) => LookupResult::Addresses(found),
            Err(reason) => LookupResult::Failure(format!("name server {} {reason}", self.ip)),
        }
    }

    fn severity(&self) -> Severity {
        self.severity
    }

    fn mismatch_message(&self) -> String {
        format!("name server {} returns wrong addresses", self.ip)
    }
}

impl Server {
    fn query(&self, name: Name, kind: RecordType) -> Result<Message, String> {
        let id = random_id();
        let mut message = Message::new(id, MessageType::Query, OpCode::Query);
        message.metadata.recursion_desired = true;
        message.add_query(Query::query(name, kind));
        let request = message
            .to_vec()
            .map_err(|_| "was not queried: invalid peer name".to_string())?;

        let local: IpAddr = if self.ip.is_ipv4() {
            Ipv4Addr::UNSPECIFIED.into()
        } else {
            Ipv6Addr::UNSPECIFIED.into()
        };
        let unreachable = |e: std::io::Error| format!("is unreachable: {}", e.kind());
        let socket = UdpSocket::bind((local, 0)).map_err(unreachable)?;
        socket
            .connect(SocketAddr::new(self.ip, PORT))
            .map_err(unreachable)?;

        let started = Instant::now();
        let mut buffer = [0; 4096];
        for (i, _) in SEND_TIMES.iter().enumerate() {
            // An ICMP error surfaces either here or in the next `recv`.
            socket.send(&request).map_err(unreachable)?;
            let until = SEND_TIMES.get(i + 1).copied().unwrap_or(QUERY_TIMEOUT);
            while let Some(remaining) = until
                .checked_sub(started.elapsed())
                .filter(|remaining| !remaining.is_zero())
            {
                socket
                    .set_read_timeout(Some(remaining))
                    .map_err(unreachable)?;
                let response = match socket.recv(&mut buffer) {
                    Ok(n) => Message::from_vec(&buffer[..n]),
                    Err(e)
                        if matches!(
                            e.kind(),
                            std::io::ErrorKind::WouldBlock | std::io::ErrorKind::TimedOut
                        ) =>
                    {
                        break;
                    }
                    Err(e) => return Err(unreachable(e)),
                };
                // Ignore malformed packets and responses to other queries.
                let Ok(response) = response else { continue };
                if response.metadata.id == id
                    && response.metadata.message_type == MessageType::Response
                {
                    return Ok(response);
                }
            }
        }

        Err("is not responding".into())
    }
}

/// Returns the addresses in a response, or a description of its error code.
fn parse_addresses(response: &Message) -> Result<Vec<IpAddr>, String> {
    match response.metadata.response_code {
        ResponseCode::NoError | ResponseCode::NXDomain => Ok(response
            .answers
            .iter()
            .filter_map(|r| match &r.data {
                RData::A(a) => Some(IpAddr::V4(a.0)),
                RData::AAAA(a) => Some(IpAddr::V6(a.0)),
                _ => None,
            })
            .collect()),
        ResponseCode::ServFail => Err("returned SERVFAIL".into()),
        ResponseCode::Refused => Err("returned REFUSED".into()),
        other => Err(format!("returned an error ({other})")),
    }
}

/// Returns an unpredictable ID derived from the standard library's random hash keys.
pub(crate) fn random_id() -> u16 {
    use std::hash::{BuildHasher, Hasher, RandomState};
    RandomState::new().build_hasher().finish() as u16
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_model::Outcome;

    #[test]
    fn resolv_conf_is_parsed() {
        let text = "# nameserver 1.1.1.1\nnameserver 10.0.0.1\nnameserver ::1\nnameserver \
                    fe80::1%eth0\nnameserver 10.0.0.1\nsearch cluster.example other\nnameserver \
                    10.0.0.2\nnameserver 10.0.0.3\noptions rotate\n";
        let actual = ResolvConf::parse(text);
        let servers: Vec<IpAddr> = ["10.0.0.1", "::1", "10.0.0.2"]
            .iter()
            .map(|s| s.parse().expect("an address"))
            .collect();
        assert_eq!(
            actual,
            ResolvConf {
                servers,
                domain: Some("cluster.example".into())
            }
        );
    }

    #[test]
    fn single_label_name_is_skipped_for_systemd_resolved() {
        let c = ResolvConf::parse("nameserver 127.0.0.53\noptions edns0 trust-ad\nsearch .\n");
        assert_eq!(c.domain, None);
        let server = Server {
            ip: c.servers[0],
            domain: c.domain,
            severity: Severity::Avoid,
        };
        assert!(matches!(
            server.resolve("node7", true),
            LookupResult::Skipped
        ));
        assert_ne!(
            with_domain("x", Some("a.example")),
            with_domain("x", Some("b.example"))
        );
    }

    /// A resolver that has a result for each name.
    struct Zone(BTreeMap<String, LookupResult>);

    impl Resolver for Zone {
        fn resolve(&self, name: &str, _: bool) -> LookupResult {
            self.0[name].clone()
        }
        fn severity(&self) -> Severity {
            Severity::Avoid
        }
        fn mismatch_message(&self) -> String {
            "wrong".into()
        }
    }

    /// The peers `n0`, `n1` and so on, and a probe that has resolved them all.
    struct Site {
        context: ProbeContext,
        probe: DnsProbe<Zone>,
    }

    impl Site {
        fn new(peers: u8) -> Site {
            let peers = Vec::from_iter((0..peers).map(|n| (format!("n{n}"), addresses(n))));
            let records = peers.iter().cloned();
            let zone = records.map(|(name, found)| (name, LookupResult::Addresses(found)));
            let probe = DnsProbe::new(Zone(zone.collect()));
            let context = ProbeContext {
                peers,
                ..ProbeContext::default()
            };
            let mut site = Site { context, probe };
            site.check("");
            site
        }

        fn set_record(&mut self, name: &str, result: LookupResult) {
            self.probe.resolver.0.insert(name.into(), result);
        }

        /// Probes each peer twice. Every run must have this `message`, which is empty for a success.
        fn check(&mut self, message: &str) {
            for _ in 0..2 * self.context.peers.len() {
                let result = self.probe.run(&self.context).expect("a result");
                assert_eq!(result.message, message);
                assert_eq!(result.outcome == Outcome::Good, message.is_empty());
            }
        }
    }

    fn addresses(host: u8) -> Vec<IpAddr> {
        vec![Ipv4Addr::new(10, 0, 0, host).into()]
    }

    #[test]
    fn changed_record_is_not_a_resolver_fault() {
        let expired = LookupResult::Addresses(Vec::new());
        let changed = LookupResult::Addresses(addresses(99));
        let refused = LookupResult::Failure("refused".into());
        for (peers, result) in [
            (1, &expired),
            (1, &changed),
            (2, &expired),
            (2, &changed),
            (2, &refused),
        ] {
            let mut site = Site::new(peers);
            site.set_record("n0", result.clone());
            site.check("");
        }
    }

    #[test]
    fn resolver_fails_while_it_gets_all_names_wrong() {
        for (result, message) in [
            (LookupResult::Addresses(Vec::new()), "wrong"),
            (LookupResult::Addresses(addresses(99)), "wrong"),
            (LookupResult::Failure("refused".into()), "refused"),
        ] {
            let mut site = Site::new(2);
            site.set_record("n0", result.clone());
            site.set_record("n1", result);
            site.check(message);

            site.set_record("n1", LookupResult::Addresses(addresses(1)));
            site.check("");
        }
    }

    #[test]
    fn mismatch_requires_earlier_correct_response() {
        let mut site = Site::new(2);
        site.probe.verified.clear();
        site.set_record("n0", LookupResult::Addresses(Vec::new()));
        site.set_record("n1", LookupResult::Addresses(addresses(99)));
        site.check("");
    }

    #[test]
    fn moved_peer_is_not_a_mismatch() {
        let mut site = Site::new(2);
        site.context.peers[0].1 = addresses(10);
        site.context.peers[1].1 = addresses(11);
        site.check("");
    }

    #[test]
    fn without_peers_only_a_resolver_that_has_worked_is_reported() {
        let alone = ProbeContext::default();
        assert!(Site::new(0).probe.run(&alone).is_none());
        let result = Site::new(1).probe.run(&alone).expect("a result");
        assert_eq!(result.outcome, Outcome::Good);
    }

    #[test]
    fn name_servers_count_only_if_the_host_uses_dns() {
        assert!(uses_dns("") && uses_dns("passwd: files\nhosts:\tfiles dns"));
        assert!(!uses_dns("#hosts: dns\nhosts: files # dns"));
    }
}
