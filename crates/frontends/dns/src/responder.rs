//! Builds DNS responses from the cluster state.

use crate::cache::{Entry, NodeCache, NodeIndex, RankingKind};
use crate::counters::{Counter, Counters};
use crate::limits::{SRV_TARGETS_MAX, UDP_BYTES_MAX, UDP_BYTES_WITHOUT_EDNS};
use crate::names::{self, NS, Reserved};
use crate::request::{self, ParseError, Question};
use crate::services::{self, ServiceCache, ServiceLookup, ServiceTarget};
use crate::zone::Zone;
use hickory_proto::op::{Edns, Message, MessageType, Metadata, ResponseCode};
use hickory_proto::rr::rdata::{A, AAAA, HINFO, NS as NsData, SOA, SRV, TXT};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use peermon_api::{ClusterTable, Error};
use peermon_model::Instant;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// The transport of a request, which determines the maximum response size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    /// UDP. Responses that exceed one datagram are truncated.
    Udp,
    /// TCP.
    Tcp,
}

/// Answers DNS queries for one zone.
#[derive(Debug)]
pub struct Responder {
    zone: Zone,
    cache: NodeCache,
    services: ServiceCache,
    counters: Arc<Counters>,
}

/// The result of looking up a name.
struct Lookup {
    code: ResponseCode,
    answers: Vec<RData>,
    /// Records for the additional section.
    additionals: Vec<(Name, RData)>,
}

impl Lookup {
    fn new(answers: Vec<RData>) -> Lookup {
        Lookup {
            code: ResponseCode::NoError,
            answers,
            additionals: Vec::new(),
        }
    }
}

impl Responder {
    /// Creates a responder that reads nodes from `service`.
    pub fn new(zone: Zone, service: Arc<dyn ClusterTable>, counters: Arc<Counters>) -> Responder {
        Responder {
            zone,
            cache: NodeCache::new(service),
            services: ServiceCache::default(),
            counters,
        }
    }

    /// Sets the source of the records of registered services.
    pub fn with_services(self, lookup: Option<ServiceLookup>) -> Responder {
        Responder {
            services: ServiceCache::new(lookup),
            ..self
        }
    }

    /// Returns the encoded response to `request`, or `None` if the request should be dropped.
    ///
    /// `now` is a monotonic time used for caching. `serial` is the SOA serial, normally the Unix
    /// time.
    pub fn respond(
        &mut self,
        request: &[u8],
        transport: Transport,
        now: Instant,
        serial: u32,
    ) -> Option<Vec<u8>> {
        let counters = self.counters.clone();
        let question = match request::parse(request) {
            Ok(q) => q,
            Err(ParseError::Ignore) => {
                counters.increment(Counter::Response);
                return None;
            }
            Err(ParseError::Malformed(header)) => {
                counters.increment(Counter::Malformed);
                return header_only(&header, ResponseCode::FormErr);
            }
            Err(ParseError::Unsupported(header)) => {
                counters.increment(Counter::Unsupported);
                return header_only(&header, ResponseCode::NotImp);
            }
        };

        let mut message = empty_response(&question);
        if question.edns.as_ref().is_some_and(|e| e.version() > 0) {
            counters.increment(Counter::Unsupported);
            set_code(&mut message, ResponseCode::BADVERS);
            return encode_to_fit(message, &question, transport, &counters);
        }

        let name = question.query.name();
        let relative = self
            .zone
            .relative(name)
            .filter(|_| question.query.query_class() == DNSClass::IN);
        let transfer = matches!(
            question.query.query_type(),
            RecordType::AXFR | RecordType::IXFR
        );
        let Some(relative) = relative.filter(|_| !transfer) else {
            counters.increment(Counter::Refused);
            set_code(&mut message, ResponseCode::Refused);
            return encode_to_fit(message, &question, transport, &counters);
        };

        match self.look_up(&relative, question.query.query_type(), now, serial) {
            Err(error) => {
                tracing::debug!(%error, "cannot read the cluster state for a DNS query");
                counters.increment(Counter::Failed);
                set_code(&mut message, ResponseCode::ServFail);
            }
            Ok(lookup) => {
                counters.increment(match (lookup.code, lookup.answers.is_empty()) {
                    (ResponseCode::NXDomain, _) => Counter::NxDomain,
                    (_, true) => Counter::NoData,
                    (_, false) => Counter::Answers,
                });

                message.metadata.authoritative = true;
                set_code(&mut message, lookup.code);
                let ttl = self.zone.ttl;
                if lookup.answers.is_empty() {
                    let soa = Record::from_rdata(self.zone.origin().clone(), ttl, self.soa(serial));
                    message.add_authority(soa);
                }
                message.add_answers(
                    lookup
                        .answers
                        .into_iter()
                        .map(|data| Record::from_rdata(name.clone(), ttl, data)),
                );
                message.add_additionals(
                    lookup
                        .additionals
                        .into_iter()
                        .map(|(name, data)| Record::from_rdata(name, ttl, data)),
                );
            }
        }
        encode_to_fit(message, &question, transport, &counters)
    }

    /// Returns an empty response with the TC bit set, which makes a rate-limited client retry over
    /// TCP. Returns `None` for invalid requests.
    pub fn truncated_response(&self, request: &[u8]) -> Option<Vec<u8>> {
        let question = request::parse(request).ok()?;
        let mut message = empty_response(&question);
        message.metadata.truncation = true;
        encode(&message)
    }

    fn look_up(
        &mut self,
        name: &[u8],
        record_type: RecordType,
        now: Instant,
        serial: u32,
    ) -> Result<Lookup, Error> {
        let reserved = names::reserved(name);
        if reserved == Some(Reserved::NameServer) && !self.zone.name_servers.is_empty() {
            return self.node(name, record_type, now);
        }
        let Some(reserved) = reserved else {
            return self.node(name, record_type, now);
        };

        // Answer ANY with one small record to limit amplification (RFC 8482).
        if record_type == RecordType::ANY {
            return Ok(Lookup::new(vec![minimal_any()]));
        }

        match reserved {
            Reserved::EmptyNonTerminal => Ok(Lookup::new(Vec::new())),
            Reserved::Origin => self.origin(record_type, now, serial),
            Reserved::NameServer => Ok(Lookup::new(addresses(
                &self.own_addresses(now)?,
                record_type,
            ))),
            Reserved::Best(by) => self.best(RankingKind::Best(by), record_type, now),
            Reserved::Service => self.srv_records(record_type, now),
        }
    }

    fn origin(
        &mut self,
        record_type: RecordType,
        now: Instant,
        serial: u32,
    ) -> Result<Lookup, Error> {
        match record_type {
            RecordType::SOA => Ok(Lookup::new(vec![self.soa(serial)])),
            RecordType::NS => {
                let mut lookup = Lookup::new(
                    self.name_servers()
                        .into_iter()
                        .map(|n| RData::NS(NsData(n)))
                        .collect(),
                );
                if self.zone.name_servers.is_empty() {
                    let own = self.own_addresses(now)?;
                    lookup.additionals = self
                        .zone
                        .subdomain(NS)
                        .into_iter()
                        .flat_map(|n| own.iter().map(move |a| (n.clone(), address(*a))))
                        .collect();
                }
                Ok(lookup)
            }
            RecordType::TXT => {
                let (nodes, _) = self.cache.nodes(now)?;
                let up = nodes.entries.iter().filter(|r| r.is_up()).count();
                let counts = [format!("nodes={}", nodes.entries.len()), format!("up={up}")];
                Ok(Lookup::new(vec![RData::TXT(txt(&counts))]))
            }
            _ => Ok(Lookup::new(Vec::new())),
        }
    }

    fn best(
        &mut self,
        kind: RankingKind,
        record_type: RecordType,
        now: Instant,
    ) -> Result<Lookup, Error> {
        if !matches!(
            record_type,
            RecordType::A | RecordType::AAAA | RecordType::TXT
        ) {
            return Ok(Lookup::new(Vec::new()));
        }

        let best = self.cache.best(kind, self.zone.answers, now)?;
        let (nodes, cache_age) = self.cache.nodes(now)?;
        let entries = best
            .iter()
            .filter_map(|b| nodes.with_id(&b.id))
            .filter(|r| r.is_up());
        Ok(Lookup::new(match record_type {
            RecordType::TXT => entries.map(|r| node_txt(r, cache_age)).collect(),
            _ => entries
                .filter_map(|r| addresses(&r.addresses, record_type).into_iter().next())
                .collect(),
        }))
    }

    fn srv_records(&mut self, record_type: RecordType, now: Instant) -> Result<Lookup, Error> {
        if record_type != RecordType::SRV {
            return Ok(Lookup::new(Vec::new()));
        }

        let best = self.cache.best(RankingKind::Srv, 0, now)?;
        let (nodes, _) = self.cache.nodes(now)?;
        let entries = best
            .iter()
            .filter_map(|b| nodes.with_id(&b.id))
            .filter(|r| r.is_up());
        Ok(self.srv_lookup(&nodes, entries.map(|entry| (entry, entry.port))))
    }

    /// Returns the records of a registered service, whose instances are in order of preference.
    fn service(&self, nodes: &NodeIndex, targets: &[ServiceTarget], kind: RecordType) -> Lookup {
        let instances = targets
            .iter()
            .filter_map(|target| Some((nodes.with_id(&target.node_id)?, target.port)))
            .filter(|(entry, _)| entry.is_up());
        match kind {
            RecordType::ANY => Lookup::new(vec![minimal_any()]),
            RecordType::SRV => self.srv_lookup(nodes, instances.take(SRV_TARGETS_MAX)),
            _ => {
                let first = |(entry, _): (&Entry, u16)| {
                    addresses(&entry.addresses, kind).into_iter().next()
                };
                let mut answers = Vec::new();
                for data in instances.filter_map(first) {
                    if answers.len() < self.zone.answers && !answers.contains(&data) {
                        answers.push(data);
                    }
                }
                Lookup::new(answers)
            }
        }
    }

    /// Builds an SRV record for each node and port, with priorities in that order.
    fn srv_lookup<'a>(
        &self,
        nodes: &NodeIndex,
        targets: impl Iterator<Item = (&'a Entry, u16)>,
    ) -> Lookup {
        let mut lookup = Lookup::new(Vec::new());
        for (rank, (entry, port)) in targets.enumerate() {
            let Some(target) = nodes.unique_name(entry, &self.zone) else {
                continue;
            };
            let priority = u16::try_from(rank).unwrap_or(u16::MAX);
            lookup
                .answers
                .push(RData::SRV(SRV::new(priority, 1, port, target.clone())));
            if lookup.additionals.iter().all(|(name, _)| *name != target) {
                let records = entry
                    .addresses
                    .iter()
                    .map(|a| (target.clone(), address(*a)));
                lookup.additionals.extend(records);
            }
        }
        lookup
    }

    fn node(
        &mut self,
        name: &[u8],
        record_type: RecordType,
        now: Instant,
    ) -> Result<Lookup, Error> {
        let (nodes, cache_age) = self.cache.nodes(now)?;
        let entries: Vec<&Entry> = nodes.resolve(name);
        if entries.is_empty()
            && self
                .zone
                .name_servers
                .iter()
                .any(|n| self.zone.relative(n).as_deref() == Some(name))
        {
            // An in-zone name server must resolve, to match the glue records in the parent zone.
            return Ok(Lookup::new(addresses(
                &self.own_addresses(now)?,
                record_type,
            )));
        }
        if entries.is_empty() {
            if let Some(targets) = self.services.resolve(name, now) {
                return Ok(self.service(&nodes, &targets, record_type));
            }
            let code = if nodes.is_non_terminal(name) || name == services::PARENT.as_bytes() {
                ResponseCode::NoError
            } else {
                ResponseCode::NXDomain
            };
            return Ok(Lookup {
                code,
                ..Lookup::new(Vec::new())
            });
        }

        Ok(Lookup::new(match record_type {
            RecordType::ANY => vec![minimal_any()],
            RecordType::TXT => entries.iter().map(|r| node_txt(r, cache_age)).collect(),
            _ => entries
                .iter()
                .filter(|r| r.is_up())
                .flat_map(|r| addresses(&r.addresses, record_type))
                .collect(),
        }))
    }

    fn own_addresses(&mut self, now: Instant) -> Result<Vec<IpAddr>, Error> {
        if !self.zone.addresses.is_empty() {
            return Ok(self.zone.addresses.clone());
        }
        let (nodes, _) = self.cache.nodes(now)?;
        Ok(nodes.local().map_or(Vec::new(), |r| r.addresses.clone()))
    }

    fn name_servers(&self) -> Vec<Name> {
        match &self.zone.name_servers[..] {
            [] => self.zone.subdomain(NS).into_iter().collect(),
            configured => configured.to_vec(),
        }
    }

    /// Builds the SOA record. The last field is the negative caching TTL (RFC 2308). The other
    /// timers are nominal, since the zone has no secondaries.
    fn soa(&self, serial: u32) -> RData {
        let origin = self.zone.origin();
        let primary = self
            .name_servers()
            .into_iter()
            .next()
            .unwrap_or_else(|| origin.clone());
        let mailbox = self
            .zone
            .subdomain("hostmaster")
            .unwrap_or_else(|| origin.clone());
        RData::SOA(SOA::new(
            primary,
            mailbox,
            serial,
            3600,
            600,
            86400,
            self.zone.ttl,
        ))
    }
}

/// Creates a response that echoes the question and has no records yet.
fn empty_response(question: &Question) -> Message {
    let mut message = Message::new(
        question.header.id,
        MessageType::Response,
        question.header.op_code,
    );
    message.metadata.recursion_desired = question.header.recursion_desired;
    message.metadata.checking_disabled = question.header.checking_disabled;
    message.add_query(question.query.clone());
    if question.edns.is_some() {
        let mut edns = Edns::new();
        edns.set_max_payload(UDP_BYTES_MAX);
        message.set_edns(edns);
    }
    message
}

/// Encodes an error response for a request whose question could not be parsed.
fn header_only(header: &Metadata, code: ResponseCode) -> Option<Vec<u8>> {
    let mut message = Message::new(header.id, MessageType::Response, header.op_code);
    message.metadata.recursion_desired = header.recursion_desired;
    message.metadata.response_code = code;
    encode(&message)
}

fn set_code(message: &mut Message, code: ResponseCode) {
    message.metadata.response_code = code;
    if let Some(edns) = &mut message.edns {
        edns.set_rcode_high(code.high());
    }
}

/// Encodes `message` within the client's size limit, dropping the additional section first and
/// truncating if that is not enough.
fn encode_to_fit(
    mut message: Message,
    question: &Question,
    transport: Transport,
    counters: &Counters,
) -> Option<Vec<u8>> {
    let max_bytes = match (transport, &question.edns) {
        (Transport::Tcp, _) => u16::MAX,
        (Transport::Udp, None) => UDP_BYTES_WITHOUT_EDNS,
        (Transport::Udp, Some(e)) => e.max_payload().clamp(UDP_BYTES_WITHOUT_EDNS, UDP_BYTES_MAX),
    };
    let fits = |bytes: &Vec<u8>| bytes.len() <= usize::from(max_bytes);
    if let Some(bytes) = encode(&message).filter(fits) {
        return Some(bytes);
    }

    message.additionals.clear();
    if let Some(bytes) = encode(&message).filter(fits) {
        return Some(bytes);
    }

    counters.increment(Counter::Truncated);
    message.answers.clear();
    message.authorities.clear();
    message.metadata.truncation = true;
    encode(&message)
}

fn encode(message: &Message) -> Option<Vec<u8>> {
    message
        .to_vec()
        .map_err(|error| tracing::debug!(%error, "cannot encode a DNS response"))
        .ok()
}

fn minimal_any() -> RData {
    RData::HINFO(HINFO::new("RFC8482".into(), String::new()))
}

fn address(ip: IpAddr) -> RData {
    match ip {
        IpAddr::V4(a) => RData::A(A(a)),
        IpAddr::V6(a) => RData::AAAA(AAAA(a)),
    }
}

/// Returns records for the addresses that match `record_type` (A or AAAA).
fn addresses(ips: &[IpAddr], record_type: RecordType) -> Vec<RData> {
    ips.iter()
        .map(|a| address(*a))
        .filter(|data| data.record_type() == record_type)
        .collect()
}

/// Builds a TXT record with a node's state and load.
fn node_txt(entry: &Entry, cache_age: Duration) -> RData {
    let mut strings = vec![
        format!("node={}", entry.name),
        format!("id={}", entry.id.get(..16).unwrap_or(&entry.id)),
    ];
    strings.push(format!("state={}", entry.state.name()));
    strings.extend(
        entry
            .age
            .map(|a| format!("age={:.1}", a + cache_age.as_secs_f64())),
    );
    strings.extend(entry.load.map(|l| format!("load={l:.2}")));
    strings.extend(entry.threads.map(|t| format!("cpus={t}")));
    strings.extend(entry.mem_available.map(|m| format!("mem_available={m:.0}")));
    RData::TXT(txt(&strings))
}

/// Builds a TXT record from a few strings. Each is cut to 255 bytes, the limit of RFC 1035.
pub(crate) fn txt(strings: &[impl AsRef<str>]) -> TXT {
    let parts = strings.iter().map(|string| {
        let string = string.as_ref();
        &string.as_bytes()[..string.floor_char_boundary(u8::MAX.into())]
    });
    TXT::try_new(parts).expect("a few short strings fit in a record")
}

#[cfg(test)]
mod tests;
