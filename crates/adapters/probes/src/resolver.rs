//! Checks DNS by resolving peer names through the system resolver and at each name server.
//!
//! Nodes need not have DNS names, so NXDOMAIN is normally a success. A response counts as a
//! mismatch only if the name previously resolved to an address that the peer still has.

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
/// Time for which a mismatch is tolerated. DNS may learn that a peer has left or moved before this
/// node does.
const GRACE_PERIOD: Duration = Duration::from_millis(1_500);
/// Time after which a persistent mismatch is accepted as a deliberate change to the record.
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

/// Resolves peer names in rotation and compares the results with the peers' addresses.
struct DnsProbe<L> {
    resolver: L,
    next_peer: usize,
    /// Names that have resolved correctly, with the matching addresses.
    verified: BTreeMap<String, Vec<IpAddr>>,
    /// Verified names that no longer match, with the time of the first reported mismatch.
    mismatched: BTreeMap<String, Instant>,
    /// Time of the last correct resolution of any name.
    last_verified: Option<Instant>,
    /// A mismatched name to retry during the grace period, and the start of that period.
    pending_recheck: Option<(String, Instant)>,
    grace_period: Duration,
    /// Whether the results for peers count towards the health of the node.
    is_reported: bool,
}

impl<L: Resolver> DnsProbe<L> {
    fn new(resolver: L) -> Self {
        DnsProbe {
            resolver,
            next_peer: 0,
            verified: BTreeMap::new(),
            mismatched: BTreeMap::new(),
            last_verified: None,
            pending_recheck: None,
            grace_period: GRACE_PERIOD,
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
        let pending_recheck = self
            .pending_recheck
            .take()
            .and_then(|(name, since)| Some((context.peers.iter().find(|p| p.0 == name)?, since)));
        let (name, addresses) = match pending_recheck {
            Some((peer, _)) => peer,
            None => {
                self.next_peer += 1;
                context
                    .peers
                    .get((self.next_peer - 1) % context.peers.len())?
            }
        };

        let ipv4 = addresses.iter().any(IpAddr::is_ipv4) || addresses.is_empty();
        match self.resolver.resolve(name, ipv4) {
            LookupResult::Skipped => None,
            LookupResult::Failure(message) => {
                ProbeOutcome::failed(self.resolver.severity(), message)
            }
            LookupResult::Addresses(found) if found.iter().any(|a| addresses.contains(a)) => {
                if self.verified.len() < VERIFIED_NAMES_MAX || self.verified.contains_key(name) {
                    let known = found
                        .into_iter()
                        .filter(|a| addresses.contains(a))
                        .collect();
                    self.verified.insert(name.clone(), known);
                }
                self.mismatched.remove(name);
                self.last_verified = Some(Instant::now());
                ProbeOutcome::good()
            }
            // This is a mismatch only if the peer still has a verified address. Otherwise the peer
            // has moved and DNS may be lagging.
            LookupResult::Addresses(_)
                if self
                    .verified
                    .get(name)
                    .is_some_and(|known| known.iter().any(|a| addresses.contains(a))) =>
            {
                let since = pending_recheck.map_or_else(Instant::now, |(_, since)| since);
                if since.elapsed() < self.grace_period {
                    self.pending_recheck = Some((name.clone(), since));
                    return None;
                }

                // If other names have resolved correctly since, the record changed and the resolver
                // is healthy.
                let first_mismatch = *self
                    .mismatched
                    .entry(name.clone())
                    .or_insert_with(Instant::now);
                if self.last_verified.is_some_and(|at| at > first_mismatch)
                    || first_mismatch.elapsed() > MISMATCH_EXPIRY
                {
                    self.mismatched.remove(name);
                    self.verified.remove(name);
                    return ProbeOutcome::good();
                }
                // One mismatch is enough, because incorrect responses do not occur at random.
                ProbeOutcome::failed(self.resolver.severity(), self.resolver.mismatch_message())
            }
            LookupResult::Addresses(_) => ProbeOutcome::good(),
        }
    }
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

    /// A resolver that returns a fixed sequence of results.
    struct ScriptedResolver(std::sync::Mutex<Vec<LookupResult>>);

    impl Resolver for ScriptedResolver {
        fn resolve(&self, _: &str, _: bool) -> LookupResult {
            self.0.lock().expect("lock is not poisoned").remove(0)
        }
        fn severity(&self) -> Severity {
            Severity::Avoid
        }
        fn mismatch_message(&self) -> String {
            "wrong".into()
        }
    }

    #[test]
    fn mismatch_requires_earlier_correct_response() {
        let ip = |s: &str| s.parse::<IpAddr>().expect("an address");
        let context = ProbeContext {
            peers: vec![("a".into(), vec![ip("10.0.0.1")])],
            ..ProbeContext::default()
        };
        let resolves_to = |s: &str| LookupResult::Addresses(vec![ip(s)]);
        let none = || LookupResult::Addresses(vec![]);
        let responses = vec![
            none(),
            resolves_to("127.0.1.1"),
            resolves_to("10.0.0.1"),
            resolves_to("10.9.9.9"),
            none(),
            LookupResult::Failure("no".into()),
            resolves_to("10.0.0.1"),
        ];
        let n = responses.len();
        let mut probe = DnsProbe {
            grace_period: Duration::ZERO,
            ..DnsProbe::new(ScriptedResolver(std::sync::Mutex::new(responses)))
        };

        assert!(
            probe.run(&ProbeContext::default()).is_none(),
            "no peers to resolve"
        );
        let actual: Vec<_> = (0..n)
            .map(|_| probe.run(&context).expect("a peer"))
            .map(|t| (t.outcome, t.message))
            .collect();
        let good = || (Outcome::Good, String::new());
        let failed = |w: &str| (Outcome::Failed, w.to_string());
        assert_eq!(
            actual,
            [
                good(),
                good(),
                good(),
                failed("wrong"),
                failed("wrong"),
                failed("no"),
                good()
            ]
        );

        let alone = probe
            .run(&ProbeContext::default())
            .expect("probe has succeeded before");
        assert_eq!(
            alone.outcome,
            Outcome::Good,
            "a previously working resolver is healthy when there are no peers"
        );
    }

    /// Renaming one node in DNS must not make every other node unhealthy.
    #[test]
    fn changed_record_is_not_a_resolver_fault() {
        let ip = |s: &str| s.parse::<IpAddr>().expect("an address");
        let context = ProbeContext {
            peers: ["a", "b"]
                .map(|n| (n.to_string(), vec![ip("10.0.0.1")]))
                .into(),
            ..ProbeContext::default()
        };
        let correct = || LookupResult::Addresses(vec![ip("10.0.0.1")]);
        let none = || LookupResult::Addresses(vec![]);
        let responses = vec![
            correct(),
            correct(),
            none(),
            correct(),
            none(),
            correct(),
            none(),
        ];
        let n = responses.len();
        let mut probe = DnsProbe {
            grace_period: Duration::ZERO,
            ..DnsProbe::new(ScriptedResolver(std::sync::Mutex::new(responses)))
        };
        let failed =
            (0..n).map(|_| probe.run(&context).expect("a peer").outcome == Outcome::Failed);
        assert_eq!(
            failed.collect::<Vec<_>>(),
            [false, false, true, false, false, false, false]
        );
    }

    /// A cluster-aware name server can drop a dead node before its peers detect the failure.
    #[test]
    fn departed_peer_is_not_a_mismatch() {
        let ip = |s: &str| s.parse::<IpAddr>().expect("an address");
        let peer = |n: &str| (n.to_string(), vec![ip("10.0.0.1")]);
        let correct = || LookupResult::Addresses(vec![ip("10.0.0.1")]);
        let responses = vec![
            correct(),
            correct(),
            LookupResult::Addresses(vec![]),
            LookupResult::Addresses(vec![]),
            correct(),
        ];
        let mut probe = DnsProbe::new(ScriptedResolver(std::sync::Mutex::new(responses)));
        let both = ProbeContext {
            peers: vec![peer("a"), peer("b")],
            ..ProbeContext::default()
        };
        let mut outcome = |context: &ProbeContext| probe.run(context).map(|t| t.outcome);

        assert_eq!([outcome(&both), outcome(&both)], [Some(Outcome::Good); 2]);
        assert_eq!(
            [outcome(&both), outcome(&both)],
            [None; 2],
            "peer a is rechecked during the grace period"
        );
        assert_eq!(
            outcome(&ProbeContext {
                peers: vec![peer("b")],
                ..ProbeContext::default()
            }),
            Some(Outcome::Good)
        );
    }

    #[test]
    fn moved_peer_is_not_a_mismatch() {
        let ip = |s: &str| s.parse::<IpAddr>().expect("an address");
        let peer_at = |s: &str| ProbeContext {
            peers: vec![("a".into(), vec![ip(s)])],
            ..ProbeContext::default()
        };
        let responses =
            ["10.0.0.1", "10.0.0.1", "10.9.9.9"].map(|a| LookupResult::Addresses(vec![ip(a)]));
        let mut probe = DnsProbe {
            grace_period: Duration::ZERO,
            ..DnsProbe::new(ScriptedResolver(std::sync::Mutex::new(responses.into())))
        };
        let actual = ["10.0.0.1", "10.0.0.2", "10.0.0.1"]
            .map(|a| probe.run(&peer_at(a)).expect("a peer").outcome);
        assert_eq!(actual, [Outcome::Good, Outcome::Good, Outcome::Failed]);
    }

    #[test]
    fn name_servers_count_only_if_the_host_uses_dns() {
        assert!(uses_dns("") && uses_dns("passwd: files\nhosts:\tfiles dns"));
        assert!(!uses_dns("#hosts: dns\nhosts: files # dns"));
    }
}
