//! Datagram layouts: an authenticated plaintext header and an AES-256-GCM encrypted body.
//!
//! ```text
//! Link packet (LINK, PING, PONG)
//!    0  u8      version (4 bits), ring flag (1 bit), kind (3 bits)
//!    1  u8      cluster key id
//!    2  u32     sender's session tag
//!    6  u40     packet counter
//!   11  encrypted:
//!         u48 cluster time, u16 echo, u16 echo delay (all in units of 16 µs)
//!         u16 ack, u32 ack bitmap
//!         sections: u8 type, varint length, body
//!       u8[16]  authentication tag
//!
//! Connectionless packet (HELLO, COOKIE, ANNOUNCE, PROBE, PROBE_ACK)
//!    0  u8      version, kind
//!    1  u8      cluster key id
//!    2  u8[12]  random nonce
//!   14  encrypted, one of:
//!         handshake: u8[32] id, u32 incarnation, u8[16] salt, u48 cluster time, message
//!         probe:     u32 sender tag, u64 token, u8 reachability, u32 receiver tag, u32 ticks
//!       u8[16]  authentication tag
//! ```

use super::{Malformed, Reader, put_address, put_time, put_varint, varint_len};
use crate::time::{ClusterTime, TICKS_PER_SECOND, Version};
use peermon_model::limits::CLAIM_SECONDS_MAX;
use peermon_model::{Incarnation, NodeId, ZoneSummary};
use peermon_trust::{COOKIE_BYTES, NONCE_BYTES, SessionIdentity};
use std::net::SocketAddr;

/// The protocol version in the header of every datagram.
pub const VERSION: u8 = 3;
/// Set if the sender considers the receiver a ring neighbour.
const RING_FLAG: u8 = 8;
/// Header size of a link packet, in bytes.
pub(crate) const LINK_HEADER: usize = 11;
/// Header size of a connectionless packet, in bytes.
pub(crate) const HELLO_HEADER: usize = 2 + NONCE_BYTES;
/// Encoded size of a [`LinkPreamble`].
pub(crate) const PREAMBLE_BYTES: usize = 16;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    Link,
    Ping,
    Pong,
    Hello,
    Cookie,
    Announce,
    Probe,
    ProbeAck,
}

/// Packet kinds, indexed by their 3-bit wire code.
const KINDS: [Kind; 8] = [
    Kind::Link,
    Kind::Ping,
    Kind::Pong,
    Kind::Hello,
    Kind::Cookie,
    Kind::Announce,
    Kind::Probe,
    Kind::ProbeAck,
];

impl Kind {
    fn code(self) -> u8 {
        KINDS
            .iter()
            .position(|k| *k == self)
            .expect("every kind is in the list") as u8
    }
}

/// The plaintext header of a datagram.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Header {
    Link {
        kind: Kind,
        ring: bool,
        key_id: u8,
        tag: u32,
        counter: u64,
    },
    Hello {
        kind: Kind,
        key_id: u8,
        nonce: [u8; NONCE_BYTES],
    },
}

/// The reason a header could not be parsed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum HeaderError {
    Truncated,
    UnsupportedVersion,
}

/// Returns the protocol version that a datagram claims, without authenticating it.
pub fn datagram_version(datagram: &[u8]) -> Option<u8> {
    (datagram.len() >= LINK_HEADER).then(|| datagram[0] >> 4)
}

impl Header {
    pub(crate) fn read(datagram: &[u8]) -> Result<Header, HeaderError> {
        let mut reader = Reader(datagram);
        let short = |_| HeaderError::Truncated;
        let first = reader.u8().map_err(short)?;
        let kind = KINDS[usize::from(first & 7)];
        if first >> 4 != VERSION {
            return Err(HeaderError::UnsupportedVersion);
        }

        let key_id = reader.u8().map_err(short)?;
        if !matches!(kind, Kind::Link | Kind::Ping | Kind::Pong) {
            return Ok(Header::Hello {
                kind,
                key_id,
                nonce: reader.array().map_err(short)?,
            });
        }

        let tag = reader.u32().map_err(short)?;
        let c: [u8; 5] = reader.array().map_err(short)?;
        let counter = u64::from_le_bytes([c[0], c[1], c[2], c[3], c[4], 0, 0, 0]);
        Ok(Header::Link {
            kind,
            ring: first & RING_FLAG != 0,
            key_id,
            tag,
            counter,
        })
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        match self {
            Header::Link {
                kind,
                ring,
                key_id,
                tag,
                counter,
            } => {
                out.push(VERSION << 4 | if *ring { RING_FLAG } else { 0 } | kind.code());
                out.push(*key_id);
                out.extend_from_slice(&tag.to_le_bytes());
                out.extend_from_slice(&counter.to_le_bytes()[..5]);
            }
            Header::Hello {
                kind,
                key_id,
                nonce,
            } => {
                out.push(VERSION << 4 | kind.code());
                out.push(*key_id);
                out.extend_from_slice(nonce);
            }
        }
    }
}

/// The timestamps and acknowledgements at the start of every link packet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LinkPreamble {
    /// The sender's cluster time.
    pub(crate) time: ClusterTime,
    /// Low bits of the last received timestamp, in units of 16 µs, for RTT measurement.
    pub(crate) echo: u16,
    /// Time since that timestamp arrived, in units of 16 µs. `u16::MAX` means no echo.
    pub(crate) echo_delay: u16,
    /// Low bits of the highest received counter.
    pub(crate) ack: u16,
    /// Bit `i` is set if counter `ack - 1 - i` was received.
    pub(crate) ack_bitmap: u32,
}

impl LinkPreamble {
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        put_time(out, self.time);
        for value in [self.echo, self.echo_delay, self.ack] {
            out.extend_from_slice(&value.to_le_bytes());
        }
        out.extend_from_slice(&self.ack_bitmap.to_le_bytes());
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<LinkPreamble, Malformed> {
        Ok(LinkPreamble {
            time: reader.time()?,
            echo: reader.u16()?,
            echo_delay: reader.u16()?,
            ack: reader.u16()?,
            ack_bitmap: reader.u32()?,
        })
    }
}

/// Size of a DICT entry, excluding the handle.
pub(crate) const DICT_BYTES: usize = 8;

/// Returns the id of one run of a node: the upper half of its nid, followed by its session tag.
pub(crate) fn session_id(nid: u64, tag: u32) -> u64 {
    nid & !u64::from(u32::MAX) | u64::from(tag)
}

/// Section types. Receivers skip unknown types for forward compatibility.
pub(crate) mod section {
    /// Defines the sender's handles: `(varint handle, u64 session id)*`.
    pub(crate) const DICT: u8 = 1;
    /// One record: `varint downtime, signed record`. Downtime is 0 for a live member, otherwise
    /// seconds plus 1.
    pub(crate) const RECORD: u8 = 2;
    /// Range-coded rows. See [`crate::wire::rows`].
    pub(crate) const ROWS: u8 = 3;
    /// Like [`ROWS`], but the acknowledgement may wait for the next wave.
    pub(crate) const ROWS_DEFERRED_ACK: u8 = 16;
    /// Stops the rows of these origins: `(varint handle delta)*`.
    pub(crate) const PRUNE: u8 = 4;
    /// Requests the rows of these origins: `u32 base, (varint handle delta, relative version)*`.
    pub(crate) const GRAFT: u8 = 5;
    /// Failure reports: `u32 base, suspicion*`. See [`super::Suspicion`].
    pub(crate) const SUSPICION: u8 = 6;
    /// Membership and pace: `u64 fingerprint, u8 pacing step, u8 row size in eighths of a byte`.
    pub(crate) const HASH: u8 = 7;
    /// Fingerprints of subranges: `u8 depth, u32 prefix, u32[16]`.
    pub(crate) const SET_QUERY: u8 = 8;
    /// Members of a range: `u8 depth, u32 prefix, (u64 nid, u32 incarnation, u32 sequence)*`.
    pub(crate) const SET_LIST: u8 = 9;
    /// Requests records: `(u64 nid)*`.
    pub(crate) const WANT: u8 = 10;
    /// Reports the receiver's handles that could not be resolved: `(varint handle delta)*`.
    pub(crate) const UNKNOWN: u8 = 11;
    /// Marks rows in this packet for flooding, to rebuild their trees: `(varint handle delta)*`.
    pub(crate) const EXPLORE: u8 = 13;
    /// Zone summaries: `(varint handle delta, u32 version, summary)*`.
    pub(crate) const ZONE: u8 = 14;
    /// Claims: `(u32 claimant, u16 number, u32 node, u32 version, varint ttl, varint cpus, varint
    /// mem, varint gpus)*`. See [`super::Claim`] for units.
    pub(crate) const CLAIM: u8 = 15;
}

/// Returns the header size of a section whose body has `len` bytes.
pub(crate) const fn section_header(len: usize) -> usize {
    1 + if len < 128 { 1 } else { 2 }
}

pub(crate) fn put_section(out: &mut Vec<u8>, kind: u8, body: &[u8]) {
    debug_assert_eq!(
        section_header(body.len()),
        1 + varint_len(body.len() as u64)
    );
    out.push(kind);
    put_varint(out, body.len() as u64);
    out.extend_from_slice(body);
}

/// Returns whether the packet's only section is [`section::ROWS_DEFERRED_ACK`].
pub(crate) fn is_ack_deferrable(mut sections: Reader<'_>) -> bool {
    matches!(
        next_section(&mut sections),
        Ok(Some((section::ROWS_DEFERRED_ACK, _)))
    ) && sections.is_empty()
}

/// Reads the next section's type and body.
pub(crate) fn next_section<'a>(
    reader: &mut Reader<'a>,
) -> Result<Option<(u8, Reader<'a>)>, Malformed> {
    if reader.is_empty() {
        return Ok(None);
    }
    let kind = reader.u8()?;
    let len = usize::try_from(reader.varint()?).map_err(|_| Malformed("section too long"))?;
    Ok(Some((kind, Reader(reader.bytes(len)?))))
}

/// Delta encoder and decoder for an ascending list of handles.
#[derive(Debug, Default)]
pub(crate) struct HandleDeltas(u32);

impl HandleDeltas {
    pub(crate) fn put(&mut self, out: &mut Vec<u8>, handle: u16) {
        let next = u32::from(handle) + 1;
        put_varint(out, u64::from(next - self.0));
        self.0 = next;
    }

    pub(crate) fn read(&mut self, reader: &mut Reader<'_>) -> Result<u16, Malformed> {
        let next = u64::from(self.0) + reader.varint()?;
        let handle = next
            .checked_sub(1)
            .and_then(|h| u16::try_from(h).ok())
            .ok_or(Malformed("handle out of range"))?;
        self.0 = u32::from(handle) + 1;
        Ok(handle)
    }
}

/// Maximum size written by [`put_relative_version`].
pub(crate) const RELATIVE_VERSION_BYTES_MAX: usize = 5;

/// Writes a version as a varint: 0 for `NONE`, otherwise 1 plus the ticks before `base`.
pub(crate) fn put_relative_version(out: &mut Vec<u8>, base: Version, version: Version) {
    let ticks = u64::from(base.0.wrapping_sub(version.0));
    put_varint(
        out,
        if version == Version::NONE {
            0
        } else {
            ticks + 1
        },
    );
}

pub(crate) fn read_relative_version(
    reader: &mut Reader<'_>,
    base: Version,
) -> Result<Version, Malformed> {
    let Some(ticks) = reader.varint()?.checked_sub(1) else {
        return Ok(Version::NONE);
    };
    Ok(base.earlier(u32::try_from(ticks).map_err(|_| Malformed("version out of range"))?))
}

/// Encoded size of a zone summary.
pub(crate) const SUMMARY_BYTES: usize = 4 * 4 + 3 * 4;

pub(crate) fn put_summary(out: &mut Vec<u8>, summary: &ZoneSummary) {
    [summary.up, summary.down, summary.threads, summary.gpus]
        .iter()
        .for_each(|n| out.extend_from_slice(&n.to_le_bytes()));
    [summary.mem_total, summary.mem_available, summary.cpu_busy]
        .iter()
        .for_each(|n| out.extend_from_slice(&(*n as f32).to_le_bytes()));
}

pub(crate) fn read_summary(reader: &mut Reader<'_>) -> Result<ZoneSummary, Malformed> {
    let [up, down, threads, gpus] = [reader.u32()?, reader.u32()?, reader.u32()?, reader.u32()?];
    let mut amount = || {
        let n = f64::from(f32::from_le_bytes(reader.array()?));
        if n.is_finite() && n >= 0.0 {
            Ok(n)
        } else {
            Err(Malformed("negative or non-finite summary value"))
        }
    };
    Ok(ZoneSummary {
        up,
        down,
        threads,
        gpus,
        mem_total: amount()?,
        mem_available: amount()?,
        cpu_busy: amount()?,
    })
}

/// The severity of a [`Suspicion`]. The discriminants are the wire codes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SuspicionLevel {
    /// The member missed one wave.
    Suspect = 1,
    /// The member missed two waves.
    Confirm = 2,
    /// The member's own zone has declared it down.
    ZoneDown = 3,
}

impl SuspicionLevel {
    pub(crate) fn decode(code: u8) -> Result<Self, Malformed> {
        match code {
            1 => Ok(Self::Suspect),
            2 => Ok(Self::Confirm),
            3 => Ok(Self::ZoneDown),
            _ => Err(Malformed("unknown suspicion level")),
        }
    }
}

/// A monitor's report that the member `nid` is unresponsive.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Suspicion {
    pub(crate) nid: u64,
    /// Time of the report. A newer row refutes it.
    pub(crate) at: Version,
    pub(crate) level: SuspicionLevel,
    /// Lower half of the reporting monitor's nid.
    pub(crate) reporter: u32,
}

/// Minimum, and typical, encoded size of a suspicion.
pub(crate) const SUSPICION_BYTES: usize = 9;
/// Maximum encoded size of a suspicion.
pub(crate) const SUSPICION_BYTES_MAX: usize = 5 + 8 + 4;

impl Suspicion {
    /// Writes `varint (ticks before base << 3 | short << 2 | level), nid, u32 reporter`.
    ///
    /// If `short` is set, only the upper 32 bits of the nid are written. They must be unique in the
    /// table.
    pub(crate) fn write(&self, out: &mut Vec<u8>, base: Version, short: bool) {
        let ticks = u64::from(base.0.wrapping_sub(self.at.0));
        put_varint(out, ticks << 3 | u64::from(short) << 2 | self.level as u64);
        if short {
            out.extend_from_slice(&((self.nid >> 32) as u32).to_le_bytes());
        } else {
            out.extend_from_slice(&self.nid.to_le_bytes());
        }
        out.extend_from_slice(&self.reporter.to_le_bytes());
    }

    /// Reads a suspicion and its `short` flag. If the flag is set, the lower half of the nid is
    /// zero.
    pub(crate) fn read(
        reader: &mut Reader<'_>,
        base: Version,
    ) -> Result<(Suspicion, bool), Malformed> {
        let head = reader.varint()?;
        let ticks =
            u32::try_from(head >> 3).map_err(|_| Malformed("suspicion time out of range"))?;
        let level = SuspicionLevel::decode((head & 3) as u8)?;

        let short = head & 4 != 0;
        let nid = if short {
            u64::from(reader.u32()?) << 32
        } else {
            reader.u64()?
        };
        let reporter = reader.u32()?;
        Ok((
            Suspicion {
                nid,
                at: base.earlier(ticks),
                level,
                reporter,
            },
            short,
        ))
    }
}

/// A reservation of resources on a node. It is bound to the current sessions of claimant and
/// target.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Claim {
    /// The claimant's session tag.
    pub(crate) claimant: u32,
    /// Identifies the claim among those of its claimant.
    pub(crate) number: u16,
    /// The target's session tag.
    pub(crate) node: u32,
    /// Time of the last update.
    pub(crate) version: Version,
    /// Lifetime in ticks from `version`.
    pub(crate) ttl: u32,
    /// CPUs, in eighths.
    pub(crate) cpus: u16,
    /// Memory, in MiB.
    pub(crate) mem: u32,
    pub(crate) gpus: u16,
}

/// Maximum encoded size of a claim. The typical size is 19 to 21 bytes.
pub(crate) const CLAIM_BYTES_MAX: usize = 4 + 2 + 4 + 4 + 3 + 3 + 5 + 3;
/// Maximum TTL of a claim.
pub(crate) const CLAIM_TICKS_MAX: u32 = (CLAIM_SECONDS_MAX * TICKS_PER_SECOND) as u32;
// `CLAIM_BYTES_MAX` assumes that the TTL fits a three-byte varint.
const _: () = assert!(CLAIM_TICKS_MAX < 1 << 21);

impl Claim {
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.claimant.to_le_bytes());
        out.extend_from_slice(&self.number.to_le_bytes());
        out.extend_from_slice(&self.node.to_le_bytes());
        out.extend_from_slice(&self.version.0.to_le_bytes());
        for n in [self.ttl, self.cpus.into(), self.mem, self.gpus.into()] {
            put_varint(out, n.into());
        }
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Claim, Malformed> {
        let claimant = reader.u32()?;
        let number = reader.u16()?;
        let node = reader.u32()?;
        let version = Version(reader.u32()?);
        let mut amount =
            || u32::try_from(reader.varint()?).map_err(|_| Malformed("claim value out of range"));
        let ttl = amount()?;
        let cpus = amount()?;
        let mem = amount()?;
        let gpus = amount()?;
        let to_u16 = |n: u32| u16::try_from(n).map_err(|_| Malformed("claim value out of range"));
        if ttl > CLAIM_TICKS_MAX {
            return Err(Malformed("claim TTL too long"));
        }
        Ok(Claim {
            claimant,
            number,
            node,
            version,
            ttl,
            cpus: to_u16(cpus)?,
            mem,
            gpus: to_u16(gpus)?,
        })
    }

    /// Returns whether this is a tombstone, which is encoded as a claim of no resources.
    pub(crate) fn is_cancelled(&self) -> bool {
        (self.cpus, self.mem, self.gpus) == (0, 0, 0)
    }
}

/// The sender's identity and clock, included in every handshake message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SenderInfo {
    pub(crate) identity: SessionIdentity,
    pub(crate) incarnation: Incarnation,
    pub(crate) time: ClusterTime,
}

impl SenderInfo {
    fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.identity.id.0);
        out.extend_from_slice(&self.incarnation.0.to_le_bytes());
        out.extend_from_slice(&self.identity.salt);
        put_time(out, self.time);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let id = NodeId(reader.array()?);
        let incarnation = Incarnation(reader.u32()?);
        Ok(SenderInfo {
            identity: SessionIdentity {
                id,
                salt: reader.array()?,
            },
            incarnation,
            time: reader.time()?,
        })
    }
}

/// The body of a probe or its acknowledgement. Both have the same size, which prevents
/// amplification.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ProbePacket {
    /// The sender's session tag.
    pub(crate) tag: u32,
    /// Random value that the acknowledgement echoes.
    pub(crate) token: u64,
    /// Whether the sender considers the receiver reachable, if known.
    pub(crate) reachable: Option<bool>,
    /// The receiver's session tag, which prevents replay to other nodes.
    pub(crate) to: u32,
    /// Send time on the cluster clock.
    pub(crate) at: Version,
}

impl ProbePacket {
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.tag.to_le_bytes());
        out.extend_from_slice(&self.token.to_le_bytes());
        out.push(
            self.reachable
                .map_or(0, |reachable| 1 + u8::from(reachable)),
        );
        out.extend_from_slice(&self.to.to_le_bytes());
        out.extend_from_slice(&self.at.0.to_le_bytes());
    }

    pub(crate) fn read(body: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader(body);
        let tag = reader.u32()?;
        let token = reader.u64()?;
        let reachable = match reader.u8()? {
            0 => None,
            1 => Some(false),
            2 => Some(true),
            _ => return Err(Malformed("invalid reachability value")),
        };
        Ok(ProbePacket {
            tag,
            token,
            reachable,
            to: reader.u32()?,
            at: Version(reader.u32()?),
        })
    }
}

/// Maximum number of alternative addresses that a busy node returns.
pub(crate) const REDIRECT_ADDRESSES_MAX: usize = 3;
const ADDRESS_BYTES_MAX: usize = 19;

fn read_addresses(reader: &mut Reader<'_>, max: usize) -> Result<Vec<SocketAddr>, Malformed> {
    let n = reader.u8()? as usize;
    if n > max {
        return Err(Malformed("list too long"));
    }
    (0..n).map(|_| reader.address()).collect()
}

/// A handshake or discovery message.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Hello<'a> {
    /// Starts a handshake. Padded to the size of the response to prevent amplification.
    CookieRequest { from: SenderInfo, token: u64 },
    /// Returns an address-validation cookie and echoes the request's token. A busy node lists other
    /// members in `redirects`.
    Cookie {
        from: SenderInfo,
        requester_salt: [u8; 16],
        token: u64,
        cookie: [u8; COOKIE_BYTES],
        redirects: Vec<SocketAddr>,
    },
    /// Completes the handshake with the cookie and the sender's signed record.
    Join {
        from: SenderInfo,
        cookie: [u8; COOKIE_BYTES],
        wants_table: bool,
        signed: &'a [u8],
    },
    /// Advertises the sender on the multicast discovery group.
    Announce {
        from: SenderInfo,
        addresses: Vec<SocketAddr>,
    },
}

impl<'a> Hello<'a> {
    pub(crate) fn kind(&self) -> Kind {
        match self {
            Hello::CookieRequest { .. } | Hello::Join { .. } => Kind::Hello,
            Hello::Cookie { .. } => Kind::Cookie,
            Hello::Announce { .. } => Kind::Announce,
        }
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        match self {
            Hello::CookieRequest { from, token } => {
                from.write(out);
                out.push(0);
                out.extend_from_slice(&token.to_le_bytes());
                out.extend_from_slice(
                    &[0; 16 + COOKIE_BYTES + REDIRECT_ADDRESSES_MAX * ADDRESS_BYTES_MAX],
                );
            }
            Hello::Cookie {
                from,
                requester_salt,
                token,
                cookie,
                redirects,
            } => {
                from.write(out);
                out.extend_from_slice(requester_salt);
                out.extend_from_slice(&token.to_le_bytes());
                out.extend_from_slice(cookie);
                out.push(redirects.len().min(REDIRECT_ADDRESSES_MAX) as u8);
                redirects
                    .iter()
                    .take(REDIRECT_ADDRESSES_MAX)
                    .for_each(|a| put_address(out, a));
            }
            Hello::Join {
                from,
                cookie,
                wants_table,
                signed,
            } => {
                from.write(out);
                out.push(1 | if *wants_table { 2 } else { 0 });
                out.extend_from_slice(cookie);
                out.extend_from_slice(signed);
            }
            Hello::Announce { from, addresses } => {
                from.write(out);
                out.push(addresses.len().min(4) as u8);
                addresses.iter().take(4).for_each(|a| put_address(out, a));
            }
        }
    }

    pub(crate) fn read(kind: Kind, body: &'a [u8]) -> Result<Self, Malformed> {
        let mut reader = Reader(body);
        let from = SenderInfo::read(&mut reader)?;
        Ok(match kind {
            Kind::Cookie => Hello::Cookie {
                from,
                requester_salt: reader.array()?,
                token: reader.u64()?,
                cookie: reader.array()?,
                redirects: read_addresses(&mut reader, REDIRECT_ADDRESSES_MAX)?,
            },
            Kind::Announce => Hello::Announce {
                from,
                addresses: read_addresses(&mut reader, 4)?,
            },
            _ => match reader.u8()? {
                0 => Hello::CookieRequest {
                    from,
                    token: reader.u64()?,
                },
                flags => Hello::Join {
                    from,
                    cookie: reader.array()?,
                    wants_table: flags & 2 != 0,
                    signed: reader.0,
                },
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn header_round_trips() {
        for header in [
            Header::Link {
                kind: Kind::Pong,
                ring: true,
                key_id: 9,
                tag: 0xdead_beef,
                counter: 1 << 39,
            },
            Header::Hello {
                kind: Kind::Announce,
                key_id: 0,
                nonce: [3; NONCE_BYTES],
            },
        ] {
            let mut out = Vec::new();
            header.write(&mut out);
            assert_eq!(Header::read(&out), Ok(header));
            assert_eq!(
                Header::read(&out[..out.len() - 1]),
                Err(HeaderError::Truncated)
            );
        }
        assert_eq!(
            Header::read(&[0x10; 40]),
            Err(HeaderError::UnsupportedVersion)
        );
        assert_eq!(
            Header::read(&[0x07; 40]),
            Err(HeaderError::UnsupportedVersion)
        );
    }

    #[test]
    fn cookie_request_is_at_least_as_large_as_response() {
        let from = SenderInfo {
            identity: SessionIdentity {
                id: NodeId([1; 32]),
                salt: [2; 16],
            },
            incarnation: Incarnation(3),
            time: ClusterTime(4).to_wire_precision(),
        };
        let len = |h: Hello<'_>| {
            let mut out = Vec::new();
            h.write(&mut out);
            assert_eq!(Hello::read(h.kind(), &out), Ok(h));
            out.len()
        };
        assert!(
            len(Hello::CookieRequest { from, token: 7 })
                >= len(Hello::Cookie {
                    from,
                    requester_salt: [5; 16],
                    token: 7,
                    cookie: [6; COOKIE_BYTES],
                    redirects: vec!["[::1]:5".parse().expect("valid"); 3]
                })
        );
        len(Hello::Join {
            from,
            cookie: [6; COOKIE_BYTES],
            wants_table: true,
            signed: &[1, 2, 3],
        });
        len(Hello::Announce {
            from,
            addresses: vec!["[::1]:5".parse().expect("valid")],
        });
    }

    proptest! {
        #[test]
        fn suspicion_round_trips(
            nid: u64,
            at: u32,
            base: u32,
            level in 1u8..4,
            reporter: u32,
            short: bool,
        ) {
            let level = SuspicionLevel::decode(level).expect("valid level");
            let suspicion = Suspicion {
                nid,
                at: Version(at),
                level,
                reporter,
            };
            let mut out = Vec::new();
            suspicion.write(&mut out, Version(base), short);
            prop_assert!(out.len() <= SUSPICION_BYTES_MAX);
            let read = Suspicion {
                nid: if short { nid >> 32 << 32 } else { nid },
                ..suspicion
            };
            prop_assert_eq!(
                Suspicion::read(&mut Reader(&out), Version(base)),
                Ok((read, short))
            );
            for n in 0..out.len() {
                prop_assert!(Suspicion::read(&mut Reader(&out[..n]), Version(base)).is_err());
            }
        }

        #[test]
        fn relative_version_round_trips(base: u32, version in prop_oneof![Just(0), any::<u32>()]) {
            let mut out = Vec::new();
            put_relative_version(&mut out, Version(base), Version(version));
            prop_assert!(out.len() <= RELATIVE_VERSION_BYTES_MAX);
            prop_assert_eq!(
                read_relative_version(&mut Reader(&out), Version(base)),
                Ok(Version(version))
            );
        }

        #[test]
        fn handle_deltas_round_trip(handles in prop::collection::btree_set(any::<u16>(), 0..50)) {
            let mut out = Vec::new();
            let mut deltas = HandleDeltas::default();
            handles.iter().for_each(|h| deltas.put(&mut out, *h));
            let mut reader = Reader(&out);
            let mut deltas = HandleDeltas::default();
            for handle in &handles {
                prop_assert_eq!(deltas.read(&mut reader), Ok(*handle));
            }
            prop_assert!(reader.is_empty());
        }

        #[test]
        fn claim_round_trips(
            claimant: u32,
            number: u16,
            node: u32,
            version: u32,
            ttl in 0..=CLAIM_TICKS_MAX,
            cpus: u16,
            mem: u32,
            gpus: u16,
        ) {
            let claim = Claim {
                claimant,
                number,
                node,
                version: Version(version),
                ttl,
                cpus,
                mem,
                gpus,
            };
            let mut out = Vec::new();
            claim.write(&mut out);
            prop_assert!(out.len() <= CLAIM_BYTES_MAX);
            prop_assert_eq!(Claim::read(&mut Reader(&out)), Ok(claim));
            for n in 0..out.len() {
                prop_assert!(Claim::read(&mut Reader(&out[..n])).is_err());
            }
        }

        #[test]
        fn arbitrary_input_does_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..150)) {
            let _ = Header::read(&bytes);
            for kind in KINDS {
                let _ = Hello::read(kind, &bytes);
            }
            let mut reader = Reader(&bytes);
            while let Ok(Some((_, mut body))) = next_section(&mut reader) {
                let _ = (
                    read_relative_version(&mut body, Version(9)),
                    Suspicion::read(&mut body, Version(9)),
                    HandleDeltas::default().read(&mut body),
                    Claim::read(&mut body),
                );
            }
        }
    }
}
