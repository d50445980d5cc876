//! A blocking client for RFC 2136 dynamic updates, signed with TSIG (RFC 8945).
//!
//! It uses only TCP, which detects a stopped server quickly and needs no retransmission or
//! truncation handling.

use super::key::Key;
use crate::responder::txt;
use hickory_proto::op::{Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::tsig::TsigError;
use hickory_proto::rr::rdata::{A, AAAA, TXT};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::io::{self, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Timeout for connecting and for each response. Short, so that another updater can take over
/// quickly.
pub const TIMEOUT: Duration = Duration::from_secs(3);
/// First string of the TXT record that identifies the writer.
const MARKER: &str = "peermon";

/// A failed query or update.
#[derive(Debug, thiserror::Error)]
pub enum ExchangeError {
    /// The connection failed.
    #[error(
        "cannot reach the name server {server}: {source}; check that it is running and accepts \
         TCP on that port"
    )]
    Unreachable {
        /// The server's address.
        server: SocketAddr,
        /// The underlying error.
        source: io::Error,
    },
    /// The server did not respond within [`TIMEOUT`].
    #[error("the name server {0} did not respond within 3 s")]
    Timeout(SocketAddr),
    /// The response is malformed or unexpected.
    #[error("invalid response from the name server {server}: {reason}")]
    InvalidResponse {
        /// The server's address.
        server: SocketAddr,
        /// A description of the problem.
        reason: String,
    },
    /// The server does not know the key (BADKEY).
    #[error(
        "the name server has no key {key} with {algorithm} (BADKEY); add the same `key` statement \
         to its configuration"
    )]
    BadKey {
        /// The key's name.
        key: String,
        /// The key's algorithm.
        algorithm: String,
    },
    /// The signature of the request (BADSIG) or of the response is invalid.
    #[error(
        "the name server has a different secret for key {0} (BADSIG); copy the key file from the \
         server again"
    )]
    BadSignature(String),
    /// The clocks differ too much (BADTIME). Contains the server's offset in seconds, if known.
    #[error(
        "the local clock and the name server's are more than {} s apart{} (BADTIME); \
         synchronise them",
        super::key::CLOCK_SKEW_MAX,
        format_offset(*.0)
    )]
    BadTime(Option<i64>),
    /// The server's policy forbids the update (REFUSED).
    #[error(
        "the name server rejected the update (REFUSED); allow the key {key} to change A, AAAA and \
         TXT of {name} (allow-update or update-policy in zone {zone})"
    )]
    Refused {
        /// The key's name.
        key: String,
        /// The name being updated.
        name: String,
        /// The zone.
        zone: String,
    },
    /// The server is not authoritative (NOTAUTH, NOTZONE, or no AA bit).
    #[error(
        "the name server is not authoritative for {subject} ({code}); use the primary server, or \
         set the zone with --dns-zone"
    )]
    NotAuthoritative {
        /// The name or zone.
        subject: String,
        /// The response code.
        code: String,
    },
    /// The name is an alias.
    #[error("{name} is a CNAME to {target} and cannot also have addresses; remove the CNAME first")]
    Alias {
        /// The name being updated.
        name: String,
        /// The CNAME target.
        target: String,
    },
    /// The name has addresses but no peermon marker.
    #[error(
        "{name} already has addresses that peermon does not manage ({addresses}); remove them, or \
         replace them with --adopt"
    )]
    Unmanaged {
        /// The name being updated.
        name: String,
        /// The existing addresses.
        addresses: String,
    },
    /// A prerequisite failed because the records changed after they were read.
    #[error("{0} was modified concurrently; retrying")]
    Conflict(String),
    /// The server returned another error code.
    #[error("the name server returned {code}{}", code_hint(*.code))]
    Code {
        /// The response code.
        code: ResponseCode,
    },
}

fn code_hint(code: ResponseCode) -> &'static str {
    match code {
        ResponseCode::ServFail => {
            "; check its log, and that it can write its journal in the zone's directory"
        }
        ResponseCode::NotImp => "; it does not support dynamic updates",
        _ => "; check its log",
    }
}

fn format_offset(seconds: Option<i64>) -> String {
    seconds.map_or(String::new(), |s| format!(" (by {s} s)"))
}

impl ExchangeError {
    /// Returns whether a retry may succeed without a configuration change.
    pub fn is_transient(&self) -> bool {
        use ExchangeError::*;
        matches!(
            self,
            Unreachable { .. } | Timeout(_) | InvalidResponse { .. } | Conflict(_) | Code { .. }
        )
    }
}

/// The records currently stored at the name.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RecordSet {
    /// Addresses from the A and AAAA records.
    pub addresses: BTreeSet<IpAddr>,
    /// The highest TTL of the address records, in seconds.
    pub ttl: u32,
    /// All TXT records, including the marker.
    texts: Vec<TXT>,
}

impl RecordSet {
    /// Returns the node ID in the marker, or `None` if there is no marker.
    pub fn writer(&self) -> Option<&str> {
        self.texts.iter().find_map(writer)
    }
}

fn writer(text: &TXT) -> Option<&str> {
    match &*text.txt_data {
        [tag, owner] if **tag == *MARKER.as_bytes() => {
            std::str::from_utf8(owner).ok()?.strip_prefix("keeper=")
        }
        _ => None,
    }
}

fn marker(id: &str) -> TXT {
    txt(&[MARKER, &format!("keeper={id}")])
}

/// A client that updates one name on its primary server.
#[derive(Debug)]
pub struct NameServer {
    address: SocketAddr,
    name: Name,
    zone: Name,
    key: Key,
}

impl NameServer {
    /// Creates a client for `name`. If `zone` is `None`, discovers it with an SOA query.
    ///
    /// # Errors
    ///
    /// Fails if the query fails or `name` is outside the zone.
    pub fn find(
        address: SocketAddr,
        name: Name,
        zone: Option<Name>,
        key: Key,
    ) -> Result<NameServer, ExchangeError> {
        let mut server = NameServer {
            address,
            name,
            zone: Name::root(),
            key,
        };
        server.zone = match zone {
            Some(zone) => zone,
            None => server.discover_zone()?,
        };
        if !server.zone.zone_of(&server.name) {
            let subject = format!("{} in the zone {}", server.name, server.zone);
            return Err(ExchangeError::NotAuthoritative {
                subject,
                code: "the name is outside the zone".into(),
            });
        }
        Ok(server)
    }

    /// Returns the zone that contains the name.
    pub fn zone(&self) -> &Name {
        &self.zone
    }

    fn discover_zone(&self) -> Result<Name, ExchangeError> {
        let response = self.query(&mut self.connect()?, RecordType::SOA)?;
        let soa = response
            .answers
            .iter()
            .chain(&response.authorities)
            .find(|r| r.record_type() == RecordType::SOA);
        soa.map(|r| r.name.clone())
            .ok_or_else(|| self.invalid_response("the authoritative response has no SOA record"))
    }

    /// Reads the name's current records, ignoring those synthesised from a wildcard.
    ///
    /// # Errors
    ///
    /// Fails if the server is unreachable or not authoritative, or if the name is a CNAME.
    pub fn read(&self) -> Result<RecordSet, ExchangeError> {
        let result = self.query_records();
        // Records without a marker may come from a wildcard, which prerequisites would not match.
        let maybe_wildcard = match &result {
            Ok(current) => current.writer().is_none() && *current != RecordSet::default(),
            Err(e) => matches!(e, ExchangeError::Alias { .. }),
        };
        if maybe_wildcard && self.is_name_unused() {
            Ok(RecordSet::default())
        } else {
            result
        }
    }

    /// Tests the "name is not in use" prerequisite (RFC 2136, section 2.4.5).
    fn is_name_unused(&self) -> bool {
        let mut message = self.empty_update();
        message.add_answer(self.empty_record(RecordType::ANY, DNSClass::NONE));
        self.send(message).is_ok()
    }

    /// Queries the name's A, AAAA and TXT records.
    fn query_records(&self) -> Result<RecordSet, ExchangeError> {
        let mut current = RecordSet::default();
        let mut stream = self.connect()?;
        for kind in [RecordType::A, RecordType::AAAA, RecordType::TXT] {
            for record in self.query(&mut stream, kind)?.answers {
                match record.data {
                    RData::CNAME(to) => {
                        let name = self.name.to_string();
                        let target = to.0.to_string();
                        return Err(ExchangeError::Alias { name, target });
                    }
                    RData::TXT(text) => current.texts.push(text),
                    data => {
                        if let Some(ip) = data.ip_addr() {
                            current.addresses.insert(ip);
                            current.ttl = current.ttl.max(record.ttl);
                        }
                    }
                }
            }
        }
        Ok(current)
    }

    /// Sends an empty update to test whether the server accepts updates.
    ///
    /// # Errors
    ///
    /// See [`NameServer::write`].
    pub fn check(&self) -> Result<(), ExchangeError> {
        self.send(self.empty_update())
    }

    /// Replaces the addresses, provided that the records still equal `current`.
    ///
    /// # Errors
    ///
    /// Fails if the server is unreachable or rejects the update. After a timeout, the update may or
    /// may not have been applied.
    pub fn write(
        &self,
        current: &RecordSet,
        addresses: &BTreeSet<IpAddr>,
        ttl: u32,
        writer_id: &str,
    ) -> Result<(), ExchangeError> {
        let mut message = self.empty_update();
        message.add_answers(self.prerequisites(current));
        message.add_authorities(self.changes(current, addresses, ttl, writer_id));
        self.send(message)
    }

    /// Returns an `nsupdate` script equivalent to [`NameServer::write`].
    pub fn script(
        &self,
        current: &RecordSet,
        addresses: &BTreeSet<IpAddr>,
        ttl: u32,
        writer_id: &str,
    ) -> String {
        let mut text = format!(
            "server {} {}\nzone {}\n",
            self.address.ip(),
            self.address.port(),
            self.zone
        );
        // Writing to a `String` cannot fail.
        for r in self.prerequisites(current) {
            let _ = match r.dns_class {
                DNSClass::NONE => writeln!(text, "prereq nxrrset {} {}", r.name, r.record_type()),
                _ => writeln!(
                    text,
                    "prereq yxrrset {} {} {}",
                    r.name,
                    r.record_type(),
                    quoted(&r.data)
                ),
            };
        }
        for r in self.changes(current, addresses, ttl, writer_id) {
            let _ = match r.dns_class {
                DNSClass::ANY => writeln!(text, "update delete {} {}", r.name, r.record_type()),
                DNSClass::NONE => writeln!(
                    text,
                    "update delete {} {} {}",
                    r.name,
                    r.record_type(),
                    quoted(&r.data)
                ),
                _ => writeln!(
                    text,
                    "update add {} {} {} {}",
                    r.name,
                    r.ttl,
                    r.record_type(),
                    quoted(&r.data)
                ),
            };
        }
        text + "send\n"
    }

    /// Builds prerequisites that require each RRset to be unchanged (RFC 2136, section 2.4).
    fn prerequisites(&self, current: &RecordSet) -> Vec<Record> {
        let mut prerequisites: Vec<Record> = current
            .addresses
            .iter()
            .map(|a| self.record(0, address(*a)))
            .collect();
        prerequisites.extend(
            current
                .texts
                .iter()
                .map(|t| self.record(0, RData::TXT(t.clone()))),
        );
        for kind in [RecordType::A, RecordType::AAAA, RecordType::TXT] {
            if !prerequisites.iter().any(|r| r.record_type() == kind) {
                prerequisites.push(self.empty_record(kind, DNSClass::NONE));
            }
        }
        prerequisites
    }

    /// Builds the update section (RFC 2136, section 2.5). It replaces the addresses and marker but
    /// keeps other TXT records.
    fn changes(
        &self,
        current: &RecordSet,
        addresses: &BTreeSet<IpAddr>,
        ttl: u32,
        writer_id: &str,
    ) -> Vec<Record> {
        let mut changes = vec![
            self.empty_record(RecordType::A, DNSClass::ANY),
            self.empty_record(RecordType::AAAA, DNSClass::ANY),
        ];
        for old in current.texts.iter().filter(|t| writer(t).is_some()) {
            let mut deletion = self.record(0, RData::TXT(old.clone()));
            deletion.dns_class = DNSClass::NONE;
            changes.push(deletion);
        }

        changes.push(self.record(ttl, RData::TXT(marker(writer_id))));
        changes.extend(addresses.iter().map(|a| self.record(ttl, address(*a))));
        changes
    }

    fn record(&self, ttl: u32, data: RData) -> Record {
        Record::from_rdata(self.name.clone(), ttl, data)
    }

    fn empty_record(&self, kind: RecordType, class: DNSClass) -> Record {
        let mut record = Record::update0(self.name.clone(), 0, kind);
        record.dns_class = class;
        record
    }

    /// Creates an UPDATE message with only the zone section.
    fn empty_update(&self) -> Message {
        let mut message = Message::query();
        message.metadata.op_code = OpCode::Update;
        message.metadata.recursion_desired = false;
        message.add_query(Query::query(self.zone.clone(), RecordType::SOA));
        message
    }

    fn send(&self, mut message: Message) -> Result<(), ExchangeError> {
        let signed = message
            .finalize(self.key.signer(), unix_seconds())
            .map_err(|e| self.invalid_response(e))?;
        let bytes = message.to_vec().map_err(|e| self.invalid_response(e))?;
        let (response, raw) = self.exchange(&mut self.connect()?, &bytes, message.metadata.id)?;

        // Check the response code first. Some errors are unsigned and would be misreported as bad
        // signatures.
        self.check_response(&response)?;
        let mut verifier =
            signed.ok_or_else(|| self.invalid_response("the update was not signed"))?;
        match verifier.verify(&raw) {
            Ok(_) => Ok(()),
            Err(_) => Err(ExchangeError::BadSignature(self.key.name().to_string())),
        }
    }

    fn check_response(&self, response: &Message) -> Result<(), ExchangeError> {
        let key = self.key.name().to_string();
        let tsig = response.signature().map(|s| &s.data);
        match tsig.and_then(|t| t.error) {
            Some(TsigError::BadKey) => {
                return Err(ExchangeError::BadKey {
                    key,
                    algorithm: self.key.algorithm(),
                });
            }
            Some(TsigError::BadSig | TsigError::BadTrunc) => {
                return Err(ExchangeError::BadSignature(key));
            }
            Some(TsigError::BadTime) => {
                // The TSIG "other data" field contains the server's 48-bit Unix time.
                let server_time = tsig.and_then(|t| {
                    Some(u64::from_be_bytes([
                        0,
                        0,
                        *t.other.first()?,
                        *t.other.get(1)?,
                        *t.other.get(2)?,
                        *t.other.get(3)?,
                        *t.other.get(4)?,
                        *t.other.get(5)?,
                    ]))
                });
                let offset = server_time
                    .and_then(|t| i64::try_from(t).ok()?.checked_sub_unsigned(unix_seconds()));
                return Err(ExchangeError::BadTime(offset));
            }
            Some(TsigError::Unknown(_)) | None => {}
        }

        match response.metadata.response_code {
            ResponseCode::NoError => Ok(()),
            ResponseCode::Refused => {
                let name = self.name.to_string();
                let zone = self.zone.to_string();
                Err(ExchangeError::Refused { key, name, zone })
            }
            code @ (ResponseCode::NotAuth | ResponseCode::NotZone) => {
                Err(ExchangeError::NotAuthoritative {
                    subject: format!("the zone {}", self.zone),
                    code: code.to_string(),
                })
            }
            ResponseCode::NXDomain
            | ResponseCode::YXDomain
            | ResponseCode::NXRRSet
            | ResponseCode::YXRRSet => Err(ExchangeError::Conflict(self.name.to_string())),
            code => Err(ExchangeError::Code { code }),
        }
    }

    fn invalid_response(&self, reason: impl std::fmt::Display) -> ExchangeError {
        ExchangeError::InvalidResponse {
            server: self.address,
            reason: reason.to_string(),
        }
    }

    fn connect(&self) -> Result<TcpStream, ExchangeError> {
        let open = || {
            let stream = TcpStream::connect_timeout(&self.address, TIMEOUT)?;
            stream.set_nodelay(true)?;
            stream.set_read_timeout(Some(TIMEOUT))?;
            stream.set_write_timeout(Some(TIMEOUT))?;
            io::Result::Ok(stream)
        };
        open().map_err(|e| self.io_error(e))
    }

    fn io_error(&self, source: io::Error) -> ExchangeError {
        match source.kind() {
            io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock => {
                ExchangeError::Timeout(self.address)
            }
            _ => ExchangeError::Unreachable {
                server: self.address,
                source,
            },
        }
    }

    /// Queries one record type and requires an authoritative response.
    fn query(&self, stream: &mut TcpStream, kind: RecordType) -> Result<Message, ExchangeError> {
        let mut message = Message::query();
        message.metadata.recursion_desired = false;
        message.add_query(Query::query(self.name.clone(), kind));
        let bytes = message.to_vec().map_err(|e| self.invalid_response(e))?;
        let (response, _) = self.exchange(stream, &bytes, message.metadata.id)?;

        let code = response.metadata.response_code;
        match code {
            ResponseCode::NoError | ResponseCode::NXDomain if response.metadata.authoritative => {
                Ok(response)
            }
            ResponseCode::ServFail | ResponseCode::FormErr => Err(ExchangeError::Code { code }),
            _ => Err(ExchangeError::NotAuthoritative {
                subject: self.name.to_string(),
                code: code.to_string(),
            }),
        }
    }

    /// Sends a length-prefixed message and returns the response, both parsed and raw.
    fn exchange(
        &self,
        stream: &mut TcpStream,
        bytes: &[u8],
        id: u16,
    ) -> Result<(Message, Vec<u8>), ExchangeError> {
        let length = u16::try_from(bytes.len()).map_err(|e| self.invalid_response(e))?;
        let mut round_trip = || {
            stream.write_all(&[&length.to_be_bytes(), bytes].concat())?;
            let mut prefix = [0; 2];
            stream.read_exact(&mut prefix)?;
            let mut response = vec![0; usize::from(u16::from_be_bytes(prefix))];
            stream.read_exact(&mut response)?;
            io::Result::Ok(response)
        };
        let raw = round_trip().map_err(|e| self.io_error(e))?;

        let response = Message::from_vec(&raw).map_err(|e| self.invalid_response(e))?;
        if response.metadata.id != id || response.metadata.message_type != MessageType::Response {
            return Err(self.invalid_response("the response does not match the request"));
        }
        Ok((response, raw))
    }
}

fn address(ip: IpAddr) -> RData {
    match ip {
        IpAddr::V4(a) => RData::A(A(a)),
        IpAddr::V6(a) => RData::AAAA(AAAA(a)),
    }
}

/// Formats record data in `nsupdate` syntax.
fn quoted(data: &RData) -> String {
    match data {
        RData::TXT(t) => t
            .txt_data
            .iter()
            .map(|s| format!("\"{}\"", String::from_utf8_lossy(s)))
            .collect::<Vec<_>>()
            .join(" "),
        other => other.to_string(),
    }
}

fn unix_seconds() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |d| d.as_secs())
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Builds a record set that also contains an unrelated TXT record.
    pub(crate) fn record_set(addresses: &[&str], owner: Option<&str>) -> RecordSet {
        let addresses = addresses
            .iter()
            .map(|a| a.parse().expect("an address"))
            .collect();
        let foreign = txt(&["v=spf1", "-all"]);
        RecordSet {
            addresses,
            ttl: 5,
            texts: owner.map(marker).into_iter().chain([foreign]).collect(),
        }
    }

    fn server() -> NameServer {
        let key = "key k { algorithm hmac-sha256; secret \
                   \"AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=\"; };";
        let name = |n: &str| Name::from_ascii(n).expect("a name");
        NameServer {
            address: ([10, 0, 0, 53], 53).into(),
            name: name("best.example.org."),
            zone: name("example.org."),
            key: Key::parse(key).expect("a key"),
        }
    }

    #[test]
    fn update_is_conditional_and_keeps_unrelated_records() {
        let desired = ["10.0.0.1", "fd00::1"]
            .map(|a| a.parse().expect("an address"))
            .into();
        let script = server().script(&record_set(&["10.0.0.9"], Some("old")), &desired, 7, "me");
        let expected = "server 10.0.0.53 53
zone example.org.
prereq yxrrset best.example.org. A 10.0.0.9
prereq yxrrset best.example.org. TXT \"peermon\" \"keeper=old\"
prereq yxrrset best.example.org. TXT \"v=spf1\" \"-all\"
prereq nxrrset best.example.org. AAAA
update delete best.example.org. A
update delete best.example.org. AAAA
update delete best.example.org. TXT \"peermon\" \"keeper=old\"
update add best.example.org. 7 TXT \"peermon\" \"keeper=me\"
update add best.example.org. 7 A 10.0.0.1
update add best.example.org. 7 AAAA fd00::1
send
";
        assert_eq!(script, expected);
        assert_eq!(
            (
                record_set(&[], Some("x")).writer(),
                record_set(&[], None).writer()
            ),
            (Some("x"), None)
        );
    }

    #[test]
    fn response_codes_map_to_errors() {
        let check = |code: ResponseCode,
                     tsig: Option<TsigError>,
                     other: &[u8],
                     expected: &str,
                     transient: bool| {
            let mut m = Message::new(1, MessageType::Response, OpCode::Update);
            m.metadata.response_code = code;
            if let Some(error) = tsig {
                let algorithm = hickory_proto::rr::rdata::tsig::TsigAlgorithm::HmacSha256;
                let data = hickory_proto::rr::rdata::TSIG::new(
                    algorithm,
                    0,
                    300,
                    vec![],
                    1,
                    Some(error),
                    other.to_vec(),
                );
                m.set_signature(Box::new(hickory_proto::rr::rdata::tsig::make_tsig_record(
                    Name::root(),
                    data,
                )));
            }
            let e = server().check_response(&m).expect_err(expected);
            assert!(
                e.to_string().contains(expected) && e.is_transient() == transient,
                "{e}"
            );
        };

        use ResponseCode as C;
        check(C::NotAuth, Some(TsigError::BadKey), &[], "(BADKEY)", false);
        check(C::NotAuth, Some(TsigError::BadSig), &[], "(BADSIG)", false);
        check(
            C::NotAuth,
            Some(TsigError::BadTime),
            &[0, 0, 0, 0, 0, 1],
            "apart (by -",
            false,
        );
        check(
            C::NotAuth,
            Some(TsigError::BadTime),
            &[0],
            "apart (BADTIME)",
            false,
        );
        check(
            C::NotAuth,
            None,
            &[],
            "not authoritative for the zone example.org.",
            false,
        );
        check(
            C::NotZone,
            None,
            &[],
            "not authoritative for the zone example.org.",
            false,
        );
        check(
            C::Refused,
            None,
            &[],
            "allow the key k. to change A, AAAA and TXT of best.example.org.",
            false,
        );
        check(C::NXRRSet, None, &[], "modified concurrently", true);
        check(C::ServFail, None, &[], "journal", true);
        check(
            C::NotImp,
            None,
            &[],
            "does not support dynamic updates",
            true,
        );
        assert!(
            server()
                .check_response(&Message::new(1, MessageType::Response, OpCode::Update))
                .is_ok()
        );
    }

    #[test]
    fn invalid_response_timeout_and_connection_failure_are_distinguished() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("an address");
        let server_thread = std::thread::spawn(move || {
            for response in [&b"\0\x03abc"[..], &[]] {
                let (mut stream, _) = listener.accept().expect("a client");
                stream.write_all(response).expect("sent");
                let mut rest = Vec::new();
                // Block until the client disconnects.
                drop(stream.read_to_end(&mut rest));
            }
        });

        let server = NameServer {
            address,
            ..server()
        };
        let e = server
            .read()
            .expect_err("the response is malformed")
            .to_string();
        assert!(e.contains("invalid response"), "{e}");
        assert!(matches!(server.check(), Err(ExchangeError::Timeout(_))));

        server_thread.join().expect("no panic");
        let e = server
            .read()
            .expect_err("the server has stopped")
            .to_string();
        assert!(e.contains("cannot reach"), "{e}");
    }
}
